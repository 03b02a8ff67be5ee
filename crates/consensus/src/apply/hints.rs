//! Reports new expiry hints to the node's task that finds due keys, so that it reads the store only when needed.
//!
//! Apply writes a hint for each new expiry. A snapshot has no hints, so its installation records the keys that
//! must be scanned for them. The index rows of kept changes are written in the same way.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use latitude_range::RangeMeta;
use latitude_storage::{Batch, Column, Engine, View, key};
use latitude_types::{KeySpan, KeyspaceId, Timestamp};
use parking_lot::Mutex;

use crate::wire;

/// The state of a node's expiry hints.
pub struct Hints {
    /// The earliest expiry among the hints written since it was last taken.
    first: AtomicU64,
    ttl_writes: AtomicU64,
    /// The number of installed snapshots. Locked while a record of unhinted keys is written or deleted.
    installed: Mutex<u64>,
}

/// The keys of a snapshot, which have no hints yet.
#[derive(Clone, Debug)]
pub struct Unhinted {
    /// Their keyspace.
    pub keyspace: KeyspaceId,
    /// The keys.
    pub span: KeySpan,
    row_key: Vec<u8>,
    row: Vec<u8>,
}

impl Default for Hints {
    /// A store that has just been opened may have hints at any time.
    fn default() -> Self {
        Self { first: AtomicU64::new(0), ttl_writes: AtomicU64::new(0), installed: Mutex::new(0) }
    }
}

/// Records that the keys of a range have no hints.
pub(crate) fn stage_unhinted(meta: &RangeMeta, batch: &mut Batch) {
    // The commit timestamp distinguishes the record from that of an earlier snapshot.
    let row = wire::encode(&(meta.keyspace, &meta.span, meta.last_commit_ts.time));
    batch.put(Column::Node, key::node::unhinted(meta.id, meta.epoch), row);
}

impl Hints {
    /// Reports that a hint for this time was written.
    pub fn written(&self, expires: Timestamp) {
        self.first.fetch_min(expires.0, Ordering::SeqCst);
    }

    /// Counts applied writes of rows with an expiry.
    pub fn count_ttl_writes(&self, writes: u64) {
        // Ranges without TTLs must not contend for the counter.
        if writes > 0 {
            self.ttl_writes.fetch_add(writes, Ordering::Relaxed);
        }
    }

    /// The number of such writes since the node started. Each makes at most one more hint due.
    pub fn ttl_writes(&self) -> u64 {
        self.ttl_writes.load(Ordering::Relaxed)
    }

    /// The earliest hint written since the last call, or [`Timestamp::MAX`].
    pub fn take_first(&self) -> Timestamp {
        Timestamp(self.first.swap(u64::MAX, Ordering::SeqCst))
    }

    /// A number that changes whenever [`Self::unhinted`] has a new entry.
    pub fn installed(&self) -> u64 {
        *self.installed.lock()
    }

    /// Writes the last batch of a snapshot's installation, with a record that its keys have no hints.
    pub(crate) fn write_installed(
        &self,
        engine: &dyn Engine,
        meta: &RangeMeta,
        mut batch: Batch,
    ) -> io::Result<()> {
        stage_unhinted(meta, &mut batch);
        let mut installed = self.installed.lock();
        *installed += 1;
        engine.write(batch).map_err(io::Error::other)
    }

    /// Reads the records of keys without hints.
    pub fn unhinted(view: &dyn View) -> io::Result<Vec<Unhinted>> {
        let rows = view.scan(Column::Node, key::node::all_unhinted().scan());
        rows.map(|found| {
            let (row_key, row) = found.map_err(io::Error::other)?;
            let (keyspace, span, _): (_, _, Timestamp) = wire::decode(&row)?;
            Ok(Unhinted { keyspace, span, row_key: row_key.to_vec(), row: row.to_vec() })
        })
        .collect()
    }

    /// Whether some keys of a base may lack their hints. An installation replaces the rows before it records that.
    pub fn are_missing(view: &dyn View, base: &RangeMeta) -> io::Result<bool> {
        let installing = view.get(Column::Node, &key::node::installing(base.id));
        let overlaps = |keys: &Unhinted| {
            keys.keyspace == base.keyspace && keys.span.intersection(&base.span).is_some()
        };
        Ok(installing.map_err(io::Error::other)?.is_some()
            || Self::unhinted(view)?.iter().any(overlaps))
    }

    /// Deletes a record whose keys have their hints now, unless another snapshot has replaced it.
    pub fn hinted(&self, engine: &dyn Engine, keys: Unhinted) -> io::Result<()> {
        let _installed = self.installed.lock();
        let stored = engine.get(Column::Node, &keys.row_key).map_err(io::Error::other)?;
        if stored.as_deref() != Some(&keys.row) {
            return Ok(());
        }
        let mut batch = Batch::new();
        batch.delete(Column::Node, keys.row_key);
        engine.write(batch).map_err(io::Error::other)
    }
}
