//! Replaces the rows of two frozen replicas with those of the merged range, which then starts like the child of a split.

use std::io;

use latitude_range::{Freeze, GarbageRow, Range, RangeMeta};
use latitude_storage::{Batch, Column, View, key};
use latitude_types::Generation;

use super::spans::Bases;
use super::split::{self, CHILD_GENERATION};
use crate::SharedState;

/// The bases of a merge.
pub struct Merged {
    /// The metadata of the new range.
    pub meta: RangeMeta,
    halves: [RangeMeta; 2],
}

impl Merged {
    /// Adds the first rows of the merged replica to a batch, and deletes the own rows and the logs of its halves. Both must
    /// have stopped, and their replicas have these generations.
    ///
    /// # Errors
    /// A base cannot be read, or is not as the leader has found it before the decision.
    pub fn stage(
        freeze: &Freeze,
        generations: [Generation; 2],
        store: &dyn View,
        batch: &mut Batch,
    ) -> io::Result<Self> {
        let range = Range::join(freeze.left, freeze.right, store).map_err(io::Error::other)?;
        let ((left, members), (right, _)) =
            (Bases::read(store, freeze.left)?, Bases::read(store, freeze.right)?);
        let merged = Self { meta: range.meta().clone(), halves: [left, right] };
        let mut garbage = latitude_range::Garbage::default();
        for (half, generation) in merged.halves.iter().zip(generations) {
            let row =
                store.get(Column::Node, &key::node::garbage(half.id)).map_err(io::Error::other)?;
            garbage =
                garbage.join(GarbageRow::restore(row.as_deref(), generation, half.last_commit_ts));
            // The deletion of a span would slow down all reads of the base until its compaction.
            for row in store.scan(Column::Base, key::local::span_of(half.id).scan()) {
                batch.delete(Column::Base, row.map_err(io::Error::other)?.0.to_vec());
            }
            let log = key::log::span_of(half.id, generation);
            batch.delete_range(Column::Log, log.start, log.end);
        }
        let row = GarbageRow::new(CHILD_GENERATION, &garbage, merged.meta.last_commit_ts.time);
        batch.put(Column::Node, key::node::garbage(freeze.into), row.encode());
        split::stage(range, &members, store, batch);
        Ok(merged)
    }

    /// Passes the recent changes of the halves to the new range, before it opens. Its watches then need no scan.
    pub fn join_buffers(&self, shared: &SharedState) {
        shared.change_buffers().join(self.halves.each_ref(), self.meta.id);
    }
}
