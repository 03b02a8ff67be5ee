//! Moves the bytes of a tunnel from its caller to its target, within a window.
//!
//! ```text
//!   connection ─▶ send ── data ──▶ forward ─▶ target
//!                  ▲────── credit ────┘
//! ```
//!
//! HTTP/2 alone would let each caller queue 16 MiB at the relay. So the caller sends only bytes for which it has
//! credit, and the relay grants new credit once the target has accepted them.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::StreamExt;
use futures::future::pending;
use futures::stream::BoxStream;
use latitude_rpc::net::Connection;
use latitude_rpc::pb::peer::Chunk;
use prometheus_client::metrics::counter::Counter;
use tokio::io::{
    AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, ReadBuf, duplex, join,
};
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::Status;

use super::budget::{Reservation, WINDOW_MIN};

/// The most data in a chunk, and the smallest grant. The window holds both, so the caller never waits for credit
/// that the relay withholds.
pub(crate) const CHUNK_LEN: usize = WINDOW_MIN / 2;
/// The limit for unread bytes at the caller. Credit arrives behind them, and HTTP/2 may not read until it can write.
/// So this exceeds the HTTP/2 window of the tunnelled connection, which stops the target first.
const UNREAD_MAX: usize = 40 << 20;

/// The chunks from the other end of the call.
type Chunks = BoxStream<'static, Result<Chunk, Status>>;

/// Returns the caller's end of a tunnel, and the task that moves its bytes. Either ends with the other.
pub(super) fn connect(
    requests: mpsc::Sender<Chunk>,
    replies: Chunks,
) -> (Connection, impl Future<Output = ()> + Send) {
    let ((writer, written), (received, unread)) = (duplex(WINDOW_MIN), duplex(UNREAD_MAX));
    let dropped = CancellationToken::new();
    let reader = Reader { unread, _end_task: dropped.clone().drop_guard() };
    let carry = async move {
        let credit = Semaphore::new(WINDOW_MIN);
        tokio::select! {
            biased;
            () = dropped.cancelled() => {}
            () = send(written, &credit, requests) => {}
            () = receive(replies, &credit, received) => {}
        }
    };
    (Connection::new(join(reader, writer)), carry)
}

struct Reader {
    unread: DuplexStream,
    _end_task: DropGuard,
}

impl AsyncRead for Reader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.unread).poll_read(cx, buf)
    }
}

async fn send(mut written: DuplexStream, credit: &Semaphore, requests: mpsc::Sender<Chunk>) {
    let mut buffer = vec![0; CHUNK_LEN];
    while let Ok(len @ 1..) = written.read(&mut buffer).await {
        let Ok(spent) = credit.acquire_many(len as u32).await else { return };
        spent.forget();
        if requests.send(data_chunk(&buffer[..len])).await.is_err() {
            // The call has ended, but its refusal or its last replies may still be unread.
            pending::<()>().await;
        }
    }
}

async fn receive(mut replies: Chunks, credit: &Semaphore, mut received: DuplexStream) {
    while let Some(Ok(chunk)) = replies.next().await {
        let room = (u32::MAX as usize).saturating_sub(credit.available_permits());
        credit.add_permits(room.min(chunk.credit as usize));
        if received.write_all(&chunk.data).await.is_err() {
            return;
        }
    }
}

pub(crate) fn data_chunk(data: &[u8]) -> Chunk {
    Chunk { data: Bytes::copy_from_slice(data), ..Chunk::default() }
}

/// Writes the caller's bytes to the target, at the relay. Returns why the tunnel has ended.
///
/// It receives chunks even while the target accepts nothing. Otherwise it would notice neither a caller that exceeds
/// its window nor one that has left.
pub(crate) async fn forward(
    mut requests: Chunks,
    mut target: impl AsyncWrite + Unpin,
    replies: &mpsc::Sender<Result<Chunk, Status>>,
    mut reservation: Reservation,
    relayed_bytes: &Counter,
) -> &'static str {
    // The queue holds copies, because a small chunk can keep a large buffer of the decoder alive.
    let mut queue = VecDeque::<u8>::new();
    let mut credit = WINDOW_MIN;
    loop {
        debug_assert!(queue.len() + credit <= reservation.window());
        let grant = reservation.window() - queue.len() - credit;
        tokio::select! {
            biased;
            written = target.write(queue.as_slices().0), if !queue.is_empty() => {
                let Ok(len @ 1..) = written else { return "the connection to the target broke" };
                queue.drain(..len);
                relayed_bytes.inc_by(len as u64);
            }
            permit = replies.reserve(), if grant >= CHUNK_LEN => {
                let Ok(permit) = permit else { return "the caller has left" };
                permit.send(Ok(Chunk { credit: grant as u32, ..Chunk::default() }));
                credit += grant;
            }
            chunk = requests.next() => {
                let Some(Ok(Chunk { data, .. })) = chunk else { return "the caller has left" };
                if data.len() > credit {
                    return "the caller exceeded its window";
                }
                credit -= data.len();
                reservation.on_used();
                // A full chunk shows that bytes wait at the caller.
                if data.len() >= CHUNK_LEN {
                    reservation.widen();
                }
                queue.reserve_exact(reservation.window() - queue.len());
                queue.extend(&data[..]);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::stream;
    use latitude_types::NodeId;
    use tokio::task::JoinHandle;
    use tokio::time::timeout;
    use tokio_stream::wrappers::ReceiverStream;

    use super::super::budget::{Budget, WINDOW_MAX};
    use super::*;

    const SOCKET_BYTES: usize = 5000;
    const STALL: Duration = Duration::from_secs(1);

    /// Starts a relay. Returns the target's socket and the relay's task.
    fn relay(
        requests: Chunks,
        replies: mpsc::Sender<Result<Chunk, Status>>,
    ) -> (DuplexStream, JoinHandle<&'static str>) {
        let reservation = Budget::new(512 << 20, 1024).reserve((NodeId(1), NodeId(2))).unwrap();
        let (socket, target) = duplex(SOCKET_BYTES);
        let task = async move {
            forward(requests, socket, &replies, reservation, &Counter::default()).await
        };
        (target, tokio::spawn(task))
    }

    /// Opens a tunnel whose caller receives `reply` before any credit.
    fn tunnel(reply: &[u8]) -> (Connection, DuplexStream, JoinHandle<&'static str>) {
        let ((requests, at_relay), (replies, at_caller)) = (mpsc::channel(1), mpsc::channel(1));
        replies.try_send(Ok(data_chunk(reply))).unwrap();
        let (caller, carry) = connect(requests, ReceiverStream::new(at_caller).boxed());
        tokio::spawn(carry);
        let (target, task) = relay(ReceiverStream::new(at_relay).map(Ok).boxed(), replies);
        (caller, target, task)
    }

    #[tokio::test(start_paused = true)]
    async fn megabytes_arrive_intact_although_the_caller_reads_only_after_it_has_written() {
        let bytes = (0..=250).collect::<Vec<u8>>().repeat(20_000);
        let (mut caller, mut target, _task) = tunnel(&bytes);
        let (mut forth, mut back) = (vec![0; bytes.len()], vec![0; bytes.len()]);
        let transfer =
            async { tokio::try_join!(caller.write_all(&bytes), target.read_exact(&mut forth)) };
        timeout(STALL, transfer).await.unwrap().unwrap();
        caller.read_exact(&mut back).await.unwrap();
        assert!(forth == bytes && back == bytes);
    }

    #[tokio::test(start_paused = true)]
    async fn a_target_that_stops_reading_stops_the_caller_who_can_still_leave() {
        let (mut caller, _target, task) = tunnel(&[]);
        let (bytes, mut accepted) = (vec![0; CHUNK_LEN], 0);
        while let Ok(written) = timeout(STALL, caller.write(&bytes)).await {
            accepted += written.unwrap();
            // The caller's own buffers hold three chunks.
            assert!(accepted <= WINDOW_MAX + SOCKET_BYTES + 3 * CHUNK_LEN);
        }
        assert!(accepted >= WINDOW_MAX, "{accepted}");
        drop(caller);
        assert_eq!(timeout(STALL, task).await.unwrap().unwrap(), "the caller has left");
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_that_exceeds_its_window_is_closed() {
        for (len, end) in [
            (WINDOW_MIN, "the caller has left"),
            (WINDOW_MIN + 1, "the caller exceeded its window"),
        ] {
            let chunks: Vec<_> = vec![0; len].chunks(100).map(data_chunk).collect();
            let (replies, _unread) = mpsc::channel(1);
            let (_target, task) = relay(stream::iter(chunks).map(Ok).boxed(), replies);
            assert_eq!(task.await.unwrap(), end);
        }
    }
}
