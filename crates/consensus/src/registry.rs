//! The replicas of a node, and the dispatch of messages to them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use latitude_types::{Generation, NodeId, RangeId};
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::apply::split;
use crate::group::Group;
use crate::heartbeat::ALL_RANGES;
use crate::quiet::{LiveNodes, Roster};
use crate::snapshot::creation::Creation;

/// How long the first vote request of a child or a merged range waits for its replica to open.
const OPEN_TIMEOUT: Duration = Duration::from_millis(500);

/// The replicas of a node, by range. Cheap to clone; clones share the registry.
#[derive(Clone, Default)]
pub struct Registry {
    groups: Arc<RwLock<BTreeMap<RangeId, Arc<Group>>>>,
    roster: Arc<Roster>,
    /// The replicas that this node expects snapshots to create.
    expected: Arc<RwLock<BTreeMap<RangeId, Creation>>>,
    inserted: Arc<Notify>,
    /// The ranges that frozen replicas may merge into, and whether a message for each has arrived.
    unborn: Arc<Mutex<BTreeMap<RangeId, bool>>>,
    born_elsewhere: Arc<Notify>,
}

/// Why a message reached no replica.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DispatchError {
    /// The node has no replica of the range, or not one of that generation.
    #[error("this node has no replica of range {0} with generation {1}")]
    NotHere(RangeId, Generation),
    /// The message does not parse, or the replica stopped.
    #[error("{0}")]
    Failed(String),
}

impl Registry {
    /// Adds a replica; returns the previous one of its range, if there is one.
    pub fn insert(&self, group: Group) -> Option<Group> {
        group.join(&self.roster);
        let before = self.groups.write().insert(group.range(), Arc::new(group));
        self.inserted.notify_waiters();
        before.map(Arc::unwrap_or_clone)
    }

    /// Calls `find` at once and after each inserted replica, until it returns a value.
    pub async fn wait_for<T>(&self, find: impl Fn() -> Option<T>) -> T {
        loop {
            let inserted = self.inserted.notified();
            match find() {
                Some(found) => return found,
                None => inserted.await,
            }
        }
    }

    /// Removes a replica.
    pub fn remove(&self, range: RangeId) -> Option<Group> {
        self.roster.awake().remove(&range);
        self.groups.write().remove(&range).map(Arc::unwrap_or_clone)
    }

    /// The node's replica of a range.
    pub fn get(&self, range: RangeId) -> Option<Group> {
        self.shared(range).map(Arc::unwrap_or_clone)
    }

    /// Like [`Self::get`], but clones one `Arc` instead of every field of the group.
    pub(crate) fn shared(&self, range: RangeId) -> Option<Arc<Group>> {
        self.groups.read().get(&range).cloned()
    }

    pub(crate) fn roster(&self) -> &Arc<Roster> {
        &self.roster
    }

    /// Every replica, by range.
    pub fn all(&self) -> Vec<Group> {
        self.groups.read().values().map(|group| Group::clone(group)).collect()
    }

    /// The ranges whose replicas are awake, in order. The list may include a replica that was just removed.
    pub fn awake(&self) -> Vec<RangeId> {
        self.roster.awake().iter().copied().collect()
    }

    /// The quiet replicas of the ranges that `is_wanted` selects.
    pub(crate) fn quiet(&self, is_wanted: impl Fn(RangeId) -> bool) -> Vec<Arc<Group>> {
        let groups = self.groups.read();
        let quiet = groups.iter().filter(|(range, group)| is_wanted(**range) && group.is_quiet());
        quiet.map(|(_, group)| Arc::clone(group)).collect()
    }

    /// Records which other nodes are live, and wakes the replicas that the change affects.
    pub fn set_live(&self, now: LiveNodes) {
        let before = std::mem::replace(&mut *self.roster.live(), now.clone());
        if before != now {
            self.quiet(|_| true).iter().for_each(|group| group.follow_nodes(&before, &now));
        }
    }

    /// Listens for the messages of the ranges that frozen replicas may merge into. Returns those that have had one, and so
    /// exist on another node.
    pub fn listen_for_merged(&self) -> BTreeSet<RangeId> {
        let (mut unborn, groups) = (self.unborn.lock(), self.groups.read());
        let ranges = groups.values().filter_map(|group| Some(group.freeze()?.into));
        *unborn = ranges.map(|range| (range, unborn.get(&range) == Some(&true))).collect();
        unborn.iter().filter(|(_, exists)| **exists).map(|(range, _)| *range).collect()
    }

    /// Resolves once the result of [`Self::listen_for_merged`] has grown since the last call.
    pub async fn born_elsewhere(&self) {
        self.born_elsewhere.notified().await;
    }

    /// Allows a snapshot to create a replica from now on.
    pub fn expect(&self, creation: Creation) {
        let mut expected = self.expected.write();
        expected.insert(creation.range(), creation);
    }

    /// The replicas that are expected.
    pub fn expected(&self) -> Vec<Creation> {
        let expected = self.expected.read();
        expected.values().cloned().collect()
    }

    /// Stops expecting a replica of the range. Afterwards it either exists or will not be created.
    pub async fn stop_expecting(&self, range: RangeId) {
        let taken = |expected: &mut BTreeMap<_, Creation>| expected.remove(&range);
        let creation = taken(&mut self.expected.write());
        if let Some(creation) = creation {
            creation.cancel().await;
        }
    }

    /// Delivers a message to a replica, and returns the future of the reply. The first poll puts the message
    /// in Raft's queue, so the futures of one connection must first be polled in the order of its messages.
    pub fn dispatch(
        &self,
        sender: NodeId,
        range: RangeId,
        generation: Generation,
        body: &[u8],
    ) -> Result<impl Future<Output = Result<Bytes, DispatchError>> + Send + use<>, DispatchError>
    {
        // Do not deliver a message that is addressed to another generation of this node's replica.
        let group = self.shared(range).filter(|group| group.replica().generation == generation);
        if group.is_none()
            && let Some(exists @ false) = self.unborn.lock().get_mut(&range)
        {
            *exists = true;
            self.born_elsewhere.notify_one();
        }
        let failed = |error: std::io::Error| DispatchError::Failed(error.to_string());
        let reply = match group {
            Some(group) => group.handle(sender, body).map_err(failed)?.boxed(),
            None if range == ALL_RANGES => std::future::ready(self.on_heartbeats(body)).boxed(),
            None if split::is_first_vote_request(generation, body) => {
                let (registry, body) = (self.clone(), body.to_vec());
                async move {
                    let find = || {
                        registry
                            .shared(range)
                            .filter(|group| group.replica().generation == generation)
                    };
                    timeout(OPEN_TIMEOUT, registry.wait_for(find))
                        .await?
                        .handle(sender, &body)?
                        .await
                }
                .boxed()
            }
            None => {
                let expected = self.expected.read();
                let creation = expected
                    .get(&range)
                    .filter(|creation| creation.replica().generation == generation);
                let creation = creation.ok_or(DispatchError::NotHere(range, generation))?;
                creation.handle(body).map_err(failed)?.boxed()
            }
        };
        Ok(async move {
            reply.await.map(Bytes::from).map_err(|error| DispatchError::Failed(error.to_string()))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt;
    use futures::future::BoxFuture;
    use latitude_range::RangeMeta;
    use latitude_storage::memory::{MemoryDisk, MemoryEngine};
    use latitude_storage::{Batch, Engine};
    use latitude_types::{KeySpan, KeyspaceId, ReplicaId};
    use openraft::entry::RaftEntry;
    use openraft::raft::{AppendEntriesRequest, VoteRequest};
    use openraft::storage::RaftLogStorage;

    use super::*;
    use crate::group::{Birth, GroupContext};
    use crate::log::committer::{Committer, FlushInline};
    use crate::replication::network::{Class, Transport, TransportError};
    use crate::settings::Settings;
    use crate::snapshot::{NoFailpoints, SnapshotSettings, Snapshots};
    use crate::types::{Entry, LeaderId, LeaderToken, LogId, TypeConfig, Vote};
    use crate::wire::{self, AppendReply, Request, Response};

    const RANGE: RangeId = RangeId(7);

    struct Down;

    impl Transport for Down {
        fn call(
            &self,
            _: ReplicaId,
            _: RangeId,
            _: Class,
            _: Bytes,
        ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
            async { Err(TransportError("no connection".into())) }.boxed()
        }
    }

    fn replica(node: u32) -> ReplicaId {
        ReplicaId { node: NodeId(node), generation: Generation(1) }
    }

    /// Opens one replica of a range with three voters. The other two are down.
    async fn follower() -> Group {
        let engine: Arc<dyn Engine> = Arc::new(
            MemoryEngine::open(&MemoryDisk::new()).expect("no other engine has the disk open"),
        );
        let meta = RangeMeta::new(RANGE, KeyspaceId::DEFAULT, KeySpan::all(), 1 << 20, true);
        let birth = Birth { meta, voters: (1..=3).map(replica).collect(), learners: vec![] };
        let mut batch = Batch::new();
        birth.stage(replica(1), &*engine, &mut batch);
        engine.write(batch).expect("the disk has space");
        let (committer, run) = Committer::new(FlushInline(Arc::clone(&engine)));
        tokio::spawn(run);
        let settings = Settings::for_round_trip(Duration::from_millis(10));
        let snapshots =
            Snapshots::open(&*engine, SnapshotSettings::default(), Arc::new(NoFailpoints));
        let snapshots = snapshots.expect("the disk is new");
        let transport = Arc::new(Down);
        let context = GroupContext {
            engine,
            committer,
            transport,
            settings,
            snapshots,
            shared: Default::default(),
            silent_until: None,
        };
        Group::open(&context, RANGE, replica(1)).await.expect("it was just created")
    }

    fn append(index: u64) -> Vec<u8> {
        let leader_id = LeaderId { term: 1, node_id: replica(2) };
        let prev = match index {
            1 => LogId { leader_id: LeaderId { term: 0, node_id: ReplicaId::default() }, index: 0 },
            _ => LogId { leader_id, index: index - 1 },
        };
        wire::encode(&Request::from(&AppendEntriesRequest {
            vote: Vote { leader_id, committed: true },
            prev_log_id: Some(prev),
            entries: vec![Entry::new_blank(LogId { leader_id, index })],
            leader_commit: None,
        }))
    }

    /// Whether the replica accepts a shared heartbeat of node 2 in this term.
    async fn accepts(registry: &Registry, generation: u32, term: u64) -> bool {
        let vote = wire::Vote::from(LeaderToken { term, replica: replica(2) });
        let body = wire::encode(&vec![(RANGE, Generation(generation), vote, None::<wire::LogId>)]);
        let reply = registry.dispatch(NodeId(2), ALL_RANGES, Generation(0), &body).unwrap();
        wire::decode::<Vec<bool>>(&reply.await.unwrap()).unwrap() == [true]
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_running_replica_that_follows_a_leader_accepts_its_shared_heartbeat() {
        let (registry, group) = (Registry::default(), follower().await);
        assert!(!accepts(&registry, 1, 1).await, "no replica");
        registry.insert(group.clone());
        assert!(!accepts(&registry, 1, 1).await, "it knows no leader");
        registry.dispatch(NodeId(2), RANGE, Generation(1), &append(1)).unwrap().await.unwrap();
        assert!(accepts(&registry, 1, 1).await);
        assert!(!accepts(&registry, 2, 1).await, "another generation");
        assert!(!accepts(&registry, 1, 2).await, "another term");
        group.stop().await;
        assert!(!accepts(&registry, 1, 1).await, "it has stopped");
    }

    #[tokio::test(start_paused = true)]
    async fn a_replica_rejects_its_former_leader_before_its_new_vote_is_durable() {
        let (registry, group) = (Registry::default(), follower().await);
        registry.insert(group.clone());
        registry.dispatch(NodeId(2), RANGE, Generation(1), &append(1)).unwrap().await.unwrap();
        let (mut log, vote) = (group.log.clone(), Vote::new(2, replica(3)));
        assert!(log.save_vote(&vote).now_or_never().is_none(), "it waits for the sync");
        assert!(!accepts(&registry, 1, 1).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_index_of_a_later_term_commits_no_entry_of_the_sender() {
        let (registry, group) = (Registry::default(), follower().await);
        registry.insert(group.clone());
        registry.dispatch(NodeId(2), RANGE, Generation(1), &append(1)).unwrap().await.unwrap();
        let vote = wire::Vote::from(LeaderToken { term: 1, replica: replica(2) });
        for (term, leader, index, applied) in [(2, 3, 2, 0), (1, 2, 1, 1)] {
            let commit = LogId { leader_id: LeaderId { term, node_id: replica(leader) }, index };
            let commit = Some(wire::LogId::from(&commit));
            let body = wire::encode(&vec![(RANGE, Generation(1), vote, commit)]);
            registry.dispatch(NodeId(2), ALL_RANGES, Generation(0), &body).unwrap().await.unwrap();
            tokio::time::sleep(Duration::from_millis(10)).await;
            assert_eq!(group.applied_position().0.index, applied, "term {term}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_whose_raft_task_waits_for_the_disk_sends_no_shared_heartbeat() {
        let (group, leadership) = (follower().await, LeaderToken { term: 1, replica: replica(1) });
        let mut log = group.log.clone();
        log.save_vote(&Vote::new_committed(1, replica(1))).await.unwrap();
        assert!(group.may_send_heartbeats(leadership));
        assert!(log.save_vote(&Vote::new(2, replica(3))).now_or_never().is_none());
        assert!(!group.may_send_heartbeats(leadership));
    }

    async fn call(group: &Group, body: &[u8]) -> Response {
        let reply = Arc::new(group.clone()).handle(NodeId(2), body).unwrap();
        wire::decode(&reply.await.unwrap()).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn an_append_with_the_commit_index_of_a_later_leader_commits_nothing() {
        let group = follower().await;
        call(&group, &append(1)).await;
        let notice = AppendEntriesRequest {
            vote: Vote::new_committed(1, replica(2)),
            prev_log_id: group.log.vote_and_last().1,
            entries: Vec::new(),
            leader_commit: Some(LogId {
                leader_id: LeaderId { term: 2, node_id: replica(3) },
                index: 2,
            }),
        };
        call(&group, &wire::encode(&Request::from(&notice))).await;
        tokio::time::sleep(Duration::from_millis(10)).await;
        assert_eq!(group.applied_position().0.index, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_transfer_bypasses_only_the_lease_of_a_leader_before_the_candidates_term() {
        let group = follower().await;
        call(&group, &append(1)).await;
        for (term, is_transfer, expected) in [(2, false, false), (1, true, false), (2, true, true)]
        {
            let request = VoteRequest::<TypeConfig> {
                vote: Vote::new(term, replica(3)),
                last_log_id: group.log.vote_and_last().1,
                leadership_transfer_from: is_transfer
                    .then(|| Vote::new_committed(term - 1, replica(2))),
            };
            let reply = call(&group, &wire::encode(&Request::Vote((&request).into()))).await;
            assert!(
                matches!(reply, Response::Vote { granted, .. } if granted == expected),
                "{request}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_group_has_failed_if_raft_stops_without_a_request() {
        let (stopped, failed) = (follower().await, follower().await);
        stopped.stop().await;
        assert_eq!(stopped.failed().now_or_never(), None);
        failed.raft.shutdown().await.unwrap();
        assert!(failed.failed().now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn an_append_wakes_no_task_that_waits_for_a_new_leader_or_a_failure() {
        let group = follower().await;
        call(&group, &append(1)).await;
        let (watched, (polled, polls)) = (group.clone(), std::sync::mpsc::channel());
        tokio::spawn(async move {
            let seen = watched.leadership();
            let mut waits =
                futures::future::join(watched.leadership_changed(&seen), watched.failed()).boxed();
            std::future::poll_fn(|context| {
                polled.send(()).unwrap();
                waits.poll_unpin(context)
            })
            .await
        });
        for index in 2..10 {
            tokio::time::sleep(Duration::from_millis(10)).await;
            call(&group, &append(index)).await;
        }
        assert_eq!(polls.try_iter().count(), 1);
    }

    /// Sends more messages than tokio's task budget allows in one poll. Each extends the log by one entry, so
    /// a reordered message would conflict.
    #[tokio::test(start_paused = true)]
    async fn messages_keep_the_order_in_which_they_are_first_polled() {
        let registry = Registry::default();
        registry.insert(follower().await);
        let mut replies = Vec::new();
        for index in 1..=300 {
            let reply = registry.dispatch(NodeId(1), RANGE, Generation(1), &append(index));
            let mut reply = Box::pin(reply.expect("the replica is here"));
            let polled = futures::poll!(&mut reply);
            assert!(polled.is_pending(), "the group has not been polled yet");
            replies.push(reply);
        }
        // The order of the later polls does not matter.
        for reply in replies.into_iter().rev() {
            let reply = reply.await.expect("the group runs");
            let response = wire::decode::<Response>(&reply).expect("it was just encoded");
            assert_eq!(response, Response::Append(AppendReply::Success));
        }
    }
}
