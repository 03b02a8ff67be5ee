//! An engine in memory that blocks the thread of one chosen call.

use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use latitude_storage::key::Span;
use latitude_storage::memory::{MemoryDisk, MemoryEngine};
use latitude_storage::{
    Batch, Column, Damage, Done, Engine, Error, Job, Kind, Lane, Result, Rows, Scan, SetName,
    Staging, View, Write,
};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::block_in_place;

/// The timeout of a blocked engine call. A blocked worker thread would also stop the test's timers.
const STALL_MAX: Duration = Duration::from_secs(20);

/// A call for one row.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Call {
    /// A read that misses the cache.
    ColdRead,
    /// A write that waits in [`Engine::block`], as it does during a stall of RocksDB.
    StalledWrite,
    /// A write that keeps its thread. It stands for the caller's own long work.
    LongWork,
}

struct Stall {
    call: Call,
    row: (Column, Vec<u8>),
    began: oneshot::Sender<mpsc::Sender<()>>,
}

pub(super) struct Stalling {
    memory: MemoryEngine,
    stall: Mutex<Option<Stall>>,
}

impl Stall {
    fn is_for(&self, column: Column, key: &[u8]) -> bool {
        self.row.0 == column && self.row.1 == key
    }

    fn wait(self) {
        let (end, ended) = mpsc::channel();
        drop(self.began.send(end));
        let _ = ended.recv_timeout(STALL_MAX);
    }
}

impl Stalling {
    pub(super) fn new() -> Self {
        Self { memory: MemoryEngine::open(&MemoryDisk::new()).unwrap(), stall: Mutex::default() }
    }

    /// Stalls the next such call. Once it has begun, the result yields a sender that ends the stall.
    pub(super) fn stall(
        &self,
        call: Call,
        row: (Column, Vec<u8>),
    ) -> oneshot::Receiver<mpsc::Sender<()>> {
        let (began, receiver) = oneshot::channel();
        *self.stall.lock() = Some(Stall { call, row, began });
        receiver
    }

    fn is_cold(&self, column: Column, key: &[u8]) -> bool {
        let stall = self.stall.lock();
        stall
            .as_ref()
            .is_some_and(|stall| stall.call == Call::ColdRead && stall.is_for(column, key))
    }
}

impl View for Stalling {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>> {
        if self.is_cold(column, key) {
            let stall = self.stall.lock().take();
            stall.expect("one task reads the row").wait();
        }
        self.memory.get(column, key)
    }
    fn scan(&self, column: Column, scan: Scan) -> Rows<'_> {
        self.memory.scan(column, scan)
    }
}

impl Engine for Stalling {
    fn get_cached(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>> {
        match self.is_cold(column, key) {
            true => Err(Error::new(Kind::Miss, "the row is cold")),
            false => self.memory.get(column, key),
        }
    }
    fn write(&self, batch: Batch) -> Result<()> {
        let stall = self.stall.lock().take_if(|stall| {
            let has_row = |write: &Write| matches!(write, Write::Put { column, key, .. } if stall.is_for(*column, key));
            stall.call != Call::ColdRead && batch.iter().any(has_row)
        });
        match stall {
            Some(stall) if stall.call == Call::StalledWrite => block_in_place(|| stall.wait()),
            Some(stall) => stall.wait(),
            None => {}
        }
        self.memory.write(batch)
    }
    fn block(&self, work: &mut dyn FnMut()) {
        block_in_place(work);
    }
    #[expect(clippy::disallowed_methods, reason = "the test is about real threads")]
    fn spawn(&self, _: Lane, job: Job) {
        std::thread::spawn(job);
    }
    fn sync(&self) -> Result<()> {
        self.memory.sync()
    }
    fn snapshot(&self) -> Box<dyn View + '_> {
        self.memory.snapshot()
    }
    fn stage(&self, set: SetName, column: Column, spans: Vec<Span>) -> Result<Box<dyn Staging>> {
        self.memory.stage(set, column, spans)
    }
    fn staged(&self) -> Result<Vec<SetName>> {
        self.memory.staged()
    }
    fn replace(&self, set: SetName, done: Done) {
        self.memory.replace(set, done);
    }
    fn discard(&self, set: SetName) -> Result<()> {
        self.memory.discard(set)
    }
    fn reclaim(&self, column: Column, span: Span) {
        self.memory.reclaim(column, span);
    }
    fn damage(&self) -> Option<&Damage> {
        self.memory.damage()
    }
    fn durable(&self) -> u64 {
        self.memory.durable()
    }
    fn created_at(&self) -> Option<u64> {
        self.memory.created_at()
    }
    fn free_space(&self) -> Result<u64> {
        self.memory.free_space()
    }
    fn total_space(&self) -> Result<u64> {
        self.memory.total_space()
    }
    fn size_of(&self, column: Column, span: &Span) -> u64 {
        self.memory.size_of(column, span)
    }
    fn room_needed(&self) -> u64 {
        self.memory.room_needed()
    }
}
