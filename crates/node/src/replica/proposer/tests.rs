use std::ops::ControlFlow;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use latitude_consensus::ProposeError;
use latitude_range::{LockOp, Op, Range, RangeMeta, SpanNotes, Staged, Transaction, Write};
use latitude_storage::Engine;
use latitude_storage::memory::{MemoryDisk, MemoryEngine};
use latitude_types::{
    ClientId, Dependencies, Generation, Key, KeySpan, KeyspaceId, Level, NodeId, OperationId,
    OperationKind, OriginTimestamps, RangeId,
};

use super::batch::{Batch, gather};
use super::budget::ROOM_MIN;
use super::task::in_flight_max;
use super::*;
use crate::host::priority::Priority;
use crate::replica::errors::into_error;

fn leadership(term: u64) -> LeaderToken {
    let replica = ReplicaId { node: NodeId(1), generation: Generation(1) };
    LeaderToken { term, replica }
}

fn proposer() -> (Proposer, watch::Sender<Settled>) {
    let (settle, settled) = watch::channel(Settled::default());
    let (queue, barriers) = (mpsc::unbounded_channel().0, mpsc::unbounded_channel().0);
    let pending = PendingWrites::default();
    (Proposer { queue, pending, barriers, settled, open: Arc::default(), switch: None }, settle)
}

/// A barrier after entries 0 and 1, in term 3.
fn barrier() -> Barrier {
    Barrier { time: Timestamp::from_ms(9), proposed: 2, token: leadership(3) }
}

/// A proposer, and the queue that its task would read.
fn proposer_with_queue() -> (Proposer, mpsc::UnboundedReceiver<Proposal>) {
    let (queue, waiting) = mpsc::unbounded_channel();
    (Proposer { queue, ..proposer().0 }, waiting)
}

fn operation() -> Operation {
    let (birth, client) = (Timestamp::from_ms(1), ClientId([1; 16]));
    let id = OperationId { birth, client, sequence: 1, kind: OperationKind::Log };
    Operation {
        id,
        answered_below: 0,
        level: Level::Strict,
        key: Key::new(b"k").unwrap(),
        op: Op::Put { value: "v".into() },
        removed_ids: Vec::new(),
        must_fold: OriginTimestamps::default(),
        deps: Dependencies::default(),
        extensions: Vec::new(),
    }
}

/// Starts an attempt that expires in a second. All attempts belong to the same write.
fn attempt(proposer: &Proposer, term: u64) -> BoxFuture<'_, Result<Written, Error>> {
    let attempt = Attempt {
        id: operation().id,
        fingerprint: Some(7),
        priority: Priority::Normal,
        leadership: leadership(term),
    };
    let deadline = Instant::now() + Duration::from_secs(1);
    let mut result = proposer.propose(operation(), None, attempt, deadline).boxed();
    assert!((&mut result).now_or_never().is_none());
    result
}

fn next_batch(waiting: &mut mpsc::UnboundedReceiver<Proposal>) -> Option<Batch> {
    gather(waiting.try_recv().ok()?, &mut None, waiting, || usize::MAX)
}

#[tokio::test(start_paused = true)]
async fn the_budget_holds_back_neither_a_first_operation_nor_one_on_a_lock() {
    let put = |len| Op::Put { value: vec![0; len].into() };
    let unlock = Op::Lock(LockOp::Release { fence: Timestamp::ZERO });
    let ops = [vec![put(ROOM_MIN)], vec![unlock; 100], vec![put(0); 20]].concat();
    let (queue, mut waiting) = mpsc::unbounded_channel();
    let (pending, deadline) = (PendingWrites::default(), Instant::now() + Duration::from_secs(5));
    let mut requests = Vec::new();
    for (sequence, op) in (1..).zip(ops) {
        let id = OperationId { sequence, ..operation().id };
        let priority =
            if matches!(op, Op::Lock(_)) { Priority::HeldLock } else { Priority::Normal };
        let attempt = Attempt { id, fingerprint: None, priority, leadership: leadership(1) };
        let (answer, request) = oneshot::channel();
        requests.push(request);
        let pending = pending.register(attempt, deadline, answer).unwrap();
        let operation = Box::new(Operation { id, op, ..operation() });
        assert!(queue.send(Proposal::Operation { operation, pending, walk: None }).is_ok());
    }
    let (mut held, mut sizes) = (waiting.try_recv().ok(), Vec::new());
    while let Some(first) = held.take() {
        let batch = gather(first, &mut held, &mut waiting, || ROOM_MIN).unwrap();
        sizes.push(batch.answers.operations.len());
    }
    assert_eq!(sizes, [101, 8, 8, 4]);
}

#[tokio::test(start_paused = true)]
async fn a_queued_write_is_proposed_only_while_a_request_waits_for_it() {
    let (proposer, mut waiting) = proposer_with_queue();
    drop(attempt(&proposer, 1));
    assert!(next_batch(&mut waiting).is_none(), "the request has gone");

    let expired = attempt(&proposer, 1);
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(next_batch(&mut waiting).is_none(), "the request has expired");
    assert!(!expired.await.unwrap_err().may_have_applied());

    drop(attempt(&proposer, 1));
    tokio::time::sleep(Duration::from_secs(1)).await;
    let _retry = attempt(&proposer, 1);
    assert_eq!(next_batch(&mut waiting).unwrap().answers.operations.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_retry_shares_the_outcome_only_of_an_entry_of_its_own_leadership() {
    let (proposer, mut waiting) = proposer_with_queue();
    let first = attempt(&proposer, 1);
    let lost = next_batch(&mut waiting).unwrap();
    drop(first);
    let joined = attempt(&proposer, 1);
    assert!(waiting.is_empty());
    let mut later = attempt(&proposer, 3);
    let in_flight = next_batch(&mut waiting).expect("the new leadership proposes it again");

    lost.answers.fail(&into_error(RangeId(7), ProposeError::Unknown));
    assert!(joined.await.unwrap_err().may_have_applied());
    assert!((&mut later).now_or_never().is_none());
    drop(in_flight);
    assert_eq!(later.await.unwrap_err(), stopped());
}

#[test]
fn a_step_gets_the_report_of_its_walk_only_under_the_same_leadership() {
    let engine = MemoryEngine::open(&MemoryDisk::new()).unwrap();
    let meta = RangeMeta::new(RangeId(7), KeyspaceId::DEFAULT, KeySpan::all(), 1, false);
    let (mut staged, part) = (Staged::new(&engine), Transaction::default());
    Range::create(&meta, &mut staged);
    engine.write(staged.into_batch()).unwrap();
    let walked = part.walk_spans(meta.id, &engine, |_| ControlFlow::Continue(()));
    let notes = SharedNotes::new(SpanNotes::new(part.spans()).into());
    let walk = Walk { walked: walked.unwrap().unwrap(), notes, leadership: leadership(3) };
    let walks = [(1, Arc::new(walk))];
    let mut body = Body::Write(Write { segments: Vec::new(), operations: vec![operation(); 2] });
    let mut stamp = |term| OpenNotes::default().on_entry(&mut body, &walks, leadership(term));
    assert_eq!(stamp(5).unwrap_err().reason, Reason::LeaderChanged);
    stamp(3).unwrap();
    let Body::Write(write) = body else { panic!("it is a write") };
    assert!(write.operations.iter().map(|operation| operation.extensions.len()).eq([0, 1]));
}

#[test]
fn only_slow_commits_over_long_links_allow_many_entries_in_flight() {
    let limit =
        |commit, trip| in_flight_max(Duration::from_millis(commit), Duration::from_millis(trip));
    assert_eq!([limit(1, 0), limit(90, 0), limit(1, 80), limit(90, 80)], [2, 2, 2, 16]);
}

#[test]
fn the_farthest_voter_of_the_nearest_quorum_sets_the_travel_time() {
    let of = |millis: &[u64]| {
        round_trip_to_quorum(millis.iter().copied().map(Duration::from_millis).collect())
            .as_millis()
    };
    assert_eq!(
        [of(&[0]), of(&[0, 1, 220]), of(&[220, 0, 80]), of(&[0, 1, 80, 80, 220])],
        [0, 1, 80, 80]
    );
}

#[tokio::test]
async fn a_barrier_is_settled_once_every_earlier_entry_is() {
    let (proposer, settle) = proposer();
    let mut settled = Box::pin(proposer.settled(barrier()));
    settle.send_replace(Settled { count: 1, lost_under: None });
    assert!((&mut settled).now_or_never().is_none(), "entry 1 is in flight");
    settle.send_replace(Settled { count: 2, lost_under: Some(leadership(2)) });
    assert_eq!(
        settled.await,
        Ok(()),
        "an entry lost in an earlier term does not affect this barrier"
    );
}

/// The next leader may commit the entry below the barrier, which would violate a timestamp closed there
/// (INV-4).
#[tokio::test]
async fn a_barrier_fails_if_its_leader_has_lost_an_entry() {
    let (proposer, settle) = proposer();
    settle.send_replace(Settled { count: 2, lost_under: Some(leadership(3)) });
    let error = proposer.settled(barrier()).await.unwrap_err();
    assert_eq!(error.reason, Reason::LeaderChanged);
    settle.send_replace(Settled { count: 5, lost_under: Some(leadership(4)) });
    assert!(proposer.settled(barrier()).await.is_err());
}
