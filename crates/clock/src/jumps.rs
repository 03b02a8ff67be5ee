//! Decides how long a lock still holds after the cluster's clock has jumped ahead.
//!
//! A lock expires at a timestamp, but its holder counts real time. A jump skips timestamps, so the lock is due early.
//!
//! ```text
//!   clock       renewal ─────────┤▒▒▒▒▒▒ expiry ▒▒▒ skipped ▒▒▒▒▒▒├───────────▶
//!   real time   renewal ─────────┤├───── end of the lock
//! ```
//!
//! 1. **Note.** A node notes the timestamps that its clock skips, by a step or by a merge. Small steps add up until they
//!    exceed ε/2, because the holder's margin of 2ε covers only that much.
//! 2. **Catch up.** It notes nothing up to a time that a majority has reached. Only its own clock was behind, and
//!    that must not prolong the locks of the cluster.
//! 3. **Learn.** It adds the notes of its peers, which have seen the jumps that it has missed.
//! 4. **Resume.** It stores its notes, with an [`Anchor`]. After a restart, the host's uptime shows a jump that happened
//!    while the process was down. If the host has rebooted, and no peer is running, the whole downtime counts as one.
//! 5. **Count.** A lock holds until its expiry, plus the time that was skipped since its last renewal.
//!
//! The notes of several nodes overlap only roughly, so their union can be too long. That delays the next holder, and is
//! safe.

use std::ops::Range;
use std::time::Duration;

use latitude_types::Timestamp;

use crate::Uptime;

/// The most notes. Beyond it, the oldest note is added to the next one.
const NOTES_MAX: usize = 64;

/// The periods that the clock has skipped.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Jumps {
    /// In the milliseconds of [`Timestamp::ms`]. They ascend, and do not touch.
    skipped: Vec<Range<u64>>,
}

impl Jumps {
    /// Whether the clock has never jumped.
    pub fn is_empty(&self) -> bool {
        self.skipped.is_empty()
    }

    /// Step 1: notes that the clock went from one time to the other at once, unless that is at most `ignored`.
    pub fn note(&mut self, from: Timestamp, to: Timestamp, ignored: Duration) {
        if Duration::from_millis(to.ms().saturating_sub(from.ms())) > ignored {
            self.add(std::iter::once(from.ms()..to.ms()));
        }
    }

    /// Step 3: adds the notes of a peer that end by `now`. A later one is from a wrong clock, and would stop all expiry.
    pub fn learn(&mut self, peer: &Self, now: Timestamp) {
        self.add(peer.skipped.iter().filter(|period| period.end <= now.ms()).cloned());
    }

    /// Whether the clock has skipped any time between the two.
    pub fn has_any_between(&self, from: Timestamp, to: Timestamp) -> bool {
        self.skipped_ms(from, to) > 0
    }

    /// Step 5: the real time that is left of a lock, or `None` if it has ended. `renewed` may be too early, but not too
    /// late.
    pub fn time_left(
        &self,
        renewed: Timestamp,
        expires: Timestamp,
        now: Timestamp,
    ) -> Option<Duration> {
        let end_ms = expires.ms() + self.skipped_ms(renewed, now);
        (end_ms > now.ms()).then(|| Duration::from_millis(end_ms - now.ms()))
    }

    fn skipped_ms(&self, from: Timestamp, to: Timestamp) -> u64 {
        let overlap = |period: &Range<u64>| {
            period.end.min(to.ms()).saturating_sub(period.start.max(from.ms()))
        };
        self.skipped.iter().map(overlap).sum()
    }

    fn add(&mut self, periods: impl IntoIterator<Item = Range<u64>>) {
        self.skipped.extend(periods);
        self.skipped.sort_unstable_by_key(|period| period.start);
        self.skipped.dedup_by(|next, period| {
            let touches = next.start <= period.end;
            if touches {
                period.end = period.end.max(next.end);
            }
            touches
        });
        while self.skipped.len() > NOTES_MAX {
            // A later note counts for more locks, so none ends earlier.
            let oldest = self.skipped.remove(0);
            self.skipped[0].start -= oldest.end - oldest.start;
        }
    }

    /// Encodes the notes for the store and for peers: two big-endian timestamps each.
    pub fn encode(&self) -> Vec<u8> {
        let times = self.skipped.iter().flat_map(|period| [period.start, period.end]);
        times.flat_map(|ms| Timestamp::from_ms(ms).0.to_be_bytes()).collect()
    }

    /// `None` if the bytes are not from [`Jumps::encode`].
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (times, []) = bytes.as_chunks::<8>() else { return None };
        let (periods, []) = times.as_chunks::<2>() else { return None };
        if periods.len() > NOTES_MAX {
            return None;
        }
        let ms = |time: [u8; 8]| Timestamp(u64::from_be_bytes(time)).ms();
        let skipped: Vec<_> = periods.iter().map(|[from, to]| ms(*from)..ms(*to)).collect();
        let times = skipped.iter().flat_map(|period| [period.start, period.end]);
        times.is_sorted_by(|earlier, later| earlier < later).then_some(Self { skipped })
    }
}

/// Step 4: a node's physical reading, and the uptime of its host at that moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Anchor {
    /// Microseconds since the Unix epoch.
    pub physical_us: u64,
    /// The uptime.
    pub uptime: Uptime,
}

impl Anchor {
    /// The reading that the node would have without a jump. `None` if the host has rebooted.
    pub fn physical_us_at(&self, now: Uptime) -> Option<u64> {
        let elapsed_us = now.us.checked_sub(self.uptime.us)?;
        (now.boot == self.uptime.boot).then(|| self.physical_us.saturating_add(elapsed_us))
    }
}

/// Steps 2 and 4: the time up to which a starting node notes no jump. `None`: there is no evidence of one.
///
/// `anchored_us` is from its [`Anchor`]. `peers_us` has the readings of the running peers that note jumps.
pub fn time_without_jump(
    anchored_us: Option<u64>,
    peers_us: &[u64],
    cluster_size: usize,
) -> Option<u64> {
    let mut latest_first = peers_us.to_vec();
    latest_first.sort_unstable_by(|a, b| b.cmp(a));
    let majority_us = latest_first.get(cluster_size / 2).copied();
    // A minority may be ahead for no reason. The slowest peer may not have followed a jump yet.
    anchored_us.max(majority_us).or(latest_first.last().copied())
}

/// Step 1: adds up the gains of the physical reading on the monotonic clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Gain {
    /// The lowest lead of the reading over the monotonic clock since the last note.
    lead_us: i64,
}

impl Gain {
    pub(crate) fn new(physical_us: u64, monotonic_us: u64) -> Self {
        Self { lead_us: physical_us.wrapping_sub(monotonic_us) as i64 }
    }

    /// Returns the sum and starts a new one, once it exceeds `limit_us`.
    pub(crate) fn observe(
        &mut self,
        physical_us: u64,
        monotonic_us: u64,
        limit_us: u64,
    ) -> Option<u64> {
        let now = Self::new(physical_us, monotonic_us);
        // Time that the reading has lost is no credit: a lock may have been renewed since then.
        self.lead_us = self.lead_us.min(now.lead_us);
        let gain_us = now.lead_us.abs_diff(self.lead_us);
        (gain_us > limit_us).then(|| {
            *self = now;
            gain_us
        })
    }

    /// Step 2: leaves a gain out of the sum.
    pub(crate) fn excuse(&mut self, gain_us: u64) {
        self.lead_us = self.lead_us.saturating_add_unsigned(gain_us);
    }
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod fuzz {
    use super::*;

    #[test]
    fn any_jumps_are_decoded_or_rejected() {
        let valid = Jumps { skipped: vec![5..9, 700..9_000] };
        latitude_kit::fuzz::fuzz([valid.encode()], |bytes| {
            let Some(mut jumps) = Jumps::decode(bytes) else { return false };
            jumps.learn(&valid, Timestamp::MAX);
            jumps.time_left(Timestamp::ZERO, Timestamp::MAX, Timestamp::MAX);
            assert_eq!(Jumps::decode(&jumps.encode()), Some(jumps));
            true
        });
    }
}
