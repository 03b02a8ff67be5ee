//! INV-4, as clients see it: no entry commits below a closed timestamp.
//!
//! A read receipt has a timestamp and an index. It claims that every entry of the range with a lower commit
//! timestamp is at or before that index. So no later entry has a lower commit timestamp, whichever replica
//! leads by then.

use std::collections::BTreeMap;

use latitude_types::{CommitTimestamp, RangeId, Timestamp};

use crate::violation::{Check, Violation};

/// The receipts' claims, and the entries that were applied.
#[derive(Default)]
pub(crate) struct Closed {
    ranges: BTreeMap<RangeId, Range>,
    /// The range into which each range has merged. A claim about a half also covers all entries of that range.
    successors: BTreeMap<RangeId, RangeId>,
    receipts: u64,
}

#[derive(Default)]
struct Range {
    /// By index.
    applied: BTreeMap<u64, CommitTimestamp>,
    /// By index: the highest timestamp that a receipt claimed for it.
    claimed: BTreeMap<u64, Timestamp>,
}

impl Closed {
    /// An entry was applied for the first time.
    pub(crate) fn applied(
        &mut self,
        range: RangeId,
        index: u64,
        commit_ts: CommitTimestamp,
    ) -> Option<Violation> {
        let about = self.ranges.entry(range).or_default();
        about.applied.insert(index, commit_ts);
        let claimed = about.claimed.range(..index).map(|(index, time)| (*time, *index)).max()?;
        (commit_ts.time < claimed.0).then(|| violation(range, index, commit_ts, claimed))
    }

    /// A receipt claims that every entry with a commit timestamp below `time` is at or before `index`.
    pub(crate) fn on_receipt(
        &mut self,
        range: RangeId,
        index: u64,
        time: Timestamp,
    ) -> Option<Violation> {
        self.receipts += 1;
        self.claim(range, index, time)
    }

    /// A range has merged, so its claims cover the entries of the new one.
    pub(crate) fn merged(&mut self, half: RangeId, into: RangeId) {
        if self.successors.insert(half, into).is_none() {
            let claimed =
                self.ranges.get(&half).and_then(|about| about.claimed.values().max().copied());
            // The new range has no entry yet.
            self.claim(into, 0, claimed.unwrap_or_default());
        }
    }

    fn claim(&mut self, range: RangeId, index: u64, time: Timestamp) -> Option<Violation> {
        if let Some(found) =
            self.successors.get(&range).copied().and_then(|into| self.claim(into, 0, time))
        {
            return Some(found);
        }
        let about = self.ranges.entry(range).or_default();
        let known = about.claimed.entry(index).or_default();
        *known = time.max(*known);
        // Commit timestamps increase, so the next entry has the lowest.
        let (next, commit_ts) = about.applied.range(index + 1..).next()?;
        (commit_ts.time < time).then(|| violation(range, *next, *commit_ts, (time, index)))
    }

    /// The number of receipts checked.
    pub(crate) fn receipts(&self) -> u64 {
        self.receipts
    }
}

fn violation(
    range: RangeId,
    index: u64,
    commit_ts: CommitTimestamp,
    claimed: (Timestamp, u64),
) -> Violation {
    let (time, upto) = claimed;
    Check::Closed.found(format!(
        "{range} has entry {index} at {commit_ts}, but a receipt claimed that everything below {time} was among \
         the entries up to {upto}"
    ))
}

#[cfg(test)]
mod tests {
    use latitude_types::NodeId;

    use super::*;

    const RANGE: RangeId = RangeId(4);

    fn commit_ts(ms: u64) -> CommitTimestamp {
        CommitTimestamp { time: Timestamp::from_ms(ms), node: NodeId(1) }
    }

    #[test]
    fn an_entry_below_a_closed_timestamp_is_found_in_either_order() {
        let mut closed = Closed::default();
        assert_eq!(closed.applied(RANGE, 1, commit_ts(10)), None);
        assert_eq!(closed.on_receipt(RANGE, 1, Timestamp::from_ms(30)), None);
        assert_eq!(closed.applied(RANGE, 2, commit_ts(20)).unwrap().check, Check::Closed);

        let mut closed = Closed::default();
        assert_eq!(closed.applied(RANGE, 1, commit_ts(10)), None);
        assert_eq!(closed.applied(RANGE, 2, commit_ts(20)), None);
        assert_eq!(closed.on_receipt(RANGE, 2, Timestamp::from_ms(30)), None);
        assert_eq!(closed.on_receipt(RANGE, 1, Timestamp::from_ms(20)), None);
        assert_eq!(
            closed.on_receipt(RANGE, 1, Timestamp::from_ms(21)).unwrap().check,
            Check::Closed
        );
        assert_eq!(closed.receipts(), 3);
    }
}
