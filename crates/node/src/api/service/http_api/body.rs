//! Reads the bodies of HTTP requests in bounded time and memory.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::http::{StatusCode, Version};
use bytes::Bytes;
use futures::StreamExt;
use latitude_http::Refusal;
use latitude_types::{Error, Reason};
use tokio::time::{Instant, timeout_at};

use crate::api::backpressure::{Held, ReplyBudget, Unsent};

const LEN_MAX: usize = 16 << 20;
/// A body of at most this size is accepted even while the memory is short.
const SMALL_LEN: usize = 4 << 10;
const TIME_MAX: Duration = Duration::from_secs(30);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// The bodies of all requests in flight. They get a quarter of the reply budget, and one body more.
pub(super) struct Bodies {
    memory: Arc<Unsent>,
    bytes_max: usize,
}

impl Bodies {
    pub(super) fn new(budget: &Arc<ReplyBudget>) -> Self {
        Self { memory: Arc::new(Unsent::new(Arc::clone(budget))), bytes_max: budget.max() / 4 }
    }

    /// Reads a complete body. Only bytes that have arrived take memory, whatever length the client announces.
    pub(super) async fn read(
        &self,
        body: Body,
        version: Version,
    ) -> Result<(Bytes, Held), Refusal> {
        check_len(body.size_hint().lower() as usize)?;
        let (mut chunks, deadline) = (body.into_data_stream(), Instant::now() + TIME_MAX);
        let (mut bytes, mut held) = (Vec::new(), self.memory.hold(0));
        loop {
            let next = timeout_at(deadline.min(Instant::now() + PAUSE_MAX), chunks.next()).await;
            let Some(chunk) = next.map_err(|_| too_slow())? else {
                // The HTTP library also ends a body without an error if its stream is reset with NO_ERROR.
                // In HTTP/1, it reports every early end.
                if version >= Version::HTTP_2 && !chunks.is_end_stream() {
                    let message = "the client aborted the request before the end of its body";
                    return Err(Error::new(Reason::Malformed, message).into());
                }
                return Ok((bytes.into_boxed_slice().into(), held));
            };
            let chunk = chunk.map_err(|error| {
                Error::new(Reason::Malformed, format!("cannot read the body: {error}"))
            })?;
            let len = bytes.len() + chunk.len();
            check_len(len)?;
            drop(held);
            if len > SMALL_LEN && self.memory.held() > self.bytes_max {
                let message = "the node holds too many request bodies: wait and retry";
                return Err(Error::new(Reason::TooManyRequests, message).into());
            }
            held = self.memory.hold(len);
            bytes.extend_from_slice(&chunk);
        }
    }
}

fn check_len(len: usize) -> Result<(), Error> {
    if len > LEN_MAX {
        let message = format!("the body has more than {LEN_MAX} bytes");
        return Err(Error::new(Reason::ValueTooLarge, message));
    }
    Ok(())
}

fn too_slow() -> Refusal {
    let message = format!("the body paused for {PAUSE_MAX:?}, or took more than {TIME_MAX:?}");
    Refusal::new(StatusCode::REQUEST_TIMEOUT, &Error::new(Reason::DeadlineExceeded, message))
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn endless_slow_and_too_many_bodies_are_refused() {
        let budget = Arc::new(ReplyBudget::new(1 << 20));
        let bodies = Bodies::new(&budget);
        // Returns the status for an endless body, and the seconds until then.
        let refusal = async |chunk_len: usize, pause_seconds: u64| {
            let chunks = stream::repeat(()).then(move |()| async move {
                sleep(Duration::from_secs(pause_seconds)).await;
                Ok::<_, Error>(vec![0_u8; chunk_len])
            });
            let began = Instant::now();
            let refusal =
                bodies.read(Body::from_stream(chunks), Version::HTTP_11).await.unwrap_err();
            (refusal.into_response().status().as_u16(), began.elapsed().as_secs())
        };
        assert_eq!(refusal(1 << 20, 0).await, (413, 0));
        assert_eq!(refusal(1, 60).await, (408, 5));
        assert_eq!(refusal(1, 4).await, (408, 30));
        assert_eq!(budget.held(), 0);

        let _large = bodies.read(vec![0_u8; 1 << 20].into(), Version::HTTP_11).await.unwrap();
        assert_eq!(refusal(SMALL_LEN, 0).await, (429, 0));
        assert!(bodies.read("small".into(), Version::HTTP_2).await.is_ok());
    }
}
