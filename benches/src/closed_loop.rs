//! The closed loop: each client sends a request, waits for the reply, and sends the next one.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use anyhow::Result;
use futures::TryFutureExt;
use futures::future::join_all;
use hdrhistogram::Histogram;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, sleep};

use crate::latency::histogram;

/// Success, or the reason of a failure.
pub(crate) type Outcome<T = ()> = Result<T, &'static str>;

pub(crate) struct Tally {
    /// The latencies of successful operations, in microseconds.
    pub(crate) took: Histogram<u64>,
    /// Failed operations, by reason.
    pub(crate) errors: BTreeMap<&'static str, u64>,
}

impl Default for Tally {
    fn default() -> Self {
        Self { took: histogram(), errors: BTreeMap::new() }
    }
}

pub(crate) struct ClosedLoop {
    begin: Instant,
    pause: Duration,
    tally: Mutex<Tally>,
    warm_up: AtomicU64,
}

impl ClosedLoop {
    /// Counts the operations that start from `begin` on, however late they end. After a failure, a client waits for
    /// `pause`, so that it does not spin if requests fail at once.
    pub(crate) fn new(begin: Instant, pause: Duration) -> Self {
        Self { begin, pause, tally: Mutex::default(), warm_up: AtomicU64::new(0) }
    }

    /// The number of successful operations that started before `begin`.
    pub(crate) fn warm_up(&self) -> u64 {
        self.warm_up.load(Ordering::Relaxed)
    }

    pub(crate) fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock().expect("nothing panics while it holds the tally")
    }

    /// Runs one client until `next` returns no operation. `next` receives the client's number of successes, and its
    /// own time is not measured. `on_success` receives each counted result with its latency.
    pub(crate) async fn client<T, F: Future<Output = Outcome<T>>>(
        &self,
        mut next: impl FnMut(u64) -> Option<F>,
        mut on_success: impl FnMut(T, u64),
    ) {
        let mut done = 0;
        while let Some(operation) = next(done) {
            let started = Instant::now();
            let outcome = operation.await;
            let has_failed = outcome.is_err();
            match outcome {
                _ if started < self.begin => {
                    self.warm_up.fetch_add(u64::from(!has_failed), Ordering::Relaxed);
                }
                Ok(result) => {
                    let took = started.elapsed().as_micros() as u64;
                    self.tally().took.saturating_record(took);
                    on_success(result, took);
                }
                Err(reason) => *self.tally().errors.entry(reason).or_default() += 1,
            }
            if has_failed { sleep(self.pause).await } else { done += 1 }
        }
    }

    /// Runs a [client](Self::client) for each `next` in the current task.
    pub(crate) async fn run<F: Future<Output = Outcome>>(
        &self,
        clients: impl Iterator<Item = impl FnMut(u64) -> Option<F>>,
    ) {
        // Tokio's budget for one task would delay all but 128 replies of a batch.
        unconstrained(join_all(clients.map(|next| self.client(next, |(), _| {})))).await;
    }
}

/// Each client sends its request 0, 1, 2 and so on while `go_on` accepts the number. `request` receives the client
/// and that number. Returns the latencies in microseconds, or the first error, which stops all clients.
pub(crate) async fn send<F: Future<Output = Result<()>>>(
    clients: u32,
    go_on: impl Fn(u64) -> bool,
    request: impl Fn(u32, u64) -> F,
) -> Result<Histogram<u64>> {
    let (closed_loop, first_error) =
        (ClosedLoop::new(Instant::now(), Duration::ZERO), OnceCell::new());
    let stop = |error| {
        first_error.get_or_init(|| error);
        "STOPPED"
    };
    let next = |client, number| {
        (first_error.get().is_none() && go_on(number))
            .then(|| request(client, number).map_err(stop))
    };
    closed_loop.run((0..clients).map(|client| move |number| next(client, number))).await;
    first_error.into_inner().map_or_else(|| Ok(closed_loop.tally().took.clone()), Err)
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use anyhow::ensure;

    use super::*;

    #[tokio::test]
    async fn successes_and_failures_count_only_after_the_warm_up() {
        for (warm_up, expected) in [(0, (2, Some(&1))), (3_600, (0, None))] {
            let begin = Instant::now() + Duration::from_secs(warm_up);
            let (closed_loop, mut seen) = (ClosedLoop::new(begin, Duration::ZERO), 0);
            let mut outcomes = [Ok(()), Err("NO_QUORUM"), Ok(())].into_iter();
            let next = |done| (done < 2).then(|| ready(outcomes.next().unwrap()));
            closed_loop.client(next, |(), _| seen += 1).await;
            let tally = closed_loop.tally();
            assert_eq!((tally.took.len(), tally.errors.get("NO_QUORUM")), expected);
            assert_eq!(tally.took.len(), seen);
        }
    }

    #[tokio::test]
    async fn the_first_error_stops_all_clients() {
        let request = |client, number| async move {
            sleep(Duration::from_millis(1)).await;
            ensure!((client, number) != (1, 2), "refused");
            Ok(())
        };
        assert_eq!(send(3, |number| number < 2, request).await.unwrap().len(), 6);
        assert_eq!(send(3, |_| true, request).await.unwrap_err().to_string(), "refused");
    }
}
