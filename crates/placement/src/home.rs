//! Translates the survival goal of a home into replicas.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::geography::RoundTrips;
use crate::plan::{Keyspace, Prefer};
use crate::{NodeInfo, PerRegion, Policy, REPLICAS_DEFAULT, Unsatisfiable};

/// Smaller differences between round trips are noise.
pub(crate) const EQUALLY_NEAR: Duration = Duration::from_millis(5);

/// The loss that the ranges of a home must survive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Survive {
    /// Three voters in three zones of the home region, and no replica elsewhere.
    Zone,
    /// The leader in the home region, and a voter in each of two other regions.
    Region,
}

/// The voters of a new range of a home. Regions with live nodes come first, then the nearest, then those with few
/// replicas.
///
/// # Errors
///
/// Fails if the region is unknown, or if the nodes could not meet the goal even if all were live.
pub fn home_voters(
    nodes: &[NodeInfo],
    region: &str,
    survive: Survive,
    round_trips: &RoundTrips,
) -> Result<Policy, Unsatisfiable> {
    let regions: BTreeSet<_> = nodes.iter().map(|node| node.region.as_str()).collect();
    let at_home = nodes.iter().filter(|node| node.region == region);
    let zones: BTreeSet<_> = at_home.map(|node| node.zone.as_str()).collect();
    let list = |names: &BTreeSet<&str>| names.iter().copied().collect::<Vec<_>>().join(", ");
    let message = match survive {
        _ if zones.is_empty() => format!(
            "there is no node in region {:?}: choose one of {}",
            &region[..region.floor_char_boundary(64)],
            list(&regions)
        ),
        Survive::Zone if zones.len() < REPLICAS_DEFAULT => format!(
            "a home needs three zones to survive the loss of one, but region {region} has only {} ({}): start \
             nodes there with another --zone",
            zones.len(),
            list(&zones)
        ),
        Survive::Region if regions.len() < REPLICAS_DEFAULT => format!(
            "a home needs three regions to survive the loss of one, but the cluster has only {} ({}): start \
             nodes with another --region",
            regions.len(),
            list(&regions)
        ),
        Survive::Zone => return Ok(all_in(region)),
        Survive::Region => {
            let mut regions: Vec<_> = regions.into_iter().collect();
            regions.sort_by_cached_key(|other| {
                let there = nodes.iter().filter(|node| node.region == *other);
                let distance = round_trips.between(region, other).unwrap_or(Duration::MAX);
                let steps = distance.as_millis() / EQUALLY_NEAR.as_millis();
                (*other != region, there.map(|node| (!node.live, steps, node.replicas)).min())
            });
            let chosen = regions[..REPLICAS_DEFAULT].iter().map(|name| ((*name).to_owned(), 1));
            return PerRegion::new(chosen.collect()).map(Policy::PerRegion);
        }
    };
    Err(Unsatisfiable { message })
}

impl Keyspace {
    /// The requirements for those ranges of this keyspace that have a home.
    #[must_use]
    pub fn at_home(&self, region: &str, survive: Survive) -> Self {
        match survive {
            // Neither a repair nor a reader gets a copy elsewhere.
            Survive::Zone => Self { voters: all_in(region), ..Self::default() },
            // The other regions are not fixed, so that a repair can replace a lost one.
            Survive::Region => Self {
                prefer: Some(Prefer::Region(region.into())),
                follows_readers: self.follows_readers,
                ..Self::default()
            },
        }
    }
}

fn all_in(region: &str) -> Policy {
    let voters = PerRegion::new(vec![(region.into(), REPLICAS_DEFAULT as u32)]);
    Policy::PerRegion(voters.expect("one region with voters is a valid placement"))
}
