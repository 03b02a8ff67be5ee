//! A cluster under test, in a directory that is kept when the test fails.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::{Client, NodeId, RangeId, wire};
pub use latitude_jepsen::RunDir;
use latitude_jepsen::Target;
use latitude_testbed::{AP, Cluster, ClusterBuilder, EU, RoundTrips, US};
use tokio::sync::SemaphorePermit;

pub use crate::turns::turn;

/// The time limit for every wait, long enough for a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// The regions of a cluster of three, in the order of its nodes.
pub fn regions() -> [&'static str; 3] {
    [EU, US, AP]
}

/// The program under test.
///
/// # Errors
/// If it was not built. The error names the command that builds it.
pub fn binary() -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("LATITUDE_BIN") {
        let path = PathBuf::from(path);
        ensure!(path.is_file(), "LATITUDE_BIN names {}, which is not a file", path.display());
        return Ok(path);
    }
    let here = std::env::current_exe().context("cannot find the path of the test program")?;
    let beside = here.ancestors().map(|dir| dir.join("latitude")).find(|path| path.is_file());
    beside.with_context(|| {
        format!(
            "there is no program `latitude` beside {}: run `cargo build -p latitude-server --bin latitude`, or \
             name it in LATITUDE_BIN",
            here.display()
        )
    })
}

/// A cluster under test.
pub struct Fixture {
    cluster: Cluster,
    dir: RunDir,
    _turn: SemaphorePermit<'static>,
}

impl Fixture {
    /// Starts three nodes in three regions that are `round_trip` apart, with short election timeouts.
    ///
    /// # Errors
    /// If the cluster does not start.
    pub async fn three(name: &str, round_trip: Duration) -> Result<Self> {
        let round_trips = RoundTrips::default()
            .with(EU, US, round_trip)
            .with(US, AP, round_trip)
            .with(EU, AP, round_trip);
        Self::start(name, |builder| builder.wan(round_trips).flags(["--round-trip-max", "20ms"]))
            .await
    }

    /// Starts a cluster with the settings of `configure`. Waits for its [`turn`].
    ///
    /// Detours are off unless `configure` enables them, so that a cut of one link has its effect.
    ///
    /// # Errors
    /// If the cluster does not start.
    pub async fn start(
        name: &str,
        configure: impl FnOnce(ClusterBuilder) -> ClusterBuilder,
    ) -> Result<Self> {
        let turn = turn().await;
        let dir = RunDir::new(name)?;
        let builder = ClusterBuilder::new(binary()?, dir.path()).detours("off");
        let cluster = configure(builder).start().await?;
        Ok(Self { cluster, dir, _turn: turn })
    }

    /// The processes and links.
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// The directory of stores, logs and histories.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// A new client in a region. It connects to nodes as other clients of that region do.
    pub fn client(&self, region: &str) -> Client {
        let seeds =
            self.cluster.client_addresses(region).into_iter().map(|address| address.to_string());
        Client::builder().seeds(seeds).region(region).timeout(TIMEOUT).build()
    }

    /// The id that the cluster has assigned to the node with this index, counted from 0. The cluster and the
    /// testbed number nodes independently: a process called n1 need not be the node n1.
    ///
    /// # Errors
    /// If the node is unreachable.
    pub async fn number(&self, node: usize) -> Result<u32> {
        let address = self.cluster.node(node).address().to_string();
        Ok(self.client(EU).status_of(&address).await?.node)
    }

    /// Creates a keyspace of registers with `ranges` ranges, whose leaders are spread over the nodes.
    ///
    /// # Errors
    /// If the cluster refuses.
    pub async fn keyspace(&self, name: &str, ranges: u32) -> Result<wire::KeyspaceStatus> {
        self.keyspace_of(name, ranges, wire::ValueType::Register).await
    }

    /// The same as [`Fixture::keyspace`], for any type of value.
    ///
    /// # Errors
    /// If the cluster refuses.
    pub async fn keyspace_of(
        &self,
        name: &str,
        ranges: u32,
        value_type: wire::ValueType,
    ) -> Result<wire::KeyspaceStatus> {
        let request = wire::CreateKeyspaceRequest {
            name: name.to_owned(),
            ranges,
            r#type: value_type as i32,
            default_level: wire::Level::Strict as i32,
            ..wire::CreateKeyspaceRequest::default()
        };
        let made = self.client(EU).admin().create_keyspace(request).await;
        made.with_context(|| format!("cannot create the keyspace {name}"))
    }

    /// The ranges of a keyspace, as reported to a client in eu.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn ranges(&self, keyspace: &str) -> Result<Vec<wire::RangeStatus>> {
        Ok(self.client(EU).admin().ranges(keyspace).await?)
    }

    /// Waits until each of the three nodes leads at least a sixth of a keyspace's ranges. The round trips must be
    /// below 10 ms. From that distance on, the planner gathers the leaders in one region.
    ///
    /// # Errors
    /// If that does not happen in time.
    pub async fn leaders_spread(&self, keyspace: &str) -> Result<()> {
        eventually("each node leads a sixth of the ranges", async || {
            let ranges = self.ranges(keyspace).await?;
            for node in 1..=3 {
                let led = ranges.iter().filter(|range| range.leader == node).count();
                ensure!(led * 6 >= ranges.len(), "n{node} leads {led} of {}", ranges.len());
            }
            Ok(())
        })
        .await
    }

    /// Transfers the leadership of all ranges of a keyspace from the node numbered `from` to the one numbered `to`.
    ///
    /// # Errors
    /// If `from` still leads a range in the end.
    pub async fn hand_over(&self, keyspace: &str, from: u32, to: u32) -> Result<()> {
        let admin = self.client(EU).admin();
        eventually(&format!("n{from} leads no range of {keyspace}"), async || {
            let ranges = self.ranges(keyspace).await?;
            let led: Vec<_> = ranges.iter().filter(|range| range.leader == from).collect();
            for range in &led {
                admin.transfer_leader(RangeId(range.range_id), NodeId(to)).await?;
            }
            ensure!(led.is_empty(), "it leads {} ranges", led.len());
            Ok(())
        })
        .await
    }

    /// The cluster as a target for the load of `latitude-jepsen`.
    pub fn target(&self) -> Target {
        let clients = regions().map(|region| (region.to_owned(), self.client(region)));
        let nodes = self.cluster.nodes().iter();
        let nodes = nodes.map(|node| (node.name().to_owned(), node.address().to_string()));
        Target::new(clients.into(), nodes.collect())
    }

    /// Waits until every node reports every node live.
    ///
    /// # Errors
    /// If that does not happen in time.
    pub async fn live(&self) -> Result<()> {
        self.cluster.live_within(TIMEOUT).await
    }

    /// Stops the cluster and removes its directory, after a test that passed.
    pub fn passed(self) {
        let Self { cluster, dir, _turn } = self;
        drop(cluster);
        dir.discard();
    }
}

/// Retries until it succeeds.
///
/// # Errors
/// The last failure, if it does not succeed in time.
pub async fn eventually<T>(what: &str, attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    latitude_jepsen::target::eventually(what, TIMEOUT, attempt).await
}
