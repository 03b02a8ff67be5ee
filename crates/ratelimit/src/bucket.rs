//! A token bucket.

use std::time::Duration;

use latitude_types::Rate;

/// A token bucket that can go into debt. Times are measured from an arbitrary fixed instant.
///
/// The level is stored in fractions of a token, scaled so that each microsecond adds a whole number of them.
/// Frequent calls therefore lose nothing to rounding.
#[derive(Clone, Debug)]
pub struct Bucket {
    /// The fractions added per microsecond.
    inflow: i128,
    /// The fractions in one token.
    token: i128,
    capacity: i128,
    /// The level at the time `at`.
    level: i128,
    at: Duration,
}

impl Bucket {
    /// A full bucket.
    pub fn new(rate: Rate) -> Self {
        Self::part(rate, 1)
    }

    /// A full bucket with one of `parts` equal parts of the rate and the burst.
    pub(crate) fn part(rate: Rate, parts: u16) -> Self {
        let period = rate.period().as_micros() as i128;
        let capacity = i128::from(rate.burst()) * period;
        let (inflow, token) = (rate.count().into(), period * i128::from(parts.max(1)));
        Self { inflow, token, capacity, level: capacity, at: Duration::ZERO }
    }

    /// Takes tokens. A full bucket grants any request and goes into debt, because a request above the burst
    /// would otherwise wait forever.
    ///
    /// # Errors
    /// The time until enough tokens are available. Nothing was taken.
    pub fn take(&mut self, now: Duration, tokens: u64) -> Result<(), Duration> {
        self.check(now, tokens).map(|()| self.charge(now, tokens))
    }

    /// Like [`Bucket::take`], but takes nothing.
    ///
    /// # Errors
    /// The time until there are enough tokens.
    pub fn check(&self, now: Duration, tokens: u64) -> Result<(), Duration> {
        let wait = self.time_to(now, self.capacity.min(i128::from(tokens) * self.token));
        if wait.is_zero() { Ok(()) } else { Err(wait) }
    }

    /// Takes tokens unconditionally, going into debt if necessary.
    pub fn charge(&mut self, now: Duration, tokens: u64) {
        self.level = self.level(now).saturating_sub(i128::from(tokens) * self.token);
        self.at = self.at.max(now);
    }

    /// The whole tokens that it holds.
    pub fn remaining(&self, now: Duration) -> u64 {
        (self.level(now).max(0) / self.token) as u64
    }

    /// The time until it is full.
    pub fn full_after(&self, now: Duration) -> Duration {
        self.time_to(now, self.capacity)
    }

    fn level(&self, now: Duration) -> i128 {
        let passed = now.saturating_sub(self.at).as_micros() as i128;
        self.capacity.min(self.level + passed * self.inflow)
    }

    /// The time until the bucket reaches `level`, rounded up to milliseconds as on the wire.
    fn time_to(&self, now: Duration, level: i128) -> Duration {
        let missing = level.saturating_sub(self.level(now)).max(0) as u128;
        let ms = missing.div_ceil(self.inflow as u128 * 1000);
        Duration::from_millis(ms.try_into().unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_refused_request_succeeds_exactly_after_its_wait() {
        let mut bucket = Bucket::new(Rate::per_second(3, 2));
        assert_eq!(bucket.take(Duration::ZERO, 2), Ok(()));
        assert_eq!(bucket.take(Duration::ZERO, 1), Err(334 * MS));
        assert_eq!(bucket.take(333 * MS, 1), Err(MS));
        assert_eq!(bucket.take(334 * MS, 1), Ok(()));
        assert_eq!(bucket.remaining(60_000 * MS), 2);
    }

    #[test]
    fn a_request_above_the_burst_is_paid_off_before_the_next() {
        let mut bucket = Bucket::new(Rate::per_second(10, 10));
        assert_eq!(bucket.take(Duration::ZERO, 50), Ok(()));
        assert_eq!(bucket.take(Duration::ZERO, 1), Err(4100 * MS));
        assert_eq!(bucket.take(Duration::ZERO, 50), Err(5000 * MS));
    }

    #[test]
    fn the_largest_debts_do_not_overflow() {
        let mut bucket =
            Bucket::part(Rate::new(1, Rate::PERIOD_MAX, Rate::COUNT_MAX).unwrap(), u16::MAX);
        (0..10_000).for_each(|_| bucket.charge(MS, u64::MAX));
        assert!(bucket.take(MS, 1).is_err());
    }
}
