//! One node of the model. The types of this crate track its held, visible, reported and stable writes.

use std::collections::{BTreeMap, BTreeSet};

use latitude_streams::{Applied, Followers, Frontier, Members, Visible, Watermarks};
use latitude_types::{CommitTimestamp, Dependencies, NodeId, OriginTimestamps, RangeId, Timestamp};

use crate::members::log::{OriginState, State};
use crate::members::rule::Rule;

pub(crate) struct Node {
    pub(crate) clock: u64,
    pub(crate) frontier: Frontier,
    pub(crate) watermarks: Watermarks,
    pub(crate) visible: Visible,
    pub(crate) followers: Followers,
    pub(crate) applied: Applied,
    pub(crate) members: Members,
    /// The stable timestamps that other origins have announced.
    pub(crate) stable: OriginTimestamps,
    pub(crate) persisted: Persisted,
    pub(crate) replicas: BTreeMap<RangeId, Replica>,
    /// Whether the node has paused applying its logs.
    pub(crate) lags: bool,
    pub(crate) follows_newcomers: bool,
    /// The dependencies of a session that uses only this node. It ends when a replica joins the streams.
    pub(crate) session: OriginTimestamps,
}

/// The progress that a node has reported, which survives restarts.
#[derive(Default)]
pub(crate) struct Persisted {
    /// V.
    pub(crate) visible: OriginTimestamps,
    /// W.
    held: BTreeMap<RangeId, Vec<(NodeId, Timestamp)>>,
    pub(crate) logs: BTreeMap<RangeId, CommitTimestamp>,
}

/// A replica of a range.
pub(crate) struct Replica {
    pub(crate) log_only: bool,
    /// The last applied entry.
    pub(crate) applied: usize,
    /// The last entry that is sure to survive a restart.
    pub(crate) synced: usize,
    pub(crate) is_open: bool,
    /// Whether it takes part in the streams: it is an origin, or leads.
    pub(crate) follows: bool,
    /// The last applied entry when it began to do so.
    pub(crate) follows_since: usize,
}

impl Replica {
    /// A replica that has applied the log up to this entry.
    pub(crate) fn new(log_only: bool, applied: usize) -> Self {
        Self { log_only, applied, synced: applied, is_open: true, follows: false, follows_since: 0 }
    }
}

impl Node {
    pub(crate) fn new(here: NodeId, follows_newcomers: bool) -> Self {
        Self {
            clock: 0,
            frontier: Frontier::default(),
            watermarks: Watermarks::default(),
            visible: Visible::default(),
            followers: Followers::default(),
            applied: Applied::default(),
            members: Members::new(here),
            stable: OriginTimestamps::default(),
            persisted: Persisted::default(),
            replicas: BTreeMap::new(),
            lags: false,
            follows_newcomers,
            session: OriginTimestamps::default(),
        }
    }

    pub(crate) fn tick(&mut self) -> Timestamp {
        self.clock += 1;
        Timestamp(self.clock)
    }

    /// Merges the clock of a message.
    pub(crate) fn merge(&mut self, clock: u64) {
        self.clock = self.clock.max(clock) + 1;
    }

    pub(crate) fn advance_frontier(&mut self, here: NodeId) -> Timestamp {
        let now = self.tick();
        let durable = self.frontier.advance(now);
        self.visible.advance_own(here, durable);
        durable
    }

    /// The replica of a range has applied its log up to a state. It takes part in the streams if it is an
    /// origin, or leads.
    pub(crate) fn follow_log(
        &mut self,
        here: NodeId,
        range: RangeId,
        state: &State,
        leads: bool,
        without: Option<Rule>,
    ) {
        self.clock = self.clock.max(state.commit_ts.time.0);
        let Some(replica) = self.replicas.get_mut(&range).filter(|replica| replica.is_open) else {
            return;
        };
        self.members.applied(range, state.members_at as u64, state.members.iter().copied());
        let begins = !replica.follows && (leads || state.state_of(here).is_some());
        if begins {
            (replica.follows, replica.follows_since) = (true, replica.applied);
            self.session = OriginTimestamps::default();
        }
        if !replica.follows {
            return;
        }
        for (origin, of) in state.origins.iter() {
            self.watermarks.folded(range, *origin, of.folded);
            self.visible.folded(range, *origin, of.folded);
            self.watermarks.seal(range, *origin, of.state == OriginState::Sealed);
        }
        let is_origin = |node| state.origins.contains_key(&node);
        let mut newcomers = self.members.newcomers(range, is_origin);
        newcomers.retain(|_| self.follows_newcomers && without != Some(Rule::FollowNewcomers));
        if without != Some(Rule::WatermarkDroppedWithOrigin) {
            let followed: BTreeMap<_, _> = self.watermarks.newcomers_in(range).collect();
            let stays =
                |node| is_origin(node) || followed.contains_key(&node) && newcomers.contains(&node);
            self.watermarks.retain_origins(range, stays);
            self.visible.retain_origins(range, stays);
        }
        for node in newcomers {
            let waived = match without {
                Some(Rule::WaiveEarlierDependencies) => Timestamp::ZERO,
                _ if begins => self.persisted.visible.of(node),
                _ => Timestamp(self.clock),
            };
            self.watermarks.follow_newcomer(range, node, state.commit_ts.time, waived);
        }
        // Deltas that an earlier incarnation held are still on disk.
        let persisted = self.persisted.held.get(&range).filter(|_| begins);
        for (origin, persisted) in persisted.into_iter().flatten() {
            let folded = self.watermarks.of(range, *origin).unwrap_or_default();
            self.watermarks.advance(range, *origin, folded, *persisted);
        }
        self.advance(here);
    }

    pub(crate) fn advance(&mut self, here: NodeId) {
        self.visible.advance(here, &self.watermarks, |_: &Dependencies| true, |_, _| true);
    }

    /// Persists the node's progress, which it may then report.
    pub(crate) fn persist(&mut self, states: impl Fn(RangeId, usize) -> CommitTimestamp) {
        for origin in self.watermarks.origins() {
            self.persisted.visible.advance(origin, self.visible.of(origin));
        }
        for (range, replica) in self.replicas.iter_mut().filter(|(_, replica)| replica.is_open) {
            replica.synced = replica.applied;
            let applied = states(*range, replica.applied);
            let persisted = self.persisted.logs.entry(*range).or_default();
            *persisted = applied.max(*persisted);
            if replica.follows {
                self.persisted.held.insert(*range, self.watermarks.of_range(*range).collect());
            }
        }
    }

    /// Restarts the node: its memory is lost, and no replica is open yet.
    pub(crate) fn restart(&mut self, here: NodeId) {
        self.watermarks = Watermarks::default();
        self.visible = Visible::default();
        self.followers = Followers::default();
        self.applied = Applied::default();
        self.members = Members::new(here);
        self.stable = OriginTimestamps::default();
        for (range, replica) in &mut self.replicas {
            (replica.is_open, replica.follows) = (false, false);
            replica.applied = replica.synced;
            self.members.set_unknown(*range);
        }
        self.advance_frontier(here);
    }

    pub(crate) fn delete(&mut self, range: RangeId) {
        self.replicas.remove(&range);
        self.watermarks.forget(range);
        self.visible.forget(range);
        self.members.forget(range);
        self.persisted.held.remove(&range);
    }

    /// The stable timestamp of its own stream, if these nodes share a range with it.
    pub(crate) fn own_stable(&self, here: NodeId, sharers: Option<BTreeSet<NodeId>>) -> Timestamp {
        let Some(sharers) = sharers else { return Timestamp::ZERO };
        self.followers.stable(sharers).min(self.visible.of(here))
    }

    /// The origin timestamps up to which tokens may omit writes, as far as this node knows.
    pub(crate) fn omitted(&self) -> OriginTimestamps {
        let mut omitted = self.persisted.visible.clone();
        omitted.join(&self.stable);
        omitted
    }

    /// Whether a replica that may serve has everything that an empty token omits.
    pub(crate) fn has_omitted(
        &self,
        here: NodeId,
        range: RangeId,
        applied: CommitTimestamp,
    ) -> bool {
        let report = self.persisted.logs.get(&range).copied().unwrap_or_default();
        applied >= report
            && self
                .visible
                .unreadable(here, Some(range), &self.omitted(), &self.watermarks)
                .is_none()
    }
}
