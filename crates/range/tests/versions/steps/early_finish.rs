//! The rules of the early Finish, and a model in which its messages race with all others.

use latitude_range::{Abort, Operation, Outcome, Precondition, Refusal, ValueType, Vote};
use latitude_types::{CommitTimestamp, RangeId};
use proptest::prelude::*;

use super::store::{Store, Txn};
use super::{add, bank, no, sum, sums, take};
use crate::versions::{KEYSPACE, ORIGIN, time};

/// Prepares `z`, and returns the early Finish for the keys of the other range.
fn after_vote_of_z(store: &mut Store, txn: &Txn, names: &str) -> Operation {
    let Ok(Vote::Yes(voted)) = store.send(txn.prepare("z")) else { panic!("z has voted no") };
    txn.early_finish(names, voted)
}

#[test]
fn it_has_the_outcome_of_a_settling_node_and_the_dependencies_of_all_votes() {
    for own_vote_ms in [2100, 2900] {
        let (mut store, transfer) = bank();
        store.now = 2500;
        let mut early = after_vote_of_z(&mut store, &transfer, "a");
        let other_entry = CommitTimestamp { time: time(4), node: ORIGIN };
        early.deps.add_log(RangeId(99), store.range("z").meta().epoch, other_entry);
        let mut prepare = transfer.prepare("a");
        prepare.deps.seen.advance(ORIGIN, time(3));
        store.now = own_vote_ms;
        let mut deps = store.operate(vec![prepare]).remove(0).deps;
        deps.name_keyspaces(|_| Some(KEYSPACE));
        deps.join(&early.deps);

        store.now = 3000;
        let settled = Outcome::decide(["a", "z"].map(|name| store.send(transfer.ask(name)).ok()));
        for _ in 0..2 {
            assert_eq!(store.send(early.clone()).ok(), settled.map(Vote::Decided));
        }
        assert_eq!((sums(&store), store.row("a").unwrap().deps), ([2, 0], deps));
    }
}

#[test]
fn it_stores_nothing_before_its_prepare_or_after_a_no() {
    let (mut store, transfer) = bank();
    let early = after_vote_of_z(&mut store, &transfer, "a");
    assert_eq!(store.send(early.clone()), Err(Refusal::NotPrepared));
    assert!(matches!(store.send(transfer.prepare("a")), Ok(Vote::Yes(_))));

    // The next Prepare shares the entry, and its bound counts the first transfer.
    let next = Txn { birth: 11, ..transfer };
    store.operate(vec![early, next.prepare("a")]);
    assert_eq!(
        store.send(next.early_finish("a", CommitTimestamp::ZERO)),
        Err(Refusal::NotPrepared)
    );
    assert_eq!((store.send(next.ask("a")), sum(&store, "a")), (no(Abort::Bound(1)), 2));
}

#[test]
fn it_is_refused_in_the_entry_of_its_prepare() {
    let (mut store, transfer) = bank();
    let early = after_vote_of_z(&mut store, &transfer, "a");
    let replies = store.operate(vec![transfer.prepare("a"), early]);
    assert_eq!((&replies[1].result, sum(&store, "a")), (&Err(Refusal::StaleTimestamp), 5));
}

#[test]
fn it_is_refused_once_a_split_has_taken_a_key_or_a_span() {
    let transfer = bank().1;
    for transfer in [transfer.clone().write("c", take(1)), transfer.scanned("cd", 1)] {
        let mut store = bank().0;
        let early = after_vote_of_z(&mut store, &transfer, "ac");
        store.split("b");
        assert!(matches!(store.send(transfer.prepare("a")), Ok(Vote::Yes(_))));
        assert_eq!((store.send(early), sum(&store, "a")), (Err(Refusal::Moved), 5));
    }
}

#[test]
fn it_does_not_commit_a_transaction_without_writes() {
    let mut store = Store::new(ValueType::Counter);
    let absent = || Precondition::Exists(false);
    let reader = Txn { is_read_only: true, ..Txn::new(10) }.when("a", absent()).when("z", absent());
    let early = after_vote_of_z(&mut store, &reader, "a");
    store.send(reader.prepare("a")).unwrap();
    assert_eq!(store.send(early), Err(Refusal::NotPrepared));
}

#[test]
fn it_cannot_overtake_the_abort_for_a_dropped_keyspace() {
    let (mut store, transfer) = bank();
    let early = after_vote_of_z(&mut store, &transfer, "a");
    store.send(transfer.prepare("a")).unwrap();
    store.send(Txn { dropped: 1, ..transfer }.ask("a")).unwrap();
    assert_eq!((store.send(early), sum(&store, "a")), (Err(Refusal::StaleDirectory), 5));
}

/// The row of each order. All orders also take one from `a`, which has 5, and one from `c`, which has 2.
const ROWS: [&str; 3] = ["x", "y", "z"];

/// Coordinators and settling nodes. The network may deliver each of their messages at any later time, and repeatedly.
struct Model {
    store: Store,
    /// The parts with the two counters.
    stock: Vec<&'static str>,
    sent: Vec<Operation>,
}

fn order(index: usize) -> Txn {
    Txn::new(10 + index as u64).write(ROWS[index], add(1)).write("a", take(1)).write("c", take(1))
}

impl Model {
    fn new() -> Self {
        let mut store = bank().0;
        store.write("c", add(2), None).unwrap();
        Self { store, stock: vec!["ac"], sent: Vec::new() }
    }

    fn parts(&self, index: usize) -> Vec<&'static str> {
        self.stock.iter().copied().chain([ROWS[index]]).collect()
    }

    fn votes(&self, index: usize) -> Vec<Option<Vote>> {
        let id = order(index).commit().id;
        let vote = |names: &str| self.store.range(&names[..1]).vote(&id, Some(0));
        self.parts(index).into_iter().map(vote).collect()
    }

    /// Sends each Finish, early or not, that some subset of the current votes allows.
    fn send_finishes(&mut self, index: usize) {
        let (txn, votes) = (order(index), self.votes(index));
        for (last, names) in self.parts(index).into_iter().enumerate() {
            let others = votes.iter().enumerate().filter(|(part, _)| *part != last);
            let yes_votes = others.map(|(_, vote)| match vote {
                Some(Vote::Yes(voted)) => Some(*voted),
                _ => None,
            });
            let highest = yes_votes.collect::<Option<Vec<_>>>().into_iter().flatten().max();
            let early = highest.map(|highest| txn.early_finish(names, highest));
            let ordinary = Outcome::decide(votes.clone()).map(|outcome| txn.finish(names, outcome));
            self.sent.extend(early.into_iter().chain(ordinary));
        }
    }

    fn act(&mut self, action: u8, index: usize, choice: usize) {
        let parts = self.parts(index);
        let names = parts[choice % parts.len()];
        match action {
            0 if self.stock.len() == 1 => {
                self.store.split("b");
                self.stock = vec!["a", "c"];
            }
            1 => _ = self.store.send(order(index).ask(names)),
            8.. if !self.sent.is_empty() => {
                _ = self.store.send(self.sent[choice % self.sent.len()].clone());
            }
            _ => {
                _ = self.store.send(order(index).prepare(names));
                self.send_finishes(index);
            }
        }
    }

    /// Returns whether the order has committed. Panics unless all its ranges have the same outcome.
    fn settle(&mut self, index: usize) -> bool {
        let (txn, parts) = (order(index), self.parts(index));
        let votes = parts.iter().map(|names| self.store.send(txn.ask(names)).ok());
        let outcome = Outcome::decide(votes).unwrap();
        for names in parts {
            match (self.store.send(txn.finish(names, outcome)).unwrap(), outcome) {
                (Vote::Decided(Outcome::Aborted(_)), Outcome::Aborted(_)) => {}
                (vote, _) => assert_eq!(vote, Vote::Decided(outcome), "in the range of {names}"),
            }
        }
        matches!(outcome, Outcome::Committed(_))
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn orders_are_atomic_and_have_one_version_in_any_order_of_messages(
        actions in prop::collection::vec((0..16u8, 0..ROWS.len(), 0..600usize), 10..50),
    ) {
        let mut model = Model::new();
        for (action, index, choice) in actions {
            model.act(action, index, choice);
        }
        let rows = [0, 1, 2].map(|index| i128::from(model.settle(index)));
        let sold: i128 = rows.iter().sum();
        prop_assert!(sold <= 2);
        prop_assert_eq!(ROWS.map(|name| sum(&model.store, name)), rows);
        prop_assert_eq!(["a", "c"].map(|name| sum(&model.store, name)), [5 - sold, 2 - sold]);
    }
}
