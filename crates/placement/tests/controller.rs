//! Tests that a range converges to its record, although its leader crashes between any two steps and its
//! nodes die and return.

use latitude_placement::{Replicas, Step};
use latitude_types::{NodeId, ReplicaId};
use proptest::prelude::*;

use crate::model::Range;

const NODES: u32 = 6;

#[derive(Clone, Debug)]
enum Event {
    /// The leader executes one of its possible steps.
    Step(usize),
    Crash {
        keeps_pending: bool,
    },
    Elect(usize),
    Down(u32),
    Up(u32),
    /// The node leaves permanently.
    Forget(u32),
    CatchUp(u32),
    /// The leader reads the current record.
    Read,
    /// Starts a change to replicas on these nodes, of which this many are learners.
    Begin(Vec<u32>, usize, Option<u32>),
    Cancel,
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let nodes: Vec<u32> = (1..=NODES).collect();
    let node = || 1..=NODES;
    let nodes = prop::sample::subsequence(nodes, 1..=5).prop_shuffle();
    let event = prop_oneof![
        24 => any::<usize>().prop_map(Event::Step),
        2 => any::<bool>().prop_map(|keeps_pending| Event::Crash { keeps_pending }),
        2 => any::<usize>().prop_map(Event::Elect),
        2 => node().prop_map(Event::Down),
        4 => node().prop_map(Event::Up),
        1 => node().prop_map(Event::Forget),
        8 => node().prop_map(Event::CatchUp),
        4 => Just(Event::Read),
        4 => (nodes, 0usize..3, prop::option::weighted(0.2, node()))
            .prop_map(|(nodes, learners, renewed)| Event::Begin(nodes, learners, renewed)),
        2 => Just(Event::Cancel),
    ];
    prop::collection::vec(event, 0..120)
}

fn apply_event(range: &mut Range, event: Event) {
    match event {
        Event::Step(pick) => {
            if range.has_leader() {
                let steps = range.steps();
                if !steps.is_empty() {
                    range.take(&steps[pick % steps.len()]);
                }
            }
        }
        Event::Crash { keeps_pending } => range.depose(keeps_pending),
        Event::Elect(pick) => {
            let voters: Vec<_> = range.voters.iter().flatten().copied().collect();
            range.elect(voters[pick % voters.len()]);
        }
        Event::Down(node) => drop(range.down.insert(NodeId(node))),
        Event::Up(node) => drop(range.down.remove(&NodeId(node))),
        Event::Forget(node) if range.gone.is_empty() => range.forget(NodeId(node)),
        Event::Forget(_) => {}
        Event::CatchUp(node) => range.catch_up(NodeId(node)),
        Event::Read => range.read_record(),
        Event::Begin(nodes, learners, renewed) => begin(range, &nodes, learners, renewed),
        Event::Cancel => range.cancel(),
    }
    range.retry();
}

/// Starts a change to these nodes. It adds at most one replica, and none on a node whose old replica is still
/// leaving.
fn begin(range: &mut Range, nodes: &[u32], learners: usize, renewed: Option<u32>) {
    let is_current = |node: &u32| range.record.current.iter().any(|old| old.node.0 == *node);
    let leaves = |node: &u32| range.record.leaving.iter().any(|old| old.node.0 == *node);
    let renewed = renewed.filter(|node| is_current(node) && !leaves(node));
    let is_fit = |node: &&u32| !leaves(node) && !range.gone.contains(&NodeId(**node));
    let new = nodes.iter().filter(is_fit).find(|node| !is_current(node) && renewed.is_none());
    let nodes = nodes.iter().filter(|node| is_current(node) || Some(*node) == new);
    let nodes: Vec<_> = nodes.copied().collect();
    if range.record.next.is_none() && !nodes.is_empty() {
        let voters = nodes.len() - learners.min(nodes.len() - 1);
        range.begin(&nodes[..voters], &nodes[voters..], renewed);
    }
}

/// Starts a change that replaces the replicas of departed nodes. Cancels a change that cannot finish without
/// them.
fn replace_gone(range: &mut Range) {
    let gone = range.gone.clone();
    let is_gone = |replica: &ReplicaId| gone.contains(&replica.node);
    let is_stuck = |next: &Replicas| {
        let old = &range.record.current.voters;
        let left = old.iter().filter(|old| !is_gone(old));
        let staying = left.clone().filter(|old| next.voters.contains(old)).count();
        let is_short = old.iter().any(is_gone) && staying * 2 <= next.voters.len();
        is_short && left.count() * 2 > old.len() || next.iter().any(|next| is_gone(&next))
    };
    if range.record.next.as_ref().is_some_and(is_stuck) {
        range.cancel();
    }
    if range.record.next.is_none() && range.record.current.iter().any(|old| is_gone(&old)) {
        let nodes = |replicas: &[ReplicaId]| -> Vec<u32> {
            let left = replicas.iter().filter(|replica| !is_gone(replica));
            left.map(|replica| replica.node.0).collect()
        };
        let at_rest = &range.record.current;
        let (mut voters, learners) = (nodes(&at_rest.voters), nodes(&at_rest.learners));
        if voters.is_empty() {
            let held = |node: &u32| {
                let held = at_rest.iter().chain(range.record.leaving.iter().copied());
                held.map(|replica| replica.node.0).any(|other| other == *node)
            };
            voters.extend((1..=NODES).find(|node| !held(node)));
        }
        begin(range, &[voters, learners.clone()].concat(), learners.len(), None);
    }
}

/// Pitfall M8: a leader proposes to admit n4 and is deposed. The next leader has that entry, and must remove
/// n4.
fn remove_while_an_admission_is_pending(ignores_pending: bool) {
    let admit = Step::Admit(NodeId(4));
    let advance = |range: &mut Range| {
        for _ in 0..100 {
            (1..=4).for_each(|node| range.catch_up(NodeId(node)));
            if let Some(step) = range.steps().iter().find(|step| **step != admit) {
                range.take(step);
            }
        }
    };
    let mut range = Range::new(3, false);
    range.ignores_pending = ignores_pending;
    range.begin(&[1, 2, 3], &[4], None);
    assert!(range.has_leader());
    advance(&mut range);
    assert!(range.steps().contains(&admit));
    range.down.extend([NodeId(2), NodeId(3)]);
    range.take(&admit);
    range.depose(true);
    range.down.clear();

    range.begin(&[1, 2, 3], &[], None);
    assert!(range.elect(range.record.current.voters[1]));
    range.take(&Step::Finish);
    // The steps that the new leader chooses now come after the admission in the log.
    let decided = range.steps();
    range.retry();
    assert!(range.origins.contains_key(&NodeId(4)));
    decided.iter().for_each(|step| range.take(step));
    advance(&mut range);
    assert!(range.record.leaving.is_empty() && !range.origins.contains_key(&NodeId(4)));
}

#[test]
fn a_new_leader_applies_a_pending_admission_before_it_removes_the_node() {
    remove_while_an_admission_is_pending(false);
}

#[test]
#[should_panic(expected = "has local writes")]
fn a_leader_that_ignores_a_pending_admission_removes_an_active_origin() {
    remove_while_an_admission_is_pending(true);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4000))]

    #[test]
    fn every_change_completes_despite_faults(
        voters in 1u32..=5, log_only in any::<bool>(), events in events()
    ) {
        let mut range = Range::new(voters, log_only);
        for event in events {
            apply_event(&mut range, event);
        }
        range.down.clear();
        for _ in 0..100 {
            range.retry();
            replace_gone(&mut range);
            range.read_record();
            (1..=NODES).for_each(|node| range.catch_up(NodeId(node)));
            prop_assert!(range.has_leader());
            match range.steps().first() {
                Some(step) => range.take(step),
                None => break,
            }
        }
        range.read_record();
        prop_assert_eq!(range.steps(), []);
        let at_rest = &range.record.current;
        prop_assert!(range.record.next.is_none() && range.record.leaving.is_empty());
        prop_assert_eq!(&range.voters, &[at_rest.voters.iter().copied().collect()]);
        prop_assert_eq!(&range.learners, &at_rest.learners.iter().copied().collect());
        prop_assert!(range.leader.is_some_and(|leader| at_rest.voters.contains(&leader)));
        let served: Vec<_> = range.origins.keys().copied().collect();
        let mut nodes: Vec<_> = at_rest.iter().map(|replica| replica.node).collect();
        nodes.sort_unstable();
        prop_assert_eq!(served, if log_only { Vec::new() } else { nodes });
    }
}
