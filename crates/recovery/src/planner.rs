//! Makes a plan from the surveys of all survivors.

use std::collections::{BTreeMap, BTreeSet};

use latitude_directory::{
    Counter, Directory, KeyspaceOptions, KeyspaceRecord, NodeRecord, NodeState,
};
use latitude_range::OriginState;
use latitude_types::{
    ClusterIdentity, Key, KeyspaceId, Level, NodeId, RangeId, StoreId, Timestamp,
};

use crate::check::check_ranges;
use crate::directory::{self, Rows};
use crate::plan::{Loss, MetaLoss, Plan, Preview, Source, StorePlan};
use crate::ranges::{Recovered, Stores, Survivors};
use crate::survey::Survey;

/// Added to the directory's version, so that it exceeds the lost versions that clients have seen.
const LOST_ENTRIES_MAX: u64 = 1_000_000;

/// The operator's input.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// The nodes that will never return.
    pub lost: BTreeSet<NodeId>,
    /// The current Unix time in seconds. It becomes the incarnation, so that two recoveries differ.
    pub now_s: u32,
    /// The keyspaces of a backup, for those that the directory has lost.
    pub saved: BTreeMap<KeyspaceId, SavedKeyspace>,
}

/// The settings of a keyspace that its ranges do not have.
#[derive(Clone, Debug)]
pub struct SavedKeyspace {
    /// Its name.
    pub name: String,
    /// The level of requests that set none.
    pub default_level: Level,
    /// Its other settings.
    pub options: KeyspaceOptions,
}

/// Why there is no plan.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refusal {
    /// There is no survey.
    #[error("no survivor is left: restore a backup into a new cluster")]
    NoSurvivor,
    /// The surveys are of two clusters.
    #[error("the nodes belong to different clusters: check --to")]
    SeveralClusters,
    /// Two surveys are of one node.
    #[error("two addresses lead to {0}, or to copies of its store: name only one in --to")]
    Twice(NodeId),
    /// A lost node has sent a survey.
    #[error("{0} is named in --lost, but it is running: stop it, or remove it from --lost")]
    NotLost(NodeId),
    /// A lost node is not a node of the cluster.
    #[error("{0} is named in --lost, but the cluster has no such node")]
    Unknown(NodeId),
    /// A node that has left the cluster has sent a survey.
    #[error(
        "{0} has left the cluster, so it cannot take part: stop it, and read its store with `latitude salvage`"
    )]
    Gone(NodeId),
    /// Nodes of the cluster are neither survivors nor lost.
    #[error(
        "the cluster also has {0}: start each survivor with --recover and add it to --to, and name each lost node in \
         --lost"
    )]
    Missing(String),
    /// The rows of the meta range are invalid.
    #[error("the directory on {0} cannot be read: {1}")]
    Directory(NodeId, String),
    /// The finished plan fails the planner's own check.
    #[error(
        "the plan is invalid, because {0}: report this as a bug, and restore a backup or read the stores with \
         `latitude salvage`"
    )]
    Invalid(String),
}

/// The recovered meta range, and the directory that survives in it.
struct MetaRange<'a> {
    range: Recovered,
    /// The node on which it restarts.
    host: NodeId,
    /// Its rows on that node, before the recovery.
    rows: &'a [(Vec<u8>, Vec<u8>)],
    /// The directory in those rows.
    directory: Directory,
    loss: MetaLoss,
}

/// A keyspace, and its ranges in key order.
type Keyspace = (KeyspaceRecord, Vec<Recovered>);

/// Plans the recovery. The same input always gives the same plan.
pub fn plan(mut surveys: Vec<Survey>, request: &Request) -> Result<Plan, Refusal> {
    surveys.sort_by_key(|survey| survey.node.id);
    let cluster = new_incarnation(&surveys, request)?;
    let stores = Stores::new(&surveys);
    let meta = recover_meta_range(&surveys, &stores)?;
    let old = &meta.directory;

    let mut rows = Rows::of(old);
    let mut next_range = first_unused_range(&surveys, old).max(rows.next(Counter::Range));
    let keyspaces = recover_keyspaces(&surveys, &stores, old, request, &mut next_range);
    let ranges: Vec<_> =
        keyspaces.iter().flat_map(|(_, ranges)| ranges).chain([&meta.range]).collect();

    keyspaces.iter().for_each(|(record, ranges)| rows.put_keyspace(record, ranges));
    ranges.iter().for_each(|range| rows.put_range(range));
    let lost = record_nodes(&surveys, old, &ranges, &request.lost, &mut rows)?;
    raise_counters(next_range, &keyspaces, request, &mut rows);
    if meta.loss != MetaLoss::None {
        rows.mark_lowest_level();
    }

    let ids = keyspaces.iter().map(|(record, _)| record.id).chain([KeyspaceId::META]);
    check_ranges(ids, ranges.iter().map(|range| &range.record)).map_err(Refusal::Invalid)?;
    Ok(Plan {
        cluster,
        lost,
        stores: store_plans(cluster, &surveys, &ranges, &meta, rows),
        preview: preview(&surveys, old, &keyspaces, meta.loss, request),
    })
}

/// Restarts the meta range from its latest replica, or without rows, and reads its directory.
fn recover_meta_range<'a>(
    surveys: &'a [Survey],
    stores: &Stores<'_>,
) -> Result<MetaRange<'a>, Refusal> {
    let mut range =
        stores.cover(&directory::empty_meta_range(), |_| None, || RangeId::META).remove(0);
    let restart = range.restart.as_mut().expect("the meta range always restarts");
    let host = restart.at.leader.node;
    let host_survey = surveys.iter().find(|survey| survey.node.id == host);
    let rows = host_survey.map_or(&[][..], |survey| &survey.meta_rows);
    let version = stores.ranges.get(&RangeId::META).map_or(0, Survivors::complete_to_index);
    let pairs = rows.iter().map(|(key, value)| (&key[..], &value[..]));
    let directory = Directory::from_rows(version, range.record.clone(), pairs)
        .map_err(|error| Refusal::Directory(host, error.to_string()))?;
    // A store ignores a directory below the version that it has acted on.
    let noted = surveys.iter().map(|survey| survey.directory_version);
    restart.at.index = noted.fold(restart.at.index, u64::max) + LOST_ENTRIES_MAX;
    let loss = match (restart.source, range.complete_to) {
        (Source::Empty, _) => MetaLoss::All,
        (_, time) => time.map_or(MetaLoss::None, MetaLoss::After),
    };
    Ok(MetaRange { range, host, rows, directory, loss })
}

/// Covers each keyspace with ranges. New ranges take their ids from `next_range`.
fn recover_keyspaces(
    surveys: &[Survey],
    stores: &Stores<'_>,
    old: &Directory,
    request: &Request,
    next_range: &mut u64,
) -> Vec<Keyspace> {
    let mut new_id = || {
        *next_range += 1;
        RangeId(*next_range - 1)
    };
    let mut keyspaces = Vec::new();
    for record in directory::keyspaces(old, surveys, &request.saved).into_values() {
        let recorded = |id| old.range(id).map(|record| &**record);
        let ranges = stores.cover(&directory::empty_range(&record), recorded, &mut new_id);
        keyspaces.push((record, ranges));
    }
    keyspaces
}

/// Raises the counters of ranges and keyspaces, so that no known id is assigned again.
fn raise_counters(next_range: u64, keyspaces: &[Keyspace], request: &Request, rows: &mut Rows) {
    rows.raise(Counter::Range, next_range);
    let used = keyspaces.iter().map(|(record, _)| record.id.0 + 1);
    let used = used.chain(request.saved.keys().map(|id| id.0.saturating_add(1)));
    rows.raise(Counter::Keyspace, used.fold(KeyspaceId::FIRST_USER.0, u32::max).into());
}

/// Lists the ranges that each store keeps or restarts. The host of the meta range also writes the new `rows`.
fn store_plans(
    cluster: ClusterIdentity,
    surveys: &[Survey],
    ranges: &[&Recovered],
    meta: &MetaRange<'_>,
    rows: Rows,
) -> Vec<StorePlan> {
    let mut meta_edits = Some(rows.edits(meta.rows));
    let store_plan = |survey: &Survey| {
        let node = survey.node.id;
        let kept = ranges
            .iter()
            .filter(|range| range.restart.is_none() && range.record.replica_on(node).is_some());
        let restarts = ranges.iter().filter_map(|range| range.restart.as_ref());
        StorePlan {
            cluster,
            node,
            store: survey.node.store,
            fingerprint: survey.fingerprint(),
            kept: kept.map(|range| range.record.id).collect(),
            restarts: restarts.filter(|restart| restart.at.leader.node == node).cloned().collect(),
            meta_edits: meta_edits.take_if(|_| node == meta.host).unwrap_or_default(),
            meta_record: meta.range.record.encode(),
            nodes: surveys.iter().map(|survey| survey.node.clone()).collect(),
        }
    };
    surveys.iter().map(store_plan).collect()
}

/// The survivors may be in different incarnations, if an earlier plan was applied to only some of them.
fn new_incarnation(surveys: &[Survey], request: &Request) -> Result<ClusterIdentity, Refusal> {
    let id = surveys.first().ok_or(Refusal::NoSurvivor)?.cluster.id;
    if surveys.iter().any(|survey| survey.cluster.id != id) {
        return Err(Refusal::SeveralClusters);
    }
    if let Some(pair) = surveys.windows(2).find(|pair| pair[0].node.id == pair[1].node.id) {
        return Err(Refusal::Twice(pair[0].node.id));
    }
    let above = surveys.iter().map(|survey| survey.cluster.incarnation.saturating_add(1));
    Ok(ClusterIdentity { id, incarnation: above.fold(request.now_s, u32::max) })
}

fn first_unused_range(surveys: &[Survey], directory: &Directory) -> u64 {
    let ids = surveys.iter().flat_map(|survey| {
        let replicas = survey.replicas.iter().flat_map(|of| of.split_off.iter().chain([&of.base]));
        let unreadable = survey.unreadable.iter().map(|(range, _)| *range);
        replicas.chain(&survey.gaps).map(|meta| meta.id).chain(unreadable)
    });
    ids.chain(directory.ranges().map(|range| range.id)).fold(RangeId::META, Ord::max).0 + 1
}

/// Checks that every node is a survivor or lost, and writes their records. Returns the known records of lost nodes.
fn record_nodes(
    surveys: &[Survey],
    directory: &Directory,
    ranges: &[&Recovered],
    lost: &BTreeSet<NodeId>,
    rows: &mut Rows,
) -> Result<Vec<NodeRecord>, Refusal> {
    // The directory may have lost the newest nodes.
    let remembered = surveys.iter().flat_map(|survey| &survey.known_nodes);
    let mut others: BTreeMap<_, _> =
        remembered.chain(directory.nodes()).map(|record| (record.id, Some(record))).collect();
    for range in ranges {
        let learners = range.restart.iter().flat_map(|restart| &restart.learners).copied();
        range
            .record
            .replicas()
            .chain(learners)
            .for_each(|of| _ = others.entry(of.node).or_default());
    }
    for Survey { node, .. } in surveys {
        if lost.contains(&node.id) {
            return Err(Refusal::NotLost(node.id));
        }
        if directory.is_gone(node.id) {
            return Err(Refusal::Gone(node.id));
        }
        let state = directory.node(node.id).map(|known| known.state).unwrap_or_default();
        rows.put_node(&NodeRecord { state, ..node.clone() });
        others.remove(&node.id);
    }
    let is_unknown = |node: &&NodeId| !others.contains_key(node) && !directory.is_gone(**node);
    if let Some(unknown) = lost.iter().find(is_unknown) {
        return Err(Refusal::Unknown(*unknown));
    }
    others.retain(|node, _| !directory.is_gone(*node));
    let missing = others.keys().filter(|node| !lost.contains(node));
    let missing: Vec<_> = missing.map(NodeId::to_string).collect();
    if !missing.is_empty() {
        return Err(Refusal::Missing(missing.join(", ")));
    }
    for (id, record) in &others {
        let (region, zone, address) = Default::default();
        let unknown = NodeRecord {
            id: *id,
            store: StoreId::default(),
            region,
            zone,
            address,
            state: NodeState::Up,
        };
        rows.forget(record.unwrap_or(&unknown));
    }
    let all = others.keys().copied().chain(surveys.iter().map(|survey| survey.node.id));
    rows.raise(Counter::Node, all.map(|node| u64::from(node.0) + 1).max().unwrap_or_default());
    let without_state = |record: &NodeRecord| NodeRecord { state: NodeState::Up, ..record.clone() };
    Ok(others.into_values().flatten().map(without_state).collect())
}

fn preview(
    surveys: &[Survey],
    directory: &Directory,
    keyspaces: &[Keyspace],
    meta: MetaLoss,
    request: &Request,
) -> Preview {
    let ranges =
        || keyspaces.iter().flat_map(|(of, ranges)| ranges.iter().map(move |range| (of, range)));
    let losses: Vec<_> = ranges()
        .filter_map(|(keyspace, range)| {
            let (restart, time) = range.restart.as_ref().zip(range.complete_to)?;
            Some(Loss {
                keyspace: keyspace.name.clone(),
                range: range.record.id,
                span: range.record.span.clone(),
                copy: (restart.source != Source::Empty).then_some((restart.at.leader.node, time)),
            })
        })
        .collect();
    let is_renamed = |record: &&KeyspaceRecord| {
        let saved = request.saved.get(&record.id).map(|saved| &saved.name);
        record.id != KeyspaceId::DEFAULT
            && saved != Some(&record.name)
            && directory.keyspace(&record.name, Some(record.id)).is_err()
    };
    let renamed = keyspaces.iter().map(|(record, _)| record).filter(is_renamed);
    let unreadable = surveys.iter().flat_map(|survey| {
        survey.unreadable.iter().map(|(range, error)| (survey.node.id, *range, error.clone()))
    });
    let mut replicas = surveys.iter().flat_map(|survey| &survey.replicas);
    Preview {
        may_split_transactions: !losses.is_empty()
            && replicas.any(|replica| replica.replayed.has_had_locks()),
        transactions: endangered_transactions(surveys, keyspaces, &losses),
        intact: (ranges().count() - losses.len()) as u64,
        losses,
        meta,
        streams: held_streams(surveys, ranges().map(|(_, range)| range), &request.lost),
        renamed: renamed.map(|record| record.name.clone()).collect(),
        unreadable: unreadable.collect(),
    }
}

/// The keys of each transaction that has a record on a survivor, and a key that may lose writes.
fn endangered_transactions(
    surveys: &[Survey],
    keyspaces: &[Keyspace],
    losses: &[Loss],
) -> Vec<Vec<(String, Key)>> {
    let named = |(id, key): &(KeyspaceId, Key)| {
        let (keyspace, _) = keyspaces.iter().find(|(keyspace, _)| keyspace.id == *id)?;
        Some((keyspace.name.clone(), key.clone()))
    };
    let may_lose = |(keyspace, key): &(String, Key)| {
        losses.iter().any(|loss| loss.keyspace == *keyspace && loss.span.contains(key.as_bytes()))
    };
    let replicas = surveys.iter().flat_map(|survey| &survey.replicas);
    let distinct: BTreeSet<_> = replicas.flat_map(|replica| &replica.transactions).collect();
    let all = distinct.into_iter().map(|keys| keys.iter().filter_map(named).collect::<Vec<_>>());
    all.filter(|keys| keys.iter().any(may_lose)).collect()
}

/// For each lost origin, the time up to which every range has its local writes at some member.
fn held_streams<'a>(
    surveys: &[Survey],
    ranges: impl Iterator<Item = &'a Recovered>,
    lost: &BTreeSet<NodeId>,
) -> Vec<(NodeId, Timestamp)> {
    let mut replicas = BTreeMap::<_, Vec<_>>::new();
    for replica in surveys.iter().flat_map(|survey| &survey.replicas) {
        replicas.entry(replica.base.id).or_default().push(replica);
    }
    let mut streams = BTreeMap::new();
    for Recovered { record, restart, .. } in ranges {
        let stored = replicas.get(&record.id).into_iter().flatten();
        let members = stored.filter(|replica| record.replica_on(replica.id.node).is_some());
        let bases = members.clone().filter(|_| restart.is_none()).map(|replica| &replica.base);
        let origins = bases.chain(restart.iter().map(|of| &of.meta)).flat_map(|meta| &meta.origins);
        let mut held = BTreeMap::<NodeId, Timestamp>::new();
        for origin in origins.filter(|of| lost.contains(&of.node) && of.state < OriginState::Sealed)
        {
            let reported = members.clone().flat_map(|replica| &replica.held);
            let reported = reported.filter(|(node, _)| *node == origin.node).map(|(_, time)| *time);
            let time = held.entry(origin.node).or_default();
            *time = reported.fold(origin.folded.max(*time), Ord::max);
        }
        for (node, time) in held {
            streams.entry(node).and_modify(|least| *least = time.min(*least)).or_insert(time);
        }
    }
    streams.into_iter().collect()
}
