//! The same operations on both engines: RocksDB must behave like the engine in memory, including crashes,
//! because the simulation relies on the latter.

use std::collections::BTreeMap;

use latitude_storage::key::Span;
use latitude_storage::memory::{MemoryDisk, MemoryEngine};
use latitude_storage::{Batch, Column, Engine, Scan, SetName, View, Write, conformance};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::buffer::{DRAIN_STEPS, DrainStep};
use super::files;
use crate::RocksEngine;

const SET: SetName = SetName(1);

#[derive(Clone, Debug)]
enum Op {
    Write(Vec<Write>),
    Sync,
    Get(Column, Vec<u8>),
    Scan(Column, Scan),
    /// Takes a snapshot and starts a scan before each batch, which a drain may follow. Reads them all at the end.
    Snapshots(Column, Scan, Vec<(Vec<Write>, Option<DrainStep>)>),
    /// Runs a drain up to this step.
    Drain(DrainStep),
    /// Syncs, stages rows for a span, and replaces the span's rows with them.
    Replace(Vec<u8>, Vec<u8>, Vec<Vec<u8>>),
    /// Closes and opens again.
    Reopen,
    /// Cuts the power during a sync. The disk gets the sectors whose bits are set.
    Crash(u64),
    /// Kills the process.
    Kill,
    Flush,
    /// Frees segments of the journal.
    Collect,
}

/// A RocksDB engine and one in memory with the same writes.
struct Mirror {
    directory: tempfile::TempDir,
    disk: MemoryDisk,
    buffer_bytes: usize,
    /// `None` only while being reopened.
    engines: Option<(RocksEngine, MemoryEngine)>,
    /// The count of writes after each batch since the last sync, beginning with the count at the sync.
    sequences: Vec<u64>,
}

impl Mirror {
    fn new(buffer_bytes: usize) -> Self {
        let (directory, disk) = (tempfile::tempdir().unwrap(), MemoryDisk::new());

        let mut mirror =
            Self { directory, disk, buffer_bytes, engines: None, sequences: Vec::new() };
        mirror.open();
        mirror
    }

    fn open(&mut self) {
        let rocks = files::open_with_buffer(self.directory.path(), self.buffer_bytes).unwrap();
        let memory = MemoryEngine::open(&self.disk).unwrap();
        assert_eq!((rocks.damage(), memory.damage()), (None, None));
        self.engines = Some((rocks, memory));
        self.mark_synced();
    }

    fn mark_synced(&mut self) {
        self.sequences = vec![self.engines().0.sequence()];
    }

    fn engines(&self) -> (&RocksEngine, &MemoryEngine) {
        let (rocks, memory) = self.engines.as_ref().unwrap();
        (rocks, memory)
    }

    fn write(&mut self, writes: &[Write]) {
        let batch = batch(writes);
        let (rocks, memory) = self.engines();
        rocks.write(batch.clone()).unwrap();
        memory.write(batch).unwrap();
        let sequence = rocks.sequence();
        if self.sequences.last() != Some(&sequence) {
            self.sequences.push(sequence);
        }
    }

    fn crash(&mut self, left: tempfile::TempDir) {
        self.engines = None;
        self.directory = left;

        // The disk in memory keeps as many batches as RocksDB has kept.
        let sequence = files::open(self.directory.path()).sequence();
        let kept = self.sequences.iter().position(|s| *s == sequence);
        let kept = kept.expect("a log ends between two batches, never inside one");
        let sequences = self.sequences.len() - 1;
        self.disk.crash(|unsynced| {
            assert_eq!(unsynced, sequences);
            kept
        });
        self.open();
        self.assert_equal();
    }

    fn apply(&mut self, op: &Op) {
        match op {
            Op::Write(writes) => self.write(writes),
            Op::Sync => {
                let (rocks, memory) = self.engines();
                rocks.sync().unwrap();
                memory.sync().unwrap();
                self.mark_synced();
            }
            Op::Get(column, key) => {
                let (rocks, memory) = self.engines();
                assert_eq!(rocks.get(*column, key), memory.get(*column, key));
            }
            Op::Scan(column, scan) => {
                let (rocks, memory) = self.engines();
                assert_same(rocks, memory, *column, scan);
            }
            Op::Snapshots(column, scan, batches) => {
                let (rocks, memory) = self.engines.as_ref().unwrap();
                let mut readers = Vec::new();
                for (writes, step) in batches {
                    let rows = rocks.scan(*column, scan.clone());
                    readers.push((rocks.snapshot(), memory.snapshot(), rows));
                    rocks.write(batch(writes)).unwrap();
                    memory.write(batch(writes)).unwrap();
                    self.sequences.push(rocks.sequence());
                    step.iter().for_each(|step| step.reach(rocks));
                    assert!(rocks.store.buffer.held_bytes() <= self.buffer_bytes / 2);
                }
                self.sequences.dedup();
                for (found, expected, rows) in readers {
                    let expected_rows: Vec<_> = expected.scan(*column, scan.clone()).collect();
                    assert_eq!(rows.collect::<Vec<_>>(), expected_rows);
                    assert_same(&*found, &*expected, *column, scan);
                    for column in Column::ALL {
                        assert_same(&*found, &*expected, column, &Scan::all());
                        assert_eq!(
                            found.get(column, &scan.start),
                            expected.get(column, &scan.start)
                        );
                    }
                }
            }
            Op::Drain(step) => step.reach(self.engines().0),
            Op::Replace(start, end, keys) => {
                let span = Span { start: start.clone(), end: end.clone() };
                let row = |key: &Vec<u8>| (key.clone(), b"staged".to_vec());
                let rows: BTreeMap<_, _> =
                    keys.iter().filter(|key| span.contains(key)).map(row).collect();
                let (rocks, memory) = self.engines();
                for engine in [rocks as &dyn Engine, memory] {
                    engine.sync().unwrap();
                    engine.discard(SET).unwrap();
                    conformance::stage_rows(engine, SET, vec![span.clone()], &rows).unwrap();
                    conformance::replace(engine, SET).unwrap();
                }
                self.mark_synced();
            }
            Op::Reopen => {
                self.engines = None;
                self.open();
            }
            Op::Crash(sectors) => {
                let mut bits = (0..64).cycle().map(|at| sectors >> at & 1 == 1);
                self.crash(files::Sync::of(self.engines().0).cut(|| bits.next().unwrap()));
            }
            Op::Kill => self.crash(files::killed(self.engines().0)),
            Op::Flush => self.engines().0.flush(),
            Op::Collect => self.engines.as_mut().unwrap().0.take_collector().round().unwrap(),
        }
    }

    fn run(mut self, ops: &[Op]) {
        for op in ops {
            self.apply(op);
            // A read sorts the buffer, so most operations must follow each other without one.
            if matches!(op, Op::Replace(..) | Op::Reopen | Op::Drain(_)) {
                self.assert_equal();
            }
        }
        self.assert_equal();
    }

    fn assert_equal(&self) {
        let (rocks, memory) = self.engines();
        for column in Column::ALL {
            assert_same(rocks, memory, column, &Scan::all());
            assert_same(rocks, memory, column, &Scan::all().reversed());
        }
    }
}

fn batch(writes: &[Write]) -> Batch {
    let mut batch = Batch::new();
    for write in writes.iter().cloned() {
        match write {
            Write::Put { column, key, value } => batch.put(column, key, value),
            Write::Delete { column, key } => batch.delete(column, key),
            Write::DeleteRange { column, start, end } => batch.delete_range(column, start, end),
        }
    }
    batch
}

fn assert_same(a: &dyn View, b: &dyn View, column: Column, scan: &Scan) {
    let rows = conformance::rows(a, column, scan.clone());
    assert_eq!(rows, conformance::rows(b, column, scan.clone()), "{column}, {scan:?}");
}

fn column() -> impl Strategy<Value = Column> {
    // Mostly the same columns, so that operations affect each other.
    prop_oneof![3 => Just(Column::Base), 3 => Just(Column::Log), 1 => prop::sample::select(Column::ALL.to_vec())]
}

fn key() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(prop::sample::select(vec![0u8, 1, 0x61, 0xff]), 0..3)
}

/// A write. Puts and deletes are `5 * weight` times as frequent as range deletions.
fn write(weight: u32) -> impl Strategy<Value = Write> {
    let value = (prop::collection::vec(any::<u8>(), 0..40), prop_oneof![Just(1), 1..100usize])
        .prop_map(|(bytes, times)| bytes.repeat(times));
    // Parts of one text, so that the journal packs them.
    let text = files::noise("", 1400);
    let part =
        (0..700usize, 0..700usize).prop_map(move |(at, len)| text.as_bytes()[at..][..len].to_vec());
    let value =
        prop_oneof![value, prop::collection::vec(part, 1..3).prop_map(|parts| parts.concat())];
    prop_oneof![
        4 * weight => (column(), key(), value).prop_map(|(column, key, value)| Write::Put {
            column,
            key: key.into(),
            value: value.into(),
        }),
        weight => (column(), key()).prop_map(|(column, key)| Write::Delete { column, key: key.into() }),
        1 => (column(), key(), key()).prop_map(|(column, start, end)| Write::DeleteRange {
            column,
            start: start.into(),
            end: end.into(),
        }),
    ]
}

fn op(weight: u32, writes_max: usize) -> impl Strategy<Value = Op> {
    let writes = || prop::collection::vec(write(weight), 0..=writes_max);
    let step = || prop::sample::select(DRAIN_STEPS.to_vec());
    let batches = prop::collection::vec((writes(), prop::option::of(step())), 1..4);
    let scan = || {
        (key(), prop::option::of(key()), any::<bool>()).prop_map(|(start, end, reverse)| Scan {
            start,
            end,
            reverse,
        })
    };
    prop_oneof![
        16 => writes().prop_map(Op::Write),
        4 => Just(Op::Sync),
        4 => (column(), key()).prop_map(|(column, key)| Op::Get(column, key)),
        6 => (column(), scan()).prop_map(|(column, scan)| Op::Scan(column, scan)),
        3 => (column(), scan(), batches).prop_map(|(column, scan, batches)| Op::Snapshots(column, scan, batches)),
        3 => step().prop_map(Op::Drain),
        2 => (key(), key(), prop::collection::vec(key(), 0..6)).prop_filter_map(
            "a span is not empty",
            |(start, end, keys)| (start < end).then_some(Op::Replace(start, end, keys)),
        ),
        1 => Just(Op::Reopen),
        2 => any::<(u64, u64)>().prop_map(|(a, b)| Op::Crash(a | b)),
        1 => Just(Op::Kill),
        1 => Just(Op::Flush),
        4 => Just(Op::Collect),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn both_engines_do_the_same(ops in prop::collection::vec(op(1, 5), 1..60)) {
        Mirror::new(1 << 20).run(&ops);
    }
}

/// The seed is fixed, unless `PROPTEST_RNG_SEED` gives another.
fn seeded() -> ProptestConfig {
    let rng_seed = RngSeed::Fixed(1);
    ProptestConfig { cases: 24, failure_persistence: None, rng_seed, ..ProptestConfig::default() }
}

proptest! {
    #![proptest_config(seeded())]

    /// Range deletions are rare here, so the buffer fills. Many batches exceed the smallest one.
    #[test]
    fn both_engines_do_the_same_across_the_limits_of_the_buffer(
        buffer_kib in prop::sample::select(vec![16usize, 64, 256, 16 << 10]),
        ops in prop::collection::vec(op(40, 24), 10..50),
    ) {
        Mirror::new(buffer_kib << 10).run(&ops);
    }
}
