//! Predicts the latency of a key's requests from each region, and the failures that stop them.

use std::time::Duration;

use latitude_directory::{Directory, RangeRecord};
use latitude_placement::ReplicaSet;
use latitude_placement::geography::{Loss, Operation, Protocol, Replication, RoundTrips, Site};
use latitude_rpc::ToWire;
use latitude_rpc::pb::v1;
use latitude_types::{Error, Level, NodeId};

use super::invalid;
use super::keyspaces::preview::Preview;
use super::load::round_trips_to_wire;
use crate::control::loads::Loads;
use crate::kv::{Kv, lookup};

const LIMIT: &str =
    "The limit is the round trip to the nearest replicas that can acknowledge a write.";
const SESSIONS: &str = "Times count only the crossings between regions. A request takes longer if its session is ahead of the replica.";
const LEASES: &str = "Leaders read under leases, so no follower completes a quorum.";

pub(crate) async fn explain(
    kv: &Kv,
    request: &v1::ExplainKeyRequest,
) -> Result<v1::ExplainKeyReply, Error> {
    let name = if request.keyspace.is_empty() { "default" } else { &request.keyspace };
    let keyspace = lookup::keyspace(&kv.replicas, name).await?;
    let loads = Loads::collect(kv).await;
    let directory = kv.cluster.catalog.current();
    let range = directory.range_at(keyspace.id, &request.key).ok_or_else(|| {
        invalid(format!("this node knows no range of {name} for the key: try again"))
    })?;
    let round_trips = loads.round_trips(&directory);
    let mut clients: Vec<&str> = directory.nodes().map(|node| node.region.as_str()).collect();
    clients.sort_unstable();
    clients.dedup();

    let mut notes = vec![LIMIT.to_owned(), SESSIONS.to_owned()];
    let preview = Preview::requested(request, &keyspace, &directory, &round_trips)?;
    let placed = match &preview {
        Some(preview) => preview.replicas(range, &directory, &clients, &round_trips)?,
        None => present_replicas(range, &loads, &mut notes),
    };
    if let Some(home) = directory.home_of(range).filter(|_| request.home.is_empty()) {
        let caveat =
            if preview.is_some() { " The preview applies once that home is removed." } else { "" };
        notes.push(format!("The key has its home in {}.{caveat}", home.region));
    }
    let protocol = if kv.cluster.leases.are_in_use() {
        notes.push(LEASES.into());
        Protocol::Lease
    } else {
        Protocol::NearbyVoter
    };

    let replicas = locate(&placed, &directory);
    let replication =
        Replication { voters: sites(&replicas, false), learners: sites(&replicas, true), protocol };
    let levels = Level::ALL
        .map(|level| predict(level, &replication, range.log_only, &clients, &round_trips));
    Ok(v1::ExplainKeyReply {
        range_id: range.id.0,
        keyspace: keyspace.name.clone(),
        preview: preview.is_some(),
        replicas,
        levels: levels.into(),
        round_trips: round_trips_to_wire(&round_trips),
        notes,
    })
}

/// The replicas that the range has now, its actual leader first.
fn present_replicas(range: &RangeRecord, loads: &Loads, notes: &mut Vec<String>) -> ReplicaSet {
    let leader = loads.ranges.get(&range.id).and_then(|load| load.leader).map(|(_, node, _)| node);
    if leader.is_none() {
        notes.push("No leader has responded. The figures assume the preferred leader.".into());
    }
    let silent =
        range.replicas().map(|replica| replica.node).filter(|node| !loads.nodes.contains_key(node));
    notes.extend(
        silent.map(|node| format!("{node} does not respond. The figures assume that it returns.")),
    );
    let mut voters: Vec<NodeId> = range.voters.iter().map(|voter| voter.node).collect();
    voters.sort_by_key(|node| Some(*node) != leader);
    ReplicaSet { voters, learners: range.learners.iter().map(|learner| learner.node).collect() }
}

fn locate(placed: &ReplicaSet, directory: &Directory) -> Vec<v1::ReplicaPlace> {
    let nodes = placed.voters.iter().chain(&placed.learners).filter_map(|id| directory.node(*id));
    let replicas = nodes.map(|node| v1::ReplicaPlace {
        node: node.id.0,
        region: node.region.clone(),
        zone: node.zone.clone(),
        learner: placed.learners.contains(&node.id),
    });
    replicas.collect()
}

fn sites(replicas: &[v1::ReplicaPlace], learner: bool) -> Vec<Site<'_>> {
    let in_role = replicas.iter().filter(|replica| replica.learner == learner);
    in_role.map(|replica| Site { region: &replica.region, zone: &replica.zone }).collect()
}

fn predict(
    level: Level,
    range: &Replication<'_>,
    log_only: bool,
    clients: &[&str],
    round_trips: &RoundTrips,
) -> v1::LevelPrediction {
    let read = Operation::Read(level);
    let write = Operation::Write(level);
    let write = (write.needs_quorum() || !log_only).then_some(write);
    let micros = |time: Duration| time.as_micros() as u64;
    let regions = clients.iter().map(|&client| v1::RegionPrediction {
        region: client.into(),
        read_us: range.latency(read, client, round_trips).map(micros),
        write_us: write.and_then(|write| range.latency(write, client, round_trips)).map(micros),
        limit_us: write.and_then(|write| range.limit(write, client, round_trips)).map(micros),
        reads_when_cut_off: range.serves_alone(read, client),
        writes_when_cut_off: write.is_some_and(|write| range.serves_alone(write, client)),
    });
    let stopped_by = |operation| -> Vec<String> {
        range.stopped_by(operation).iter().map(Loss::to_string).collect()
    };
    v1::LevelPrediction {
        level: level.to_wire(),
        regions: regions.collect(),
        reads_stopped_by: stopped_by(read),
        writes_stopped_by: write.map(stopped_by).unwrap_or_default(),
        writes_refused: write.is_none(),
    }
}
