//! Local writes in the model: their replication, and the reports that their origins receive.

use latitude_streams::Report;
use latitude_types::{CommitTimestamp, NodeId, RangeId, Timestamp};

use super::controller::Change;
use super::{NODES, World};
use crate::members::log::{Entry, OriginState};
use crate::members::rule::Rule;

pub(super) enum Message {
    /// A node's progress in the stream and the logs of another.
    Report { from: NodeId, report: Report, logs: Vec<(RangeId, CommitTimestamp)> },
    /// A piece of an origin's stream.
    Stretch {
        origin: NodeId,
        ranges: Vec<RangeId>,
        from: Timestamp,
        to: Timestamp,
        stable: Timestamp,
    },
}

impl World {
    /// Partitions a new pair of nodes, often including one that joins or leaves.
    pub(super) fn cut(&mut self) {
        let at = self.any_range();
        let node = self.ranges[at].change.as_ref().map(Change::node);
        self.cut = (node.unwrap_or_else(|| self.any_node()), self.any_node());
    }

    fn can_reach(&self, node: NodeId, other: NodeId) -> bool {
        self.cut != (node, other) && self.cut != (other, node)
    }

    /// A client writes at a node, if the node may accept it.
    pub(super) fn write(&mut self) {
        let (node, at) = (self.any_node(), self.any_range());
        let range = &mut self.ranges[at];
        if range.log_only {
            return self.append(at, Entry::Write);
        }
        let of_node = self.nodes.get_mut(&node).expect("the node exists");
        let Some(replica) = of_node.replicas.get(&range.id).filter(|it| it.is_open) else { return };
        if range.log.at(replica.applied).state_of(node) != Some(OriginState::Active) {
            return;
        }
        let origin_ts = of_node.tick();
        assert!(of_node.frontier.assign(origin_ts));
        of_node.frontier.synced(origin_ts);
        of_node.visible.advance_own(node, origin_ts);
        let admitted = range.admitted[&node];
        range.writes.entry(node).or_default().insert(origin_ts, admitted);
    }

    /// A node's session reads a row that depends on all writes of some origin, if the node allows that.
    pub(super) fn inherit(&mut self) {
        let (here, origin) = (self.any_node(), self.any_node());
        let up_to = self.node(origin).advance_frontier(origin);
        let node = self.node(here);
        node.merge(up_to.0);
        let mut seen = node.session.clone();
        seen.advance(origin, up_to);
        // The first three admissions of a range are not part of a move.
        let is_founded =
            node.replicas.values().all(|replica| replica.log_only || replica.applied >= 3);
        if is_founded && node.visible.unreadable(here, None, &seen, &node.watermarks).is_none() {
            node.session = seen;
        }
    }

    pub(super) fn advance_frontier(&mut self) {
        let node = self.any_node();
        self.node(node).advance_frontier(node);
    }

    /// A node pulls the streams of some origins.
    pub(super) fn pull_some(&mut self) {
        let node = self.any_node();
        for origin in (1..=NODES).map(NodeId) {
            if self.chance(1, 2) {
                let late = self.chance(1, 4);
                self.pull(node, origin, late);
            }
        }
    }

    /// A node pulls an origin's stream. The reply arrives at once or later.
    pub(super) fn pull(&mut self, node: NodeId, origin: NodeId, late: bool) {
        if node == origin || !self.can_reach(node, origin) {
            return;
        }
        let to = self.node(origin).frontier.durable();
        let stable = self.compute_stable(origin);
        let (of_node, of_origin) = (&self.nodes[&node], &self.nodes[&origin]);
        let kept = |range| Some((range, of_node.watermarks.stored(range, origin)?.1));
        let wanted: Vec<_> = of_origin.replicas.keys().filter_map(|range| kept(*range)).collect();
        let Some(from) = wanted.iter().map(|(_, streamed)| *streamed).min() else { return };
        let ranges = wanted.into_iter().map(|(range, _)| range).collect();
        let clock = of_origin.clock;
        let stretch = Message::Stretch { origin, ranges, from, to, stable };
        match late {
            true => self.messages.push((node, clock, stretch)),
            false => self.receive(node, clock, stretch),
        }
    }

    pub(super) fn report_some(&mut self) {
        for node in (1..=NODES).map(NodeId) {
            if self.chance(1, 2) {
                self.send_reports(node);
            }
        }
    }

    /// A node persists its progress and reports it to some others.
    pub(super) fn send_reports(&mut self, from: NodeId) {
        let ranges = &self.ranges;
        let of_node = self.nodes.get_mut(&from).expect("the node exists");
        of_node.persist(|id, applied| {
            let range = ranges.iter().find(|range| range.id == id).expect("it exists");
            range.log.at(applied).commit_ts
        });
        for to in (1..=NODES).map(NodeId).filter(|to| *to != from) {
            if self.can_reach(to, from) && self.chance(2, 3) {
                let of_node = &self.nodes[&from];
                let visible = of_node.persisted.visible.of(to);
                let report = Report { visible, ..Report::default() };
                let logs = of_node.persisted.logs.iter().map(|(range, at)| (*range, *at)).collect();
                self.messages.push((to, of_node.clock, Message::Report { from, report, logs }));
            }
        }
    }

    /// Some messages arrive, in any order.
    pub(super) fn deliver(&mut self) {
        for _ in 0..self.messages.len().div_ceil(3) {
            let at = self.below(self.messages.len());
            let (to, clock, message) = self.messages.swap_remove(at);
            self.receive(to, clock, message);
        }
    }

    pub(super) fn receive(&mut self, to: NodeId, clock: u64, message: Message) {
        let node = self.node(to);
        node.merge(clock);
        match message {
            Message::Report { from, report, logs } => {
                node.followers.on_report(from, report);
                logs.into_iter().for_each(|(range, at)| node.applied.on_report(range, from, at));
            }
            Message::Stretch { origin, ranges, from, to: up_to, stable } => {
                for range in ranges {
                    node.watermarks.advance(range, origin, from, up_to);
                }
                node.advance(to);
                node.stable.advance(origin, stable);
            }
        }
    }

    pub(super) fn compute_stable_some(&mut self) {
        let node = self.any_node();
        self.compute_stable(node);
    }

    /// Computes the limits up to which tokens may omit dependencies: the stable timestamp of a node's stream,
    /// and the commit timestamps that all replicas have applied.
    pub(super) fn compute_stable(&mut self, node: NodeId) -> Timestamp {
        let of_node = &self.nodes[&node];
        let mut members = of_node.members.clone();
        if self.leaves_out(Rule::OpenFirst) {
            let closed = of_node.replicas.iter().filter(|(_, replica)| !replica.is_open);
            closed.for_each(|(range, _)| members.forget(*range));
        }
        if self.leaves_out(Rule::MembersByTheLog) {
            for range in self.ranges.iter().filter(|it| of_node.replicas.contains_key(&it.id)) {
                let known = self.directories.get(&(node, range.id)).copied().unwrap_or_default();
                members.forget(range.id);
                members.applied(range.id, 0, range.records[known].iter().copied());
            }
        }
        let has_streams = |id| self.ranges.iter().any(|range| range.id == id && !range.log_only);
        let stable = of_node.own_stable(node, members.peers(has_streams));
        let all_omit = self.leaves_out(Rule::LogOnlyStaysInTokens);
        for range in self.ranges.iter_mut().filter(|range| all_omit || !range.log_only) {
            let Some(members) = members.of(range.id) else { continue };
            let of_node = self.nodes.get_mut(&node).expect("the node exists");
            let own = of_node.persisted.logs.get(&range.id).copied().unwrap_or_default();
            of_node.applied.on_report(range.id, node, own);
            let by_all = of_node.applied.by_all(range.id, members.iter().copied());
            range.by_all = by_all.max(range.by_all);
        }
        let most = self.stable.entry(node).or_default();
        *most = stable.max(*most);
        stable
    }
}
