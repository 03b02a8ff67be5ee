//! The nodes that must have a write before it is stable: the members of this node's ranges.
//!
//! ```text
//!   log of a range ─▶ configuration, as applied here ─▶ members ─▶ visible or applied at all of them
//!   a replica that is not open, or damaged ──────────────────────▶ nothing is stable
//! ```
//!
//! Members change through the range's log. A new member counts as soon as this node applies the configuration
//! that includes it. It serves only after every member has confirmed that, and after a fold up to that time.
//! So its base has every write that became stable without it.

use std::collections::{BTreeMap, BTreeSet};

use latitude_types::{NodeId, RangeId};

/// The members of each range that this node has a replica of.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Members {
    here: NodeId,
    ranges: BTreeMap<RangeId, Option<Configuration>>,
}

/// The members according to a range's log.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Configuration {
    at: u64,
    nodes: BTreeSet<NodeId>,
}

impl Members {
    /// Creates an empty table for the node `here`.
    pub fn new(here: NodeId) -> Self {
        Self { here, ranges: BTreeMap::new() }
    }

    /// Records a replica whose log is unreadable or not open yet, so that the range's members are unknown.
    pub fn set_unknown(&mut self, range: RangeId) {
        self.ranges.insert(range, None);
    }

    /// Records that the replica here has applied the configuration at this log index, with these nodes.
    /// Returns `false`, without effect, if that configuration or a later one is recorded already.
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

    /// Forgets a range whose replica has left this node.
    pub fn forget(&mut self, range: RangeId) {
        self.ranges.remove(&range);
    }

    /// The members of a range; `None` if they are unknown. This node always counts, even while the
    /// configuration does not include it, because it knows the other members only as far as it has applied
    /// the log itself.
    pub fn of(&self, range: RangeId) -> Option<&BTreeSet<NodeId>> {
        self.ranges.get(&range)?.as_ref().map(|known| &known.nodes)
    }

    /// The other members of a range that are not origins yet. A range with its first members has none, because they
    /// may not have created their replicas.
    pub fn newcomers(
        &self,
        range: RangeId,
        is_origin: impl Fn(NodeId) -> bool,
    ) -> BTreeSet<NodeId> {
        let changed = self.ranges.get(&range).into_iter().flatten().filter(|known| known.at > 0);
        let members = changed.flat_map(|known| &known.nodes).copied();
        members.filter(|node| *node != self.here && !is_origin(*node)).collect()
    }

    /// The other nodes that share a range with this one, counting only ranges that allow local writes; `None`
    /// while the members of such a range are unknown.
    pub fn peers(&self, has_streams: impl Fn(RangeId) -> bool) -> Option<BTreeSet<NodeId>> {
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
        assert_eq!(members.peers(|_| true), Some(BTreeSet::new()), "it has no range");
        assert!(members.applied(R, 0, [HERE, X]));
        assert!(members.applied(R, 7, [HERE, X, Y]));
        assert!(!members.applied(R, 0, [HERE, X]), "it came late");
        assert_eq!(members.peers(|_| true), Some(BTreeSet::from([X, Y])));
        assert!(members.applied(R, 9, [HERE, Y]));
        assert_eq!(members.of(R), Some(&BTreeSet::from([HERE, Y])));
        members.forget(R);
        assert_eq!((members.of(R), members.peers(|_| true)), (None, Some(BTreeSet::new())));
    }

    #[test]
    fn only_a_range_whose_members_have_changed_has_newcomers() {
        let mut members = Members::new(HERE);
        members.applied(R, 0, [HERE, X]);
        assert_eq!(members.newcomers(R, |_| false), BTreeSet::new());
        members.applied(R, 7, [HERE, X, Y]);
        assert_eq!(members.newcomers(R, |node| node == X), BTreeSet::from([Y]));
    }

    /// Its snapshot predates its membership, and other nodes may have applied an entry with another new
    /// member.
    #[test]
    fn a_replica_counts_before_it_is_a_member() {
        let mut members = Members::new(HERE);
        members.applied(R, 3, [X, Y]);
        assert_eq!(members.of(R), Some(&BTreeSet::from([HERE, X, Y])));
    }

    #[test]
    fn members_are_unknown_while_a_replica_is_not_open() {
        let mut members = Members::new(HERE);
        members.applied(R, 3, [HERE, X]);
        members.set_unknown(S);
        assert_eq!((members.of(S), members.peers(|_| true)), (None, None));
        assert_eq!(members.of(R), Some(&BTreeSet::from([HERE, X])), "its own log has the members");
        assert_eq!(members.peers(|range| range != S), Some(BTreeSet::from([X])));
        members.applied(S, 0, [Y, HERE]);
        assert_eq!(members.peers(|_| true), Some(BTreeSet::from([X, Y])));
    }
}
