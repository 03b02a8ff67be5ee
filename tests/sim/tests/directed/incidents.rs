//! The slow log, the metrics and the events name the cause of an incident.

use std::time::Duration;

use anyhow::ensure;
use latitude_client::Level;
use latitude_client::wire::{
    self, ClusterEvent, ListEventsReply, ListEventsRequest, RuntimeSettings,
};
use latitude_sim::cluster::Crash;
use latitude_sim::{Cluster, Layout};

use super::repair::{eventually, started};
use crate::common::{metric, run_near};

const TRACEPARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
const SLOW_SYNC: Duration = Duration::from_millis(600);

fn events(cluster: &mut Cluster, kind: &'static str) -> ListEventsReply {
    run_near(cluster, 1, |host| async move {
        let request = ListEventsRequest { kinds: vec![kind.into()], ..Default::default() };
        Ok(host.client.admin().events(request).await?)
    })
}

/// The nodes of the events that contain `text`.
fn nodes_with(events: &[ClusterEvent], text: &str) -> Vec<u32> {
    events.iter().filter(|event| event.message.contains(text)).map(|event| event.node).collect()
}

fn put(cluster: &mut Cluster, node: u32, level: Level) {
    run_near(cluster, node, |host| async move {
        let keys = host.client.keyspace("default").with_level(level).with_traceparent(TRACEPARENT);
        keys.put("private key", "private value").await?;
        Ok(())
    });
}

fn configure(cluster: &mut Cluster, settings: &RuntimeSettings) {
    let reply = run_near(cluster, 1, |host| {
        let settings = settings.clone();
        async move { Ok(host.client.admin().configure(None, settings).await?) }
    });
    assert_eq!(reply.nodes.len(), cluster.nodes().len(), "{reply:?}");
}

fn leader(cluster: &mut Cluster) -> u32 {
    run_near(cluster, 1, |host| async move {
        Ok(host.client.admin().ranges("default").await?[0].leader)
    })
}

#[test]
fn the_slow_log_and_the_metrics_name_the_node_with_a_slow_disk_and_its_sync() {
    let mut cluster = started(Layout::coarse(601));
    let slow_node = leader(&mut cluster) % 3 + 1;
    cluster.slow_disk(slow_node, SLOW_SYNC);
    for node in 1..=3 {
        put(&mut cluster, node, Level::Causal);
    }
    cluster.run_for(Duration::from_secs(2)).unwrap();

    let slow = events(&mut cluster, "slow").events;
    assert!(!slow.is_empty());
    for ClusterEvent { node, message, .. } in &slow {
        assert!(*node == slow_node && message.contains("ms: sync_ms="), "{slow:?}");
        assert!(message.contains(TRACEPARENT) && !message.contains("private"), "{message}");
    }
    let health = events(&mut cluster, "health").events;
    assert_eq!(nodes_with(&health, "the disk is slow"), [slow_node], "{health:?}");
    for node in 1..=3 {
        let seconds = metric(&mut cluster, node, "latitude_sync_seconds_sum");
        let mean = seconds / metric(&mut cluster, node, "latitude_sync_seconds_count");
        assert_eq!(mean > 0.01, node == slow_node, "n{node} syncs in {mean} s");
        let requests = metric(&mut cluster, node, "latitude_slow_requests_total{stage=\"sync\"}");
        assert_eq!(requests > 0.0, node == slow_node, "n{node}");
    }
}

#[test]
fn a_log_write_that_waits_for_its_leaders_disk_names_the_sync() {
    let mut cluster =
        started(Layout { nodes: 1, regions: vec!["eu".into()], ..Layout::coarse(602) });
    // A sync takes at least half of this, and a request is slow from 500 ms on.
    cluster.slow_disk(1, 2 * SLOW_SYNC);
    put(&mut cluster, 1, Level::Strict);
    let slow = events(&mut cluster, "slow").events;
    assert!(!nodes_with(&slow, "ms: sync_ms=").is_empty(), "{slow:?}");
}

#[test]
fn a_slow_request_is_logged_although_its_caller_has_given_up() {
    let mut cluster =
        started(Layout { nodes: 1, regions: vec!["eu".into()], ..Layout::coarse(606) });
    cluster.slow_disk(1, 5 * SLOW_SYNC);
    run_near(&mut cluster, 1, |host| async move {
        let put = wire::Put { key: "k".into(), ..Default::default() };
        let operation = Some(wire::command::Operation::Put(put));
        let sent = host.send(1, wire::Command { operation, ..Default::default() });
        ensure!(tokio::time::timeout(2 * SLOW_SYNC, sent).await.is_err());
        // The cancellation needs time to leave this host.
        tokio::time::sleep(SLOW_SYNC).await;
        Ok(())
    });
    cluster.slow_disk(1, Duration::ZERO);
    let slow = events(&mut cluster, "slow").events;
    for text in ["ms: sync_ms=", "error=CANCELLED"] {
        assert_eq!(nodes_with(&slow, text), [1], "{slow:?}");
    }
}

#[test]
fn a_forwarded_write_is_logged_by_both_nodes_with_its_traceparent() {
    let mut cluster = started(Layout::coarse(603));
    configure(&mut cluster, &RuntimeSettings { slow_request_ms: Some(50), ..Default::default() });
    let leader = leader(&mut cluster);
    let follower = leader % 3 + 1;
    let reply = run_near(&mut cluster, follower, |host| async move {
        let put = wire::Put { key: "k".into(), ..Default::default() };
        let operation = Some(wire::command::Operation::Put(put));
        let mut command =
            wire::Command { operation, traceparent: TRACEPARENT.into(), ..Default::default() };
        command.set_receipt(wire::ReceiptDetail::Full);
        Ok(host.send(follower, command).await?)
    });
    let stages = reply.receipt.unwrap().stages.unwrap();
    // The follower completes the quorum and replies before the leader, so it lacks the leader's stages.
    assert!(stages.forward_us > 20_000, "{stages:?}");
    cluster.run_for(Duration::from_secs(1)).unwrap();
    let slow = events(&mut cluster, "slow").events;
    assert_eq!(nodes_with(&slow, "ms: forward_ms="), [follower], "{slow:?}");
    assert_eq!(nodes_with(&slow, &format!("forwarded_to=n{leader}")), [follower], "{slow:?}");
    assert_eq!(nodes_with(&slow, "ms: quorum_ms="), [leader], "{slow:?}");
    assert_eq!(nodes_with(&slow, TRACEPARENT).len(), 2, "{slow:?}");

    let writes = "latitude_keyspace_requests_total{keyspace=\"default\",kind=\"write\"}";
    assert_eq!([follower, leader].map(|node| metric(&mut cluster, node, writes)), [1.0, 0.0]);
    let history =
        run_near(
            &mut cluster,
            leader,
            |host| async move { Ok(host.client.admin().history().await?) },
        );
    let histograms = history.samples.iter().flat_map(|sample| &sample.latencies);
    assert_eq!(histograms.flat_map(|histogram| &histogram.buckets).sum::<u64>(), 1, "{history:?}");

    // Only the leader can reply to a write with `ack_replicas`.
    let reply = run_near(&mut cluster, follower, |host| async move {
        let put = wire::Put { key: "k".into(), ..Default::default() };
        let operation = Some(wire::command::Operation::Put(put));
        let command =
            wire::Command { operation, ack_replicas: 2, report_stages: true, ..Default::default() };
        Ok(host.send(follower, command).await?)
    });
    let stages = reply.receipt.unwrap().stages.unwrap();
    assert!(stages.forward_us.min(stages.quorum_us) > 20_000, "{stages:?}");
}

#[test]
fn events_and_metrics_outlast_a_lost_quorum() {
    let mut cluster = started(Layout::coarse(604));
    run_near(&mut cluster, 1, |host| async move {
        Ok(host.client.admin().split_range("default", "x").await?)
    });
    assert_eq!(events(&mut cluster, "split").events.len(), 1);
    assert!(!events(&mut cluster, "election").events.is_empty());

    let leader = leader(&mut cluster);
    let (first, second) = if leader == 3 { (2, 3) } else { (3, 2) };
    cluster.crash(first, Crash::Killed);
    put(&mut cluster, 1, Level::Strict);
    let lag = format!("latitude_replica_lag_entries{{peer=\"{first}\"}}");
    assert!(metric(&mut cluster, leader, &lag) > 0.0);

    cluster.crash(second, Crash::Killed);
    cluster.run_for(Duration::from_secs(12)).unwrap();
    let ListEventsReply { events: health, missing } = events(&mut cluster, "health");
    assert_eq!(missing.iter().map(|missing| missing.node).collect::<Vec<_>>(), [2, 3]);
    for text in ["n2 is unreachable", "n3 is unreachable", "no leader with a quorum"] {
        assert_eq!(nodes_with(&health, text), [1], "{text}: {health:?}");
    }
    assert_eq!(metric(&mut cluster, 1, "latitude_live_nodes"), 1.0);
}

#[test]
fn a_changed_replace_after_applies_without_a_restart() {
    let mut cluster = started(Layout { nodes: 4, ..Layout::coarse(605) });
    configure(
        &mut cluster,
        &RuntimeSettings { replace_after_ms: Some(5000), ..Default::default() },
    );
    cluster.crash(3, Crash::Killed);
    eventually(&mut cluster, 1, |host| async move {
        let events = host.client.admin().events(ListEventsRequest::default()).await?.events;
        ensure!(!nodes_with(&events, "from n3 to").is_empty(), "{events:?}");
        Ok(())
    });
}
