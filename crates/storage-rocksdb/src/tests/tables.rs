//! The format of table files: partitioned indexes and compression.

use std::path::Path;

use latitude_storage::{Batch, Column, Engine, Kind, Scan, Tier, View};
use rocksdb::{BottommostLevelCompaction, CompactOptions, properties};

use super::files::{STORE, noise};
use crate::{Compression, Options, RocksEngine, database};

const ROWS: usize = 4_000;

/// Long keys give the index many partitions.
fn key(number: usize) -> String {
    format!("{number:01000}")
}

fn value(number: usize) -> String {
    noise(&number.to_string(), 1_000)
}

fn open(path: &Path, compression: Compression) -> RocksEngine {
    RocksEngine::open_or_create(path, STORE, &Options { compression, ..Options::default() })
        .unwrap()
}

fn fill(engine: &RocksEngine) {
    let mut batch = Batch::new();
    (0..ROWS).for_each(|number| batch.put(Column::Base, key(number), value(number)));
    engine.write(batch).unwrap();
    engine.flush();
}

/// Rewrites the base in the last level, and returns its size.
fn rewrite(engine: &RocksEngine) -> u64 {
    let (db, mut options) = (&engine.store.db, CompactOptions::default());
    options.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
    let base = database::family(db, Column::Base);
    db.compact_range_cf_opt(base, None::<&[u8]>, None::<&[u8]>, &options);
    property(engine, properties::LIVE_SST_FILES_SIZE)
}

fn property(engine: &RocksEngine, name: &properties::PropName) -> u64 {
    let db = &engine.store.db;
    db.property_int_value_cf(database::family(db, Column::Base), name).unwrap().unwrap()
}

#[test]
fn a_get_loads_only_a_part_of_the_index_and_the_other_parts_are_cache_misses() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path(), Compression::Lz4);
    fill(&engine);
    rewrite(&engine);
    drop(engine);
    let engine = open(directory.path(), Compression::Lz4);
    let get = |number| engine.get(Column::Base, key(number).as_bytes()).unwrap().unwrap();
    assert_eq!(get(0), value(0));
    // The whole index takes more than 250 KB.
    let cached = property(&engine, properties::BLOCK_CACHE_USAGE);
    assert!(cached < 200_000, "{cached}");

    let miss = engine.get_cached(Column::Base, key(ROWS / 2).as_bytes());
    assert_eq!(miss.unwrap_err().kind, Kind::Miss);
    // The cached rows grow from both ends, across several partitions. No scan may end early without an error.
    for number in (0..300).step_by(10) {
        get(number);
        get(ROWS - 1 - number);
        let middle = Scan::between(key(1_000), key(2_000));
        for scan in [Scan::all(), Scan::all().reversed(), middle.clone(), middle.reversed()] {
            let view = engine.snapshot_in(Tier::Cache);
            let last = view.scan(Column::Base, scan).last();
            assert_eq!(last.unwrap().unwrap_err().kind, Kind::Miss);
        }
    }
}

#[test]
fn the_compression_can_change_at_each_start() {
    let directory = tempfile::tempdir().unwrap();
    fill(&open(directory.path(), Compression::Lz4));
    let [zstd, lz4] = [Compression::Zstd, Compression::Lz4].map(|compression| {
        let engine = open(directory.path(), compression);
        let values = engine.scan(Column::Base, Scan::all()).map(|row| row.unwrap().1);
        assert!(values.eq((0..ROWS).map(value)));
        rewrite(&engine)
    });
    assert!(zstd < lz4 * 9 / 10, "{zstd}, {lz4}");
}

#[test]
fn tables_have_the_format_that_the_last_release_reads() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path(), Compression::Lz4);
    super::space::fill(&engine, 0..1, 8);
    let table = std::fs::read(super::scrub::largest_table(&engine)).unwrap();
    // A table ends with its format and a magic number.
    assert_eq!(table[table.len() - 12..][..4], 7u32.to_le_bytes());
}
