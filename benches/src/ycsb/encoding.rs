//! Encodes a histogram as text: HdrHistogram's compressed V2 format, in base64.
//!
//! ```text
//!   counts ─▶ ZigZag LEB128, zeros as one negative number ─▶ header ─▶ zlib ─▶ header ─▶ base64
//! ```
//!
//! The `hdrhistogram` crate can write this format, but only with a compressor and a parser as extra
//! dependencies. A histogram has few counts and long runs of zeros, which the first step already removes, so
//! the zlib blocks are stored uncompressed.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use hdrhistogram::Histogram;

/// The magic numbers of the plain and the compressed format. Bit 0x10 selects variable-length words.
const COOKIE: u32 = 0x1c84_9303 | 0x10;
const COMPRESSED_COOKIE: u32 = 0x1c84_9304 | 0x10;
/// The maximum size of a stored block, in bytes.
const BLOCK: usize = 0xffff;

/// Encodes a histogram for a line of a log.
pub(crate) fn encode(histogram: &Histogram<u64>) -> String {
    let counts = counts(histogram);
    let mut plain = Vec::with_capacity(40 + counts.len());
    plain.extend(COOKIE.to_be_bytes());
    plain.extend((counts.len() as u32).to_be_bytes());
    // The normalizing index offset: values are not shifted.
    plain.extend(0_u32.to_be_bytes());
    plain.extend(u32::from(histogram.sigfig()).to_be_bytes());
    plain.extend(histogram.low().to_be_bytes());
    plain.extend(histogram.high().to_be_bytes());
    plain.extend(1.0_f64.to_be_bytes());
    plain.extend(counts);

    let packed = zlib(&plain);
    let mut all = Vec::with_capacity(8 + packed.len());
    all.extend(COMPRESSED_COOKIE.to_be_bytes());
    all.extend((packed.len() as u32).to_be_bytes());
    all.extend(packed);
    BASE64.encode(all)
}

/// The counts of all values up to the largest recorded one.
fn counts(histogram: &Histogram<u64>) -> Vec<u8> {
    let (mut bytes, mut zeros) = (Vec::new(), 0);
    for step in histogram.iter_all() {
        match step.count_at_value() as i64 {
            0 => zeros += 1,
            count => {
                match zeros {
                    0 => {}
                    1 => leb128(0, &mut bytes),
                    zeros => leb128(-zeros, &mut bytes),
                }
                zeros = 0;
                leb128(count, &mut bytes);
            }
        }
    }
    bytes
}

/// Appends a ZigZag LEB128 number: seven bits per byte, lowest first. HdrHistogram's variant differs only
/// from 56 bits on, and counts stay far below that.
fn leb128(number: i64, bytes: &mut Vec<u8>) {
    let mut zigzag = ((number << 1) ^ (number >> 63)) as u64;
    while zigzag >= 0x80 {
        bytes.push(zigzag as u8 | 0x80);
        zigzag >>= 7;
    }
    bytes.push(zigzag as u8);
}

/// A zlib stream (RFC 1950) of stored blocks (RFC 1951).
fn zlib(plain: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0x78, 0x01];
    let blocks = plain.chunks(BLOCK);
    let last = blocks.len().saturating_sub(1);
    for (at, block) in blocks.enumerate() {
        let length = block.len() as u16;
        bytes.push(u8::from(at == last));
        bytes.extend(length.to_le_bytes());
        bytes.extend((!length).to_le_bytes());
        bytes.extend(block);
    }
    let (low, high) = plain.iter().fold((1_u32, 0_u32), |(low, high), byte| {
        let low = (low + u32::from(*byte)) % 65_521;
        (low, (high + low) % 65_521)
    });
    bytes.extend((high << 16 | low).to_be_bytes());
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_matches_other_libraries() {
        let mut histogram = Histogram::new_with_bounds(1_000, 1_000_000_000, 3).unwrap();
        histogram.record(2_000_000).unwrap();
        // HdrHistogram for Python decodes this text to the same single value.
        let text =
            "HISTFAAAADZ4AQErANT/HISTEwAAAAMAAAAAAAAAAwAAAAAAAAPoAAAAADuaygA/8AAAAAAAAMEuAm0CBfc=";
        assert_eq!(encode(&histogram), text);
    }

    #[test]
    fn numbers_are_encoded_as_zigzag_leb128() {
        let written = |number| {
            let mut bytes = Vec::new();
            leb128(number, &mut bytes);
            bytes
        };
        assert_eq!(written(0), [0]);
        assert_eq!(written(-1), [1]);
        assert_eq!(written(1), [2]);
        assert_eq!(written(-300), [0xd7, 0x04]);
    }

    #[test]
    fn a_stream_ends_with_the_published_checksum() {
        let stream = zlib(b"Wikipedia");
        assert_eq!(stream[..7], [0x78, 0x01, 1, 9, 0, 0xf6, 0xff]);
        assert_eq!(stream[16..], 0x11e6_0398_u32.to_be_bytes());
        // One full block, and one block with a single byte.
        assert_eq!(zlib(&[0; BLOCK + 1]).len(), 2 + 5 + BLOCK + 5 + 1 + 4);
    }
}
