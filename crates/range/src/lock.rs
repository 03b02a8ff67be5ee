//! Locks. A lock is a register with a TTL, and its fence is the commit timestamp of the entry that took it.

use latitude_crdt::{LockOp, Op, Write};
use latitude_storage::key;
use latitude_types::{Dependencies, Timestamp};

use crate::entry::Operation;
use crate::extension::Extension;
use crate::merge::{Logged, MergeContext};
use crate::result::{ApplyError, Refusal, WriteResult};
use crate::row::ValueRow;
use crate::staged::Staged;

impl MergeContext {
    /// Applies an operation on a lock.
    pub(crate) fn lock(
        &self,
        operation: &Operation,
        lock: &LockOp,
        staged: &mut Staged<'_>,
    ) -> Result<Logged, ApplyError> {
        let (key, now) = (&operation.key, self.at.commit_ts.time);
        let row = match lock {
            LockOp::Take { .. } => self.current(key, staged)?,
            // A lock that is due can be renewed until it is removed, so that locks survive an outage.
            LockOp::Renew { .. } | LockOp::Release { .. } => self.stored(key, staged)?,
        };
        let deps = row.as_ref().map_or_else(Dependencies::default, |row| row.deps.clone());
        let was_written_now = row.as_ref().is_some_and(|row| row.version.time == now);
        let held = row.filter(ValueRow::exists);
        let has_fence = |row: &ValueRow, fence: &Timestamp| row.version.time == *fence;
        let op = match (lock, held, operation.ttl_ms()) {
            (LockOp::Take { .. } | LockOp::Renew { .. }, _, None) => {
                return Ok(Err(Refusal::InvalidOp));
            }
            (LockOp::Take { .. }, None, _) if was_written_now => {
                return Ok(Err(Refusal::FenceInUse));
            }
            (LockOp::Take { value }, None, _) => Op::Put { value: value.clone() },
            (LockOp::Release { fence }, Some(row), _) if has_fence(&row, fence) => Op::Delete,
            (LockOp::Renew { fence }, Some(row), Some(ttl_ms)) if has_fence(&row, fence) => {
                let version = row.version;
                self.renew(operation, row, now.plus_ms(ttl_ms), staged);
                return Ok(Ok((WriteResult::Written { version }, deps)));
            }
            (_, held, _) => {
                let found = held.map(|row| row.version);
                return Ok(Ok((WriteResult::Mismatch { found }, deps)));
            }
        };
        let write = Write::log(&operation.id, self.at, &op, &[]);
        let written = self.write(key, &write, operation.ttl_ms(), &operation.deps, staged)?;
        Ok(written.map(|(result, _)| (result, deps)))
    }

    /// Moves the expiry. That is not a change of the key, so watches do not report it.
    fn renew(&self, of: &Operation, row: ValueRow, expires: Timestamp, staged: &mut Staged<'_>) {
        // A delayed renewal with a shorter TTL must not take back time that another one has granted.
        let expires = row.expires().map_or(expires, |previous| previous.max(expires));
        self.hint(&of.key, expires, row.expires(), staged);
        let row = ValueRow { extensions: vec![Extension::expiry(expires)], ..row };
        staged.put(key::base::value_key(self.keyspace, &of.key), row.encode());
    }
}
