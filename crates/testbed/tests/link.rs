//! Tests links: bytes keep their order and content, are delayed, and stop, wait or break as configured.

use std::io::ErrorKind;
use std::time::Duration;

use latitude_testbed::{Link, LinkOptions};
use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

/// Long enough for unblocked bytes to arrive on an idle machine.
const SILENCE: Duration = Duration::from_millis(100);

/// Starts a server that echoes the data and the half-close of every connection.
async fn echo() -> std::net::SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            tokio::spawn(async move {
                let (mut from, mut to) = stream.split();
                tokio::io::copy(&mut from, &mut to).await?;
                to.shutdown().await
            });
        }
    });
    address
}

async fn link_to_echo() -> Link {
    Link::open(LinkOptions::to(echo().await)).await.unwrap()
}

/// A link to a listener that the test accepts from.
async fn link_to_listener() -> (Link, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let link = Link::open(LinkOptions::to(listener.local_addr().unwrap())).await.unwrap();
    (link, listener)
}

async fn dial(link: &Link) -> TcpStream {
    TcpStream::connect(link.address()).await.unwrap()
}

async fn round_trip(stream: &mut TcpStream, bytes: &[u8]) {
    stream.write_all(bytes).await.unwrap();
    expect(stream, bytes).await;
}

async fn expect(stream: &mut TcpStream, bytes: &[u8]) {
    let mut read = vec![0; bytes.len()];
    stream.read_exact(&mut read).await.unwrap();
    assert_eq!(read, bytes);
}

/// Checks that no data arrives for a while.
async fn expect_silence(stream: &mut TcpStream) {
    let mut byte = [0];
    assert!(timeout(SILENCE, stream.read(&mut byte)).await.is_err(), "read {byte:?}");
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

async fn expect_reset(stream: &mut TcpStream) {
    assert_eq!(stream.read(&mut [0]).await.unwrap_err().kind(), ErrorKind::ConnectionReset);
}

/// Sends `len` random bytes in random chunks, and reads them back.
async fn random_round_trip(stream: &mut TcpStream, seed: u64, len: usize) {
    let mut random = SmallRng::seed_from_u64(seed);
    let mut bytes = vec![0; len];
    random.fill_bytes(&mut bytes);
    let (mut from, mut to) = stream.split();
    let send = async {
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let (chunk, after) = rest.split_at(random.random_range(1..=rest.len().min(30_000)));
            to.write_all(chunk).await.unwrap();
            if random.random_bool(0.2) {
                tokio::time::sleep(Duration::from_micros(random.random_range(0..2_000))).await;
            }
            rest = after;
        }
        to.shutdown().await.unwrap();
    };
    let mut read = Vec::new();
    let (_, count) = tokio::join!(send, from.read_to_end(&mut read));
    assert_eq!(count.unwrap(), len);
    assert!(read == bytes, "the bytes differ (seed {seed})");
}

#[tokio::test]
async fn a_round_trip_takes_both_latencies_and_the_first_takes_twice_as_long() {
    let link = link_to_echo().await;
    link.forth().set_latency(Duration::from_millis(15));
    link.back().set_latency(Duration::from_millis(25));
    let started = Instant::now();
    let mut stream = dial(&link).await;
    round_trip(&mut stream, b"first").await;
    assert!(started.elapsed() >= Duration::from_millis(80), "{:?}", started.elapsed());
    let started = Instant::now();
    round_trip(&mut stream, b"second").await;
    assert!(started.elapsed() >= Duration::from_millis(40), "{:?}", started.elapsed());
}

#[tokio::test]
async fn each_direction_has_its_own_latency() {
    let (link, listener) = link_to_listener().await;
    let mut client = dial(&link).await;
    let (mut target, _) = listener.accept().await.unwrap();
    round_trip_between(&mut client, &mut target).await;
    link.back().set_latency(Duration::from_secs(1_000));
    // The request direction has no latency. The reply direction delays its bytes for a thousand seconds.
    client.write_all(b"quick").await.unwrap();
    expect(&mut target, b"quick").await;
    target.write_all(b"slow").await.unwrap();
    until(|| link.counts().back.taken == 8).await;
    expect_silence(&mut client).await;
    // A new latency also applies to bytes in flight.
    link.back().set_latency(Duration::ZERO);
    expect(&mut client, b"slow").await;
}

async fn round_trip_between(client: &mut TcpStream, target: &mut TcpStream) {
    client.write_all(b"ping").await.unwrap();
    expect(target, b"ping").await;
    target.write_all(b"pong").await.unwrap();
    expect(client, b"pong").await;
}

#[tokio::test]
async fn jitter_adds_latency_and_keeps_the_order() {
    let link = link_to_echo().await;
    link.set_round_trip(Duration::from_millis(10));
    link.forth().set_jitter(Duration::from_millis(20));
    link.back().set_jitter(Duration::from_millis(20));
    let started = Instant::now();
    random_round_trip(&mut dial(&link).await, 1, 200_000).await;
    assert!(started.elapsed() >= Duration::from_millis(20));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_connections_each_deliver_their_bytes_in_order() {
    let link = link_to_echo().await;
    link.set_round_trip(Duration::from_millis(4));
    let mut clients = JoinSet::new();
    for seed in 0..50 {
        let link = link.clone();
        clients.spawn(async move {
            random_round_trip(&mut dial(&link).await, seed, 150_000 + seed as usize).await;
        });
    }
    clients.join_all().await;
    until(|| link.counts().connections_open == 0).await;
    let counts = link.counts();
    let sent = (0..50).map(|seed| 150_000 + seed).sum::<u64>();
    assert_eq!(counts.connections, 50);
    assert_eq!((counts.forth.taken, counts.forth.delivered), (sent, sent));
    assert_eq!((counts.back.taken, counts.back.delivered), (sent, sent));
}

#[tokio::test]
async fn latency_does_not_limit_throughput() {
    let link = link_to_echo().await;
    let mut stream = dial(&link).await;
    round_trip(&mut stream, b"open").await;
    // Many chunks, each due in an hour: the link accepts all of them at once.
    link.forth().set_latency(Duration::from_secs(3_600));
    let bytes = vec![7; 8 << 20];
    stream.write_all(&bytes).await.unwrap();
    until(|| link.counts().forth.taken == 4 + bytes.len() as u64).await;
    assert_eq!(link.counts().forth.delivered, 4);
    link.forth().set_latency(Duration::ZERO);
    expect(&mut stream, &bytes).await;
}

#[tokio::test]
async fn a_cut_holds_bytes_and_a_heal_delivers_them_a_latency_later() {
    let link = link_to_echo().await;
    let mut stream = dial(&link).await;
    round_trip(&mut stream, b"before").await;
    link.cut();
    stream.write_all(b"while cut").await.unwrap();
    until(|| link.counts().forth.taken == 15).await;
    expect_silence(&mut stream).await;
    assert_eq!(link.counts().forth.delivered, 6);
    link.forth().set_latency(Duration::from_millis(30));
    let healed = Instant::now();
    link.heal();
    expect(&mut stream, b"while cut").await;
    assert!(healed.elapsed() >= Duration::from_millis(30));
    round_trip(&mut stream, b"after").await;
}

#[tokio::test]
async fn a_one_way_cut_blocks_only_one_direction() {
    let (link, listener) = link_to_listener().await;
    let mut client = dial(&link).await;
    let (mut target, _) = listener.accept().await.unwrap();
    round_trip_between(&mut client, &mut target).await;

    link.back().cut();
    client.write_all(b"heard").await.unwrap();
    expect(&mut target, b"heard").await;
    target.write_all(b"unheard").await.unwrap();
    expect_silence(&mut client).await;
    link.back().heal();
    expect(&mut client, b"unheard").await;

    link.forth().cut();
    target.write_all(b"heard").await.unwrap();
    expect(&mut client, b"heard").await;
    client.write_all(b"unheard").await.unwrap();
    expect_silence(&mut target).await;
    link.forth().heal();
    expect(&mut target, b"unheard").await;
}

#[tokio::test]
async fn a_new_connection_hangs_in_a_cut_and_opens_after_the_heal() {
    let (link, listener) = link_to_listener().await;
    link.cut();
    let mut client = dial(&link).await;
    client.write_all(b"hello").await.unwrap();
    until(|| link.counts().connections_open == 1).await;
    assert!(timeout(SILENCE, listener.accept()).await.is_err(), "the link connected to the target");
    link.heal();
    let (mut target, _) = listener.accept().await.unwrap();
    expect(&mut target, b"hello").await;
}

#[tokio::test]
async fn a_cut_buffers_a_bounded_number_of_bytes_and_loses_none() {
    let options = LinkOptions { in_flight_max: 200_000, ..LinkOptions::to(echo().await) };
    let link = Link::open(options).await.unwrap();
    let mut stream = dial(&link).await;
    round_trip(&mut stream, b"open").await;
    link.cut();
    let bytes: Vec<u8> = (0..32_u32 << 20).map(|i| (i % 251) as u8).collect();
    let (mut from, mut to) = stream.split();
    assert!(timeout(SILENCE, to.write_all(&bytes)).await.is_err(), "the sender never blocked");
    // The bound is the queue's capacity, plus one chunk that was read and waits for space.
    let held = link.counts().forth.taken - 4;
    assert!(held <= 200_000 + 64 * 1024, "{held} bytes are held");
    link.heal();
    // It is unknown how much was written before the timeout, so the test checks only the order: the bytes
    // must be a prefix of the pattern.
    to.shutdown().await.unwrap();
    let mut read = Vec::new();
    from.read_to_end(&mut read).await.unwrap();
    assert!(read.len() as u64 >= held);
    assert!(read == bytes[..read.len()], "the bytes differ");
}

#[tokio::test]
async fn a_reset_breaks_every_connection_at_both_ends_even_in_a_cut() {
    let (link, listener) = link_to_listener().await;
    let mut pairs = Vec::new();
    for _ in 0..3 {
        let mut client = dial(&link).await;
        let (mut target, _) = listener.accept().await.unwrap();
        round_trip_between(&mut client, &mut target).await;
        pairs.push((client, target));
    }
    link.cut();
    link.reset();
    for (client, target) in &mut pairs {
        expect_reset(client).await;
        expect_reset(target).await;
    }
    until(|| link.counts().connections_open == 0).await;
    // The link itself still works.
    link.heal();
    let mut client = dial(&link).await;
    let (mut target, _) = listener.accept().await.unwrap();
    round_trip_between(&mut client, &mut target).await;
}

/// The reset reaches the connection's task late. The heal must not let the bytes pass before that.
#[tokio::test(flavor = "multi_thread")]
async fn bytes_held_in_a_cut_are_lost_by_a_reset_even_if_the_cut_heals_at_once() {
    let (link, listener) = link_to_listener().await;
    for _ in 0..50 {
        let mut client = dial(&link).await;
        let (mut target, _) = listener.accept().await.unwrap();
        round_trip_between(&mut client, &mut target).await;
        link.back().cut();
        let taken = link.back().counts().taken;
        target.write_all(b"the reply").await.unwrap();
        until(|| link.back().counts().taken > taken).await;
        link.reset();
        link.back().heal();
        expect_reset(&mut client).await;
    }
}

#[tokio::test]
async fn a_stranded_connection_delivers_nothing_and_ends_when_both_sides_close() {
    let (link, listener) = link_to_listener().await;
    let mut client = dial(&link).await;
    let (mut target, _) = listener.accept().await.unwrap();
    round_trip_between(&mut client, &mut target).await;
    link.strand();
    client.write_all(b"anyone there?").await.unwrap();
    expect_silence(&mut target).await;
    target.write_all(b"anyone there?").await.unwrap();
    expect_silence(&mut client).await;

    let mut later = dial(&link).await;
    let (mut its_target, _) = listener.accept().await.unwrap();
    round_trip_between(&mut later, &mut its_target).await;

    // A close does not reach the other side either.
    drop(client);
    expect_silence(&mut target).await;
    assert_eq!(link.counts().connections_open, 2);
    drop(target);
    until(|| link.counts().connections_open == 1).await;
    round_trip_between(&mut later, &mut its_target).await;
}

#[tokio::test]
async fn a_whole_reply_can_be_lost_after_the_request_arrived() {
    let (link, listener) = link_to_listener().await;
    link.back().reset_after_bytes(0);
    let mut client = dial(&link).await;
    let (mut target, _) = listener.accept().await.unwrap();
    client.write_all(b"apply").await.unwrap();
    expect(&mut target, b"apply").await;
    target.write_all(b"applied").await.unwrap();
    expect_reset(&mut client).await;
    expect_reset(&mut target).await;
    assert_eq!(link.counts().back.delivered, 0);
    // The reset happens once: the retry is answered.
    let mut client = dial(&link).await;
    let (mut target, _) = listener.accept().await.unwrap();
    round_trip_between(&mut client, &mut target).await;
}

#[tokio::test]
async fn a_reply_can_be_cut_after_a_given_number_of_bytes() {
    let (link, listener) = link_to_listener().await;
    link.back().reset_after_bytes(5);
    let mut client = dial(&link).await;
    let (mut target, _) = listener.accept().await.unwrap();
    target.write_all(b"apple pie").await.unwrap();
    expect(&mut client, b"apple").await;
    expect_reset(&mut client).await;
    assert_eq!(link.counts().back.delivered, 5);
}

#[tokio::test]
async fn a_half_close_arrives_after_the_data_and_leaves_the_other_direction_open() {
    let (link, listener) = link_to_listener().await;
    link.set_round_trip(Duration::from_millis(10));
    let mut client = dial(&link).await;
    let (mut target, _) = listener.accept().await.unwrap();
    client.write_all(b"all I say").await.unwrap();
    client.shutdown().await.unwrap();
    let mut received = Vec::new();
    target.read_to_end(&mut received).await.unwrap();
    assert_eq!(received, b"all I say");
    assert_eq!(link.counts().connections_open, 1);
    target.write_all(b"and I").await.unwrap();
    expect(&mut client, b"and I").await;
    target.shutdown().await.unwrap();
    assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
    until(|| link.counts().connections_open == 0).await;
}

#[tokio::test]
async fn a_half_close_does_not_pass_a_cut() {
    let (link, listener) = link_to_listener().await;
    let mut client = dial(&link).await;
    let (mut target, _) = listener.accept().await.unwrap();
    round_trip_between(&mut client, &mut target).await;
    link.cut();
    client.shutdown().await.unwrap();
    expect_silence(&mut target).await;
    link.heal();
    assert_eq!(target.read(&mut [0]).await.unwrap(), 0);
}

#[tokio::test]
async fn a_reset_of_one_end_reaches_the_other_but_not_through_a_cut() {
    let (link, listener) = link_to_listener().await;
    let mut client = dial(&link).await;
    let (mut target, _) = listener.accept().await.unwrap();
    round_trip_between(&mut client, &mut target).await;
    link.cut();
    target.set_zero_linger().unwrap();
    drop(target);
    expect_silence(&mut client).await;
    link.heal();
    expect_reset(&mut client).await;
}

#[tokio::test]
async fn a_sender_learns_that_its_receiver_has_closed() {
    let (link, listener) = link_to_listener().await;
    let mut client = dial(&link).await;
    let (mut target, _) = listener.accept().await.unwrap();
    round_trip_between(&mut client, &mut target).await;
    drop(target);
    assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
    // The receiver's host sends a reset for data that arrives after the close.
    while client.write_all(b"anyone there?").await.is_ok() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    until(|| link.counts().connections_open == 0).await;
}

#[tokio::test]
async fn a_refused_connection_is_reset_one_round_trip_later() {
    let (link, listener) = link_to_listener().await;
    drop(listener);
    link.set_round_trip(Duration::from_millis(30));
    let started = Instant::now();
    expect_reset(&mut dial(&link).await).await;
    assert!(started.elapsed() >= Duration::from_millis(30));
}

#[tokio::test]
async fn dropping_a_link_closes_it_and_its_connections() {
    let link = link_to_echo().await;
    let mut stream = dial(&link).await;
    round_trip(&mut stream, b"open").await;
    let address = link.address();
    let clone = link.clone();
    drop(link);
    round_trip(&mut stream, b"still open").await;
    drop(clone);
    assert!(matches!(stream.read(&mut [0]).await, Ok(0) | Err(_)));
    while TcpStream::connect(address).await.is_ok() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}
