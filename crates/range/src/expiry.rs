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
//! Other types keep the content of an ended [life](crate::lives) hidden for the same purpose. A later `Expire` drops it.
//! In a range without those rules, they are removed only after all origins are folded up to their expiry.
//!
//! Each row with an expiry has a hint at or before that time. A later expiry needs no new hint, because the
//! node replaces a due hint with one for the row's current expiry. Hidden content has a hint of its own.

use latitude_crdt::{Content, ValueType};
use latitude_probe::InjectedBug;
use latitude_storage::key;
use latitude_types::{Key, Timestamp, WriteTime};

use crate::changes::Cause;
use crate::command::Expire;
use crate::key_locks::Locks;
use crate::lives::Lives;
use crate::merge::MergeContext;
use crate::meta::RangeMeta;
use crate::result::ApplyError;
use crate::row::{FINISHED, ValueRow};
use crate::staged::Staged;

/// The most keys that a leader puts into one [`Expire`].
pub const EXPIRE_KEYS_MAX: usize = 1000;
/// The value of a hint for hidden content. Any other hint is empty.
pub const HIDDEN_HINT: &[u8] = &[1];

/// The expiry of a key, and the version that it belongs to.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Lifetime {
    pub(crate) version: Option<WriteTime>,
    pub(crate) expires: Option<Timestamp>,
    /// See [`ValueRow::hidden_since`].
    pub(crate) hidden_since: Option<Timestamp>,
}

impl Lifetime {
    pub(crate) fn of(row: Option<&ValueRow>) -> Self {
        Self {
            version: row.map(|row| row.version),
            expires: row.and_then(ValueRow::stored_expiry),
            hidden_since: row.and_then(ValueRow::hidden_since),
        }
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
        Self { version: self.version.max(Some(time)), expires, ..self }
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
        let context = MergeContext { folded: meta.folded_by_all(&self.replaced), ..context };
        let mut due = context.at.commit_ts.time;
        if meta.value_type != ValueType::Register && !context.has_lives() {
            // A write that was accepted in time extends the whole value, so it must be folded first.
            due = due.min(context.folded);
        }
        let is_free = |key: &[u8]| meta.span.contains(key) && !locks.is_locked(key);
        for key in self.keys.iter().filter(|key| is_free(key.as_bytes())) {
            match context.stored(key, staged)? {
                Some(row) if row.is_due(due) => drop(context.remove(key, row, staged)?),
                Some(row) if row.hidden_since().is_some() => {
                    context.drop_hidden(key, row, staged)?
                }
                _ => {}
            }
        }
        Ok(())
    }
}

impl MergeContext {
    /// Whether keys have [lives](crate::lives).
    pub(crate) fn has_lives(&self) -> bool {
        self.rules.has_lives && self.value_type != ValueType::Register
    }

    /// The key's row for a write that reads it. A key that is due is expired first.
    pub(crate) fn current(
        &self,
        key: &Key,
        staged: &mut Staged<'_>,
    ) -> Result<Option<ValueRow>, ApplyError> {
        self.stored(key, staged)?.map(|row| self.expire_if_due(key, row, staged)).transpose()
    }

    /// Returns the row, or the tombstone of a key that is due.
    pub(crate) fn expire_if_due(
        &self,
        key: &Key,
        row: ValueRow,
        staged: &mut Staged<'_>,
    ) -> Result<ValueRow, ApplyError> {
        if self.is_due(&row) { self.remove(key, row, staged) } else { Ok(row) }
    }

    /// Whether an operation that reads the row expires it first. A Finish expires nothing: its rows must show the
    /// state at the time of the transaction.
    pub(crate) fn is_due(&self, row: &ValueRow) -> bool {
        (self.value_type == ValueType::Register || self.rules.has_lives)
            && self.at.ordinal != FINISHED
            && row.is_due(self.at.commit_ts.time)
    }

    /// Expires a due key of any type, and returns its tombstone.
    fn remove(
        &self,
        key: &Key,
        mut row: ValueRow,
        staged: &mut Staged<'_>,
    ) -> Result<ValueRow, ApplyError> {
        if !self.has_lives() {
            return self.expire(key, row, staged);
        }
        let before = Lifetime::of(Some(&row));
        let mut lives = Lives::take(Some(&mut row))?;
        lives.end_by(self.at.commit_ts.time);
        lives.drop_hidden(self.folded);
        let tombstone = lives.into_row(row);
        if let Some(expires) = before.expires {
            staged.hint(key::node::expiry(expires, self.keyspace, key), false);
        }
        self.hint_hidden(key, &tombstone, before, staged);
        self.store_expired(key, tombstone, staged)
    }

    /// Drops the hidden lives that no write can extend. No reader can notice that, so it is no change of the key.
    fn drop_hidden(
        &self,
        key: &Key,
        mut row: ValueRow,
        staged: &mut Staged<'_>,
    ) -> Result<(), ApplyError> {
        let before = Lifetime::of(Some(&row));
        let mut lives = Lives::take(Some(&mut row))?;
        if lives.drop_hidden(self.folded) {
            let row = lives.into_row(row);
            self.hint_hidden(key, &row, before, staged);
            staged.put(key::base::value_key(self.keyspace, key), row.encode());
        }
        Ok(())
    }

    /// Moves the hint for a row's hidden content.
    pub(crate) fn hint_hidden(
        &self,
        key: &Key,
        row: &ValueRow,
        before: Lifetime,
        staged: &mut Staged<'_>,
    ) {
        let hidden_since = row.hidden_since();
        if hidden_since == before.hidden_since {
            return;
        }
        let hint = |time| key::node::expiry(time, self.keyspace, key);
        if let Some(time) = before.hidden_since {
            staged.hint(hint(time), false);
            staged.release(&key::base::value_key(self.keyspace, key));
        }
        if let Some(time) = hidden_since {
            staged.put_hint(hint(time), HIDDEN_HINT, time);
        }
        // The hint for the expiry may have had one of these times.
        if let Some(time) = row.expires() {
            staged.put_hint(hint(time), &[], time);
        }
    }

    /// Replaces a row with its tombstone, and returns the tombstone.
    pub(crate) fn expire(
        &self,
        key: &Key,
        row: ValueRow,
        staged: &mut Staged<'_>,
    ) -> Result<ValueRow, ApplyError> {
        if let Some(expires) = row.expires() {
            staged.hint(key::node::expiry(expires, self.keyspace, key), false);
        }
        // An earlier touch with a longer TTL must not bring the key back.
        let touched = row.touched();
        let tombstone = ValueRow { content: Content::Deleted, extensions: Vec::new(), ..row };
        self.store_expired(key, tombstone.touched_at(touched), staged)
    }

    fn store_expired(
        &self,
        key: &Key,
        mut tombstone: ValueRow,
        staged: &mut Staged<'_>,
    ) -> Result<ValueRow, ApplyError> {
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
        if self.rules.keeps_changes {
            let old = self.old_state(key, staged)?;
            self.keep(key, (old, &tombstone), (None, Cause::Expired), staged);
        }
        match InjectedBug::ExpiryWithoutTombstone.is_on() {
            true => staged.delete(row_key),
            false => staged.put(row_key, tombstone.encode()),
        }
        Ok(tombstone)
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
            staged.put_hint(key::node::expiry(expires, self.keyspace, key), &[], expires);
        }
    }
}
