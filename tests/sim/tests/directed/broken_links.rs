//! Contract 1.13: the links between eu and us break, and ap reaches both. The leaders of the test's keyspaces are in us.
//! After the promised time, every feature must work at every node.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::FutureExt;
use futures::future::{join_all, try_join_all};
use latitude_checker::availability::{LARGE_PACKETS_MASKED_WITHIN, MASKED_WITHIN, first_key};
use latitude_client::wire::command::Operation;
use latitude_client::{
    Client, Commit, Event, Guard, Keyspace, Level, NodeId, RangeId, Transaction, Watch, wire,
};
use latitude_node::Detours;
use latitude_sim::workload::KEYSPACE;
use latitude_sim::{Cluster, Layout};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{sleep, timeout};

use super::script::{SECOND, Script, command, play, regions};
use crate::common::WITHIN;

const REGIONS: [&str; 3] = ["eu", "us", "ap"];
const LOCKS: &str = "locks";
const LOCK_TTL: Duration = Duration::from_secs(15);
/// The time limit for the few requests that check one feature. A round trip through ap takes 370 ms.
const CHECK_TIMEOUT: Duration = Duration::from_secs(4);
/// A flapping link is down for longer than a request waits, and then up for a second.
const FLAP_DOWN: Duration = Duration::from_millis(3_500);
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    Cut,
    OneWay,
    Firewall,
    Flapping,
    LargePackets,
}

impl Fault {
    fn masked_within(self) -> Duration {
        if self == Self::LargePackets { LARGE_PACKETS_MASKED_WITHIN } else { MASKED_WITHIN }
    }

    /// Breaks the links from these nodes of eu to all nodes of us.
    fn begin(self, cluster: &mut Cluster, nodes: &[u32]) {
        for &eu in nodes {
            for us in nodes_in(cluster, "us") {
                match self {
                    Self::Cut => cluster.partition(eu, us),
                    Self::OneWay => cluster.cut(us, eu),
                    Self::Firewall => cluster.add_firewall(eu, us),
                    // Held bytes arrive later, as TCP would retransmit them.
                    Self::Flapping => cluster.hold(eu, us),
                    Self::LargePackets => cluster.drop_large_packets(eu, us),
                }
            }
        }
    }

    async fn inject(self, script: &Script) -> Infallible {
        loop {
            let nodes = script.on(|cluster| nodes_in(cluster, "eu")).await;
            script.on(move |cluster| self.begin(cluster, &nodes)).await;
            if self != Self::Flapping {
                std::future::pending::<()>().await;
            }
            sleep(FLAP_DOWN).await;
            script.on(Cluster::release_all).await;
            sleep(SECOND).await;
        }
    }
}

fn region_of(node: u32) -> &'static str {
    REGIONS[(node as usize - 1) % REGIONS.len()]
}

fn nodes_in(cluster: &Cluster, region: &str) -> Vec<u32> {
    cluster.nodes().into_iter().filter(|node| region_of(*node) == region).collect()
}

/// Sets round trips of 80, 150 and 220 ms between the regions. The client is near every node.
fn set_distances(cluster: &mut Cluster, client: &Arc<str>) {
    for (here, there, one_way_ms) in [("eu", "us", 40), ("us", "ap", 75), ("eu", "ap", 110)] {
        let latency = Duration::from_millis(one_way_ms);
        for a in nodes_in(cluster, here) {
            for b in nodes_in(cluster, there) {
                cluster.set_latency(a, b, (latency, latency));
            }
        }
    }
    cluster.place_near_all_nodes(client);
}

/// An application that reaches only one node.
struct User<'a> {
    script: &'a Script,
    node: u32,
    ranges: u32,
    client: Client,
}

/// The state that a user keeps through the fault.
struct Held {
    lock: Guard,
    watches: Vec<Watch>,
}

impl<'a> User<'a> {
    fn new(script: &'a Script, node: u32, ranges: u32) -> Self {
        Self { script, node, ranges, client: script.host.client_behind(node) }
    }

    fn at(&self, level: Level) -> Keyspace {
        self.client.keyspace(KEYSPACE).with_level(level).without_session()
    }

    fn key(&self, prefix: &str) -> String {
        format!("{prefix}-{}", self.node)
    }

    /// A put of a new, incompressible value that needs several packets.
    fn large_put(&self, level: Level, prefix: &str) -> wire::Command {
        let seed = 1_000 * self.script.host.unix_ms() + 10 * u64::from(self.node) + level as u64;
        let mut random = SmallRng::seed_from_u64(seed);
        let value = (0..3_000).map(|_| random.random::<u8>()).collect();
        let put = wire::Put { key: self.key(prefix).into(), value, ..wire::Put::default() };
        command(level, Operation::Put(put))
    }

    async fn hold(&self) -> Result<Held> {
        let lock = self.client.keyspace(LOCKS).lock(self.key("job"), LOCK_TTL).await?;
        let mut watches = Vec::new();
        for level in [Level::Sequential, Level::Causal] {
            watches.push(self.at(level).watch_key(self.key("ttl")).await?);
        }
        Ok(Held { lock, watches })
    }

    /// Sends writes that may fail. Without them, a node could not notice dropped large packets.
    async fn write_for(&self, time: Duration) {
        let writers = [Level::Strict, Level::Causal].map(async |level| {
            loop {
                drop(self.script.host.send(self.node, self.large_put(level, "load")).await);
                sleep(SECOND).await;
            }
        });
        drop(timeout(time, join_all(writers)).await);
    }

    /// Checks all features at once. Returns the failures.
    async fn check(&self, held: &mut Held) -> Vec<String> {
        let mut checks = vec![
            ("a transaction".to_owned(), self.commit().boxed_local()),
            ("watches and expiry".to_owned(), self.expire(&mut held.watches).boxed_local()),
            ("a backup".to_owned(), self.back_up().boxed_local()),
            ("admin calls".to_owned(), self.administer().boxed_local()),
        ];
        checks.extend(
            Level::ALL.map(|level| (level.to_string(), self.exchange(level).boxed_local())),
        );
        let failures = checks.into_iter().map(|(feature, check)| async move {
            let result =
                timeout(CHECK_TIMEOUT, check).await.unwrap_or_else(|late| Err(late.into()));
            result.err().map(|error| format!("{feature} at n{}: {error:#}", self.node))
        });
        join_all(failures).await.into_iter().flatten().collect()
    }

    /// Writes without retries, and then reads until it sees the writes of all three regions.
    async fn exchange(&self, level: Level) -> Result<()> {
        let send = self.script.host.connect(self.node)?;
        send(self.large_put(level, &level.to_string())).await.context("the put")?;
        for writer in 1..=3 {
            let get = Operation::Get(wire::Get { key: format!("{level}-{writer}").into() });
            loop {
                match send(command(level, get.clone())).await.context("a get")?.result {
                    Some(wire::reply::Result::Get(got)) if got.value.is_some() => break,
                    _ => sleep(PAUSE).await,
                }
            }
        }
        Ok(())
    }

    /// Writes to every range.
    async fn commit(&self) -> Result<()> {
        let keys = (0..self.ranges).map(|range| self.key(&first_key(range)));
        let writes = keys.fold(Transaction::new(), |writes, key| writes.put(key, "v"));
        let strict = self.at(Level::Strict);
        strict.commit(Commit::new().on(&strict, writes)).await?;
        Ok(())
    }

    async fn expire(&self, watches: &mut [Watch]) -> Result<()> {
        self.at(Level::Strict).with_ttl(SECOND).put(self.key("ttl"), "v").await?;
        let is_removal = |event: &Event| matches!(event, Event::Delete { .. });
        for watch in watches {
            while !watch.next().await?.events.iter().any(is_removal) {}
        }
        Ok(())
    }

    /// Reads the settings and a complete moment of all ranges, as a backup does.
    async fn back_up(&self) -> Result<()> {
        self.client.admin().export_keyspaces().await?;
        let mut watch = self.at(Level::Sequential).watch("").with_barrier().initial().await?;
        while watch.next().await?.complete_to.is_none() {}
        Ok(())
    }

    /// Makes one call that needs the meta range, and one that the node forwards to a leader.
    async fn administer(&self) -> Result<()> {
        self.client.admin().pause_rebalancer(false).await?;
        let range = self.client.admin().ranges(LOCKS).await?.remove(0);
        self.script
            .host
            .transfer_leader(self.node, range.range_id, replica_in(&range, "us")?.0)
            .await
    }

    /// Moves a replica within eu, so that its snapshot needs the detour.
    async fn move_replica(&self) -> Result<()> {
        let range = self.client.admin().ranges(KEYSPACE).await?.pop().context("no range")?;
        let from = replica_in(&range, "eu")?;
        let to = NodeId(if from == NodeId(1) { 4 } else { 1 });
        let admin = self.client.admin();
        let moved = admin.move_replica(RangeId(range.range_id), from, to, WITHIN / 2).await?;
        ensure!(moved.done, "the move waits for {}", moved.waits_for);
        Ok(())
    }
}

fn replica_in(range: &wire::RangeStatus, region: &str) -> Result<NodeId> {
    let mut nodes = range.replicas.iter().map(|replica| replica.node);
    let node = nodes.find(|node| region_of(*node) == region);
    node.map(NodeId).with_context(|| format!("{region} lacks a replica of {range:?}"))
}

/// Starts a node, whose links may have a fault from the start. Returns its number once it is a member.
async fn join(script: &Script, fault: Option<Fault>) -> Result<u32> {
    let client = Arc::clone(script.host.name());
    let start = move |cluster: &mut Cluster| {
        let node = cluster.join_node();
        set_distances(cluster, &client);
        if let Some(fault) = fault {
            fault.begin(cluster, &[node]);
        }
        node
    };
    let node = script.on(start).await;
    let is_member = move |cluster: &mut Cluster| cluster.directory_version(node) > Some(0);
    script.until("the node has joined", is_member).await?;
    Ok(node)
}

/// Grows the cluster to this size, and creates the keyspace of the locks.
async fn prepare(script: &Script, nodes: u32) -> Result<()> {
    let (admin, client) = (script.host.client.admin(), Arc::clone(script.host.name()));
    script.on(move |cluster| set_distances(cluster, &client)).await;
    for _ in script.on(|cluster| cluster.layout().nodes).await..nodes {
        join(script, None).await?;
    }
    let locks = wire::CreateKeyspaceRequest { name: LOCKS.into(), log_only: true, ..keyspace(1) };
    admin.create_keyspace(locks).await?;
    for range in [admin.ranges(KEYSPACE).await?, admin.ranges(LOCKS).await?].concat() {
        let is_elsewhere = range.leader != 0 && region_of(range.leader) != "us";
        ensure!(!is_elsewhere, "us does not lead {range:?}");
    }
    Ok(())
}

fn keyspace(ranges: u32) -> wire::CreateKeyspaceRequest {
    let voter_in = |region: &str| wire::RegionReplicas { region: region.into(), replicas: 1 };
    wire::CreateKeyspaceRequest {
        split_at: (1..ranges).map(|range| first_key(range).into()).collect(),
        place: ["us", "eu", "ap"].map(voter_in).into(),
        ..wire::CreateKeyspaceRequest::default()
    }
}

/// Checks the users from the start of the fault. Three nodes get a fourth.
async fn during(fault: Fault, users: &[User<'_>], held: &mut [Held]) -> Result<()> {
    let User { script, ranges, .. } = users[0];
    let began = script.host.now();
    join_all(users[..3].iter().map(|user| user.write_for(fault.masked_within()))).await;
    let checks = users.iter().zip(held.iter_mut()).map(|(user, held)| user.check(held));
    let failures = join_all(checks).await.concat();
    ensure!(failures.is_empty(), "{failures:#?}");
    let metrics = users[0].client.admin().diagnose(NodeId(1)).await?.metrics;
    let detours = metrics.lines().find_map(|line| line.strip_prefix("latitude_detours "));
    ensure!(detours.context("no gauge")?.parse::<f64>()? > 0.0, "the fault has no effect at n1");

    if users.len() == 3 {
        let joined = User::new(script, join(script, Some(fault)).await?, ranges);
        joined.write_for(fault.masked_within()).await;
        let held = timeout(CHECK_TIMEOUT, Box::pin(joined.hold())).await;
        let failures = joined.check(&mut held.context("the new node's lock and watches")??).await;
        ensure!(failures.is_empty(), "{failures:#?}");
    }
    Box::pin(users[0].move_replica()).await.context("the move")?;

    sleep((began + LOCK_TTL).saturating_sub(script.host.now())).await;
    for (user, held) in users.iter().zip(held) {
        ensure!(held.lock.is_held(), "the lock at n{} is lost", user.node);
    }
    Ok(())
}

fn check(fault: Fault, nodes: u32, ranges: u32) {
    // These times give the timeouts of the default `--round-trip-max`.
    let (tick, far) = (Duration::from_millis(10), Duration::from_millis(140));
    let layout = Layout {
        // The first nodes get their ids in the text order of their names, so the tenth must join later.
        nodes: nodes.min(9),
        regions: REGIONS.map(String::from).into(),
        tick,
        near: (tick, tick),
        far: (far, far),
        ..regions(fault as u64).with_detours(Detours::Any)
    };
    play(layout, keyspace(ranges), async move |script| {
        Box::pin(prepare(script, nodes)).await?;
        let users: Vec<_> = (1..=nodes).map(|node| User::new(script, node, ranges)).collect();
        let mut held =
            try_join_all(users.iter().map(User::hold)).await.context("before the fault")?;
        tokio::select! {
            biased;
            never = fault.inject(script) => match never {},
            checked = Box::pin(during(fault, &users, &mut held)) => checked,
        }
    });
}

#[test]
fn every_feature_works_despite_a_cut() {
    check(Fault::Cut, 3, 2);
}

#[test]
fn every_feature_works_despite_a_one_way_cut() {
    check(Fault::OneWay, 3, 2);
}

#[test]
fn every_feature_works_despite_a_firewall() {
    check(Fault::Firewall, 3, 2);
}

#[test]
fn every_feature_works_despite_a_flapping_link() {
    check(Fault::Flapping, 3, 2);
}

#[test]
fn every_feature_works_despite_dropped_large_packets() {
    check(Fault::LargePackets, 3, 2);
}

#[test]
fn every_feature_works_on_more_ranges_than_a_row_names_exactly() {
    check(Fault::Cut, 3, latitude_types::EXACT_RANGES_MAX as u32 + 2);
}

#[test]
fn every_feature_works_while_two_regions_of_four_nodes_are_cut() {
    check(Fault::Cut, 12, 2);
}
