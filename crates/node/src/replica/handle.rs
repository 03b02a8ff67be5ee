//! A replica as the rest of the node sees it: its Raft group, its proposer, its readers.

use std::ops::Deref;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use latitude_consensus::{Group, LogPosition, ReadError, Role};
use latitude_directory::RangeRecord;
use latitude_probe::{InjectedBug, Mark};
use latitude_rpc::pb::v1::{self, Proof};
use latitude_types::{CommitTimestamp, Error, MissingQuorum, NodeId, RangeId, Reason, Timestamp};
use tokio::task::AbortHandle;

use crate::cluster::Cluster;
use crate::cluster::leases::Leases;
use crate::replica::closed_timestamps::ClosedTimestamps;
use crate::replica::proposer::{Proposer, not_leader};
use crate::replica::single_flight::SingleFlight;

/// One replica of this node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Replica(Arc<ReplicaParts>);

// Each request clones a handle several times.
const _: () = assert!(size_of::<Replica>() == size_of::<usize>());

/// What the handles of a replica share.
pub(crate) struct ReplicaParts {
    /// As it was when the replica was opened: its replicas, span and epoch may be others by now.
    pub(crate) record: Arc<RangeRecord>,
    pub(crate) group: Group,
    pub(crate) proposer: Proposer,
    /// Read indexes.
    pub(crate) reads: SingleFlight<u64, ReadError>,
    /// Whether the lease holds, and the read index if it does.
    pub(crate) leased_reads: SingleFlight<Option<u64>, ReadError>,
    /// Closed timestamps, while this replica leads.
    pub(crate) closes: SingleFlight<(LogPosition, Timestamp), Error>,
    pub(crate) leases: Leases,
    pub(crate) closed_timestamps: ClosedTimestamps,
    /// Its loops.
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

    /// Whether a range has a leader that is heard here and, if it is this node, hears a quorum.
    pub(crate) fn has_live_leader(&self, cluster: &Cluster) -> bool {
        let leadership = self.group.leadership();
        if leadership.token.is_some() {
            let status = self.group.status();
            return status.silent_voters().len() * 2 < status.voters.len();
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

    /// The part the replica plays, on the wire.
    pub(crate) fn role(&self) -> v1::Role {
        match self.group.role() {
            Role::Leader => v1::Role::Leader,
            Role::Follower => v1::Role::Follower,
            Role::Learner => v1::Role::Learner,
        }
    }

    /// Waits until a strict read that began before this call can be answered from the base here.
    ///
    /// `session_ts`: where the read's session stands, which this node's clock has merged. Then every entry stamped
    /// up to there must be applied, also one that is under way and that no read index covers: the session would
    /// stand above it without having seen it (pitfall B6).
    pub(crate) fn strict_read_barrier(
        &self,
        session_ts: CommitTimestamp,
    ) -> BoxFuture<'_, Result<Proof, Error>> {
        async move {
            // Commit timestamps rise in a log: what is to come is above what is applied.
            let (_, applied) = self.group.applied_position();
            if self.answers_at_once() {
                return Ok(Proof::ReadIndex);
            }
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
            if session_ts > applied {
                Mark::SessionClosesTime.hit();
                self.closes.call().await?;
            } else {
                let index = self.reads.call().await;
                self.applied(index.map_err(|error| self.read_error(error))?).await?;
            }
            Ok(Proof::ReadIndex)
        }
        .boxed()
    }

    /// The bugs [`InjectedBug::FollowerAnswersStrict`] and [`InjectedBug::NoReadIndex`].
    fn answers_at_once(&self) -> bool {
        let leads = || self.group.leadership().token.is_some();
        InjectedBug::FollowerAnswersStrict.is_on() && !leads()
            || InjectedBug::NoReadIndex.is_on() && leads()
    }

    /// The index that a read of a session which stands above what is applied must see applied, if the lease
    /// holds and nothing stamped up to there can come any more: neither from this leader, which has settled all
    /// it had stamped, nor from a later one, for a quorum has heard from this one's clock when it was there.
    /// `None`: a time must be closed.
    async fn settled_under_lease(&self, session_ts: CommitTimestamp) -> Result<Option<u64>, Error> {
        let token = self.group.leadership().token;
        let barrier = self.proposer.barrier().await?;
        let index = self.leases.read_index(&self.group, Some(session_ts.time)).await;
        let Some(index) = index.map_err(|error| self.read_error(error))? else { return Ok(None) };
        self.proposer.settled(barrier).await?;
        // Of a leadership that is over, what was settled may still be committed by another.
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

    /// Closes a time that is above every commit timestamp given in the range so far (INV-4): a replica that has applied
    /// the log up to the position has every entry stamped up to the time, for ever.
    ///
    /// The time is taken first, between two entries of this leader's. The round that follows shows that a
    /// quorum has heard from this leadership when its clock was there, so that every later leader stamps
    /// above; and by the end everything this leader had stamped is applied here. An error if this replica
    /// does not lead, or is not known to. [`ReplicaParts::closes`] does it for many at once.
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
        // Committed, so it is in the log of every later leader; and at or above all that was to be closed.
        let (at, _) = self.group.applied_position();
        Ok((at, barrier.time))
    }

    fn read_error(&self, error: ReadError) -> Error {
        match error {
            ReadError::NotLeader(leader) => not_leader(self.id(), leader),
            ReadError::NoQuorum { heard } => {
                let own = self.group.replica().node;
                let silent = self
                    .group
                    .voters()
                    .into_iter()
                    .map(|replica| replica.node)
                    .filter(|node| *node != own && !heard.contains(node));
                self.no_quorum(silent.collect())
            }
            ReadError::Stopped => {
                Error::new(Reason::RangeNotHere, "the replica was just removed from this node")
            }
        }
    }

    /// The error of a request that too few voters answered.
    pub(crate) fn no_quorum(&self, silent: Vec<NodeId>) -> Error {
        no_quorum(self.id(), self.group.voters().len(), silent)
    }

    /// Stops the replica's loops and its Raft group.
    pub(crate) async fn stop(&self) {
        self.tasks.iter().for_each(AbortHandle::abort);
        self.group.stop().await;
    }
}

/// The error of a request to a range of so many voters, of whom too few answer.
pub(crate) fn no_quorum(range: RangeId, voters: usize, mut silent: Vec<NodeId>) -> Error {
    silent.sort_unstable();
    let missing = MissingQuorum { range, needed: voters as u32 / 2 + 1, silent };
    let message = missing.to_string();
    Error { missing_quorum: Some(missing), ..Error::new(Reason::NoQuorum, message) }
}
