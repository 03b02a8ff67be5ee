//! Adds expiry, locks and conditions to the model of a key.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use latitude_range::{
    Delta, LOSING_FOLDS_RULES, LockOp, NewValue, Op, Precondition, TransactionWrite, ValueRow,
    ValueType, WriteResult,
};
use latitude_types::{CommitTimestamp, OperationId, Timestamp, WriteTime};

use super::Model;
use super::lives::{Lives, Timed};

/// The expected content of a key, and its expiry.
pub(super) struct Expiring {
    pub(super) model: Model,
    /// The largest time of a write.
    latest: Option<WriteTime>,
    expires: Option<Timestamp>,
    /// The time of the entry that last changed the key. A renewal is no change.
    changed: Timestamp,
    /// The local writes that were folded, or removed before their fold. Their TTLs no longer count.
    spent: BTreeSet<OperationId>,
    /// The transactions that have locked the key, each with its write unless the lock is shared.
    pub(super) locks: BTreeMap<OperationId, Option<TransactionWrite>>,
    /// `None` for a register, and under the rules of release 0.6.
    pub(super) lives: Option<Lives>,
}

/// A log write to one key: an operation, or a part of a transaction.
pub(super) struct LogWrite<'a> {
    pub(super) id: &'a OperationId,
    pub(super) at: WriteTime,
    pub(super) op: &'a Op,
    pub(super) removed_ids: &'a [OperationId],
    pub(super) ttl_ms: Option<u64>,
}

impl Expiring {
    pub(super) fn of(value_type: ValueType) -> Self {
        Self {
            model: Model::of(value_type),
            latest: None,
            expires: None,
            changed: Timestamp::ZERO,
            spent: BTreeSet::new(),
            locks: BTreeMap::new(),
            lives: None,
        }
    }

    pub(super) fn begin_lives(&mut self) {
        if self.lives.is_none() && !matches!(self.model, Model::Register(_)) {
            let latest = self.latest.map_or(Timestamp::ZERO, |latest| latest.time);
            self.lives = Some(Lives::of(&self.model, self.expires, latest));
        }
    }

    /// Folds a local write in an entry with this time. Returns whether it wins a register, and the value that
    /// it leaves there.
    pub(super) fn fold(
        &mut self,
        delta: &Delta,
        now: Timestamp,
        rules_version: u32,
    ) -> Option<Option<Bytes>> {
        let is_first = self.spent.insert(delta.id);
        self.spent.extend(&delta.removed_ids);
        if let Some(lives) = &mut self.lives {
            let write = Timed {
                op: &delta.op,
                time: delta.id.birth,
                ttl_ms: delta.ttl_ms(),
                is_latest: self.latest < Some(delta.time()),
                is_first,
                accepted: Some(delta.origin_ts),
            };
            lives.end_by(now);
            lives.write(&mut self.model, &write, |model| model.fold(delta));
            self.wrote(delta.time(), None, now);
            return None;
        }
        self.model.fold(delta);
        let loses = matches!(self.model, Model::Register(_)) && self.latest >= Some(delta.time());
        if !loses || rules_version < LOSING_FOLDS_RULES {
            self.wrote(delta.time(), delta.ttl_ms().filter(|_| is_first), now);
        }
        self.expire_if_due(now);
        match &self.model {
            Model::Register(Some((time, left))) if *time == delta.time() => Some(left.clone()),
            _ => None,
        }
    }

    /// Applies a log write whose result is `done`. Returns whether the model has the same result.
    pub(super) fn log(&mut self, write: &LogWrite<'_>, done: &WriteResult) -> bool {
        if let Op::Lock(lock) = write.op {
            return self.lock(write, lock) == *done;
        }
        self.expire_if_due(write.at.time);
        if matches!(
            done,
            WriteResult::Written { .. } | WriteResult::Added { .. } | WriteResult::Edited { .. }
        ) {
            self.write(write);
        }
        self.model.matches_reply(done)
    }

    /// Applies a log write that takes effect.
    pub(super) fn write(&mut self, write: &LogWrite<'_>) {
        if let Op::Update(update) = write.op {
            let kept = (update.keeps_expiry && self.exists()).then_some(self.expires);
            let value = match &update.value {
                NewValue::Given(value) | NewValue::GivenIf(_, value) => value.clone(),
                NewValue::Sum { amount, .. } => (self.model.integer() + amount).to_string().into(),
            };
            self.write(&LogWrite { op: &Op::Put { value }, ..*write });
            self.expires = kept.unwrap_or(self.expires);
            return;
        }
        match &mut self.lives {
            Some(lives) => {
                let LogWrite { op, at, ttl_ms, .. } = *write;
                let timed = Timed {
                    op,
                    time: at.time,
                    ttl_ms,
                    is_latest: true,
                    is_first: true,
                    accepted: None,
                };
                lives.write(&mut self.model, &timed, |model| model.log(write));
            }
            None => self.model.log(write),
        }
        self.spent.extend(write.removed_ids);
        self.wrote(write.at, write.ttl_ms, write.at.time);
    }

    fn lock(&mut self, write: &LogWrite<'_>, lock: &LockOp) -> WriteResult {
        // A lock that is due can be renewed or released until it is removed.
        if matches!(lock, LockOp::Take { .. }) {
            self.expire_if_due(write.at.time);
        }
        let op = match (lock, self.latest.filter(|_| self.exists())) {
            (LockOp::Take { value }, None) => Op::Put { value: value.clone() },
            (LockOp::Release { fence }, Some(held)) if held.time == *fence => Op::Delete,
            (LockOp::Renew { fence }, Some(held)) if held.time == *fence => {
                self.expires = self.expires.max(write.ttl_ms.map(|ms| write.at.time.plus_ms(ms)));
                return WriteResult::Written { version: held };
            }
            (_, found) => return WriteResult::Mismatch { found },
        };
        self.write(&LogWrite { op: &op, ..*write });
        WriteResult::Written { version: write.at }
    }

    /// Evaluates the condition of a transaction in an entry with this time.
    pub(super) fn holds(&mut self, expected: &Precondition, now: Timestamp) -> bool {
        self.expire_if_due(now);
        match expected {
            Precondition::Exists(exists) => self.exists() == *exists,
            Precondition::Value(value) => {
                matches!(&self.model, Model::Register(Some((_, Some(left)))) if left == value)
            }
            Precondition::Version(version) => self.exists() && self.latest == Some(*version),
            Precondition::Changed(time) => self.exists() && self.changed == *time,
            Precondition::Unchanged { .. } => unreachable!("a span is checked key by key"),
        }
    }

    /// Whether a scan with this mark has missed a change, or a write that another transaction has prepared.
    pub(super) fn is_phantom(&self, id: &OperationId, mark: Timestamp) -> bool {
        self.exists() && self.changed > mark
            || self.locks.iter().any(|(holder, write)| holder != id && write.is_some())
    }

    /// Removes the value in an entry with the time `now`, if its expiry is at or before `due`.
    pub(super) fn expire(&mut self, due: Timestamp, now: Timestamp) {
        if !self.locks.is_empty() || self.expires.take_if(|expires| *expires <= due).is_none() {
            return;
        }
        self.changed = now;
        if let Some(lives) = &mut self.lives {
            lives.end_by(now);
            lives.show(&mut self.model);
            return;
        }
        match &mut self.model {
            Model::Register(Some((_, left))) => *left = None,
            Model::Counter(_, sum) => *sum = None,
            Model::Live(elements) => elements.end(|_, _| true),
            Model::Register(None) | Model::Unknown => {}
        }
    }

    pub(super) fn expire_if_due(&mut self, now: Timestamp) {
        if matches!(self.model, Model::Register(_)) || self.lives.is_some() {
            self.expire(now, now);
        }
    }

    /// Updates the expiry after the model has received a write.
    fn wrote(&mut self, time: WriteTime, ttl_ms: Option<u64>, now: Timestamp) {
        assert!(self.locks.is_empty(), "the write at {time} changes a locked key");
        let (own, is_latest) = (ttl_ms.map(|ms| time.time.plus_ms(ms)), self.latest < Some(time));
        let decides = match self.model {
            Model::Register(_) => is_latest,
            _ => own.is_some() && (is_latest || self.expires < own),
        };
        let expires = if decides { own } else { self.expires };
        self.expires = match &self.lives {
            Some(lives) => lives.show(&mut self.model),
            None => expires.filter(|_| self.exists()),
        };
        (self.latest, self.changed) = (self.latest.max(Some(time)), now);
    }

    fn exists(&self) -> bool {
        match &self.model {
            Model::Register(best) => best.as_ref().is_some_and(|(_, left)| left.is_some()),
            Model::Counter(_, sum) => sum.is_some(),
            Model::Live(elements) => !elements.live.is_empty(),
            Model::Unknown => true,
        }
    }

    /// Whether a row has this content, expiry and last change.
    pub(super) fn is(&self, row: Option<&ValueRow>, now: CommitTimestamp) -> bool {
        let has_times =
            |row: &ValueRow| row.expires() == self.expires && row.changed() == self.changed;
        matches!(self.model, Model::Unknown)
            || (self.model.is(row, now) && row.is_none_or(has_times))
    }

    pub(super) fn describe(&self) -> String {
        format!(
            "{}, changed at {}, with the expiry {:?}",
            self.model.describe(),
            self.changed,
            self.expires
        )
    }
}
