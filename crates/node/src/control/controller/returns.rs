//! Keeps a replica that returns after a repair has replaced it, but before it is sealed.
//!
//! Removing it would leave its node empty, and the planner would copy the range there again. The range's leader
//! decides, because only it knows that the seal has not begun. A leader that has not seen the absence removes the
//! replica as usual.
//!
//! HAZARD: A deposed leader's write of the record may land after its successor has begun the seal. The kept
//! replica then accepts no local writes until an operator admits it. No write is lost.

use std::collections::BTreeMap;
use std::time::Duration;

use latitude_directory::{Directory, NodeState, RangeRecord, Stage};
use latitude_placement::{Actual, OriginState, is_placed_as_well};
use latitude_types::ReplicaId;
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::control::records::node_info;

/// The planner may count a rebuilt replica as damaged for this long, and would cancel its promotion.
const DAMAGE_REPORT_AGE_MAX: Duration = Duration::from_secs(5);

/// The leaving replicas of a range whose nodes this leader has seen down. Each has the last time at which its
/// node reported it as missing.
#[derive(Default)]
pub(super) struct Absences(BTreeMap<ReplicaId, Option<Instant>>);

impl Absences {
    /// Whether a replica can take its role back, given its latest status.
    pub(super) fn is_back(&mut self, replica: ReplicaId, exists: bool) -> bool {
        let missed = self.0.entry(replica).or_default();
        if !exists {
            *missed = Some(Instant::now());
        }
        missed.is_none_or(|missed| missed.elapsed() >= DAMAGE_REPORT_AGE_MAX)
    }

    /// Records absences. Returns the replicas that should stay once they are back, each with its replacement.
    pub(super) fn worth_keeping(
        &mut self,
        cluster: &Cluster,
        directory: &Directory,
        record: &RangeRecord,
        actual: &Actual,
    ) -> Vec<(ReplicaId, ReplicaId)> {
        self.0.retain(|replica, _| record.leaving().contains(replica));
        let absent = record.leaving().iter().filter(|replica| !cluster.is_live(replica.node));
        self.0.extend(absent.map(|replica| (*replica, None)));
        let is_unsealed = |old: &ReplicaId| {
            actual.learners.contains(old)
                && actual.origins.get(&old.node) == Some(&OriginState::Active)
        };
        let unsealed = self.0.keys().copied().filter(is_unsealed);
        unsealed
            .filter_map(|old| Some((old, needless_replacement(directory, record, old)?)))
            .collect()
    }
}

/// The replica that a repair has created for `old`, unless it is better placed.
fn needless_replacement(
    directory: &Directory,
    record: &RangeRecord,
    old: ReplicaId,
) -> Option<ReplicaId> {
    let old_node = directory.node(old.node).filter(|node| node.state == NodeState::Up)?;
    let repair = directory.moves().find(|change| {
        (change.range, change.from) == (record.id, Some(old.node))
            && change.reason == "repair"
            && change.stage(Some(record)) == Stage::Leaving
    })?;
    let new_node = directory.node(repair.to?).filter(|node| node.id != old.node)?;
    let new = ReplicaId { node: new_node.id, generation: repair.generation };
    let keyspace = directory.keyspaces().find(|keyspace| keyspace.id == record.keyspace)?;
    let names_regions =
        directory.home_of(record).map_or(!keyspace.place.is_empty(), |home| !home.survives_region);
    let (role, pinned) = match record.voters.contains(&new) {
        true => (&record.voters, names_regions),
        false => (&record.learners, true),
    };
    let others = role.iter().filter(|other| **other != new);
    let others: Vec<_> =
        others.filter_map(|other| directory.node(other.node)).map(node_info).collect();
    is_placed_as_well(&node_info(old_node), &node_info(new_node), &others, pinned).then_some(new)
}
