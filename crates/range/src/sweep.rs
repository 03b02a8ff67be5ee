//! Garbage collection. A sweep drops ids and tombstones once no late copy of a write can arrive, and trims
//! the stable parts of dependencies.
//!
//! ```text
//!   ‹key› value          an old tombstone: dropped; its commit timestamp and dependencies go to the metadata
//!                        any other row: the stable part of its dependencies is dropped
//!   ‹key› id id id│id …  oldest births first: dropped, up to the first that must stay; then the next key
//!   ‹key› changes        the same, by their age
//! ```
//!
//! A sweep is a log entry, so that every replica drops the same rows at the same log position (INV-9). Its
//! work is bounded, because a key may have very many ids. [`Horizon`] decides which rows may be dropped, from
//! the entry's commit timestamp and the origins' folded timestamps at that position.
//!
//! Ids and tombstones are dropped independently. An id keeps copies of its write from taking effect, and a
//! tombstone records the time of a deletion. Neither depends on the other.
//!
//! A sweep never changes the commit timestamp, version or value of a row. No read at any level can notice it,
//! except by the version of a deleted key, which no client receives.

use std::collections::BTreeMap;

use latitude_crdt::Horizon;
use latitude_storage::key::base::{self, ChangeId, RowKind};
use latitude_types::{
    CommitTimestamp, Dependencies, Key, NodeId, OPERATION_ID_LIFETIME, Timestamp,
};

use crate::codec::DecodeError;
use crate::command::Sweep;
use crate::kept::sources::Keeping;
use crate::meta::{OriginState, RangeMeta};
use crate::result::ApplyError;
use crate::row::ValueRow;
use crate::staged::Staged;

/// A row counts as one unit of work, plus one for each of this many bytes. The rows that an entry drops
/// depend on this value, so it is part of the format.
pub(crate) const BYTES_OF_WORK: usize = 1024;
/// The cost of scanning a row in addition to its bytes.
pub(crate) const ROW_BYTES: usize = 128;

/// The changes that a sweep makes, and the garbage that it must leave.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SweepPlan {
    changes: Vec<Change>,
    remaining: Remaining,
    next: Option<(Key, Option<Timestamp>)>,
    bytes: usize,
    /// The units of work that the scan took.
    pub(crate) work: usize,
    /// The scanned rows with garbage that must stay for now, except tombstones that the keyspace keeps for long.
    pub(crate) rows_left: u64,
}

/// A summary of the garbage that a sweep could not drop yet.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Remaining {
    /// More rows can be dropped once every origin is folded up to this time, and the last commit timestamp
    /// has reached it.
    pub due: Option<Timestamp>,
    /// The lowest origin timestamp of each origin in the dependencies. Once it is stable, more can be
    /// trimmed.
    pub seen: BTreeMap<NodeId, Timestamp>,
}

/// A change of a row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Change {
    /// Drops an id. No copy of its operation can arrive any more.
    Id { row: Vec<u8> },
    /// Drops a tombstone. No write that is older than the deletion can arrive any more.
    Deleted { row: Vec<u8>, commit_ts: CommitTimestamp, deps: Dependencies },
    /// Drops a kept change and its index row.
    Kept { key: Key, id: ChangeId },
    /// Rewrites a row with fewer dependencies, or without replaced values.
    Trimmed { row: Vec<u8>, value: Vec<u8> },
}

impl SweepPlan {
    /// The number of rows that change.
    pub fn changes(&self) -> usize {
        self.changes.len()
    }

    /// The cost of the scan in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The garbage that cannot be dropped yet.
    pub fn remaining(&self) -> &Remaining {
        &self.remaining
    }

    /// The resume point if the sweep hit its limit: a key and, to resume within its ids, a birth.
    pub fn next(&self) -> Option<&(Key, Option<Timestamp>)> {
        self.next.as_ref()
    }

    #[cfg(test)]
    pub(crate) fn for_tests(remaining: Remaining, next: Option<(Key, Option<Timestamp>)>) -> Self {
        Self { remaining, next, ..Self::default() }
    }

    #[cfg(test)]
    pub(crate) fn of_one_change() -> Self {
        Self { changes: vec![Change::Id { row: Vec::new() }], ..Self::default() }
    }

    pub(crate) fn into_changes(self) -> Vec<Change> {
        self.changes
    }
}

impl Remaining {
    /// Merges the summary of another sweep into this one.
    pub fn join(&mut self, other: &Self) {
        other.due.iter().for_each(|due| self.add_due(*due));
        other.seen.iter().for_each(|(node, origin_ts)| self.add_seen(*node, *origin_ts));
    }

    fn add_due(&mut self, due: Timestamp) {
        self.due = Some(self.due.map_or(due, |known| known.min(due)));
    }

    fn add_seen(&mut self, node: NodeId, origin_ts: Timestamp) {
        let known = self.seen.entry(node).or_insert(origin_ts);
        *known = origin_ts.min(*known);
    }
}

/// The horizon of a range, if its last commit timestamp has this time.
pub(crate) fn horizon(meta: &RangeMeta, now: Timestamp) -> Horizon {
    // All deltas of a sealed origin are folded, and no more can arrive.
    let origins = meta.origins.iter().filter(|origin| origin.state != OriginState::Sealed);
    let last = CommitTimestamp { time: now, ..meta.last_commit_ts };
    Horizon::new(last, origins.map(|origin| origin.folded))
}

/// Computes the changes of a sweep, in a base with this metadata, at this time.
pub(crate) fn plan(
    meta: &RangeMeta,
    now: Timestamp,
    sweep: &Sweep,
    base: &Staged<'_>,
) -> Result<SweepPlan, ApplyError> {
    let mut plan = SweepPlan::default();
    let Some(span) = sweep.span.intersection(&meta.span) else { return Ok(plan) };
    let horizon = horizon(meta, now);
    let keep_changes_ms = Keeping::staged(meta.id, base)?.map_or(0, |keeping| keeping.age_max_ms());
    // A scan counts a tombstone as work, so it passes the changes of only a limited number of deleted keys.
    let sweep =
        &Sweep { keep_deletes_ms: sweep.keep_deletes_ms.max(keep_changes_ms), ..sweep.clone() };
    let mut rest = base::value_span(meta.keyspace, &span);
    let first = Key::new(span.start()).ok().filter(|_| span.start() == sweep.span.start());
    if let (Some(birth), Some(first)) = (sweep.ids_from, first) {
        rest.start = base::id_span_from(meta.keyspace, &first, birth).start;
    }
    'rows: loop {
        let mut beyond = None;
        for found in base.scan(rest.clone()) {
            let (row_key, row) = found?;
            let base::Row { key, kind, .. } = decode_key(&row_key)?;
            let birth = match kind {
                RowKind::Value => None,
                RowKind::Id(id) => Some(id.birth),
                // The changes follow all ids.
                RowKind::Change(_) => Some(Timestamp::MAX),
            };
            if plan.work >= sweep.work_max.max(1) as usize {
                plan.next = Some((key, birth));
                break 'rows;
            }
            plan.work += 1 + row.len() / BYTES_OF_WORK;
            plan.bytes += ROW_BYTES + row_key.len() + row.len();
            match kind {
                RowKind::Value => plan.sweep_value(&horizon, now, sweep, &row_key, &row)?,
                RowKind::Id(id) if horizon.can_drop_id(id.birth) => {
                    plan.changes.push(Change::Id { row: row_key.to_vec() });
                }
                RowKind::Id(id) => {
                    // The other ids of the key are younger.
                    plan.remaining.add_due(droppable_at(id.birth));
                    plan.rows_left += 1;
                    beyond = Some(base::id_span(meta.keyspace, &key).end);
                    break;
                }
                RowKind::Change(id) if id.time.plus_ms(keep_changes_ms) <= now => {
                    plan.changes.push(Change::Kept { key, id });
                }
                RowKind::Change(id) => {
                    let kept_until = id.time.plus_ms(keep_changes_ms);
                    plan.remaining.add_due(kept_until);
                    plan.rows_left += u64::from(kept_until <= droppable_at(now));
                    beyond = Some(base::beside_value(meta.keyspace, &key).end);
                    break;
                }
            }
        }
        match beyond {
            Some(beyond) => rest.start = beyond,
            None => break,
        }
    }
    Ok(plan)
}

pub(crate) fn decode_key(row_key: &[u8]) -> Result<base::Row, DecodeError> {
    base::decode(row_key).ok_or_else(|| DecodeError::Damaged {
        what: "key of a row",
        message: "it has an unknown format".into(),
    })
}

/// The horizon at which an id born at `time`, or a tombstone written then, may be dropped.
pub(crate) fn droppable_at(time: Timestamp) -> Timestamp {
    time.plus_ms(OPERATION_ID_LIFETIME.as_millis() as u64)
}

impl SweepPlan {
    fn sweep_value(
        &mut self,
        horizon: &Horizon,
        now: Timestamp,
        sweep: &Sweep,
        row_key: &[u8],
        row: &[u8],
    ) -> Result<(), ApplyError> {
        let mut value = ValueRow::decode(row)?;
        if !value.exists() {
            let kept_until = value.commit_ts.time.plus_ms(sweep.keep_deletes_ms);
            if horizon.can_drop_tombstone(value.commit_ts) && kept_until <= now {
                let row = row_key.to_vec();
                self.changes.push(Change::Deleted {
                    row,
                    commit_ts: value.commit_ts,
                    deps: value.deps,
                });
                return Ok(());
            }
            self.remaining.add_due(droppable_at(value.commit_ts.time).max(kept_until));
            self.rows_left += u64::from(kept_until <= droppable_at(now));
        }
        if value.deps.seen.drop_up_to(&sweep.stable) {
            let row = row_key.to_vec();
            self.changes.push(Change::Trimmed { row, value: value.encode() });
        }
        let left = &value.deps.seen.by_node;
        self.rows_left += u64::from(!left.is_empty());
        left.iter()
            .for_each(|(node, origin_ts)| self.remaining.add_seen(node.origin(), *origin_ts));
        Ok(())
    }
}
