//! Writes the registers that are in flight for one range with one command: a commit without conditions.
//!
//! The first row of a group waits briefly for others, and then sends them all. If the cluster refuses the group, each
//! row is written alone, and so gets its own result.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::channel::oneshot;
use latitude_client::{Commit, Error, Keyspace, Kind, Operation, RangeId, Transaction};
use tokio::time::sleep;

use super::write::ttl_until;

/// The most rows of a group. The default window holds several groups, so one is sent while another is applied.
const ROWS_MAX: usize = 512;
/// The most bytes of a group. A slow link must carry it within the timeout.
const BYTES_MAX: usize = 128 << 10;
/// The time for which a group takes rows.
const WAIT: Duration = Duration::from_millis(1);

/// The result of a row, or `None` if the caller must write it alone.
type Written = Option<Result<(), Error>>;

/// The groups of one keyspace.
#[derive(Default)]
pub(super) struct Groups {
    /// The newest group of each range. Its first row owns it, so the others continue alone if that is cancelled.
    newest: Mutex<BTreeMap<RangeId, Weak<Mutex<Group>>>>,
}

/// It has no rows once it is sent.
#[derive(Default)]
struct Group {
    rows: Vec<(Operation, Option<u64>)>,
    bytes: usize,
    /// The callers of all rows but the first.
    waiting: Vec<oneshot::Sender<Written>>,
}

enum Role {
    Sends(Arc<Mutex<Group>>),
    Waits(oneshot::Receiver<Written>),
}

impl Groups {
    /// Writes a register with its expiry, in milliseconds since the Unix epoch.
    pub(super) async fn put(
        &self,
        keyspace: &Keyspace,
        (key, value): (&Bytes, &Bytes),
        expires_at: Option<u64>,
    ) -> Written {
        let bytes = key.len() + value.len();
        let range = keyspace.range_of_log_write(key).filter(|_| bytes <= BYTES_MAX / 2)?;
        match self.join(range, (Operation::put(key, value.clone()), expires_at), bytes) {
            Role::Waits(result) => result.await.unwrap_or_default(),
            Role::Sends(group) => {
                sleep(WAIT).await;
                let Group { rows, waiting, .. } = std::mem::take(&mut *lock(&group));
                if waiting.is_empty() {
                    return None;
                }
                // Boxed, so that the future of every row stays small.
                let result = Box::pin(commit(keyspace, rows)).await;
                waiting.into_iter().for_each(|caller| drop(caller.send(result.clone())));
                result
            }
        }
    }

    fn join(&self, range: RangeId, row: (Operation, Option<u64>), bytes: usize) -> Role {
        let mut newest = lock(&self.newest);
        if let Some(group) = newest.get(&range).and_then(Weak::upgrade) {
            let mut group = lock(&group);
            if (1..ROWS_MAX).contains(&group.rows.len()) && group.bytes + bytes <= BYTES_MAX {
                let (caller, result) = oneshot::channel();
                group.rows.push(row);
                group.bytes += bytes;
                group.waiting.push(caller);
                return Role::Waits(result);
            }
        }
        let group = Arc::new(Mutex::new(Group { rows: vec![row], bytes, waiting: Vec::new() }));
        newest.insert(range, Arc::downgrade(&group));
        Role::Sends(group)
    }
}

async fn commit(keyspace: &Keyspace, rows: Vec<(Operation, Option<u64>)>) -> Written {
    let add = |writes: Transaction, (put, expires_at): (Operation, Option<u64>)| match expires_at {
        Some(at) => writes.write_with_ttl(put, ttl_until(at)),
        None => writes.write(put),
    };
    let writes = rows.into_iter().fold(Transaction::new(), add);
    match keyspace.commit(Commit::new().on(keyspace, writes)).await {
        Ok(answer) => answer.value.is_applied().then_some(Ok(())),
        // Alone, each row would wait for the same failure.
        Err(error) if error.may_have_applied() || error.kind() == Kind::Unavailable => {
            Some(Err(error))
        }
        Err(_) => None,
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_has_one_range_and_is_limited_by_count_and_by_bytes() {
        for (ranges, bytes, groups) in [(1, 1, 2), (3, 1, 3), (1, BYTES_MAX / 4, 256)] {
            let all = Groups::default();
            let row = || (Operation::put("k", "v"), None);
            let roles = (0..1024).map(|number| all.join(RangeId(number % ranges), row(), bytes));
            let roles = Vec::from_iter(roles);
            assert_eq!(roles.iter().filter(|role| matches!(role, Role::Sends(_))).count(), groups);
        }
    }
}
