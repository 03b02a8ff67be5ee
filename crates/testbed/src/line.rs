//! A line: the bandwidth that connections share in one direction.
//!
//! ```text
//!   connection a ─┐
//!   connection b ─┼─▶ │ a │ b │ c │ a │ b │ a │ b │ ─▶ latency ─▶ receivers
//!   connection c ─┘    turns of at most 10 ms
//! ```
//!
//! A connection books its next turn only when its last one has begun. So busy connections get equal shares,
//! the line does not idle between turns, and a backlog waits at its sender.
//!
//! HAZARD: on loopback, Linux gives the sender's own socket a buffer of megabytes, which a proxy cannot
//! shrink. A write therefore blocks later than on a real line.

use std::num::NonZeroU64;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

const TURNS_PER_SECOND: u64 = 100;

/// The capacity of a link in one direction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bandwidth {
    bytes_per_second: Option<NonZeroU64>,
}

impl Bandwidth {
    /// No limit.
    pub const UNLIMITED: Self = Self { bytes_per_second: None };

    /// This many kbit/s.
    ///
    /// # Panics
    /// If it is zero.
    pub const fn kilobits(per_second: u64) -> Self {
        assert!(per_second > 0, "to stop all traffic, cut the link");
        Self { bytes_per_second: NonZeroU64::new(per_second * 1_000 / 8) }
    }

    /// This many Mbit/s.
    ///
    /// # Panics
    /// If it is zero.
    pub const fn megabits(per_second: u64) -> Self {
        Self::kilobits(per_second * 1_000)
    }

    /// The time for which this many bytes occupy a link.
    pub fn time_for(self, bytes: u64) -> Duration {
        self.bytes_per_second.map_or(Duration::ZERO, |rate| {
            Duration::from_secs_f64(bytes as f64 / rate.get() as f64)
        })
    }
}

/// A handle of a line. A new one has no limit.
#[derive(Clone, Debug)]
pub(crate) struct Line(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    bandwidth: Bandwidth,
    /// The end of the last booked turn.
    free_at: Instant,
}

/// The period in which a connection sends `len` bytes.
pub(crate) struct Turn {
    pub(crate) len: usize,
    pub(crate) begin: Instant,
    pub(crate) end: Instant,
}

impl Default for Line {
    fn default() -> Self {
        let state = State { bandwidth: Bandwidth::UNLIMITED, free_at: Instant::now() };
        Self(Arc::new(Mutex::new(state)))
    }
}

impl Line {
    pub(crate) fn bandwidth(&self) -> Bandwidth {
        self.state().bandwidth
    }

    /// Applies to all turns that are not booked yet.
    pub(crate) fn set_bandwidth(&self, bandwidth: Bandwidth) {
        self.state().bandwidth = bandwidth;
    }

    /// Books the next free turn for at most `len` bytes. Returns `None` if the line has no limit.
    pub(crate) fn book(&self, len: usize) -> Option<Turn> {
        let mut state = self.state();
        let len = (state.bandwidth.bytes_per_second?.get() / TURNS_PER_SECOND).clamp(1, len as u64);
        let begin = state.free_at.max(Instant::now());
        let end = begin + state.bandwidth.time_for(len);
        state.free_at = end;
        Some(Turn { len: len as usize, begin, end })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("nothing panics while it holds the line")
    }
}
