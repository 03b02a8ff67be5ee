//! The task that judges each peer. Other tasks subscribe to its verdicts, instead of polling.
//!
//! ```text
//!   messages ─▶ suspected peers ─▶ reachable peers ─┬─▶ requests that wait for a peer
//!                     │                             └─▶ outages ─▶ a peer that keeps failing gets no leaders
//!                     └─▶ failover
//! ```
//!
//! An *outage* is a crash, a pause or a cut link: each interrupts the ranges that the peer leads. Its peers count them,
//! because a node forgets its crashes, and does not know that a cut is its own. For the same reason, an absence counts
//! only if most nodes have suspected the peer. Otherwise the fault may lie with this node, or with a single link.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use latitude_placement::slowness::probation_after_relapse;
use latitude_types::NodeId;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use super::Cluster;

/// A shorter suspicion is no outage, unless the peer has restarted.
const OUTAGE_MIN: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(super) struct Verdicts {
    /// Changes after each pass.
    passes: watch::Sender<()>,
    reachable: watch::Sender<BTreeSet<NodeId>>,
    outages: Mutex<BTreeMap<NodeId, Outages>>,
}

/// The outages of one peer since this node has first reached it.
#[derive(Default)]
struct Outages {
    /// The number of starts of its store when it was last reachable.
    starts: u32,
    current: Option<Absence>,
    /// The end of the last outage, and the time after it in which the peer gets no leaders.
    last: Option<(Instant, Duration)>,
}

#[derive(Clone, Copy)]
struct Absence {
    since: Instant,
    /// Whether most nodes have suspected the peer at some time in it.
    is_confirmed: bool,
    /// Whether the peer has announced its stop.
    is_announced: bool,
}

impl Outages {
    fn on_unreachable(&mut self, seen: Absence) {
        let absence = self.current.get_or_insert(seen);
        absence.is_confirmed |= seen.is_confirmed;
        absence.is_announced |= seen.is_announced;
    }

    fn on_reachable(&mut self, starts: u32, now: Instant) {
        self.last = self.last_after_return(starts, now);
        (self.current, self.starts) = (None, starts);
    }

    /// The value of `last` if the peer is back now. A caller may learn that before the next pass.
    fn last_after_return(&self, starts: u32, now: Instant) -> Option<(Instant, Duration)> {
        let is_outage = |absence: &&Absence| {
            let has_interrupted = starts != self.starts || now - absence.since >= OUTAGE_MIN;
            absence.is_confirmed && !absence.is_announced && has_interrupted
        };
        let Some(Absence { since, .. }) = self.current.as_ref().filter(is_outage) else {
            return self.last;
        };
        let doubled =
            self.last.and_then(|(ended, wait)| probation_after_relapse(wait, *since - ended));
        Some((now, doubled.unwrap_or_default()))
    }

    fn is_on_probation(&self, starts: u32, now: Instant) -> bool {
        self.last_after_return(starts, now).is_some_and(|(ended, wait)| now < ended + wait)
    }
}

impl Cluster {
    /// Changes whenever the peers were judged: after new evidence, and at least once in a ping interval.
    pub(crate) fn verdicts(&self) -> watch::Receiver<()> {
        self.verdicts.passes.subscribe()
    }

    /// Resolves when a condition on the peers holds. It is checked at once, and after each pass.
    pub(crate) async fn until(&self, holds: impl Fn() -> bool) {
        _ = self.verdicts().wait_for(|()| holds()).await;
    }

    /// Resolves when a node is no longer [reachable](Self::is_reachable).
    pub(crate) async fn until_unreachable(&self, node: NodeId) {
        let mut verdict = self.verdicts.reachable.subscribe();
        while self.is_reachable(node) {
            let is_known = verdict.borrow_and_update().contains(&node);
            match is_known {
                true => drop(verdict.changed().await),
                // It has returned since the last pass, so its next loss may change no verdict.
                false => sleep(self.ping_interval()).await,
            }
        }
    }

    /// Whether a peer has had several outages recently, so that leaders should stay elsewhere.
    pub(crate) fn keeps_failing(&self, node: NodeId) -> bool {
        let starts = self.peers.state(node).starts;
        let outages = self.verdicts.outages.lock();
        outages.get(&node).is_some_and(|it| it.is_on_probation(starts, Instant::now()))
    }

    /// Updates the set of suspected peers, discards the suspicions that those peers have reported, and sends a changed
    /// set to the others. Returns the next time at which silence alone would add a suspect.
    fn update_suspects(&self) -> Option<Instant> {
        let (own, now) = (self.node().ok()?, Instant::now());
        // Read after `now`, so that it covers every pause before that time.
        let awake_since = self.peers.pauses().awake_since();
        let suspected_from = |node: NodeId| {
            let state = self.peers.state(node);
            match state.last_seen() {
                Some(seen) => seen.max(awake_since) + state.suspicion_limit(),
                // Its process has ended.
                None if state.last_reply.is_some() => now,
                // It has sent nothing since this node's start.
                None => awake_since + state.suspicion_limit(),
            }
        };
        let peers = self.other_nodes().into_iter().map(|node| (node, suspected_from(node)));
        let (suspects, trusted): (Vec<_>, Vec<_>) = peers.partition(|(_, from)| *from <= now);
        let suspects: BTreeSet<_> = suspects.into_iter().map(|(node, _)| node).collect();

        let mut silences = self.peers.silences();
        let has_changed = silences.reported_by(own) != suspects;
        suspects.iter().for_each(|node| silences.forget(*node));
        silences.report(own, suspects.clone());
        drop(silences);
        if has_changed {
            trusted.iter().for_each(|(node, _)| self.peers.push_suspects(*node, &suspects));
        }
        trusted.into_iter().map(|(_, from)| from).min()
    }

    /// Publishes the reachable nodes, and counts the outages of the others.
    fn judge(&self, now: Instant) {
        let others = self.other_nodes();
        let all: BTreeSet<_> = others.iter().copied().chain(self.node()).collect();
        let reachable: BTreeSet<_> =
            all.iter().copied().filter(|node| self.is_reachable(*node)).collect();

        let mut outages = self.verdicts.outages.lock();
        outages.retain(|node, _| others.contains(node));
        for node in others {
            let state = self.peers.state(node);
            if reachable.contains(&node) {
                outages.entry(node).or_default().on_reachable(state.starts, now);
            } else if let Some(outages) = outages.get_mut(&node) {
                let is_confirmed = self.peers.silences().is_suspected_by_most(node, &all);
                outages.on_unreachable(Absence {
                    since: now,
                    is_confirmed,
                    is_announced: state.is_stopping,
                });
            }
        }
        drop(outages);
        self.verdicts.reachable.send_if_modified(|known| {
            let has_changed = *known != reachable;
            *known = reachable;
            has_changed
        });
    }
}

/// Judges the peers until the node stops.
pub(super) async fn run(cluster: Arc<Cluster>) {
    let mut due = Instant::now() + cluster.ping_interval();
    loop {
        cluster.peers.pauses().tick(due, cluster.long_pause());
        _ = timeout_at(due, cluster.peers.new_evidence()).await;
        let now = Instant::now();
        let tick = now + cluster.ping_interval();
        due = cluster.update_suspects().map_or(tick, |limit| limit.min(tick));
        cluster.judge(now);
        cluster.verdicts.passes.send_replace(());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Plays one absence, and then lets the peer run. Returns the seconds in which it gets no leaders.
    fn wait_after(
        outages: &mut Outages,
        now: &mut Instant,
        absence: Duration,
        running: u32,
    ) -> u32 {
        outages.on_unreachable(Absence { since: *now, is_confirmed: true, is_announced: false });
        *now += absence;
        let mut waited = 0;
        for _ in 0..running {
            waited += u32::from(outages.is_on_probation(outages.starts, *now));
            outages.on_reachable(outages.starts, *now);
            *now += SECOND;
        }
        waited
    }

    #[test]
    fn each_further_outage_doubles_the_wait_until_the_series_ends() {
        let (mut outages, mut now) = (Outages::default(), Instant::now());
        for (running, expected) in
            [(590, 0), (20, 15), (40, 30), (70, 60), (5, 5), (5, 5), (500, 480), (600, 480), (5, 0)]
        {
            assert_eq!(wait_after(&mut outages, &mut now, 2 * SECOND, running), expected);
        }
    }

    #[test]
    fn a_brief_suspicion_counts_only_with_a_restart_and_an_unconfirmed_or_announced_one_never() {
        for (absence, is_confirmed, is_announced, starts, expected) in [
            (OUTAGE_MIN / 2, true, false, 0, false),
            (OUTAGE_MIN / 2, true, false, 1, true),
            (OUTAGE_MIN, true, false, 0, true),
            (60 * SECOND, true, true, 1, false),
            (60 * SECOND, false, false, 1, false),
        ] {
            let (mut outages, mut now) = (Outages::default(), Instant::now());
            wait_after(&mut outages, &mut now, SECOND, 1);
            // The reports of the other nodes arrive after the first pass, and end before the last.
            let unconfirmed = Absence { since: now, is_confirmed: false, is_announced: false };
            outages.on_unreachable(unconfirmed);
            outages.on_unreachable(Absence { since: now, is_confirmed, is_announced });
            outages.on_unreachable(unconfirmed);
            assert_eq!(outages.is_on_probation(starts, now + absence), expected);
        }
    }
}
