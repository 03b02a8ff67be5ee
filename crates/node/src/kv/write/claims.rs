//! Orders the writes to the keys of a full keyspace, so that no two of them count on the same freed bytes.
//!
//! A write holds its claim from the read of the old rows until it is stored. It waits for no lock meanwhile, and
//! takes its keys in order, so claims cause no deadlock.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use latitude_types::{Key, KeyspaceId, OperationKind};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The permits of a key. An exclusive claim takes all of them.
const PERMITS: u32 = 1 << 20;

/// Local writes and log writes have separate slots, because a local write must never wait for a quorum.
type Slot = (KeyspaceId, OperationKind, Key);

/// The claimed keys of this node.
#[derive(Default)]
pub(crate) struct Claims {
    /// The number of claims that hold or await each slot, and its permits.
    slots: Mutex<BTreeMap<Slot, (usize, Arc<Semaphore>)>>,
}

/// Holds keys until it is dropped.
pub(super) struct Claim<'a> {
    claims: &'a Claims,
    slots: Vec<Slot>,
    permits: Vec<OwnedSemaphorePermit>,
}

impl Claims {
    /// Waits for the keys, in the order of arrival. Claims that are not exclusive share a key.
    pub(super) async fn take(
        &self,
        keyspace: KeyspaceId,
        kind: OperationKind,
        keys: BTreeSet<&Key>,
        is_exclusive: bool,
    ) -> Claim<'_> {
        let mut claim = Claim { claims: self, slots: Vec::new(), permits: Vec::new() };
        for key in keys {
            let slot = (keyspace, kind, key.clone());
            let semaphore = self.register(slot.clone());
            claim.slots.push(slot);
            let permit = semaphore.acquire_many_owned(if is_exclusive { PERMITS } else { 1 });
            claim.permits.push(permit.await.expect("no semaphore is closed"));
        }
        claim
    }

    fn register(&self, slot: Slot) -> Arc<Semaphore> {
        let mut slots = self.slots.lock();
        let (users, semaphore) =
            slots.entry(slot).or_insert_with(|| (0, Arc::new(Semaphore::new(PERMITS as usize))));
        *users += 1;
        Arc::clone(semaphore)
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        let mut slots = self.claims.slots.lock();
        for slot in self.slots.drain(..) {
            if let Entry::Occupied(mut entry) = slots.entry(slot) {
                entry.get_mut().0 -= 1;
                if entry.get().0 == 0 {
                    entry.remove();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use latitude_types::OperationKind::{Local, Log};

    use super::*;

    #[test]
    fn an_exclusive_claim_waits_only_for_its_kind_and_no_slot_outlives_its_claims() {
        let (claims, [a, b]) = (Claims::default(), [b"a", b"b"].map(|key| Key::new(key).unwrap()));
        let take = |kind, keys: &[_], is_exclusive| {
            let keys = keys.iter().copied().collect();
            claims.take(KeyspaceId::DEFAULT, kind, keys, is_exclusive).boxed()
        };
        let shared = [(); 2].map(|()| take(Log, &[&b], false).now_or_never().unwrap());
        let mut exclusive = take(Log, &[&a, &b], true);
        assert!((&mut exclusive).now_or_never().is_none());
        assert!(take(Log, &[&b], false).now_or_never().is_none(), "it must not overtake");
        assert!(take(Local, &[&b], true).now_or_never().is_some());
        drop(shared);
        assert!(exclusive.now_or_never().is_some());
        assert!(claims.slots.lock().is_empty());
    }
}
