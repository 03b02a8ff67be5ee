//! The light clients: one for each node, each with one request in flight.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::join_all;
use hdrhistogram::Histogram;
use latitude_client::{Error, Keyspace, Level, Stages};
use serde_json::{Map, Value as Json, json};
use tokio::time::{Instant, sleep};

use crate::latency::{histogram, percentiles};

/// The pause after each reply. A stall can look shorter by this much.
const PAUSE: Duration = Duration::from_millis(20);

/// A kind of request.
struct Kind {
    name: &'static str,
    level: Level,
    writes: bool,
}

/// Each client sends these in turn.
const KINDS: [Kind; 4] = [
    Kind { name: "strict put", level: Level::Strict, writes: true },
    Kind { name: "strict get", level: Level::Strict, writes: false },
    Kind { name: "causal put", level: Level::Causal, writes: true },
    Kind { name: "causal get", level: Level::Causal, writes: false },
];

impl Kind {
    async fn send(&self, keyspace: &Keyspace) -> Result<(), Error> {
        let (keyspace, key) = (keyspace.clone().with_level(self.level), self.level.name());
        match self.writes {
            true => keyspace.put(key, "value").await.map(drop),
            false => keyspace.get(key).await.map(drop),
        }
    }
}

pub(super) struct LightClients(Vec<Keyspace>);

impl LightClients {
    /// Opens the connections, so that no measurement includes that.
    pub(super) async fn connect(keyspaces: Vec<Keyspace>) -> Result<Self> {
        for keyspace in &keyspaces {
            for kind in &KINDS {
                kind.send(keyspace).await.context("a light client cannot connect")?;
            }
        }
        Ok(Self(keyspaces))
    }

    /// Sends requests until `work` has ended and each client has sent every kind. Waits for the last replies.
    pub(super) async fn during<T>(&self, work: impl Future<Output = T>) -> (Phase, T) {
        let (phase, is_done, begun) =
            (RefCell::new(Phase::new(self.0.len())), Cell::new(false), Instant::now());
        let client = async |(client, keyspace): (usize, &Keyspace)| {
            let stages = Stages::default();
            let keyspace = keyspace.clone().with_stages(&stages);
            for number in (0..).take_while(|number| *number < KINDS.len() || !is_done.get()) {
                let (kind, sent) = (number % KINDS.len(), Instant::now());
                let result = KINDS[kind].send(&keyspace).await;
                let request = Request {
                    keyspace: keyspace.name().to_owned(),
                    sent_after: sent - begun,
                    took: sent.elapsed(),
                    stages: stages.take(),
                    error: result.err().map(|error| error.reason.name()),
                };
                phase.borrow_mut().record(client * KINDS.len() + kind, request);
                sleep(PAUSE).await;
            }
        };
        let work = async {
            let result = work.await;
            is_done.set(true);
            result
        };
        let clients = join_all(self.0.iter().enumerate().map(client));
        let (_, result) = tokio::join!(clients, Box::pin(work));
        (phase.into_inner(), result)
    }
}

/// A request that has ended.
#[derive(Clone, Default)]
struct Request {
    keyspace: String,
    /// Counted from the start of its phase.
    sent_after: Duration,
    took: Duration,
    stages: Vec<(&'static str, Duration)>,
    error: Option<&'static str>,
}

/// The requests of one phase, including the failed ones. Across regions, each client has its own latencies. So
/// the lists have one *series* for each client and kind, in the order of the clients and then of [`KINDS`].
pub(super) struct Phase {
    took: Vec<Histogram<u64>>,
    slowest: Vec<Request>,
    errors: BTreeMap<&'static str, u64>,
}

impl Phase {
    fn new(clients: usize) -> Self {
        let series = clients * KINDS.len();
        let (took, slowest) = (vec![histogram(); series], vec![Request::default(); series]);
        Self { took, slowest, errors: BTreeMap::new() }
    }

    fn record(&mut self, series: usize, request: Request) {
        self.took[series].saturating_record(request.took.as_micros() as u64);
        if let Some(reason) = request.error {
            *self.errors.entry(reason).or_default() += 1;
        }
        if request.took > self.slowest[series].took {
            self.slowest[series] = request;
        }
    }

    fn median(&self, series: usize) -> Duration {
        Duration::from_micros(self.took[series].value_at_quantile(0.5))
    }

    fn latency(&self) -> Json {
        let all = self.took.iter().fold(histogram(), |all, took| all + took);
        let mut latency = percentiles(&all);
        latency["max"] = json!(self.slowest.iter().map(|request| request.took).max().map(ms));
        latency["requests"] = json!(all.len());
        latency
    }
}

/// The effect of a flood on the light clients.
pub(super) struct Comparison {
    /// The most that a request took longer than the idle median of its series.
    pub(super) delay: Duration,
    pub(super) failed: u64,
    pub(super) figures: Json,
}

/// Compares the phases beside and after a flood with the idle one.
///
/// # Errors
/// If a request failed on the idle cluster, which is then no baseline.
pub(super) fn compare(idle: &Phase, flood: &Phase, after: &Phase) -> Result<Comparison> {
    ensure!(idle.errors.is_empty(), "light requests failed before the flood: {:?}", idle.errors);
    let slowest = [("flood", flood), ("after", after)].into_iter().flat_map(|(name, phase)| {
        phase.slowest.iter().enumerate().map(move |(series, request)| {
            (request.took.saturating_sub(idle.median(series)), name, series, request)
        })
    });
    let (delay, phase, series, request) =
        slowest.max_by_key(|(delay, ..)| *delay).expect("there are kinds of requests");
    let stages: Map<_, _> =
        request.stages.iter().map(|(stage, took)| ((*stage).into(), json!(ms(*took)))).collect();

    let mut errors = flood.errors.clone();
    for (reason, count) in &after.errors {
        *errors.entry(*reason).or_default() += count;
    }
    let failed = errors.values().sum();
    let figures = json!({
        "idle_ms": idle.latency(),
        "flood_ms": flood.latency(),
        "after_ms": after.latency(),
        "delay_ms": ms(delay),
        "failed": failed,
        "errors": errors,
        "slowest": {
            "operation": KINDS[series % KINDS.len()].name,
            "keyspace": request.keyspace,
            "phase": phase,
            "sent_after_ms": ms(request.sent_after),
            "took_ms": ms(request.took),
            "stages_ms": stages,
            "error": request.error,
        },
    });
    Ok(Comparison { delay, failed, figures })
}

fn ms(time: Duration) -> f64 {
    time.as_micros() as f64 / 1_000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each request is its series, its microseconds, and its error.
    fn phase(requests: &[(usize, u64, Option<&'static str>)]) -> Phase {
        let mut phase = Phase::new(2);
        for &(series, us, error) in requests {
            let took = Duration::from_micros(us);
            phase.record(series, Request { took, error, ..Request::default() });
        }
        phase
    }

    #[test]
    fn the_delay_is_that_of_the_worst_request_against_the_idle_median_of_its_kind() {
        let idle = phase(&[(0, 900, None), (1, 100, None), (1, 100, None), (1, 2_000, None)]);
        let flood = phase(&[(0, 1_000, None), (1, 700, None), (1, 200, None)]);
        let compared = compare(&idle, &flood, &phase(&[])).unwrap();
        assert_eq!((compared.delay.as_micros(), compared.failed), (600, 0));
        assert_eq!(compared.figures["slowest"]["operation"], "strict get");
    }

    #[test]
    fn a_distant_client_is_compared_with_its_own_idle_median() {
        let (near, distant) = (0, KINDS.len());
        let idle = phase(&[(near, 100, None), (near, 100, None), (distant, 900, None)]);
        let flood = phase(&[(near, 300, None), (distant, 1_000, None)]);
        assert_eq!(compare(&idle, &flood, &phase(&[])).unwrap().delay.as_micros(), 200);
    }

    #[test]
    fn failures_and_delays_after_the_flood_count_too() {
        let (idle, flood) = (phase(&[(0, 100, None)]), phase(&[(0, 200, Some("NO_QUORUM"))]));
        let after = phase(&[(0, 900, Some("NO_QUORUM"))]);
        let compared = compare(&idle, &flood, &after).unwrap();
        assert_eq!((compared.delay.as_micros(), compared.failed), (800, 2));
        assert_eq!(compared.figures["slowest"]["phase"], "after");
        assert!(compare(&flood, &idle, &idle).is_err(), "a baseline with a failure is accepted");
    }
}
