//! Derives the options of the storage engine from the settings and the number of cores.

use clap::ValueEnum;
use latitude_cli::units::ByteCount;
use latitude_storage_rocksdb::Compression;
use serde::{Deserialize, Serialize};

/// The compression of table files.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum TableCompression {
    /// Use less CPU
    Lz4,
    /// Use less disk space
    Zstd,
}

impl From<TableCompression> for Compression {
    fn from(compression: TableCompression) -> Self {
        match compression {
            TableCompression::Lz4 => Self::Lz4,
            TableCompression::Zstd => Self::Zstd,
        }
    }
}

/// The cores that the process may use, within its affinity and the quota of its cgroup.
pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// The default of `--compaction-jobs`. One job is for flushes, and requests keep half of the cores.
pub(super) fn compaction_jobs(cores: usize) -> u32 {
    (cores / 2 + 1).clamp(2, 16) as u32
}

/// The maximum number of reads that wait for the disk. Each may hold a page of a scan, so the memory limits them too.
pub(crate) fn read_threads(cores: usize, memory: ByteCount) -> usize {
    let affordable = (memory.0 / ByteCount::mib(64).0) as usize;
    (8 * cores).min(affordable).clamp(16, 256)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::settings::{ConfigFile, Shares, StartFlags, load};

    #[test]
    fn threads_memtables_and_the_cache_grow_with_the_machine() {
        let derived = |cores, gib: u64| {
            let memory = ByteCount::mib(gib << 10);
            let Shares { write_buffer, block_cache, .. } = Shares::of(memory);
            let (jobs, reads) = (compaction_jobs(cores), read_threads(cores, memory));
            (jobs, reads, write_buffer.0 >> 20, block_cache.0 >> 20)
        };
        assert_eq!(derived(1, 1), (2, 16, 16, 160));
        assert_eq!(derived(2, 1), (2, 16, 16, 160));
        assert_eq!(derived(8, 12), (5, 64, 48, 4_000));
        assert_eq!(derived(32, 48), (16, 256, 128, 22_432));
        assert_eq!(derived(128, 2), (16, 32, 32, 416));
    }

    #[test]
    fn the_compaction_rate_follows_the_jobs_and_bad_values_are_rejected() {
        let loaded = |text: &str| {
            ConfigFile::parse(Path::new("node.toml"), format!("storage.{text}"))
                .and_then(|file| load(StartFlags::default(), Some(file)))
                .map_err(|error| error.to_string())
        };
        let settings = loaded("compaction_jobs = 6").unwrap().settings;
        assert_eq!(settings.compaction_bytes_per_second, ByteCount::mib(384));
        assert_eq!(settings.table_compression, TableCompression::Lz4);
        for (text, expected) in [
            ("compaction_jobs = 1", "from 2 to 256"),
            ("compaction_bytes_per_second = 0", "from 1MiB to 1TiB"),
            ("table_compression = 'gzip'", "expected `lz4` or `zstd`"),
        ] {
            let error = loaded(text).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
