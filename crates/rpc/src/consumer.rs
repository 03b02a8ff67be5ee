//! The stored state of a consumer. Its runner writes it, and nodes read it to report its lag and to keep its deletions.

use bytes::Bytes;
use prost::Message;

/// The longest name of a consumer.
pub const NAME_LEN_MAX: usize = 64;
/// The first byte of a client's position.
pub const POSITION_VERSION: u8 = 1;

/// The value of the key `NAME/state` in the keyspace `consumers`. Older runners write only the first four fields.
#[derive(Clone, PartialEq, Message)]
pub struct State {
    /// The keyspace that it follows.
    #[prost(string, tag = "1")]
    pub keyspace: String,
    /// The prefix that it follows.
    #[prost(bytes = "bytes", tag = "2")]
    pub prefix: Bytes,
    /// The client's position. Empty: before the existing keys.
    #[prost(bytes = "bytes", tag = "3")]
    pub position: Bytes,
    /// Why the consumer makes no progress, or empty.
    #[prost(string, tag = "4")]
    pub error: String,
    /// The timestamp at which it last began with the existing keys, or 0.
    #[prost(fixed64, tag = "5")]
    pub began: u64,
    /// The timestamp since which its current events have waited. 0: it is idle.
    #[prost(fixed64, tag = "6")]
    pub waiting_since: u64,
    /// The events after the position that are handled already.
    #[prost(bytes = "bytes", tag = "7")]
    pub handled: Bytes,
    /// Whether it gets every change, also from a runner that does not ask for that.
    #[prost(bool, tag = "8")]
    pub every_change: bool,
    /// With `every_change`: the place of each handled event in its log entry.
    #[prost(uint32, repeated, tag = "9")]
    pub handled_indexes: Vec<u32>,
}

/// The value of a key `NAME/dead/HASH`: an event that the handler has rejected.
#[derive(Clone, PartialEq, Message)]
pub struct Letter {
    /// The event's key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The time of its change.
    #[prost(fixed64, tag = "2")]
    pub changed: u64,
    /// The version of its value.
    #[prost(message, tag = "3")]
    pub version: Option<crate::pb::v1::Version>,
    /// The handler's reason.
    #[prost(string, tag = "4")]
    pub status: String,
    /// Whether it deletes the key.
    #[prost(bool, tag = "5")]
    pub is_deletion: bool,
}

/// Whether a consumer may have this name.
pub fn is_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    (1..=NAME_LEN_MAX).contains(&name.len()) && name.bytes().all(is_allowed)
}

/// Splits a client's position into its session token and the node's marks. It does not verify the checksum.
pub fn position_parts(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (body, _) = bytes.strip_prefix(&[POSITION_VERSION])?.split_last_chunk::<4>()?;
    let (token_len, rest) = body.split_first_chunk()?;
    rest.split_at_checked(u32::from_le_bytes(*token_len) as usize)
}
