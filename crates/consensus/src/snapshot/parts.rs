//! Reads one engine snapshot of a range's base as the parts of a transfer, on the engine's threads.

use std::io;
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use latitude_probe::InjectedBug;
use latitude_range::{ImageChecksum, image_spans};
use latitude_storage::key::Span;
use latitude_storage::{Column, Engine, Lane, Tier, key, offload};

use super::Header;
use super::install::ReplicaStore;
use crate::wire::{self, Part};

/// The parts of one snapshot: `Begin`, the chunks and their pieces, and `End`. The engine snapshot is taken
/// for the first part, and released with the last.
pub(super) struct Parts {
    engine: Arc<dyn Engine>,
    /// A scan borrows its snapshot, and the snapshot its engine. This future owns all three, so they can move
    /// between threads together. Each poll produces one part.
    reader: Option<BoxFuture<'static, io::Result<()>>>,
    produced: mpsc::Receiver<(Part, Option<u32>)>,
    /// The estimated share of the rows that has been read. `None`: the engine has no estimate.
    pub(super) percent: Option<u32>,
}

impl Parts {
    pub(super) fn new(store: &ReplicaStore) -> Self {
        let (sender, produced) = mpsc::channel();
        let reader = Some(read(store.clone(), sender).boxed());
        Self { engine: Arc::clone(&store.engine), reader, produced, percent: None }
    }

    /// Reads the next part.
    pub(super) async fn next(&mut self) -> io::Result<Part> {
        let ended = || io::Error::other("the snapshot has no more parts");
        let mut reader = self.reader.take().ok_or_else(ended)?;
        let step = move || match (&mut reader).now_or_never() {
            Some(result) => result.map(|()| None),
            None => Ok(Some(reader)),
        };
        self.reader = offload(&*self.engine, Lane::Background, step).await?;
        let (part, percent) = self.produced.try_recv().map_err(|_| ended())?;
        // Writes and compactions change the estimate.
        self.percent = self.percent.max(percent);
        Ok(part)
    }
}

async fn read(store: ReplicaStore, parts: mpsc::Sender<(Part, Option<u32>)>) -> io::Result<()> {
    // The receiver is gone if the transfer was dropped during this poll.
    let produce = |part, percent| drop(parts.send((part, percent)));
    let view = store.engine.snapshot_in(Tier::Bulk);
    let header = Header::read(store.range, &*view)?;
    let header =
        header.ok_or_else(|| io::Error::other("the replica has not applied any entry yet"))?;
    let scans = image_spans(&header.meta).into_iter();
    let scans: Vec<_> = scans.map(|span| view.scan(Column::Base, span.scan())).collect();
    let mut rows = scans.into_iter().flatten().fuse();
    let encoded = header.encode();
    let mut checksum = ImageChecksum::default();
    checksum.add(&encoded, b"");
    produce(Part::Begin(encoded), None);
    futures::pending!();
    let values = key::base::value_span(header.meta.keyspace, &header.meta.span);
    let (mut seq, mut count) = (0, 0);
    loop {
        let chunk_bytes = store.snapshots.chunk_bytes();
        let mut chunk: Vec<(Bytes, Bytes)> = Vec::new();
        let mut bytes = 0;
        while bytes < chunk_bytes
            && let Some(row) = rows.next()
        {
            let (key, value) = row.map_err(io::Error::other)?;
            let is_id = || key::local::decode_id_window(&key).is_some();
            if InjectedBug::SnapshotWithoutIds.is_on() && is_id() {
                continue;
            }
            checksum.add(&key, &value);
            bytes += key.len() + value.len();
            chunk.push((key, value));
        }
        let Some((last, _)) = chunk.last() else {
            produce(Part::End { rows: count, checksum: checksum.value() }, Some(100));
            return Ok(());
        };
        let percent = percent_before(&*store.engine, &values, last);
        count += chunk.len() as u64;
        let mut rest = Bytes::from(wire::encode(&chunk));
        drop(chunk);
        // One row may exceed the message size, so a chunk of more than twice the usual size is sent in pieces.
        while rest.len() > 2 * chunk_bytes {
            let bytes = rest.split_to(chunk_bytes);
            produce(Part::Piece { seq, crc: crc32c::crc32c(&bytes), bytes }, None);
            seq += 1;
            futures::pending!();
        }
        produce(Part::Chunk { seq, crc: crc32c::crc32c(&rest), rows: rest }, percent);
        seq += 1;
        futures::pending!();
    }
}

/// The share of a span's disk space that lies before `key`. It stays below 100, because more rows may follow.
fn percent_before(engine: &dyn Engine, span: &Span, key: &[u8]) -> Option<u32> {
    if !span.contains(key) {
        return None;
    }
    let before =
        engine.size_of(Column::Base, &Span { start: span.start.clone(), end: key.to_vec() });
    let percent = (100 * before).checked_div(engine.size_of(Column::Base, span))?;
    Some(percent.min(99) as u32)
}
