//! The marker: records the store's last synced sequence number outside the journal, so that recovery can
//! detect lost writes.
//!
//! ```text
//!   offset    0: [count u64][sequence u64][crc32c u32]     the two slots are written in turn, in place:
//!   offset 4096: [count u64][sequence u64][crc32c u32]     a torn write damages only one of them
//!   offset 8192: [count u64][sequence u64][crc32c u32]     the trail: written with every sync, not synced
//! ```
//!
//! The newer slot is the one with the higher count, not the higher sequence number: after damage, the store
//! continues from a lower sequence number.
//!
//! A slot needs its own sync, so slots are written once a second. The trail costs only a system call: it
//! survives any exit of the process, and reaches the disk a little later. It carries the count of the last
//! slot written before it. Syncing a slot also syncs the preceding trail, so a trail on the disk is never
//! from an earlier run than the slots. A version that writes no trail leaves a stale one, whose count is more
//! than one behind.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const NAME: &str = "SYNCED";
/// Slots are in different pages of the disk.
const SLOT_DISTANCE: u64 = 4096;
const SLOT_LEN: usize = 8 + 8 + 4;
/// The position of the trail, as a slot number.
const TRAIL: u64 = 2;

pub(crate) struct Marker {
    file: Arc<File>,
    /// The number of slot writes. Its parity selects the next slot.
    count: Arc<AtomicU64>,
}

/// Records the sequence number of each sync, for the next process that opens the store.
pub(crate) struct Trail {
    file: Arc<File>,
    count: Arc<AtomicU64>,
}

impl Marker {
    /// The name of the marker's file.
    pub(crate) const NAME: &str = NAME;

    /// Writes a marker with the value 0. The caller syncs the directory.
    pub(crate) fn create(directory: &Path) -> io::Result<()> {
        let file = File::create(directory.join(NAME))?;
        // Allocate the blocks of all slots here, so that later writes cannot fail on a full disk.
        file.write_all_at(&[0; (TRAIL + 1) as usize * SLOT_DISTANCE as usize], 0)?;
        Self { file: Arc::new(file), count: Arc::default() }.record(0)
    }

    /// Opens the marker and reads its value. `None` if the marker is missing or damaged, which it stays until
    /// the next write.
    pub(crate) fn open(directory: &Path) -> io::Result<(Self, Option<u64>)> {
        let path = directory.join(NAME);
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        Self::of(file)
    }

    /// Reads the marker's value without creating or changing its file.
    pub(crate) fn read(directory: &Path) -> Option<u64> {
        File::open(directory.join(NAME)).and_then(Self::of).ok()?.1
    }

    fn of(file: File) -> io::Result<(Self, Option<u64>)> {
        let slots = read_slot(&file, 0)?.max(read_slot(&file, 1)?);
        let next = slots.map_or(0, |(count, _)| count + 1);
        let trail = read_slot(&file, TRAIL)?.filter(|(count, _)| count + 2 >= next);
        let synced = slots.max(trail).map(|_| {
            let sequences = slots.iter().chain(&trail).map(|(_, sequence)| *sequence);
            sequences.max().unwrap_or_default()
        });
        let next = next.max(trail.map_or(0, |(count, _)| count + 1));
        Ok((Self { file: Arc::new(file), count: Arc::new(AtomicU64::new(next)) }, synced))
    }

    /// Durably invalidates the marker, so that the store reports damage until the next write of the marker.
    pub(crate) fn invalidate(directory: &Path) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(directory.join(NAME))?;
        for slot in 0..=TRAIL {
            file.write_all_at(&[0; SLOT_LEN], slot * SLOT_DISTANCE)?;
        }
        file.sync_data()
    }

    /// Returns the trail, which records each sync.
    pub(crate) fn trail(&self) -> Trail {
        Trail { file: Arc::clone(&self.file), count: Arc::clone(&self.count) }
    }

    /// Records that all writes up to `sequence` are durable, and syncs the marker.
    pub(crate) fn record(&mut self, sequence: u64) -> io::Result<()> {
        let count = self.count.load(Ordering::Relaxed);
        self.file.write_all_at(&slot(count, sequence), count % 2 * SLOT_DISTANCE)?;
        self.file.sync_data()?;
        self.count.store(count + 1, Ordering::Relaxed);
        Ok(())
    }
}

impl Trail {
    /// Records that all writes up to `sequence` are durable, without syncing the marker.
    pub(crate) fn record(&self, sequence: u64) -> io::Result<()> {
        let last = self.count.load(Ordering::Relaxed).saturating_sub(1);
        self.file.write_all_at(&slot(last, sequence), TRAIL * SLOT_DISTANCE)
    }
}

fn slot(count: u64, sequence: u64) -> [u8; SLOT_LEN] {
    let mut slot = [0; SLOT_LEN];
    slot[..8].copy_from_slice(&count.to_be_bytes());
    slot[8..16].copy_from_slice(&sequence.to_be_bytes());
    let checksum = crc32c::crc32c(&slot[..16]);
    slot[16..].copy_from_slice(&checksum.to_be_bytes());
    slot
}

/// The count and sequence in a slot, if it is valid.
fn read_slot(file: &File, slot: u64) -> io::Result<Option<(u64, u64)>> {
    let mut bytes = [0; SLOT_LEN];
    match file.read_exact_at(&mut bytes, slot * SLOT_DISTANCE) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        Err(error) => return Err(error),
    }
    let number = |at: usize| {
        u64::from_be_bytes(bytes[at..at + 8].try_into().expect("the slice has eight bytes"))
    };
    let whole = crc32c::crc32c(&bytes[..16]).to_be_bytes() == bytes[16..];
    Ok(whole.then(|| (number(0), number(8))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(directory: &Path) -> Option<u64> {
        Marker::open(directory).unwrap().1
    }

    fn invalidate(directory: &Path, slot: u64) {
        let file = OpenOptions::new().write(true).open(directory.join(NAME)).unwrap();
        file.write_all_at(b"?", slot * SLOT_DISTANCE + 15).unwrap();
    }

    #[test]
    fn the_last_recorded_sequence_wins_even_if_it_is_lower() {
        let directory = tempfile::tempdir().unwrap();
        Marker::create(directory.path()).unwrap();
        assert_eq!(read(directory.path()), Some(0));
        for sequence in [5, 9, 4] {
            Marker::open(directory.path()).unwrap().0.record(sequence).unwrap();
            assert_eq!(read(directory.path()), Some(sequence));
        }
    }

    #[test]
    fn a_torn_slot_falls_back_to_the_other_and_two_torn_slots_give_no_value() {
        let directory = tempfile::tempdir().unwrap();
        Marker::create(directory.path()).unwrap();
        let (mut marker, _) = Marker::open(directory.path()).unwrap();
        marker.record(5).unwrap(); // slot 1
        marker.record(9).unwrap(); // slot 0
        invalidate(directory.path(), 0);
        assert_eq!(read(directory.path()), Some(5));
        invalidate(directory.path(), 1);
        assert_eq!(read(directory.path()), None);
        Marker::open(directory.path()).unwrap().0.record(7).unwrap();
        assert_eq!(read(directory.path()), Some(7));
    }

    #[test]
    fn the_trail_records_syncs_after_the_last_slot() {
        let directory = tempfile::tempdir().unwrap();
        Marker::create(directory.path()).unwrap();
        let (mut marker, _) = Marker::open(directory.path()).unwrap();
        for sequence in [5, 6] {
            marker.trail().record(sequence).unwrap();
            assert_eq!(read(directory.path()), Some(sequence));
        }
        marker.record(6).unwrap();
        marker.trail().record(7).unwrap();
        assert_eq!(read(directory.path()), Some(7));
        // After damage, the store continues from a lower sequence number.
        marker.trail().record(3).unwrap();
        marker.record(3).unwrap();
        assert_eq!(read(directory.path()), Some(3));
    }

    #[test]
    fn a_stale_trail_from_another_version_is_ignored() {
        let directory = tempfile::tempdir().unwrap();
        Marker::create(directory.path()).unwrap();
        let (mut marker, _) = Marker::open(directory.path()).unwrap();
        marker.trail().record(9).unwrap();
        for sequence in [4, 5, 6] {
            marker.record(sequence).unwrap();
        }
        assert_eq!(read(directory.path()), Some(6));
    }

    #[test]
    fn an_invalidated_marker_has_no_value_until_the_next_write() {
        let directory = tempfile::tempdir().unwrap();
        Marker::create(directory.path()).unwrap();
        let (mut marker, _) = Marker::open(directory.path()).unwrap();
        marker.trail().record(5).unwrap();
        marker.record(5).unwrap();
        Marker::invalidate(directory.path()).unwrap();
        assert_eq!(read(directory.path()), None);
        Marker::open(directory.path()).unwrap().0.record(2).unwrap();
        assert_eq!(read(directory.path()), Some(2));
    }

    #[test]
    fn a_missing_marker_is_still_missing_after_it_was_opened() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(read(directory.path()), None);
        assert_eq!(read(directory.path()), None);
    }
}
