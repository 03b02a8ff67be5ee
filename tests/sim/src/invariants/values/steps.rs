//! Adds the steps of transactions to the model: a yes vote needs true conditions, and only a commit changes keys.

use latitude_range::{
    Abort, Delta, Outcome, Precondition, RangeMeta, Step, TransactionWrite, Vote, WriteResult,
};
use latitude_storage::key::base::value_span;
use latitude_types::{OperationId, Timestamp, WriteTime};

use super::Values;
use super::expiring::LogWrite;

impl Values {
    /// Applies a step whose result is `done`. Returns whether the model allows that result.
    pub(super) fn step(
        &mut self,
        id: &OperationId,
        step: Step,
        now: Timestamp,
        done: &WriteResult,
        meta: &RangeMeta,
    ) -> bool {
        let WriteResult::Vote(vote) = *done else { return false };
        if let Vote::Yes(voted) = vote {
            self.votes.insert(*id, voted);
            if matches!(step, Step::Ask { dropped: 1.., .. }) {
                self.with_dropped.insert(*id);
            }
        }
        let (mut part, indexes, write_indexes) = match (step, vote) {
            // It needs this range's yes, and commits one tick after the highest vote, but before its own entry.
            (Step::EarlyFinish { highest, .. }, _) => {
                let Some(own) = self.votes.get(id) else { return false };
                let mut decided = highest.max(*own);
                decided.time = decided.time.next();
                let outcome = Outcome::Committed(WriteTime::of_log_write(decided, 0));
                self.finish(id, outcome);
                return vote == Vote::Decided(outcome) && decided.time < now;
            }
            (Step::Finish { .. }, Vote::Decided(outcome)) => {
                self.finish(id, outcome);
                return true;
            }
            (_, Vote::Decided(Outcome::Aborted(Abort::InvalidOp))) => return true,
            (Step::Commit(transaction), _) => (transaction, Vec::new(), Vec::new()),
            (Step::Prepare(prepare), _) => {
                (prepare.part, prepare.condition_indexes, prepare.write_indexes)
            }
            _ => return true,
        };
        // A repeated Prepare may update its record, but checks nothing.
        if part.keys().any(|key| self.key(key, meta).locks.contains_key(id)) {
            return true;
        }
        let mut holds = true;
        for (index, condition) in part.conditions.iter().enumerate() {
            holds = match &condition.expected {
                // The model has no sweeps and no sizes, so it allows a span to fail at any time.
                Precondition::Unchanged { span, mark } => {
                    let own = Abort::Condition(indexes.get(index).copied().unwrap_or(index as u32));
                    if let Vote::Decided(Outcome::Aborted(abort)) = vote
                        && (abort == own
                            || matches!(abort, Abort::TooManyRows | Abort::TooManyBytes(_)))
                    {
                        return true;
                    }
                    let rows = value_span(meta.keyspace, span);
                    !self.keys.range(rows.start..rows.end).any(|(_, key)| key.is_phantom(id, *mark))
                }
                expected => self.key(&condition.key, meta).holds(expected, now),
            };
            if !holds {
                break;
            }
        }
        let failed = match vote {
            Vote::Decided(Outcome::Aborted(
                Abort::Bound(index)
                | Abort::Full(index)
                | Abort::Overflow(index)
                | Abort::NotInteger(index),
            )) => {
                Some(write_indexes.iter().position(|own| *own == index).unwrap_or(index as usize))
            }
            _ => None,
        };
        if holds {
            self.check_writes(&part.writes, failed, now, meta);
        }
        part.conditions.retain(|condition| condition.span().is_none());
        if let Vote::Decided(Outcome::Aborted(abort)) = vote {
            return holds != matches!(abort, Abort::Condition(_));
        }
        for condition in &part.conditions {
            self.key(&condition.key, meta).locks.insert(*id, None);
        }
        for write in &part.writes {
            self.key(&write.key, meta).locks.insert(*id, Some(write.clone()));
        }
        let has_conflict = part.keys().any(|key| {
            let locks = &self.key(key, meta).locks;
            locks.len() > 1 && locks.values().any(Option::is_some)
        });
        if let Vote::Decided(outcome) = vote {
            self.finish(id, outcome);
        }
        holds && !has_conflict
    }

    /// A decision commits an open transaction, unless a settling node has reported a dropped keyspace.
    pub(super) fn fold_decision(&mut self, delta: &Delta, version: WriteTime) {
        if self.votes.contains_key(&delta.id) && !self.with_dropped.contains(&delta.id) {
            self.finish(&delta.id, Outcome::Committed(version));
        }
    }

    /// Unlocks the keys of a transaction, and applies its writes if it has committed.
    fn finish(&mut self, id: &OperationId, outcome: Outcome) {
        self.votes.remove(id);
        self.with_dropped.remove(id);
        for (row, key) in &mut self.keys {
            let Some(write) = key.locks.remove(id) else { continue };
            self.touched.insert(row.clone());
            if let (Some(write), Outcome::Committed(version)) = (write, outcome) {
                key.write(&log_write(id, version, &write));
            }
        }
    }
}

pub(super) fn log_write<'a>(
    id: &'a OperationId,
    at: WriteTime,
    write: &'a TransactionWrite,
) -> LogWrite<'a> {
    LogWrite { id, at, op: &write.op, removed_ids: &write.removed_ids, ttl_ms: write.ttl_ms }
}
