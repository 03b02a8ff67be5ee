//! Lets the transactions on a hot key follow each other without waiting for each other's quorums.
//!
//! ```text
//!   ordinary:  Prepare 1 ─ quorum ─ coordinator ─▶ Finish 1, Prepare 2 ─ quorum ─ coordinator ─▶ Finish 2
//!   early:     Prepare 1 │ early Finish 1, Prepare 2 │ early Finish 2 ─ quorum
//! ```
//!
//! Once all other ranges have voted yes, the last range's vote decides the transaction. The coordinator sends that
//! range the other votes, and its leader proposes them if a write waits for the keys. This file only chooses the time:
//! apply checks every rule, and the ordinary Finish does not depend on the early one.

use std::time::Duration;

use latitude_range::{Operation, Refusal, SpanSet, Vote};
use latitude_types::{CommitTimestamp, Error, Key};
use tokio::sync::{SemaphorePermit, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use super::delivery::deliver;
use super::message::{Call, Served, Voted};
use super::part::Part;
use crate::host::distances::SAME_SITE;
use crate::kv::Kv;
use crate::kv::serve::Serving;
use crate::replica::lock_queue::Stage;
use crate::replica::proposer::Written;

/// The coordinator's wait for the last vote. Without contention, that vote often saves the message.
pub(super) const LAST_VOTE_WAIT: Duration = Duration::from_millis(10);
/// The leader's wait for a Prepare that its early Finish has overtaken, as after an election.
const OVERTAKEN_WAIT: Duration = Duration::from_millis(500);
/// The time between two searches for that Prepare.
const SEARCH_EVERY: Duration = Duration::from_millis(25);

/// An early Finish in flight. Dropping it cancels the call.
pub(super) struct EarlyFinish {
    pub(super) part: Part,
    pub(super) reply: oneshot::Receiver<Box<Voted>>,
}

/// Whether coordinators send early Finishes. At one site, a late vote indicates load, which they would increase.
pub(super) fn is_enabled(kv: &Kv) -> bool {
    kv.cluster.peers.distance_max() >= SAME_SITE
}

/// The highest vote, if exactly one vote is missing and all others are a yes.
pub(super) fn highest_of_others(votes: &[Option<Vote>]) -> Option<CommitTimestamp> {
    let yes_votes = votes.iter().filter_map(|vote| match vote {
        Some(Vote::Yes(voted)) => Some(*voted),
        _ => None,
    });
    let lacks_one = votes.contains(&None) && yes_votes.clone().count() + 1 == votes.len();
    yes_votes.max().filter(|_| lacks_one)
}

impl EarlyFinish {
    /// Delivers the call in the background.
    pub(super) fn send(kv: &Kv, part: Part, call: Call, until: Instant) -> Self {
        let (mut answer, reply) = oneshot::channel();
        let (tasks, kv, lowest) = (&kv.host.tasks, kv.clone(), part.keys[0].clone());
        tasks.spawn("early finish", async move {
            let served = tokio::select! {
                biased;
                () = answer.closed() => return,
                served = deliver(&kv, call, lowest, until) => served,
            };
            // After a split, the step must not be divided: one half could commit, while the other votes no.
            if let Ok(Served::Voted(voted)) = served {
                drop(answer.send(voted));
            }
        });
        Self { part, reply }
    }
}

impl Serving<'_> {
    /// Proposes an early Finish behind its Prepare. Fails if that would release no write.
    pub(super) async fn finish_early(
        &self,
        operation: Operation,
        keys: &[Key],
        spans: &SpanSet,
    ) -> Result<Written, Error> {
        loop {
            let queued = self.behind_prepare(&operation, keys, spans);
            let late = |_| Refusal::NotPrepared.into_error();
            let _slot = timeout_at(self.give_up_at(), queued).await.map_err(late)??;
            let written = self.finish(operation.clone()).await?;
            if written.reply.result.is_ok() && !written.reply.duplicate {
                self.kv.host.metrics.early_finishes.inc();
            }
            // A Prepare that has met a lock or lacked a fold is proposed again.
            let may_follow_again = matches!(written.reply.result, Err(Refusal::NotPrepared))
                && self.handle.lock_queue.stage_of(operation.id).is_some();
            if !may_follow_again {
                return Ok(written);
            }
        }
    }

    /// Waits until the Prepare is proposed and blocks another write. An applied Prepare needs no slot.
    async fn behind_prepare(
        &self,
        operation: &Operation,
        keys: &[Key],
        spans: &SpanSet,
    ) -> Result<Option<SemaphorePermit<'_>>, Error> {
        let (id, queue, locks) = (operation.id, &self.handle.lock_queue, self.handle.group.locks());
        let blocks_a_write = || queue.has_waiter(id, keys, spans);
        loop {
            self.attempt(id)?;
            // A Prepare leaves the queue after it has stored its record, so read them in this order.
            let stage = queue.stage_of(id);
            let is_open = locks.borrow().record(&id).map(|record| record.committed.is_none());
            match (is_open, stage) {
                (Some(true), _) if blocks_a_write() => return Ok(None),
                (None, Some(mut stage)) => {
                    let is_due = *stage.borrow_and_update() == Stage::Proposed && blocks_a_write();
                    tokio::select! {
                        biased;
                        _ = stage.changed() => {}
                        slot = queue.early_finish_slot(), if is_due => return Ok(Some(slot)),
                    }
                }
                (None, None) if self.started.elapsed() < OVERTAKEN_WAIT => {
                    sleep(SEARCH_EVERY).await
                }
                _ => return Err(Refusal::NotPrepared.into_error()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use latitude_range::{Abort, Outcome};
    use latitude_types::Timestamp;

    use super::*;

    #[test]
    fn an_early_finish_needs_a_yes_from_all_other_parts() {
        let at = |time| CommitTimestamp { time: Timestamp(time), ..CommitTimestamp::ZERO };
        let yes = |time| Some(Vote::Yes(at(time)));
        let no = Some(Vote::Decided(Outcome::Aborted(Abort::Asked)));
        assert_eq!(highest_of_others(&[yes(7), None, yes(3)]), Some(at(7)));
        for votes in [[yes(7), None, None], [yes(7), None, no], [yes(7), yes(3), no], [yes(7); 3]] {
            assert_eq!(highest_of_others(&votes), None, "{votes:?}");
        }
    }
}
