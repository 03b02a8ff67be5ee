//! Staleness bounds: a read with the bound `b` sees every write that was acknowledged more than `b` before
//! the read was sent. A strict read has a bound of zero.
//!
//! Contract 1.3: a read may carry `max_staleness`, and a replica that cannot prove the bound does not serve
//! the read from its own state. Simulated time is true time here, independent of the nodes' clocks.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use latitude_types::WriteTime;

use crate::violation::{Check, Violation};

/// The known writes, by key.
#[derive(Default, Debug)]
pub(crate) struct Freshness(Mutex<BTreeMap<u32, Writes>>);

#[derive(Default, Debug)]
struct Writes {
    /// Acknowledged writes: when, with which version, and whether they deleted the key.
    acknowledged: Vec<(Duration, WriteTime, bool)>,
    /// Deletes that were sent and neither acknowledged nor rejected. Each may explain an absent key.
    deletes_open: u32,
}

impl Freshness {
    /// A write of a value was acknowledged.
    pub(crate) fn written(&self, key: u32, at: Duration, version: &WriteTime) {
        self.of(key, |writes| writes.acknowledged.push((at, *version, false)));
    }

    /// A delete is about to be sent.
    pub(crate) fn deletes(&self, key: u32) {
        self.of(key, |writes| writes.deletes_open += 1);
    }

    /// A delete was acknowledged.
    pub(crate) fn deleted(&self, key: u32, at: Duration, version: &WriteTime) {
        self.of(key, |writes| {
            writes.deletes_open -= 1;
            writes.acknowledged.push((at, *version, true));
        });
    }

    /// A delete certainly had no effect.
    pub(crate) fn not_deleted(&self, key: u32) {
        self.of(key, |writes| writes.deletes_open -= 1);
    }

    fn of(&self, key: u32, change: impl FnOnce(&mut Writes)) {
        change(self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(key).or_default());
    }

    /// Checks the version that a read returned against its send time and its bound.
    ///
    /// # Errors
    /// The version is older than the bound allows.
    pub(crate) fn seen(
        &self,
        key: u32,
        sent: Duration,
        bound: Duration,
        version: Option<&WriteTime>,
    ) -> Result<(), Violation> {
        let Some(since) = sent.checked_sub(bound) else { return Ok(()) };
        let keys = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(Writes { acknowledged, deletes_open }) = keys.get(&key) else { return Ok(()) };
        // The order of events within one tick is unknown.
        let earlier = acknowledged.iter().filter(|(at, ..)| *at < since);
        let Some((at, written, _)) = earlier.max_by_key(|(_, written, _)| *written) else {
            return Ok(());
        };
        let fits = match version {
            Some(seen) => seen >= written,
            None => {
                let removes = |(_, by, deletes): &(_, _, bool)| *deletes && by >= written;
                *deletes_open > 0 || acknowledged.iter().any(removes)
            }
        };
        if fits {
            Ok(())
        } else {
            Err(Check::Staleness.found(format!(
                "a read of key {key}, sent at {sent:?} with a staleness bound of {bound:?}, returned {version:?}, though \
                 {written:?} was acknowledged at {at:?}"
            )))
        }
    }
}

#[cfg(test)]
mod tests {
    use latitude_types::{CommitTimestamp, NodeId, Timestamp};

    use super::*;

    #[test]
    fn a_read_that_misses_a_write_older_than_its_bound_is_a_violation() {
        let ms = Duration::from_millis;
        let version = |ms| {
            let commit_ts = CommitTimestamp { time: Timestamp::from_ms(ms), node: NodeId(1) };
            WriteTime::of_log_write(commit_ts, 0)
        };
        let freshness = Freshness::default();
        freshness.written(1, ms(100), &version(90));
        freshness.written(1, ms(200), &version(190));
        let seen = |sent, bound, version: Option<WriteTime>| {
            freshness.seen(1, ms(sent), ms(bound), version.as_ref()).is_ok()
        };
        assert!(seen(300, 0, Some(version(190))));
        assert!(!seen(300, 0, Some(version(90))));
        assert!(seen(300, 100, Some(version(90))), "acknowledged just then");
        assert!(!seen(300, 99, Some(version(90))));
        assert!(!seen(300, 150, None));
        assert!(seen(300, 200, None));
        assert!(seen(300, 1_000, None));
        assert!(freshness.seen(2, ms(300), ms(0), None).is_ok(), "another key");
    }

    #[test]
    fn a_key_may_be_absent_once_a_delete_can_have_removed_the_last_value() {
        let ms = Duration::from_millis;
        let version = |ms| {
            let commit_ts = CommitTimestamp { time: Timestamp::from_ms(ms), node: NodeId(1) };
            WriteTime::of_log_write(commit_ts, 0)
        };
        let freshness = Freshness::default();
        freshness.written(1, ms(100), &version(90));
        let absent = |sent| freshness.seen(1, ms(sent), ms(0), None).is_ok();
        assert!(!absent(150));
        freshness.deletes(1);
        assert!(absent(150), "it may have happened");
        freshness.not_deleted(1);
        assert!(!absent(150));
        freshness.deletes(1);
        freshness.deleted(1, ms(200), &version(190));
        assert!(absent(250));
        assert!(freshness.seen(1, ms(250), ms(0), Some(&version(90))).is_err(), "it is gone");
        freshness.written(1, ms(300), &version(290));
        assert!(absent(300) && !absent(350), "it is there again");
    }
}
