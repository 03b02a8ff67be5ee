//! Decides when to drop ids and tombstones, which are kept only to neutralize late copies of writes.

use latitude_types::{CommitTimestamp, OPERATION_ID_LIFETIME, Timestamp};

/// The time up to which a range has seen all writes: no copy of an earlier write can arrive any more.
///
/// A local write's origin timestamp is at most ten minutes after its birth, and so is a log write's commit
/// timestamp. No copy can be applied once every origin is folded up to `birth + 10 min` and the last commit
/// timestamp has reached that time too. A delta is then in the base already, and a log write is refused as
/// expired.
///
/// The last commit timestamp matters for ranges without origins, which accept no local writes. They would
/// otherwise drop everything at once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Horizon {
    least: Timestamp,
}

impl Horizon {
    /// The horizon of a range with this last commit timestamp and with origins folded up to these times. `folded` must
    /// contain every origin that can still send a delta: the active ones, those about to be sealed, and the
    /// lost ones that are not forgotten. Sealed origins are left out, because all their deltas are folded.
    pub fn new(
        last_commit_ts: CommitTimestamp,
        folded: impl IntoIterator<Item = Timestamp>,
    ) -> Self {
        Self { least: folded.into_iter().fold(last_commit_ts.time, Timestamp::min) }
    }

    /// Whether the row of an id with this birth may be dropped.
    pub fn can_drop_id(&self, birth: Timestamp) -> bool {
        self.has_passed(birth)
    }

    /// Whether a tombstone may be dropped, given the commit timestamp of the entry that last changed it.
    ///
    /// A delta that is not folded by then has an origin timestamp more than ten minutes after that commit
    /// timestamp, so its birth is after the deletion. A register's write would win over the tombstone anyway,
    /// and an add of an element or to a counter is new.
    pub fn can_drop_tombstone(&self, commit_ts: CommitTimestamp) -> bool {
        self.has_passed(commit_ts.time)
    }

    fn has_passed(&self, time: Timestamp) -> bool {
        self.least >= time.plus_ms(OPERATION_ID_LIFETIME.as_millis() as u64)
    }
}

#[cfg(test)]
mod tests {
    use latitude_types::NodeId;

    use super::*;

    fn at(ms: u64) -> Timestamp {
        Timestamp::from_ms(ms)
    }

    fn commit_ts(ms: u64) -> CommitTimestamp {
        CommitTimestamp { time: at(ms), node: NodeId(1) }
    }

    #[test]
    fn ids_and_tombstones_are_dropped_ten_minutes_behind_the_horizon() {
        let exactly = Horizon::new(commit_ts(600_005), [at(600_005), at(700_000)]);
        assert!(exactly.can_drop_id(at(5)) && exactly.can_drop_tombstone(commit_ts(5)));
        assert!(!exactly.can_drop_id(at(6)) && !exactly.can_drop_tombstone(commit_ts(6)));
    }

    #[test]
    fn one_idle_origin_keeps_everything() {
        let idle = Horizon::new(commit_ts(9_000_000), [at(9_000_000), at(10)]);
        assert!(!idle.can_drop_id(at(5)) && !idle.can_drop_tombstone(commit_ts(5)));
    }

    /// Pitfall B4: a condition on every origin is trivially true if there is none.
    #[test]
    fn a_range_without_origins_keeps_ids_for_ten_minutes_of_commit_time() {
        assert!(!Horizon::new(commit_ts(10), []).can_drop_id(at(5)));
        assert!(!Horizon::new(commit_ts(600_004), []).can_drop_id(at(5)));
        assert!(Horizon::new(commit_ts(600_005), []).can_drop_id(at(5)));
    }
}
