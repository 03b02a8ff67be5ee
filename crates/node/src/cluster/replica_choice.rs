//! Chooses the next replica for a request that several can serve.
//!
//! ```text
//!   first or nearest candidate ─▶ attempt fails ─▶ next candidate … none left ─▶ pause ─▶ next round
//! ```
//!
//! A candidate is reachable, and has not failed in this round. So no attempt starts at a node that the failure detector
//! suspects. The caller decides which errors allow another attempt. This module does no I/O, and reads no clock.

use std::collections::BTreeMap;
use std::time::Duration;

use latitude_types::NodeId;
use tokio::time::Instant;

/// Smaller differences in distance must not move a watch or the reads of a moment back and forth.
pub(crate) const DISTANCE_PRECISION: Duration = Duration::from_millis(10);

/// A node's view of all nodes, including itself.
pub(crate) trait Distances {
    /// The round trip to a node, or `None` if it is unreachable.
    fn distance(&self, node: NodeId) -> Option<Duration>;
}

/// The destination of an attempt: a node, or a path to one.
pub(crate) trait Target: Copy + Ord {
    /// The node that receives the attempt from this one.
    fn first_hop(self) -> NodeId;
}

impl Target for NodeId {
    fn first_hop(self) -> NodeId {
        self
    }
}

/// The pauses between rounds.
#[derive(Clone, Copy)]
pub(crate) struct Backoff {
    pub(crate) first: Duration,
    pub(crate) longest: Duration,
    /// How much each pause is longer than the last.
    pub(crate) growth_percent: u32,
}

/// The failed attempts and the pauses of one request.
#[derive(Clone)]
pub(crate) struct ReplicaChoice<T = NodeId> {
    /// The failures of this round, with their times.
    failed: BTreeMap<T, Instant>,
    last_pause: Duration,
}

impl<T: Target> ReplicaChoice<T> {
    pub(crate) fn new() -> Self {
        Self { failed: BTreeMap::new(), last_pause: Duration::ZERO }
    }

    /// The first candidate among targets in the order of preference.
    pub(crate) fn first(
        &self,
        nodes: &impl Distances,
        targets: impl IntoIterator<Item = T>,
    ) -> Option<T> {
        targets.into_iter().find(|target| self.is_candidate(nodes, *target))
    }

    /// The nearest candidate. Distances are rounded down to multiples of `precision`, and the earlier target wins a tie.
    pub(crate) fn nearest(
        &self,
        nodes: &impl Distances,
        targets: impl IntoIterator<Item = T>,
        precision: Duration,
    ) -> Option<T> {
        let candidates = targets
            .into_iter()
            .filter_map(|target| Some((target, self.candidate_distance(nodes, target)?)));
        let nearest = candidates
            .min_by_key(|(_, distance)| distance.as_nanos() / precision.as_nanos().max(1));
        nearest.map(|(target, _)| target)
    }

    pub(crate) fn is_candidate(&self, nodes: &impl Distances, target: T) -> bool {
        self.candidate_distance(nodes, target).is_some()
    }

    fn candidate_distance(&self, nodes: &impl Distances, target: T) -> Option<Duration> {
        nodes.distance(target.first_hop()).filter(|_| !self.failed.contains_key(&target))
    }

    /// Excludes a target for the rest of the round.
    pub(crate) fn failed(&mut self, target: T, now: Instant) {
        self.failed.insert(target, now);
    }

    /// Forgets the failures that have reached an age. A watch needs that, because its round may never end.
    pub(crate) fn expire_failures(&mut self, age: Duration, now: Instant) {
        self.failed.retain(|_, failed_at| now - *failed_at < age);
    }

    /// Forgets all failures, and returns the pause before the next round.
    pub(crate) fn end_round(&mut self, backoff: Backoff) -> Duration {
        self.failed.clear();
        let grown = self.last_pause + self.last_pause * backoff.growth_percent / 100;
        self.last_pause = grown.clamp(backoff.first, backoff.longest);
        self.last_pause
    }

    /// Restarts the backoff. The failed targets stay excluded.
    pub(crate) fn succeeded(&mut self) {
        self.last_pause = Duration::ZERO;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: [NodeId; 4] = [NodeId(0), NodeId(1), NodeId(2), NodeId(3)];
    /// Node 0 is unreachable.
    const DISTANCES_MS: [Option<u64>; 4] = [None, Some(20), Some(19), Some(10)];
    const DOUBLING: Backoff = Backoff { first: ms(25), longest: ms(150), growth_percent: 100 };

    impl Distances for [Option<u64>; 4] {
        fn distance(&self, node: NodeId) -> Option<Duration> {
            self[node.0 as usize].map(ms)
        }
    }

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[test]
    fn a_round_tries_each_reachable_node_once_in_order() {
        let mut choice = ReplicaChoice::new();
        let mut round = |next: fn(&ReplicaChoice) -> Option<NodeId>| {
            let attempts = std::iter::from_fn(|| {
                next(&choice).inspect(|node| choice.failed(*node, Instant::now()))
            });
            let tried: Vec<_> = attempts.take(5).map(|node| node.0).collect();
            choice.end_round(DOUBLING);
            tried
        };
        assert_eq!(round(|choice| choice.first(&DISTANCES_MS, NODES.repeat(2))), [1, 2, 3]);
        assert_eq!(round(|choice| choice.nearest(&DISTANCES_MS, NODES, Duration::ZERO)), [3, 2, 1]);
        assert_eq!(round(|choice| choice.nearest(&DISTANCES_MS, NODES, ms(10))), [2, 3, 1]);
    }

    #[test]
    fn pauses_grow_to_their_limit_until_a_success() {
        let mut choice = ReplicaChoice::<NodeId>::new();
        assert_eq!(
            [DOUBLING; 5].map(|backoff| choice.end_round(backoff)),
            [25, 50, 100, 150, 150].map(ms)
        );
        choice.succeeded();
        let slow = Backoff { first: ms(16), growth_percent: 25, ..DOUBLING };
        assert_eq!([slow; 3].map(|backoff| choice.end_round(backoff)), [16, 20, 25].map(ms));
    }

    #[test]
    fn a_failure_outlasts_a_success_until_it_expires() {
        let (mut choice, start) = (ReplicaChoice::new(), Instant::now());
        choice.failed(NodeId(1), start);
        choice.succeeded();
        for (elapsed_ms, chosen) in [(99, 2), (100, 1)] {
            choice.expire_failures(ms(100), start + ms(elapsed_ms));
            assert_eq!(choice.first(&DISTANCES_MS, NODES), Some(NodeId(chosen)));
        }
    }
}
