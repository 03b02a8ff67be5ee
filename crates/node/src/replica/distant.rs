//! Decides when a voter completes the quorum itself, and closes timestamps with its help.
//!
//! ```text
//!   voter ── request ──▶ leader: barrier, then its vote and the end of its log; all of a quorum but this voter
//!   voter: merge the clock, check its own vote ◀── closed timestamp ──┘
//! ```
//!
//! That saves the leader's round, but pauses its batching. So it is worth it only between regions.

use std::time::Duration;

use latitude_consensus::{LeaderToken, LogPosition, Role};
use latitude_consistency::{AppliedPosition, Closed};
use latitude_rpc::pb::peer as pb;
use latitude_types::{Error, Generation, NodeId, RangeId, Reason, ReplicaId, Timestamp};

use super::Replicas;
use super::closed_timestamps::close_here;
use super::handle::Replica;
use crate::cluster::Cluster;
use crate::host::distances::DISTANT;

/// The facts that decide whether this node and a peer use offers.
#[derive(Clone, Copy)]
struct Pair {
    round_trip: Duration,
    shares_region: bool,
    uses_leases: bool,
}

impl Pair {
    fn uses_offers(self) -> bool {
        let is_distant = self.round_trip >= DISTANT && !self.shares_region;
        is_distant && !self.uses_leases
    }
}

/// Whether a voter on this node completes the quorum of a leader on `node`.
pub(crate) fn uses_offers(cluster: &Cluster, node: NodeId) -> bool {
    let (directory, region) = (cluster.catalog.current(), &cluster.host.config.region);
    let pair = Pair {
        round_trip: cluster.peers.state(node).round_trip.unwrap_or_default(),
        shares_region: directory.node(node).is_none_or(|peer| peer.region == *region),
        uses_leases: cluster.leases.any_promised([node]),
    };
    pair.uses_offers()
}

impl Replica {
    /// The leader's node, if it is reachable and this replica completes its quorum.
    pub(crate) fn distant_leader(&self, cluster: &Cluster) -> Option<NodeId> {
        // In one data centre, this check is the only cost.
        if cluster.peers.round_trip_max() < DISTANT || self.id() == RangeId::META {
            return None;
        }
        let leader = self.group.leadership().leader?.node;
        let completes = self.group.role() == Role::Follower && uses_offers(cluster, leader);
        (completes && cluster.is_live(leader) && !cluster.is_suspect(leader)).then_some(leader)
    }

    /// Requests a closed timestamp from the leader on another node.
    pub(super) async fn request_closed(
        &self,
        cluster: &Cluster,
        leader: NodeId,
    ) -> Result<(LogPosition, Timestamp), Error> {
        let generation = self.group.replica().generation.0;
        let voter_generation = self.distant_leader(cluster).map(|_| generation);
        let reply = cluster.peers.close(leader, self.id(), pb::CloseRequest { voter_generation });
        let closed = reply.await.map_err(|error| Error::new(Reason::Unreachable, error.0))?;
        self.complete_quorum(leader, closed)
    }

    /// Adds a closed timestamp from another request, which began at the node's uptime `requested_at`.
    pub(crate) fn learn_closed(
        &self,
        leader: NodeId,
        closed: pb::Closed,
        requested_at: Duration,
    ) -> Result<(), Error> {
        let (LogPosition { term, index }, time) = self.complete_quorum(leader, closed)?;
        let at = AppliedPosition { term, index };
        self.closed_timestamps.learn(Closed { at, time, requested_at });
        Ok(())
    }

    /// Checks this replica's vote, if the leader has counted it.
    fn complete_quorum(
        &self,
        leader: NodeId,
        pb::Closed { term, index, time, leader_generation }: pb::Closed,
    ) -> Result<(LogPosition, Timestamp), Error> {
        if let Some(generation) = leader_generation.map(Generation) {
            // The link has merged the reply's clock, so any later vote of this replica carries the timestamp (INV-4).
            let replica = ReplicaId { node: leader, generation };
            if !self.group.follows(LeaderToken { term, replica }) {
                let message = format!("the leader of range {} changed during the read", self.id());
                return Err(Error::new(Reason::LeaderChanged, message));
            }
        }
        Ok((LogPosition { term, index }, Timestamp(time)))
    }
}

/// Closes a timestamp for another node. A round that counts `voter` is valid only there, so it is never shared.
pub(crate) async fn close_for(
    replicas: &Replicas,
    range: RangeId,
    voter: Option<ReplicaId>,
) -> Result<pb::Closed, Error> {
    if let Some(voter) = voter
        && let Some(handle) = replicas.get(range)
    {
        // Raft has received every entry below the barrier, so the end of its log covers them (pitfalls B6, H6).
        let barrier = handle.proposer.barrier().await?;
        let wait = replicas.host.config.settings.election_timeout_max;
        let end = Box::pin(handle.group.confirm_without(voter, barrier.token, wait)).await;
        if let Some(LogPosition { term, index }) = end.map_err(|error| handle.read_error(error))? {
            let leader_generation = Some(barrier.token.replica.generation.0);
            return Ok(pb::Closed { term, index, time: barrier.time.0, leader_generation });
        }
    }
    let (LogPosition { term, index }, time) = close_here(replicas, range).await?;
    Ok(pb::Closed { term, index, time: time.0, leader_generation: None })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_distant_regions_without_leases_use_offers() {
        let distant = Pair { round_trip: DISTANT, shares_region: false, uses_leases: false };
        assert!(distant.uses_offers());
        assert!(!Pair { round_trip: DISTANT / 2, ..distant }.uses_offers());
        assert!(!Pair { shares_region: true, ..distant }.uses_offers());
        assert!(!Pair { uses_leases: true, ..distant }.uses_offers());
    }
}
