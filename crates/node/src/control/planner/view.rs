//! The cluster as the planner's rule sees it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use latitude_directory::{
    Directory, KeyspaceRecord, NodeRecord, NodeState, RangeRecord, RegionReplicas, Stage,
};
use latitude_placement::plan::{Cluster, Health, Keyspace, Node, Prefer, Range};
use latitude_placement::{Desired, PerRegion, Policy, Replicas};
use latitude_types::{Epoch, Generation, KeyspaceId, NodeId, RangeId, ReplicaId};

use crate::control::Control;
use crate::control::health::damaged_replicas;
use crate::control::loads::Loads;
use crate::control::loads::limits::{is_large, why_no_split_to_move};
use crate::control::move_history::now_ms;
use crate::control::records::{goal, to_replicas};

/// The cooldown of a range after its replicas have changed.
const COOLDOWN: Duration = Duration::from_secs(15);
/// A larger range has many keys, so it can split.
const DIVISIBLE_BYTES: u64 = 64 << 20;

/// The cluster as this node sees it.
pub(crate) fn cluster(control: &Control, directory: &Directory, loads: &Loads) -> Cluster {
    let thresholds = control.host.config.thresholds;
    let moves = Moves::of(directory, now_ms(&control.host), thresholds.cooldown());
    let node = |record: &NodeRecord| {
        let (disk_used, disk_size) = loads.disk(record.id);
        Node {
            region: record.region.clone(),
            zone: record.zone.clone(),
            health: health(control, record.id, &moves),
            is_quarantined: control.cluster.has_damaged_store(record.id),
            is_leaving: record.state != NodeState::Up,
            disk_used,
            disk_size,
            cpu: loads.cpu(record.id),
        }
    };
    // A range does not split while it moves, and its halves move faster.
    let splits_first = |record: &RangeRecord| {
        control.host.config.auto_split
            && record.id != RangeId::META
            && loads.bytes(record.id) > DIVISIBLE_BYTES
            && is_large(&control.host, directory, record, loads.bytes(record.id))
    };
    let reported = damaged_replicas(control);
    let mut keyspaces: BTreeMap<_, _> =
        directory.keyspaces().map(|record| (record.id, keyspace(directory, record))).collect();
    keyspaces.insert(KeyspaceId::META, Keyspace { is_meta: true, ..Keyspace::default() });
    let home = |record: &RangeRecord| {
        let home = directory.home_of(record)?;
        Some(Box::new(keyspaces.get(&record.keyspace)?.at_home(&home.region, goal(home))))
    };
    let range = |record: &RangeRecord| Range {
        damaged: record.held().filter(|held| is_damaged(&reported, record.id, *held)).collect(),
        keyspace: record.keyspace,
        home: home(record),
        record: Desired {
            current: Replicas { voters: record.voters.clone(), learners: record.learners.clone() },
            next: record.next().map(to_replicas),
            leaving: record.leaving().to_vec(),
            log_only: record.log_only,
        },
        next_generation: record.next_generation(),
        bytes: loads.bytes(record.id),
        is_size_known: loads.knows_size(record.id),
        traffic: loads.ranges.get(&record.id).map(|of| of.traffic.clone()).unwrap_or_default(),
        is_unmeasured: is_unmeasured(record, loads),
        in_cooldown: moves.recent.contains(&record.id)
            || splits_first(record)
            || record.merging().is_some(),
    };
    Cluster {
        nodes: directory.nodes().map(|record| (record.id, node(record))).collect(),
        thresholds,
        round_trips: loads.round_trips(directory),
        splits_for_moves: why_no_split_to_move(&control.host, directory).is_none(),
        ranges: directory.ranges().map(|record| (record.id, range(record))).collect(),
        keyspaces,
        due_pairs: Vec::new(),
    }
}

/// After a cancelled rebuild a node reports a later generation than the record names. A report of an earlier one is
/// stale.
fn is_damaged(
    reported: &BTreeSet<(RangeId, ReplicaId)>,
    range: RangeId,
    replica: ReplicaId,
) -> bool {
    let last = ReplicaId { generation: Generation(u32::MAX), ..replica };
    reported.range((range, replica)..=(range, last)).next().is_some()
}

fn is_unmeasured(record: &RangeRecord, loads: &Loads) -> bool {
    let has_split_off =
        record.epoch > Epoch(1) && loads.ranges.get(&record.id).is_none_or(|load| load.is_new);
    has_split_off || record.replicas().any(|replica| !loads.nodes.contains_key(&replica.node))
}

/// The effects of earlier moves on the plan.
struct Moves {
    /// Ranges in their cooldown.
    recent: BTreeSet<RangeId>,
    /// Nodes that were lost, and whose replicas are being replaced.
    replaced: BTreeSet<NodeId>,
}

impl Moves {
    fn of(directory: &Directory, now_ms: u64, rest_after_load: Duration) -> Self {
        let (mut recent, mut replaced) = (BTreeSet::new(), BTreeSet::new());
        for entry in directory.moves() {
            if let Some((at, _)) = entry.ended {
                let rest = if entry.reason == "load" { rest_after_load } else { COOLDOWN };
                if now_ms < at + rest.as_millis() as u64 {
                    recent.insert(entry.range);
                }
                continue;
            }
            let stage = entry.stage(directory.range(entry.range).map(|record| &**record));
            if stage == Stage::Joining && entry.reason == "repair" && entry.from != entry.to {
                replaced.extend(entry.from);
            }
        }
        Self { recent, replaced }
    }
}

fn health(control: &Control, node: NodeId, moves: &Moves) -> Health {
    match control.cluster.is_live(node) {
        _ if control.cluster.is_lost(node, control.host.settings.replace_after.get()) => {
            Health::Dead
        }
        true if moves.replaced.contains(&node) => Health::Returned,
        true => Health::Reachable,
        false => Health::Unreachable,
    }
}

fn per_region(regions: &[RegionReplicas]) -> PerRegion {
    let regions = regions.iter().map(|of| (of.region.clone(), of.replicas)).collect();
    // This was validated when the keyspace was created.
    PerRegion::new(regions).unwrap_or_default()
}

fn keyspace(directory: &Directory, record: &KeyspaceRecord) -> Keyspace {
    let voters = match record.place.is_empty() {
        true => Policy::Spread,
        false => Policy::PerRegion(per_region(&record.place)),
    };
    let prefer = directory.prefer(record.id).map(|text| match text {
        FOLLOW_LOAD => Prefer::FollowLoad,
        region => Prefer::Region(region.into()),
    });
    Keyspace {
        voters,
        learners: per_region(&record.learners),
        prefer,
        follows_readers: directory.follows_readers(record),
        is_meta: false,
    }
}

pub(crate) const FOLLOW_LOAD: &str = "follow-load";
