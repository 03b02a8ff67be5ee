//! The options of the engine, and the configuration of RocksDB.

use latitude_storage::{Backlog, Column};
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamilyDescriptor, DBCompressionType,
    DBRecoveryMode,
};

const MIB: usize = 1 << 20;
/// The size of a table's blocks before compression. Smaller blocks need a larger index, and more CPU in compactions.
const BLOCK_BYTES: usize = 16 << 10;
/// The format of new tables: that of the release 2ac5bc2b. A later RocksDB may default to a newer one, which would look
/// like corruption after a rollback.
const TABLE_FORMAT: i32 = 7;

/// The compression of the last level, which holds most rows. The levels above it are rewritten soon, and use LZ4.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Compression {
    /// Needs less CPU.
    Lz4,
    /// Needs less disk space.
    Zstd,
}

/// The engine options that operators can set. All other RocksDB options are fixed in this module.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Options {
    /// Memory for blocks read from disk, with their indexes and filters, shared by all columns; bytes.
    pub block_cache_bytes: usize,
    /// The memtable size of a busy column (log, base), in bytes. The other columns use half of that or less.
    /// Each column may have three memtables at a time.
    pub write_buffer_bytes: usize,
    /// Memory for rows that are in the journal but not yet in a memtable; bytes. With 0, each batch goes to RocksDB at once.
    pub row_buffer_bytes: usize,
    /// The size at which the journal begins another file; bytes.
    pub segment_bytes: u64,
    /// The size of the journal at which its oldest values move into RocksDB; bytes. Less on a small disk.
    pub journal_bytes_max: u64,
    /// The maximum number of further segments that stay because Raft logs fill them. Fewer on a small disk.
    pub kept_segments_max: u64,
    /// Threads for flushes and compactions.
    pub background_jobs: i32,
    /// The combined write rate limit of flushes and compactions; bytes per second.
    pub background_bytes_per_second: i64,
    /// The compression of new table files. Existing files are readable with any value.
    pub compression: Compression,
    /// The maximum number of reads that wait for the disk at the same time.
    pub read_threads: usize,
    /// The approximate size of the first files of a staged set; bytes.
    pub staged_file_bytes: u64,
    /// The maximum number of files that RocksDB keeps open; `None`: no limit.
    pub open_files_max: Option<u32>,
    /// The number of empty files that the store keeps for a disk without inodes.
    pub reserve_files: u64,
}

impl Default for Options {
    /// Defaults for a machine with two cores that also runs other programs.
    fn default() -> Self {
        Self {
            block_cache_bytes: 256 * MIB,
            write_buffer_bytes: 32 * MIB,
            row_buffer_bytes: 16 * MIB,
            segment_bytes: 32 * MIB as u64,
            journal_bytes_max: 1024 * MIB as u64,
            kept_segments_max: 8192,
            background_jobs: 2,
            background_bytes_per_second: 128 * MIB as i64,
            compression: Compression::Lz4,
            read_threads: 16,
            staged_file_bytes: 64 * MIB as u64,
            open_files_max: None,
            reserve_files: 96,
        }
    }
}

impl Options {
    /// The approximate limit for the output of one compaction, at any level.
    pub(crate) const COMPACTION_BYTES_MAX: u64 = 512 * MIB as u64;

    /// The maximum number of concurrent compactions. RocksDB keeps a quarter of the jobs for flushes.
    pub(crate) fn compactions_max(&self) -> u32 {
        (self.background_jobs - (self.background_jobs / 4).max(1)).max(1).unsigned_abs()
    }

    /// The target size of the first level below level 0. Each compaction of level 0 rewrites that level, so it
    /// follows the size of the flushed files. It holds at least one file, and fits into one compaction.
    pub(crate) fn first_level_bytes(&self) -> u64 {
        (8 * self.write_buffer_bytes as u64).clamp(64 * MIB as u64, Self::COMPACTION_BYTES_MAX)
    }

    /// The size at which RocksDB flushes a column's memtable.
    pub(crate) fn memtable_bytes(&self, column: Column) -> usize {
        match column {
            Column::Log | Column::Base => self.write_buffer_bytes,
            Column::Overlay | Column::Stream => self.write_buffer_bytes / 2,
            // Each key with a TTL has a row here, and a full memtable flushes all columns.
            Column::Node => self.write_buffer_bytes / 4,
        }
    }

    /// RocksDB's options for the whole database.
    pub(crate) fn database(&self) -> rocksdb::Options {
        let mut options = rocksdb::Options::default();
        options.create_if_missing(true);
        options.create_missing_column_families(true);

        // RocksDB has no write-ahead log of its own, so a crash leaves only flushed data. That must be a
        // prefix of the batches.
        options.set_atomic_flush(true);
        // These apply to the write-ahead log of a format 1 store. The manifest lists its closed files, so
        // that a missing one is detected.
        options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
        options.set_track_and_verify_wals_in_manifest(true);
        let files = self.open_files_max.map_or(-1, |most| i32::try_from(most).unwrap_or(i32::MAX));
        options.set_max_open_files(files);

        options.set_max_background_jobs(self.background_jobs);
        // Only one compaction at a time can empty level 0, so several threads share it.
        options.set_max_subcompactions(self.compactions_max().div_ceil(2).min(4));
        // A fixed rate. RocksDB's self-tuning rate falls to a twentieth when the store is idle and recovers
        // by a twentieth in ten seconds: the first burst of writes after an idle time then fills every
        // buffer, and each write waits for seconds (`TuneLocked` in rate_limiter.cc).
        options.set_ratelimiter(self.background_bytes_per_second, 100_000, 10);
        // Files are written to the disk gradually, so that a sync never finds many dirty pages.
        options.set_bytes_per_sync(MIB as u64);

        // RocksDB's own log: short, and without statistics, which are not used.
        options.set_keep_log_file_num(4);
        options.set_max_log_file_size(4 * MIB);
        options.set_log_level(rocksdb::LogLevel::Warn);
        options.set_stats_dump_period_sec(0);
        options.set_stats_persist_period_sec(0);
        options
    }

    /// RocksDB's options for the checkpoint's column family.
    pub(crate) fn checkpoints(&self) -> rocksdb::Options {
        self.column(Column::Node, &Cache::new_lru_cache(MIB))
    }

    /// RocksDB's options for each column.
    pub(crate) fn columns(&self) -> Vec<ColumnFamilyDescriptor> {
        let cache = Cache::new_hyper_clock_cache(self.block_cache_bytes, 0);
        Column::ALL
            .into_iter()
            .map(|column| ColumnFamilyDescriptor::new(column.name(), self.column(column, &cache)))
            .collect()
    }

    /// Like [`Self::columns`], for a store that may be damaged. RocksDB reads no filters, because a damaged filter
    /// makes its whole table unreadable. It starts no compactions either.
    pub(crate) fn damaged_columns(&self) -> Vec<ColumnFamilyDescriptor> {
        // Most rows are read once.
        let cache = Cache::new_lru_cache(16 * MIB);
        let family = |column: Column| {
            let mut options = self.column(column, &cache);
            options.set_block_based_table_factory(&table_options(&cache));
            options.set_disable_auto_compactions(true);
            // A seek past the old versions of a row would skip their blocks.
            options.set_max_sequential_skip_in_iterations(u32::MAX.into());
            ColumnFamilyDescriptor::new(column.name(), options)
        };
        Column::ALL.into_iter().map(family).collect()
    }

    /// RocksDB's options for a staged file that will be ingested into the column.
    pub(crate) fn staged(&self, column: Column) -> rocksdb::Options {
        // This cache serves no reads.
        self.column(column, &Cache::new_lru_cache(MIB))
    }

    fn column(&self, column: Column, cache: &Cache) -> rocksdb::Options {
        let mut table = table_options(cache);
        if matches!(column, Column::Base | Column::Overlay) {
            // These columns have point lookups, often of missing keys. The others are scanned.
            table.set_bloom_filter(10.0, false);
            table.set_partition_filters(true);
            table.set_optimize_filters_for_memory(true);
        }

        let mut options = rocksdb::Options::default();
        options.set_block_based_table_factory(&table);
        if is_transient(column) {
            options.set_compression_type(DBCompressionType::None);
        } else {
            options.set_compression_type(DBCompressionType::Lz4);
            options.set_bottommost_compression_type(match self.compression {
                Compression::Lz4 => DBCompressionType::Lz4,
                Compression::Zstd => DBCompressionType::Zstd,
            });
        }
        if column == Column::Base {
            // A lookup of a key that was not written recently skips the memtable.
            options.set_memtable_whole_key_filtering(true);
            options.set_memtable_prefix_bloom_ratio(0.02);
        }
        options.set_write_buffer_size(self.memtable_bytes(column));
        options.set_max_bytes_for_level_base(self.first_level_bytes());
        options.set_max_compaction_bytes(Self::COMPACTION_BYTES_MAX);
        set_stall_limits(&mut options);
        options
    }
}

/// The options of a table without a filter.
fn table_options(cache: &Cache) -> BlockBasedOptions {
    let mut table = BlockBasedOptions::default();
    table.set_format_version(TABLE_FORMAT);
    table.set_block_cache(cache);
    table.set_block_size(BLOCK_BYTES);
    // Indexes and filters count as cache, so that one limit covers all.
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    // Once they outgrow the cache, a get loads 4 KiB of each, instead of those of a whole file.
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_pin_top_level_index_and_filter(true);
    table
}

/// Makes RocksDB stop writes at the limits of [`Backlog`], and never slow them. Its slowdown would delay votes and log
/// appends as much as client writes. It also charges each refused attempt, so a large batch might never pass.
fn set_stall_limits(options: &mut rocksdb::Options) {
    // RocksDB checks for a stop first, so a slowdown at the same limit never starts.
    options.set_level_zero_slowdown_writes_trigger(Backlog::LEVEL0_FILES_STOP as i32);
    options.set_level_zero_stop_writes_trigger(Backlog::LEVEL0_FILES_STOP as i32);
    options.set_soft_pending_compaction_bytes_limit(Backlog::DEBT_BYTES_STOP as usize);
    options.set_hard_pending_compaction_bytes_limit(Backlog::DEBT_BYTES_STOP as usize);
    const { assert!(Backlog::FULL_MEMTABLES_STOP <= 3, "with more, RocksDB slows writes to the last") };
    options.set_max_write_buffer_number(Backlog::FULL_MEMTABLES_STOP as i32);
}

/// Whether the column's rows are read about once and deleted soon. Their values stay in the journal, and it does not
/// pay to compress or cache them.
pub(crate) fn is_transient(column: Column) -> bool {
    matches!(column, Column::Log | Column::Stream)
}
