//! Sends the small frames of many watches on one HTTP/2 connection with one write.
//!
//! The HTTP/2 library makes a separate write and flush for each frame of 256 bytes or more. Without this buffer, an
//! event would cost one system call and one TCP segment for each watch.
//!
//! ```text
//!   poll 1   write ─▶ buffer, and wake this task    the other watches run, and add their frames
//!   poll 2   read  ─▶ first send the buffer
//! ```
//!
//! HAZARD: a flush does not send the buffer. That is correct only for HTTP/2, which reads in each poll of its task.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::GuardedIo;

/// The largest buffer. It is also the largest record of TLS.
const GATHERED_MAX: usize = 16 << 10;

/// A connection's byte stream, which gathers small writes while the connection has many watches.
pub(crate) struct GatheringIo {
    io: GuardedIo,
    /// The accepted bytes that are not written yet. `None` once they are also flushed.
    gathered: Option<Vec<u8>>,
}

impl GatheringIo {
    pub(crate) fn new(io: GuardedIo) -> Self {
        Self { io, gathered: None }
    }

    /// Keeps a write for the task's next poll, if it fits. Returns its length.
    fn gather(&mut self, parts: &[IoSlice<'_>], cx: &Context<'_>) -> Option<usize> {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        let fits = self.gathered.as_ref().map_or(0, Vec::len) + len <= GATHERED_MAX;
        if !fits || !self.io.connection().gathers_writes() {
            return None;
        }
        let gathered = self.gathered.get_or_insert_with(|| {
            // A task that wakes itself runs after the tasks that are ready now, so no timer is needed.
            cx.waker().wake_by_ref();
            Vec::new()
        });
        parts.iter().for_each(|part| gathered.extend_from_slice(part));
        Some(len)
    }

    /// Writes and flushes the buffer. If the socket is full, it wakes the task later.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(gathered) = &mut self.gathered else { return Poll::Ready(Ok(())) };
        while !gathered.is_empty() {
            match ready!(Pin::new(&mut self.io).poll_write(cx, gathered))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => drop(gathered.drain(..written)),
            }
        }
        ready!(Pin::new(&mut self.io).poll_flush(cx))?;
        self.gathered = None;
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for GatheringIo {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // A full socket must not stop the reads, because the client may be waiting to write too.
        let _may_be_pending = self.poll_send(cx)?;
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl AsyncWrite for GatheringIo {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        if let Some(len) = self.gather(&[IoSlice::new(buf)], cx) {
            return Poll::Ready(Ok(len));
        }
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let Some(len) = self.gather(parts, cx) {
            return Poll::Ready(Ok(len));
        }
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.io).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.gathered {
            Some(_) => Poll::Ready(Ok(())),
            None => Pin::new(&mut self.io).poll_flush(cx),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::{Wake, Waker};

    use futures::FutureExt;
    use latitude_rpc::net;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter, DuplexStream, duplex};

    use super::*;
    use crate::api::connections::{Connections, GATHERING_WATCHES_MIN};
    use crate::api::watches::Slot;

    /// A connection with these many watches. Like TLS, its socket holds bytes back until a flush.
    fn connect(watches: usize, socket_len: usize) -> (DuplexStream, GatheringIo, Vec<Arc<Slot>>) {
        let connections = Arc::new(Connections::new(8, 1 << 20));
        let (client, socket) = duplex(socket_len);
        let io =
            connections.admit(net::Connection::new(BufWriter::with_capacity(16, socket))).unwrap();
        let slot = |_| connections.watches.assign_slot(io.connection(), None, 1).unwrap();
        let slots = (0..watches).map(slot).collect();
        (client, GatheringIo::new(io), slots)
    }

    async fn send(io: &mut GatheringIo, bytes: &[u8]) {
        io.write_all(bytes).await.unwrap();
        io.flush().await.unwrap();
    }

    fn received(client: &mut DuplexStream) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(1 << 20);
        while let Some(Ok(1..)) = client.read_buf(&mut bytes).now_or_never() {}
        bytes
    }

    fn take_turn(io: &mut GatheringIo) {
        assert!(io.read_u8().now_or_never().is_none());
    }

    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    #[tokio::test]
    async fn small_writes_wake_the_task_and_leave_together_in_its_next_turn() {
        let (mut client, mut io, _slots) = connect(GATHERING_WATCHES_MIN, 64);
        let woken = Arc::new(Woken(false.into()));
        let waker = Waker::from(Arc::clone(&woken));
        assert!(Pin::new(&mut io).poll_write(&mut Context::from_waker(&waker), b"a").is_ready());
        assert!(woken.0.load(Ordering::Relaxed));
        send(&mut io, b"b").await;
        assert_eq!(received(&mut client), b"");
        take_turn(&mut io);
        assert_eq!(received(&mut client), b"ab");
    }

    #[tokio::test]
    async fn with_few_watches_or_http1_a_flush_sends_everything() {
        let (mut client, mut io, mut slots) = connect(GATHERING_WATCHES_MIN, 64);
        send(&mut io, b"a").await;
        slots.pop();
        send(&mut io, b"b").await;
        assert_eq!(received(&mut client), b"ab");

        let (mut client, mut io, _slots) = connect(GATHERING_WATCHES_MIN, 64);
        io.io.connection().expect_no_pings();
        send(&mut io, b"c").await;
        assert_eq!(received(&mut client), b"c");
    }

    #[tokio::test]
    async fn a_write_that_does_not_fit_follows_the_buffer_at_once() {
        let (mut client, mut io, _slots) = connect(GATHERING_WATCHES_MIN, 1 << 20);
        send(&mut io, &[1; GATHERED_MAX]).await;
        assert_eq!(received(&mut client), b"");
        send(&mut io, &[2]).await;
        assert_eq!(received(&mut client), [&[1; GATHERED_MAX][..], &[2]].concat());
    }

    #[tokio::test]
    async fn a_full_socket_stops_the_writes_but_not_the_reads_and_loses_no_byte() {
        let (mut client, mut io, _slots) = connect(GATHERING_WATCHES_MIN, 64);
        let bytes: Vec<u8> = (0..GATHERED_MAX).map(|index| (index % 251) as u8).collect();
        send(&mut io, &bytes).await;
        client.write_u8(7).await.unwrap();
        assert_eq!(io.read_u8().now_or_never().unwrap().unwrap(), 7);
        assert!(io.write(&bytes).now_or_never().is_none());

        // The shutdown sends the rest.
        let mut all = Vec::new();
        tokio::try_join!(io.shutdown(), client.read_to_end(&mut all)).unwrap();
        assert_eq!(all, bytes);
    }

    #[tokio::test]
    async fn a_read_reports_the_failure_of_a_gathered_write() {
        let (client, mut io, _slots) = connect(GATHERING_WATCHES_MIN, 64);
        send(&mut io, b"a").await;
        drop(client);
        assert_eq!(io.read_u8().await.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }
}
