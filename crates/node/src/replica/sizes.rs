//! The last known size of each keyspace that has a size limit.
//!
//! Leaders report the sizes of their ranges, and every node sums them. A write never waits for a report: an
//! unreachable range keeps its last size, and one without a report counts as empty.

use std::collections::BTreeMap;
use std::sync::Arc;

use latitude_directory::{Directory, KeyspaceRecord};
use latitude_rpc::pb::peer::RangeSize;
use latitude_types::{Error, KeySpan, KeyspaceId, Reason};
use parking_lot::{Mutex, RwLock};

use crate::cluster::Cluster;

/// A keyspace is near its limit from this percentage on.
const NEAR_PERCENT: u128 = 80;
/// The most updates in a row in which missing reports keep a sum from falling: about a minute.
const HELD_UPDATES_MAX: u32 = 30;
/// The updates after which the size of a full keyspace includes the writes from before it was known to be full: 10 s.
const SETTLING_UPDATES: u32 = 5;

/// The size of one copy of a keyspace, and its limit.
#[derive(Clone, Copy, Default)]
pub(crate) struct Usage {
    /// The size that counts towards the limit.
    pub(crate) bytes: u64,
    disk_bytes: u64,
    limit: u64,
    /// The number of updates in a row that lacked a range.
    incomplete_updates: u32,
    /// The number of updates in a row at which it was full.
    full_updates: u32,
    /// The largest size during the first [`SETTLING_UPDATES`] of them.
    settled_bytes: u64,
}

impl Usage {
    /// Keeps a sum that lacks a range from falling, or a split would open a full keyspace until its halves are
    /// counted. The hold ends, because the range may stay unreachable while keys are deleted in the others.
    fn held_at(mut self, previous: Self) -> Self {
        self.incomplete_updates = previous.incomplete_updates.saturating_add(1);
        if self.incomplete_updates <= HELD_UPDATES_MAX {
            self.bytes = self.bytes.max(previous.bytes);
            self.disk_bytes = self.disk_bytes.max(previous.disk_bytes);
        }
        self
    }

    pub(crate) fn is_full(self) -> bool {
        self.bytes > self.limit
    }

    /// Whether the keyspace is near its limit if deleted and replaced rows count too.
    pub(crate) fn is_near_on_disk(self) -> bool {
        self.is_near(self.disk_bytes)
    }

    fn is_near(self, bytes: u64) -> bool {
        u128::from(bytes) * 100 >= u128::from(self.limit) * NEAR_PERCENT
    }

    /// Continues the history of a full keyspace.
    fn after(mut self, previous: Self) -> Self {
        if self.is_full() {
            self.full_updates = previous.full_updates.saturating_add(1);
            self.settled_bytes = match self.full_updates <= SETTLING_UPDATES {
                true => self.bytes.max(previous.settled_bytes),
                false => previous.settled_bytes,
            };
        }
        self
    }

    fn has_doubled(self) -> bool {
        self.bytes / 2 > self.settled_bytes.max(self.limit)
    }

    /// The text of the warning. Only a user who may monitor gets it.
    fn describe(self, name: &str) -> String {
        let (state, effect) = match self.is_full() {
            true => ("full", ", so it rejects writes that make it larger"),
            false => ("nearly full", ""),
        };
        let (bytes, limit, remedy) = (self.bytes, self.limit, remedy(name));
        format!("the keyspace {name:?} is {state}, with {bytes} of {limit} bytes{effect}: {remedy}")
    }
}

/// A keyspace that is above its limit.
pub(crate) struct Full {
    keyspace: Arc<KeyspaceRecord>,
    /// Whether the keyspace has twice the size that it had shortly after it became full. Concurrent local writes can
    /// cause that, although none adds data at its own node. Local writes other than deletes, removes and touches are
    /// then rejected.
    pub(crate) has_doubled: bool,
}

impl Full {
    /// The error of a local write after the keyspace has doubled.
    pub(crate) fn refusal_of_local_write(&self) -> Error {
        let (name, remedy) = (&self.keyspace.name, remedy(&self.keyspace.name));
        let message = format!(
            "the keyspace {name:?} is full and has kept growing, so at causal and eventual it accepts only removes \
             and touches: use level strict, {remedy}"
        );
        keyspace_full(message)
    }
}

/// The error of a write that would make a full keyspace larger. It omits the size, which a writer may have no right
/// to see.
pub(crate) fn refusal(directory: &Directory, keyspace: KeyspaceId) -> Error {
    let record = directory.keyspaces().find(|record| record.id == keyspace);
    let name = record.map_or("(dropped)", |record| &record.name);
    let message = format!(
        "the keyspace {name:?} is full, and this write would make it larger: {}",
        remedy(name)
    );
    keyspace_full(message)
}

/// The reason is that of a full key. Clients of all releases know it, and none retries it.
fn keyspace_full(message: String) -> Error {
    Error { is_keyspace_full: true, ..Error::new(Reason::ValueTooLarge, message) }
}

fn remedy(name: &str) -> String {
    format!(
        "delete keys, or raise the limit with `latitude admin keyspace set {name} --max-size BYTES`. Deletes count \
         after about 6 s"
    )
}

/// The reported sizes, and their sums.
#[derive(Default)]
pub(crate) struct KeyspaceSizes {
    /// The part of this node's health report.
    pub(crate) own: Mutex<Vec<RangeSize>>,
    /// The newest report, by the id of its range.
    ranges: Mutex<BTreeMap<u64, RangeSize>>,
    sums: RwLock<BTreeMap<KeyspaceId, Usage>>,
}

impl KeyspaceSizes {
    /// Merges reports, and forgets the ranges that have no limit any more.
    pub(crate) fn update<'a>(
        &self,
        directory: &Directory,
        reports: impl Iterator<Item = &'a RangeSize>,
    ) {
        let mut ranges = self.ranges.lock();
        let mut newest = std::mem::take(&mut *ranges);
        for report in reports {
            // A deposed leader may still report.
            if newest.get(&report.range_id).is_none_or(|known| known.applied <= report.applied) {
                newest.insert(report.range_id, *report);
            }
        }
        let (mut sums, all) = (BTreeMap::new(), KeySpan::all());
        for keyspace in directory.keyspaces() {
            let Some(limit) = keyspace.options.max_size else { continue };
            let (empty, mut is_complete) = (Usage { limit, ..Usage::default() }, true);
            for range in directory.ranges_in(keyspace.id, &all) {
                // A size from before a split would count the rows of the child twice.
                let size = newest.get(&range.id.0).filter(|size| size.epoch >= range.epoch.0);
                is_complete &= size.is_some_and(|size| size.epoch == range.epoch.0);
                let Some(size) = size else { continue };
                let sum = sums.entry(keyspace.id).or_insert(empty);
                sum.bytes = sum.bytes.saturating_add(size.bytes);
                sum.disk_bytes = sum.disk_bytes.saturating_add(size.disk_bytes);
                ranges.insert(range.id.0, *size);
            }
            let previous = self.sums.read().get(&keyspace.id).copied();
            if !is_complete && let Some(previous) = previous {
                let sum = sums.entry(keyspace.id).or_insert(empty);
                *sum = sum.held_at(previous);
            }
            if let Some(sum) = sums.get_mut(&keyspace.id) {
                *sum = sum.after(previous.unwrap_or_default());
            }
        }
        *self.sums.write() = sums;
    }

    /// `None` if the keyspace has no limit, or none of its ranges has been reported.
    pub(crate) fn usage(&self, keyspace: &KeyspaceRecord) -> Option<Usage> {
        let limit = keyspace.options.max_size?;
        self.sums.read().get(&keyspace.id).map(|sum| Usage { limit, ..*sum })
    }

    /// Whether the keyspace was above its limit at the last update.
    pub(crate) fn was_full(&self, keyspace: KeyspaceId) -> bool {
        self.sums.read().get(&keyspace).is_some_and(|sum| sum.is_full())
    }

    /// The state of a keyspace, if it is above its current limit.
    pub(crate) fn full(&self, cluster: &Cluster, keyspace: KeyspaceId) -> Option<Full> {
        let directory = cluster.catalog.current();
        let record = directory.keyspaces().find(|record| record.id == keyspace)?;
        let usage = self.usage(record).filter(|usage| usage.is_full())?;
        Some(Full { keyspace: Arc::clone(record), has_doubled: usage.has_doubled() })
    }

    /// A warning for each keyspace that is near or above its limit.
    pub(crate) fn warnings(&self, directory: &Directory) -> Vec<String> {
        let warnings = directory.keyspaces().filter_map(|keyspace| {
            let usage = self.usage(keyspace)?;
            usage.is_near(usage.bytes).then(|| usage.describe(&keyspace.name))
        });
        warnings.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_report_keeps_a_keyspace_full_but_not_forever() {
        let partial = Usage { bytes: 1, limit: 10, ..Usage::default() };
        let mut sum = Usage { bytes: 11, ..partial };
        for _ in 0..HELD_UPDATES_MAX {
            sum = partial.held_at(sum);
            assert!(sum.is_full());
        }
        assert!(!partial.held_at(sum).is_full());
    }

    #[test]
    fn a_keyspace_is_near_its_limit_from_80_percent_and_full_above_it() {
        let state = |bytes, limit| {
            let usage = Usage { bytes, disk_bytes: bytes, limit, ..Usage::default() };
            (usage.is_near_on_disk(), usage.is_full())
        };
        assert_eq!(
            [799, 800, 1000, 1001].map(|bytes| state(bytes, 1000)),
            [(false, false), (true, false), (true, false), (true, true)]
        );
        assert_eq!(state(u64::MAX / 2, u64::MAX), (false, false));
    }

    #[test]
    fn a_keyspace_has_doubled_only_after_its_size_has_settled() {
        let doubled = |sizes: &[u64]| {
            let usage = |bytes| Usage { bytes, limit: 10, ..Usage::default() };
            sizes.iter().fold(usage(0), |last, bytes| usage(*bytes).after(last)).has_doubled()
        };
        assert!(!doubled(&[11, 11, 11, 11, 500]));
        assert!(!doubled(&[11, 11, 11, 11, 500, 1000]));
        assert!(doubled(&[11, 11, 11, 11, 500, 700, 900, 1002]));
        assert!(!doubled(&[11, 11, 11, 11, 11, 500, 22]), "deletes end it");
        assert!(!doubled(&[11, 11, 11, 11, 11, 10, 500]), "it has become full again");
    }
}
