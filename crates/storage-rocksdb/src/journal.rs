//! The journal: the store's write-ahead log. It holds every batch in write order, in a sequence of segment
//! files.
//!
//! ```text
//!   encode ──▶ draft ──prepare──▶ pending ──commit──▶ unwritten ──sync──▶ segment files
//!                                    └─abort          a value can be read by its pointer from `prepare` on
//! ```
//!
//! The record of a batch that bypasses the row buffer is pending while RocksDB writes it: readers may already follow its
//! pointers, and RocksDB may still reject it. This module does not depend on RocksDB.

mod draft;
mod packed;
mod pointer;
mod record;
mod replay;
mod salvage;
mod segment;
mod window;
mod writer;

use std::collections::VecDeque;
use std::fs::{self, File};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use latitude_storage::{Batch, Column, Error, Kind, Result, Write};
use parking_lot::Mutex;

pub(crate) use self::draft::Draft;
pub(crate) use self::pointer::{Pointer, Stored};
pub(crate) use self::replay::replay;
pub(crate) use self::salvage::{read_synced, salvage};
pub(crate) use self::segment::{Segment, Segments};
use self::window::Window;
use self::writer::Writer;
use crate::directory::io_error;
use crate::reserve::Reserve;
use crate::status::Status;

/// This many bytes of written records stay in memory, because deltas are sent to other nodes right after
/// their sync.
const RECENT_BYTES: usize = 512 << 10;

/// Packed values may refer to at most this many times a segment's size. A delta is repeated twice: in the log
/// and in the base.
const COPIES_MAX: u64 = 2;

/// The location of a byte in the journal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(crate) struct Location {
    pub(crate) segment: u64,
    pub(crate) offset: u64,
}

impl Location {
    fn plus(self, len: u64) -> Self {
        Self { offset: self.offset + len, ..self }
    }
}

/// The end of a record.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Position {
    pub(crate) location: Location,
    /// The number of writes that the store has received up to here.
    pub(crate) sequence: u64,
    /// The record's checksum.
    pub(crate) chain: u64,
}

#[derive(Clone)]
struct Record {
    location: Location,
    end: Position,
    bytes: Bytes,
}

/// A record that has its place in the journal.
pub(crate) struct Prepared {
    pub(crate) end: Position,
    /// For each write, the pointer that replaces its value.
    pub(crate) pointers: Vec<Option<Pointer>>,
    /// The record, if rows point to it. Only such a record can be read before it is written.
    pointed: Option<Record>,
}

/// The end of the journal, in memory.
#[derive(Default)]
struct Tail {
    /// The end of the last committed record.
    end: Position,
    /// No further record enters the segments below this number, and their files are not reused.
    erased_below: u64,
    pending: Option<Record>,
    unwritten: Vec<Record>,
    /// Records that rows point to: all unwritten ones, and the most recently written ones.
    recent: VecDeque<Record>,
    recent_bytes: usize,
}

pub(crate) struct Journal {
    path: PathBuf,
    segment_bytes: u64,
    status: Arc<Status>,
    tail: Mutex<Tail>,
    window: Window,
    segments: Mutex<Segments>,
    /// Allows one sync at a time. The kernel reports a failure only once, so a concurrent sync could wrongly
    /// succeed.
    writer: Mutex<Writer>,
    /// The sequence number up to which the journal is synced.
    durable: AtomicU64,
}

impl Journal {
    /// A journal in the directory `path` that continues at `end`, which is the start of a new segment.
    pub(crate) fn new(
        path: PathBuf,
        segments: Segments,
        end: Position,
        segment_bytes: u64,
        status: Arc<Status>,
        reserve: Arc<Reserve>,
    ) -> Result<Self> {
        let directory = File::open(&path).map_err(|e| io_error(&path, "cannot be opened", &e))?;
        Ok(Self {
            path,
            segment_bytes,
            status,
            tail: Mutex::new(Tail { end, ..Tail::default() }),
            window: Window::new(COPIES_MAX * segment_bytes),
            segments: Mutex::new(segments),
            writer: Mutex::new(Writer::new(directory, reserve)),
            durable: AtomicU64::new(end.sequence),
        })
    }

    /// The end of the last committed record.
    pub(crate) fn end(&self) -> Position {
        self.tail.lock().end
    }

    /// Encodes a batch. Any number of writers may do so at the same time.
    pub(crate) fn encode(&self, batch: &Batch) -> Draft {
        let segment = self.location_after(self.end()).segment;
        Draft::new(batch, segment, |value| self.window.repeats(segment, value))
    }

    /// Makes the draft of a batch the pending record. The caller must commit or abort it before the next call.
    pub(crate) fn prepare(&self, batch: &Batch, mut draft: Draft) -> Prepared {
        let before = self.end();
        let location = self.location_after(before);
        if draft.segment != location.segment {
            // Other writers have filled the draft's segment, and a record must not refer to another one.
            draft = Draft::new(batch, location.segment, |_| Vec::new());
        }
        let Draft { record, mut pointers, .. } = draft;
        let segment = self.segment(location.segment);
        for pointed in batch.iter().zip(&mut pointers) {
            if let (Write::Put { column, key, .. }, Some(pointer)) = pointed {
                pointer.location = location.plus(pointer.location.offset);
                segment.record(*column, key);
            }
        }
        let (bytes, chain) = record.finish(before.chain);
        let sequence = before.sequence + batch.len() as u64;
        let end = Position { location: location.plus(bytes.len() as u64), sequence, chain };
        let record = Record { location, end, bytes };
        let pointed = pointers.iter().any(Option::is_some).then(|| record.clone());
        let mut tail = self.tail.lock();
        if pointed.is_some() {
            tail.recent_bytes += record.bytes.len();
            tail.recent.push_back(record.clone());
        }
        tail.pending = Some(record);
        Prepared { end, pointers, pointed }
    }

    /// Lets later values refer to the record of a batch. The record must be committed.
    pub(crate) fn share(&self, batch: &Batch, committed: Prepared) {
        let Some(Record { location, bytes, .. }) = committed.pointed else { return };
        let has_deltas =
            batch.iter().any(|write| matches!(write, Write::Put { column: Column::Stream, .. }));
        self.window.push(location, bytes, has_deltas);
    }

    /// The location of the record that follows `end`.
    fn location_after(&self, end: Position) -> Location {
        let is_open = end.location.segment >= self.erased_below();
        match is_open && end.location.offset < self.segment_bytes {
            true => end.location,
            false => Location { segment: end.location.segment + 1, offset: 0 },
        }
    }

    /// Makes the next record begin a new file, and has the collector delete all earlier files. Returns the path of the new
    /// one, which sorts after theirs.
    pub(crate) fn erase(&self) -> PathBuf {
        // A spare has the records of an earlier segment, so none may become a file from here on.
        let mut writer = self.writer.lock();
        writer.spares.drain(..).for_each(|path| drop(fs::remove_file(path)));
        let mut tail = self.tail.lock();
        let Location { segment, offset } = tail.end.location;
        // A replay skips at most one number, so an empty segment stays in use.
        tail.erased_below = segment + u64::from(offset > 0);
        Segment::new(&self.path, tail.erased_below).path
    }

    /// The segments below this number must be deleted as soon as possible.
    pub(crate) fn erased_below(&self) -> u64 {
        self.tail.lock().erased_below
    }

    pub(crate) fn has_pending(&self) -> bool {
        self.tail.lock().pending.is_some()
    }

    /// Commits the record with this end, if it is still pending.
    pub(crate) fn commit(&self, end: Position) {
        let mut tail = self.tail.lock();
        if let Some(record) = tail.pending.take_if(|record| record.end == end) {
            tail.end = record.end;
            tail.unwritten.push(record);
        }
    }

    /// Drops the pending record.
    pub(crate) fn abort(&self) {
        let mut tail = self.tail.lock();
        let Some(record) = tail.pending.take() else { return };
        if tail.recent.pop_back_if(|last| last.location == record.location).is_some() {
            tail.recent_bytes -= record.bytes.len();
        }
    }

    /// Makes the committed records durable, at least up to `sequence`. A failure is fatal.
    pub(crate) fn sync(&self, sequence: u64) -> Result<()> {
        if sequence <= self.durable.load(Ordering::Acquire) {
            return Ok(());
        }
        let mut writer = self.writer.lock();
        self.status.check()?;
        let records = std::mem::take(&mut self.tail.lock().unwritten);
        for records in records.chunk_by(|a, b| a.location.segment == b.location.segment) {
            let segment = self.segment(records[0].location.segment);
            let failed = |e| self.status.fail(io_error(&segment.path, "cannot be written", &e));
            writer.write(&segment, records).map_err(failed)?;
        }
        let Some(last) = records.last() else { return Ok(()) };
        self.durable.store(last.end.sequence, Ordering::Release);
        let mut tail = self.tail.lock();
        while tail.recent_bytes > RECENT_BYTES
            && let Some(old) = tail.recent.pop_front_if(|old| old.location <= last.location)
        {
            tail.recent_bytes -= old.bytes.len();
        }
        Ok(())
    }

    /// The segments that rows may point to now.
    pub(crate) fn segments(&self) -> Segments {
        Arc::clone(&self.segments.lock())
    }

    /// Takes a view of rows, together with the segments that they point to.
    pub(crate) fn pinned<T>(&self, view: impl Fn() -> T) -> (T, Segments) {
        loop {
            let (segments, view) = (self.segments(), view());
            if Arc::ptr_eq(&segments, &self.segments.lock()) {
                return (view, segments);
            }
        }
    }

    /// Reads the value behind a pointer of a [pinned](Self::pinned) view.
    pub(crate) fn read(&self, segments: &Segments, pointer: &Pointer) -> Result<Bytes> {
        let missing = || {
            let path = Segment::new(&self.path, pointer.location.segment).path;
            Error::new(Kind::Corrupt, format!("{} is missing", path.display()))
        };
        let segment = segments.get(&pointer.location.segment).ok_or_else(missing)?;
        let read = |offset, len| {
            let recent = self.recent(Location { offset, ..pointer.location }, len);
            recent.map_or_else(|| segment.read(offset, len), Ok)
        };
        match read(pointer.location.offset, pointer.len)? {
            stored if !pointer.matches(&stored) => Err(segment.damaged(pointer.location.offset)),
            stored if pointer.is_packed => packed::unpack(&stored, read),
            stored => Ok(stored),
        }
    }

    /// Bytes of a record that rows point to, if it is still in memory.
    fn recent(&self, location: Location, len: u32) -> Option<Bytes> {
        let tail = self.tail.lock();
        let record = &tail.recent
            [tail.recent.partition_point(|record| record.location <= location).checked_sub(1)?];
        let start = (location.offset - record.location.offset) as usize;
        Some(record.bytes.slice(start..start + len as usize))
    }

    /// Hides a segment from new readers. No row may point to it, even after a crash.
    pub(crate) fn retire(&self, number: u64) -> Option<Arc<Segment>> {
        Arc::make_mut(&mut self.segments.lock()).remove(&number)
    }

    /// Offers the file of a retired segment for reuse, or deletes it if it is [erased](Self::erase).
    pub(crate) fn reuse(&self, segment: Segment) {
        let mut writer = self.writer.lock();
        if segment.path >= Segment::new(&self.path, self.erased_below()).path {
            return writer.spares.push(segment.path);
        }
        drop(writer);
        drop(fs::remove_file(segment.path));
    }

    /// Deletes all but `count` of the files that are kept for reuse.
    pub(crate) fn keep_spares(&self, count: usize) {
        let mut writer = self.writer.lock();
        let count = count.min(writer.spares.len());
        let surplus = writer.spares.split_off(count);
        drop(writer);
        // The next opening finds a file that could not be deleted.
        surplus.iter().for_each(|path| drop(fs::remove_file(path)));
    }

    fn segment(&self, number: u64) -> Arc<Segment> {
        let mut segments = self.segments.lock();
        if !segments.contains_key(&number) {
            Arc::make_mut(&mut segments).insert(number, Arc::new(Segment::new(&self.path, number)));
        }
        Arc::clone(&segments[&number])
    }
}
