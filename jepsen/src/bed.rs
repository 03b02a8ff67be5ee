//! The cluster under test. The available network faults depend on the machine:
//!
//! ```text
//!   as root    each node on a host of its own: any two nodes can be separated, packets are dropped
//!   otherwise  all on loopback, with a proxy between regions: regions can be separated
//! ```

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result};
use latitude_checker::availability::{Network, Relays};
use latitude_client::{Client, Net, Tcp, Tls};
use latitude_testbed::{AP, Certs, Cluster, ClusterBuilder, EU, Hosts, RoundTrips, US};
use tokio::time::Instant;

use crate::lossy_net::LossyNet;
use crate::nemesis::Fault;
use crate::target::Target;
use crate::usage::Sample;

/// The regions, in the order in which nodes are assigned to them.
pub const REGIONS: [&str; 3] = [EU, US, AP];

/// The size of a store's dedicated disk.
const DISK_MEGABYTES: u64 = 4_096;

/// The `--memory` of a node in a soak run.
pub const SOAK_MEMORY: &str = "256MiB";

/// The configuration of the cluster to start.
#[derive(Clone, Debug)]
pub struct ClusterSpec {
    /// The `latitude` binary under test.
    pub binary: PathBuf,
    /// The binary of an older release, with which all nodes start.
    pub old: Option<PathBuf>,
    /// The directory of stores and logs.
    pub dir: PathBuf,
    /// The number of nodes.
    pub nodes: usize,
    /// The number of regions that they are spread over.
    pub regions: usize,
    /// Hosts for the nodes. `None`: all are on loopback.
    pub hosts: Option<Hosts>,
    /// Whether each store gets a dedicated disk.
    pub has_disks: bool,
    /// Whether nodes and clients use TLS. The certificates are valid only on loopback.
    pub has_tls: bool,
    /// The library that makes syncs fail and clocks drift.
    pub preload: Option<PathBuf>,
    /// Injects a bug that the checks must find: all nodes skip their syncs shortly before a power failure.
    pub skips_syncs: bool,
    /// The nodes' setting of `--detours`.
    pub detours: Relays,
    /// Extra flags for each node.
    pub flags: Vec<String>,
}

/// A running cluster.
pub struct Bed {
    /// Its processes.
    pub cluster: Cluster,
    target: Target,
    regions: Vec<&'static str>,
    /// As in [`ClusterSpec`].
    pub skips_syncs: bool,
    upgrade: Option<Upgrade>,
    detours: Relays,
    relayed_links_max: usize,
    /// The pairs of parts whose link the current fault breaks.
    pub(crate) broken: Vec<(String, String)>,
    /// The file that the last `flip` or `truncate` has damaged.
    pub(crate) damaged: Option<PathBuf>,
    /// The network of the clients that use the SDK.
    pub(crate) lossy_net: LossyNet,
    /// Whether the kernel can drop a share of the packets.
    pub(crate) can_lose: bool,
    /// The faults that runs have injected so far.
    pub injected: Vec<Fault>,
    /// The resources that each node used between faults, by its name.
    pub usage: BTreeMap<String, Vec<Sample>>,
    started: Instant,
}

/// A pending upgrade. Nodes start through a symbolic link to their binary.
struct Upgrade {
    link: PathBuf,
    to: PathBuf,
}

impl Bed {
    /// Starts the nodes.
    ///
    /// # Errors
    /// If the cluster does not start.
    pub async fn start(spec: ClusterSpec) -> Result<Self> {
        let regions = REGIONS[..spec.regions.clamp(1, REGIONS.len())].to_vec();
        let of_nodes: Vec<&str> = regions.iter().copied().cycle().take(spec.nodes).collect();
        let (binary, upgrade) = match spec.old {
            Some(old) => {
                fs::create_dir_all(&spec.dir)?;
                let upgrade = Upgrade { link: spec.dir.join("latitude"), to: spec.binary };
                symlink(fs::canonicalize(old)?, &upgrade.link)?;
                (upgrade.link.clone(), Some(upgrade))
            }
            None => (spec.binary, None),
        };
        let relayed_links_max = relayed_links_max(&spec.flags);
        let builder = ClusterBuilder::new(&binary, &spec.dir)
            .nodes_in(&of_nodes)
            .detours(&spec.detours.to_string())
            // A node with an empty store has really lost its disk. Older releases ignore the variable.
            .env("LATITUDE_REPLACE_STORE", "true")
            .flags(spec.flags)
            .wan(RoundTrips::published());
        let builder = match &spec.hosts {
            Some(hosts) => builder.on_hosts(hosts),
            None => builder,
        };
        let builder = if spec.has_disks { builder.disks(DISK_MEGABYTES) } else { builder };
        let builder = match spec.preload {
            Some(library) => builder.preload(library),
            None => builder,
        };
        let (builder, net) = if spec.has_tls {
            fs::create_dir_all(&spec.dir)?;
            let certs = Certs::make(&binary, &spec.dir, &[]).await?;
            let tls = Tls::client(certs.authority(), Some(certs.client("root")))?;
            (builder.certs(&certs), Arc::new(tls) as Arc<dyn Net>)
        } else {
            (builder, Arc::new(Tcp) as Arc<dyn Net>)
        };
        let cluster = builder.start().await?;
        let lossy_net = LossyNet::over(Arc::clone(&net));
        let target = target(&cluster, &regions, &lossy_net).with_net(net);
        let can_lose = match cluster.hosts() {
            Some(hosts) => hosts.can_lose(cluster.node(0).name()).await,
            None => false,
        };
        Ok(Self {
            cluster,
            target,
            regions,
            skips_syncs: spec.skips_syncs,
            upgrade,
            detours: spec.detours,
            relayed_links_max,
            broken: Vec::new(),
            damaged: None,
            lossy_net,
            can_lose,
            injected: Vec::new(),
            usage: BTreeMap::new(),
            started: Instant::now(),
        })
    }

    /// Adds a sample of each running node to [`Bed::usage`].
    pub(crate) async fn sample_usage(&mut self) {
        for node in self.cluster.nodes() {
            let sample = Sample::take(node, self.started.elapsed()).await;
            self.usage.entry(node.name().to_owned()).or_default().extend(sample);
        }
    }

    /// Whether the nodes still run the older release.
    pub fn is_old(&self) -> bool {
        self.upgrade.is_some()
    }

    /// Makes every later node start use the release under test.
    ///
    /// # Errors
    /// If the binary does not exist.
    pub fn upgrade(&mut self) -> Result<()> {
        if let Some(Upgrade { link, to }) = self.upgrade.take() {
            fs::remove_file(&link)?;
            symlink(fs::canonicalize(to)?, link)?;
        }
        Ok(())
    }

    /// The cluster as its clients reach it.
    pub fn target(&self) -> &Target {
        &self.target
    }

    /// The panics in the logs of all nodes.
    ///
    /// # Errors
    /// If a log cannot be read.
    pub fn panics(&self) -> Result<Vec<String>> {
        let mut panics = Vec::new();
        for node in self.cluster.nodes() {
            let log = fs::read(node.log()).context("cannot read the log of a node")?;
            let log = String::from_utf8_lossy(&log);
            let lines = log.lines().filter(|line| line.contains("panicked at"));
            panics.extend(lines.map(|line| format!("{}: {line}", node.name())));
        }
        Ok(panics)
    }

    /// Returns the name and log tail of a node that has exited; `None` if all nodes are running.
    pub async fn stopped(&self) -> Option<String> {
        for node in self.cluster.nodes() {
            if node.pid().await.is_none() {
                return Some(format!(
                    "{} exited unexpectedly:\n{}",
                    node.name(),
                    node.log_tail(20)
                ));
            }
        }
        None
    }

    /// Returns the units that a partition can separate: nodes if each has its own host, otherwise regions.
    pub fn parts(&self) -> Vec<String> {
        match self.cluster.hosts() {
            Some(_) => self.cluster.nodes().iter().map(|node| node.name().to_owned()).collect(),
            None => self.regions.iter().map(|region| (*region).to_owned()).collect(),
        }
    }

    /// The names of the nodes in a part.
    pub fn nodes_in(&self, part: &str) -> Vec<String> {
        let is_in = |node: &&latitude_testbed::Node| node.name() == part || node.region() == part;
        self.cluster.nodes().iter().filter(is_in).map(|node| node.name().to_owned()).collect()
    }

    /// Whether the current fault breaks links, and detours must mask all of them.
    pub(crate) fn is_masked(&self) -> bool {
        let nodes = self.cluster.nodes();
        let regions = nodes.iter().map(|node| node.region().to_owned()).collect();
        let mut network = Network::new(self.detours, regions);
        let numbers_in = |part: &str| -> Vec<u32> {
            let names = self.nodes_in(part);
            let inside =
                (1..).zip(nodes).filter(|(_, node)| names.iter().any(|name| name == node.name()));
            inside.map(|(number, _)| number).collect()
        };
        for (from, to) in &self.broken {
            for a in numbers_in(from) {
                numbers_in(to).into_iter().for_each(|b| network.break_link(a, b));
            }
        }
        network.is_masked() && (1..=self.relayed_links_max).contains(&network.broken_links())
    }

    /// Drops everything that the first part of each pair sends to the second. Connections stay open.
    ///
    /// # Errors
    /// If a command fails.
    pub async fn cut(&self, ways: &[(String, String)]) -> Result<()> {
        if let Some(hosts) = self.cluster.hosts() {
            let ways: Vec<_> = ways.iter().map(|(from, to)| (&from[..], &to[..])).collect();
            return hosts.cut(&ways).await;
        }
        let wan = self.cluster.wan().context("the cluster has no links")?;
        ways.iter().for_each(|(from, to)| wan.cut_one_way(from, to));
        Ok(())
    }

    /// Heals all partitions.
    ///
    /// # Errors
    /// If a command fails.
    pub async fn heal(&self) -> Result<()> {
        if let Some(hosts) = self.cluster.hosts() {
            return hosts.heal().await;
        }
        self.cluster.wan().context("the cluster has no links")?.heal_all();
        Ok(())
    }
}

/// The number of links that a relay with these flags can certainly carry. Without a flag, it assumes 2 GiB.
fn relayed_links_max(flags: &[String]) -> usize {
    match flags.iter().find_map(|flag| flag.strip_prefix("--memory")) {
        None => 6,
        Some(value) if value.strip_prefix('=') == Some(SOAK_MEMORY) => 2,
        Some(_) => 1,
    }
}

fn target(cluster: &Cluster, regions: &[&str], lossy_net: &LossyNet) -> Target {
    let client = |region: &&str| {
        let seeds = cluster.client_addresses(region);
        let seeds = seeds.into_iter().map(|address| address.to_string());
        let builder = Client::builder().net(Arc::new(lossy_net.clone()));
        ((*region).to_owned(), builder.seeds(seeds).region(*region).build())
    };
    let nodes = cluster.nodes().iter();
    let nodes = nodes.map(|node| (node.name().to_owned(), node.address().to_string()));
    Target::new(regions.iter().map(client).collect(), nodes.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_of_the_nodes_limits_the_links_that_they_must_relay() {
        let flags = ["--cache-size=8MiB", "--memory=256MiB", "--memory=128MiB"];
        assert_eq!(flags.map(|flag| relayed_links_max(&[flag.to_owned()])), [6, 2, 1]);
    }
}
