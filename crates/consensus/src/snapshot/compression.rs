//! Compresses the parts of a snapshot. Each is compressed alone, so it can be repeated and has a bounded size.
//!
//! Both directions take milliseconds, so they run on the engine's threads.

use std::io;

use super::CHUNK_BYTES;
use crate::wire::{self, Part};

/// The fastest level of zstd with entropy coding.
const LEVEL: i32 = 1;
/// The maximum size of an encoded part: twice the largest chunk size, and the other fields.
pub(super) const PART_BYTES_MAX: usize = 2 * CHUNK_BYTES.1 as usize + 64;

pub(super) fn compress(part: &Part) -> io::Result<Part> {
    Ok(Part::Compressed(zstd::bulk::compress(&wire::encode(part), LEVEL)?.into()))
}

pub(super) fn decompress(frame: &[u8]) -> io::Result<Part> {
    let encoded = zstd::bulk::decompress(frame, PART_BYTES_MAX).map_err(|error| {
        io::Error::other(format!("a compressed part is damaged or too large: {error}"))
    })?;
    wire::decode(&encoded)
}
