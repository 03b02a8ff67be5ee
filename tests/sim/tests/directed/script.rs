//! A test as one client's program, which also injects the faults.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::wire::command::Operation;
use latitude_client::{Keyspace, Level, NodeId, RangeId, wire};
use latitude_rpc::ToWire;
use latitude_sim::workload::KEYSPACE;
use latitude_sim::{ClientHost, Cluster, Layout, RowCounts};
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use crate::common::WITHIN;

pub(crate) const SECOND: Duration = Duration::from_secs(1);
/// How often a script checks a condition.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The time limit of a script.
const LIMIT: Duration = Duration::from_secs(600);

type Action = Box<dyn FnOnce(&mut Cluster)>;

/// The environment of a script. Its methods use the keyspace [`KEYSPACE`].
pub(crate) struct Script {
    pub(crate) host: ClientHost,
    actions: mpsc::UnboundedSender<Action>,
}

/// Nodes in one region. Their ticks are long, idle ranges become quiet, and logs are short.
pub(crate) fn layout(seed: u64, nodes: u32) -> Layout {
    let tick = Duration::from_millis(5);
    let mut layout = Layout { nodes, tick, near: (tick, tick), ..Layout::small(seed) };
    layout.limits.leaders_kept_awake = 0;
    layout.snapshots.log_bytes_max = 16 << 10;
    layout
}

/// Three nodes, each in a region of its own.
pub(crate) fn regions(seed: u64) -> Layout {
    Layout { regions: Layout::three_regions(seed).regions, ..layout(seed, 3) }
}

/// A keyspace of registers whose ranges begin at these keys.
pub(crate) fn split_at(keys: &[&'static str]) -> wire::CreateKeyspaceRequest {
    let split_at = keys.iter().map(|key| key.as_bytes().into()).collect();
    wire::CreateKeyspaceRequest { split_at, ..wire::CreateKeyspaceRequest::default() }
}

/// Creates a cluster and its keyspace, and runs the script.
pub(crate) fn play(
    layout: Layout,
    keyspace: wire::CreateKeyspaceRequest,
    script: impl AsyncFnOnce(&Script) -> Result<()> + 'static,
) {
    play_on(Cluster::new(layout), keyspace, script);
}

/// Like [`play`], with nodes that have not started yet.
pub(crate) fn play_on(
    mut cluster: Cluster,
    keyspace: wire::CreateKeyspaceRequest,
    script: impl AsyncFnOnce(&Script) -> Result<()> + 'static,
) {
    cluster.init().unwrap();
    let (actions, mut due) = mpsc::unbounded_channel();
    let client = cluster.start_client(WITHIN, |host| async move {
        let keyspace = wire::CreateKeyspaceRequest { name: KEYSPACE.into(), ..keyspace };
        host.client.admin().create_keyspace(keyspace).await?;
        // Leaders and origins settle.
        sleep(3 * SECOND).await;
        script(&Script { host, actions }).await
    });
    while !client.is_ready() {
        assert!(cluster.now() < LIMIT, "the script does not end");
        cluster.step().unwrap();
        assert_eq!(cluster.failures(), []);
        while let Ok(action) = due.try_recv() {
            action(&mut cluster);
        }
    }
    client.take().unwrap().unwrap();
}

impl Script {
    /// Calls `action` between two steps of the simulation.
    pub(crate) async fn on<T: 'static>(
        &self,
        action: impl FnOnce(&mut Cluster) -> T + 'static,
    ) -> T {
        let (done, result) = oneshot::channel();
        let sent = self.actions.send(Box::new(|cluster| drop(done.send(action(cluster)))));
        assert!(sent.is_ok(), "the simulation outlives the script");
        result.await.unwrap()
    }

    /// Waits until the cluster is in a state.
    pub(crate) async fn until(
        &self,
        state: &str,
        holds: impl Fn(&mut Cluster) -> bool + Copy + 'static,
    ) -> Result<()> {
        let deadline = self.host.now() + WITHIN;
        while !self.on(holds).await {
            ensure!(self.host.now() < deadline, "timed out waiting until {state}");
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits until the replicas of all ranges except the meta range are quiet. Returns their number.
    pub(crate) async fn until_quiet(&self) -> Result<usize> {
        let mut ranges = self.host.client.admin().ranges("").await?;
        ranges.retain(|range| range.keyspace != "(meta)");
        let replicas = ranges.iter().map(|range| range.replicas.len()).sum();
        self.until("all ranges are quiet", move |cluster| quiet(cluster) == replicas).await?;
        Ok(replicas)
    }

    pub(crate) fn at(&self, level: Level) -> Keyspace {
        self.host.client.keyspace(KEYSPACE).with_level(level).without_session()
    }

    pub(crate) fn strict(&self) -> Keyspace {
        self.at(Level::Strict)
    }

    /// The three nodes of [`regions`], first the one in the client's region.
    pub(crate) async fn nearest_first(&self) -> [u32; 3] {
        let regions = self.on(|cluster| cluster.layout().regions.clone()).await;
        let mut nodes = [1, 2, 3];
        nodes.sort_by_key(|node| regions[*node as usize - 1] != self.host.region);
        nodes
    }

    /// Counts a node's rows. Unlike a read, this neither wakes a range nor expires a key.
    pub(crate) async fn rows(&self, node: u32) -> RowCounts {
        self.on(move |cluster| cluster.rows(node).unwrap()).await
    }

    /// Sends a command to one node, without retries.
    pub(crate) async fn send(
        &self,
        node: u32,
        level: Level,
        operation: Operation,
    ) -> latitude_client::Result<wire::Reply> {
        self.host.send(node, command(level, operation)).await
    }

    /// The range of a key, once it has a leader.
    pub(crate) async fn range_of(&self, key: &str) -> Result<wire::RangeStatus> {
        loop {
            let mut ranges = self.host.client.admin().ranges(KEYSPACE).await?;
            ranges.retain(|range| &range.start[..] <= key.as_bytes());
            let range = ranges.into_iter().max_by_key(|range| range.start.clone());
            let range = range.context("no range has the key")?;
            if range.leader != 0 {
                return Ok(range);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The nodes with a replica of a key, the leader first.
    pub(crate) async fn nodes_of(&self, key: &str) -> Result<[u32; 3]> {
        let range = self.range_of(key).await?;
        let mut nodes = [0, 1, 2].map(|at| range.replicas[at].node);
        nodes.sort_by_key(|node| *node != range.leader);
        Ok(nodes)
    }

    /// Makes a node the leader of a key.
    pub(crate) async fn lead(&self, key: &str, node: u32) -> Result<()> {
        let range = RangeId(self.range_of(key).await?.range_id);
        Ok(self.host.client.admin().transfer_leader(range, NodeId(node)).await?)
    }

    /// Moves the replicas of a key to these nodes.
    pub(crate) async fn place(&self, key: &str, nodes: [u32; 3]) -> Result<()> {
        let range = RangeId(self.range_of(key).await?.range_id);
        let (admin, now) = (self.host.client.admin(), self.nodes_of(key).await?);
        let leaving = now.into_iter().filter(|node| !nodes.contains(node));
        for (from, to) in leaving.zip(nodes.into_iter().filter(|node| !now.contains(node))) {
            let moved = admin.move_replica(range, NodeId(from), NodeId(to), WITHIN).await?;
            ensure!(moved.done, "{}", moved.waits_for);
            let is_deleted = move |cluster: &mut Cluster| !cluster.holds(from, range);
            self.until("the old replica is deleted", is_deleted).await?;
        }
        Ok(())
    }

    pub(crate) async fn split(&self, key: &str) -> Result<()> {
        Ok(self.host.client.admin().split_range(KEYSPACE, key).await.map(drop)?)
    }

    /// Writes and deletes a key until an unreachable replica of its range needs a snapshot.
    pub(crate) async fn purge_log(&self, key: &str) -> Result<()> {
        for _ in 0..20 {
            self.strict().put(key, vec![0; 4 << 10]).await?;
        }
        self.strict().delete(key).await?;
        sleep(2 * SECOND).await;
        Ok(())
    }

    /// Skips 24 minutes, in steps that let the sweeper of a key's range drop its old tombstones.
    pub(crate) async fn age(&self, key: &str) -> Result<()> {
        for _ in 0..8 {
            self.on(|cluster| cluster.skip(180 * SECOND)).await;
            // The sweeper visits a quiet range only once a minute.
            self.strict().get(key).await?;
            sleep(3 * SECOND).await;
        }
        Ok(())
    }
}

/// The number of quiet replicas on all nodes.
pub(crate) fn quiet(cluster: &mut Cluster) -> usize {
    cluster.nodes().into_iter().filter_map(|node| cluster.quiet_replicas(node)).sum()
}

pub(crate) fn command(level: Level, operation: Operation) -> wire::Command {
    wire::Command {
        keyspace: KEYSPACE.into(),
        level: level.to_wire(),
        timeout_ms: 3_000,
        operation: Some(operation),
        ..wire::Command::default()
    }
}

pub(crate) fn get(key: &'static str) -> Operation {
    Operation::Get(wire::Get { key: key.into() })
}

pub(crate) fn put(key: &'static str, value: &'static str) -> Operation {
    Operation::Put(wire::Put { key: key.into(), value: value.into(), ..wire::Put::default() })
}
