//! Automatic repairs, and the advice that an operator gets when a repair needs one.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::wire::{self, NodeState, OriginState};
use latitude_client::{Level, NodeId, RangeId, Reason, Session};
use latitude_consensus::Step;
use latitude_sim::cluster::{Crash, RowPart};
use latitude_sim::workload::{KEYSPACE, Workload};
use latitude_sim::{ClientHost, Cluster, Layout};
use latitude_types::{Key, KeyspaceId};
use tokio::time::sleep;

use crate::common::{WITHIN, run_near};

/// The range of the keyspace `default`.
pub(super) const DEFAULT: RangeId = RangeId(2);

pub(super) fn started(layout: Layout) -> Cluster {
    let mut cluster = Cluster::new(Layout { rebalance: true, ..layout.with_coarse_ticks() });
    cluster.init().unwrap();
    cluster.run_for(Duration::from_secs(4)).unwrap();
    cluster
}

/// Repeats a check near a node until it holds.
pub(super) fn eventually<F: Future<Output = Result<()>> + 'static>(
    cluster: &mut Cluster,
    node: u32,
    check: impl Fn(ClientHost) -> F,
) {
    let deadline = cluster.now() + 2 * WITHIN;
    while let Err(error) = run_near(cluster, node, |host| {
        let checked = check(host);
        async move { Ok(checked.await) }
    }) {
        assert!(cluster.now() < deadline, "{error:#}");
        cluster.run_for(Duration::from_secs(3)).unwrap();
    }
}

/// Checks that a node is not quarantined, that every range has its replicas, and that no move is in progress.
async fn is_repaired(host: ClientHost, node: u32) -> Result<()> {
    let status = host.client.status_of(&format!("node-{node}:7400")).await?;
    ensure!(status.quarantine.is_empty(), "{}", status.quarantine);
    let health = status.health.context("the node has not read the directory")?;
    ensure!(health.under_replicated.is_empty(), "{health:?}");
    let moves = host.client.admin().moves().await?.moves;
    ensure!(moves.iter().all(|one| one.ended_unix_ms > 0), "{moves:?}");
    Ok(())
}

/// Cuts a node off and writes a key there. Returns the session.
pub(super) fn put_unseen(cluster: &mut Cluster, node: u32, key: &'static str) -> Session {
    cluster.isolate(node);
    run_near(cluster, node, move |host| async move {
        let session = Session::new();
        let keyspace = host.client.keyspace("default").with_level(Level::Causal);
        keyspace.with_session(session.clone()).put(key, "v").await?;
        Ok(session)
    })
}

pub(super) fn assert_readable(cluster: &mut Cluster, node: u32, key: &'static str) {
    eventually(cluster, node, move |host| async move {
        for level in Level::ALL {
            let read = host.client.keyspace("default").with_level(level).get(key).await?;
            ensure!(read.value.is_some(), "{key} is missing at level {level}");
        }
        Ok(())
    });
}

#[test]
fn damaged_replicas_are_rebuilt_under_load_without_a_spare_node() {
    let mut cluster = started(Layout::coarse(101));
    let workload = Workload { strict: 3, local: 7, ranges: 2, ..Workload::default() };
    workload.prepare(&mut cluster).unwrap();
    let running = workload.start(&mut cluster);
    cluster.run_for(Duration::from_secs(3)).unwrap();
    cluster.crash(3, Crash::Killed);
    for range in [RangeId::META, RangeId(3)] {
        assert!(cluster.damage_log(3, range, 1));
    }
    cluster.restart(3);
    cluster.run_for(Duration::from_secs(2)).unwrap();
    eventually(&mut cluster, 1, |host| is_repaired(host, 3));
    let seen = running.finish(&mut cluster, Duration::ZERO).unwrap();
    seen.judge().unwrap();
    assert_eq!(cluster.replicas_differ(), None);

    // The rebuilt replicas vote.
    cluster.crash(1, Crash::Killed);
    eventually(&mut cluster, 2, |host| async move {
        host.client.admin().pause_rebalancer(true).await?;
        host.client.keyspace(KEYSPACE).put("k000", "v").await?;
        Ok(())
    });
}

#[test]
fn a_rebuild_survives_a_missed_split_and_a_power_loss_and_keeps_unfolded_writes() {
    let mut cluster = started(Layout::three_regions(102));
    put_unseen(&mut cluster, 3, "z");
    cluster.crash(3, Crash::Killed);
    cluster.heal();
    eventually(&mut cluster, 1, |host| async move {
        host.client.admin().pause_rebalancer(true).await?;
        host.client.admin().split_range("default", "m").await?;
        Ok(())
    });
    assert!(cluster.damage_log(3, DEFAULT, 1));
    cluster.crash_at(Step::Mark, 1);
    cluster.restart(3);
    let deadline = cluster.now() + WITHIN;
    while cluster.is_up(3) {
        assert!(cluster.now() < deadline, "no snapshot was installed");
        cluster.step().unwrap();
    }
    cluster.restart(3);
    eventually(&mut cluster, 1, |host| is_repaired(host, 3));
    assert_readable(&mut cluster, 3, "z");
    cluster.run_for(Duration::from_secs(3)).unwrap();
    assert_eq!(cluster.replicas_differ(), None);
}

#[test]
fn a_running_replica_that_an_audit_cannot_read_is_rebuilt_under_load() {
    let mut cluster = started(Layout::coarse(110));
    let workload = Workload { strict: 3, local: 7, ranges: 1, ..Workload::default() };
    workload.prepare(&mut cluster).unwrap();
    let keyspace = run_near(&mut cluster, 1, |host| async move {
        host.client.keyspace(KEYSPACE).put("cold", "v").await?;
        let all = host.client.admin().keyspaces().await?;
        let found = all.iter().find(|of| of.name == KEYSPACE).context("the keyspace is missing")?;
        Ok(KeyspaceId(found.keyspace_id))
    });
    let running = workload.start(&mut cluster);
    cluster.run_for(Duration::from_secs(2)).unwrap();
    assert!(cluster.damage_row(3, keyspace, &Key::new(b"cold").unwrap(), RowPart::Version));
    run_near(&mut cluster, 1, |host| async move {
        host.client.admin().audit(RangeId(3), None).await?;
        let quarantine = host.client.status_of("node-3:7400").await?.quarantine;
        ensure!(quarantine.contains("range r3 cannot be read"), "{quarantine}");
        Ok(())
    });
    eventually(&mut cluster, 1, |host| is_repaired(host, 3));
    let seen = running.finish(&mut cluster, Duration::ZERO).unwrap();
    seen.judge().unwrap();
    assert_eq!(cluster.replicas_differ(), None);
}

#[test]
fn a_damaged_replica_is_kept_until_its_range_has_a_quorum_again() {
    let mut cluster = started(Layout::three_regions(103));
    [2, 3].into_iter().for_each(|node| cluster.crash(node, Crash::Killed));
    assert!(cluster.damage_log(3, DEFAULT, 1));
    cluster.restart(3);
    cluster.run_for(Duration::from_secs(15)).unwrap();
    let plan = run_near(&mut cluster, 1, |host| async move {
        Ok(host.client.admin().plan(wire::PlanRequest::default()).await?)
    });
    let is_explained = |one: &wire::BlockedMove| {
        one.why.contains("n3 is damaged") && one.why.contains("Restart n2")
    };
    assert!(plan.moves.is_empty() && plan.blocked.iter().any(is_explained), "{plan:?}");
    assert!(cluster.holds(3, DEFAULT));
    assert_eq!(cluster.snapshots_installed(), 0);
    cluster.restart(2);
    eventually(&mut cluster, 1, |host| is_repaired(host, 3));
}

#[test]
fn a_leaving_node_with_a_damaged_replica_still_leaves() {
    let mut cluster = started(Layout { nodes: 4, ..Layout::small(104) });
    let node = (2..=4).find(|node| cluster.holds(*node, DEFAULT)).unwrap();
    run_near(&mut cluster, 1, move |host| async move {
        Ok(host.client.admin().set_node(NodeId(node), NodeState::Leaving).await?)
    });
    cluster.crash(node, Crash::Killed);
    assert!(cluster.damage_log(node, DEFAULT, 1));
    cluster.restart(node);
    eventually(&mut cluster, 1, move |host| async move {
        let status = host.client.status_of("node-1:7400").await?;
        let moves = host.client.admin().moves().await?.moves;
        let has_left =
            |other: &wire::NodeStatus| other.node != node || other.state() == NodeState::Gone;
        ensure!(status.nodes.iter().all(has_left), "{moves:?}");
        Ok(())
    });
}

#[test]
fn a_forgotten_node_is_sealed_without_a_spare_node_and_its_sessions_go_on() {
    let mut cluster = started(Layout::three_regions(105));
    let lost = put_unseen(&mut cluster, 3, "lost");
    cluster.crash(3, Crash::PowerLost);
    cluster.heal();
    cluster.run_for(Duration::from_secs(5)).unwrap();
    eventually(&mut cluster, 1, |host| async move {
        host.client.admin().set_node(NodeId(3), NodeState::Gone).await?;
        let origins = host.client.origins_at("node-1:7400", "default").await?.origins;
        let is_sealed = |of: &wire::OriginStatus| of.node == 3 && of.state() == OriginState::Sealed;
        ensure!(origins.iter().any(is_sealed), "{origins:?}");
        Ok(())
    });
    run_near(&mut cluster, 1, |host| {
        let lost = lost.clone();
        async move {
            let keyspace = host.client.keyspace("default");
            for level in Level::ALL {
                let of_session = keyspace.clone().with_session(lost.clone()).with_level(level);
                ensure!(of_session.get("lost").await?.value.is_none());
            }
            // In a new session: the check of INV-7 would report a write whose cause is lost.
            keyspace
                .with_session(Session::new())
                .with_level(Level::Causal)
                .put("later", "v")
                .await?;
            Ok(())
        }
    });
    // The origin does not keep its deltas for the forgotten node.
    cluster.run_for(Duration::from_secs(15)).unwrap();
    assert_eq!(cluster.stream_rows(1, 1).unwrap().values().sum::<usize>(), 0);
}

async fn leaders_at(host: &ClientHost, node: u32) -> Result<u32> {
    Ok(host.client.status_of(&format!("node-{node}:7400")).await?.leaders)
}

#[test]
fn a_node_that_is_short_of_disk_leads_nothing_until_it_has_space() {
    let mut cluster = started(Layout::three_regions(106));
    Workload::default().prepare(&mut cluster).unwrap();
    let leads = |host: ClientHost| async move {
        ensure!(leaders_at(&host, 2).await? > 0, "n2 leads nothing");
        Ok(())
    };
    eventually(&mut cluster, 1, leads);
    cluster.set_free_space(2, 1 << 20);
    cluster.run_for(Duration::from_secs(8)).unwrap();
    let (elections, _) = cluster.elections_and_receipts();
    run_near(&mut cluster, 1, |host| async move {
        let keyspace = host.client.keyspace(KEYSPACE);
        for key in 0..8 {
            ensure!(leaders_at(&host, 2).await? == 0, "n2 leads");
            keyspace.put(format!("k{key:03}"), "v").await?;
            sleep(Duration::from_secs(1)).await;
        }
        Ok(())
    });
    assert!(cluster.elections_and_receipts().0 <= elections + 1, "leaders move back and forth");
    cluster.set_free_space(2, 1 << 40);
    eventually(&mut cluster, 1, leads);
}

#[test]
fn no_leader_returns_to_a_node_that_restarts_short_of_disk() {
    let mut cluster = started(Layout::three_regions(107));
    Workload::default().prepare(&mut cluster).unwrap();
    // The restarts fall at different times between two health polls.
    for down_ms in [8_000, 8_700, 9_400] {
        cluster.crash(2, Crash::Killed);
        cluster.run_for(Duration::from_millis(down_ms)).unwrap();
        cluster.set_free_space(2, 1 << 20);
        cluster.restart(2);
        run_near(&mut cluster, 2, |host| async move {
            for _ in 0..40 {
                sleep(Duration::from_millis(200)).await;
                ensure!(leaders_at(&host, 2).await? == 0, "n2 leads");
            }
            Ok(())
        });
    }
}

#[test]
fn a_node_can_be_forgotten_right_after_it_stops_and_not_before() {
    let mut cluster = started(Layout::small(108));
    let forget = |cluster: &mut Cluster| {
        run_near(cluster, 1, |host| async move {
            Ok(host.client.admin().set_node(NodeId(3), NodeState::Gone).await)
        })
    };
    let refused = forget(&mut cluster).unwrap_err();
    assert!(refused.message.contains("n3 is running"), "{refused}");
    cluster.crash(3, Crash::Killed);
    cluster.run_for(Duration::from_millis(20)).unwrap();
    assert_eq!(forget(&mut cluster).unwrap().state(), NodeState::Gone);
}

#[test]
fn a_forgotten_voter_does_not_count_for_the_quorum_of_the_meta_range() {
    let mut cluster = started(Layout::small(111));
    let forget = |cluster: &mut Cluster, node| {
        cluster.crash(node, Crash::Killed);
        cluster.run_for(Duration::from_secs(5)).unwrap();
        run_near(cluster, 1, move |host| async move {
            Ok(host.client.admin().set_node(NodeId(node), NodeState::Gone).await)
        })
    };
    // No spare node can replace n3, so it stays a voter.
    forget(&mut cluster, 3).unwrap();
    let refused = forget(&mut cluster, 2).unwrap_err();
    assert_eq!(refused.reason, Reason::NoQuorum, "{refused}");
}

#[test]
fn the_plan_names_a_leaving_node_that_is_down() {
    let mut cluster = started(Layout::small(109));
    run_near(&mut cluster, 1, |host| async move {
        Ok(host.client.admin().set_node(NodeId(3), NodeState::Leaving).await?)
    });
    cluster.crash(3, Crash::Killed);
    eventually(&mut cluster, 1, |host| async move {
        let plan = host.client.admin().plan(wire::PlanRequest::default()).await?;
        let is_explained =
            |one: &wire::BlockedMove| one.why.contains("`latitude admin node forget n3`");
        ensure!(plan.blocked.iter().any(is_explained), "{plan:?}");
        Ok(())
    });
}

#[test]
fn commands_that_cannot_succeed_are_refused_with_the_remedy() {
    let mut cluster = started(Layout::three_regions(107));
    let refusal = |cluster: &mut Cluster, wanted| {
        run_near(cluster, 1, move |host| async move {
            let changed = host.client.admin().set_node(NodeId(3), wanted).await;
            changed.err().context("it was accepted")
        })
    };
    cluster.crash(3, Crash::Killed);
    cluster.crash(2, Crash::Killed);
    cluster.run_for(Duration::from_secs(5)).unwrap();
    let refused = refusal(&mut cluster, NodeState::Gone);
    assert_eq!((refused.reason, refused.may_have_applied()), (Reason::NoQuorum, false));
    assert!(refused.message.contains("(down: n2, n3). Restart"), "{refused}");
    let plan = run_near(&mut cluster, 1, |host| async move {
        Ok(host.client.admin().plan(wire::PlanRequest::default()).await?)
    });
    let is_explained =
        |one: &wire::BlockedMove| one.why.contains("no range can be repaired or moved");
    assert!(plan.moves.is_empty() && plan.blocked.iter().any(is_explained), "{plan:?}");
}
