//! Long calls of the engine must run in its jobs, and not on the runtime's threads.

use std::sync::atomic::AtomicBool;

use latitude_storage::key::Span;
use latitude_storage::{Damage, Job, Result, Rows, View};
use openraft::RaftLogReader;
use openraft::entry::RaftEntry;

use super::*;
use crate::log::RangeLog;
use crate::snapshot::parts::Parts;

/// An engine in memory that records its long calls, and whether a job made them.
struct Observed {
    /// While this is set, jobs are collected here instead of being run.
    held: Mutex<Option<Vec<Job>>>,
    engine: MemoryEngine,
    is_in_job: AtomicBool,
    calls: Mutex<Vec<(&'static str, bool)>>,
}

impl Observed {
    fn open() -> Arc<Self> {
        let engine =
            MemoryEngine::open(&MemoryDisk::new()).expect("no other engine has the disk open");
        Arc::new(Self {
            held: Mutex::default(),
            engine,
            is_in_job: false.into(),
            calls: Mutex::default(),
        })
    }

    fn record(&self, call: &'static str) -> &MemoryEngine {
        self.calls.lock().push((call, self.is_in_job.load(Ordering::Relaxed)));
        &self.engine
    }

    /// Checks that there were calls of these kinds since the last check, and that jobs made all of them.
    fn assert_in_jobs(&self, kinds: &[&str]) {
        let calls = std::mem::take(&mut *self.calls.lock());
        for kind in kinds {
            assert!(calls.contains(&(kind, true)) && !calls.contains(&(kind, false)), "{calls:?}");
        }
    }
}

impl View for Observed {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>> {
        self.engine.get(column, key)
    }
    fn scan(&self, column: Column, scan: Scan) -> Rows<'_> {
        self.record("scan").scan(column, scan)
    }
}

impl Engine for Observed {
    fn spawn(&self, _: Lane, job: Job) {
        if let Some(held) = &mut *self.held.lock() {
            held.push(job);
            return;
        }
        let was_in_job = self.is_in_job.swap(true, Ordering::Relaxed);
        job();
        self.is_in_job.store(was_in_job, Ordering::Relaxed);
    }
    fn snapshot(&self) -> Box<dyn View + '_> {
        self.record("snapshot").snapshot()
    }
    fn stage(&self, set: SetName, column: Column, spans: Vec<Span>) -> Result<Box<dyn Staging>> {
        self.record("stage").stage(set, column, spans)
    }
    fn discard(&self, set: SetName) -> Result<()> {
        self.record("discard").discard(set)
    }
    fn release_span(&self, span: &Span) {
        self.record("release").release_span(span);
    }
    fn write(&self, batch: Batch) -> Result<()> {
        self.engine.write(batch)
    }
    fn sync(&self) -> Result<()> {
        self.engine.sync()
    }
    fn staged(&self) -> Result<Vec<SetName>> {
        self.engine.staged()
    }
    fn replace(&self, set: SetName, done: Done) {
        self.engine.replace(set, done);
    }
    fn reclaim(&self, column: Column, span: Span) {
        self.engine.reclaim(column, span);
    }
    fn damage(&self) -> Option<&Damage> {
        self.engine.damage()
    }
    fn durable(&self) -> u64 {
        self.engine.durable()
    }
    fn created_at(&self) -> Option<u64> {
        self.engine.created_at()
    }
    fn free_space(&self) -> Result<u64> {
        self.engine.free_space()
    }
    fn total_space(&self) -> Result<u64> {
        self.engine.total_space()
    }
    fn size_of(&self, column: Column, span: &Span) -> u64 {
        self.engine.size_of(column, span)
    }
    fn room_needed(&self) -> u64 {
        self.engine.room_needed()
    }
}

#[tokio::test(start_paused = true)]
async fn snapshots_and_uncached_entries_wait_for_the_disk_only_in_jobs() {
    let engine = Observed::open();
    let (group, _) = follower_on(engine.clone()).await;
    let store = &group.network.store;
    engine.calls.lock().clear();

    // Only a base that has applied an entry has rows to release.
    let (header, rows, parts) = stream();
    let older = Header { last: LogId { index: 1, ..header.last }, ..header.clone() };
    let mut batch = Batch::new();
    batch.put(Column::Base, key::local::applied(RANGE), wire::encode(&older.applied_row()));
    engine.write(batch).expect("the disk has space");

    // The second transfer aborts the first.
    deliver(&group, &[&parts[..2], &parts].concat()).await;
    engine.assert_in_jobs(&["stage", "release", "discard"]);

    let mut parts = Parts::new(store);
    assert_eq!(parts.next().await.unwrap(), Part::Begin(header.encode()));
    let Part::Chunk { rows: chunk, .. } = parts.next().await.unwrap() else { panic!("a chunk") };
    assert_eq!(wire::decode::<Vec<(Bytes, Bytes)>>(&chunk).unwrap(), rows);
    engine.assert_in_jobs(&["snapshot"]);

    // The log's cache has room for one of these entries.
    let (range, generation, mut batch) = (RangeId(8), Generation(1), Batch::new());
    for index in 0..2 {
        let payload =
            openraft::EntryPayload::Normal(crate::types::Proposal(vec![0; 1 << 20].into()));
        let entry = RaftEntry::new(LogId { index, ..header.last }, payload);
        RangeLog::stage_birth(range, generation, &entry, &mut batch);
    }
    engine.write(batch).expect("the disk has space");
    let log = RangeLog::open(engine.clone(), store.committer.clone(), range, generation, u64::MAX);
    engine.calls.lock().clear();
    assert_eq!(log.unwrap().try_get_log_entries(..).await.unwrap().len(), 2);
    engine.assert_in_jobs(&["scan"]);
}

#[tokio::test(start_paused = true)]
async fn parts_that_are_decompressed_in_reverse_are_staged_in_order() {
    let engine = Observed::open();
    let (group, _) = follower_on(engine.clone()).await;
    let parts = compressed::compress_rows(stream().2);
    deliver(&group, &parts[..1]).await;
    *engine.held.lock() = Some(Vec::new());
    let run_in_reverse = async {
        tokio::time::sleep(Duration::from_millis(1)).await;
        let jobs = engine.held.lock().take().unwrap();
        assert!(jobs.len() >= 4, "each part is decompressed in a job");
        for job in jobs.into_iter().rev() {
            job();
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let replies =
        futures::future::join_all(parts[1..5].chunks(1).map(|part| deliver(&group, part)));
    let (replies, ()) = tokio::join!(replies, run_in_reverse);
    assert_eq!(replies.concat(), vec![SnapshotReply::Taken; 4]);
}
