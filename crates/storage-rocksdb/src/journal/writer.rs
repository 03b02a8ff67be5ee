//! Writes records to the files of their segments, and syncs them.
//!
//! Syncing existing blocks takes half as long as extending the file, because the file system has no metadata
//! to commit. So segments reuse the files of earlier ones, and a new file is filled with zeros ahead of small
//! writes.

use std::fs::{self, File};
use std::io::{self, IoSlice};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;
use std::sync::Arc;

use super::{Record, Segment};
use crate::reserve::Reserve;

/// Writes are padded to a multiple of this. The kernel would first read a block that is only partly
/// overwritten.
const BLOCK_LEN: u64 = 4096;
/// From this write size on, filling ahead with zeros costs as much as it saves.
const LARGE_WRITE: u64 = 32 << 10;
static ZEROS: [u8; 256 << 10] = [0; _];

pub(super) struct Writer {
    directory: File,
    /// Files that no row and no reader needs.
    pub(super) spares: Vec<PathBuf>,
    reserve: Arc<Reserve>,
    /// The length of the last segment's file.
    len: u64,
}

impl Writer {
    pub(super) fn new(directory: File, reserve: Arc<Reserve>) -> Self {
        Self { directory, spares: Vec::new(), reserve, len: 0 }
    }

    /// Makes adjacent records of a segment durable.
    pub(super) fn write(&mut self, segment: &Segment, records: &[Record]) -> io::Result<()> {
        let (Some(first), Some(last)) = (records.first(), records.last()) else { return Ok(()) };
        let file = self.file_of(segment)?;
        let (start, end) = (first.location.offset, last.end.location.offset);
        let padded = end.next_multiple_of(BLOCK_LEN);
        let parts = records.iter().map(|record| &record.bytes[..]);
        let parts = parts.chain([&ZEROS[..(padded - end) as usize]]);
        write_all_at(file, &mut parts.map(IoSlice::new).collect::<Vec<_>>(), start)?;
        if padded > self.len {
            self.len = padded;
            // On a nearly full disk the records may fit although the zeros do not.
            if end - start < LARGE_WRITE && file.write_all_at(&ZEROS, padded).is_ok() {
                self.len += ZEROS.len() as u64;
            }
        }
        file.sync_data()
    }

    fn file_of<'s>(&mut self, segment: &'s Segment) -> io::Result<&'s File> {
        if let Some(file) = segment.file.get() {
            return Ok(file);
        }
        if let Some(spare) = self.spares.pop() {
            // After a failure the segment gets a new file.
            let _ = fs::rename(spare, &segment.path);
        }
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let file = match options.open(&segment.path) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                self.reserve.move_file_to(&segment.path).map_err(|_| error)?;
                options.open(&segment.path)?
            }
            opened => opened?,
        };
        self.len = file.metadata()?.len();
        self.directory.sync_all()?;
        Ok(segment.file.get_or_init(|| file))
    }
}

fn write_all_at(file: &File, mut parts: &mut [IoSlice<'_>], mut offset: u64) -> io::Result<()> {
    while !parts.is_empty() {
        let written = rustix::io::retry_on_intr(|| rustix::io::pwritev(file, parts, offset))?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        offset += written as u64;
        IoSlice::advance_slices(&mut parts, written);
    }
    Ok(())
}
