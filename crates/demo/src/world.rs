//! The cluster as the demo uses it: a site for each region, and the ranges of the keyspace.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use latitude_client::wire::{CreateKeyspaceRequest, RangeStatus, ValueType};
use latitude_client::{Client, Keyspace, Level, NodeId, RangeId};
use latitude_testbed::{AP, Cluster, ClusterBuilder, EU, Node, RoundTrips, US};
use tokio::time::{Instant, sleep};

use crate::PlaygroundArgs;
use crate::zones::Zone;

/// The keyspace of the demo.
pub(crate) const KEYSPACE: &str = "zones";

/// The keys at which ranges are split. The ranges have about the same number of zones, and small continents stay whole.
const SPLIT_AT: [&str; 8] =
    ["America/", "America/I", "America/P", "Asia/", "Asia/M", "Atlantic/", "Europe/", "Pacific/"];

/// The value of `--round-trip-max`: the longest simulated round trip, 220 ms, plus a margin.
const ROUND_TRIP_MAX: &str = "250ms";

/// The timeout of an operation. It is longer than an election, so that operations succeed during a failover.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(20);

/// How long to wait for the preferred replicas to become leaders. After that, the demo accepts any leader.
pub(crate) const SETTLE_MAX: Duration = Duration::from_secs(15);

/// The timeout of all other polling loops.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(45);

pub(crate) const POLL: Duration = Duration::from_millis(100);

/// A node, and a client in the same region.
pub(crate) struct Site {
    /// The region's name.
    pub(crate) region: String,
    /// The node's id.
    pub(crate) node: NodeId,
    /// The client. It reaches other regions with the same latency as the node.
    pub(crate) client: Client,
}

impl Site {
    /// The keyspace, with requests at this level.
    pub(crate) fn keyspace(&self, level: Level) -> Keyspace {
        self.client.keyspace(KEYSPACE).with_level(level)
    }
}

/// A running cluster of one node in each of three regions.
pub(crate) struct World {
    /// The path of `latitude`.
    pub(crate) program: PathBuf,
    /// The processes, and the network between them.
    pub(crate) cluster: Cluster,
    /// In the order of the cluster's nodes.
    pub(crate) sites: Vec<Site>,
}

impl World {
    /// Starts a cluster of the program `latitude`, with stores and logs below `dir`.
    pub(crate) async fn start(latitude: &Path, dir: &Path, args: PlaygroundArgs) -> Result<Self> {
        let mut builder = ClusterBuilder::new(latitude, dir)
            .wan(RoundTrips::published())
            .flags(["--round-trip-max", ROUND_TRIP_MAX])
            .flags(args.adversary.then_some("--adversary"))
            .first_port(args.port)
            .start_within(WAIT_MAX);
        if args.is_for_tests() {
            // The first node leads `default`. The rebalancer keeps it there, because us is the central region.
            builder = builder.nodes_in(&[US, EU, AP]);
        }
        if args.fixture {
            builder = builder.fixture();
        }
        let cluster = builder.start().await?;
        let mut world = Self { program: latitude.to_owned(), cluster, sites: Vec::new() };
        for index in 0..world.cluster.nodes().len() {
            world.add_site(index).await?;
        }
        Ok(world)
    }

    async fn add_site(&mut self, index: usize) -> Result<()> {
        let node = self.cluster.node(index);
        let region = node.region().to_string();
        let client = Client::builder()
            .seeds(self.cluster.client_addresses(&region).iter().map(ToString::to_string))
            .region(&region)
            .timeout(OPERATION_TIMEOUT)
            .build()
            // The latency shown for one operation must not include waiting for an earlier one.
            .without_session();
        let id = NodeId(client.status_of(&node.address().to_string()).await?.node);
        self.sites.push(Site { region, node: id, client });
        Ok(())
    }

    /// Starts another node in the region of a site. Returns the index of the new site.
    pub(crate) async fn grow(&mut self, site: usize) -> Result<usize> {
        let region = self.sites[site].region.clone();
        let index = self.cluster.add_node(&region).await?;
        self.add_site(index).await?;
        Ok(index)
    }

    /// Creates the keyspace. Each range has three replicas, spread over the regions.
    pub(crate) async fn create_keyspace(&self) -> Result<()> {
        let request = CreateKeyspaceRequest {
            name: KEYSPACE.to_string(),
            r#type: ValueType::Register as i32,
            split_at: SPLIT_AT.iter().map(|key| key.as_bytes().into()).collect(),
            ..CreateKeyspaceRequest::default()
        };
        let created = self.sites[0].client.admin().create_keyspace(request).await;
        created.context("cannot create the keyspace")?;
        Ok(())
    }

    /// Returns the ranges with their zones, once each has a leader. Waits a while for the preferred leaders.
    pub(crate) async fn settled_ranges(&self, zones: &[Zone]) -> Result<Vec<Range>> {
        let started = Instant::now();
        loop {
            let ranges = self.ranges(0).await?;
            let settled = ranges.iter().all(|range| {
                range.replicas.first().is_some_and(|first| first.node == range.leader)
            });
            let led = !ranges.is_empty() && ranges.iter().all(|range| range.leader != 0);
            if led && (settled || started.elapsed() > SETTLE_MAX) {
                return ranges.iter().map(|status| Range::new(status, zones)).collect();
            }
            ensure!(started.elapsed() < WAIT_MAX, "a range elected no leader within {WAIT_MAX:?}");
            sleep(POLL).await;
        }
    }

    /// Waits a while for the rebalancer to move all leaders to the central region, and returns the ranges.
    pub(crate) async fn centred_ranges(&self, zones: &[Zone]) -> Result<Vec<Range>> {
        let started = Instant::now();
        let is_central = |range: &Range| {
            self.sites.iter().any(|site| site.node == range.leader && site.region == US)
        };
        loop {
            let ranges = self.settled_ranges(zones).await?;
            if ranges.iter().all(is_central) || started.elapsed() > WAIT_MAX {
                return Ok(ranges);
            }
            sleep(POLL).await;
        }
    }

    /// The ranges of the keyspace as seen by the node of a site, in the order of their keys.
    pub(crate) async fn ranges(&self, site: usize) -> Result<Vec<RangeStatus>> {
        let mut ranges = self.new_client(site).admin().ranges(KEYSPACE).await?;
        ranges.sort_by(|a, b| a.start.cmp(&b.start));
        Ok(ranges)
    }

    /// A client that knows only the node of a site, so it cannot send its first admin request to another one.
    pub(crate) fn new_client(&self, site: usize) -> Client {
        Client::builder()
            .seeds([self.cluster.node(site).address().to_string()])
            .region(&self.sites[site].region)
            .build()
    }

    /// The process of a site's node.
    pub(crate) fn process(&self, site: usize) -> &Node {
        self.cluster.node(site)
    }

    /// Returns the site of a node.
    pub(crate) fn site_of(&self, node: NodeId) -> Result<usize> {
        match self.sites.iter().position(|site| site.node == node) {
            Some(site) => Ok(site),
            None => bail!("a receipt names {node}, which is not in the cluster"),
        }
    }

    /// The name of a node with its region: `n1 eu`.
    pub(crate) fn name(&self, site: usize) -> String {
        let site = &self.sites[site];
        format!("{} {}", site.node, site.region)
    }

    /// Waits until a restarted node has applied, in every range, everything that the node of another site had
    /// applied at the time of the call.
    pub(crate) async fn caught_up(&self, site: usize, other: usize) -> Result<()> {
        let started = Instant::now();
        let goal = self.ranges(other).await?;
        loop {
            let ranges = self.ranges(site).await.unwrap_or_default();
            let is_applied = |goal: &RangeStatus| {
                ranges.iter().any(|range| {
                    range.range_id == goal.range_id && range.applied_index >= goal.applied_index
                })
            };
            if goal.iter().all(is_applied) {
                return Ok(());
            }
            ensure!(
                started.elapsed() < WAIT_MAX,
                "{} has not caught up within {WAIT_MAX:?}",
                self.name(site)
            );
            sleep(POLL).await;
        }
    }

    /// Kills every node and waits until they are gone.
    pub(crate) async fn stop(self) -> Result<()> {
        for node in self.cluster.nodes() {
            node.kill9().await?;
        }
        Ok(())
    }
}

/// A range of the keyspace with its zones; at least one.
#[derive(Clone, Debug)]
pub(crate) struct Range {
    /// The range's id.
    pub(crate) id: RangeId,
    /// The leader when the range was read.
    pub(crate) leader: NodeId,
    /// The zones in the range, sorted by name.
    pub(crate) zones: Vec<Zone>,
}

impl Range {
    fn new(status: &RangeStatus, zones: &[Zone]) -> Result<Self> {
        let inside = |zone: &&Zone| {
            let name = zone.name.as_bytes();
            name >= &status.start[..] && status.end.as_ref().is_none_or(|end| name < &end[..])
        };
        let zones: Vec<Zone> = zones.iter().filter(inside).cloned().collect();
        let id = RangeId(status.range_id);
        ensure!(!zones.is_empty(), "range {id} contains no zone");
        Ok(Self { id, leader: NodeId(status.leader), zones })
    }

    /// The names of its first and last zone.
    pub(crate) fn label(&self) -> String {
        let name = |zone: Option<&Zone>| zone.map_or("", |zone| &zone.name).to_string();
        format!("{} … {}", name(self.zones.first()), name(self.zones.last()))
    }
}

/// Returns the zone for request number `turn`. Consecutive requests go to consecutive ranges, so the load is
/// even.
pub(crate) fn round_robin(ranges: &[Range], turn: usize) -> &Zone {
    let zones = &ranges[turn % ranges.len()].zones;
    &zones[(turn / ranges.len()) % zones.len()]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::zones;

    /// The ranges between the split keys.
    fn ranges() -> Vec<Range> {
        let zones = zones::all().unwrap();
        (0..=SPLIT_AT.len())
            .map(|index| {
                let status = RangeStatus {
                    range_id: index as u64,
                    start: index.checked_sub(1).map_or("", |i| SPLIT_AT[i]).into(),
                    end: SPLIT_AT.get(index).map(|key| key.as_bytes().into()),
                    ..RangeStatus::default()
                };
                Range::new(&status, &zones).unwrap()
            })
            .collect()
    }

    #[test]
    fn every_zone_is_in_one_range_and_ranges_have_similar_sizes() {
        let counts: Vec<usize> = ranges().iter().map(|range| range.zones.len()).collect();
        assert_eq!(counts.iter().sum::<usize>(), 312);
        assert!(counts.iter().all(|count| (15..=60).contains(count)), "{counts:?}");
    }

    #[test]
    fn round_robin_visits_all_ranges_before_it_repeats_one() {
        let ranges = ranges();
        let names: Vec<&str> = (0..10).map(|turn| &round_robin(&ranges, turn).name[..]).collect();
        assert_eq!((names[0], names[1]), ("Africa/Abidjan", "America/Adak"));
        assert_eq!((names[8], names[9]), ("Pacific/Apia", "Africa/Algiers"));
    }
}
