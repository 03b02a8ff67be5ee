//! Delays the bytes of one direction of a link. turmoil has one latency for both directions, so the receiving
//! end holds them back here.
//!
//! ```text
//!   turmoil ─▶ stored in pieces, each with its due time ─▶ due, and the link not held ─▶ read
//! ```
//!
//! Pieces keep their order: none is due before the previous one, even if the delay has ended since.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

/// The maximum size of one read, in bytes.
const PIECE_MAX: usize = 16 << 10;
/// How often a piece that is due checks whether its link is still held.
const HOLD_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Bytes that were received but are not readable yet.
#[derive(Default)]
pub(crate) struct DelayBuffer {
    /// Each piece with its due time. An empty piece is the end of the stream.
    pieces: VecDeque<(Instant, Vec<u8>)>,
    /// The time that each byte takes to arrive. Zero if the link is not throttled.
    pub(crate) byte_time: Duration,
    timer: Option<Pin<Box<Sleep>>>,
}

impl DelayBuffer {
    /// Whether all received bytes have been read.
    pub(crate) fn is_empty(&self) -> bool {
        self.pieces.is_empty()
    }

    /// Buffers newly arrived bytes for `delay`, and reads those that are due, unless the link is held.
    pub(crate) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
        delay: Duration,
        is_held: impl Fn() -> bool,
        from: &mut (impl AsyncRead + Unpin),
    ) -> Poll<io::Result<()>> {
        if let Err(error) = self.receive(cx, delay, from) {
            return Poll::Ready(Err(error));
        }
        loop {
            // The stream was polled for more, so it wakes this task.
            let Some((due, piece)) = self.pieces.front_mut() else { return Poll::Pending };
            let now = Instant::now();
            let due = if *due <= now && is_held() { now + HOLD_POLL_INTERVAL } else { *due };
            if due <= now {
                let some = piece.len().min(buf.remaining());
                buf.put_slice(&piece[..some]);
                piece.drain(..some);
                let ended = some == 0;
                // The end stays, so that every later read returns it.
                if piece.is_empty() && !ended {
                    self.pieces.pop_front();
                }
                return Poll::Ready(Ok(()));
            }
            let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(due)));
            timer.as_mut().reset(due);
            if timer.as_mut().poll(cx).is_pending() {
                return Poll::Pending;
            }
        }
    }

    fn receive(
        &mut self,
        cx: &mut Context<'_>,
        delay: Duration,
        from: &mut (impl AsyncRead + Unpin),
    ) -> io::Result<()> {
        loop {
            if self.pieces.back().is_some_and(|(_, piece)| piece.is_empty()) {
                return Ok(());
            }
            let mut piece = vec![0; PIECE_MAX];
            let mut buf = ReadBuf::new(&mut piece);
            match Pin::new(&mut *from).poll_read(cx, &mut buf) {
                Poll::Pending => return Ok(()),
                Poll::Ready(result) => result?,
            }
            let len = buf.filled().len();
            piece.truncate(len);
            let due = Instant::now() + delay;
            let due = self.pieces.back().map_or(due, |(last, _)| due.max(*last));
            self.pieces.push_back((due + self.byte_time * len as u32, piece));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::io::AsyncWriteExt;

    use super::*;

    const DELAY: Duration = Duration::from_millis(100);

    async fn read(
        delayed: &mut DelayBuffer,
        from: &mut tokio::io::DuplexStream,
        delay: Duration,
    ) -> Vec<u8> {
        let mut bytes = [0; 4];
        let mut buf = ReadBuf::new(&mut bytes);
        poll_fn(|cx| delayed.poll_read(cx, &mut buf, delay, || false, from)).await.unwrap();
        buf.filled().to_vec()
    }

    #[tokio::test(start_paused = true)]
    async fn bytes_and_the_end_of_the_stream_are_delayed_in_order() {
        let (mut there, mut here) = tokio::io::duplex(64);
        let (began, mut delayed) = (Instant::now(), DelayBuffer::default());
        there.write_all(b"slowly").await.unwrap();
        assert_eq!(read(&mut delayed, &mut here, DELAY).await, b"slow");
        assert_eq!(began.elapsed(), DELAY);
        there.write_all(b", late").await.unwrap();
        drop(there);
        assert_eq!(read(&mut delayed, &mut here, DELAY).await, b"ly");
        assert_eq!(began.elapsed(), DELAY);
        // The delay has ended for new bytes, but not for those received before.
        assert_eq!(read(&mut delayed, &mut here, Duration::ZERO).await, b", la");
        assert_eq!(read(&mut delayed, &mut here, Duration::ZERO).await, b"te");
        assert_eq!(began.elapsed(), 2 * DELAY);
        assert_eq!(read(&mut delayed, &mut here, Duration::ZERO).await, b"");
        assert_eq!(read(&mut delayed, &mut here, Duration::ZERO).await, b"");
    }

    #[tokio::test(start_paused = true)]
    async fn due_bytes_wait_while_the_link_is_held() {
        let (mut there, mut here) = tokio::io::duplex(64);
        let (began, mut delayed) = (Instant::now(), DelayBuffer::default());
        there.write_all(b"held").await.unwrap();
        let mut bytes = [0; 4];
        let mut buf = ReadBuf::new(&mut bytes);
        let held = || began.elapsed() < 3 * DELAY;
        poll_fn(|cx| delayed.poll_read(cx, &mut buf, DELAY, held, &mut here)).await.unwrap();
        assert_eq!(buf.filled(), b"held");
        assert!((3 * DELAY..3 * DELAY + HOLD_POLL_INTERVAL * 2).contains(&began.elapsed()));
    }
}
