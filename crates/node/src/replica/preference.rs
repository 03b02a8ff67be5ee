//! Ranks the voters of a range by location, for the time in which its preferred leader cannot lead.

use latitude_directory::{Directory, RangeRecord};
use latitude_types::NodeId;

/// A lower rank is better. All voters derive the same ranks from the directory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Rank {
    PreferredLeader,
    /// Another node in the region of the preferred leader.
    SameRegion,
    /// The position of the node's region in the keyspace's `--place`.
    Listed(usize),
    Other,
}

/// The rank of a node as the leader of a range.
pub(crate) fn rank(directory: &Directory, range: &RangeRecord, node: NodeId) -> Rank {
    let region_of = |node| directory.node(node).map(|record| record.region.as_str());
    let preferred = range.voters.first().map(|voter| voter.node);
    let Some(region) = region_of(node) else { return Rank::Other };
    if preferred == Some(node) {
        Rank::PreferredLeader
    } else if preferred.and_then(region_of) == Some(region) {
        Rank::SameRegion
    } else if directory.home_of(range).is_some() {
        // A home replaces the keyspace's placement.
        Rank::Other
    } else {
        let keyspace = directory.keyspaces().find(|keyspace| keyspace.id == range.keyspace);
        let mut listed = keyspace.into_iter().flat_map(|keyspace| &keyspace.place);
        listed.position(|place| place.region == region).map_or(Rank::Other, Rank::Listed)
    }
}
