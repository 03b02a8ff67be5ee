//! Ranges that split, while clients read and write at every level and nodes fail. The prefixes `m28` to `m38`
//! are the numbers of pitfalls in `docs/internals/pitfalls.md`.

mod automatic;

use std::time::Duration;

use anyhow::{Result, ensure};
use latitude_client::{Keyspace, Level, NodeId, RangeId, Reason, Scan, wire};
use latitude_sim::cluster::Crash;
use latitude_sim::workload::Workload;
use latitude_sim::{ClientHost, Cluster, Layout};
use rand::RngExt;
use rand::seq::SliceRandom;
use tokio::time::sleep;

use crate::common::{WITHIN, run_near};

const THINGS: &str = "things";
const SECOND: Duration = Duration::from_secs(1);

/// Splits at every key of the workload. With nodes to spare it also moves a replica of one half.
async fn storm(mut host: ClientHost, workload: Workload, nodes: u32) -> Result<()> {
    let (admin, mut keys) = (host.client.admin(), workload.split_keys());
    keys.shuffle(&mut host.random);
    for (keyspace, key) in keys {
        let split = loop {
            sleep(SECOND / 4).await;
            match admin.split_range(keyspace, &key).await {
                Ok(split) => break split,
                Err(error) => host.log(&format!("split at {key}: {error}")),
            }
        };
        let range = if host.random.random() { split.left_range_id } else { split.right_range_id };
        let [from, to] = [(); 2].map(|()| NodeId(host.random.random_range(1..=nodes)));
        let moved = admin.move_replica(RangeId(range), from, to, Duration::ZERO).await;
        host.log(&format!("r{range} from {from} to {to}: {moved:?}"));
    }
    Ok(())
}

/// `LATITUDE_SPLIT_SEEDS=from..to` runs other seeds.
#[test]
fn every_level_holds_in_a_storm_of_splits_moves_crashes_and_partitions() {
    let seeds = std::env::var("LATITUDE_SPLIT_SEEDS").unwrap_or("0..2".into());
    let (from, to) = seeds.split_once("..").unwrap();
    for seed in from.parse::<u64>().unwrap()..to.parse().unwrap() {
        let nodes = 3 + 2 * (seed % 2) as u32;
        let mut layout = Layout { nodes, ..Layout::coarse(seed) };
        layout.snapshots.log_bytes_max = [1 << 10, 4 << 10, 1 << 20][seed as usize % 3];
        let workload = Workload {
            clients: 6,
            keys: 8,
            ranges: 1,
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
        let running = workload.start(&mut cluster);
        let splits = cluster.start_client(3 * SECOND, |host| storm(host, workload, nodes));
        for round in 0.. {
            assert!(round < 30, "seed {seed}: the splits do not end");
            let node = (seed as u32 + round) % nodes + 1;
            match round % 2 {
                0 => cluster.isolate(node),
                _ => cluster.crash(node, Crash::PowerLost),
            }
            cluster.run_for(5 * SECOND).unwrap();
            cluster.heal();
            cluster.restart(node);
            cluster.run_for(3 * SECOND).unwrap();
            if splits.is_ready() {
                break;
            }
        }
        splits.take().unwrap().unwrap();
        cluster.run_for(10 * SECOND).unwrap();
        let seen = running.finish(&mut cluster, Duration::ZERO).unwrap();
        assert_converged(&mut cluster);
        println!("seed {seed}: {:?} after {:?}", seen.judge().unwrap(), cluster.now());
    }
}

/// Waits until every replica in the directory exists, and the replicas of each range are equal.
pub(super) fn assert_converged(cluster: &mut Cluster) {
    let deadline = cluster.now() + WITHIN;
    loop {
        let ranges =
            run_near(cluster, 1, |host| async move { Ok(host.client.admin().ranges("").await?) });
        let lacks = |range: &&wire::RangeStatus| {
            range
                .replicas
                .iter()
                .any(|replica| !cluster.holds(replica.node, RangeId(range.range_id)))
        };
        let wrong = (ranges.iter().find(lacks), cluster.replicas_differ());
        if wrong == (None, None) {
            return;
        }
        assert!(cluster.now() < deadline, "{wrong:?}");
        cluster.run_for(SECOND).unwrap();
    }
}

fn things(host: &ClientHost, level: Level) -> Keyspace {
    host.client.keyspace(THINGS).with_level(level).with_timeout(20 * SECOND)
}

/// One range with the keys `a` and `x`, and the id that its child will get.
struct Fixture {
    cluster: Cluster,
    parent: RangeId,
    child: RangeId,
    /// The nodes of its replicas, the leader first.
    nodes: [u32; 3],
}

impl Fixture {
    fn new(mut layout: Layout) -> Self {
        layout.snapshots.log_bytes_max = 16 << 10;
        let mut cluster = Cluster::new(layout);
        cluster.init().unwrap();
        let range = run_near(&mut cluster, 1, |host| async move {
            let admin = host.client.admin();
            admin
                .create_keyspace(wire::CreateKeyspaceRequest {
                    name: THINGS.into(),
                    ..Default::default()
                })
                .await?;
            for key in ["a", "x"] {
                things(&host, Level::Strict).put(key, "old").await?;
            }
            sleep(3 * SECOND).await;
            Ok(admin.ranges(THINGS).await?.remove(0))
        });
        let mut nodes = [0, 1, 2].map(|at| range.replicas[at].node);
        nodes.sort_by_key(|node| *node != range.leader);
        Self { cluster, parent: RangeId(range.range_id), child: RangeId(range.range_id + 1), nodes }
    }

    /// Splits at `m`, and stops in the step in which the leader applies it.
    fn begin_split(&mut self) {
        let (leader, deadline) = (self.nodes[0], self.cluster.now() + WITHIN);
        self.cluster.start_client(WITHIN, |mut host| async move {
            host.restart_client(Some(leader - 1));
            host.client.admin().split_range(THINGS, "m").await
        });
        while !self.cluster.holds(leader, self.child) {
            assert!(self.cluster.now() < deadline, "the range does not split");
            self.cluster.step().unwrap();
        }
    }

    fn put(&mut self, node: u32, level: Level, key: &'static str, value: &'static str) {
        run_near(&mut self.cluster, node, |mut host| async move {
            host.restart_client(Some(node - 1));
            Ok(things(&host, level).put(key, value).await?)
        });
    }

    /// Fills the parent's log, so that an unreachable replica needs a snapshot.
    fn purge_log(&mut self) {
        let leader = self.nodes[0];
        run_near(&mut self.cluster, leader, |mut host| async move {
            host.restart_client(Some(leader - 1));
            for _ in 0..20 {
                things(&host, Level::Strict).put("b", vec![0; 4 << 10]).await?;
            }
            Ok(things(&host, Level::Strict).delete("b").await?)
        });
        self.wait(2);
    }

    fn wait(&mut self, seconds: u32) {
        self.cluster.run_for(seconds * SECOND).unwrap();
    }

    /// Checks all rows by strict scans in both directions.
    fn assert_rows(&mut self, expected: &str) {
        for reverse in [false, true] {
            let mut rows = run_near(&mut self.cluster, self.nodes[1], |host| async move {
                let scan = if reverse { Scan::all().reverse() } else { Scan::all() };
                let rows = things(&host, Level::Strict).scan(scan).await?.value.rows;
                Ok(rows
                    .iter()
                    .map(|row| format!("{}={}", row.key.escape_ascii(), row.value.escape_ascii()))
                    .collect::<Vec<_>>())
            });
            if reverse {
                rows.reverse();
            }
            assert_eq!(rows.join(" "), expected);
        }
    }

    fn move_replica(&mut self, range: RangeId, from: u32, to: u32) {
        run_near(&mut self.cluster, 1, |host| async move {
            let moved = host
                .client
                .admin()
                .move_replica(range, NodeId(from), NodeId(to), WITHIN / 2)
                .await?;
            ensure!(moved.done, "{}", moved.waits_for);
            Ok(())
        });
    }
}

/// The crashes fall before the child's first sync, during its election, and before its record.
#[test]
fn m28_m35_m38_a_split_survives_a_power_cut_at_every_stage() {
    for after_ms in [0, 8, 48, 56, 96] {
        let mut fixture = Fixture::new(Layout::coarse(after_ms));
        fixture.begin_split();
        fixture.cluster.run_for(Duration::from_millis(after_ms)).unwrap();
        for node in fixture.nodes {
            fixture.cluster.crash(node, Crash::PowerLost);
            fixture.cluster.restart(node);
        }
        fixture.wait(10);
        fixture.put(1, Level::Strict, "y", "new");
        fixture.assert_rows("a=old x=old y=new");
        let ranges = run_near(&mut fixture.cluster, 1, |host| async move {
            Ok(host.client.admin().ranges(THINGS).await?)
        });
        assert_eq!(
            ranges.iter().map(|range| RangeId(range.range_id)).collect::<Vec<_>>(),
            [fixture.parent, fixture.child]
        );
        assert_converged(&mut fixture.cluster);
    }
}

#[test]
fn m29_a_parent_that_leaves_a_node_does_not_take_the_rows_of_its_child() {
    let mut fixture = Fixture::new(Layout { nodes: 4, ..Layout::coarse(1) });
    let (from, to) =
        (fixture.nodes[2], (1..=4).find(|node| !fixture.nodes.contains(node)).unwrap());
    let installed = fixture.cluster.snapshots_installed();
    fixture.begin_split();
    fixture.wait(3);
    assert_eq!(fixture.cluster.snapshots_installed(), installed, "a split copies nothing");
    fixture.move_replica(fixture.parent, from, to);
    fixture.wait(3);
    assert!(!fixture.cluster.holds(from, fixture.parent));
    assert_eq!([from, to].map(|node| fixture.cluster.rows(node).unwrap().values), [1, 1]);
    assert_converged(&mut fixture.cluster);
}

/// A node that is cut off accepts writes of both halves under the parent's id. It gets the split from the log or skips
/// it with a snapshot, and loses power as soon as its parent has shrunk.
#[test]
fn m31_m32_local_writes_of_a_node_that_missed_a_split_reach_the_child() {
    for by_snapshot in [false, true] {
        let mut fixture = Fixture::new(Layout::coarse(2));
        let away = fixture.nodes[2];
        fixture.cluster.isolate(away);
        fixture.put(away, Level::Causal, "x", "before");
        fixture.begin_split();
        if by_snapshot {
            fixture.purge_log();
        }
        fixture.put(away, Level::Eventual, "y", "after");
        fixture.put(away, Level::Causal, "a", "after");
        assert_eq!(fixture.cluster.stream_rows(away, away).unwrap()[&fixture.parent], 3);
        let applied = fixture.cluster.applied_rows(away).remove(&fixture.parent);
        fixture.cluster.heal();
        while fixture.cluster.applied_rows(away).remove(&fixture.parent) == applied {
            assert!(fixture.cluster.now() < 2 * WITHIN, "the node does not catch up");
            fixture.cluster.step().unwrap();
        }
        assert_eq!(fixture.cluster.holds(away, fixture.child), !by_snapshot);
        fixture.cluster.crash(away, Crash::PowerLost);
        fixture.cluster.isolate(away);
        fixture.cluster.restart(away);
        // The retention task runs twice.
        fixture.wait(12);
        fixture.cluster.heal();
        fixture.wait(15);
        fixture.assert_rows("a=after x=before y=after");
        assert_converged(&mut fixture.cluster);
    }
}

/// A node receives the directory from the meta range's leader, but nothing from the parent's leader.
#[test]
fn m33_a_session_that_used_the_child_does_not_read_a_parent_that_lags() {
    let mut fixture = Fixture::new(Layout::coarse(6));
    let leader = fixture.nodes[0];
    let ranges = run_near(&mut fixture.cluster, 1, |host| async move {
        Ok(host.client.admin().ranges("").await?)
    });
    let meta = ranges.iter().find(|range| RangeId(range.range_id) == RangeId::META).unwrap().leader;
    assert_ne!(meta, leader);
    let lags = 6 - meta - leader;
    fixture.cluster.partition(leader, lags);
    fixture.begin_split();
    fixture.wait(2);
    let child = fixture.child;
    let reply = run_near(&mut fixture.cluster, leader, |mut host| async move {
        let token = things(&host, Level::Strict).put("x", "new").await?.token;
        host.restart_client(Some(lags - 1));
        ensure!(
            host.client.admin().ranges(THINGS).await?.iter().any(|range| range.range_id == child.0)
        );
        Ok(host
            .send(lags, wire::Command { token, no_forward: true, ..get_x(wire::Level::Causal) })
            .await)
    });
    assert!(!fixture.cluster.holds(lags, child));
    assert_eq!(reply.unwrap_err().reason, Reason::ReplicaBehind);
}

fn get_x(level: wire::Level) -> wire::Command {
    let operation = Some(wire::command::Operation::Get(wire::Get { key: "x".into() }));
    wire::Command {
        keyspace: THINGS.into(),
        level: level as i32,
        operation,
        timeout_ms: 2_000,
        ..Default::default()
    }
}

#[test]
fn a_split_without_a_quorum_names_the_silent_nodes() {
    let mut fixture = Fixture::new(Layout::coarse(7));
    [2, 3].into_iter().for_each(|node| fixture.cluster.crash(node, Crash::PowerLost));
    fixture.wait(10);
    let split = run_near(&mut fixture.cluster, 1, |host| async move {
        Ok(host.client.admin().split_range(THINGS, "m").await)
    });
    let error = split.unwrap_err();
    assert!(!error.may_have_applied(), "{error}");
    assert_eq!(error.missing_quorum.unwrap().silent, [NodeId(2), NodeId(3)]);
}

/// Two of three nodes are up, and only one of them has the child.
#[test]
fn a_follower_creates_the_replica_that_a_child_needs_for_a_quorum() {
    let mut fixture = Fixture::new(Layout::coarse(3));
    let [leader, _, away] = fixture.nodes;
    fixture.cluster.crash(away, Crash::Killed);
    fixture.begin_split();
    fixture.purge_log();
    fixture.put(leader, Level::Strict, "x", "new");
    fixture.cluster.crash(leader, Crash::PowerLost);
    fixture.cluster.restart(away);
    fixture.wait(15);
    fixture.assert_rows("a=old x=new");
}

/// The parent's leader has applied the split, and is cut off from the child's majority.
#[test]
fn m37_the_old_leader_answers_no_strict_read_of_a_key_that_moved() {
    let mut fixture = Fixture::new(Layout::coarse(4).with_leases());
    let [leader, other, _] = fixture.nodes;
    fixture.begin_split();
    fixture.cluster.isolate(leader);
    let reply = fixture.cluster.run_client(WITHIN, |host| async move {
        host.send(leader, get_x(wire::Level::Strict)).await
    });
    assert!(reply.unwrap().unwrap_err().is_retryable());
    // Its child has neither a leader nor a record, and serves the local levels.
    fixture.put(leader, Level::Causal, "y", "local");
    assert_eq!(fixture.cluster.stream_rows(leader, leader).unwrap()[&fixture.child], 1);
    fixture.put(other, Level::Strict, "x", "new");
    fixture.cluster.heal();
    fixture.wait(10);
    fixture.assert_rows("a=old x=new y=local");
}

/// In simulated time. Clients near the leader write keys that move, at every phase of a round trip.
#[test]
fn a_split_delays_a_write_by_at_most_three_round_trips() {
    let tick = Duration::from_millis(1);
    let one_way = 75 * tick;
    let mut fixture = Fixture::new(Layout {
        near: (tick, tick),
        far: (one_way, one_way),
        ..Layout::three_regions(5)
    });
    let took = run_near(&mut fixture.cluster, fixture.nodes[0], |host| async move {
        let put = async |after: u32| {
            let keyspace = things(&host, Level::Strict).without_session();
            sleep(after * 10 * tick).await;
            let began = host.now();
            keyspace.put("x", "new").await.map(|_| host.now() - began)
        };
        put(0).await?;
        // A round trip varies by the ticks of the simulator, and the bound multiplies that.
        let mut usual = Duration::ZERO;
        for _ in 0..10 {
            usual = usual.max(put(0).await?);
        }
        let (admin, began) = (host.client.admin(), host.now());
        let split = async { admin.split_range(THINGS, "m").await.map(|_| host.now() - began) };
        let (split, took) =
            tokio::join!(biased; split, futures::future::try_join_all((0..300).map(put)));
        ensure!(split? < 3 * SECOND, "the writes ended before the split");
        Ok((usual, took?.into_iter().max().unwrap()))
    });
    let (usual, longest) = took;
    println!("usually {usual:?}, at most {longest:?}");
    assert!(longest - usual <= 3 * usual, "{took:?}");
}

/// In simulated time. Followers of a busy range apply in steps, and the child needs one of them for its election.
/// One split delays a write by 20 to 31 ms. The four splits cover a step of 30 ms, so waits for it would add 15 ms to the mean.
#[test]
fn followers_of_a_busy_range_apply_its_split_at_once() {
    let tick = Duration::from_millis(1);
    let mut fixture = Fixture::new(Layout { near: (tick, tick), ..Layout::small(5) });
    let longest = run_near(&mut fixture.cluster, fixture.nodes[0], |host| async move {
        let keyspace = things(&host, Level::Strict).without_session();
        let (admin, mut longest) = (host.client.admin(), Vec::new());
        for (phase, at) in (0..).zip(["c", "f", "i", "l"]) {
            let split = async {
                sleep((600 + 8 * phase) * tick).await;
                admin.split_range(THINGS, at).await
            };
            let write = async {
                let (end, mut longest) = (host.now() + SECOND, Duration::ZERO);
                while host.now() < end {
                    let began = host.now();
                    keyspace.put("x", "new").await?;
                    longest = longest.max(host.now() - began);
                }
                Ok(longest)
            };
            longest.push(tokio::try_join!(biased; split, write)?.1);
        }
        Ok(longest)
    });
    println!("at most {longest:?}");
    assert!(longest.iter().sum::<Duration>() / 4 <= 28 * tick, "{longest:?}");
}
