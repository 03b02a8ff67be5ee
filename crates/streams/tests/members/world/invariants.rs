//! The safety checks after every step, and the liveness checks after the faults have stopped.

use std::collections::BTreeMap;

use latitude_types::{NodeId, OriginTimestamps, Timestamp};

use super::{Range, World};
use crate::members::log::{OriginState, State};
use crate::members::node::{Node, Replica};
use crate::members::rule::Rule;

impl World {
    /// INV-12 by its definition, for every replica that may serve.
    pub(super) fn check(&mut self) -> Result<(), String> {
        for range in &self.ranges {
            for (here, node) in &self.nodes {
                let Some(replica) = node.replicas.get(&range.id).filter(|it| it.is_open) else {
                    continue;
                };
                let state = range.log.at(replica.applied);
                if self.follows_newcomers {
                    check_unblocked(range, *here, node, replica)?;
                }
                if self.may_serve(*here, replica, state)
                    && node.has_omitted(*here, range.id, state.commit_ts)
                {
                    self.served += 1;
                    self.check_read(range, *here, node, replica.applied)?;
                }
            }
        }
        self.incomplete_removal.take().map_or(Ok(()), Err)
    }

    fn may_serve(&self, here: NodeId, replica: &Replica, state: &State) -> bool {
        match state.state_of(here) {
            _ if replica.log_only => true,
            Some(of) => of == OriginState::Active || self.leaves_out(Rule::SealedServesNothing),
            None => false,
        }
    }

    /// Checks a read of a session whose token omits everything it may.
    fn check_read(
        &self,
        range: &Range,
        here: NodeId,
        node: &Node,
        applied: usize,
    ) -> Result<(), String> {
        let state = range.log.at(applied);
        if state.commit_ts < range.by_all {
            let id = range.id;
            return Err(format!(
                "{here} serves {id} without an entry reported as applied everywhere"
            ));
        }
        for (origin, writes) in range.writes.iter().filter(|(origin, _)| **origin != here) {
            let base = state.base.get(origin).copied().unwrap_or_default();
            let held = node.watermarks.of(range.id, *origin).unwrap_or_default();
            let has = base.max(held.min(node.visible.of(*origin)));
            let mut lacks =
                writes.range(has.next()..).take_while(|(at, _)| **at <= self.stable_of(*origin));
            // A token includes the entry that admitted the origin, unless every replica has applied it.
            let is_omitted = |admitted: usize| {
                admitted <= applied || range.log.at(admitted).commit_ts <= range.by_all
            };
            if let Some((at, _)) = lacks.find(|(_, admitted)| is_omitted(**admitted)) {
                let id = range.id;
                return Err(format!(
                    "{here} serves {id} without the stable write of {origin} at {at}"
                ));
            }
        }
        Ok(())
    }

    /// A stable write that is not in the base according to the log of a range.
    pub(super) fn missing_in_base(&self, at: usize) -> Option<String> {
        let Range { id, log, writes, .. } = &self.ranges[at];
        writes.iter().find_map(|(origin, writes)| {
            let base = log.now().base.get(origin).copied().unwrap_or_default();
            let (at, _) = writes.range(base.next()..).next()?;
            let is_stable = *at <= self.stable_of(*origin);
            is_stable.then(|| format!("a write to {id} misses the write of {origin} at {at}"))
        })
    }

    fn stable_of(&self, origin: NodeId) -> Timestamp {
        self.stable.get(&origin).copied().unwrap_or_default()
    }

    /// Every change must end, and then every write must become visible at each node, and stable.
    pub(super) fn settle(&mut self) -> Result<(), String> {
        self.nodes.values_mut().for_each(|node| node.lags = false);
        self.cut = (NodeId(0), NodeId(0));
        let nodes: Vec<_> = self.nodes.keys().copied().collect();
        for _ in 0..200 {
            for at in 0..self.ranges.len() {
                for node in &nodes {
                    self.open(at, *node);
                    self.learn_record(at, *node);
                }
                if self.ranges[at].change.is_some() {
                    self.control(at);
                }
            }
            nodes.iter().for_each(|node| self.apply(*node));
            self.check()?;
            if self.ranges.iter().all(|range| self.is_at_rest(range)) {
                break;
            }
        }
        if let Some(range) = self.ranges.iter().find(|range| range.change.is_some()) {
            return Err(format!("a change of {} does not end", range.id));
        }
        self.messages.clear();
        let durable: BTreeMap<_, _> =
            nodes.iter().map(|node| (*node, self.node(*node).advance_frontier(*node))).collect();
        for node in &nodes {
            nodes.iter().for_each(|origin| self.pull(*node, *origin, false));
        }
        for _ in 0..20 {
            nodes.iter().for_each(|node| self.send_reports(*node));
        }
        while let Some((to, clock, message)) = self.messages.pop() {
            self.receive(to, clock, message);
        }
        for (origin, durable) in durable {
            for (here, node) in &self.nodes {
                let visible = node.visible.of(origin);
                if node.watermarks.unsealed().contains(&origin) && visible < durable {
                    return Err(format!("at {here}, V of {origin} is stuck at {visible}"));
                }
            }
            let stable = self.compute_stable(origin);
            if stable < durable {
                return Err(format!("the stable timestamp of {origin} is stuck at {stable}"));
            }
        }
        self.check()
    }

    /// Whether no change is running, and every replica has applied the whole log.
    fn is_at_rest(&self, range: &Range) -> bool {
        let applied = |node: &Node| node.replicas.get(&range.id).map(|it| it.applied);
        range.change.is_none()
            && self.nodes.values().filter_map(applied).all(|applied| applied == range.log.last())
    }
}

/// Checks that a node could serve its sessions in a cut, as far as they depend on members that have joined after its
/// replica.
fn check_unblocked(
    range: &Range,
    here: NodeId,
    node: &Node,
    replica: &Replica,
) -> Result<(), String> {
    let mut seen = OriginTimestamps::default();
    for (member, joined) in &range.joined {
        if replica.follows && replica.follows_since < *joined && *joined <= replica.applied {
            seen.advance(*member, node.session.of(*member).max(node.visible.of(*member)));
        }
    }
    let unreadable = |scope| node.visible.unreadable(here, scope, &seen, &node.watermarks);
    match unreadable(None).or_else(|| unreadable(Some(range.id))) {
        Some(missing) => Err(format!("a move of {} blocks {here}: {missing:?}", range.id)),
        None => Ok(()),
    }
}
