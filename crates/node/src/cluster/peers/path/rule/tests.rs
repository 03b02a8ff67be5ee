use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::LaneFault::*;
use super::*;

const TICK: Duration = Duration::from_millis(250);
const RELAY: NodeId = NodeId(3);

/// A rule with its inputs.
struct Link {
    rule: Rule,
    now: Instant,
    evidence: Evidence,
    relays: Result<Vec<NodeId>, NoDetour>,
}

impl Link {
    fn new() -> Self {
        let now = Instant::now();
        let evidence = Evidence {
            last_reply: None,
            is_disconnected: false,
            awake_since: now,
            silence_limit: 4 * TICK,
            is_relay_excluded: false,
            is_relay_cut_off: false,
        };
        Self { rule: Rule::new(now), now, evidence, relays: Ok(vec![RELAY]) }
    }

    fn detoured() -> Self {
        let mut link = Self::new();
        link.detour();
        link
    }

    fn tick(&mut self) -> Option<Return> {
        self.now += TICK;
        self.rule.tick(self.now, &self.evidence, || self.relays.clone())
    }

    fn reply(&mut self) {
        self.evidence.last_reply = Some(self.now + TICK);
        assert_eq!(self.tick(), None);
    }

    fn ticks_until_search(&mut self) -> u32 {
        (1..100).find(|_| self.tick().is_none() && self.rule.search().is_some()).unwrap()
    }

    fn detour(&mut self) {
        self.ticks_until_search();
        self.rule.on_tunnel_found(self.now, RELAY);
        self.reply();
    }

    /// Lets a second pass in which the current path works.
    fn probe(&mut self, has_passed: bool) -> Option<Return> {
        (0..4).for_each(|_| self.reply());
        self.rule.on_probe(self.now, has_passed)
    }

    fn seconds_until_return(&mut self) -> u32 {
        (0..1_000).find(|_| self.probe(true) == Some(Return::Healed)).unwrap()
    }
}

#[test]
fn silence_or_a_failed_attempt_starts_a_search_and_any_reply_cancels_it() {
    let mut link = Link::new();
    for (is_disconnected, ticks) in [(false, 5), (false, 5), (true, 1)] {
        link.evidence.is_disconnected = is_disconnected;
        assert_eq!(link.ticks_until_search(), ticks);
        assert_eq!(link.rule.search().unwrap().is_urgent, !is_disconnected);
        link.reply();
        assert_eq!((link.rule.search(), link.rule.no_detour()), (None, None));
        assert!(!link.rule.wants_probes());
    }
}

#[test]
fn failed_searches_slow_down_until_a_new_relay_appears() {
    let mut link = Link::new();
    for ticks in [5, 4, 8, 16, 32, 32] {
        assert_eq!(link.ticks_until_search(), ticks);
        link.rule.on_search_failed(link.now, Some(NoDetour::Full));
    }
    link.relays = Err(NoDetour::NoRelay);
    link.tick();
    assert_eq!(link.rule.no_detour(), Some(NoDetour::NoRelay));
    link.relays = Ok(vec![RELAY]);
    assert_eq!(link.ticks_until_search(), 1);
}

#[test]
fn each_relapse_doubles_the_time_before_the_return() {
    let mut link = Link::new();
    for (healthy, wait) in
        [(0, 10), (590, 20), (0, 40), (0, 80), (0, 160), (0, 300), (0, 300), (600, 10)]
    {
        (0..4 * healthy).for_each(|_| link.reply());
        link.detour();
        for second in 0..=wait {
            assert_eq!(link.probe(second < wait), None);
        }
        assert_eq!(link.seconds_until_return(), wait);
    }
}

#[test]
fn a_tunnel_whose_lanes_keep_failing_is_replaced_at_once_and_that_is_no_relapse() {
    let mut link = Link::detoured();
    for fault in [Stalled, NotConnected] {
        for seconds in [0, 2, 29, 3] {
            (0..4 * seconds).for_each(|_| link.reply());
            assert_eq!(link.rule.on_lane_failed(link.now, fault).is_some(), seconds == 3);
        }
        assert_eq!(link.ticks_until_search(), 1);
        assert_eq!(link.rule.search().unwrap().is_padded, fault == Stalled);
        link.detour();
    }
    assert_eq!(link.seconds_until_return(), 10);
}

#[test]
fn a_tunnel_that_never_delivers_a_reply_counts_as_a_failed_search() {
    let mut link = Link::new();
    for ticks in [5, 4, 8] {
        assert_eq!(link.ticks_until_search(), ticks);
        link.rule.on_tunnel_found(link.now, RELAY);
        link.rule.on_lane_failed(link.now, PingsLost);
    }
}

#[test]
fn a_silent_tunnel_ends_sooner_with_further_evidence_and_later_after_a_pause() {
    let ticks_after = |change: fn(&mut Link)| {
        let mut link = Link::detoured();
        change(&mut link);
        (1..100).find(|_| link.tick().is_some()).unwrap()
    };
    assert_eq!(ticks_after(|_| {}), 5);
    assert_eq!(ticks_after(|link| assert_eq!(link.probe(true), None)), 3);
    assert_eq!(ticks_after(|link| link.evidence.is_relay_cut_off = true), 3);
    assert_eq!(ticks_after(|link| link.evidence.is_relay_excluded = true), 1);
    assert_eq!(ticks_after(|link| link.evidence.awake_since = link.now + TICK), 6);
}

#[test]
fn only_a_padded_reply_clears_a_path_on_which_a_lane_has_stalled() {
    let mut link = Link::new();
    link.rule.on_lane_failed(link.now, Stalled);
    link.tick();
    assert!(!link.rule.wants_probes(), "the peer may be dead");
    for has_passed in [false, false, true] {
        link.probe(has_passed);
        link.reply();
        assert_eq!(link.rule.search().is_some_and(|search| search.is_padded), !has_passed);
        assert_eq!(link.rule.wants_probes(), !has_passed);
    }
}

#[test]
fn only_a_short_silence_of_a_running_peer_starts_a_trial() {
    for (silent, is_disconnected, trial) in
        [(3, false, 0), (4, false, 24), (23, false, 24), (24, false, 0), (5, true, 0)]
    {
        let mut link = Link::new();
        link.reply();
        link.evidence.is_disconnected = is_disconnected;
        (0..silent).for_each(|_| _ = link.tick());
        link.evidence.is_disconnected = false;
        for tick in 0..30 {
            link.reply();
            assert_eq!(link.rule.wants_trial(), tick < trial, "{silent}, {tick}");
        }
    }
}

#[test]
fn a_search_that_ends_with_a_direct_answer_starts_a_trial_while_the_lanes_are_silent() {
    for (why, wants_trial) in [(None, true), (Some(NoDetour::NoRelay), false)] {
        let mut link = Link::new();
        link.reply();
        link.ticks_until_search();
        link.rule.on_search_failed(link.now, why);
        assert_eq!(link.rule.wants_trial(), wants_trial);
    }
}

#[test]
fn fresh_connections_stand_by_while_the_probes_pass() {
    let mut link = Link::detoured();
    link.seconds_until_return();
    assert_eq!(link.rule.standby(), None);
    link.detour();
    link.probe(true);
    let first = link.rule.standby().unwrap();
    for second in 1..18 {
        link.probe(true);
        assert_eq!(link.rule.standby(), Some(first + second / 15 * STANDBY_AGE));
    }
    link.probe(false);
    assert_eq!(link.rule.standby(), None);
    assert!(2 * STANDBY_AGE <= latitude_rpc::net::SILENCE_TIMEOUT);
}

#[test]
fn a_link_counts_as_broken_until_several_probes_have_passed() {
    let mut link = Link::detoured();
    for is_broken in [true, true, true, false] {
        link.probe(true);
        assert_eq!(link.rule.have_probes_just_failed(), is_broken);
    }
}

#[test]
fn a_peer_that_loses_large_packets_starts_searches_only_at_intervals() {
    let mut link = Link::new();
    for round in 0..9 {
        link.rule.on_peer_loses_packets(link.now);
        link.reply();
        assert_eq!(link.rule.search().is_some(), round == 0 || round == 7);
        link.probe(true);
    }
}

#[test]
fn after_any_history_a_cut_gets_a_detour_and_a_healthy_link_comes_to_rest() {
    for seed in 0..200 {
        let (mut link, mut random) = (Link::new(), SmallRng::seed_from_u64(seed));
        for _ in 0..300 {
            let (coin, is_searching) = (random.next_u32() & 1 == 0, link.rule.search().is_some());
            match random.next_u32() % 12 {
                0 => link.reply(),
                1 => _ = link.rule.on_probe(link.now, coin),
                2 => _ = link.rule.on_lane_failed(link.now, if coin { Stalled } else { PingsLost }),
                3 if is_searching => link.rule.on_tunnel_found(link.now, RELAY),
                4 if is_searching => link.rule.on_search_failed(link.now, None),
                _ => _ = link.tick(),
            }
        }
        if seed & 1 == 0 && link.rule.relay().is_none() {
            link.detour();
        }
        (0..=RETURN_AFTER.1.as_secs() + 1).for_each(|_| _ = link.probe(true));
        let rule = &link.rule;
        assert_eq!((rule.relay(), rule.search(), rule.no_detour()), (None, None, None));
        assert!(!rule.wants_probes(), "{rule:?}");
    }
}
