//! Folds that read no row. The invariants compare every batch, byte for byte, with a replica that reads all rows.

use std::time::Duration;

use anyhow::ensure;
use latitude_client::wire::AuditVerdict;
use latitude_client::{Level, RangeId, Session, wire};
use latitude_sim::cluster::Crash;
use latitude_sim::workload::KEYSPACE;
use latitude_sim::{Cluster, Layout};
use latitude_types::KeyspaceId;

use crate::common::run_near;
use crate::local::helpers::{KEYS, cluster_of, command, new_id, put};

const SECOND: Duration = Duration::from_secs(1);

/// Checks at each node which ranges of the keyspace, in key order, have folds that replace dependencies.
fn assert_rules(cluster: &Cluster, expected: [bool; 4]) {
    for node in 1..=3 {
        let mut metas = cluster.metas(node);
        metas.retain(|meta| meta.keyspace >= KeyspaceId::FIRST_USER);
        metas.sort_by(|a, b| a.span.start().cmp(b.span.start()));
        assert!(metas.iter().all(|meta| !meta.has_had_locks()), "{metas:?}");
        let found: Vec<_> = metas.iter().map(|meta| meta.rules.folds_replace_deps).collect();
        assert_eq!(found, expected, "node {node}");
    }
}

/// Each node overwrites a key and deletes its neighbour, in a session with dependencies of its own.
fn overwrite(cluster: &mut Cluster, key: &'static str) {
    for node in 1..=3 {
        run_near(cluster, node, move |host| async move {
            let keyspace = host.client.keyspace(KEYSPACE).with_session(Session::new());
            let causal = keyspace.with_level(Level::Causal);
            causal.put(format!("{key}/{node}"), "cause").await?;
            causal.put(key, node.to_string()).await?;
            causal.delete(format!("{key}/deleted")).await?;
            Ok(())
        });
    }
    cluster.run_for(2 * SECOND).unwrap();
}

#[test]
fn replicas_stay_equal_through_sweeps() {
    // Long ticks make the lifetime of a tombstone cheap.
    let tick = Duration::from_millis(40);
    let layout = Layout { tick, near: (tick, tick), ..Layout::three_regions(181) };
    let mut cluster = cluster_of(layout);
    overwrite(&mut cluster, KEYS[0]);
    assert_rules(&cluster, [true; 4]);

    // Node 3 applies these entries with an empty table, and the others with a warm one.
    cluster.crash(3, Crash::PowerLost);
    cluster.restart(3);
    cluster.run_for(10 * SECOND).unwrap();
    overwrite(&mut cluster, KEYS[0]);
    overwrite(&mut cluster, KEYS[1]);

    assert_eq!(cluster.rows(1).unwrap().deleted, 2);
    for _ in 0..16 {
        if cluster.rows(1).unwrap().deleted > 0 {
            cluster.run_for(60 * SECOND).unwrap();
        }
    }
    assert_eq!(cluster.rows(1).unwrap().deleted, 0, "no sweep has dropped the tombstones");
    run_near(&mut cluster, 1, |host| async move {
        let admin = host.client.admin();
        for range in admin.ranges(KEYSPACE).await? {
            let audit = admin.audit(RangeId(range.range_id), Some(10 * SECOND)).await?;
            ensure!(audit.verdict() == AuditVerdict::Equal, "{audit:?}");
        }
        Ok(())
    });
    cluster.run_for(2 * SECOND).unwrap();
    assert_eq!(cluster.replicas_differ(), None);
}

#[test]
fn a_late_put_loses_at_a_replica_that_has_the_winner_from_a_snapshot_or_from_before_a_restart() {
    let mut layout = Layout::coarse(182);
    layout.snapshots.log_bytes_max = 64 << 10;
    let mut cluster = cluster_of(layout);
    assert_rules(&cluster, [true; 4]);
    let old_id = run_near(&mut cluster, 1, |host| async move { Ok(new_id(&host, 1)) });

    cluster.isolate(3);
    cluster.run_for(8 * SECOND).unwrap();
    run_near(&mut cluster, 1, |host| async move {
        let strict = host.client.keyspace(KEYSPACE).with_level(Level::Strict);
        strict.put(KEYS[0], "winner").await?;
        for _ in 0..20 {
            strict.put(format!("{}/filler", KEYS[0]), vec![7; 40_000]).await?;
        }
        Ok(())
    });
    cluster.run_for(3 * SECOND).unwrap();
    let installed = cluster.snapshots_installed();
    cluster.heal();
    cluster.run_for(10 * SECOND).unwrap();
    assert!(cluster.snapshots_installed() > installed, "node 3 has caught up from the log");
    cluster.crash(2, Crash::Killed);
    cluster.restart(2);
    cluster.run_for(8 * SECOND).unwrap();

    run_near(&mut cluster, 1, |host| {
        let late = command(KEYSPACE, Level::Eventual, put(KEYS[0], "late"));
        let late = wire::Command { id: Some(old_id.clone()), ..late };
        async move { Ok(host.send(1, late).await?) }
    });
    cluster.run_for(2 * SECOND).unwrap();
    run_near(&mut cluster, 3, |host| async move {
        let got = host.client.keyspace(KEYSPACE).with_level(Level::Causal).get(KEYS[0]).await?;
        ensure!(got.value.as_ref().is_some_and(|value| value.bytes == "winner"), "{got:?}");
        Ok(())
    });
    assert_rules(&cluster, [true; 4]);
    assert_eq!(cluster.replicas_differ(), None);
}
