//! Sweeps at any moment change nothing that a client can see (pitfalls 2, 16, B4, B7, B14).
//!
//! ```text
//!   clients ─▶ three nodes: local writes, retries at other nodes, log writes and retries of those
//!                 │ streams at their own pace, late folds, origins admitted late, sealed, and admitted again
//!                 ├─▶ one log with sweeps ─────▶ replicas that forget ──┐
//!                 └─▶ the same log without ────▶ replicas that do not ──┴─▶ every read, reply and decision the same
//! ```
//!
//! The test also runs with wrong horizons, to show that the property detects errors.

#[allow(dead_code, reason = "each test binary uses its part of it")]
mod world;

use latitude_range::ValueType;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

use world::{Rule, Step, World};

/// Histories of the main property.
const HISTORIES: u32 = 1_500;
/// The number of histories that each wrong horizon is tried on.
const HISTORIES_PER_WRONG_RULE: u32 = 600;

/// Whether origins are sealed, and admitted again.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Seals {
    No,
    Yes,
}

/// A random step.
fn step(seals: Seals) -> BoxedStrategy<Step> {
    let without = prop_oneof![
        8 => local(0..25),
        4 => retry(),
        5 => (0u8..3, 0u8..3, 0u8..6).prop_map(|(from, to, streams)| Step::Sync { from, to, streams }),
        3 => (0u8..3, 0u8..3).prop_map(|(at, behind)| Step::Apply { at, behind }),
        6 => (0u8..3, 0u8..3, any::<u8>())
            .prop_map(|(leader, origin, share)| Step::Fold { leader, origin, share }),
        2 => (0u8..3, 0u8..4).prop_map(|(leader, origins)| Step::FoldAll { leader, origins }),
        4 => log(0),
        2 => (0u8..3, any::<u8>()).prop_map(|(leader, which)| Step::RetryLog { leader, which }),
        1 => admit(),
        3 => settle(0..11),
        5 => (0u8..3, 0u8..4, 0u8..9, any::<bool>())
            .prop_map(|(leader, keys, work, stable)| Step::Sweep { leader, keys, work, stable }),
    ];
    match seals {
        Seals::No => without.boxed(),
        Seals::Yes => prop_oneof![47 => without, 1 => admit(), 2 => seal(0..3)].boxed(),
    }
}

/// `age`: the age of the operation when it first arrives; with the largest ages it is about to expire.
fn local(age: std::ops::Range<u8>) -> impl Strategy<Value = Step> {
    (0u8..3, any::<u8>(), 0u8..4, age).prop_map(|(at, choice, name, age)| Step::Local {
        at,
        choice,
        name,
        age,
    })
}

fn retry() -> impl Strategy<Value = Step> {
    (any::<u8>(), 0u8..3).prop_map(|(which, at)| Step::Retry { which, at })
}

/// `least` is the lowest value of `choice`. The upper half of the choices removes more often than it writes.
fn log(least: u8) -> impl Strategy<Value = Step> {
    (0u8..3, 0u8..32, least..8, 0u8..4, 0u8..6).prop_map(|(leader, eights, choice, name, seen)| {
        Step::Log { leader, choice: eights * 8 + choice, name, seen }
    })
}

fn admit() -> impl Strategy<Value = Step> {
    (0u8..3).prop_map(|origin| Step::Admit { origin })
}

fn seal(so_far: std::ops::Range<u8>) -> impl Strategy<Value = Step> {
    (0u8..3, 0u8..3, so_far).prop_map(|(leader, origin, so_far)| Step::Seal {
        leader,
        origin,
        so_far,
    })
}

fn settle(minutes: std::ops::Range<u8>) -> impl Strategy<Value = Step> {
    (minutes, 0u8..3, 0u8..6).prop_map(|(minutes, leader, without)| Step::Settle {
        minutes,
        leader,
        without,
    })
}

/// A few related steps, each after some time.
fn scenario(seals: Seals) -> BoxedStrategy<Vec<(u8, Step)>> {
    let moment = || 0u8..30;
    let without = prop_oneof![
        6 => prop::collection::vec((0u8..60, step(seals)), 1..8),
        // An operation that is about to expire is folded and swept, and arrives again.
        1 => ((moment(), local(15..25)), (moment(), settle(0..1)), (moment(), retry()))
            .prop_map(|(first, swept, again)| vec![first, swept, again]),
        // Deleted keys are swept early or late; then an older write arrives.
        1 => (
            (moment(), log(4)), (moment(), settle(8..11)), (moment(), local(15..25)), (moment(), settle(0..2))
        ).prop_map(|(gone, swept, late, folded)| vec![gone, swept, late, folded]),
        1 => (
            (moment(), local(0..25)), (moment(), log(4)), (moment(), settle(8..12)), (moment(), settle(0..2))
        ).prop_map(|(late, gone, swept, folded)| vec![late, gone, swept, folded]),
        // A node accepts local writes for the first time.
        1 => ((moment(), log(4)), (moment(), settle(0..2)), (moment(), admit()), (moment(), local(5..25)))
            .prop_map(|(gone, swept, admitted, late)| vec![gone, swept, admitted, late]),
    ];
    if seals == Seals::No {
        return without.boxed();
    }
    // A node is sealed and admitted again. Rows that were kept because of it are dropped in between.
    let leave = (
        (moment(), local(0..25)),
        (moment(), seal(2..3)),
        (moment(), settle(8..12)),
        (moment(), admit()),
        (moment(), retry()),
        (moment(), settle(0..2)),
    )
        .prop_map(|(accepted, sealed, swept, again, late, folded)| {
            vec![accepted, sealed, swept, again, late, folded]
        });
    prop_oneof![10 => without, 1 => leave].boxed()
}

fn steps(seals: Seals) -> impl Strategy<Value = (u8, Vec<(u8, Step)>)> {
    (0u8..8, prop::collection::vec(scenario(seals), 1..12).prop_map(|scenarios| scenarios.concat()))
}

fn types() -> impl Strategy<Value = ValueType> {
    prop::sample::select(ValueType::ALL.to_vec())
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: HISTORIES, failure_persistence: None, ..ProptestConfig::default()
    })]

    #[test]
    fn sweeps_at_any_moment_change_no_read_no_reply_and_no_decision(
        value_type in types(), (admitted, steps) in steps(Seals::Yes)
    ) {
        World::run(Rule::Right, value_type, admitted, &steps).map_err(TestCaseError::fail)?;
    }
}

/// The number of histories of one type that fail under a wrong rule, up to `enough`. The histories are the same in
/// every run.
fn wrong(rule: Rule, value_type: ValueType, enough: usize) -> usize {
    let mut runner = TestRunner::deterministic();
    // The bounds below were found without seals.
    let strategy = steps(Seals::No);
    let run = |_| {
        let (admitted, steps) =
            strategy.new_tree(&mut runner).expect("no step is rejected").current();
        World::run(rule, value_type, admitted, &steps).is_err()
    };
    (0..HISTORIES_PER_WRONG_RULE).map(run).filter(|wrong| *wrong).take(enough).count()
}

/// Each wrong horizon must fail at least this many of 600 histories, which is half of the number when this
/// was written: the histories are always the same, but change with their generator.
#[test]
fn the_model_detects_wrong_horizons() {
    let cases = [
        (Rule::MinuteEarly, ValueType::Counter, 6),
        (Rule::MinuteEarly, ValueType::Register, 1),
        (Rule::MinuteEarly, ValueType::Set, 5),
        (Rule::WithoutIdle, ValueType::Counter, 1),
        (Rule::WithoutIdle, ValueType::Register, 1),
        (Rule::WithoutIdle, ValueType::Set, 4),
        (Rule::WithoutLastStamp, ValueType::Register, 2),
        (Rule::WithoutGcMetadata, ValueType::Register, 190),
        (Rule::WithoutGcMetadata, ValueType::Set, 228),
    ];
    for (rule, value_type, at_least) in cases {
        let found = wrong(rule, value_type, at_least);
        assert!(found >= at_least, "{rule:?} on {value_type}: {found}, expected {at_least}");
    }
}
