//! Tests the total that several nodes allow when they share a limit over slow links.

use std::collections::VecDeque;
use std::time::Duration;

use latitude_ratelimit::{Escrow, Fetch, Grant, Step};
use latitude_types::Rate;
use proptest::prelude::*;

const NODES: usize = 3;

/// A home, and nodes that receive its replies after `delay` milliseconds.
struct Cluster {
    home: Escrow,
    nodes: Vec<Escrow>,
    delay: u64,
    ms: u64,
    answers: VecDeque<(u64, usize, Fetch, Grant)>,
    /// When each allowed request was made.
    allowed: Vec<u64>,
    /// How many requests waited for the home.
    waited: usize,
}

impl Cluster {
    fn new(rate: Rate, delay: u64) -> Self {
        let (home, nodes) = (Escrow::new(rate), vec![Escrow::new(rate); NODES]);
        Self { home, nodes, delay, ms: 0, answers: VecDeque::new(), allowed: Vec::new(), waited: 0 }
    }

    fn send(&mut self, node: usize, fetch: Fetch) -> Grant {
        let grant = self.home.grant(Duration::from_millis(self.ms), fetch);
        self.answers.push_back((self.ms + self.delay, node, fetch, grant));
        grant
    }

    /// After `pause` milliseconds a node takes one token, and `late` more if that is allowed.
    fn request(&mut self, pause: u64, node: usize, late: u64) {
        self.ms += pause;
        while let Some((at, node, fetch, grant)) = self.answers.pop_front_if(|due| due.0 <= self.ms)
        {
            let at = Duration::from_millis(at);
            if fetch.need == 0 {
                self.nodes[node].refilled(at, grant);
            } else {
                self.nodes[node].on_grant(at, fetch, grant);
            }
        }
        let now = Duration::from_millis(self.ms);
        let allowance = match self.nodes[node].take(now, 1) {
            Step::Done(allowance) => allowance,
            Step::Fetch(fetch) => {
                self.waited += 1;
                self.send(node, fetch).allowance
            }
        };
        if allowance.is_allowed() {
            self.allowed.push(self.ms);
            self.nodes[node].charge(now, late);
        }
        if let Some(fetch) = self.nodes[node].refill(now) {
            self.send(node, fetch);
        }
    }
}

proptest! {
    #[test]
    fn no_interval_has_more_than_the_rate_the_burst_and_the_shares(
        count in 1..200u32,
        burst in 1..40u32,
        delay in 0..300u64,
        requests in prop::collection::vec((prop_oneof![30 => 0..3u64, 1 => 0..2000u64], 0..NODES), 0..600),
    ) {
        let rate = Rate::per_second(count, burst);
        let mut cluster = Cluster::new(rate, delay);
        requests.into_iter().for_each(|(pause, node)| cluster.request(pause, node, 0));
        let shares = NODES as u64 * u64::from(burst.min(count) / 2);
        for (first, began) in cluster.allowed.iter().enumerate() {
            for (taken, ended) in (1..).zip(&cluster.allowed[first..]) {
                let exact = rate.burst() + rate.tokens_in(Duration::from_millis(ended - began));
                // Before the first request no node has a share.
                let excess = if first == 0 { 0 } else { shares };
                prop_assert!(taken <= exact + excess, "{taken} from {began} to {ended}");
            }
        }
    }
}

#[test]
fn a_client_below_its_rate_is_never_refused_and_soon_waits_for_no_other_continent() {
    let mut cluster = Cluster::new(Rate::per_second(1000, 1000), 220);
    (0..1000).for_each(|_| cluster.request(2, 0, 0));
    let at_first = cluster.waited;
    (0..5000).for_each(|_| cluster.request(2, 0, 0));
    assert_eq!((cluster.allowed.len(), cluster.waited), (6000, at_first));
}

#[test]
fn a_flood_gets_the_whole_rate_and_is_refused_without_messages() {
    let mut cluster = Cluster::new(Rate::per_second(10, 20), 1);
    (0..60_000).for_each(|n| cluster.request(1, n % NODES, 0));
    assert!((615..=620).contains(&cluster.allowed.len()), "{}", cluster.allowed.len());
    assert!(cluster.waited < 4000, "{}", cluster.waited);
}

#[test]
fn tokens_that_are_charged_late_count() {
    let mut cluster = Cluster::new(Rate::per_second(1000, 1000), 20);
    (0..60_000).for_each(|n| cluster.request(1, n % NODES, 499));
    assert!((118..=126).contains(&cluster.allowed.len()), "{}", cluster.allowed.len());
}

#[test]
fn a_node_without_a_home_allows_its_part_and_remembers_that() {
    let mut node = Escrow::new(Rate::per_second(100, 20));
    let one = Fetch { need: 1, ..Fetch::default() };
    let times = (0..=10_000).map(Duration::from_millis);
    let allowed = times.filter(|now| node.grant_alone(*now, one, 5).allowance.is_allowed());
    assert_eq!(allowed.count(), 204);
    assert!(!node.is_idle(Duration::from_secs(10)) && node.is_idle(Duration::from_secs(11)));
}
