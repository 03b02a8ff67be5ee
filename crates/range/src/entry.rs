//! A log entry: folds and operations under one commit timestamp.
//!
//! ```text
//!   ┌─────────┬──────┬───────────┬───────┬───────┬──────────┬────────────────────────────┐
//!   │ version │ kind │ commit_ts │ range │ epoch │ keyspace │ body: segments, operations │
//!   └─────────┴──────┴───────────┴───────┴───────┴──────────┴────────────────────────────┘
//! ```
//!
//! The kind is must-understand: a replica stops at a kind it does not know. A leader proposes a new kind
//! only once every node of the cluster has the feature level for it, so every voter can apply the entry.

use bytes::Bytes;
use latitude_crdt::{LockOp, Op};
use latitude_types::{
    CommitTimestamp, Dependencies, Epoch, Key, KeySpan, KeyspaceId, Level, NodeId, OperationId,
    OriginTimestamps, RangeId, Timestamp,
};
use serde::{Deserialize, Serialize};

use crate::codec::{self, DecodeError};
use crate::command::{Audit, Expire, Split, Sweep, Transaction};
use crate::extension::{self, Extension};
use crate::freeze::Freeze;
use crate::kept::sources::KeepChanges;
use crate::purge::Purge;
use crate::span_set::SpanSet;
use crate::step::{EARLY_FINISH_TAG, Step};

const VERSION: u8 = 1;

/// The kind of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum EntryKind {
    /// Segments of a fold and operations.
    Write = 1,
    /// A node becomes an origin of the range.
    Admit = 2,
    /// An origin must stop accepting local writes.
    Seal = 3,
    /// An origin has stopped, at this origin timestamp.
    Sealed = 4,

    /// The range splits in two.
    Split = 8,

    /// Drops expired ids and tombstones in a part of the range.
    Sweep = 13,
    /// Every replica computes the checksum of its base at this log position.
    Audit = 14,
    /// Removes keys whose TTL has passed.
    Expire = 15,
    /// A sweep that keeps tombstones for longer than late writes require.
    KeepingSweep = 16,
    /// Raises the version of the range's rules.
    RaiseRules = 17,
    /// From here on, a fold that wins a register replaces its dependencies.
    ReplaceDeps = 18,
    /// The base stops changing for a merge.
    Freeze = 19,
    /// Two frozen ranges become one.
    Merge = 20,
    /// An attempt to merge ends.
    Cancel = 21,
    /// Sets how long the range keeps its changes.
    KeepChanges = 22,
    /// Drops the traces of deleted keys and replaced values.
    Purge = 23,
}

/// A log entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// Its commit timestamp, which places it in the total order. It is above that of every earlier entry in
    /// this log.
    pub commit_ts: CommitTimestamp,
    /// The range it was proposed in.
    pub range: RangeId,
    /// The range's epoch when it was proposed.
    pub epoch: Epoch,
    /// The keyspace of everything in it.
    pub keyspace: KeyspaceId,
    /// Its content.
    pub body: Body,
}

/// The content of an entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Body {
    /// Kind [`EntryKind::Write`].
    Write(Write),
    /// Kind [`EntryKind::Admit`]: this node, which was never admitted, may accept local writes from here on.
    Admit(NodeId),
    /// Also kind [`EntryKind::Admit`]: a sealed origin may accept local writes again.
    AdmitAgain(Admission),
    /// Kind [`EntryKind::Seal`]: this origin must stop.
    Seal(Admission),
    /// Kind [`EntryKind::Sealed`]: this origin has stopped, and accepted nothing above this origin timestamp.
    Sealed(Admission, Timestamp),
    /// Kind [`EntryKind::Sweep`] or [`EntryKind::KeepingSweep`]: collects the garbage of these keys.
    Sweep(Sweep),
    /// Kind [`EntryKind::Audit`]: changes nothing; every replica audits its base.
    Audit(Audit),
    /// Kind [`EntryKind::Split`]: the upper keys become a new range.
    Split(Split),
    /// Kind [`EntryKind::Expire`]: removes those of these keys that are due.
    Expire(Expire),
    /// Kind [`EntryKind::RaiseRules`]: later entries are applied by at least this version of the rules. It may
    /// have the bit [`LIVES_RULES`](crate::LIVES_RULES).
    RaiseRules(u32),
    /// Kind [`EntryKind::ReplaceDeps`]: later folds [replace dependencies](crate::Rules::folds_replace_deps). It also
    /// raises the range to [`LOSING_FOLDS_RULES`](crate::LOSING_FOLDS_RULES), so that only winners change a register.
    ReplaceDeps,
    /// Kind [`EntryKind::Freeze`]: the base ignores all later entries, until a `Cancel`.
    Freeze(Freeze),
    /// Kind [`EntryKind::Merge`]: this range and its frozen right neighbour become the range with this id.
    Merge(RangeId),
    /// Kind [`EntryKind::Cancel`]: the range with this id will never exist, unless a `Merge` came first.
    Cancel(RangeId),
    /// Kind [`EntryKind::KeepChanges`]: later entries store their changes for this long.
    KeepChanges(KeepChanges),
    /// Kind [`EntryKind::Purge`]: purges the first of these keys.
    Purge(Purge),
}

/// A node's admission as an origin. Entries that change an origin carry it, so that a late entry has no
/// effect on an origin that has been admitted again since.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Admission {
    /// The node.
    pub node: NodeId,
    /// The commit timestamp that admitted it.
    pub commit_ts: CommitTimestamp,
}

/// Folds and operations, applied in this order in one batch.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Write {
    /// Deltas to fold into the base.
    pub segments: Vec<Segment>,
    /// Log writes; the index of each is its ordinal.
    pub operations: Vec<Operation>,
}

/// A stretch of one origin's stream of local writes, to be folded into the base.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Segment {
    /// The node that accepted the local writes.
    pub origin: NodeId,
    /// The exclusive start. The segment holds every delta of the origin in the span in (`from`, `to`].
    pub from: Timestamp,
    /// The inclusive end, an origin timestamp like `from`.
    pub to: Timestamp,
    /// The keys it covers.
    pub span: KeySpan,
    /// The deltas, in the order of their origin timestamps.
    pub deltas: Vec<SegmentDelta>,
}

/// A delta in a segment.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SegmentDelta {
    /// The bytes of a [`Delta`](crate::Delta).
    Whole(Bytes),
    /// Its origin timestamp and the hash of its bytes. Reserved: no version writes or applies this.
    Stripped(Timestamp, u64),
}

/// One log write.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Operation {
    /// The id with which the write takes effect at most once.
    pub id: OperationId,
    /// The client has received final replies to all its sequences below this one, or has abandoned them. It
    /// sends none of them again, and copies still in flight need not take effect.
    pub answered_below: u64,
    /// The level it was sent at; strict and sequential writes are applied alike.
    pub level: Level,
    /// The key.
    pub key: Key,
    /// The operation.
    pub op: Op,
    /// The ids of the live elements that it removes (sets, maps, flags, siblings).
    pub removed_ids: Vec<OperationId>,
    /// The local writes that must be folded before it, such as the session's own.
    pub must_fold: OriginTimestamps,
    /// The session's dependency set.
    pub deps: Dependencies,
    /// Its TTL, its fingerprint, and its transaction or step.
    pub extensions: Vec<Extension>,
}

/// The keys at whose locks an operation must wait.
#[derive(Clone, Debug, Default)]
pub struct Accesses {
    /// Single keys, and whether it needs each of them exclusively.
    pub keys: Vec<(Key, bool)>,
    /// The spans whose keys it shares with other conditions.
    pub spans: SpanSet,
}

impl Segment {
    /// Its approximate size in bytes.
    pub fn size(&self) -> usize {
        let size = |carried: &SegmentDelta| match carried {
            SegmentDelta::Whole(bytes) => bytes.len(),
            SegmentDelta::Stripped(..) => size_of::<(Timestamp, u64)>(),
        };
        self.deltas.iter().map(size).sum()
    }
}

impl Operation {
    /// Its approximate size in bytes.
    pub fn size(&self) -> usize {
        let removed_ids = self.removed_ids.len() * size_of::<OperationId>();
        let data = self.op.traits().data_len + extension::size(&self.extensions);
        self.key.as_bytes().len() + data + removed_ids
    }

    /// Its TTL in milliseconds.
    pub fn ttl_ms(&self) -> Option<u64> {
        extension::number(&self.extensions, extension::TTL)
    }

    /// Its conditions and writes, if it is a transaction.
    pub fn transaction(&self) -> Result<Option<Transaction>, DecodeError> {
        extension::transaction(&self.extensions)
    }

    /// The hash of its client's command.
    pub fn fingerprint(&self) -> Option<u64> {
        extension::number(&self.extensions, extension::FINGERPRINT)
    }

    /// Whether it has the extension [`Extension::sum_limit`].
    pub(crate) fn limits_sums(&self) -> bool {
        self.extensions.iter().any(|extension| extension.kind == extension::SUM_LIMIT)
    }

    /// Whether it is a step of a transaction on any keys.
    pub fn is_step(&self) -> bool {
        self.extensions.iter().any(|extension| extension.kind == extension::STEP)
    }

    /// Whether it is a [`Step::EarlyFinish`]. This decodes nothing.
    pub fn is_early_finish(&self) -> bool {
        self.extensions.iter().any(|extension| {
            extension.kind == extension::STEP && extension.body.starts_with(&[EARLY_FINISH_TAG])
        })
    }

    /// Its step, if it is one.
    pub fn step(&self) -> Result<Option<Step>, DecodeError> {
        extension::step(&self.extensions)
    }

    /// The keys at whose locks it must wait.
    pub fn accesses(&self) -> Result<Accesses, DecodeError> {
        if !matches!(self.op, Op::Transact) {
            // Transactions with a condition on a lock's fence must not starve its renewal.
            let is_shared = matches!(self.op, Op::Lock(LockOp::Renew { .. }));
            let keys = vec![(self.key.clone(), !is_shared)];
            return Ok(Accesses { keys, spans: SpanSet::default() });
        }
        let part = self.checked_part()?.unwrap_or_default();
        let written = part.writes.iter().map(|write| (write.key.clone(), true));
        let keys = written.chain(part.checked_keys().map(|key| (key.clone(), false))).collect();
        Ok(Accesses { keys, spans: part.spans() })
    }

    /// The conditions and writes of its transaction, its Commit or its Prepare.
    pub(crate) fn checked_part(&self) -> Result<Option<Transaction>, DecodeError> {
        match self.step()? {
            Some(step) => Ok(step.into_part()),
            None => self.transaction(),
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Header {
    commit_ts: CommitTimestamp,
    range: RangeId,
    epoch: Epoch,
    keyspace: KeyspaceId,
}

impl Entry {
    /// Encodes the entry for the log.
    pub fn encode(&self) -> Bytes {
        let header = Header {
            commit_ts: self.commit_ts,
            range: self.range,
            epoch: self.epoch,
            keyspace: self.keyspace,
        };
        let kind = match &self.body {
            Body::Write(_) => EntryKind::Write,
            Body::Admit(_) | Body::AdmitAgain(_) => EntryKind::Admit,
            Body::Seal(_) => EntryKind::Seal,
            Body::Sealed(..) => EntryKind::Sealed,
            Body::Sweep(sweep) if sweep.keep_deletes_ms > 0 => EntryKind::KeepingSweep,
            Body::Sweep(_) => EntryKind::Sweep,
            Body::Expire(_) => EntryKind::Expire,
            Body::Audit(_) => EntryKind::Audit,
            Body::Split(_) => EntryKind::Split,
            Body::RaiseRules(_) => EntryKind::RaiseRules,
            Body::ReplaceDeps => EntryKind::ReplaceDeps,
            Body::Freeze(_) => EntryKind::Freeze,
            Body::Merge(_) => EntryKind::Merge,
            Body::Cancel(_) => EntryKind::Cancel,
            Body::KeepChanges(_) => EntryKind::KeepChanges,
            Body::Purge(_) => EntryKind::Purge,
        };
        let head = (kind as u8, header);
        let bytes = match &self.body {
            Body::Write(write) => codec::encode(VERSION, &(head, write)),
            Body::Admit(node) => codec::encode(VERSION, &(head, node)),
            Body::AdmitAgain(of) | Body::Seal(of) => codec::encode(VERSION, &(head, of)),
            Body::Sealed(of, last) => codec::encode(VERSION, &(head, of, last)),
            Body::Sweep(sweep) if kind == EntryKind::KeepingSweep => {
                codec::encode(VERSION, &(head, sweep, sweep.keep_deletes_ms))
            }
            Body::Expire(expire) if !expire.replaced.is_empty() => {
                codec::encode(VERSION, &(head, expire, &expire.replaced))
            }
            Body::Expire(expire) => codec::encode(VERSION, &(head, expire)),
            Body::Sweep(sweep) => codec::encode(VERSION, &(head, sweep)),
            Body::Audit(audit) => codec::encode(VERSION, &(head, audit)),
            Body::Split(split) => codec::encode(VERSION, &(head, split)),
            Body::RaiseRules(version) => codec::encode(VERSION, &(head, version)),
            Body::ReplaceDeps => codec::encode(VERSION, &head),
            Body::Freeze(freeze) => codec::encode(VERSION, &(head, freeze)),
            Body::Merge(into) | Body::Cancel(into) => codec::encode(VERSION, &(head, into)),
            Body::KeepChanges(setting) => codec::encode(VERSION, &(head, setting)),
            Body::Purge(purge) => codec::encode(VERSION, &(head, purge)),
        };
        bytes.into()
    }

    /// Decodes an entry.
    ///
    /// # Errors
    /// [`DecodeError::Kind`] for a kind this version does not know: the replica must stop.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let damaged = |error: crate::PostcardError| DecodeError::Damaged {
            what: "log entry",
            message: error.to_string(),
        };
        const WRITE: u8 = EntryKind::Write as u8;
        const ADMIT: u8 = EntryKind::Admit as u8;
        const SEAL: u8 = EntryKind::Seal as u8;
        const SEALED: u8 = EntryKind::Sealed as u8;
        const SPLIT: u8 = EntryKind::Split as u8;
        const SWEEP: u8 = EntryKind::Sweep as u8;
        const AUDIT: u8 = EntryKind::Audit as u8;
        const EXPIRE: u8 = EntryKind::Expire as u8;
        const KEEPING: u8 = EntryKind::KeepingSweep as u8;
        const RAISE: u8 = EntryKind::RaiseRules as u8;
        const REPLACE: u8 = EntryKind::ReplaceDeps as u8;
        const FREEZE: u8 = EntryKind::Freeze as u8;
        const MERGE: u8 = EntryKind::Merge as u8;
        const CANCEL: u8 = EntryKind::Cancel as u8;
        const KEEP: u8 = EntryKind::KeepChanges as u8;
        const PURGE: u8 = EntryKind::Purge as u8;
        match bytes {
            [
                VERSION,
                kind @ (WRITE | ADMIT | SEAL | SEALED | SPLIT | SWEEP | AUDIT | EXPIRE | KEEPING
                | RAISE | REPLACE | FREEZE | MERGE | CANCEL | KEEP | PURGE),
                rest @ ..,
            ] => {
                let (header, rest) = postcard::take_from_bytes::<Header>(rest).map_err(damaged)?;
                let Header { commit_ts, range, epoch, keyspace } = header;
                let body = match *kind {
                    WRITE => Body::Write(codec::decode_to_end("log entry", rest)?),
                    SPLIT => Body::Split(codec::decode_to_end("log entry", rest)?),
                    SWEEP => Body::Sweep(codec::decode_to_end("log entry", rest)?),
                    KEEPING => {
                        let (sweep, keep_deletes_ms) = codec::decode_to_end("log entry", rest)?;
                        Body::Sweep(Sweep { keep_deletes_ms, ..sweep })
                    }
                    EXPIRE => Body::Expire(Expire::decode(rest)?),
                    RAISE => Body::RaiseRules(codec::decode_to_end("log entry", rest)?),
                    REPLACE => {
                        codec::decode_to_end("log entry", rest).map(|()| Body::ReplaceDeps)?
                    }
                    FREEZE => Body::Freeze(codec::decode_to_end("log entry", rest)?),
                    MERGE => Body::Merge(codec::decode_to_end("log entry", rest)?),
                    CANCEL => Body::Cancel(codec::decode_to_end("log entry", rest)?),
                    KEEP => Body::KeepChanges(codec::decode_to_end("log entry", rest)?),
                    PURGE => Body::Purge(codec::decode_to_end("log entry", rest)?),
                    AUDIT => Body::Audit(codec::decode_to_end("log entry", rest)?),
                    SEAL => Body::Seal(codec::decode_to_end("log entry", rest)?),
                    SEALED => {
                        let (of, last) = codec::decode_to_end("log entry", rest)?;
                        Body::Sealed(of, last)
                    }
                    // A first admission carries only the node id.
                    _ => match postcard::take_from_bytes::<NodeId>(rest).map_err(damaged)? {
                        (node, []) => Body::Admit(node),
                        _ => Body::AdmitAgain(codec::decode_to_end("log entry", rest)?),
                    },
                };
                Ok(Self { commit_ts, range, epoch, keyspace, body })
            }
            [VERSION, kind, ..] => Err(DecodeError::Kind(*kind)),
            [found, ..] => {
                Err(DecodeError::Version { what: "log entry", found: *found, known: VERSION })
            }
            [] => Err(DecodeError::Damaged { what: "log entry", message: "it is empty".into() }),
        }
    }

    /// The entry to apply under the configuration at this log index. A split or a freeze that was proposed under a
    /// different configuration becomes an empty write.
    #[must_use]
    pub fn for_membership(self, members_at: u64) -> Self {
        match &self.body {
            Body::Split(Split { members_at: proposed, .. })
            | Body::Freeze(Freeze { members_at: proposed, .. })
                if *proposed != members_at =>
            {
                Self { body: Body::Write(Write::default()), ..self }
            }
            _ => self,
        }
    }

    /// The encoded [`Write`] of an encoded entry, if it is of that kind.
    pub(crate) fn body_of_write(bytes: &[u8]) -> Option<&[u8]> {
        let rest = bytes.strip_prefix(&[VERSION, EntryKind::Write as u8])?;
        Some(postcard::take_from_bytes::<Header>(rest).ok()?.1)
    }

    /// Whether an encoded entry is a split.
    pub fn is_split(bytes: &[u8]) -> bool {
        bytes.starts_with(&[VERSION, EntryKind::Split as u8])
    }

    /// Whether an encoded entry scans many rows when it is applied, as a sweep does.
    pub fn reads_many(bytes: &[u8]) -> bool {
        let kinds =
            [EntryKind::Sweep, EntryKind::KeepingSweep, EntryKind::KeepChanges, EntryKind::Purge];
        kinds.iter().any(|kind| bytes.starts_with(&[VERSION, *kind as u8]))
    }

    /// The audit of an encoded entry, if it is an audit entry.
    ///
    /// # Errors
    /// As [`Entry::decode`].
    pub fn audit_of(bytes: &[u8]) -> Result<Option<Audit>, DecodeError> {
        const AUDIT: u8 = EntryKind::Audit as u8;
        match bytes {
            [VERSION, AUDIT, ..] => match Self::decode(bytes)?.body {
                Body::Audit(audit) => Ok(Some(audit)),
                _ => Ok(None),
            },
            _ => Ok(None),
        }
    }

    /// The commit timestamp of an encoded entry, without decoding the rest. A new leader's clock must be above it.
    pub fn commit_ts_of(bytes: &[u8]) -> Option<CommitTimestamp> {
        match bytes {
            [VERSION, _, rest @ ..] => {
                Some(postcard::take_from_bytes::<Header>(rest).ok()?.0.commit_ts)
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use latitude_crdt::Expected;
    use latitude_types::{ClientId, OperationKind};

    use super::*;

    fn entry() -> Entry {
        let id = OperationId {
            birth: Timestamp::from_ms(5),
            client: ClientId([7; 16]),
            sequence: 3,
            kind: OperationKind::Log,
        };
        let operation = Operation {
            id,
            answered_below: 2,
            level: Level::Strict,
            key: Key::new(b"k").unwrap(),
            op: Op::Put { value: Bytes::from_static(b"v") },
            removed_ids: vec![],
            must_fold: OriginTimestamps::default(),
            deps: Dependencies::default(),
            extensions: vec![],
        };
        Entry {
            commit_ts: CommitTimestamp { time: Timestamp::from_ms(9), node: NodeId(1) },
            range: RangeId(4),
            epoch: Epoch(1),
            keyspace: KeyspaceId(16),
            body: Body::Write(Write { segments: vec![], operations: vec![operation] }),
        }
    }

    /// This size limits entries, and an entry that is larger than a message between nodes cannot be sent.
    #[test]
    fn the_size_of_an_operation_includes_its_condition_and_removed_ids() {
        let Body::Write(Write { operations, .. }) = entry().body else { panic!("it writes") };
        let operation = &operations[0];
        let of = |op, removed_ids| {
            let removed_ids = vec![operation.id; removed_ids];
            Operation { op, removed_ids, ..operation.clone() }
        };
        let value = |len| Bytes::from(vec![0; len]);
        let none = of(Op::Delete, 0).size();
        let compared = Op::CompareAndSet {
            expected: Expected::Value(value(1 << 20)),
            new_value: Some(value(1 << 10)),
        };
        assert!(of(compared, 0).size() >= none + (1 << 20) + (1 << 10));
        assert!(of(Op::Delete, 1_000).size() >= none + 1_000 * 24);
    }

    #[test]
    fn an_entry_decodes_to_itself_and_its_commit_timestamp_can_be_read_alone() {
        let bytes = entry().encode();
        assert_eq!(Entry::decode(&bytes), Ok(entry()));
        assert_eq!(Entry::commit_ts_of(&bytes), Some(entry().commit_ts));
    }

    /// The bytes on disk and on the wire. If they change, [`VERSION`] must change.
    #[test]
    fn the_layout_of_version_1_never_changes() {
        let hex = hex::encode(entry().encode());
        assert_eq!(hex, include_str!("entry_v1.hex").trim());
    }

    /// The bytes of entries that change origins, like those of a write above.
    #[test]
    fn the_layouts_of_changes_of_origins_in_version_1_never_change() {
        let commit_ts = CommitTimestamp { time: Timestamp::from_ms(7), node: NodeId(2) };
        let of = Admission { node: NodeId(3), commit_ts };
        let header = "8080801201040110";
        for (body, kind, rest) in [
            (Body::Admit(NodeId(3)), "02", "03"),
            (Body::AdmitAgain(of), "02", "038080800e02"),
            (Body::Seal(of), "03", "038080800e02"),
            (Body::Sealed(of, Timestamp::from_ms(8)), "04", "038080800e0280808010"),
        ] {
            let entry = Entry { body, ..entry() };
            let hex = hex::encode(entry.encode());
            assert_eq!(hex, format!("01{kind}{header}{rest}"));
            assert_eq!(Entry::decode(&entry.encode()), Ok(entry.clone()));
            assert_eq!(Entry::commit_ts_of(&entry.encode()), Some(entry.commit_ts));
            assert!(Entry::decode(&[&entry.encode()[..], &[0]].concat()).is_err());
        }
    }

    /// The bytes of a sweep, like those of a write above.
    #[test]
    fn the_layout_of_a_sweep_in_version_1_never_changes() {
        let mut stable = OriginTimestamps::default();
        stable.advance(NodeId(2), Timestamp::from_ms(3));
        let sweep = Sweep {
            span: KeySpan::new(b"a", Some(b"m")).unwrap(),
            ids_from: Some(Timestamp::from_ms(1)),
            work_max: 2048,
            keep_deletes_ms: 0,
            stable,
        };
        let sweep = Entry { body: Body::Sweep(sweep), ..entry() };
        let hex = hex::encode(sweep.encode());
        assert_eq!(hex, "010d8080801201040110016101016d0180808002801001028080800600");
        assert_eq!(Entry::decode(&sweep.encode()), Ok(sweep.clone()));
        assert_eq!(Entry::commit_ts_of(&sweep.encode()), Some(sweep.commit_ts));
    }

    #[test]
    fn an_audit_entry_is_recognized_and_keeps_its_layout() {
        let audit = Entry { body: Body::Audit(Audit { format: 1 }), ..entry() };
        let bytes = audit.encode();
        let hex = hex::encode(&bytes);
        assert_eq!(hex, "010e808080120104011001");
        assert_eq!(Entry::decode(&bytes), Ok(audit.clone()));
        assert_eq!(Entry::commit_ts_of(&bytes), Some(audit.commit_ts));
        assert_eq!(Entry::audit_of(&bytes), Ok(Some(Audit { format: 1 })));
        assert_eq!(Entry::audit_of(&entry().encode()), Ok(None));
    }

    #[test]
    fn an_unknown_kind_or_version_is_reported() {
        let mut bytes = entry().encode().to_vec();
        bytes[1] = 99;
        assert_eq!(Entry::decode(&bytes), Err(DecodeError::Kind(99)));
        bytes[0] = 2;
        let error = DecodeError::Version { what: "log entry", found: 2, known: 1 };
        assert_eq!(Entry::decode(&bytes), Err(error));
        assert!(Entry::decode(&[]).is_err());
    }

    #[test]
    fn a_truncated_entry_or_trailing_bytes_are_an_error() {
        let bytes = entry().encode();
        assert!(Entry::decode(&[&bytes[..], &[0]].concat()).is_err());
        for len in 0..bytes.len() {
            assert!(Entry::decode(&bytes[..len]).is_err(), "{len} of {} bytes", bytes.len());
        }
    }
}
