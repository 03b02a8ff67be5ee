//! Tests limits of bandwidth. A busy machine only slows a link, so no test demands a speed.

use std::net::SocketAddr;
use std::time::Duration;

use latitude_testbed::{AP, Bandwidth, EU, Link, LinkOptions, RoundTrips, US, Wan};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, timeout};

const THIN: Bandwidth = Bandwidth::megabits(1);
/// A megabyte takes two hours.
const TRICKLE: Bandwidth = Bandwidth::kilobits(1);
const TIMEOUT: Duration = Duration::from_secs(60);

async fn listen() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").await.unwrap()
}

async fn limited(bandwidth: Bandwidth) -> (Link, TcpListener) {
    let listener = listen().await;
    let link = Link::open(LinkOptions::to(listener.local_addr().unwrap())).await.unwrap();
    link.set_bandwidth(bandwidth);
    (link, listener)
}

/// Returns the client's and the target's end of a new connection.
async fn connect(address: SocketAddr, listener: &TcpListener) -> (TcpStream, TcpStream) {
    (TcpStream::connect(address).await.unwrap(), listener.accept().await.unwrap().0)
}

/// Sends `len` bytes and the end of the stream, and checks that they arrive.
async fn transfer((mut sender, mut receiver): (TcpStream, TcpStream), len: usize) {
    let bytes: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
    let mut received = Vec::new();
    let send = async {
        sender.write_all(&bytes).await?;
        sender.shutdown().await
    };
    let both = async { tokio::try_join!(send, receiver.read_to_end(&mut received)) };
    timeout(TIMEOUT, both).await.unwrap().unwrap();
    assert!(received == bytes, "the bytes differ");
}

#[tokio::test]
async fn connections_get_equal_shares_and_a_backlog_waits_at_its_sender() {
    assert_eq!(THIN.time_for(125_000), Duration::from_secs(1));
    let (link, listener) = limited(THIN).await;
    let large = connect(link.address(), &listener).await;
    let small = connect(link.address(), &listener).await;
    let began = Instant::now();
    tokio::select! {
        biased;
        () = transfer(large, 2_000_000) => panic!("the small transfer waited for the large one"),
        () = transfer(small, 50_000) => {}
    }
    let counts = link.counts().forth;
    assert!(began.elapsed() >= THIN.time_for(counts.delivered), "{counts:?}");
    assert!((80_000..120_000).contains(&counts.delivered), "{counts:?}");
    assert!(counts.taken - counts.delivered < 80_000, "{counts:?}");
}

#[tokio::test]
async fn a_limit_applies_to_one_direction_and_changes_during_a_transfer() {
    let (link, listener) = limited(Bandwidth::UNLIMITED).await;
    let upload = connect(link.address(), &listener).await;
    let (client, target) = connect(link.address(), &listener).await;
    link.forth().set_bandwidth(TRICKLE);
    let download_and_lift = async {
        transfer((target, client), 1_000_000).await;
        assert!(link.counts().forth.delivered < 10_000);
        link.forth().set_bandwidth(Bandwidth::UNLIMITED);
    };
    tokio::join!(transfer(upload, 1_000_000), download_and_lift);
}

#[tokio::test]
async fn a_cut_saves_up_no_bandwidth() {
    let (link, listener) = limited(THIN).await;
    let ends = connect(link.address(), &listener).await;
    link.forth().cut();
    let heal = async {
        sleep(THIN.time_for(40_000)).await;
        link.heal();
        Instant::now()
    };
    let ((), healed) = tokio::join!(transfer(ends, 40_000), heal);
    assert!(healed.elapsed() >= THIN.time_for(35_000));
}

#[tokio::test]
async fn all_requests_and_replies_from_one_region_to_another_share_a_limit() {
    let listeners = [listen().await, listen().await, listen().await, listen().await];
    let address = |node: usize| listeners[node].local_addr().unwrap();
    let nodes =
        [(EU, 0), (US, 1), (AP, 2)].map(|(region, node)| (region.to_owned(), address(node)));
    let mut wan = Wan::open(&nodes, &RoundTrips::default(), 0).await.unwrap();
    wan.set_bandwidth(US, EU, THIN);
    wan.add(US, address(3), &RoundTrips::default(), 0).await.unwrap();
    assert_eq!((wan.bandwidth(US, EU), wan.bandwidth(EU, AP)), (THIN, Bandwidth::UNLIMITED));

    let to_first = connect(wan.address_of(1, EU), &listeners[1]).await;
    let to_added = connect(wan.address_of(3, EU), &listeners[3]).await;
    let (client, target) = connect(wan.address_of(0, US), &listeners[0]).await;
    let began = Instant::now();
    tokio::join!(
        transfer(to_first, 20_000),
        transfer(to_added, 20_000),
        transfer((target, client), 20_000)
    );
    assert!(began.elapsed() >= THIN.time_for(60_000));
    assert_eq!((wan.counts(EU, US).delivered, wan.counts(US, EU).delivered), (60_000, 0));
}
