//! Drops rows that are kept only against late copies of writes, once none can arrive; and stable parts of dependencies.
//!
//! ```text
//!   ‹key› value          deleted long enough ago? dropped; its stamp and past go to the range (gc_stamp, gc_past)
//!                        else the stable part of its past is dropped
//!   ‹key› id id id│id …  oldest births first: dropped, up to the first that must stay; then the next key
//! ```
//!
//! A sweep is an entry of the log, so that every replica drops the same at the same place (INV-9). It is
//! bounded, because a key may have very many ids. [`Horizon`] decides what may be dropped, from the entry's
//! commit timestamp and how far the origins are folded there.
//!
//! Ids and records of deleted keys are dropped independently: an id says that no copy of its write may have
//! an effect, a record says what was deleted and when. Neither depends on the other.
//!
//! A sweep never changes the commit timestamp of a row, nor its version or value. No read at any level can notice it,
//! except by the version of a key that does not exist, which no client is told.

use std::collections::BTreeMap;

use latitude_crdt::Horizon;
use latitude_storage::key::base::{self, RowKind};
use latitude_types::{
    CommitTimestamp, Dependencies, Key, KeySpan, NodeId, OPERATION_ID_LIFETIME, OriginTimestamps,
    Timestamp,
};
use serde::{Deserialize, Serialize};

use crate::codec::DecodeError;
use crate::meta::{OriginState, RangeMeta};
use crate::range::ApplyError;
use crate::row::ValueRow;
use crate::staged::Staged;

/// A row counts once, and once more for each of this many bytes. What an entry drops depends on it, so it is
/// part of the format.
const BYTES_OF_WORK: usize = 1024;

/// The rows of a range to sweep, and their number.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Sweep {
    /// The keys.
    pub span: KeySpan,
    /// For the first key only ids born at or after this: its other rows were swept before.
    pub ids_from: Option<Timestamp>,
    /// The number of rows, where larger ones count more; at least one.
    pub work_max: u32,
    /// What every node shows of each origin's stream: this is dropped from the dependencies of values. If it
    /// is empty, they do not change.
    pub stable: OriginTimestamps,
}

/// The result of a sweep.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Looked {
    changes: Vec<Change>,
    kept: Kept,
    next: Option<(Key, Option<Timestamp>)>,
}

/// What must stay for now of the rows that were swept.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Kept {
    /// Once every origin is folded up to here, and the last commit timestamp is there, something more may be dropped.
    pub due: Option<Timestamp>,
    /// For each origin the least origin timestamp in the dependencies: once it is stable, something more may be
    /// dropped.
    pub seen: BTreeMap<NodeId, Timestamp>,
}

/// A change of a row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Change {
    /// No copy of the operation can arrive any more.
    Id { row: Vec<u8> },
    /// No write that is older than the deletion can arrive any more.
    Deleted { row: Vec<u8>, stamp: CommitTimestamp, past: Dependencies },
    /// The same row, with fewer dependencies.
    Shortened { row: Vec<u8>, value: Vec<u8> },
}

impl Looked {
    /// The number of rows that change.
    pub fn changes(&self) -> usize {
        self.changes.len()
    }

    /// What must stay for now.
    pub fn kept(&self) -> &Kept {
        &self.kept
    }

    /// Where to continue, if there was more than allowed: with this key, or with its ids from that birth.
    pub fn next(&self) -> Option<&(Key, Option<Timestamp>)> {
        self.next.as_ref()
    }

    #[cfg(test)]
    pub(crate) fn for_tests(kept: Kept, next: Option<(Key, Option<Timestamp>)>) -> Self {
        Self { changes: Vec::new(), kept, next }
    }

    pub(crate) fn into_changes(self) -> Vec<Change> {
        self.changes
    }
}

impl Kept {
    /// Adds what the other one keeps.
    pub fn join(&mut self, other: &Self) {
        other.due.iter().for_each(|due| self.note_due(*due));
        other.seen.iter().for_each(|(node, position)| self.note_seen(*node, *position));
    }

    fn note_due(&mut self, due: Timestamp) {
        self.due = Some(self.due.map_or(due, |known| known.min(due)));
    }

    fn note_seen(&mut self, node: NodeId, position: Timestamp) {
        let known = self.seen.entry(node).or_insert(position);
        *known = position.min(*known);
    }
}

/// The horizon of a range, if its last commit timestamp has this time.
fn horizon(meta: &RangeMeta, now: Timestamp) -> Horizon {
    // Everything of a sealed origin is folded, and nothing more can come.
    let origins = meta.origins.iter().filter(|origin| origin.state != OriginState::Sealed);
    let last = CommitTimestamp { time: now, ..meta.last_stamp };
    Horizon::new(last, origins.map(|origin| origin.folded))
}

/// Checks the rows that a sweep names, in a base with this metadata, at this time.
pub(crate) fn look(
    meta: &RangeMeta,
    now: Timestamp,
    sweep: &Sweep,
    base: &Staged<'_>,
) -> Result<Looked, ApplyError> {
    let mut looked = Looked::default();
    let Some(span) = sweep.span.intersection(&meta.span) else { return Ok(looked) };
    let horizon = horizon(meta, now);
    let mut rest = base::value_span(meta.keyspace, &span);
    let first = Key::new(span.start()).ok().filter(|_| span.start() == sweep.span.start());
    if let (Some(birth), Some(first)) = (sweep.ids_from, first) {
        rest.start = base::id_span_from(meta.keyspace, &first, birth).start;
    }
    let mut work = 0;
    'rows: loop {
        let mut beyond = None;
        for found in base.scan(rest.clone()) {
            let (row_key, row) = found?;
            let base::Row { key, kind, .. } =
                base::decode(&row_key).ok_or_else(|| DecodeError::Damaged {
                    what: "key of a row",
                    message: "it is none of this version's".into(),
                })?;
            let birth = match kind {
                RowKind::Value => None,
                RowKind::Id(id) => Some(id.birth),
            };
            if work >= sweep.work_max.max(1) as usize {
                looked.next = Some((key, birth));
                break 'rows;
            }
            work += 1 + row.len() / BYTES_OF_WORK;
            match birth {
                None => looked.at_value(&horizon, &sweep.stable, &row_key, &row)?,
                Some(birth) if horizon.id_may_go(birth) => {
                    looked.changes.push(Change::Id { row: row_key.to_vec() });
                }
                Some(birth) => {
                    // The other ids of the key are younger.
                    looked.kept.note_due(may_go_at(birth));
                    beyond = Some(base::id_span(meta.keyspace, &key).end);
                    break;
                }
            }
        }
        match beyond {
            Some(beyond) => rest.start = beyond,
            None => break,
        }
    }
    Ok(looked)
}

/// When a row that is kept because of this time may be dropped.
fn may_go_at(time: Timestamp) -> Timestamp {
    time.plus_ms(OPERATION_ID_LIFETIME.as_millis() as u64)
}

impl Looked {
    fn at_value(
        &mut self,
        horizon: &Horizon,
        stable: &OriginTimestamps,
        row_key: &[u8],
        row: &[u8],
    ) -> Result<(), ApplyError> {
        let mut value = ValueRow::decode(row)?;
        if !value.exists() {
            if horizon.deleted_may_go(value.stamp) {
                let row = row_key.to_vec();
                self.changes.push(Change::Deleted { row, stamp: value.stamp, past: value.past });
                return Ok(());
            }
            self.kept.note_due(may_go_at(value.stamp.time));
        }
        if value.past.seen.drop_up_to(stable) {
            let row = row_key.to_vec();
            self.changes.push(Change::Shortened { row, value: value.encode() });
        }
        let left = &value.past.seen.by_node;
        left.iter().for_each(|(node, position)| self.kept.note_seen(*node, *position));
        Ok(())
    }
}
