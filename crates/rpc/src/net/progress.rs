//! Tells a slow connection from a dead one.
//!
//! Only received bytes are a sign of life. A write succeeds while the kernel has room, whether or not the other end
//! exists. So a sender learns of its progress only if the receiver reports it.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

/// A connection is closed if it receives nothing for this long, plus the time to transmit the bytes written to it. A
/// live end is never that silent, because it answers pings.
pub const SILENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// The time allowed to transmit a written byte: 200 kbit/s.
const BYTE_TIME: Duration = Duration::from_micros(40);
/// The most time allowed for all written bytes. It covers 6 MB, which is more than a socket buffers by default.
const BACKLOG_MAX: Duration = Duration::from_secs(240);

/// The bytes that a connection has received, including those of incomplete messages and of pings. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Progress(Arc<Mutex<Received>>);

#[derive(Debug, Default)]
struct Received {
    bytes: u64,
    last: Option<Instant>,
}

impl Progress {
    /// The number of bytes received so far.
    pub fn received(&self) -> u64 {
        self.lock().bytes
    }

    /// When the last byte arrived. `None` before the first.
    pub fn last_received(&self) -> Option<Instant> {
        self.lock().last
    }

    /// Resolves once nothing has arrived for `limit`, counted from the first poll at the earliest.
    pub async fn silence(&self, limit: Duration) {
        let mut since = Instant::now();
        loop {
            sleep_until(since + limit).await;
            match self.last_received() {
                Some(last) if last > since => since = last,
                _ => return,
            }
        }
    }

    pub(super) fn on_read(&self, bytes: usize, now: Instant) {
        let mut received = self.lock();
        received.bytes += bytes as u64;
        received.last = Some(now);
    }

    fn lock(&self) -> MutexGuard<'_, Received> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Enforces [`SILENCE_TIMEOUT`] for one connection.
pub(super) struct Watchdog {
    /// Silence counts from here. Each written byte delays it, because a ping waits behind that byte.
    silent_since: Instant,
    /// Never later than the deadline. It is moved only when it fires, so reads and writes touch no timer.
    timer: Pin<Box<Sleep>>,
}

impl Watchdog {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self { silent_since: now, timer: Box::pin(sleep_until(now + SILENCE_TIMEOUT)) }
    }

    pub(super) fn on_read(&mut self, now: Instant) {
        self.silent_since = self.silent_since.max(now);
    }

    pub(super) fn on_write(&mut self, bytes: usize) {
        let transmission = BYTE_TIME * u32::try_from(bytes).unwrap_or(u32::MAX);
        self.silent_since = (self.silent_since + transmission).min(Instant::now() + BACKLOG_MAX);
    }

    pub(super) fn poll_expired(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        loop {
            ready!(self.timer.as_mut().poll(cx));
            let deadline = self.silent_since + SILENCE_TIMEOUT;
            if deadline <= self.timer.deadline() {
                let message = "the other end has stopped responding";
                return Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, message));
            }
            self.timer.as_mut().reset(deadline);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::net::Connection;

    const SECOND: Duration = Duration::from_secs(1);

    fn connect(buffer: usize) -> (Connection, DuplexStream) {
        let (near, far) = duplex(buffer);
        (Connection::new(near).closing_when_silent(), far)
    }

    #[tokio::test(start_paused = true)]
    async fn silence_counts_from_the_last_received_byte() {
        let ((mut near, mut far), began) = (connect(64), Instant::now());
        let (progress, mut bytes) = (near.progress().clone(), Vec::new());
        let trickle = async {
            for _ in 0..10 {
                sleep(20 * SECOND).await;
                far.write_u8(0).await.unwrap();
            }
        };
        let silence = async {
            progress.silence(25 * SECOND).await;
            began.elapsed().as_secs()
        };
        let (read, (), silent) = tokio::join!(near.read_to_end(&mut bytes), trickle, silence);
        assert_eq!(read.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!((progress.received(), silent, began.elapsed().as_secs()), (10, 225, 230));
    }

    #[tokio::test(start_paused = true)]
    async fn writes_are_no_sign_of_life() {
        let ((mut near, _far), began) = (connect(1 << 20), Instant::now());
        while timeout(SECOND, near.read_u8()).await.is_err() {
            near.write_all(&[0; 100]).await.unwrap();
            assert!(began.elapsed() <= SILENCE_TIMEOUT + SECOND);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn buffered_bytes_get_a_limited_time_to_cross() {
        for (buffer, seconds) in [(1_000_000, 70), (8_000_000, 270)] {
            let ((mut near, _far), began) = (connect(buffer), Instant::now());
            near.write_all(&vec![0; buffer + 1]).await.unwrap_err();
            assert_eq!(began.elapsed().as_secs(), seconds);
        }
    }
}
