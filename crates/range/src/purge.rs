//! Drops the rows that still have a key or a value which was deleted or replaced up to some time. See
//! `docs/internals/purge.md`.
//!
//! | row | dropped once |
//! | --- | --- |
//! | a tombstone, and the ids of an absent key | no late write can arrive |
//! | a replaced value of a map's field | no late copy of the write that has replaced it can arrive |
//! | a kept change | at once |
//!
//! Unlike a [sweep](crate::sweep), a purge ignores the keyspace's settings, and leaves all later garbage alone. So it ends
//! under any load. This code decides the effect of a log entry, so it is a stored format.

use latitude_crdt::{Content, Horizon, ValueType};
use latitude_probe::InjectedBug;
use latitude_storage::key::base::{self, RowKind};
use latitude_storage::{Column, key};
use latitude_types::{Key, KeySpan, Timestamp};
use serde::{Deserialize, Serialize};

use crate::kept::sources::Keeping;
use crate::meta::RangeMeta;
use crate::reader::Reader;
use crate::result::ApplyError;
use crate::row::ValueRow;
use crate::staged::Staged;
use crate::sweep::{self, BYTES_OF_WORK, Change, ROW_BYTES, droppable_at};

/// The rows that one entry scans. Large rows count more than once.
const WORK_MAX: usize = 2048;
/// The cost of a change in bytes. Every replica writes it, and applies no request meanwhile.
const CHANGE_BYTES: usize = 4096;

/// A log entry that purges the first keys of a span. The order of its fields is part of the stored format.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Purge {
    /// The keys.
    pub span: KeySpan,
    /// It drops the traces of the changes up to this time.
    pub up_to: Timestamp,
    /// A consumer or a backup has not read the changes after this time, so they stay.
    pub held_after: Timestamp,
}

/// The changes that a purge makes, and the reasons for the rows that it must leave.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PurgePlan {
    pub(crate) changes: Vec<Change>,
    /// The first key that was not scanned to its end.
    pub next: Option<Key>,
    /// Some rows stay until the horizon has reached this time.
    pub due: Option<Timestamp>,
    /// The latest change that stays for [`Purge::held_after`].
    pub held: Option<Timestamp>,
    /// The cost of the scan in bytes.
    bytes: usize,
}

impl PurgePlan {
    /// Whether the entry would change a row.
    pub fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    /// The cost of the plan and of its entry, in bytes of background work. Applying an entry scans the rows again.
    pub fn cost(&self) -> usize {
        self.bytes * (1 + usize::from(self.has_changes())) + CHANGE_BYTES * self.changes.len()
    }

    /// Whether no write from up to `time` can arrive any more. Otherwise the plan records the wait.
    fn has_passed(&mut self, horizon: &Horizon, time: Timestamp) -> bool {
        let has_passed = horizon.can_drop_id(time) || InjectedBug::PurgeIgnoresHorizon.is_on();
        self.due = self.due.max((!has_passed).then(|| droppable_at(time)));
        has_passed
    }

    /// Whether all consumers and backups have read the change at `time`. Otherwise the plan records the wait.
    fn is_read(&mut self, purge: &Purge, time: Timestamp) -> bool {
        self.held = self.held.max((time > purge.held_after).then_some(time));
        time <= purge.held_after
    }
}

impl Purge {
    /// Computes the changes in a base with this metadata, at this time.
    pub(crate) fn plan(
        &self,
        meta: &RangeMeta,
        now: Timestamp,
        base: &Staged<'_>,
    ) -> Result<PurgePlan, ApplyError> {
        let (mut plan, mut work) = (PurgePlan::default(), 0);
        let Some(span) = self.span.intersection(&meta.span) else { return Ok(plan) };
        let horizon = sweep::horizon(meta, now);
        let mut rest = Some(base::value_span(meta.keyspace, &span));
        // The key of the previous row, and whether its own row stays.
        let (mut previous, mut stays) = (None, false);
        while let Some(rows) = rest.take() {
            for found in base.scan(rows.clone()) {
                let (row_key, row) = found?;
                let base::Row { key, kind, .. } = sweep::decode_key(&row_key)?;
                let is_new_key = previous.as_ref() != Some(&key);
                // The next entry scans this key from its start, so it must find less of it.
                if work >= WORK_MAX && (is_new_key || plan.has_changes()) {
                    plan.next = Some(key);
                    break;
                }
                (previous, stays) = (Some(key.clone()), stays && !is_new_key);
                work += 1 + row.len() / BYTES_OF_WORK;
                plan.bytes += ROW_BYTES + row_key.len() + row.len();
                // Ids and changes ascend by time, so the first one that stays ends those of its key.
                let skipped = match kind {
                    RowKind::Value => {
                        let value = ValueRow::decode(&row)?;
                        stays = value.exists() || value.commit_ts.time > self.up_to;
                        self.purge_value(
                            meta.value_type,
                            &horizon,
                            (row_key.to_vec(), value),
                            &mut plan,
                        );
                        continue;
                    }
                    RowKind::Id(id)
                        if !stays
                            && id.birth <= self.up_to
                            && plan.has_passed(&horizon, id.birth) =>
                    {
                        plan.changes.push(Change::Id { row: row_key.to_vec() });
                        continue;
                    }
                    RowKind::Change(id) if id.time <= self.up_to && plan.is_read(self, id.time) => {
                        plan.changes.push(Change::Kept { key, id });
                        continue;
                    }
                    RowKind::Id(_) => base::id_span(meta.keyspace, &key),
                    RowKind::Change(_) => base::beside_value(meta.keyspace, &key),
                };
                rest = Some(key::Span { start: skipped.end, end: rows.end.clone() });
                break;
            }
        }
        Ok(plan)
    }

    fn purge_value(
        &self,
        value_type: ValueType,
        horizon: &Horizon,
        (row, mut value): (Vec<u8>, ValueRow),
        plan: &mut PurgePlan,
    ) {
        let ValueRow { commit_ts, .. } = value;
        if value.content == Content::Deleted {
            // The plan records both waits.
            if commit_ts.time <= self.up_to
                && plan.is_read(self, commit_ts.time) & plan.has_passed(horizon, commit_ts.time)
            {
                plan.changes.push(Change::Deleted { row, commit_ts, deps: value.deps });
            }
        } else if value_type == ValueType::Map
            && value.content.drop_replaced(self.up_to, |time| plan.has_passed(horizon, time))
        {
            plan.changes.push(Change::Trimmed { row, value: value.encode() });
        }
    }

    /// Removes the bounds of former ranges from the range's own rows, unless a held position needs them.
    pub(crate) fn forget_bounds(
        &self,
        meta: &RangeMeta,
        staged: &mut Staged<'_>,
    ) -> Result<(), ApplyError> {
        if let Some(mut keeping) = Keeping::staged(meta.id, staged)? {
            keeping.drop_ended(self.up_to.min(self.held_after));
            keeping.stage(meta.id, staged);
        }
        if meta.gc_commit_ts.time <= self.held_after {
            staged.delete(key::local::sweep_times(meta.id));
        }
        Ok(())
    }
}

impl Reader<'_> {
    /// Computes the changes of a purge entry with the commit timestamp `now`.
    pub fn plan_purge(&self, now: Timestamp, purge: &Purge) -> Result<PurgePlan, ApplyError> {
        purge.plan(self.meta(), now, &Staged::new(self.view()))
    }

    /// Whether the range's own rows may have the bound of a range that ended up to this time.
    pub fn has_former_bounds(&self, up_to: Timestamp) -> Result<bool, ApplyError> {
        let (range, view) = (self.meta().id, self.view());
        let sources = Keeping::of(range, view)?.unwrap_or_default().sources;
        Ok(sources.iter().any(|source| source.to <= up_to)
            || view.get(Column::Base, &key::local::sweep_times(range))?.is_some())
    }

    /// The first key from `start` on that exists in the base. `None` also if it is not among the next `rows_max` rows.
    pub fn first_existing(&self, start: &Key, rows_max: usize) -> Result<Option<Key>, ApplyError> {
        let Some(span) = KeySpan::new(start.as_bytes(), self.meta().span.end()) else {
            return Ok(None);
        };
        let rows = base::value_span(self.meta().keyspace, &span);
        for found in self.view().scan(Column::Base, rows.scan()).take(rows_max) {
            let (row_key, row) = found?;
            let base::Row { key, kind, .. } = sweep::decode_key(&row_key)?;
            if kind == RowKind::Value && ValueRow::decode(&row)?.exists() {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }
}
