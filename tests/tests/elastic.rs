//! Clusters that grow, lose a disk, and move, on real processes.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::wire::{CreateKeyspaceRequest, NodeState, NodeStatus};
use latitude_client::{Admin, Client, Level, NodeId, RangeId};
use latitude_testbed::ClusterBuilder;
use latitude_tests::cli::Cli;
use latitude_tests::fixture::{RunDir, TIMEOUT};
use latitude_tests::single::Single;
use latitude_tests::{Fixture, eventually};
use tokio::time::timeout;

const FLAGS: [&str; 4] = ["--round-trip-max", "20ms", "--replace-after", "3s"];

fn start(dir: &Path, store: &str, at: SocketAddr, join: &[SocketAddr]) -> Result<Single> {
    let join: Vec<_> = join.iter().map(SocketAddr::to_string).collect();
    let join = format!("--join={}", join.join(","));
    Single::start(&dir.join(store), at, &[&FLAGS[..], &[&join, "--replace-store"]].concat())
}

fn client(of: &[SocketAddr]) -> Client {
    Client::builder().seeds(of.iter().map(SocketAddr::to_string)).timeout(TIMEOUT).build()
}

async fn is_healthy(client: &Client, nodes: u32) -> Result<()> {
    eventually("the cluster is healthy", async || {
        let health = client.admin().status().await?.health.context("no cluster")?;
        ensure!(health.nodes == nodes, "{health:?}");
        ensure!(health.healthy(), "{health:?}");
        Ok(())
    })
    .await
}

/// One node becomes three. The first loses its disk and restarts with an empty one, and replaces its old self
/// because of `--replace-store`. Then all restart at other addresses, and a fourth node replaces one that leaves.
#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_grows_heals_moves_and_decommissions_a_node() -> Result<()> {
    let dir = RunDir::new("elastic")?;
    let free = || Single::free_address();
    let at = [free()?, free()?, free()?];
    let first = Single::found(&dir.path().join("n1"), at[0], &FLAGS).await?;
    let strict = |client: &Client| client.keyspace("default").with_level(Level::Strict);
    strict(&first.client()).put("k", "of the first node").await?;
    let second = start(dir.path(), "n2", at[1], &at)?;
    let third = start(dir.path(), "n3", at[2], &at)?;
    let all = client(&at);
    is_healthy(&all, 3).await?;

    drop(first);
    strict(&all).put("l", "after its death").await?;
    let first = start(dir.path(), "n1-empty", at[0], &at)?;
    eventually("the empty node has replicas", async || {
        let nodes = all.admin().nodes().await?;
        // It has a new node id.
        let empty = nodes.iter().find(|node| node.node == 4);
        ensure!(empty.is_some_and(|node| node.live && node.replicas == 2), "{nodes:?}");
        Ok(())
    })
    .await?;
    is_healthy(&all, 3).await?;

    for node in [first, second, third] {
        node.stop().await?;
    }
    let moved = [free()?, free()?, free()?];
    let stores = ["n1-empty", "n2", "n3"];
    let started = stores.iter().zip(moved).map(|(store, at)| start(dir.path(), store, at, &moved));
    let _started: Vec<_> = started.collect::<Result<_>>()?;
    let all = client(&moved);
    is_healthy(&all, 3).await?;
    for (key, value) in [("k", "of the first node"), ("l", "after its death")] {
        let read = strict(&all).get(key).await?;
        ensure!(read.value.is_some_and(|read| read.bytes == value), "{key}");
    }

    let _fourth = start(dir.path(), "n4", free()?, &moved)?;
    is_healthy(&all, 4).await?;
    eventually(
        "each node knows all leaders, also of ranges that it has no replica of",
        async || {
            for node in all.admin().nodes().await? {
                let ranges = client(&[node.address.parse()?]).admin().ranges("").await?;
                ensure!(ranges.iter().all(|range| range.leader != 0), "{ranges:?}");
            }
            Ok(())
        },
    )
    .await?;
    let range = RangeId(all.admin().ranges("default").await?[0].range_id);
    let refused = all.admin().move_replica(range, NodeId(44), NodeId(2), TIMEOUT).await;
    ensure!(refused.is_err(), "a move from an unknown node was accepted");
    let leaving = NodeId(client(&moved[1..2]).admin().status().await?.node);
    // The command reaches only the leaving node, which rejects its last poll.
    let cli = Cli::new(&moved[1..2], dir.path());
    cli.exits(0, &format!("admin node decommission {leaving}")).await?;
    let gone = eventually("the node has left", async || {
        let nodes = all.admin().nodes().await?;
        ensure!(nodes.iter().all(|node| node.node != leaving.0), "{nodes:?}");
        Ok(())
    });
    timeout(3 * TIMEOUT, gone).await??;
    is_healthy(&all, 3).await?;
    ensure!(strict(&all).get("k").await?.value.is_some(), "k is lost");
    dir.discard();
    Ok(())
}

/// Three nodes, of which the third has stopped.
struct Absent {
    dir: RunDir,
    at: [SocketAddr; 3],
    others: [Single; 2],
    admin: Admin,
    node: NodeId,
}

impl Absent {
    async fn new(name: &str) -> Result<Self> {
        let dir = RunDir::new(name)?;
        let at = [Single::free_address()?, Single::free_address()?, Single::free_address()?];
        let first = Single::found(&dir.path().join("n1"), at[0], &FLAGS).await?;
        let second = start(dir.path(), "n2", at[1], &at)?;
        let third = start(dir.path(), "n3", at[2], &at)?;
        let client = client(&at[..2]);
        is_healthy(&client, 3).await?;
        let nodes = client.admin().nodes().await?;
        let node = nodes.iter().find(|node| node.address == at[2].to_string());
        let node = NodeId(node.context("the node has not joined")?.node);
        third.stop().await?;
        Ok(Self { dir, at, others: [first, second], admin: client.admin(), node })
    }

    /// Starts it while the others are paused, so that it reads its own directory before theirs.
    async fn returns_at(&mut self, address: SocketAddr) -> Result<Single> {
        for other in &mut self.others {
            other.process().pause().await?;
        }
        let third = start(self.dir.path(), "n3", address, &self.at)?;
        logs(&third, "the node is unreachable").await?;
        self.others.iter_mut().try_for_each(|other| other.process().resume())?;
        Ok(third)
    }

    /// The third node's status, once it has announced its address and zone.
    async fn announced(&self, third: &Single) -> Result<NodeStatus> {
        logs(third, ANNOUNCED).await?;
        // A later write to the meta range, so that the list has the node's record.
        let later = CreateKeyspaceRequest { name: "later".into(), ..Default::default() };
        self.admin.create_keyspace(later).await?;
        let nodes = self.admin.nodes().await?;
        nodes.into_iter().find(|node| node.node == self.node.0).context("it is gone")
    }
}

const ANNOUNCED: &str = "updated this node's address, region and zone in the directory";

async fn logs(node: &Single, line: &str) -> Result<()> {
    eventually(line, async || node.output()?.find(line).map(drop).context("not yet")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_returns_at_another_address_is_still_leaving() -> Result<()> {
    let mut absent = Absent::new("returns").await?;
    // No node can take its replicas, so it stays in this state.
    let (node, cli) = (absent.node, Cli::new(&absent.at[..1], absent.dir.path()));
    // The command does not wait for a node that is down, and names the remedy.
    let (_, advice) = cli.exits(3, &format!("admin node decommission {node}")).await?;
    ensure!(advice.contains(&format!("`latitude admin node forget {node}`")), "{advice}");
    ensure!(advice.contains(&format!("every URL that names {node} (127.")), "{advice}");
    let third = absent.returns_at(Single::free_address()?).await?;
    let status = absent.announced(&third).await?;
    ensure!(status.state() == NodeState::Leaving, "{status:?}");
    absent.dir.discard();
    Ok(())
}

/// With the wrong flags no peer reaches the node, so its own directory keeps the old record.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_corrects_its_record_after_a_start_with_wrong_flags() -> Result<()> {
    let mut absent = Absent::new("corrects").await?;
    let (join, nowhere) = (absent.at[0].to_string(), Single::free_address()?.to_string());
    let flags = [&FLAGS[..], &["--join", &join, "--advertise", &nowhere, "--zone", "wrong"]];
    let store = absent.dir.path().join("n3");
    let mut wrong = Single::start(&store, Single::free_address()?, &flags.concat())?;
    logs(&wrong, ANNOUNCED).await?;
    wrong.process().kill9().await?;
    let third = absent.returns_at(absent.at[2]).await?;
    let status = absent.announced(&third).await?;
    ensure!(status.zone == "a", "{status:?}");
    absent.dir.discard();
    Ok(())
}

/// A node that is killed is replaced as leader within moments, not after a lease and an election timeout.
#[tokio::test(flavor = "multi_thread")]
async fn the_death_of_a_leader_is_noticed_at_once() -> Result<()> {
    let dir = RunDir::new("succession")?;
    let at = [Single::free_address()?, Single::free_address()?, Single::free_address()?];
    // Raft's own timeouts would take a minute.
    let join: Vec<_> = at.iter().map(SocketAddr::to_string).collect();
    let join = join.join(",");
    let flags = ["--join", &join, "--round-trip-max", "4s"];
    let mut nodes = Vec::new();
    for (index, at) in at.iter().enumerate() {
        nodes.push(Some(Single::start(&dir.path().join(format!("n{index}")), *at, &flags)?));
    }
    let all = client(&at);
    eventually("there is a cluster", async || {
        all.admin().init(Some(TIMEOUT)).await?;
        Ok(())
    })
    .await?;
    let strict = all.keyspace("default").with_level(Level::Strict);
    strict.put("k", "v").await?;
    let status = all.admin().nodes().await?;
    let ranges = all.admin().ranges("default").await?;
    let leader = status.iter().find(|node| node.node == ranges[0].leader).context("no leader")?;
    let leader = at.iter().position(|at| at.to_string() == leader.address);
    drop(nodes[leader.context("the leader's address is unknown")?].take());
    let within = strict.with_timeout(Duration::from_secs(20));
    within.put("k", "w").await?;
    dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_replica_finds_the_leader_when_the_preferred_one_is_dead() -> Result<()> {
    let four = |builder: ClusterBuilder| {
        builder.nodes_in(&["eu"; 4]).without_wan().flags(["--rebalance", "false"])
    };
    let fixture = Fixture::start("way", four).await?;
    fixture.keyspace("way", 1).await?;
    let range = fixture.ranges("way").await?.pop().context("the keyspace has no range")?;
    let voters: Vec<u32> = range.replicas.iter().map(|replica| replica.node).collect();
    let outside = (1..=4).find(|node| !voters.contains(node)).context("every node is a voter")?;
    let node = |number: u32| fixture.cluster().node(number as usize - 1);
    node(voters[0]).kill9().await?;
    let admin = client(&[node(outside).address()]).admin();
    for to in [voters[2], voters[1]] {
        let transfer =
            async || Ok(admin.transfer_leader(RangeId(range.range_id), NodeId(to)).await?);
        eventually("the leader hands over", transfer).await?;
    }
    fixture.passed();
    Ok(())
}
