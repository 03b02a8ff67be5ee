use latitude_consensus::FlushInline;
use latitude_directory::Change;
use latitude_storage::memory::{MemoryDisk, MemoryEngine};
use latitude_types::{Epoch, Generation, KeySpan, KeyspaceId, RangeId, ReplicaId};

use super::*;

const NODE: NodeId = NodeId(3);
const PEER: NodeId = NodeId(1);
const STORE: StoreId = StoreId([3; 16]);

/// A node's store and its number of starts.
struct Store {
    disk: MemoryDisk,
    starts: u32,
}

impl Store {
    fn new() -> Self {
        Self { disk: MemoryDisk::new(), starts: 0 }
    }

    fn copied(&self) -> Self {
        Self { disk: self.disk.copied(), starts: self.starts }
    }

    /// Restarts the node. Each start in a test needs its own seed.
    fn start(&mut self, seed: u64) -> Incarnations {
        self.starts += 1;
        self.disk.crash(|unsynced| unsynced);
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::open(&self.disk).unwrap());
        let history = History::begin(&*engine, self.starts, seed).unwrap();
        let mut batch = Batch::new();
        history.stage(&mut batch);
        engine.write(batch).unwrap();
        engine.sync().unwrap();
        let (committer, run) = Committer::new(FlushInline(Arc::clone(&engine)));
        tokio::spawn(run);
        Incarnations::new(history, engine, committer).unwrap()
    }
}

fn greeting(incarnations: &Incarnations) -> Greeting {
    Greeting {
        store_id: STORE.0.to_vec().into(),
        store_starts: incarnations.inner.history.starts,
        lives: incarnations.to_wire(),
        ..Greeting::default()
    }
}

async fn connect(peer: &Incarnations, sender: &Incarnations) -> Result<(), String> {
    peer.on_greeting(NODE, &greeting(sender)).await?;
    peer.on_frame(NODE, &sender.sign(Frame::default()))
}

/// Makes one durable write.
fn write(incarnations: &Incarnations) {
    let mut batch = Batch::new();
    batch.put(Column::Base, "k", "v");
    incarnations.inner.engine.write(batch).unwrap();
    incarnations.inner.engine.sync().unwrap();
}

#[tokio::test]
async fn a_node_that_restarted_often_while_a_peer_was_down_is_accepted() {
    let (mut node, mut other) = (Store::new(), Store::new());
    let peer = other.start(100);
    for seed in [1, 2, 50] {
        connect(&peer, &node.start(seed)).await.unwrap();
        for seed in seed * 1000..seed * 1000 + seed {
            write(&node.start(seed));
        }
    }
    let last = node.start(9);
    assert_eq!(connect(&peer, &last).await, Ok(()));
    assert_eq!(connect(&peer, &last).await, Ok(()), "on another connection");
}

#[tokio::test]
async fn an_old_copy_is_refused_however_often_it_was_started_and_after_a_restart_of_the_peer() {
    let (mut node, mut other) = (Store::new(), Store::new());
    let mut peer = other.start(100);
    connect(&peer, &node.start(1)).await.unwrap();
    let mut copy = node.copied();
    connect(&peer, &node.start(2)).await.unwrap();
    for seed in 3..6 {
        let refused = connect(&peer, &copy.start(seed)).await.unwrap_err();
        assert!(refused.starts_with(STORE_REFUSED) && refused.contains("start 2 was"), "{refused}");
        drop(peer);
        peer = other.start(100 + seed);
    }
    assert_eq!(connect(&peer, &node.start(7)).await, Ok(()), "the original is still the node");
}

#[tokio::test]
async fn a_store_that_lost_durable_writes_between_starts_is_refused() {
    let (mut node, mut other) = (Store::new(), Store::new());
    let peer = other.start(100);
    let first = node.start(1);
    connect(&peer, &first).await.unwrap();
    // This copy is restored later. It contains every incarnation that the peer remembers.
    let mut copy = node.copied();
    write(&first);
    assert_eq!(peer.on_frame(NODE, &first.sign(Frame::default())), Ok(()), "an acknowledgement");
    drop(first);
    let refused = connect(&peer, &copy.start(2)).await.unwrap_err();
    assert!(refused.contains("writes durable at its start 1"), "{refused}");
    assert_eq!(connect(&peer, &node.start(3)).await, Ok(()));
}

#[tokio::test]
async fn a_running_incarnation_is_refused_once_a_newer_one_has_connected() {
    let (mut node, mut other) = (Store::new(), Store::new());
    let peer = other.start(100);
    let original = node.start(1);
    connect(&peer, &original).await.unwrap();
    let mut copy = node.copied();
    let newer = copy.start(2);
    connect(&peer, &newer).await.unwrap();
    let refused = peer.on_frame(NODE, &original.sign(Frame::default())).unwrap_err();
    assert!(refused.contains("another copy"), "{refused}");
    assert!(connect(&peer, &original).await.is_err());
    assert_eq!(connect(&peer, &newer).await, Ok(()));
    original.on_refused(PEER, &refused);
    assert!(original.inner.refusal.borrow().as_ref().is_some_and(|why| why.contains("n1 reports")));
    newer.on_refused(PEER, "this is n2, not n1");
    assert_eq!(*newer.inner.refusal.borrow(), None, "this refusal is not about the store");
}

#[tokio::test]
async fn versions_without_incarnation_ids_are_checked_by_start_count() {
    let (mut node, mut other) = (Store::new(), Store::new());
    let peer = other.start(100);
    let old = |store_starts| Greeting {
        store_id: STORE.0.to_vec().into(),
        store_starts,
        ..Greeting::default()
    };
    peer.on_greeting(NODE, &old(1)).await.unwrap();
    peer.on_greeting(NODE, &old(1)).await.unwrap();
    node.starts = 1;
    let new = node.start(1);
    assert_eq!(connect(&peer, &new).await, Ok(()), "after an upgrade");
    assert!(peer.on_greeting(NODE, &old(2)).await.is_err());
    assert_eq!(peer.on_greeting(NODE, &old(3)).await, Ok(()), "after a downgrade");
    assert_eq!(peer.on_frame(NODE, &Frame::default()), Ok(()));
    node.starts = 3;
    assert_eq!(connect(&peer, &node.start(2)).await, Ok(()));
}

fn range(voters: &[u32], learners: &[u32]) -> RangeRecord {
    let replicas = |nodes: &[u32]| {
        let replica = |node: &u32| ReplicaId { node: NodeId(*node), generation: Generation(1) };
        nodes.iter().map(replica).collect()
    };
    RangeRecord {
        id: RangeId(2),
        epoch: Epoch(1),
        keyspace: KeyspaceId::DEFAULT,
        span: KeySpan::all(),
        voters: replicas(voters),
        learners: replicas(learners),
        value_type: latitude_range::ValueType::Register,
        value_len_max: 1 << 20,
        log_only: false,
        change: Change::default(),
    }
}

/// How many peers must accept the node before it opens its replica.
fn needed(record: &RangeRecord) -> usize {
    let others = record.voters.iter().filter(|voter| voter.node != NODE).count();
    confirmations_needed(record.voters.len(), others)
}

#[test]
fn the_nodes_that_confirm_a_copied_store_intersect_every_quorum_it_completed() {
    assert_eq!(needed(&range(&[3], &[])), 0, "no other node could know");
    assert_eq!(needed(&range(&[1, 3], &[])), 1);
    assert_eq!(needed(&range(&[1, 2, 3], &[])), 2);
    assert_eq!(needed(&range(&[1, 2, 3, 4, 5], &[])), 3);
    assert_eq!(needed(&range(&[1, 2, 4], &[3])), 2, "a learner");
}

#[tokio::test]
async fn a_copied_store_stays_unconfirmed_across_restarts_until_enough_peers_accept_it() {
    let mut node = Store::new();
    let record = range(&[1, 2, 3], &[]);
    assert!(node.start(1).may_open(NODE, &record));
    assert!(node.start(2).may_open(NODE, &record), "the files were not copied");
    let mut copy = node.copied();
    assert!(!copy.start(3).may_open(NODE, &record));
    let incarnations = copy.start(4);
    incarnations.on_accepted(NodeId(1));
    incarnations.on_accepted(NodeId(1));
    assert!(!incarnations.may_open(NODE, &record));
    incarnations.on_accepted(NodeId(2));
    assert!(incarnations.may_open(NODE, &record));
    incarnations.inner.engine.write(incarnations.confirm()).unwrap();
    drop(incarnations);
    assert!(copy.start(5).may_open(NODE, &record), "the confirmation is stored");
}
