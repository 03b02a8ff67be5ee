//! The rate of a limit, and what is left of it.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Error, Reason};

/// `count` tokens in each `period`, of which at most `burst` are saved up.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(try_from = "(u64, Duration, u64)", into = "(u64, Duration, u64)")]
pub struct Rate {
    count: u64,
    period: Duration,
    burst: u64,
}

impl Rate {
    /// The largest count and the largest burst.
    pub const COUNT_MAX: u64 = 1 << 40;
    /// The longest period.
    pub const PERIOD_MAX: Duration = Duration::from_secs(86_400);

    /// A rate. The period is rounded down to milliseconds.
    ///
    /// # Errors
    /// [`Reason::ArgumentInvalid`] if a part is zero or too large.
    pub fn new(count: u64, period: Duration, burst: u64) -> Result<Self, Error> {
        let counts = 1..=Self::COUNT_MAX;
        if !counts.contains(&count) || !counts.contains(&burst) {
            let message = format!("a rate and its burst are between 1 and {}", Self::COUNT_MAX);
            return Err(Error::new(Reason::ArgumentInvalid, message));
        }
        if !(Duration::from_millis(1)..=Self::PERIOD_MAX).contains(&period) {
            let message = "the period of a rate is between a millisecond and a day";
            return Err(Error::new(Reason::ArgumentInvalid, message));
        }
        Ok(Self { count, period: Duration::from_millis(period.as_millis() as u64), burst })
    }

    /// A constant rate for each second.
    ///
    /// # Panics
    /// If `count` or `burst` is zero.
    pub const fn per_second(count: u32, burst: u32) -> Self {
        assert!(count > 0 && burst > 0);
        Self { count: count as u64, period: Duration::from_secs(1), burst: burst as u64 }
    }

    /// The tokens of one period.
    pub fn count(self) -> u64 {
        self.count
    }

    /// The period.
    pub fn period(self) -> Duration {
        self.period
    }

    /// The most tokens that are saved up.
    pub fn burst(self) -> u64 {
        self.burst
    }

    /// The whole tokens of a time.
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

/// Without the burst: `100/s`, `5/15m`.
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

/// A limit's answer to a request for tokens.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Allowance {
    /// When to ask again; `None` if the tokens were taken.
    pub retry_after: Option<Duration>,
    /// About so many tokens are left.
    pub remaining: u64,
    /// The time until the whole burst is there again.
    pub reset_after: Duration,
}

impl Allowance {
    /// Whether the tokens were taken.
    pub fn is_allowed(&self) -> bool {
        self.retry_after.is_none()
    }
}
