use latitude_consensus::FlushInline;
use latitude_directory::Change;
use latitude_storage::memory::{MemoryDisk, MemoryEngine};
use latitude_types::{Epoch, Generation, KeySpan, KeyspaceId, RangeId, ReplicaId};

use super::*;

const NODE: NodeId = NodeId(3);
const PEER: NodeId = NodeId(1);
const STORE: StoreId = StoreId([3; 16]);

/// A node's store, and how often it was started.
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

    /// Starts a node, in the place of the one that runs. No two seeds are the same in the world.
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

fn greeting(lives: &Incarnations) -> Greeting {
    Greeting {
        store_id: STORE.0.to_vec().into(),
        store_starts: lives.inner.history.starts,
        lives: lives.told(),
        ..Greeting::default()
    }
}

async fn meets(peer: &Incarnations, speaker: &Incarnations) -> Result<(), String> {
    peer.meet(NODE, &greeting(speaker)).await?;
    peer.hear(NODE, &speaker.sign(Frame::default()))
}

/// Something the node acknowledges.
fn write(lives: &Incarnations) {
    let mut batch = Batch::new();
    batch.put(Column::Base, "k", "v");
    lives.inner.engine.write(batch).unwrap();
    lives.inner.engine.sync().unwrap();
}

#[tokio::test]
async fn a_node_that_was_restarted_often_while_a_peer_was_away_is_let_in() {
    let (mut node, mut other) = (Store::new(), Store::new());
    let peer = other.start(100);
    for seed in [1, 2, 50] {
        meets(&peer, &node.start(seed)).await.unwrap();
        for seed in seed * 1000..seed * 1000 + seed {
            write(&node.start(seed));
        }
    }
    let last = node.start(9);
    assert_eq!(meets(&peer, &last).await, Ok(()));
    assert_eq!(meets(&peer, &last).await, Ok(()), "on another connection");
}

#[tokio::test]
async fn an_old_copy_is_refused_however_often_it_was_started_and_after_a_restart_of_the_peer() {
    let (mut node, mut other) = (Store::new(), Store::new());
    let mut peer = other.start(100);
    meets(&peer, &node.start(1)).await.unwrap();
    let mut copy = node.copied();
    meets(&peer, &node.start(2)).await.unwrap();
    for seed in 3..6 {
        let refused = meets(&peer, &copy.start(seed)).await.unwrap_err();
        assert!(refused.starts_with(STORE_REFUSED) && refused.contains("start 2 was"), "{refused}");
        drop(peer);
        peer = other.start(100 + seed);
    }
    assert_eq!(meets(&peer, &node.start(7)).await, Ok(()), "the original is still the node");
}

#[tokio::test]
async fn a_store_that_was_more_durable_in_a_life_than_at_the_next_start_is_refused() {
    let (mut node, mut other) = (Store::new(), Store::new());
    let peer = other.start(100);
    let first = node.start(1);
    meets(&peer, &first).await.unwrap();
    // The disk as it is now comes back later: every incarnation that is remembered is in it.
    let mut copy = node.copied();
    write(&first);
    assert_eq!(peer.hear(NODE, &first.sign(Frame::default())), Ok(()), "an acknowledgement");
    drop(first);
    let refused = meets(&peer, &copy.start(2)).await.unwrap_err();
    assert!(refused.contains("writes durable at its start 1"), "{refused}");
    assert_eq!(meets(&peer, &node.start(3)).await, Ok(()));
}

#[tokio::test]
async fn an_older_life_that_still_runs_is_turned_away_once_a_newer_one_was_heard() {
    let (mut node, mut other) = (Store::new(), Store::new());
    let peer = other.start(100);
    let original = node.start(1);
    meets(&peer, &original).await.unwrap();
    let mut copy = node.copied();
    let newer = copy.start(2);
    meets(&peer, &newer).await.unwrap();
    let refused = peer.hear(NODE, &original.sign(Frame::default())).unwrap_err();
    assert!(refused.contains("another copy"), "{refused}");
    assert!(meets(&peer, &original).await.is_err());
    assert_eq!(meets(&peer, &newer).await, Ok(()));
    original.turned_away(PEER, &refused);
    assert!(
        original.inner.left_behind.borrow().as_ref().is_some_and(|why| why.contains("n1 says"))
    );
    newer.turned_away(PEER, "this is n2, not n1");
    assert_eq!(*newer.inner.left_behind.borrow(), None, "that says nothing of the store");
}

#[tokio::test]
async fn versions_that_draw_no_lives_are_judged_by_their_number_alone() {
    let (mut node, mut other) = (Store::new(), Store::new());
    let peer = other.start(100);
    let old = |store_starts| Greeting {
        store_id: STORE.0.to_vec().into(),
        store_starts,
        ..Greeting::default()
    };
    peer.meet(NODE, &old(1)).await.unwrap();
    peer.meet(NODE, &old(1)).await.unwrap();
    node.starts = 1;
    let new = node.start(1);
    assert_eq!(meets(&peer, &new).await, Ok(()), "after an upgrade");
    assert!(peer.meet(NODE, &old(2)).await.is_err());
    assert_eq!(peer.meet(NODE, &old(3)).await, Ok(()), "and back");
    assert_eq!(peer.hear(NODE, &Frame::default()), Ok(()));
    node.starts = 3;
    assert_eq!(meets(&peer, &node.start(2)).await, Ok(()));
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

/// How many others must let a node in before it opens its replica.
fn needed(record: &RangeRecord) -> usize {
    let others = record.voters.iter().filter(|voter| voter.node != NODE).count();
    enough(record.voters.len(), others)
}

#[test]
fn one_of_those_who_confirm_a_copied_store_is_in_every_quorum_it_completed() {
    assert_eq!(needed(&range(&[3], &[])), 0, "no other node could know");
    assert_eq!(needed(&range(&[1, 3], &[])), 1);
    assert_eq!(needed(&range(&[1, 2, 3], &[])), 2);
    assert_eq!(needed(&range(&[1, 2, 3, 4, 5], &[])), 3);
    assert_eq!(needed(&range(&[1, 2, 4], &[3])), 2, "a learner");
}

#[tokio::test]
async fn a_copied_store_is_on_trial_until_enough_others_let_it_in_and_over_a_restart() {
    let mut node = Store::new();
    let record = range(&[1, 2, 3], &[]);
    assert!(node.start(1).may_open(NODE, &record));
    assert!(node.start(2).may_open(NODE, &record), "it is where it was");
    let mut copy = node.copied();
    assert!(!copy.start(3).may_open(NODE, &record));
    let lives = copy.start(4);
    lives.let_in(NodeId(1));
    lives.let_in(NodeId(1));
    assert!(!lives.may_open(NODE, &record));
    lives.let_in(NodeId(2));
    assert!(lives.may_open(NODE, &record));
    lives.inner.engine.write(lives.pass_trial()).unwrap();
    drop(lives);
    assert!(copy.start(5).may_open(NODE, &record), "the store is where it is now");
}
