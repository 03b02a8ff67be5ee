//! The simulation cannot interrupt a task between two checks, so these tests do.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::iter::once;

use latitude_types::Generation;

use super::*;

const fn replica(node: u32) -> ReplicaId {
    ReplicaId { node: NodeId(node), generation: Generation(1) }
}

const LEADER: LeaderToken = LeaderToken { term: 4, replica: replica(1) };
const END: LogEnd = LogEnd { leader: LEADER, index: 9 };
/// The clock of a node before and after it receives the closed timestamp.
const EARLY: Timestamp = Timestamp(10);
const CLOSED: Timestamp = Timestamp(20);

/// The steps of one write at the leader, and the arrival of a message with the clock [`CLOSED`].
#[derive(Clone, Copy, PartialEq, Debug)]
enum Event {
    Stamp,
    Apply,
    Merge,
}

/// A replica and the clock of its node.
struct Node {
    replica: ReplicaId,
    vote: LeaderToken,
    leads: bool,
    voters: Vec<BTreeSet<ReplicaId>>,
    clock: Cell<Timestamp>,
    end: Cell<LogEnd>,
    stamp: Cell<Option<Timestamp>>,
    reads: Cell<usize>,
    /// Each event follows this number of reads.
    events: RefCell<Vec<(usize, Event)>>,
}

impl Node {
    /// An idle member of a range whose voters are the nodes from 1 to `voters`.
    fn new(node: u32, voters: u32) -> Self {
        Self {
            replica: replica(node),
            vote: LEADER,
            leads: replica(node) == LEADER.replica,
            voters: vec![(1..=voters).map(replica).collect()],
            clock: Cell::new(CLOSED),
            end: Cell::new(END),
            stamp: Cell::new(None),
            reads: Cell::new(0),
            events: RefCell::default(),
        }
    }

    /// Runs the events that precede the next read.
    fn advance(&self) {
        let reads = self.reads.replace(self.reads.get() + 1);
        for (_, event) in self.events.borrow_mut().extract_if(.., |(after, _)| *after <= reads) {
            match event {
                Event::Stamp => self.stamp.set(Some(self.clock.get().next())),
                Event::Apply => self.end.set(LogEnd { index: END.index + 1, ..END }),
                Event::Merge => self.clock.set(CLOSED),
            }
        }
    }

    fn read_clock(&self) -> Timestamp {
        self.advance();
        self.clock.get()
    }

    fn idle(&self) -> Option<(Timestamp, Idle)> {
        let (time, mut idle) = survey(|| self.read_clock(), &[self]);
        Some((time, idle.pop()??))
    }

    fn agrees(&self) -> bool {
        answer(|| self.read_clock(), CLOSED, once((Some(self), END))) == [true]
    }

    fn tally(&self) -> Tally {
        Tally::new(&self.idle().unwrap().1)
    }

    /// Whether its write follows `end`, and is not above `time`.
    fn violates(&self, time: Timestamp, end: LogEnd) -> bool {
        while !self.events.borrow().is_empty() {
            self.advance();
        }
        end == END && self.stamp.get() <= Some(time)
    }
}

impl Witness for &Node {
    fn replica(&self) -> ReplicaId {
        self.replica
    }

    fn is_proposer_idle(&self) -> bool {
        self.advance();
        self.stamp.get().is_none() || self.end.get() != END
    }

    fn applied_end(&self) -> Option<LogEnd> {
        self.advance();
        Some(self.end.get())
    }

    fn has_vote_of(&self, leader: LeaderToken) -> bool {
        self.vote == leader
    }

    fn leads_as(&self, leader: LeaderToken) -> bool {
        self.leads && self.vote == leader
    }

    fn configuration(&self) -> Arc<Configuration> {
        let mut configuration = Configuration::default();
        configuration.voters.clone_from(&self.voters);
        Arc::new(configuration)
    }
}

/// Leaders with every order of the three events, and of the three reads of the rule.
fn racing_leaders() -> impl Iterator<Item = Node> {
    use Event::{Apply, Merge, Stamp};
    let orders = [[Stamp, Apply, Merge], [Stamp, Merge, Apply], [Merge, Stamp, Apply]];
    let places = (0..64_usize).map(|code| [code / 16, code / 4 % 4, code % 4]);
    places.filter(|places| places.is_sorted()).flat_map(move |places| {
        orders.map(|order| Node {
            clock: Cell::new(EARLY),
            events: RefCell::new(places.into_iter().zip(order).collect()),
            ..Node::new(1, 3)
        })
    })
}

#[test]
fn an_asking_leader_reads_its_clock_then_its_proposer_and_then_its_log() {
    let mut closed = 0;
    for leader in racing_leaders() {
        let events = leader.events.borrow().clone();
        let Some((time, idle)) = leader.idle() else { continue };
        assert!(!leader.violates(time, idle.end), "{events:?}");
        closed += usize::from(time == CLOSED);
    }
    assert!(closed > 0);
}

#[test]
fn an_answering_leader_reads_its_clock_then_its_proposer_and_then_its_log() {
    let mut agreed = 0;
    for leader in racing_leaders() {
        let events = leader.events.borrow().clone();
        if leader.agrees() {
            assert!(!leader.violates(CLOSED, END), "{events:?}");
            agreed += 1;
        }
    }
    assert!(agreed > 0);
}

#[test]
fn a_peer_agrees_only_with_the_same_end_of_the_log() {
    assert!(Node::new(2, 3).agrees());
    let next = LeaderToken { replica: replica(3), ..LEADER };
    for end in
        [LogEnd { index: 8, ..END }, LogEnd { index: 10, ..END }, LogEnd { leader: next, ..END }]
    {
        assert!(
            !Node { end: Cell::new(end), vote: end.leader, ..Node::new(2, 3) }.agrees(),
            "{end:?}"
        );
    }
    assert_eq!(answer(|| CLOSED, CLOSED, once((None::<&Node>, END))), [false]);
}

/// The candidate may have won before it got the timestamp. An outbidding voter stores such a vote too.
#[test]
fn a_voter_that_has_voted_again_neither_asks_nor_agrees() {
    let voter = Node { vote: LeaderToken { term: 5, replica: replica(3) }, ..Node::new(2, 3) };
    assert!(voter.idle().is_none() && !voter.agrees());
}

#[test]
fn a_restarted_leader_and_a_new_replica_on_its_node_neither_ask_nor_agree() {
    assert!(Node::new(1, 3).agrees());
    let restarted = Node { leads: false, ..Node::new(1, 3) };
    let replica = ReplicaId { generation: Generation(2), ..LEADER.replica };
    for node in [restarted, Node { replica, leads: false, ..Node::new(1, 3) }] {
        assert!(node.idle().is_none() && !node.agrees());
    }
}

#[test]
fn nothing_is_closed_while_the_voters_change_or_the_leader_leaves() {
    let (old, new) =
        (BTreeSet::from([1, 2, 3].map(replica)), BTreeSet::from([2, 3, 4].map(replica)));
    for voters in [vec![old, new.clone()], vec![new]] {
        let node = Node { voters, ..Node::new(2, 3) };
        assert!(node.idle().is_none() && !node.agrees());
    }
}

/// Whether the nodes close the timestamp of an asker.
fn closes(asker: Node, nodes: &[u32]) -> bool {
    let mut tally = asker.tally();
    let closings = nodes.iter().filter(|node| tally.count(NodeId(**node))).count();
    assert!(closings <= 1);
    tally.is_closed()
}

#[test]
fn only_a_quorum_of_voters_closes_a_timestamp() {
    assert!(closes(Node::new(1, 1), &[]));
    assert!(!closes(Node::new(1, 3), &[]) && closes(Node::new(1, 3), &[3, 2]));
    assert!(!closes(Node::new(2, 5), &[1, 1, 2, 6]) && closes(Node::new(2, 5), &[1, 5]));
    assert!(!closes(Node::new(1, 4), &[2]) && closes(Node::new(1, 4), &[2, 3]));

    // A learner counts neither as the asker nor as a peer, even on the node of a voter.
    let rebuilt = || Node {
        replica: ReplicaId { generation: Generation(2), ..replica(2) },
        ..Node::new(2, 3)
    };
    assert!(!closes(Node::new(4, 3), &[1]) && closes(Node::new(4, 3), &[1, 2]));
    assert!(!closes(rebuilt(), &[1, 2]) && closes(rebuilt(), &[1, 3]));
    assert!(!Node::new(4, 3).agrees() && !rebuilt().agrees());
}

#[test]
fn a_quorum_without_the_leader_closes_nothing() {
    assert!(!closes(Node::new(2, 3), &[3]) && closes(Node::new(2, 3), &[3, 1]));
    assert!(!closes(Node::new(2, 5), &[3, 4, 5]));
}

#[test]
fn the_leader_and_the_nearest_voters_are_asked_and_after_a_failure_all() {
    let peers = |asker: Node, unreachable: &[u32], asks_all| {
        let distance = |node: NodeId| {
            (!unreachable.contains(&node.0)).then(|| Duration::from_millis(10 - u64::from(node.0)))
        };
        let peers = asker.tally().peers_to_ask(distance, asks_all)?;
        Some(peers.iter().map(|node| node.0).collect::<Vec<_>>())
    };
    assert_eq!(peers(Node::new(1, 1), &[], false), Some(vec![]));
    assert_eq!(peers(Node::new(1, 3), &[], false), Some(vec![3]));
    assert_eq!(peers(Node::new(1, 3), &[], true), Some(vec![3, 2]));
    assert_eq!(peers(Node::new(2, 3), &[], false), Some(vec![1]));
    assert_eq!(peers(Node::new(6, 5), &[5], false), Some(vec![1, 4, 3]));
    assert_eq!(peers(Node::new(2, 3), &[1], true), None);
    assert_eq!(peers(Node::new(1, 5), &[2, 3, 4], true), None);
}
