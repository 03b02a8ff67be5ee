//! Audits never report equal replicas as different, under any faults, and identify a replica that differs.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use latitude_client::wire::{AuditReply, AuditRequest, AuditVerdict};
use latitude_client::{Level, RangeId};
use latitude_sim::cluster::{Crash, RowPart};
use latitude_sim::workload::{KEYSPACE, Workload};
use latitude_sim::{ClientHost, Cluster, Layout};
use latitude_types::{Key, KeyspaceId};
use tokio::time::{sleep, timeout};

use super::script::{SECOND, layout, play, split_at};
use crate::common::{WITHIN, run_near};

/// How long an audit waits for a replica.
const WAIT: Duration = Duration::from_secs(10);

fn cluster(layout: Layout, workload: Workload) -> Cluster {
    let mut cluster = Cluster::new(layout.with_coarse_ticks());
    cluster.init().unwrap();
    workload.prepare(&mut cluster).unwrap();
    cluster.run_for(Duration::from_secs(5)).unwrap();
    cluster
}

/// Audits every range, including the meta range.
async fn audit_all(host: &ClientHost) -> Result<Vec<AuditReply>> {
    let admin = host.client.admin();
    let mut found = Vec::new();
    for range in admin.ranges("").await? {
        found.push(admin.audit(RangeId(range.range_id), Some(WAIT)).await?);
    }
    Ok(found)
}

/// The nodes that an audit reports: those that differ, and those that were not compared.
fn named(found: &AuditReply) -> (Vec<u32>, Vec<u32>) {
    let nodes = |which: &dyn Fn(&latitude_client::wire::ReplicaAudit) -> bool| {
        found.replicas.iter().filter(|of| which(of)).map(|of| of.node).collect()
    };
    (nodes(&|of| of.differs), nodes(&|of| of.checksum.is_none()))
}

#[test]
fn replicas_are_equal_while_clients_write_at_all_levels_and_a_node_dies_and_comes_back() {
    let workload = Workload { local: 4, typed: 3, deletes: 2, ..Workload::default() };
    let mut cluster = cluster(Layout::small(51), workload);
    let running = workload.start(&mut cluster);
    cluster.run_for(Duration::from_secs(2)).unwrap();
    let before = run_near(&mut cluster, 1, |host| async move { audit_all(&host).await });
    for found in &before {
        assert_eq!(found.verdict(), AuditVerdict::Equal, "{found:?}");
        assert_eq!(found.replicas.len(), 3, "{found:?}");
    }
    assert!(before.iter().any(|found| found.replicas[0].keys > 0), "nothing was written");

    cluster.crash(2, Crash::Killed);
    let without = run_near(&mut cluster, 1, |host| async move { audit_all(&host).await });
    for found in &without {
        assert_eq!(found.verdict(), AuditVerdict::Incomplete, "{found:?}");
        assert_eq!(named(found), (vec![], vec![2]), "{found:?}");
    }
    // A replica that is back before the entry reaches it is compared like the others.
    let back = Rc::new(Cell::new(None));
    let pending = cluster.start_client(WITHIN, |host| {
        let back = Rc::clone(&back);
        async move { back.set(audit_all(&host).await.ok()) }
    });
    cluster.run_for(Duration::from_secs(1)).unwrap();
    cluster.restart(2);
    while pending.take().is_none() {
        cluster.step().unwrap();
    }
    let back = back.take().unwrap();
    let (after, _) = finish_and_audit(&mut cluster, running);
    for (found, again) in back.iter().zip(&after) {
        assert_ne!(found.verdict(), AuditVerdict::Differs, "{found:?}");
        assert_eq!(again.verdict(), AuditVerdict::Equal, "{again:?}");
        assert!(again.index > found.index);
    }
    assert_eq!(back.last().unwrap().verdict(), AuditVerdict::Equal, "{back:?}");
    assert_eq!(cluster.replicas_differ(), None);
}

/// Ends the workload and audits every range.
fn finish_and_audit(
    cluster: &mut Cluster,
    running: latitude_sim::workload::Running,
) -> (Vec<AuditReply>, latitude_sim::workload::Histories) {
    let seen = running.finish(cluster, Duration::ZERO).unwrap();
    (run_near(cluster, 1, |host| async move { audit_all(&host).await }), seen)
}

#[test]
fn unfolded_writes_are_neither_compared_nor_changed() {
    let workload = Workload { ranges: 1, ..Workload::default() };
    let mut cluster = cluster(Layout::three_regions(52), workload);
    const WRITES: u32 = 400;
    let writer = cluster.start_client(WITHIN, |host| async move {
        let near = host.client.keyspace(KEYSPACE).with_level(Level::Causal);
        for value in 0..WRITES {
            near.put("k000", value.to_string()).await?;
        }
        anyhow::Ok(())
    });
    let held = run_near(&mut cluster, 2, |host| async move {
        let mut held = 0;
        for _ in 0..10 {
            for found in audit_all(&host).await? {
                ensure!(found.verdict() == AuditVerdict::Equal, "{found:?}");
            }
            for node in host.client.admin().nodes().await? {
                let unfolded = host.client.deltas_at(&node.address, KEYSPACE).await?.deltas;
                held += unfolded.iter().map(|of| of.count).sum::<u64>();
            }
        }
        Ok(held)
    });
    assert!(held > 0, "no audit ran while a write was unfolded");
    let written = loop {
        cluster.step().unwrap();
        if let Some(written) = writer.take() {
            break written;
        }
    };
    written.unwrap();
    cluster.run_for(Duration::from_secs(2)).unwrap();
    run_near(&mut cluster, 2, |host| async move {
        let got = host.client.keyspace(KEYSPACE).with_level(Level::Strict).get("k000").await?;
        ensure!(
            got.value.is_some_and(|value| &value.bytes[..] == (WRITES - 1).to_string().as_bytes())
        );
        Ok(())
    });
}

#[test]
fn only_the_replica_with_a_flipped_bit_is_reported() {
    let mut cluster = cluster(Layout::three_regions(53), Workload::default());
    let keyspace = run_near(&mut cluster, 1, |host| async move {
        let strict = host.client.keyspace(KEYSPACE).with_level(Level::Strict);
        for key in ["k000", "k002", "k004", "k006"] {
            strict.put(key, "value").await?;
        }
        let keyspaces = host.client.admin().keyspaces().await?;
        let ours = keyspaces.into_iter().find(|of| of.name == KEYSPACE).map(|of| of.keyspace_id);
        Ok(KeyspaceId(ours.unwrap()))
    });
    let audit = |cluster: &mut Cluster| {
        let found = run_near(cluster, 3, |host| async move { audit_all(&host).await });
        let odd = found.into_iter().filter(|found| found.verdict() != AuditVerdict::Equal);
        odd.collect::<Vec<_>>()
    };
    assert_eq!(audit(&mut cluster), []);
    for node in 1..=3 {
        let damaged = cluster.damage_row(node, keyspace, &key("k002"), RowPart::Value);
        assert!(damaged, "node {node} has the row");
        let [found] = &audit(&mut cluster)[..] else { panic!("one range differs") };
        assert_eq!(found.verdict(), AuditVerdict::Differs);
        assert_eq!(named(found), (vec![node], vec![]), "{found:?}");
        let metrics = found.replicas.iter().map(|of| (of.keys, of.rows));
        assert!(metrics.collect::<std::collections::BTreeSet<_>>().len() == 1, "{found:?}");
        // Overwriting the row through the log makes the replicas equal again.
        run_near(&mut cluster, 1, |host| async move {
            let strict = host.client.keyspace(KEYSPACE).with_level(Level::Strict);
            strict.put("k002", "next").await?;
            Ok(())
        });
        assert_eq!(audit(&mut cluster), []);
    }
    assert!(cluster.damage_row(2, keyspace, &key("k004"), RowPart::Version));
    let [found] = &audit(&mut cluster)[..] else { panic!("one range differs") };
    assert_eq!(named(found), (vec![2], vec![2]), "{found:?}");
    let why = &found.replicas.iter().find(|of| of.node == 2).unwrap().why;
    assert!(why.contains("value row"), "{why}");
}

#[test]
fn an_audit_ends_although_its_node_loses_its_replica() {
    play(layout(54, 4), split_at(&[]), async |script| {
        let range_id = script.range_of("a").await?.range_id;
        let nodes @ [leader, staying, leaving] = script.nodes_of("a").await?;
        let free = (1..=4).find(|node| !nodes.contains(node)).context("no fourth node")?;
        // Audits are then in flight at each step of the move.
        script.on(move |cluster| cluster.delay(leaving, leader, SECOND / 10)).await;
        let audits = try_join_all((0..200).map(|number: u32| async move {
            sleep(number * SECOND / 20).await;
            let audit = script.host.audit(leaving, AuditRequest { range_id, timeout_ms: 2_000 });
            timeout(WAIT, audit).await.context("the audit outlasts its deadline")?
        }));
        let moved = Box::pin(script.place("a", [leader, staying, free]));
        let (audits, ()) = tokio::try_join!(audits, moved)?;
        ensure!(
            audits.iter().any(|audit| named(audit).1.contains(&leaving)),
            "none met the removal"
        );
        ensure!(audits.iter().all(|audit| audit.verdict() != AuditVerdict::Differs));
        Ok(())
    });
}

fn key(key: &str) -> Key {
    Key::new(key.as_bytes()).unwrap()
}
