//! Fuzzes the records of the meta range, which may come from another node or a damaged store.

use latitude_kit::fuzz::fuzz;
use latitude_types::{Generation, NodeId, RangeId};

use crate::change::tests::{nodes, record, replicas};
use crate::format::tests::{keyspace, node};
use crate::{
    Directory, DirectoryError, Ending, KeyspaceRecord, Move, NodeRecord, Placement, RangeRecord,
    key,
};

fn moving() -> Move {
    Move {
        range: RangeId(7),
        generation: Generation(2),
        reason: "command".into(),
        from: Some(NodeId(3)),
        to: Some(NodeId(4)),
        bytes: 7,
        began_ms: 1_000,
        ended: Some((2_000, Ending::Done)),
    }
}

fn seeds() -> Vec<Vec<u8>> {
    let resting = record(&[(1, 1), (2, 1), (3, 1)]);
    let next = Placement { voters: replicas(&[(1, 1), (2, 1), (4, 2)]), learners: vec![] };
    let changing = resting.begin(next, &nodes(&[1, 2, 3, 4])).unwrap();
    let leaving = node().leave().unwrap();
    vec![
        resting.encode(),
        changing.encode(),
        node().encode(),
        leaving.encode(),
        keyspace().encode(),
        moving().encode(),
        Move { ended: None, ..moving() }.encode(),
    ]
}

/// Builds a directory from fixed rows and one row with this prefix and value.
fn directory(prefix: &str, value: &[u8]) -> Result<Directory, DirectoryError> {
    let mut rows = vec![
        (key::keyspace("things").as_bytes().to_vec(), keyspace().encode()),
        (key::range(RangeId(7)).as_bytes().to_vec(), record(&[(1, 1), (3, 1)]).encode()),
    ];
    rows.push((format!("{prefix}x").into_bytes(), value.to_vec()));
    from_rows(&rows)
}

fn from_rows(rows: &[(Vec<u8>, Vec<u8>)]) -> Result<Directory, DirectoryError> {
    let rows = rows.iter().map(|(key, value)| (&key[..], &value[..]));
    Directory::from_rows(9, record(&[(1, 1)]), rows)
}

#[test]
fn records() {
    fuzz(seeds(), |value| {
        let prefixes = [key::NODE, key::KEYSPACE, key::RANGE, key::MOVE];
        for directory in prefixes.iter().filter_map(|prefix| directory(prefix, value).ok()) {
            assert_eq!(from_rows(&directory.rows()), Ok(directory.clone()));
            for range in directory.ranges() {
                let _ = (range.next_generation(), range.cancel());
                for moving in directory.moves() {
                    let _ = (moving.key(), moving.stage(Some(range)));
                }
            }
        }
        NodeRecord::decode(value).is_ok()
            || KeyspaceRecord::decode(value).is_ok()
            || RangeRecord::decode(value).is_ok()
            || Move::decode(value).is_ok()
            || crate::Retired::decode(value).is_ok()
    });
}
