//! A wide-area network between regions. Each region has one link to each node in another region.
//!
//! ```text
//!   from eu:  n1 direct            n2 by link eu▶n2      n3 by link eu▶n3
//!   from us:  n1 by link us▶n1     n2 direct             n3 by link us▶n3     …
//! ```
//!
//! Latencies and partitions apply between regions, because a node advertises one address to all nodes and
//! clients of a region. To partition single nodes, give each its own region.
//!
//! The link eu▶n2 also carries the replies of n2 on connections that were opened in eu. Bytes from eu to us
//! therefore travel forth on the links eu▶us and back on the links us▶eu. A one-way cut affects both sets of
//! links, and both share one bandwidth.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use crate::line::{Bandwidth, Line};
use crate::link::{Link, LinkOptions};
use crate::way::{Way, WayCounts};

/// Europe, in the published layout.
pub const EU: &str = "eu";
/// The United States, in the published layout.
pub const US: &str = "us";
/// Asia-Pacific, in the published layout.
pub const AP: &str = "ap";

/// Round trips between regions, equal in both directions. Zero for pairs that are not set and within a region.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RoundTrips(BTreeMap<(String, String), Duration>);

impl RoundTrips {
    /// The round trips of Latitude's published measurements: eu–us 80 ms, us–ap 150 ms, eu–ap 220 ms.
    pub fn published() -> Self {
        Self::default()
            .with(EU, US, Duration::from_millis(80))
            .with(US, AP, Duration::from_millis(150))
            .with(EU, AP, Duration::from_millis(220))
    }

    /// Sets the round trip between `a` and `b`.
    #[must_use]
    pub fn with(mut self, a: &str, b: &str, round_trip: Duration) -> Self {
        self.0.insert(unordered(a, b), round_trip);
        self
    }

    /// The round trip between `a` and `b`.
    pub fn between(&self, a: &str, b: &str) -> Duration {
        self.0.get(&unordered(a, b)).copied().unwrap_or_default()
    }
}

fn unordered(a: &str, b: &str) -> (String, String) {
    (a.min(b).to_owned(), a.max(b).to_owned())
}

/// A wide-area network, open until it is dropped.
///
/// Methods that take a region panic if no node is in it, because the caller chose the regions.
#[derive(Clone, Debug)]
pub struct Wan {
    nodes: Vec<(String, SocketAddr)>,
    /// The links by source region and target index. There are none within a region.
    links: BTreeMap<(String, usize), Link>,
    /// The lines by sending and receiving region.
    lines: BTreeMap<(String, String), Line>,
}

impl Wan {
    /// Opens the links between nodes, each given as its region and address. `seed` is the random seed for
    /// jitter.
    ///
    /// # Errors
    /// If a link cannot listen.
    pub async fn open(
        nodes: &[(String, SocketAddr)],
        round_trips: &RoundTrips,
        seed: u64,
    ) -> io::Result<Self> {
        let regions: BTreeSet<&String> = nodes.iter().map(|(region, _)| region).collect();
        let mut wan =
            Self { nodes: nodes.to_vec(), links: BTreeMap::new(), lines: BTreeMap::new() };
        for source in regions {
            for (target, (region, address)) in nodes.iter().enumerate() {
                if region != source {
                    let link = wan.open_link(source, region, *address, round_trips, seed).await?;
                    wan.links.insert((source.clone(), target), link);
                }
            }
        }
        Ok(wan)
    }

    /// Adds a node in a region that already has one, and opens the links to it.
    ///
    /// # Errors
    /// If a link cannot listen.
    pub async fn add(
        &mut self,
        region: &str,
        address: SocketAddr,
        round_trips: &RoundTrips,
        seed: u64,
    ) -> io::Result<()> {
        self.assert_known(region);
        let target = self.nodes.len();
        let sources: Vec<_> = self.regions().into_iter().map(str::to_owned).collect();
        for source in sources.into_iter().filter(|source| source != region) {
            let link = self.open_link(&source, region, address, round_trips, seed).await?;
            self.links.insert((source, target), link);
        }
        self.nodes.push((region.to_owned(), address));
        Ok(())
    }

    /// Removes the last node, and the links to it.
    pub(crate) fn remove_last(&mut self) {
        self.nodes.pop();
        self.links.retain(|(_, target), _| *target < self.nodes.len());
    }

    /// The regions, sorted by name.
    pub fn regions(&self) -> Vec<&str> {
        let regions: BTreeSet<&str> = self.nodes.iter().map(|(region, _)| &region[..]).collect();
        regions.into_iter().collect()
    }

    /// The address that nodes and clients in `source` use for the node `target` (counted from 0).
    pub fn address_of(&self, target: usize, source: &str) -> SocketAddr {
        match self.link(source, target) {
            Some(link) => link.address(),
            None => self.nodes[target].1,
        }
    }

    /// The link from `source` to the node `target` (counted from 0). `None` within a region.
    pub fn link(&self, source: &str, target: usize) -> Option<&Link> {
        self.assert_known(source);
        assert!(target < self.nodes.len(), "unknown node {target}");
        self.links.get(&(source.to_owned(), target))
    }

    /// All links between two regions, in both directions.
    pub fn links_between(&self, a: &str, b: &str) -> Vec<&Link> {
        let mut links = self.links_from(a, b);
        links.extend(self.links_from(b, a));
        links
    }

    /// Sets the round trip between two regions, also for bytes in flight.
    pub fn set_round_trip(&self, a: &str, b: &str, round_trip: Duration) {
        for link in self.links_between(a, b) {
            link.set_round_trip(round_trip);
        }
    }

    /// Sets the bandwidth of each direction between two different regions. All their nodes and clients share it.
    pub fn set_bandwidth(&self, a: &str, b: &str, bandwidth: Bandwidth) {
        self.line(a, b).set_bandwidth(bandwidth);
        self.line(b, a).set_bandwidth(bandwidth);
    }

    /// The bandwidth from one region to another.
    pub fn bandwidth(&self, from: &str, to: &str) -> Bandwidth {
        self.line(from, to).bandwidth()
    }

    /// Counts the bytes from one region to another, requests and replies alike.
    pub fn counts(&self, from: &str, to: &str) -> WayCounts {
        let mut total = WayCounts::default();
        for counts in self.ways(from, to).into_iter().map(Way::counts) {
            total.taken += counts.taken;
            total.delivered += counts.delivered;
        }
        total
    }

    /// Separates two groups of regions: no byte passes between them. Regions in neither group still reach both.
    pub fn partition(&self, these: &[&str], those: &[&str]) {
        for a in these {
            for b in those {
                self.cut_one_way(a, b);
                self.cut_one_way(b, a);
            }
        }
    }

    /// Separates a region from all others.
    pub fn isolate(&self, region: &str) {
        self.assert_known(region);
        let others: Vec<&str> =
            self.regions().into_iter().filter(|other| *other != region).collect();
        self.partition(&[region], &others);
    }

    /// Stops bytes from `from` to `to`, requests and replies alike. The other direction is not affected.
    pub fn cut_one_way(&self, from: &str, to: &str) {
        self.ways(from, to).into_iter().for_each(Way::cut);
    }

    /// Cuts the connections that `from` opens to `to`. Those that `to` opens keep working.
    pub fn add_firewall(&self, from: &str, to: &str) {
        self.links_from(from, to).into_iter().for_each(Link::cut);
    }

    /// [Drops large packets](Way::drop_large_packets) in both directions between two regions.
    pub fn drop_large_packets(&self, a: &str, b: &str) {
        self.ways(a, b).into_iter().chain(self.ways(b, a)).for_each(Way::drop_large_packets);
    }

    /// Heals both directions between two regions.
    pub fn heal(&self, a: &str, b: &str) {
        for way in self.ways(a, b).into_iter().chain(self.ways(b, a)) {
            way.heal();
        }
    }

    /// Heals every cut.
    pub fn heal_all(&self) {
        self.links.values().for_each(Link::heal);
    }

    /// Resets every connection between two regions.
    pub fn reset(&self, a: &str, b: &str) {
        self.links_between(a, b).into_iter().for_each(Link::reset);
    }

    /// [Strands](Link::strand) every open connection between two regions. New connections are not affected.
    pub fn strand(&self, a: &str, b: &str) {
        self.links_between(a, b).into_iter().for_each(Link::strand);
    }

    /// Opens a link from `source` to the node at `address` in `region`.
    async fn open_link(
        &mut self,
        source: &str,
        region: &str,
        address: SocketAddr,
        round_trips: &RoundTrips,
        seed: u64,
    ) -> io::Result<Link> {
        let seed = seed.wrapping_mul(1_000_003).wrapping_add(self.links.len() as u64);
        let [forth, back] = [(source, region), (region, source)].map(|(from, to)| {
            self.lines.entry((from.to_owned(), to.to_owned())).or_default().clone()
        });
        let link =
            Link::open_on(LinkOptions { seed, ..LinkOptions::to(address) }, forth, back).await?;
        link.set_round_trip(round_trips.between(source, region));
        Ok(link)
    }

    fn line(&self, from: &str, to: &str) -> &Line {
        let line = self.lines.get(&(from.to_owned(), to.to_owned()));
        line.unwrap_or_else(|| panic!("no line leads from {from} to {to}"))
    }

    /// The directions of all links that carry bytes from one region to another.
    fn ways(&self, from: &str, to: &str) -> Vec<&Way> {
        let requests = self.links_from(from, to).into_iter().map(Link::forth);
        let replies = self.links_from(to, from).into_iter().map(Link::back);
        requests.chain(replies).collect()
    }

    /// The links from `source` to the nodes of `region`.
    fn links_from(&self, source: &str, region: &str) -> Vec<&Link> {
        self.assert_known(source);
        self.assert_known(region);
        let here = |from: &str, target: usize| from == source && self.nodes[target].0 == region;
        let links = self.links.iter().filter(|((from, target), _)| here(from, *target));
        links.map(|(_, link)| link).collect()
    }

    fn assert_known(&self, region: &str) {
        assert!(self.nodes.iter().any(|(known, _)| known == region), "unknown region {region}");
    }
}
