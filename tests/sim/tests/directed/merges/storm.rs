//! Splits and merges in turn, under the checked workload and under faults.

use latitude_sim::ClientHost;
use latitude_sim::cluster::Crash;
use latitude_sim::paused_reader::PausedReader;
use latitude_sim::workload::Workload;
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::*;
use crate::directed::splits::assert_converged;

const MERGES: u32 = 6;

/// Splits at a key of the workload, and merges one of the halves with its next range, until enough merges have succeeded.
async fn alternate(mut host: ClientHost, workload: Workload) -> Result<()> {
    let (admin, keys, mut merged) = (host.client.admin(), workload.split_keys(), 0);
    while merged < MERGES {
        sleep(ms(host.random.random_range(0..600))).await;
        let (keyspace, key) = keys.choose(&mut host.random).context("the workload has no keys")?;
        let Ok(split) = admin.split_range(keyspace, key).await else { continue };
        let range_id =
            if host.random.random_ratio(2, 3) { split.left_range_id } else { split.right_range_id };
        let reply =
            admin.merge_ranges(wire::MergeRangesRequest { range_id, ..Default::default() }).await;
        host.log(&format!("merge of r{range_id}: {reply:?}"));
        merged += reply.map_or(0, |reply| reply.merged);
    }
    Ok(())
}

/// `LATITUDE_MERGE_SEEDS=from..to` runs other seeds.
#[test]
fn every_level_holds_in_a_storm_of_splits_merges_crashes_and_partitions() {
    let seeds = std::env::var("LATITUDE_MERGE_SEEDS").unwrap_or("0..1".into());
    let (from, to) = seeds.split_once("..").unwrap();
    for seed in from.parse::<u64>().unwrap()..to.parse().unwrap() {
        let nodes = 3 + (seed % 2) as u32;
        let mut layout = Layout { nodes, ..Layout::coarse(seed) };
        layout.snapshots.log_bytes_max = [1 << 10, 4 << 10, 1 << 20][seed as usize % 3];
        let layout = if seed % 4 == 2 { layout.with_leases() } else { layout };
        let workload = Workload {
            clients: 6,
            keys: 8,
            ranges: 2,
            strict: 4,
            local: 6,
            typed: 3,
            deletes: 1,
            scans: 1,
            chases: 3,
            ..Workload::default()
        };
        let mut cluster = Cluster::new(layout);
        cluster.init().unwrap();
        workload.prepare(&mut cluster).unwrap();
        let reader = PausedReader::start(&mut cluster).unwrap();
        let running = workload.start(&mut cluster);
        let merges = cluster.start_client(3 * SECOND, |host| alternate(host, workload));
        for round in 0.. {
            assert!(round < 60, "seed {seed}: the merges do not end");
            // Each fault waits for a freeze, and then for a part of the rest of its merge.
            let (node, until) = ((seed as u32 + round) % nodes + 1, cluster.now() + 5 * SECOND);
            let has_freeze =
                |cluster: &Cluster| cluster.metas(node).iter().any(|meta| meta.freeze().is_some());
            cluster.run_for(2 * SECOND).unwrap();
            while cluster.now() < until && !has_freeze(&cluster) {
                cluster.run_for(ms(20)).unwrap();
            }
            cluster.run_for(ms((seed * 7 + u64::from(round) * 53) % 250)).unwrap();
            match round % 2 {
                0 => cluster.isolate(node),
                _ => cluster.crash(node, Crash::PowerLost),
            }
            cluster.run_for(3 * SECOND).unwrap();
            cluster.heal();
            cluster.restart(node);
            assert_eq!(cluster.failures(), []);
            if merges.is_ready() {
                break;
            }
        }
        merges.take().unwrap().unwrap();
        cluster.run_for(10 * SECOND).unwrap();
        let seen = running.finish(&mut cluster, Duration::ZERO).unwrap();
        reader.finish(&mut cluster).unwrap();
        assert_converged(&mut cluster);
        println!("seed {seed}: {:?} after {:?}", seen.judge().unwrap(), cluster.now());
    }
}
