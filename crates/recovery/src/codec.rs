//! The encoding of surveys and plans: a line of text, a postcard value, and a checksum.
//!
//! They are not stored for long, so only the version that wrote them needs to read them.

use serde::Serialize;
use serde::de::DeserializeOwned;
use xxhash_rust::xxh3::xxh3_64;

/// Raise the number with every change of the encoded types.
const HEADER: &[u8] = b"latitude recovery 2\n";

/// Bytes are not the survey or the plan that was expected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DecodeError {
    /// They have another header.
    #[error("it was not written by `latitude recover` of this version")]
    Foreign,
    /// They have changed since they were written.
    #[error("it is truncated or altered")]
    Damaged,
}

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut bytes =
        postcard::serialize_with_flavor(value, HEADER.to_vec()).expect("our records serialize");
    bytes.extend(xxh3_64(&bytes).to_le_bytes());
    bytes
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let rest = bytes.strip_prefix(HEADER).ok_or(DecodeError::Foreign)?;
    let (body, checksum) = rest.split_last_chunk().ok_or(DecodeError::Damaged)?;
    if xxh3_64(&bytes[..HEADER.len() + body.len()]) != u64::from_le_bytes(*checksum) {
        return Err(DecodeError::Damaged);
    }
    postcard::from_bytes(body).map_err(|_| DecodeError::Damaged)
}
