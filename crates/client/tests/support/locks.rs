//! Locks in the fake cluster. They are registers that never expire: a test deletes the key instead.

use std::collections::BTreeMap;

use bytes::Bytes;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation;

/// Twice the maximum clock offset.
const MARGIN_MS: u64 = 1000;

pub(super) fn apply(
    values: &mut BTreeMap<Bytes, (Bytes, v1::Version)>,
    operation: Operation,
    version: v1::Version,
) -> v1::reply::Result {
    let holder = |key: &Bytes| values.get(key).map_or(0, |(_, version)| version.time);
    let refused = |fence| v1::LockResult { applied: false, fence, valid_ms: 0 };
    let granted =
        |fence, ttl_ms| v1::LockResult { applied: true, fence, valid_ms: ttl_ms - MARGIN_MS };
    v1::reply::Result::Lock(match operation {
        Operation::Lock(lock) if holder(&lock.key) == 0 => {
            let fence = version.time;
            values.insert(lock.key, (lock.value, version));
            granted(fence, lock.ttl_ms)
        }
        Operation::RenewLock(renew) if holder(&renew.key) == renew.fence => {
            granted(renew.fence, renew.ttl_ms)
        }
        Operation::Unlock(unlock) if holder(&unlock.key) == unlock.fence => {
            values.remove(&unlock.key);
            v1::LockResult { applied: true, fence: 0, valid_ms: 0 }
        }
        Operation::Lock(v1::Lock { key, .. })
        | Operation::RenewLock(v1::RenewLock { key, .. })
        | Operation::Unlock(v1::Unlock { key, .. }) => refused(holder(&key)),
        other => panic!("{other:?} is not an operation on a lock"),
    })
}
