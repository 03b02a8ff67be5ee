//! Locks. A lock is a register with a TTL, and its fence is the commit timestamp of the entry that took it.
//!
//! Its row also has the time of its last renewal. With that, a leader can tell whether the clock has jumped since then.

use bytes::Bytes;
use latitude_crdt::{LockOp, Op, Write};
use latitude_storage::key;
use latitude_types::{Dependencies, Key, Timestamp};

use crate::entry::Operation;
use crate::extension::{self, Extension};
use crate::merge::{Logged, MergeContext};
use crate::result::{ApplyError, Refusal, WriteResult};
use crate::row::ValueRow;
use crate::staged::Staged;

impl Extension {
    /// Makes apply store the time at which an operation takes or [renews](ValueRow::renewed) a lock. The entry carries
    /// this rule, so all replicas agree on it, and earlier entries keep their effect.
    pub fn timed_lock() -> Self {
        Self { kind: extension::TIMED_LOCK, body: Bytes::new() }
    }
}

impl ValueRow {
    /// The time at which a lock was last taken or renewed. `None` for any other row, and for a lock that has had no
    /// operation with [`Extension::timed_lock`].
    pub fn renewed(&self) -> Option<Timestamp> {
        extension::number(&self.extensions, extension::RENEWED).map(Timestamp)
    }
}

impl Operation {
    fn is_timed_lock(&self) -> bool {
        self.extensions.iter().any(|extension| extension.kind == extension::TIMED_LOCK)
    }
}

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
        if written.is_ok()
            && operation.is_timed_lock()
            && let Some(row) = self.stored(key, staged)?.filter(ValueRow::exists)
        {
            self.store_timed(key, row, staged);
        }
        Ok(written.map(|(result, _)| (result, deps)))
    }

    /// Moves the expiry. That is not a change of the key, so watches do not report it.
    fn renew(&self, of: &Operation, row: ValueRow, expires: Timestamp, staged: &mut Staged<'_>) {
        // A delayed renewal with a shorter TTL must not take back time that another one has granted.
        let expires = row.expires().map_or(expires, |previous| previous.max(expires));
        self.hint(&of.key, expires, row.expires(), staged);
        let is_timed = of.is_timed_lock() || row.renewed().is_some();
        let row = ValueRow { extensions: vec![Extension::expiry(expires)], ..row };
        match is_timed {
            true => self.store_timed(&of.key, row, staged),
            false => staged.put(key::base::value_key(self.keyspace, &of.key), row.encode()),
        }
    }

    /// Stages a row with this entry's time as that of its renewal.
    fn store_timed(&self, key: &Key, mut row: ValueRow, staged: &mut Staged<'_>) {
        row.extensions.retain(|other| other.kind != extension::RENEWED);
        row.extensions.push(Extension::of_number(extension::RENEWED, self.at.commit_ts.time.0));
        staged.put(key::base::value_key(self.keyspace, key), row.encode());
    }
}
