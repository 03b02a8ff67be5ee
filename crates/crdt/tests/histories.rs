//! A random model of the merge rules (pitfalls 2, 5, 16, B3, B4, B7, B8, B20, B21): whole histories of one key.
//!
//! ```text
//!   three nodes, each an origin with an overlay and a base that may lag
//!     local writes ─▶ streams (per origin in order, to each node at its own pace)
//!     retries of them, at other nodes
//!     one log: folds of any length from any origin, log writes in between
//!     ids and tombstones are dropped at the horizon as time passes
//! ```
//!
//! The model checks each node at random steps, and all nodes at the end. A reader's view (base and deltas)
//! must equal the base after these deltas are folded, in two random orders. It must also equal the result of
//! a direct statement of the rules (`oracle.rs`). No element may be live if the node knows a write that
//! removed it. Each list of a local write is checked when its origin accepts it (`origin.rs`).
//!
//! To show that the model finds errors, it also runs with rules that are known to be wrong.

mod oracle;
mod origin;
mod rules;
mod world;

use latitude_crdt::ValueType;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

use rules::Rules;
use world::{Step, Violation, World};

/// The number of histories for the main property.
const HISTORIES: u32 = 20_000;
/// The number of histories for each wrong rule.
const HISTORIES_PER_WRONG_RULE: u32 = 2_000;

fn steps() -> impl Strategy<Value = Vec<(u8, Step)>> {
    let step = prop_oneof![
        8 => (0u8..3, any::<u8>(), 0u8..3, 0u8..40)
            .prop_map(|(at, choice, name, age)| Step::Local { at, choice, name, age }),
        4 => (any::<u8>(), 0u8..3).prop_map(|(which, at)| Step::Retry { which, at }),
        5 => (0u8..3, 0u8..3, 0u8..6).prop_map(|(from, to, streams)| Step::Sync { from, to, streams }),
        3 => (0u8..3, 0u8..3).prop_map(|(at, behind)| Step::Apply { at, behind }),
        6 => (0u8..3, 0u8..3, any::<u8>())
            .prop_map(|(leader, origin, share)| Step::Fold { leader, origin, share }),
        1 => (0u8..3).prop_map(|leader| Step::FoldAll { leader }),
        2 => (0u8..3, any::<u8>(), 0u8..3, 0u8..6)
            .prop_map(|(leader, choice, name, seen)| Step::Log { leader, choice, name, seen }),
        1 => (0u8..3, any::<u64>()).prop_map(|(at, order)| Step::Check { at, order }),
    ];
    prop::collection::vec((0u8..60, step), 4..40)
}

fn histories() -> impl Strategy<Value = (ValueType, Vec<(u8, Step)>)> {
    let value_type = prop_oneof![
        1 => Just(ValueType::Register),
        2 => Just(ValueType::Counter),
        2 => Just(ValueType::Siblings),
        3 => Just(ValueType::Set),
        2 => Just(ValueType::Map),
        2 => Just(ValueType::Flag),
    ];
    (value_type, steps())
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: HISTORIES, failure_persistence: None, ..ProptestConfig::default()
    })]

    #[test]
    fn every_fold_order_equals_the_overlays_view_and_no_removed_id_comes_back(
        (value_type, steps) in histories()
    ) {
        match World::run(Rules::Right, value_type, &steps) {
            Err(Violation::Rules(wrong)) => return Err(TestCaseError::fail(wrong)),
            // The contract allows this loss. A test below makes it frequent.
            Err(Violation::LostAdd) | Ok(()) => {}
        }
    }
}

/// The number of histories of one type that fail under the given rules. The histories are the same in every run.
fn wrong(rules: Rules, value_type: ValueType, histories: u32) -> u32 {
    let mut runner = TestRunner::deterministic();
    let strategy = steps();
    let run = |_| {
        let steps = strategy.new_tree(&mut runner).expect("no step is rejected").current();
        matches!(World::run(rules, value_type, &steps), Err(Violation::Rules(_)))
    };
    (0..histories).map(run).filter(|wrong| *wrong).count() as u32
}

/// Ordinary histories stay below the limit on live ids.
#[test]
fn an_add_that_no_remover_knew_is_not_lost() {
    for value_type in [ValueType::Set, ValueType::Map, ValueType::Flag] {
        let (mut runner, strategy) = (TestRunner::deterministic(), steps());
        for _ in 0..HISTORIES / 4 {
            let steps = strategy.new_tree(&mut runner).expect("no step is rejected").current();
            assert!(
                World::run(Rules::Right, value_type, &steps).is_ok(),
                "{value_type}: {steps:?}"
            );
        }
    }
}

/// Histories of one element with many adds. Node 2 removes it in the end, and may lack the stream of node 0.
fn crowded_steps() -> impl Strategy<Value = Vec<(u8, Step)>> {
    let (add, remove) = (0, 4);
    let step = prop_oneof![
        12 => (1u8..3, 0u8..3).prop_map(move |(at, age)| Step::Local { at, choice: add, name: 0, age }),
        1 => (0u8..3, any::<u8>()).prop_map(|(at, choice)| Step::Local { at, choice, name: 0, age: 0 }),
        4 => (any::<u8>(), 0u8..3).prop_map(|(which, at)| Step::Retry { which, at }),
        6 => (0u8..3, 0u8..3, 1u8..3).prop_map(|(from, to, streams)| Step::Sync { from, to, streams }),
        1 => Just(Step::Sync { from: 0, to: 1, streams: 0 }),
        2 => (0u8..3, 1u8..3, any::<u8>())
            .prop_map(|(leader, origin, share)| Step::Fold { leader, origin, share }),
        1 => (0u8..3, any::<u8>(), 0u8..6)
            .prop_map(|(leader, choice, seen)| Step::Log { leader, choice, name: 0, seen }),
    ];
    prop::collection::vec((0u8..4, step), 4..30).prop_map(move |mut steps| {
        steps.insert(0, (0, Step::Local { at: 0, choice: add, name: 0, age: 1 }));
        steps.push((0, Step::Sync { from: 1, to: 2, streams: 1 }));
        steps.push((0, Step::Local { at: 2, choice: remove, name: 0, age: 0 }));
        steps
    })
}

/// An add removes the older ids of its element, but not all of them; see `LIVE_IDS_KEPT` for the reason.
#[test]
fn an_add_is_lost_only_as_the_contract_states() {
    for value_type in [ValueType::Set, ValueType::Map, ValueType::Flag] {
        let (mut runner, strategy) = (TestRunner::deterministic(), crowded_steps());
        let mut lost = 0;
        for _ in 0..HISTORIES / 4 {
            let steps = strategy.new_tree(&mut runner).expect("no step is rejected").current();
            match World::run(Rules::Right, value_type, &steps) {
                Err(Violation::Rules(wrong)) => panic!("{value_type}: {wrong}, after {steps:?}"),
                Err(Violation::LostAdd) => lost += 1,
                Ok(()) => {}
            }
        }
        println!("{value_type}: {lost} histories lose an add");
        assert!(lost >= 20, "{value_type}: only {lost} histories reach the limit");
    }
}

/// Each wrong rule must fail in at least this many of 2,000 histories: half of the count when the test was
/// written. The histories are the same in every run, but change with their generator.
#[test]
fn the_model_detects_wrong_rules() {
    let cases = [
        (Rules::ForgetSpent, ValueType::Set, 300),
        (Rules::ForgetSpent, ValueType::Siblings, 500),
        (Rules::ForgetApplied, ValueType::Counter, 400),
        (Rules::ForgetApplied, ValueType::Set, 70),
        (Rules::SkipCopies, ValueType::Set, 70),
        (Rules::SkipCopies, ValueType::Flag, 90),
        (Rules::DropDots, ValueType::Set, 600),
        (Rules::DropDots, ValueType::Flag, 500),
        (Rules::DropIdsEarly, ValueType::Counter, 30),
        (Rules::DropIdsEarly, ValueType::Set, 5),
        (Rules::WithoutIdle, ValueType::Counter, 56),
        (Rules::WithoutIdle, ValueType::Set, 12),
        (Rules::DropDeletedEarly, ValueType::Register, 50),
        (Rules::RemoveAllSeen, ValueType::Set, 4),
        (Rules::RemoveAllSeen, ValueType::Map, 4),
        (Rules::RemoveAllSeen, ValueType::Flag, 5),
        (Rules::ListAllSeen, ValueType::Set, 31),
        (Rules::ListAllSeen, ValueType::Map, 31),
        (Rules::ListAllSeen, ValueType::Flag, 59),
        (Rules::ListAllSeen, ValueType::Siblings, 31),
        (Rules::TrustKnownCopy, ValueType::Flag, 1),
        (Rules::RepeatNothing, ValueType::Set, 16),
        (Rules::RepeatNothing, ValueType::Siblings, 61),
    ];
    let mut missed = Vec::new();
    for (rules, value_type, at_least) in cases {
        let found = wrong(rules, value_type, HISTORIES_PER_WRONG_RULE);
        println!("{rules:?} on {value_type}: {found} of {HISTORIES_PER_WRONG_RULE}");
        if found < at_least {
            missed.push(format!("{rules:?} on {value_type}: {found}, expected {at_least}"));
        }
    }
    assert!(missed.is_empty(), "{missed:#?}");
}
