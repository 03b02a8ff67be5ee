//! The record of all writes, for the final check.
//!
//! Every write of the demo has its own key, so that each can be checked separately:
//!
//! ```text
//!   Europe/Berlin                        a zone, as imported
//!   Europe/Berlin#cost/eu/strict/put/17  a write of a later step
//! ```

use latitude_client::{Answer, Keyspace, Level, Result, WriteTime};

/// The outcome of a write, as reported to its client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    /// The write was applied.
    Acknowledged,
    /// The write may have been applied, or may be applied later.
    Unknown,
    /// The write was not applied and never will be.
    NotApplied,
}

/// A write of a key that no other write uses.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Write {
    /// The key.
    pub(crate) key: String,
    /// The value.
    pub(crate) value: String,
    /// The requested level.
    pub(crate) level: Level,
    /// The index of the client's site.
    pub(crate) site: usize,
    /// The result.
    pub(crate) outcome: Outcome,
}

impl Write {
    /// Records a write of `key` from a site, with its `result`.
    pub(crate) fn new<T>(
        key: String,
        value: String,
        level: Level,
        site: usize,
        result: &Result<T>,
    ) -> Self {
        let outcome = match result {
            Ok(_) => Outcome::Acknowledged,
            Err(error) if error.may_have_applied() => Outcome::Unknown,
            Err(_) => Outcome::NotApplied,
        };
        Self { key, value, level, site, outcome }
    }

    /// Whether the result of a strict read is consistent with the result of the write.
    pub(crate) fn allows(&self, found: Option<&[u8]>) -> bool {
        match self.outcome {
            Outcome::Acknowledged => found == Some(self.value.as_bytes()),
            Outcome::Unknown => found.is_none_or(|found| found == self.value.as_bytes()),
            Outcome::NotApplied => found.is_none(),
        }
    }

    /// Whether strict reads may miss this write for a while, because it did not go through the Raft log.
    pub(crate) fn may_appear_late(&self) -> bool {
        self.outcome == Outcome::Acknowledged && !self.level.writes_through_log()
    }
}

/// Writes a new key and records the write.
pub(crate) async fn put(
    keyspace: &Keyspace,
    level: Level,
    site: usize,
    key: String,
    value: String,
) -> (Write, Result<Answer<WriteTime>>) {
    let result = keyspace.put(&key, value.clone()).await;
    (Write::new(key, value, level, site, &result), result)
}

#[cfg(test)]
mod tests {
    use latitude_client::{Error, Reason};

    use super::*;

    fn write(result: &Result<()>, level: Level) -> Write {
        Write::new("k".to_string(), "v".to_string(), level, 0, result)
    }

    /// Whether a strict read may find nothing, the value written, or another value.
    fn allows(result: &Result<()>) -> [bool; 3] {
        let write = write(result, Level::Strict);
        [None, Some("v"), Some("x")].map(|found| write.allows(found.map(str::as_bytes)))
    }

    #[test]
    fn an_acknowledged_write_must_be_found() {
        assert_eq!(allows(&Ok(())), [false, true, false]);
    }

    #[test]
    fn a_write_with_an_unknown_outcome_may_be_missing() {
        assert_eq!(allows(&Err(Error::unknown(Reason::LeaderChanged, ""))), [true, true, false]);
    }

    #[test]
    fn a_rejected_write_must_not_be_found() {
        assert_eq!(allows(&Err(Error::new(Reason::NoLeader, ""))), [true, false, false]);
    }

    #[test]
    fn only_an_acknowledged_local_write_may_appear_late() {
        let refused = Err(Error::new(Reason::NoLeader, ""));
        assert!(write(&Ok(()), Level::Causal).may_appear_late());
        assert!(!write(&Ok(()), Level::Strict).may_appear_late());
        assert!(!write(&refused, Level::Causal).may_appear_late());
    }
}
