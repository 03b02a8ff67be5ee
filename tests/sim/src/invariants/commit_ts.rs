//! INV-3: the commit timestamps of a range's applied entries strictly increase.

use latitude_range::RangeMeta;

use crate::violation::{Check, Violation};

/// Checks a range's next state.
///
/// Entries without a commit timestamp (blank, membership) leave the last commit timestamp as it is, so equal is
/// allowed.
pub(crate) fn violation(before: Option<&RangeMeta>, after: &RangeMeta) -> Option<Violation> {
    let before = before?.last_commit_ts;
    (after.last_commit_ts < before).then(|| {
        Check::Stamps.found(format!("{} applies {} after {before}", after.id, after.last_commit_ts))
    })
}

#[cfg(test)]
mod tests {
    use latitude_types::{CommitTimestamp, KeySpan, KeyspaceId, NodeId, RangeId, Timestamp};

    use super::*;

    #[test]
    fn a_commit_timestamp_below_the_last_one_is_a_violation() {
        let range = |ms| {
            let mut meta = RangeMeta::new(RangeId(4), KeyspaceId(16), KeySpan::all(), 1024, false);
            meta.last_commit_ts = CommitTimestamp { time: Timestamp::from_ms(ms), node: NodeId(1) };
            meta
        };
        assert_eq!(violation(None, &range(5)), None);
        assert_eq!(violation(Some(&range(5)), &range(6)), None);
        assert_eq!(violation(Some(&range(5)), &range(5)), None);
        assert_eq!(violation(Some(&range(6)), &range(5)).unwrap().check, Check::Stamps);
    }
}
