use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::{HORIZON, HybridClock, MAX_CLOCK_OFFSET_DEFAULT, ManualClock, PhysicalClock};

const START_MS: u64 = 100_000_000;
const EPSILON_MS: u64 = MAX_CLOCK_OFFSET_DEFAULT.as_millis() as u64;

fn at(ms: u64) -> Timestamp {
    Timestamp::from_ms(ms)
}

fn jumps(periods: &[(u64, u64)]) -> Jumps {
    let mut jumps = Jumps::default();
    periods.iter().for_each(|(from, to)| jumps.note(at(*from), at(*to), Duration::ZERO));
    jumps
}

fn clock() -> (Arc<ManualClock>, HybridClock) {
    let host = Arc::new(ManualClock::new(at(START_MS).unix_ms() * 1000));
    let clock = HybridClock::start(host.clone(), Timestamp::ZERO, MAX_CLOCK_OFFSET_DEFAULT);
    clock.raise_bound(HORIZON);
    (host, clock)
}

fn step(host: &ManualClock, by_ms: i64) {
    host.set_wall_us(host.wall_us().saturating_add_signed(by_ms * 1000));
}

#[test]
fn only_the_jumps_since_its_renewal_prolong_a_lock() {
    let jumps = jumps(&[(10, 50), (60, 100)]);
    let left = |renewed, ttl, now| {
        jumps.time_left(at(renewed), at(renewed + ttl), at(now)).map(|left| left.as_millis())
    };
    assert_eq!([50, 55, 100].map(|now| left(5, 30, now)), [Some(25), Some(20), Some(15)]);
    assert_eq!(left(5, 30, 115), None);
    assert_eq!(left(0, 8, 50), None, "it ended before the jump");
    assert_eq!([129, 130].map(|now| left(100, 30, now)), [Some(1), None]);
}

#[test]
fn a_jump_counts_once_however_many_peers_report_it() {
    let mut own = jumps(&[(10, 50)]);
    for peer in [jumps(&[(11, 51)]), jumps(&[(10, 50), (70, 9_000)])] {
        own.learn(&peer, at(80));
    }
    assert_eq!(own, jumps(&[(10, 51)]), "and a note from the future is ignored");
}

#[test]
fn old_notes_are_combined_and_not_forgotten() {
    let periods: Vec<_> = (0..3 * NOTES_MAX as u64).map(|n| (10 * n, 10 * n + 3)).collect();
    let jumps = jumps(&periods);
    assert_eq!(jumps.skipped.len(), NOTES_MAX);
    for (passed, (from, _)) in periods.iter().enumerate() {
        assert!(jumps.skipped_ms(at(*from), HORIZON) >= 3 * (periods.len() - passed) as u64);
    }
    assert_eq!(Jumps::decode(&jumps.encode()), Some(jumps));
}

#[test]
fn the_encoding_is_stable() {
    let bytes = [0, 0, 0, 0, 0, 0x40, 0, 0, 0, 0, 0, 0, 0x01, 0, 0, 0];
    assert_eq!(jumps(&[(1, 4)]).encode(), bytes);
    assert_eq!(Jumps::decode(&bytes[..8]), None);
    assert_eq!(Jumps::decode(&[bytes, bytes].concat()), None);
}

#[test]
fn a_wall_clock_that_wavers_or_jumps_unconfirmed_leaves_no_note() {
    let (host, clock) = clock();
    for by_ms in [200, -200, 3_600_000, -3_600_000].repeat(20) {
        step(&host, by_ms);
        clock.merge(clock.now().unwrap().plus_ms(100)).unwrap();
        host.advance(Duration::from_secs(1));
        clock.now().unwrap();
    }
    assert!(clock.jumps().is_empty());
}

#[test]
fn a_node_notes_only_the_part_of_a_jump_that_the_majority_has_not_reached() {
    let (host, clock) = clock();
    step(&host, 40_000);
    clock.catch_up(at(START_MS + 30_000).unix_ms() * 1000);
    clock.follow_wall();
    assert_eq!(clock.now(), Ok(at(START_MS + 40_000)));
    assert_eq!(clock.jumps(), jumps(&[(START_MS + 30_000, START_MS + 40_000)]));
}

#[test]
fn a_starting_node_trusts_its_anchor_and_a_majority() {
    let anchor = Anchor { physical_us: 500, uptime: Uptime { boot: 7, us: 20 } };
    assert_eq!(anchor.physical_us_at(Uptime { boot: 7, us: 25 }), Some(505));
    assert_eq!(anchor.physical_us_at(Uptime { boot: 8, us: 25 }), None);
    assert_eq!(time_without_jump(Some(505), &[900], 3), Some(505));
    assert_eq!(time_without_jump(Some(505), &[900, 901], 3), Some(900));
    assert_eq!(time_without_jump(None, &[900, 505], 5), Some(505));
    assert_eq!(time_without_jump(None, &[], 3), None);
}

#[derive(Clone, Debug)]
enum Event {
    Pass { ms: u64 },
    Step { ms: i64, is_confirmed: bool },
    Merge { ahead_ms: u64 },
    Renew,
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        4 => (0u64..3_000).prop_map(|ms| Event::Pass { ms }),
        6 => (-100i64..250).prop_map(|ms| Event::Step { ms, is_confirmed: false }),
        2 => (-60_000i64..60_000, any::<bool>())
            .prop_map(|(ms, is_confirmed)| Event::Step { ms, is_confirmed }),
        1 => (0..EPSILON_MS).prop_map(|ahead_ms| Event::Merge { ahead_ms }),
        1 => (0u64..60_000).prop_map(|ahead_ms| Event::Merge { ahead_ms }),
        1 => Just(Event::Renew),
    ]
}

proptest! {
    #[test]
    fn a_lock_holds_for_its_ttl_less_the_margin_in_real_time(
        ttl_ms in 3_000u64..30_000,
        events in prop::collection::vec(event(), 1..200),
    ) {
        let (host, clock) = clock();
        let (mut renewed, mut real_ms) = (clock.now().unwrap(), 0);
        for event in events {
            match event {
                Event::Pass { ms } => {
                    host.advance(Duration::from_millis(ms));
                    real_ms += ms;
                }
                Event::Step { ms, is_confirmed } => {
                    step(&host, ms);
                    if is_confirmed {
                        clock.follow_wall();
                    }
                }
                Event::Merge { ahead_ms } => {
                    let physical = Timestamp::from_unix_ms(clock.physical_us() / 1000);
                    clock.merge(physical.plus_ms(ahead_ms)).unwrap();
                }
                Event::Renew => (renewed, real_ms) = (clock.now().unwrap(), 0),
            }
            let now = clock.now().unwrap();
            let left = clock.jumps().time_left(renewed, renewed.plus_ms(ttl_ms), now);
            let left_ms = left.unwrap_or_default().as_millis() as u64;
            prop_assert!(real_ms + left_ms + 2 * EPSILON_MS >= ttl_ms, "{left_ms} ms left after {real_ms}");
        }
    }
}
