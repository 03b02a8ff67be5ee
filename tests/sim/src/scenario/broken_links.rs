//! The phase of a run with detours in which some links break. Each has a relay, so the probes demand a majority's service
//! at every node.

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

    fn apply(self, cluster: &mut Cluster, (from, to): (u32, u32)) {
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
    let mut links = masked_links(&layout, relays, leader, random);
    if links.is_empty() {
        return Ok(());
    }
    if random.random() {
        links.truncate(1);
    }
    let damage = Damage::draw(&layout, random);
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

/// Selects links until a further one would leave some link without a relay. With five nodes, that gives bridges, rings
/// and stars. A link of the leader is tried first.
fn masked_links(
    layout: &Layout,
    relays: Relays,
    leader: u32,
    random: &mut SmallRng,
) -> Vec<(u32, u32)> {
    let regions = (0..layout.nodes).map(|index| layout.region_of(index)).collect();
    let mut network = Network::new(relays, regions);
    let pairs = (1..=layout.nodes).flat_map(|a| (1..a).map(move |b| (a, b)));
    let mut links: Vec<_> =
        pairs.map(|(a, b)| if random.random() { (a, b) } else { (b, a) }).collect();
    links.shuffle(random);
    let at_leader = links.iter().position(|&(a, b)| a == leader || b == leader);
    links.swap(0, at_leader.unwrap_or(0));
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
