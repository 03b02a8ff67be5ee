//! Real Raft groups on two nodes, which share one worker thread.

use bytes::Bytes;
use futures::FutureExt;
use futures::future::join_all;
use latitude_range::{Body, Edit, Entry, Op, Operation, RangeMeta, Split, Sweep, ValueType, Write};
use latitude_storage::{Batch, Column, Engine, key};
use latitude_types::{
    ClientId, CommitTimestamp, Epoch, Generation, Key, KeySpan, KeyspaceId, Level, NodeId,
    OperationId, OperationKind, ReplicaId, Timestamp,
};
use tokio::time::timeout;

use super::stalling::{Call, Stalling};
use super::*;
use crate::heartbeat::ALL_RANGES;
use crate::{
    Birth, Class, Committer, FlushInline, Group, GroupContext, NoFailpoints, Registry, Settings,
    SnapshotSettings, Snapshots, Transport, TransportError,
};

const WAIT: Duration = Duration::from_secs(30);
/// No election interrupts a test.
const SETTINGS: Settings = Settings {
    heartbeat_interval: Duration::from_millis(50),
    election_timeout_min: Duration::from_secs(100),
    election_timeout_max: Duration::from_secs(200),
};

/// The link from one node to the other.
struct Link {
    from: NodeId,
    to: Registry,
    on_heartbeats: Notify,
}

impl Transport for Link {
    fn call(
        &self,
        to: ReplicaId,
        range: RangeId,
        _: Class,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        if range == ALL_RANGES {
            self.on_heartbeats.notify_waiters();
        }
        let reply = self.to.dispatch(self.from, range, to.generation, &body);
        async move { reply?.await }
            .map(|reply| reply.map_err(|error| TransportError(error.to_string())))
            .boxed()
    }
}

struct Node {
    engine: Arc<Stalling>,
    link: Arc<Link>,
    stages: Stages,
    groups: Vec<Group>,
}

impl Node {
    async fn start(node: u32, registry: &Registry, peer: &Registry) -> Self {
        let replica = |node| ReplicaId { node: NodeId(node), generation: Generation(1) };
        let engine = Arc::new(Stalling::new());
        let store: Arc<dyn Engine> = engine.clone();
        let link =
            Arc::new(Link { from: NodeId(node), to: peer.clone(), on_heartbeats: Notify::new() });
        let (committer, commit) = Committer::new(FlushInline(Arc::clone(&store)));
        tokio::spawn(commit);
        tokio::spawn(registry.clone().drive(SETTINGS, usize::MAX));
        let context = GroupContext {
            snapshots: Snapshots::open(
                &*store,
                SnapshotSettings::default(),
                Arc::new(NoFailpoints),
            )
            .unwrap(),
            engine: store,
            committer,
            transport: link.clone(),
            settings: SETTINGS,
            shared: Default::default(),
            silent_until: None,
        };
        let mut groups = Vec::new();
        for range in (20..28).map(RangeId) {
            let meta = RangeMeta::new(range, keyspace_of(range), KeySpan::all(), 1 << 20, true);
            let meta = RangeMeta { value_type: ValueType::Set, ..meta };
            let birth = Birth { meta, voters: (1..=2).map(replica).collect(), learners: vec![] };
            let mut batch = Batch::new();
            birth.stage(replica(node), &*engine, &mut batch);
            engine.write(batch).unwrap();
            let group = Group::open(&context, range, replica(node)).await.unwrap();
            registry.insert(group.clone());
            groups.push(group);
        }
        Self { engine, link, stages: context.shared.stages().clone(), groups }
    }
}

/// Starts both nodes without their sorters. The first one leads all ranges.
async fn start_nodes() -> [Node; 2] {
    let (first, second) = (Registry::default(), Registry::default());
    let nodes = [Node::start(1, &first, &second).await, Node::start(2, &second, &first).await];
    for group in &nodes[0].groups {
        group.campaign_at_birth().await;
        timeout(WAIT, group.applied(1)).await.expect("the range elects a leader").unwrap();
        while group.leadership().token.is_none() {
            sleep(Duration::from_millis(1)).await;
        }
        group.read_index(WAIT).await.unwrap();
    }
    nodes
}

fn keyspace_of(range: RangeId) -> KeyspaceId {
    KeyspaceId(range.0 as u32)
}

fn set() -> Key {
    Key::new("set".as_bytes()).unwrap()
}

/// Adds this many elements to the set.
fn add(sequence: u64, count: u32) -> Body {
    let add = (0..count).map(|index| format!("{sequence}-{index}").into()).collect();
    let (birth, client) = (Timestamp::from_ms(1_000), ClientId([9; 16]));
    let operation = Operation {
        id: OperationId { birth, client, sequence, kind: OperationKind::Log },
        answered_below: 0,
        level: Level::Strict,
        key: set(),
        op: Op::Edit(Box::new(Edit { add, ..Edit::default() })),
        removed_ids: vec![],
        must_fold: Default::default(),
        deps: Default::default(),
        extensions: vec![],
    };
    Body::Write(Write { segments: vec![], operations: vec![operation] })
}

fn empty_write() -> Body {
    Body::Write(Write::default())
}

async fn commit(group: Group, body: Body) {
    let (range, time) =
        (group.range(), Timestamp::from_ms(1_000 + group.applied_position().0.index));
    let commit_ts = CommitTimestamp { time, node: NodeId(1) };
    let entry = Entry { commit_ts, range, epoch: Epoch(1), keyspace: keyspace_of(range), body };
    let applied = group.propose(group.leadership().token.unwrap(), entry.encode()).await.unwrap();
    timeout(WAIT, applied).await.expect("the entry commits").unwrap();
}

async fn commit_in_all(groups: Vec<Group>) {
    join_all(groups.into_iter().map(|group| commit(group, empty_write()))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_cold_read_sweep_split_large_set_or_stalled_write_delays_no_other_range() {
    let [leader, follower] = start_nodes().await;
    tokio::spawn(leader.stages.clone().sort());
    tokio::spawn(follower.stages.clone().sort());
    let (slow, others) = leader.groups.split_last().unwrap();
    let range = slow.range();
    let next_index = slow.applied_position().0.index + 1;
    let entry_row = (Column::Log, key::log::entry(range, Generation(1), next_index));
    let set_row = (Column::Base, key::base::value_key(keyspace_of(range), &set()));
    let applied_row = || (Column::Base, key::local::applied(range));
    let sweep = Sweep {
        span: KeySpan::all(),
        ids_from: None,
        work_max: 100,
        stable: Default::default(),
        keep_deletes_ms: 0,
    };
    let split = Split { at: set(), child: RangeId(99), epoch: Epoch(1), members_at: 0 };
    for (name, body, call, row) in [
        ("append", empty_write(), Call::StalledWrite, entry_row),
        ("apply", empty_write(), Call::StalledWrite, applied_row()),
        ("cold read", add(1, 1), Call::ColdRead, set_row),
        ("large edit", add(2, 6_000), Call::LongWork, applied_row()),
        ("add to a large set", add(3, 1), Call::LongWork, applied_row()),
        ("sweep", Body::Sweep(sweep), Call::LongWork, applied_row()),
        ("split", Body::Split(split), Call::LongWork, applied_row()),
    ] {
        // The ranges start together, so that the stall begins while tasks are held.
        let began = leader.engine.stall(call, row);
        let slow_commit = tokio::spawn(commit(slow.clone(), body));
        let other_commits = tokio::spawn(commit_in_all(others.to_vec()));
        let end = timeout(WAIT, began).await.expect(name).unwrap();
        other_commits.await.unwrap();
        commit_in_all(others.to_vec()).await;
        for group in others {
            group.read_index(WAIT).await.expect(name);
        }
        for _ in 0..3 {
            timeout(WAIT, leader.link.on_heartbeats.notified()).await.expect(name);
        }
        assert!(end.send(()).is_ok(), "the other ranges waited for the {name}");
        slow_commit.await.unwrap();
    }
    assert_eq!(slow.epoch(), Epoch(2));
}

/// A new version of openraft or of the compiler may rename the types of these tasks.
#[tokio::test(start_paused = true)]
async fn each_task_that_openraft_runs_for_an_entry_has_a_stage() {
    let [leader, _follower] = start_nodes().await;
    let state = &leader.stages.0.state;
    state.lock().sorter = Sorter::Awake;
    let (commits, mut seen) = (tokio::spawn(commit_in_all(leader.groups.clone())), Vec::new());
    while !commits.is_finished() {
        sleep(Duration::from_millis(1)).await;
        let held = std::mem::take(&mut state.lock().held);
        for task in held.iter().flatten() {
            seen.push(task.stage);
            task.tokio_waker.wake_by_ref();
        }
    }
    commits.await.unwrap();
    for stage in [Stage::Synced, Stage::Replicate, Stage::Core, Stage::Apply] {
        assert!(seen.contains(&stage), "no task of {stage:?}");
    }
}
