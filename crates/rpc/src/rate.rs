//! Conversions between rate limit types and their messages.

use std::time::Duration;

use latitude_types::{Allowance, Error, Rate};

use crate::pb::v1;

impl From<Rate> for v1::Rate {
    fn from(rate: Rate) -> Self {
        Self {
            count: rate.count(),
            period_ms: rate.period().as_millis() as u32,
            burst: rate.burst(),
        }
    }
}

impl TryFrom<v1::Rate> for Rate {
    type Error = Error;

    fn try_from(wire: v1::Rate) -> Result<Self, Error> {
        let period_ms = if wire.period_ms == 0 { 1000 } else { wire.period_ms };
        let burst = if wire.burst == 0 { wire.count } else { wire.burst };
        Self::new(wire.count, Duration::from_millis(period_ms.into()), burst)
    }
}

impl From<Allowance> for v1::TakeReply {
    fn from(allowance: Allowance) -> Self {
        let ms = |time: Duration| time.as_micros().div_ceil(1000).try_into().unwrap_or(u64::MAX);
        Self {
            allowed: allowance.is_allowed(),
            retry_after_ms: allowance.retry_after.map_or(0, ms),
            remaining: allowance.remaining,
            reset_after_ms: ms(allowance.reset_after),
        }
    }
}

impl From<v1::TakeReply> for Allowance {
    fn from(wire: v1::TakeReply) -> Self {
        Self {
            retry_after: (!wire.allowed).then(|| Duration::from_millis(wire.retry_after_ms)),
            remaining: wire.remaining,
            reset_after: Duration::from_millis(wire.reset_after_ms),
        }
    }
}
