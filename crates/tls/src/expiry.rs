//! Ends a client's connection when its certificate expires.

use std::pin::Pin;
use std::task::Context;
use std::time::{Duration, SystemTime};

use tokio::time::{Instant, Sleep, sleep};
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};

use crate::certificate::Certificate;

/// The timer follows the monotonic clock, so a step of the system clock takes effect within this time.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The times at which the certificates of a chain expire.
pub(crate) struct Expiry {
    /// The first second after each validity, the latest first.
    ends: Vec<SystemTime>,
    timer: Pin<Box<Sleep>>,
}

impl Expiry {
    pub(crate) fn of(chain: &[CertificateDer<'_>]) -> Self {
        let parsed = chain.iter().filter_map(|der| Certificate::from_der(der).ok());
        let mut ends: Vec<_> = parsed.map(|of| of.expires + Duration::from_secs(1)).collect();
        ends.sort_unstable_by(|a, b| b.cmp(a));
        Self { ends, timer: Box::pin(sleep(Duration::ZERO)) }
    }

    /// Returns the time if another certificate has expired, and arranges a wake-up for the next one.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Option<UnixTime> {
        let mut expired = None;
        while !self.ends.is_empty() && self.timer.as_mut().poll(cx).is_ready() {
            let now = UnixTime::now();
            let second = SystemTime::UNIX_EPOCH + Duration::from_secs(now.as_secs());
            if self.ends.last().is_some_and(|end| *end <= second) {
                self.ends.retain(|end| *end > second);
                expired = Some(now);
            }
            let left = self.ends.last().and_then(|end| end.duration_since(second).ok());
            // `second` is rounded down, so the last second is checked in small steps.
            let wait = left.unwrap_or_default().saturating_sub(Duration::from_secs(1));
            let wait = wait.clamp(Duration::from_millis(50), WAIT_MAX);
            self.timer.as_mut().reset(Instant::now() + wait);
        }
        expired
    }
}
