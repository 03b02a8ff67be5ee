//! Creates, alters, drops and lists keyspaces.

pub(crate) mod homes;
pub(crate) mod locks;
mod options;
mod placement;
pub(crate) mod prefer;
pub(crate) mod preview;

use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use latitude_directory::{
    Change, Counter, Directory, Home, KeyspaceOptions, KeyspaceRecord, KeyspaceState, RangeRecord,
    RegionReplicas, key as directory_key,
};
use latitude_placement::{PerRegion, Policy, ReplicaSet, SPLIT_RANGES_MAX, place, split_points};
use latitude_range::ValueType;
use latitude_rpc::pb::v1;
use latitude_rpc::{FromWire, ToWire};
use latitude_types::{
    Epoch, Error, KEY_LEN_MAX, KeySpan, KeyspaceId, Level, Outcome, RangeId, Reason,
};
use tokio::time::Instant;

use self::placement::{lead_from_best_region, nodes_with_load, place_on_live};
use crate::auth::access::{self, Principal};
use crate::control::kept_changes;
use crate::control::records::first_generation;
use crate::kv::meta::{self, Record, allocate};
use crate::kv::probe::wait_until_served;
use crate::kv::{Kv, lookup, values};

/// How long an operator's command may take on the server.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

const NAME_LEN_MAX: usize = 64;

/// The default and the maximum of a keyspace's value size limit.
const VALUE_LEN: (u32, u32) = (1 << 20, 8 << 20);

/// The validated settings of a new keyspace, and the nodes of its ranges.
pub(crate) struct Planned {
    value_type: ValueType,
    default_level: Level,
    value_len_max: u32,
    options: KeyspaceOptions,
    homes: Vec<Home>,
    points: Vec<Vec<u8>>,
    placed: Vec<ReplicaSet>,
}

/// Validates and places a new keyspace. It changes nothing, and accepts a name that is in use.
pub(crate) async fn plan_keyspace(
    kv: &Kv,
    request: &v1::CreateKeyspaceRequest,
) -> Result<Planned, Error> {
    let cluster = &kv.cluster;
    check_name(&request.name)?;
    let value_type = values::value_type_from_wire(request.r#type)?;
    let default_level =
        Option::<Level>::from_wire(request.default_level)?.unwrap_or(Level::DEFAULT);
    let value_len_max = value_len_max(request.value_len_max)?;
    let options = options::of_new(request)?;
    if options::check_level(&options, &cluster.catalog.current()).is_err() {
        // This node may not have heard of the feature level yet.
        let directory = meta::newest_with_quorum(&kv.replicas).await?;
        meta::check_founded(&directory)?;
        options::check_level(&options, &directory)?;
    }
    let homes = homes::of_new(cluster, &request.homes, &options)?;
    let points = homes::with_bounds(between_groups(&split_at(request)?, &options), &homes);
    let policy = match request.place.as_slice() {
        [] => Policy::Spread,
        place => Policy::PerRegion(per_region_of_wire(place)?),
    };
    let learners = per_region_of_wire(&request.learners)?;
    prefer::check(&request.prefer, &policy, &cluster.catalog.current())?;
    let mut placed = place_on_live(cluster, &policy, &learners, points.len() + 1).await?;
    if policy.leader_region().is_none() {
        lead_from_best_region(kv, &request.prefer, &mut placed).await;
    }
    homes::place(kv, &homes, &points, &mut placed).await?;
    Ok(Planned { value_type, default_level, value_len_max, options, homes, points, placed })
}

pub(crate) async fn create_keyspace(
    kv: &Kv,
    request: v1::CreateKeyspaceRequest,
) -> Result<v1::CreateKeyspaceReply, Error> {
    let deadline = Instant::now() + COMMAND_TIMEOUT;
    let invalid = |message: String| Error::new(Reason::ArgumentInvalid, message);
    // Fail early if the name is taken. `publish` detects a concurrent creation.
    if kv.cluster.catalog.current().keyspace(&request.name, None).is_ok() {
        return Err(exists(&request.name));
    }
    let Planned { value_type, default_level, value_len_max, options, homes, points, placed } =
        plan_keyspace(kv, &request).await?;
    // Ids and ranges are unused until the keyspace is published, so an earlier failure has no effect.
    let not_applied = |error: Error| Error { outcome: Outcome::NotApplied, ..error };
    let keyspace = allocate(kv, Counter::Keyspace, 1, deadline).await.map_err(not_applied)?;
    let keyspace = KeyspaceId(keyspace as u32);
    let first = allocate(kv, Counter::Range, placed.len() as u64, deadline).await;
    let first = first.map_err(not_applied)?;
    let mut ranges = Vec::with_capacity(placed.len());
    for (index, replicas) in placed.into_iter().enumerate() {
        let start = index.checked_sub(1).map_or(&[][..], |before| &points[before]);
        let span = KeySpan::new(start, points.get(index).map(Vec::as_slice));
        ranges.push(RangeRecord {
            id: RangeId(first + index as u64),
            epoch: Epoch(1),
            keyspace,
            span: span
                .ok_or_else(|| invalid("the split points are not in ascending order".into()))?,
            voters: first_generation(replicas.voters),
            learners: first_generation(replicas.learners),
            value_type,
            value_len_max,
            log_only: request.log_only,
            change: Change::default(),
        });
    }
    try_join_all(ranges.iter().map(|range| meta::insert_range(kv, range, deadline)))
        .await
        .map_err(not_applied)?;
    let record = KeyspaceRecord {
        id: keyspace,
        name: request.name.clone(),
        state: KeyspaceState::Active,
        ranges: ranges.iter().map(|range| range.id).collect(),
        place: request.place.into_iter().map(from_wire).collect(),
        learners: request.learners.into_iter().map(from_wire).collect(),
        value_type,
        default_level,
        log_only: request.log_only,
        value_len_max,
        options,
    };
    let written = options::write(kv, keyspace, &KeyspaceOptions::default(), &record.options).await;
    written.map_err(not_applied)?;
    if !homes.is_empty() {
        homes::write(kv, keyspace, None, Vec::new(), homes, deadline).await.map_err(not_applied)?;
    }
    let status = prefer::set(kv, &record, request.prefer, request.follow_readers).await;
    let status = v1::KeyspaceStatus { ranges: ranges.len() as u32, ..status.map_err(not_applied)? };
    publish(kv, &record, deadline).await?;
    let served = wait_until_served(kv, &record.name, deadline).await;
    served.map_err(|error| {
        partly_done("the keyspace was created, but is not available yet", error)
    })?;
    if record.options.keep_changes.is_some() {
        let switched = Box::pin(kept_changes::switch_all(kv, &record, deadline)).await;
        switched.map_err(|error| {
            partly_done("the keyspace was created, but does not keep its changes yet", error)
        })?;
    }
    Ok(v1::CreateKeyspaceReply { keyspace: Some(status) })
}

/// Changes a keyspace's settings. The planner then moves replicas to match them.
pub(crate) async fn alter_keyspace(
    kv: &Kv,
    request: v1::AlterKeyspaceRequest,
) -> Result<v1::AlterKeyspaceReply, Error> {
    let directory = meta::newest(&kv.replicas, Instant::now()).await?;
    let known = directory.keyspace(&request.name, None)?;
    let options = options::altered(&known.options, &request)?;
    options::check_level(&options, &directory)?;
    // A repeated command must wait for the ranges too.
    let switches = request.keep_changes_ms.is_some()
        && options.keep_changes.or(known.options.keep_changes).is_some();
    let mut changed = KeyspaceRecord::clone(known);
    if let Some(place) = request.place {
        changed.place = place.regions.into_iter().map(from_wire).collect();
    }
    if let Some(learners) = request.learners {
        changed.learners = learners.regions.into_iter().map(from_wire).collect();
    }
    if let Some(level) = Option::<Level>::from_wire(request.default_level)? {
        changed.default_level = level;
    }
    if request.value_len_max != 0 {
        changed.value_len_max = value_len_max(request.value_len_max)?;
    }
    let policy = match &changed.place[..] {
        [] => Policy::Spread,
        place => Policy::PerRegion(per_region(place)?),
    };
    let preferred = match directory.prefer(known.id) {
        Some(kept) if request.prefer.is_empty() && changed.place != known.place => kept,
        _ => &request.prefer,
    };
    prefer::check(preferred, &policy, &directory)?;
    if (&changed.place, &changed.learners) != (&known.place, &known.learners) {
        // Reject a placement that the current nodes cannot satisfy, as `create_keyspace` does.
        place(&nodes_with_load(&kv.cluster), &policy, &per_region(&changed.learners)?, 1)?;
    }
    if changed != **known {
        meta::replace(kv, Some(&**known), &changed).await?;
    }
    let partly_changed = |error| partly_done("the keyspace may be partly changed", error);
    if options != known.options {
        options::write(kv, known.id, &known.options, &options).await.map_err(partly_changed)?;
        // The operator's next write through this node must get the new default TTL.
        kv.replicas.refresh_catalog().await;
        changed.options = options;
    }
    if switches {
        let switched = kept_changes::switch_all(kv, &changed, Instant::now() + COMMAND_TIMEOUT);
        Box::pin(switched).await.map_err(partly_changed)?;
    }
    let status = prefer::set(kv, &changed, request.prefer, request.follow_readers).await;
    Ok(v1::AlterKeyspaceReply { keyspace: Some(status.map_err(partly_changed)?) })
}

pub(crate) async fn drop_keyspace(
    kv: &Kv,
    request: v1::DropKeyspaceRequest,
) -> Result<v1::DropKeyspaceReply, Error> {
    let deadline = Instant::now() + COMMAND_TIMEOUT;
    if request.name == "default" {
        return Err(Error::new(
            Reason::ArgumentInvalid,
            "the keyspace \"default\" cannot be dropped",
        ));
    }
    lookup::keyspace(&kv.replicas, &request.name).await?;
    let directory = kv.cluster.catalog.current();
    let keyspace = directory.keyspace(&request.name, None)?;
    let dropped = KeyspaceRecord {
        state: KeyspaceState::Dropped,
        ranges: Vec::new(),
        ..KeyspaceRecord::clone(keyspace)
    };
    let marked = meta::compare_and_set(
        kv,
        &directory_key::dropping(keyspace.id),
        None,
        "true".into(),
        deadline,
    )
    .await;
    marked.map_err(|error| Error { outcome: Outcome::NotApplied, ..error })?;
    if !meta::compare_and_set(kv, &dropped.key(), Some(keyspace.row()), dropped.row(), deadline)
        .await?
    {
        let message = "the keyspace was changed concurrently: check it and retry";
        return Err(Error::new(Reason::KeyspaceChanged, message));
    }
    // The records of the ranges stay until `control::retirement` has saved their ids.
    prefer::forget(kv, keyspace.id).await;
    // Rows that stay do no harm, because the keyspace's id is never used again.
    let _ = options::write(kv, keyspace.id, &keyspace.options, &KeyspaceOptions::default()).await;
    if directory.homes_row(keyspace.id).is_some() {
        let _ = meta::delete(kv, &directory_key::homes(keyspace.id)).await;
    }
    Ok(v1::DropKeyspaceReply { keyspace_id: keyspace.id.0 })
}

/// Lists all keyspaces, with the sizes that the principal may see.
pub(crate) fn list_keyspaces(
    kv: &Kv,
    principal: &Principal,
) -> Result<v1::ListKeyspacesReply, Error> {
    let directory = kv.cluster.catalog.current();
    let keyspaces = directory.keyspaces().map(|keyspace| v1::KeyspaceStatus {
        size_bytes: kv
            .replicas
            .sizes
            .usage(keyspace)
            .map(|usage| usage.bytes)
            .filter(|_| access::may_see_size(principal, &keyspace.name, &directory)),
        ..keyspace_status(&directory, keyspace)
    });
    Ok(v1::ListKeyspacesReply { keyspaces: keyspaces.collect() })
}

pub(super) fn keyspace_status(
    directory: &Directory,
    record: &KeyspaceRecord,
) -> v1::KeyspaceStatus {
    let ranges = directory.ranges_in(record.id, &KeySpan::all()).count();
    let ms = |time: Option<Duration>| time.map_or(0, |time| time.as_millis() as u64);
    v1::KeyspaceStatus {
        keyspace_id: record.id.0,
        name: record.name.clone(),
        r#type: values::value_type_to_wire(record.value_type),
        ranges: ranges as u32,
        place: record.place.iter().map(to_wire).collect(),
        learners: record.learners.iter().map(to_wire).collect(),
        log_only: record.log_only,
        default_level: record.default_level.to_wire(),
        value_len_max: record.value_len_max,
        prefer: directory.prefer(record.id).unwrap_or_default().into(),
        follow_readers: directory.follows_readers(record),
        default_ttl_ms: ms(record.options.default_ttl),
        group_separator: Bytes::copy_from_slice(&record.options.group_separator),
        keep_deletes_ms: ms(record.options.keep_deletes),
        keep_changes_ms: ms(record.options.keep_changes),
        compress: Some(!record.options.uncompressed),
        max_size_bytes: record.options.max_size.unwrap_or(0),
        size_bytes: None,
    }
}

/// Writes a keyspace's record, unless one of that name is in use.
async fn publish(kv: &Kv, record: &KeyspaceRecord, deadline: Instant) -> Result<(), Error> {
    if meta::insert(kv, record, deadline).await? {
        return Ok(());
    }
    // The name of a dropped keyspace can be used again.
    let is_dropped = |row: &Bytes| {
        KeyspaceRecord::decode(row).is_ok_and(|old| old.state == KeyspaceState::Dropped)
    };
    let key = record.key();
    match meta::get(kv, &key, deadline).await?.filter(is_dropped) {
        Some(old)
            if meta::compare_and_set(kv, &key, Some(old.to_vec()), record.row(), deadline)
                .await? =>
        {
            Ok(())
        }
        // A retirement may have deleted the old record in the meantime.
        _ if meta::insert(kv, record, deadline).await? => Ok(()),
        _ => Err(exists(&record.name)),
    }
}

/// The error of a command that took effect but failed in a later step.
fn partly_done(what: &str, error: Error) -> Error {
    Error { outcome: Outcome::Unknown, message: format!("{what}: {}", error.message), ..error }
}

/// Validates a requested value size limit. 0 selects the default.
fn value_len_max(requested: u32) -> Result<u32, Error> {
    match requested {
        0 => Ok(VALUE_LEN.0),
        requested if requested <= VALUE_LEN.1 => Ok(requested),
        requested => Err(Error::new(
            Reason::ArgumentInvalid,
            format!(
                "a value limit of {requested} bytes is too large: the maximum is {}",
                VALUE_LEN.1
            ),
        )),
    }
}

fn per_region_of_wire(regions: &[v1::RegionReplicas]) -> Result<PerRegion, Error> {
    per_region(&regions.iter().cloned().map(from_wire).collect::<Vec<_>>())
}

fn per_region(regions: &[RegionReplicas]) -> Result<PerRegion, Error> {
    PerRegion::new(regions.iter().map(|p| (p.region.clone(), p.replicas)).collect())
        .map_err(|error| Error::new(Reason::ArgumentInvalid, error.to_string()))
}

fn from_wire(regions: v1::RegionReplicas) -> RegionReplicas {
    RegionReplicas { region: regions.region, replicas: regions.replicas }
}

fn to_wire(regions: &RegionReplicas) -> v1::RegionReplicas {
    v1::RegionReplicas { region: regions.region.clone(), replicas: regions.replicas }
}

fn check_name(name: &str) -> Result<(), Error> {
    let letter_first = name.starts_with(|first: char| first.is_ascii_alphabetic());
    let allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if letter_first && name.len() <= NAME_LEN_MAX && name.chars().all(allowed) {
        return Ok(());
    }
    Err(Error::new(
        Reason::ArgumentInvalid,
        format!(
            "invalid keyspace name {name:?}: use 1 to {NAME_LEN_MAX} letters, digits, `-`, `_` and `.`, starting \
             with a letter"
        ),
    ))
}

/// The requested split points, or evenly spaced ones.
fn split_at(request: &v1::CreateKeyspaceRequest) -> Result<Vec<Vec<u8>>, Error> {
    let invalid = |message: String| Error::new(Reason::ArgumentInvalid, message);
    if request.split_at.is_empty() {
        return Ok(split_points(request.ranges.max(1) as usize)?);
    }
    if request.split_at.len() >= SPLIT_RANGES_MAX {
        return Err(invalid(format!(
            "too many split points ({}): a new keyspace can have at most {SPLIT_RANGES_MAX} ranges",
            request.split_at.len()
        )));
    }
    let points: Vec<_> = request.split_at.iter().map(|point| point.to_vec()).collect();
    if request.ranges != 0 && request.ranges as usize != points.len() + 1 {
        let message = format!(
            "{} split points make {} ranges, not {}",
            points.len(),
            points.len() + 1,
            request.ranges
        );
        return Err(invalid(message));
    }
    if points.iter().any(|point| point.is_empty() || point.len() > KEY_LEN_MAX) {
        return Err(invalid(format!("a split point must have 1 to {KEY_LEN_MAX} bytes")));
    }
    if points.windows(2).any(|pair| pair[0] >= pair[1]) {
        return Err(invalid("the split points must be in strictly ascending order".into()));
    }
    Ok(points)
}

/// Moves each split point to the start of its group. Points in the same group become one.
fn between_groups(points: &[Vec<u8>], options: &KeyspaceOptions) -> Vec<Vec<u8>> {
    let mut points: Vec<_> = points.iter().map(|point| options.group_of(point).to_vec()).collect();
    points.dedup();
    points
}

fn exists(name: &str) -> Error {
    Error::new(Reason::KeyspaceExists, format!("keyspace {name:?} already exists"))
}
