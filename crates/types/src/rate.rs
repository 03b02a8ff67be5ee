//! The rate of a limit, and the result of a request for tokens.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Error, Reason};

/// The rate of a token bucket: it gains `count` tokens in each `period`, and holds at most `burst`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(try_from = "(u64, Duration, u64)", into = "(u64, Duration, u64)")]
pub struct Rate {
    count: u64,
    period: Duration,
    burst: u64,
}

impl Rate {
    /// The maximum of the count and of the burst.
    pub const COUNT_MAX: u64 = 1 << 40;
    /// The maximum period: one day.
    pub const PERIOD_MAX: Duration = Duration::from_secs(86_400);

    /// Creates a rate. The period is rounded down to milliseconds.
    ///
    /// # Errors
    /// [`Reason::ArgumentInvalid`] if an argument is zero or above its maximum.
    pub fn new(count: u64, period: Duration, burst: u64) -> Result<Self, Error> {
        let counts = 1..=Self::COUNT_MAX;
        if !counts.contains(&count) || !counts.contains(&burst) {
            let message = format!("a rate and its burst must be between 1 and {}", Self::COUNT_MAX);
            return Err(Error::new(Reason::ArgumentInvalid, message));
        }
        if !(Duration::from_millis(1)..=Self::PERIOD_MAX).contains(&period) {
            let message = "the period of a rate must be between a millisecond and a day";
            return Err(Error::new(Reason::ArgumentInvalid, message));
        }
        Ok(Self { count, period: Duration::from_millis(period.as_millis() as u64), burst })
    }

    /// Creates a rate with a period of one second.
    ///
    /// # Panics
    /// If `count` or `burst` is zero.
    pub const fn per_second(count: u32, burst: u32) -> Self {
        assert!(count > 0 && burst > 0);
        Self { count: count as u64, period: Duration::from_secs(1), burst: burst as u64 }
    }

    /// Returns the number of tokens added in each period.
    pub fn count(self) -> u64 {
        self.count
    }

    /// Returns the period.
    pub fn period(self) -> Duration {
        self.period
    }

    /// Returns the capacity of the bucket.
    pub fn burst(self) -> u64 {
        self.burst
    }

    /// Returns the number of tokens that accrue in `time`, rounded down.
    pub fn tokens_in(self, time: Duration) -> u64 {
        let tokens = time.as_millis() * u128::from(self.count) / self.period.as_millis();
        tokens.try_into().unwrap_or(u64::MAX)
    }
}

impl TryFrom<(u64, Duration, u64)> for Rate {
    type Error = Error;

    fn try_from((count, period, burst): (u64, Duration, u64)) -> Result<Self, Error> {
        Self::new(count, period, burst)
    }
}

impl From<Rate> for (u64, Duration, u64) {
    fn from(rate: Rate) -> Self {
        (rate.count, rate.period, rate.burst)
    }
}

/// Formats the rate without the burst, such as `100/s` or `5/15m`.
impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = self.period.as_millis();
        let mut units = [("h", 3_600_000), ("m", 60_000), ("s", 1000)].into_iter();
        let (unit, size) = units.find(|(_, size)| ms.is_multiple_of(*size)).unwrap_or(("ms", 1));
        match ms / size {
            1 => write!(f, "{}/{unit}", self.count),
            units => write!(f, "{}/{units}{unit}", self.count),
        }
    }
}

/// The result of a request for tokens from a rate limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Allowance {
    /// How long to wait before a retry. `None` if the tokens were granted.
    pub retry_after: Option<Duration>,
    /// The approximate number of tokens left.
    pub remaining: u64,
    /// The time until the bucket is full again.
    pub reset_after: Duration,
}

impl Allowance {
    /// Whether the tokens were granted.
    pub fn is_allowed(&self) -> bool {
        self.retry_after.is_none()
    }
}
