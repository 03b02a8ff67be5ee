//! Checks at a replica that a read may use the cut of its moment.
//!
//! Its range must be in the cut. So must all ranges of a transaction that had locked a key of the read at the cut. Their
//! votes decide on which side of T it takes effect, and a vote outside the cut can be on the wrong one.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use latitude_consistency::{Cut, Moment};
use latitude_directory::RangeRecord;
use latitude_probe::InjectedBug;
use latitude_range::Finish;
use latitude_types::{Error, KeySpan, NodeId, RangeId, Timestamp};

use super::confirm::{Standing, leader_of, standing};
use super::{is_in, regions_of};
use crate::kv::read::entries::behind;
use crate::kv::serve::Serving;
use crate::replica::errors::not_leader;

impl Serving<'_> {
    /// Returns the range's leader if the range is outside the moment's cut.
    pub(in crate::kv::read) async fn outside_cut(
        &self,
        moment: &Moment,
    ) -> Result<Option<NodeId>, Error> {
        let Self { kv, handle, .. } = *self;
        let Some(cut) = moment.cut().filter(|cut| !cut.has(handle.id())) else { return Ok(None) };
        let leader = || {
            let leader = handle.group.leadership().leader;
            leader.map(|leader| leader.node).ok_or_else(|| not_leader(handle.id(), None))
        };
        let asked = async {
            let is_named = cut.names(handle.record.keyspace, leader()?);
            // A replica that is cut off would ask for cuts with its last leader forever, and no other would get the read.
            if !is_named && (cut.is_renewed() || !handle.has_live_leader(&kv.cluster)) {
                handle.catch_up().await?;
            }
            standing(kv, &handle.record, leader()?, (cut, moment.time())).await
        };
        let with_fold = async { futures::join!(asked, self.request_fold()).0 };
        Ok(match self.wait_briefly(with_fold, behind).await? {
            Standing::Inside(_) => None,
            Standing::Outside(leader) => Some(leader),
        })
    }

    /// Checks the transactions that had locked keys of the spans at the cut, and have finished by the entry at
    /// `applied`. Afterwards the moment needs another cut unless all their ranges are in this one.
    pub(in crate::kv::read) async fn check_open_transactions(
        &self,
        moment: &mut Moment,
        spans: &[KeySpan],
        applied: Timestamp,
    ) {
        let time = moment.time();
        let Some(cut) = moment.cut().filter(|_| !InjectedBug::TransactionOutsideCut.is_on()) else {
            return;
        };
        let ranges = self.handle.group.feed().open_at(time, applied).and_then(|mut open| {
            open.retain(|finish| spans.iter().any(|span| finish.has_written(span)));
            self.ranges_of(&open)
        });
        let Some(ranges) = ranges else { return moment.require_cut() };
        let mut checks = Vec::new();
        for range in ranges.values() {
            checks.push(self.wait_briefly(self.standing_of_keys(range, cut, time), behind));
        }
        // A read within a home asks another region only if its keys are locked again and again.
        let may_leave_region = cut.is_renewed();
        let directory = self.kv.cluster.catalog.current();
        let regions = regions_of(&directory, cut.nodes());
        let is_local = |node| is_in(&directory, node, &regions);
        for (range, standing) in ranges.values().zip(join_all(checks).await) {
            match standing {
                Ok(Some(Standing::Inside(_))) => moment.confirm(range.id),
                Ok(Some(Standing::Outside(leader))) if may_leave_region || is_local(leader) => {
                    moment.require_leader(range.keyspace, leader);
                }
                // The next cut follows the transaction's end.
                _ => moment.require_cut(),
            }
        }
    }

    /// The ranges of some transactions. `None` if the directory lacks one.
    fn ranges_of(&self, open: &[Arc<Finish>]) -> Option<BTreeMap<RangeId, Arc<RangeRecord>>> {
        let (directory, mut ranges) = (self.kv.cluster.catalog.current(), BTreeMap::new());
        for finish in open {
            let keys = finish.keys.iter().map(|(keyspace, key)| (*keyspace, KeySpan::of_key(key)));
            for (keyspace, span) in keys.chain(finish.spans.iter().cloned()) {
                directory.range_at(keyspace, span.start())?;
                let found = directory.ranges_in(keyspace, &span);
                ranges.extend(found.map(|range| (range.id, Arc::clone(range))));
            }
        }
        Some(ranges)
    }

    /// The standing of all keys of a record. `None` if the range has split since, so that a child may have voted.
    async fn standing_of_keys(
        &self,
        range: &RangeRecord,
        cut: &Cut,
        time: Timestamp,
    ) -> Result<Option<Standing>, Error> {
        let kv = self.kv;
        let local = kv.replicas.get(range.id);
        let mut epoch = range.epoch;
        if local.is_none() || range.id != self.handle.id() && !cut.has(range.id) {
            let leader = leader_of(kv, range).ok_or_else(|| not_leader(range.id, None))?;
            match standing(kv, range, leader, (cut, time)).await? {
                Standing::Inside(of_leader) => epoch = of_leader,
                outside @ Standing::Outside(_) => return Ok(Some(outside)),
            }
        }
        // If this replica has completed the quorum, the leader may not have applied every split.
        if let Some(handle) = &local {
            Serving { handle, ..*self }.reach(time).await?;
            epoch = handle.group.epoch();
        }
        if epoch > range.epoch {
            kv.cluster.catalog.request_refresh();
            return Ok(None);
        }
        Ok(Some(Standing::Inside(epoch)))
    }
}
