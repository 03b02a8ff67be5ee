//! One direction of a link: its latency, its rate, and whether it is cut.
//!
//! A byte that is sent at `t` arrives at `max(t, last heal) + latency + jitter`, after every earlier byte of
//! its connection, and never during a cut. A cut loses no data: TCP would retransmit the dropped packets, so
//! the bytes wait and arrive one latency after the heal.

use std::io;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::net::tcp::WriteHalf;
use tokio::sync::watch;
use tokio::time::Instant;

/// With a rate limit, bytes are delivered in this many pieces per second, so that a slow link delivers
/// steadily.
const PIECES_PER_SECOND: u64 = 20;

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
    /// Bytes per second over all connections. `None` for no limit.
    rate: Option<NonZeroU64>,
    cut: bool,
    /// The end of the last cut. `None` if never cut.
    healed_at: Option<Instant>,
}

#[derive(Debug)]
struct Gate {
    /// Bytes that may still pass before a connection is reset. `None` for no reset.
    reset_after: Option<u64>,
    /// The number of resets of the whole link. Bytes of connections from before the last one are lost.
    resets: u64,
    /// With a rate limit, the time at which the last reserved byte is delivered.
    free_at: Instant,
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

/// Applies the current latency, rate limit and cuts of a [`Way`] to one connection.
#[derive(Clone)]
pub(crate) struct Shaper {
    way: Way,
    shape: watch::Receiver<Shape>,
    /// The number of resets when the connection was accepted.
    resets: u64,
}

impl Way {
    pub(crate) fn new() -> Self {
        let shape = Shape {
            latency: Duration::ZERO,
            jitter: Duration::ZERO,
            rate: None,
            cut: false,
            healed_at: None,
        };
        Self(Arc::new(State {
            shape: watch::Sender::new(shape),
            gate: Mutex::new(Gate { reset_after: None, resets: 0, free_at: Instant::now() }),
            taken: AtomicU64::new(0),
            delivered: AtomicU64::new(0),
        }))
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

    /// Limits the bytes per second over all connections. `None` for no limit.
    pub fn set_rate(&self, bytes_per_second: Option<NonZeroU64>) {
        self.gate().free_at = Instant::now();
        self.0.shape.send_modify(|shape| shape.rate = bytes_per_second);
    }

    /// Blocks all traffic, as a partition does. No byte is delivered after this returns: connections stay
    /// open, new ones hang, and bytes wait for the heal. When a connection has buffered
    /// `LinkOptions::in_flight_max` bytes, its sender's socket fills up and blocks.
    pub fn cut(&self) {
        let _gate = self.gate();
        self.0.shape.send_modify(|shape| shape.cut = true);
    }

    /// Ends a cut. Buffered bytes arrive one latency from now. Does nothing if this direction is not cut.
    pub fn heal(&self) {
        self.0.shape.send_if_modified(|shape| {
            let was_cut = std::mem::replace(&mut shape.cut, false);
            if was_cut {
                shape.healed_at = Some(Instant::now());
            }
            was_cut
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

    /// Waits until the rate limit admits the next piece of at most `bytes` bytes. Returns its length.
    pub(crate) async fn wait_for_rate(&mut self, bytes: usize) -> usize {
        loop {
            let Some(rate) = self.shape.borrow_and_update().rate else { return bytes };
            let piece = (rate.get() / PIECES_PER_SECOND).clamp(1, bytes as u64);
            let due = {
                let mut gate = self.way.gate();
                let duration = Duration::from_secs_f64(piece as f64 / rate.get() as f64);
                gate.free_at = gate.free_at.max(Instant::now()) + duration;
                gate.free_at
            };
            tokio::select! {
                () = tokio::time::sleep_until(due) => return piece as usize,
                // The rate may have changed, so reserve again.
                () = self.change() => {}
            }
        }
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
