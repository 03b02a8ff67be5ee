//! Installs a snapshot so that a crash at any point leaves the old state or the new one.
//!
//! ```text
//!   0  the set of rows is complete and durable outside the store          (receive)
//!   1  marker "installing this set": written, synced                      Mark
//!   2  the set replaces the range's base: atomically, durably             Replace
//!   3  log purged up to the snapshot, marker removed: one batch, synced   Apply
//!   4  the set is removed                                                 Cleanup
//!
//!   a marker found when the replica is opened: continue from 2
//! ```
//!
//! *Why nothing is lost.* The sync in step 1 covers all earlier writes: the replica's vote, and every entry
//! that it has acknowledged. The vote is never deleted, and the purge deletes only entries that the snapshot
//! covers.
//!
//! *Why the base and the log agree.* Between steps 2 and 3 the base is ahead of the log, as in a replica that
//! lost its log. The marker distinguishes the two cases, and survives step 2 because step 1 was synced.
//!
//! *Why there is no hole between the base and the log.* openraft acknowledges a snapshot before it is
//! installed, and may receive the following entries at once. It appends them only after it has purged the log
//! up to the snapshot, which waits for the installation. `RangeLog::append` rejects entries that would leave
//! a hole.
//!
//! *Why no reader sees a partial state.* The engine replaces all rows of the range atomically, including the
//! metadata and the applied row. An engine snapshot shows either the old state or the new one.
//!
//! Local writes are not touched. The node prunes its overlay when it sees the origins of the new base.

use std::io;
use std::sync::Arc;

use latitude_probe::{InjectedBug, Mark};
use latitude_range::image_spans;
use latitude_storage::{Batch, Column, Engine, Lane, SetName, View, key, offload};
use latitude_types::{Generation, RangeId};

use super::{Header, Installing, SnapshotStats, Snapshots, Step, wait_for_callback};
use crate::apply::spans::{self, Bases};
use crate::log::RangeLog;
use crate::log::committer::Committer;
use crate::shared::SharedState;
use crate::wire;

/// The store and the replica that a snapshot is read from or installed into.
#[derive(Clone)]
pub(crate) struct ReplicaStore {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) committer: Committer,
    pub(crate) range: RangeId,
    pub(crate) generation: Generation,
    pub(crate) snapshots: Snapshots,
    pub(crate) shared: SharedState,
}

/// Installs a complete set. The caller updates the log, if it is open.
pub(crate) async fn install(store: &ReplicaStore, header: &Header, set: SetName) -> io::Result<()> {
    if InjectedBug::SnapshotWipesFirst.is_on() {
        return wipe_and_install(store, header, set).await;
    }
    let mut batch = Batch::new();
    let (before, _) = store.read(Bases::read).await?;
    spans::stage_gaps(&before, &header.meta.span, &mut batch);
    install_with(store, header, set, batch).await?;
    if before.epoch < header.meta.epoch {
        Mark::SplitSkipped.hit();
        store.snapshots.bases().on_split.notify_one();
    }
    Ok(())
}

/// Like [`install`], and writes `batch` atomically with the marker.
pub(crate) async fn install_with(
    store: &ReplicaStore,
    header: &Header,
    set: SetName,
    mut batch: Batch,
) -> io::Result<()> {
    let marker = Installing { set: set.0, header: header.encode() };
    if InjectedBug::InstallWipes.is_on() {
        let everything = key::stream::everything();
        batch.delete_range(Column::Stream, everything.start, everything.end);
    }
    batch.put(Column::Node, key::node::installing(store.range), wire::encode(&marker));
    store.engine.write(batch).map_err(io::Error::other)?;
    store.committer.durable().await?;
    store.reached(Step::Mark)?;
    finish(store, header, set).await
}

/// The bug [`InjectedBug::SnapshotWipesFirst`].
async fn wipe_and_install(store: &ReplicaStore, header: &Header, set: SetName) -> io::Result<()> {
    let mut batch = Batch::new();
    for span in image_spans(&header.meta) {
        batch.delete_range(Column::Base, span.start, span.end);
    }
    store.engine.write(batch).map_err(io::Error::other)?;
    store.committer.durable().await?;
    store.reached(Step::Mark)?;
    finish(store, header, set).await
}

/// Reads the marker of a range's unfinished installation, if there is one.
pub(crate) fn interrupted(
    view: &dyn View,
    range: RangeId,
) -> io::Result<Option<(Header, SetName)>> {
    let marker = view.get(Column::Node, &key::node::installing(range));
    let Some(marker) = marker.map_err(io::Error::other)? else { return Ok(None) };
    let marker = wire::decode::<Installing>(&marker)?;
    Ok(Some((Header::decode(&marker.header)?, marker.set())))
}

/// Finishes an installation that a crash interrupted, if there is one.
pub(crate) async fn resume(store: &ReplicaStore) -> io::Result<()> {
    let Some((header, set)) = interrupted(&*store.engine, store.range)? else { return Ok(()) };
    tracing::info!(range = %store.range, upto = header.last.index, "resuming an interrupted snapshot installation");
    finish(store, &header, set).await
}

async fn finish(store: &ReplicaStore, header: &Header, set: SetName) -> io::Result<()> {
    let ReplicaStore { engine, committer, range, generation, snapshots, shared } = store;
    let before = store.read(|view, range| Header::read(range, view)).await?;
    // Nothing is applied in the meantime, so the base is either the old one or the snapshot.
    if before.as_ref().is_none_or(|before| before.last.index < header.last.index) {
        if before.is_none() {
            // No replica reads these keys, and the marker repeats the replacement after a crash.
            let owner = Arc::clone(engine);
            let rows = key::base::value_span(header.meta.keyspace, &header.meta.span);
            offload(&**engine, Lane::Background, move || owner.delete_tables(&rows)).await;
        }
        wait_for_callback(|done| engine.replace(set, done)).await?;
        // A rebuild has deleted the old header. Its old rows may be damaged, and their compaction would fail the store.
        if before.is_some() {
            let owner = Arc::clone(engine);
            let rows = key::base::value_span(header.meta.keyspace, &header.meta.span);
            engine.spawn(Lane::Background, Box::new(move || owner.release_span(&rows)));
        }
    }
    store.reached(Step::Replace)?;
    let mut batch = Batch::new();
    // A conflicting entry at this index was truncated in memory only, with all later entries. Delete their
    // rows here.
    let existing = key::log::entry(*range, *generation, header.last.index);
    let existing = store.read(move |view, _| view.get(Column::Log, &existing));
    let existing = existing.await.map_err(io::Error::other)?;
    if let Some(existing) = existing
        && wire::decode_entry(&existing)?.log_id != header.last
    {
        let rest = key::log::entries_from(*range, *generation, header.last.index);
        batch.delete_range(Column::Log, rest.start, rest.end);
    }
    RangeLog::stage_purge(*range, *generation, 0, &header.last, &mut batch);
    batch.delete(Column::Node, key::node::installing(*range));
    shared.expiry_hints().write_installed(&**engine, &header.meta, batch)?;
    committer.durable().await?;
    store.reached(Step::Apply)?;
    SnapshotStats::count(&snapshots.stats.installed, 1);
    let owner = Arc::clone(engine);
    // If this fails, the next start removes the set.
    if let Err(error) = offload(&**engine, Lane::Background, move || owner.discard(set)).await {
        tracing::warn!(%range, %error, "an installed snapshot's files could not be removed");
    }
    store.reached(Step::Cleanup)
}

impl ReplicaStore {
    /// Runs a short read of the store on the engine's threads.
    pub(super) fn read<T, F>(&self, read: F) -> impl Future<Output = T> + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce(&dyn View, RangeId) -> T + Send + 'static,
    {
        let (engine, range) = (Arc::clone(&self.engine), self.range);
        offload(&*self.engine, Lane::Foreground, move || read(&*engine, range))
    }

    fn reached(&self, step: Step) -> io::Result<()> {
        self.snapshots.reached(self.range, step)
    }
}
