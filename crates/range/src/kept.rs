//! Kept changes. In a keyspace with the setting, apply stores each change as a row beside its key, with the old and the
//! new state. See `docs/internals/kept-changes.md`.
//!
//! ```text
//!   change   in the base, by key and time         snapshots, splits, merges and sweeps treat it like an id
//!   index    on the node, by range and time       finds the changes after a mark; rebuilt after a snapshot
//!   sources  in the base, one row for each range  which range has recorded which keys, and when
//! ```
//!
//! A change omits a register's new value, because the next change of the key has it as its old one, or else the key's row.
//!
//! Recording reads the old row, but no write depends on that read. The rows and their sizes omit dependencies, in which
//! replicas differ. This code decides the effect of log entries, so it is a stored format.

pub(crate) mod page;
pub(crate) mod sources;

use std::collections::BTreeSet;

use latitude_crdt::{Content, Element, Op, ValueType};
use latitude_storage::key::{self, base::ChangeId};
use latitude_storage::{Column, Scan, View};
use latitude_types::{
    CommitTimestamp, Dependencies, Key, KeyspaceId, NodeId, Timestamp, WriteTime,
};
use serde::{Deserialize, Serialize};

use crate::changes::{Cause, Change};
use crate::codec::{self, DecodeError};
use crate::command::TransactionWrite;
use crate::merge::MergeContext;
use crate::result::ApplyError;
use crate::row::{ValueRow, size};
use crate::staged::Staged;

const WHAT: &str = "kept change";
const VERSION: u8 = 1;
/// An entry that has kept this many bytes applies no further delta or operation. A small entry may delete many large
/// values. With this limit, the changes of one register in one entry also fit in a message.
const ENTRY_FULL_BYTES: usize = 4 << 20;
/// The most bytes that the writes of a transaction may keep in one range. A Finish cannot stop, so the vote checks this.
pub const TRANSACTION_KEPT_BYTES_MAX: usize = 32 << 20;
/// An entry that exceeds this keeps no more, and its readers get a reset. That takes a vote from before the setting, or
/// conditions on many large keys that are due.
const ENTRY_BYTES_MAX: usize = 128 << 20;
/// A batch of entries ends once it has kept this many bytes.
const BATCH_FULL_BYTES: usize = 32 << 20;
/// The size of a change or of an element, in addition to its bytes.
const ITEM_LEN: usize = 64;

/// A key at one moment. The order of its fields is part of the stored format.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyState {
    /// The version of the value or of the deletion.
    pub version: WriteTime,
    /// The visible content. In a partial change it may be live without any element.
    pub content: Content,
    /// The time at which the key expires.
    pub expires: Option<Timestamp>,
}

/// The parts of a kept change that a [`Change`] lacks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChangeDetail {
    /// The key before the change, if it existed.
    pub old: Option<KeyState>,
    /// Whether both contents have only the elements that the write has named. All others are unchanged.
    pub is_partial: bool,
    /// The place of the change in its entry.
    pub index: u32,
}

/// The content of a change's row. The order of its fields is part of the stored format.
#[derive(Serialize, Deserialize)]
struct ChangeRow {
    /// With the time in the row's key, the entry's commit timestamp.
    leader: NodeId,
    /// See [`ValueRow::changed`].
    changed: Timestamp,
    is_expiry: bool,
    is_partial: bool,
    old: Option<KeyState>,
    /// The value of a register is empty here.
    new: KeyState,
}

/// The number and size of the changes that the entries of a batch have kept so far.
#[derive(Default)]
pub(crate) struct Tally {
    entry_changes: u32,
    entry_bytes: usize,
    batch_bytes: usize,
    /// Whether the entry has left out a change.
    pub(crate) has_gap: bool,
}

impl Tally {
    pub(crate) fn begin_entry(&mut self) {
        *self = Self { batch_bytes: self.batch_bytes, ..Self::default() };
    }

    pub(crate) fn is_entry_full(&self) -> bool {
        self.entry_bytes >= ENTRY_FULL_BYTES
    }

    pub(crate) fn is_batch_full(&self) -> bool {
        self.batch_bytes >= BATCH_FULL_BYTES
    }
}

impl KeyState {
    fn of(row: &ValueRow) -> Self {
        Self { version: row.version, content: row.content.clone(), expires: row.expires() }
    }

    /// `None` if the key does not exist.
    pub(crate) fn of_existing(row: Option<&ValueRow>) -> Option<Self> {
        row.filter(|row| row.exists()).map(Self::of)
    }

    /// Whether a row has the same content and expiry.
    pub(crate) fn is_shown_by(state: Option<&Self>, row: &ValueRow) -> bool {
        state.map_or(!row.exists(), |it| it.content == row.content && it.expires == row.expires())
    }

    /// Its approximate size in bytes.
    pub fn size(&self) -> usize {
        content_len(&self.content)
    }
}

impl ChangeRow {
    /// Reduces both contents to the named elements, unless the key appears, disappears or changes in other elements.
    ///
    /// Other elements change if a write ends, joins or revives a life.
    fn reduce_to(&mut self, names: &BTreeSet<&[u8]>) {
        let old = self.old.as_mut().map(|old| &mut old.content);
        let (Some(Content::Live(old)), Content::Live(new)) = (old, &mut self.new.content) else {
            return;
        };
        let is_named = |element: &Element| names.contains(&element.name[..]);
        if old.iter().filter(|it| !is_named(it)).eq(new.iter().filter(|it| !is_named(it))) {
            old.retain(is_named);
            new.retain(is_named);
            self.is_partial = true;
        }
    }
}

/// Reads a change, and returns it with its size. `None` if it has no row.
pub(crate) fn load(
    view: &dyn View,
    keyspace: KeyspaceId,
    (key, id): (&Key, ChangeId),
) -> Result<Option<(Change, ChangeDetail, usize)>, ApplyError> {
    let (row_key, end) =
        (key::base::change_key(keyspace, key, id), key::base::beside_value(keyspace, key).end);
    let mut rows = view.scan(Column::Base, Scan::between(row_key.clone(), end));
    let Some((_, row)) = rows.next().transpose()?.filter(|(found, _)| *found == row_key) else {
        return Ok(None);
    };
    let decode = |row: &[u8]| codec::decode::<ChangeRow>(WHAT, VERSION, row);
    let ChangeRow { leader, changed, is_expiry, is_partial, old, mut new } = decode(&row)?;
    let mut bytes = stored_len(key, &row);
    if matches!(new.content, Content::Plain(_)) {
        // Sweeps and purges drop the changes of a key from the oldest on, so the next one is never missing.
        let content = match rows.next().transpose()? {
            Some((_, next)) => decode(&next)?.old.map(|old| old.content),
            None => {
                let row = view.get(Column::Base, &key::base::value_key(keyspace, key))?;
                row.as_deref().map(ValueRow::decode).transpose()?.map(|row| row.content)
            }
        };
        let missing =
            || DecodeError::Damaged { what: WHAT, message: "no later row has its value".into() };
        new.content = content.filter(|it| matches!(it, Content::Plain(_))).ok_or_else(missing)?;
        bytes += size(&new.content);
    }
    let change = Change {
        key: key.clone(),
        commit_ts: CommitTimestamp { time: id.time, node: leader },
        changed,
        version: new.version,
        content: new.content,
        expires: new.expires,
        cause: if is_expiry { Cause::Expired } else { Cause::Written },
        deps: Dependencies::default(),
    };
    Ok(Some((change, ChangeDetail { old, is_partial, index: id.index }, bytes)))
}

impl MergeContext {
    /// The state that the next change of a key replaces.
    pub(crate) fn old_state(
        &self,
        key: &Key,
        staged: &Staged<'_>,
    ) -> Result<Option<KeyState>, ApplyError> {
        Ok(KeyState::of_existing(self.stored(key, staged)?.as_ref()))
    }

    /// Stages a change and its index row. `op` is the write that has made it, if any.
    pub(crate) fn keep(
        &self,
        key: &Key,
        (old, new): (Option<KeyState>, &ValueRow),
        (op, cause): (Option<&Op>, Cause),
        staged: &mut Staged<'_>,
    ) {
        if staged.kept.entry_bytes >= ENTRY_BYTES_MAX {
            staged.kept.has_gap = true;
            return;
        }
        let CommitTimestamp { time, node: leader } = self.at.commit_ts;
        let mut change = ChangeRow {
            leader,
            changed: new.changed(),
            is_expiry: cause == Cause::Expired,
            is_partial: false,
            old,
            new: KeyState::of(new),
        };
        if let Some(names) = op.and_then(|op| names_of(op, self.value_type)) {
            change.reduce_to(&names);
        }
        if self.value_type == ValueType::Map {
            // No reader gets these values, and a purge could not remove them from a later change.
            for state in change.old.iter_mut().chain([&mut change.new]) {
                state.content.drop_replaced(Timestamp::MAX, |_| true);
            }
        }
        let omitted = match &mut change.new.content {
            Content::Plain(value) => std::mem::take(value).len(),
            Content::Deleted | Content::Live(_) | Content::Counter(_) => 0,
        };
        let (row, tally) = (codec::encode(VERSION, &change), &mut staged.kept);
        let id = ChangeId { time, index: tally.entry_changes, range: self.range };
        // The limits keep the events of an entry within a message.
        let bytes = stored_len(key, &row) + omitted;
        tally.entry_changes += 1;
        tally.entry_bytes += bytes;
        tally.batch_bytes += bytes;
        staged.put(key::base::change_key(self.keyspace, key, id), row);
        staged.index_change(id, Some(key::node::changed_key(self.keyspace, key)));
        staged.litter(key);
    }

    /// Whether the writes of a transaction would keep more than [`TRANSACTION_KEPT_BYTES_MAX`].
    pub(crate) fn keeps_too_much(
        &self,
        writes: &[TransactionWrite],
        staged: &Staged<'_>,
    ) -> Result<bool, ApplyError> {
        let mut bytes = 0;
        for TransactionWrite { key, op, .. } in writes.iter().filter(|_| self.rules.keeps_changes) {
            let old = self.stored(key, staged)?.map(|row| row.content).unwrap_or_default();
            let old_len = match names_of(op, self.value_type) {
                Some(names) => {
                    let named = old.elements().iter().filter(|it| names.contains(&it.name[..]));
                    named.map(|it| ITEM_LEN + it.name.len() + it.value.len()).sum()
                }
                // The new value may have all the old siblings too.
                None if self.value_type == ValueType::Siblings => 2 * content_len(&old),
                None => content_len(&old),
            };
            bytes += ITEM_LEN + key.as_bytes().len() + op.traits().data_len + old_len;
            if bytes > TRANSACTION_KEPT_BYTES_MAX {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// The elements or fields that a write of a set or a map names. `None` if it may change all.
fn names_of(op: &Op, value_type: ValueType) -> Option<BTreeSet<&[u8]>> {
    match op {
        _ if !matches!(value_type, ValueType::Set | ValueType::Map) => None,
        Op::SetAdd { element: name }
        | Op::SetRemove { element: name }
        | Op::MapPut { field: name, .. }
        | Op::MapRemove { field: name } => Some(BTreeSet::from([&name[..]])),
        Op::Edit(edit) => Some(edit.names().map(|name| &name[..]).collect()),
        Op::Touch(_) => Some(BTreeSet::new()),
        _ => None,
    }
}

fn content_len(content: &Content) -> usize {
    size(content) + content.elements().len() * ITEM_LEN
}

fn stored_len(key: &Key, row: &[u8]) -> usize {
    ITEM_LEN + key.as_bytes().len() + row.len()
}
