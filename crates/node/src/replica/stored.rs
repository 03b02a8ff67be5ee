//! Tracks the replicas in the store, and decides which versions of the directory may create or delete them.
//!
//! The directory lists the replicas that a node should have. After a restart the node fetches it from peers,
//! which may be behind. So the node may see an older version than it saw before the restart:
//!
//! ```text
//!   entries of the meta range: ···── 90 ──···── 100: R is created ──···── 110: R is dropped ──···▶
//!                                    │                             │
//!                        does not list R,                          lists R, whose rows were deleted
//!                        which may be stored here                  here if 110 was seen before
//! ```
//!
//! Deleting R because of version 90 would lose acknowledged writes. Recreating R from a version below 110
//! would bring it back empty, under an id that has voted. So each batch that creates or deletes a replica
//! also stores the directory's version, and an older directory changes nothing.
//!
//! Versions are indexes in the meta range's log, and range ids are never reused. So a range that is missing
//! from a directory at or above the stored version was dropped permanently. The exceptions are the child of a
//! split and a merged range, whose replicas exist before their records, and the halves of a merge. The reconciler keeps those.

use latitude_range::Freeze;
use std::collections::BTreeMap;

use latitude_directory::{Directory, RangeRecord};
use latitude_storage::{Batch, Column, View, key};
use latitude_types::{Generation, NodeId, RangeId, ReplicaId};

use crate::cluster::identity::IdentityError;

/// The replicas a store holds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct StoredReplicas {
    stored: BTreeMap<RangeId, ReplicaId>,
    /// The version of the newest directory that created or deleted a replica. `None` if an older release
    /// wrote the store without it: any replica may then be newer than any directory.
    changed_by: Option<u64>,
}

impl StoredReplicas {
    /// Reads the rows of the node `node`.
    pub(crate) fn load(view: &dyn View, node: NodeId) -> Result<Self, IdentityError> {
        let mut stored = BTreeMap::new();
        for row in view.scan(Column::Node, key::node::replicas().into()) {
            let (key, value) = row?;
            let range = key::node::decode_replica(&key);
            let generation = <[u8; 4]>::try_from(&value[..]).ok().map(u32::from_be_bytes);
            let (Some(range), Some(generation)) = (range, generation) else {
                return Err(IdentityError::Damaged("the record of a replica".into()));
            };
            stored.insert(range, ReplicaId { node, generation: Generation(generation) });
        }
        let changed_by = match view.get(Column::Node, &key::node::directory())? {
            None => None,
            Some(row) => {
                let damaged = || IdentityError::Damaged("the record of a directory".into());
                Some(u64::from_be_bytes(<[u8; 8]>::try_from(&row[..]).map_err(|_| damaged())?))
            }
        };
        Ok(Self { stored, changed_by })
    }

    /// Stores the first version, if there is none and `directory` lists every stored replica. Such a
    /// directory is not older than any of them. Returns `None` if there is nothing to write.
    pub(crate) fn init_version(&mut self, directory: &Directory) -> Option<Batch> {
        let lacks_one = || self.stored.keys().any(|range| directory.range(*range).is_none());
        if self.changed_by.is_some() || lacks_one() {
            return None;
        }
        self.changed_by = Some(directory.version());
        let mut batch = Batch::new();
        self.stage_version(directory, &mut batch);
        Some(batch)
    }

    /// The version of the newest directory that created or deleted a replica, if the store has recorded it.
    pub(crate) fn version(&self) -> Option<u64> {
        self.changed_by
    }

    /// The stored replica of a range.
    pub(crate) fn of(&self, range: RangeId) -> Option<ReplicaId> {
        self.stored.get(&range).copied()
    }

    /// Every stored replica, by range.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (RangeId, ReplicaId)> {
        self.stored.iter().map(|(range, replica)| (*range, *replica))
    }

    /// The replicas of ranges for which this directory has no record.
    pub(crate) fn unknown_to(
        &self,
        directory: &Directory,
    ) -> impl Iterator<Item = (RangeId, ReplicaId)> {
        self.iter().filter(|(range, _)| directory.range(*range).is_none())
    }

    /// Whether any replica of the range is stored.
    pub(crate) fn has(&self, range: RangeId) -> bool {
        self.stored.contains_key(&range)
    }

    /// Whether exactly this replica is stored.
    pub(crate) fn contains(&self, range: RangeId, replica: ReplicaId) -> bool {
        self.stored.get(&range) == Some(&replica)
    }

    /// Whether this directory is new enough to create replicas. An older one may list ranges that were
    /// dropped.
    pub(crate) fn may_create_from(&self, directory: &Directory) -> bool {
        self.changed_by.is_none_or(|version| directory.version() >= version)
    }

    /// The stored replicas that this directory does not list, because their ranges were dropped or moved.
    /// Empty for an older directory, which may lack new ranges.
    pub(crate) fn unwanted_in(&self, directory: &Directory) -> Vec<(RangeId, ReplicaId)> {
        if self.changed_by.is_none_or(|version| directory.version() < version) {
            return Vec::new();
        }
        let is_wanted = |(range, replica): &(RangeId, ReplicaId)| {
            directory.range(*range).is_some_and(|record| is_kept(*replica, record))
        };
        self.iter().filter(|stored| !is_wanted(stored)).collect()
    }

    /// Records that this directory creates a replica.
    pub(crate) fn stage_create(
        &self,
        range: RangeId,
        replica: ReplicaId,
        directory: &Directory,
        batch: &mut Batch,
    ) {
        stage_replica(range, replica, batch);
        self.stage_version(directory, batch);
    }

    /// Records that this directory deletes a replica.
    pub(crate) fn stage_delete(&self, range: RangeId, directory: &Directory, batch: &mut Batch) {
        stage_removal(range, batch);
        self.stage_version(directory, batch);
    }

    /// Whether the store has recorded the version of a directory.
    pub(crate) fn has_version(view: &dyn View) -> bool {
        view.get(Column::Node, &key::node::directory()).is_ok_and(|row| row.is_some())
    }

    /// Makes [`Self::stage_merge`] record at least this version.
    pub(crate) fn raise_version(&mut self, version: u64) {
        self.changed_by = self.changed_by.max(Some(version));
    }

    /// Records that a merge deletes its halves. The version must have their reservation, or an older directory would create
    /// them again.
    pub(crate) fn stage_merge(&self, freeze: &Freeze, batch: &mut Batch) {
        [freeze.left, freeze.right].into_iter().for_each(|half| stage_removal(half, batch));
        let version = self.changed_by.filter(|version| *version >= freeze.directory_version);
        batch.put(
            Column::Node,
            key::node::directory(),
            version.expect("the caller has raised it").to_be_bytes().to_vec(),
        );
    }

    /// Records the version of a directory that creates or deletes replicas.
    pub(crate) fn stage_version(&self, directory: &Directory, batch: &mut Batch) {
        // Without a stored version the other replicas may be newer than this directory. Writing one would
        // hide that.
        if self.changed_by.is_some() {
            let version = directory.version().to_be_bytes().to_vec();
            batch.put(Column::Node, key::node::directory(), version);
        }
    }
}

/// Whether a record names a stored replica, or the earlier one that it has replaced in a rebuild that was cancelled.
/// In both cases the node may have unfolded writes of the range.
pub(crate) fn is_kept(stored: ReplicaId, record: &RangeRecord) -> bool {
    record.held().any(|held| held.node == stored.node && held.generation <= stored.generation)
}

fn stage_removal(range: RangeId, batch: &mut Batch) {
    for row in [key::node::replica, key::node::garbage, key::node::closed] {
        batch.delete(Column::Node, row(range));
    }
}

/// Records that the store holds a replica.
pub(crate) fn stage_replica(range: RangeId, replica: ReplicaId, batch: &mut Batch) {
    let generation = replica.generation.0.to_be_bytes().to_vec();
    batch.put(Column::Node, key::node::replica(range), generation);
}

#[cfg(test)]
mod tests {
    use latitude_directory::{
        Change, KeyspaceRecord, KeyspaceState, RangeRecord, key as directory_key,
    };
    use latitude_range::ValueType;
    use latitude_storage::Engine;
    use latitude_storage::memory::{MemoryDisk, MemoryEngine};
    use latitude_types::{Epoch, KeySpan, KeyspaceId, Level};

    use super::*;

    const NODE: NodeId = NodeId(2);
    const OLD: RangeId = RangeId(2);
    const NEW: RangeId = RangeId(3);
    const REPLICA: ReplicaId = ReplicaId { node: NODE, generation: Generation(1) };

    fn record(id: RangeId, keyspace: KeyspaceId) -> RangeRecord {
        RangeRecord {
            id,
            epoch: Epoch(1),
            keyspace,
            span: KeySpan::all(),
            voters: vec![REPLICA],
            learners: Vec::new(),
            value_type: ValueType::Register,
            value_len_max: 1 << 20,
            log_only: false,
            change: Change::default(),
        }
    }

    /// A directory with this version and these ranges, each in its own keyspace.
    fn directory(version: u64, ranges: &[RangeId]) -> Directory {
        let rows = ranges.iter().flat_map(|range| {
            let id = KeyspaceId(range.0 as u32);
            let keyspace = KeyspaceRecord {
                id,
                name: format!("k{id}"),
                state: KeyspaceState::Active,
                ranges: vec![*range],
                place: Vec::new(),
                learners: Vec::new(),
                value_type: ValueType::Register,
                default_level: Level::Strict,
                log_only: false,
                value_len_max: 1 << 20,
                options: Default::default(),
            };
            [
                (directory_key::keyspace(&keyspace.name), keyspace.encode()),
                (directory_key::range(*range), record(*range, id).encode()),
            ]
        });
        let rows: Vec<_> = rows.collect();
        let rows = rows.iter().map(|(key, value)| (key.as_bytes(), value.as_slice()));
        Directory::from_rows(version, record(RangeId::META, KeyspaceId::META), rows).unwrap()
    }

    struct Store(MemoryEngine);

    impl Store {
        fn new() -> Self {
            Self(MemoryEngine::open(&MemoryDisk::new()).unwrap())
        }

        /// Loads the replicas like a node that has received this directory.
        fn replicas(&self, directory: &Directory) -> StoredReplicas {
            let mut replicas = StoredReplicas::load(&self.0, NODE).unwrap();
            if let Some(batch) = replicas.init_version(directory) {
                self.0.write(batch).unwrap();
            }
            assert_eq!(
                StoredReplicas::load(&self.0, NODE).unwrap(),
                replicas,
                "the stored state is loaded unchanged"
            );
            replicas
        }

        fn create(&self, range: RangeId, directory: &Directory) {
            let mut batch = Batch::new();
            self.replicas(directory).stage_create(range, REPLICA, directory, &mut batch);
            self.0.write(batch).unwrap();
        }

        fn delete(&self, range: RangeId, directory: &Directory) {
            let mut batch = Batch::new();
            self.replicas(directory).stage_delete(range, directory, &mut batch);
            self.0.write(batch).unwrap();
        }

        /// Removes the stored version, as in a store of an older release.
        fn forget(&self) {
            let mut batch = Batch::new();
            batch.delete(Column::Node, key::node::directory());
            self.0.write(batch).unwrap();
        }

        fn dropped_in(&self, directory: &Directory) -> Vec<RangeId> {
            let dropped = self.replicas(directory).unwanted_in(directory);
            dropped.into_iter().map(|(range, _)| range).collect()
        }
    }

    #[test]
    fn only_a_directory_newer_than_a_replica_can_delete_it() {
        let store = Store::new();
        store.create(RangeId::META, &directory(0, &[]));
        store.create(OLD, &directory(80, &[OLD]));
        store.create(NEW, &directory(100, &[OLD, NEW]));
        assert_eq!(store.dropped_in(&directory(0, &[])), []);
        assert_eq!(store.dropped_in(&directory(90, &[OLD])), []);
        assert_eq!(
            store.dropped_in(&directory(90, &[])),
            [],
            "an old directory deletes no older replica either"
        );
        assert_eq!(store.dropped_in(&directory(100, &[OLD, NEW])), []);
        assert_eq!(store.dropped_in(&directory(101, &[OLD])), [NEW]);
        assert!(store.replicas(&directory(0, &[])).contains(NEW, REPLICA));
    }

    #[test]
    fn an_old_directory_does_not_recreate_a_deleted_replica() {
        let store = Store::new();
        store.create(NEW, &directory(100, &[NEW]));
        store.delete(NEW, &directory(110, &[]));
        let may_create_from =
            |directory: &Directory| store.replicas(directory).may_create_from(directory);
        assert!(!store.replicas(&directory(0, &[])).contains(NEW, REPLICA));
        assert!(!may_create_from(&directory(105, &[NEW])));
        assert!(may_create_from(&directory(110, &[])));
    }

    #[test]
    fn a_rebuilt_replica_is_kept_while_the_record_names_its_predecessor() {
        let rebuilt = ReplicaId { generation: Generation(2), ..REPLICA };
        let before = record(NEW, KeyspaceId(3));
        assert!(is_kept(rebuilt, &before));
        assert!(!is_kept(REPLICA, &RangeRecord { voters: vec![rebuilt], ..before }));
    }

    #[test]
    fn without_a_stored_version_nothing_is_deleted_until_a_directory_lists_every_replica() {
        let store = Store::new();
        store.create(OLD, &directory(80, &[OLD]));
        store.create(NEW, &directory(100, &[OLD, NEW]));
        store.forget();
        let stale = directory(90, &[OLD]);
        assert_eq!(store.dropped_in(&stale), []);
        // Creating a replica from the stale directory must not store its version.
        assert!(store.replicas(&stale).may_create_from(&stale));
        store.create(RangeId(9), &stale);
        assert_eq!(store.dropped_in(&stale), []);
        assert_eq!(store.dropped_in(&directory(102, &[OLD, NEW, RangeId(9)])), []);
        assert_eq!(store.dropped_in(&stale), []);
        assert_eq!(store.dropped_in(&directory(103, &[OLD, RangeId(9)])), [NEW]);
    }
}
