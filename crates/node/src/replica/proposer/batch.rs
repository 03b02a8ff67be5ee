//! Batches the queued proposals of a range into the body of one entry.

use std::cell::LazyCell;
use std::sync::Arc;

use latitude_consensus::{Appended, LogPosition};
use latitude_range::{Body, NOTED_BYTES_MAX, Operation, Segment, Write};
use latitude_types::{CommitTimestamp, Error};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::budget::{self, ROOM_MIN};
use super::early_expiry::Tried;
use super::pending::PendingWrite;
use super::{Walk, Written};

/// One entry carries at most this many operations ...
pub(super) const OPERATIONS_MAX: usize = 1024;
/// ... and this many bytes of keys and values, unless a single operation has more.
const BYTES_MAX: usize = 1 << 20;

/// A proposal that is queued for the next log entry.
pub(super) enum Proposal {
    Operation {
        operation: Box<Operation>,
        pending: PendingWrite,
        walk: Option<Arc<Walk>>,
    },
    /// Deltas to fold into the base, ahead of every operation queued later.
    Fold {
        segments: Vec<Segment>,
        answer: Done,
    },
    /// A body that gets an entry of its own.
    Entry {
        body: Body,
        answer: Done,
    },
}

/// Receives the entry's position once this replica has applied it, or the reason for the failure.
pub(super) type Done = oneshot::Sender<Result<LogPosition, Error>>;

/// The body of one entry, and the callers that wait for it.
pub(super) struct Batch {
    pub(super) body: Body,
    pub(super) answers: Answers,
    /// The ordinal of each step whose spans were walked.
    pub(super) walks: Vec<(usize, Arc<Walk>)>,
    /// The room that its operations take.
    pub(super) cost: usize,
    pub(super) tried: Tried,
}

impl Batch {
    pub(super) fn has_early_finish(&self) -> bool {
        matches!(&self.body, Body::Write(write) if write.operations.iter().any(Operation::is_early_finish))
    }

    /// An entry that no caller waits for.
    pub(super) fn new(body: Body) -> Self {
        Self { body, answers: Answers::default(), walks: Vec::new(), cost: 0, tried: Tried::new() }
    }
}

#[derive(Default)]
pub(super) struct Answers {
    /// In the order of the entry's operations.
    pub(super) operations: Vec<PendingWrite>,
    others: Vec<Done>,
}

impl Answers {
    pub(super) fn succeed(self, appended: Appended, commit_ts: CommitTimestamp) {
        for (pending, reply) in self.operations.into_iter().zip(appended.applied.replies) {
            pending.answer(Ok(Written {
                reply,
                at: appended.at,
                commit_ts,
                times: Some(appended.times),
            }));
        }
        self.others.into_iter().for_each(|answer| drop(answer.send(Ok(appended.at))));
    }

    pub(super) fn fail(self, error: &Error) {
        self.operations.into_iter().for_each(|pending| pending.answer(Err(error.clone())));
        self.others.into_iter().for_each(|answer| drop(answer.send(Err(error.clone()))));
    }
}

/// Batches `first` with the queued proposals that fit. The first that does not fit is held for the next
/// entry. `None`: all of them were abandoned. Only a large entry needs to know its `room` in the budget.
pub(super) fn gather(
    first: Proposal,
    held: &mut Option<Proposal>,
    waiting: &mut mpsc::UnboundedReceiver<Proposal>,
    room: impl FnOnce() -> usize,
) -> Option<Batch> {
    let (now, room) = (Instant::now(), LazyCell::new(room));
    let mut answers = Answers::default();
    let mut write = Write::default();
    let mut walks = Vec::new();
    let (mut bytes, mut cost) = (0, 0);
    let mut next = Some(first);
    while let Some(mut proposal) = next {
        if let Proposal::Operation { pending, .. } = &mut proposal
            && pending.end_if_abandoned(now)
        {
            next = waiting.try_recv().ok();
            continue;
        }
        let is_first = write.operations.is_empty() && write.segments.is_empty();
        bytes += proposal.size();
        let cost_with = cost + proposal.cost();
        let is_in_budget = cost == 0 || cost_with <= cost.max(ROOM_MIN) || cost_with <= *room;
        let fits = bytes <= BYTES_MAX
            && is_in_budget
            && write.operations.len() < OPERATIONS_MAX
            && !proposal.must_follow(&write);
        match proposal {
            proposal if !fits && !is_first => {
                *held = Some(proposal);
                break;
            }
            Proposal::Operation { operation, pending, walk } => {
                walks.extend(walk.map(|walk| (write.operations.len(), walk)));
                write.operations.push(*operation);
                answers.operations.push(pending);
                cost = cost_with;
            }
            Proposal::Fold { segments, answer } => {
                write.segments.extend(segments);
                answers.others.push(answer);
            }
            Proposal::Entry { body, answer } if is_first => {
                answers.others.push(answer);
                return Some(Batch { answers, walks, cost, ..Batch::new(body) });
            }
            alone @ Proposal::Entry { .. } => {
                *held = Some(alone);
                break;
            }
        }
        next = waiting.try_recv().ok();
    }
    let is_awaited = !answers.operations.is_empty() || !answers.others.is_empty();
    is_awaited.then_some(Batch { answers, walks, cost, ..Batch::new(Body::Write(write)) })
}

impl Proposal {
    /// Fails a proposal that never reached Raft.
    pub(super) fn fail(self, error: &Error) {
        match self {
            Self::Operation { pending, .. } => pending.answer(Err(error.clone())),
            Self::Fold { answer, .. } | Self::Entry { answer, .. } => {
                drop(answer.send(Err(error.clone())));
            }
        }
    }

    /// Whether it needs a later entry than `write`. A transaction takes effect between its Prepare and its Finish.
    fn must_follow(&self, write: &Write) -> bool {
        let Self::Operation { operation, .. } = self else { return false };
        operation.is_early_finish() && write.operations.iter().any(|other| other.id == operation.id)
    }

    /// The room that it takes in the budget. Folds have limits of their own.
    fn cost(&self) -> usize {
        match self {
            Self::Operation { operation, pending, .. } => {
                budget::cost(operation, pending.priority())
            }
            Self::Fold { .. } | Self::Entry { .. } => 0,
        }
    }

    /// The approximate size in bytes.
    fn size(&self) -> usize {
        match self {
            Self::Operation { operation, walk: None, .. } => operation.size(),
            Self::Operation { operation, .. } => operation.size() + NOTED_BYTES_MAX,
            Self::Fold { segments, .. } => segments.iter().map(Segment::size).sum(),
            Self::Entry { .. } => 0,
        }
    }
}
