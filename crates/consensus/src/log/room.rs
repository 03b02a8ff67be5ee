//! The disk space and the memory that a node's [kept logs](super::retention) share.

use std::collections::{BTreeMap, BTreeSet};

use latitude_types::{RangeId, ReplicaId};
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;

use super::payload_len;
use crate::types::TypeConfig;

/// The entries that all kept logs together have in flight to a lagging node, besides one request each; bytes.
const IN_FLIGHT_BYTES_MAX: usize = 32 << 20;

/// The room for the logs that a node keeps for absent or lagging members. There is none until it is set.
#[derive(Default)]
pub struct LogRoom(Mutex<State>);

#[derive(Default)]
struct State {
    bytes_max: u64,
    /// The size of each kept log.
    kept: BTreeMap<RangeId, u64>,
    replaced: BTreeSet<(RangeId, ReplicaId)>,
}

impl LogRoom {
    /// Sets the limit for all kept logs together. Logs that no longer fit are purged within seconds.
    pub fn set(&self, bytes_max: u64) {
        self.0.lock().bytes_max = bytes_max;
    }

    /// Sets the replicas for which no log is kept. A replaced replica remains a member until its node returns.
    pub fn set_replaced(&self, replaced: BTreeSet<(RangeId, ReplicaId)>) {
        self.0.lock().replaced = replaced;
    }

    /// The approximate size of the kept logs, in bytes.
    pub fn kept_bytes(&self) -> u64 {
        self.0.lock().kept.values().sum()
    }

    pub(super) fn is_replaced(&self, range: RangeId, replica: ReplicaId) -> bool {
        self.0.lock().replaced.contains(&(range, replica))
    }

    pub(super) fn is_zero(&self) -> bool {
        self.0.lock().bytes_max == 0
    }

    /// Records the size of a kept log, and returns whether it fits beside the smaller ones. So the largest logs are
    /// purged first, and as few ranges as possible need a snapshot.
    pub(super) fn reserve(&self, range: RangeId, bytes: u64) -> bool {
        let mut state = self.0.lock();
        state.kept.insert(range, bytes);
        let no_larger =
            state.kept.iter().filter(|(other, size)| (**size, **other) <= (bytes, range));
        no_larger.map(|(_, size)| size).sum::<u64>() <= state.bytes_max
    }

    pub(super) fn release(&self, range: RangeId) {
        self.0.lock().kept.remove(&range);
    }

    /// Whether a replication stream with these requests in flight, newest first, may read another one. A stream that
    /// a commit may be waiting for always may.
    pub(crate) fn admits<'a>(
        &self,
        in_flight: impl Iterator<Item = &'a AppendEntriesRequest<TypeConfig>>,
    ) -> bool {
        let mut in_flight = in_flight.peekable();
        let lags = in_flight.peek().is_some_and(|newest| {
            newest.entries.last().is_some_and(|last| Some(last.log_id) < newest.leader_commit)
        });
        if !lags {
            return true;
        }
        let share = IN_FLIGHT_BYTES_MAX.checked_div(self.0.lock().kept.len());
        let sizes = in_flight.flat_map(|request| &request.entries).map(payload_len);
        share.is_none_or(|share| sizes.sum::<usize>() < share)
    }
}
