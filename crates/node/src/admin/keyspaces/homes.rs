//! Sets and removes the homes of key prefixes.
//!
//! ```text
//!   check ─▶ split at both ends of the prefix ─▶ write the row ─▶ the planner moves replicas ─▶ readiness
//! ```
//!
//! The splits come first. The row is written only while their bounds exist, and no merge removes the bound of a home. So no
//! range has keys of two homes.

pub(crate) mod readiness;

use std::time::Duration;

use bytes::Bytes;
use latitude_directory::{Counter, Directory, Home, Homes, KeyspaceOptions, key};
use latitude_placement::geography::RoundTrips;
use latitude_placement::{PerRegion, ReplicaSet, home_voters};
use latitude_rpc::pb::v1;
use latitude_types::{Error, KeySpan, KeyspaceId, Outcome, Reason};
use tokio::time::{Instant, sleep};

use super::COMMAND_TIMEOUT;
use super::placement::{nodes_with_load, place_on_live};
use crate::admin::invalid;
use crate::admin::ranges::split_range;
use crate::cluster::Cluster;
use crate::control::loads::Loads;
use crate::control::merge;
use crate::control::records::{goal, node_info};
use crate::kv::{Kv, meta};

const PREFIX_LEN_MAX: usize = 256;
/// The most homes of a keyspace. They share one row.
const HOMES_MAX: usize = 1_000;
/// The pause before another attempt to split a range that is changing.
const SPLIT_PAUSE: Duration = Duration::from_millis(200);

pub(crate) async fn set(kv: &Kv, request: v1::SetHomeRequest) -> Result<v1::SetHomeReply, Error> {
    let deadline = Instant::now() + COMMAND_TIMEOUT;
    let requested = request.home.ok_or_else(|| invalid("the request has no home".into()))?;
    while Instant::now() < deadline {
        let directory = meta::newest_with_quorum(&kv.replicas).await?;
        let keyspace = directory.keyspace(&request.keyspace, None)?;
        let mut homes = directory.homes(keyspace.id).to_vec();
        homes.retain(|home| home.prefix != requested.prefix);
        if !request.remove {
            homes.push(checked(&kv.cluster, &requested, &keyspace.options)?);
        }
        let homes = sorted(homes)?;
        let changed = homes != directory.homes(keyspace.id);
        if !request.remove {
            if changed && (!kv.host.config.rebalance || directory.is_paused()) {
                return Err(invalid(
                    "no replica would move to the home, because the rebalancer is paused or off: run `latitude \
                     admin rebalancer resume`, or start the nodes without `--rebalance false`".into(),
                ));
            }
            for bound in bounds(&requested.prefix) {
                split_at(kv, &keyspace.name, bound, deadline).await?;
            }
        }
        let needed =
            if request.remove || !changed { Vec::new() } else { bounds(&requested.prefix) };
        let Some(bounds) = rows_at(&kv.cluster.catalog.current(), keyspace.id, &needed) else {
            sleep(SPLIT_PAUSE).await;
            continue;
        };
        // The write fails if another command has changed a home in the meantime.
        if !changed
            || write(kv, keyspace.id, directory.homes_row(keyspace.id), bounds, homes, deadline)
                .await?
        {
            kv.replicas.refresh_catalog().await;
            return Ok(v1::SetHomeReply { changed });
        }
    }
    Err(Error::new(Reason::DeadlineExceeded, "other commands keep changing these homes: retry"))
}

/// Validates the homes of a new keyspace.
pub(super) fn of_new(
    cluster: &Cluster,
    requested: &[v1::Home],
    options: &KeyspaceOptions,
) -> Result<Vec<Home>, Error> {
    let homes = requested.iter().take(HOMES_MAX + 1).map(|home| checked(cluster, home, options));
    sorted(homes.collect::<Result<_, _>>()?)
}

/// Adds the bounds of homes to the split points of a new keyspace.
pub(super) fn with_bounds(mut points: Vec<Vec<u8>>, homes: &[Home]) -> Vec<Vec<u8>> {
    points.extend(homes.iter().flat_map(|home| bounds(&home.prefix)));
    points.sort_unstable();
    points.dedup();
    points
}

/// Chooses other nodes for those ranges of a new keyspace that have a home.
pub(super) async fn place(
    kv: &Kv,
    homes: &[Home],
    points: &[Vec<u8>],
    placed: &mut [ReplicaSet],
) -> Result<(), Error> {
    // The ranges with the same region and goal are placed together, so that they spread over the nodes.
    let mut alike: Vec<(&Home, Vec<usize>)> = Vec::new();
    for (index, start) in [&[][..]].into_iter().chain(points.iter().map(Vec::as_slice)).enumerate()
    {
        let Some(home) = homes.iter().rfind(|home| start.starts_with(&home.prefix)) else {
            continue;
        };
        match alike
            .iter_mut()
            .find(|(other, _)| other.region == home.region && goal(other) == goal(home))
        {
            Some((_, indexes)) => indexes.push(index),
            None => alike.push((home, vec![index])),
        }
    }
    let cluster = &kv.cluster;
    let round_trips = match homes.iter().any(|home| home.survives_region) {
        true => Loads::collect(kv).await.round_trips(&cluster.catalog.current()),
        false => RoundTrips::default(),
    };
    for (home, indexes) in alike {
        let voters =
            home_voters(&nodes_with_load(cluster), &home.region, goal(home), &round_trips)?;
        let sets = place_on_live(cluster, &voters, &PerRegion::default(), indexes.len()).await?;
        for (index, set) in indexes.into_iter().zip(sets) {
            placed[index] = set;
        }
    }
    Ok(())
}

/// The rows of the ranges that start at these bounds, if a merge could remove them. `None` if one has begun to.
fn rows_at(
    directory: &Directory,
    keyspace: KeyspaceId,
    bounds: &[Vec<u8>],
) -> Option<Vec<meta::Condition>> {
    let row_at = |bound: &Vec<u8>| {
        let range = directory.range_at(keyspace, bound)?;
        (range.span.start() == bound && range.merging().is_none())
            .then(|| (key::range(range.id), directory.stored(range)))
    };
    bounds.iter().filter(|_| merge::why_unavailable(directory).is_none()).map(row_at).collect()
}

/// Replaces the `known` row. Returns whether that was still the stored one, and the other `conditions` have held.
pub(super) async fn write(
    kv: &Kv,
    keyspace: KeyspaceId,
    known: Option<&Homes>,
    mut conditions: Vec<meta::Condition>,
    homes: Vec<Home>,
    deadline: Instant,
) -> Result<bool, Error> {
    let scopes = Homes::scoped_regions(&homes).len() as u64;
    let first_scope = meta::allocate(kv, Counter::Keyspace, scopes, deadline).await? as u32;
    let row = Homes { first_scope, homes }.encode();
    let (key, known) = (key::homes(keyspace), known.map(Homes::encode));
    if conditions.is_empty() {
        return meta::compare_and_set(kv, &key, known, row, deadline).await;
    }
    conditions.push((key.clone(), known));
    meta::transact(kv, conditions, vec![(key, row)], deadline).await
}

pub(crate) fn to_wire(home: &Home) -> v1::Home {
    let survive = if home.survives_region { v1::Survive::Region } else { v1::Survive::Zone };
    v1::Home {
        prefix: Bytes::copy_from_slice(&home.prefix),
        region: home.region.clone(),
        survive: survive as i32,
    }
}

/// Fails unless the cluster can give the prefix this home.
fn checked(
    cluster: &Cluster,
    requested: &v1::Home,
    options: &KeyspaceOptions,
) -> Result<Home, Error> {
    let directory = cluster.catalog.current();
    let prefix = &requested.prefix[..];
    if prefix.len() > PREFIX_LEN_MAX {
        let len = prefix.len();
        return Err(invalid(format!("the prefix has {len} bytes: use at most {PREFIX_LEN_MAX}")));
    }
    let group = options.group_of(prefix);
    if group != prefix {
        return Err(invalid(format!(
            "the prefix \"{}\" ends inside a group, whose keys must stay together: use \"{}\"",
            prefix.escape_ascii(),
            group.escape_ascii()
        )));
    }
    let survives_region = match requested.survive() {
        v1::Survive::Zone => false,
        v1::Survive::Region => true,
        v1::Survive::Unspecified => {
            return Err(invalid("the home has no survival goal: choose zone or region".into()));
        }
    };
    let home = Home { prefix: prefix.to_vec(), region: requested.region.clone(), survives_region };
    let staying = directory.nodes().filter(|node| !node.state.is_leaving());
    let nodes: Vec<_> = staying.map(node_info).collect();
    home_voters(&nodes, &home.region, goal(&home), &RoundTrips::default())?;
    Ok(home)
}

fn sorted(mut homes: Vec<Home>) -> Result<Vec<Home>, Error> {
    if homes.len() > HOMES_MAX {
        return Err(invalid(format!(
            "a keyspace can have at most {HOMES_MAX} homes: use shorter prefixes, or another keyspace"
        )));
    }
    homes.sort_by(|a, b| a.prefix.cmp(&b.prefix));
    if let Some(pair) = homes.windows(2).find(|pair| pair[0].prefix == pair[1].prefix) {
        let prefix = pair[0].prefix.escape_ascii();
        return Err(invalid(format!("the prefix \"{prefix}\" has two homes")));
    }
    Ok(homes)
}

/// The keys at which ranges must start, so that the keys with a prefix share no range with other keys.
fn bounds(prefix: &[u8]) -> Vec<Vec<u8>> {
    let span = KeySpan::prefix(prefix);
    let ends = [span.start(), span.end().unwrap_or_default()];
    ends.iter().filter(|bound| !bound.is_empty()).map(|bound| bound.to_vec()).collect()
}

/// Makes a range start at `bound`. Waits while the range moves, or has no leader.
async fn split_at(kv: &Kv, keyspace: &str, bound: Vec<u8>, deadline: Instant) -> Result<(), Error> {
    let request = v1::SplitRangeRequest { keyspace: keyspace.into(), key: bound.into() };
    while let Err(error) = Box::pin(split_range(kv, &request, false)).await {
        if !error.is_retryable() || Instant::now() >= deadline {
            let message = format!("the home is not set, because a split failed: {}", error.message);
            return Err(Error { message, outcome: Outcome::NotApplied, ..error });
        }
        sleep(SPLIT_PAUSE).await;
    }
    Ok(())
}
