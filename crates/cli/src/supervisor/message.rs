//! The lines that a parent sends to its supervisor, and the clock that both read.

use std::fmt;
use std::time::Duration;

use rustix::process::Signal;
use rustix::time::{ClockId, clock_gettime};

/// A message to the supervisor.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Message {
    /// The lock is held until this [`uptime`].
    HeldUntil(Duration),
    /// Forward this signal.
    Forward(Signal),
    /// Stop the command, because its result is not needed any more.
    Cancel,
}

impl Message {
    pub(super) fn parse(line: &str) -> Option<Self> {
        match line {
            "cancel" => Some(Self::Cancel),
            _ if let Some(number) = line.strip_prefix("signal ") => {
                Signal::from_named_raw(number.parse().ok()?).map(Self::Forward)
            }
            ms => ms.parse().ok().map(Duration::from_millis).map(Self::HeldUntil),
        }
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::HeldUntil(time) => write!(f, "{}", time.as_millis()),
            Self::Forward(signal) => write!(f, "signal {}", signal.as_raw()),
            Self::Cancel => f.write_str("cancel"),
        }
    }
}

/// The time since the machine started.
///
/// HAZARD: a lock also expires while this machine sleeps. This clock counts that time, and tokio's does not.
pub(super) fn uptime() -> Duration {
    #[cfg(target_os = "linux")]
    let clock = ClockId::Boottime;
    #[cfg(not(target_os = "linux"))]
    let clock = ClockId::Monotonic;
    clock_gettime(clock).try_into().expect("the clock starts at zero")
}
