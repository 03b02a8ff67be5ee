//! Transactions on any keys, as one request.

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::time::Duration;

use bytes::Bytes;
use latitude_rpc::FromWire;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation as Wire;
use latitude_rpc::pb::v1::commit_result::Failed;
use latitude_rpc::pb::v1::condition::Expected;
use latitude_types::{Error, Reason, Result, WriteTime};
use tokio::time::{Instant, sleep_until};

use crate::api::client::Client;
use crate::api::keyspace::Keyspace;
use crate::api::run::Call;
use crate::api::transaction::{TransactOutcome, Transaction, check_count};
use crate::model::answer::{Answer, unexpected_reply};

/// The first and the longest pause after a conflict.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Conditions and writes on any keys in any keyspaces. Run it with [`Client::commit`].
///
/// It has at most 1,024 conditions and writes together, and at most one write for each key.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct Commit {
    wire: v1::Commit,
    /// The clients of its keyspace handles.
    clients: Vec<Client>,
    /// The error of the first invalid argument.
    invalid: Option<Error>,
}

// Programs may pass a commit into `catch_unwind`. Its clients serve only to compare clusters, so a panic leaves
// nothing in it half changed.
impl UnwindSafe for Commit {}
impl RefUnwindSafe for Commit {}

/// The result of a [`Commit`]. Indexes count over all its parts, in the order in which they were added.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommitOutcome {
    /// All conditions and bounds held, and the writes were applied.
    Applied {
        /// The version of all written keys.
        version: WriteTime,
    },
    /// A condition did not hold, and nothing was written.
    Failed {
        /// The index of that condition.
        condition: usize,
    },
    /// An add would have taken its counter out of bounds, and nothing was written.
    OutOfBounds {
        /// The index of that add among the writes.
        write: usize,
    },
}

impl CommitOutcome {
    /// Whether the writes were applied.
    pub fn is_applied(&self) -> bool {
        matches!(self, Self::Applied { .. })
    }

    /// `None` if the result does not fit the request.
    fn from_wire(result: Option<v1::reply::Result>, request: &v1::Commit) -> Option<Self> {
        let v1::reply::Result::Commit(result) = result? else { return None };
        if result.applied {
            let version = WriteTime::from_wire(result.version.as_ref()?).ok()?;
            return Some(Self::Applied { version });
        }
        let below = |index: u32, len: usize| Some(index as usize).filter(|index| *index < len);
        Some(match result.failed? {
            Failed::FailedCondition(index) => {
                Self::Failed { condition: below(index, request.conditions.len())? }
            }
            Failed::FailedBound(index) => {
                Self::OutOfBounds { write: below(index, request.writes.len())? }
            }
        })
    }
}

impl From<TransactOutcome> for CommitOutcome {
    fn from(outcome: TransactOutcome) -> Self {
        match outcome {
            TransactOutcome::Applied { version } => Self::Applied { version },
            TransactOutcome::Failed { condition } => Self::Failed { condition },
        }
    }
}

impl Commit {
    /// Creates a commit without conditions and writes.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds conditions and writes in a keyspace. The writes get the TTL of this handle. Its other options, such as
    /// its session, do not apply. The commit fails if the handle belongs to another cluster.
    pub fn on(mut self, keyspace: &Keyspace, part: Transaction) -> Self {
        if let Err(error) = self.add_part(keyspace, part) {
            self.invalid.get_or_insert(error);
        }
        self
    }

    /// Requires that no key of a span has changed since the scan that returned the mark.
    pub(crate) fn if_span_unchanged(mut self, keyspace: &str, mark: v1::SpanMark) -> Self {
        let (keyspace, keyspace_id) = (keyspace.to_string(), mark.keyspace_id);
        let condition =
            Some(v1::Condition { key: Bytes::new(), expected: Some(Expected::Span(mark)) });
        self.wire.conditions.push(v1::CommitCondition { keyspace, condition, keyspace_id });
        self
    }

    fn add_part(&mut self, keyspace: &Keyspace, part: Transaction) -> Result<()> {
        let (part, ttl_ms) = (part.into_wire(keyspace)?, keyspace.ttl_ms()?);
        if !self.clients.iter().any(|client| client.shares_cluster(keyspace.client())) {
            self.clients.push(keyspace.client().clone());
        }
        let pinned = keyspace.options().pin.as_ref().and_then(|pin| pin.get());
        let (name, keyspace_id) = (keyspace.full_name(), pinned.map_or(0, |id| id.0));
        for condition in part.conditions {
            let (keyspace, condition) = (name.to_string(), Some(condition));
            self.wire.conditions.push(v1::CommitCondition { keyspace, condition, keyspace_id });
        }
        for mut write in part.writes {
            write.ttl_ms = write.ttl_ms.or(ttl_ms);
            let (keyspace, write) = (name.to_string(), Some(write));
            self.wire.writes.push(v1::CommitWrite { keyspace, write, keyspace_id });
        }
        Ok(())
    }

    /// Validates the commit, and returns its first key with the name of its keyspace.
    pub(crate) fn check(&self) -> Result<(&str, &Bytes)> {
        self.invalid.clone().map_or(Ok(()), Err)?;
        check_count(self.wire.conditions.len() + self.wire.writes.len())?;
        Ok(self.wire.keys().next().expect("the commit is not empty"))
    }
}

impl Client {
    /// Checks the conditions and bounds of a commit and, if all hold, applies its writes atomically. Commits are
    /// strictly serializable. One that loses a conflict is sent again, until the timeout.
    ///
    /// ```no_run
    /// # async fn example(client: latitude_client::Client) -> latitude_client::Result<()> {
    /// use latitude_client::{Commit, Operation, Transaction};
    ///
    /// let order = Transaction::new().if_absent("o-17").put("o-17", "bike");
    /// let take = Transaction::new().write(Operation::add_within("bike", -1, Some(0), None));
    /// let purchase = Commit::new().on(&client.keyspace("orders"), order).on(&client.keyspace("stock"), take);
    /// println!("{:?}", client.commit(purchase).await?.value);
    /// # Ok(()) }
    /// ```
    pub async fn commit(&self, commit: Commit) -> Result<Answer<CommitOutcome>> {
        self.keyspace("default").commit(commit).await
    }

    /// Pauses for `least`, plus a random time that grows with the number of conflicts. Returns false at once if the
    /// deadline would pass.
    pub(crate) async fn pause_after(
        &self,
        conflicts: u32,
        least: Duration,
        deadline: Instant,
    ) -> bool {
        let pause = self.inner.jittered(PAUSE_MIN * 2u32.pow(conflicts.min(8)), PAUSE_MAX);
        let end = Instant::now() + least + pause;
        if end < deadline {
            sleep_until(end).await;
        }
        end < deadline
    }
}

impl Keyspace {
    /// Like [`Client::commit`], with the session, the timeout and the receipts of this handle. The level is always
    /// strict.
    pub async fn commit(&self, commit: Commit) -> Result<Answer<CommitOutcome>> {
        let (name, key) = commit.check()?;
        for client in &commit.clients {
            self.client().check_same_cluster(client).await?;
        }
        let operation = |_: &_| Wire::Commit(commit.wire.clone());
        let started = Instant::now();
        let (deadline, mut conflicts) = (self.deadline(started), 0);
        let mut first = self.for_call().strict_in(name);
        let mut answer = loop {
            // Each call takes a new id.
            let sent = first.send(&Call::log_write("transaction", &first, key, &operation)).await;
            match sent {
                Err(error) if is_aborted(&error) => {
                    let least = error.retry_after.unwrap_or_default();
                    if !self.client().pause_after(conflicts, least, deadline).await {
                        return Err(error);
                    }
                }
                sent => break sent?,
            }
            conflicts += 1;
            first = first.with_timeout(deadline.saturating_duration_since(Instant::now()));
        };
        answer.attempts += conflicts;
        answer.latency = started.elapsed();
        answer.try_map(|result| {
            CommitOutcome::from_wire(result, &commit.wire)
                .ok_or_else(|| unexpected_reply("transaction", true))
        })
    }
}

/// Whether the error proves that no attempt with this id takes effect, not even one whose outcome was unknown.
pub(super) fn is_aborted(error: &Error) -> bool {
    error.reason == Reason::Conflict && !error.may_have_applied()
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use super::*;

    #[test]
    fn a_commit_can_enter_catch_unwind_by_reference_and_by_value() {
        let commit = Commit::new();
        assert!(catch_unwind(|| commit.check().is_err()).unwrap());
        assert!(catch_unwind(move || commit.check().is_err()).unwrap());
    }
}
