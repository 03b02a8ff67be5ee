//! Logs cluster events: unreachable nodes, ranges without a leader, and elections. A condition gets one line
//! when it begins and one when it ends, however many ranges it affects. `admin events` lists the same.

mod own_health;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use latitude_consensus::LeaderToken;
use latitude_types::{NodeId, RangeId};
use tokio::time::Instant;

use self::own_health::OwnHealth;
use crate::cluster::Cluster;
use crate::host::events::EventKind;
use crate::replica::Replicas;

pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A range is reported as leaderless only after this time, so that a normal election is not.
const LEADERLESS_FOR: Duration = Duration::from_secs(5);
/// The most ranges that one line names.
const NAMED_MAX: usize = 8;

/// The periodic job that logs cluster events, and samples the requests for the history.
pub(super) fn logger(replicas: Arc<Replicas>) -> impl FnMut() {
    let mut unreachable: BTreeMap<NodeId, Instant> = BTreeMap::new();
    let mut led: BTreeMap<RangeId, LeaderToken> = BTreeMap::new();
    let mut leaderless: BTreeMap<RangeId, Instant> = BTreeMap::new();
    let mut logged_since = None;
    let mut own_health = OwnHealth::default();
    let started = concat!("the node has started, with version ", env!("CARGO_PKG_VERSION"));
    replicas.host.record_event(EventKind::Health, started);
    move || {
        let host = &replicas.host;
        sample_requests(&replicas.cluster);
        own_health.check(&replicas);
        if replicas.cluster.is_liveness_stale() {
            return;
        }
        log_reachability(&replicas.cluster, &mut unreachable);
        let mut elected = Vec::new();
        let mut without_leader = BTreeSet::new();
        for handle in replicas.awake() {
            let range = handle.id();
            if let Some(token) = handle.group.leadership().token
                && led.insert(range, token) != Some(token)
            {
                elected.push(range);
            }
            if !handle.has_live_leader(&replicas.cluster) {
                without_leader.insert(range);
            }
        }
        if !elected.is_empty() {
            led.retain(|range, _| replicas.get(*range).is_some());
            let ranges = names(elected.iter());
            tracing::info!(count = elected.len(), ranges, "elected leader");
            host.record_event(EventKind::Election, format!("elected leader of {ranges}"));
        }
        leaderless.retain(|range, _| without_leader.contains(range));
        for range in without_leader {
            leaderless.entry(range).or_insert_with(Instant::now);
        }
        let lasting = leaderless.iter().filter(|(_, since)| since.elapsed() >= LEADERLESS_FOR);
        let lasting: Vec<_> = lasting.map(|(range, _)| range).collect();
        match (lasting.is_empty(), logged_since) {
            (false, None) => {
                logged_since = Some(Instant::now());
                let (count, ranges) = (lasting.len(), names(lasting.into_iter()));
                tracing::warn!(count, ranges, "ranges have no leader with a quorum");
                host.record_event(EventKind::Health, format!("no leader with a quorum: {ranges}"));
            }
            (true, Some(since)) if leaderless.is_empty() => {
                logged_since = None;
                tracing::info!(after = ?rounded(since), "every range has a leader again");
                host.record_event(EventKind::Health, "every range has a leader again");
            }
            _ => {}
        }
    }
}

fn sample_requests(cluster: &Cluster) {
    let (host, directory) = (&cluster.host, cluster.catalog.current());
    host.metrics.update_history(host.unix_ms());
    let keyspaces: BTreeSet<_> = directory.keyspaces().map(|keyspace| keyspace.id).collect();
    host.metrics.keyspaces.retain(|keyspace| keyspaces.contains(keyspace));
}

fn log_reachability(cluster: &Cluster, unreachable: &mut BTreeMap<NodeId, Instant>) {
    let others = cluster.other_nodes();
    unreachable.retain(|node, _| others.contains(node));
    for node in others {
        let is_unreachable = cluster.time_since_reply(node) > cluster.liveness_timeout();
        match unreachable.get(&node) {
            None if is_unreachable => {
                unreachable.insert(node, Instant::now());
                tracing::warn!(peer = %node, "the node is unreachable");
                cluster.host.record_event(EventKind::Health, format!("{node} is unreachable"));
            }
            Some(since) if !is_unreachable => {
                tracing::info!(peer = %node, after = ?rounded(*since), "the node is reachable again");
                cluster.host.record_event(EventKind::Health, format!("{node} is reachable again"));
                unreachable.remove(&node);
            }
            _ => {}
        }
    }
}

fn rounded(since: Instant) -> Duration {
    Duration::from_secs(since.elapsed().as_secs())
}

/// Lists the first items, and counts the rest.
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
