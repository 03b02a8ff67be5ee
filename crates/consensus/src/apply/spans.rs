//! The key spans of the bases in one store. No two of them overlap (INV-10).
//!
//! Spans only shrink, and a merge replaces two bases in one batch. So only a new replica can cause an overlap. It is rejected while another base holds one
//! of its keys.
//!
//! A replica can lose keys in a split without creating the child: it installs a snapshot from after the
//! split, or it was not a member at the split. These keys form a *gap*. A row records the gap, with the
//! parent's last metadata, until the child arrives or the directory places it on other nodes. The old rows of
//! the keys stay until then, and are never read.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use latitude_range::{RangeMeta, Reader};
use latitude_storage::{Batch, Column, Engine, Kind, View, key};
use latitude_types::{KeySpan, RangeId};
use tokio::sync::{Mutex, MutexGuard, Notify};

use crate::apply::state_machine::read_applied;
use crate::members::Configuration;
use crate::snapshot::install;

/// The bases of one store. Clones share the state.
#[derive(Clone, Default)]
pub struct Bases {
    changing: Arc<Mutex<()>>,
    deletions: Arc<AtomicU64>,
    pub(crate) on_split: Arc<Notify>,
}

impl Bases {
    /// Resolves once a base has lost keys to a split since the last call.
    pub async fn on_split(&self) {
        self.on_split.notified().await;
    }

    /// Prevents snapshots from creating a base until the guard is dropped.
    pub async fn lock(&self) -> MutexGuard<'_, ()> {
        self.changing.lock().await
    }

    /// Records that a batch deletes a span of keys, and leaves their expiry hints behind. The caller holds the
    /// [lock](Self::lock) until it has written the batch.
    pub fn stage_deletion(&self, batch: &mut Batch) {
        batch.delete(Column::Node, key::node::hints_checked());
        self.deletions.fetch_add(1, Ordering::Relaxed);
    }

    /// The number of such batches since the node started.
    pub fn deletions(&self) -> u64 {
        self.deletions.load(Ordering::Relaxed)
    }

    /// Reads the metadata and the applied configuration of a replica, which need not be open.
    ///
    /// # Errors
    /// The store has no such base, or cannot be read.
    pub fn read(view: &dyn View, range: RangeId) -> io::Result<(RangeMeta, Configuration)> {
        let meta = Reader::new(range, view).map_err(io::Error::other)?.meta().clone();
        Ok((meta, Configuration::of(&read_applied(view, range)?.1)))
    }

    /// Reads the gaps. Each is the parent's last metadata, with the span that the parent lost.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn gaps(view: &dyn View) -> io::Result<Vec<RangeMeta>> {
        let rows = view.scan(Column::Node, key::node::gaps().scan());
        rows.map(|row| {
            RangeMeta::decode(&row.map_err(io::Error::other)?.1).map_err(io::Error::other)
        })
        .collect()
    }

    /// Records that the keys of a deleted base wait for another range.
    pub fn stage_gap(base: &RangeMeta, batch: &mut Batch) {
        stage_gap(base, batch);
    }

    /// Deletes the gaps for which this node expects no replica, and the rows of their keys.
    ///
    /// # Errors
    /// The store fails.
    pub async fn drop_gaps(
        &self,
        engine: &dyn Engine,
        is_expected: impl Fn(&RangeMeta) -> bool,
    ) -> io::Result<()> {
        if Self::gaps(engine)?.iter().all(&is_expected) {
            return Ok(());
        }
        let _changing = self.lock().await;
        for gap in Self::gaps(engine)?.into_iter().filter(|gap| !is_expected(gap)) {
            if holder(&*engine.snapshot(), &gap)?.is_none() {
                let (mut batch, rows) =
                    (Batch::new(), key::base::value_span(gap.keyspace, &gap.span));
                batch.delete_range(Column::Base, rows.start, rows.end);
                self.stage_deletion(&mut batch);
                batch.delete(Column::Node, key::node::gap(gap.keyspace, gap.span.start()));
                engine.write(batch).map_err(io::Error::other)?;
            }
        }
        Ok(())
    }
}

/// Finds a replica in the store that holds one of these keys, or is being created with one.
pub(crate) fn holder(view: &dyn View, keys: &RangeMeta) -> io::Result<Option<RangeId>> {
    for row in view.scan(Column::Node, key::node::replicas().scan()) {
        let Some(range) = key::node::decode_replica(&row.map_err(io::Error::other)?.0) else {
            continue;
        };
        // A replica with damaged metadata holds no keys: it never opens, and deleting it deletes no data
        // rows.
        let meta = match view.get(Column::Base, &key::local::meta(range)) {
            Ok(Some(row)) => RangeMeta::decode(&row).ok(),
            Ok(None) => install::interrupted(view, range)?.map(|(header, _)| header.meta),
            Err(error) if error.kind == Kind::Corrupt => None,
            Err(error) => return Err(io::Error::other(error)),
        };
        if meta.is_some_and(|meta| meta.overlaps(keys)) {
            return Ok(Some(range));
        }
    }
    Ok(None)
}

/// Records the keys of `before` outside of `kept` as gaps.
pub(crate) fn stage_gaps(before: &RangeMeta, kept: &KeySpan, batch: &mut Batch) {
    for span in before.span.without(kept) {
        stage_gap(&RangeMeta { span, ..before.clone() }, batch);
    }
}

pub(crate) fn stage_gap(gap: &RangeMeta, batch: &mut Batch) {
    batch.put(Column::Node, key::node::gap(gap.keyspace, gap.span.start()), gap.encode());
}

/// Removes the keys of a new base from the gaps.
pub(crate) fn stage_filled(view: &dyn View, new: &RangeMeta, batch: &mut Batch) -> io::Result<()> {
    for gap in Bases::gaps(view)?.iter().filter(|gap| gap.overlaps(new)) {
        batch.delete(Column::Node, key::node::gap(gap.keyspace, gap.span.start()));
        stage_gaps(gap, &new.span, batch);
    }
    Ok(())
}
