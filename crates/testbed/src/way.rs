//! One direction of a link: its latency, its bandwidth, and whether it is cut.
//!
//! A byte that is sent at `t` arrives at `max(t, last heal) + latency + jitter`, after every earlier byte of
//! its connection, and never during a cut. A cut loses no data: TCP would retransmit the dropped packets, so
//! the bytes wait and arrive one latency after the heal.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::net::tcp::WriteHalf;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::line::{Bandwidth, Line};

/// The largest read that passes a direction which drops large packets, in bytes.
const PACKET_MAX: usize = 1_400;

/// A handle of one direction of a link. Its settings can change while bytes are in flight.
#[derive(Clone, Debug)]
pub struct Way(Arc<State>);

/// The byte counts of one direction over all connections, since the link was opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct WayCounts {
    /// Bytes read from the senders.
    pub taken: u64,
    /// Bytes written to the receivers. `delivered ≤ taken`; the rest is in flight, buffered during a cut, or
    /// lost by a reset.
    pub delivered: u64,
}

#[derive(Debug)]
struct State {
    line: Line,
    shape: watch::Sender<Shape>,
    /// Locked while bytes are written, so that none passes after [`Way::cut`] has returned.
    gate: Mutex<Gate>,
    taken: AtomicU64,
    delivered: AtomicU64,
}

#[derive(Clone, Copy, Debug)]
struct Shape {
    latency: Duration,
    /// Zero for none.
    jitter: Duration,
    cut: bool,
    drops_large_packets: bool,
    /// The end of the last cut. `None` if never cut.
    healed_at: Option<Instant>,
}

#[derive(Debug)]
struct Gate {
    /// Bytes that may still pass before a connection is reset. `None` for no reset.
    reset_after: Option<u64>,
    /// The number of resets of the whole link. Bytes of connections from before the last one are lost.
    resets: u64,
}

/// The result of an attempt to write bytes to the receiver.
pub(crate) enum WriteOutcome {
    /// This many bytes were written.
    Written(usize),
    /// Nothing was written, because the direction is cut or the receiver's buffer is full.
    Held,
    /// Nothing was written, and the connection must be reset.
    Reset,
}

/// Applies the current latency, bandwidth and cuts of a [`Way`] to one connection.
#[derive(Clone)]
pub(crate) struct Shaper {
    way: Way,
    shape: watch::Receiver<Shape>,
    /// The number of resets when the connection was accepted.
    resets: u64,
}

impl Way {
    pub(crate) fn new(line: Line) -> Self {
        let shape = Shape {
            latency: Duration::ZERO,
            jitter: Duration::ZERO,
            cut: false,
            drops_large_packets: false,
            healed_at: None,
        };
        Self(Arc::new(State {
            line,
            shape: watch::Sender::new(shape),
            gate: Mutex::new(Gate { reset_after: None, resets: 0 }),
            taken: AtomicU64::new(0),
            delivered: AtomicU64::new(0),
        }))
    }

    /// The latency, without jitter.
    pub fn latency(&self) -> Duration {
        self.0.shape.borrow().latency
    }

    /// Sets the latency, also for bytes in flight. Timers add up to a millisecond.
    pub fn set_latency(&self, latency: Duration) {
        self.0.shape.send_modify(|shape| shape.latency = latency);
    }

    /// Adds a uniformly distributed delay of up to `max` to each chunk, using the link's seed. Bytes keep
    /// their order, because a chunk also waits for earlier chunks.
    pub fn set_jitter(&self, max: Duration) {
        self.0.shape.send_modify(|shape| shape.jitter = max);
    }

    /// Sets the bandwidth that all connections share. In a [`Wan`](crate::Wan), they share it with the other
    /// links between the same regions.
    pub fn set_bandwidth(&self, bandwidth: Bandwidth) {
        self.0.line.set_bandwidth(bandwidth);
    }

    /// Blocks all traffic, as a partition does. No byte is delivered after this returns: connections stay
    /// open, new ones hang, and bytes wait for the heal. When a connection has buffered
    /// `LinkOptions::in_flight_max` bytes, its sender's socket fills up and blocks.
    pub fn cut(&self) {
        let _gate = self.gate();
        self.0.shape.send_modify(|shape| shape.cut = true);
    }

    /// Drops large packets until the heal, as a link with a wrong MTU does. A connection stalls when it sends more
    /// than 1,400 bytes at once.
    pub fn drop_large_packets(&self) {
        self.0.shape.send_modify(|shape| shape.drops_large_packets = true);
    }

    /// Ends a cut, and the loss of large packets. Buffered bytes arrive one latency from now. Does nothing if this
    /// direction has neither fault.
    pub fn heal(&self) {
        self.0.shape.send_if_modified(|shape| {
            let was_broken = shape.cut || shape.drops_large_packets;
            if was_broken {
                (shape.cut, shape.drops_large_packets) = (false, false);
                shape.healed_at = Some(Instant::now());
            }
            was_broken
        });
    }

    /// Whether this direction is cut.
    pub fn is_cut(&self) -> bool {
        self.0.shape.borrow().cut
    }

    /// Delivers `bytes` more bytes, then resets the connection that carries the next byte. This happens once.
    /// In the reply direction, zero drops the whole next reply after its request was served.
    pub fn reset_after_bytes(&self, bytes: u64) {
        self.gate().reset_after = Some(bytes);
    }

    /// Discards the bytes of all open connections. None is delivered after this returns.
    pub(crate) fn discard_in_flight(&self) {
        self.gate().resets += 1;
    }

    /// Returns the byte counts.
    pub fn counts(&self) -> WayCounts {
        // Load `delivered` first, so that it cannot exceed `taken`.
        let delivered = self.0.delivered.load(Ordering::Acquire);
        WayCounts { taken: self.0.taken.load(Ordering::Acquire), delivered }
    }

    pub(crate) fn shaper(&self) -> Shaper {
        let resets = self.gate().resets;
        Shaper { way: self.clone(), shape: self.0.shape.subscribe(), resets }
    }

    fn gate(&self) -> MutexGuard<'_, Gate> {
        self.0.gate.lock().expect("nothing panics while it holds the gate")
    }
}

impl Shaper {
    /// Counts bytes read from a sender.
    pub(crate) fn count_taken(&self, bytes: usize) {
        self.way.0.taken.fetch_add(bytes as u64, Ordering::Release);
    }

    /// Waits until this direction carries a packet of this length.
    pub(crate) async fn wait_until_carried(&mut self, len: usize) {
        while len > PACKET_MAX && self.shape.borrow_and_update().drops_large_packets {
            self.change().await;
        }
    }

    /// Waits until data that was sent at `sent_at` arrives. `jitter_share`, in 0..1, is its fraction of the
    /// maximum jitter.
    pub(crate) async fn wait_for_arrival(&mut self, sent_at: Instant, jitter_share: f64) {
        loop {
            let shape = *self.shape.borrow_and_update();
            if shape.cut {
                self.change().await;
                continue;
            }
            let sent_at = shape.healed_at.map_or(sent_at, |healed_at| sent_at.max(healed_at));
            let due = sent_at + shape.latency + shape.jitter.mul_f64(jitter_share);
            if due <= Instant::now() {
                return;
            }
            tokio::select! {
                () = tokio::time::sleep_until(due) => {}
                () = self.change() => {}
            }
        }
    }

    /// Waits for this connection's turn to send at most `len` bytes. Returns their number, and the time at
    /// which the last of them is sent.
    pub(crate) async fn wait_for_turn(&mut self, len: usize) -> (usize, Instant) {
        let Some(turn) = self.way.0.line.book(len) else { return (len, Instant::now()) };
        tokio::time::sleep_until(turn.begin).await;
        // Bytes that were sent during a cut would all arrive at once after it.
        while self.shape.borrow_and_update().cut {
            self.change().await;
        }
        (turn.len, turn.end)
    }

    /// Writes bytes to their receiver, unless this direction is cut or the connection must be reset.
    pub(crate) fn pass(&self, bytes: &[u8], receiver: &WriteHalf<'_>) -> io::Result<WriteOutcome> {
        let mut gate = self.way.gate();
        if gate.resets != self.resets {
            return Ok(WriteOutcome::Reset);
        }
        if self.way.is_cut() {
            return Ok(WriteOutcome::Held);
        }
        let may_pass = match gate.reset_after {
            Some(0) => {
                gate.reset_after = None;
                return Ok(WriteOutcome::Reset);
            }
            Some(left) => bytes.len().min(usize::try_from(left).unwrap_or(usize::MAX)),
            None => bytes.len(),
        };
        let passed = match receiver.try_write(&bytes[..may_pass]) {
            Ok(passed) => passed,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                return Ok(WriteOutcome::Held);
            }
            Err(error) => return Err(error),
        };
        if let Some(left) = &mut gate.reset_after {
            *left -= passed as u64;
        }
        self.way.0.delivered.fetch_add(passed as u64, Ordering::Release);
        Ok(WriteOutcome::Written(passed))
    }

    async fn change(&mut self) {
        self.shape.changed().await.expect("a shaper keeps its way, which owns the sender, alive");
    }
}
