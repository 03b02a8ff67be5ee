//! Stores the closed timestamp that each replica has reached, so that it meets the same floors after a restart.
//!
//! A row is the leader's whole promise, so it is safe for any later replica of the range: it counts only once its log
//! position is applied. Only a recovery can break that promise, and a row of an earlier incarnation is ignored.

use latitude_range::RangeMeta;
use std::sync::Arc;
use std::time::Duration;

use latitude_consistency::AppliedPosition;
use latitude_storage::{Batch, Column, key};
use latitude_types::{RangeId, Timestamp};
use tokio::time::sleep;

use crate::replica::Replicas;
use crate::replica::floors::StoredFloors;
use crate::replica::handle::Replica;

const STORE_EVERY: Duration = Duration::from_secs(1);

/// A closed timestamp from before the replica was opened. Its age is unknown, so it proves no staleness bound.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct StoredClosed {
    at: AppliedPosition,
    time: Timestamp,
}

impl StoredClosed {
    /// Reads the row of a range. An unreadable row counts as absent, because the leader can replace it.
    pub(super) fn load(replicas: &Replicas, range: RangeId) -> Option<Self> {
        let row = replicas.host.engine.get(Column::Node, &key::node::closed(range)).ok()??;
        Self::decode(&row, replicas.cluster.id()?.incarnation)
    }

    pub(super) fn time(self) -> Timestamp {
        self.time
    }

    /// The timestamp, if a replica at this position has reached it.
    pub(super) fn reached(self, applied: AppliedPosition) -> Option<Timestamp> {
        (self.at <= applied).then_some(self.time)
    }

    /// Encodes the cluster's incarnation, the term, the index and the time, each as 8 bytes, big-endian.
    fn encode(self, incarnation: u32) -> Vec<u8> {
        [incarnation.into(), self.at.term, self.at.index, self.time.0]
            .map(u64::to_be_bytes)
            .concat()
    }

    fn decode(row: &[u8], incarnation: u32) -> Option<Self> {
        let (fields, []) = row.as_chunks::<8>() else { return None };
        let [written_in, term, index, time] =
            <[[u8; 8]; 4]>::try_from(fields).ok()?.map(u64::from_be_bytes);
        let stored = Self { at: AppliedPosition { term, index }, time: Timestamp(time) };
        (written_in == u64::from(incarnation)).then_some(stored)
    }
}

/// Gives a merged range the lesser closed timestamp of its halves, so that it meets the floors that this node has met.
pub(crate) fn stage_inherited(
    replicas: &Replicas,
    halves: &[Replica; 2],
    merged: &RangeMeta,
    batch: &mut Batch,
) {
    let time = halves[0].complete_up_to().min(halves[1].complete_up_to()).time;
    if let Some(cluster) = replicas.cluster.id().filter(|_| time > merged.last_commit_ts.time) {
        let row = StoredClosed { at: AppliedPosition { term: 0, index: 0 }, time };
        batch.put(Column::Node, key::node::closed(merged.id), row.encode(cluster.incarnation));
    }
}

/// Stores the new closed timestamps every [`STORE_EVERY`] until the node stops.
pub(crate) async fn run(replicas: Arc<Replicas>) {
    let mut floors = StoredFloors::default();
    loop {
        sleep(STORE_EVERY).await;
        let Some(cluster) = replicas.cluster.id() else { continue };
        let mut ranges = std::mem::take(&mut *replicas.newly_closed.lock());
        ranges.extend(floors.met_only_in_memory(&replicas));
        let (mut batch, mut written) = (Batch::new(), Vec::new());
        for handle in ranges.iter().filter_map(|range| replicas.get(*range)) {
            let (applied, last_commit_ts) = handle.group.applied_position();
            let (reached, has_more) = {
                let times = &mut handle.closed_timestamps.state().times;
                (times.reached(super::place(applied)), times.has_unreached())
            };
            if has_more {
                replicas.newly_closed.lock().insert(handle.id());
            }
            if let Some(closed) = reached.filter(|closed| closed.time >= last_commit_ts.time) {
                let row = StoredClosed { at: closed.at, time: closed.time };
                batch.put(
                    Column::Node,
                    key::node::closed(handle.id()),
                    row.encode(cluster.incarnation),
                );
                written.push((handle, closed.time));
            }
        }
        if batch.is_empty() {
            continue;
        }
        if let Err(error) = replicas.host.engine.write(batch) {
            tracing::warn!(%error, "cannot store closed timestamps; will retry");
            replicas.newly_closed.lock().extend(ranges);
            continue;
        }
        for (handle, time) in written {
            handle.closed_timestamps.state().stored_time = time;
        }
        if replicas.host.committer.durable().await.is_err() {
            // A failed sync stops the node.
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: StoredClosed =
        StoredClosed { at: AppliedPosition { term: 3, index: 70 }, time: Timestamp(0x0102) };

    #[test]
    fn the_layout_of_a_stored_closed_timestamp_never_changes() {
        let row = b"\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x46\0\0\0\0\0\0\x01\x02";
        assert_eq!(STORED.encode(2), row);
        assert_eq!(StoredClosed::decode(row, 2), Some(STORED));
        assert_eq!(StoredClosed::decode(&row[..31], 2), None);
    }

    /// The leader of a recovered range may write below the timestamp.
    #[test]
    fn a_closed_timestamp_from_before_a_recovery_is_ignored() {
        assert_eq!(StoredClosed::decode(&STORED.encode(2), 3), None);
    }

    #[test]
    fn a_replica_that_returns_with_less_of_the_log_has_not_reached_the_stored_timestamp() {
        assert_eq!(STORED.reached(AppliedPosition { term: 3, index: 69 }), None);
        assert_eq!(STORED.reached(STORED.at), Some(STORED.time));
    }
}
