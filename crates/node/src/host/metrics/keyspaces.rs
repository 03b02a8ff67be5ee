//! Counts the successful requests of clients by keyspace.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use latitude_types::KeyspaceId;
use parking_lot::RwLock;

/// The reads and the writes of each keyspace. A request hashes and copies no name.
#[derive(Default)]
pub(crate) struct KeyspaceRequests(RwLock<BTreeMap<KeyspaceId, [AtomicU64; 2]>>);

impl KeyspaceRequests {
    pub(crate) fn count(&self, keyspace: KeyspaceId, is_write: bool) {
        let index = usize::from(is_write);
        if let Some(counts) = self.0.read().get(&keyspace) {
            counts[index].fetch_add(1, Ordering::Relaxed);
            return;
        }
        self.0.write().entry(keyspace).or_default()[index].fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn get(&self, keyspace: KeyspaceId, is_write: bool) -> u64 {
        let all = self.0.read();
        all.get(&keyspace).map_or(0, |counts| counts[usize::from(is_write)].load(Ordering::Relaxed))
    }

    /// Forgets the keyspaces that were dropped.
    pub(crate) fn retain(&self, exists: impl Fn(&KeyspaceId) -> bool) {
        self.0.write().retain(|keyspace, _| exists(keyspace));
    }
}
