//! Connections that are silent, slow or numerous do not affect others.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::StreamExt;
use latitude_client::{Client, Level, Reason};
use latitude_rpc::pb::v1::{self, command::Operation};
use latitude_testbed::{Binary, Link, LinkOptions, Process, RoundTrips};
use latitude_tests::fixture::{RunDir, TIMEOUT, binary};
use latitude_tests::raw::{self, Raw};
use latitude_tests::single::Single;
use latitude_tests::{Fixture, eventually};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// A key in every range of a keyspace: the first of each.
async fn keys(fixture: &Fixture, keyspace: &str) -> Result<Vec<Vec<u8>>> {
    let ranges = fixture.ranges(keyspace).await?;
    Ok(ranges.iter().map(|range| [&range.start[..], b"!"].concat()).collect())
}

/// Sends a write of every key to one node, which forwards it to the leader if necessary.
async fn writes_all(node: &Raw, keyspace: &str, keys: &[Vec<u8>]) -> Result<()> {
    for key in keys {
        let put = v1::Put { key: key.clone().into(), value: "v".into(), ..v1::Put::default() };
        let command =
            v1::Command { timeout_ms: 2000, ..raw::command(keyspace, Operation::Put(put)) };
        node.execute(command).await?;
    }
    Ok(())
}

/// TCP would retransmit only after minutes, and notices nothing on idle connections.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_forwards_requests_again_after_its_connections_were_black_holed() -> Result<()> {
    let fixture = Fixture::three("silent", Duration::from_millis(2)).await?;
    fixture.keyspace("spread", 12).await?;
    fixture.leaders_spread("spread").await?;
    let keys = keys(&fixture, "spread").await?;
    let node = Raw::to(fixture.cluster().node(0).address())?;
    eventually("the node forwards requests", async || writes_all(&node, "spread", &keys).await)
        .await?;

    let wan = fixture.cluster().wan().expect("a cluster of several regions has WAN links");
    wan.strand("eu", "us");
    wan.strand("eu", "ap");
    fixture.leaders_spread("spread").await?;
    eventually("the node forwards requests again", async || {
        writes_all(&node, "spread", &keys).await
    })
    .await?;
    fixture.passed();
    Ok(())
}

/// A link to a node for clients.
async fn link_to(node: SocketAddr) -> Result<(Link, Raw)> {
    let link = Link::open(LinkOptions::to(node)).await?;
    let raw = Raw::to(link.address())?;
    Ok((link, raw))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_closes_the_connections_of_clients_that_vanished() -> Result<()> {
    let fixture =
        Fixture::start("vanished", |builder| builder.nodes_in(&["eu"]).without_wan()).await?;
    let (link, client) = link_to(fixture.cluster().node(0).address()).await?;
    client.clock().await?;
    link.strand();
    // The node does not see the end of the connection either.
    drop(client);
    eventually("the node closes the connection", async || {
        let open = link.counts().connections_open;
        ensure!(open == 0, "{open} are open");
        Ok(())
    })
    .await?;
    fixture.passed();
    Ok(())
}

/// The value of a node's metric, from `/metrics`.
pub(crate) async fn metric(node: SocketAddr, name: &str) -> Result<usize> {
    let mut stream = TcpStream::connect(node).await?;
    let request = format!("GET /metrics HTTP/1.1\r\nhost: {node}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    let line = response.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Ok(line.with_context(|| format!("{name} is not in {response}"))?.trim().parse()?)
}

/// The peak memory of a process, in bytes.
fn memory_peak(pid: u32) -> Result<usize> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
    Ok(peak.context("there is no peak")?.trim().parse::<usize>()? << 10)
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
async fn unread_replies_are_not_buffered_without_limit() -> Result<()> {
    const ROWS: usize = 85;
    const ROW_LEN: usize = 100_000;
    const SCANS: u64 = 300;
    let fixture =
        Fixture::start("unread", |builder| builder.nodes_in(&["eu"]).without_wan()).await?;
    let node = fixture.cluster().node(0);
    let reader = Raw::to(node.address())?;
    for row in 0..ROWS {
        let (key, value) = (format!("row {row:02}").into(), vec![b'v'; ROW_LEN].into());
        let put = v1::Put { key, value, ..v1::Put::default() };
        reader.execute(raw::command("default", Operation::Put(put))).await?;
    }

    let scan = |tag| {
        let scan = v1::Scan { limit: 10_000, max_bytes: 8 << 20, ..v1::Scan::default() };
        let command = v1::Command {
            tag,
            timeout_ms: 60_000,
            ..raw::command("default", Operation::Scan(scan))
        };
        v1::CommandFrame::from(vec![command])
    };
    let frames = futures::stream::iter((0..SCANS).map(scan)).chain(futures::stream::pending());
    let (link, client) = link_to(node.address()).await?;
    let _unread = client.client().stream(frames).await?;
    eventually("answers wait to be read", async || {
        let waiting = metric(node.address(), "latitude_unsent_bytes").await?;
        ensure!(waiting > 4 * ROWS * ROW_LEN, "{waiting} bytes");
        Ok(())
    })
    .await?;

    // Other clients are served while the node executes several hundred of the scans.
    for row in 0..10 * ROWS {
        let get = v1::Get { key: format!("row {:02}", row % ROWS).into() };
        reader.execute(raw::command("default", Operation::Get(get))).await?;
    }
    let pid = node.pid().await.context("the node has ended")?;
    let (peak, all) = (memory_peak(pid)?, SCANS as usize * ROWS * ROW_LEN);
    ensure!(peak < all / 3, "it took {peak} bytes, and all answers have {all}");

    drop(link);
    eventually("nothing waits once the client is gone", async || {
        let waiting = metric(node.address(), "latitude_unsent_bytes").await?;
        // Only the reply to this request may be buffered.
        ensure!(waiting < ROW_LEN, "{waiting} bytes");
        Ok(())
    })
    .await?;
    fixture.passed();
    Ok(())
}

/// Starts a single node by a shell command in which `"$0" "$@"` is the node's own command.
fn start_by(shell: &str, dir: &RunDir, flags: &[&str]) -> Result<(Process, SocketAddr)> {
    let address = Single::free_address()?;
    let start = Binary::new("/bin/sh")
        .args(["-c".into(), shell.into(), binary()?.into_os_string(), "start".into()])
        .args(["--store".into(), dir.path().join("store").into_os_string()])
        .args(["--listen".to_owned(), address.to_string()])
        .args(flags.iter().copied());
    Ok((Process::spawn(&start, &dir.path().join("log"))?, address))
}

async fn serves(address: SocketAddr) -> Result<()> {
    let client = Client::builder().seeds([address.to_string()]).build();
    let keyspace = client.keyspace("default").with_level(Level::Strict);
    eventually("the node serves", async || {
        keyspace.put("k", "v").await?;
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_do_not_exhaust_a_nodes_file_descriptors() -> Result<()> {
    const FILES: usize = 256;
    latitude_testbed::raise_open_files_limit();
    let dir = RunDir::new("files")?;
    let (mut node, address) =
        start_by(&format!("ulimit -n {FILES} && exec \"$0\" \"$@\""), &dir, &[])?;
    serves(address).await?;
    let mut silent = Vec::new();
    for _ in 0..2 * FILES {
        silent.push(TcpStream::connect(address).await?);
    }
    // Each request has a new connection, which must be accepted in spite of the silent ones.
    for _ in 0..5 {
        serves(address).await?;
    }
    ensure!(node.exit_status()?.is_none(), "the node has ended");
    drop(silent);
    node.terminate()?;
    let ended = node.wait().await?;
    ensure!(ended.success(), "it ended with {ended}");
    dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /dev/full")]
async fn a_node_whose_log_cannot_be_written_goes_on() -> Result<()> {
    let dir = RunDir::new("mute")?;
    let (mut node, address) =
        start_by("exec \"$0\" \"$@\" 2>/dev/full", &dir, &["--log-level", "debug"])?;
    serves(address).await?;
    node.terminate()?;
    let ended = node.wait().await?;
    ensure!(ended.success(), "it ended with {ended}");
    dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_node_sends_its_clients_elsewhere() -> Result<()> {
    let fixture =
        Fixture::start("stopping", |builder| builder.nodes_in(&["eu"]).without_wan()).await?;
    let node = fixture.cluster().node(0);
    let mut clients = JoinSet::new();
    for client in 0..32 {
        let node = Raw::to(node.address())?;
        clients.spawn(async move {
            let put = v1::Put { key: format!("{client}").into(), ..v1::Put::default() };
            loop {
                let put = Operation::Put(put.clone());
                if let Err(error) = node.execute(raw::command("default", put)).await {
                    break error;
                }
            }
        });
    }
    node.terminate(TIMEOUT).await?;
    while let Some(refused) = clients.join_next().await {
        let refused = refused?;
        ensure!(refused.reason != Reason::TooManyRequests, "a client received: {refused}");
    }
    fixture.passed();
    Ok(())
}

/// The node must not wait 10 s for a successor that cannot exist.
#[tokio::test(flavor = "multi_thread")]
async fn the_last_node_of_a_cluster_stops_without_a_hand_over() -> Result<()> {
    let fixture =
        Fixture::start("stopping-last", |builder| builder.nodes_in(&["eu"; 3]).without_wan());
    let fixture = fixture.await?;
    let (leader, mut last) = (fixture.ranges("default").await?[0].leader, 0);
    while fixture.number(last).await? != leader {
        last += 1;
    }
    for other in (0..3).filter(|other| *other != last) {
        fixture.cluster().node(other).kill9().await?;
    }
    let node = fixture.cluster().node(last);
    node.terminate(TIMEOUT).await?;
    let log = std::fs::read_to_string(node.log())?;
    ensure!(!log.contains("stopping while still the leader"), "{}", node.log_tail(20));
    fixture.passed();
    Ok(())
}

/// The node must not wait for a voter with every entry: under load over a long distance there is none.
#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_node_hands_over_a_range_with_entries_in_flight() -> Result<()> {
    let fixture = Fixture::start("stopping-busy", |builder| {
        // The leader must not move to the central region before its node stops.
        builder.wan(RoundTrips::published()).flags(["--rebalance", "false"])
    })
    .await?;
    fixture.keyspace("busy", 1).await?;
    let keyspace = fixture.client("eu").keyspace("busy");
    keyspace.put("k", "v").await?;
    let mut writers = JoinSet::new();
    for writer in 0..32 {
        let keyspace = keyspace.clone();
        writers.spawn(async move { while keyspace.put(format!("{writer}"), "v").await.is_ok() {} });
        // So that they do not wait for the same entry.
        tokio::time::sleep(Duration::from_millis(11)).await;
    }
    let leader = fixture.ranges("busy").await?[0].leader;
    let mut at = 0;
    while fixture.number(at).await? != leader {
        at += 1;
    }
    let node = fixture.cluster().node(at);
    node.terminate(TIMEOUT).await?;
    let log = std::fs::read_to_string(node.log())?;
    ensure!(!log.contains("stopping while still the leader"), "{}", node.log_tail(20));
    keyspace.put("k", "w").await?;
    fixture.passed();
    Ok(())
}
