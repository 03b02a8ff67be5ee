//! The fingerprint of a write, which distinguishes a retry from another write with the same id.

use latitude_rpc::pb::v1;
use latitude_types::KeyspaceId;
use xxhash_rust::xxh3::xxh3_64;

/// Hashes the keyspace, the TTL and the operation. A retry may change every other field of the command.
///
/// HAZARD: ranges store the result, so every version must compute the same one. The TTL is the client's own,
/// because a keyspace's default is not part of the command.
pub(super) fn fingerprint(keyspace: KeyspaceId, command: &v1::Command) -> u64 {
    let operation_len = command.operation.as_ref().map_or(0, |operation| operation.encoded_len());
    let mut bytes = Vec::with_capacity(size_of::<KeyspaceId>() + size_of::<u64>() + operation_len);
    bytes.extend(keyspace.0.to_be_bytes());
    bytes.extend(command.ttl_ms.unwrap_or(0).to_be_bytes());
    if let Some(operation) = &command.operation {
        // Encoded again, so that the client's order of fields does not matter.
        operation.encode(&mut bytes);
    }
    xxh3_64(&bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hashed_bytes_never_change_and_omit_the_fields_of_an_attempt() {
        let put = v1::Put { key: "k".into(), value: "v".into(), ..Default::default() };
        let command = v1::Command {
            operation: Some(v1::command::Operation::Put(put)),
            ttl_ms: Some(300),
            keyspace: "default".into(),
            level: v1::Level::Sequential as i32,
            token: "token".into(),
            timeout_ms: 7,
            no_forward: true,
            ..Default::default()
        };
        let hashed = b"\0\0\0\x10\0\0\0\0\0\0\x01\x2c\x8a\x01\x06\x0a\x01k\x12\x01v";
        assert_eq!(fingerprint(KeyspaceId(16), &command), xxh3_64(hashed));
    }
}
