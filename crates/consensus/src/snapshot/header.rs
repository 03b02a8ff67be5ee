//! The header of a snapshot: sent before its rows, and kept while it is installed.

use std::io;

use bytes::Bytes;
use latitude_range::{NEWEST_RULES, RangeMeta};
use latitude_storage::{Column, View, key};
use latitude_types::{RangeId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::types::{LogId, StoredMembership, TypeConfig};
use crate::wire;

/// The header of a snapshot.
///
/// Most fields repeat data from the rows, and must match them. The header allows a check before any row
/// arrives.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Header {
    /// The range, its epoch and span, last commit timestamp, floor, origins, marks of dropped records, and feature
    /// level.
    pub(crate) meta: RangeMeta,
    /// The last entry applied.
    pub(crate) last: LogId,
    /// The configuration at that time.
    pub(crate) membership: StoredMembership,
    /// A closed timestamp at that entry, above the one that the last commit timestamp implies.
    pub(crate) closed: Option<ClosedTime>,
}

/// A closed timestamp of a range. It holds at every replica that has applied the entry at this term and
/// index.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ClosedTime {
    pub(crate) term: u64,
    pub(crate) index: u64,
    pub(crate) time: Timestamp,
}

/// The header as it is sent and stored.
#[derive(Serialize, Deserialize)]
struct Stored {
    /// The row of the metadata, with its own version byte.
    meta: Bytes,
    applied: wire::AppliedRow,
    closed: Option<ClosedTime>,
}

impl Header {
    /// The header of a snapshot of a range's base in `view`; `None` if nothing is applied.
    pub(crate) fn read(range: RangeId, view: &dyn View) -> io::Result<Option<Self>> {
        let get = |key: Vec<u8>| view.get(Column::Base, &key).map_err(io::Error::other);
        let (Some(meta), Some(applied)) =
            (get(key::local::meta(range))?, get(key::local::applied(range))?)
        else {
            return Ok(None);
        };
        let meta = RangeMeta::decode(&meta).map_err(io::Error::other)?;
        let (last, membership) = wire::decode::<wire::AppliedRow>(&applied)?.into_parts();
        Ok(last.map(|last| Self { meta, last, membership, closed: None }))
    }

    pub(crate) fn encode(&self) -> Bytes {
        wire::encode(&Stored {
            meta: self.meta.encode().into(),
            applied: self.applied_row(),
            closed: self.closed,
        })
        .into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> io::Result<Self> {
        let Stored { meta, applied, closed } = wire::decode(bytes)?;
        let meta = RangeMeta::decode(&meta).map_err(io::Error::other)?;
        let (last, membership) = applied.into_parts();
        let last =
            last.ok_or_else(|| io::Error::other("the snapshot header has no applied entry"))?;
        Ok(Self { meta, last, membership, closed })
    }

    /// The row of the base with the applied position.
    pub(crate) fn applied_row(&self) -> wire::AppliedRow {
        wire::AppliedRow::new(Some(&self.last), &self.membership)
    }

    /// The metadata in openraft's form.
    pub(crate) fn raft_meta(&self) -> openraft::alias::SnapshotMetaOf<TypeConfig> {
        openraft::alias::SnapshotMetaOf::<TypeConfig> {
            last_log_id: Some(self.last),
            last_membership: self.membership.clone(),
        }
    }

    /// Returns the reason why a replica with the metadata `own` cannot install this snapshot, if there is
    /// one.
    pub(crate) fn mismatch_with(&self, own: &RangeMeta) -> Option<String> {
        let RangeMeta { id, keyspace, span, .. } = &self.meta;
        if (id, keyspace) != (&own.id, &own.keyspace) {
            return Some(format!(
                "the snapshot is for {id} in keyspace {keyspace}, but this replica belongs to {}",
                own.id
            ));
        }
        // A split raises the epoch and lowers the end of the span. Either the snapshot or the replica may be
        // the later one.
        let (earlier, later) =
            if self.meta.epoch < own.epoch { (span, &own.span) } else { (&own.span, span) };
        let fits = match self.meta.epoch == own.epoch {
            true => earlier == later,
            false => {
                earlier.start() == later.start()
                    && later.end().is_some_and(|end| earlier.contains(end))
            }
        };
        if !fits {
            return Some(format!("the span of {id} in the snapshot does not match this replica's"));
        }
        if self.meta.rules.version > NEWEST_RULES {
            let version = self.meta.rules.version;
            return Some(format!(
                "{id} has version {version} of the rules, but this program supports at most {NEWEST_RULES}: upgrade this node"
            ));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use latitude_types::{CommitTimestamp, Generation, KeySpan, KeyspaceId, NodeId, ReplicaId};

    use super::*;
    use crate::types::{LeaderId, Membership};

    pub(crate) fn header() -> Header {
        let replica = |node| ReplicaId { node: NodeId(node), generation: Generation(1) };
        let span = KeySpan::new(b"a", Some(b"m")).unwrap();
        let mut meta = RangeMeta::new(RangeId(4), KeyspaceId(16), span, 1024, false);
        meta.last_commit_ts = CommitTimestamp { time: Timestamp::from_ms(9), node: NodeId(1) };
        let id = |index| LogId { leader_id: LeaderId { term: 3, node_id: replica(2) }, index };
        let membership = Membership::new_with_defaults(vec![[replica(1), replica(2)].into()], []);
        let membership = StoredMembership::new(Some(id(7)), membership);
        let closed = Some(ClosedTime { term: 3, index: 8, time: Timestamp::from_ms(10) });
        Header { meta, last: id(8), membership, closed }
    }

    #[test]
    fn a_header_survives_its_encoding_and_damage_is_an_error() {
        let bytes = header().encode();
        assert_eq!(Header::decode(&bytes).expect("it was just encoded"), header());
        for len in 0..bytes.len() {
            assert!(Header::decode(&bytes[..len]).is_err(), "{len} of {} bytes", bytes.len());
        }
    }

    /// The header is stored during an installation, and sent between versions. A change of its layout needs a
    /// new version.
    #[test]
    fn the_layout_of_version_1_never_changes() {
        let hex = hex::encode(header().encode());
        let expected = "011e01040110016101016d008008008080801201000000000000000000000001\
                        01030201080103020107010201010201020101020101030880808014";
        assert_eq!(hex, expected);
    }

    #[test]
    fn a_replica_accepts_only_a_snapshot_of_its_own_range_and_span() {
        let own = header().meta;
        assert_eq!(header().mismatch_with(&own), None);
        let unfit = |change: fn(&mut RangeMeta)| {
            let mut header = header();
            change(&mut header.meta);
            header.mismatch_with(&own)
        };
        assert!(unfit(|meta| meta.id = RangeId(5)).is_some());
        assert!(unfit(|meta| meta.keyspace = KeyspaceId(17)).is_some());
        assert!(unfit(|meta| meta.span = KeySpan::all()).is_some());
        assert!(unfit(|meta| meta.rules.version = NEWEST_RULES + 1).is_some());
    }
}
