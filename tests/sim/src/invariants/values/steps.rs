//! Adds the steps of transactions to the model: a yes vote needs true conditions, and only a commit changes keys.

use latitude_range::{Abort, Outcome, RangeMeta, Step, TransactionWrite, Vote, WriteResult};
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
        let part = match (step, vote) {
            (Step::Finish { .. }, Vote::Decided(outcome)) => {
                self.finish(id, outcome);
                return true;
            }
            (_, Vote::Decided(Outcome::Aborted(Abort::InvalidOp))) => return true,
            (Step::Commit(transaction), _) => transaction,
            (Step::Prepare(prepare), _) => prepare.part,
            _ => return true,
        };
        // A repeated Prepare may update its record, but checks nothing.
        if part.keys().any(|key| self.key(key, meta).locks.contains_key(id)) {
            return true;
        }
        let mut conditions = part.conditions.iter();
        let holds = conditions
            .all(|condition| self.key(&condition.key, meta).holds(&condition.expected, now));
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

    /// Unlocks the keys of a transaction, and applies its writes if it has committed.
    fn finish(&mut self, id: &OperationId, outcome: Outcome) {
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
