//! An engine in memory whose disk can crash, fill up and lose data: for tests and simulations.
//!
//! ```text
//!   MemoryDisk                                        MemoryEngine (one at a time)
//!   ┌────────────┬──────────────────┬─────────────┐
//!   │ checkpoint │ log: synced      │ unsynced    │ ◀── write: adds a batch
//!   └────────────┴──────────────────┴─────────────┘
//!                         synced ──▶┤              ◀── sync: moves to the end
//!                   crash keeps all ┤ and a prefix
//!   tables: the sum of the three, for reads      marker: `synced`, recorded outside the log
//! ```
//!
//! It takes no time, uses no randomness and starts no thread: the same calls have the same results. The
//! caller decides which unsynced batches survive a crash.
//!
//! Staged sets are stored separately. A replacement is durable at once and is not part of the log's prefix:
//! it keeps its order among the batches, and survives a crash that loses earlier ones.
//!
//! The tables are persistent maps (their clones share structure), so a snapshot costs nothing. The last
//! [`LOG_KEPT_MAX`] synced batches are kept apart from the checkpoint, so that a test can lose them.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use rpds::RedBlackTreeMapSync;

use crate::key::Span;
use crate::{
    Backlog, Batch, Column, Damage, Done, Engine, Error, Kind, Result, Rows, Scan, SetName,
    Staging, View, Write,
};

/// How many synced batches [`MemoryDisk::lose_synced`] can lose.
pub const LOG_KEPT_MAX: usize = 1024;

/// The default result of `free_space`: 1 TiB.
const FREE_SPACE_DEFAULT: u64 = 1 << 40;

/// A disk in memory, which outlives the engines opened on it. Clones share the disk.
#[derive(Clone)]
pub struct MemoryDisk {
    state: Arc<Mutex<State>>,
}

/// The engine opened on a [`MemoryDisk`].
///
/// Dropping it is like killing the process: nothing is synced, and the next engine still finds what was
/// written. Only [`MemoryDisk::crash`] loses writes.
pub struct MemoryEngine {
    disk: MemoryDisk,
    /// The disk's `opening` count when this engine opened it. The engine is invalid once that count has
    /// changed.
    opening: u64,
    damage: Option<Damage>,
}

#[derive(Clone, Default)]
struct State {
    tables: Tables,
    checkpoint: Tables,
    /// How many batches the checkpoint holds.
    checkpoint_len: u64,
    /// The changes after the checkpoint, oldest first.
    log: VecDeque<Change>,
    /// How many batches are in the log.
    batches: u64,
    sets: BTreeMap<SetName, Arc<StagedSet>>,
    /// The number of durable batches, counted from the first one ever.
    synced: u64,
    /// `synced` at the last sync, recorded outside the log.
    marker: u64,
    /// Counts openings and crashes.
    opening: u64,
    open: bool,
    /// Whether a sync has failed since the disk was opened.
    failed: bool,
    sync_fails: bool,
    free_space: u64,
    free_inodes: Option<u64>,
    backlog: Backlog,
    /// Counts how often the files were copied.
    created_at: u64,
}

/// A change of the tables.
#[derive(Clone)]
enum Change {
    Written(Batch),
    Replaced(Arc<StagedSet>),
}

/// Rows that will replace others.
#[derive(Clone)]
struct StagedSet {
    column: Column,
    spans: Vec<Span>,
    rows: Vec<(Bytes, Bytes)>,
    finished: bool,
}

impl MemoryDisk {
    /// An empty disk.
    #[expect(
        clippy::new_without_default,
        reason = "a disk has an identity, so it has no default value"
    )]
    pub fn new() -> Self {
        let state = State { free_space: FREE_SPACE_DEFAULT, ..State::default() };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// Cuts the power. A prefix of the unsynced batches survives: `keep` receives the number of unsynced
    /// batches, and returns how many survive. The open engine, if any, fails from now on.
    ///
    /// A torn write at the tail equals one batch less: a write-ahead log detects an incomplete record by its
    /// checksum, and ends before it.
    pub fn crash(&self, keep: impl FnOnce(usize) -> usize) {
        let mut state = self.lock();
        let unsynced = (state.written() - state.synced) as usize;
        let kept = keep(unsynced);
        assert!(kept <= unsynced, "{kept} batches cannot be kept: only {unsynced} are unsynced");
        let len = state.batches as usize - (unsynced - kept);
        state.truncate(len);
        for set in state.sets.values_mut().filter(|set| !set.finished) {
            // An unknown part of it may have reached the disk.
            Arc::make_mut(set).rows.clear();
        }
        state.opening += 1;
        state.open = false;
    }

    /// The number of batches that are written and not synced.
    pub fn unsynced(&self) -> usize {
        let state = self.lock();
        (state.written() - state.synced) as usize
    }

    /// Makes the next `sync` fail. The open engine then rejects every write and sync.
    pub fn fail_next_sync(&self) {
        self.lock().sync_fails = true;
    }

    /// Undoes [`MemoryDisk::fail_next_sync`], if no sync has failed yet.
    pub fn cancel_sync_failure(&self) {
        self.lock().sync_fails = false;
    }

    /// Whether a sync has failed since the disk was opened: unsynced writes may be lost.
    pub fn has_failed(&self) -> bool {
        self.lock().failed
    }

    /// Sets the result of `free_space`. A larger batch fails with [`Kind::Full`]. Writes do not reduce the
    /// free space.
    pub fn set_free_space(&self, bytes: u64) {
        self.lock().free_space = bytes;
    }

    /// Sets the result of `free_inodes`. Writes need no inodes.
    pub fn set_free_inodes(&self, inodes: Option<u64>) {
        self.lock().free_inodes = inodes;
    }

    /// Sets the result of `backlog`. Writes neither change it nor stall.
    pub fn set_backlog(&self, backlog: Backlog) {
        self.lock().backlog = backlog;
    }

    /// Loses the last `count` synced batches, and everything unsynced, like a disk that lied about a sync, or
    /// an operator who restored an old copy. The next opening reports the damage.
    ///
    /// At most [`LOG_KEPT_MAX`] can be lost; returns how many were. The disk must not be open.
    pub fn lose_synced(&self, count: usize) -> usize {
        let mut state = self.lock();
        assert!(!state.open, "cannot lose batches while the store is open: crash it first");
        let synced = (state.synced - state.checkpoint_len) as usize;
        let lost = count.min(synced);
        state.truncate(synced - lost);
        lost
    }

    /// A copy of the disk's current files, on another disk.
    pub fn copied(&self) -> Self {
        let state = self.lock();
        let copy = State { open: false, created_at: state.created_at + 1, ..state.clone() };
        Self { state: Arc::new(Mutex::new(copy)) }
    }

    /// Describes each place on the disk that has these bytes in a key or a value.
    pub fn search(&self, bytes: &[u8]) -> Vec<String> {
        let (state, mut places) = (self.lock(), Vec::new());
        let mut search = |place: &str, column: Column, key: &[u8], value: &[u8]| {
            if [key, value].iter().any(|part| part.windows(bytes.len()).any(|it| it == bytes)) {
                places.push(format!("{place}, {column} {}", key.escape_ascii()));
            }
        };
        for column in Column::ALL {
            for (key, value) in state.checkpoint.scan(column, Scan::all()).flatten() {
                search("checkpoint", column, &key, &value);
            }
        }
        let mut sets = Vec::from_iter(state.sets.values());
        for change in &state.log {
            match change {
                Change::Written(batch) => batch.iter().for_each(|write| match write {
                    Write::Put { column, key, value } => search("log", *column, key, value),
                    Write::Delete { column, key } => search("log", *column, key, &[]),
                    Write::DeleteRange { column, start, end } => search("log", *column, start, end),
                }),
                Change::Replaced(set) => sets.push(set),
            }
        }
        for set in sets {
            set.rows.iter().for_each(|(key, value)| search("set", set.column, key, value));
        }
        places
    }

    /// Inverts the lowest bit of a byte of a stored value. Returns whether the key has a value with that many bytes.
    ///
    /// A read returns the changed value: the reader's own checksum must detect it.
    pub fn flip_bit(&self, column: Column, key: &[u8], byte: usize) -> bool {
        let mut state = self.lock();
        let flipped = |value: &Bytes| {
            let mut value = value.to_vec();
            *value.get_mut(byte)? ^= 1;
            Some(Bytes::from(value))
        };
        let Some(value) = state.tables.get(column, key).and_then(flipped) else { return false };
        state.tables.put(column, Bytes::copy_from_slice(key), value.clone());
        // The newest write of the key is in the log, or else in the checkpoint.
        let State { log, checkpoint, .. } = &mut *state;
        for change in log.iter_mut().rev() {
            match change {
                Change::Written(batch) => {
                    if let Some(stored) = batch.value_mut(column, key) {
                        *stored = value;
                        return true;
                    }
                }
                Change::Replaced(set) if set.clears(column, key) => {
                    let set = Arc::make_mut(set);
                    let at = set.rows.binary_search_by(|(row, _)| row[..].cmp(key));
                    let at = at.expect("the key comes from the last replacement");
                    set.rows[at].1 = value;
                    return true;
                }
                Change::Replaced(_) => {}
            }
        }
        checkpoint.put(column, Bytes::copy_from_slice(key), value);
        true
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // A panic elsewhere leaves no inconsistent state here.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl MemoryEngine {
    /// Opens the store on `disk`. Fails with [`Kind::InUse`] if another engine has it open.
    pub fn open(disk: &MemoryDisk) -> Result<Self> {
        let mut state = disk.lock();
        if state.open {
            return Err(Error::new(Kind::InUse, "another engine has this disk open"));
        }
        state.open = true;
        state.failed = false;
        state.sync_fails = false;
        state.opening += 1;
        state.synced = state.written();
        let (recovered, synced) = (state.written(), state.marker);
        let damage = (recovered < synced).then_some(Damage::WritesMissing { recovered, synced });
        Ok(Self { disk: disk.clone(), opening: state.opening, damage })
    }

    /// The disk's state, if this engine is still valid.
    fn state(&self) -> Result<MutexGuard<'_, State>> {
        let state = self.disk.lock();
        if state.opening != self.opening {
            return Err(Error::new(Kind::Fatal, "the disk has crashed since it was opened"));
        }
        Ok(state)
    }

    fn writable(&self) -> Result<MutexGuard<'_, State>> {
        let state = self.state()?;
        if state.failed {
            return Err(Error::new(Kind::Fatal, "a sync has failed before"));
        }
        Ok(state)
    }
}

impl Drop for MemoryEngine {
    fn drop(&mut self) {
        if let Ok(mut state) = self.state() {
            state.open = false;
        }
    }
}

impl View for MemoryEngine {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.state()?.tables.get(column, key).cloned())
    }

    fn scan(&self, column: Column, scan: Scan) -> Rows<'_> {
        match self.state() {
            Ok(state) => state.tables.scan(column, scan),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }
}

impl Engine for MemoryEngine {
    fn write(&self, batch: Batch) -> Result<()> {
        let mut state = self.writable()?;
        if batch.is_empty() {
            return Ok(());
        }
        if batch.byte_size() as u64 > state.free_space {
            return Err(Error::new(Kind::Full, "no space is left on the disk in memory"));
        }
        state.tables.apply(&batch);
        state.log.push_back(Change::Written(batch));
        state.batches += 1;
        Ok(())
    }

    fn sync(&self) -> Result<()> {
        let mut state = self.writable()?;
        if std::mem::take(&mut state.sync_fails) {
            state.failed = true;
            return Err(Error::new(Kind::Io, "the sync failed (injected fault)"));
        }
        state.synced = state.written();
        state.marker = state.synced;
        while state.batches > LOG_KEPT_MAX as u64 {
            state.advance_checkpoint();
        }
        Ok(())
    }

    fn stage(&self, set: SetName, column: Column, spans: Vec<Span>) -> Result<Box<dyn Staging>> {
        let mut state = self.writable()?;
        if state.sets.contains_key(&set) {
            return Err(Error::new(Kind::Io, format!("the staged set {set:?} already exists")));
        }
        let begun = StagedSet { column, spans, rows: Vec::new(), finished: false };
        state.sets.insert(set, Arc::new(begun));
        Ok(Box::new(MemoryStaging { disk: self.disk.clone(), opening: self.opening, set }))
    }

    fn staged(&self) -> Result<Vec<SetName>> {
        Ok(self.state()?.sets.keys().copied().collect())
    }

    fn replace(&self, set: SetName, done: Done) {
        let replaced = self.writable().and_then(|mut state| {
            let Some(rows) = state.sets.get(&set).filter(|set| set.finished).map(Arc::clone) else {
                return Err(Error::new(
                    Kind::Corrupt,
                    format!("the staged set {set:?} is not complete"),
                ));
            };
            state.tables.replace(&rows);
            state.log.push_back(Change::Replaced(rows));
            Ok(())
        });
        done(replaced);
    }

    fn discard(&self, set: SetName) -> Result<()> {
        self.writable()?.sets.remove(&set);
        Ok(())
    }

    fn snapshot(&self) -> Box<dyn View + '_> {
        Box::new(Snapshot(self.state().map(|state| state.tables.clone())))
    }

    /// Deleted rows use no space here.
    fn reclaim(&self, _: Column, _: Span) {}

    fn erase(&self, _spared: Vec<Span>, done: Done) {
        done(self.sync().and_then(|()| self.writable()).map(|mut state| {
            while !state.log.is_empty() {
                state.advance_checkpoint();
            }
        }));
    }

    fn damage(&self) -> Option<&Damage> {
        self.damage.as_ref()
    }

    fn durable(&self) -> u64 {
        self.disk.lock().synced
    }

    fn created_at(&self) -> Option<u64> {
        Some(self.disk.lock().created_at)
    }

    fn free_space(&self) -> Result<u64> {
        Ok(self.state()?.free_space)
    }

    fn total_space(&self) -> Result<u64> {
        Ok(0)
    }

    fn free_inodes(&self) -> Result<Option<u64>> {
        Ok(self.state()?.free_inodes)
    }

    fn size_of(&self, column: Column, span: &Span) -> u64 {
        let rows = self.scan(column, span.clone().into());
        rows.flatten().map(|(key, value)| (key.len() + value.len()) as u64).sum()
    }

    fn backlog(&self) -> Backlog {
        self.disk.lock().backlog
    }

    fn room_needed(&self) -> u64 {
        0
    }
}

/// A set that is being filled.
struct MemoryStaging {
    disk: MemoryDisk,
    opening: u64,
    set: SetName,
}

impl MemoryStaging {
    fn change(&self, change: impl FnOnce(&mut StagedSet) -> Result<()>) -> Result<()> {
        let mut state = self.disk.lock();
        if state.opening != self.opening {
            return Err(Error::new(Kind::Fatal, "the disk has crashed since it was opened"));
        }
        match state.sets.get_mut(&self.set) {
            Some(set) => change(Arc::make_mut(set)),
            None => Err(Error::new(Kind::Io, "the set was discarded while it was filled")),
        }
    }
}

impl Staging for MemoryStaging {
    fn put(&mut self, rows: Vec<(Bytes, Bytes)>, done: Done) {
        done(self.change(|set| {
            for (key, value) in rows {
                let last = set.rows.last().map(|(last, _)| last);
                if last.is_some_and(|last| *last >= key) || !set.clears(set.column, &key) {
                    let key = key.escape_ascii();
                    return Err(Error::new(
                        Kind::Corrupt,
                        format!("the staged key {key} is out of order or outside the spans"),
                    ));
                }
                set.rows.push((key, value));
            }
            Ok(())
        }));
    }

    fn finish(self: Box<Self>, done: Done) {
        done(self.change(|set| {
            set.finished = true;
            Ok(())
        }));
    }
}

impl StagedSet {
    /// Whether a replacement by this set determines the value of a key.
    fn clears(&self, column: Column, key: &[u8]) -> bool {
        column == self.column && self.spans.iter().any(|span| span.contains(key))
    }
}

/// The tables at some moment, or the reason why they are not available.
struct Snapshot(Result<Tables>);

impl View for Snapshot {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>> {
        let tables = self.0.as_ref().map_err(Clone::clone)?;
        Ok(tables.get(column, key).cloned())
    }

    fn scan(&self, column: Column, scan: Scan) -> Rows<'_> {
        match &self.0 {
            Ok(tables) => tables.scan(column, scan),
            Err(error) => Box::new(std::iter::once(Err(error.clone()))),
        }
    }
}

impl State {
    /// Moves the oldest change of the log into the checkpoint. It must be synced.
    fn advance_checkpoint(&mut self) {
        match self.log.pop_front().expect("the log has a change") {
            Change::Written(batch) => {
                self.checkpoint.apply(&batch);
                self.checkpoint_len += 1;
                self.batches -= 1;
            }
            Change::Replaced(set) => self.checkpoint.replace(&set),
        }
    }

    /// The number of batches, counted from the first one ever.
    fn written(&self) -> u64 {
        self.checkpoint_len + self.batches
    }

    /// Drops all but the first `len` batches of the log. The rest is durable; replacements are durable in any case.
    fn truncate(&mut self, len: usize) {
        let mut batches = 0;
        self.log.retain(|change| match change {
            Change::Written(_) => {
                batches += 1;
                batches <= len
            }
            Change::Replaced(_) => true,
        });
        self.batches = len as u64;
        self.tables = self.checkpoint.clone();
        for change in &self.log {
            match change {
                Change::Written(batch) => self.tables.apply(batch),
                Change::Replaced(set) => self.tables.replace(set),
            }
        }
        self.synced = self.written();
    }
}

type Table = RedBlackTreeMapSync<Bytes, Bytes>;

/// The rows of every column.
#[derive(Clone, Default)]
struct Tables([Table; Column::ALL.len()]);

impl Tables {
    fn get(&self, column: Column, key: &[u8]) -> Option<&Bytes> {
        self.0[column as usize].get(key)
    }

    fn put(&mut self, column: Column, key: Bytes, value: Bytes) {
        self.0[column as usize].insert_mut(key, value);
    }

    fn apply(&mut self, batch: &Batch) {
        for write in batch {
            match write {
                Write::Put { column, key, value } => self.put(*column, key.clone(), value.clone()),
                Write::Delete { column, key } => {
                    self.0[*column as usize].remove_mut(key);
                }
                Write::DeleteRange { column, start, end } => {
                    self.delete_range(*column, start, end);
                }
            }
        }
    }

    fn delete_range(&mut self, column: Column, start: &[u8], end: &[u8]) {
        let table = &mut self.0[column as usize];
        let span = (Bound::Included(start), Bound::Excluded(end));
        let keys: Vec<_> = table.range::<[u8], _>(span).map(|(key, _)| key.clone()).collect();
        for key in keys {
            table.remove_mut(&key);
        }
    }

    fn replace(&mut self, set: &StagedSet) {
        for span in &set.spans {
            self.delete_range(set.column, &span.start, &span.end);
        }
        for (key, value) in &set.rows {
            self.put(set.column, key.clone(), value.clone());
        }
    }

    fn scan(&self, column: Column, scan: Scan) -> Rows<'static> {
        if scan.is_empty() {
            return Box::new(std::iter::empty());
        }
        Box::new(TableScan {
            table: self.0[column as usize].clone(),
            lower: Bound::Included(scan.start.into()),
            upper: scan.end.map_or(Bound::Unbounded, |end| Bound::Excluded(end.into())),
            reverse: scan.reverse,
        })
    }
}

/// A scan. It owns a snapshot of the table, and seeks to its position again at each step.
struct TableScan {
    table: Table,
    lower: Bound<Bytes>,
    upper: Bound<Bytes>,
    reverse: bool,
}

impl Iterator for TableScan {
    type Item = Result<(Bytes, Bytes)>;

    fn next(&mut self) -> Option<Self::Item> {
        let span = (self.lower.as_ref().map(|b| &b[..]), self.upper.as_ref().map(|b| &b[..]));
        let mut rows = self.table.range::<[u8], _>(span);
        let (key, value) = if self.reverse { rows.next_back() } else { rows.next() }?;
        let row = (key.clone(), value.clone());
        let passed = Bound::Excluded(row.0.clone());
        if self.reverse {
            self.upper = passed;
        } else {
            self.lower = passed;
        }
        Some(Ok(row))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(engine: &MemoryEngine, key: &'static str, value: &'static str) -> Result<()> {
        let mut batch = Batch::new();
        batch.put(Column::Base, key, value);
        engine.write(batch)
    }

    fn rows(engine: &MemoryEngine) -> Vec<String> {
        let row = |row: Result<(Bytes, Bytes)>| {
            let (key, value) = row.unwrap();
            format!("{}={}", key.escape_ascii(), value.escape_ascii())
        };
        engine.scan(Column::Base, Scan::all()).map(row).collect()
    }

    #[test]
    fn the_engine_passes_the_conformance_suite() {
        crate::conformance::check(|| MemoryEngine::open(&MemoryDisk::new()).unwrap());
    }

    #[test]
    fn the_engine_passes_the_reopening_suite() {
        let disk = MemoryDisk::new();
        crate::conformance::check_reopening(|| MemoryEngine::open(&disk).unwrap());
        let disk = MemoryDisk::new();
        crate::conformance::check_staging_reopened(|| MemoryEngine::open(&disk).unwrap());
    }

    #[test]
    fn a_crash_keeps_the_synced_batches_and_the_chosen_prefix() {
        for kept in 0..=2 {
            let disk = MemoryDisk::new();
            let engine = MemoryEngine::open(&disk).unwrap();
            put(&engine, "a", "1").unwrap();
            engine.sync().unwrap();
            put(&engine, "b", "2").unwrap();
            put(&engine, "a", "3").unwrap();
            assert_eq!(disk.unsynced(), 2);

            disk.crash(|unsynced| {
                assert_eq!(unsynced, 2);
                kept
            });
            let engine = MemoryEngine::open(&disk).unwrap();
            let expected = [&["a=1"][..], &["a=1", "b=2"], &["a=3", "b=2"]];
            assert_eq!(rows(&engine), expected[kept]);
            assert_eq!(engine.damage(), None);
        }
    }

    #[test]
    fn after_a_crash_the_old_engine_fails_and_does_not_affect_the_new_one() {
        let disk = MemoryDisk::new();
        let old = MemoryEngine::open(&disk).unwrap();
        disk.crash(|_| 0);
        let new = MemoryEngine::open(&disk).unwrap();
        assert_eq!(put(&old, "a", "1").unwrap_err().kind, Kind::Fatal);
        assert_eq!(old.sync().unwrap_err().kind, Kind::Fatal);
        assert_eq!(old.get(Column::Base, b"a").unwrap_err().kind, Kind::Fatal);
        assert_eq!(old.snapshot().get(Column::Base, b"a").unwrap_err().kind, Kind::Fatal);
        drop(old);
        assert_eq!(MemoryEngine::open(&disk).err().map(|e| e.kind), Some(Kind::InUse));
        put(&new, "a", "2").unwrap();
    }

    #[test]
    fn a_killed_process_loses_nothing_it_wrote() {
        let disk = MemoryDisk::new();
        put(&MemoryEngine::open(&disk).unwrap(), "a", "1").unwrap();
        let engine = MemoryEngine::open(&disk).unwrap();
        assert_eq!(rows(&engine), ["a=1"]);
        disk.crash(|_| 0);
        assert_eq!(rows(&MemoryEngine::open(&disk).unwrap()), ["a=1"], "seen at opening: durable");
    }

    #[test]
    fn after_a_failed_sync_nothing_is_written_or_synced_until_reopened() {
        let disk = MemoryDisk::new();
        let engine = MemoryEngine::open(&disk).unwrap();
        put(&engine, "a", "1").unwrap();
        disk.fail_next_sync();
        disk.cancel_sync_failure();
        engine.sync().unwrap();
        put(&engine, "a", "2").unwrap();
        disk.fail_next_sync();
        assert!(!disk.has_failed());
        assert_eq!(engine.sync().unwrap_err().kind, Kind::Io);
        assert!(disk.has_failed());
        assert_eq!(engine.sync().unwrap_err().kind, Kind::Fatal);
        assert_eq!(put(&engine, "b", "2").unwrap_err().kind, Kind::Fatal);
        assert_eq!(disk.unsynced(), 1, "the failed sync made nothing durable");

        disk.crash(|_| 0);
        let engine = MemoryEngine::open(&disk).unwrap();
        assert_eq!(rows(&engine), ["a=1"]);
        put(&engine, "b", "2").unwrap();
        engine.sync().unwrap();
    }

    #[test]
    fn a_full_disk_rejects_the_whole_batch_and_accepts_it_once_there_is_space() {
        let disk = MemoryDisk::new();
        let engine = MemoryEngine::open(&disk).unwrap();
        disk.set_free_space(1);
        assert_eq!(engine.free_space(), Ok(1));
        assert_eq!(put(&engine, "a", "1").unwrap_err().kind, Kind::Full);
        assert_eq!(rows(&engine), [""; 0]);
        disk.set_free_space(1 << 20);
        put(&engine, "a", "1").unwrap();
        engine.sync().unwrap();
    }

    #[test]
    fn lost_synced_batches_are_reported_until_something_is_synced() {
        let disk = MemoryDisk::new();
        let engine = MemoryEngine::open(&disk).unwrap();
        for key in ["a", "b", "c"] {
            put(&engine, key, "1").unwrap();
            engine.sync().unwrap();
        }
        put(&engine, "d", "1").unwrap();
        drop(engine);
        disk.crash(|_| 0);
        assert_eq!(disk.lose_synced(2), 2);

        let damage = Damage::WritesMissing { recovered: 1, synced: 3 };
        for _ in 0..2 {
            let engine = MemoryEngine::open(&disk).unwrap();
            assert_eq!(rows(&engine), ["a=1"]);
            assert_eq!(engine.damage(), Some(&damage));
        }
        let engine = MemoryEngine::open(&disk).unwrap();
        put(&engine, "rebuilt", "1").unwrap();
        engine.sync().unwrap();
        drop(engine);
        assert_eq!(MemoryEngine::open(&disk).unwrap().damage(), None);
    }

    #[test]
    fn only_the_last_synced_batches_can_be_lost() {
        let disk = MemoryDisk::new();
        let engine = MemoryEngine::open(&disk).unwrap();
        for i in 0..LOG_KEPT_MAX + 10 {
            let mut batch = Batch::new();
            batch.put(Column::Log, i.to_be_bytes().to_vec(), "");
            engine.write(batch).unwrap();
        }
        engine.sync().unwrap();
        drop(engine);
        assert_eq!(disk.lose_synced(usize::MAX), LOG_KEPT_MAX);
        let engine = MemoryEngine::open(&disk).unwrap();
        assert_eq!(engine.scan(Column::Log, Scan::all()).count(), 10);
    }

    #[test]
    fn a_replacement_survives_a_crash_that_loses_earlier_and_later_writes() {
        let disk = MemoryDisk::new();
        let engine = MemoryEngine::open(&disk).unwrap();
        put(&engine, "a", "old").unwrap();
        put(&engine, "z", "kept").unwrap();
        engine.sync().unwrap();
        put(&engine, "b", "lost before").unwrap();
        crate::conformance::stage(&engine, SetName(1), &[("a", "m")], &[("c", "new")]).unwrap();
        crate::conformance::replace(&engine, SetName(1)).unwrap();
        put(&engine, "d", "lost after").unwrap();
        assert_eq!(rows(&engine), ["c=new", "d=lost after", "z=kept"]);
        disk.crash(|unsynced| {
            assert_eq!(unsynced, 2);
            0
        });
        let engine = MemoryEngine::open(&disk).unwrap();
        assert_eq!(rows(&engine), ["c=new", "z=kept"]);
        assert_eq!(engine.damage(), None);
        assert_eq!(engine.staged(), Ok(vec![SetName(1)]));
        crate::conformance::replace(&engine, SetName(1)).expect("it can be repeated");
        assert!(disk.flip_bit(Column::Base, b"c", 0));
        disk.crash(|_| 0);
        assert_eq!(rows(&MemoryEngine::open(&disk).unwrap()), ["c=oew", "z=kept"]);
    }

    #[test]
    fn a_set_left_unfinished_by_a_crash_can_only_be_discarded() {
        let disk = MemoryDisk::new();
        let engine = MemoryEngine::open(&disk).unwrap();
        let span = Span { start: b"a".to_vec(), end: b"m".to_vec() };
        let mut staging = engine.stage(SetName(1), Column::Base, vec![span]).unwrap();
        staging.put(vec![("b".into(), "1".into())], Box::new(|put| put.unwrap()));
        disk.crash(|_| 0);
        staging.finish(Box::new(|finished| assert_eq!(finished.unwrap_err().kind, Kind::Fatal)));
        let engine = MemoryEngine::open(&disk).unwrap();
        assert_eq!(engine.staged(), Ok(vec![SetName(1)]));
        let refused = crate::conformance::replace(&engine, SetName(1)).unwrap_err();
        assert_eq!(refused.kind, Kind::Corrupt);
        engine.discard(SetName(1)).unwrap();
        assert_eq!(engine.staged(), Ok(vec![]));
    }

    #[test]
    fn a_flipped_bit_stays_flipped_through_a_crash() {
        let disk = MemoryDisk::new();
        let engine = MemoryEngine::open(&disk).unwrap();
        put(&engine, "a", "00").unwrap();
        engine.sync().unwrap();
        assert!(disk.flip_bit(Column::Base, b"a", 1));
        assert!(!disk.flip_bit(Column::Base, b"a", 2), "the value has two bytes");
        assert!(!disk.flip_bit(Column::Base, b"b", 0));
        assert_eq!(rows(&engine), ["a=01"]);
        disk.crash(|_| 0);
        assert_eq!(rows(&MemoryEngine::open(&disk).unwrap()), ["a=01"]);
    }
}
