//! One command on a link: its caller holds a [`Flight`], and the pump holds a [`Job`].

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt;
use latitude_rpc::MESSAGE_LEN_MAX;
use latitude_rpc::pb::v1;
use latitude_types::{Error, NodeId, Outcome, Reason, Result};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::{Link, Permit};

/// The estimated size of a command's fixed fields: ids, tag and numbers.
const COMMAND_OVERHEAD: usize = 128;
/// The maximum size of a command. It leaves room for the enclosing message.
const COMMAND_SIZE_MAX: usize = MESSAGE_LEN_MAX - 1024;

/// A command whose reply is awaited.
pub(crate) struct Flight {
    link: Arc<Link>,
    state: Arc<Mutex<State>>,
    answer: oneshot::Receiver<Result<v1::Reply>>,
    started: Instant,
    deadline: Instant,
}

/// Why a wait ended without a reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unanswered {
    /// The node is alive, but slow or stuck.
    Overdue,
    /// The node has stopped reporting progress.
    Silent,
    /// The node has never reported progress, so it may be slow or dead.
    Unreported,
}

/// A command that is not in a frame yet.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) command: v1::Command,
    pub(super) size: usize,
    pub(super) for_node: Option<NodeId>,
    pub(super) deadline: Instant,
    pub(super) is_urgent: bool,
    pub(super) caller: Caller,
}

/// The pump's end of a [`Flight`].
#[derive(Debug)]
pub(super) struct Caller {
    state: Arc<Mutex<State>>,
    reply: oneshot::Sender<Result<v1::Reply>>,
}

#[derive(Debug)]
struct State {
    stage: Stage,
    /// When the node reported that it has read the command.
    read_at: Option<Instant>,
    permit: Option<Permit>,
}

/// Settles the race between the pump, which sends a queued command, and the caller, which withdraws it. The
/// first one wins, so only commands that were really sent have an unknown outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Queued,
    Sent,
    Withdrawn,
}

impl Link {
    /// Starts to send a command. If `for_node` is set, it is sent only to that node. A command without a
    /// `permit` is urgent, and overtakes the others.
    ///
    /// A command that is too large for a message is rejected here, because sending it would break the stream for
    /// all other commands.
    pub(crate) fn send(
        self: &Arc<Self>,
        command: v1::Command,
        permit: Option<Permit>,
        for_node: Option<NodeId>,
        deadline: Instant,
    ) -> Result<Flight> {
        let data = command.operation.as_ref().map_or(0, |operation| operation.traits().data_len);
        let v1::Command { keyspace, token, request_id, traceparent, moment, .. } = &command;
        let size = data
            + keyspace.len()
            + token.len()
            + moment.as_deref().map_or(0, <[u8]>::len)
            + request_id.len()
            + traceparent.len()
            + COMMAND_OVERHEAD;
        if size > COMMAND_SIZE_MAX {
            let message = format!(
                "the command has about {size} bytes, and the limit is {COMMAND_SIZE_MAX}: send a smaller value"
            );
            return Err(Error::new(Reason::ValueTooLarge, message));
        }
        let is_urgent = permit.is_none();
        let state = Arc::new(Mutex::new(State { stage: Stage::Queued, read_at: None, permit }));
        let (reply, answer) = oneshot::channel();
        let caller = Caller { state: Arc::clone(&state), reply };
        // If the event loop has ended, the flight reports that.
        drop(self.jobs.send(Job { command, size, for_node, deadline, is_urgent, caller }));
        Ok(Flight { link: Arc::clone(self), state, answer, started: Instant::now(), deadline })
    }
}

impl Flight {
    pub(crate) fn link(&self) -> &Arc<Link> {
        &self.link
    }

    /// An error from the server is returned as a reply. Any other has the outcome `Unknown` only if the command
    /// was put into a frame.
    pub(crate) fn poll_reply(&mut self, cx: &mut Context<'_>) -> Poll<Result<v1::Reply>> {
        let reply = ready!(self.answer.poll_unpin(cx)).unwrap_or_else(|_| {
            let message =
                format!("the connection to {} was closed by this client", self.link.address());
            Err(Error { outcome: self.withdraw(), ..Error::new(Reason::Unreachable, message) })
        });
        if reply.as_ref().is_ok_and(is_success) {
            self.link.window.latency.observe(self.started.elapsed());
        }
        Poll::Ready(reply)
    }

    /// Waits for the reply without a timeout. It is cancel-safe.
    pub(crate) async fn reply(&mut self) -> Result<v1::Reply> {
        poll_fn(|cx| self.poll_reply(cx)).await
    }

    /// Waits for the reply, until the deadline or until the command has made no progress for `timeout`.
    pub(crate) async fn wait(
        &mut self,
        timeout: Duration,
    ) -> Result<Result<v1::Reply>, Unanswered> {
        let (began, frames) = (Instant::now(), self.link.frames_received());
        let mut check_at = began + timeout;
        let unanswered = loop {
            if let Ok(reply) = timeout_at(check_at.min(self.deadline), self.reply()).await {
                return Ok(reply);
            }
            match self.next_check(timeout) {
                Ok(later) => check_at = later,
                Err(unanswered) => break unanswered,
            }
        };
        let is_silent = match unanswered {
            Unanswered::Overdue => false,
            Unanswered::Silent => true,
            Unanswered::Unreported => self.link.frames_received() == frames,
        };
        if is_silent && check_at < self.deadline {
            self.link.shared.suspect.store(true, Ordering::Relaxed);
        }
        Err(unanswered)
    }

    /// Withdraws the command if it was not sent, and returns the error of the attempt. A command that was sent
    /// can still get its reply.
    pub(crate) fn time_out(&self, unanswered: Unanswered) -> Error {
        let outcome = self.withdraw();
        let (reason, problem) = match (unanswered, outcome) {
            (Unanswered::Overdue, Outcome::NotApplied) => return self.link.queue_error(),
            (Unanswered::Overdue, _) => {
                (Reason::DeadlineExceeded, "is alive, but did not reply in time")
            }
            (Unanswered::Silent | Unanswered::Unreported, _) => {
                // Wakes the commands that are queued for this node, so that they fail over too.
                self.state.lock().permit = None;
                (Reason::Unreachable, "did not reply in time")
            }
        };
        Error { outcome, ..Error::new(reason, format!("{} {problem}", self.link.address())) }
    }

    /// The time up to which the progress so far extends the wait.
    fn next_check(&self, timeout: Duration) -> Result<Instant, Unanswered> {
        let (now, read_at) = (Instant::now(), self.state.lock().read_at);
        let progress = self.link.shared.progress.lock();
        let received_at = progress.received_at().ok_or(Unanswered::Unreported)?;
        let silent_at = received_at + timeout;
        if received_at <= self.started || silent_at <= now {
            return Err(Unanswered::Silent);
        }
        let overdue_at = progress.in_transit_until(read_at).unwrap_or(self.started) + timeout;
        if overdue_at.min(self.deadline) <= now {
            return Err(Unanswered::Overdue);
        }
        Ok(silent_at.min(overdue_at))
    }

    fn withdraw(&self) -> Outcome {
        let mut state = self.state.lock();
        if state.stage == Stage::Sent {
            return Outcome::Unknown;
        }
        (state.stage, state.permit) = (Stage::Withdrawn, None);
        Outcome::NotApplied
    }
}

impl Job {
    /// Fails the command as not applied.
    pub(super) fn refuse(self, why: &Error) {
        self.caller.answer(Err(Error { outcome: Outcome::NotApplied, ..why.clone() }));
    }
}

impl Caller {
    pub(super) fn is_gone(&self) -> bool {
        self.reply.is_closed()
    }

    /// Claims the command for sending. Returns false if it was withdrawn.
    pub(super) fn claim(&self) -> bool {
        let mut state = self.state.lock();
        if state.stage == Stage::Queued && !self.is_gone() {
            state.stage = Stage::Sent;
        }
        state.stage == Stage::Sent
    }

    pub(super) fn mark_read(&self, now: Instant) {
        self.state.lock().read_at = Some(now);
    }

    /// Also frees the command's room in the window, because its caller may not be polled for a while.
    pub(super) fn answer(self, reply: Result<v1::Reply>) {
        self.state.lock().permit = None;
        drop(self.reply.send(reply));
    }
}

pub(crate) fn is_success(reply: &v1::Reply) -> bool {
    !matches!(reply.result, Some(v1::reply::Result::Error(_)))
}
