//! The results of a watch.

use bytes::Bytes;
use latitude_rpc::FromWire;
use latitude_rpc::pb::v1;
use latitude_types::{Error, Reason, Result, Timestamp, WriteTime};

use crate::model::answer::unexpected_reply;
use crate::model::entry::{Entry, Row};

/// One result of [`Watch::next`](super::Watch::next).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Changes {
    /// The events. Apply them in this order.
    pub events: Vec<Event>,
    /// Whether all keys have been reported up to the start of the watch, including the initial content. It is
    /// false again while the watch catches up after an interruption.
    pub caught_up: bool,
    /// The spans whose changes cannot be followed now, as inclusive start and exclusive end. Their ranges have
    /// no reachable leader, their values lack a cause at level causal, or the client reaches no node. The watch reports
    /// their changes later.
    pub stalled: Vec<(Bytes, Option<Bytes>)>,
    /// Set once for each [`Watch::start_barrier`](super::Watch::start_barrier), at strict and sequential: every
    /// change up to this commit timestamp has been reported, in all ranges.
    pub complete_to: Option<Timestamp>,
    /// Set if these events may omit changes up to this commit timestamp, because later ones replaced them.
    pub merged_to: Option<Timestamp>,
    /// The transactions that are exempt from `complete_to`. Only the barriers of a backup have any.
    #[doc(hidden)]
    pub passed: Vec<v1::PassedTransaction>,
}

/// A change of the watched keys.
///
/// An event that is `merged` has the key's newest state, and earlier changes may have been omitted. That
/// happens in the initial content, after a reset, for a slow client, and after a resume at another replica.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// A key has a new value. For types other than register, it is the whole value, unless the change is
    /// [partial](ChangeDetail::partial).
    Put {
        /// The key and its value.
        entry: Entry,
        /// Whether earlier changes of the key may have been omitted.
        merged: bool,
        /// Set if the watch asks for [every change](super::WatchBuilder::every_change), unless the event is `merged`.
        detail: Option<Box<ChangeDetail>>,
    },
    /// A key does not exist any more.
    Delete {
        /// The key.
        key: Bytes,
        /// The version of the deletion.
        version: WriteTime,
        /// The commit timestamp of the key's last change in the Raft log.
        changed: Timestamp,
        /// Whether the key's TTL has passed. A merged event does not distinguish an expiry from a delete.
        expired: bool,
        /// Whether earlier changes of the key may have been omitted.
        merged: bool,
        /// As for a put.
        detail: Option<Box<ChangeDetail>>,
    },
    /// The deletions since the position, or with `every_change` some changes, are no longer known. Forget all keys of the span. Those that exist
    /// are reported next.
    Reset {
        /// The start of the span, inclusive.
        start: Bytes,
        /// The end of the span, exclusive. `None`: no upper bound.
        end: Option<Bytes>,
    },
}

/// The old value and the place of a change, for a watch of every change.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangeDetail {
    /// The key before the change, if it existed. Its `changed` is unknown.
    pub old: Option<Entry>,
    /// Whether the old and the new value of a set or a map have only the elements or fields that the write has named. All
    /// others are unchanged. One that only the old value has was removed.
    pub partial: bool,
    /// The place of the change in its log entry. With the key and `changed`, it identifies the change.
    pub index: u32,
}

impl Event {
    /// The old value and the place of the change, if the watch asks for every change. `None` for a merged event and a reset.
    pub fn detail(&self) -> Option<&ChangeDetail> {
        match self {
            Self::Put { detail, .. } | Self::Delete { detail, .. } => detail.as_deref(),
            Self::Reset { .. } => None,
        }
    }

    /// The key and the time of its change. `None` for a reset.
    pub(crate) fn id(&self) -> Option<(&Bytes, Timestamp)> {
        match self {
            Self::Put { entry, .. } => Some((&entry.key, entry.changed)),
            Self::Delete { key, changed, .. } => Some((key, *changed)),
            Self::Reset { .. } => None,
        }
    }

    /// The approximate memory that the event holds, in bytes.
    pub(crate) fn size(&self) -> usize {
        let detail =
            |it: &ChangeDetail| size_of::<ChangeDetail>() + it.old.as_ref().map_or(0, Entry::size);
        size_of::<Self>()
            + self.detail().map_or(0, detail)
            + match self {
                Self::Put { entry, .. } => entry.size(),
                Self::Delete { key, .. } => key.len(),
                Self::Reset { start, end } => start.len() + end.as_ref().map_or(0, Bytes::len),
            }
    }
}

impl FromWire<v1::Event> for Event {
    fn from_wire(wire: v1::Event) -> Result<Self> {
        let kind = wire.kind();
        let v1::Event { key, end, value, typed, version, expiry, changed, merged, detail, .. } =
            wire;
        let changed = Timestamp(changed);
        let detail = detail.filter(|_| !merged).map(|detail| {
            let v1::ChangeDetail { old, partial, index } = *detail;
            let old = old.map(|old| entry(key.clone(), old)).transpose()?;
            Ok(Box::new(ChangeDetail { old, partial, index }))
        });
        let detail = detail.transpose()?;
        Ok(match kind {
            v1::EventKind::Put => {
                let entry = entry(key, v1::OldValue { value, typed, version, expiry })?;
                Self::Put { entry: Entry { changed, ..entry }, merged, detail }
            }
            v1::EventKind::Delete | v1::EventKind::Expire => {
                let version = version.ok_or_else(|| unexpected_reply("watch", false))?;
                let version = WriteTime::from_wire(&version)?;
                let expired = kind == v1::EventKind::Expire;
                Self::Delete { key, version, changed, expired, merged, detail }
            }
            v1::EventKind::Reset => Self::Reset { start: key, end },
            v1::EventKind::Unspecified => {
                let message = "the watch received an unknown kind of event: upgrade this client";
                return Err(Error::new(Reason::Malformed, message));
            }
        })
    }
}

fn entry(
    key: Bytes,
    v1::OldValue { value, typed, version, expiry }: v1::OldValue,
) -> Result<Entry> {
    let digits =
        typed.as_ref().map(|typed| &typed.exact_counter).filter(|digits| !digits.is_empty());
    let exact_counter = digits.map(|digits| digits.parse()).transpose();
    let exact_counter = exact_counter.map_err(|_| unexpected_reply("watch", false))?;
    let row = Row::from_wire(v1::Row { key, value, version, typed, expiry: None })?;
    Ok(Entry { exact_counter, ..Entry::of_row(row, expiry)? })
}
