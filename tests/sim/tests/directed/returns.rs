//! A node returns after other replicas have taken over its votes.

use std::time::Duration;

use anyhow::{Result, ensure};
use latitude_client::wire::OriginState;
use latitude_sim::cluster::Crash;
use latitude_sim::{ClientHost, Cluster, Layout};

use super::repair::{DEFAULT, assert_readable, eventually, put_unseen, started};

async fn warns(host: &ClientHost) -> Result<bool> {
    let warnings = host.client.status_of("node-1:7400").await?.warnings;
    Ok(warnings.concat().contains("region ap has most voters"))
}

/// n3 is the only node of its region. It is down with an unfolded write, and a node in `ap` has its vote.
fn replaced(seed: u64) -> Cluster {
    let replace_after = Duration::from_secs(5);
    let mut cluster = started(Layout { nodes: 4, replace_after, ..Layout::coarse(seed) });
    put_unseen(&mut cluster, 3, "unseen");
    cluster.crash(3, Crash::Killed);
    cluster.heal();
    eventually(&mut cluster, 1, |host| async move {
        let replicas = host.client.admin().ranges("default").await?.remove(0).replicas;
        ensure!(replicas.iter().any(|replica| replica.generation == 2), "{replicas:?}");
        ensure!(warns(&host).await?, "the status has no warning");
        Ok(())
    });
    cluster.run_for(Duration::from_secs(2)).unwrap();
    cluster
}

fn assert_kept(cluster: &mut Cluster) {
    eventually(cluster, 1, |host| async move {
        let replicas = host.client.admin().ranges("default").await?.remove(0).replicas;
        let kept = replicas.iter().find(|replica| (replica.node, replica.generation) == (3, 1));
        ensure!(replicas.len() == 3 && kept.is_some_and(|kept| !kept.learner), "{replicas:?}");
        let origins = host.client.origins_at("node-3:7400", "default").await?.origins;
        let all_active = origins.iter().all(|origin| origin.state() == OriginState::Active);
        ensure!(origins.len() == 3 && all_active, "{origins:?}");
        ensure!(!warns(&host).await?, "the warning remains");
        Ok(())
    });
    assert_readable(cluster, 2, "unseen");
}

#[test]
fn a_replica_that_returns_before_its_seal_gets_its_vote_back() {
    let mut cluster = replaced(131);
    cluster.restart(3);
    assert_kept(&mut cluster);
}

#[test]
fn a_replica_that_returns_damaged_is_rebuilt_and_then_gets_its_vote_back() {
    let mut cluster = replaced(132);
    assert!(cluster.damage_log(3, DEFAULT, 1));
    cluster.restart(3);
    assert_kept(&mut cluster);
}
