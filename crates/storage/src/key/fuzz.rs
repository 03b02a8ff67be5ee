//! A fuzz test of the row key decoders, which may read a damaged store.

use latitude_kit::fuzz::fuzz;
use latitude_types::{
    ClientId, Generation, Key, KeyspaceId, NodeId, OperationId, OperationKind, RangeId, Timestamp,
};

use super::base::{self, Row, RowKind};
use super::{local, log, node, stream};

fn seeds() -> Vec<Vec<u8>> {
    let (keyspace, key) = (KeyspaceId::DEFAULT, Key::new(b"a\0b").unwrap());
    let (origin, origin_ts, range) = (NodeId(3), Timestamp::from_ms(9), RangeId(7));
    let client = ClientId([7; 16]);
    let id = OperationId { birth: origin_ts, client, sequence: 3, kind: OperationKind::Local };
    vec![
        base::value_key(keyspace, &key),
        base::id_key(keyspace, &key, &id),
        base::change_key(keyspace, &key, base::ChangeId { time: origin_ts, index: 2, range }),
        stream::delta(origin, origin_ts),
        log::entry(range, Generation(2), 300),
        local::id_window(range, client),
        node::peer(origin),
        node::visible(origin),
        node::watermarks(range),
        node::applied(range),
        node::replica(range),
    ]
}

/// Decodes a row key with every decoder, and encodes each result again.
fn again(row: &[u8]) -> Vec<Vec<u8>> {
    let base = base::decode(row).map(|Row { keyspace, key, kind }| match kind {
        RowKind::Value => base::value_key(keyspace, &key),
        RowKind::Id(id) => base::id_key(keyspace, &key, &id),
        RowKind::Change(id) => base::change_key(keyspace, &key, id),
    });
    let all = [
        base,
        stream::decode(row).map(|(node, at)| stream::delta(node, at)),
        log::decode_entry(row).map(|(range, generation, at)| log::entry(range, generation, at)),
        local::decode_id_window(row).map(|(range, client)| local::id_window(range, client)),
        local::decode_record(row).map(|(range, id)| local::record(range, &id)),
        node::decode_peer(row).map(node::peer),
        node::decode_visible(row).map(node::visible),
        node::decode_watermarks(row).map(node::watermarks),
        node::decode_applied(row).map(node::applied),
        node::decode_replica(row).map(node::replica),
    ];
    all.into_iter().flatten().collect()
}

#[test]
fn row_keys() {
    fuzz(seeds(), |row| {
        let again = again(row);
        assert!(again.iter().all(|key| key == row), "{again:?}");
        !again.is_empty()
    });
}
