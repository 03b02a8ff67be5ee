//! The store of a host: an in-memory engine that the invariants observe, and syncs that take time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use latitude_consensus::Flush;
use latitude_storage::key::{Span, local};
use latitude_storage::memory::MemoryEngine;
use latitude_storage::{
    Batch, Column, Damage, Done, Engine, Error, Result, Rows, Scan, SetName, Staging, Tier, View,
    Write,
};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use xxhash_rust::xxh3::Xxh3;

use crate::invariants::Invariants;
use crate::trace::{Kind, Trace};

/// The in-memory engine. Every write is recorded in the trace and checked by the invariants.
pub(crate) struct SimEngine {
    engine: MemoryEngine,
    host: Arc<str>,
    trace: Trace,
    invariants: Invariants,
    cached_reads: AtomicU64,
}

impl SimEngine {
    pub(crate) fn new(
        engine: MemoryEngine,
        host: Arc<str>,
        trace: Trace,
        invariants: Invariants,
    ) -> Self {
        invariants.opened(&host, &engine);
        Self { engine, host, trace, invariants, cached_reads: AtomicU64::new(0) }
    }

    /// Every third read from the cache misses, so that simulations cover the second attempt.
    fn misses(&self) -> bool {
        self.cached_reads.fetch_add(1, Ordering::Relaxed).is_multiple_of(3)
    }
}

/// A snapshot whose keys are not cached. The rows of the range itself are.
struct Uncached<'a>(Box<dyn View + 'a>);

fn miss() -> Error {
    Error::new(latitude_storage::Kind::Miss, "the row is on the disk")
}

impl View for Uncached<'_> {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>> {
        if local::all().contains(key) { self.0.get(column, key) } else { Err(miss()) }
    }

    fn scan(&self, column: Column, scan: Scan) -> Rows<'_> {
        Box::new(self.0.scan(column, scan).take(1).chain([Err(miss())]))
    }
}

impl View for SimEngine {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>> {
        self.engine.get(column, key)
    }

    fn scan(&self, column: Column, scan: Scan) -> Rows<'_> {
        self.engine.scan(column, scan)
    }
}

impl Engine for SimEngine {
    fn write(&self, batch: Batch) -> Result<()> {
        let digest = digest(&batch);
        self.invariants.writes(&self.host, &self.engine, &batch);
        self.engine.write(batch)?;
        self.trace.record(Kind::Wrote, &self.host, &self.host, &digest.to_le_bytes());
        Ok(())
    }

    fn sync(&self) -> Result<()> {
        self.engine.sync()?;
        self.invariants.synced(&self.host);
        self.trace.record(Kind::Synced, &self.host, &self.host, b"");
        Ok(())
    }

    fn snapshot(&self) -> Box<dyn View + '_> {
        self.engine.snapshot()
    }

    fn snapshot_in(&self, tier: Tier) -> Box<dyn View + '_> {
        if tier == Tier::Bulk {
            self.trace.record(Kind::Scanned, &self.host, &self.host, b"");
        }
        match tier == Tier::Cache && self.misses() {
            true => Box::new(Uncached(self.snapshot())),
            false => self.snapshot(),
        }
    }

    fn get_cached(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>> {
        if self.misses() { Err(miss()) } else { self.get(column, key) }
    }

    fn stage(&self, set: SetName, column: Column, spans: Vec<Span>) -> Result<Box<dyn Staging>> {
        self.engine.stage(set, column, spans)
    }

    fn staged(&self) -> Result<Vec<SetName>> {
        self.engine.staged()
    }

    fn replace(&self, set: SetName, done: Done) {
        let before = self.engine.snapshot();
        // The in-memory engine replaces the rows synchronously.
        self.engine.replace(set, done);
        self.invariants.replaced(&self.host, &*before, &self.engine);
        self.trace.record(Kind::Wrote, &self.host, &self.host, &set.0.to_le_bytes());
    }

    fn discard(&self, set: SetName) -> Result<()> {
        self.engine.discard(set)
    }

    fn reclaim(&self, column: Column, span: Span) {
        self.engine.reclaim(column, span);
    }

    fn erase(&self, spared: Vec<Span>, done: Done) {
        match self.sync() {
            Ok(()) => self.engine.erase(spared, done),
            Err(error) => done(Err(error)),
        }
    }

    fn release(&self, keys: Vec<Vec<u8>>) {
        self.trace.record(Kind::Released, &self.host, &self.host, &keys.concat());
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

    fn free_inodes(&self) -> Result<Option<u64>> {
        self.engine.free_inodes()
    }

    fn size_of(&self, column: Column, span: &Span) -> u64 {
        self.engine.size_of(column, span)
    }

    fn backlog(&self) -> latitude_storage::Backlog {
        self.engine.backlog()
    }

    fn room_needed(&self) -> u64 {
        self.engine.room_needed()
    }
}

fn digest(batch: &Batch) -> u64 {
    let mut digest = Xxh3::new();
    let mut part = |tag: u8, column: Column, parts: [&[u8]; 2]| {
        digest.update(&[tag, column as u8]);
        for part in parts {
            digest.update(&(part.len() as u64).to_le_bytes());
            digest.update(part);
        }
    };
    for write in batch {
        match write {
            Write::Put { column, key, value } => part(0, *column, [key, value]),
            Write::Delete { column, key } => part(1, *column, [key, b""]),
            Write::DeleteRange { column, start, end } => part(2, *column, [start, end]),
        }
    }
    digest.digest()
}

/// Added to the duration of each sync of a disk. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct SyncDelay(Arc<AtomicU64>);

impl SyncDelay {
    pub(crate) fn set(&self, more: Duration) {
        self.0.store(more.as_micros() as u64, Ordering::Relaxed);
    }

    fn get(&self) -> Duration {
        Duration::from_micros(self.0.load(Ordering::Relaxed))
    }
}

/// A sync of 1 to 3 ms, longer on a slow disk. It persists the writes up to a random moment during the sync.
pub(crate) struct SlowFlush {
    engine: Arc<dyn Engine>,
    random: SmallRng,
    sync_delay: SyncDelay,
}

impl SlowFlush {
    pub(crate) fn new(engine: Arc<dyn Engine>, seed: u64, sync_delay: SyncDelay) -> Self {
        Self { engine, random: SmallRng::seed_from_u64(seed), sync_delay }
    }
}

impl Flush for SlowFlush {
    fn flush(&mut self) -> BoxFuture<'_, Result<()>> {
        let more = self.sync_delay.get();
        let before = Duration::from_millis(self.random.random_range(0..=2))
            + more.mul_f64(self.random.random());
        let after = Duration::from_millis(1) + more / 2;
        async move {
            tokio::time::sleep(before).await;
            let result = self.engine.sync();
            tokio::time::sleep(after).await;
            result
        }
        .boxed()
    }
}
