//! The rows in the bases of a node's replicas.

use std::collections::BTreeMap;

use latitude_range::{Delta, RangeMeta, Record, ValueRow};
use latitude_storage::key::base::{Row, RowKind, decode};
use latitude_storage::{Column, Scan, View, key};
use latitude_types::{KeyspaceId, NodeId, RangeId};

use super::{Cluster, NO_PANIC};
use crate::invariants;

/// The number of rows of user keys, by kind.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct RowCounts {
    /// Keys that exist.
    pub values: usize,
    /// Tombstones.
    pub deleted: usize,
    /// Ids of local writes that took effect, or that may no longer take effect.
    pub ids: usize,
    /// Kept changes.
    pub changes: usize,
    /// Their index rows.
    pub indexed: usize,
}

impl Cluster {
    /// Counts the rows of user keys in a node's store; `None` while it is down.
    pub fn rows(&self, node: u32) -> Option<RowCounts> {
        let engine = self.sim_node(node).engine.lock().expect(NO_PANIC).upgrade()?;
        let mut counts = RowCounts::default();
        for (row_key, row) in engine.scan(Column::Base, Scan::all()).filter_map(Result::ok) {
            let of_users = |row: &Row| row.keyspace >= KeyspaceId::FIRST_USER;
            match decode(&row_key).filter(of_users).map(|row| row.kind) {
                Some(RowKind::Id(_)) => counts.ids += 1,
                Some(RowKind::Change(_)) => counts.changes += 1,
                Some(RowKind::Value) => match ValueRow::decode(&row) {
                    Ok(row) if row.exists() => counts.values += 1,
                    Ok(_) => counts.deleted += 1,
                    Err(_) => {}
                },
                None => {}
            }
        }
        counts.indexed = engine.scan(Column::Node, key::node::all_changes().scan()).count();
        Some(counts)
    }

    /// The records of transactions in a node's store, with their ranges; none while it is down.
    pub fn records(&self, node: u32) -> Vec<(RangeId, Record)> {
        let engine = self.sim_node(node).engine.lock().expect(NO_PANIC).upgrade();
        let Some(engine) = engine.filter(|_| self.is_up(node)) else { return Vec::new() };
        let rows = engine.scan(Column::Base, key::local::all().into()).flatten();
        rows.filter_map(|(row_key, row)| {
            Some((key::local::decode_record(&row_key)?.0, Record::decode(&row).ok()?))
        })
        .collect()
    }

    /// Whether a node that is up has a replica of a range, even a new one.
    pub fn holds(&self, node: u32, range: RangeId) -> bool {
        let engine = self.sim_node(node).engine.lock().expect(NO_PANIC).upgrade();
        engine
            .is_some_and(|engine| invariants::ranges(&*engine).iter().any(|meta| meta.id == range))
    }

    /// The metadata of each replica in a node's store; none while it is down.
    pub fn metas(&self, node: u32) -> Vec<RangeMeta> {
        let engine = self.sim_node(node).engine.lock().expect(NO_PANIC).upgrade();
        engine.map_or_else(Vec::new, |engine| invariants::ranges(&*engine))
    }

    /// How many local writes of an origin a node's store has, by range; `None` while it is down.
    pub fn stream_rows(&self, node: u32, origin: u32) -> Option<BTreeMap<RangeId, usize>> {
        let engine = self.sim_node(node).engine.lock().expect(NO_PANIC).upgrade()?;
        let of_origin = key::stream::span(NodeId(origin), ..);
        let rows = engine.scan(Column::Stream, of_origin.into()).filter_map(Result::ok);
        let mut counts = BTreeMap::new();
        for delta in rows.filter_map(|(_, row)| Delta::decode(&row).ok()) {
            *counts.entry(delta.range).or_default() += 1;
        }
        Some(counts)
    }

    /// Describes each place on the disks of all nodes that has these bytes, including old versions of rows.
    pub fn search_disks(&self, bytes: &[u8]) -> Vec<String> {
        let search = |node| {
            let places = self.sim_node(node).disk.search(bytes).into_iter();
            places.map(move |place| format!("n{node}: {place}"))
        };
        self.nodes().into_iter().flat_map(search).collect()
    }

    /// The number of expiry hints in a node's store.
    pub fn expiry_hints(&self, node: u32) -> usize {
        self.count_rows(node, Column::Node, |row_key, _| {
            key::node::decode_expiry(row_key).is_some()
        })
    }

    /// Whether a node's store has the commit timestamp that the node has reported for a range.
    pub fn has_report(&self, node: u32, range: RangeId) -> bool {
        self.count_rows(node, Column::Node, |row_key, _| {
            key::node::decode_applied(row_key) == Some(range)
        }) > 0
    }

    /// The number of values in a node's store whose dependencies list a range.
    pub fn rows_depending_on(&self, node: u32, range: RangeId) -> usize {
        self.count_rows(node, Column::Base, |row_key, row| {
            decode(row_key).is_some_and(|row| row.kind == RowKind::Value)
                && ValueRow::decode(row)
                    .is_ok_and(|row| row.deps.log.iter().any(|entry| entry.range == range))
        })
    }

    /// The number of rows in a node's store that keep expired content hidden.
    pub fn rows_with_hidden_lives(&self, node: u32) -> usize {
        self.count_rows(node, Column::Base, |row_key, row| {
            decode(row_key).is_some_and(|row| row.kind == RowKind::Value)
                && ValueRow::decode(row).is_ok_and(|row| row.hidden_since().is_some())
        })
    }

    fn count_rows(
        &self,
        node: u32,
        column: Column,
        counts: impl Fn(&[u8], &[u8]) -> bool,
    ) -> usize {
        let engine = self.sim_node(node).engine.lock().expect(NO_PANIC).upgrade();
        let engine = engine.expect("the node is up");
        engine
            .scan(column, Scan::all())
            .flatten()
            .filter(|(row_key, row)| counts(row_key, row))
            .count()
    }

    /// The size of the Raft logs in a node's store; 0 while it is down.
    pub fn log_bytes(&self, node: u32) -> u64 {
        let Some(engine) = self.sim_node(node).engine.lock().expect(NO_PANIC).upgrade() else {
            return 0;
        };
        engine.scan(Column::Log, Scan::all()).flatten().map(|(_, row)| row.len() as u64).sum()
    }

    /// How many replicas of a node are quiet; `None` while it is down.
    pub fn quiet_replicas(&self, node: u32) -> Option<usize> {
        Some(self.sim_node(node).node.lock().expect(NO_PANIC).upgrade()?.quiet_replicas())
    }

    /// The applied position of each range of a node, as its store encodes it.
    pub fn applied_rows(&self, node: u32) -> BTreeMap<RangeId, Vec<u8>> {
        let Some(engine) = self.sim_node(node).engine.lock().expect(NO_PANIC).upgrade() else {
            return BTreeMap::new();
        };
        let applied = |id| engine.get(Column::Base, &key::local::applied(id)).ok().flatten();
        let ranges = invariants::ranges(&*engine).into_iter();
        ranges.filter_map(|meta| Some((meta.id, applied(meta.id)?.to_vec()))).collect()
    }
}
