//! Sends requests at a steady rate. No request waits for an earlier reply, so a stall delays all that it covers.

use std::time::Duration;

use anyhow::Result;
use futures::{StreamExt, TryStreamExt, stream};
use hdrhistogram::Histogram;
use tokio::time::{Instant, sleep_until};

use crate::latency::histogram;

/// Sends request 0, 1, 2 and so on while `go_on` accepts the number, and waits for all replies. Returns their
/// latencies in microseconds.
pub(super) async fn send<F: Future<Output = Result<()>>>(
    per_second: u32,
    go_on: impl Fn(u32) -> bool,
    request: impl Fn(u32) -> F,
) -> Result<Histogram<u64>> {
    let begin = Instant::now();
    let due =
        stream::iter((0..u32::MAX).take_while(|number| go_on(*number))).then(|number| async move {
            sleep_until(begin + Duration::from_secs(1) * number / per_second).await;
            number
        });
    let timed = due.map(|number| {
        let (sent, reply) = (Instant::now(), request(number));
        async move { reply.await.map(|()| sent.elapsed()) }
    });
    let record = |mut all: Histogram<u64>, took: Duration| async move {
        all.saturating_record(took.as_micros() as u64);
        Ok(all)
    };
    timed.buffer_unordered(usize::MAX).try_fold(histogram(), record).await
}
