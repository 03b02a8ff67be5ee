//! Keeps this node's replicas above the floors of its rows and sessions.
//!
//! A floor is a dependency on every range of a keyspace, or of its homes in one region. An idle range meets it only with
//! a closed timestamp, which needs the range's quorum. So the node closes these timestamps before a request needs them,
//! and stores them. It can then serve its rows in a region that is cut off, also after a restart.
//!
//! [`super::idle`] usually closes them first, a hundred times as fast.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use latitude_directory::{Directory, is_home_scope};
use latitude_types::{CommitTimestamp, Floors, KeyspaceId, NodeId, RangeId};
use parking_lot::Mutex;

use super::Replicas;
use super::closing::RoundRobin;
use crate::replica::handle::Replica;

/// The most requests in one run. Each wakes a quiet range, and costs it a round to its quorum.
const REQUESTS_MAX: usize = 10;
/// The most scopes in [`MetFloors`]. Tokens can name any number of them.
const SCOPES_MAX: usize = 64;

/// For each keyspace or scope of homes, a floor that its replicas here meet. It saves most requests a visit of every replica.
#[derive(Default)]
pub(super) struct MetFloors {
    keyspaces: Mutex<Option<BTreeMap<KeyspaceId, CommitTimestamp>>>,
    scopes: Mutex<BTreeMap<KeyspaceId, CommitTimestamp>>,
}

impl MetFloors {
    /// Must be called after a replica has opened. The replicas that are already open never go back.
    pub(super) fn invalidate(&self) {
        *self.keyspaces.lock() = None;
        self.scopes.lock().clear();
    }
}

impl Replicas {
    /// The replicas that may lack an entry below their floor, ordered by range.
    pub(crate) fn below(&self, floors: &Floors) -> Vec<Replica> {
        if floors.is_empty() {
            return Vec::new();
        }
        let mut replicas = self.below_in_keyspaces(floors);
        for (scope, floor) in of_homes(floors) {
            replicas.extend(self.below_in_scope(scope, floor));
        }
        replicas.sort_by_key(Replica::id);
        replicas.dedup_by_key(|handle| handle.id());
        replicas
    }

    fn below_in_scope(&self, scope: KeyspaceId, floor: CommitTimestamp) -> Vec<Replica> {
        let mut met = self.met_floors.scopes.lock();
        if met.get(&scope).is_some_and(|met| floor <= *met) {
            return Vec::new();
        }
        let directory = self.cluster.catalog.current();
        let mut replicas = self.all();
        replicas.retain(|handle| {
            handle.is_in_scope(&directory, scope) && handle.complete_up_to() < floor
        });
        if replicas.is_empty() {
            met.insert(scope, floor);
            if met.len() > SCOPES_MAX {
                met.pop_first();
            }
        }
        replicas
    }

    fn below_in_keyspaces(&self, floors: &Floors) -> Vec<Replica> {
        // Held during the visit, so that its result cannot overwrite an invalidation.
        let mut known = self.met_floors.keyspaces.lock();
        if let Some(met) = &*known
            && met.iter().all(|(keyspace, met)| floors.of(*keyspace) <= *met)
        {
            return Vec::new();
        }
        let met = known.insert(BTreeMap::new());
        let mut replicas = self.all();
        replicas.retain(|handle| {
            let (keyspace, complete) = (handle.record.keyspace, handle.complete_up_to());
            let least = met.entry(keyspace).or_insert(complete);
            *least = complete.min(*least);
            complete < floors.of(keyspace)
        });
        replicas
    }
}

impl Replica {
    /// The highest floor of homes that applies to this replica, or zero.
    pub(crate) fn home_floor(&self, directory: &Directory, floors: &Floors) -> CommitTimestamp {
        let own = of_homes(floors).filter(|(scope, _)| self.is_in_scope(directory, *scope));
        own.map(|(_, floor)| floor).max().unwrap_or_default()
    }

    /// The applied span counts: a replica that has not applied a split still has the keys of the home.
    fn is_in_scope(&self, directory: &Directory, scope: KeyspaceId) -> bool {
        directory.scope_covers(scope, self.record.keyspace, &self.group.span())
    }
}

fn of_homes(floors: &Floors) -> impl Iterator<Item = (KeyspaceId, CommitTimestamp)> {
    floors.by_keyspace().iter().copied().filter(|(id, _)| is_home_scope(*id))
}

/// Finds the closed timestamps that a restart must not lose. Storing all of them would cost a row per range and second.
#[derive(Default)]
pub(super) struct StoredFloors {
    /// The floors and the count of opened replicas, when the store met all floors.
    met: Option<(Floors, u64)>,
}

impl StoredFloors {
    /// The ranges that meet their floor in use only with a closed timestamp that is not stored.
    pub(super) fn met_only_in_memory(&mut self, replicas: &Replicas) -> Vec<RangeId> {
        let current = (replicas.shared.floors_in_use().get(), replicas.opened());
        if self.met.as_ref() == Some(&current) {
            return Vec::new();
        }
        let (floors, directory) = (&current.0, replicas.cluster.catalog.current());
        let (mut ranges, mut is_met) = (Vec::new(), true);
        for handle in replicas.all() {
            let floor =
                floors.of(handle.record.keyspace).max(handle.home_floor(&directory, floors));
            if handle.group.applied_position().1 < floor
                && handle.closed_timestamps.stored_time() < floor.time
            {
                is_met = false;
                ranges.extend(handle.has_entries_up_to(floor).then(|| handle.id()));
            }
        }
        self.met = is_met.then_some(current);
        ranges
    }
}

/// The step of [the job](super::closing) that requests closed timestamps for the replicas below a floor.
pub(super) fn closer(replicas: Arc<Replicas>) -> impl FnMut() {
    let (mut below, mut keyspaces) = (RoundRobin::default(), BTreeSet::new());
    move || {
        let in_use = replicas.shared.floors_in_use();
        let directory = replicas.cluster.catalog.current();
        let current = directory.keyspaces().map(|keyspace| keyspace.id).collect();
        if !std::mem::replace(&mut keyspaces, current).is_subset(&keyspaces) {
            // The scopes of a dropped keyspace count as common floors, and so do its ranges that left no record.
            let time = replicas.host.clock.hybrid().peek();
            in_use.add_common(CommitTimestamp { time, node: NodeId(u32::MAX) });
        }
        let has_leader = |handle: &Replica| handle.has_live_leader(&replicas.cluster);
        for handle in
            below.next(replicas.below(&in_use.get()), REQUESTS_MAX, Replica::id, has_leader)
        {
            handle.closed_timestamps.nudge();
        }
    }
}
