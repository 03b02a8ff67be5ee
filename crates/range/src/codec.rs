//! The encoding of our structures: one version byte, then postcard.
//!
//! postcard writes fields in order without names, so a layout never changes within a version: a changed one
//! gets the next number, and the old number stays readable.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Bytes could not be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The data was written by a newer version, or is damaged. The replica stops: if it skipped the data, it
    /// would diverge from the other replicas.
    #[error("{what} has format version {found}, but this build supports only {known}")]
    Version {
        /// The name of the structure.
        what: &'static str,
        /// Its version byte.
        found: u8,
        /// The newest version that this code knows.
        known: u8,
    },
    /// An entry kind that this version does not know.
    #[error("log entry of unknown kind {0}")]
    Kind(u8),
    /// An extension that this version does not know, and must not ignore.
    #[error("{what} with unknown extension {kind}")]
    Extension {
        /// The name of the structure.
        what: &'static str,
        /// The extension's kind.
        kind: u16,
    },
    /// The data is truncated or damaged.
    #[error("{what} cannot be read: {message}")]
    Damaged {
        /// The name of the structure.
        what: &'static str,
        /// The decoder's error message.
        message: String,
    },
}

/// The error of postcard for bytes that it cannot decode.
pub type PostcardError =
    postcard::DeserializerError<postcard::UnexpectedEnd, std::convert::Infallible>;

/// Encodes `value` after its version byte.
pub(crate) fn encode<T: Serialize>(version: u8, value: &T) -> Vec<u8> {
    encode_between(&[version], value, 0)
}

/// Encodes `value` after `prefix`, and leaves room for `suffix_len` more bytes.
///
/// The length is counted first: a buffer that grows copies its values again, and ends up to twice as large.
pub fn encode_between<T: Serialize>(prefix: &[u8], value: &T, suffix_len: usize) -> Vec<u8> {
    let len = postcard::serialized_size(value).expect("our structures serialize");
    let mut bytes = Vec::with_capacity(prefix.len() + len + suffix_len);
    bytes.extend_from_slice(prefix);
    postcard::serialize_with_flavor(value, bytes).expect("our structures serialize")
}

/// Decodes the value after the version byte `known`.
pub(crate) fn decode<T: DeserializeOwned>(
    what: &'static str,
    known: u8,
    bytes: &[u8],
) -> Result<T, DecodeError> {
    let Some((&found, rest)) = bytes.split_first() else {
        return Err(DecodeError::Damaged { what, message: "it is empty".into() });
    };
    if found != known {
        return Err(DecodeError::Version { what, found, known });
    }
    decode_to_end(what, rest)
}

/// Decodes a value from all the bytes. Remaining bytes are damage, or a field that this version does not know.
pub(crate) fn decode_to_end<T: DeserializeOwned>(
    what: &'static str,
    bytes: &[u8],
) -> Result<T, DecodeError> {
    let damaged = |message: String| DecodeError::Damaged { what, message };
    let (value, rest) =
        postcard::take_from_bytes(bytes).map_err(|error| damaged(error.to_string()))?;
    if !rest.is_empty() {
        return Err(damaged(format!("it has {} trailing bytes", rest.len())));
    }
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_encoding_takes_exactly_the_memory_that_it_needs() {
        let value = (u64::MAX, bytes::Bytes::from(vec![7; 1000]), Some(3u32));
        let bytes = encode_between(&[1, 2], &value, 8);
        assert_eq!(bytes, postcard::serialize_with_flavor(&value, vec![1, 2]).unwrap());
        assert_eq!(bytes.capacity(), bytes.len() + 8);
    }
}
