//! INV-8: each id takes effect once, at one index, and no acknowledged id is lost.
//!
//! Checked at the disk: a value's row records the entry and the operation that wrote it, and so identifies an
//! id. No id appears at two positions. An acknowledged write must have been applied.

use std::collections::BTreeMap;

use latitude_range::{Body, Entry, ValueRow};
use latitude_storage::{Batch, Column, Write};
use latitude_types::{CommitTimestamp, OperationId, WriteTime, Writer};

use crate::violation::{Check, Violation};

/// The position of an operation in the total order: its entry's commit timestamp, and its index in the entry.
type Place = (CommitTimestamp, u32);

/// The operations of entries that were applied.
#[derive(Default)]
pub(crate) struct Ids {
    /// Ids in the order of the entry's operations.
    applied: BTreeMap<CommitTimestamp, Vec<OperationId>>,
    effects: BTreeMap<OperationKey, Place>,
}

/// An id as a key: birth, client, sequence.
type OperationKey = (u64, [u8; 16], u64);

impl Ids {
    /// An entry was applied for the first time.
    pub(crate) fn applied(&mut self, entry: &Entry) {
        let Body::Write(write) = &entry.body else { return };
        let ids = write.operations.iter().map(|operation| operation.id).collect();
        self.applied.insert(entry.commit_ts, ids);
    }

    /// A host writes a batch: every row of a value is the effect of one id.
    pub(crate) fn writes(&mut self, batch: &Batch) -> Option<Violation> {
        batch.iter().find_map(|write| match write {
            // Skip rows of other kinds, which do not decode as values.
            Write::Put { column: Column::Base, value, .. } => {
                self.effect(&ValueRow::decode(value).ok()?)
            }
            _ => None,
        })
    }

    fn effect(&mut self, row: &ValueRow) -> Option<Violation> {
        let place = (row.commit_ts, row.ordinal);
        let id = self.applied.get(&row.commit_ts)?.get(row.ordinal as usize)?;
        let first = *self.effects.entry((id.birth.0, id.client.0, id.sequence)).or_insert(place);
        (first != place).then(|| {
            Check::Ids
                .found(format!("{id:?} takes effect at {place:?}, but already did at {first:?}"))
        })
    }

    /// A write with this version was acknowledged to a client.
    pub(crate) fn acknowledged(&self, version: &WriteTime) -> Option<Violation> {
        let Writer::Node(node) = version.writer else { return None };
        let commit_ts = CommitTimestamp { time: version.time, node };
        let operations = self.applied.get(&commit_ts).map_or(0, Vec::len) as u64;
        (operations <= version.sequence).then(|| {
            let message = format!(
                "a write was acknowledged at {version:?}, but no such operation was applied"
            );
            Check::Durability.found(message)
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use latitude_range::{Content, Op, Operation};
    use latitude_types::{
        ClientId, Dependencies, Epoch, Key, KeyspaceId, Level, NodeId, OperationKind,
        OriginTimestamps, RangeId, Timestamp,
    };

    use super::*;

    fn commit_ts(ms: u64) -> CommitTimestamp {
        CommitTimestamp { time: Timestamp::from_ms(ms), node: NodeId(1) }
    }

    fn entry(ms: u64) -> Entry {
        let operation = Operation {
            id: OperationId {
                birth: Timestamp::from_ms(1),
                client: ClientId([7; 16]),
                sequence: 1,
                kind: OperationKind::Log,
            },
            answered_below: 1,
            level: Level::Strict,
            key: Key::new(b"k").unwrap(),
            op: Op::Put { value: Bytes::from_static(b"v") },
            removed_ids: Vec::new(),
            must_fold: OriginTimestamps::default(),
            deps: Dependencies::default(),
            extensions: Vec::new(),
        };
        Entry {
            commit_ts: commit_ts(ms),
            range: RangeId(4),
            epoch: Epoch(1),
            keyspace: KeyspaceId(16),
            body: Body::Write(latitude_range::Write {
                segments: Vec::new(),
                operations: vec![operation],
            }),
        }
    }

    fn row(ms: u64) -> Batch {
        let row = ValueRow {
            commit_ts: commit_ts(ms),
            ordinal: 0,
            version: WriteTime::of_log_write(commit_ts(ms), 0),
            content: Content::Plain(Bytes::from_static(b"v")),
            extensions: Vec::new(),
            deps: Dependencies::default(),
        };
        let mut batch = Batch::new();
        batch.put(Column::Base, "k", row.encode());
        batch
    }

    #[test]
    fn an_id_that_takes_effect_at_two_places_is_a_violation() {
        let mut ids = Ids::default();
        ids.applied(&entry(5));
        ids.applied(&entry(9));
        assert_eq!(ids.writes(&row(5)), None);
        assert_eq!(ids.writes(&row(5)), None, "on another replica");
        assert_eq!(ids.writes(&row(9)).unwrap().check, Check::Ids);
    }

    #[test]
    fn an_acknowledged_write_was_applied() {
        let mut ids = Ids::default();
        ids.applied(&entry(5));
        assert_eq!(ids.acknowledged(&WriteTime::of_log_write(commit_ts(5), 0)), None);
        let lost = ids.acknowledged(&WriteTime::of_log_write(commit_ts(6), 0));
        assert_eq!(lost.unwrap().check, Check::Durability);
        assert!(ids.acknowledged(&WriteTime::of_log_write(commit_ts(5), 1)).is_some());
    }
}
