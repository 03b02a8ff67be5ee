//! Reads of a replica: the lease, the applied position and the base.

use std::io;
use std::time::Duration;

use latitude_probe::{InjectedBug, Mark};
use latitude_storage::View;
use latitude_types::{CommitTimestamp, Key, NodeId, ReplicaId, Timestamp};
use openraft::LinearizerOption;
use openraft::errors::{LinearizableReadError, RaftError};

use super::{Group, LogPosition};
use crate::apply::point_read::{Base, Summary};
use crate::apply::state_machine::{self, Progress};
use crate::types::LeaderToken;

/// Why there is no read index.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReadError {
    /// This replica is not the leader.
    NotLeader(Option<ReplicaId>),
    /// Too few other voters replied.
    NoQuorum {
        /// The nodes of the replicas that did reply.
        replied: Vec<NodeId>,
    },
    /// The group stopped.
    Stopped,
}

impl Group {
    /// Returns the read index under the leader's lease, without sending a message. A linearizable read that
    /// began before this call must wait until that index is applied. `None` unless a quorum has acknowledged
    /// an append that this leader sent less than `age_max` ago.
    ///
    /// `age_max` must be shorter than the lease that the voters promise (see the lease rule in
    /// `latitude-consistency`).
    pub async fn lease_index(&self, age_max: Duration) -> Result<Option<u64>, ReadError> {
        let leadership = self.leadership();
        let token = leadership.token.ok_or(ReadError::NotLeader(leadership.leader))?;
        self.wake();
        let option = LinearizerOption::new(Some(age_max), false).with_wait_timeout(Duration::ZERO);
        // Only openraft knows whether a transfer is in progress.
        match self.raft.get_read_linearizer(option).await {
            Ok(_) => {}
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                return Err(ReadError::NotLeader(forward.leader_id));
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                Mark::LeaseTooOld.hit();
                return Ok(None);
            }
            Err(RaftError::Fatal(_)) => return Err(ReadError::Stopped),
        }
        let leader_state = self.leader_state().await?;
        let Some(leader_state) =
            leader_state.filter(|leader_state| leader_state.leadership == token)
        else {
            return Err(ReadError::NotLeader(self.leadership().leader));
        };
        // Check the lease after reading the index: if it is valid now, it was valid then.
        let held = self.network.acks.hold_lease(token, &leader_state.configs, age_max);
        // The voters of a frozen range elect a leader for its keys in the merged one, whatever they have promised here.
        let is_frozen = self.freeze().is_some() && !InjectedBug::FrozenLease.is_on();
        Ok((held && !is_frozen).then_some(leader_state.index))
    }

    /// Resolves once entry `index` is applied here.
    pub async fn applied(&self, index: u64) -> Result<(), ReadError> {
        let mut progress = self.progress.clone();
        let reached = progress.wait_for(|progress| progress.index >= index).await;
        reached.map(drop).map_err(|_| ReadError::Stopped)
    }

    /// Resolves once the entry `at` is applied here, or an entry of a later term. Use it for an entry that may be
    /// uncommitted: a new leader may overwrite that with a shorter log.
    pub async fn passed(&self, at: LogPosition) -> Result<(), ReadError> {
        let mut progress = self.progress.clone();
        let has_passed = |applied: &Progress| (applied.term, applied.index) >= (at.term, at.index);
        progress.wait_for(has_passed).await.map(drop).map_err(|_| ReadError::Stopped)
    }

    /// The position and the commit timestamp of the last entry that this replica has applied.
    pub fn applied_position(&self) -> (LogPosition, CommitTimestamp) {
        let Progress { index, term, commit_ts, .. } = *self.progress.borrow();
        (LogPosition { term, index }, commit_ts)
    }

    /// The leadership and the index of the last entry in the log, if this replica has applied it.
    pub fn applied_log_end(&self) -> Option<(LeaderToken, u64)> {
        let last = self.log.vote_and_last().1?;
        let is_applied = self.applied_position().0 == LogPosition::of(last);
        is_applied.then(|| (LeaderToken::of(last.leader_id), last.index))
    }

    /// The range's current base. With a `key`, the caller may read only that key. A register then usually
    /// costs one read of the store and no snapshot. Its reads use only the cache: see [`Base::in_tier`].
    pub fn base(&self, key: Option<&Key>) -> Base<'_> {
        self.published.base(&*self.network.store.engine, self.range, key)
    }

    /// The summary of the base, without the batch that is being applied. It is never older than [`Self::origins`].
    /// `None` while a snapshot is installed.
    pub fn summary(&self) -> Option<Summary> {
        self.published.summary()
    }

    /// The last entry that is applied in `view`. The other rows of `view` are from exactly this log position,
    /// while [`Group::applied_position`] may briefly lag behind the rows.
    ///
    /// # Errors
    /// The store cannot be read, or its row was not written by this version.
    pub fn applied_in(&self, view: &dyn View) -> io::Result<LogPosition> {
        let (applied, _) = state_machine::read_applied(view, self.range)?;
        Ok(applied.map(LogPosition::of).unwrap_or_default())
    }

    /// Records that a read assumed that all entries up to `time` are applied here. A later entry at or below
    /// `time` stops the replica (INV-4).
    pub fn rely_on_closed(&self, time: Timestamp) {
        self.closed_used.raise(time);
    }

    /// Yields the applied index whenever it changes.
    pub fn watch_applied(&self) -> impl futures::Stream<Item = u64> + Send + 'static {
        futures::stream::unfold(self.progress.clone(), |mut progress| async move {
            progress.changed().await.ok()?;
            let index = progress.borrow_and_update().index;
            Some((index, progress))
        })
    }
}
