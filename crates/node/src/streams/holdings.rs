//! Records the keys and origin timestamps for which this node can send its own stream without a gap.
//!
//! A sender checks a subscription once for each [version](Holdings::version), so a change that kept the version would
//! let it send a gap. The fields are therefore private, and every method that changes one raises the version.

use std::collections::BTreeMap;

use latitude_streams::Spans;
use latitude_types::{KeySpan, KeyspaceId, RangeId, Timestamp};

use super::ownership::Owner;

/// The owner of each key on this node, and the part of its own stream that the store has for each range.
#[derive(Default)]
pub(super) struct Holdings {
    owners: Spans<Owner>,
    own_above: BTreeMap<RangeId, Timestamp>,
    changes: u64,
}

impl Holdings {
    /// A number that rises with every change. It is never 0.
    pub(super) fn version(&self) -> u64 {
        self.changes + 1
    }

    /// The owner of each key span, including the gaps that splits leave.
    pub(super) fn owners(&self) -> &Spans<Owner> {
        &self.owners
    }

    /// The store has all of this node's own deltas in the range above this origin timestamp.
    pub(super) fn own_above(&self, range: RangeId) -> Option<Timestamp> {
        self.own_above.get(&range).copied()
    }

    pub(super) fn set_owner(&mut self, keyspace: KeyspaceId, span: &KeySpan, owner: Owner) {
        self.owners.set(keyspace, span, owner);
        self.changes += 1;
    }

    pub(super) fn clear_owner(&mut self, keyspace: KeyspaceId, span: &KeySpan) {
        self.owners.clear(keyspace, span);
        self.changes += 1;
    }

    /// Records that this node's own deltas in a range may be missing from the stream up to `up_to`.
    pub(super) fn keep_own_above(&mut self, range: RangeId, up_to: Timestamp) {
        let above = self.own_above.entry(range).or_default();
        *above = up_to.max(*above);
        self.changes += 1;
    }

    /// Records that the store may lack all of this node's own deltas in a range.
    pub(super) fn forget_own(&mut self, range: RangeId) {
        self.own_above.remove(&range);
        self.changes += 1;
    }

    /// Whether the store has this node's own deltas for any range.
    #[cfg(test)]
    pub(super) fn has_own(&self) -> bool {
        !self.own_above.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_change_raises_the_version() {
        let (keyspace, range) = (KeyspaceId::DEFAULT, RangeId(3));
        let changes: [&dyn Fn(&mut Holdings); 4] = [
            &|holdings| holdings.set_owner(keyspace, &KeySpan::all(), Owner::Range(range)),
            &|holdings| holdings.keep_own_above(range, Timestamp(5)),
            &|holdings| holdings.forget_own(range),
            &|holdings| holdings.clear_owner(keyspace, &KeySpan::all()),
        ];
        let mut holdings = Holdings::default();
        assert_ne!(holdings.version(), 0, "0 marks a subscription that was never checked");
        for change in changes {
            let before = holdings.version();
            change(&mut holdings);
            assert!(holdings.version() > before);
        }
    }
}
