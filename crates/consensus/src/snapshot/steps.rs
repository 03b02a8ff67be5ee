//! The steps of a snapshot's transfer and installation. A test can stop the node at each of them.

use std::fmt;
use std::io;
use std::str::FromStr;
use std::time::Duration;

use latitude_types::RangeId;

/// A step that is complete, while the next one has not begun.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Step {
    /// The leader purged its log.
    Purge,
    /// The leader took a snapshot of its engine and has sent nothing yet.
    Build,
    /// The leader sent some rows.
    Send,
    /// The follower staged some rows.
    Receive,
    /// The follower staged all rows, durably.
    Stage,
    /// The marker of the installation is durable.
    Mark,
    /// The set's rows have replaced the range's.
    Replace,
    /// The log is purged up to the snapshot and the marker is removed, durably.
    Apply,
    /// The set is removed.
    Cleanup,
}

impl Step {
    /// All steps, in order.
    pub const ALL: [Self; 9] = [
        Self::Purge,
        Self::Build,
        Self::Send,
        Self::Receive,
        Self::Stage,
        Self::Mark,
        Self::Replace,
        Self::Apply,
        Self::Cleanup,
    ];

    /// Its name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Purge => "purge",
            Self::Build => "build",
            Self::Send => "send",
            Self::Receive => "receive",
            Self::Stage => "stage",
            Self::Mark => "mark",
            Self::Replace => "replace",
            Self::Apply => "apply",
            Self::Cleanup => "cleanup",
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Step {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|step| step.name() == name);
        found.ok_or_else(|| format!("{name:?} is not a snapshot step"))
    }
}

/// Hooks that tests use to inject faults at every step. In production they do nothing.
///
/// To simulate a crash, a hook makes the store fail or ends the process. If it returns an error, the current
/// operation stops.
pub trait Failpoints: Send + Sync + 'static {
    /// Called when a step of a range's snapshot is complete.
    fn reached(&self, range: RangeId, step: Step) -> io::Result<()>;

    /// The time for which a follower delays a committed entry. Any delay is safe. With `Some`, the entry is applied
    /// alone, so that the next one gets its own delay. Raft's own entries have an empty proposal.
    fn apply_delay(&self, _: RangeId, _proposal: &[u8]) -> Option<Duration> {
        None
    }
}

/// Never fails.
pub struct NoFailpoints;

impl Failpoints for NoFailpoints {
    fn reached(&self, _: RangeId, _: Step) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_is_found_by_its_name() {
        for step in Step::ALL {
            assert_eq!(step.name().parse(), Ok(step));
        }
        assert!("ingest".parse::<Step>().is_err());
    }
}
