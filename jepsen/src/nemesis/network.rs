//! Faults of the network.

use std::time::Duration;

use anyhow::{Context, Result};
use latitude_testbed::{Bandwidth, RoundTrips, Wan};
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use tokio::time::{Instant, sleep};

use super::processes::random_node;
use crate::bed::Bed;

/// The bandwidth of a slow host, in kbit/s: enough for heartbeats, far too little for the load.
const SLOW_KILOBITS: u32 = 300;
/// The bandwidth of a thin link, in kbit/s.
pub(super) const THIN_KILOBITS: u32 = 256;
/// The round trip of a slow link.
const SLOW_ROUND_TRIP: Duration = Duration::from_millis(800);
/// The delay of a lagging link in each direction. The way through the third region is always faster.
const LAG_MS: std::ops::RangeInclusive<u64> = 400..=2_000;
/// The time for which a flapping link is down in each period.
const FLAP_DOWN: Duration = Duration::from_secs(3);
/// The time for which it is up.
const FLAP_UP: Duration = Duration::from_secs(1);
/// The share of packets that a lossy link drops, in each direction.
const LOST_PERCENT: u8 = 10;
/// One reply in this many is dropped. Enough still arrive to open new connections.
pub(super) const REPLIES_PER_LOSS: u64 = 10;

/// The parts of the network in random order.
fn shuffled(bed: &Bed, random: &mut SmallRng) -> Vec<String> {
    let mut parts = bed.parts();
    parts.shuffle(random);
    parts
}

/// All pairs of one part from each side, in both directions.
fn between(these: &[String], those: &[String]) -> Vec<(String, String)> {
    let pair = |a: &String| those.iter().map(|b| (a.clone(), b.clone())).collect::<Vec<_>>();
    let there: Vec<_> = these.iter().flat_map(pair).collect();
    let back: Vec<_> = there.iter().map(|(a, b)| (b.clone(), a.clone())).collect();
    there.into_iter().chain(back).collect()
}

fn nodes_in(bed: &Bed, parts: &[String]) -> Vec<String> {
    parts.iter().flat_map(|part| bed.nodes_in(part)).collect()
}

async fn cut(bed: &mut Bed, ways: Vec<(String, String)>) -> Result<()> {
    bed.broken = ways;
    bed.cut(&bed.broken).await
}

/// Ends any partition.
pub(super) async fn heal(bed: &mut Bed) -> Result<()> {
    bed.broken.clear();
    bed.heal().await
}

/// Cuts one link, in one or two directions.
pub(super) async fn cut_link(
    bed: &mut Bed,
    directions: usize,
    random: &mut SmallRng,
) -> Result<Vec<String>> {
    let ends = &shuffled(bed, random)[..2];
    cut(bed, between(&ends[..1], &ends[1..])[..directions].to_vec()).await?;
    Ok(nodes_in(bed, ends))
}

/// Applies a fault of the proxy to one link.
pub(super) fn damage_link(
    bed: &mut Bed,
    damage: fn(&Wan, &str, &str),
    random: &mut SmallRng,
) -> Result<Vec<String>> {
    let ends = &shuffled(bed, random)[..2];
    damage(bed.cluster.wan().context("the cluster has no links")?, &ends[0], &ends[1]);
    bed.broken = between(&ends[..1], &ends[1..]);
    Ok(nodes_in(bed, ends))
}

/// Heals and cuts the broken link in turn.
pub(super) async fn flap(bed: &Bed, time: Duration) -> Result<()> {
    let began = Instant::now();
    while began.elapsed() < time {
        sleep(FLAP_DOWN).await;
        bed.heal().await?;
        sleep(FLAP_UP).await;
        bed.cut(&bed.broken).await?;
    }
    Ok(())
}

pub(super) async fn partition(bed: &mut Bed, random: &mut SmallRng) -> Result<Vec<String>> {
    let parts = shuffled(bed, random);
    let minority = random.random_range(1..=(parts.len() - 1) / 2);
    let (few, many) = parts.split_at(minority);
    // Between regions, the Finish of a transaction is still in flight at its reply.
    let (names, nodes) = (nodes_in(bed, few), bed.cluster.nodes().iter());
    let cut_off = nodes.filter(|node| names.iter().any(|name| name == node.name()));
    bed.target().next_commit(&Vec::from_iter(cut_off.map(|node| node.region()))).await;
    cut(bed, between(few, many)).await?;
    Ok(names)
}

pub(super) async fn bridge(bed: &mut Bed, random: &mut SmallRng) -> Result<Vec<String>> {
    let parts = shuffled(bed, random);
    let half = parts.len() / 2;
    let (these, those) = (&parts[..half], &parts[half + 1..]);
    cut(bed, between(these, those)).await?;
    Ok(nodes_in(bed, &[these, those].concat()))
}

pub(super) async fn ring(bed: &mut Bed, random: &mut SmallRng) -> Result<Vec<String>> {
    let parts = shuffled(bed, random);
    let named = |(from, to): (usize, usize)| (parts[from].clone(), parts[to].clone());
    cut(bed, across_ring(parts.len()).map(named).collect()).await?;
    Ok(nodes_in(bed, &parts))
}

/// Returns the pairs of ring positions to disconnect. Each node keeps just enough neighbours for a majority.
fn across_ring(count: usize) -> impl Iterator<Item = (usize, usize)> {
    let reach = (count / 2).div_ceil(2);
    (0..count).flat_map(move |at| (reach + 1..count - reach).map(move |by| (at, (at + by) % count)))
}

pub(super) async fn lose_packets(bed: &Bed, random: &mut SmallRng) -> Result<Vec<String>> {
    let name = random_node(bed, random).name();
    bed.cluster
        .hosts()
        .context("the nodes have no network namespaces")?
        .lose(name, Some(LOST_PERCENT))
        .await?;
    Ok(vec![name.to_owned()])
}

/// Ends [`lose_packets`].
pub(super) async fn stop_losing_packets(bed: &Bed, nodes: &[String]) -> Result<()> {
    for name in nodes {
        bed.cluster
            .hosts()
            .context("the nodes have no network namespaces")?
            .lose(name, None)
            .await?;
    }
    Ok(())
}

pub(super) async fn one_way(bed: &mut Bed, random: &mut SmallRng) -> Result<Vec<String>> {
    let parts = shuffled(bed, random);
    let (one, others) = (&parts[0], &parts[1..]);
    let is_sender = random.random_bool(0.5);
    let way = |other: &String| match is_sender {
        true => (one.clone(), other.clone()),
        false => (other.clone(), one.clone()),
    };
    cut(bed, others.iter().map(way).collect()).await?;
    Ok(bed.nodes_in(one))
}

pub(super) async fn slow(bed: &Bed, random: &mut SmallRng) -> Result<Vec<String>> {
    let node = random_node(bed, random);
    if let Some(hosts) = bed.cluster.hosts() {
        hosts.limit(node.name(), Some(SLOW_KILOBITS)).await?;
    } else if let Some(wan) = bed.cluster.wan() {
        for other in wan.regions().into_iter().filter(|other| *other != node.region()) {
            wan.set_round_trip(node.region(), other, SLOW_ROUND_TRIP);
        }
    }
    Ok(vec![node.name().to_owned()])
}

pub(super) fn lag(bed: &Bed, random: &mut SmallRng) -> Result<Vec<String>> {
    let ends = &shuffled(bed, random)[..2];
    let round_trip = 2 * Duration::from_millis(random.random_range(LAG_MS));
    let wan = bed.cluster.wan().context("the cluster has no links")?;
    wan.set_round_trip(&ends[0], &ends[1], round_trip);
    Ok(nodes_in(bed, ends))
}

/// Ends [`slow`] and [`lag`].
pub(super) async fn restore_speed(bed: &Bed, nodes: &[String]) -> Result<()> {
    if let Some(hosts) = bed.cluster.hosts() {
        for name in nodes {
            hosts.limit(name, None).await?;
        }
    } else if let Some(wan) = bed.cluster.wan() {
        let (regions, round_trips) = (wan.regions(), RoundTrips::published());
        for (at, a) in regions.iter().enumerate() {
            for b in &regions[at + 1..] {
                wan.set_round_trip(a, b, round_trips.between(a, b));
            }
        }
    }
    Ok(())
}

/// Limits the bandwidth between all regions, or that of each host, in kbit/s. `None` removes the limit. Unlike
/// with [`slow`], no quorum can avoid it.
pub(super) async fn limit_links(bed: &Bed, kilobits: Option<u32>) -> Result<()> {
    if let Some(hosts) = bed.cluster.hosts() {
        for node in bed.cluster.nodes() {
            hosts.limit(node.name(), kilobits).await?;
        }
        return Ok(());
    }
    let wan = bed.cluster.wan().context("the cluster has no links")?;
    let bandwidth = kilobits.map(u64::from).map_or(Bandwidth::UNLIMITED, Bandwidth::kilobits);
    let regions = wan.regions();
    for (at, a) in regions.iter().enumerate() {
        for b in &regions[at + 1..] {
            wan.set_bandwidth(a, b, bandwidth);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn in_a_ring_each_node_reaches_a_majority_and_none_reaches_all() {
        for count in 4..=30 {
            let cut: Vec<_> = across_ring(count).collect();
            assert!(cut.iter().all(|&(from, to)| cut.contains(&(to, from))));
            for at in 0..count {
                let reached = count - cut.iter().filter(|(from, _)| *from == at).count();
                assert!(count / 2 < reached && reached < count, "{reached} of {count}");
            }
        }
    }

    #[test]
    fn parts_are_separated_in_both_directions() {
        let parts =
            |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        let mut ways = between(&parts(&["a"]), &parts(&["b", "c"]));
        ways.sort();
        let pairs: Vec<String> = ways.iter().map(|(from, to)| format!("{from}{to}")).collect();
        assert_eq!(pairs, ["ab", "ac", "ba", "ca"]);
    }
}
