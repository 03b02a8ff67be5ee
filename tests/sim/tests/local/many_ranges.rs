//! Causal sessions in a region that is cut off, with more ranges than a row can list in its dependencies.

use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use latitude_client::{Error, Level, Operation, Reason, Session, wire};
use latitude_consistency::Token;
use latitude_rpc::pb::peer::Class;
use latitude_sim::cluster::Crash;
use latitude_sim::{Cluster, Layout};
use latitude_types::RangeId;

use super::helpers::{command, create, decoded, put};
use crate::common::run_near;

const WIDE: &str = "wide";
/// The node that is cut off.
const HOME: u32 = 1;

/// The first key of a range of [`WIDE`].
fn key(range: usize) -> String {
    format!("k{range:03}")
}

fn wait(cluster: &mut Cluster, seconds: u64) {
    cluster.run_for(Duration::from_secs(seconds)).unwrap();
}

fn wide_cluster(seed: u64, ranges: usize, place: &[wire::RegionReplicas]) -> Cluster {
    wide_cluster_of(Layout::three_regions(seed), ranges, place)
}

fn wide_cluster_of(layout: Layout, ranges: usize, place: &[wire::RegionReplicas]) -> Cluster {
    let mut cluster = Cluster::new(Layout { tick: Duration::from_millis(5), ..layout });
    cluster.init().unwrap();
    run_near(&mut cluster, HOME, |host| {
        let request = wire::CreateKeyspaceRequest {
            name: WIDE.into(),
            split_at: (1..ranges).map(|range| key(range).into()).collect(),
            place: place.to_vec(),
            ..wire::CreateKeyspaceRequest::default()
        };
        async move { Ok(host.client.admin().create_keyspace(request).await?) }
    });
    // Until all ranges are idle.
    wait(&mut cluster, 15);
    cluster
}

/// Writes a key in each range, and then the key `index`, which depends on all of them and so has a floor.
fn import(cluster: &mut Cluster, ranges: usize) {
    let token = run_near(cluster, HOME, |host| async move {
        let session = Session::new();
        let wide =
            host.client.keyspace(WIDE).with_level(Level::Strict).with_session(session.clone());
        // The floor is in the second batch, and so above the last entries of the first.
        for batch in [0..2, 2..ranges] {
            for result in
                wide.batch(batch.map(|range| Operation::put(key(range), "row")).collect()).await
            {
                result?;
            }
        }
        wide.put("index", "all").await?;
        Ok(session.token())
    });
    assert!(!decoded(&token.unwrap()).1.deps().floors.is_empty());
}

/// Delays the questions about idle ranges. [`HOME`] then closes only ten ranges a second, one by one.
fn delay_questions(cluster: &mut Cluster) {
    for other in [2, 3] {
        cluster.delay_lane(HOME, other, Class::Stream, Duration::from_secs(5));
    }
}

fn restart(cluster: &mut Cluster) {
    cluster.crash(HOME, Crash::PowerLost);
    cluster.restart(HOME);
    wait(cluster, 10);
}

/// A session that sends all its requests to [`HOME`].
#[derive(Default)]
struct Visitor(Bytes);

impl Visitor {
    fn send(
        &mut self,
        cluster: &mut Cluster,
        command: wire::Command,
    ) -> Result<wire::Reply, Error> {
        let reply = run_near(cluster, HOME, |host| {
            let command = wire::Command { token: self.0.clone(), ..command.clone() };
            async move { Ok(host.send(HOME, command).await) }
        })?;
        self.0 = reply.token.clone();
        Ok(reply)
    }

    fn get(&mut self, cluster: &mut Cluster, key: &str) -> Result<Bytes, Error> {
        match self.send(cluster, get(key))?.result {
            Some(wire::reply::Result::Get(got)) => Ok(got.value.unwrap_or_default()),
            other => panic!("{other:?}"),
        }
    }

    fn reads_all_ranges(&mut self, cluster: &mut Cluster, ranges: usize) {
        self.0 = run_near(cluster, HOME, |host| {
            let mut token = self.0.clone();
            async move {
                for range in 0..ranges {
                    token =
                        host.send(HOME, wire::Command { token, ..get(&key(range)) }).await?.token;
                }
                Ok(token)
            }
        });
    }

    /// Writes a key, which this session and a new one can read.
    fn writes(&mut self, cluster: &mut Cluster, value: &str) {
        self.send(cluster, command(WIDE, Level::Causal, put("cart", value))).unwrap();
        assert_eq!(self.get(cluster, "cart").unwrap(), value);
        assert_eq!(Self::default().get(cluster, "cart").unwrap(), value);
    }
}

fn get(key: &str) -> wire::Command {
    let get = wire::Get { key: key.to_owned().into() };
    command(WIDE, Level::Causal, wire::command::Operation::Get(get))
}

#[test]
fn every_row_of_64_ranges_is_served_in_a_cut_and_after_a_restart_in_it() {
    let (mut cluster, mut visitor) = (wide_cluster(1, 64, &[]), Visitor::default());
    import(&mut cluster, 64);
    wait(&mut cluster, 20);
    cluster.isolate(HOME);
    assert_eq!(visitor.get(&mut cluster, "index").unwrap(), "all");
    visitor.reads_all_ranges(&mut cluster, 64);
    visitor.writes(&mut cluster, "in the cut");

    restart(&mut cluster);
    visitor.reads_all_ranges(&mut cluster, 64);
    visitor.writes(&mut cluster, "after the restart");
    let bounded = wire::Command { max_staleness_ms: Some(5_000), ..get(&key(1)) };
    assert!(visitor.send(&mut cluster, bounded).is_err(), "a stored timestamp proves no age");
}

/// Cuts the node off as soon as it has the row `index`, and so before it meets that row's floor.
fn cut_below_a_floor() -> (Cluster, Visitor) {
    let (mut cluster, mut visitor) = (wide_cluster(2, 40, &[]), Visitor::default());
    delay_questions(&mut cluster);
    import(&mut cluster, 40);
    let eventual = wire::Command { level: wire::Level::Eventual as i32, ..get("index") };
    while visitor.send(&mut cluster, eventual.clone()).unwrap().receipt.unwrap().version.is_none() {
    }
    cluster.isolate(HOME);
    cluster.remove_all_delays();
    (cluster, visitor)
}

fn status(cluster: &mut Cluster) -> wire::StatusReply {
    run_near(cluster, HOME, |host| async move { Ok(host.client.status_of("node-1:7400").await?) })
}

fn warns_of_causal_reads(cluster: &mut Cluster) -> bool {
    status(cluster).warnings.iter().any(|warning| warning.contains("REPLICA_BEHIND"))
}

#[test]
fn a_row_whose_causes_may_be_missing_can_be_watched_and_overwritten() {
    let (mut cluster, mut visitor) = cut_below_a_floor();
    assert!(visitor.get(&mut cluster, "index").is_err());
    run_near(&mut cluster, HOME, |host| async move {
        let request = wire::WatchRequest {
            keyspace: WIDE.into(),
            level: wire::Level::Causal as i32,
            end: Some(key(1).into()),
            initial: true,
            ..wire::WatchRequest::default()
        };
        let mut frames = host.watch(HOME, request).await?;
        while frames.try_next().await?.unwrap().events.is_empty() {}
        Ok(())
    });
    visitor.send(&mut cluster, command(WIDE, Level::Causal, put("index", "none"))).unwrap();
    assert_eq!(visitor.get(&mut cluster, "index").unwrap(), "none");
}

#[test]
fn a_row_whose_causes_may_be_missing_fails_its_reads_and_blocks_no_session() {
    let (mut cluster, mut visitor) = cut_below_a_floor();
    let scan = command(WIDE, Level::Causal, wire::command::Operation::Scan(wire::Scan::default()));
    for read in [get("index"), scan] {
        let error = visitor.send(&mut cluster, read).unwrap_err();
        assert_eq!(error.reason, Reason::ReplicaBehind, "{error}");
    }
    visitor.reads_all_ranges(&mut cluster, 40);
    visitor.writes(&mut cluster, "in the cut");
    assert!(warns_of_causal_reads(&mut cluster));

    cluster.heal();
    wait(&mut cluster, 10);
    assert_eq!(visitor.get(&mut cluster, "index").unwrap(), "all");
    wait(&mut cluster, 50);
    assert!(!warns_of_causal_reads(&mut cluster));
}

/// The restarted node does not know which entries all replicas have, so it drops none from the token.
#[test]
fn a_session_that_reads_many_ranges_after_a_restart_in_a_cut_gets_no_floor() {
    let (mut cluster, mut visitor) = (wide_cluster(3, 24, &[]), Visitor::default());
    run_near(&mut cluster, HOME, |host| async move {
        let wide = host.client.clone().without_session().keyspace(WIDE).with_level(Level::Strict);
        for range in 1..24 {
            wide.put(key(range), "row").await?;
        }
        Ok(())
    });
    wait(&mut cluster, 3);
    cluster.isolate(HOME);
    restart(&mut cluster);
    visitor.reads_all_ranges(&mut cluster, 24);
    visitor.writes(&mut cluster, "after the restart");
    let token = Token::decode(&visitor.0).unwrap();
    assert_eq!((token.deps().log.len(), token.deps().floors.is_empty()), (24, true));
}

#[test]
fn a_restarted_node_closes_timestamps_for_the_rows_that_it_applied_earlier() {
    let (mut cluster, mut visitor) = (wide_cluster(4, 64, &[]), Visitor::default());
    delay_questions(&mut cluster);
    import(&mut cluster, 64);
    // Long enough to sync the rows, but not to close a timestamp in every range.
    wait(&mut cluster, 2);
    cluster.remove_all_delays();
    restart(&mut cluster);
    wait(&mut cluster, 10);
    cluster.isolate(HOME);
    assert_eq!(visitor.get(&mut cluster, "index").unwrap(), "all");
}

/// The ranges of [`WIDE`] keep their quorum in the cut, and the range of the default keyspace loses it.
#[test]
fn the_floor_of_a_keyspace_does_not_wait_for_another_keyspace() {
    let at_home = [wire::RegionReplicas { region: "ap".into(), replicas: 1 }];
    let (mut cluster, mut visitor) = (wide_cluster(5, 24, &at_home), Visitor::default());
    cluster.isolate(HOME);
    import(&mut cluster, 24);
    assert_eq!(visitor.get(&mut cluster, "index").unwrap(), "all");
    visitor.writes(&mut cluster, "in the cut");
}

fn use_and_drop_a_keyspace(ranges: usize) -> (Cluster, Visitor) {
    let (mut cluster, mut visitor) = (wide_cluster(6, ranges, &[]), Visitor::default());
    create(&mut cluster, "old", wire::ValueType::Register);
    let write = command("old", Level::Strict, put("key", "value"));
    let reply = visitor.send(&mut cluster, wire::Command { no_forward: false, ..write }).unwrap();
    cluster.range_dropped(RangeId(reply.receipt.unwrap().range_id));
    run_near(&mut cluster, HOME, |host| async move {
        Ok(host.client.admin().drop_keyspace("old").await?)
    });
    (cluster, visitor)
}

#[test]
fn a_session_writes_in_a_cut_right_after_the_drop_of_a_keyspace_that_it_used() {
    let (mut cluster, mut visitor) = use_and_drop_a_keyspace(40);
    wait(&mut cluster, 1);
    cluster.isolate(HOME);
    visitor.reads_all_ranges(&mut cluster, 40);
    visitor.writes(&mut cluster, "in the cut");
}

#[test]
fn a_session_that_used_a_dropped_keyspace_writes_after_a_restart_in_a_cut() {
    let (mut cluster, mut visitor) = use_and_drop_a_keyspace(2);
    wait(&mut cluster, 5);
    cluster.isolate(HOME);
    restart(&mut cluster);
    visitor.writes(&mut cluster, "in the cut");
}

#[test]
fn a_node_closes_timestamps_for_the_rows_of_a_snapshot() {
    let mut layout = Layout::three_regions(7);
    layout.snapshots.log_bytes_max = 64 << 10;
    let (mut cluster, mut visitor) = (wide_cluster_of(layout, 24, &[]), Visitor::default());
    cluster.isolate(HOME);
    wait(&mut cluster, 15);
    import(&mut cluster, 24);
    run_near(&mut cluster, 2, |host| async move {
        let wide = host.client.clone().without_session().keyspace(WIDE).with_level(Level::Strict);
        for _ in 0..16 {
            wide.put("filler", vec![0u8; 16 << 10]).await?;
        }
        Ok(())
    });
    wait(&mut cluster, 20);
    cluster.heal();
    wait(&mut cluster, 20);
    assert!(status(&mut cluster).snapshots_installed > 0);
    cluster.isolate(HOME);
    assert_eq!(visitor.get(&mut cluster, "index").unwrap(), "all");
}

/// The Rust SDK of version 0.2 makes such a floor when it cuts a token.
#[test]
fn a_node_closes_timestamps_for_a_floor_that_only_a_session_has() {
    let (mut cluster, mut visitor) = (wide_cluster(8, 2, &[]), Visitor::default());
    let write = command(WIDE, Level::Strict, put("index", "all"));
    visitor.send(&mut cluster, wire::Command { no_forward: false, ..write }).unwrap();
    let mut token = Token::decode(&visitor.0).unwrap();
    let mut deps = token.deps().clone();
    deps.add_common_floor(token.session_ts());
    token.observe_deps(&deps);
    visitor.0 = token.encode().into();
    assert_eq!(visitor.get(&mut cluster, "index").unwrap(), "all");
    wait(&mut cluster, 5);
    cluster.isolate(HOME);
    visitor.writes(&mut cluster, "in the cut");
}
