//! Finds the parts of a value that recent records of the same segment already contain.
//!
//! About one offset in 128 is an anchor. Only the bytes at the offset decide that, so a repeated part has the
//! same anchors wherever it occurs. A table maps the hash of a sample at each anchor to its offset in the
//! segment. From there the bytes are compared in both directions. The table is only a hint: a stale or
//! missing entry never changes a value, so the table needs no lock.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};

use bytes::Bytes;
use parking_lot::RwLock;
use xxhash_rust::xxh3::xxh3_64;

use super::Location;
use super::packed::Repeat;

const SAMPLE_LEN: usize = 32;
/// A shorter repeat is not worth the read that it costs later.
const REPEAT_MIN: usize = 128;
/// The search skips more bytes the longer it finds no repeat, up to this many.
const SKIP_MAX: usize = 8 << 10;
/// A record with deltas stays in memory until this many bytes have followed it, which is long enough for
/// their fold.
const BYTES_MAX: usize = 8 << 20;
/// The same limit for log entries, which are applied sooner. Memory that is reused early is still in the CPU
/// cache.
const ENTRY_BYTES_MAX: usize = 2 << 20;
const SLOTS: usize = BYTES_MAX / 128;
/// The bits of a slot that hold an anchor's offset: enough for 64 MiB. The other bits come from its hash.
const OFFSET_MASK: u32 = (1 << 26) - 1;

struct Record {
    offset: u64,
    bytes: Bytes,
    /// The record is evicted once this many bytes have followed it.
    bytes_max: usize,
}

pub(super) struct Window {
    recent: RwLock<Recent>,
    slots: Vec<AtomicU32>,
    repeated_max: u64,
}

/// The recent records of one segment.
#[derive(Default)]
struct Recent {
    segment: u64,
    /// In the order of their offsets.
    records: VecDeque<Record>,
    bytes: usize,
    /// The total length of the repeats in this segment.
    repeated: AtomicU64,
}

impl Window {
    /// Each segment gets at most about `repeated_max` bytes of repeats, which bounds the work of its replay.
    pub(super) fn new(repeated_max: u64) -> Self {
        let slots = std::iter::repeat_with(AtomicU32::default).take(SLOTS).collect();
        Self { recent: RwLock::default(), slots, repeated_max }
    }

    /// Lets later values refer to a committed record. Concurrent writers may push their records in any order.
    pub(super) fn push(
        &self,
        Location { segment, offset }: Location,
        record: Bytes,
        has_deltas: bool,
    ) {
        let mut from = 0;
        while let Some(Anchor { at, slot, tag }) = Anchor::next(&record, from) {
            self.slots[slot].store(tag | (offset + at as u64) as u32 & OFFSET_MASK, Relaxed);
            from = at + SAMPLE_LEN;
        }
        let mut recent = self.recent.write();
        if segment > recent.segment {
            *recent = Recent { segment, ..Recent::default() };
        }
        if segment == recent.segment {
            let bytes_max = if has_deltas { BYTES_MAX } else { ENTRY_BYTES_MAX };
            recent.insert(Record { offset, bytes: record, bytes_max });
        }
    }

    /// The parts of a value that a segment contains, in order.
    pub(super) fn repeats(&self, segment: u64, value: &[u8]) -> Vec<Repeat> {
        let (mut repeats, mut done, mut from) = (Vec::new(), 0, 0);
        if value.len() < REPEAT_MIN {
            return repeats;
        }
        let recent = self.recent.read();
        while recent.segment == segment
            && done + REPEAT_MIN <= value.len()
            && recent.repeated.load(Relaxed) < self.repeated_max
            && let Some(Anchor { at, slot, tag }) = Anchor::next(value, from)
        {
            from = at + ((at - done) / 4).clamp(SAMPLE_LEN, SKIP_MAX);
            let offset = self.slots[slot].load(Relaxed) ^ tag;
            if offset <= OFFSET_MASK
                && let Some(repeat) = recent.repeat_at(offset.into(), value, done, at)
            {
                recent.repeated.fetch_add(repeat.len as u64, Relaxed);
                done = repeat.start + repeat.len;
                from = done;
                repeats.push(repeat);
            }
        }
        repeats
    }
}

impl Recent {
    fn insert(&mut self, record: Record) {
        let later = self.records.iter().rev().take_while(|other| other.offset > record.offset);
        let index = self.records.len() - later.count();
        self.bytes += record.bytes.len();
        self.records.insert(index, record);
        while let Some(old) =
            self.records.pop_front_if(|old| self.bytes - old.bytes.len() > old.bytes_max)
        {
            self.bytes -= old.bytes.len();
        }
    }

    /// Compares the segment around `offset` with the value around `at`. The repeat starts at or after `done`.
    fn repeat_at(&self, offset: u64, value: &[u8], done: usize, at: usize) -> Option<Repeat> {
        let holder =
            self.records.partition_point(|record| record.offset <= offset).checked_sub(1)?;
        let record = &self.records[holder];
        let (before, after) = record.bytes.split_at_checked((offset - record.offset) as usize)?;
        let back = common_suffix(before, &value[done..at]);
        let len = back + common_prefix(after, &value[at..]);
        (len >= REPEAT_MIN).then(|| Repeat { start: at - back, len, offset: offset - back as u64 })
    }
}

struct Anchor {
    at: usize,
    slot: usize,
    /// The bits of its hash that the slot keeps.
    tag: u32,
}

impl Anchor {
    /// Finds the first anchor at or after `from`.
    fn next(bytes: &[u8], mut from: usize) -> Option<Self> {
        const LANES: usize = 32;
        loop {
            let chunk: &[u8; LANES + SAMPLE_LEN] = bytes.get(from..)?.first_chunk()?;
            // Branch-free, so that the compiler can vectorize the test.
            let marks: [u8; LANES] = std::array::from_fn(|at| {
                let mixed = (chunk[at] ^ (chunk[at + 1] << 2))
                    .wrapping_add(chunk[at + 2] ^ (chunk[at + 3] << 4));
                u8::from(mixed % 128 == 77)
            });
            if marks != [0; LANES] {
                let unmarked = |half: usize| {
                    u128::from_le_bytes(marks.as_chunks().0[half]).trailing_zeros() as usize / 8
                };
                let first = unmarked(0) + if unmarked(0) == LANES / 2 { unmarked(1) } else { 0 };
                let hash = xxh3_64(&chunk[first..][..SAMPLE_LEN]);
                return Some(Self {
                    at: from + first,
                    slot: hash as usize % SLOTS,
                    tag: (hash >> 32) as u32 & !OFFSET_MASK,
                });
            }
            from += LANES;
        }
    }
}

fn common_prefix(a: &[u8], b: &[u8]) -> usize {
    let most = 32 * equal(a.as_chunks::<32>().0.iter(), b.as_chunks().0.iter());
    most + equal(a[most..].iter(), b[most..].iter())
}

fn common_suffix(a: &[u8], b: &[u8]) -> usize {
    let most = 16 * equal(a.as_rchunks::<16>().1.iter().rev(), b.as_rchunks().1.iter().rev());
    most + equal(a.iter().rev().skip(most), b.iter().rev().skip(most))
}

/// The number of items before the first that differs.
fn equal<T: Eq>(a: impl Iterator<Item = T>, b: impl Iterator<Item = T>) -> usize {
    a.zip(b).take_while(|(a, b)| a == b).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_that_is_pushed_late_is_found_only_in_its_own_segment() {
        let value = |seed: u8| -> Bytes {
            (0..=u8::MAX).flat_map(|part| xxh3_64(&[seed, part]).to_be_bytes()).collect()
        };
        let window = Window::new(u64::MAX);
        for (seed, segment, offset) in [(1, 2, 5_000), (2, 2, 0), (3, 1, 9_000)] {
            window.push(Location { segment, offset }, value(seed), false);
        }
        let found = |segment, seed| {
            window.repeats(segment, &value(seed)).first().map(|repeat| repeat.offset)
        };
        assert_eq!([found(2, 1), found(2, 2)], [Some(5_000), Some(0)]);
        assert_eq!([found(2, 3), found(1, 1), found(3, 1)], [None; 3]);
    }
}
