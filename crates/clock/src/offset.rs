//! Tracks the clock offsets of peers, and decides whether this node's clock is the wrong one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use latitude_types::NodeId;

/// The side that checked a message. Peers refuse the messages of a fast node, and a slow node refuses the
/// messages of its peers. So refusals in both directions count against a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CheckedBy {
    /// We checked a message of the peer.
    Us,
    /// The peer checked a message of ours.
    Peer,
}

/// An estimate of a peer's clock, from one exchange of messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Offset {
    /// The lead of the peer's physical clock over ours, in microseconds; negative if it is behind.
    pub ahead_us: i64,
    /// The largest possible error of the estimate: half the round trip.
    pub uncertainty_us: u64,
}

/// The latest results of the checks between this node and its peers.
///
/// A node that refuses, or is refused by, a majority of the cluster is *unsynced*: one wrong clock is far
/// more likely than a majority of wrong ones. It then stops assigning timestamps and gives up leadership.
#[derive(Clone, Debug, Default)]
pub struct OffsetQuorum {
    peers: BTreeMap<NodeId, Peer>,
    /// The peers with a refusal on either side. Each write checks their number.
    refused: BTreeSet<NodeId>,
}

#[derive(Clone, Debug, Default)]
struct Peer {
    refused_by_us: bool,
    refuses_us: bool,
    /// The latest estimates, oldest first.
    offsets: VecDeque<Offset>,
}

impl OffsetQuorum {
    /// The number of estimates kept per peer. The one with the shortest round trip is reported.
    const OFFSETS_KEPT: usize = 8;

    /// Records the result of a check, replacing the previous result for this peer and side. Returns whether
    /// it changed.
    pub fn observe(&mut self, node: NodeId, judge: CheckedBy, refused: bool) -> bool {
        let peer = self.peers.entry(node).or_default();
        let before = match judge {
            CheckedBy::Us => &mut peer.refused_by_us,
            CheckedBy::Peer => &mut peer.refuses_us,
        };
        let has_changed = std::mem::replace(before, refused) != refused;
        match peer.refused_by_us || peer.refuses_us {
            true => self.refused.insert(node),
            false => self.refused.remove(&node),
        };
        has_changed
    }

    /// Records one exchange: our physical clock when the request was sent and when the reply arrived, and the
    /// peer's in between; all in microseconds.
    pub fn observe_round_trip(
        &mut self,
        peer: NodeId,
        sent_us: u64,
        peer_us: u64,
        received_us: u64,
    ) {
        // The peer read its clock about half a round trip after the request was sent.
        let half = received_us.saturating_sub(sent_us) / 2;
        let ahead = i128::from(peer_us) - i128::from(sent_us) - i128::from(half);
        let ahead_us = ahead.clamp(i64::MIN.into(), i64::MAX.into()) as i64;
        let offsets = &mut self.peers.entry(peer).or_default().offsets;
        if offsets.len() == Self::OFFSETS_KEPT {
            offsets.pop_front();
        }
        offsets.push_back(Offset { ahead_us, uncertainty_us: half });
    }

    /// Forgets a peer that left the cluster.
    pub fn forget(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
        self.refused.remove(&peer);
    }

    /// Whether more than half of a cluster of `cluster_size` nodes, this one included, refuse us or are
    /// refused by us. This node and unknown peers count as healthy.
    pub fn is_unsynced(&self, cluster_size: usize) -> bool {
        self.refused.len() * 2 > cluster_size
    }

    /// The peers that refuse us or are refused by us, by id.
    pub fn refused(&self) -> impl Iterator<Item = NodeId> {
        self.refused.iter().copied()
    }

    /// The best recent estimate of a peer's offset.
    pub fn offset(&self, peer: NodeId) -> Option<Offset> {
        // The newest of equal estimates: `min_by_key` returns the first.
        self.peers.get(&peer)?.offsets.iter().rev().min_by_key(|o| o.uncertainty_us).copied()
    }

    /// The best recent estimates of all peers, by id.
    pub fn offsets(&self) -> impl Iterator<Item = (NodeId, Offset)> {
        self.peers.keys().filter_map(|peer| Some((*peer, self.offset(*peer)?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_offset_comes_from_the_shortest_round_trip() {
        let mut quorum = OffsetQuorum::default();
        quorum.observe_round_trip(NodeId(2), 1_000, 2_100, 1_200);
        assert_eq!(quorum.offset(NodeId(2)), Some(Offset { ahead_us: 1_000, uncertainty_us: 100 }));
        quorum.observe_round_trip(NodeId(2), 2_000, 9_000, 4_000);
        assert_eq!(
            quorum.offset(NodeId(2)).unwrap().ahead_us,
            1_000,
            "a longer round trip is ignored"
        );
        quorum.observe_round_trip(NodeId(2), 5_000, 4_010, 5_020);
        assert_eq!(quorum.offset(NodeId(2)).unwrap().ahead_us, -1_000, "a shorter one wins");
        assert_eq!(quorum.offset(NodeId(3)), None);
    }

    #[test]
    fn an_old_estimate_is_eventually_evicted() {
        let mut quorum = OffsetQuorum::default();
        quorum.observe_round_trip(NodeId(2), 0, 500, 2);
        for _ in 0..OffsetQuorum::OFFSETS_KEPT {
            quorum.observe_round_trip(NodeId(2), 0, 10, 20);
        }
        assert_eq!(quorum.offset(NodeId(2)), Some(Offset { ahead_us: 0, uncertainty_us: 10 }));
    }
}
