//! Encodes large replies and events as JSON outside the runtime's threads.

use latitude_rpc::pb::v1::{self, reply};
use latitude_types::KeyspaceId;
use prost::Message;

use crate::host::Host;

/// The most bytes of replies or events that are encoded at once, without a turn.
pub(crate) const SMALL_LEN_MAX: usize = 64 << 10;

/// Whether the response to these replies takes long to encode.
pub(super) fn is_large(replies: &[v1::Reply]) -> bool {
    match replies {
        // A register's value is the body.
        [v1::Reply { result: Some(reply::Result::Get(got)), .. }] if got.value.is_some() => false,
        _ => replies.iter().map(Message::encoded_len).sum::<usize>() > SMALL_LEN_MAX,
    }
}

/// Runs `encode` in its turn. It has no deadline, because the request has been served.
pub(crate) async fn in_turn<T: Send + 'static>(
    host: &Host,
    keyspace: KeyspaceId,
    encode: impl FnOnce() -> T + Send + 'static,
) -> T {
    Box::pin(host.heavy_work.run(keyspace, encode)).await
}
