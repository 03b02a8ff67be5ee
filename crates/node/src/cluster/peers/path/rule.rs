//! Decides whether the connections to one peer are direct or pass through a relay. It does no I/O.
//!
//! ```text
//!            no reply, a failed attempt,            only the tunnel
//!            or a failed padded probe               answers
//!   direct ──────────────────────────────▶ search ─────────────────▶ tunnel
//!     ▲  ▲────── a direct reply, or no relay ─┘                         │
//!     └───────── the tunnel fails, or the probes pass for long enough ──┘
//! ```
//!
//! After each input, the driver runs the search, trial, probes and standby that the rule wants, and stops all others.

#[cfg(test)]
mod tests;

use std::ops::RangeInclusive;
use std::time::Duration;

use latitude_types::NodeId;
use tokio::time::Instant;

use crate::cluster::liveness::SUSPECT_AFTER;

/// A working path delivers a reply in each ping interval, whatever its length. This is two intervals.
pub(super) const QUIET_AFTER: Duration = Duration::from_millis(500);
/// The first and the longest pause between two searches.
const SEARCH_PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(8));
/// A silence that ends within this time may be a flap, and starts a trial of this length.
const TRIAL_TIME: Duration = Duration::from_secs(6);
/// A link counts as broken until its probes have passed for this long, or the status would flap with it.
const STEADY_AFTER: Duration = Duration::from_secs(3);
/// The first and the longest time for which probes must pass before a return.
const RETURN_AFTER: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(300));
/// Standby connections are replaced at this age, well before the peer closes them for their silence.
const STANDBY_AGE: Duration = Duration::from_secs(15);
/// A fault this soon after a return doubles that time.
const RELAPSE_WITHIN: Duration = Duration::from_secs(600);
/// A tunnel whose pings pass ends if other lanes fail twice, with a time in this range between the failures. A burst of
/// failures may come from a busy machine, and new handshakes would add to its load.
const REPEATS_AFTER: RangeInclusive<Duration> = Duration::from_secs(3)..=Duration::from_secs(30);

/// The reason why a broken link has no detour.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum NoDetour {
    /// The first search has not ended.
    Searching,
    /// This node runs with `--detours off`.
    Off,
    /// No third node reaches both ends.
    NoRelay,
    /// The setting, the regions or the placement exclude the nodes that do.
    Forbidden,
    /// A possible relay has no room for more tunnels.
    Full,
}

/// The observations of the current path.
#[derive(Clone, Copy, Debug)]
pub(super) struct Evidence {
    /// Requests do not count, because they hide a firewall.
    pub(super) last_reply: Option<Instant>,
    /// A direct connection attempt has failed since then.
    pub(super) is_disconnected: bool,
    /// The end of the last pause of this process.
    pub(super) awake_since: Instant,
    /// The path is silent after this time without a reply.
    pub(super) silence_limit: Duration,
    /// The relay in use is no longer permitted, or the direct link to it is broken too.
    pub(super) is_relay_excluded: bool,
    /// The relay in use is silent, or suspects the peer.
    pub(super) is_relay_cut_off: bool,
}

/// A race between tunnels and the direct path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Search {
    pub(super) began: Instant,
    /// Small packets may pass, so only a padded reply counts.
    pub(super) is_padded: bool,
    /// The fault is new, and its detection has already taken the silence limit.
    pub(super) is_urgent: bool,
}

/// The reason for the end of a detour.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Return {
    Healed,
    TunnelFailed,
    RelayExcluded,
}

/// A failure of one lane.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LaneFault {
    NotConnected,
    /// It received no reply, so the path may drop large packets.
    Stalled,
    /// The lane of the pings has lost its tunnel.
    PingsLost,
}

/// The state of the padded probes on the direct path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Probes {
    Idle,
    /// A lane failed at this time. A later reply proves only that small packets pass on an open connection.
    DueAfter(Instant),
    Pending,
    Failing,
    PassingSince(Instant),
}

/// The searches during one fault.
#[derive(Default, Debug)]
struct Searches {
    running: Option<Search>,
    /// The end of the last one, and the pause after it.
    ended: Option<(Instant, Duration)>,
    /// The possible relays at the last tick without a search.
    relays: Vec<NodeId>,
}

/// The path to one peer.
#[derive(Debug)]
pub(super) struct Rule {
    relay: Option<NodeId>,
    /// The start of the current path.
    since: Instant,
    /// The direct path only replaces a lost tunnel, so it counts as silent until its first reply.
    is_fallback: bool,
    last_tick: Instant,
    /// The first recent failure of a lane in the current tunnel.
    lane_failed: Option<Instant>,
    probes: Probes,
    searches: Searches,
    /// The last reply before the current silence, unless the peer has refused a connection since.
    silent_after: Option<Instant>,
    trial_until: Option<Instant>,
    /// The peer's last report of lost packets that started a search.
    peer_warned: Option<Instant>,
    no_detour: Option<NoDetour>,
    return_after: Duration,
    /// The end of the last detour, and whether the probes passed then.
    last_return: Option<(Instant, bool)>,
}

impl Rule {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            relay: None,
            since: now,
            is_fallback: false,
            last_tick: now,
            lane_failed: None,
            probes: Probes::Idle,
            searches: Searches::default(),
            silent_after: None,
            trial_until: None,
            peer_warned: None,
            no_detour: None,
            return_after: RETURN_AFTER.0,
            last_return: None,
        }
    }

    pub(super) fn relay(&self) -> Option<NodeId> {
        self.relay
    }

    pub(super) fn search(&self) -> Option<Search> {
        self.searches.running
    }

    pub(super) fn wants_probes(&self) -> bool {
        !matches!(self.probes, Probes::Idle | Probes::DueAfter(_))
    }

    pub(super) fn wants_trial(&self) -> bool {
        self.trial_until.is_some_and(|until| self.last_tick < until)
    }

    /// Set while direct connections should stand by for the end of the detour. A new value asks for new ones.
    pub(super) fn standby(&self) -> Option<Instant> {
        let Probes::PassingSince(since) = self.probes else { return None };
        let renewals = (self.last_tick - since).div_duration_f64(STANDBY_AGE) as u32;
        Some(since + renewals * STANDBY_AGE)
    }

    pub(super) fn have_probes_just_failed(&self) -> bool {
        match self.probes {
            Probes::PassingSince(since) => self.last_tick < since + STEADY_AFTER,
            _ => self.do_probes_fail(),
        }
    }

    pub(super) fn do_probes_fail(&self) -> bool {
        self.probes == Probes::Failing
    }

    /// Whether a detour only waits for its return.
    pub(super) fn do_probes_pass(&self) -> bool {
        matches!(self.probes, Probes::PassingSince(_))
    }

    /// Set while the direct path is in use although it is broken.
    pub(super) fn no_detour(&self) -> Option<NoDetour> {
        self.no_detour
    }

    /// Judges the path, at least once in each ping interval. It calls `relays` only for a broken direct path.
    pub(super) fn tick(
        &mut self,
        now: Instant,
        evidence: &Evidence,
        relays: impl FnOnce() -> Result<Vec<NodeId>, NoDetour>,
    ) -> Option<Return> {
        self.last_tick = now;
        let ended = self.relay.and_then(|_| self.judge_tunnel(now, evidence));
        if let Some(cause) = ended {
            self.leave_tunnel(now, cause);
        }
        if self.relay.is_none() {
            self.judge_direct(now, evidence, relays);
        }
        debug_assert!(self.relay.is_none() || self.wants_probes() && self.search().is_none());
        ended
    }

    fn judge_tunnel(&mut self, now: Instant, evidence: &Evidence) -> Option<Return> {
        if evidence.is_relay_excluded {
            return Some(Return::RelayExcluded);
        }
        let reply = evidence.last_reply.filter(|reply| *reply > self.since);
        let silence = now - reply.unwrap_or(self.since).max(evidence.awake_since);
        if reply.is_some() {
            self.searches = Searches::default();
        }
        // A failover may need this path. So a second sign of a fault, or a working direct path, shortens the wait.
        let limit = match (reply, self.probes) {
            _ if evidence.is_relay_cut_off => QUIET_AFTER,
            // The lanes are connecting, and report their own timeout.
            (None, _) => Duration::MAX,
            (Some(_), Probes::PassingSince(_)) => QUIET_AFTER,
            (Some(_), _) => evidence.silence_limit,
        };
        (silence > limit).then_some(Return::TunnelFailed)
    }

    fn judge_direct(
        &mut self,
        now: Instant,
        evidence: &Evidence,
        relays: impl FnOnce() -> Result<Vec<NodeId>, NoDetour>,
    ) {
        let has_replied_after = |time| evidence.last_reply > Some(time);
        if matches!(self.probes, Probes::DueAfter(failed) if has_replied_after(failed)) {
            self.probes = Probes::Pending;
        }
        self.is_fallback &= !has_replied_after(self.since);
        let silence = now - evidence.last_reply.unwrap_or(self.since).max(self.since);
        let is_silent = self.is_fallback || silence > evidence.silence_limit;
        // Retransmitted pings raise the measured round trip, and with it the silence limit. That must not hide a flap.
        if is_silent || silence > SUSPECT_AFTER {
            let may_flap = !evidence.is_disconnected && !self.is_fallback;
            self.silent_after = evidence.last_reply.filter(|_| may_flap);
        } else if self.silent_after.take().is_some_and(|reply| now - reply <= TRIAL_TIME) {
            self.trial_until = Some(now + TRIAL_TIME);
        }
        let is_padded = self.do_probes_fail();
        if !(is_silent || evidence.is_disconnected || is_padded) {
            (self.searches, self.no_detour) = (Searches::default(), None);
            return;
        }
        if let Some(search) = self.search() {
            if !is_padded && has_replied_after(search.began) {
                self.on_search_failed(now, None);
            }
            return;
        }
        let relays = relays().inspect_err(|why| self.no_detour = Some(*why)).unwrap_or_default();
        if relays.iter().any(|relay| !self.searches.relays.contains(relay)) {
            (self.searches.ended, self.no_detour) = (None, Some(NoDetour::Searching));
        }
        let ended = self.searches.ended;
        if !relays.is_empty() && ended.is_none_or(|(ended, pause)| now >= ended + pause) {
            let is_urgent = is_silent && ended.is_none();
            self.searches.running = Some(Search { began: now, is_padded, is_urgent });
        }
        self.searches.relays = relays;
    }

    /// Records a search without a switch. `None`: the direct path answered.
    pub(super) fn on_search_failed(&mut self, now: Instant, why: Option<NoDetour>) {
        self.end_search(now);
        self.no_detour = why;
        // The link is back, but the open connections may miss every short interval in which it works.
        if why.is_none() && self.silent_after.is_some_and(|reply| now - reply <= TRIAL_TIME) {
            self.trial_until = Some(now + TRIAL_TIME);
        }
    }

    /// Starts a detour, because only the tunnel through `relay` has answered.
    pub(super) fn on_tunnel_found(&mut self, now: Instant, relay: NodeId) {
        debug_assert!(
            self.search().is_some() || self.wants_trial(),
            "a cancelled search switches nothing"
        );
        (self.silent_after, self.trial_until) = (None, None);
        // The pause holds until the first reply, or a tunnel that carries only probes would be reopened in a loop.
        self.end_search(now);
        self.return_after = match self.last_return.filter(|(at, _)| now - *at <= RELAPSE_WITHIN) {
            Some((_, true)) => (2 * self.return_after).min(RETURN_AFTER.1),
            Some((_, false)) => self.return_after,
            None => RETURN_AFTER.0,
        };
        (self.relay, self.since, self.lane_failed) = (Some(relay), now, None);
        (self.probes, self.no_detour) = (Probes::Failing, None);
    }

    fn end_search(&mut self, now: Instant) {
        let doubled = self.searches.ended.map(|(_, pause)| (2 * pause).min(SEARCH_PAUSE.1));
        self.searches.ended = Some((now, doubled.unwrap_or(SEARCH_PAUSE.0)));
        self.searches.running = None;
    }

    /// Records the result of a padded probe on the direct path.
    pub(super) fn on_probe(&mut self, now: Instant, has_passed: bool) -> Option<Return> {
        match self.probes {
            Probes::Idle | Probes::DueAfter(_) => {}
            _ if !has_passed => self.probes = Probes::Failing,
            _ if self.relay.is_none() => self.probes = Probes::Idle,
            Probes::PassingSince(since) if now - since >= self.return_after => {
                self.leave_tunnel(now, Return::Healed);
                return Some(Return::Healed);
            }
            Probes::PassingSince(_) => {}
            Probes::Pending | Probes::Failing => self.probes = Probes::PassingSince(now),
        }
        None
    }

    /// Starts a padded search, because the peer's large packets get lost. This node might send its own first ones only
    /// after the peer's switch. Two searches must not start each other forever, so this happens at intervals.
    pub(super) fn on_peer_loses_packets(&mut self, now: Instant) {
        if self.relay.is_none() && self.peer_warned.is_none_or(|last| now - last > SEARCH_PAUSE.1) {
            (self.probes, self.peer_warned) = (Probes::Failing, Some(now));
        }
    }

    /// Records that a lane of the current path has failed.
    pub(super) fn on_lane_failed(&mut self, now: Instant, fault: LaneFault) -> Option<Return> {
        if self.relay.is_none() {
            if self.probes == Probes::Idle {
                self.probes = Probes::DueAfter(now);
            }
            return None;
        }
        self.lane_failed.take_if(|first| now - *first > *REPEATS_AFTER.end());
        let first = *self.lane_failed.get_or_insert(now);
        if fault != LaneFault::PingsLost && !REPEATS_AFTER.contains(&(now - first)) {
            return None;
        }
        let needs_padding = fault == LaneFault::Stalled && self.do_probes_fail();
        self.leave_tunnel(now, Return::TunnelFailed);
        if needs_padding {
            self.probes = Probes::Failing;
        }
        Some(Return::TunnelFailed)
    }

    fn leave_tunnel(&mut self, now: Instant, cause: Return) {
        let is_healed = !self.do_probes_fail();
        (self.relay, self.since, self.last_return) = (None, now, Some((now, is_healed)));
        self.is_fallback = cause != Return::Healed;
        self.probes = if is_healed { Probes::Idle } else { Probes::DueAfter(now) };
        self.no_detour = (!is_healed).then_some(NoDetour::Searching);
    }
}
