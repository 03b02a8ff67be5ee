//! The durable record of one local write.
//!
//! ```text
//!   ┌─────────┬───────────────────┬──────────┬──────────────────────────────────────┬──────┬──────────┐
//!   │ version │ origin, origin_ts │ range, m │ keyspace, key, op, id, removed ids … │ deps │ checksum │
//!   └─────────┴───────────────────┴──────────┴──────────────────────────────────────┴──────┴──────────┘
//! ```
//!
//! The same bytes are written to the store, sent to other nodes and carried by the entry that folds the
//! delta, so it is the same everywhere.

use bytes::Bytes;
use latitude_crdt::{Op, Write};
use latitude_types::{
    CommitTimestamp, Dependencies, Key, KeyspaceId, Level, NodeId, OperationId, RangeId, Timestamp,
    WriteTime,
};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::codec::{self, DecodeError};
use crate::extension::{self, Extension};

const VERSION: u8 = 1;
const CHECKSUM_LEN: usize = 8;
/// The memory that an overlay's three indexes and the allocator use for a delta, as measured with 200,000 adds.
const IN_OVERLAY: usize = 384;

/// The fields of an encoded delta, from its version to its key.
type Head<'a> = (u8, NodeId, Timestamp, RangeId, CommitTimestamp, KeyspaceId, &'a [u8]);

/// The fields of an encoded delta after its operation, without its dependencies.
type Tail = (OperationId, Level, Vec<OperationId>, Vec<Extension>);

/// The first two variants of [`Op`], without a copy. No other variant decodes.
#[derive(Deserialize)]
enum Overwrite<'a> {
    Put(#[expect(dead_code, reason = "the value is only skipped")] &'a [u8]),
    Delete,
}

/// One local write, as its origin accepted it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Delta {
    /// The node that accepted it.
    pub origin: NodeId,
    /// Its origin timestamp, which orders that node's stream.
    pub origin_ts: Timestamp,
    /// The range that held the key at that node and time. After a split the key decides where it is folded.
    pub range: RangeId,
    /// m: the commit timestamp that made the node an origin of that range.
    pub admitted: CommitTimestamp,
    /// The keyspace of the key.
    pub keyspace: KeyspaceId,
    /// The key.
    pub key: Key,
    /// The operation.
    pub op: Op,
    /// The id with which the write takes effect at most once.
    pub id: OperationId,
    /// Causal or eventual.
    pub level: Level,
    /// The ids of the live elements that it removes.
    pub removed_ids: Vec<OperationId>,
    /// Its TTL, or its [decision](Self::decision).
    pub extensions: Vec<Extension>,
    /// Its causal dependencies; none for an eventual write.
    pub deps: Dependencies,
}

impl Delta {
    /// The time that decides between writes to a register: the write's birth, which is below its origin
    /// timestamp. A decision counts as a write with its transaction's version.
    pub fn time(&self) -> WriteTime {
        self.decision().map_or_else(|| WriteTime::of_local_write(&self.id), |it| it.version)
    }

    /// Its TTL in milliseconds, which counts from its birth.
    pub fn ttl_ms(&self) -> Option<u64> {
        extension::number(&self.extensions, extension::TTL)
    }

    /// The write in the form in which it is merged.
    pub fn write(&self) -> Write<'_> {
        Write::local(&self.id, &self.op, &self.removed_ids)
    }

    /// Encodes the delta.
    pub fn encode(&self) -> Bytes {
        let mut bytes = codec::encode_between(&[VERSION], self, CHECKSUM_LEN);
        let sum = xxh3_64(&bytes);
        bytes.extend_from_slice(&sum.to_le_bytes());
        bytes.into()
    }

    /// Decodes a delta.
    ///
    /// # Errors
    /// [`DecodeError`] for damage, and for anything that this version does not know.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let what = "delta";
        let delta: Self = codec::decode(what, VERSION, checked(bytes)?)?;
        extension::check(what, &delta.extensions, &[extension::TTL, extension::DECISION])?;
        Ok(delta)
    }

    /// The keyspace and the key of an encoded delta, without a copy.
    ///
    /// # Errors
    /// [`DecodeError`] for damage, and for an unknown version.
    pub fn key_of(bytes: &[u8]) -> Result<(KeyspaceId, &[u8]), DecodeError> {
        let what = "delta";
        match postcard::from_bytes::<Head<'_>>(checked(bytes)?) {
            Ok((VERSION, .., keyspace, key)) => Ok((keyspace, key)),
            Ok((found, ..)) => Err(DecodeError::Version { what, found, known: VERSION }),
            Err(error) => Err(DecodeError::Damaged { what, message: error.to_string() }),
        }
    }

    /// The key of an encoded delta, whose checksum and version are not verified.
    pub(crate) fn unverified_key_of(bytes: &[u8]) -> Option<&[u8]> {
        postcard::from_bytes::<Head<'_>>(bytes).ok().map(|(.., key)| key)
    }

    /// The birth of an encoded put or delete without a TTL, whose checksum and version are not verified.
    pub(crate) fn birth_of_overwrite(bytes: &[u8]) -> Option<Timestamp> {
        let (.., (id, .., extensions)): (Head<'_>, Overwrite<'_>, Tail) =
            postcard::from_bytes(bytes).ok()?;
        extension::number(&extensions, extension::TTL).is_none().then_some(id.birth)
    }

    /// The origin timestamp of an encoded delta, whose checksum is not verified.
    pub(crate) fn origin_ts_of(bytes: &[u8]) -> Option<Timestamp> {
        let (_, origin_ts): (NodeId, _) =
            postcard::from_bytes(bytes.strip_prefix(&[VERSION])?).ok()?;
        Some(origin_ts)
    }

    /// The approximate memory that it takes in an overlay, in bytes.
    pub fn size(&self) -> usize {
        size_of::<Self>()
            + IN_OVERLAY
            + self.key.as_bytes().len()
            + self.op.traits().data_len
            + handles_len(&self.op)
            + self.removed_ids.len() * size_of::<OperationId>()
            + extension::size(&self.extensions)
            + self.deps.size()
    }
}

/// The most memory that the lists of an edit take in addition to its data. It exceeds the data of short names.
fn handles_len(op: &Op) -> usize {
    let Op::Edit(edit) = op else { return 0 };
    edit.names().count() * 2 * size_of::<Bytes>()
}

/// Verifies the checksum of an encoded delta, and returns the bytes before it.
fn checked(bytes: &[u8]) -> Result<&[u8], DecodeError> {
    let damaged = |message: &str| DecodeError::Damaged { what: "delta", message: message.into() };
    let (body, sum) =
        bytes.split_last_chunk::<CHECKSUM_LEN>().ok_or_else(|| damaged("it is truncated"))?;
    if xxh3_64(body) != u64::from_le_bytes(*sum) {
        return Err(damaged("its checksum is wrong"));
    }
    Ok(body)
}

#[cfg(test)]
mod tests {
    use latitude_types::{ClientId, Epoch, OperationKind};
    use proptest::prelude::*;

    use super::*;

    fn delta() -> Delta {
        let id = OperationId {
            birth: Timestamp::from_ms(5),
            client: ClientId([7; 16]),
            sequence: 3,
            kind: OperationKind::Local,
        };
        let mut deps = Dependencies::default();
        deps.add_log(
            RangeId(4),
            Epoch(1),
            CommitTimestamp { time: Timestamp::from_ms(3), node: NodeId(1) },
        );
        Delta {
            origin: NodeId(2),
            origin_ts: Timestamp::from_ms(9),
            range: RangeId(4),
            admitted: CommitTimestamp { time: Timestamp::from_ms(1), node: NodeId(1) },
            keyspace: KeyspaceId(16),
            key: Key::new(b"k").unwrap(),
            op: Op::Put { value: Bytes::from_static(b"v") },
            id,
            level: Level::Causal,
            removed_ids: vec![],
            extensions: vec![],
            deps,
        }
    }

    /// The bytes on disk, on the wire and in the log. If they change, [`VERSION`] must change.
    #[test]
    fn the_layout_of_version_1_never_changes() {
        let hex = hex::encode(delta().encode());
        assert_eq!(hex, include_str!("delta_v1.hex").trim());
        assert_eq!(Delta::decode(&delta().encode()), Ok(delta()));
        assert_eq!(
            Delta::key_of(&delta().encode()),
            Ok((delta().keyspace, delta().key.as_bytes()))
        );
    }

    fn decision(key: &[u8], origin_ms: u64) -> Delta {
        let commit_ts = CommitTimestamp { time: Timestamp::from_ms(7), node: NodeId(1) };
        let (version, last) = (WriteTime::of_log_write(commit_ts, 0), Timestamp::from_ms(10));
        let mut decision = Delta {
            origin_ts: Timestamp::from_ms(origin_ms),
            key: Key::new(key).unwrap(),
            op: Op::Transact,
            id: OperationId { kind: OperationKind::Log, ..delta().id },
            extensions: vec![Extension::decision(crate::Decision {
                version,
                last,
                fingerprint: Some(5),
            })],
            ..delta()
        };
        decision.deps.seen.advance(NodeId(3).decisions(), Timestamp::from_ms(2));
        decision
    }

    #[test]
    fn the_layout_of_a_decision_never_changes() {
        let stored = include_str!("decision.hex").trim();
        assert_eq!(hex::encode(decision(b"k", 9).encode()), stored);
        assert_eq!(Delta::decode(&hex::decode(stored).unwrap()), Ok(decision(b"k", 9)));
    }

    #[test]
    fn a_decision_is_used_only_with_the_last_one_of_its_transaction() {
        let mut overlay = crate::Overlay::default();
        overlay.insert(decision(b"a", 9).into());
        overlay.insert(decision(b"b", 10).into());
        for _ in 0..2 {
            let all = latitude_types::KeySpan::all();
            let used = |ms| overlay.visible(&all, |_| Timestamp::from_ms(ms)).keys().count();
            assert_eq!([9, 10].map(used), [0, 2]);
            overlay.index();
        }
    }

    #[test]
    fn the_write_time_of_a_delta_is_its_birth() {
        assert!(delta().time().time < delta().origin_ts);
        let log = CommitTimestamp { time: Timestamp::from_ms(5), node: NodeId(1) };
        assert!(WriteTime::of_log_write(log, 0) > delta().time(), "at equal times the log wins");
    }

    proptest! {
        #[test]
        fn a_changed_byte_or_a_missing_one_is_noticed(at in any::<prop::sample::Index>(), flip in 1u8..) {
            let mut bytes = delta().encode().to_vec();
            let at = at.index(bytes.len());
            prop_assert!(Delta::decode(&bytes[..at]).is_err());
            bytes[at] ^= flip;
            prop_assert!(Delta::decode(&bytes).is_err());
            prop_assert!(Delta::key_of(&bytes).is_err());
        }
    }
}
