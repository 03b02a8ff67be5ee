//! Required changes: replacing lost replicas, and satisfying a keyspace's policy.

use std::collections::{BTreeMap, BTreeSet};

use latitude_types::{NodeId, RangeId, ReplicaId};

use super::board::{Board, Refusal};
use super::{Health, Range, Reason, quorum, readers};
use crate::controller::{keeps_quorum, set};
use crate::{Policy, REPLICAS_DEFAULT, Replicas, meta_replicas};

/// Proposes the required changes. Ranges with a lost voter come first, then ranges with another replica to
/// replace.
pub(super) fn propose(board: &mut Board<'_>) {
    let cluster = board.cluster;
    let mut available = Vec::new();
    for (id, range) in &cluster.ranges {
        let need = Need { board, range };
        let Some(why) = quorum::why_lost(cluster, range) else {
            available.push((id, range));
            continue;
        };
        if range.record.next.is_some() && need.is_vain() {
            board.cancel(*id);
        }
        board.block(*id, Reason::Repair, why);
    }
    let is_sound = |range: &Range| range.record.at_rest.iter().all(|r| board.is_sound(range, r));
    let (sound, mut lossy): (Vec<_>, Vec<_>) =
        available.into_iter().partition(|(_, range)| is_sound(range));
    lossy.sort_by_key(|(_, range)| Need { board, range }.lost_voters(&range.record.at_rest) == 0);
    for (id, range) in lossy {
        propose_for(board, *id, range, Reason::Repair);
    }
    for (id, range) in sound {
        // A fast check for the common case.
        let (keyspace, record) = (&cluster.keyspaces[&range.keyspace], &range.record);
        if keyspace.voters == Policy::Spread
            && keyspace.learners.iter().next().is_none()
            && record.next.is_none()
            && record.at_rest.learners.is_empty()
            && record.at_rest.voters.len() == (Need { board, range }).spread_over()
        {
            continue;
        }
        propose_for(board, *id, range, Reason::Policy);
    }
}

fn propose_for(board: &mut Board<'_>, id: RangeId, range: &Range, reason: Reason) {
    let need = Need { board, range };
    if range.record.next.is_some() {
        if need.is_vain() {
            board.cancel(id);
        }
        return;
    }
    let wanted = need.replicas();
    let blocked = match &wanted {
        Err(Lack::Nodes(why)) => Some(why.clone()),
        _ => None,
    };
    let step = wanted.as_ref().ok().map(|wanted| need.first_step(wanted));
    // Replacing one replica may be possible even if the step towards the desired replicas is not.
    let is_urgent = blocked.is_some() || need.lost_voters(&range.record.at_rest) > 0;
    let replacement = is_urgent.then(|| need.replace_one()).flatten();
    let next = step
        .into_iter()
        .chain(replacement)
        .min_by_key(|next| (need.lacks_quorum(next).is_some(), need.lost_voters(next)));
    let is_last = blocked.is_some() || next.as_ref() == wanted.as_ref().ok();
    let is_waiting = next.is_none() && blocked.is_none();
    let next = next.filter(|next| *next != range.record.at_rest);
    let silent = next.as_ref().and_then(|next| need.lacks_quorum(next));
    let can_give = next.iter().flat_map(|next| {
        range.record.at_rest.iter().filter(|old| next.iter().all(|new| new != *old))
    });
    let has_room = board.has_room() && can_give.into_iter().all(|old| board.can_give(old.node));
    if let Some(why) = blocked.or_else(|| silent.clone()) {
        board.block(id, reason, why);
    }
    match next {
        Some(next) if silent.is_none() && has_room => {
            board.begin(id, next, reason, 1.0);
            board.waits |= !is_last;
        }
        Some(_) => board.wait(id),
        None if is_waiting => board.wait(id),
        None => {}
    }
}

/// Why a range cannot get the replicas that it needs.
enum Lack {
    /// The suitable nodes are temporarily busy.
    Room,
    /// There is no suitable node. An operator must act.
    Nodes(String),
}

struct Need<'a> {
    board: &'a Board<'a>,
    range: &'a Range,
}

impl Need<'_> {
    /// Whether to cancel the change in progress: its new replica is unreachable or damaged, the replaced node
    /// has returned, or the change cannot finish because another replica is lost.
    fn is_vain(&self) -> bool {
        let (old, new) = (&self.range.record.at_rest, self.range.target());
        let is_in = |replicas: &Replicas, one: ReplicaId| replicas.iter().any(|other| other == one);
        let has_returned = |replica: ReplicaId| {
            let node = self.board.cluster.nodes.get(&replica.node);
            node.is_some_and(|node| node.health == Health::Back)
                && self.board.is_sound(self.range, replica)
        };
        let joining = new.iter().find(|replica| !is_in(old, *replica));
        if let Some(rebuilt) = joining.filter(|new| old.iter().any(|old| old.node == new.node)) {
            // The node may already have deleted the old replica, so there is nothing to revert to.
            return !self.exists(rebuilt);
        }
        joining.is_some_and(|new| !self.board.answers(new) || !self.exists(new))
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
    fn replicas(&self) -> Result<Replicas, Lack> {
        let keyspace = &self.board.cluster.keyspaces[&self.range.keyspace];
        let Replicas { voters, learners } = &self.range.record.at_rest;
        let mut next = Replicas::default();
        match &keyspace.voters {
            Policy::Spread => {
                next.voters = self.choose(None, self.spread_over(), voters, learners, &[])?;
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
        for learner in learners.iter().filter(|one| self.board.is_sound(self.range, **one)) {
            let (cluster, region) = (self.board.cluster, self.region(*learner));
            if readers::remain(cluster, self.range, region)
                && !readers::are_served(cluster, &next, region)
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
    fn spread_over(&self) -> usize {
        let now = self.range.record.at_rest.voters.len();
        if self.board.staying < REPLICAS_DEFAULT {
            now.clamp(1, REPLICAS_DEFAULT)
        } else if self.board.cluster.keyspaces[&self.range.keyspace].is_meta {
            meta_replicas(self.board.staying)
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
    ) -> Result<Vec<ReplicaId>, Lack> {
        let sound = |replicas: &[ReplicaId]| -> Vec<ReplicaId> {
            let sound = replicas.iter().copied().filter(|replica| {
                self.board.is_sound(self.range, *replica)
                    && region.is_none_or(|region| self.region(*replica) == region)
                    && taken.iter().all(|taken| taken.node != replica.node)
            });
            sound.collect()
        };
        let mut chosen = sound(present);
        while chosen.len() > count {
            let crowd = |at: &usize| self.crowd(chosen[*at].node, &chosen);
            let last = (0..chosen.len()).max_by(|a, b| compare(crowd(a), crowd(b)));
            chosen.remove(last.expect("more than `count` replicas are chosen"));
        }
        let mut others = sound(others);
        while chosen.len() < count {
            let crowd = |at: &usize| self.crowd(others[*at].node, &chosen);
            let next = match (0..others.len()).min_by(|a, b| compare(crowd(a), crowd(b))) {
                Some(at) => others.remove(at),
                None => self.newcomer(region, &chosen, taken)?,
            };
            chosen.push(next);
        }
        Ok(chosen)
    }

    /// Chooses the node for a new replica: the node of a damaged replica if there is one, otherwise the least
    /// crowded node. If the best node is busy, waits for it unless a replica is lost, because another node
    /// costs a second move later.
    fn newcomer(
        &self,
        region: Option<&str>,
        chosen: &[ReplicaId],
        taken: &[ReplicaId],
    ) -> Result<ReplicaId, Lack> {
        let mut refusals: BTreeMap<Refusal, usize> = BTreeMap::new();
        let mut fit = Vec::new();
        for (id, tally) in &self.board.nodes {
            if region.is_some_and(|region| tally.node.region != region) {
                continue;
            }
            let is_taken = chosen.iter().chain(taken).any(|other| other.node == *id);
            let free = self.board.can_take(*id, self.range);
            match if is_taken { Err(Refusal::HasOne) } else { free } {
                Ok(()) => fit.push((*id, true)),
                Err(Refusal::Busy) => fit.push((*id, false)),
                Err(refusal) => *refusals.entry(refusal).or_default() += 1,
            }
        }
        if fit.is_empty() {
            return Err(Lack::Nodes(explain(region, &refusals)));
        }
        let is_other = |id| self.range.record.at_rest.iter().all(|old| old.node != id);
        if !self.range.record.at_rest.iter().all(|replica| self.exists(replica)) {
            fit.retain(|(id, is_free)| *is_free || !is_other(*id));
        }
        let best = fit.into_iter().min_by(|(a, _), (b, _)| {
            let crowds = compare(self.crowd(*a, chosen), self.crowd(*b, chosen));
            is_other(*a).cmp(&is_other(*b)).then(crowds)
        });
        let free = best.filter(|(_, is_free)| *is_free);
        free.map(|(node, _)| self.range.new_on(node)).ok_or(Lack::Room)
    }

    /// Whether a replica still exists. Its node may be temporarily unreachable, or leaving.
    fn exists(&self, replica: ReplicaId) -> bool {
        let node = self.board.cluster.nodes.get(&replica.node);
        node.is_some_and(|node| node.health != Health::Dead)
            && !self.range.damaged.contains(&replica)
    }

    fn lost_voters(&self, replicas: &Replicas) -> usize {
        replicas.voters.iter().filter(|voter| !self.exists(**voter)).count()
    }

    /// The sort key for replacements, lowest first. While a lost or unreachable voter remains, replacing a
    /// working one would risk the quorum.
    fn urgency(&self, old: ReplicaId) -> (bool, bool, bool) {
        (self.exists(old), self.board.answers(old), self.board.is_sound(self.range, old))
    }

    /// The first step towards `wanted`, which adds at most one replica. The new replica replaces a departing
    /// one. If none departs, it first joins as a learner, so that the number of voters never becomes even on
    /// the way.
    fn first_step(&self, wanted: &Replicas) -> Replicas {
        let at_rest = &self.range.record.at_rest;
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
            let region = |id: NodeId| self.board.nodes.get(&id).map(|tally| tally.region);
            (self.urgency(*old), region(old.node) != region(first.node))
        };
        let goes = kind.iter().filter(|old| wanted.iter().all(|kept| kept != **old));
        let goes = goes.min_by_key(|old| rank(old)).copied();
        // A damaged replica on the same node is always the one to replace.
        if let Some(old) = at_rest.iter().find(|old| old.node == first.node).or(goes) {
            return self.range.with_moved(old, first);
        }
        let mut next = at_rest.clone();
        next.learners.push(first);
        next
    }

    /// Replaces the most urgent replica for which a node is available now.
    fn replace_one(&self) -> Option<Replicas> {
        let at_rest = &self.range.record.at_rest;
        let mut unsound: Vec<_> =
            at_rest.iter().filter(|old| !self.board.is_sound(self.range, *old)).collect();
        unsound.sort_by_key(|old| (!at_rest.voters.contains(old), self.urgency(*old)));
        unsound.into_iter().find_map(|old| {
            let others: Vec<_> = at_rest.iter().filter(|other| *other != old).collect();
            let mut regions = self.regions_to_replace(old).into_iter();
            let new = regions.find_map(|region| self.newcomer(region, &others, &[]).ok())?;
            Some(self.range.with_moved(old, new))
        })
    }

    /// The regions in which a replica may be replaced. `None` means any region.
    fn regions_to_replace(&self, old: ReplicaId) -> Vec<Option<&str>> {
        let keyspace = &self.board.cluster.keyspaces[&self.range.keyspace];
        let at_rest = &self.range.record.at_rest;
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
        let answers = |replica| quorum::can_vote(self.board.cluster, self.range, replica);
        let old = &self.range.record.at_rest.voters;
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
        &self.board.nodes[&replica.node].node.region
    }

    /// The sort key for a node: the number of chosen replicas in its region and in its zone, then its load.
    fn crowd(&self, id: NodeId, chosen: &[ReplicaId]) -> Crowd {
        let others = chosen.iter().copied().filter(|other| other.node != id);
        (self.board.neighbours(id, others), self.board.nodes[&id].load)
    }
}

type Crowd = ((usize, usize), f64);

fn compare(a: Crowd, b: Crowd) -> std::cmp::Ordering {
    a.0.cmp(&b.0).then(a.1.total_cmp(&b.1))
}

fn explain(region: Option<&str>, refusals: &BTreeMap<Refusal, usize>) -> String {
    let place = region.map_or("the cluster".into(), |region| format!("region {region}"));
    if refusals.is_empty() {
        return format!("there is no node in {place}: start one");
    }
    let each = refusals.iter().map(|(refusal, count)| {
        let what = match refusal {
            Refusal::HasOne => "with a replica of the range",
            Refusal::Leaving => "leaving",
            Refusal::Silent => "unreachable",
            Refusal::Full => "without enough disk",
            Refusal::Busy => "busy",
        };
        format!("{count} {what}")
    });
    let each: Vec<_> = each.collect();
    format!("no node in {place} can take a replica ({}): start another one", each.join(", "))
}
