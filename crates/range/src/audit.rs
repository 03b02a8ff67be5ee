//! Checks whether the replicas of a range hold the same data, with a checksum of the base at one index.
//!
//! ```text
//!   ... entry, entry, [Audit] entry ...        every replica, right after it applied that entry:
//!                        │
//!                        └─▶ snapshot ─▶ row, row, row ─▶ Auditor ─▶ Audited { checksum, rows, keys }
//! ```
//!
//! The checksum covers:
//!
//! - the metadata: span, epoch, origins with their folded timestamps, last commit timestamp, GC commit
//!   timestamp;
//! - the stored results of log writes, and the records of transactions;
//! - values with their commit timestamps, versions and live ids, tombstones, and the ids and kept changes beside keys.
//!
//! It omits data in which healthy replicas may differ (pitfall 25):
//!
//! - the dependencies of values and records, which each node may trim at its own pace;
//! - everything outside the base: unfolded deltas, watermarks, closed timestamps, the applied position.

use std::collections::{BTreeMap, BTreeSet};

use latitude_storage::key::{self, base::RowKind};
use latitude_types::{Dependencies, RangeId};

use crate::codec::DecodeError;
use crate::image::ImageChecksum;
use crate::meta::RangeMeta;
use crate::record::Record;
use crate::row::ValueRow;

/// The format of the checksum. It rises with every change, so that two formats are never compared.
pub const AUDIT_FORMAT: u32 = 1;

/// The result of an audit of a replica's base.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Audited {
    /// The checksum of all rows, in order.
    pub checksum: u64,
    /// The number of rows.
    pub rows: u64,
    /// The number of keys that exist.
    pub keys: u64,
}

/// Computes the checksum from the rows of a range's base: those of its [`image_spans`](crate::image_spans), in order.
#[derive(Clone)]
pub struct Auditor {
    range: RangeId,
    checksum: ImageChecksum,
    rows: u64,
    keys: u64,
}

impl Auditor {
    /// An auditor without rows.
    pub fn new(range: RangeId) -> Self {
        let mut checksum = ImageChecksum::default();
        checksum.add(b"audit", &AUDIT_FORMAT.to_le_bytes());
        Self { range, checksum, rows: 0, keys: 0 }
    }

    /// Adds the next row.
    ///
    /// # Errors
    /// The row is unknown to this version or unreadable: the base is damaged.
    pub fn add(&mut self, row_key: &[u8], row: &[u8]) -> Result<(), DecodeError> {
        if row_key == key::local::applied(self.range) {
            return Ok(());
        }
        if row_key == key::local::meta(self.range) {
            let meta = RangeMeta { gc_deps: Dependencies::default(), ..RangeMeta::decode(row)? };
            self.hash_row(row_key, &meta.encode());
        } else if key::local::decode_id_window(row_key).is_some()
            || row_key == key::local::sweep_times(self.range)
            || row_key == key::local::keeping(self.range)
        {
            self.hash_row(row_key, row);
        } else if key::local::decode_record(row_key).is_some() {
            let record = Record { deps: Dependencies::default(), ..Record::decode(row)? };
            self.hash_row(row_key, &record.encode());
        } else {
            let what = "key of a row";
            let message = || format!("{row_key:02x?} has an unknown format");
            let decoded = key::base::decode(row_key);
            match decoded.ok_or_else(|| DecodeError::Damaged { what, message: message() })?.kind {
                RowKind::Id(_) | RowKind::Change(_) => self.hash_row(row_key, row),
                RowKind::Value => {
                    let value =
                        ValueRow { deps: Dependencies::default(), ..ValueRow::decode(row)? };
                    self.keys += u64::from(value.exists());
                    self.hash_row(row_key, &value.encode());
                }
            }
        }
        Ok(())
    }

    fn hash_row(&mut self, row_key: &[u8], row: &[u8]) {
        self.checksum.add(row_key, row);
        self.rows += 1;
    }

    /// The result for all added rows.
    pub fn finish(self) -> Audited {
        Audited { checksum: self.checksum.value(), rows: self.rows, keys: self.keys }
    }
}

/// The replicas whose result differs from the most common one. Returns all of them on a tie, because the
/// correct result is then unknown.
pub fn differing<R: Ord + Copy>(audited: &BTreeMap<R, Audited>) -> BTreeSet<R> {
    let mut holders: BTreeMap<Audited, usize> = BTreeMap::new();
    audited.values().for_each(|content| *holders.entry(*content).or_default() += 1);
    let most = holders.values().copied().max().unwrap_or(0);
    let mut held_by_most = holders.iter().filter(|(_, count)| **count == most);
    let right = match (held_by_most.next(), held_by_most.next()) {
        (Some((content, _)), None) => Some(*content),
        _ => None,
    };
    let differs = |content: &Audited| Some(*content) != right;
    audited.iter().filter(|(_, content)| differs(content)).map(|(replica, _)| *replica).collect()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use latitude_crdt::Content;
    use latitude_storage::key::{base, local};
    use latitude_types::{
        ClientId, CommitTimestamp, Epoch, Key, KeySpan, KeyspaceId, NodeId, OperationId,
        OperationKind, Timestamp, WriteTime,
    };

    use super::*;
    use crate::meta::{Origin, OriginState};

    const KEYSPACE: KeyspaceId = KeyspaceId(16);

    fn commit_ts(ms: u64) -> CommitTimestamp {
        CommitTimestamp { time: Timestamp::from_ms(ms), node: NodeId(1) }
    }

    fn deps() -> Dependencies {
        let mut deps = Dependencies::default();
        deps.seen.advance(NodeId(3), Timestamp::from_ms(7));
        deps.add_log(RangeId(9), Epoch(1), commit_ts(6));
        deps
    }

    fn meta() -> RangeMeta {
        let mut meta = RangeMeta::new(RangeId(4), KEYSPACE, KeySpan::all(), 1024, false);
        meta.last_commit_ts = commit_ts(20);
        meta.gc_commit_ts = commit_ts(3);
        meta.origins = vec![Origin {
            node: NodeId(2),
            state: OriginState::Active,
            admitted: commit_ts(1),
            folded: Timestamp::from_ms(8),
            last: None,
        }];
        meta
    }

    fn value() -> ValueRow {
        ValueRow {
            commit_ts: commit_ts(9),
            ordinal: 2,
            version: WriteTime::of_log_write(commit_ts(9), 2),
            content: Content::Plain(Bytes::from_static(b"v")),
            extensions: vec![],
            deps: Dependencies::default(),
        }
    }

    fn id() -> OperationId {
        let birth = Timestamp::from_ms(5);
        OperationId { birth, client: ClientId([7; 16]), sequence: 3, kind: OperationKind::Local }
    }

    /// The rows of a small base, in order: metadata, applied position, an answer, a value, an id, a deleted key.
    fn rows(meta: &RangeMeta, value: &ValueRow) -> Vec<(Vec<u8>, Vec<u8>)> {
        let (a, b) = (Key::new(b"a").unwrap(), Key::new(b"b").unwrap());
        let deleted = ValueRow { content: Content::Deleted, ..value.clone() };
        vec![
            (local::meta(meta.id), meta.encode()),
            (local::applied(meta.id), b"anything".to_vec()),
            (local::id_window(meta.id, ClientId([7; 16])), b"answers".to_vec()),
            (base::value_key(KEYSPACE, &a), value.encode()),
            (base::id_key(KEYSPACE, &a, &id()), vec![1, 0]),
            (base::value_key(KEYSPACE, &b), deleted.encode()),
        ]
    }

    fn audited(rows: &[(Vec<u8>, Vec<u8>)]) -> Audited {
        let mut auditor = Auditor::new(RangeId(4));
        rows.iter().for_each(|(key, row)| auditor.add(key, row).unwrap());
        auditor.finish()
    }

    /// Nodes of different versions compare these checksums. If one changes, [`AUDIT_FORMAT`] must change.
    #[test]
    fn the_checksum_of_format_1_never_changes() {
        let audited = audited(&rows(&meta(), &value()));
        assert_eq!((audited.rows, audited.keys), (5, 1));
        assert_eq!(format!("{:016x}", audited.checksum), "645bd1414ae9bb55");
    }

    /// Pitfall 25: data that each replica trims at its own pace must not change the checksum.
    #[test]
    fn the_checksum_omits_dependencies_and_the_applied_position() {
        let expected = audited(&rows(&meta(), &value()));
        let meta = RangeMeta { gc_deps: deps(), ..meta() };
        let mut same = rows(&meta, &ValueRow { deps: deps(), ..value() });
        same[1].1 = b"anything else".to_vec();
        assert_ne!(same, rows(&self::meta(), &value()));
        assert_eq!(audited(&same), expected);
    }

    #[test]
    fn any_other_change_alters_the_checksum() {
        let usual = rows(&meta(), &value());
        let expected = audited(&usual);
        let folded = |ms| {
            let mut meta = meta();
            meta.origins[0].folded = Timestamp::from_ms(ms);
            meta
        };
        let other_values = [
            ValueRow { commit_ts: commit_ts(10), ..value() },
            ValueRow { ordinal: 3, ..value() },
            ValueRow { version: WriteTime::of_log_write(commit_ts(8), 2), ..value() },
            ValueRow { content: Content::Counter(1), ..value() },
        ];
        let other_metas = [
            RangeMeta { last_commit_ts: commit_ts(21), ..meta() },
            RangeMeta { epoch: Epoch(2), ..meta() },
            RangeMeta { gc_commit_ts: commit_ts(4), ..meta() },
            RangeMeta { floor: commit_ts(4), ..meta() },
            folded(9),
        ];
        let mut others: Vec<_> = other_values.iter().map(|value| rows(&meta(), value)).collect();
        others.extend(other_metas.iter().map(|meta| rows(meta, &value())));
        for at in [2, 4] {
            let mut other = usual.clone();
            other[at].1.push(9);
            others.push(other);
        }
        for at in [0, 2, 3, 4, 5] {
            let mut other = usual.clone();
            other.remove(at);
            others.push(other);
        }
        for other in others {
            assert_ne!(audited(&other).checksum, expected.checksum, "{other:?}");
        }
    }

    #[test]
    fn a_row_that_cannot_be_read_is_an_error() {
        let usual = rows(&meta(), &value());
        for at in [0, 3] {
            let mut auditor = Auditor::new(RangeId(4));
            assert!(auditor.add(&usual[at].0, b"\x01garbage").is_err());
        }
        let mut auditor = Auditor::new(RangeId(4));
        let mut unknown = usual[3].0.clone();
        *unknown.last_mut().unwrap() = 5;
        assert!(auditor.add(&unknown, &usual[3].1).is_err());
    }

    #[test]
    fn the_most_common_result_decides_which_replicas_differ() {
        let of = |checksums: &[u64]| {
            let content = |checksum: &u64| Audited { checksum: *checksum, rows: 1, keys: 1 };
            let audited = (1..).zip(checksums.iter().map(content)).collect();
            differing::<u32>(&audited).into_iter().collect::<Vec<_>>()
        };
        assert_eq!(of(&[]), [0; 0]);
        assert_eq!(of(&[7]), [0; 0]);
        assert_eq!(of(&[7, 7, 7]), [0; 0]);
        assert_eq!(of(&[7, 8, 7]), [2]);
        assert_eq!(of(&[7, 8, 7, 9, 7]), [2, 4]);
        assert_eq!(of(&[7, 8]), [1, 2], "a tie");
        assert_eq!(of(&[7, 8, 8, 7, 9]), [1, 2, 3, 4, 5]);
    }
}
