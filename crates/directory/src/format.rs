//! The encoding of records: a version byte, then the fields in order.
//!
//! | version | encodes |
//! | --- | --- |
//! | 3 | ranges at rest, nodes that are up, keyspaces |
//! | 4 | also the pending change of a range's replicas, and the state of a node |
//! | 5 | also a range's reservation for a merge, and the facts about its first key |
//!
//! A record uses the lowest version that can represent it, so equal records have equal bytes.

use latitude_types::{Generation, KEY_LEN_MAX};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::change::Change;
use crate::merges::MergeFields;
use crate::record::{KeyspaceRecord, NodeRecord, NodeState, RangeRecord, RecordError, key};

const REST: u8 = 3;
const CHANGES: u8 = 4;
const MERGES: u8 = 5;

/// The feature level of the previous release, 0.6. This version always has its features, and refuses older peers.
pub const LEVEL_MIN: u32 = 9;

/// The feature level of release 0.7. Its formats wait for `init` or `admin upgrade finish`.
pub const RELEASE_0_7_LEVEL: u32 = 10;

/// The highest feature level that this version knows.
pub const LEVEL: u32 = RELEASE_0_7_LEVEL;

/// Serializes a field that version 3 lacks as zero bytes, and fails unless it has its default value. A node's
/// own store holds some records without a version byte, which must keep the layout of version 3.
pub(crate) mod bare {
    use serde::ser::Error;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(crate) fn serialize<T, S>(value: &T, serializer: S) -> Result<S::Ok, S::Error>
    where
        T: Default + PartialEq,
        S: Serializer,
    {
        match *value == T::default() {
            true => ().serialize(serializer),
            false => Err(S::Error::custom("a record that is changing needs a version")),
        }
    }

    pub(crate) fn deserialize<'de, T, D>(deserializer: D) -> Result<T, D::Error>
    where
        T: Default,
        D: Deserializer<'de>,
    {
        <()>::deserialize(deserializer).map(|()| T::default())
    }
}

/// Encodes `at_rest` as version 3 if `more` is the default, and otherwise both as version 4.
fn encode<T: Serialize, M: Serialize + Default + PartialEq>(at_rest: &T, more: &M) -> Vec<u8> {
    let bytes = match *more == M::default() {
        true => postcard::serialize_with_flavor(at_rest, vec![REST]),
        false => postcard::serialize_with_flavor(&(at_rest, more), vec![CHANGES]),
    };
    bytes.expect("our records serialize")
}

fn decode<T: DeserializeOwned, M: DeserializeOwned + Default>(
    what: &'static str,
    bytes: &[u8],
    newest: u8,
) -> Result<(T, M), RecordError> {
    let fail = |message: String| RecordError { what, message };
    let unreadable = |error: postcard::DeserializerError<_, _>| fail(error.to_string());
    match bytes {
        [REST, rest @ ..] => {
            postcard::from_bytes(rest).map(|record| (record, M::default())).map_err(unreadable)
        }
        [CHANGES, rest @ ..] if newest >= CHANGES => postcard::from_bytes(rest).map_err(unreadable),
        [version, ..] => Err(fail(format!(
            "it has version {version}; this build of Latitude supports up to {newest}"
        ))),
        [] => Err(fail("it is empty".into())),
    }
}

impl NodeRecord {
    /// Encodes the record as a value of the meta range.
    pub fn encode(&self) -> Vec<u8> {
        encode(&Self { state: NodeState::Up, ..self.clone() }, &self.state)
    }

    /// Decodes a value of the meta range.
    pub fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let (record, state): (Self, _) = decode("a node", bytes, CHANGES)?;
        Ok(Self { state, ..record })
    }
}

impl KeyspaceRecord {
    /// Encodes the record as a value of the meta range.
    pub fn encode(&self) -> Vec<u8> {
        encode(self, &())
    }

    /// Decodes a value of the meta range.
    pub fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let (record, ()): (Self, _) = decode("a keyspace", bytes, REST)?;
        if record.name.len() > KEY_LEN_MAX - key::KEYSPACE.len() {
            let message = format!("its name has {} bytes", record.name.len());
            return Err(RecordError { what: "a keyspace", message });
        }
        Ok(record)
    }
}

impl RangeRecord {
    /// Encodes the record as a value of the meta range.
    pub fn encode(&self) -> Vec<u8> {
        let (at_rest, merges) =
            (Self { change: Change::default(), ..self.clone() }, self.change.merges);
        if merges == MergeFields::default() {
            return encode(&at_rest, &self.change);
        }
        postcard::serialize_with_flavor(&(at_rest, &self.change, merges), vec![MERGES])
            .expect("our records serialize")
    }

    /// Decodes a value of the meta range.
    pub fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let ((record, mut change), merges): ((Self, Change), _) = match bytes {
            [MERGES, rest @ ..] => postcard::from_bytes(rest)
                .map_err(|error| RecordError { what: "a range", message: error.to_string() })?,
            _ => (decode("a range", bytes, MERGES)?, MergeFields::default()),
        };
        change.merges = merges;
        let record = Self { change, ..record };
        if record.last_generation() == Generation(u32::MAX) {
            let message = "no generation is left for its next replica".into();
            return Err(RecordError { what: "a range", message });
        }
        Ok(record)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use latitude_crdt::ValueType;
    use latitude_types::{Epoch, KeySpan, KeyspaceId, Level, NodeId, RangeId, StoreId};

    use super::*;
    use crate::Directory;
    use crate::change::Placement;
    use crate::change::tests::{nodes, replicas};
    use crate::record::{Address, KeyspaceState, RegionReplicas};

    fn range() -> RangeRecord {
        RangeRecord {
            id: RangeId(7),
            epoch: Epoch(2),
            keyspace: KeyspaceId(16),
            span: KeySpan::new(b"a", Some(b"m")).unwrap(),
            voters: replicas(&[(1, 1), (2, 1), (3, 1)]),
            learners: replicas(&[(4, 2)]),
            value_type: ValueType::Register,
            value_len_max: 1 << 20,
            log_only: false,
            change: Change::default(),
        }
    }

    pub(crate) fn node() -> NodeRecord {
        NodeRecord {
            id: NodeId(3),
            store: StoreId([7; 16]),
            region: "eu".into(),
            zone: "a".into(),
            address: Address {
                default: "h:1".into(),
                from_region: vec![("us".into(), "g:2".into())],
            },
            state: NodeState::Up,
        }
    }

    pub(crate) fn keyspace() -> KeyspaceRecord {
        KeyspaceRecord {
            id: KeyspaceId(16),
            name: "things".into(),
            state: KeyspaceState::Active,
            ranges: vec![RangeId(7)],
            place: vec![RegionReplicas { region: "eu".into(), replicas: 3 }],
            learners: vec![],
            value_type: ValueType::Register,
            default_level: Level::Sequential,
            log_only: false,
            value_len_max: 1 << 20,
            options: Default::default(),
        }
    }

    /// Released versions have written these bytes, so the encoding must not change.
    #[test]
    fn a_range_at_rest_and_a_node_that_takes_part_are_written_as_version_3() {
        let range = range();
        assert_eq!(hex::encode(range.encode()), "03070210016101016d030101020103010104020080804000");
        assert_eq!(RangeRecord::decode(&range.encode()), Ok(range));
        let node = node();
        assert_eq!(
            hex::encode(node.encode()),
            "030307070707070707070707070707070707026575016103683a310102757303673a32"
        );
        assert_eq!(NodeRecord::decode(&node.encode()), Ok(node));
    }

    #[test]
    fn the_row_of_a_child_shrinks_its_parent_and_the_row_of_the_parent_stays() {
        let created = |id, epoch, start: &str, end: &str| RangeRecord {
            id: RangeId(id),
            epoch: Epoch(epoch),
            span: KeySpan::new(start.as_bytes(), Some(end.as_bytes())).unwrap(),
            ..range()
        };
        let records = [
            created(7, 1, "a", "z"),
            created(8, 2, "m", "z"),
            created(9, 3, "g", "m"),
            created(10, 3, "t", "z"),
        ];
        let of_dropped = RangeRecord { keyspace: KeyspaceId(17), ..created(11, 2, "m", "z") };
        let mut rows: Vec<_> = records
            .iter()
            .chain([&of_dropped])
            .map(|record| (key::range(record.id), record.encode()))
            .collect();
        rows.extend([
            (key::keyspace("things"), keyspace().encode()),
            (key::splits(), b"true".to_vec()),
        ]);
        let meta = RangeRecord { id: RangeId::META, keyspace: KeyspaceId::META, ..range() };
        let directory = Directory::from_rows(
            5,
            meta.clone(),
            rows.iter().map(|(key, row)| (key.as_bytes(), &row[..])),
        )
        .unwrap();
        let span = KeySpan::new(b"b", None).unwrap();
        let found = directory
            .ranges_in(KeyspaceId(16), &span)
            .map(|of| format!("{} {} {}", of.id, of.epoch.0, of.span));
        assert_eq!(
            found.collect::<Vec<_>>(),
            ["r7 3 [a, g)", "r9 3 [g, m)", "r8 3 [m, t)", "r10 3 [t, z)"]
        );
        assert_eq!(directory.range(of_dropped.id), None);
        for record in records {
            assert_eq!(
                directory.stored(directory.range(record.id).unwrap()),
                Some(record.encode())
            );
        }
        let rows = directory.rows();
        assert_eq!(
            Directory::from_rows(5, meta, rows.iter().map(|(key, row)| (&key[..], &row[..]))),
            Ok(directory)
        );
    }

    #[test]
    fn pending_changes_are_written_as_version_4() {
        let next = Placement {
            voters: replicas(&[(1, 1), (2, 1), (5, 3)]),
            learners: replicas(&[(4, 2)]),
        };
        let range = range().begin(next, &nodes(&[1, 2, 3, 4, 5])).unwrap();
        assert_eq!(
            hex::encode(range.encode()),
            "04070210016101016d03010102010301010402008080400001030101020105030104020000"
        );
        assert_eq!(RangeRecord::decode(&range.encode()), Ok(range));
        let node = node().leave().unwrap();
        assert_eq!(
            hex::encode(node.encode()),
            "040307070707070707070707070707070707026575016103683a310102757303673a3201"
        );
        assert_eq!(NodeRecord::decode(&node.encode()), Ok(node));
    }

    /// A node's own store holds records without a version byte, in the layout of version 3.
    #[test]
    fn an_unversioned_record_has_the_layout_of_version_3_or_fails() {
        let (range, node) = (range(), node());
        assert_eq!(postcard::to_vec(&range).unwrap(), range.encode()[1..]);
        assert_eq!(postcard::to_vec(&node).unwrap(), node.encode()[1..]);
        assert!(postcard::to_vec(&node.leave().unwrap()).is_err());
    }

    #[test]
    fn a_version_that_is_not_known_is_refused() {
        let mut bytes = range().encode();
        bytes[0] = 6;
        let error = RangeRecord::decode(&bytes).unwrap_err();
        assert_eq!(error.message, "it has version 6; this build of Latitude supports up to 5");
        assert!(RangeRecord::decode(&[]).is_err());
        assert!(KeyspaceRecord::decode(&[CHANGES]).is_err(), "keyspaces have no version 4");
    }

    /// The key of such a keyspace's row would be too long.
    #[test]
    fn a_keyspace_with_a_name_longer_than_a_key_is_refused() {
        for (len, is_read) in [(64, true), (4087, true), (4088, false)] {
            let keyspace = KeyspaceRecord { name: "n".repeat(len), ..keyspace() };
            assert_eq!(KeyspaceRecord::decode(&keyspace.encode()).is_ok(), is_read, "{len}");
        }
    }

    #[test]
    fn a_range_whose_next_replica_could_have_no_generation_is_refused() {
        let mut range = range();
        range.learners = replicas(&[(4, u32::MAX - 1)]);
        assert_eq!(RangeRecord::decode(&range.encode()), Ok(range.clone()));
        range.learners = replicas(&[(4, u32::MAX)]);
        assert!(RangeRecord::decode(&range.encode()).is_err());
    }
}
