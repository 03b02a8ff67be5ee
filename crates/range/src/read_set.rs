//! Predicts the value rows that an entry reads, so that a replica can fetch them before it applies the entry.
//!
//! A wrong prediction costs only time: apply reads any other row itself, and reports any damage.

use latitude_crdt::{Op, ValueType};
use latitude_storage::key;
use latitude_types::Key;

use crate::delta::Delta;
use crate::entry::{Body, Entry, Operation, SegmentDelta};
use crate::merge::replaces_value;
use crate::meta::RangeMeta;
use crate::step::Step;
use crate::version_bounds::VersionBounds;

/// The keys of the rows that a range will probably read for some entries.
pub struct ReadSet<'a> {
    meta: &'a RangeMeta,
    bounds: &'a VersionBounds,
    row_keys: Vec<Vec<u8>>,
    /// Whether a history or the kept changes need the rows that are overwritten.
    has_history: bool,
    has_spans: bool,
}

impl<'a> ReadSet<'a> {
    /// Starts an empty set for a replica.
    pub fn new(meta: &'a RangeMeta, bounds: &'a VersionBounds) -> Self {
        Self {
            meta,
            bounds,
            row_keys: Vec::new(),
            has_history: meta.rules.keeps_changes,
            has_spans: false,
        }
    }

    /// Includes the rows that the entries overwrite, if `has_history`.
    pub fn keeping_replaced(self, has_history: bool) -> Self {
        Self { has_history: has_history || self.has_history, ..self }
    }

    /// Adds the rows of an entry.
    pub fn add(&mut self, entry: &Entry) {
        match &entry.body {
            Body::Write(write) => {
                let deltas = write.segments.iter().flat_map(|segment| &segment.deltas);
                deltas.for_each(|delta| self.add_fold(delta));
                write.operations.iter().for_each(|operation| self.add_operation(operation));
            }
            Body::Expire(expire) => expire.keys.iter().for_each(|key| self.add_key(key)),
            _ => {}
        }
    }

    /// Whether the entries also check spans, whose rows it cannot name.
    pub fn has_spans(&self) -> bool {
        self.has_spans
    }

    /// The keys of the rows, ascending and distinct.
    pub fn into_row_keys(mut self) -> Vec<Vec<u8>> {
        self.row_keys.sort_unstable();
        self.row_keys.dedup();
        self.row_keys
    }

    fn add_fold(&mut self, delta: &SegmentDelta) {
        let SegmentDelta::Whole(bytes) = delta else { return };
        let Some(Ok(key)) = Delta::unverified_key_of(bytes).map(Key::new) else { return };
        let row_key = key::base::value_key(self.meta.keyspace, &key);
        let is_blind = self.meta.rules.folds_replace_deps
            && self.meta.value_type == ValueType::Register
            && Delta::birth_of_overwrite(bytes)
                .is_some_and(|birth| self.bounds.is_beaten_by(&row_key, birth));
        if self.has_history || !is_blind {
            self.row_keys.push(row_key);
        }
    }

    fn add_operation(&mut self, operation: &Operation) {
        if !matches!(operation.op, Op::Transact) {
            self.add_write(&operation.key, &operation.op, operation.ttl_ms());
        } else if let Ok(Some(transaction)) = operation.checked_part() {
            transaction.conditions.iter().for_each(|condition| self.add_key(&condition.key));
            for write in &transaction.writes {
                self.add_write(&write.key, &write.op, write.ttl_ms);
            }
            self.has_spans |= transaction.marked_spans().next().is_some();
        } else if self.meta.value_type.has_elements()
            && let Ok(Some(Step::Finish { keys, .. } | Step::EarlyFinish { keys, .. })) =
                operation.step()
        {
            keys.iter().for_each(|key| self.add_key(key));
        }
    }

    fn add_write(&mut self, key: &Key, op: &Op, ttl_ms: Option<u64>) {
        let overwrites = self.meta.value_type == ValueType::Register && replaces_value(op);
        if !overwrites || ttl_ms.is_some() || self.has_history {
            self.add_key(key);
        }
    }

    fn add_key(&mut self, key: &Key) {
        self.row_keys.push(key::base::value_key(self.meta.keyspace, key));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use latitude_crdt::{Expected, Touched};
    use latitude_types::{
        ClientId, CommitTimestamp, Dependencies, Epoch, KeySpan, KeyspaceId, Level, NodeId,
        OperationId, OperationKind, OriginTimestamps, RangeId, Timestamp, WriteTime,
    };

    use super::*;
    use crate::entry::{Segment, Write};
    use crate::extension::Extension;

    const KEYSPACE: KeyspaceId = KeyspaceId(16);
    const ID: OperationId = OperationId {
        birth: Timestamp::ZERO,
        client: ClientId([1; 16]),
        sequence: 1,
        kind: OperationKind::Local,
    };

    fn row_key(name: &str) -> Vec<u8> {
        key::base::value_key(KEYSPACE, &Key::new(name.as_bytes()).unwrap())
    }

    fn delta(name: &str, birth: u64, op: Op, extensions: Vec<Extension>) -> SegmentDelta {
        let delta = Delta {
            origin: NodeId(1),
            origin_ts: Timestamp(birth + 1),
            range: RangeId(4),
            admitted: CommitTimestamp::ZERO,
            keyspace: KEYSPACE,
            key: Key::new(name.as_bytes()).unwrap(),
            op,
            id: OperationId { birth: Timestamp(birth), ..ID },
            level: Level::Causal,
            removed_ids: vec![],
            extensions,
            deps: Dependencies::default(),
        };
        SegmentDelta::Whole(delta.encode())
    }

    fn operation(name: &str, op: Op) -> Operation {
        Operation {
            id: ID,
            answered_below: 1,
            level: Level::Strict,
            key: Key::new(name.as_bytes()).unwrap(),
            op,
            removed_ids: vec![],
            must_fold: OriginTimestamps::default(),
            deps: Dependencies::default(),
            extensions: vec![],
        }
    }

    #[test]
    fn conditions_and_folds_that_may_lose_need_their_rows_but_puts_do_not() {
        let mut meta = RangeMeta::new(RangeId(4), KEYSPACE, KeySpan::all(), 1024, false);
        meta.last_commit_ts.time = Timestamp(5);
        let bounds = VersionBounds::new(&Arc::default(), &meta);
        let put = || Op::Put { value: "v".into() };
        let version = WriteTime::of_local_write(&ID);
        let touch = Op::Touch(Some(Box::new(Touched { version, value: "v".into() })));
        let deltas = vec![
            delta("late", 5, put(), vec![]),
            delta("new", 6, put(), vec![]),
            delta("deleted", 6, Op::Delete, vec![]),
            delta("ttl", 6, put(), vec![Extension::ttl(Duration::from_secs(1))]),
            delta("touch", 6, touch, vec![]),
            delta("late", 4, Op::Delete, vec![]),
        ];
        let (from, to) = (Timestamp::ZERO, Timestamp(9));
        let segments = vec![Segment { origin: NodeId(1), from, to, span: KeySpan::all(), deltas }];
        let operations = vec![
            operation("put", put()),
            operation("cas", Op::CompareAndSet { expected: Expected::Absent, new_value: None }),
        ];
        let entry = Entry {
            commit_ts: CommitTimestamp::ZERO,
            range: meta.id,
            epoch: Epoch(1),
            keyspace: KEYSPACE,
            body: Body::Write(Write { segments, operations }),
        };
        let row_keys = |folds_replace_deps| {
            let mut meta = meta.clone();
            meta.rules.folds_replace_deps = folds_replace_deps;
            let mut reads = ReadSet::new(&meta, &bounds);
            reads.add(&entry);
            reads.into_row_keys()
        };
        assert_eq!(row_keys(true), ["cas", "late", "touch", "ttl"].map(row_key));
        assert_eq!(row_keys(false), ["cas", "deleted", "late", "new", "touch", "ttl"].map(row_key));
    }
}
