//! Watches: positions, resuming at other nodes, barriers and unread events.

use std::time::Duration;

use bytes::Bytes;
use latitude_client::wire::{self, EventKind, WatchFrame};
use latitude_client::{
    Changes, Error, Event, Keyspace, NodeId, Position, Reason, Session, Timestamp, Watch,
    WatchBuilder,
};
use latitude_consistency::Token;
use latitude_types::CommitTimestamp;
use tokio::time::{sleep, timeout};

use crate::support::{CLUSTER, Cluster, NODES, WatchCall, address, event, frame, heartbeat, put};

const MINUTE: Duration = Duration::from_secs(60);

async fn start() -> (Cluster, Keyspace) {
    let cluster = Cluster::start().await;
    let keys = cluster.client().keyspace("default");
    (cluster, keys)
}

/// Opens a watch whose first frame has the position `a`.
async fn open(cluster: &Cluster, builder: WatchBuilder) -> (Watch, WatchCall) {
    let (watch, call) = tokio::join!(builder.into_future(), async {
        let call = cluster.next_watch().await;
        call.send(WatchFrame { position_continues: false, ..frame("a", vec![]) }).await;
        call
    });
    (watch.unwrap(), call)
}

fn keys_of(events: &[Event]) -> Vec<Bytes> {
    let key = |event: &Event| match event {
        Event::Put { entry, .. } => entry.key.clone(),
        other => panic!("{other:?}"),
    };
    events.iter().map(key).collect()
}

fn token(ms: u64) -> Bytes {
    let mut token = Token::new(CLUSTER);
    token.observe_commit_ts(CommitTimestamp { time: Timestamp::from_ms(ms), node: NodeId(1) });
    token.encode().into()
}

fn stalled(start: &'static str, end: &'static str) -> WatchFrame {
    let span = wire::Span { start: start.into(), end: Some(end.into()) };
    WatchFrame { stalled: vec![span], ..heartbeat() }
}

#[tokio::test(start_paused = true)]
async fn a_watch_opens_in_the_region_of_its_client_and_reports_each_kind_of_event() {
    let cluster = Cluster::start().await;
    cluster.place(3, "us", Duration::ZERO);
    let (mut watch, call) = open(&cluster, cluster.client_in("us").keyspace("k").watch("p")).await;
    let wire::WatchRequest { start, end, initial, .. } = call.request.clone();
    assert_eq!((call.node, start, end, initial), (3, "p".into(), Some("q".into()), false));

    call.repeat(heartbeat());
    assert!(timeout(MINUTE, watch.next()).await.is_err());
    let kinds = [EventKind::Put, EventKind::Delete, EventKind::Expire, EventKind::Reset];
    call.send(frame("b", kinds.map(|kind| event(kind, "p1", 7)).to_vec())).await;
    assert!(matches!(
        &watch.next().await.unwrap().events[..],
        [
            Event::Put { entry, merged: false, .. },
            Event::Delete { expired: false, .. },
            Event::Delete { expired: true, changed: Timestamp(7), .. },
            Event::Reset { end: None, .. },
        ] if entry.changed == Timestamp(7)
    ));
}

#[tokio::test(start_paused = true)]
async fn a_watch_that_begins_now_is_returned_only_when_it_has_caught_up() {
    let (cluster, keys) = start().await;
    let (watch, ()) = tokio::join!(keys.watch("").into_future(), async {
        cluster.next_watch().await.repeat(WatchFrame { caught_up: false, ..heartbeat() });
    });
    assert_eq!(watch.unwrap_err().reason, Reason::DeadlineExceeded);
}

#[tokio::test(start_paused = true)]
async fn a_broken_watch_resumes_at_another_node_with_its_position_and_token() {
    let (cluster, keys) = start().await;
    let session = Session::new();
    let (mut watch, call) =
        open(&cluster, keys.with_session(session.clone()).watch("").initial()).await;
    assert!(call.request.initial && watch.next().await.unwrap().caught_up);
    call.send(WatchFrame { position_continues: false, ..frame("x", vec![put("1", 1)]) }).await;
    call.send(WatchFrame { token: token(500), ..frame("y", vec![put("2", 2)]) }).await;
    call.send(frame("z", vec![])).await;
    let failed = call.node;
    call.fail(Error::new(Reason::ShuttingDown, "the node is stopping")).await;

    let call = cluster.next_watch().await;
    assert_ne!(call.node, failed);
    let wire::WatchRequest { position, token: sent, initial, .. } = call.request.clone();
    assert_eq!((position, sent, initial), ("xyz".into(), token(500), false));
    call.send(frame("!", vec![put("3", 3)])).await;
    // The session depends only on events that were returned.
    assert_eq!(session.clock(), Timestamp::ZERO);
    for key in ["1", "2", "3"] {
        assert_eq!(keys_of(&watch.next().await.unwrap().events), [key]);
    }
    assert_eq!(session.clock(), Timestamp::from_ms(500));
}

#[tokio::test(start_paused = true)]
async fn a_position_as_text_resumes_after_the_last_result_in_another_client() {
    let (cluster, keys) = start().await;
    let (mut watch, call) = open(&cluster, keys.watch("")).await;
    call.send(WatchFrame { token: token(500), ..frame("b", vec![put("1", 1)]) }).await;
    call.send(WatchFrame { token: token(600), ..frame("c", vec![put("2", 2)]) }).await;
    watch.next().await.unwrap();
    let text = watch.position().to_string();
    drop(watch);
    call.closed().await;

    let resumed = cluster.client().keyspace("default").watch("").from(text.parse().unwrap());
    let (_, call) = open(&cluster, resumed).await;
    assert_eq!((call.request.position, call.request.token), ("ab".into(), token(500)));
    for end in 0..text.len() {
        assert_eq!(text[..end].parse::<Position>().unwrap_err().reason, Reason::PositionInvalid);
    }
}

#[tokio::test(start_paused = true)]
async fn a_position_from_before_the_initial_content_requests_that_content() {
    let (cluster, keys) = start().await;
    let (watch, _) = open(&cluster, keys.watch("").initial()).await;
    let position = watch.position();
    drop(watch);
    let (_, call) = open(&cluster, keys.watch("").from(position)).await;
    assert!(call.request.initial && call.request.position.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_silent_node_is_left_after_a_few_seconds() {
    let (cluster, keys) = start().await;
    let (_watch, silent) = open(&cluster, keys.watch("")).await;
    cluster.net.hold(&address(silent.node));
    let call = timeout(Duration::from_secs(4), cluster.next_watch()).await.unwrap();
    assert!(call.node != silent.node && call.request.position == "a");
}

#[tokio::test(start_paused = true)]
async fn a_stalled_watch_moves_only_to_a_node_that_follows_more_keys() {
    let (cluster, keys) = start().await;
    let (mut watch, first) = open(&cluster, keys.watch_span("a", Some("z"))).await;
    first.repeat(stalled("a", "z"));
    assert_eq!(watch.next().await.unwrap().stalled, [("a".into(), Some("z".into()))]);

    // All nodes lack the same quorum. Their trial watches begin now, and the first call stays open.
    for _ in 0..4 {
        let trial = cluster.next_watch().await;
        assert!(trial.node != first.node && trial.request.position.is_empty());
        trial.send(WatchFrame { events: vec![put("trial", 1)], ..stalled("a", "z") }).await;
        trial.repeat(stalled("a", "z"));
    }
    first.send(WatchFrame { events: vec![put("local", 1)], ..stalled("a", "z") }).await;
    assert_eq!(keys_of(&watch.next().await.unwrap().events), ["local"]);

    let trial = cluster.next_watch().await;
    trial.repeat(stalled("m", "z"));
    let second = cluster.next_watch().await;
    assert!(second.node == trial.node && second.request.position == "a");
    first.closed().await;
}

#[tokio::test(start_paused = true)]
async fn while_no_node_is_reachable_the_whole_span_is_stalled() {
    let (cluster, keys) = start().await;
    let (mut watch, _call) = open(&cluster, keys.watch("p")).await;
    NODES.into_iter().for_each(|node| cluster.net.refuse(&address(node)));
    assert_eq!(watch.next().await.unwrap().stalled, [("p".into(), Some("q".into()))]);
    assert!(timeout(10 * MINUTE, watch.next()).await.is_err());

    cluster.net.accept(&address(3));
    let call = cluster.next_watch().await;
    assert!(call.node == 3 && call.request.position == "a");
    call.send(heartbeat()).await;
    let Changes { caught_up, stalled, .. } = watch.next().await.unwrap();
    assert!(caught_up && stalled.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_permanent_error_ends_the_watch_after_its_events() {
    let (cluster, keys) = start().await;
    for reason in [Reason::PermissionDenied, Reason::PositionForeign, Reason::KeyspaceChanged] {
        let (mut watch, call) = open(&cluster, keys.watch("")).await;
        call.send(frame("b", vec![put("1", 1)])).await;
        call.fail(Error::new(reason, "no")).await;
        assert_eq!(keys_of(&watch.next().await.unwrap().events), ["1"]);
        assert_eq!(watch.next().await.unwrap_err().reason, reason);
        assert_eq!(watch.barrier().await.unwrap_err().reason, reason);
    }
    let unknown = cluster.client().keyspace("nowhere").watch("").await.unwrap_err();
    assert_eq!(unknown.reason, Reason::KeyspaceUnknown);
}

#[tokio::test(start_paused = true)]
async fn one_node_that_does_not_know_the_keyspace_does_not_end_the_watch() {
    let (cluster, keys) = start().await;
    let (mut watch, call) = open(&cluster, keys.watch("")).await;
    call.fail(Error::new(Reason::KeyspaceUnknown, "this node lags")).await;
    cluster.next_watch().await.send(frame("b", vec![put("1", 1)])).await;
    assert_eq!(keys_of(&watch.next().await.unwrap().events), ["1"]);
}

#[tokio::test(start_paused = true)]
async fn a_barrier_ends_only_with_a_call_that_began_after_it() {
    let (cluster, keys) = start().await;
    let (mut watch, call) = open(&cluster, keys.watch("")).await;
    call.send(frame("b", vec![put("1", 1)])).await;
    sleep(Duration::from_millis(1)).await;
    let (events, call) = tokio::join!(watch.barrier(), async {
        let broken = cluster.next_watch().await;
        assert!(broken.request.barrier && broken.request.position == "ab");
        broken.send(WatchFrame { caught_up: false, ..frame("c", vec![put("2", 2)]) }).await;
        drop(broken);
        let call = cluster.next_watch().await;
        assert!(call.request.barrier && call.request.position == "abc");
        call.send(frame("d", vec![put("3", 3)])).await;
        call
    });
    assert_eq!(keys_of(&events.unwrap()), ["1", "2", "3"]);
    drop(call);
    assert!(!cluster.next_watch().await.request.barrier);
}

#[tokio::test(start_paused = true)]
async fn a_barrier_that_fails_loses_no_event() {
    let (cluster, keys) = start().await;
    let (mut watch, _call) = open(&cluster, keys.watch("")).await;
    let before = watch.position();
    let (failed, ()) = tokio::join!(watch.barrier(), async {
        let call = cluster.next_watch().await;
        call.send(WatchFrame { caught_up: false, ..frame("b", vec![put("1", 1)]) }).await;
        call.repeat(WatchFrame { caught_up: false, ..stalled("m", "z") });
    });
    assert_eq!((failed.unwrap_err().reason, watch.position()), (Reason::NoQuorum, before));
    assert_eq!(keys_of(&watch.next().await.unwrap().events), ["1"]);
}

#[tokio::test(start_paused = true)]
async fn unread_watches_close_their_calls_and_resume_when_they_are_read() {
    let (cluster, keys) = start().await;
    let large = wire::Event { value: vec![0; 512 << 10].into(), ..put("large", 1) };
    let (mut read, read_call) = open(&cluster, keys.watch("")).await;
    read_call.repeat(heartbeat());
    // Together, their unread frames would fill the window of the connection.
    let mut unread = Vec::new();
    for _ in 0..3 {
        let (watch, call) = open(&cluster, keys.watch("")).await;
        while call.send(frame("+", vec![large.clone()])).await {}
        unread.push(watch);
    }
    read_call.send(frame("b", vec![put("1", 1)])).await;
    assert_eq!(keys_of(&read.next().await.unwrap().events), ["1"]);
    assert!(timeout(MINUTE, cluster.next_watch()).await.is_err());

    let mut buffered = 0;
    let call = loop {
        tokio::select! {
            biased;
            changes = unread[0].next() => buffered += changes.unwrap().events.len(),
            call = cluster.next_watch() => break call,
        }
    };
    assert_eq!(buffered, 8);
    assert_eq!(call.request.position, "a++++++++");
}

#[tokio::test(start_paused = true)]
async fn more_watches_than_one_connection_carries_do_not_block_commands() {
    const WATCHES: usize = 1100;
    let (cluster, keys) = start().await;
    let opening = (0..WATCHES).map(|_| keys.watch("").into_future());
    let (watches, _calls) = tokio::join!(futures::future::try_join_all(opening), async {
        let mut calls = Vec::new();
        for _ in 0..WATCHES {
            let call = cluster.next_watch().await;
            call.send(frame("a", vec![])).await;
            calls.push(call);
        }
        calls
    });
    assert_eq!(watches.as_ref().unwrap().len(), WATCHES);
    assert_eq!(keys.put("k", "v").await.unwrap().attempts, 1);
}

#[tokio::test(start_paused = true)]
async fn a_watch_continues_after_the_replacement_of_every_node() {
    let (cluster, keys) = start().await;
    let (_watch, call) = open(&cluster, keys.watch("")).await;
    call.repeat(heartbeat());
    cluster.replace_nodes("eu", crate::replacements::OVERLAP).await;
    let resumed = timeout(MINUTE, cluster.next_watch()).await.unwrap();
    assert!(!NODES.contains(&resumed.node));
    assert_eq!(resumed.request.position, "a");
}

#[tokio::test(start_paused = true)]
async fn an_event_has_the_exact_sum_of_a_counter_beyond_64_bits() {
    let (cluster, keys) = start().await;
    let (mut watch, call) = open(&cluster, keys.watch("")).await;
    let (sum, value) =
        (i128::from(i64::MAX) + 5, Some(wire::typed_value::Value::Counter(i64::MAX)));
    let typed = Some(wire::TypedValue { value, exact_counter: sum.to_string() });
    call.send(frame("b", vec![wire::Event { typed, ..event(EventKind::Put, "n", 1) }])).await;
    let events = watch.next().await.unwrap().events;
    assert!(matches!(&events[..], [Event::Put { entry, .. }] if entry.exact_counter == Some(sum)));
}
