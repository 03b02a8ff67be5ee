//! The handle of a replica: its Raft group, its proposer and its shared read rounds.

use std::ops::Deref;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use latitude_consensus::{Group, LogPosition, ReadError, Role};
use latitude_consistency::Closed;
use latitude_directory::RangeRecord;
use latitude_probe::{InjectedBug, Mark};
use latitude_rpc::pb::v1::{self, Proof};
use latitude_types::{CommitTimestamp, Error, MissingQuorum, NodeId, RangeId, Reason, Timestamp};
use parking_lot::Mutex;
use tokio::task::AbortHandle;

use crate::cluster::Cluster;
use crate::cluster::leases::Leases;
use crate::host::stages::Stage;
use crate::replica::closed_timestamps::ClosedTimestamps;
use crate::replica::errors::not_leader;
use crate::replica::gate::{Gate, Tenure};
use crate::replica::idle::Inquiry;
use crate::replica::lock_queue::LockQueue;
use crate::replica::proposer::Proposer;
use crate::replica::single_flight::SingleFlight;

/// One replica of this node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Replica(Arc<ReplicaParts>);

// Each request clones a handle several times.
const _: () = assert!(size_of::<Replica>() == size_of::<usize>());

/// The state that all handles of a replica share.
pub(crate) struct ReplicaParts {
    /// The record from the time the replica was opened. Its replicas, span and epoch may be stale.
    pub(crate) record: Arc<RangeRecord>,
    pub(crate) group: Group,
    pub(crate) proposer: Proposer,
    pub(crate) gate: Arc<Gate>,
    pub(crate) tenure: Arc<Tenure>,
    pub(crate) lock_queue: LockQueue,
    /// Read indexes.
    pub(crate) reads: SingleFlight<u64, ReadError>,
    /// Whether the lease holds, and the read index if it does.
    pub(crate) leased_reads: SingleFlight<Option<u64>, ReadError>,
    /// Closed timestamps, while this replica leads.
    pub(crate) closes: SingleFlight<(LogPosition, Timestamp), Error>,
    pub(crate) leases: Leases,
    pub(crate) closed_timestamps: ClosedTimestamps,
    pub(crate) inquiry: Mutex<Inquiry>,
    /// A merge holds back the Prepares of the transactions that begin after this time.
    pub(super) prepares_held: tokio::sync::watch::Sender<Timestamp>,
    /// The tasks that [`Replica::stop`] aborts.
    pub(crate) tasks: Arc<[AbortHandle]>,
}

impl Deref for Replica {
    type Target = ReplicaParts;

    fn deref(&self) -> &ReplicaParts {
        &self.0
    }
}

impl Replica {
    pub(crate) fn new(parts: ReplicaParts) -> Self {
        Self(Arc::new(parts))
    }

    pub(crate) fn id(&self) -> RangeId {
        self.record.id
    }

    /// Whether there can be local writes in the range.
    pub(crate) fn has_streams(&self) -> bool {
        !self.record.log_only && self.id() != RangeId::META
    }

    /// Whether this replica leads, as far as it knows.
    pub(crate) fn leads(&self) -> bool {
        self.group.leadership().token.is_some()
    }

    /// Whether the range has a reachable leader. If this node is the leader, it must reach a quorum.
    pub(crate) fn has_live_leader(&self, cluster: &Cluster) -> bool {
        let leadership = self.group.leadership();
        if leadership.token.is_some() {
            let status = self.group.status();
            return status.unresponsive_voters().len() * 2 < status.voters.len();
        }
        leadership.leader.is_some_and(|leader| cluster.is_live(leader.node))
    }

    /// How many replicas the range has.
    pub(crate) fn replica_count(&self) -> usize {
        match self.group.configuration().borrow().members().len() {
            0 => self.record.replicas().count(),
            members => members,
        }
    }

    /// Whether this replica has applied every entry that will ever commit at or below `commit_ts`.
    pub(crate) fn has_entries_up_to(&self, commit_ts: CommitTimestamp) -> bool {
        commit_ts <= self.group.applied_position().1 || commit_ts <= self.complete_up_to()
    }

    /// The highest commit timestamp for which [`Self::has_entries_up_to`] holds.
    pub(crate) fn complete_up_to(&self) -> CommitTimestamp {
        let (at, applied) = self.group.applied_position();
        let Some(time) = self.closed_timestamps.reached_or_stored(at) else { return applied };
        self.group.rely_on_closed(time);
        applied.max(CommitTimestamp { time, node: NodeId(u32::MAX) })
    }

    /// The replica's Raft role, in wire form.
    pub(crate) fn role(&self) -> v1::Role {
        match self.group.role() {
            Role::Leader => v1::Role::Leader,
            Role::Follower => v1::Role::Follower,
            Role::Learner => v1::Role::Learner,
        }
    }

    /// Waits until this replica's base can serve a strict read that began before this call.
    ///
    /// This node's clock must have merged `session_ts`. Every entry up to that timestamp must be applied,
    /// including one in flight that no read index covers. Otherwise the session would pass that entry without
    /// seeing it (pitfall B6).
    pub(crate) fn strict_read_barrier(
        &self,
        session_ts: CommitTimestamp,
    ) -> BoxFuture<'_, Result<Proof, Error>> {
        async move {
            // Commit timestamps increase along the log, so all future entries are above the applied one.
            let (_, applied) = self.group.applied_position();
            if self.answers_at_once() {
                return Ok(Proof::ReadIndex);
            }
            // A read at a cut may show an entry in flight, and omit a later write that has been acknowledged. A get
            // that follows that write must then show the entry too.
            let may_be_in_cut = self.gate.fence() > applied.time
                && !self.proposer.is_idle()
                && !InjectedBug::GetIgnoresCut.is_on();
            let in_flight = match may_be_in_cut {
                true => Some(self.proposer.barrier().await?),
                false => None,
            };
            let proof = self.confirm_leader(session_ts, applied).await?;
            if let Some(barrier) = in_flight {
                self.proposer.settled(barrier).await?;
            }
            Ok(proof)
        }
        .boxed()
    }

    /// Proves that no other node leads, and waits for the committed entries and those up to `session_ts`.
    async fn confirm_leader(
        &self,
        session_ts: CommitTimestamp,
        applied: CommitTimestamp,
    ) -> Result<Proof, Error> {
        let leased = if !self.leases.are_in_use() {
            None
        } else if session_ts > applied {
            self.settled_under_lease(session_ts).await?
        } else {
            let index = self.leased_reads.call().await;
            index.map_err(|error| self.read_error(error))?
        };
        if let Some(index) = leased {
            self.applied(index).await?;
            return Ok(Proof::Lease);
        }
        // An idle leader adds no entry at or below `session_ts`. Neither does a later leader, because the round
        // carries this node's clock to a quorum. An entry that was lost with a leadership has no effect here: the
        // whole log must be applied, and must end in the current term.
        let is_settled = session_ts <= applied || self.proposer.is_idle();
        if is_settled && self.group.idle_read_index().await.is_some() {
            return Ok(Proof::ReadIndex);
        }
        if session_ts > applied {
            Mark::SessionClosesTime.hit();
            self.closes.call().await?;
        } else {
            let index = self.reads.call().await;
            self.applied(index.map_err(|error| self.read_error(error))?).await?;
        }
        Ok(Proof::ReadIndex)
    }

    /// The bugs [`InjectedBug::FollowerAnswersStrict`] and [`InjectedBug::NoReadIndex`].
    fn answers_at_once(&self) -> bool {
        let leads = || self.group.leadership().token.is_some();
        InjectedBug::FollowerAnswersStrict.is_on() && !leads()
            || InjectedBug::NoReadIndex.is_on() && leads()
    }

    /// Returns the read index for a session that is ahead of the applied state, or `None` if a timestamp must
    /// be closed.
    ///
    /// The lease must hold, and no further entry may commit at or below `session_ts`. This leader adds none,
    /// because its earlier proposals have settled. A later leader adds none, because a quorum has received
    /// this leader's clock at or above that time.
    async fn settled_under_lease(&self, session_ts: CommitTimestamp) -> Result<Option<u64>, Error> {
        let token = self.group.leadership().token;
        let barrier = self.proposer.barrier().await?;
        let index = self.leases.read_index(&self.group, Some(session_ts.time)).await;
        let Some(index) = index.map_err(|error| self.read_error(error))? else { return Ok(None) };
        self.proposer.settled(barrier).await?;
        // If this replica has lost leadership, another leader may still commit the settled entries.
        let leads = token.is_some() && self.group.leadership().token == token;
        if leads {
            Mark::LeaseAfterSettling.hit();
        }
        Ok(leads.then_some(index))
    }

    async fn applied(&self, index: u64) -> Result<(), Error> {
        if self.group.applied_position().0.index < index {
            Mark::ReadWaitsForApply.hit();
        }
        self.group.applied(index).await.map_err(|error| self.read_error(error))
    }

    /// Closes a timestamp above all commit timestamps assigned in the range so far (INV-4). A replica that
    /// has applied the log up to the returned position has every entry that will ever commit at or below that
    /// timestamp.
    ///
    /// The timestamp is taken first, between two entries of this leader. The following round proves that a
    /// quorum has received this leader's clock at or above it, so every later leader assigns higher
    /// timestamps. When this returns, all earlier entries of this leader are applied here.
    ///
    /// Fails unless this replica is confirmed as the leader. [`ReplicaParts::closes`] shares one call among
    /// many requests.
    pub(crate) async fn close(&self) -> Result<(LogPosition, Timestamp), Error> {
        let barrier = self.proposer.barrier().await?;
        let round = async {
            if InjectedBug::ClosedWithoutQuorum.is_on() {
                return Ok(self.group.applied_position().0.index);
            }
            self.reads.call().await.map_err(|error| self.read_error(error))
        };
        let (index, ()) = futures::try_join!(round, self.proposer.settled(barrier))?;
        self.applied(index).await?;
        // This position is committed, so every later leader has it. It is at or after every entry that the
        // timestamp covers.
        let (at, _) = self.group.applied_position();
        Ok((at, barrier.time))
    }

    /// Requests a closed timestamp, and waits until this replica has reached it. The base then has every write that
    /// was acknowledged before this call.
    pub(crate) async fn catch_up(&self) -> Result<Closed, Error> {
        let waiting = Stage::Quorum.begin();
        let closed = self.closed_timestamps.demand().await?;
        drop(waiting);
        let _waiting = Stage::Apply.begin();
        let at = LogPosition { term: closed.at.term, index: closed.at.index };
        self.group.passed(at).await.map_err(|error| self.read_error(error))?;
        Ok(closed)
    }

    pub(super) fn read_error(&self, error: ReadError) -> Error {
        match error {
            ReadError::NotLeader(leader) => not_leader(self.id(), leader),
            ReadError::NoQuorum { replied } => {
                let own = self.group.replica().node;
                let silent = self
                    .group
                    .voters()
                    .into_iter()
                    .map(|replica| replica.node)
                    .filter(|node| *node != own && !replied.contains(node));
                self.no_quorum(silent.collect())
            }
            ReadError::Stopped => {
                Error::new(Reason::RangeNotHere, "the replica was just removed from this node")
            }
        }
    }

    /// The `NO_QUORUM` error for this range.
    pub(crate) fn no_quorum(&self, silent: Vec<NodeId>) -> Error {
        no_quorum(self.id(), self.group.voters().len(), silent)
    }

    /// Stops the replica's loops and its Raft group.
    pub(crate) async fn stop(&self) {
        self.tasks.iter().for_each(AbortHandle::abort);
        self.group.stop().await;
    }
}

/// The `NO_QUORUM` error for a range with `voters` voters, of which `silent` are unreachable.
pub(crate) fn no_quorum(range: RangeId, voters: usize, mut silent: Vec<NodeId>) -> Error {
    silent.sort_unstable();
    let missing = MissingQuorum { range, needed: voters as u32 / 2 + 1, silent };
    let message = missing.to_string();
    Error { missing_quorum: Some(missing), ..Error::new(Reason::NoQuorum, message) }
}
