//! Logs what happens in the cluster, a line when it begins and one when it ends: nodes that fall silent, ranges without
//! a leader, elections. However many ranges take part, there is one line.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use latitude_consensus::LeaderToken;
use latitude_types::{NodeId, RangeId};
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::replica::Replicas;

pub(super) const LOOK_EVERY: Duration = Duration::from_secs(1);
/// An election is no news yet.
const LEADERLESS_FOR: Duration = Duration::from_secs(5);
/// So many ranges are named.
const NAMED_MAX: usize = 8;

/// The periodic job that logs cluster events.
pub(super) fn logger(replicas: Arc<Replicas>) -> impl FnMut() {
    let mut silent: BTreeMap<NodeId, Instant> = BTreeMap::new();
    let mut led: BTreeMap<RangeId, LeaderToken> = BTreeMap::new();
    let mut leaderless: BTreeMap<RangeId, Instant> = BTreeMap::new();
    let mut told_since = None;
    move || {
        tell_silent(&replicas.cluster, &mut silent);
        let mut elected = Vec::new();
        let mut unled = BTreeSet::new();
        for handle in replicas.awake() {
            let range = handle.id();
            if let Some(token) = handle.group.leadership().token
                && led.insert(range, token) != Some(token)
            {
                elected.push(range);
            }
            if !handle.has_live_leader(&replicas.cluster) {
                unled.insert(range);
            }
        }
        if !elected.is_empty() {
            led.retain(|range, _| replicas.get(*range).is_some());
            tracing::info!(count = elected.len(), ranges = names(elected.iter()), "elected leader");
        }
        leaderless.retain(|range, _| unled.contains(range));
        for range in unled {
            leaderless.entry(range).or_insert_with(Instant::now);
        }
        let lasting = leaderless.iter().filter(|(_, since)| since.elapsed() >= LEADERLESS_FOR);
        let lasting: Vec<_> = lasting.map(|(range, _)| range).collect();
        match (lasting.is_empty(), told_since) {
            (false, None) => {
                told_since = Some(Instant::now());
                let (count, ranges) = (lasting.len(), names(lasting.into_iter()));
                tracing::warn!(count, ranges, "ranges have no leader with a quorum");
            }
            (true, Some(since)) if leaderless.is_empty() => {
                told_since = None;
                tracing::info!(after = ?rounded(since), "every range has a leader again");
            }
            _ => {}
        }
    }
}

fn tell_silent(cluster: &Cluster, silent: &mut BTreeMap<NodeId, Instant>) {
    let others = cluster.other_nodes();
    silent.retain(|node, _| others.contains(node));
    for node in others {
        let is_silent = cluster.silence(node) > cluster.liveness_timeout();
        match silent.get(&node) {
            None if is_silent => {
                silent.insert(node, Instant::now());
                tracing::warn!(peer = %node, "the node does not answer");
            }
            Some(since) if !is_silent => {
                tracing::info!(peer = %node, after = ?rounded(*since), "the node answers again");
                silent.remove(&node);
            }
            _ => {}
        }
    }
}

fn rounded(since: Instant) -> Duration {
    Duration::from_secs(since.elapsed().as_secs())
}

/// The first of some things, and how many there are besides.
fn names<T: Display>(all: impl ExactSizeIterator<Item = T>) -> String {
    let more = all.len().saturating_sub(NAMED_MAX);
    let first: Vec<_> = all.take(NAMED_MAX).map(|one| one.to_string()).collect();
    let first = first.join(" ");
    if more > 0 { format!("{first} and {more} more") } else { first }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_ranges_are_one_line() {
        assert_eq!(names([1, 2, 3].map(RangeId).iter()), "r1 r2 r3");
        assert!(names((1..1001u32).map(|id| RangeId(id.into()))).ends_with("r8 and 992 more"));
    }
}
