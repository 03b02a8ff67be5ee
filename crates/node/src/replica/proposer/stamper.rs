//! Gives the entries and the barriers of a range their timestamps, in the order of its log (INV-3).

use std::sync::Arc;
use std::time::Duration;

use latitude_consensus::{Appended, Group, LeaderToken, ProposeError, ReadError};
use latitude_probe::InjectedBug;
use latitude_range::{Body, Entry, Write};
use latitude_types::{CommitTimestamp, Error, KeyspaceId, NodeId, Timestamp};
use tokio::time::timeout;

use super::batch::Batch;
use super::early_expiry::EarlyExpiry;
use super::walks::OpenNotes;
use super::{Barrier, Walk};
use crate::host::clock::Clock;
use crate::replica::errors::{into_error, not_leader};
use crate::replica::gate::Gate;

/// How long a new leader waits for its first quorum.
const FIRST_ROUND: Duration = Duration::from_secs(5);

/// Assigns commit timestamps and barriers. Only the proposer's task holds it, which orders them.
pub(super) struct Stamper {
    pub(super) group: Group,
    pub(super) keyspace: KeyspaceId,
    pub(super) clock: Clock,
    pub(super) gate: Arc<Gate>,
    pub(super) node: NodeId,
    pub(super) stamped_under: Option<LeaderToken>,
    /// The number of entries proposed.
    pub(super) proposed: u64,
    pub(super) notes: OpenNotes,
    pub(super) early_expiry: Option<EarlyExpiry>,
    /// The next entry, while it waits until all entries in flight are applied.
    pub(super) deferred: Option<Batch>,
}

impl Stamper {
    /// Returns an error if nothing can be proposed: this replica is not the leader, or cannot reach a quorum.
    pub(super) fn refusal(&self) -> Option<Error> {
        let status = self.group.status();
        let range = self.group.range();
        if status.leadership.token.is_none() {
            return Some(not_leader(range, status.leadership.leader));
        }
        let heard = status.voters.len() - status.unresponsive_voters().len();
        let has_quorum = heard > status.voters.len() / 2;
        (!has_quorum).then(|| into_error(range, ProposeError::NoQuorum))
    }

    /// Takes a barrier at the current time.
    pub(super) async fn barrier(&self) -> Result<Barrier, Error> {
        let leadership = self.group.leadership();
        let token =
            leadership.token.ok_or_else(|| not_leader(self.group.range(), leadership.leader))?;
        Ok(Barrier { time: self.clock.now().await?, proposed: self.proposed, token })
    }

    /// Takes the timestamp of the next entry. If the batch would end a lock too early, it is deferred, and replaced
    /// with the entry that must precede it. `is_drained`: no entry is in flight.
    pub(super) async fn stamp(
        &mut self,
        batch: &mut Batch,
        is_drained: bool,
    ) -> Result<(LeaderToken, Timestamp), Error> {
        let Self { group, clock, gate, stamped_under, early_expiry, deferred, .. } = self;
        let leadership = group.leadership();
        let token = leadership.token.ok_or_else(|| not_leader(group.range(), leadership.leader))?;
        if group.freeze().is_some() && !matches!(batch.body, Body::Merge(_) | Body::Cancel(_)) {
            // Apply would ignore the entry.
            return Err(latitude_range::Refusal::Frozen.into_error());
        }
        if *stamped_under != Some(token) {
            // Raft rejects a new leader's entries until a quorum has replied to it. Wait for that round
            // instead of failing the client's request.
            let first_round = async {
                if group.may_skip_first_round(token) {
                    return Ok(());
                }
                group.applied(group.read_index(FIRST_ROUND).await?).await
            };
            let late = |_| ReadError::NoQuorum { replied: Vec::new() };
            let first_round = timeout(FIRST_ROUND, first_round).await.map_err(late).flatten();
            first_round.map_err(|error| match error {
                ReadError::NotLeader(leader) => not_leader(group.range(), leader),
                ReadError::NoQuorum { .. } => into_error(group.range(), ProposeError::NoQuorum),
                ReadError::Stopped => not_leader(group.range(), None),
            })?;
            // A new leader advances its clock past every commit timestamp in its log before it assigns one
            // (INV-3 ii).
            clock.merge(group.commit_ts_max().time).await?;
            *stamped_under = Some(token);
        }
        if batch.has_early_finish() {
            // The transaction may take effect one tick after the previous entry, and this entry must be later still.
            clock.now().await?;
        }
        // Births and session clocks were merged when the requests arrived, so the commit timestamp is above
        // them.
        let time = match &batch.body {
            Body::Write(Write { operations, .. })
                if InjectedBug::TimestampOutsideBarrier.is_on() && !operations.is_empty() =>
            {
                let births = operations.iter().map(|operation| operation.id.birth);
                births.fold(group.commit_ts_max().time, Timestamp::max).next()
            }
            _ => gate.stamp(clock).await?,
        };
        if let Some(early_expiry) = early_expiry {
            let entry = (&batch.body, &mut batch.tried);
            if let Some(first) = early_expiry.check(group, entry, time, is_drained).await? {
                *deferred = Some(std::mem::replace(batch, Batch::new(first)));
            }
        }
        Ok((token, time))
    }

    /// Proposes an entry to Raft.
    pub(super) async fn append(
        &mut self,
        mut body: Body,
        walks: Vec<(usize, Arc<Walk>)>,
        (token, time): (LeaderToken, Timestamp),
    ) -> Result<
        (CommitTimestamp, impl Future<Output = Result<Appended, ProposeError>> + Send + use<>),
        Error,
    > {
        let Self { group, keyspace, node, notes, .. } = self;
        // Raft appends the entry only under this token.
        notes.on_entry(&mut body, &walks, token)?;
        let commit_ts = CommitTimestamp { time, node: *node };
        let entry = Entry {
            commit_ts,
            range: group.range(),
            epoch: group.epoch(),
            keyspace: *keyspace,
            body,
        };
        let done = group
            .propose(token, entry.encode())
            .await
            .map_err(|error| into_error(group.range(), error))?;
        Ok((commit_ts, done))
    }
}
