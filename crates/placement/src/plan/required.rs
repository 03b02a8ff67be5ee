//! Required changes: replacing lost replicas, and satisfying a keyspace's policy.

use std::collections::{BTreeMap, BTreeSet};

use latitude_types::{NodeId, RangeId, ReplicaId};

use super::planner::{Planner, Rejection};
use super::{Health, Range, Reason, Split, quorum, readers};
use crate::controller::{keeps_quorum, set};
use crate::{Policy, REPLICAS_DEFAULT, Replicas, meta_replicas};

/// Proposes the required changes. Ranges with a lost voter come first, then ranges with another replica to
/// replace.
pub(super) fn propose(planner: &mut Planner<'_>) {
    let cluster = planner.cluster;
    let mut available = Vec::new();
    for (id, range) in &cluster.ranges {
        let requirements = Requirements { planner, range };
        let Some(why) = quorum::explain_lost_quorum(cluster, range) else {
            available.push((id, range));
            continue;
        };
        if range.record.next.is_some() && requirements.should_cancel() {
            planner.cancel(*id);
        }
        planner.block(*id, Reason::Repair, why);
    }
    let is_healthy =
        |range: &Range| range.record.current.iter().all(|r| planner.is_healthy(range, r));
    let (healthy, mut degraded): (Vec<_>, Vec<_>) =
        available.into_iter().partition(|(_, range)| is_healthy(range));
    degraded.sort_by_key(|(_, range)| {
        Requirements { planner, range }.lost_voters(&range.record.current) == 0
    });
    for (id, range) in degraded {
        propose_for(planner, *id, range, Reason::Repair);
    }
    for (id, range) in healthy {
        // A fast check for the common case.
        let (keyspace, record) = (cluster.placement(range), &range.record);
        if keyspace.voters == Policy::Spread
            && keyspace.learners.iter().next().is_none()
            && record.next.is_none()
            && record.current.learners.is_empty()
            && record.current.voters.len() == (Requirements { planner, range }).spread_voter_count()
        {
            continue;
        }
        propose_for(planner, *id, range, Reason::Policy);
    }
}

fn propose_for(planner: &mut Planner<'_>, id: RangeId, range: &Range, reason: Reason) {
    let requirements = Requirements { planner, range };
    if range.record.next.is_some() {
        if requirements.should_cancel() {
            planner.cancel(id);
        }
        return;
    }
    let wanted = requirements.replicas();
    let blocked = match &wanted {
        Err(Shortage::Nodes { why, .. }) => Some(why.clone()),
        _ => None,
    };
    let piece_fits = matches!(wanted, Err(Shortage::Nodes { piece_fits: true, .. }));
    let step = wanted.as_ref().ok().map(|wanted| requirements.first_step(wanted));
    // Replacing one replica may be possible even if the step towards the desired replicas is not.
    let is_urgent = blocked.is_some() || requirements.lost_voters(&range.record.current) > 0;
    let replacement = is_urgent.then(|| requirements.replace_one()).flatten();
    let next = step.into_iter().chain(replacement).min_by_key(|next| {
        (requirements.lacks_quorum(next).is_some(), requirements.lost_voters(next))
    });
    let is_last = blocked.is_some() || next.as_ref() == wanted.as_ref().ok();
    let is_waiting = next.is_none() && blocked.is_none();
    let next = next.filter(|next| *next != range.record.current);
    let quorum_error = next.as_ref().and_then(|next| requirements.lacks_quorum(next));
    if let Some(why) = blocked.or_else(|| quorum_error.clone()) {
        planner.block(id, reason, why);
    }
    planner.too_large.extend(piece_fits.then_some(Split { range: id, reason }));
    match next {
        Some(next) if quorum_error.is_none() && planner.has_capacity_for(range, &next) => {
            planner.begin(id, next, reason, 1.0);
            planner.has_waiting_change |= !is_last;
        }
        Some(_) => planner.wait(id),
        None if is_waiting => planner.wait(id),
        None => {}
    }
}

/// Why a range cannot get the replicas that it needs.
enum Shortage {
    /// The suitable nodes are temporarily busy.
    Capacity,
    /// There is no suitable node. An operator must act, unless a piece of the range fits on a node.
    Nodes { why: String, piece_fits: bool },
}

struct Requirements<'a> {
    planner: &'a Planner<'a>,
    range: &'a Range,
}

impl Requirements<'_> {
    /// Whether to cancel the change in progress: its new replica is unreachable or damaged, the replaced node
    /// has returned, or the change cannot finish because another replica is lost.
    fn should_cancel(&self) -> bool {
        let (old, new) = (&self.range.record.current, self.range.target());
        let is_in = |replicas: &Replicas, one: ReplicaId| replicas.iter().any(|other| other == one);
        let has_returned = |replica: ReplicaId| {
            let node = self.planner.cluster.nodes.get(&replica.node);
            node.is_some_and(|node| node.health == Health::Returned)
                && self.planner.is_healthy(self.range, replica)
        };
        let joining = new.iter().find(|replica| !is_in(old, *replica));
        if let Some(rebuilt) = joining.filter(|new| old.iter().any(|old| old.node == new.node)) {
            // The node may already have deleted the old replica, so there is nothing to revert to.
            return !self.exists(rebuilt);
        }
        // A lost learner would never catch up.
        let promotes_lost =
            new.voters.iter().any(|voter| old.learners.contains(voter) && !self.exists(*voter));
        promotes_lost
            || joining.is_some_and(|new| !self.planner.answers(new) || !self.exists(new))
            || old.iter().any(|replaced| !is_in(new, replaced) && has_returned(replaced))
            || self.is_stuck(&set(&old.voters), &set(&new.voters))
    }

    /// Whether a lost voter prevents the change, while the old voters still have a quorum.
    fn is_stuck(&self, old: &BTreeSet<ReplicaId>, new: &BTreeSet<ReplicaId>) -> bool {
        let exists = |voter| self.exists(voter);
        keeps_quorum(old, old, exists) && !keeps_quorum(old, new, exists)
    }

    /// The healthy replica set that satisfies the keyspace and is closest to the current one. New replicas
    /// have the next generation.
    fn replicas(&self) -> Result<Replicas, Shortage> {
        let keyspace = self.planner.cluster.placement(self.range);
        let Replicas { voters, learners } = &self.range.record.current;
        let mut next = Replicas::default();
        match &keyspace.voters {
            Policy::Spread => {
                next.voters =
                    self.choose(None, self.spread_voter_count(), voters, learners, &[])?;
            }
            Policy::PerRegion(regions) => {
                for (region, count) in regions.iter() {
                    let there = self.choose(Some(region), count as usize, voters, learners, &[])?;
                    next.voters.extend(there);
                }
            }
        }
        for (region, count) in keyspace.learners.iter() {
            let count = count as usize;
            let there = self.choose(Some(region), count, learners, voters, &next.voters)?;
            next.learners.extend(there);
        }
        for learner in learners.iter().filter(|one| self.planner.is_healthy(self.range, **one)) {
            let (cluster, region) = (self.planner.cluster, self.region(*learner));
            if readers::keeps_replica(cluster, self.range, region)
                && !readers::has_replica_in(cluster, &next, region)
            {
                next.learners.push(*learner);
            }
        }
        // Keep the order of the remaining replicas, so that the preferred leader stays the same.
        let order = |new: &mut Vec<ReplicaId>, old: &[ReplicaId]| {
            let place = |replica: &ReplicaId| old.iter().position(|other| other == replica);
            new.sort_by_key(|replica| place(replica).unwrap_or(usize::MAX));
        };
        order(&mut next.voters, voters);
        order(&mut next.learners, learners);
        Ok(next)
    }

    /// The number of voters under the `spread` policy. A cluster of fewer than three nodes starts with one. A
    /// cluster that shrinks below three nodes keeps the number that it had, up to three.
    fn spread_voter_count(&self) -> usize {
        let now = self.range.record.current.voters.len();
        if self.planner.staying < REPLICAS_DEFAULT {
            now.clamp(1, REPLICAS_DEFAULT)
        } else if self.planner.cluster.placement(self.range).is_meta {
            let staying = self.planner.cluster.nodes.values().filter(|node| !node.is_leaving);
            meta_replicas(staying.map(|node| node.region.as_str()))
        } else {
            REPLICAS_DEFAULT
        }
    }

    /// Chooses `count` healthy replicas in a region, or in any region for `None`. Takes them from `present`,
    /// then from `others`, then creates new ones. Excludes the nodes in `taken`.
    fn choose(
        &self,
        region: Option<&str>,
        count: usize,
        present: &[ReplicaId],
        others: &[ReplicaId],
        taken: &[ReplicaId],
    ) -> Result<Vec<ReplicaId>, Shortage> {
        let healthy = |replicas: &[ReplicaId]| -> Vec<ReplicaId> {
            let healthy = replicas.iter().copied().filter(|replica| {
                self.planner.is_healthy(self.range, *replica)
                    && region.is_none_or(|region| self.region(*replica) == region)
                    && taken.iter().all(|taken| taken.node != replica.node)
            });
            healthy.collect()
        };
        let mut chosen = healthy(present);
        while chosen.len() > count {
            let crowding = |at: &usize| self.crowding(chosen[*at].node, &chosen);
            let last = (0..chosen.len()).max_by(|a, b| compare(crowding(a), crowding(b)));
            chosen.remove(last.expect("more than `count` replicas are chosen"));
        }
        let mut others = healthy(others);
        while chosen.len() < count {
            let crowding = |at: &usize| self.crowding(others[*at].node, &chosen);
            let next = match (0..others.len()).min_by(|a, b| compare(crowding(a), crowding(b))) {
                Some(at) => others.remove(at),
                None => self.new_replica(region, &chosen, taken)?,
            };
            chosen.push(next);
        }
        Ok(chosen)
    }

    /// Chooses the node for a new replica: the node of a damaged replica if there is one, otherwise the least
    /// crowded node, preferably one whose disk stays within its target. If the best node is busy, waits for it
    /// unless a replica is lost, because another node costs a second move later.
    fn new_replica(
        &self,
        region: Option<&str>,
        chosen: &[ReplicaId],
        taken: &[ReplicaId],
    ) -> Result<ReplicaId, Shortage> {
        let mut rejections: BTreeMap<Rejection, usize> = BTreeMap::new();
        let mut candidates = Vec::new();
        for (id, stats) in &self.planner.nodes {
            if region.is_some_and(|region| stats.node.region != region) {
                continue;
            }
            let is_taken = chosen.iter().chain(taken).any(|other| other.node == *id);
            let free = self.planner.can_take(*id, self.range);
            match if is_taken { Err(Rejection::HasReplica) } else { free } {
                Ok(()) => candidates.push((*id, true)),
                Err(Rejection::Busy) => candidates.push((*id, false)),
                Err(rejection) => *rejections.entry(rejection).or_default() += 1,
            }
        }
        if candidates.is_empty() {
            let piece_fits = rejections.contains_key(&Rejection::TooLarge);
            return Err(Shortage::Nodes { why: explain(region, &rejections), piece_fits });
        }
        let is_other = |id| self.range.record.current.iter().all(|old| old.node != id);
        if !self.range.record.current.iter().all(|replica| self.exists(replica)) {
            candidates.retain(|(id, is_free)| *is_free || !is_other(*id));
        }
        let rank = |id: NodeId| {
            let (neighbours, load) = self.crowding(id, chosen);
            let is_tight = !self.planner.nodes[&id].is_below_target_with(self.range.bytes);
            (is_other(id), neighbours, is_tight, load)
        };
        let best = candidates.into_iter().min_by(|(a, _), (b, _)| {
            rank(*a).partial_cmp(&rank(*b)).unwrap_or(std::cmp::Ordering::Equal)
        });
        let free = best.filter(|(_, is_free)| *is_free);
        free.map(|(node, _)| self.range.new_on(node)).ok_or(Shortage::Capacity)
    }

    /// Whether a replica still exists. Its node may be temporarily unreachable, or leaving.
    fn exists(&self, replica: ReplicaId) -> bool {
        let node = self.planner.cluster.nodes.get(&replica.node);
        node.is_some_and(|node| node.health != Health::Dead)
            && !self.range.damaged.contains(&replica)
    }

    fn lost_voters(&self, replicas: &Replicas) -> usize {
        replicas.voters.iter().filter(|voter| !self.exists(**voter)).count()
    }

    /// The sort key for replacements, lowest first. While a lost or unreachable voter remains, replacing a
    /// working one would risk the quorum.
    fn urgency(&self, old: ReplicaId) -> (bool, bool, bool) {
        (self.exists(old), self.planner.answers(old), self.planner.is_healthy(self.range, old))
    }

    /// The first step towards `wanted`, which adds at most one replica. The new replica replaces a departing
    /// one. If none departs, it first joins as a learner, so that the number of voters never becomes even on
    /// the way.
    fn first_step(&self, wanted: &Replicas) -> Replicas {
        let at_rest = &self.range.record.current;
        let is_new = |one: &ReplicaId| at_rest.iter().all(|old| old != *one);
        let mut new: Vec<_> = wanted.iter().filter(is_new).collect();
        // Voters first, and among them one that rebuilds a damaged replica in place.
        new.sort_by_key(|new| {
            (!wanted.voters.contains(new), at_rest.iter().all(|old| old.node != new.node))
        });
        let [first, _, ..] = new[..] else { return wanted.clone() };
        let votes = wanted.voters.contains(&first);
        let kind = if votes { &at_rest.voters } else { &at_rest.learners };
        let rank = |old: &ReplicaId| {
            let region = |id: NodeId| self.planner.nodes.get(&id).map(|stats| stats.region);
            (self.urgency(*old), region(old.node) != region(first.node))
        };
        let departing = kind.iter().filter(|old| wanted.iter().all(|kept| kept != **old));
        let departing = departing.min_by_key(|old| rank(old)).copied();
        // A damaged replica on the same node is always the one to replace.
        if let Some(old) = at_rest.iter().find(|old| old.node == first.node).or(departing) {
            return self.range.with_moved(old, first);
        }
        let mut next = at_rest.clone();
        next.learners.push(first);
        next
    }

    /// Replaces the most urgent replica for which a node is available now.
    fn replace_one(&self) -> Option<Replicas> {
        let at_rest = &self.range.record.current;
        let mut unsound: Vec<_> =
            at_rest.iter().filter(|old| !self.planner.is_healthy(self.range, *old)).collect();
        unsound.sort_by_key(|old| (!at_rest.voters.contains(old), self.urgency(*old)));
        unsound.into_iter().find_map(|old| {
            let others: Vec<_> = at_rest.iter().filter(|other| *other != old).collect();
            let mut regions = self.regions_to_replace(old).into_iter();
            let new = regions.find_map(|region| self.new_replica(region, &others, &[]).ok())?;
            Some(self.range.with_moved(old, new))
        })
    }

    /// The regions in which a replica may be replaced. `None` means any region.
    fn regions_to_replace(&self, old: ReplicaId) -> Vec<Option<&str>> {
        let keyspace = self.planner.cluster.placement(self.range);
        let at_rest = &self.range.record.current;
        let (demanded, present) = match (&keyspace.voters, at_rest.voters.contains(&old)) {
            (Policy::Spread, true) => return vec![None],
            (Policy::PerRegion(regions), true) => (regions, &at_rest.voters),
            (_, false) => (&keyspace.learners, &at_rest.learners),
        };
        if self.exists(old) {
            return vec![Some(self.region(old))];
        }
        // The region of a forgotten node is unknown, so any region that lacks a replica will do.
        let count = |region: &str| {
            present.iter().filter(|one| self.exists(**one) && self.region(**one) == region).count()
        };
        let lacking = demanded.iter().filter(|(region, wanted)| count(region) < *wanted as usize);
        lacking.map(|(region, _)| Some(region)).collect()
    }

    /// Explains why the voters cannot change to `next` now. Returns `None` if they can.
    fn lacks_quorum(&self, next: &Replicas) -> Option<String> {
        let answers = |replica| quorum::can_vote(self.planner.cluster, self.range, replica);
        let old = &self.range.record.current.voters;
        if keeps_quorum(&set(old), &set(&next.voters), answers) {
            return None;
        }
        let missing = old.iter().filter(|voter| !answers(**voter));
        let missing: Vec<_> = missing.map(|voter| voter.node.to_string()).collect();
        Some(format!(
            "its voters cannot change safely while these nodes are unreachable: {}",
            missing.join(", ")
        ))
    }

    fn region(&self, replica: ReplicaId) -> &str {
        &self.planner.nodes[&replica.node].node.region
    }

    /// The sort key for a node: the number of chosen replicas in its region and in its zone, then its load.
    fn crowding(&self, id: NodeId, chosen: &[ReplicaId]) -> Crowding {
        let others = chosen.iter().copied().filter(|other| other.node != id);
        (self.planner.neighbours(id, others), self.planner.nodes[&id].load)
    }
}

type Crowding = ((usize, usize), f64);

fn compare(a: Crowding, b: Crowding) -> std::cmp::Ordering {
    a.0.cmp(&b.0).then(a.1.total_cmp(&b.1))
}

fn explain(region: Option<&str>, rejections: &BTreeMap<Rejection, usize>) -> String {
    let place = region.map_or("the cluster".into(), |region| format!("region {region}"));
    if rejections.is_empty() {
        return format!("there is no node in {place}: start one");
    }
    let each = rejections.iter().map(|(rejection, count)| {
        let cause = match rejection {
            Rejection::HasReplica => "with a replica of the range",
            Rejection::Leaving => "leaving",
            Rejection::Unreachable => "unreachable",
            Rejection::Full => "without enough disk",
            Rejection::TooLarge => "without enough disk for the whole range",
            Rejection::Busy => "busy",
        };
        format!("{count} {cause}")
    });
    let each: Vec<_> = each.collect();
    format!("no node in {place} can take a replica ({}): start another one", each.join(", "))
}
