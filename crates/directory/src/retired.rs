//! The dropped and merged ranges and the departed nodes that dependencies may omit.
//!
//! ```text
//!   keyspace dropped, range merged, or node gone ─▶ pending ── every node confirms ──▶ retired, and its other rows are deleted
//! ```
//!
//! A missing record proves nothing, because the child of a split serves before it has one. So the records of a dropped
//! keyspace stay until one row lists their ids.

mod id_set;

use std::collections::{BTreeMap, BTreeSet};

use latitude_types::{Dependencies, Key, KeyspaceId, NodeId, RangeId};
use serde::{Deserialize, Serialize};

use self::id_set::IdSet;
use crate::{Directory, RangeRecord, RecordError, key};

const VERSION: u8 = 1;

/// The ids that no replica on any node can have to wait for.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Retired {
    keyspaces: IdSet,
    ranges: IdSet,
    nodes: IdSet,
}

impl Retired {
    /// Whether a range was dropped or merged, and every node has deleted its replica.
    pub fn has_range(&self, range: RangeId) -> bool {
        self.ranges.contains(range.0)
    }

    /// Whether a node is gone, and every replica has all its surviving writes in the base.
    pub fn has_node(&self, node: NodeId) -> bool {
        self.nodes.contains(node.0.into())
    }

    /// Removes the dependencies on retired ranges, keyspaces and nodes.
    ///
    /// This loses no other cause. A set lists the causes of its causes itself, and each of its parts constrains only
    /// the range, keyspace or origin that it names.
    pub fn remove_from(&self, deps: &mut Dependencies) {
        deps.log.retain(|entry| !self.has_range(entry.range));
        deps.floors.retain(|keyspace, _| !self.keyspaces.contains(keyspace.0.into()));
        deps.seen.by_node.retain(|(node, _)| !self.has_node(node.origin()));
    }

    /// Adds the keyspaces that are dropped in a directory, their ranges, and the merged ranges.
    pub fn add_dropped(&mut self, directory: &Directory) {
        let pending = &directory.retirements;
        pending.keyspaces.iter().for_each(|keyspace| self.keyspaces.insert(keyspace.0.into()));
        pending.records().for_each(|range| self.ranges.insert(range.id.0));
    }

    /// Adds the [departed nodes](Directory::departed_nodes) of a directory.
    pub fn add_departed(&mut self, directory: &Directory) {
        directory.departed_nodes().for_each(|node| self.nodes.insert(node.0.into()));
    }

    /// Encodes the record as a value of the meta range. An empty record has no row.
    pub fn row(&self) -> Option<Vec<u8>> {
        let encode =
            || postcard::serialize_with_flavor(self, vec![VERSION]).expect("our records serialize");
        (*self != Self::default()).then(encode)
    }

    pub(crate) fn read(rows: &BTreeMap<Vec<u8>, Vec<u8>>) -> Result<Self, RecordError> {
        rows.get(key::retired().as_bytes()).map_or(Ok(Self::default()), |row| Self::decode(row))
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let fail = |message: String| RecordError { what: "retired ids", message };
        let Some(body) = bytes.strip_prefix(&[VERSION]) else {
            return Err(fail(format!("this build of Latitude supports only version {VERSION}")));
        };
        postcard::from_bytes(body).map_err(|error| fail(error.to_string()))
    }
}

/// The retired ids, and the dropped keyspaces and ranges that still have rows.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Retirements {
    retired: Retired,
    keyspaces: BTreeSet<KeyspaceId>,
    ranges: BTreeMap<RangeId, RangeRecord>,
    /// The rows of the ranges that a merge has replaced.
    pub(crate) merged: BTreeMap<RangeId, RangeRecord>,
}

impl Retirements {
    /// `unlisted` has the records of ranges that no active keyspace lists. Some may belong to a creation in progress.
    pub(crate) fn read(
        directory: &Directory,
        rows: &BTreeMap<Vec<u8>, Vec<u8>>,
        retired: Retired,
        mut unlisted: BTreeMap<RangeId, RangeRecord>,
        merged: BTreeMap<RangeId, RangeRecord>,
    ) -> Self {
        let prefix = key::DROPPING.as_bytes();
        let marked = rows
            .range(prefix.to_vec()..)
            .map_while(|(row, _)| row.strip_prefix(prefix))
            .filter_map(|id| std::str::from_utf8(id).ok()?.parse().ok().map(KeyspaceId));
        let mut keyspaces: BTreeSet<_> = marked.collect();
        keyspaces.extend(directory.dropped_keyspaces().map(|keyspace| keyspace.id));
        for active in directory.keyspaces() {
            keyspaces.remove(&active.id);
        }
        let known = Self { retired, keyspaces, ranges: BTreeMap::new(), merged };
        unlisted.retain(|_, range| known.was_dropped(range.keyspace));
        Self { ranges: unlisted, ..known }
    }

    /// The rows of dropped and merged ranges.
    pub(crate) fn records(&self) -> impl Iterator<Item = &RangeRecord> {
        self.ranges.values().chain(self.merged.values())
    }

    pub(crate) fn was_dropped(&self, keyspace: KeyspaceId) -> bool {
        self.keyspaces.contains(&keyspace) || self.retired.keyspaces.contains(keyspace.0.into())
    }
}

impl Directory {
    /// The ids that tokens and new rows omit.
    pub fn retired(&self) -> &Retired {
        &self.retirements.retired
    }

    /// Whether a range is known to have been dropped with its keyspace, or is retired.
    pub fn was_range_dropped(&self, range: RangeId) -> bool {
        self.retirements.ranges.contains_key(&range) || self.retired().has_range(range)
    }

    /// The gone nodes that no range lists, and that are not retired yet. A record lists a replica until all other
    /// members have durably applied its seal. A parent's record stands for a child that has none yet.
    pub fn departed_nodes(&self) -> impl Iterator<Item = NodeId> {
        let gone = self.gone_nodes().map(|node| node.id);
        gone.filter(|node| {
            !self.retired().has_node(*node) && self.replicas_on(*node).next().is_none()
        })
    }

    /// The keys of the markers and range records that dropped keyspaces and merged ranges may still have.
    pub fn rows_of_dropped(&self) -> impl Iterator<Item = Key> {
        let markers = self.retirements.keyspaces.iter().copied().map(key::dropping);
        markers.chain(self.retirements.records().map(|range| key::range(range.id)))
    }

    /// Whether the retirement of a keyspace, a range or a node is pending.
    pub fn awaits_retirement(&self) -> bool {
        self.rows_of_dropped().next().is_some() || self.departed_nodes().next().is_some()
    }
}

#[cfg(test)]
mod tests {
    use latitude_types::{CommitTimestamp, Epoch, Timestamp};

    use super::*;
    use crate::change::tests::record;
    use crate::format::tests::{keyspace, node};
    use crate::{KeyspaceRecord, KeyspaceState, NodeRecord};

    const THINGS: KeyspaceId = KeyspaceId(16);
    const RANGE: RangeId = RangeId(7);

    /// A directory with these rows, and with the record of [`RANGE`], which has a replica on n2.
    fn directory(mut rows: Vec<(Key, Vec<u8>)>) -> Directory {
        let range = RangeRecord { keyspace: THINGS, ..record(&[(2, 1)]) };
        rows.push((key::range(RANGE), range.encode()));
        let meta = RangeRecord { id: RangeId::META, ..record(&[(1, 1)]) };
        let rows = rows.iter().map(|(key, row)| (key.as_bytes(), &row[..]));
        Directory::from_rows(1, meta, rows).unwrap()
    }

    fn things(state: KeyspaceState) -> (Key, Vec<u8>) {
        (key::keyspace("things"), KeyspaceRecord { state, ..keyspace() }.encode())
    }

    fn gone(id: u32) -> (Key, Vec<u8>) {
        let record = NodeRecord { id: NodeId(id), ..node() }.forget();
        (key::node(record.id), record.encode())
    }

    fn retired() -> Retired {
        let directory = directory(vec![things(KeyspaceState::Dropped), gone(3)]);
        let mut retired = Retired::default();
        retired.add_dropped(&directory);
        retired.add_departed(&directory);
        retired
    }

    #[test]
    fn a_range_counts_as_dropped_only_if_its_keyspace_was_active_and_is_not_any_more() {
        let is_dropped = |rows| directory(rows).was_range_dropped(RANGE);
        let marker = || (key::dropping(THINGS), Vec::new());
        assert!(!is_dropped(vec![]), "the keyspace is being created");
        assert!(!is_dropped(vec![marker(), things(KeyspaceState::Active)]), "the drop failed");
        assert!(is_dropped(vec![things(KeyspaceState::Dropped)]));
        assert!(is_dropped(vec![marker()]), "another keyspace has taken the name");
        let late = directory(vec![(key::retired(), retired().row().unwrap())]);
        assert_eq!(Vec::from_iter(late.rows_of_dropped()), [key::range(RANGE)]);
    }

    #[test]
    fn a_gone_node_has_not_departed_while_a_range_lists_it() {
        let directory = directory(vec![things(KeyspaceState::Active), gone(2), gone(3)]);
        assert_eq!(Vec::from_iter(directory.departed_nodes()), [NodeId(3)]);
    }

    #[test]
    fn only_retired_ids_leave_a_set_of_dependencies() {
        let at = |time| CommitTimestamp { time: Timestamp(time), node: NodeId(1) };
        let deps_on = |range, keyspace, origin| {
            let mut deps = Dependencies::default();
            deps.add_common_floor(at(1));
            deps.floors.raise(KeyspaceId(keyspace), at(2));
            deps.add_log(RangeId(range), Epoch(1), at(3));
            deps.seen.advance(NodeId(origin), Timestamp(4));
            deps
        };
        let (mut deps, others) = (deps_on(7, 16, 3), deps_on(6, 17, 2));
        deps.join(&others);
        retired().remove_from(&mut deps);
        assert_eq!(deps, others);
    }

    #[test]
    fn the_stored_form_of_retired_ids_is_fixed() {
        assert_eq!(key::retired().as_bytes(), b"next/retired");
        assert_eq!(key::dropping(THINGS).as_bytes(), b"next/dropping/0000000016");
        let row = retired().row().unwrap();
        assert_eq!(hex::encode(&row), "01011010010707010303");
        assert_eq!(Retired::decode(&row), Ok(retired()));
        assert!((0..row.len()).all(|len| Retired::decode(&row[..len]).is_err()));
    }
}
