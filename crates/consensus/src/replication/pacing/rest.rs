//! Decides whether a range can commit at full speed while one follower rests.
//!
//! A follower relies only on the leader and on the voters that are ranked before it. The first voters of the ranking
//! that complete a quorum therefore never rest, although each stream decides alone.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use latitude_types::{NodeId, ReplicaId};
use tokio::time::Instant;

use super::spares::is_slower;
use crate::log::committer::SyncTimes;

/// A voter has stalled once its reply or its sync takes this much longer than usual.
const PATIENCE: Duration = Duration::from_millis(50);

/// The followers that have replied on their current stream and are not catching up, each with the send time of its
/// oldest request in flight.
pub(super) type InStep = BTreeMap<ReplicaId, Option<Instant>>;

/// The voters of a range, as its leader sees them.
pub(super) struct Quorum<'a> {
    pub(super) leader: ReplicaId,
    pub(super) own_syncs: SyncTimes,
    /// Two sets while the voters change.
    pub(super) voters: &'a [BTreeSet<ReplicaId>],
    pub(super) in_step: &'a InStep,
    pub(super) ranking: &'a [(NodeId, Duration)],
}

impl Quorum<'_> {
    /// The earliest time at which the range may need this follower. `None`: it needs the follower now.
    pub(super) fn spares_until(&self, follower: ReplicaId, now: Instant) -> Option<Instant> {
        // While the voters change, a commit needs two majorities, so no follower rests.
        let [voters] = self.voters else { return None };
        let place = self.ranking.iter().position(|(peer, _)| *peer == follower.node)?;
        let leader = self.leader_stalls_at(voters, self.ranking[place].1, now);
        let preferred = self.preferred_stall_at(voters, place, now);
        // A voter that has already stalled commits nothing.
        let working = leader.into_iter().chain(preferred).filter(|stalls_at| now < *stalls_at);
        first_stall_in_majority(working, voters.len() / 2 + 1)
    }

    /// When the leader's disk counts as stalled. Followers can commit without the leader, so it counts only if its
    /// disk is as fast as the follower that wants to rest.
    fn leader_stalls_at(
        &self,
        voters: &BTreeSet<ReplicaId>,
        follower_latency: Duration,
        now: Instant,
    ) -> Option<Instant> {
        let SyncTimes { average, running_since } = self.own_syncs;
        let counts = voters.contains(&self.leader) && !is_slower(average, follower_latency);
        counts.then(|| stalls_at(running_since, average, now))
    }

    /// When each voter that is in step and ranked before `place` counts as stalled. Later voters do not count, or two
    /// followers could each rest because of the other.
    fn preferred_stall_at(
        &self,
        voters: &BTreeSet<ReplicaId>,
        place: usize,
        now: Instant,
    ) -> impl Iterator<Item = Instant> {
        self.ranking[..place].iter().filter_map(move |(peer, latency)| {
            let voter = voters.iter().find(|voter| voter.node == *peer)?;
            Some(stalls_at(*self.in_step.get(voter)?, *latency, now))
        })
    }
}

/// When a voter counts as stalled, if it has been `busy_since` then. An idle one could get a request now.
fn stalls_at(busy_since: Option<Instant>, usual: Duration, now: Instant) -> Instant {
    busy_since.unwrap_or(now) + usual + PATIENCE
}

/// The earliest stall among the first `majority` voters, which ends their quorum. `None` if there are fewer.
fn first_stall_in_majority(
    mut stalls: impl Iterator<Item = Instant>,
    majority: usize,
) -> Option<Instant> {
    let first = stalls.next()?;
    (1..majority).try_fold(first, |earliest, _| Some(earliest.min(stalls.next()?)))
}

#[cfg(test)]
mod tests {
    use latitude_types::Generation;

    use super::*;

    const LATENCY: Duration = Duration::from_millis(10);

    fn replica(node: u32) -> ReplicaId {
        ReplicaId { node: NodeId(node), generation: Generation(1) }
    }

    /// The followers of node 1 that may rest, among the nodes 2 to 5. They are ranked by id.
    fn resting(
        voters: &[&[u32]],
        change: impl FnOnce(&mut InStep, &mut SyncTimes, Instant),
    ) -> Vec<u32> {
        let voters: Vec<BTreeSet<_>> =
            voters.iter().map(|nodes| nodes.iter().copied().map(replica).collect()).collect();
        let mut in_step: InStep = (2..=5).map(|node| (replica(node), None)).collect();
        let (mut own_syncs, long_ago) = (SyncTimes::default(), Instant::now());
        change(&mut in_step, &mut own_syncs, long_ago);
        let ranking = &[2, 3, 4, 5].map(|node| (NodeId(node), LATENCY));
        let quorum =
            Quorum { leader: replica(1), own_syncs, voters: &voters, in_step: &in_step, ranking };
        let now = long_ago + LATENCY + PATIENCE;
        (2..=5).filter(|node| quorum.spares_until(replica(*node), now).is_some()).collect()
    }

    #[test]
    fn each_configuration_keeps_a_quorum_that_does_not_rest() {
        let resting = |voters: &[&[u32]]| resting(voters, |_, _, _| {});
        assert_eq!(resting(&[&[1]]), [2, 3, 4, 5]);
        assert_eq!(resting(&[&[1, 2]]), [3, 4, 5]);
        assert_eq!(resting(&[&[1, 2, 3]]), [3, 4, 5]);
        assert_eq!(resting(&[&[1, 4, 5]]), [5], "learners complete no quorum");
        assert_eq!(resting(&[&[1, 2, 3, 4]]), [4, 5]);
        assert_eq!(resting(&[&[1, 2, 3, 4, 5]]), [4, 5]);
        assert_eq!(resting(&[&[2, 3, 4]]), [4, 5], "the leader has no vote");
        assert!(resting(&[&[1, 2, 3], &[1, 2, 4]]).is_empty());
    }

    #[test]
    fn the_next_follower_replaces_a_voter_that_is_absent_stalled_or_slow() {
        let five: &[&[u32]] = &[&[1, 2, 3, 4, 5]];
        assert_eq!(
            resting(five, |in_step, _, _| in_step.retain(|voter, _| *voter != replica(2))),
            [5]
        );
        for (later, expected) in [(Duration::ZERO, &[5][..]), (LATENCY, &[4, 5][..])] {
            let found = resting(five, |in_step, _, long_ago| {
                in_step.insert(replica(3), Some(long_ago + later));
            });
            assert_eq!(found, expected);
        }
        assert_eq!(resting(five, |_, syncs, long_ago| syncs.running_since = Some(long_ago)), [5]);
        assert_eq!(resting(five, |_, syncs, _| syncs.average = 2 * LATENCY), [5]);
    }
}
