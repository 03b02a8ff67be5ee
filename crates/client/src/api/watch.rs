//! Watches, which report the changes of a span of keys.
//!
//! ```text
//!   node ══ frames ══▶ reader task ── updates (bounded) ──▶ Watch::next
//!                        │ position after the last frame      │ position after the last result
//!                        └─ reopens the call at any node
//! ```

mod builder;
mod event;
mod nodes;
mod position;
mod reader;

use std::collections::VecDeque;

use latitude_consistency::Token;
use latitude_types::{Error, KeySpan, Reason, Result};
use tokio::time::{Instant, timeout_at};

pub use self::builder::WatchBuilder;
pub use self::event::{ChangeDetail, Changes, Event};
pub(crate) use self::position::Cursor;
pub use self::position::Position;
use self::reader::{Options, Reader, Update};
use crate::api::client::IntoRead;
use crate::api::keyspace::Keyspace;
use crate::model::session::Sent;

/// The changes of a span of keys. Get one from [`Keyspace::watch`]. Dropping it ends the watch.
///
/// A watch survives failovers, splits and moves: it resumes from its position at any node. While no node is
/// reachable, it keeps trying and reports its whole span as [stalled](Changes::stalled).
///
/// A watch buffers about 4 MiB of unread events. Then it pauses, and resumes when you have read them. It may
/// then report only the newest state of each key, unless it asks for [every change](WatchBuilder::every_change).
#[derive(Debug)]
pub struct Watch {
    keyspace: Keyspace,
    reader: Reader,
    /// Updates that were received and not returned yet.
    held: VecDeque<Update>,
    /// The position after the last result.
    cursor: Cursor,
    /// The token that the watch began with.
    first_token: Option<Token>,
    /// The last result without its events.
    status: Changes,
    /// The error that ended the watch.
    ended: Option<Error>,
}

impl Watch {
    fn start(keyspace: Keyspace, span: KeySpan, cursor: Cursor, options: Options) -> Self {
        let reader = Reader::start(keyspace.clone(), span, cursor.clone(), options);
        let (held, status) = (VecDeque::new(), Changes::default());
        let first_token = Token::decode(&cursor.token).ok();
        Self { keyspace, reader, held, cursor, first_token, status, ended: None }
    }

    /// Waits for events, or for a change of another field of [`Changes`]. It is cancel-safe.
    ///
    /// # Errors
    /// Only permanent ones, such as a revoked right or a dropped keyspace. Later calls return the same error. After a
    /// reset of the client's session, it is [`Reason::SessionReset`] if the watch depends on the old session's writes.
    pub async fn next(&mut self) -> Result<Changes> {
        loop {
            let update = match self.held.pop_front() {
                Some(update) => update,
                None => self.receive().await?,
            };
            self.follow_reset(&update)?;
            let before = self.status.clone();
            let changes = self.accept(update);
            if changes != before {
                return Ok(changes);
            }
        }
    }

    /// Returns the position after the last result. A watch of the same keys resumes from it with
    /// [`WatchBuilder::from`], in any process.
    pub fn position(&self) -> Position {
        self.cursor.position()
    }

    /// Returns the next events, up to a point at which the watch has reported every strict or sequential write
    /// that was acknowledged before this call. It needs a quorum in each range of the span.
    ///
    /// It fails after the timeout of the handle. No event is lost if it fails or is cancelled:
    /// [`Watch::next`] returns them.
    pub async fn barrier(&mut self) -> Result<Vec<Event>> {
        let deadline = self.keyspace.deadline(Instant::now());
        let barrier = self.reader.request_barrier();
        loop {
            let update = self.receive_until(deadline, "barrier").await?;
            let is_last = update.changes.caught_up && update.barrier == barrier;
            self.held.push_back(update);
            if is_last {
                let held = std::mem::take(&mut self.held);
                held.iter().try_for_each(|update| self.follow_reset(update))?;
                return Ok(held
                    .into_iter()
                    .flat_map(|update| self.accept(update).events)
                    .collect());
            }
        }
    }

    /// Like [`Watch::barrier`], but returns at once, so that memory stays bounded. [`Watch::next`] returns the events,
    /// and then [`Changes::complete_to`]. That never comes while a range has no quorum.
    pub fn start_barrier(&mut self) {
        self.reader.request_barrier();
    }

    /// Returns when a part of a large frame last arrived. On a slow link, that shows progress between two results.
    #[doc(hidden)]
    pub fn last_part_at(&self) -> Option<Instant> {
        self.reader.last_part_at()
    }

    /// Returns why the watch has no connection to a node, if it has none. It keeps trying to connect.
    pub fn connection_error(&self) -> Option<Error> {
        self.reader.failure()
    }

    /// Adds the error of the watch's last call to the error of a wait that has timed out.
    #[doc(hidden)]
    pub fn explain(&self, timed_out: Error) -> Error {
        let Some(cause) = self.reader.failure() else { return timed_out };
        let message = format!("{}; the last error was: {}", timed_out.message, cause.message);
        Error { message, ..timed_out }
    }

    /// Waits until a node has accepted the watch. One that begins now also waits until all its ranges have a
    /// position, and skips the events up to there.
    async fn establish(&mut self, begins_now: bool) -> Result<()> {
        let deadline = self.keyspace.deadline(Instant::now());
        loop {
            let update = match self.receive_until(deadline, "watch").await {
                // A part proves that a node has accepted the watch. The rest of its frame may take long.
                Err(_) if !begins_now && self.ended.is_none() && self.last_part_at().is_some() => {
                    return Ok(());
                }
                received => received?,
            };
            let is_last = if begins_now { update.changes.caught_up } else { update.step.is_some() };
            // A frame with only a position is no result, and a start in the past needs that position at once.
            if is_last && !begins_now && update.changes != Changes::default() {
                self.held.push_back(update);
            } else {
                self.accept(update);
            }
            if is_last {
                return Ok(());
            }
        }
    }

    /// Moves the watch to the client's new session after a reset. If the token of the update repeats a local write of
    /// the old session, it ends the watch instead: that write may be lost, and would block the new session too.
    fn follow_reset(&mut self, update: &Update) -> Result<()> {
        let Some(session) = &self.keyspace.options().session else { return Ok(()) };
        let Err(reset) = session.check() else { return Ok(()) };
        let token = update.step.as_ref().and_then(|step| Token::decode(&step.token).ok());
        let Some(token) = token else { return Ok(()) };
        if self.first_token.as_ref().is_some_and(|first| shares_local_write(first, &token)) {
            self.held.clear();
            return Err(self.ended.insert(reset).clone());
        }
        self.keyspace = self.keyspace.clone().with_session(session.rebind());
        Ok(())
    }

    /// The token of the last result.
    pub(crate) fn token(&self) -> Option<Token> {
        Token::decode(&self.cursor.token).ok()
    }

    /// Advances the position and the session past an update.
    fn accept(&mut self, update: Update) -> Changes {
        let Update { changes, step, .. } = update;
        if let Some(step) = step {
            self.cursor.advance(&step);
            if let Some(session) = &self.keyspace.options().session
                && !step.token.is_empty()
            {
                // Only a recovery makes the token foreign. A node then rejects the session's next request.
                let _ = session.observe(&Sent::default(), &step.token, None);
            }
        }
        self.status.caught_up = changes.caught_up;
        self.status.stalled.clone_from(&changes.stalled);
        changes
    }

    async fn receive(&mut self) -> Result<Update> {
        if let Some(error) = &self.ended {
            return Err(error.clone());
        }
        self.reader.next().await.inspect_err(|error| self.ended = Some(error.clone()))
    }

    async fn receive_until(&mut self, deadline: Instant, name: &str) -> Result<Update> {
        // A busy watch always has an update ready, which the timeout would not interrupt.
        if Instant::now() < deadline
            && let Ok(received) = timeout_at(deadline, self.receive()).await
        {
            return received;
        }
        let (keyspace, timeout) = (self.keyspace.name(), self.keyspace.options().timeout);
        let message = format!("the {name} in keyspace {keyspace:?} timed out after {timeout:?}");
        let status = self.held.back().map_or(&self.status, |update| &update.changes);
        Err(match self.reader.failure() {
            Some(cause) => {
                Error { message: format!("{message}: {}", cause.message), ..cause.into_read() }
            }
            None if status.stalled.is_empty() => Error::new(Reason::DeadlineExceeded, message),
            None => Error::new(
                Reason::NoQuorum,
                format!(
                    "{message}: a range of its keys has no reachable leader, or a causal value lacks a cause"
                ),
            ),
        })
    }
}

/// Whether `later` still depends on a local write of `first`.
fn shares_local_write(first: &Token, later: &Token) -> bool {
    let writes = |token: &Token| -> Vec<_> {
        token.own().by_node.iter().chain(&token.deps().seen.by_node).copied().collect()
    };
    let later = writes(later);
    writes(first).iter().any(|write| later.contains(write))
}
