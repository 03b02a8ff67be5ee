//! Splits a large frame into parts. A gRPC client sees only whole messages, so on a slow link a large one looks like
//! silence.

use bytes::Bytes;
use prost::Message;

/// Longer frames are split. A part takes a quarter of a second at 1 Mbit/s.
pub(super) const PART_LEN: usize = 32 << 10;

/// The parts of a frame's encoding, each with whether it is the last.
pub(super) fn split<M: Message>(frame: &M) -> impl Iterator<Item = (Bytes, bool)> + use<M> {
    chunks(frame.encode_to_vec().into(), PART_LEN)
}

/// Slices of at most `len` bytes, each with whether it is the last.
pub(super) fn chunks(bytes: Bytes, len: usize) -> impl Iterator<Item = (Bytes, bool)> {
    (0..bytes.len()).step_by(len).map(move |start| {
        let end = bytes.len().min(start + len);
        (bytes.slice(start..end), end == bytes.len())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_chunk_is_empty_and_only_one_is_the_last() {
        let split = |text: &'static str| chunks(text.into(), 2).collect::<Vec<_>>();
        assert_eq!(split("abc"), [(Bytes::from("ab"), false), (Bytes::from("c"), true)]);
        assert_eq!(split("abcd"), [(Bytes::from("ab"), false), (Bytes::from("cd"), true)]);
    }
}
