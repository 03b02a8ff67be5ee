//! Sends requests at a steady rate. No request waits for an earlier reply, so a stall delays all that it covers.

use std::cell::Cell;
use std::time::Duration;

use anyhow::Result;
use futures::{StreamExt, TryStreamExt, stream};
use hdrhistogram::Histogram;
use tokio::time::Instant;

use crate::latency::histogram;
use crate::pace::RequestQueue;

/// Sends request 0, 1, 2 and so on while `go_on` accepts the number, and waits for all replies. Returns their
/// latencies in microseconds, from the time at which each was due.
pub(crate) async fn send<F: Future<Output = Result<()>>>(
    per_second: u32,
    go_on: impl Fn(u32) -> bool,
    request: impl Fn(u32) -> F,
) -> Result<Histogram<u64>> {
    let queue = &RequestQueue::start(Instant::now(), per_second.into());
    let numbers = stream::iter((0..u32::MAX).take_while(|number| go_on(*number)));
    let due = numbers.filter_map(|number| async move { Some((number, queue.next().await?)) });
    let timed = due.map(|(number, due)| {
        let reply = request(number);
        async move { reply.await.map(|()| due.elapsed()) }
    });
    let record = |mut all: Histogram<u64>, took: Duration| async move {
        all.saturating_record(took.as_micros() as u64);
        Ok(all)
    };
    timed.buffer_unordered(usize::MAX).try_fold(histogram(), record).await
}

/// Sends requests until `work` has ended. Returns its result, and their latencies.
pub(crate) async fn during<T, F: Future<Output = Result<()>>>(
    work: impl Future<Output = Result<T>>,
    per_second: u32,
    request: impl Fn(u32) -> F,
) -> Result<(T, Histogram<u64>)> {
    let is_done = Cell::new(false);
    let work = async { work.await.inspect(|_| is_done.set(true)) };
    tokio::try_join!(Box::pin(work), send(per_second, |_| !is_done.get(), request))
}
