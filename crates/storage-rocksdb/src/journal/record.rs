//! A batch as a record of the journal.
//!
//! ```text
//!   record  [checksum u64][length of the writes u64] write ...
//!   write   [kind u8][column u8][length u32][length u32] key, value (or start, end)
//! ```
//!
//! Numbers are big-endian. The checksum (XXH3) covers the rest of the record, and its seed is the checksum of
//! the previous record. So a record is valid only after its true predecessor: not as old content of a reused
//! file, and not after a hole. Each time the store opens, it starts a new chain with a random seed, so a
//! client cannot store a value that later looks like a record.

use bytes::{Buf, BufMut, Bytes};
use latitude_storage::{Batch, Column, Write};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::packed::{self, Repeat};

const CHECKSUM_LEN: usize = 8;
const HEADER_LEN: usize = CHECKSUM_LEN + 8;
const WRITE_HEADER_LEN: usize = 1 + 1 + 4 + 4;

const PUT: u8 = 1;
const DELETE: u8 = 2;
const DELETE_RANGE: u8 = 3;
const PUT_PACKED: u8 = 4;

/// A record that is being encoded.
pub(super) struct Builder(Vec<u8>);

impl Builder {
    /// Allocates a record for a batch whose values have these repeats.
    pub(super) fn new(batch: &Batch, repeats: &[Vec<Repeat>]) -> Self {
        let saved: usize = repeats.iter().map(|repeats| packed::saved(repeats)).sum();
        let mut record = Vec::with_capacity(
            HEADER_LEN + batch.len() * WRITE_HEADER_LEN + batch.byte_size() - saved,
        );
        record.put_bytes(0, HEADER_LEN);
        Self(record)
    }

    /// Adds a write, and packs its value if it has repeats. Returns the offset of the value, and its stored
    /// bytes.
    pub(super) fn push(&mut self, write: &Write, repeats: &[Repeat]) -> (u64, &[u8]) {
        let (Self(record), (kind, column, first, second)) = (self, parts(write));
        record.put_slice(&[if repeats.is_empty() { kind } else { PUT_PACKED }, column as u8]);
        for len in [first.len(), second.len() - packed::saved(repeats)] {
            record.put_u32(len.try_into().expect("no message carries a row of 4 GiB"));
        }
        record.put_slice(first);
        let offset = record.len();
        match repeats {
            [] => record.put_slice(second),
            _ => packed::pack(second, repeats, record),
        }
        (offset as u64, &record[offset..])
    }

    /// Completes the record as the successor of the one with the checksum `chain`. Returns its bytes and its
    /// checksum.
    pub(super) fn finish(self, chain: u64) -> (Bytes, u64) {
        let Self(mut record) = self;
        let len = (record.len() - HEADER_LEN) as u64;
        record[CHECKSUM_LEN..HEADER_LEN].copy_from_slice(&len.to_be_bytes());
        let checksum = xxh3_64_with_seed(&record[CHECKSUM_LEN..], chain);
        record[..CHECKSUM_LEN].copy_from_slice(&checksum.to_be_bytes());
        (record.into(), checksum)
    }
}

/// Decodes the record at an offset: its batch, checksum and length. `None`: no intact record follows `chain` there.
pub(super) fn decode(segment: &Bytes, offset: usize, chain: u64) -> Option<(Batch, u64, usize)> {
    let mut bytes = segment.clone();
    let before = take(&mut bytes, offset as u64)?;
    let mut rest = bytes.clone();
    let checksum = rest.try_get_u64().ok()?;
    let len = rest.try_get_u64().ok()?;
    let writes = take(&mut rest, len)?;
    let len = HEADER_LEN + writes.len();
    if xxh3_64_with_seed(&bytes[CHECKSUM_LEN..len], chain) != checksum {
        return None;
    }
    Some((decode_writes(writes, &before)?, checksum, len))
}

/// A damaged record whose successor is intact.
pub(super) struct Skipped {
    /// The offset after it.
    pub(super) end: usize,
    /// The checksum that its successor continues.
    pub(super) checksum: u64,
    /// The number of its writes, as far as their headers show.
    pub(super) writes: u64,
}

/// Finds the end of the damaged record at an offset. The damage may be in its checksum, its length or its writes, but
/// not in the checksum and elsewhere. `next` reads the following segment.
pub(super) fn skip(
    segment: &[u8],
    offset: usize,
    chain: u64,
    next: impl Fn() -> Bytes,
) -> Option<Skipped> {
    let mut header = segment.get(offset..)?;
    let (stored, len) = (header.try_get_u64().ok()?, header.try_get_u64().ok()?);
    let body = offset + HEADER_LEN;
    // The offsets after each of its writes, and of those that seem to follow.
    let ends = || {
        let after_write = |at: &usize| {
            let mut lens = segment.get(at + 2..)?;
            let len = u64::from(lens.try_get_u32().ok()?) + u64::from(lens.try_get_u32().ok()?);
            (len <= lens.len() as u64).then(|| at + WRITE_HEADER_LEN + len as usize)
        };
        std::iter::successors(Some(body), after_write)
    };
    let skipped = |end, checksum| Skipped {
        end,
        checksum,
        writes: ends().take_while(|at| *at < end).count() as u64,
    };
    if let Some(end) = usize::try_from(len)
        .ok()
        .and_then(|len| body.checked_add(len))
        .filter(|end| *end <= segment.len())
    {
        let computed = xxh3_64_with_seed(&segment[offset + CHECKSUM_LEN..end], chain);
        let checksums = [stored, computed].into_iter();
        let here = checksums.clone().find(|checksum| follows(&segment[end..], *checksum));
        if let Some(checksum) = here.or_else(|| checksums.clone().find(|of| follows(&next(), *of)))
        {
            return Some(skipped(end, checksum));
        }
    }
    ends().find(|end| follows(&segment[*end..], stored)).map(|end| skipped(end, stored))
}

/// Whether the bytes begin with the successor of the record with the checksum `chain`.
fn follows(bytes: &[u8], chain: u64) -> bool {
    let mut header = bytes;
    let (Ok(checksum), Ok(len)) = (header.try_get_u64(), header.try_get_u64()) else {
        return false;
    };
    len <= header.len() as u64
        && xxh3_64_with_seed(&bytes[CHECKSUM_LEN..HEADER_LEN + len as usize], chain) == checksum
}

fn decode_writes(mut writes: Bytes, before: &Bytes) -> Option<Batch> {
    let read = |offset: u64, len: u32| {
        let part = before.get(offset as usize..).and_then(|rest| rest.get(..len as usize));
        part.map(|part| before.slice_ref(part)).ok_or_else(packed::damaged)
    };
    let mut batch = Batch::new();
    while let Ok(kind) = writes.try_get_u8() {
        let column = *Column::ALL.get(usize::from(writes.try_get_u8().ok()?))?;
        let lens = (writes.try_get_u32().ok()?, writes.try_get_u32().ok()?);
        let (first, second) =
            (take(&mut writes, lens.0.into())?, take(&mut writes, lens.1.into())?);
        match kind {
            PUT => batch.put(column, first, second),
            PUT_PACKED => batch.put(column, first, packed::unpack(&second, read).ok()?),
            DELETE => batch.delete(column, first),
            DELETE_RANGE => batch.delete_range(column, first, second),
            _ => return None,
        }
    }
    Some(batch)
}

fn take(bytes: &mut Bytes, len: u64) -> Option<Bytes> {
    (len <= bytes.len() as u64).then(|| bytes.split_to(len as usize))
}

fn parts(write: &Write) -> (u8, Column, &[u8], &[u8]) {
    match write {
        Write::Put { column, key, value } => (PUT, *column, key, value),
        Write::Delete { column, key } => (DELETE, *column, key, &[]),
        Write::DeleteRange { column, start, end } => (DELETE_RANGE, *column, start, end),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(batch: &Batch, chain: u64) -> (Bytes, u64) {
        let mut record = Builder::new(batch, &[]);
        for write in batch {
            record.push(write, &[]);
        }
        record.finish(chain)
    }

    fn batch() -> Batch {
        let mut batch = Batch::new();
        batch.put(Column::Log, "k", "vv");
        batch.delete(Column::Base, "k");
        batch.delete_range(Column::Stream, "a", "b");
        batch.put(Column::Node, "", "");
        batch
    }

    #[test]
    fn the_layout_never_changes() {
        let expected: [&[u8]; 5] = [
            b"\0\0\0\0\0\0\0\x2e",
            b"\x01\x00\0\0\0\x01\0\0\0\x02kvv",
            b"\x02\x01\0\0\0\x01\0\0\0\0k",
            b"\x03\x03\0\0\0\x01\0\0\0\x01ab",
            b"\x01\x04\0\0\0\0\0\0\0\0",
        ];
        assert_eq!(encode(&batch(), 7).0[CHECKSUM_LEN..], expected.concat());
    }

    #[test]
    fn a_record_is_valid_only_whole_and_after_its_predecessor() {
        let (record, checksum) = encode(&batch(), 7);
        assert_eq!(decode(&record, 0, 7), Some((batch(), checksum, record.len())));
        assert_eq!(decode(&record, 0, 8), None);
        for bit in 0..record.len() * 8 {
            assert_eq!(decode(&record.slice(..bit / 8), 0, 7), None);
            let mut damaged = record.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            let damaged = Bytes::from(damaged);
            assert_eq!(decode(&damaged, 0, 7), None);
            if bit / 8 >= HEADER_LEN {
                assert_ne!(
                    decode_writes(damaged.slice(HEADER_LEN..), &Bytes::new()),
                    Some(batch())
                );
            }
        }
    }
}
