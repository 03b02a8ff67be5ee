//! The phase of a run with detours in which some links break. Each has a relay, so the probes demand a majority's service
//! at every node. Other links then break while the detours of the first ones wait for their return.

use std::time::Duration;

use anyhow::{Context, Result};
use latitude_checker::availability::{
    LARGE_PACKETS_MASKED_WITHIN, MASKED_WITHIN, Network, Probe, Promise, Reach, Relays,
};
use latitude_node::Thresholds;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::ProbedRanges;
use crate::cluster::{Cluster, Layout};
use crate::links::PACKET_MAX;
use crate::seeds::derive;

type Link = (u32, u32);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Damage {
    Cut,
    OneWay,
    Firewall,
    LargePackets,
}

impl Damage {
    fn draw(layout: &Layout, random: &mut SmallRng) -> Self {
        // Large values would split small ranges, which the later probes do not expect.
        let has_small_ranges = layout.thresholds.bytes < Thresholds::default().bytes;
        match random.random_range(0..4) {
            0 => Self::OneWay,
            1 => Self::Firewall,
            2 if !has_small_ranges => Self::LargePackets,
            _ => Self::Cut,
        }
    }

    /// The time from a repair until a probe of the direct path has passed. A probe that has connected during the fault
    /// must time out first.
    fn repair_noticed_within(self) -> Duration {
        match self {
            Self::Cut | Self::Firewall => Duration::from_secs(2),
            Self::OneWay | Self::LargePackets => Duration::from_secs(5),
        }
    }

    fn apply(self, cluster: &mut Cluster, (from, to): Link) {
        match self {
            Self::Cut => cluster.partition(from, to),
            Self::OneWay => cluster.cut(from, to),
            Self::Firewall => cluster.add_firewall(from, to),
            Self::LargePackets => cluster.drop_large_packets(from, to),
        }
    }
}

/// Runs the phase on a healthy cluster, and repairs the links. Their detours may still be in use afterwards.
pub(super) fn run(
    cluster: &mut Cluster,
    relays: Relays,
    probed: ProbedRanges,
    excused: &'static [&'static str],
) -> Result<()> {
    let layout = cluster.layout().clone();
    let random = &mut SmallRng::seed_from_u64(derive(layout.seed, "broken links"));
    let leader = first_leader(cluster, probed).context("the probed range has no leader")?;
    let mut links = masked(&layout, relays, all_links(&layout, leader, random));
    let Some(&first) = links.first() else { return Ok(()) };
    if random.random() {
        links.truncate(1);
    }
    let damage = Damage::draw(&layout, random);
    break_and_probe(cluster, &links, damage, probed, excused, random)?;

    // Among three nodes, a second fault would also end the first detour.
    if layout.nodes > 3 {
        let links = masked(&layout, relays, links_that_need(first, &layout, leader, random));
        cluster.run_for(damage.repair_noticed_within())?;
        let served = break_and_probe(cluster, &links, Damage::Cut, probed, excused, random);
        served.with_context(|| format!("just after the repair of {first:?}"))?;
    }
    Ok(())
}

fn break_and_probe(
    cluster: &mut Cluster,
    links: &[Link],
    damage: Damage,
    probed: ProbedRanges,
    excused: &'static [&'static str],
    random: &mut SmallRng,
) -> Result<()> {
    let layout = cluster.layout().clone();
    let sessions_at = |node| Probe::all_at(node, layout.nodes, probed.ranges);
    let mut probes: Vec<Probe> = (1..=layout.nodes).flat_map(sessions_at).collect();
    let mut within = MASKED_WITHIN;
    if damage == Damage::LargePackets {
        within = LARGE_PACKETS_MASKED_WITHIN;
        for probe in probes.iter_mut().filter(|probe| probe.level.is_log()) {
            probe.value = (0..2 * PACKET_MAX).map(|_| random.random()).collect();
        }
    }
    // Several links can cost a leader its quorum.
    if links.len() > 1 {
        within += layout.settings().election_timeout_max;
    }
    links.iter().for_each(|link| damage.apply(cluster, *link));
    let promise =
        Promise { reach: Reach::Majority, local_within: within, log_within: within, excused };
    let served = probed.probe(cluster, probes, |_| Some(promise));
    served.with_context(|| format!("while detours must mask {damage:?} on {links:?}"))?;
    cluster.heal();
    cluster.remove_firewalls();
    cluster.carry_large_packets();
    Ok(())
}

/// The leader of the first probed range.
fn first_leader(cluster: &Cluster, probed: ProbedRanges) -> Option<u32> {
    cluster.voters(cluster.first_range(1, &probed.keyspace_of(0))?)?.first().copied()
}

/// All links in a random order, except that a link of the leader is first.
fn all_links(layout: &Layout, leader: u32, random: &mut SmallRng) -> Vec<Link> {
    let pairs = (1..=layout.nodes).flat_map(|a| (1..a).map(move |b| (a, b)));
    let mut links: Vec<_> =
        pairs.map(|(a, b)| if random.random() { (a, b) } else { (b, a) }).collect();
    links.shuffle(random);
    let at_leader = links.iter().position(|&(a, b)| a == leader || b == leader);
    links.swap(0, at_leader.unwrap_or(0));
    links
}

/// The links of a third node, except one to an end of `healed`. Without them, that node reaches the other end only
/// through `healed`. That end is the leader, if possible, and its link is first.
fn links_that_need(healed: Link, layout: &Layout, leader: u32, random: &mut SmallRng) -> Vec<Link> {
    let (end, relay) = if healed.1 == leader { (healed.1, healed.0) } else { healed };
    let mut others: Vec<_> =
        (1..=layout.nodes).filter(|node| ![end, relay].contains(node)).collect();
    others.shuffle(random);
    let third = std::mem::replace(&mut others[0], end);
    others.into_iter().map(|other| (third, other)).collect()
}

/// Keeps each link that can break without leaving some link without a relay. Of all links among five nodes, that gives
/// bridges, rings and stars.
fn masked(layout: &Layout, relays: Relays, mut links: Vec<Link>) -> Vec<Link> {
    let regions = (0..layout.nodes).map(|index| layout.region_of(index)).collect();
    let mut network = Network::new(relays, regions);
    links.retain(|&(a, b)| {
        let mut worse = network.clone();
        worse.break_link(a, b);
        let is_masked = worse.is_masked();
        if is_masked {
            network = worse;
        }
        is_masked
    });
    links
}
