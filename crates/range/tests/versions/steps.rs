//! Transactions on any keys. The keys `a` to `l` are in one range, and `m` to `z` in another.

mod early_finish;
mod history;
mod kept;
mod layout;
mod lives;
mod locks;
mod merges;
mod overflow;
mod spans;
mod store;
mod updates;
mod walks;

use latitude_range::{
    Abort, Content, Decision, Op, Operation, Outcome, Precondition, RECORD_BYTES_MAX, RECORDS_MAX,
    Refusal, Staged, ValueType, Vote, WriteResult, settle_outside_log,
};
use latitude_storage::Engine;

use self::store::{Store, Txn};
use super::{operation, put, time};

const PARTS: [&str; 2] = ["a", "z"];
const ID_LIFETIME_MS: u64 = 600_000;

fn add(amount: i64) -> Op {
    Op::Add { amount }
}

fn take(amount: i64) -> Op {
    Op::AddWithin { amount: -amount, least: Some(0), most: None }
}

fn no(abort: Abort) -> Result<Vote, Refusal> {
    Ok(Vote::Decided(Outcome::Aborted(abort)))
}

/// A store with 5 in the counter `a`, and a transfer of 3 from there to `z`.
fn bank() -> (Store, Txn) {
    let mut store = Store::new(ValueType::Counter);
    store.write("a", add(5), None).unwrap();
    (store, Txn::new(10).write("z", add(3)).write("a", take(3)))
}

fn sum(store: &Store, name: &str) -> i128 {
    match store.row(name).map(|row| row.content) {
        Some(Content::Counter(sum)) => sum,
        _ => 0,
    }
}

fn sums(store: &Store) -> [i128; 2] {
    PARTS.map(|name| sum(store, name))
}

#[test]
fn a_commit_in_one_range_checks_bounds_and_takes_effect_once_even_after_a_split() {
    let (mut store, _) = bank();
    let transfer = |birth, amount| Txn::new(birth).write("c", add(amount)).write("a", take(amount));
    assert_eq!(store.send(transfer(1, 6).commit()), no(Abort::Bound(1)));
    let vote = store.send(transfer(2, 5).commit()).unwrap();
    assert_eq!(vote, Vote::Decided(Outcome::Committed(store.row("a").unwrap().version)));
    assert_eq!(store.send(transfer(2, 5).commit()), Ok(vote));
    store.split("b");
    assert_eq!(store.send(transfer(2, 5).commit()), Err(Refusal::Moved));
    assert_eq!(Vote::Decided(store.prepare(&transfer(2, 5), ["a", "c"])), vote);
    assert_eq!([sum(&store, "a"), sum(&store, "c")], [0, 5]);
    assert!(!store.range("a").meta().has_had_locks());
}

#[test]
fn a_missing_vote_decides_nothing_and_any_node_reaches_the_same_outcome() {
    let (mut store, transfer) = bank();
    let first = store.send(transfer.prepare("a")).ok();
    assert_eq!(Outcome::decide([first, None]), None);
    let outcome = store.prepare(&transfer, PARTS);
    assert_eq!(sums(&store), [5, 0]);
    for name in PARTS {
        assert_eq!(
            Outcome::decide(PARTS.map(|name| store.send(transfer.ask(name)).ok())),
            Some(outcome)
        );
        store.finish(&transfer, name, outcome);
    }
    assert_eq!(sums(&store), [2, 3]);
}

#[test]
fn a_late_prepare_cannot_succeed_after_a_no() {
    let (mut store, transfer) = bank();
    store.send(transfer.prepare("a")).unwrap();
    assert_eq!(store.send(transfer.ask("z")), no(Abort::Asked));
    store.finish(&transfer, "a", Outcome::Aborted(Abort::Asked));
    for name in PARTS {
        assert_eq!(store.send(transfer.prepare(name)), no(Abort::Asked));
    }
    let overdraft = Txn::new(11).write("z", add(6)).write("a", take(6));
    for _ in 0..2 {
        assert_eq!(store.send(overdraft.prepare("a")), no(Abort::Bound(1)));
        store.write("a", add(10), None).unwrap();
    }
    assert_eq!(sums(&store), [25, 0]);
}

#[test]
fn a_late_prepare_does_not_apply_the_writes_twice() {
    let (mut store, transfer) = bank();
    for _ in 0..2 {
        let outcome = store.prepare(&transfer, PARTS);
        for name in ["a", "z", "z"] {
            store.finish(&transfer, name, outcome);
        }
        for name in PARTS {
            store.send(transfer.forget(name)).unwrap();
            assert_eq!(store.range(name).locks().records().len(), 0);
        }
        assert_eq!(sums(&store), [2, 3]);
        assert_eq!(store.send(transfer.prepare("z")), Ok(Vote::Decided(outcome)));
    }
}

#[test]
fn a_record_outlives_its_id_until_it_is_forgotten() {
    let (mut store, transfer) = bank();
    let outcome = store.prepare(&transfer, PARTS);
    store.finish(&transfer, "a", outcome);
    store.now += ID_LIFETIME_MS;
    assert!(matches!(store.send(transfer.forget("z")), Ok(Vote::Yes(_))));
    assert!(matches!(store.send(transfer.ask("z")), Ok(Vote::Yes(_))));
    assert_eq!(store.send(transfer.ask("a")), Ok(Vote::Decided(outcome)));
    store.finish(&transfer, "z", outcome);
    store.send(transfer.forget("a")).unwrap();
    assert_eq!(store.send(transfer.prepare("a")), no(Abort::IdExpired));
    assert_eq!(store.prepare(&transfer, PARTS), outcome, "a commit outranks that no");
    assert_eq!(sums(&store), [2, 3]);
}

#[test]
fn a_split_divides_a_record_by_key() {
    let (mut store, transfer) = bank();
    let transfer = transfer.write("c", add(1)).when("d", Precondition::Exists(false));
    assert_eq!(store.send(transfer.prepare("ac")), Err(Refusal::Moved), "a range votes once");
    let outcome = store.prepare(&transfer, ["acd", "z"]);
    for name in ["b", "e", "y"] {
        store.split(name);
    }
    assert_eq!(
        ["a", "c", "e", "m", "z"].map(|name| store.range(name).locks().records().len()),
        [1, 1, 0, 0, 1]
    );
    store.finish(&transfer, "a", outcome);
    assert_eq!(store.send(transfer.finish("acd", outcome)), Err(Refusal::Moved));
    for name in ["c", "d"] {
        assert!(matches!(store.write(name, add(1), None), Err(Refusal::Locked(_))));
    }
    store.finish(&transfer, "cd", outcome);
    assert_eq!([sum(&store, "a"), sum(&store, "c")], [2, 1]);
}

#[test]
fn a_slow_clock_cannot_finish_before_the_highest_vote() {
    let (mut store, transfer) = bank();
    store.send(transfer.prepare("a")).unwrap();
    store.now = 2499;
    let votes = [store.send(transfer.prepare("z")).ok(), {
        store.now = 2100;
        store.send(transfer.ask("a")).ok()
    }];
    let outcome = Outcome::decide(votes).unwrap();
    assert_eq!(store.send(transfer.finish("a", outcome)), Err(Refusal::StaleTimestamp));
    store.now = 2500;
    store.finish(&transfer, "a", outcome);
    assert_eq!(store.row("a").unwrap().version.time, time(2500).next());
}

#[test]
fn another_transaction_with_the_same_id_gets_a_no_and_changes_nothing() {
    let (mut store, transfer) = bank();
    let twin = Txn { fingerprint: 1, ..transfer.clone() };
    store.send(transfer.prepare("a")).unwrap();
    assert_eq!(store.send(twin.prepare("a")), no(Abort::IdReused));
    for name in PARTS {
        store.finish(&twin, name, Outcome::Aborted(Abort::IdReused));
    }
    let outcome = store.prepare(&transfer, PARTS);
    for name in PARTS {
        store.finish(&transfer, name, outcome);
        assert_eq!(store.send(twin.ask(name)), no(Abort::IdReused));
    }
    assert_eq!(sums(&store), [2, 3]);
}

#[test]
fn a_no_outlives_the_write_that_has_used_or_retired_its_id() {
    for (sequence, abort) in [(1000, Abort::IdReused), (1001, Abort::IdRetired)] {
        let (mut store, transfer) = bank();
        let transfer = Txn { birth: 1000, ..transfer };
        let mut older = Operation { answered_below: sequence, ..operation(1, "y", add(1), None) };
        older.id.sequence = sequence;
        store.operate(vec![older]);
        assert_eq!(store.send(transfer.ask("z")), no(abort));
        store.now = ID_LIFETIME_MS + 500;
        assert_eq!(store.send(transfer.prepare("z")), no(abort));
    }
}

#[test]
fn a_finish_from_before_a_dropped_keyspace_cannot_overtake_the_abort() {
    let (mut store, transfer) = bank();
    let outcome = store.prepare(&transfer, PARTS);
    let settler = Txn { dropped: 1, ..transfer.clone() };
    assert!(matches!(store.send(settler.ask("a")), Ok(Vote::Yes(_))));
    assert_eq!(store.send(transfer.finish("a", outcome)), Err(Refusal::StaleDirectory));
    store.finish(&settler, "a", Outcome::Aborted(Abort::KeyspaceDropped));
    assert_eq!(store.send(transfer.finish("a", outcome)), no(Abort::KeyspaceDropped));
    assert_eq!(sum(&store, "a"), 5);
}

#[test]
fn a_vote_that_a_recovery_has_lost_does_not_commit_later() {
    let (mut before, transfer) = bank();
    let outcome = before.prepare(&transfer, PARTS);
    let mut recovered = Store { now: 3000, ..bank().0 };
    recovered.send(transfer.prepare("a")).unwrap();
    for name in PARTS {
        assert_eq!(recovered.send(transfer.finish(name, outcome)), no(Abort::Lost));
    }
    assert_eq!(sums(&recovered), [5, 0]);
}

#[test]
fn a_wrong_type_or_a_full_key_gets_a_no() {
    let mut store = Store::new(ValueType::Map);
    let field =
        |name: &'static str, len| Op::MapPut { field: name.into(), value: vec![0; len].into() };
    store.write("a", field("long", latitude_crdt::CONTENT_LEN_MAX), None).unwrap();
    for (birth, op, abort) in [(1, add(1), Abort::InvalidOp), (2, field("f", 1), Abort::Full(1))] {
        let txn = Txn::new(birth).write("z", field("f", 1)).write("a", op);
        assert_eq!(store.send(txn.prepare("a")), no(abort));
    }
    assert!(store.range("a").locks().is_empty());
}

#[test]
fn a_range_at_a_limit_of_its_records_votes_no_until_one_ends() {
    let reader = |birth| Txn::new(birth).when("a", Precondition::Exists(false));
    let small = (1..=RECORDS_MAX as u64 + 2).map(reader).collect();
    let half = Op::Put { value: vec![0; RECORD_BYTES_MAX / 2].into() };
    let large = (1..)
        .zip(["a", "b", "c"])
        .map(|(birth, name)| Txn::new(birth).write(name, half.clone()))
        .collect();
    let cases: [Vec<Txn>; 2] = [small, large];
    for mut txns in cases {
        let (mut store, last) = (Store::new(ValueType::Register), txns.pop().unwrap());
        let mut replies = store.operate(txns.iter().map(|txn| txn.prepare("abc")).collect());
        assert_eq!(replies.pop().unwrap().result, no(Abort::TooManyRecords).map(WriteResult::Vote));
        assert_eq!(store.range("a").locks().records().len(), replies.len());
        store.finish(&txns[0], "a", Outcome::Aborted(Abort::Asked));
        assert!(matches!(store.send(last.prepare("abc")), Ok(Vote::Yes(_))));
    }
}

#[test]
fn salvage_applies_a_transaction_with_all_votes_or_a_commit_and_names_an_undecided_one() {
    let mut store = Store::new(ValueType::Register);
    let both = |birth, [left, right]: [&str; 2]| {
        Txn::new(birth).write(left, put("v")).write(right, put("v"))
    };
    store.prepare(&both(1, PARTS), PARTS);
    let [finished, aborted, open] = [both(2, ["b", "y"]), both(3, ["c", "x"]), both(4, ["d", "w"])];
    let outcome = store.prepare(&finished, ["b", "y"]);
    store.finish(&finished, "b", outcome);
    for step in [aborted.prepare("c"), aborted.ask("x"), open.prepare("d")] {
        store.send(step).unwrap();
    }
    let alone = settle_outside_log(&store.ranges[..1], &[], &mut Staged::new(&store.engine));
    assert_eq!(alone.unwrap().len(), 3, "the other range's votes are missing");
    let mut staged = Staged::new(&store.engine);
    let unknown = settle_outside_log(&store.ranges, &[], &mut staged).unwrap();
    store.engine.write(staged.into_batch()).unwrap();
    assert_eq!(unknown.iter().map(|record| record.id.sequence).collect::<Vec<_>>(), [4]);
    assert!(["a", "z", "b", "y"].iter().all(|name| store.row(name).is_some()));
    assert_eq!([store.row("c"), store.row("d")], [None, None]);
}

#[test]
fn salvage_applies_a_transaction_with_a_decision_and_without_the_other_vote() {
    let mut store = Store::new(ValueType::Register);
    let txn = Txn::new(1).write("a", put("v")).write("z", put("v"));
    let Outcome::Committed(version) = store.prepare(&txn, PARTS) else { panic!("both vote yes") };
    let record = store.range("a").locks().records().next().unwrap();
    let (id, fingerprint) = (record.id, record.fingerprint);
    let decision = Decision { version, last: version.time, fingerprint };
    let of_another = Decision { fingerprint: Some(7), ..decision };
    for (decision, is_applied) in [(of_another, false), (decision, true)] {
        let mut staged = Staged::new(&store.engine);
        let unknown =
            settle_outside_log(&store.ranges[..1], &[(id, decision)], &mut staged).unwrap();
        store.engine.write(staged.into_batch()).unwrap();
        assert_eq!((unknown.is_empty(), store.row("a").is_some()), (is_applied, is_applied));
    }
}
