//! A batch as a record of the journal.
//!
//! ```text
//!   record  [checksum u64][length of the writes u64] write ...
//!   write   [kind u8][column u8][length u32][length u32] key, value (or start, end)
//! ```
//!
//! Numbers are big-endian. The checksum (XXH3) covers the rest of the record, and its seed is the checksum of the
//! record before. So a record is valid only after its true predecessor: not as old content of a reused file, and not
//! after a hole. Each opening of the store begins a chain with a random seed, so a client cannot store a value that
//! later looks like a record.

use bytes::{Buf, BufMut, Bytes};
use latitude_storage::{Batch, Column, Write};
use xxhash_rust::xxh3::xxh3_64_with_seed;

const CHECKSUM_LEN: usize = 8;
const HEADER_LEN: usize = CHECKSUM_LEN + 8;
const WRITE_HEADER_LEN: usize = 1 + 1 + 4 + 4;

const PUT: u8 = 1;
const DELETE: u8 = 2;
const DELETE_RANGE: u8 = 3;

/// Encodes the record that follows the one with the checksum `chain`. Also returns its checksum.
pub(super) fn encode(batch: &Batch, chain: u64) -> (Bytes, u64) {
    let len = batch.len() * WRITE_HEADER_LEN + batch.byte_size();
    let mut record = Vec::with_capacity(HEADER_LEN + len);
    record.put_u64(0);
    record.put_u64(len as u64);
    for write in batch {
        let (kind, column, first, second) = parts(write);
        record.put_slice(&[kind, column as u8]);
        for part in [first, second] {
            record.put_u32(part.len().try_into().expect("no message carries a row of 4 GiB"));
        }
        record.put_slice(first);
        record.put_slice(second);
    }
    let checksum = xxh3_64_with_seed(&record[CHECKSUM_LEN..], chain);
    record[..CHECKSUM_LEN].copy_from_slice(&checksum.to_be_bytes());
    (record.into(), checksum)
}

/// Each write of a batch, with the offset of its value in the record.
pub(super) fn offsets(batch: &Batch) -> impl Iterator<Item = (&Write, u64)> {
    let mut end = HEADER_LEN;
    batch.iter().map(move |write| {
        let (_, _, key, value) = parts(write);
        end += WRITE_HEADER_LEN + key.len() + value.len();
        (write, (end - value.len()) as u64)
    })
}

/// Decodes the record at the start of `bytes`: its batch, checksum and length. `None`: no record follows `chain` there.
pub(super) fn decode(bytes: &Bytes, chain: u64) -> Option<(Batch, u64, usize)> {
    let mut rest = bytes.clone();
    let checksum = rest.try_get_u64().ok()?;
    let len = rest.try_get_u64().ok()?;
    let writes = take(&mut rest, len)?;
    let len = HEADER_LEN + writes.len();
    if xxh3_64_with_seed(&bytes[CHECKSUM_LEN..len], chain) != checksum {
        return None;
    }
    Some((decode_writes(writes)?, checksum, len))
}

fn decode_writes(mut writes: Bytes) -> Option<Batch> {
    let mut batch = Batch::new();
    while let Ok(kind) = writes.try_get_u8() {
        let column = *Column::ALL.get(usize::from(writes.try_get_u8().ok()?))?;
        let lens = (writes.try_get_u32().ok()?, writes.try_get_u32().ok()?);
        let (first, second) =
            (take(&mut writes, lens.0.into())?, take(&mut writes, lens.1.into())?);
        match kind {
            PUT => batch.put(column, first, second),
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
        assert_eq!(decode(&record, 7), Some((batch(), checksum, record.len())));
        assert_eq!(decode(&record, 8), None);
        for bit in 0..record.len() * 8 {
            assert_eq!(decode(&record.slice(..bit / 8), 7), None);
            let mut damaged = record.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            let damaged = Bytes::from(damaged);
            assert_eq!(decode(&damaged, 7), None);
            if bit / 8 >= HEADER_LEN {
                assert_ne!(decode_writes(damaged.slice(HEADER_LEN..)), Some(batch()));
            }
        }
    }
}
