//! Finds the parts of a value that recent records of the same segment already contain.
//!
//! About one offset in 128 is an anchor. Only the bytes at the offset decide that, so a repeated part has the
//! same anchors wherever it occurs. A table maps the hash of a sample at each anchor to its offset in the
//! segment. From there the bytes are compared in both directions. The table is only a hint: a stale or
//! missing entry never changes a value.

use std::collections::VecDeque;

use bytes::Bytes;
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
    segment: u64,
    /// The recent records, oldest first.
    records: VecDeque<Record>,
    bytes: usize,
    slots: Vec<u32>,
    /// The total length of the repeats in this segment, and its limit.
    repeated: u64,
    repeated_max: u64,
}

impl Window {
    /// Each segment gets at most about `repeated_max` bytes of repeats, which bounds the work of its replay.
    pub(super) fn new(repeated_max: u64) -> Self {
        Self {
            segment: 0,
            records: VecDeque::new(),
            bytes: 0,
            slots: vec![0; SLOTS],
            repeated: 0,
            repeated_max,
        }
    }

    /// Prepares for a record at `location`. Drops the records of other segments, and an aborted record at the
    /// same place.
    pub(super) fn continue_at(&mut self, location: Location) {
        if location.segment != self.segment {
            self.records.clear();
            (self.segment, self.bytes, self.repeated) = (location.segment, 0, 0);
        }
        if let Some(aborted) = self.records.pop_back_if(|last| last.offset >= location.offset) {
            self.bytes -= aborted.bytes.len();
        }
    }

    /// Lets later values refer to a record.
    pub(super) fn push(&mut self, offset: u64, record: Bytes, has_deltas: bool) {
        let mut from = 0;
        while let Some(Anchor { at, slot, tag }) = Anchor::next(&record, from) {
            self.slots[slot] = tag | (offset + at as u64) as u32 & OFFSET_MASK;
            from = at + SAMPLE_LEN;
        }
        self.bytes += record.len();
        let bytes_max = if has_deltas { BYTES_MAX } else { ENTRY_BYTES_MAX };
        self.records.push_back(Record { offset, bytes: record, bytes_max });
        while let Some(old) =
            self.records.pop_front_if(|old| self.bytes - old.bytes.len() > old.bytes_max)
        {
            self.bytes -= old.bytes.len();
        }
    }

    /// The repeats in a value, in order.
    pub(super) fn repeats(&mut self, value: &[u8]) -> Vec<Repeat> {
        let (mut repeats, mut done, mut from) = (Vec::new(), 0, 0);
        while done + REPEAT_MIN <= value.len()
            && self.repeated < self.repeated_max
            && let Some(anchor) = Anchor::next(value, from)
        {
            from = anchor.at + ((anchor.at - done) / 4).clamp(SAMPLE_LEN, SKIP_MAX);
            if let Some(repeat) = self.repeat_at(value, done, anchor) {
                self.repeated += repeat.len as u64;
                done = repeat.start + repeat.len;
                from = done;
                repeats.push(repeat);
            }
        }
        repeats
    }

    /// Finds the repeat around an anchor. It starts at or after `done`.
    fn repeat_at(
        &self,
        value: &[u8],
        done: usize,
        Anchor { at, slot, tag }: Anchor,
    ) -> Option<Repeat> {
        let offset =
            u64::from(Some(self.slots[slot] ^ tag).filter(|offset| *offset <= OFFSET_MASK)?);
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
