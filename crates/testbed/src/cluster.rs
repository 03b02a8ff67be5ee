//! A cluster of `latitude` processes that tests can start, damage and repair.
//!
//! ```text
//!   start: claim ports ─▶ open links ─▶ spawn every node ─▶ init once ─▶ every node reports all nodes live
//! ```
//!
//! Each node listens on its own port, and its own region connects to that port directly. Every other region
//! connects through a link of the [`Wan`]; the node advertises the link's address with `--advertise-from`. On
//! [`Hosts`], each node has its own IP address, which all nodes and clients use.

use std::ffi::OsString;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use tokio::time::{Instant, timeout, timeout_at};

use crate::defects::Defects;
use crate::disk::Disk;
use crate::hosts::Hosts;
use crate::node::{Node, NodeConfig, POLL, Reservation};
use crate::open_files::raise_open_files_limit;
use crate::ports::Port;
use crate::process::Binary;
use crate::wan::{AP, EU, RoundTrips, US, Wan};

/// The timeout of one status request. The request is then retried.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The configuration of a cluster. The default has one node each in eu, us and ap, with
/// [`RoundTrips::published`].
#[derive(Clone, Debug)]
pub struct ClusterBuilder {
    binary: PathBuf,
    dir: PathBuf,
    /// The region of each node.
    regions: Vec<String>,
    zone: String,
    /// `None`: no links, all connections are direct.
    wan: Option<RoundTrips>,
    /// `None`: all nodes are on this host.
    hosts: Option<Hosts>,
    /// The size of each store's own disk. `None`: the stores are plain directories.
    disk_megabytes: Option<u64>,
    /// The library that injects disk and clock faults. `None`: these faults are unavailable.
    preload: Option<PathBuf>,
    /// `None`: the nodes get random ports.
    first_port: Option<u16>,
    is_fixture: bool,
    seed: u64,
    flags: Vec<OsString>,
    env: Vec<(OsString, OsString)>,
    start_within: Duration,
}

impl ClusterBuilder {
    /// A cluster of the program `binary` that keeps its stores and logs below the directory `dir`.
    pub fn new(binary: impl Into<PathBuf>, dir: impl Into<PathBuf>) -> Self {
        Self {
            binary: binary.into(),
            dir: dir.into(),
            regions: [EU, US, AP].map(str::to_owned).into(),
            zone: "a".to_owned(),
            wan: Some(RoundTrips::published()),
            hosts: None,
            disk_megabytes: None,
            preload: None,
            first_port: None,
            is_fixture: false,
            seed: 0,
            flags: Vec::new(),
            env: Vec::new(),
            start_within: Duration::from_secs(120),
        }
    }

    /// Replaces the program given to [`ClusterBuilder::new`]. Every start of a node reads the path again.
    #[must_use]
    pub fn binary(mut self, binary: impl Into<PathBuf>) -> Self {
        self.binary = binary.into();
        self
    }

    /// Starts one node for each entry, in this order. Repeat a region to get several nodes in it.
    #[must_use]
    pub fn nodes_in(mut self, regions: &[&str]) -> Self {
        self.regions = regions.iter().map(|&region| region.to_owned()).collect();
        self
    }

    /// Sets the zone of every node. The default is `a`.
    #[must_use]
    pub fn zone(mut self, zone: &str) -> Self {
        self.zone = zone.to_owned();
        self
    }

    /// Sets the round trips between regions.
    #[must_use]
    pub fn wan(mut self, round_trips: RoundTrips) -> Self {
        self.wan = Some(round_trips);
        self
    }

    /// Disables the links. Nodes and clients then connect to every node directly, and partitions are
    /// unavailable.
    #[must_use]
    pub fn without_wan(mut self) -> Self {
        self.wan = None;
        self
    }

    /// Starts each node on its own host, which is named after the node. Connections are direct.
    #[must_use]
    pub fn on_hosts(mut self, hosts: &Hosts) -> Self {
        self.hosts = Some(hosts.clone());
        self.without_wan()
    }

    /// Gives each store its own disk, which can fill up and lose power. Requires root.
    #[must_use]
    pub fn disks(mut self, megabytes: u64) -> Self {
        self.disk_megabytes = Some(megabytes);
        self
    }

    /// Loads the library of `latitude-preload` into each node, so that its machine can have [defects](Defects).
    #[must_use]
    pub fn preload(mut self, library: impl Into<PathBuf>) -> Self {
        self.preload = Some(library.into());
        self
    }

    /// Gives the nodes consecutive ports from this one. By default, their ports are random.
    #[must_use]
    pub fn first_port(mut self, port: Option<u16>) -> Self {
        self.first_port = port;
        self
    }

    /// Starts the nodes with `--fixture`, so that they end with this process, even after SIGKILL.
    #[must_use]
    pub fn fixture(mut self) -> Self {
        self.is_fixture = true;
        self.flags(["--fixture"])
    }

    /// Sets the random seed for the jitter of the links.
    #[must_use]
    pub fn seed(mut self, seed: u64) -> Self {
        self.seed = seed;
        self
    }

    /// Appends flags to the `start` command of every node.
    #[must_use]
    pub fn flags(mut self, flags: impl IntoIterator<Item = impl Into<OsString>>) -> Self {
        self.flags.extend(flags.into_iter().map(Into::into));
        self
    }

    /// Sets an environment variable for every node.
    #[must_use]
    pub fn env(mut self, name: impl Into<OsString>, value: impl Into<OsString>) -> Self {
        self.env.push((name.into(), value.into()));
        self
    }

    /// Sets `--detours` through its variable, which older releases ignore.
    #[must_use]
    pub fn detours(self, setting: &str) -> Self {
        self.env("LATITUDE_DETOURS", setting)
    }

    /// Sets the time limit of the whole start; two minutes by default.
    #[must_use]
    pub fn start_within(mut self, limit: Duration) -> Self {
        self.start_within = limit;
        self
    }

    /// Starts the nodes, forms the cluster, and waits until every node reports every node live.
    ///
    /// # Errors
    /// If a node's store already exists, a process fails to start or exits, `init` fails, or the start times
    /// out. The error includes the end of the node's log. All started processes are killed.
    pub async fn start(self) -> Result<Cluster> {
        ensure!(!self.regions.is_empty(), "a cluster needs at least one node");
        raise_open_files_limit();
        fs::create_dir_all(&self.dir)
            .with_context(|| format!("cannot create {}", self.dir.display()))?;
        let deadline = Instant::now() + self.start_within;

        let mut reservations = Vec::new();
        for index in 0..self.regions.len() {
            reservations.push(self.reserve_address(index).await?);
        }
        // The cluster numbers its first nodes in the text order of their addresses. Sort them so that our
        // names match its ids.
        reservations.sort_by_key(|reservation| reservation.address.to_string());
        let addresses: Vec<SocketAddr> =
            reservations.iter().map(|reservation| reservation.address).collect();
        let places: Vec<_> = self.regions.iter().cloned().zip(addresses.iter().copied()).collect();
        let wan = match &self.wan {
            Some(round_trips) => Some(Wan::open(&places, round_trips, self.seed).await?),
            None => None,
        };
        let configs = self.configs(&addresses, wan.as_ref());
        for config in &configs {
            fs::create_dir(&config.store)
                .with_context(|| format!("cannot create the store {}", config.store.display()))?;
        }

        let mut nodes = Vec::new();
        for (config, reservation) in configs.into_iter().zip(reservations) {
            nodes.push(self.node(config, reservation).await?);
        }
        let cluster = Cluster { nodes, wan, builder: self };
        for node in &cluster.nodes {
            node.start().await?;
        }
        for node in &cluster.nodes {
            node.await_listening(deadline).await?;
        }
        cluster.init(deadline).await?;
        cluster.await_live(deadline).await?;
        Ok(cluster)
    }

    fn configs(&self, addresses: &[SocketAddr], wan: Option<&Wan>) -> Vec<NodeConfig> {
        let reach = |target: usize, source: &str| match wan {
            Some(wan) => wan.address_of(target, source),
            None => addresses[target],
        };
        let config = |(index, region): (usize, &String)| {
            let elsewhere = wan.into_iter().flat_map(Wan::regions).filter(|other| other != region);
            NodeConfig {
                name: format!("n{}", index + 1),
                region: region.clone(),
                zone: self.zone.clone(),
                store: self.dir.join(format!("n{}", index + 1)),
                listen: addresses[index],
                advertise_from: elsewhere
                    .map(|other| (other.to_owned(), reach(index, other)))
                    .collect(),
                join: (0..addresses.len()).map(|target| reach(target, region)).collect(),
            }
        };
        self.regions.iter().enumerate().map(config).collect()
    }

    /// Reserves an address for the node `index`.
    async fn reserve_address(&self, index: usize) -> Result<Reservation> {
        if let Some(hosts) = &self.hosts {
            let address = hosts.add(&format!("n{}", index + 1)).await?;
            return Ok(Reservation { address, _port: None });
        }
        let port = match self.first_port {
            Some(first) => {
                let port = u16::try_from(usize::from(first) + index)?;
                Port::exactly(port).with_context(|| format!("cannot use the port {port}"))?
            }
            None => Port::draw().context("cannot find a free port")?,
        };
        Ok(Reservation { address: port.address(), _port: Some(port) })
    }

    async fn node(&self, config: NodeConfig, reservation: Reservation) -> Result<Node> {
        let mut start = Binary {
            path: self.binary.clone(),
            args: config.start_args().into_iter().chain(self.flags.iter().cloned()).collect(),
            env: self.env.clone(),
            holds_input: self.is_fixture,
        };
        if let Some(hosts) = &self.hosts {
            // Only this process reaches the hosts' network. The previous release would reject the flag.
            start = hosts.program_on(&config.name, start.env("LATITUDE_INSECURE", "true"));
        }
        let path = |suffix: &str| self.dir.join(format!("{}.{suffix}", config.name));
        let defects = match &self.preload {
            Some(library) => {
                let defects = Defects::none(&path("defects"))?;
                start.env.extend(defects.env(library));
                Some(defects)
            }
            None => None,
        };
        let (log, image) = (path("log"), path("disk"));
        let disk = match self.disk_megabytes {
            Some(megabytes) => Some(Disk::create(&image, &config.store, megabytes).await?),
            None => None,
        };
        Ok(Node::new(config, start, log, disk, defects, reservation))
    }
}

/// Counts the entries of `nodes` whose `live` is true in the output of `admin status --output json`. Returns
/// `None` if the output has another format.
fn live_nodes(status: &[u8]) -> Option<usize> {
    let status: serde_json::Value = serde_json::from_slice(status).ok()?;
    let nodes = status.get("nodes")?.as_array()?;
    Some(nodes.iter().filter(|node| node.get("live") == Some(&true.into())).count())
}

/// Whether the status reports no under-replicated range. Elections after a fault keep a cluster unhealthy for
/// a minute, and tests need not wait for that.
fn has_all_replicas(status: &[u8]) -> bool {
    let status: serde_json::Value = serde_json::from_slice(status).unwrap_or_default();
    status["health"]["under_replicated"].as_array().is_some_and(Vec::is_empty)
}

/// A running cluster. Dropping it kills its nodes and closes its links; stores and logs stay.
#[derive(Debug)]
pub struct Cluster {
    nodes: Vec<Node>,
    wan: Option<Wan>,
    /// The configuration of the current nodes.
    builder: ClusterBuilder,
}

impl Cluster {
    /// Starts another node in a region that already has one. Returns its index once every node reports every
    /// node live.
    ///
    /// # Errors
    /// The same as [`ClusterBuilder::start`].
    pub async fn add_node(&mut self, region: &str) -> Result<usize> {
        let deadline = Instant::now() + self.builder.start_within;
        let reservation = self.builder.reserve_address(self.nodes.len()).await?;
        self.builder.regions.push(region.to_owned());
        if let (Some(wan), Some(round_trips)) = (&mut self.wan, &self.builder.wan) {
            wan.add(region, reservation.address, round_trips, self.builder.seed).await?;
        }
        let mut addresses: Vec<SocketAddr> = self.nodes.iter().map(Node::address).collect();
        addresses.push(reservation.address);
        let config = self.builder.configs(&addresses, self.wan.as_ref()).pop();
        let config = config.context("the new node has no configuration")?;
        if self.builder.disk_megabytes.is_some() {
            fs::create_dir(&config.store)?;
        }
        let node = self.builder.node(config, reservation).await?;
        node.start().await?;
        node.await_listening(deadline).await?;
        self.nodes.push(node);
        self.await_live(deadline).await?;
        Ok(self.nodes.len() - 1)
    }

    /// Kills the last node and deletes its store. The next added node reuses its name and appends to its log
    /// file.
    ///
    /// # Errors
    /// If there is no node, or its files cannot be deleted.
    pub async fn remove_last_node(&mut self) -> Result<()> {
        let node = self.nodes.pop().context("the cluster has no node")?;
        node.kill9().await?;
        self.builder.regions.pop();
        if let Some(wan) = &mut self.wan {
            wan.remove_last();
        }
        let store = node.store().to_owned();
        if node.defects().is_some() {
            fs::remove_file(store.with_extension("defects"))?;
        }
        if node.disk().is_some() {
            fs::remove_file(store.with_extension("disk"))?;
        }
        // Dropping the node unmounts its disk.
        drop(node);
        Ok(fs::remove_dir_all(store)?)
    }

    /// Returns the node at `index`; index 0 is `n1`. Panics if there is no such node.
    pub fn node(&self, index: usize) -> &Node {
        &self.nodes[index]
    }

    /// Every node.
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// The hosts of the nodes. `None` if all are on this host.
    pub fn hosts(&self) -> Option<&Hosts> {
        self.builder.hosts.as_ref()
    }

    /// The links between regions. `None` if the cluster has no links.
    pub fn wan(&self) -> Option<&Wan> {
        self.wan.as_ref()
    }

    /// The directory of the stores and logs.
    pub fn dir(&self) -> &Path {
        &self.builder.dir
    }

    /// The addresses for a client in `region`, in the order of the nodes: direct for its own region, through
    /// links for the others. Panics if the cluster has links and no node is in `region`.
    pub fn client_addresses(&self, region: &str) -> Vec<SocketAddr> {
        let address = |index: usize| match &self.wan {
            Some(wan) => wan.address_of(index, region),
            None => self.nodes[index].address(),
        };
        (0..self.nodes.len()).map(address).collect()
    }

    /// Simulates a power failure of these nodes: kills their processes and discards all unsynced data. A node
    /// that has already exited also loses its unsynced data.
    ///
    /// # Errors
    /// If the cluster was built without [disks](ClusterBuilder::disks), or a command fails.
    pub async fn lose_power(&self, nodes: &[usize]) -> Result<()> {
        for &node in nodes {
            if self.nodes[node].pid().await.is_some() {
                self.nodes[node].pause().await?;
            }
        }
        for &node in nodes {
            let disk = self.nodes[node].disk().context("the cluster was built without disks")?;
            disk.save_synced().await?;
        }
        for &node in nodes {
            self.nodes[node].kill9().await?;
            let disk = self.nodes[node].disk().context("the cluster was built without disks")?;
            disk.restore_synced().await?;
        }
        Ok(())
    }

    /// Waits until every node answers and reports every node live.
    ///
    /// # Errors
    /// If a node's process has exited, or not all nodes are live within `limit`. The error includes the
    /// node's last reply and the end of its log.
    pub async fn live_within(&self, limit: Duration) -> Result<()> {
        self.await_live(Instant::now() + limit).await
    }

    /// Builds a `latitude` command with the nodes' environment, which may specify certificates.
    fn command<const N: usize>(&self, args: [&str; N]) -> Binary {
        let env = self.builder.env.clone();
        Binary { env, ..Binary::new(&self.builder.binary).args(args) }
    }

    async fn init(&self, deadline: Instant) -> Result<()> {
        let first = &self.nodes[0];
        let init = self.command(["init", "--to", &first.address().to_string()]);
        let output = match timeout_at(deadline, init.command().output()).await {
            Ok(output) => {
                output.with_context(|| format!("cannot run {}", self.builder.binary.display()))?
            }
            Err(_) => return Err(first.with_log_tail(anyhow!("init timed out"))),
        };
        if !output.status.success() {
            return Err(first.with_log_tail(anyhow!("init failed: {}", describe(&output))));
        }
        Ok(())
    }

    async fn await_live(&self, deadline: Instant) -> Result<()> {
        for node in &self.nodes {
            loop {
                node.ensure_running().await?;
                let Err(error) = self.all_live_at(node).await else { break };
                if Instant::now() >= deadline {
                    return Err(node.with_log_tail(
                        error.context("timed out waiting for all nodes to be live"),
                    ));
                }
                tokio::time::sleep(POLL).await;
            }
        }
        Ok(())
    }

    /// Requests the status from one node, and fails unless it reports all nodes live.
    async fn all_live_at(&self, node: &Node) -> Result<()> {
        let to = node.address().to_string();
        let status = self.command(["admin", "status", "--to", &to, "--output", "json"]);
        let output = timeout(REQUEST_TIMEOUT, status.command().output())
            .await
            .map_err(|_| anyhow!("status timed out"))??;
        let is_ready = output.status.success() || has_all_replicas(&output.stdout);
        ensure!(is_ready, "status failed: {}", describe(&output));
        let live = live_nodes(&output.stdout)
            .with_context(|| format!("status has an unexpected format: {}", describe(&output)))?;
        ensure!(live == self.nodes.len(), "{live} of {} nodes are live", self.nodes.len());
        Ok(())
    }
}

/// The status and output of a command, for an error.
fn describe(output: &Output) -> String {
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    format!("{}: {} {}", output.status, stdout.trim(), stderr.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_nodes_with_live_true_are_counted() {
        let status = br#"{"nodes": [{"live": true}, {"live": false}, {"id": 3}, {"live": true}]}"#;
        assert_eq!(live_nodes(status), Some(2));
        assert_eq!(live_nodes(b"{}"), None);
        assert_eq!(live_nodes(b"not initialized"), None);
    }
}
