//! Checks that a node serves the requests that contract 1.1 promises, in bounded time.
//!
//! A [`Probe`] is one session that uses one level at one node. Its caller holds the cluster in one state, sends
//! each [`Request`], and records the result. The probe repeats a failed request, unless the contract allows the
//! failure.
//!
//! ```text
//!   for each range:  read an imported row ─▶ write ─▶ read that write ─▶ read the write of another node
//! ```
//!
//! Only an attempt that is *sent* after the time limit can break the promise. So a machine that stalls during
//! one attempt causes no violation, unless the limit is zero.

mod network;

use std::time::Duration;

pub use network::{LARGE_PACKETS_MASKED_WITHIN, MASKED_WITHIN, Network, Relays};

use crate::problem::{exercised, violation};
use crate::{Level, Problem};

/// The most ranges that a row can depend on without a floor.
const ROW_RANGES_MAX: u32 = 16;

/// The nodes that a healthy node can reach.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reach {
    /// Possibly none. It serves causal and eventual requests, except causal reads of rows whose causes it lacks.
    Minority,
    /// A stable quorum of each range, directly or through relays. It also serves strict and sequential requests.
    Majority,
    /// All. It serves every request.
    All,
}

/// The service that a node owes while the cluster stays in one state.
#[derive(Clone, Copy, Debug)]
pub struct Promise {
    /// The nodes that it can reach.
    pub reach: Reach,
    /// How long a causal or eventual request may fail. With zero, its first attempt must succeed.
    pub local_within: Duration,
    /// How long a strict or sequential request may fail.
    pub log_within: Duration,
    /// The errors of causal and eventual requests that the configuration explains, such as a small quota.
    pub excused: &'static [&'static str],
}

impl Promise {
    /// Whether the node must serve this level.
    pub fn covers(&self, level: Level) -> bool {
        !level.is_log() || self.reach != Reach::Minority
    }
}

/// A get or a put of a register.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Request {
    /// The key's range, counted from 0.
    pub range: u32,
    /// The key.
    pub key: String,
    /// Whether it is a put.
    pub is_write: bool,
}

/// The error of an attempt.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The reason, such as `REPLICA_BEHIND`.
    pub reason: &'static str,
    /// The message.
    pub message: String,
}

/// The first key of a range. The caller splits its keyspace at these keys, and imports a row for each.
pub fn first_key(range: u32) -> String {
    format!("{range:04}")
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    ReadImported,
    Write,
    ReadOwn,
    ReadForeign,
}

/// A session that uses one level at one node. The promise ends if that node crashes or gets a replica.
#[derive(Debug)]
pub struct Probe {
    /// The node, counted from 1.
    pub node: u32,
    /// The level of all requests.
    pub level: Level,
    /// The session's token, for the next request.
    pub token: Vec<u8>,
    /// The value of its puts.
    pub value: Vec<u8>,
    nodes: u32,
    ranges: u32,
    visited: u32,
    step: Step,
    /// When the first attempt of the current request was sent, if it failed.
    failing_since: Option<Duration>,
    writes_in_faults: usize,
}

impl Probe {
    /// Returns a new session for each level, at one of `nodes` nodes.
    pub fn all_at(node: u32, nodes: u32, ranges: u32) -> [Self; 4] {
        [Level::Eventual, Level::Causal, Level::Sequential, Level::Strict].map(|level| Self {
            node,
            level,
            token: Vec::new(),
            value: b"v".to_vec(),
            nodes,
            ranges,
            visited: 0,
            step: Step::ReadImported,
            failing_since: None,
            writes_in_faults: 0,
        })
    }

    /// The request to send next.
    pub fn request(&self) -> Request {
        // Probes start at different ranges, so that slow ones cover more ranges together.
        let start = (self.node - 1) * self.ranges / self.nodes + self.level as u32;
        let range = (start + self.visited) % self.ranges;
        let written_at = |node| format!("{}-{}-{node}", first_key(range), self.level);
        let key = match self.step {
            Step::ReadImported => first_key(range),
            Step::Write | Step::ReadOwn => written_at(self.node),
            Step::ReadForeign => written_at(self.node % self.nodes + 1),
        };
        Request { range, key, is_write: self.step == Step::Write }
    }

    /// The number of completed visits of ranges.
    pub fn visited(&self) -> u32 {
        self.visited
    }

    /// Whether the probe is between two ranges. The caller must not change the cluster's state at other times,
    /// or a request could fail until the fault ends and go unnoticed.
    pub fn may_stop(&self) -> bool {
        self.step == Step::ReadImported && self.failing_since.is_none()
    }

    /// Records the result of the attempt that was `sent` at this time: the new token, or the error.
    pub fn record(
        &mut self,
        promise: &Promise,
        sent: Duration,
        result: Result<Vec<u8>, Failure>,
    ) -> Result<(), Problem> {
        assert!(promise.covers(self.level), "a minority need not serve {}", self.level);
        let is_served = result.is_ok();
        match result {
            Ok(token) => self.token = token,
            Err(failure) if self.is_excused(promise, &failure) => {}
            Err(failure) => return self.check_time(promise, sent, &failure),
        }
        self.failing_since = None;
        self.step = match self.step {
            Step::ReadImported => Step::Write,
            Step::Write if is_served => {
                self.writes_in_faults += usize::from(promise.reach != Reach::All);
                Step::ReadOwn
            }
            Step::Write | Step::ReadOwn => Step::ReadForeign,
            Step::ReadForeign => {
                self.visited += 1;
                Step::ReadImported
            }
        };
        Ok(())
    }

    fn is_excused(&self, promise: &Promise, failure: &Failure) -> bool {
        // The node has all causes of the session's own write, or it would not have accepted it.
        let may_lack_cause = self.level == Level::Causal
            && promise.reach != Reach::All
            && matches!(self.step, Step::ReadImported | Step::ReadForeign);
        (may_lack_cause && failure.reason == "REPLICA_BEHIND")
            || (!self.level.is_log() && promise.excused.contains(&failure.reason))
    }

    fn check_time(
        &mut self,
        promise: &Promise,
        sent: Duration,
        failure: &Failure,
    ) -> Result<(), Problem> {
        let failing_for = sent - *self.failing_since.get_or_insert(sent);
        // A majority folds the write, and its row then has a floor. Meeting that can take an election (contract 1.1).
        let waits_for_floor = (self.level, self.step) == (Level::Causal, Step::ReadOwn)
            && promise.reach == Reach::Majority
            && self.ranges > ROW_RANGES_MAX
            && failure.reason == "REPLICA_BEHIND";
        let needs_leaders = self.level.is_log() || waits_for_floor;
        let limit = if needs_leaders { promise.log_within } else { promise.local_within };
        if failing_for < limit {
            return Ok(());
        }
        let Self { node, level, step, .. } = *self;
        let (key, reach) = (self.request().key, promise.reach);
        let request = format!(
            "{level} {step:?} of {key} at n{node} ({reach:?}), sent at {sent:.1?} after {failing_for:.1?} of retries"
        );
        violation("a promised request is not served", &[&format_args!("{request}"), failure])
    }
}

/// Returns the number of writes that the probes made during faults. Without one, they prove nothing.
pub fn writes_in_faults(probes: &[Probe]) -> Result<usize, Problem> {
    let writes = probes.iter().map(|probe| probe.writes_in_faults).sum();
    exercised(writes, "no probe wrote during a fault")
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEHIND: &str = "REPLICA_BEHIND";

    fn promise(reach: Reach) -> Promise {
        let (local_within, log_within) = (Duration::from_secs(3), Duration::from_secs(9));
        Promise { reach, local_within, log_within, excused: &["UNFOLDED_QUOTA"] }
    }

    fn failure(reason: &'static str) -> Result<Vec<u8>, Failure> {
        Err(Failure { reason, message: String::new() })
    }

    /// Sends one request a second, and fails one step in one range. Returns the second of the violation,
    /// counted from the first failure.
    fn found_after(
        level: Level,
        promise: Promise,
        step: Step,
        reason: &'static str,
    ) -> Option<u64> {
        let probe = &mut Probe::all_at(1, 3, 8)[level as usize];
        let mut first = None;
        (0..100).find_map(|second| {
            let fails = probe.step == step && probe.request().range == 5;
            first = first.or(fails.then_some(second));
            let result = if fails { failure(reason) } else { Ok(vec![]) };
            probe.record(&promise, Duration::from_secs(second), result).err()?;
            Some(second - first?)
        })
    }

    #[test]
    fn one_unserved_range_is_found_at_the_limit_of_its_level() {
        let cut = promise(Reach::Minority);
        assert_eq!(found_after(Level::Causal, cut, Step::Write, BEHIND), Some(3));
        let at_once = Promise { local_within: Duration::ZERO, ..cut };
        assert_eq!(found_after(Level::Causal, at_once, Step::Write, BEHIND), Some(0));
        let majority = promise(Reach::Majority);
        assert_eq!(found_after(Level::Strict, majority, Step::Write, "NO_LEADER"), Some(9));
    }

    #[test]
    fn only_a_causal_read_of_another_sessions_row_may_lack_a_cause_and_only_in_a_fault() {
        let cut = promise(Reach::Minority);
        for step in [Step::ReadImported, Step::ReadForeign] {
            assert_eq!(found_after(Level::Causal, cut, step, BEHIND), None);
            assert_eq!(found_after(Level::Causal, cut, step, "NO_QUORUM"), Some(3));
            assert_eq!(found_after(Level::Eventual, cut, step, BEHIND), Some(3));
            assert_eq!(found_after(Level::Causal, promise(Reach::All), step, BEHIND), Some(3));
        }
        assert_eq!(found_after(Level::Causal, cut, Step::ReadOwn, BEHIND), Some(3));
    }

    #[test]
    fn only_a_majority_with_many_ranges_may_read_its_own_write_after_an_election() {
        for (reach, ranges, limit) in
            [(Reach::Majority, 17, 9), (Reach::Majority, 16, 3), (Reach::Minority, 17, 3)]
        {
            let probe = &mut Probe::all_at(1, 3, ranges)[Level::Causal as usize];
            probe.step = Step::ReadOwn;
            let is_found = |second: &u64| {
                probe
                    .record(&promise(reach), Duration::from_secs(*second), failure(BEHIND))
                    .is_err()
            };
            assert_eq!((0..100).find(is_found), Some(limit));
        }
    }

    #[test]
    fn a_quota_excuses_only_local_writes() {
        let found = |level| found_after(level, promise(Reach::All), Step::Write, "UNFOLDED_QUOTA");
        assert_eq!((found(Level::Causal), found(Level::Strict)), (None, Some(9)));
    }

    #[test]
    fn a_stalled_attempt_is_no_violation_if_its_retry_succeeds() {
        let (mut probes, cut) = (Probe::all_at(1, 3, 8), promise(Reach::Minority));
        assert!(matches!(writes_in_faults(&probes), Err(Problem::Unexercised(_))));
        let probe = &mut probes[0];
        for second in [0, 100, 200, 300] {
            probe.record(&cut, Duration::from_secs(second), failure("DEADLINE_EXCEEDED")).unwrap();
            assert!(!probe.may_stop());
            probe.record(&cut, Duration::from_secs(second + 60), Ok(vec![])).unwrap();
        }
        assert!(probe.may_stop());
        assert_eq!(writes_in_faults(&probes), Ok(1));
    }
}
