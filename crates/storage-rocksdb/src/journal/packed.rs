//! Packed values: bytes that the segment already contains are replaced by a reference to them.
//!
//! ```text
//!   [XXH3 of the value u64]  ([length u32] bytes [length u32][offset u64]) ...  [length u32] bytes
//!                                 literal          copy from the segment            literal
//! ```
//!
//! A client's value reaches a store up to three times: in a delta, in a log entry and in a row of the base.
//! Only the first is written in full. References stay within their segment, so no segment depends on another.

use bytes::{Buf, BufMut, Bytes};
use latitude_storage::{Error, Kind, Result};
use xxhash_rust::xxh3::xxh3_64;

const FIXED_LEN: usize = 8 + 4;
const PER_REPEAT_LEN: usize = 4 + 4 + 8;

/// A part of a value that its segment already contains.
#[derive(Clone, Copy, Debug)]
pub(super) struct Repeat {
    /// Its offset in the value.
    pub(super) start: usize,
    /// Its length, which exceeds that of a reference.
    pub(super) len: usize,
    /// Its offset in the segment.
    pub(super) offset: u64,
}

/// The bytes that packing saves for a value with these repeats. A value without repeats is not packed.
pub(super) fn saved(repeats: &[Repeat]) -> usize {
    repeats
        .iter()
        .map(|repeat| repeat.len - PER_REPEAT_LEN)
        .sum::<usize>()
        .saturating_sub(FIXED_LEN)
}

/// Appends the packed form of a value. The repeats ascend and do not overlap.
pub(super) fn pack(value: &[u8], repeats: &[Repeat], packed: &mut Vec<u8>) {
    packed.put_u64(xxh3_64(value));
    let mut done = 0;
    for Repeat { start, len, offset } in repeats {
        packed.put_u32((start - done) as u32);
        packed.put_slice(&value[done..*start]);
        packed.put_u32(*len as u32);
        packed.put_u64(*offset);
        done = start + len;
    }
    packed.put_u32((value.len() - done) as u32);
    packed.put_slice(&value[done..]);
}

/// Unpacks a value. The caller has verified the checksum of the packed bytes. `read` returns the segment's
/// bytes by offset and length.
pub(super) fn unpack(mut packed: &[u8], read: impl Fn(u64, u32) -> Result<Bytes>) -> Result<Bytes> {
    let checksum = packed.try_get_u64().map_err(|_| damaged())?;
    let mut value = Vec::new();
    while let Ok(len) = packed.try_get_u32() {
        value.extend_from_slice(packed.split_off(..len as usize).ok_or_else(damaged)?);
        if let (Ok(len), Ok(offset)) = (packed.try_get_u32(), packed.try_get_u64()) {
            value.extend_from_slice(&read(offset, len)?);
        }
    }
    if xxh3_64(&value) == checksum { Ok(value.into()) } else { Err(damaged()) }
}

pub(super) fn damaged() -> Error {
    Error::new(Kind::Corrupt, "a value refers to damaged bytes of the journal")
}
