//! Shares one call among all requests that wait for the same result.
//!
//! ```text
//!   requests ─▶ rounds (rule) ─▶ call ─▶ one result, for all requests that arrived before the call started
//! ```
//!
//! | call | used by | contacts | result |
//! | --- | --- | --- | --- |
//! | read index | strict reads, closed timestamps | a quorum | the entry that must be applied |
//! | lease | strict reads if leases are on | no node | the same, or none if the lease has expired |
//! | close | sequential reads of all replicas, refreshes | the leader's own log and a quorum | a closed timestamp |
//!
//! A strict read takes effect at a moment after its arrival at which no other node was the leader. Its
//! snapshot is taken later, and contains every entry committed by that moment.
//!
//! Source: Ongaro, *Consensus: Bridging Theory and Practice*, 6.4.

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use latitude_consistency::{NextRound, Rounds};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

/// `None` is a nudge: it starts a round, but no request waits for the result.
type Waiter<T, E> = Option<oneshot::Sender<Result<T, E>>>;

/// One kind of call for one range. Cheap to clone; clones share their rounds.
pub(crate) struct SingleFlight<T, E> {
    queue: mpsc::UnboundedSender<Waiter<T, E>>,
    /// The error once the loop has ended.
    gone: E,
}

impl<T, E: Clone> Clone for SingleFlight<T, E> {
    fn clone(&self) -> Self {
        Self { queue: self.queue.clone(), gone: self.gone.clone() }
    }
}

impl<T: Clone + Send + 'static, E: Clone + Send + 'static> SingleFlight<T, E> {
    /// Returns the handle, and the loop that the caller must run for it. `call` performs one round.
    pub(crate) fn new(
        gone: E,
        call: impl Fn() -> BoxFuture<'static, Result<T, E>> + Send + 'static,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let (queue, arrivals) = mpsc::unbounded_channel();
        (Self { queue, gone }, run(call, arrivals))
    }

    /// Returns the result of a round that starts after this call.
    pub(crate) async fn call(&self) -> Result<T, E> {
        let (waiter, answer) = oneshot::channel();
        self.queue.send(Some(waiter)).map_err(|_| self.gone.clone())?;
        answer.await.unwrap_or_else(|_| Err(self.gone.clone()))
    }

    /// Requests a round without waiting for it.
    pub(crate) fn nudge(&self) {
        // If the loop has ended, the result is not needed.
        let _ = self.queue.send(None);
    }
}

async fn run<T: Clone, E: Clone>(
    call: impl Fn() -> BoxFuture<'static, Result<T, E>>,
    mut arrivals: mpsc::UnboundedReceiver<Waiter<T, E>>,
) {
    let began = Instant::now();
    let mut rounds = Rounds::<Waiter<T, E>>::default();
    let mut in_flight = FuturesUnordered::new();
    let mut next = NextRound::No;
    loop {
        let due = match next {
            NextRound::NotBefore(due) => Some(began + due),
            NextRound::Starts(_) | NextRound::No => None,
        };
        tokio::select! {
            biased;
            Some((round, outcome)) = in_flight.next(), if !in_flight.is_empty() => {
                let completed = rounds.completed(round, outcome, began.elapsed());
                for waiter in completed.waiters.into_iter().flatten() {
                    drop(waiter.send(completed.outcome.clone()));
                }
            }
            arrival = arrivals.recv() => match arrival {
                Some(waiter) => {
                    rounds.join(waiter);
                    // Requests that arrived together share one round.
                    while let Ok(waiter) = arrivals.try_recv() {
                        rounds.join(waiter);
                    }
                }
                None => return,
            },
            () = sleep_until(due.unwrap_or(began)), if due.is_some() => {}
        }
        // Drop cancelled waiters and all nudges but one, so that they do not pile up on a slow link.
        let mut nudges = 0;
        rounds.retain(|waiter| match waiter {
            Some(waiter) => !waiter.is_closed(),
            None => {
                nudges += 1;
                nudges == 1
            }
        });
        next = rounds.next_round(began.elapsed());
        while let NextRound::Starts(round) = next {
            let future = call();
            in_flight.push(future.map(move |outcome| (round, outcome)));
            next = rounds.next_round(began.elapsed());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::time::Duration;

    use tokio::time::sleep;

    use super::*;

    const TAKES: Duration = Duration::from_millis(100);

    /// A call that returns the number of earlier calls, and the counter.
    fn counted() -> (SingleFlight<u32, ()>, Arc<AtomicU32>) {
        let calls = Arc::new(AtomicU32::new(0));
        let count = Arc::clone(&calls);
        let (flight, run) = SingleFlight::new((), move || {
            let run = count.fetch_add(1, Ordering::Relaxed);
            async move {
                sleep(TAKES).await;
                Ok(run)
            }
            .boxed()
        });
        tokio::spawn(run);
        (flight, calls)
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_that_arrives_during_a_round_waits_for_the_next() {
        let (flight, _) = counted();
        let first = tokio::spawn({
            let flight = flight.clone();
            async move { flight.call().await }
        });
        sleep(TAKES / 2).await;
        assert_eq!(flight.call().await, Ok(1));
        assert_eq!(first.await.unwrap(), Ok(0));
    }

    #[tokio::test(start_paused = true)]
    async fn many_callers_share_few_rounds_and_none_waits_long() {
        let (flight, calls) = counted();
        flight.call().await.unwrap();
        let mut waiting = Vec::new();
        for _ in 0..1_000 {
            let flight = flight.clone();
            waiting.push(tokio::spawn(async move {
                let began = Instant::now();
                flight.call().await.unwrap();
                began.elapsed()
            }));
            sleep(Duration::from_millis(1)).await;
        }
        for took in waiting {
            let took = took.await.unwrap();
            assert!(took <= TAKES + TAKES / 4 + Duration::from_millis(2), "{took:?}");
        }
        let calls = calls.load(Ordering::Relaxed);
        assert!((40..=46).contains(&calls), "{calls} calls in ten times the duration of one");
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_nudges_start_one_round() {
        let (flight, calls) = counted();
        (0..100).for_each(|_| flight.nudge());
        sleep(2 * TAKES).await;
        assert_eq!(calls.load(Ordering::Relaxed), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn callers_get_an_error_once_the_loop_has_stopped() {
        let (flight, run) = SingleFlight::<(), _>::new("gone", || std::future::pending().boxed());
        let run = tokio::spawn(run);
        let waits = tokio::spawn({
            let flight = flight.clone();
            async move { flight.call().await }
        });
        sleep(TAKES).await;
        run.abort();
        assert_eq!(waits.await.unwrap(), Err("gone"));
        assert_eq!(flight.call().await, Err("gone"));
    }
}
