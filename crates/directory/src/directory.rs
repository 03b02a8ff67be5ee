//! An in-memory snapshot of all records, with lookups.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use latitude_types::{Epoch, Error, Key, KeySpan, KeyspaceId, NodeId, RangeId, Reason, ReplicaId};

use crate::backups::BackupRecord;
use crate::format::LEVEL_MIN;
use crate::homes::HomeIndex;
use crate::merges;
use crate::moves::Move;
use crate::options::KeyspaceOptions;
use crate::record::{
    KeyspaceRecord, KeyspaceState, NodeRecord, NodeState, RangeRecord, RecordError, key,
};
use crate::retired::{Retired, Retirements};
use crate::users::{Role, User, Users};

/// The nodes, keyspaces, ranges and users of the cluster, as of one log entry of the meta range.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Directory {
    /// The log index of that entry.
    version: u64,
    nodes: BTreeMap<NodeId, NodeRecord>,
    keyspaces: BTreeMap<String, Arc<KeyspaceRecord>>,
    /// The ranges of active keyspaces and the meta range.
    ranges: BTreeMap<RangeId, Arc<RangeRecord>>,
    by_key: BTreeMap<KeyspaceId, BTreeMap<Vec<u8>, RangeId>>,
    /// The original span and epoch, as stored in the row, of each range that has split.
    pub(crate) created: BTreeMap<RangeId, (KeySpan, Epoch)>,
    /// Whether the meta range stores its own record. It does after its first change.
    has_meta_row: bool,
    /// The highest feature level that has a marker row, from [`LEVEL_MIN`] on.
    marked_level: Option<u32>,
    /// The keyspaces that allow compression between nodes.
    compressed: BTreeSet<KeyspaceId>,
    /// All other rows, undecoded.
    other_rows: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The users and roles, decoded from those rows.
    users: Users,
    /// The homes, decoded from those rows.
    pub(crate) homes: HomeIndex,
    pub(crate) retirements: Retirements,
}

/// The rows of the meta range do not form a valid directory.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DirectoryError {
    /// A record cannot be read.
    #[error(transparent)]
    Record(#[from] RecordError),
    /// A row has an unknown key prefix.
    #[error("the meta range holds a row {0} of unknown kind")]
    Unknown(String),
}

fn is_marker(row: &[u8]) -> bool {
    let of_levels = key::LEVEL_MARKERS.map(|(_, marker)| marker);
    let mut markers = of_levels.into_iter().chain(key::EARLIER_MARKERS).chain([key::SPLITS]);
    markers.any(|marker| marker.as_bytes() == row)
}

impl Directory {
    /// Builds a directory with only the meta range and these nodes. A node uses it until it has read the meta
    /// range.
    pub fn of_meta(meta: RangeRecord, nodes: impl IntoIterator<Item = NodeRecord>) -> Self {
        let mut directory = Self::default();
        directory.add_range(meta);
        directory.nodes = nodes.into_iter().map(|node| (node.id, node)).collect();
        directory
    }

    /// Builds the directory from the meta range's rows as of log index `version`. `meta` is used if the rows
    /// do not include the meta range's own record.
    pub fn from_rows<'a>(
        version: u64,
        meta: RangeRecord,
        rows: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
    ) -> Result<Self, DirectoryError> {
        let mut directory = Self { version, ..Self::default() };
        let mut ranges = BTreeMap::new();
        for (row, value) in rows {
            let starts = |prefix: &str| row.starts_with(prefix.as_bytes());
            if starts(key::NODE) {
                let node = NodeRecord::decode(value)?;
                directory.nodes.insert(node.id, node);
            } else if starts(key::KEYSPACE) {
                let keyspace = KeyspaceRecord::decode(value)?;
                directory.keyspaces.insert(keyspace.name.clone(), Arc::new(keyspace));
            } else if starts(key::RANGE) {
                let range = RangeRecord::decode(value)?;
                ranges.insert(range.id, range);
            } else if starts(key::NEXT) || is_marker(row) {
                // A user or role record from a later version grants nothing.
                if starts(key::USER) {
                    if let Ok(user) = User::decode(value) {
                        directory.users.add(user);
                    }
                } else if starts(key::ROLE) {
                    let role = Role::decode(value).map(|role| (role.name.clone(), role));
                    directory.users.roles.extend(role.ok());
                }
                directory.other_rows.insert(row.to_vec(), value.to_vec());
            } else {
                return Err(DirectoryError::Unknown(row.escape_ascii().to_string()));
            }
        }
        directory.read_options();
        let mut markers = key::LEVEL_MARKERS.into_iter();
        directory.marked_level = markers
            .rfind(|(_, marker)| directory.other_rows.contains_key(marker.as_bytes()))
            .map(|(level, _)| level);
        let meta_row = ranges.remove(&RangeId::META);
        directory.has_meta_row = meta_row.is_some();
        directory.add_range(meta_row.unwrap_or(meta));
        // A range that no active keyspace lists is left over from an unfinished creation or a dropped
        // keyspace.
        let active: Vec<_> = directory
            .keyspaces
            .values()
            .filter(|k| k.state == KeyspaceState::Active)
            .cloned()
            .collect();
        let retired = Retired::read(&directory.other_rows)?;
        let merged =
            merges::take_merged(&mut ranges, &retired, |id| active.iter().any(|of| of.id == id));
        for id in active.iter().flat_map(|keyspace| &keyspace.ranges) {
            if let Some(range) = ranges.remove(id) {
                directory.add_range(range);
            }
        }
        for child in std::mem::take(&mut ranges).into_values() {
            if child.epoch > Epoch(1) && active.iter().any(|keyspace| keyspace.id == child.keyspace)
            {
                directory.add_range(child);
            } else {
                ranges.insert(child.id, child);
            }
        }
        directory.retirements =
            Retirements::read(&directory, &directory.other_rows, retired, ranges, merged);
        directory.shrink_parents();
        directory.homes = HomeIndex::read(&directory, &directory.other_rows)?;
        Ok(directory)
    }

    /// Copies the rows with the options of each keyspace into its record.
    fn read_options(&mut self) {
        let mut keyspaces = std::mem::take(&mut self.keyspaces);
        for keyspace in keyspaces.values_mut() {
            let duration = |key| self.text_row(&key)?.parse().ok().map(Duration::from_millis);
            let separator = self.other_rows.get(key::group_separator(keyspace.id).as_bytes());
            Arc::make_mut(keyspace).options = KeyspaceOptions {
                default_ttl: duration(key::default_ttl(keyspace.id)),
                group_separator: separator.cloned().unwrap_or_default(),
                keep_deletes: duration(key::keep_deletes(keyspace.id)),
                keep_changes: duration(key::keep_changes(keyspace.id)),
                uncompressed: self.text_row(&key::uncompressed(keyspace.id)).is_some(),
                max_size: self
                    .text_row(&key::max_size(keyspace.id))
                    .and_then(|text| text.parse().ok()),
            };
        }
        // A dropped keyspace loses its options.
        let active = keyspaces.values().filter(|keyspace| keyspace.state == KeyspaceState::Active);
        // A right guess compresses better, so the sizes on the network would reveal keys that a user may not read.
        let hidden = self.users.partly_hidden_keyspaces();
        self.compressed = active
            .filter(|keyspace| !keyspace.options.uncompressed)
            .filter(|keyspace| {
                !hidden.contains(&None) && !hidden.contains(&Some(keyspace.name.as_str()))
            })
            .map(|keyspace| keyspace.id)
            .collect();
        self.keyspaces = keyspaces;
    }

    /// Ends each range where the next one begins. A split writes only the child's record, so no key is ever without a
    /// range. The range after a parent begins where the parent last split, so the epoch of that bound is the parent's.
    fn shrink_parents(&mut self) {
        for starts in self.by_key.values() {
            for (id, (end, next)) in starts.values().zip(starts.iter().skip(1)) {
                let epoch = self.start_epoch(&self.ranges[next]);
                let Some(parent) = self.ranges.get_mut(id).filter(|range| range.span.contains(end))
                else {
                    continue;
                };
                let Some(span) = KeySpan::new(parent.span.start(), Some(end)) else { continue };
                self.created.insert(*id, (parent.span.clone(), parent.epoch));
                let parent = Arc::make_mut(parent);
                (parent.span, parent.epoch) = (span, epoch);
            }
        }
    }

    /// Encodes the row of a range. It keeps the span and epoch that the range was created with.
    pub fn row_of(&self, range: &RangeRecord) -> Vec<u8> {
        match self.created.get(&range.id).cloned() {
            Some((span, epoch)) => RangeRecord { span, epoch, ..range.clone() }.encode(),
            None => range.encode(),
        }
    }

    /// Whether the marker row that precedes the first split exists.
    pub fn has_splits(&self) -> bool {
        self.text_row(&key::splits()).is_some()
    }

    /// Whether nodes may compress a keyspace's data for each other. Never for the meta range, an unknown keyspace, or
    /// one that hides keys from one of its users.
    pub fn compresses(&self, keyspace: KeyspaceId) -> bool {
        self.compressed.contains(&keyspace)
    }

    /// The feature level of the cluster: at least [`LEVEL_MIN`], also without a marker row. No node of a lower level
    /// can run in the cluster. Only a recovery can lower it.
    pub fn enabled_level(&self) -> u32 {
        self.marked_level.unwrap_or(LEVEL_MIN)
    }

    /// Whether a marker row makes the releases below [`LEVEL_MIN`] reject this directory.
    pub fn has_level_marker(&self) -> bool {
        self.marked_level.is_some()
    }

    fn add_range(&mut self, range: RangeRecord) {
        let starts = self.by_key.entry(range.keyspace).or_default();
        starts.insert(range.span.start().to_vec(), range.id);
        self.ranges.insert(range.id, Arc::new(range));
    }

    /// The log index of the meta range that this directory reflects.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Encodes the directory as rows, for a node without a replica of the meta range.
    pub fn rows(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let row = |key: Key, value| (key.as_bytes().to_vec(), value);
        let nodes = self.nodes.values().map(|node| row(key::node(node.id), node.encode()));
        let keyspaces = self.keyspaces.values();
        let keyspaces = keyspaces.map(|of| row(key::keyspace(&of.name), of.encode()));
        let ranges = self.ranges.values().filter(|of| of.id != RangeId::META || self.has_meta_row);
        let ranges = ranges.map(|of| row(key::range(of.id), self.row_of(of)));
        let other_rows = self.other_rows.iter().map(|(key, value)| (key.clone(), value.clone()));
        let dropped =
            self.retirements.records().map(|range| row(key::range(range.id), range.encode()));
        nodes.chain(keyspaces).chain(ranges).chain(dropped).chain(other_rows).collect()
    }

    /// All nodes except those that are gone, ordered by id.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeRecord> {
        self.nodes.values().filter(|node| node.state != NodeState::Gone)
    }

    /// The nodes that have left permanently.
    pub fn gone_nodes(&self) -> impl Iterator<Item = &NodeRecord> {
        self.nodes.values().filter(|node| node.state == NodeState::Gone)
    }

    /// Looks up a node, even one that is gone.
    pub fn node(&self, id: NodeId) -> Option<&NodeRecord> {
        self.nodes.get(&id)
    }

    /// Whether a node has left permanently.
    pub fn is_gone(&self, id: NodeId) -> bool {
        self.node(id).is_some_and(|node| node.state == NodeState::Gone)
    }

    /// The highest node id, including those of nodes that are gone.
    pub fn last_node(&self) -> Option<NodeId> {
        self.nodes.keys().next_back().copied()
    }

    /// Whether an operator has paused the rebalancer.
    pub fn is_paused(&self) -> bool {
        self.text_row(&key::paused()).is_some_and(|text| text == "true")
    }

    /// The leader preference of a keyspace: a region, or `follow-load`.
    pub fn prefer(&self, keyspace: KeyspaceId) -> Option<&str> {
        self.text_row(&key::prefer(keyspace))
    }

    /// Whether a keyspace's ranges get learners in regions with many reads. By default, a keyspace with an
    /// explicit placement keeps its data in those regions.
    pub fn follows_readers(&self, keyspace: &KeyspaceRecord) -> bool {
        self.text_row(&key::readers(keyspace.id))
            .map_or(keyspace.place.is_empty(), |text| text == "true")
    }

    /// The users and roles.
    pub fn users(&self) -> &Users {
        &self.users
    }

    pub(crate) fn other_row(&self, key: &Key) -> Option<&[u8]> {
        self.other_rows.get(key.as_bytes()).map(Vec::as_slice)
    }

    fn text_row(&self, key: &Key) -> Option<&str> {
        self.other_row(key).and_then(|value| std::str::from_utf8(value).ok())
    }

    /// The recorded backups, by place.
    pub fn backups(&self) -> impl Iterator<Item = BackupRecord> {
        let rows = self.other_rows.range(key::BACKUP.as_bytes().to_vec()..);
        let rows = rows.take_while(|(key, _)| key.starts_with(key::BACKUP.as_bytes()));
        rows.filter_map(|(_, value)| BackupRecord::decode(value))
    }

    /// The history of replica moves, by range and then oldest first. Skips records from a later version.
    pub fn moves(&self) -> impl Iterator<Item = Move> {
        let rows = self.other_rows.range(key::MOVE.as_bytes().to_vec()..);
        let rows = rows.take_while(|(key, _)| key.starts_with(key::MOVE.as_bytes()));
        rows.filter_map(|(_, value)| Move::decode(value).ok())
    }

    /// The stored row of a range. `None` for the meta range until it stores its own record.
    pub fn stored(&self, range: &RangeRecord) -> Option<Vec<u8>> {
        (range.id != RangeId::META || self.has_meta_row).then(|| self.row_of(range))
    }

    /// The node bound to a store.
    pub fn node_of_store(&self, store: latitude_types::StoreId) -> Option<&NodeRecord> {
        self.nodes.values().find(|node| node.store == store)
    }

    /// All active keyspaces, ordered by name.
    pub fn keyspaces(&self) -> impl Iterator<Item = &Arc<KeyspaceRecord>> {
        self.keyspaces.values().filter(|keyspace| keyspace.state == KeyspaceState::Active)
    }

    /// The records of dropped keyspaces. Each stays until it is retired, or its name is used again.
    pub fn dropped_keyspaces(&self) -> impl Iterator<Item = &KeyspaceRecord> {
        self.keyspaces
            .values()
            .map(|record| &**record)
            .filter(|record| record.state == KeyspaceState::Dropped)
    }

    /// Whether a keyspace is known to be dropped.
    pub fn was_dropped(&self, id: KeyspaceId) -> bool {
        self.retirements.was_dropped(id)
    }

    /// Looks up an active keyspace by name. If `known` is set, the keyspace must have that id.
    ///
    /// # Errors
    /// [`Reason::KeyspaceUnknown`], [`Reason::KeyspaceChanged`].
    pub fn keyspace(
        &self,
        name: &str,
        known: Option<KeyspaceId>,
    ) -> Result<&Arc<KeyspaceRecord>, Error> {
        let keyspace =
            self.keyspaces.get(name).filter(|keyspace| keyspace.state == KeyspaceState::Active);
        let keyspace = keyspace.ok_or_else(|| {
            let message = format!(
                "there is no keyspace {name:?}: list the keyspaces with `latitude admin keyspace list`, or create \
                 this one with `latitude admin keyspace create {}`",
                name.escape_debug()
            );
            Error::new(Reason::KeyspaceUnknown, message)
        })?;
        match known {
            Some(known) if known != keyspace.id => Err(Error::new(
                Reason::KeyspaceChanged,
                format!(
                    "the keyspace {name:?} is now {}, not {known}: it was dropped and created again",
                    keyspace.id
                ),
            )),
            _ => Ok(keyspace),
        }
    }

    /// All ranges, ordered by id.
    pub fn ranges(&self) -> impl Iterator<Item = &Arc<RangeRecord>> {
        self.ranges.values()
    }

    /// Looks up a range.
    pub fn range(&self, id: RangeId) -> Option<&Arc<RangeRecord>> {
        self.ranges.get(&id)
    }

    /// The range that holds a key.
    pub fn range_of(&self, keyspace: KeyspaceId, key: &Key) -> Option<&Arc<RangeRecord>> {
        self.range_at(keyspace, key.as_bytes())
    }

    /// The range whose span contains `bound`. Unlike a key, a bound may be empty.
    pub fn range_at(&self, keyspace: KeyspaceId, bound: &[u8]) -> Option<&Arc<RangeRecord>> {
        let (_, id) = self.by_key.get(&keyspace)?.range(..=bound.to_vec()).next_back()?;
        self.ranges.get(id).filter(|range| range.span.end().is_none_or(|end| bound < end))
    }

    /// The ranges that hold keys of a span, in key order.
    pub fn ranges_in<'a>(
        &'a self,
        keyspace: KeyspaceId,
        span: &'a KeySpan,
    ) -> impl DoubleEndedIterator<Item = &'a Arc<RangeRecord>> {
        let first =
            self.range_at(keyspace, span.start()).map_or(span.start(), |range| range.span.start());
        let bounds = (Bound::Included(first), span.end().map_or(Bound::Unbounded, Bound::Excluded));
        self.by_key
            .get(&keyspace)
            .into_iter()
            .flat_map(move |starts| starts.range::<[u8], _>(bounds))
            .filter_map(|(_, id)| self.ranges.get(id))
            .filter(move |range| range.span.intersection(span).is_some())
    }

    /// The replicas that a node should hold, with their ranges. Includes joining replicas, which do not serve
    /// yet.
    pub fn replicas_on(
        &self,
        node: NodeId,
    ) -> impl Iterator<Item = (ReplicaId, &Arc<RangeRecord>)> {
        self.ranges.values().flat_map(move |range| {
            let held = range.held().filter(move |replica| replica.node == node);
            held.map(move |replica| (replica, range))
        })
    }

    /// A range's epoch, if it is known.
    pub fn epoch(&self, id: RangeId) -> Option<Epoch> {
        self.ranges.get(&id).map(|range| range.epoch)
    }
}

#[cfg(test)]
mod tests {
    use latitude_crdt::ValueType;
    use latitude_types::{Generation, Level};

    use super::*;
    use crate::Change;
    use crate::record::{Address, Counter};

    fn range(
        id: u64,
        keyspace: u32,
        start: &[u8],
        end: Option<&[u8]>,
        nodes: &[u32],
    ) -> RangeRecord {
        RangeRecord {
            id: RangeId(id),
            epoch: Epoch(1),
            keyspace: KeyspaceId(keyspace),
            span: KeySpan::new(start, end).unwrap(),
            voters: nodes
                .iter()
                .map(|node| ReplicaId { node: NodeId(*node), generation: Generation(1) })
                .collect(),
            learners: vec![],
            value_type: ValueType::Register,
            value_len_max: 1 << 20,
            log_only: false,
            change: Change::default(),
        }
    }

    fn keyspace(id: u32, name: &str, state: KeyspaceState, ranges: &[u64]) -> KeyspaceRecord {
        KeyspaceRecord {
            id: KeyspaceId(id),
            name: name.into(),
            state,
            ranges: ranges.iter().map(|id| RangeId(*id)).collect(),
            place: vec![],
            learners: vec![],
            value_type: ValueType::Register,
            default_level: Level::Strict,
            log_only: false,
            value_len_max: 1 << 20,
            options: Default::default(),
        }
    }

    fn directory(records: &[(Key, Vec<u8>)]) -> Directory {
        let rows = records.iter().map(|(key, value)| (key.as_bytes(), value.as_slice()));
        Directory::from_rows(9, range(1, 1, b"", None, &[1, 2, 3]), rows).unwrap()
    }

    fn sample() -> Directory {
        let ranges = [
            range(4, 16, b"", Some(b"m"), &[1, 2]),
            range(5, 16, b"m", None, &[2, 3]),
            range(6, 17, b"", None, &[1]),
            range(7, 18, b"", None, &[1]),
        ];
        let keyspaces = [
            keyspace(16, "zones", KeyspaceState::Active, &[4, 5]),
            keyspace(17, "old", KeyspaceState::Dropped, &[6]),
        ];
        let mut records: Vec<_> =
            ranges.iter().map(|range| (key::range(range.id), range.encode())).collect();
        records.extend(
            keyspaces.iter().map(|keyspace| (key::keyspace(&keyspace.name), keyspace.encode())),
        );
        records.push((key::next(Counter::Range), b"8".to_vec()));
        directory(&records)
    }

    #[test]
    fn a_key_is_in_the_range_whose_span_holds_it() {
        let directory = sample();
        for (key, id) in [(b"a".as_slice(), 4), (b"lz", 4), (b"m", 5), (b"\xff\xff", 5)] {
            let found = directory.range_of(KeyspaceId(16), &Key::new(key).unwrap()).unwrap();
            assert_eq!(found.id, RangeId(id), "{key:?}");
        }
        assert!(directory.range_of(KeyspaceId(99), &Key::new(b"a").unwrap()).is_none());
    }

    #[test]
    fn ranges_no_active_keyspace_names_do_not_exist() {
        let directory = sample();
        assert!(directory.range(RangeId(6)).is_none(), "its keyspace was dropped");
        assert!(directory.range(RangeId(7)).is_none(), "its keyspace was never finished");
        let here: Vec<_> = directory.replicas_on(NodeId(1)).map(|(_, range)| range.id.0).collect();
        assert_eq!(here, [1, 4]);
    }

    #[test]
    fn a_keyspace_that_hides_keys_from_one_of_its_users_is_not_compressed() {
        use crate::users::Right::{Admin, Read, Write};
        let role = |name: &str, right, keyspace: Option<&str>, prefix: &str| Role {
            name: name.into(),
            rights: [right].into(),
            keyspace: keyspace.map(Into::into),
            prefix: prefix.into(),
            level_max: Level::Strict,
        };
        let roles = [
            role("admin", Admin, None, ""),
            role("read all", Read, None, ""),
            role("read a", Read, Some("a"), ""),
            role("write a", Write, Some("a"), ""),
            role("read a/eu", Read, Some("a"), "eu/"),
            role("write eu", Write, None, "eu/"),
        ];
        for (granted, expected) in [
            (&["admin", "read a"][..], [true, true]),
            (&["write a"], [false, true]),
            (&["read a/eu"], [false, true]),
            (&["write a", "read a"], [true, true]),
            (&["write eu"], [false, false]),
            (&["write eu", "read all"], [true, true]),
        ] {
            let granted = granted.iter().map(ToString::to_string).collect();
            let user = User { name: "ada".into(), roles: granted, ..User::default() };
            let mut records = vec![(key::user("ada"), user.encode())];
            records.extend(roles.iter().map(|role| (key::role(&role.name), role.encode())));
            for (id, name) in [(16, "a"), (17, "b")] {
                let record = keyspace(id, name, KeyspaceState::Active, &[]);
                records.push((key::keyspace(name), record.encode()));
            }
            let directory = directory(&records);
            assert_eq!(
                [16, 17].map(|id| directory.compresses(KeyspaceId(id))),
                expected,
                "{user:?}"
            );
        }
    }

    #[test]
    fn a_keyspace_with_another_id_was_recreated() {
        let directory = sample();
        assert_eq!(directory.keyspace("zones", None).unwrap().id, KeyspaceId(16));
        let reason =
            |name, known| directory.keyspace(name, known).map_err(|e| e.reason).unwrap_err();
        assert_eq!(reason("zones", Some(KeyspaceId(15))), Reason::KeyspaceChanged);
        assert_eq!(reason("old", None), Reason::KeyspaceUnknown);
        assert_eq!(reason("none", None), Reason::KeyspaceUnknown);
    }

    #[test]
    fn a_span_is_covered_by_its_ranges_in_key_order() {
        let directory = sample();
        let ids = |span: KeySpan| -> Vec<_> {
            directory.ranges_in(KeyspaceId(16), &span).map(|r| r.id.0).collect()
        };
        assert_eq!(ids(KeySpan::all()), [4, 5]);
        assert_eq!(ids(KeySpan::new(b"a", Some(b"m")).unwrap()), [4]);
        assert_eq!(ids(KeySpan::new(b"m", None).unwrap()), [5]);
    }

    /// A node without a replica of the meta range sends its directory to other nodes in this form.
    #[test]
    fn a_directory_round_trips_through_rows() {
        let mut records = vec![
            (Key::new(b"next/level").unwrap(), b"3".to_vec()),
            (key::paused(), b"true".to_vec()),
        ];
        let sample = sample();
        let again = |directory: &Directory| {
            let rows = directory.rows();
            let rows = rows.iter().map(|(key, value)| (key.as_slice(), value.as_slice()));
            Directory::from_rows(9, range(1, 1, b"", None, &[1, 2, 3]), rows).unwrap()
        };
        assert_eq!(again(&sample), sample);
        assert!(!sample.is_paused());
        // The meta range's own row overrides the `meta` argument.
        let meta = range(1, 1, b"", None, &[4]);
        records.push((key::range(meta.id), meta.encode()));
        let moved = directory(&records);
        assert_eq!(again(&moved), moved);
        assert_eq!(**moved.range(RangeId::META).unwrap(), meta);
        assert!(moved.is_paused());
        assert!(moved.stored(&meta).is_some() && sample.stored(&meta).is_none());
    }

    /// The rows are spelled out, because they are stored.
    #[test]
    fn the_highest_marker_is_the_enabled_level() {
        let enabled = |markers: &[&str]| {
            let rows = markers.iter().map(|marker| (marker.as_bytes(), b"true".as_slice()));
            let directory = Directory::from_rows(1, range(1, 1, b"", None, &[1]), rows).unwrap();
            (directory.enabled_level(), directory.has_level_marker())
        };
        assert_eq!(enabled(&[]), (9, false));
        let earlier = ["feature/expiry", "feature/regions", "feature/retries", "feature/0.5"];
        assert_eq!(enabled(&earlier), (9, false));
        assert_eq!(enabled(&["feature/0.5", "feature/0.6"]), (9, true));
        assert_eq!(enabled(&["feature/0.7"]), (10, true));
        assert_eq!(enabled(&["feature/0.6", "feature/0.7"]), (10, true));
    }

    #[test]
    fn every_supported_level_has_a_marker() {
        let markers = (LEVEL_MIN..=crate::LEVEL).map(key::level_marker);
        let rows: Vec<_> = markers
            .map(|(key, value)| format!("{} {value}", key.as_bytes().escape_ascii()))
            .collect();
        assert_eq!(rows, ["feature/0.6 0", "feature/0.7 0"]);
    }

    #[test]
    fn a_row_of_unknown_kind_is_refused() {
        let rows = [(b"what/1".as_slice(), b"".as_slice())];
        let meta = range(1, 1, b"", None, &[1]);
        assert_eq!(
            Directory::from_rows(1, meta, rows),
            Err(DirectoryError::Unknown("what/1".into()))
        );
    }

    #[test]
    fn an_address_depends_on_the_region_of_the_caller() {
        let address =
            Address { default: "a:1".into(), from_region: vec![("us".into(), "b:2".into())] };
        assert_eq!((address.seen_from("us"), address.seen_from("eu")), ("b:2", "a:1"));
    }
}
