//! Expiry. A key expires its TTL after the time of its write, and the log decides when it is removed.
//!
//! ```text
//!   write with a TTL ─▶ row with an expiry ─▶ hint (expiry, key), outside of the base
//!   hint is due ─▶ the leader proposes Expire ─▶ expiry ≤ commit timestamp? ─▶ tombstone with the same version
//! ```
//!
//! A write that reads a due register expires it first. The tombstone keeps the version, so a refresh that
//! another origin accepted in time still wins when it is folded, and older writes still lose.
//!
//! Each row with an expiry has a hint at or before that time. A later expiry needs no new hint, because the
//! node replaces a due hint with one for the row's current expiry.

use latitude_crdt::{Content, ValueType};
use latitude_probe::InjectedBug;
use latitude_storage::key;
use latitude_types::{Key, Timestamp, WriteTime};

use crate::changes::Cause;
use crate::command::Expire;
use crate::key_locks::Locks;
use crate::merge::MergeContext;
use crate::meta::{OriginState, RangeMeta};
use crate::result::ApplyError;
use crate::row::{FINISHED, ValueRow};
use crate::staged::Staged;

/// The most keys that a leader puts into one [`Expire`].
pub const EXPIRE_KEYS_MAX: usize = 1000;

/// The expiry of a key, and the version that it belongs to.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Lifetime {
    pub(crate) version: Option<WriteTime>,
    pub(crate) expires: Option<Timestamp>,
}

impl Lifetime {
    pub(crate) fn of(row: Option<&ValueRow>) -> Self {
        Self { version: row.map(|row| row.version), expires: row.and_then(ValueRow::stored_expiry) }
    }

    /// Merges a write with this time and TTL. In a register, the winning write decides. In other types, the
    /// latest write sets the expiry if it has a TTL, and an earlier one that is merged late can only extend it.
    pub(crate) fn merge(self, value_type: ValueType, time: WriteTime, ttl_ms: Option<u64>) -> Self {
        let own = ttl_ms.map(|ttl_ms| time.time.plus_ms(ttl_ms));
        let is_latest = self.version < Some(time);
        let expires = match (value_type, is_latest) {
            (ValueType::Register, true) => own,
            (ValueType::Register, false) => self.expires,
            (_, true) => own.or(self.expires),
            (_, false) => self.expires.max(own),
        };
        Self { version: self.version.max(Some(time)), expires }
    }
}

impl Expire {
    pub(crate) fn apply(
        &self,
        meta: &RangeMeta,
        locks: &Locks,
        context: MergeContext,
        staged: &mut Staged<'_>,
    ) -> Result<(), ApplyError> {
        let mut due = context.at.commit_ts.time;
        if meta.value_type != ValueType::Register {
            // A write that was accepted in time extends the whole value, so it must be folded first.
            let origins = meta.origins.iter().filter(|origin| origin.state != OriginState::Sealed);
            let origins = origins.filter(|origin| !self.replaced.contains(&origin.node));
            due = origins.map(|origin| origin.folded).fold(due, Timestamp::min);
        }
        let is_free = |key: &[u8]| meta.span.contains(key) && !locks.is_locked(key);
        for key in self.keys.iter().filter(|key| is_free(key.as_bytes())) {
            if let Some(row) = context.stored(key, staged)?.filter(|row| row.is_due(due)) {
                context.expire(key, row, staged);
            }
        }
        Ok(())
    }
}

impl MergeContext {
    /// The key's row for a write that reads it. A register that is due is expired first.
    pub(crate) fn current(
        &self,
        key: &Key,
        staged: &mut Staged<'_>,
    ) -> Result<Option<ValueRow>, ApplyError> {
        Ok(self.stored(key, staged)?.map(|row| self.expire_if_due(key, row, staged)))
    }

    /// Returns the row, or the tombstone of a register that is due.
    pub(crate) fn expire_if_due(
        &self,
        key: &Key,
        row: ValueRow,
        staged: &mut Staged<'_>,
    ) -> ValueRow {
        if self.is_due_register(&row) { self.expire(key, row, staged) } else { row }
    }

    /// A Finish expires nothing: its rows must show the state at the time of the transaction.
    pub(crate) fn is_due_register(&self, row: &ValueRow) -> bool {
        self.value_type == ValueType::Register
            && self.at.ordinal != FINISHED
            && row.is_due(self.at.commit_ts.time)
    }

    /// Replaces a row with its tombstone, and returns the tombstone.
    pub(crate) fn expire(&self, key: &Key, row: ValueRow, staged: &mut Staged<'_>) -> ValueRow {
        if let Some(expires) = row.expires() {
            staged.hint(key::node::expiry(expires, self.keyspace, key), false);
        }
        // An earlier touch with a longer TTL must not bring the key back.
        let touched = row.touched();
        let mut tombstone = ValueRow { content: Content::Deleted, extensions: Vec::new(), ..row }
            .touched_at(touched);
        if !InjectedBug::ExpiryNotAChange.is_on() {
            (tombstone.commit_ts, tombstone.ordinal) = (self.at.commit_ts, self.at.ordinal);
        }
        if InjectedBug::ExpiryBumpsVersion.is_on() {
            tombstone.version = self.at.time();
        }
        let row_key = key::base::value_key(self.keyspace, key);
        staged.release(&row_key);
        staged.litter(key);
        staged.keep_replaced(key, &row_key, &tombstone);
        staged.record(key, &tombstone, self.at.commit_ts, Cause::Expired);
        match InjectedBug::ExpiryWithoutTombstone.is_on() {
            true => staged.delete(row_key),
            false => staged.put(row_key, tombstone.encode()),
        }
        tombstone
    }

    /// Adds a hint for a row's new expiry, unless the hint for its `previous` one is due no later.
    pub(crate) fn hint(
        &self,
        key: &Key,
        expires: Timestamp,
        previous: Option<Timestamp>,
        staged: &mut Staged<'_>,
    ) {
        staged.ttl_writes += 1;
        if previous.is_none_or(|previous| expires < previous) {
            staged.hint(key::node::expiry(expires, self.keyspace, key), true);
            staged.first_hint = Some(staged.first_hint.map_or(expires, |first| first.min(expires)));
        }
    }
}
