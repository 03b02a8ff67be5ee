//! Applies the [steps](Step) of transactions.
//!
//! A vote is in the transaction's record, or else in the id table. The record comes first, because it never expires.
//! Every no is stored or permanent, so a late Prepare cannot lock again. A refusal is no vote, and stores nothing.

use std::collections::BTreeSet;
use std::sync::Arc;

use latitude_crdt::Op;
use latitude_storage::key;
use latitude_types::{
    CommitTimestamp, Dependencies, Key, KeyspaceId, OperationId, OperationKind, WriteTime,
};

use super::{Range, Reply};
use crate::command::Transaction;
use crate::delta::Delta;
use crate::entry::{Accesses, Operation};
use crate::extension;
use crate::fold::has_folded;
use crate::key_locks::Locks;
use crate::merge::MergeContext;
use crate::meta::LOCKS_RULES;
use crate::record::Record;
use crate::result::{ApplyError, Refusal, WriteResult};
use crate::span_set::SpanSet;
use crate::staged::Staged;
use crate::step::{Abort, Outcome, Prepare, Step, Vote};
use crate::transaction::Checked;

impl Range {
    /// The records of transactions, and their locks. The pointer changes with them while a clone of it exists.
    pub fn locks(&self) -> &Arc<Locks> {
        &self.locks
    }

    /// The range's vote on a transaction. `None` if it can still vote either way.
    pub fn vote(&self, id: &OperationId, fingerprint: Option<u64>) -> Option<Vote> {
        let outcome = match self.locks.record(id) {
            Some(record) if record.fingerprint == fingerprint => return Some(record.vote()),
            Some(_) => Some(Outcome::Aborted(Abort::IdReused)),
            None => self.ids.outcome(id, fingerprint, self.meta.last_commit_ts.time),
        };
        outcome.map(Vote::Decided)
    }

    pub(super) fn apply_step(
        &mut self,
        context: MergeContext,
        operation: &Operation,
        step: Step,
        staged: &mut Staged<'_>,
    ) -> Result<Reply, ApplyError> {
        let (id, fingerprint) = (&operation.id, operation.fingerprint());
        if id.kind != OperationKind::Log {
            return Ok(Reply::refused(Refusal::InvalidOp));
        }
        // Before the id: after a split, this range's vote says nothing about the child's keys.
        if !self.has_keys_of(&step) {
            return Ok(Reply::refused(Refusal::Moved));
        }
        let own = self.locks.record(id).filter(|record| record.fingerprint == fingerprint);
        if let Some(record) = own.cloned() {
            return self.apply_to_record(&record, operation, &step, staged);
        }
        if let Some(Vote::Decided(outcome)) = self.vote(id, fingerprint)
            && !matches!(step, Step::EarlyFinish { .. })
        {
            // These follow from other writes of the client, whose results may expire before this id does.
            if matches!(outcome, Outcome::Aborted(Abort::IdReused | Abort::IdRetired)) {
                self.ids.record_outcome(id, fingerprint, 0, outcome);
            }
            return Ok(Reply::repeated(Vote::Decided(outcome), Dependencies::default()));
        }
        let abort = match step {
            Step::Commit(transaction) => {
                return self.commit(context, operation, &transaction, staged);
            }
            Step::Prepare(prepare) => return self.prepare(context, operation, *prepare, staged),
            // It may have overtaken its Prepare, so it must not store a no.
            Step::EarlyFinish { .. } => return Ok(Reply::refused(Refusal::NotPrepared)),
            Step::Ask { .. } => Abort::Asked,
            Step::Finish { outcome: Outcome::Aborted(abort), .. } => abort,
            Step::Finish { .. } | Step::Forget { .. } => Abort::Lost,
        };
        Ok(self.decide(operation, Outcome::Aborted(abort), Dependencies::default()))
    }

    /// A transaction whose lock keeps an operation from being applied.
    pub(super) fn holder_against(
        &self,
        context: MergeContext,
        operation: &Operation,
        staged: &Staged<'_>,
    ) -> Result<Option<OperationId>, ApplyError> {
        if self.locks.is_empty() {
            return Ok(None);
        }
        let Accesses { keys, spans } = operation.accesses()?;
        // A prepared write in a span has no row that the check could find.
        if let Some((_, lock)) = spans.iter().find_map(|span| self.locks.exclusive(span).next()) {
            return Ok(Some(lock.id));
        }
        for (key, is_exclusive) in keys {
            let Some(lock) = self.locks.on(key.as_bytes()).next() else { continue };
            if is_exclusive || lock.is_exclusive {
                return Ok(Some(lock.id));
            }
            // A condition removes a due key, on which the holder's condition relies.
            if operation.op == Op::Transact
                && context.stored(&key, staged)?.is_some_and(|row| context.is_due(&row))
            {
                return Ok(Some(lock.id));
            }
        }
        Ok(None)
    }

    /// Reduces the records to the keys that this range has kept in a split.
    pub(super) fn shrink_records(&mut self, staged: &mut Staged<'_>) {
        for record in Arc::clone(&self.locks).records() {
            match record.within(&self.meta) {
                Some(part) => self.put_record(part, staged),
                None => self.delete_record(&record.id, staged),
            }
        }
    }

    /// A range votes once, so a Prepare must also have all keys and spans of the transaction that are in the range.
    fn has_keys_of(&self, step: &Step) -> bool {
        let Step::Prepare(prepare) = step else { return step.is_within(&self.meta.span) };
        let Prepare { part, attempt, .. } = &**prepare;
        let written = part.writes.iter().map(|write| &write.key);
        let named: BTreeSet<&Key> = part.checked_keys().chain(written).collect();
        part.keys().next().is_some()
            && named == attempt.keys_in(&self.meta).collect()
            && part.spans() == attempt.spans_in(&self.meta)
    }

    /// Checks the conditions and writes of a Commit or a Prepare, unless it must be proposed again.
    fn check_part(
        &self,
        context: MergeContext,
        operation: &Operation,
        part: &Transaction,
        staged: &mut Staged<'_>,
    ) -> Result<Result<Checked, Refusal>, ApplyError> {
        if operation.id.birth > context.at.commit_ts.time {
            return Ok(Err(Refusal::IdFromFuture));
        }
        // Before the folds, which may have stopped at the same lock.
        if let Some(holder) = self.holder_against(context, operation, staged)? {
            return Ok(part.check_outdated(context, staged)?.ok_or(Refusal::Locked(holder)));
        }
        if !has_folded(&self.meta.origins, &operation.must_fold) {
            return Ok(Err(Refusal::NotFolded));
        }
        let report = extension::span_report(&operation.extensions)?;
        let mut checked = part.check(context, report.as_ref(), staged)?;
        if checked.may_show_swept {
            checked.deps.join(&self.meta.gc_deps);
            checked.last_change = checked.last_change.max(self.meta.gc_commit_ts);
        }
        Ok(Ok(checked))
    }

    fn commit(
        &mut self,
        context: MergeContext,
        operation: &Operation,
        transaction: &Transaction,
        staged: &mut Staged<'_>,
    ) -> Result<Reply, ApplyError> {
        let Checked { abort, mut deps, .. } =
            match self.check_part(context, operation, transaction, staged)? {
                Ok(checked) => checked,
                Err(refusal) => return Ok(Reply::refused(refusal)),
            };
        if let Some(abort) = abort {
            return Ok(self.decide(operation, Outcome::Aborted(abort), deps));
        }
        deps.join(&operation.deps);
        context.write_all(&operation.id, &transaction.writes, context.at, &deps, staged)?;
        Ok(self.decide(operation, Outcome::Committed(context.at.time()), deps))
    }

    fn prepare(
        &mut self,
        context: MergeContext,
        operation: &Operation,
        prepare: Prepare,
        staged: &mut Staged<'_>,
    ) -> Result<Reply, ApplyError> {
        let Checked { abort, mut deps, last_change, .. } =
            match self.check_part(context, operation, &prepare.part, staged)? {
                Ok(checked) => checked,
                Err(refusal) => return Ok(Reply::refused(refusal)),
            };
        if let Some(abort) = abort {
            return Ok(self.decide(operation, Outcome::Aborted(prepare.renumber(abort)), deps));
        }
        deps.join(&operation.deps);
        if last_change > CommitTimestamp::ZERO {
            // Readers of the writes in other ranges need this entry too.
            deps.add_log(self.meta.id, self.meta.epoch, last_change);
        }
        let Prepare { part, attempt, dropped, .. } = prepare;
        let mut shared: BTreeSet<Key> = part.checked_keys().cloned().collect();
        for write in &part.writes {
            shared.remove(&write.key);
        }
        let record = Record {
            id: operation.id,
            fingerprint: operation.fingerprint(),
            attempt,
            voted: context.at.commit_ts,
            committed: None,
            dropped,
            spans: part.spans(),
            writes: part.writes,
            shared: shared.into_iter().collect(),
            deps: deps.clone(),
        };
        if !self.locks.has_room_for(&record) {
            return Ok(self.decide(operation, Outcome::Aborted(Abort::TooManyRecords), deps));
        }
        self.meta.rules.raise(LOCKS_RULES);
        self.put_record(record, staged);
        Ok(Reply::voted(Vote::Yes(context.at.commit_ts), deps))
    }

    fn apply_to_record(
        &mut self,
        record: &Record,
        operation: &Operation,
        step: &Step,
        staged: &mut Staged<'_>,
    ) -> Result<Reply, ApplyError> {
        let dropped = step.dropped().unwrap_or(record.dropped);
        match (record.committed, step) {
            (Some(_), Step::Forget { .. }) => self.delete_record(&record.id, staged),
            (None, _) if dropped < record.dropped => {
                return Ok(Reply::refused(Refusal::StaleDirectory));
            }
            (None, Step::Finish { outcome, .. }) => {
                return self.finish(record, operation, *outcome, staged);
            }
            (None, Step::EarlyFinish { highest, floor_id, .. }) => {
                return self.finish_early(record, operation, *highest, *floor_id, staged);
            }
            (None, _) if dropped > record.dropped => {
                self.put_record(Record { dropped, ..record.clone() }, staged);
            }
            _ => return Ok(Reply::repeated(record.vote(), record.deps.clone())),
        }
        Ok(Reply::voted(record.vote(), record.deps.clone()))
    }

    /// Adds this range's vote to the others, and applies the Finish that any node would derive from them.
    fn finish_early(
        &mut self,
        record: &Record,
        operation: &Operation,
        highest: CommitTimestamp,
        floor_id: Option<KeyspaceId>,
        staged: &mut Staged<'_>,
    ) -> Result<Reply, ApplyError> {
        let outcome = Outcome::decide([Some(Vote::Yes(highest)), Some(record.vote())]);
        // Without writes, a yes is not final: its range may have released the keys since.
        let Some(outcome) = outcome.filter(|_| !record.attempt.reads.is_read_only) else {
            return Ok(Reply::refused(Refusal::NotPrepared));
        };
        let mut deps = record.deps.clone();
        deps.name_keyspaces(|range| floor_id.filter(|_| range == self.meta.id));
        deps.join(&operation.deps);
        self.finish(record, &Operation { deps, ..operation.clone() }, outcome, staged)
    }

    fn finish(
        &mut self,
        record: &Record,
        operation: &Operation,
        outcome: Outcome,
        staged: &mut Staged<'_>,
    ) -> Result<Reply, ApplyError> {
        let abort = match outcome {
            Outcome::Aborted(abort) => abort,
            // The outcome counted an earlier vote, which a recovery has lost. The keys may have changed since.
            Outcome::Committed(version) if version.time <= record.voted.time => Abort::Lost,
            // The next write of a key must be later than the transaction.
            Outcome::Committed(version) if self.meta.last_commit_ts.time <= version.time => {
                return Ok(Reply::refused(Refusal::StaleTimestamp));
            }
            Outcome::Committed(version) => {
                self.commit_record(record, version, &operation.deps, staged)?;
                return Ok(self.decide(operation, outcome, operation.deps.clone()));
            }
        };
        self.delete_record(&record.id, staged);
        Ok(self.decide(operation, Outcome::Aborted(abort), Dependencies::default()))
    }

    /// Folds a decision, which acts as a Finish. So it never leaves the overlays while its key is still locked.
    pub(super) fn fold_decision(
        &mut self,
        delta: &Delta,
        staged: &mut Staged<'_>,
    ) -> Result<(), ApplyError> {
        let found = delta.decision().zip(self.locks.record(&delta.id).cloned());
        if let Some((decision, record)) = found.filter(|(decision, record)| decision.ends(record)) {
            self.commit_record(&record, decision.version, &delta.deps, staged)?;
            let outcome = Outcome::Committed(decision.version);
            self.ids.record_outcome(&record.id, record.fingerprint, 0, outcome);
        }
        Ok(())
    }

    /// Applies the writes of a record, and unlocks its keys.
    fn commit_record(
        &mut self,
        record: &Record,
        version: WriteTime,
        deps: &Dependencies,
        staged: &mut Staged<'_>,
    ) -> Result<(), ApplyError> {
        let record = Record { committed: Some(version), deps: deps.clone(), ..record.clone() };
        record.write(&self.meta, self.meta.last_commit_ts, version, staged)?;
        let (writes, shared, spans) = (Vec::new(), Vec::new(), SpanSet::default());
        self.put_record(Record { writes, shared, spans, ..record }, staged);
        Ok(())
    }

    /// Stores the outcome, and returns it as the reply.
    fn decide(&mut self, operation: &Operation, outcome: Outcome, deps: Dependencies) -> Reply {
        let Operation { id, answered_below, .. } = operation;
        self.ids.record_outcome(id, operation.fingerprint(), *answered_below, outcome);
        Reply::voted(Vote::Decided(outcome), deps)
    }

    fn put_record(&mut self, record: Record, staged: &mut Staged<'_>) {
        staged.put(key::local::record(self.meta.id, &record.id), record.encode());
        Arc::make_mut(&mut self.locks).insert(record);
    }

    fn delete_record(&mut self, id: &OperationId, staged: &mut Staged<'_>) {
        staged.delete(key::local::record(self.meta.id, id));
        Arc::make_mut(&mut self.locks).remove(id);
    }
}

impl Reply {
    fn voted(vote: Vote, deps: Dependencies) -> Self {
        Self { result: Ok(WriteResult::Vote(vote)), duplicate: false, deps }
    }

    fn repeated(vote: Vote, deps: Dependencies) -> Self {
        Self { duplicate: true, ..Self::voted(vote, deps) }
    }
}
