//! Merges ranges at an operator's request, and explains why two neighbours do not merge.

use std::collections::BTreeMap;
use std::time::Duration;

use latitude_directory::{Directory, RangeRecord};
use latitude_placement::plan::{Cluster, Demand, Judge, NoMerge, Pair, preview_merges};
use latitude_rpc::pb::v1;
use latitude_types::{Error, KeySpan, KeyspaceId, RangeId, Reason};
use tokio::time::{Instant, sleep};

use super::invalid;
use crate::control::Control;
use crate::control::merge::why_unavailable;
use crate::control::planner::merges::{self, on_demand, pair_of, pairs_of, why_no_merges};
use crate::kv::meta;

/// A call starts no further round after this time, so that its client can show the progress.
const CALL_TIME: Duration = Duration::from_secs(3);
/// The pause after a round in which nothing has merged.
const PAUSE: Duration = Duration::from_millis(200);

/// Merges the ranges of a keyspace, or one range with the next, for a few seconds.
pub(crate) async fn merge(
    control: &Control,
    request: &v1::MergeRangesRequest,
) -> Result<v1::MergeRangesReply, Error> {
    let (kv, until) = (&*control.kv, Instant::now() + CALL_TIME);
    let mut reply = v1::MergeRangesReply::default();
    loop {
        let directory = meta::newest_with_quorum(&kv.replicas).await?;
        meta::check_founded(&directory)?;
        if let Some(why) = why_unavailable(&directory) {
            return Err(Error::new(Reason::NotEnabled, why).with_remedy());
        }
        let (keyspace, pairs, demand) = requested(&directory, request, &mut reply)?;
        reply.ranges = directory.ranges_in(keyspace, &KeySpan::all()).count() as u32;
        let mut cluster = on_demand(control, &directory).await;
        cluster.due_pairs = Judge::new(&cluster).choose(pairs.iter().copied(), demand);
        let is_measuring = || {
            let judge = Judge::new(&cluster);
            pairs.iter().any(|pair| judge.check(pair, demand) == Err(NoMerge::Unmeasured))
        };
        reply.has_more = !request.dry_run && (!cluster.due_pairs.is_empty() || is_measuring());
        if !reply.has_more {
            return conclude(cluster, pairs, demand, reply);
        }
        if Instant::now() >= until {
            return Ok(reply);
        }
        if !run_round(control, &directory, &cluster, &mut reply).await? {
            sleep(PAUSE).await;
        }
    }
}

/// The keyspace and the pairs of a request. A single range has no pair once it has merged.
fn requested(
    directory: &Directory,
    request: &v1::MergeRangesRequest,
    reply: &mut v1::MergeRangesReply,
) -> Result<(KeyspaceId, Vec<Pair>, Demand), Error> {
    let range = RangeId(request.range_id);
    if request.range_id == 0 {
        let keyspace = directory.keyspace(&request.keyspace, None)?.id;
        return Ok((keyspace, pairs_of(directory, keyspace), Demand::Keyspace));
    }
    if let Some(row) = directory.merged_range(range) {
        reply.range_id = row.merging().map_or(0, |into| into.0);
        return Ok((row.keyspace, Vec::new(), Demand::Pair));
    }
    if let Some(merged) =
        directory.range(RangeId(reply.range_id)).filter(|_| directory.has_ended(range))
    {
        return Ok((merged.keyspace, Vec::new(), Demand::Pair));
    }
    let record = directory.range(range).ok_or_else(|| {
        invalid(format!("there is no range {range}: see `latitude admin ranges`"))
    })?;
    let last = || {
        invalid(match record.span == KeySpan::all() {
            true => format!("{range} is the only range of its keyspace"),
            false => format!("{range} is the last range of its keyspace: merge the one before it"),
        })
    };
    Ok((record.keyspace, vec![pair_of(directory, record).ok_or_else(last)?], Demand::Pair))
}

/// Adds one round to the reply. Returns whether any ranges have merged.
async fn run_round(
    control: &Control,
    directory: &Directory,
    cluster: &Cluster,
    reply: &mut v1::MergeRangesReply,
) -> Result<bool, Error> {
    let results = merges::run_round(control, directory, cluster).await?;
    if results.is_empty() {
        reply.waits_for = if cluster.due_pairs.is_empty() {
            NoMerge::Unmeasured.to_string()
        } else {
            "replicas must move to the same nodes first (see `latitude admin moves`)".into()
        };
        return Ok(false);
    }
    let before = reply.merged;
    for result in results {
        match result {
            Ok(into) => (reply.merged, reply.range_id) = (reply.merged + 1, into.0),
            Err(error) => reply.waits_for = error.message,
        }
    }
    Ok(reply.merged > before)
}

/// Adds the merges of a dry run, and the obstacles of the remaining bounds.
fn conclude(
    cluster: Cluster,
    pairs: Vec<Pair>,
    demand: Demand,
    mut reply: v1::MergeRangesReply,
) -> Result<v1::MergeRangesReply, Error> {
    let bounds = pairs.len();
    let left = preview_merges(cluster, pairs, demand);
    let foreseen = (bounds - left.len()) as u32;
    (reply.merged, reply.ranges) = (reply.merged + foreseen, reply.ranges - foreseen);
    reply.waits_for.clear();
    let mut counts: BTreeMap<String, u32> = BTreeMap::new();
    for (Pair { left, right, .. }, why) in left {
        let message = format!("{left} and {right} cannot merge: {why}");
        match why {
            NoMerge::Unhealthy => {
                let message = format!("{message}. `latitude admin explain-range {left}` names it");
                return Err(Error::new(Reason::Unreachable, message).with_remedy());
            }
            _ if demand == Demand::Pair => return Err(invalid(message)),
            _ => *counts.entry(why.to_string()).or_default() += 1,
        }
    }
    reply.kept =
        counts.into_iter().map(|(reason, bounds)| v1::KeptBounds { bounds, reason }).collect();
    Ok(reply)
}

/// A sentence about the merge of a range with the next one. `None` for the last range of a keyspace.
pub(super) fn explain(
    control: &Control,
    directory: &Directory,
    cluster: &Cluster,
    record: &RangeRecord,
) -> Option<String> {
    if let Some(into) = record.merging() {
        let is_frozen =
            control.replicas.get(record.id).is_some_and(|handle| handle.group.freeze().is_some());
        let step =
            if is_frozen { "its log is frozen" } else { "it neither moves nor splits meanwhile" };
        return Some(format!("It is merging with a neighbour into {into}, and {step}."));
    }
    let pair = pair_of(directory, record)?;
    let obstacle =
        Judge::new(cluster).check(&pair, Demand::Automatic).err().map(|why| why.to_string());
    Some(match obstacle.or_else(|| why_no_merges(&control.host, directory).map(String::from)) {
        Some(why) => format!("It does not merge with {} automatically: {why}.", pair.right),
        None => format!(
            "It merges with {} once both have been small and quiet for {} s.",
            pair.right,
            cluster.thresholds.cooldown().as_secs()
        ),
    })
}
