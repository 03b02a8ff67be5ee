//! Starts, cancels and lists moves of replicas.

use std::collections::BTreeMap;
use std::time::Duration;

use latitude_directory::{Directory, Ending, Move, Placement, RangeRecord, Stage};
use latitude_rpc::pb::v1;
use latitude_types::{Error, NodeId, RangeId, Reason, ReplicaId};
use tokio::time::{Instant, timeout_at};

use crate::admin::forward::{broadcast, forwarded};
use crate::admin::name_of_keyspace;
use crate::control::Control;
use crate::control::loads::Loads;
use crate::control::move_history::{self, MoveCause};
use crate::kv::Kv;
use crate::kv::meta::{self, newest};

/// Starts moving a replica, and waits for completion up to the request's timeout.
pub(crate) async fn move_replica(
    control: &Control,
    request: v1::MoveReplicaRequest,
) -> Result<v1::MoveReplicaReply, Error> {
    let deadline = Instant::now() + Duration::from_millis(request.timeout_ms.into());
    let (range, from, to) =
        (RangeId(request.range_id), NodeId(request.from_node), NodeId(request.to_node));
    let invalid = |message: String| Error::new(Reason::ArgumentInvalid, message);
    let mut directory = newest(&control.replicas, deadline).await?;
    let find = |directory: &Directory| {
        let record = directory.range(range).cloned();
        record.ok_or_else(|| invalid(format!("there is no range {range}")))
    };
    let mut record = find(&directory)?;
    let is_moved = |record: &RangeRecord| {
        let target = record.target();
        target.replicas().any(|replica| replica.node == to)
            && target.replicas().all(|replica| replica.node != from)
    };
    let was_moved =
        |entry: &Move| (entry.range, entry.from, entry.to) == (range, Some(from), Some(to));
    // A repeated command starts no second move, and gets the same reply.
    if !is_moved(&record) || !directory.moves().any(|entry| was_moved(&entry)) {
        if !control.cluster.is_live(to) {
            return Err(invalid(format!("{to} is unreachable: choose another node")));
        }
        if let Some(home) = directory.home_of(&record).filter(|home| !home.survives_region)
            && directory.node(to).is_some_and(|node| node.region != home.region)
        {
            let region = &home.region;
            return Err(invalid(format!(
                "{range} must stay in its home {region}: choose a node there, or change the home"
            )));
        }
        if let Some(lost) = record.joining().filter(|new| !control.cluster.is_live(new.node)) {
            // The earlier move would wait for that node forever.
            let cancelled = record.cancel().map_err(|error| invalid(error.to_string()))?;
            meta::replace_range(&control.kv, &record, &cancelled).await?;
            tracing::info!(%range, node = %lost.node, "cancelled a move to an unreachable node");
            directory = newest(&control.replicas, deadline).await?;
            record = find(&directory)?;
        }
        let next = replaced(&record, from, to).map_err(invalid)?;
        let changed = record.begin(next, &directory);
        let changed = changed.map_err(|error| invalid(error.to_string()))?;
        let bytes = Loads::collect(&control.kv).await.bytes(range);
        let (from, to) = (Some(from), Some(to));
        let why = MoveCause { reason: "command".into(), from, to, bytes };
        move_history::begin(&control.kv, &record, &changed, why).await?;
        newest(&control.replicas, deadline).await?;
    }
    let ended = control.cluster.catalog.wait_for(|directory| match directory.range(range) {
        // Its keyspace was dropped.
        None => Some(true),
        Some(record) if !is_moved(record) => Some(false),
        Some(record) => waits_for(record).is_none().then_some(true),
    });
    let done = timeout_at(deadline, ended).await.unwrap_or(false);
    if !done
        && control.cluster.catalog.current().range(range).is_some_and(|record| !is_moved(record))
    {
        return Err(invalid(format!("the move of {range} was cancelled")));
    }
    let waits_for = match waits_for(&*find(&control.cluster.catalog.current())?) {
        Some(known) => progress(control).await.remove(&range).unwrap_or(known),
        None => String::new(),
    };
    Ok(v1::MoveReplicaReply { done, waits_for })
}

/// Cancels the move that is in progress.
pub(crate) async fn cancel(
    kv: &Kv,
    request: &v1::CancelMoveRequest,
) -> Result<v1::CancelMoveReply, Error> {
    let range = RangeId(request.range_id);
    let invalid = |message: String| Error::new(Reason::ArgumentInvalid, message);
    let directory = newest(&kv.replicas, Instant::now()).await?;
    let record = directory.range(range);
    let record = record.ok_or_else(|| invalid(format!("there is no range {range}")))?;
    if let (None, [old, ..]) = (record.next(), record.leaving()) {
        let message = format!(
            "too late to cancel: the new replica is serving, and the old one is being removed from {}",
            old.node
        );
        return Err(invalid(message));
    }
    if let Some(new) = record.joining().filter(|new| record.replica_on(new.node).is_some()) {
        return Err(invalid(format!(
            "the damaged replica of {range} on {} is being rebuilt, which cannot be cancelled: wait for it to finish",
            new.node
        )));
    }
    let cancelled = record.cancel().map_err(|error| invalid(error.to_string()))?;
    meta::replace_range(kv, record, &cancelled).await?;
    tracing::info!(%range, "cancelled a move");
    Ok(v1::CancelMoveReply {})
}

/// Lists the moves in progress and the most recent finished ones. A `forwarded` request gets only the
/// progress of the ranges that this node leads.
pub(crate) async fn list(control: &Control, forwarded: bool) -> Result<v1::ListMovesReply, Error> {
    if forwarded {
        let reported = control.progress.lock().clone();
        let moves = reported.into_iter().map(|(range, progress)| v1::MoveStatus {
            range_id: range.0,
            progress,
            ..v1::MoveStatus::default()
        });
        return Ok(v1::ListMovesReply { moves: moves.collect(), ..v1::ListMovesReply::default() });
    }
    let directory = control.cluster.catalog.current();
    let mut moves: Vec<_> = directory.moves().collect();
    moves.sort_by_key(|entry| entry.began_ms);
    let is_over = |entry: &Move| matches!(stage(&directory, entry), Stage::Ended(_));
    let progress = match moves.iter().all(is_over) {
        true => BTreeMap::new(),
        false => progress(control).await,
    };
    let moves = moves.iter().filter_map(|entry| status(&directory, entry, &progress));
    Ok(v1::ListMovesReply {
        moves: moves.collect(),
        paused: directory.is_paused(),
        now_unix_ms: move_history::now_ms(&control.host),
    })
}

fn stage(directory: &Directory, entry: &Move) -> Stage {
    entry.stage(directory.range(entry.range).map(|record| &**record))
}

/// The progress of each move, as reported by the leader of its range.
async fn progress(control: &Control) -> BTreeMap<RangeId, String> {
    let request = || forwarded(v1::ListMovesRequest {});
    let reported =
        broadcast(&control.cluster, |mut admin| async move { admin.list_moves(request()).await })
            .await;
    let reported = reported.into_iter().flat_map(|reply| reply.moves);
    let mut progress: BTreeMap<_, _> =
        reported.map(|of| (RangeId(of.range_id), of.progress)).collect();
    progress.extend(control.progress.lock().clone());
    progress
}

/// The status of a move, or `None` if it has not started.
fn status(
    directory: &Directory,
    entry: &Move,
    progress: &BTreeMap<RangeId, String>,
) -> Option<v1::MoveStatus> {
    let state = match stage(directory, entry) {
        Stage::Announced => return None,
        Stage::Joining => v1::MoveState::Joining,
        Stage::Leaving => v1::MoveState::Leaving,
        Stage::Ended(Ending::Done) => v1::MoveState::Done,
        Stage::Ended(Ending::Cancelled) => v1::MoveState::Cancelled,
        Stage::Ended(Ending::Dropped) => v1::MoveState::Dropped,
    };
    let is_in_progress = matches!(state, v1::MoveState::Joining | v1::MoveState::Leaving);
    let known = || waits_for(directory.range(entry.range)?);
    let waits_for = progress.get(&entry.range).cloned().or_else(known);
    Some(v1::MoveStatus {
        range_id: entry.range.0,
        keyspace: name_of_keyspace(directory, entry.range),
        reason: entry.reason.clone(),
        from_node: entry.from.unwrap_or_default().0,
        to_node: entry.to.unwrap_or_default().0,
        bytes: entry.bytes,
        began_unix_ms: entry.began_ms,
        ended_unix_ms: entry.ended.map_or(0, |(at, _)| at),
        state: state as i32,
        progress: waits_for.filter(|_| is_in_progress).unwrap_or_default(),
    })
}

/// The range's placement with the replica on `from` replaced by a new one on `to`.
fn replaced(record: &RangeRecord, from: NodeId, to: NodeId) -> Result<Placement, String> {
    let range = record.id;
    if record.replicas().all(|replica| replica.node != from) {
        return Err(format!("{from} has no replica of range {range}"));
    }
    if record.target().replicas().any(|replica| replica.node == to) {
        return Err(format!("{to} already has a replica of range {range}"));
    }
    let new = ReplicaId { node: to, generation: record.next_generation() };
    let replace = |replicas: &[ReplicaId]| {
        let replica = |replica: &ReplicaId| if replica.node == from { new } else { *replica };
        replicas.iter().map(replica).collect()
    };
    Ok(Placement { voters: replace(&record.voters), learners: replace(&record.learners) })
}

/// The step that a range's membership change is waiting for, if one is in progress.
fn waits_for(record: &RangeRecord) -> Option<String> {
    let list = |replicas: &[ReplicaId]| {
        replicas.iter().map(|replica| replica.node.to_string()).collect::<Vec<_>>().join(", ")
    };
    match (record.next(), record.joining(), record.leaving()) {
        (Some(_), Some(new), _) => Some(format!("{} is receiving its replica", new.node)),
        (Some(_), None, _) => Some("the voters are changing".into()),
        (None, _, []) => None,
        (None, _, leaving) => {
            Some(format!("the old replica is being removed from {}", list(leaving)))
        }
    }
}
