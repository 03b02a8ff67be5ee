//! Helpers that reproduce the files that a crash leaves.

use std::fs::{self, OpenOptions};
use std::path::{Path, PathBuf};

use latitude_storage::{Batch, Column, Engine, Result, Scan, conformance};
use latitude_types::StoreId;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{Options, RocksEngine};

/// The id of stores made by tests.
pub(super) const STORE: StoreId = StoreId([7; 16]);

pub(super) const SEGMENT_BYTES: u64 = 4096;
pub(super) const SEGMENTS_MAX: u64 = 8;
/// A disk writes this many bytes atomically.
const SECTOR_LEN: usize = 512;

/// Opens a store with little memory, and creates it if necessary. Its collector does not run.
pub(super) fn open(path: &Path) -> RocksEngine {
    try_open(path).unwrap()
}

/// Like [`open`], but returns the error.
pub(super) fn try_open(path: &Path) -> Result<RocksEngine> {
    open_with_buffer(path, Options::default().row_buffer_bytes)
}

/// Like [`try_open`], with a row buffer of this size.
pub(super) fn open_with_buffer(path: &Path, row_buffer_bytes: usize) -> Result<RocksEngine> {
    let options = Options {
        row_buffer_bytes,
        block_cache_bytes: 1 << 20,
        write_buffer_bytes: 1 << 20,
        staged_file_bytes: 256 << 10,
        segment_bytes: SEGMENT_BYTES,
        journal_bytes_max: SEGMENTS_MAX * SEGMENT_BYTES,
        kept_segments_max: 0,
        reserve_files: 0,
        ..Options::default()
    };
    let mut engine = RocksEngine::open_or_create(path, STORE, &options)?;
    engine.take_collector();
    Ok(engine)
}

/// The files of the journal, in order.
pub(super) fn segments(store: &Path) -> Vec<PathBuf> {
    let mut files: Vec<_> =
        fs::read_dir(store.join("journal")).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    files
}

/// The last file of the journal.
pub(super) fn live_log(store: &Path) -> PathBuf {
    segments(store).pop().unwrap()
}

/// The offset at which the records end in that file.
pub(super) fn end(engine: &RocksEngine) -> u64 {
    engine.store.journal.end().location.offset
}

/// A copy of the current files of a store.
pub(super) fn copied(store: &Path) -> tempfile::TempDir {
    fn copy(from: &Path, to: &Path) {
        for entry in fs::read_dir(from).unwrap() {
            let entry = entry.unwrap();
            let to = to.join(entry.file_name());
            if entry.file_type().unwrap().is_dir() {
                fs::create_dir(&to).unwrap();
                copy(&entry.path(), &to);
            } else {
                // On macOS, `fs::copy` can keep the creation time, by which a node detects a copy.
                fs::write(to, fs::read(entry.path()).unwrap()).unwrap();
            }
        }
    }
    let directory = tempfile::tempdir().unwrap();
    copy(store, directory.path());
    directory
}

/// Copies the files that the store would leave if its process were killed now.
pub(super) fn killed(engine: &RocksEngine) -> tempfile::TempDir {
    // A drain could start a flush during the copy.
    let _turn = engine.store.turn.lock();
    engine.store.db.wait_for_compact(&rocksdb::WaitForCompactOptions::default()).unwrap();
    copied(engine.store.directory.path())
}

/// The files of a store before and after a sync.
pub(super) struct Sync {
    before: tempfile::TempDir,
    after: tempfile::TempDir,
}

impl Sync {
    pub(super) fn of(engine: &RocksEngine) -> Self {
        let before = killed(engine);
        engine.sync().unwrap();
        Self { before, after: killed(engine) }
    }

    /// Builds the files that a power cut during the sync leaves. `arrives` decides for each changed sector
    /// whether it reached the disk.
    pub(super) fn cut(&self, mut arrives: impl FnMut() -> bool) -> tempfile::TempDir {
        let left = copied(self.before.path());
        let within = |store: &tempfile::TempDir, file: &Path| {
            store.path().join("journal").join(file.file_name().unwrap())
        };
        let mut reused = segments(left.path());
        reused.retain(|file| !within(&self.after, file).exists());
        for file in segments(self.after.path()) {
            let (new, path) = (fs::read(&file).unwrap(), within(&left, &file));
            if let Some(spare) = reused.pop_if(|_| !path.exists()) {
                fs::rename(spare, &path).unwrap();
            }
            let mut old = fs::read(&path).unwrap_or_default();
            old.resize(new.len(), 0);
            for (old, new) in old.chunks_mut(SECTOR_LEN).zip(new.chunks(SECTOR_LEN)) {
                if old != new && arrives() {
                    old.copy_from_slice(new);
                }
            }
            fs::write(path, old).unwrap();
        }
        left
    }
}

/// A value that stays in the journal, and has nothing in common with that of another key.
pub(super) fn entry(key: &str) -> String {
    noise(key, 600)
}

/// Text without repeats.
pub(super) fn noise(seed: &str, len: usize) -> String {
    (0..len as u64)
        .map(|at| char::from(b'0' + xxh3_64_with_seed(seed.as_bytes(), at) as u8 % 64))
        .collect()
}

/// Truncates a file.
pub(super) fn truncate(file: &Path, length: u64) {
    OpenOptions::new().write(true).open(file).unwrap().set_len(length).unwrap();
}

/// Writes one row, without syncing.
pub(super) fn put(engine: &dyn Engine, key: &str) {
    let mut batch = Batch::new();
    batch.put(Column::Base, key.to_string(), "value");
    batch.put(Column::Log, key.to_string(), entry(key));
    engine.write(batch).unwrap();
}

/// The existing keys, after a check that both columns of [`put`] agree.
pub(super) fn keys(engine: &dyn Engine) -> Vec<String> {
    let of = |column| -> Vec<String> {
        let rows = conformance::rows(engine, column, Scan::all());
        rows.into_iter().map(|(key, _)| key.escape_ascii().to_string()).collect()
    };
    for (key, value) in conformance::rows(engine, Column::Log, Scan::all()) {
        assert_eq!(value, entry(&key.escape_ascii().to_string()).as_bytes());
    }
    assert_eq!(of(Column::Base), of(Column::Log), "a batch is atomic across columns");
    of(Column::Base)
}
