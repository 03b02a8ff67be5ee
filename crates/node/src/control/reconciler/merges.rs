//! Replaces two frozen replicas with that of the merged range.
//!
//! ```text
//!   stop both groups ─▶ one synced batch: new rows, old rows deleted ─▶ open ─▶ swap, under the lock of the streams
//! ```
//!
//! Both groups stop before the new one opens. So each quorum of the merged range has a node that no longer confirms a read
//! or a closed timestamp of a half, and that has passed the half's last one on with its clock.
//!
//! The stopped replicas serve causal and eventual requests until the batch. Those that find their base gone continue in the
//! merged range.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::try_join_all;
use latitude_consensus::{Bases, CHILD_GENERATION, Merged};
use latitude_directory::{Directory, RangeRecord};
use latitude_range::{Freeze, Merging};
use latitude_storage::{Batch, Column, Lane, key, offload};
use latitude_types::{NodeId, RangeId, ReplicaId};

use super::{open, rebuild};
use crate::control::split;
use crate::kv::Kv;
use crate::kv::read::pins::Pins;
use crate::replica::closed_timestamps::stored::stage_inherited;
use crate::replica::handle::Replica;
use crate::replica::stored::StoredReplicas;

/// Makes the merged range of each frozen pair whose decision this node knows.
///
/// The left log may never bring it, because the other members have deleted theirs. A message or a record of the merged range
/// proves the decision too.
pub(super) async fn give_birth(kv: &Kv, node: NodeId, directory: &Directory) -> Result<(), String> {
    let born_elsewhere = kv.replicas.registry.listen_for_merged();
    let decided = |left: Replica| {
        let freeze = left.group.freeze().filter(|freeze| freeze.left == left.id())?;
        let is_decided = matches!(left.group.merging(), Some(Merging::Decided(_)))
            || born_elsewhere.contains(&freeze.into)
            || is_recorded(directory, left.id(), &freeze);
        let is_partner =
            |right: &Replica| right.group.freeze().is_some_and(|of| of.into == freeze.into);
        let right = kv.replicas.get(freeze.right).filter(is_partner)?;
        // The record of the new replica derives from one of its keyspace.
        let is_known = directory.range_at(left.record.keyspace, &[]).is_some();
        (is_decided && is_known).then_some((freeze, [left, right]))
    };
    let pairs: Vec<_> = kv.replicas.all().into_iter().filter_map(decided).collect();
    let Some(reserved_at) = pairs.iter().map(|(freeze, _)| freeze.directory_version).max() else {
        return Ok(());
    };
    let mut stored =
        StoredReplicas::load(&*kv.host.engine, node).map_err(|error| error.to_string())?;
    stored.raise_version(reserved_at);
    let births =
        pairs.iter().map(|(freeze, halves)| birth(kv, &stored, directory, *freeze, halves));
    try_join_all(births).await.map(drop)
}

fn is_recorded(directory: &Directory, half: RangeId, freeze: &Freeze) -> bool {
    directory.merged_range(half).is_some_and(|row| row.merging() == Some(freeze.into))
}

async fn birth(
    kv: &Kv,
    stored: &StoredReplicas,
    directory: &Directory,
    freeze: Freeze,
    halves: &[Replica; 2],
) -> Result<(), String> {
    let (host, replicas) = (&*kv.host, &*kv.replicas);
    let campaigns = halves[0].leads();
    replicas.registry.stop_expecting(freeze.into).await;
    halves.iter().for_each(|half| drop(replicas.registry.remove(half.id())));
    futures::join!(halves[0].stop(), halves[1].stop());

    let generations = halves.each_ref().map(|half| half.group.replica().generation);
    let engine = Arc::clone(&host.engine);
    let stage = move || {
        let mut batch = Batch::new();
        Merged::stage(&freeze, generations, &*engine.snapshot(), &mut batch)
            .map(|merged| (merged, batch))
    };
    let (merged, mut batch) = match offload(&*host.engine, Lane::Foreground, stage).await {
        Ok(staged) => staged,
        Err(error) => {
            // The node gets the merged range by a snapshot, once the directory has it.
            for half in halves {
                replicas.remove(half.id());
                rebuild::quarantine(
                    kv,
                    &half.record,
                    &format!("range {} cannot merge: {error}", half.id()),
                );
            }
            return Ok(());
        }
    };
    stored.stage_merge(&freeze, &mut batch);
    stage_inherited(replicas, halves, &merged.meta, &mut batch);
    // A checkpoint in between would report a V above the watermarks that this batch stores.
    let _no_checkpoint = kv.streams.pause_checkpoints().await;
    kv.streams.stage_merged_watermarks(&freeze, &mut batch);
    {
        let _changing = replicas.snapshots.bases().lock().await;
        host.engine.write(batch).map_err(|error| error.to_string())?;
    }
    host.committer.durable().await.map_err(|error| error.to_string())?;

    merged.join_buffers(&replicas.shared);
    let members = Arc::clone(&halves[0].group.configuration().borrow());
    let record = split::record_of(&merged.meta, &members, directory)
        .expect("the directory has its keyspace");
    let replica = ReplicaId { generation: CHILD_GENERATION, ..halves[0].group.replica() };
    match open(kv, replica, &Arc::new(record), Some(halves)).await {
        Some(handle) if campaigns => handle.group.campaign_after_split().await,
        Some(_) => {}
        None => {
            for half in halves {
                replicas.remove(half.id());
                kv.streams.close_into_gap(half.id());
                kv.streams.on_deleted(half.id());
            }
            kv.streams.on_open_failed(freeze.into);
        }
    }
    let logs = halves
        .iter()
        .zip(generations)
        .map(|(half, generation)| (Column::Log, key::log::span_of(half.id(), generation)));
    Pins::reclaim(kv, logs.collect(), 0);
    Ok(())
}

/// The stored halves of the merges that the directory has and this node has not made, with their last records. They must open
/// for the birth. A half whose partner is damaged is omitted, and becomes a gap.
pub(super) fn unborn_halves(
    kv: &Kv,
    stored: &StoredReplicas,
    directory: &Directory,
) -> BTreeMap<RangeId, (ReplicaId, Arc<RangeRecord>)> {
    let frozen = |range: RangeId| {
        directory
            .merged_range(range)
            .filter(|_| stored.has(range) && !kv.replicas.is_quarantined(range))?;
        let (meta, _) = Bases::read(&*kv.host.engine, range).ok()?;
        Some((meta.freeze().filter(|freeze| is_recorded(directory, range, freeze))?, meta))
    };
    let half = |(range, replica): (RangeId, ReplicaId)| {
        let (freeze, meta) = frozen(range)?;
        frozen(freeze.partner_of(range))?;
        let record = RangeRecord {
            span: meta.span,
            epoch: meta.epoch,
            ..directory.merged_range(range)?.clone()
        };
        Some((range, (replica, Arc::new(record))))
    };
    stored.unknown_to(directory).filter_map(half).collect()
}
