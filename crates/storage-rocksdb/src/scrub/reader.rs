//! Reads the store's tables from the disk, past every cache.
//!
//! A scan of the running database would take cached blocks on trust, and the `rocksdb` crate cannot verify a single
//! table. So this is a second, read-only instance with its own, empty cache. It verifies a table's index and filter
//! when it opens the table. Its scans verify every block that they pass, including overwritten rows, but skip deleted
//! spans.

use std::path::Path;

use latitude_storage::{Column, Result};
use rocksdb::{BlockBasedOptions, BlockBasedTablePinningTier, Cache, DB, Range, properties};

use crate::database::{convert, family};
use crate::salvage::skip::first_readable;

/// The size of the rows that one step reads.
pub(super) const SLICE_BYTES: usize = if cfg!(test) { 64 << 10 } else { 4 << 20 };
const OPEN_FILES_MAX: i32 = 32;
/// Above the key of every row.
const KEY_MAX: [u8; 16] = [0xff; 16];

/// The tables that the store had at one moment. The store may delete them at any time.
pub(super) struct Reader {
    db: DB,
    /// The size of the tables.
    pub(super) total_bytes: u64,
}

pub(super) struct Slice {
    pub(super) row_bytes: usize,
    /// The lowest key that was not read.
    pub(super) next: Vec<u8>,
    pub(super) end: End,
}

/// Why a slice ends.
pub(super) enum End {
    Full,
    Column,
    Failed(rocksdb::Error),
}

impl Reader {
    pub(super) fn open(database: &Path) -> Result<Self> {
        let mut table = BlockBasedOptions::default();
        // RocksDB reads the partitions of a filter only with a policy, and only into a cache.
        table.set_bloom_filter(10.0, false);
        table.set_block_cache(&Cache::new_lru_cache(0));
        table.set_partition_pinning_tier(BlockBasedTablePinningTier::All);
        let mut options = rocksdb::Options::default();
        options.set_block_based_table_factory(&table);
        options.set_use_direct_reads(has_direct_reads(database));
        // A seek past the old versions of a row would skip their blocks.
        options.set_max_sequential_skip_in_iterations(u32::MAX.into());
        // A table that cannot be opened then fails only the scans that reach it.
        options.set_paranoid_checks(false);
        options.set_skip_stats_update_on_db_open(true);
        options.set_max_file_opening_threads(1);
        options.set_max_open_files(OPEN_FILES_MAX);
        options.set_table_cache_num_shard_bits(0);
        let columns = Column::ALL.map(|column| (column.name(), options.clone()));
        let db = DB::open_cf_with_opts_for_read_only(&options, database, columns, false)
            .map_err(|error| convert(&error))?;
        let size = |column| {
            db.property_int_value_cf(family(&db, column), properties::LIVE_SST_FILES_SIZE).ok()?
        };
        let total_bytes = Column::ALL.into_iter().filter_map(size).sum();
        Ok(Self { db, total_bytes })
    }

    pub(super) fn read_slice(&self, column: Column, start: &[u8]) -> Slice {
        let mut rows = self.db.raw_iterator_cf(family(&self.db, column));
        let (mut row_bytes, mut next) = (0, start.to_vec());
        rows.seek(start);
        while let Some((key, value)) = rows.item() {
            if row_bytes >= SLICE_BYTES {
                return Slice { row_bytes, next: key.to_vec(), end: End::Full };
            }
            row_bytes += key.len() + value.len();
            key.clone_into(&mut next);
            next.push(0);
            rows.next();
        }
        Slice { row_bytes, next, end: rows.status().map_or_else(End::Failed, |()| End::Column) }
    }

    /// The lowest key after `damaged` at which a table is readable again.
    pub(super) fn key_after_damage(
        &self,
        column: Column,
        damaged: &[u8],
        table: &str,
    ) -> Option<Vec<u8>> {
        let is_readable = |key: &[u8]| {
            let mut rows = self.db.raw_iterator_cf(family(&self.db, column));
            rows.seek(key);
            !rows.status().is_err_and(|error| error.as_ref().contains(table))
        };
        // A table of level 0 that cannot be opened fails every seek.
        is_readable(&KEY_MAX).then(|| first_readable(damaged, is_readable))?
    }

    /// The approximate size of a span in the tables.
    pub(super) fn table_bytes(&self, column: Column, start: &[u8], end: Option<&[u8]>) -> u64 {
        let span = [Range::new(start, end.unwrap_or(&KEY_MAX).max(start))];
        self.db.get_approximate_sizes_cf(family(&self.db, column), &span).iter().sum()
    }
}

/// Whether the file system can bypass the page cache.
#[cfg(target_os = "linux")]
pub(crate) fn has_direct_reads(database: &Path) -> bool {
    use rustix::fs::{Mode, OFlags, open};
    open(database.join("CURRENT"), OFlags::DIRECT | OFlags::CLOEXEC, Mode::empty()).is_ok()
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn has_direct_reads(_database: &Path) -> bool {
    false
}
