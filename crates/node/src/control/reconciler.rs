//! Makes the node's replicas what the directory says they should be.
//!
//! ```text
//!   directory: replicas on this node ─┐             ┌─▶ missing, of a new range: write its birth, open it
//!                                     ├─▶ compare ──┼─▶ missing, of another one: expect it from the range's leader
//!   store: replicas that live here ───┘             └─▶ not wanted any more: stop it, delete its rows
//! ```
//!
//! Every replica of a new range begins with the same rows, so it does not matter which comes first, nor
//! whether one comes much later. Once the replicas of a range have changed, a new one begins with a snapshot.
//! What an old directory may not change is told in [`replicas`](crate::replica::stored). A damaged replica is replaced in
//! place: see [`rebuild`].

mod rebuild;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt;
use latitude_consensus::{Bases, Birth, CHILD_GENERATION, Creation, Group, ReadError};
use latitude_directory::{Directory, RangeRecord};
use latitude_range::RangeMeta;
use latitude_storage::{Batch, Column, key};
use latitude_types::{
    Epoch, Generation, KeySpan, KeyspaceId, NodeId, RangeId, ReplicaId, RoutingKey,
};

use crate::control::split;
use crate::replica::closed_timestamps::{Closing, gone};
use crate::replica::handle::{Replica, ReplicaParts};
use crate::replica::proposer::Proposer;
use crate::replica::quarantine::{self, is_quarantined};
use crate::replica::single_flight::SingleFlight;
use crate::replica::stored::{StoredReplicas, stage_replica};
use crate::replica::{self};
use crate::shared::Shared;
use crate::streams;

/// Reconciles whenever the directory changes, for as long as the node runs.
pub(crate) async fn keep(shared: Arc<Shared>) {
    let mut directory = shared.catalog.watch();
    loop {
        if let Err(error) = reconcile(&shared).await {
            shared.fail(error);
            return;
        }
        tokio::select! {
            biased;
            () = shared.stop.cancelled() => return,
            changed = directory.changed() => if changed.is_err() { return },
            () = shared.reconcile.notified() => {}
            () = shared.snapshots.bases().divided() => {}
        }
    }
}

async fn reconcile(shared: &Arc<Shared>) -> Result<(), String> {
    let Ok(node) = shared.node() else { return Ok(()) };
    if shared.identity.lock().quarantine.is_some() {
        // It may have been found while they were open.
        for handle in shared.all_ranges() {
            replica::close(shared, handle.id()).await;
        }
        return Ok(());
    }
    let directory = shared.catalog.current();
    // First: a replica that is being made is in the store after this.
    give_up_expected(shared, node, &directory).await;
    let mut replicas =
        StoredReplicas::load(&*shared.engine, node).map_err(|error| error.to_string())?;
    if let Some(batch) = replicas.begin_to_note(&directory) {
        shared.engine.write(batch).map_err(|error| error.to_string())?;
    }
    let children = unrecorded(shared, &replicas, &directory);
    let mut all_may_open = directory.version() > 0;
    // What the node knew when it stopped may name another replica of the meta range than its store has. Without that
    // one it might never learn better.
    let own_meta = replicas.of(RangeId::META).filter(|_| directory.version() == 0);
    let own_meta = own_meta.and_then(|replica| Some((replica, directory.range(RangeId::META)?)));
    let named = directory
        .replicas_on(node)
        .filter(|(_, record)| own_meta.is_none() || record.id != RangeId::META);

    let unnamed = children.values().flatten().map(|(replica, record)| (*replica, record));
    // A snapshot may replace the stored replica at any moment, so that one must not be opened.
    let expected = shared.registry.expected();
    let is_superseded = |range, replica| {
        expected
            .iter()
            .any(|new| new.range() == range && new.replaces().is_some() && new.replica() != replica)
    };
    let mut is_synced = false;
    for (replica, record) in unnamed.chain(named).chain(own_meta) {
        if shared.range(record.id).is_some()
            || is_quarantined(shared, record.id)
            || is_superseded(record.id, replica)
        {
            continue;
        }
        if !shared.incarnations.may_open(node, record) {
            all_may_open = false;
            continue;
        }
        if !replicas.hold(record.id, replica) {
            // An older one is to go first.
            if !replicas.may_grow_by(&directory) || replicas.has(record.id) {
                continue;
            }
            if !is_new(record) {
                expect(shared, &replicas, &directory, replica, record)?;
                continue;
            }
            be_born(shared, &replicas, &directory, replica, record).await?;
        }
        // A snapshot is making it at this moment, or a split has made it instead.
        shared.registry.expect_no_more(record.id).await;
        if replica.generation == CHILD_GENERATION && !is_synced {
            // The batch of a split is not synced, and Raft relies on the log that it opens.
            shared.committer.durable().await.map_err(|error| error.to_string())?;
            is_synced = true;
        }
        open(shared, replica, record).await?;
    }
    if all_may_open && shared.incarnations.trial().is_some() {
        shared.engine.write(shared.incarnations.pass_trial()).map_err(|error| error.to_string())?;
    }
    // An old directory may not know yet what is to be here.
    if directory.version() > 0 && replicas.may_grow_by(&directory) {
        rebuild::prepare(shared, &replicas, &directory).await?;
        let may_open = |keyspace, span: &KeySpan| {
            directory.ranges_in(keyspace, span).any(|record| {
                replicas.has(record.id) || record.held().any(|held| held.node == node)
            })
        };
        shared.streams().give_up_all_but(may_open);
        let is_due = |gap: &RangeMeta| may_open(gap.keyspace, &gap.span);
        shared
            .snapshots
            .bases()
            .drop_gaps(&*shared.engine, is_due)
            .await
            .map_err(|error| error.to_string())?;
    }
    for (range, replica) in replicas.unwanted_in(&directory) {
        if children.contains_key(&range) {
            continue;
        }
        bury(shared, &replicas, &directory, range, replica).await?;
        // A later replica of the range may be wanted, and its stored local writes may go.
        shared.reconcile.notify_one();
    }
    Ok(())
}

/// The children of splits that the store has and the directory lacks, unless their keyspace was dropped. One whose
/// base cannot be read is neither opened nor deleted.
fn unrecorded(
    shared: &Shared,
    replicas: &StoredReplicas,
    directory: &Directory,
) -> BTreeMap<RangeId, Option<(ReplicaId, Arc<RangeRecord>)>> {
    let child = |(range, replica): (RangeId, ReplicaId)| {
        let Ok((meta, members)) = Bases::read(&*shared.engine, range) else {
            return Some((range, None));
        };
        Some((range, Some((replica, Arc::new(split::record_of(&meta, &members, directory)?)))))
    };
    let unknown = replicas.unknown_to(directory);
    unknown
        .filter(|(_, replica)| replica.generation == CHILD_GENERATION)
        .filter_map(child)
        .collect()
}

/// Whether the replicas of a range are the first ones, which make their data themselves. Of later ones the founding
/// configuration or span could not be told.
fn is_new(record: &RangeRecord) -> bool {
    record.next().is_none() && record.next_generation() == Generation(2) && record.epoch == Epoch(1)
}

/// Expects no replica any more that is there by now, or that this directory does not name.
async fn give_up_expected(shared: &Shared, node: NodeId, directory: &Directory) {
    for expected in shared.registry.expected() {
        let (range, replica) = (expected.range(), expected.replica());
        let is_wanted =
            directory.replicas_on(node).any(|(held, of)| (held, of.id) == (replica, range));
        if !is_wanted || expected.is_made() {
            shared.registry.expect_no_more(range).await;
        }
    }
}

/// Lets the leader of a range make a replica here, in the place of the stored one if there is one.
pub(crate) fn expect(
    shared: &Arc<Shared>,
    replicas: &StoredReplicas,
    directory: &Directory,
    replica: ReplicaId,
    record: &RangeRecord,
) -> Result<(), String> {
    let is_expected =
        |expected: &Creation| (expected.range(), expected.replica()) == (record.id, replica);
    if shared.registry.expected().iter().any(is_expected) {
        return Ok(());
    }
    // The directory is noted now, by this task as ever, and the replica when it begins to exist.
    let mut batch = Batch::new();
    replicas.stage_note(directory, &mut batch);
    shared.engine.write(batch).map_err(|error| error.to_string())?;
    let (range, of_made) = (record.id, Arc::downgrade(shared));
    let of_note = Arc::downgrade(shared);
    let note = move |batch: &mut Batch| {
        // Before the batch is written: the new replica must never be reported as damaged.
        if let Some(shared) = of_note.upgrade() {
            quarantine::release(&shared, range);
        }
        stage_replica(range, replica, batch);
    };
    let made = move || {
        if let Some(shared) = of_made.upgrade() {
            shared.reconcile.notify_one();
        }
    };
    let creation = Creation::new(&shared.group_context(), replica, meta_of(record), note, made);
    shared.registry.expect(match replicas.of(range) {
        Some(old) => creation.replacing(old.generation),
        None => creation,
    });
    Ok(())
}

/// A range without entries, as its record describes it.
fn meta_of(record: &RangeRecord) -> RangeMeta {
    RangeMeta {
        value_type: record.value_type,
        epoch: record.epoch,
        ..RangeMeta::new(
            record.id,
            record.keyspace,
            record.span.clone(),
            record.value_len_max,
            record.log_only,
        )
    }
}

/// Writes the first rows of a replica and makes them durable.
async fn be_born(
    shared: &Shared,
    replicas: &StoredReplicas,
    directory: &Directory,
    replica: ReplicaId,
    record: &RangeRecord,
) -> Result<(), String> {
    let meta = meta_of(record);
    let (voters, learners) = (record.voters.clone(), record.learners.clone());
    let birth = Birth { meta, voters, learners };
    let mut batch = Batch::new();
    birth.stage(replica, &*shared.engine, &mut batch);
    replicas.stage_birth(record.id, replica, directory, &mut batch);
    shared.engine.write(batch).map_err(|error| error.to_string())?;
    shared.committer.durable().await.map_err(|error| error.to_string())
}

/// Opens a replica and lets it take part.
async fn open(
    shared: &Arc<Shared>,
    replica: ReplicaId,
    record: &Arc<RangeRecord>,
) -> Result<(), String> {
    let group = match Group::open(&shared.group_context(), record.id, replica).await {
        Ok(group) => group,
        Err(error) => {
            // It may have acknowledged what it no longer has.
            rebuild::quarantine(shared, record, &error.to_string());
            return Ok(());
        }
    };
    let keyspace: KeyspaceId = record.keyspace;
    let (proposer, propose) = Proposer::new(
        group.clone(),
        keyspace,
        shared.clock.clone(),
        replica.node,
        shared.peers().clone(),
        Arc::clone(&shared.metrics),
    );
    let (reads, read) = {
        let (group, wait) = (group.clone(), shared.config.settings.election_timeout_max);
        SingleFlight::new(ReadError::Stopped, move || {
            let group = group.clone();
            async move { group.read_index(wait).await }.boxed()
        })
    };
    let (leased_reads, read_by_lease) = {
        let (group, leases) = (group.clone(), shared.leases.clone());
        SingleFlight::new(ReadError::Stopped, move || {
            let (group, leases) = (group.clone(), leases.clone());
            async move { leases.read_index(&group, None).await }.boxed()
        })
    };
    let (closes, close) = {
        let (shared, range) = (Arc::clone(shared), record.id);
        SingleFlight::new(gone(), move || {
            let shared = Arc::clone(&shared);
            async move { shared.range(range).ok_or_else(gone)?.close().await }.boxed()
        })
    };
    let (closing, learn_closed) = Closing::new(Arc::clone(shared), record.id);
    let watch = {
        let (shared, group) = (Arc::clone(shared), group.clone());
        async move {
            let reason = group.failed().await;
            if quarantine::is_corruption(&reason) {
                quarantine::quarantine_failed(shared, group.range(), &reason).await;
                return;
            }
            // A replica that cannot apply or store what it must would differ from the others.
            shared.fail(format!(
                "replica {} of range {} failed: {reason}",
                group.replica(),
                group.range()
            ));
        }
    };
    let end_silence = {
        let group = group.clone();
        async move { group.end_silence().await }
    };
    let tasks = [
        tokio::spawn(propose),
        tokio::spawn(read),
        tokio::spawn(read_by_lease),
        tokio::spawn(close),
        tokio::spawn(learn_closed),
        tokio::spawn(watch),
        tokio::spawn(end_silence),
        tokio::spawn(group.keep_log_short()),
        tokio::spawn(group.make_audits()),
        tokio::spawn(shared.metrics.count_elections(group.clone())),
    ];
    let campaigns_first =
        replica.generation != CHILD_GENERATION && record.voters.first() == Some(&replica);
    let campaign = campaigns_first.then(|| {
        let group = group.clone();
        tokio::spawn(async move { group.repeat_first_campaign().await })
    });
    let tasks = tasks.iter().chain(&campaign).map(tokio::task::JoinHandle::abort_handle).collect();
    let handle = Replica::new(ReplicaParts {
        record: Arc::clone(record),
        group: group.clone(),
        proposer,
        reads,
        leased_reads,
        closes,
        leases: shared.leases.clone(),
        closing,
        tasks,
    });
    // Before a request can read here: a range without an overlay knows of no origin, and would wait for none.
    handle.know_members(shared.streams());
    let origins = Arc::clone(&group.origins().borrow());
    let is_new = group.configuration().borrow().at() == 0;
    // The range may have split since a replica that this one replaces claimed its keys.
    shared.streams().folded(record.id, &origins);
    shared.streams().open_range(record.id, &origins, is_new);
    shared.ranges.write().insert(record.id, handle.clone());
    // Ends with the group it follows.
    tokio::spawn(streams::follow_base(Arc::clone(shared), handle));
    shared.registry.insert(group.clone());
    if record.id == RangeId::META {
        // Here it can be read from now on.
        shared.catalog.is_behind();
    }
    if replica.generation == CHILD_GENERATION {
        let parent = shared.streams().range_at(keyspace, RoutingKey::Below(record.span.start()));
        if parent.and_then(|parent| shared.range(parent)).is_some_and(|parent| parent.leads()) {
            group.campaign_after_split().await;
        }
    } else if campaigns_first {
        group.campaign_at_birth().await;
    }
    tracing::debug!(range = %record.id, %replica, "replica opened");
    Ok(())
}

/// Stops a replica that is not wanted any more and deletes its rows (INV-11).
///
/// Its range was dropped, or its record does not name it. A record names a replica until the committed configuration
/// has excluded it, and all that its node took is in the log by then.
async fn bury(
    shared: &Shared,
    replicas: &StoredReplicas,
    directory: &Directory,
    range: RangeId,
    replica: ReplicaId,
) -> Result<(), String> {
    let handle = shared.ranges.write().remove(&range);
    shared.registry.remove(range);
    let mut batch = Batch::new();
    shared.streams().close_range(range);
    if let Some(handle) = handle {
        handle.stop().await;
    }
    // Until the space is reclaimed no other range gets these keys.
    let _changing = shared.snapshots.bases().lock().await;
    // By the span in the base: the keys that it has given away are another replica's.
    let base = latitude_range::Reader::new(range, &*shared.engine);
    let rows = base.ok().map(|base| key::base::value_span(base.meta().keyspace, &base.meta().span));
    let own = key::local::span_of(range);
    batch.delete_range(Column::Base, own.start, own.end);
    let log = key::log::span_of(range, replica.generation);
    let large = rows.map(|rows| (Column::Base, rows)).into_iter().chain([(Column::Log, log)]);
    let large: Vec<_> = large.collect();
    for (column, rows) in &large {
        batch.delete_range(*column, rows.start.clone(), rows.end.clone());
    }
    replicas.stage_end(range, directory, &mut batch);
    batch.delete(Column::Node, key::node::installing(range));
    shared.engine.write(batch).map_err(|error| error.to_string())?;
    shared.committer.durable().await.map_err(|error| error.to_string())?;
    for (column, rows) in large {
        shared.engine.reclaim(column, rows);
    }
    quarantine::release(shared, range);
    tracing::debug!(%range, %replica, "replica removed");
    Ok(())
}
