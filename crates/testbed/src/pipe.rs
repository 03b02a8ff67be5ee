//! One direction of one connection: a queue in which bytes wait until they are due.
//!
//! ```text
//!   sender ──▶ read, wait for the line ──▶ queue, bounded in bytes ──▶ write when due ──▶ receiver
//! ```
//!
//! A half-close and a reset are queued like data. They therefore have the same latency, keep their order, and
//! do not arrive during a cut.

use std::convert::Infallible;
use std::sync::Arc;

use rand::RngExt;
use rand::rngs::SmallRng;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{Barrier, Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::way::{Shaper, WriteOutcome};

/// The maximum number of bytes read at once.
const CHUNK_LEN_MAX: usize = 64 * 1024;

/// The overhead of a chunk, so that a stream of single bytes is bounded too.
const CHUNK_OVERHEAD: usize = 128;

/// The smallest capacity of a queue that can hold a chunk.
pub(crate) const CAPACITY_MIN: usize = CHUNK_LEN_MAX + CHUNK_OVERHEAD;

/// The connection must be reset at both ends.
#[derive(Debug)]
pub(crate) struct Broken;

/// One direction of a connection.
pub(crate) struct Pipe<'a> {
    pub(crate) shaper: Shaper,
    pub(crate) sender: ReadHalf<'a>,
    pub(crate) receiver: WriteHalf<'a>,
    /// Notified by the other direction when it detects that this sender has closed its socket.
    pub(crate) sender_gone: &'a Notify,
    /// Notifies the other direction that this receiver has closed its socket.
    pub(crate) receiver_gone: &'a Notify,
    /// Both directions wait here after they have delivered the end of their data.
    pub(crate) both_ended: &'a Barrier,
    /// The capacity of the queue in bytes, at least [`CAPACITY_MIN`].
    pub(crate) capacity: usize,
    pub(crate) rng: SmallRng,
}

enum Item {
    Chunk(Chunk),
    /// The sender has closed its writing half.
    End {
        sent_at: Instant,
    },
    /// The sender has reset or fully closed the connection.
    Reset {
        sent_at: Instant,
    },
}

struct Chunk {
    bytes: Vec<u8>,
    sent_at: Instant,
    _permit: OwnedSemaphorePermit,
}

impl Pipe<'_> {
    /// Forwards data until both directions have ended, or the connection breaks.
    pub(crate) async fn forward(self) -> Result<(), Broken> {
        let (queue_in, queue_out) = unbounded_channel();
        let capacity =
            Arc::new(Semaphore::new(self.capacity.clamp(CAPACITY_MIN, Semaphore::MAX_PERMITS)));
        let read_side = self.shaper.clone();
        tokio::select! {
            never = read_loop(self.sender, read_side, queue_in, capacity, self.sender_gone) => match never {},
            ended = write_loop(
                self.shaper,
                queue_out,
                self.receiver,
                self.rng,
                self.receiver_gone,
                self.both_ended,
            ) => ended,
        }
    }
}

/// Reads from the sender into the queue. Never returns; [`write_loop`] ends the connection.
async fn read_loop(
    mut sender: ReadHalf<'_>,
    mut shaper: Shaper,
    queue: UnboundedSender<Item>,
    capacity: Arc<Semaphore>,
    sender_gone: &Notify,
) -> Infallible {
    let put = |item| {
        queue.send(item).expect("the receiving half lives in the same task, as long as this one");
    };
    let read_all = async {
        let mut buffer = vec![0; CHUNK_LEN_MAX];
        loop {
            let Ok(len) = sender.read(&mut buffer).await else { return };
            if len == 0 {
                put(Item::End { sent_at: Instant::now() });
                // A later write to the sender may detect that it has fully closed the connection.
                return std::future::pending().await;
            }
            shaper.count_taken(len);
            let mut rest = &buffer[..len];
            while !rest.is_empty() {
                let (len, sent_at) = shaper.wait_for_turn(rest.len()).await;
                let cost = u32::try_from(len + CHUNK_OVERHEAD).expect("a chunk is small");
                let permit = capacity
                    .clone()
                    .acquire_many_owned(cost)
                    .await
                    .expect("the semaphore is never closed");
                put(Item::Chunk(Chunk { bytes: rest[..len].to_vec(), sent_at, _permit: permit }));
                rest = &rest[len..];
            }
        }
    };
    tokio::select! {
        () = read_all => {}
        () = sender_gone.notified() => {}
    }
    put(Item::Reset { sent_at: Instant::now() });
    std::future::pending().await
}

/// Writes data to the receiver when it is due.
async fn write_loop(
    mut shaper: Shaper,
    mut queue: UnboundedReceiver<Item>,
    mut receiver: WriteHalf<'_>,
    mut rng: SmallRng,
    receiver_gone: &Notify,
    both_ended: &Barrier,
) -> Result<(), Broken> {
    loop {
        let item = next(&mut queue).await;
        let jitter_share = rng.random();
        match item {
            Item::Chunk(chunk) => {
                shaper.wait_until_carried(chunk.bytes.len()).await;
                shaper.wait_for_arrival(chunk.sent_at, jitter_share).await;
                if !deliver(&mut shaper, &chunk, jitter_share, &receiver).await? {
                    break;
                }
            }
            Item::End { sent_at } => {
                shaper.wait_for_arrival(sent_at, jitter_share).await;
                if receiver.shutdown().await.is_err() {
                    break;
                }
                tokio::select! {
                    _ = both_ended.wait() => return Ok(()),
                    // Only a reset can follow an end.
                    reset = next(&mut queue) => {
                        if let Item::Reset { sent_at } = reset {
                            shaper.wait_for_arrival(sent_at, jitter_share).await;
                        }
                        return Err(Broken);
                    }
                }
            }
            Item::Reset { sent_at } => {
                shaper.wait_for_arrival(sent_at, jitter_share).await;
                return Err(Broken);
            }
        }
    }
    // The receiver has closed its socket. Its host would respond with a reset, which travels back to the
    // sender. Data that the sender sends in the meantime is lost.
    receiver_gone.notify_one();
    loop {
        if let Item::Reset { .. } = next(&mut queue).await {
            return Err(Broken);
        }
    }
}

/// Writes one chunk that is due. Returns `false` if the receiver has closed its socket.
async fn deliver(
    shaper: &mut Shaper,
    chunk: &Chunk,
    jitter_share: f64,
    receiver: &WriteHalf<'_>,
) -> Result<bool, Broken> {
    let mut rest = &chunk.bytes[..];
    while !rest.is_empty() {
        if receiver.writable().await.is_err() {
            return Ok(false);
        }
        // Wait again if this direction has been cut in the meantime.
        shaper.wait_for_arrival(chunk.sent_at, jitter_share).await;
        match shaper.pass(rest, receiver) {
            Ok(WriteOutcome::Written(passed)) => rest = &rest[passed..],
            Ok(WriteOutcome::Held) => {}
            Ok(WriteOutcome::Reset) => return Err(Broken),
            Err(_) => return Ok(false),
        }
    }
    Ok(true)
}

async fn next(queue: &mut UnboundedReceiver<Item>) -> Item {
    queue.recv().await.expect("the sending half lives in the same task, as long as this one")
}
