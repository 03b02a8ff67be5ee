//! Counts the bytes that a connection receives. They prove that the node is alive, long before a large message
//! is complete. Sent bytes prove nothing, because the kernel accepts megabytes for a dead node.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use latitude_rpc::net::Connection;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, sleep};

/// A transfer below this rate counts as stuck.
pub(crate) const BYTES_PER_SECOND_MIN: u64 = 8 << 10;

/// The received bytes of one connection. Clones share the count.
#[derive(Clone, Default)]
pub(crate) struct Traffic(Arc<Mutex<Received>>);

#[derive(Default)]
struct Received {
    bytes: u64,
    at: Option<Instant>,
}

impl Traffic {
    /// Wraps a socket, so that its bytes are counted.
    pub(crate) fn meter(&self, socket: Connection) -> Connection {
        Connection::new(Metered { socket, traffic: self.clone() })
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.0.lock().bytes
    }

    pub(crate) fn received_at(&self) -> Option<Instant> {
        self.0.lock().at
    }

    /// Waits until nothing has arrived for `length`, counted from now.
    pub(crate) async fn silence(&self, length: Duration) {
        let mut left = length;
        while !left.is_zero() {
            sleep(left).await;
            left =
                self.received_at().map_or(Duration::ZERO, |at| length.saturating_sub(at.elapsed()));
        }
    }
}

struct Metered {
    socket: Connection,
    traffic: Traffic,
}

impl AsyncRead for Metered {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.socket).poll_read(cx, buf))?;
        if buf.filled().len() > before {
            let mut received = self.traffic.0.lock();
            received.bytes += (buf.filled().len() - before) as u64;
            received.at = Some(Instant::now());
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Metered {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }
}
