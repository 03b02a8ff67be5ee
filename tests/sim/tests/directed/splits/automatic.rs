//! Ranges that split, or stay whole, because of their load and size.

use std::collections::BTreeSet;

use latitude_node::{Cpu, Thresholds};

use super::*;

const WINDOW: Duration = Duration::from_secs(4);
const BASE_BYTES: u64 = 16 << 10;
const SHORT: Cpu = Cpu { cores: 2.0, used: 1.9, idle: 0.0 };
const IDLE: Cpu = Cpu { cores: 2.0, used: 0.1, idle: 1.8 };

fn layout(seed: u64, nodes: u32) -> Layout {
    let thresholds = Thresholds { bytes: BASE_BYTES, grows: true, hot: 20.0, window: WINDOW };
    Layout {
        nodes,
        rebalance: true,
        thresholds,
        regions: vec!["eu".into()],
        ..Layout::coarse(seed)
    }
}

fn create_keyspace(cluster: &mut Cluster, ranges: u32) {
    run_near(cluster, 1, |host| async move {
        let request =
            wire::CreateKeyspaceRequest { name: THINGS.into(), ranges, ..Default::default() };
        Ok(host.client.admin().create_keyspace(request).await.map(drop)?)
    });
}

fn ranges(cluster: &mut Cluster) -> Vec<wire::RangeStatus> {
    run_near(cluster, 1, |host| async move { Ok(host.client.admin().ranges(THINGS).await?) })
}

/// Waits until the ranges are as wanted, and returns them.
fn until(
    cluster: &mut Cluster,
    holds: impl Fn(&[wire::RangeStatus]) -> bool,
) -> Vec<wire::RangeStatus> {
    let deadline = cluster.now() + 2 * WITHIN;
    loop {
        let ranges = ranges(cluster);
        if holds(&ranges) {
            return ranges;
        }
        assert!(cluster.now() < deadline, "{ranges:?}");
        cluster.run_for(WINDOW).unwrap();
    }
}

/// Three nodes, and one range that gets strict reads of 100 keys.
fn hot_range(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(layout(seed, 3));
    cluster.init().unwrap();
    create_keyspace(&mut cluster, 1);
    cluster.start_client(WITHIN, |mut host| async move {
        loop {
            let (things, key) = (things(&host, Level::Strict), host.random.random_range(0..100));
            tokio::spawn(async move { things.get(format!("{key:02}")).await });
            sleep(SECOND / 80).await;
        }
    });
    cluster.run_for(WINDOW).unwrap();
    cluster
}

/// Sets the CPU of the first range's leader and of the other nodes.
fn set_cpus(cluster: &mut Cluster, of_leader: Option<Cpu>, of_others: Option<Cpu>) {
    let leader = ranges(cluster)[0].leader;
    for node in cluster.nodes() {
        cluster.set_cpu(node, if node == leader { of_leader } else { of_others });
    }
}

#[test]
fn a_hot_range_stays_whole_unless_a_split_gains_cpu_and_the_explanation_gives_the_reason() {
    let mut cluster = hot_range(1);
    let shared = Some(Cpu { used: 0.6, ..SHORT });
    for (leader, others, reason) in [
        (None, None, "has not measured its CPU"),
        (Some(SHORT), None, "no other node that could lead reports enough idle CPU"),
        (shared, shared, "(0.6 of 2.0 cores used, 0.0 idle), but no other node"),
        (Some(IDLE), Some(IDLE), "uses too little CPU for a split to help"),
    ] {
        set_cpus(&mut cluster, leader, others);
        cluster.run_for(2 * WINDOW).unwrap();
        let [range] = &ranges(&mut cluster)[..] else { panic!("it has split: {reason}") };
        let id = RangeId(range.range_id);
        let advice = run_near(&mut cluster, 1, |host| async move {
            Ok(host.client.admin().explain_range(id).await?.improvements.join("\n"))
        });
        assert!(
            advice.contains("It is hot, and does not split") && advice.contains(reason),
            "{advice}"
        );
    }
}

#[test]
fn a_hot_range_splits_when_its_leader_is_short_of_cpu_and_another_node_leads_a_half() {
    let mut cluster = hot_range(2);
    set_cpus(&mut cluster, Some(SHORT), Some(IDLE));
    until(&mut cluster, |ranges| {
        let leaders = ranges.iter().map(|range| range.leader).filter(|node| *node != 0);
        leaders.collect::<BTreeSet<_>>().len() > 1
    });
    cluster.run_for(3 * WINDOW).unwrap();
    let ranges = ranges(&mut cluster);
    let is_middle = |range: &wire::RangeStatus| range.start > "30" && range.start < "70";
    assert!(ranges.len() <= 3 && ranges.iter().any(is_middle), "{ranges:?}");
}

#[test]
fn a_range_outgrows_the_base_limit_and_splits_so_that_a_new_node_gets_its_share() {
    let mut cluster = Cluster::new(Layout { founded_by_one: true, ..layout(3, 4) });
    cluster.isolate(1);
    cluster.run_for(SECOND / 10).unwrap();
    [2, 3, 4].into_iter().for_each(|node| cluster.crash(node, Crash::Killed));
    cluster.heal();
    cluster.init().unwrap();
    // The invariant checks need the nodes to get their ids in order.
    for node in [2, 3] {
        cluster.restart(node);
        cluster.run_for(2 * SECOND).unwrap();
    }
    // The keyspace has a range for each of the four nodes, and all rows go to the last one.
    create_keyspace(&mut cluster, 4);
    run_near(&mut cluster, 1, |host| async move {
        let health = host.client.admin().status().await?.health.unwrap_or_default();
        ensure!(health.nodes == 3, "{health:?}");
        for row in 0..32 {
            let value = vec![b'v'; BASE_BYTES as usize / 2];
            things(&host, Level::Strict).put(format!("z{row:02}"), value).await?;
        }
        Ok(())
    });
    cluster.run_for(2 * WINDOW).unwrap();
    assert_eq!(ranges(&mut cluster).len(), 4, "16 times the base is below the limit");

    cluster.restart(4);
    let ranges = until(&mut cluster, |ranges| {
        let has_rows = |node| {
            let mut with_rows = ranges.iter().skip(3);
            with_rows.any(|range| range.replicas.iter().any(|one| one.node == node))
        };
        ranges.iter().all(|range| range.replicas.len() == 3) && (1..=4).all(has_rows)
    });
    assert!((5..=7).contains(&ranges.len()), "{ranges:?}");
    assert_converged(&mut cluster);
}
