//! Tests the wide-area network: latencies and partitions between regions, with an echo server in each.

use std::net::SocketAddr;
use std::time::Duration;

use latitude_testbed::{AP, EU, RoundTrips, US, Wan};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout};

/// Long enough for unblocked bytes to arrive on an idle machine.
const SILENCE: Duration = Duration::from_millis(100);

/// Starts echo servers in eu, us, ap and us, and opens the network between them.
async fn open() -> (Wan, Vec<SocketAddr>) {
    let mut nodes = Vec::new();
    for region in [EU, US, AP, US] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        nodes.push((region.to_owned(), listener.local_addr().unwrap()));
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                tokio::spawn(async move {
                    let (mut from, mut to) = stream.split();
                    tokio::io::copy(&mut from, &mut to).await
                });
            }
        });
    }
    let addresses = nodes.iter().map(|(_, address)| *address).collect();
    let round_trips = RoundTrips::default()
        .with(EU, US, Duration::from_millis(8))
        .with(AP, US, Duration::from_millis(14))
        .with(EU, AP, Duration::from_millis(22));
    (Wan::open(&nodes, &round_trips, 7).await.unwrap(), addresses)
}

async fn dial(wan: &Wan, source: &str, target: usize) -> TcpStream {
    let mut stream = TcpStream::connect(wan.address_of(target, source)).await.unwrap();
    ping(&mut stream).await;
    stream
}

async fn ping(stream: &mut TcpStream) {
    stream.write_all(b"?").await.unwrap();
    let mut reply = [0];
    stream.read_exact(&mut reply).await.unwrap();
    assert_eq!(&reply, b"?");
}

/// Sends a request and checks that no reply arrives for a while. The request stays in flight.
async fn expect_no_reply(stream: &mut TcpStream) {
    stream.write_all(b"?").await.unwrap();
    assert!(timeout(SILENCE, stream.read(&mut [0])).await.is_err(), "a reply arrived");
}

async fn expect_reply(stream: &mut TcpStream) {
    let mut reply = [0];
    stream.read_exact(&mut reply).await.unwrap();
    assert_eq!(&reply, b"?");
}

#[test]
fn published_round_trips_are_the_same_from_both_sides() {
    let published = RoundTrips::published();
    for (a, b, millis) in [(EU, US, 80), (US, AP, 150), (EU, AP, 220), (US, US, 0), ("x", EU, 0)] {
        assert_eq!(published.between(a, b), Duration::from_millis(millis));
        assert_eq!(published.between(b, a), Duration::from_millis(millis));
    }
}

#[tokio::test]
async fn a_region_reaches_its_own_nodes_directly_and_others_with_latency() {
    let (wan, addresses) = open().await;
    assert_eq!(wan.regions(), [AP, EU, US]);
    for (source, direct) in [(EU, vec![0]), (US, vec![1, 3]), (AP, vec![2])] {
        for (target, address) in addresses.iter().enumerate() {
            let is_direct = wan.address_of(target, source) == *address;
            assert_eq!(is_direct, direct.contains(&target), "{source} to {target}");
            assert_eq!(wan.link(source, target).is_none(), is_direct);
        }
    }
    for (source, target, millis) in [(EU, 1, 8), (US, 0, 8), (US, 2, 14), (AP, 0, 22)] {
        let mut stream = dial(&wan, source, target).await;
        let started = Instant::now();
        ping(&mut stream).await;
        assert!(started.elapsed() >= Duration::from_millis(millis), "{source} to {target}");
    }
}

#[tokio::test]
async fn a_partition_separates_two_groups_in_both_directions_and_heals() {
    let (wan, _) = open().await;
    let mut across = [
        dial(&wan, EU, 1).await,
        dial(&wan, EU, 2).await,
        dial(&wan, US, 0).await,
        dial(&wan, AP, 0).await,
    ];
    let mut within = [dial(&wan, EU, 0).await, dial(&wan, US, 2).await, dial(&wan, AP, 3).await];
    wan.partition(&[EU], &[US, AP]);
    for stream in &mut across {
        expect_no_reply(stream).await;
    }
    for stream in &mut within {
        ping(stream).await;
    }
    wan.heal_all();
    for stream in &mut across {
        expect_reply(stream).await;
    }
}

#[tokio::test]
async fn an_isolated_region_reaches_no_other_region() {
    let (wan, _) = open().await;
    let mut across = [dial(&wan, AP, 0).await, dial(&wan, US, 2).await];
    let mut within = dial(&wan, EU, 3).await;
    wan.isolate(AP);
    for stream in &mut across {
        expect_no_reply(stream).await;
    }
    ping(&mut within).await;
    wan.heal(AP, EU);
    expect_reply(&mut across[0]).await;
    wan.heal(AP, US);
    expect_reply(&mut across[1]).await;
}

#[tokio::test]
async fn a_one_way_cut_stops_requests_from_one_side_and_replies_to_the_other() {
    let (wan, _) = open().await;
    let (mut from_eu, mut from_us) = (dial(&wan, EU, 1).await, dial(&wan, US, 0).await);
    let mut elsewhere = [dial(&wan, EU, 2).await, dial(&wan, US, 2).await];
    wan.cut_one_way(EU, US);
    expect_no_reply(&mut from_eu).await;
    expect_no_reply(&mut from_us).await;
    let (eu_us, us_eu) = (wan.link(EU, 1).unwrap(), wan.link(US, 0).unwrap());
    // The request from eu never arrived. The one from us did, but its reply did not.
    assert_eq!(eu_us.counts().forth.delivered, 1);
    assert_eq!(us_eu.counts().forth.delivered, 2);
    assert_eq!(us_eu.counts().back.delivered, 1);
    assert!(!eu_us.back().is_cut() && !us_eu.forth().is_cut());
    for stream in &mut elsewhere {
        ping(stream).await;
    }
    wan.heal_all();
    expect_reply(&mut from_eu).await;
    expect_reply(&mut from_us).await;
}

#[tokio::test]
async fn latency_changes_and_resets_affect_only_the_two_regions() {
    let (wan, _) = open().await;
    let (mut near, mut other) = (dial(&wan, US, 0).await, dial(&wan, EU, 2).await);
    wan.set_round_trip(EU, US, Duration::from_millis(40));
    let started = Instant::now();
    ping(&mut near).await;
    assert!(started.elapsed() >= Duration::from_millis(40));
    wan.reset(EU, US);
    assert!(near.read(&mut [0]).await.is_err());
    ping(&mut other).await;
}

#[tokio::test]
#[should_panic(expected = "unknown region mars")]
async fn an_empty_region_cannot_be_cut() {
    open().await.0.partition(&[EU], &["mars"]);
}

#[tokio::test]
async fn a_firewall_stops_only_the_connections_of_one_side() {
    let (wan, _) = open().await;
    let mut outgoing = dial(&wan, EU, 1).await;
    wan.add_firewall(EU, US);
    expect_no_reply(&mut outgoing).await;
    dial(&wan, US, 0).await;
    wan.heal_all();
    expect_reply(&mut outgoing).await;
}

#[tokio::test]
async fn a_large_packet_stalls_only_its_own_connection() {
    let (wan, _) = open().await;
    wan.drop_large_packets(EU, US);
    let mut stalled = dial(&wan, EU, 1).await;
    stalled.write_all(&[b'?'; 2_000]).await.unwrap();
    expect_no_reply(&mut stalled).await;
    dial(&wan, EU, 1).await;
    wan.heal_all();
    expect_reply(&mut stalled).await;
}
