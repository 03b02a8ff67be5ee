//! The change buffer: the rows that a watched replica has applied recently, in log order.
//!
//! The base keeps only the newest row of each key. The buffer lets a watch report every change, and spares it a
//! scan. It is in memory and has a size limit, so a watch must be able to [do without it](crate::Reader::changed_since).

use std::collections::VecDeque;
use std::sync::Arc;

use latitude_crdt::Content;
use latitude_types::{CommitTimestamp, Dependencies, Key, KeySpan, NodeId, Timestamp, WriteTime};
use serde::{Deserialize, Serialize};

use crate::row::{ValueRow, size};

/// The most bytes of changes that one entry may have in a buffer. They must fit in one message.
pub const ENTRY_CHANGES_MAX: usize = 12 << 20;
/// The memory of a change in addition to its key, content and dependencies.
const CHANGE_LEN: usize = size_of::<Change>() + 64;
/// The memory or the encoded size of an element in addition to its name and value.
const ELEMENT_LEN: usize = 128;
/// The most changes that one read examines. The caller holds a lock that apply needs.
const EXAMINED_MAX: usize = 8192;
/// Beyond this many starts, a merged buffer keeps only the latest.
const LATER_STARTS_MAX: usize = 256;

/// The state of a key after a change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Change {
    /// The key.
    pub key: Key,
    /// The entry that last changed the key's row.
    pub commit_ts: CommitTimestamp,
    /// The time of the [last change](ValueRow::changed). It is not part of the encoding.
    #[serde(skip)]
    pub changed: Timestamp,
    /// The version of the value or of the deletion.
    pub version: WriteTime,
    /// The new content.
    pub content: Content,
    /// The time at which the key expires.
    pub expires: Option<Timestamp>,
    /// The reason for the change.
    pub cause: Cause,
    /// The dependencies of the row.
    pub deps: Dependencies,
}

/// The reason for a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Cause {
    /// A write.
    Written,
    /// The fold of the delta with this origin and origin timestamp.
    Folded(NodeId, Timestamp),
    /// The key has expired.
    Expired,
    /// Any number of changes, of which only the result is known.
    Merged,
}

impl Change {
    /// The change that leads to a row.
    pub fn of(key: Key, row: ValueRow, cause: Cause) -> Self {
        let (changed, expires) = (row.changed(), row.expires());
        let ValueRow { commit_ts, version, content, deps, .. } = row;
        Self { key, commit_ts, changed, version, content, expires, cause, deps }
    }

    /// Whether the key exists after the change.
    pub fn exists(&self) -> bool {
        self.content != Content::Deleted
    }

    /// An upper bound on its size in memory and in a message, in bytes.
    pub fn size(&self) -> usize {
        let elements = if let Content::Live(live) = &self.content { live.len() } else { 0 };
        let content = size(&self.content) + elements * ELEMENT_LEN;
        CHANGE_LEN + self.key.as_bytes().len() + content + self.deps.size()
    }
}

/// All changes of a range with commit timestamps in (`from`, `to`].
#[derive(Clone, Debug, Default)]
pub struct ChangeBuffer {
    from: Timestamp,
    /// After a merge, the keys whose changes begin only after a later time than `from`.
    later_starts: Vec<(KeySpan, Timestamp)>,
    to: Timestamp,
    changes: VecDeque<Arc<Change>>,
    bytes: usize,
}

/// Changes from a buffer, in log order.
#[derive(Clone, Debug, Default)]
pub struct Buffered {
    /// The changes. They end with a whole entry.
    pub changes: Vec<Arc<Change>>,
    /// No change of the requested keys up to this time is missing.
    pub up_to: Timestamp,
}

/// The size of a read's result.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Budget {
    /// At most this many bytes, even if the result is then empty.
    AtMost(usize),
    /// Stop after the entry or row that reaches this many bytes.
    About(usize),
}

impl ChangeBuffer {
    /// An empty buffer of a base whose last entry has this time.
    pub fn at(time: Timestamp) -> Self {
        Self { from: time, to: time, ..Self::default() }
    }

    /// The buffer has all changes after this time.
    pub fn from(&self) -> Timestamp {
        self.later_starts.iter().map(|(_, start)| *start).fold(self.from, Timestamp::max)
    }

    /// The buffer has all changes of these keys after this time.
    pub fn start_of(&self, keys: &KeySpan) -> Timestamp {
        let later = self.later_starts.iter().filter(|(span, _)| span.intersection(keys).is_some());
        later.map(|(_, start)| *start).fold(self.from, Timestamp::max)
    }

    /// The buffer of a merged range. Each half keeps its start, because the marks of an idle one are old.
    pub fn join(halves: [(Self, &KeySpan); 2]) -> Self {
        let mut joined = Self { from: halves[0].0.from.min(halves[1].0.from), ..Self::default() };
        for (half, span) in halves {
            joined.later_starts.extend(half.later_starts);
            joined
                .later_starts
                .extend((half.from > joined.from).then(|| (span.clone(), half.from)));
            joined.changes.extend(half.changes);
            (joined.to, joined.bytes) = (joined.to.max(half.to), joined.bytes + half.bytes);
        }
        joined.changes.make_contiguous().sort_by_key(|change| change.commit_ts.time);
        if joined.later_starts.len() > LATER_STARTS_MAX {
            (joined.from, joined.later_starts) = (joined.from(), Vec::new());
        }
        joined
    }

    /// The time of the last entry.
    pub fn to(&self) -> Timestamp {
        self.to
    }

    /// The approximate memory of the changes, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Appends all changes of the next entries, of which the last has the time `to`.
    pub fn append(&mut self, changes: &[Arc<Change>], to: Timestamp) {
        self.bytes += changes.iter().map(|change| change.size()).sum::<usize>();
        self.changes.extend(changes.iter().cloned());
        self.to = to;
    }

    /// Drops the oldest entries until the rest has at most `bytes_max` bytes, and none is older than `oldest`.
    pub fn trim(&mut self, bytes_max: usize, oldest: Timestamp) {
        while let Some(first) = self.changes.front() {
            let time = first.commit_ts.time;
            if self.bytes <= bytes_max && time >= oldest && time > self.from {
                break;
            }
            self.from = self.from.max(time);
            self.bytes -= first.size();
            self.changes.pop_front();
        }
    }

    /// Removes the changes of the keys that a split gave to a child, and returns them as the child's buffer.
    pub fn split_off(&mut self, child: &KeySpan) -> Self {
        let (changes, kept): (VecDeque<_>, _) =
            self.changes.drain(..).partition(|change| child.contains(change.key.as_bytes()));
        let bytes = changes.iter().map(|change| change.size()).sum();
        (self.changes, self.bytes) = (kept, self.bytes - bytes);
        Self { changes, bytes, later_starts: self.later_starts.clone(), ..*self }
    }

    /// Returns the changes of each span after its time. The spans are sorted and disjoint, and their times are
    /// not below [`Self::start_of`].
    pub fn read(&self, spans: &[(KeySpan, Timestamp)], budget: Budget) -> Buffered {
        let oldest = spans.iter().map(|(_, after)| *after).min().unwrap_or(self.to);
        let is_wanted = |change: &Change| {
            let key = change.key.as_bytes();
            let below = &spans[..spans.partition_point(|(span, _)| span.start() <= key)];
            below
                .last()
                .is_some_and(|(span, after)| span.contains(key) && change.commit_ts.time > *after)
        };
        let first = self.changes.partition_point(|change| change.commit_ts.time <= oldest);
        let mut read = Buffered { changes: Vec::new(), up_to: oldest };
        let (mut bytes, mut whole, mut entry) = (0, 0, oldest);
        for (examined, change) in self.changes.range(first..).enumerate() {
            if change.commit_ts.time != entry {
                (read.up_to, whole, entry) = (entry, read.changes.len(), change.commit_ts.time);
                if examined >= EXAMINED_MAX
                    || matches!(budget, Budget::About(most) if bytes >= most)
                {
                    return read;
                }
            }
            if is_wanted(change) {
                bytes += change.size();
                // A large entry follows in a read of its own, so that the result fits in a message.
                let most = match budget {
                    Budget::AtMost(most) => most,
                    Budget::About(_) if whole > 0 => ENTRY_CHANGES_MAX,
                    Budget::About(_) => usize::MAX,
                };
                if bytes > most {
                    read.changes.truncate(whole);
                    return read;
                }
                read.changes.push(Arc::clone(change));
            }
        }
        Buffered { up_to: self.to, ..read }
    }
}

/// The changes of the entries that are being applied.
#[derive(Debug, Default)]
pub(crate) struct Recording {
    changes: Vec<Arc<Change>>,
    bytes: usize,
    /// The last entry, and the size of its changes.
    entry: (CommitTimestamp, usize),
}

impl Recording {
    /// The most bytes that one batch of entries may record.
    const BYTES_MAX: usize = 64 << 20;

    /// Adds a change. Returns `false` if the recording has become too large.
    pub(crate) fn push(&mut self, change: Change) -> bool {
        if self.entry.0 != change.commit_ts {
            self.entry = (change.commit_ts, 0);
        }
        self.entry.1 += change.size();
        self.bytes += change.size();
        self.changes.push(Arc::new(change));
        self.entry.1 <= ENTRY_CHANGES_MAX && self.bytes <= Self::BYTES_MAX
    }

    pub(crate) fn into_changes(self) -> Vec<Arc<Change>> {
        self.changes
    }
}
