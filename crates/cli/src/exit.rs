//! The exit codes. Scripts rely on them, so they change only with a major version.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use latitude_types::{Error, Kind, Reason};

/// The exit code of a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exit {
    /// The command succeeded.
    Success,
    /// The request was served with a negative result: the key does not exist, the condition failed, or
    /// replicas differ.
    No,
    /// The request cannot succeed without a change.
    Refused,
    /// The request cannot be served now, and had no effect.
    Unavailable,
    /// A write may have been applied, or may still be.
    OutcomeUnknown,
    /// An internal error, or a failure of this machine.
    Fault,
    /// A lock was lost while it was in use.
    LockLost,
    /// The code of the command that ran under a lock, or of the signal that ended the wait for it.
    Command(u8),
}

impl Exit {
    /// The text of `latitude help exit-codes`.
    pub const MEANING: &str = "\
Exit codes:

  0  Success.
  1  A negative result: a key, element or field does not exist, a condition of `cas` or `txn` or the
     bounds of `add` did not hold, `lock` or `elect` gave up waiting, `limit take` found too few
     tokens, `admin audit` found replicas that differ, `admin status` found the cluster unhealthy,
     `admin node can-stop` found the node needed, `backup list` found damage,
     `admin settings` did not reach a node, `admin purge` left places that only you can clear,
     `admin user` or `admin role` stored a restriction that a node has not confirmed,
     `--partial` or `salvage` left out keys, or
     `consumer list` found a consumer without progress. For `backup create`, `backup verify`,
     `restore` and `import`, it also means that the data is usable, but incomplete.
  2  The command or request is invalid, or the cluster's state does not allow it. Fix the cause
     before you retry. `backup verify` and `restore` also exit with 2 if a backup is damaged.
  3  Temporarily unavailable: no node or quorum replied in time, or a node is overloaded. A write
     was not applied and never will be, so it is safe to retry.
  4  The outcome of a write is unknown: it may have been applied, or may still be. Check the result
     before you retry.
  5  An internal error, or a failure of this machine. See the message.
  125  `lock` or `elect` lost its lock, and stopped its command.

`update` exits with the code of its command if that fails.
Otherwise `lock` and `elect` exit with the code of their command: 128 plus the signal if it was
killed, 126 if it cannot be run, and 127 if it was not found.

With --output json, the error on stderr has the same information in `reason` and `outcome`.";

    /// The number that the process exits with.
    pub fn code(self) -> u8 {
        match self {
            Self::Success => 0,
            Self::No => 1,
            Self::Refused => 2,
            Self::Unavailable => 3,
            Self::OutcomeUnknown => 4,
            Self::Fault => 5,
            // Few commands use this code themselves.
            Self::LockLost => 125,
            Self::Command(code) => code,
        }
    }

    /// Passes on the exit code of another process.
    pub(crate) fn of_command(code: i32) -> Self {
        if code == 0 { Self::Success } else { Self::Command(code as u8) }
    }

    /// Passes on the exit code of another process, or the signal that has killed it.
    pub(crate) fn of_status(status: ExitStatus) -> Self {
        status.code().map_or(Self::of_signal(status.signal().unwrap_or_default()), Self::of_command)
    }

    /// The code that a Unix shell reports for a process that this signal has killed.
    pub(crate) fn of_signal(signal: i32) -> Self {
        Self::of_command(128 + signal)
    }

    /// The exit code for a failed request. An unknown outcome overrides the reason, because a script must
    /// always detect it.
    pub fn of(error: &Error) -> Self {
        if error.may_have_applied() {
            return Self::OutcomeUnknown;
        }
        match error.kind() {
            _ if error.reason == Reason::LockLost => Self::LockLost,
            _ if error.reason == Reason::PinLost => Self::Unavailable,
            Kind::Invalid
            | Kind::NotFound
            | Kind::Precondition
            | Kind::Unimplemented
            | Kind::Unauthenticated
            | Kind::Forbidden => Self::Refused,
            Kind::Redirect | Kind::Unavailable | Kind::Exhausted | Kind::Deadline => {
                Self::Unavailable
            }
            Kind::Internal => Self::Fault,
        }
    }
}

impl From<Exit> for std::process::ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reason_without_effect_has_its_exit_code() {
        for reason in Reason::ALL {
            let expected = match reason {
                Reason::KeyEmpty
                | Reason::KeyTooLong
                | Reason::ValueTooLarge
                | Reason::LevelUnknown
                | Reason::LevelUnimplemented
                | Reason::LevelNotForCondition
                | Reason::BatchTooLarge
                | Reason::ScanSpanEmpty
                | Reason::ContinuationInvalid
                | Reason::Malformed
                | Reason::ArgumentInvalid
                | Reason::Unauthenticated
                | Reason::PermissionDenied
                | Reason::KeyspaceUnknown
                | Reason::KeyspaceChanged
                | Reason::KeyspaceExists
                | Reason::TypeMismatch
                | Reason::PlacementUnsatisfiable
                | Reason::NotInitialized
                | Reason::AlreadyInitialized
                | Reason::IdExpired
                | Reason::IdFromFuture
                | Reason::IdRetired
                | Reason::IdReused
                | Reason::TokenInvalid
                | Reason::TokenForeign
                | Reason::TokenFromFuture
                | Reason::NotEnabled
                | Reason::NotOneGroup
                | Reason::OutOfBounds
                | Reason::IdBehind
                | Reason::SessionReset
                | Reason::Overflow
                | Reason::PositionInvalid
                | Reason::PositionForeign => 2,
                Reason::LockLost => 125,
                Reason::DeadlinePast
                | Reason::DeadlineExceeded
                | Reason::NotLeader
                | Reason::RangeMoved
                | Reason::RangeNotHere
                | Reason::NoQuorum
                | Reason::ReplicaBehind
                | Reason::StalenessUnproved
                | Reason::RangeFrozen
                | Reason::NotFolded
                | Reason::Conflict
                | Reason::PinLost
                | Reason::NotOrigin
                | Reason::SealPending
                | Reason::NoLeader
                | Reason::LeaderChanged
                | Reason::ShuttingDown
                | Reason::ClockUnsynced
                | Reason::ReplicaQuarantined
                | Reason::Unreachable
                | Reason::TooManyRequests
                | Reason::RateLimited
                | Reason::UnfoldedQuota
                | Reason::DiskFull => 3,
                Reason::Internal => 5,
            };
            assert_eq!(Exit::of(&Error::new(*reason, "why")).code(), expected, "{reason}");
        }
    }

    #[test]
    fn a_write_that_may_have_happened_exits_with_4_whatever_the_reason() {
        for reason in Reason::ALL {
            assert_eq!(Exit::of(&Error::unknown(*reason, "why")).code(), 4, "{reason}");
        }
    }

    #[test]
    fn the_help_explains_every_code() {
        for exit in [
            Exit::Success,
            Exit::No,
            Exit::Refused,
            Exit::Unavailable,
            Exit::OutcomeUnknown,
            Exit::Fault,
            Exit::LockLost,
        ] {
            assert!(Exit::MEANING.contains(&format!("\n  {}  ", exit.code())), "{exit:?}");
        }
    }
}
