//! Five nodes, and two or three ranges whose members change at random.

mod controller;
mod invariants;
mod streams;

use std::collections::{BTreeMap, BTreeSet};

use latitude_types::{CommitTimestamp, NodeId, RangeId, Timestamp};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use self::controller::Change;
use self::streams::Message;
use crate::members::log::{Entry, Log};
use crate::members::node::{Node, Replica};
use crate::members::rule::Rule;

const NODES: u32 = 5;
const STEPS: usize = 500;

type Action = fn(&mut World);

/// The actions of every run, and their frequencies.
const WORK: [(usize, Action); 8] = [
    (16, World::write),
    (16, World::pull_some),
    (8, World::report_some),
    (8, World::deliver),
    (8, World::compute_stable_some),
    (10, World::apply_some),
    (3, World::open_some),
    (8, World::control_all),
];

/// The action of the runs that follow newcomers.
const SESSIONS: (usize, Action) = (8, World::inherit);

/// Actions that each occur in half of the runs.
const FAULTS: [(usize, Action); 6] = [
    (2, World::lag),
    (1, World::cut),
    (1, World::restart),
    (2, World::advance_frontier),
    (2, World::fold_some),
    (4, World::clear),
];

/// The nodes, the ranges, and the messages in flight.
pub(crate) struct World {
    random: SmallRng,
    without: Option<Rule>,
    /// Such a run also has sessions and cancelled moves.
    follows_newcomers: bool,
    nodes: BTreeMap<NodeId, Node>,
    ranges: Vec<Range>,
    /// Messages in flight, each with its receiver and the sender's clock.
    messages: Vec<(NodeId, u64, Message)>,
    /// These two nodes cannot reach each other.
    cut: (NodeId, NodeId),
    /// The highest stable timestamp that each origin has announced.
    stable: BTreeMap<NodeId, Timestamp>,
    /// The version of each range's directory record that each node knows.
    directories: BTreeMap<(NodeId, RangeId), usize>,
    /// The number of times that a replica could have served a causal read.
    pub(crate) served: usize,
    /// A violation: a write that removed less than its session saw.
    incomplete_removal: Option<String>,
}

struct Range {
    id: RangeId,
    log_only: bool,
    log: Log,
    leader: NodeId,
    change: Option<Change>,
    /// The records of its replicas in the directory.
    records: Vec<BTreeSet<NodeId>>,
    /// Local writes by origin and origin timestamp, with the entry that admitted the origin.
    writes: BTreeMap<NodeId, BTreeMap<Timestamp, usize>>,
    admitted: BTreeMap<NodeId, usize>,
    /// The entry that last made each node a member, unless that was the first entry.
    joined: BTreeMap<NodeId, usize>,
    /// The largest commit timestamp that some node has reported as applied by every replica.
    by_all: CommitTimestamp,
}

impl World {
    pub(crate) fn new(seed: u64, without: Option<Rule>) -> Self {
        let follows_newcomers = without.map_or(seed % 2 == 1, Rule::is_for_availability);
        let mut world = Self {
            follows_newcomers,
            random: SmallRng::seed_from_u64(seed),
            without,
            nodes: (1..=NODES)
                .map(|node| (NodeId(node), Node::new(NodeId(node), follows_newcomers)))
                .collect(),
            ranges: Vec::new(),
            messages: Vec::new(),
            cut: (NodeId(1), NodeId(2)),
            stable: BTreeMap::new(),
            directories: BTreeMap::new(),
            served: 0,
            incomplete_removal: None,
        };
        world.create(RangeId(1), true);
        let with_streams = if world.chance(1, 2) { 1 } else { 2 };
        (0..with_streams).for_each(|i| world.create(RangeId(2 + i), false));
        world
    }

    fn create(&mut self, id: RangeId, log_only: bool) {
        let mut members = BTreeSet::new();
        while members.len() < 3 {
            members.insert(self.any_node());
        }
        let leader = *members.first().expect("there are three");
        let mut log = Log::default();
        log.append(Entry::Members(members.clone()), CommitTimestamp::ZERO);
        self.ranges.push(Range {
            id,
            log_only,
            log,
            leader,
            change: None,
            records: vec![members.clone()],
            writes: BTreeMap::new(),
            admitted: BTreeMap::new(),
            joined: BTreeMap::new(),
            by_all: CommitTimestamp::ZERO,
        });
        let at = self.ranges.len() - 1;
        for node in &members {
            self.place(at, *node, 0);
        }
        for node in members.iter().filter(|_| !log_only) {
            self.admit(at, *node);
        }
    }

    /// Runs random steps with a check after each. Then finishes all changes in progress, and none may be
    /// stuck.
    pub(crate) fn run(&mut self) -> Result<(), String> {
        let sessions = self.follows_newcomers.then_some(SESSIONS);
        let faults = FAULTS.into_iter().filter(|_| self.chance(1, 2));
        let often = |(weight, act)| vec![act; weight];
        let actions: Vec<_> = faults.chain(WORK).chain(sessions).flat_map(often).collect();
        for _ in 0..STEPS {
            actions[self.below(actions.len())](self);
            self.check()?;
        }
        self.settle()
    }

    fn any_node(&mut self) -> NodeId {
        NodeId(self.random.random_range(1..=NODES))
    }

    fn any_range(&mut self) -> usize {
        self.below(self.ranges.len())
    }

    fn below(&mut self, end: usize) -> usize {
        self.random.random_range(0..end)
    }

    fn chance(&mut self, of: u32, among: u32) -> bool {
        self.random.random_ratio(of, among)
    }

    fn node(&mut self, node: NodeId) -> &mut Node {
        self.nodes.get_mut(&node).expect("the node exists")
    }

    fn leaves_out(&self, rule: Rule) -> bool {
        self.without == Some(rule)
    }

    /// A node begins to lag behind the logs, or stops doing so.
    fn lag(&mut self) {
        let node = self.any_node();
        self.node(node).lags ^= true;
    }

    fn restart(&mut self) {
        let node = self.any_node();
        self.node(node).restart(node);
    }

    /// A node opens a replica that it has, and reads the directory.
    fn open_some(&mut self) {
        let (node, at) = (self.any_node(), self.any_range());
        self.open(at, node);
        self.learn_record(at, node);
    }

    fn open(&mut self, at: usize, node: NodeId) {
        let id = self.ranges[at].id;
        if let Some(replica) = self.node(node).replicas.get_mut(&id).filter(|it| !it.is_open) {
            replica.is_open = true;
            self.follow_log(at, node);
        }
    }

    /// A node reads the current record of a range from the directory.
    fn learn_record(&mut self, at: usize, node: NodeId) {
        let range = &self.ranges[at];
        self.directories.insert((node, range.id), range.records.len() - 1);
    }

    /// Gives a node a replica that has applied the log up to `applied`.
    fn place(&mut self, at: usize, node: NodeId, applied: usize) {
        let (id, log_only) = (self.ranges[at].id, self.ranges[at].log_only);
        self.node(node).replicas.insert(id, Replica::new(log_only, applied));
        self.follow_log(at, node);
    }

    fn apply_some(&mut self) {
        let node = self.any_node();
        if !self.node(node).lags {
            self.apply(node);
        }
    }

    /// A node applies some of its missing entries.
    fn apply(&mut self, node: NodeId) {
        for at in 0..self.ranges.len() {
            let (id, last) = (self.ranges[at].id, self.ranges[at].log.last());
            let some = self.below(5);
            if let Some(replica) = self.node(node).replicas.get_mut(&id).filter(|it| it.is_open) {
                replica.applied = (replica.applied + some).min(last);
                self.follow_log(at, node);
            }
        }
    }

    fn follow_log(&mut self, at: usize, node: NodeId) {
        let range = &self.ranges[at];
        let of_node = self.nodes.get_mut(&node).expect("the node exists");
        let Some(replica) = of_node.replicas.get(&range.id) else { return };
        let (state, leads) = (range.log.at(replica.applied), range.leader == node);
        of_node.follow_log(node, range.id, state, leads && !range.log_only, self.without);
    }
}
