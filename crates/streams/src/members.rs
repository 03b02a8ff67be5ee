//! The nodes that count when something is called stable: the members of the ranges here.
//!
//! ```text
//!   log of a range ─▶ configuration, as applied here ─▶ members ─▶ all of them show it, or have applied it
//!   a replica that is not open, or damaged ──────────────────────▶ nothing is stable
//! ```
//!
//! Members change by the range's log. A new member counts from when the configuration that names it is
//! applied here. It serves only after every member has confirmed that, and after a fold up to that time. So
//! everything that was called stable without it is in its base.

use std::collections::{BTreeMap, BTreeSet};

use latitude_types::{NodeId, RangeId};

/// The members of each range that this node has a replica of.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Members {
    here: NodeId,
    ranges: BTreeMap<RangeId, Option<Configuration>>,
}

/// The nodes that a range's log names.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Configuration {
    at: u64,
    nodes: BTreeSet<NodeId>,
}

impl Members {
    /// The members at a node without replicas.
    pub fn new(here: NodeId) -> Self {
        Self { here, ranges: BTreeMap::new() }
    }

    /// Notes a replica whose log cannot be read, or not yet: the nodes with the other replicas are unknown.
    pub fn expect(&mut self, range: RangeId) {
        self.ranges.insert(range, None);
    }

    /// Notes that the replica here has applied the configuration at this log index, with these nodes. A late
    /// older one has no effect.
    pub fn applied(
        &mut self,
        range: RangeId,
        at: u64,
        nodes: impl IntoIterator<Item = NodeId>,
    ) -> bool {
        let known = self.ranges.entry(range).or_default();
        if known.as_ref().is_some_and(|known| known.at >= at) {
            return false;
        }
        let nodes = nodes.into_iter().chain([self.here]).collect();
        *known = Some(Configuration { at, nodes });
        true
    }

    /// Notes that the replica has left this node.
    pub fn forget(&mut self, range: RangeId) {
        self.ranges.remove(&range);
    }

    /// The members of a range; `None` if they are unknown. This node is always one of them, even before and
    /// after its log names it, because it knows the others only as far as it has applied the log itself.
    pub fn of(&self, range: RangeId) -> Option<&BTreeSet<NodeId>> {
        self.ranges.get(&range)?.as_ref().map(|known| &known.nodes)
    }

    /// The other nodes that share a range with this one in which there can be local writes; `None` while the
    /// members of such a range are unknown.
    pub fn sharers(&self, has_streams: impl Fn(RangeId) -> bool) -> Option<BTreeSet<NodeId>> {
        let mut sharers = BTreeSet::new();
        for (_, known) in self.ranges.iter().filter(|(range, _)| has_streams(**range)) {
            sharers.extend(&known.as_ref()?.nodes);
        }
        sharers.remove(&self.here);
        Some(sharers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: NodeId = NodeId(1);
    const X: NodeId = NodeId(2);
    const Y: NodeId = NodeId(3);
    const R: RangeId = RangeId(4);
    const S: RangeId = RangeId(5);

    #[test]
    fn members_are_those_of_the_latest_configuration_applied_here() {
        let mut members = Members::new(HERE);
        assert_eq!(members.sharers(|_| true), Some(BTreeSet::new()), "it has no range");
        assert!(members.applied(R, 0, [HERE, X]));
        assert!(members.applied(R, 7, [HERE, X, Y]));
        assert!(!members.applied(R, 0, [HERE, X]), "it came late");
        assert_eq!(members.sharers(|_| true), Some(BTreeSet::from([X, Y])));
        assert!(members.applied(R, 9, [HERE, Y]));
        assert_eq!(members.of(R), Some(&BTreeSet::from([HERE, Y])));
        members.forget(R);
        assert_eq!((members.of(R), members.sharers(|_| true)), (None, Some(BTreeSet::new())));
    }

    /// With a snapshot from before it became a member: others may have applied an entry with another new member.
    #[test]
    fn a_replica_that_is_no_member_yet_counts_too() {
        let mut members = Members::new(HERE);
        members.applied(R, 3, [X, Y]);
        assert_eq!(members.of(R), Some(&BTreeSet::from([HERE, X, Y])));
    }

    #[test]
    fn a_range_that_is_not_open_leaves_open_who_shares_one() {
        let mut members = Members::new(HERE);
        members.applied(R, 3, [HERE, X]);
        members.expect(S);
        assert_eq!((members.of(S), members.sharers(|_| true)), (None, None));
        assert_eq!(members.of(R), Some(&BTreeSet::from([HERE, X])), "its own log says it");
        assert_eq!(members.sharers(|range| range != S), Some(BTreeSet::from([X])));
        members.applied(S, 0, [Y, HERE]);
        assert_eq!(members.sharers(|_| true), Some(BTreeSet::from([X, Y])));
    }
}
