//! The cluster to measure: a new one, or one that is already running.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use latitude_client::{Builder, Client, Tls};
use latitude_testbed::{AP, Certs, Cluster, ClusterBuilder, EU, Node, RoundTrips, US};
use tempfile::TempDir;

use crate::peer::{Peer, Running};
use crate::process::Usage;
use crate::run::Progress;

/// Creating a keyspace of a thousand ranges can take minutes on a busy machine.
const CREATE_TIMEOUT: Duration = Duration::from_secs(300);

/// A cluster under measurement.
pub(crate) struct Subject {
    /// Distinguishes the programs of one run; empty if there is only one.
    pub(crate) label: String,
    /// The number of ranges to create in it; `None` for a peer, and for a cluster that was already running.
    pub(crate) ranges: Option<u32>,
    /// The addresses of its nodes; empty for a peer.
    pub(crate) addresses: Vec<String>,
    /// The regions of its nodes, if known.
    pub(crate) regions: Vec<String>,
    /// `None` if the cluster was already running.
    started: Option<StartedNodes>,
    client: Builder,
}

struct StartedNodes {
    nodes: Nodes,
    /// Dropped after the nodes, because fields are dropped in this order.
    _dir: TempDir,
}

enum Nodes {
    Latitude(Box<Cluster>),
    Peer(Running),
}

/// How the nodes of a new cluster are connected.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wiring {
    /// Directly, without TLS.
    Direct,
    /// Directly, with TLS for both nodes and clients.
    Encrypted,
    /// Through links without latency, which count bytes.
    Counted,
    /// Through links with intercontinental latencies.
    Published,
}

/// Creates a directory for the stores, which is removed on drop.
pub(crate) fn new_dir(parent: Option<&PathBuf>) -> Result<TempDir> {
    let mut temp = tempfile::Builder::new();
    temp.prefix("latitude-bench-");
    let temp = match parent {
        Some(parent) => temp.tempdir_in(parent),
        None => temp.tempdir(),
    };
    temp.context("cannot create a directory for the nodes' stores")
}

impl Subject {
    /// Wraps a cluster that is already running.
    pub(crate) fn running(addresses: &[String], client: &Builder) -> Self {
        Self {
            label: String::new(),
            ranges: None,
            addresses: addresses.to_vec(),
            regions: Vec::new(),
            started: None,
            client: client.clone(),
        }
    }

    /// Returns client settings that the cluster accepts.
    pub(crate) fn client(&self) -> Builder {
        self.client.clone()
    }

    /// Returns the settings of a client in a region, which reaches other regions through their links.
    pub(crate) fn client_in(&self, region: &str) -> Builder {
        self.client().seeds(self.addresses_from(region)).region(region)
    }

    /// Returns a client whose timeout suffices to create a keyspace with many ranges.
    pub(crate) fn creator(&self) -> Client {
        self.client().seeds(&self.addresses).timeout(CREATE_TIMEOUT).build()
    }

    /// Warns if the keyspace of a cluster that was already running does not have `wanted` ranges. This is no
    /// error, because the load of an earlier run may have split them.
    pub(crate) async fn warn_of_other_ranges(
        &self,
        keyspace: &str,
        wanted: u32,
        progress: Progress<'_>,
    ) {
        if self.started.is_some() {
            return;
        }
        match self.creator().admin().ranges(keyspace).await.map(|ranges| ranges.len()) {
            Ok(found) if found == wanted as usize => {}
            Ok(found) => progress(&format!(
                "warning: the number of ranges in the existing keyspace {keyspace} is {found}, not {wanted}: \
                 --ranges applies only to a new --keyspace"
            )),
            Err(error) => progress(&format!(
                "warning: cannot check the number of ranges in the keyspace {keyspace}: {error}"
            )),
        }
    }

    /// Starts a cluster of the program `binary` on this machine. Its stores are in a new directory below
    /// `dir`, which is removed with the cluster.
    ///
    /// # Errors
    /// If it does not start.
    pub(crate) async fn start(
        binary: &Path,
        label: String,
        dir: Option<&PathBuf>,
        nodes: usize,
        wiring: Wiring,
    ) -> Result<Self> {
        Self::start_with(binary, label, dir, nodes, wiring, &[]).await
    }

    /// The same as [`Subject::start`], with additional flags for every node.
    pub(crate) async fn start_with(
        binary: &Path,
        label: String,
        dir: Option<&PathBuf>,
        nodes: usize,
        wiring: Wiring,
        flags: &[&str],
    ) -> Result<Self> {
        if let Some(peer) = Peer::of(binary) {
            bail!(
                "{} does not support this measurement, only workloads without simulated latency",
                peer.name()
            );
        }
        ensure!(!binary.is_dir(), "{} is a directory: pass the path of a binary", binary.display());
        let temp = new_dir(dir)?;
        let regions: Vec<&str> = [EU, US, AP].into_iter().cycle().take(nodes).collect();
        let builder = ClusterBuilder::new(binary, temp.path()).nodes_in(&regions);
        // Keep the number of ranges at the configured value during the run.
        let builder = builder.flags(["--auto-split", "false"]).flags(flags);
        let mut client = Client::builder();
        let builder = match wiring {
            Wiring::Encrypted => {
                let certs = Certs::make(binary, temp.path(), &[]).await?;
                client = client.tls(Tls::client(certs.authority(), Some(certs.client("root")))?);
                builder.without_wan().certs(&certs)
            }
            Wiring::Direct => builder.without_wan(),
            Wiring::Counted => builder.wan(RoundTrips::default()),
            Wiring::Published => builder.wan(RoundTrips::published()),
        };
        let cluster = builder.start().await?;
        let addresses = cluster.nodes().iter().map(|node| node.address().to_string()).collect();
        let regions = regions.into_iter().map(str::to_string).collect();
        let started = StartedNodes { nodes: Nodes::Latitude(Box::new(cluster)), _dir: temp };
        Ok(Self { label, ranges: None, addresses, regions, started: Some(started), client })
    }

    /// Starts a peer on this machine. Its label is its name.
    ///
    /// # Errors
    /// If it does not start.
    pub(crate) async fn start_peer(
        peer: Peer,
        program: &Path,
        dir: Option<&PathBuf>,
        nodes: usize,
    ) -> Result<Self> {
        let temp = new_dir(dir)?;
        let running = peer.start(program, temp.path(), nodes).await?;
        let started = StartedNodes { nodes: Nodes::Peer(running), _dir: temp };
        let label = peer.name().to_string();
        let (addresses, regions) = (Vec::new(), Vec::new());
        Ok(Self {
            label,
            ranges: None,
            addresses,
            regions,
            started: Some(started),
            client: Client::builder(),
        })
    }

    /// Returns the cluster, if it is a Latitude cluster that this process started.
    pub(crate) fn cluster(&self) -> Option<&Cluster> {
        match &self.started.as_ref()?.nodes {
            Nodes::Latitude(cluster) => Some(cluster),
            Nodes::Peer(_) => None,
        }
    }

    /// The nodes of Latitude that this process started.
    pub(crate) fn nodes(&self) -> &[Node] {
        self.cluster().map(Cluster::nodes).unwrap_or_default()
    }

    /// Shuts instrumented nodes down gracefully, because a killed node writes no profile.
    ///
    /// # Errors
    /// If a node does not exit.
    pub(crate) async fn stop_if_profiled(&self) -> Result<()> {
        let cluster = self.cluster().filter(|_| std::env::var_os("LLVM_PROFILE_FILE").is_some());
        for node in cluster.iter().flat_map(|cluster| cluster.nodes()) {
            node.terminate(Duration::from_secs(60)).await?;
        }
        Ok(())
    }

    /// The peer, unless this is a cluster of Latitude.
    pub(crate) fn peer(&self) -> Option<&Running> {
        match &self.started.as_ref()?.nodes {
            Nodes::Latitude(_) => None,
            Nodes::Peer(running) => Some(running),
        }
    }

    /// The addresses of its nodes as seen from a region.
    pub(crate) fn addresses_from(&self, region: &str) -> Vec<String> {
        match self.cluster() {
            Some(cluster) => {
                cluster.client_addresses(region).iter().map(ToString::to_string).collect()
            }
            None => self.addresses.clone(),
        }
    }

    /// The longest round trip from a region in the published layout.
    pub(crate) fn round_trip_max(&self, region: &str) -> Duration {
        let trips = RoundTrips::published();
        self.regions.iter().map(|other| trips.between(region, other)).max().unwrap_or_default()
    }

    /// Returns the process id of each node; `None` for a cluster that was already running.
    ///
    /// # Errors
    /// If a node has exited.
    pub(crate) async fn pids(&self) -> Result<Option<Vec<u32>>> {
        if let Some(peer) = self.peer() {
            return Ok(Some(peer.pids()));
        }
        let Some(cluster) = self.cluster() else { return Ok(None) };
        let mut pids = Vec::new();
        for node in cluster.nodes() {
            let pid = node.pid().await;
            pids.push(
                pid.with_context(|| format!("{} has exited:\n{}", node.name(), node.log_tail(20)))?,
            );
        }
        Ok(Some(pids))
    }

    /// Returns the resource usage of each node; `None` for a cluster that was already running.
    ///
    /// # Errors
    /// If a node has exited.
    pub(crate) async fn usages(&self) -> Result<Option<Vec<Usage>>> {
        let Some(pids) = self.pids().await? else { return Ok(None) };
        pids.into_iter().map(Usage::of).collect::<Result<_>>().map(Some)
    }

    /// The bytes that each node has sent to other regions, if links count them.
    pub(crate) fn bytes_sent(&self) -> Option<Vec<u64>> {
        let cluster = self.cluster()?;
        let wan = cluster.wan()?;
        let sent = |index: usize| {
            let region = cluster.node(index).region();
            let targets = 0..cluster.nodes().len();
            // The node sends `forth` on connections that its region opened, and `back` on connections that
            // other regions opened.
            let opened = targets.filter_map(|target| wan.link(region, target));
            let forth = opened.map(|link| link.counts().forth.taken);
            let elsewhere = wan.regions().into_iter().filter(|viewer| *viewer != region);
            let taken = elsewhere.filter_map(|viewer| wan.link(viewer, index));
            let back = taken.map(|link| link.counts().back.taken);
            forth.chain(back).sum()
        };
        Some((0..cluster.nodes().len()).map(sent).collect())
    }
}
