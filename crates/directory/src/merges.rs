//! The records of ranges that merge.
//!
//! ```text
//!   at rest ── reserve ──▶ reserved ── the new range has a row ──▶ merged ── every node confirms ──▶ retired
//!      ▲                      │
//!      └────── release ───────┘
//! ```
//!
//! Like a split, a merge ends with the insertion of one row. So no key is ever without a range.

use std::collections::{BTreeMap, BTreeSet};

use latitude_types::{Epoch, KeySpan, KeyspaceId, RangeId};
use serde::{Deserialize, Serialize};

use crate::change::ChangeError;
use crate::directory::Directory;
use crate::record::RangeRecord;
use crate::retired::Retired;

/// The fields of a range's record that need [`crate::RELEASE_0_7_LEVEL`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct MergeFields {
    /// The range that this one is reserved to merge into.
    into: Option<RangeId>,
    /// Whether an operator has requested the bound at which the range starts.
    keeps_start: bool,
    /// For the result of a merge: the epoch of the split that made that bound.
    start_epoch: Option<Epoch>,
}

/// The keys and the epoch with which a range was created.
#[derive(Clone, Copy, Debug)]
pub struct Lineage<'a> {
    /// Its keyspace.
    pub keyspace: KeyspaceId,
    span: &'a KeySpan,
    epoch: Epoch,
}

impl Lineage<'_> {
    /// Whether a base with these keys and this epoch had some of the range's keys before the range existed. Each split and
    /// each merge raises the epoch of its keys.
    pub fn descends_from(&self, keyspace: KeyspaceId, span: &KeySpan, epoch: Epoch) -> bool {
        epoch < self.epoch && keyspace == self.keyspace && span.intersection(self.span).is_some()
    }
}

impl RangeRecord {
    /// The range that this one is reserved to merge into. A reserved range neither moves nor splits.
    pub fn merging(&self) -> Option<RangeId> {
        self.change.merges.into
    }

    /// Reserves the range for one attempt to merge.
    pub fn reserve(&self, into: RangeId) -> Result<Self, ChangeError> {
        self.check_unchanging()?;
        if let Some(leaving) = self.leaving().first() {
            return Err(ChangeError::StillLeaving(*leaving));
        }
        let mut record = self.clone();
        record.change.merges.into = Some(into);
        Ok(record)
    }

    /// Ends the reservation of a cancelled merge.
    #[must_use]
    pub fn release(&self) -> Self {
        let mut record = self.clone();
        record.change.merges.into = None;
        record
    }

    /// Protects the bound at which the range starts from automatic merges.
    #[must_use]
    pub fn with_kept_start(&self) -> Self {
        let mut record = self.clone();
        record.change.merges.keeps_start = true;
        record
    }

    /// Whether two ranges have their voters on the same nodes, and also their learners.
    pub fn is_placed_like(&self, other: &Self) -> bool {
        let nodes = |record: &Self| {
            [&record.voters, &record.learners]
                .map(|role| BTreeSet::from_iter(role.iter().map(|of| of.node)))
        };
        nodes(self) == nodes(other)
    }
}

/// Removes and returns the rows of merged ranges in active keyspaces. The row of a retired range counts too, because a late
/// insertion can bring it back.
pub(crate) fn take_merged(
    rows: &mut BTreeMap<RangeId, RangeRecord>,
    retired: &Retired,
    is_active: impl Fn(KeyspaceId) -> bool,
) -> BTreeMap<RangeId, RangeRecord> {
    let exists = |id| rows.contains_key(&id) || retired.has_range(id);
    let has_ended =
        |row: &&RangeRecord| retired.has_range(row.id) || row.merging().is_some_and(exists);
    let ended = rows.values().filter(has_ended).filter(|row| is_active(row.keyspace));
    let ids: Vec<_> = ended.map(|row| row.id).collect();
    ids.iter().filter_map(|id| rows.remove_entry(id)).collect()
}

impl Directory {
    /// The row of a range that a merge has replaced, until it is deleted after its retirement.
    pub fn merged_range(&self, range: RangeId) -> Option<&RangeRecord> {
        self.retirements.merged.get(&range)
    }

    /// All such rows.
    pub fn merged_ranges(&self) -> impl Iterator<Item = &RangeRecord> {
        self.retirements.merged.values()
    }

    /// Whether a range has merged, or is retired.
    pub fn has_ended(&self, range: RangeId) -> bool {
        self.merged_range(range).is_some() || self.retired().has_range(range)
    }

    /// How a range began, if it exists or has merged.
    pub fn lineage(&self, range: RangeId) -> Option<Lineage<'_>> {
        let record =
            self.range(range).map(|record| &**record).or_else(|| self.merged_range(range))?;
        let (span, epoch) = match self.created.get(&range) {
            Some((span, epoch)) => (span, *epoch),
            None => (&record.span, record.epoch),
        };
        Some(Lineage { keyspace: record.keyspace, span, epoch })
    }

    /// The range that begins where this one ends.
    pub fn next_range(&self, range: &RangeRecord) -> Option<&RangeRecord> {
        self.range_at(range.keyspace, range.span.end()?).map(|next| &**next)
    }

    /// The epoch at which the first key of a range became a bound.
    pub fn start_epoch(&self, range: &RangeRecord) -> Epoch {
        let first = self.created.get(&range.id).map_or(range.epoch, |(_, epoch)| *epoch);
        range.change.merges.start_epoch.unwrap_or(first)
    }

    /// Whether no automatic merge removes the bound at which a range starts. An operator has requested it, with a split or
    /// at the creation of the keyspace.
    pub fn keeps_start(&self, range: &RangeRecord) -> bool {
        range.change.merges.keeps_start || self.start_epoch(range) == Epoch(1)
    }

    /// Completes the first record of a range. If a merge has made it, it starts at the bound of its left half.
    pub fn with_inherited_start(&self, mut new: RangeRecord) -> RangeRecord {
        let left = self.range_at(new.keyspace, new.span.start());
        if let Some(left) = left.filter(|left| left.merging() == Some(new.id)) {
            let start_epoch = Some(self.start_epoch(left));
            new.change.merges = MergeFields { into: None, start_epoch, ..left.change.merges };
        }
        new
    }
}

#[cfg(test)]
mod tests;
