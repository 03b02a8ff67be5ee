//! The plan of an overload, and the outcomes of its puts. Its size does not depend on their number.
//!
//! A latency or a failure belongs to the phase in which the put was due. A success counts for the throughput of
//! the phase in which it arrived, or a long queue would look like capacity.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use hdrhistogram::Histogram;
use serde_json::{Value as Json, json};
use tokio::time::Instant;

use crate::latency::{histogram, percentiles};
use crate::pace::Schedule;

/// A put is prompt if it succeeds within this many times the 99th percentile of the first phase.
const PROMPT_FACTOR: u64 = 2;
/// A second is normal if this share of its planned puts is prompt.
const NORMAL_SHARE: f64 = 0.95;
/// The cluster has recovered at the first of this many normal seconds in a row.
const NORMAL_SECONDS: usize = 2;

/// A period with a steady rate of puts.
pub(super) struct Phase {
    name: String,
    schedule: Schedule,
    pub(super) end: Instant,
}

impl Phase {
    pub(super) fn new(name: &str, start: Instant, seconds: u64, per_second: f64) -> Self {
        // With a whole rate, every second has the same number of puts.
        let schedule = Schedule { start, per_second: per_second.ceil() };
        Self { name: name.to_owned(), schedule, end: start + Duration::from_secs(seconds) }
    }

    pub(super) fn due_times(&self) -> impl Iterator<Item = Instant> + Send + use<> {
        let (schedule, end) = (self.schedule, self.end);
        (0..).map_while(move |number| Some(schedule.due(number)).filter(|due| *due < end))
    }

    fn duration(&self) -> Duration {
        self.end - self.schedule.start
    }
}

/// Consecutive phases. The first defines normal latency, and the last is the recovery.
pub(super) struct Ledger {
    phases: Vec<Phase>,
    outcomes: Mutex<Outcomes>,
}

struct Outcomes {
    by_phase: Vec<Tally>,
    /// The longest latency of a prompt put. The first success of the recovery fixes it.
    prompt_us_max: Option<u64>,
    /// The prompt puts that were due in each second of the recovery.
    prompt: Vec<u64>,
    /// The second of the recovery in which the last put of an earlier phase failed. Until then, clients retry those puts.
    last_failure: usize,
}

#[derive(Clone)]
struct Tally {
    took: Histogram<u64>,
    errors: BTreeMap<&'static str, u64>,
    successes_arrived: u64,
}

impl Ledger {
    pub(super) fn new(phases: Vec<Phase>) -> Self {
        let recovery = phases.last().expect("a plan has phases");
        let tally = Tally { took: histogram(), errors: BTreeMap::new(), successes_arrived: 0 };
        let outcomes = Outcomes {
            by_phase: vec![tally; phases.len()],
            prompt_us_max: None,
            prompt: vec![0; recovery.duration().as_secs() as usize],
            last_failure: 0,
        };
        Self { phases, outcomes: Mutex::new(outcomes) }
    }

    pub(super) fn phases(&self) -> &[Phase] {
        &self.phases
    }

    /// Records the success of a put, or the reason of its failure.
    pub(super) fn record(&self, due: Instant, ended: Instant, result: Result<(), &'static str>) {
        let phase = self.phase_at(due).expect("a put is due within a phase");
        let Outcomes { by_phase, prompt_us_max, prompt, last_failure } = &mut *self.outcomes();
        let recovery = self.phases.last().expect("a plan has phases").schedule.start;
        let second = |time: Instant| time.saturating_duration_since(recovery).as_secs() as usize;
        let is_recovery = due >= recovery;
        if let Err(reason) = result {
            *by_phase[phase].errors.entry(reason).or_default() += 1;
            if !is_recovery {
                *last_failure = second(ended).max(*last_failure);
            }
            return;
        }
        let took_us = (ended - due).as_micros() as u64;
        by_phase[phase].took.saturating_record(took_us);
        if let Some(arrival) = self.phase_at(ended) {
            by_phase[arrival].successes_arrived += 1;
        }
        let limit = || PROMPT_FACTOR * by_phase[0].took.value_at_quantile(0.99);
        if is_recovery && took_us <= *prompt_us_max.get_or_insert_with(limit) {
            prompt[second(due)] += 1;
        }
    }

    /// Returns the figures of each phase. All puts must have ended.
    pub(super) fn rows(&self) -> Vec<Json> {
        let outcomes = self.outcomes();
        let tallies = self.phases.iter().zip(&outcomes.by_phase);
        let mut rows: Vec<_> = tallies.map(|(phase, tally)| tally.row(phase)).collect();
        let recovery = self.phases.len() - 1;
        let needed = NORMAL_SHARE * self.phases[recovery].schedule.per_second;
        let are_normal = |seconds: &[u64]| seconds.iter().all(|prompt| *prompt as f64 >= needed);
        let normal_from = outcomes.prompt.windows(NORMAL_SECONDS).position(are_normal);
        let normal_after = normal_from.map(|second| second.saturating_sub(outcomes.last_failure));
        rows[recovery]["normal_after_seconds"] = json!(normal_after);
        rows
    }

    fn phase_at(&self, time: Instant) -> Option<usize> {
        self.phases.iter().position(|phase| time < phase.end)
    }

    fn outcomes(&self) -> MutexGuard<'_, Outcomes> {
        self.outcomes.lock().expect("nothing panics while it holds the outcomes")
    }
}

impl Tally {
    fn row(&self, phase: &Phase) -> Json {
        let per_second = |count: u64| count as f64 / phase.duration().as_secs_f64();
        let offered = self.took.len() + self.errors.values().sum::<u64>();
        json!({
            "kind": "overload",
            "phase": phase.name,
            "planned_per_second": phase.schedule.per_second,
            "offered_per_second": per_second(offered),
            "operations_per_second": per_second(self.successes_arrived),
            "latency_ms": (!self.took.is_empty()).then(|| percentiles(&self.took)),
            "errors": self.errors,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays ten puts a second. Each letter is a second whose puts are prompt, slow, refused, timed out, or skipped (`-`).
    fn play(phases: [&str; 3]) -> Vec<Json> {
        let start = Instant::now();
        let mut begin = start;
        let plan = phases.map(|seconds| {
            let phase = Phase::new("", begin, seconds.len() as u64, 10.0);
            begin = phase.end;
            phase
        });
        let (ledger, seconds) = (Ledger::new(plan.into()), phases.concat().into_bytes());
        for due in ledger.phases().iter().flat_map(Phase::due_times) {
            match seconds[(due - start).as_secs() as usize] {
                b'p' => ledger.record(due, due + Duration::from_millis(1), Ok(())),
                b's' => ledger.record(due, due + Duration::from_secs(1), Ok(())),
                b'r' => ledger.record(due, due, Err("TOO_MANY_REQUESTS")),
                b't' => ledger.record(due, due + Duration::from_secs(3), Err("DEADLINE_EXCEEDED")),
                _ => {}
            }
        }
        ledger.rows()
    }

    #[test]
    fn a_skipped_put_is_not_offered_and_a_late_success_counts_when_it_arrives() {
        let rows = play(["p", "p-rs", "pp"]);
        assert_eq!(rows[1]["offered_per_second"], 7.5);
        assert_eq!(rows[1]["errors"], json!({ "TOO_MANY_REQUESTS": 10 }));
        assert_eq!(rows[1]["operations_per_second"], 2.5);
        assert_eq!(rows[2]["operations_per_second"], 15.0);
        assert!(rows[1]["latency_ms"]["p99"].as_f64() >= Some(1_000.0));
    }

    #[test]
    fn recovery_counts_from_the_last_timeout_of_the_overload() {
        for (recovery, after) in [("spp", 0), ("sssspp", 2), ("tttpp", 1)] {
            let rows = play(["p", "t", recovery]);
            assert_eq!(rows[2]["normal_after_seconds"], after, "{recovery}");
        }
    }

    #[test]
    fn recovery_needs_consecutive_seconds_without_slow_refused_or_skipped_puts() {
        for (recovery, after) in
            [("pp", Some(0)), ("spspp", Some(3)), ("rr--pp", Some(4)), ("ssp", None)]
        {
            let rows = play(["p", "s", recovery]);
            assert_eq!(rows[2]["normal_after_seconds"].as_u64(), after, "{recovery}");
        }
    }
}
