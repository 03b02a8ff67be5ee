//! Merges writes into the rows of a key: log writes at their log position, and folded deltas.

use std::borrow::Cow;

use latitude_crdt::{
    Content, MergeError, Op, Outcome, Returns, State, ValueType, Write, WritePosition, integer,
    saturated,
};
use latitude_probe::InjectedBug;
use latitude_storage::key;
use latitude_types::{
    CommitTimestamp, Dependencies, Key, KeySpan, KeyspaceId, RangeId, Timestamp, WriteTime,
};

use crate::changes::Cause;
use crate::codec::DecodeError;
use crate::delta::Delta;
use crate::entry::Operation;
use crate::expiry::Lifetime;
use crate::id_rows::StagedIds;
use crate::injected;
use crate::kept::KeyState;
use crate::lives::Lives;
use crate::meta::{LOSING_FOLDS_RULES, RangeMeta, Rules};
use crate::result::{ApplyError, Refusal, WriteResult};
use crate::row::{FINISHED, FOLDED, ValueRow};
use crate::staged::Staged;

/// The log position of a merge, and the keyspace and type of its value.
#[derive(Clone, Copy)]
pub(crate) struct MergeContext {
    pub(crate) range: RangeId,
    pub(crate) keyspace: KeyspaceId,
    pub(crate) value_type: ValueType,
    /// The range's rules at this position.
    pub(crate) rules: Rules,
    /// The time of the latest tombstone that a sweep has dropped.
    pub(crate) swept: Timestamp,
    /// The base has the local writes of all origins up to this time.
    pub(crate) folded: Timestamp,
    pub(crate) at: WritePosition,
    /// Whether the operation has a [sum limit](crate::Extension::sum_limit). A fold or a Finish never has one.
    pub(crate) limits_sums: bool,
}

/// The result of a log write and, if that reveals the previous value, the value's dependencies.
pub(crate) type Logged = Result<(WriteResult, Dependencies), Refusal>;

/// The result of merging a write.
enum Merged {
    /// The key has a new row, or has kept its row.
    Into(Stored),
    /// The condition did not hold. Carries the dependencies of the value that was found.
    Mismatch { found: Option<WriteTime>, deps: Dependencies },
    /// The sum would have been out of bounds. Carries the dependencies of the value that was found.
    OutOfBounds { found: i128, deps: Dependencies },
    /// The sum would have left 64 bits.
    Overflow,
    /// The register holds no integer.
    NotInteger,
    /// The key is full.
    Full,
}

/// The parts of a key's row that the result of a write reveals.
struct Stored {
    version: WriteTime,
    /// Zero unless the write is an add.
    sum: i128,
    deps: Dependencies,
}

impl From<ValueRow> for Stored {
    fn from(row: ValueRow) -> Self {
        Self { version: row.version, sum: row.content.sum(), deps: row.deps }
    }
}

/// The row that a write is merged into.
struct Target<'a> {
    key: &'a Key,
    row_key: Vec<u8>,
    /// Whether the old row is still staged or stored, so that a history can keep it.
    is_readable: bool,
    op: &'a Op,
    /// The state of a row that was taken out of the open rows, if the range keeps its changes.
    taken: Option<Option<KeyState>>,
    /// Whether the write is a second copy.
    is_duplicate: bool,
}

impl<'a> Target<'a> {
    fn new(keyspace: KeyspaceId, key: &'a Key, op: &'a Op) -> Self {
        let row_key = key::base::value_key(keyspace, key);
        Self { key, row_key, is_readable: true, op, taken: None, is_duplicate: false }
    }
}

/// A key before a write.
enum Loaded {
    /// The write leaves this row as it is.
    Kept(ValueRow),
    /// The key has no room for the write.
    Full,
    /// The parts of the old row that the new row depends on.
    Previous { state: State, deps: Option<Dependencies>, lifetime: Lifetime },
}

impl Loaded {
    fn previous(row: Option<ValueRow>, lifetime: Lifetime) -> Self {
        let Some(ValueRow { version, content, deps, .. }) = row else {
            return Self::Previous { state: State::default(), deps: None, lifetime };
        };
        Self::Previous {
            state: State { version: Some(version), content },
            deps: Some(deps),
            lifetime,
        }
    }
}

impl MergeContext {
    pub(crate) fn new(meta: &RangeMeta, commit_ts: CommitTimestamp, ordinal: u32) -> Self {
        let RangeMeta { keyspace, value_type, rules, gc_commit_ts, .. } = *meta;
        let at = WritePosition { commit_ts, ordinal };
        let folded = meta.folded_by_all(&[]);
        Self {
            range: meta.id,
            keyspace,
            value_type,
            rules,
            swept: gc_commit_ts.time,
            folded,
            at,
            limits_sums: false,
        }
    }

    /// Applies a log write whose id is new and whose key is in a range with this span.
    pub(crate) fn log_write(
        &self,
        operation: &Operation,
        span: &KeySpan,
        staged: &mut Staged<'_>,
    ) -> Result<Logged, ApplyError> {
        let Operation { id, key, op, removed_ids, deps, .. } = operation;
        match op {
            Op::Lock(lock) => self.lock(operation, lock, staged),
            Op::Touch(_) => self.touch(operation, staged),
            Op::Edit(edit) if edit.report => {
                let mut read_deps = Dependencies::default();
                let existed = self.report(key, op, &mut read_deps, staged)?;
                let write = Write::log(id, self.at, op, removed_ids);
                let written = self.write(key, &write, operation.ttl_ms(), deps, staged)?;
                Ok(written
                    .map(|_| (WriteResult::Edited { version: self.at.time(), existed }, read_deps)))
            }
            Op::Transact => match operation.transaction()? {
                Some(transaction) => transaction.apply(operation, span, *self, staged),
                None => Ok(Err(Refusal::InvalidOp)),
            },
            _ => {
                let write = Write::log(id, self.at, op, removed_ids);
                self.write(key, &write, operation.ttl_ms(), deps, staged)
            }
        }
    }

    /// For an edit with a report: whether each of its names exists. Adds the row's dependencies to `deps`. Empty
    /// for any other operation.
    pub(crate) fn report(
        &self,
        key: &Key,
        op: &Op,
        deps: &mut Dependencies,
        staged: &mut Staged<'_>,
    ) -> Result<Vec<bool>, ApplyError> {
        match op {
            Op::Edit(edit) if edit.report => {
                let Some(row) = self.peek(key, staged)? else {
                    return Ok(edit.found_in(&Content::Deleted));
                };
                deps.join(&row.deps);
                Ok(edit.found_in(&row.content))
            }
            _ => Ok(Vec::new()),
        }
    }

    /// Applies a log write to one key.
    pub(crate) fn write(
        &self,
        key: &Key,
        write: &Write<'_>,
        ttl_ms: Option<u64>,
        deps: &Dependencies,
        staged: &mut Staged<'_>,
    ) -> Result<Logged, ApplyError> {
        let overflow = WriteResult::Overflow { write: 0 };
        Ok(Ok(match self.merge(key, write, ttl_ms, deps, Cause::Written, staged)? {
            Merged::Overflow => (overflow, Dependencies::default()),
            Merged::NotInteger => (WriteResult::NotInteger { write: 0 }, Dependencies::default()),
            Merged::Full => return Ok(Err(Refusal::Full)),
            Merged::Mismatch { found, deps } => (WriteResult::Mismatch { found }, deps),
            Merged::OutOfBounds { found, deps } => {
                let found = self.reported(found);
                (found.map_or(overflow, |found| WriteResult::OutOfBounds { found }), deps)
            }
            Merged::Into(row) => match write.op.traits().returns {
                Returns::Sum => {
                    let version = row.version;
                    match self.reported(row.sum) {
                        Some(sum) => (WriteResult::Added { version, sum }, row.deps),
                        None => (WriteResult::Written { version }, row.deps),
                    }
                }
                // A client whose condition held has learnt the previous value.
                Returns::Comparison => (WriteResult::Written { version: row.version }, row.deps),
                Returns::Version
                | Returns::Fence
                | Returns::Verdict
                | Returns::Existence
                | Returns::Membership => {
                    (WriteResult::Written { version: row.version }, Dependencies::default())
                }
            },
        }))
    }

    /// A sum for the result of a write, if it fits. Results are stored, so an entry without a sum limit must clamp it.
    fn reported(&self, sum: i128) -> Option<i64> {
        if self.limits_sums { sum.try_into().ok() } else { Some(saturated(sum)) }
    }

    /// Folds a delta into the base.
    pub(crate) fn fold(&self, delta: &Delta, staged: &mut Staged<'_>) -> Result<(), ApplyError> {
        if injected::skips_fold(delta, self.keyspace, self.at.commit_ts, staged)? {
            return Ok(());
        }
        if matches!(delta.op, Op::Touch(_)) {
            return self.fold_touch(delta, staged);
        }
        let id = injected::folded_id(delta);
        let write = Write { id: &id, ..delta.write() };
        let cause = Cause::Folded(delta.origin, delta.origin_ts);
        self.merge(&delta.key, &write, delta.ttl_ms(), &delta.deps, cause, staged)?;
        Ok(())
    }

    /// The key's row as it is stored, even if it is due.
    pub(crate) fn stored(
        &self,
        key: &Key,
        staged: &Staged<'_>,
    ) -> Result<Option<ValueRow>, ApplyError> {
        staged.value_row(&key::base::value_key(self.keyspace, key))
    }

    /// Like [`Self::current`], but decodes a collection only once in a batch, and does not copy it.
    pub(crate) fn peek<'s>(
        &self,
        key: &Key,
        staged: &'s mut Staged<'_>,
    ) -> Result<Option<Cow<'s, ValueRow>>, ApplyError> {
        if !staged.keeps_open(self.value_type) {
            return Ok(self.current(key, staged)?.map(Cow::Owned));
        }
        let row_key = key::base::value_key(self.keyspace, key);
        if staged.open(&row_key)?.is_some_and(|row| self.is_due(row)) {
            self.current(key, staged)?;
        }
        Ok(staged.open(&row_key)?.map(Cow::Borrowed))
    }

    /// A local write was already accepted, so it is folded in any case.
    fn has_room(&self, row: Option<&ValueRow>, write: &Write<'_>) -> bool {
        let absent = Content::Deleted;
        let content = row.map_or(&absent, |row| &row.content);
        write.logged.is_none() || content.has_room_for(self.value_type, write.op, write.removed_ids)
    }

    /// Whether the new row does not depend on the old one: an unconditional log write to a register.
    ///
    /// Such a write always wins. Earlier log writes have lower positions (INV-3), and a folded write was born
    /// below its origin timestamp, which is below the commit timestamp of its fold. The dependencies of the
    /// old value are dropped, because a reader of the new value is past the entry. Other types keep data from
    /// earlier writes, or may expose it again.
    fn overwrites(&self, write: &Write<'_>) -> bool {
        self.value_type == ValueType::Register && write.logged.is_some() && replaces_value(write.op)
    }

    /// Whether the write is a fold whose row, if it wins, has no part of the old one. The other order of the two
    /// writes gives the same row, because a fold that loses adds no dependencies.
    fn replaces_if_it_wins(&self, write: &Write<'_>) -> bool {
        self.rules.folds_replace_deps
            && self.value_type == ValueType::Register
            && write.logged.is_none()
            && replaces_value(write.op)
    }

    /// Whether a fold needs no old row, because the replica's bounds prove that it replaces that row.
    fn wins_unread(&self, row_key: &[u8], write: &Write<'_>, staged: &Staged<'_>) -> bool {
        self.replaces_if_it_wins(write)
            && staged.bounds.is_some_and(|bounds| bounds.is_beaten_by(row_key, write.time().time))
    }

    /// Whether a write leaves the row as it is: the fold of a register's older write, or of a second copy of its
    /// latest one. Watches, backups and conditions would take a new commit timestamp for a change. No reader of the
    /// row sees an effect of this fold, so none needs its dependencies.
    fn keeps(&self, row: &ValueRow, write: &Write<'_>) -> bool {
        (self.rules.version >= LOSING_FOLDS_RULES || row.touched().is_some())
            && self.value_type == ValueType::Register
            && write.logged.is_none()
            && write.time() <= row.version
    }

    /// Loads the key's row, merges the write into it, and stores the new row.
    fn merge(
        &self,
        key: &Key,
        write: &Write<'_>,
        ttl_ms: Option<u64>,
        deps: &Dependencies,
        cause: Cause,
        staged: &mut Staged<'_>,
    ) -> Result<Merged, ApplyError> {
        let mut target = Target::new(self.keyspace, key, write.op);
        if self.has_lives() {
            return self.merge_into_life(target, write, ttl_ms, deps, cause, staged);
        }
        let loaded = match staged.keeps_open(self.value_type) {
            true => self.load_open(&mut target, write, staged)?,
            false => self.load(&target, write, ttl_ms, staged)?,
        };
        let (mut state, old_deps, before) = match loaded {
            Loaded::Kept(row) => return Ok(Merged::Into(row.into())),
            Loaded::Full => return Ok(Merged::Full),
            Loaded::Previous { state, deps, lifetime } => (state, deps, lifetime),
        };
        if self.limits_sums && state.content.overflows(write.op) {
            return Ok(Merged::Overflow);
        }
        // A replica that has read the row must drop its dependencies like one that has not (INV-9).
        let replaces = self.replaces_if_it_wins(write) && state.version < Some(write.time());
        let old_deps = old_deps.filter(|_| !replaces);
        let keeps_expiry =
            matches!(write.op, Op::Update(update) if update.keeps_expiry && state.exists());
        let mut ids = StagedIds { staged, keyspace: self.keyspace, key };
        let outcome = state.merge(self.value_type, write, &mut ids).map_err(into_apply_error)?;
        match outcome {
            Outcome::Mismatch { found } => {
                return Ok(Merged::Mismatch { found, deps: old_deps.unwrap_or_default() });
            }
            Outcome::OutOfBounds { found } => {
                return Ok(Merged::OutOfBounds { found, deps: old_deps.unwrap_or_default() });
            }
            Outcome::Overflow => return Ok(Merged::Overflow),
            Outcome::NotInteger => return Ok(Merged::NotInteger),
            Outcome::Applied { .. } | Outcome::Duplicate => {}
        }
        injected::drop_live_ids(&mut state.content);
        let mut merged_deps = deps.clone();
        if let Some(old_deps) = old_deps {
            merged_deps.join(&old_deps);
        }
        staged.fit_in_row(&mut merged_deps);
        let row = ValueRow {
            commit_ts: self.at.commit_ts,
            ordinal: self.at.ordinal,
            // The state has a version from the first write on.
            version: state.version.unwrap_or_else(|| write.time()),
            content: state.content,
            extensions: Vec::new(),
            deps: merged_deps,
        };
        // The first copy of a write has set the expiry, which a later write may have removed.
        let ttl_ms = ttl_ms.filter(|_| outcome != Outcome::Duplicate);
        let lifetime = match keeps_expiry {
            true => before,
            false => before.merge(self.value_type, write.time(), ttl_ms),
        };
        let sum_in_register =
            row.value().filter(|_| matches!(write.op, Op::Update(_))).and_then(|sum| integer(sum));
        target.is_duplicate = outcome == Outcome::Duplicate;
        let stored = self.store(target, row.expiring(lifetime.expires), before, cause, staged)?;
        Ok(Merged::Into(Stored { sum: sum_in_register.map_or(stored.sum, i128::from), ..stored }))
    }

    /// Like [`Self::merge`], for a key with [lives](crate::lives).
    fn merge_into_life(
        &self,
        mut target: Target<'_>,
        write: &Write<'_>,
        ttl_ms: Option<u64>,
        deps: &Dependencies,
        cause: Cause,
        staged: &mut Staged<'_>,
    ) -> Result<Merged, ApplyError> {
        let (key, now) = (target.key, self.at.commit_ts.time);
        // A log write expires a due key first. A fold does not, because it may be a timely refresh.
        let mut old = if staged.keeps_open(self.value_type) {
            if write.logged.is_some() && !self.has_room(self.peek(key, staged)?.as_deref(), write) {
                return Ok(Merged::Full);
            }
            staged.open(&target.row_key)?;
            self.take_open(&mut target, staged)
        } else if write.logged.is_some() {
            self.current(key, staged)?
        } else {
            self.stored(key, staged)?
        };
        if self.limits_sums && old.as_ref().is_some_and(|row| row.content.overflows(write.op)) {
            return Ok(Merged::Overflow);
        }
        let before = Lifetime::of(old.as_ref());
        let mut lives = Lives::take(old.as_mut())?;
        if self.at.ordinal != FINISHED {
            lives.end_by(now);
        }
        let mut merged_deps = old.map(|row| row.deps).unwrap_or_default();
        let mut ids = StagedIds { staged, keyspace: self.keyspace, key };
        let outcome =
            lives.merge(self.value_type, write, ttl_ms, &mut ids).map_err(into_apply_error)?;
        if let Outcome::OutOfBounds { found } = outcome {
            return Ok(Merged::OutOfBounds { found, deps: merged_deps });
        }
        let cause =
            if write.logged.is_none() && lives.has_expired() { Cause::Expired } else { cause };
        lives.drop_hidden(self.folded);
        merged_deps.join(deps);
        staged.fit_in_row(&mut merged_deps);
        let mut row = lives.into_row(ValueRow {
            commit_ts: self.at.commit_ts,
            ordinal: self.at.ordinal,
            version: write.time(),
            content: Content::Deleted,
            extensions: Vec::new(),
            deps: merged_deps,
        });
        injected::drop_live_ids(&mut row.content);
        self.hint_hidden(key, &row, before, staged);
        target.is_duplicate = outcome == Outcome::Duplicate;
        Ok(Merged::Into(self.store(target, row, before, cause, staged)?))
    }

    /// Takes a collection out of the open rows, unless it is full. Its writes have no conditions, so the caller
    /// always stores a new row.
    fn load_open(
        &self,
        target: &mut Target<'_>,
        write: &Write<'_>,
        staged: &mut Staged<'_>,
    ) -> Result<Loaded, ApplyError> {
        if !self.has_room(staged.open(&target.row_key)?, write) {
            return Ok(Loaded::Full);
        }
        let row = self.take_open(target, staged);
        let lifetime = Lifetime::of(row.as_ref());
        Ok(Loaded::previous(row, lifetime))
    }

    /// Takes an open row, and notes what a history and a kept change need of it.
    fn take_open(&self, target: &mut Target<'_>, staged: &mut Staged<'_>) -> Option<ValueRow> {
        let (row, is_readable) = staged.take_open(&target.row_key, self.at.commit_ts.time).unzip();
        target.is_readable = is_readable.unwrap_or(true);
        target.taken = self.rules.keeps_changes.then(|| KeyState::of_existing(row.as_ref()));
        row
    }

    /// Reads as much of the old row as the write needs. Expires a due register that it reads for its value.
    fn load(
        &self,
        target: &Target<'_>,
        write: &Write<'_>,
        ttl_ms: Option<u64>,
        staged: &mut Staged<'_>,
    ) -> Result<Loaded, ApplyError> {
        let is_blind = self.overwrites(write)
            || ttl_ms.is_none() && self.wins_unread(&target.row_key, write, staged);
        let found = match is_blind {
            true => None,
            false => self.stored(target.key, staged)?,
        };
        // Another replica may not read a row that this fold beats. Its expiry would be an event only at this one.
        let may_be_unread = ttl_ms.is_none() && self.replaces_if_it_wins(write);
        let found = found.filter(|row| !(may_be_unread && row.version < write.time()));
        let found =
            match found.map(|row| self.expire_if_due(target.key, row, staged)).transpose()? {
                Some(row) if self.keeps(&row, write) => return Ok(Loaded::Kept(row)),
                found => found,
            };
        if !self.has_room(found.as_ref(), write) {
            return Ok(Loaded::Full);
        }
        // A write with a TTL needs the old expiry even if it overwrites, or each refresh would add a hint.
        let lifetime = match ttl_ms.is_some() && self.overwrites(write) {
            true => Lifetime::of(self.stored(target.key, staged)?.as_ref()),
            false => Lifetime::of(found.as_ref()),
        };
        Ok(Loaded::previous(found, lifetime))
    }

    /// Stages the row after a touch. That is a change, although a register keeps its version.
    pub(crate) fn store_touched(
        &self,
        key: &Key,
        row: ValueRow,
        old_expiry: Option<Timestamp>,
        cause: Cause,
        staged: &mut Staged<'_>,
    ) -> Result<(), ApplyError> {
        let mut row = ValueRow { commit_ts: self.at.commit_ts, ordinal: self.at.ordinal, ..row };
        staged.fit_in_row(&mut row.deps);
        let (touch, before) =
            (Op::Touch(None), Lifetime { expires: old_expiry, ..Lifetime::default() });
        self.store(Target::new(self.keyspace, key, &touch), row, before, cause, staged).map(drop)
    }

    /// Stages the new row with its hint and its change. If it is already due, stages its tombstone. Every new version
    /// of a key passes through here.
    fn store(
        &self,
        target: Target<'_>,
        row: ValueRow,
        before: Lifetime,
        cause: Cause,
        staged: &mut Staged<'_>,
    ) -> Result<Stored, ApplyError> {
        let Target { key, row_key, is_readable, op, taken, is_duplicate } = target;
        if let Some(bounds) = staged.bounds.filter(|_| self.value_type == ValueType::Register) {
            bounds.raise(&row_key, &row);
        }
        if self.is_due(&row) && !InjectedBug::ExpiredFoldShown.is_on() {
            return Ok(self.expire(key, row, staged)?.into());
        }
        if let Some(expires) = row.expires() {
            self.hint(key, expires, before.expires, staged);
        }
        if is_readable {
            staged.keep_replaced(key, &row_key, &row);
        }
        // Below `LOSING_FOLDS_RULES`, a fold that loses gets here. It changes no value.
        if self.value_type != ValueType::Register || before.version != Some(row.version) {
            staged.record(key, &row, self.at.commit_ts, cause);
            if self.rules.keeps_changes {
                let old = taken.map_or_else(|| self.old_state(key, staged), Ok)?;
                if !(is_duplicate && KeyState::is_shown_by(old.as_ref(), &row)) {
                    self.keep(key, (old, &row), (Some(op), cause), staged);
                }
            }
        }
        if !row.exists() {
            staged.release(&row_key);
        }
        if !row.exists() || !row.deps.seen.by_node.is_empty() {
            staged.litter(key);
        }
        if row.content == Content::Deleted && InjectedBug::TombstoneEarly.is_on() {
            staged.delete(row_key);
        } else if staged.keeps_open(self.value_type) {
            let stored = Stored { version: row.version, sum: 0, deps: row.deps.clone() };
            staged.put_open(row_key, row);
            return Ok(stored);
        } else {
            staged.put(row_key, row.encode());
        }
        Ok(row.into())
    }
}

impl Delta {
    /// Merges the delta into the rows of a range that lacks it. For salvage only: the base then differs from its log.
    pub fn fold_outside_log(
        &self,
        meta: &RangeMeta,
        staged: &mut Staged<'_>,
    ) -> Result<(), ApplyError> {
        let is_folded = match meta.origins.iter().find(|origin| origin.node == self.origin) {
            Some(origin) => self.origin_ts <= origin.folded,
            // An origin is removed only after its last write is folded.
            None => self.admitted <= meta.last_commit_ts,
        };
        if is_folded || self.is_decision() || !meta.holds(self.keyspace, &self.key) {
            return Ok(());
        }
        let commit_ts =
            meta.last_commit_ts.max(CommitTimestamp { time: self.origin_ts, node: self.origin });
        // Salvage continues after an error.
        staged.encode_each_write();
        MergeContext::new(meta, commit_ts, FOLDED).fold(self, staged)
    }
}

/// Whether the operation replaces a register's value unconditionally.
pub(crate) fn replaces_value(op: &Op) -> bool {
    match op {
        Op::Put { .. } | Op::Delete => true,
        Op::CompareAndSet { .. }
        | Op::Add { .. }
        | Op::AddWithin { .. }
        | Op::Reset
        | Op::SetAdd { .. }
        | Op::SetRemove { .. }
        | Op::MapPut { .. }
        | Op::MapRemove { .. }
        | Op::Enable
        | Op::Disable
        | Op::Lock(_)
        | Op::Transact
        | Op::Touch(_)
        | Op::Load(_)
        | Op::Update(_)
        | Op::Edit(_) => false,
    }
}

/// Except for errors of the store, a failed merge means damage: requests are checked before they are accepted.
pub(crate) fn into_apply_error(error: MergeError<ApplyError>) -> ApplyError {
    match error {
        MergeError::Ids(error) => error,
        MergeError::Op(_) | MergeError::Content(_) => {
            ApplyError::Decode(DecodeError::Damaged { what: "write", message: error.to_string() })
        }
    }
}
