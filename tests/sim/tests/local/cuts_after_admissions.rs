//! Causal sessions at a node that is cut off just after an origin was readmitted, or a keyspace was created.

use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use latitude_client::wire::command::Operation;
use latitude_client::{Level, NodeId, RangeId, Reason, wire};
use latitude_sim::cluster::{Crash, Pending};
use latitude_sim::{Cluster, Layout};
use latitude_types::Timestamp;

use crate::common::{WITHIN, run_near};
use crate::local::helpers::{command, put, reconnect};

/// Each node has a region of its own.
const REGIONS: [&str; 6] = ["ap", "eu", "us", "za", "br", "ca"];
const LEADER: u32 = 1;
const WRITER: u32 = 2;
const READER: u32 = 3;
const SEALED: u32 = 4;
/// With these nodes, `LEADER` has a quorum without `READER` and `SEALED`.
const VOTERS: [u32; 2] = [5, 6];

/// Long enough for a node to checkpoint its watermarks.
const CHECKPOINT: Duration = Duration::from_millis(1_200);
/// Long enough for a write to reach the other replicas.
const DELIVERY: Duration = Duration::from_millis(400);
/// Long enough for a restarted node to serve, and for the streams to resume after a cut.
const RECOVERY: Duration = Duration::from_secs(10);

/// A session that sends each request to one node, without retries.
#[derive(Clone, Default)]
struct Session(Bytes);

impl Session {
    fn send(
        &mut self,
        cluster: &mut Cluster,
        node: u32,
        command: wire::Command,
    ) -> Result<wire::Reply, Reason> {
        let command = wire::Command { token: self.0.clone(), ..command };
        let reply = run_near(cluster, node, |host| {
            let command = command.clone();
            async move { Ok(host.send(node, command).await) }
        });
        let reply = reply.map_err(|error| error.reason)?;
        self.0 = reply.token.clone();
        Ok(reply)
    }

    fn put(
        &mut self,
        cluster: &mut Cluster,
        node: u32,
        (keyspace, key): (&str, &str),
        value: &str,
    ) -> Result<(), Reason> {
        self.send(cluster, node, command(keyspace, Level::Causal, put(key, value))).map(drop)
    }

    /// Reads at `READER`. A missing key has an empty value.
    fn get(
        &mut self,
        cluster: &mut Cluster,
        (keyspace, key): (&str, &str),
    ) -> Result<Bytes, Reason> {
        let get = Operation::Get(wire::Get { key: Bytes::copy_from_slice(key.as_bytes()) });
        match self.send(cluster, READER, command(keyspace, Level::Causal, get))?.result {
            Some(wire::reply::Result::Get(got)) => Ok(got.value.unwrap_or_default()),
            other => panic!("{other:?}"),
        }
    }

    /// Writes a value at `READER` in each keyspace, and reads it back.
    #[track_caller]
    fn assert_works(&mut self, cluster: &mut Cluster, keyspaces: &[&str], value: &'static str) {
        for keyspace in keyspaces {
            assert_eq!(self.put(cluster, READER, (keyspace, "ada"), value), Ok(()), "{keyspace}");
            assert_eq!(self.get(cluster, (keyspace, "ada")), Ok(value.into()), "{keyspace}");
        }
    }
}

fn region(node: u32) -> String {
    REGIONS[node as usize - 1].into()
}

fn cluster_of(nodes: u32) -> Cluster {
    let regions = (1..=nodes).map(region).collect();
    let mut cluster = Cluster::new(Layout { nodes, regions, ..Layout::coarse(761) });
    cluster.init().unwrap();
    cluster
}

/// Starts to create a keyspace of one range. The first of the nodes leads it.
fn start_creation(cluster: &mut Cluster, name: &str, nodes: &[u32]) -> Pending<bool> {
    let place = nodes
        .iter()
        .map(|node| wire::RegionReplicas { region: region(*node), replicas: 1 })
        .collect();
    let request = wire::CreateKeyspaceRequest { name: name.into(), place, ..Default::default() };
    cluster.start_client_in(region(LEADER), WITHIN, |host| async move {
        host.client_behind(LEADER).admin().create_keyspace(request).await.is_ok()
    })
}

fn create(cluster: &mut Cluster, name: &str, nodes: &[u32]) {
    let creation = start_creation(cluster, name, nodes);
    finish(cluster, &creation);
}

/// Waits until a command has succeeded.
fn finish(cluster: &mut Cluster, command: &Pending<bool>) {
    run_until(cluster, |_| command.is_ready());
    assert_eq!(command.take(), Some(true), "the command has failed");
}

fn run_until(cluster: &mut Cluster, is_done: impl Fn(&Cluster) -> bool) {
    let deadline = cluster.now() + WITHIN;
    while !is_done(cluster) {
        assert!(cluster.now() < deadline, "it takes too long");
        cluster.step().unwrap();
    }
}

/// W of an origin in a range, if the node has applied its admission.
fn held(cluster: &Cluster, node: u32, range: RangeId, origin: u32) -> Option<Timestamp> {
    let held = cluster.watermarks(node).unwrap().held;
    held.into_iter().find(|held| (held.0, held.1.0) == (range, origin)).map(|held| held.2)
}

fn restart_reader(cluster: &mut Cluster) {
    cluster.run_for(CHECKPOINT).unwrap();
    cluster.crash(READER, Crash::Killed);
    cluster.restart(READER);
    cluster.run_for(RECOVERY).unwrap();
}

/// Seals `SEALED` in all ranges of `READER`, and leaves it only the link to `WRITER`. Returns the range of `carts`.
fn with_a_sealed_origin() -> (Cluster, RangeId) {
    let mut cluster = cluster_of(6);
    create(&mut cluster, "carts", &[LEADER, READER, SEALED, VOTERS[0], VOTERS[1]]);
    create(&mut cluster, "lists", &[LEADER, READER, SEALED]);
    create(&mut cluster, "other", &[WRITER, SEALED, LEADER]);
    create(&mut cluster, "news", &[WRITER, READER, LEADER]);
    cluster.run_for(Duration::from_secs(3)).unwrap();
    // Until `SEALED` has used its latest admission, the reports of its relays advance W in the other ranges too.
    Session::default().put(&mut cluster, SEALED, ("other", "bob"), "first").unwrap();
    let held = cluster.watermarks(READER).unwrap().held;
    let shared: Vec<_> = held.iter().filter(|held| held.1.0 == SEALED).map(|held| held.0).collect();
    let carts = run_near(&mut cluster, LEADER, |host| {
        let shared = shared.clone();
        async move {
            let admin = host.client.admin();
            for range in shared {
                admin.seal(range, NodeId(SEALED), WITHIN).await?;
            }
            Ok(RangeId(admin.ranges("carts").await?.first().context("it has no range")?.range_id))
        }
    });
    cluster.run_for(DELIVERY).unwrap();
    for node in [LEADER, READER, VOTERS[0], VOTERS[1]] {
        cluster.partition(SEALED, node);
    }
    cluster.run_for(Duration::from_secs(5)).unwrap();
    (cluster, carts)
}

fn start_readmission(cluster: &mut Cluster, range: RangeId) -> Pending<bool> {
    cluster.start_client_in(region(LEADER), WITHIN, move |host| async move {
        host.client_behind(LEADER).admin().admit(range, NodeId(SEALED), WITHIN).await.is_ok()
    })
}

/// The key of [`write_news`].
const NEWS: (&str, &str) = ("news", "today");

/// Writes a row that depends on a write of `SEALED`, in a range that `READER` does not have.
fn write_news(cluster: &mut Cluster) {
    let mut session = Session::default();
    session.put(cluster, SEALED, ("other", "bob"), "cause").unwrap();
    session.put(cluster, WRITER, NEWS, "effect").unwrap();
    cluster.run_for(DELIVERY).unwrap();
}

/// Whether `READER` holds the row of [`write_news`] back. The read fails if the row is folded already.
fn hides_news(cluster: &mut Cluster, session: &mut Session) -> bool {
    let read = session.get(cluster, NEWS);
    read == Err(Reason::ReplicaBehind) || read == Ok(Bytes::new())
}

#[test]
fn a_late_readmission_blocks_no_session_of_a_member_that_is_cut_off() {
    let ((mut cluster, carts), mut session) = (with_a_sealed_origin(), Session::default());
    session.assert_works(&mut cluster, &["carts"], "bike");
    let sealed = held(&cluster, READER, carts, SEALED);
    // `READER` stays live, and gets the entry after the other voters have committed it.
    cluster.delay(LEADER, READER, Duration::from_millis(200));
    let readmission = start_readmission(&mut cluster, carts);
    let at_leader = held(&cluster, LEADER, carts, SEALED);
    run_until(&mut cluster, |cluster| held(cluster, LEADER, carts, SEALED) > at_leader);
    cluster.hold(LEADER, READER);
    cluster.remove_all_delays();
    finish(&mut cluster, &readmission);
    write_news(&mut cluster);
    let is_hidden = hides_news(&mut cluster, &mut session);
    assert_eq!(held(&cluster, READER, carts, SEALED), sealed, "the readmission is not late");
    cluster.partition(WRITER, READER);
    cluster.release(LEADER, READER);
    run_until(&mut cluster, |cluster| held(cluster, READER, carts, SEALED) > sealed);
    cluster.isolate(READER);
    session.assert_works(&mut cluster, &["carts", "news"], "book");
    assert!(is_hidden, "the row was visible without its cause");
    restart_reader(&mut cluster);
    session.assert_works(&mut cluster, &["carts", "news"], "bell");
    cluster.heal();
    cluster.run_for(RECOVERY).unwrap();
    assert_eq!(session.get(&mut cluster, NEWS), Ok("effect".into()));
}

/// The origin stays sealed in `lists`, whose watermark keeps V below the session.
#[test]
fn a_readmission_blocks_no_session_that_already_depends_on_the_sealed_origin() {
    let ((mut cluster, carts), mut session) = (with_a_sealed_origin(), Session::default());
    write_news(&mut cluster);
    assert_eq!(session.get(&mut cluster, NEWS), Ok("effect".into()));
    let sealed = held(&cluster, READER, carts, SEALED);
    start_readmission(&mut cluster, carts);
    run_until(&mut cluster, |cluster| held(cluster, READER, carts, SEALED) > sealed);
    cluster.isolate(READER);
    session.assert_works(&mut cluster, &["carts", "news"], "book");
    restart_reader(&mut cluster);
    session.assert_works(&mut cluster, &["carts", "news"], "bell");
}

/// The member cannot confirm, so an old session can be blocked. A new one works.
#[test]
fn a_readmission_waits_for_no_unreachable_member() {
    let ((mut cluster, carts), mut old) = (with_a_sealed_origin(), Session::default());
    let sealed = held(&cluster, READER, carts, SEALED);
    for node in [LEADER, VOTERS[0], VOTERS[1]] {
        cluster.partition(node, READER);
    }
    cluster.run_for(Duration::from_secs(5)).unwrap();
    let (began, readmission) = (cluster.now(), start_readmission(&mut cluster, carts));
    finish(&mut cluster, &readmission);
    assert!(cluster.now() - began < DELIVERY, "it took {:?}", cluster.now() - began);
    write_news(&mut cluster);
    assert_eq!(old.get(&mut cluster, NEWS), Ok("effect".into()));
    reconnect(&mut cluster, LEADER, READER);
    run_until(&mut cluster, |cluster| held(cluster, READER, carts, SEALED) > sealed);
    cluster.isolate(READER);
    cluster.run_for(CHECKPOINT).unwrap();
    assert_eq!(old.put(&mut cluster, READER, ("carts", "ada"), "bike"), Err(Reason::ReplicaBehind));
    Session::default().assert_works(&mut cluster, &["carts", "news"], "book");
}

#[test]
fn a_member_stops_waiting_for_an_origin_whose_readmission_has_failed() {
    let ((mut cluster, carts), mut session) = (with_a_sealed_origin(), Session::default());
    let sealed = held(&cluster, READER, carts, SEALED);
    // The leader crashes while the confirmation is in flight, and the client cannot retry.
    cluster.delay(READER, LEADER, Duration::from_millis(600));
    let readmission = start_readmission(&mut cluster, carts);
    cluster.run_for(DELIVERY).unwrap();
    let leader = cluster.host(LEADER);
    cluster.cut_hosts(readmission.host(), &leader);
    cluster.crash(LEADER, Crash::Killed);
    cluster.remove_all_delays();
    cluster.restart(LEADER);
    cluster.run_for(RECOVERY).unwrap();
    write_news(&mut cluster);
    assert!(hides_news(&mut cluster, &mut session), "the member has not confirmed");
    cluster.run_for(RECOVERY).unwrap();
    assert_eq!(held(&cluster, READER, carts, SEALED), sealed, "the origin was readmitted");
    assert_eq!(session.get(&mut cluster, NEWS), Ok("effect".into()));
}

/// Creates `fresh`, and holds the messages between its leader and `READER` from before the first admission. `WRITER`
/// writes to these keyspaces meanwhile. Then `READER` applies the admissions, and is cut off.
fn cut_after_a_creation(written: &[&str]) -> Cluster {
    let (mut cluster, nodes) = (cluster_of(3), [LEADER, WRITER, READER]);
    create(&mut cluster, "carts", &nodes);
    cluster.run_for(Duration::from_secs(3)).unwrap();
    let last_range = |cluster: &Cluster| cluster.watermarks(LEADER).unwrap().held.last().unwrap().0;
    let carts = last_range(&cluster);
    cluster.delay(LEADER, READER, Duration::from_millis(200));
    let creation = start_creation(&mut cluster, "fresh", &nodes);
    run_until(&mut cluster, |cluster| last_range(cluster) > carts);
    let fresh = last_range(&cluster);
    cluster.hold(LEADER, READER);
    cluster.remove_all_delays();
    // Neither the command nor the other replicas wait for `READER`.
    finish(&mut cluster, &creation);
    cluster.run_for(DELIVERY).unwrap();
    let mut session = Session::default();
    for keyspace in written {
        session.put(&mut cluster, WRITER, (keyspace, "bob"), "bell").unwrap();
    }
    cluster.run_for(CHECKPOINT).unwrap();
    assert_eq!(held(&cluster, READER, fresh, WRITER), None, "the admission is not late");
    cluster.partition(WRITER, READER);
    cluster.release(LEADER, READER);
    run_until(&mut cluster, |cluster| {
        nodes.iter().all(|node| held(cluster, READER, fresh, *node).is_some())
    });
    cluster.isolate(READER);
    cluster.run_for(CHECKPOINT).unwrap();
    cluster
}

#[test]
fn a_new_keyspace_acknowledges_no_write_at_a_replica_that_would_block_its_session() {
    let (mut cluster, mut session) =
        (cut_after_a_creation(&["fresh", "carts"]), Session::default());
    for _ in 0..2 {
        for level in [Level::Causal, Level::Eventual] {
            let write = command("fresh", level, put("ada", "book"));
            assert_eq!(session.send(&mut cluster, READER, write).err(), Some(Reason::NotOrigin));
        }
        assert_eq!(session.get(&mut cluster, ("fresh", "bob")), Err(Reason::NotOrigin));
        Session::default().assert_works(&mut cluster, &["carts"], "bike");
        restart_reader(&mut cluster);
    }
    cluster.heal();
    cluster.run_for(RECOVERY).unwrap();
    cluster.isolate(READER);
    assert_eq!(session.get(&mut cluster, ("fresh", "bob")), Ok("bell".into()));
    session.assert_works(&mut cluster, &["fresh", "carts"], "book");
}

#[test]
fn a_new_keyspace_without_writes_serves_a_replica_that_is_cut_off_at_its_admission() {
    let (mut cluster, mut session) = (cut_after_a_creation(&["carts"]), Session::default());
    assert_eq!(session.get(&mut cluster, ("carts", "bob")), Ok("bell".into()));
    session.assert_works(&mut cluster, &["fresh", "carts"], "book");
    restart_reader(&mut cluster);
    session.assert_works(&mut cluster, &["fresh", "carts"], "bike");
}
