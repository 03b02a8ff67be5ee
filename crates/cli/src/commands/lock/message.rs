//! The lines that `latitude lock` sends to its supervisor, and the clock that both read.

use std::fmt;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// A message to the supervisor.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Message {
    /// The lock is held until this [`uptime`].
    HeldUntil(Duration),
    /// Forward SIGINT.
    Interrupt,
    /// Forward SIGTERM.
    Terminate,
}

impl Message {
    pub(super) fn parse(line: &str) -> Option<Self> {
        match line {
            "interrupt" => Some(Self::Interrupt),
            "terminate" => Some(Self::Terminate),
            ms => ms.parse().ok().map(Duration::from_millis).map(Self::HeldUntil),
        }
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::HeldUntil(time) => write!(f, "{}", time.as_millis()),
            Self::Interrupt => f.write_str("interrupt"),
            Self::Terminate => f.write_str("terminate"),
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
