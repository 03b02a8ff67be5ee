use futures::FutureExt;
use latitude_rpc::net::{self, Identity, Progress};
use latitude_rpc::pb::v1;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use tokio::time::advance;

use super::*;
use crate::auth::access::Remote;

const MIB: usize = 1 << 20;

struct Node {
    budget: Arc<ReplyBudget>,
    watches: Arc<Watches>,
}

impl Node {
    fn new() -> Self {
        let budget = Arc::new(ReplyBudget::new(64 * MIB));
        Self { watches: Arc::new(Watches::new(&budget)), budget }
    }

    fn connection(&self, number: u64) -> Connection {
        self.connection_with(number, Progress::default())
    }

    fn connection_with(&self, number: u64, progress: Progress) -> Connection {
        Connection::new(number, Remote::new(Identity::Unproven, "".into()), progress, &self.budget)
    }

    /// A connection that receives one byte now, and no more.
    async fn dying_connection(&self, number: u64) -> Connection {
        let (mut client, socket) = duplex(1);
        let mut socket = net::Connection::new(socket);
        client.write_u8(0).await.unwrap();
        socket.read_u8().await.unwrap();
        self.connection_with(number, socket.progress().clone())
    }

    /// Opens watches on a connection until one is refused.
    fn fill(&self, connection: u64, user: Option<&str>) -> Vec<Arc<Slot>> {
        self.fill_on(&self.connection(connection), user)
    }

    fn fill_on(&self, connection: &Connection, user: Option<&str>) -> Vec<Arc<Slot>> {
        std::iter::from_fn(|| self.watches.assign_slot(connection, user, 1).ok()).collect()
    }

    /// The reason why a further watch of ada is refused.
    fn refusal(&self) -> String {
        let error = self.watches.assign_slot(&self.connection(99), Some("ada"), 1).err().unwrap();
        assert_eq!(error.reason, Reason::TooManyRequests);
        error.message
    }
}

#[test]
fn a_user_a_connection_and_the_node_each_have_a_limit() {
    let node = Node::new();
    let mut of_ada = node.fill(0, Some("ada"));
    assert_eq!(of_ada.len(), 1_000);
    assert_eq!(node.fill(1, Some("ada")).len(), 0);
    assert_eq!(node.fill(1, Some("bob")).len(), 1_000);
    of_ada.pop();
    assert_eq!(node.fill(1, Some("ada")).len(), 1);

    let others: Vec<_> = (1..20).map(|connection| node.fill(connection, None)).collect();
    assert_eq!(others[0].len(), 1_024);
    assert_eq!(node.watches.count(), 10_000);
    drop((of_ada, others));
    let open = node.watches.open.lock();
    assert!(open.by_number.is_empty() && open.of_user.is_empty());
    assert_eq!(open.weight, 0);
}

#[test]
fn a_connection_regains_the_room_of_its_closed_watches() {
    let node = Node::new();
    let connection = node.connection(0);
    for _ in 0..2 {
        assert_eq!(node.fill_on(&connection, None).len(), 1_024);
    }
}

#[tokio::test(start_paused = true)]
async fn the_watches_of_silent_connections_count_only_towards_twice_the_limit() {
    let node = Node::new();
    let first = node.dying_connection(0).await;
    let wide = node.watches.assign_slot(&first, Some("ada"), 700 * RANGES_PER_WATCH).unwrap();
    advance(Duration::from_millis(12_999)).await;
    let second = node.dying_connection(1).await;
    let early = node.fill_on(&second, Some("ada"));
    advance(Duration::from_millis(1)).await;
    let late = node.fill_on(&second, Some("ada"));
    assert_eq!((early.len(), late.len()), (300, 700));
    assert!(node.refusal().contains("limit of 1000 watches"));

    advance(SILENT_AFTER).await;
    let third = node.fill(2, Some("ada"));
    assert_eq!(third.len(), 300);
    assert!(node.refusal().contains("limit of 2000 watches"));
    assert!(!first.is_closed() && !second.is_closed());
    drop(wide);
    assert_eq!(node.fill(2, Some("ada")).len(), 700);
    drop((early, late, third));
    assert!(node.watches.open.lock().of_user.is_empty());
}

#[tokio::test(start_paused = true)]
async fn silent_watches_count_for_the_node_and_make_no_room_for_another_user() {
    let node = Node::new();
    let _of_ada = node.fill_on(&node.dying_connection(0).await, Some("ada"));
    advance(SILENT_AFTER).await;
    assert_eq!(node.fill(1, Some("bob")).len(), 1_000);
    let _others: Vec<_> = (1..20).map(|connection| node.fill(connection, None)).collect();
    assert_eq!(node.watches.count(), 10_000);
    assert!(node.refusal().contains("the node has reached its limit"));
}

#[test]
fn a_watch_of_many_ranges_counts_as_several() {
    let node = Node::new();
    let wide = node.watches.assign_slot(&node.connection(0), Some("ada"), 6_400).unwrap();
    assert_eq!(node.fill(0, Some("ada")).len(), 900);
    drop(wide);
    assert!(node.watches.assign_slot(&node.connection(0), Some("ada"), 1_000_000).is_ok());
}

#[test]
fn unread_frames_leave_room_for_small_frames_and_for_replies() {
    let node = Node::new();
    let slots = node.fill(0, None);
    let frames: Vec<_> = slots.iter().map_while(|slot| slot.hold(vec![0; MIB]).ok()).collect();
    assert_eq!(node.budget.held(), 33 * MIB, "half of the budget, and one frame");
    let idle = slots.last().unwrap();
    assert!(!idle.has_room());
    assert!(idle.hold(vec![0; SMALL_FRAME_LEN]).is_ok());

    let get = v1::command::Operation::Get(v1::Get::default());
    let get = v1::Command { operation: Some(get), ..v1::Command::default() };
    let unsent = Arc::clone(idle.outbox.connection.unsent());
    let replies: Vec<_> = (0..100).map_while(|_| unsent.reserve(&get)).collect();
    assert_eq!(replies.len(), 100);
    drop((frames, replies));
    assert_eq!(node.budget.held(), 0);
}

#[tokio::test(start_paused = true)]
async fn only_connections_with_an_old_large_frame_are_closed_and_only_if_memory_is_short() {
    let node = Node::new();
    let send = |number, len| {
        let connection = node.connection(number);
        let slot = node.watches.assign_slot(&connection, None, 1).unwrap();
        let frame = slot.hold(vec![0; len]).unwrap();
        assert!(slot.sent().now_or_never().is_none());
        (connection, frame)
    };
    let (large, small) = (send(0, 10 * MIB), send(1, 100));
    advance(2 * STUCK_INTERVAL).await;
    node.watches.close_stuck();
    assert!(!large.0.is_closed());

    let recent = send(2, 10 * MIB);
    node.watches.close_stuck();
    assert_eq!([&large, &small, &recent].map(|of| of.0.is_closed()), [true, false, false]);
}
