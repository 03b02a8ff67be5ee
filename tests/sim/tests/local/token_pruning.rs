//! Writes that are visible at every node but not folded. Tokens may omit them as dependencies, but log
//! operations must still not run without them.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use latitude_client::wire::command::Operation;
use latitude_client::{Level, NodeId, Session, wire};
use latitude_sim::cluster::Pending;
use latitude_sim::{ClientHost, Cluster, Layout};
use latitude_types::Reason;
use tokio::time::sleep;

use crate::common::{WITHIN, run_near};
use crate::local::helpers::{command, decoded, new_id};

const COUNTERS: &str = "counters";
const KEY: &str = "k";
const REGIONS: [&str; 4] = ["ap", "eu", "us", "sa"];
/// These reach only the learner, which reaches all of them.
const VOTERS: [u32; 3] = [1, 2, 3];
const LEARNER: u32 = 4;

/// Three voters that are not a quorum, because they reach only the learner. The learner accepts writes, which
/// become visible at every node.
fn cluster(seed: u64) -> Cluster {
    let regions = REGIONS.map(String::from).to_vec();
    let mut cluster = Cluster::new(Layout { nodes: 4, regions, ..Layout::small(seed) });
    cluster.init().unwrap();
    let one = |region: &str| wire::RegionReplicas { region: region.into(), replicas: 1 };
    let request = wire::CreateKeyspaceRequest {
        name: COUNTERS.into(),
        r#type: wire::ValueType::Counter as i32,
        place: vec![one("ap"), one("eu"), one("us")],
        learners: vec![one("sa")],
        ..wire::CreateKeyspaceRequest::default()
    };
    let created = cluster.run_client(WITHIN, |host| async move {
        host.client.admin().create_keyspace(request).await
    });
    created.unwrap().unwrap();
    cluster.run_for(Duration::from_secs(5)).unwrap();
    run_near(&mut cluster, 1, |host| async move {
        host.client.keyspace(COUNTERS).with_level(Level::Strict).add(KEY, 100).await?;
        Ok(())
    });
    cluster.run_for(Duration::from_secs(2)).unwrap();
    for (a, b) in [(1, 2), (2, 3), (1, 3)] {
        cluster.partition(a, b);
    }
    cluster.run_for(Duration::from_secs(3)).unwrap();
    cluster
}

/// Returns the tokens of two sessions. The first added 5 at the learner, and read 105 at a voter once the add
/// was visible everywhere. The second only read it.
fn sessions(cluster: &mut Cluster) -> (String, String) {
    let wrote = run_near(cluster, LEARNER, |host| async move {
        let session = Session::new();
        let near = host.client.keyspace(COUNTERS).with_session(session.clone());
        near.with_level(Level::Causal).add(KEY, 5).await?;
        session.token().context("the session has no token")
    });
    assert_eq!(
        decoded(&wrote).1.deps().seen.by_node.len(),
        1,
        "the write is not visible everywhere yet"
    );
    // Followers report their visible prefixes every second.
    cluster.run_for(Duration::from_secs(6)).unwrap();
    let read = |token: Option<String>| {
        move |host: ClientHost| {
            let token = token.clone();
            async move {
                let session = token.as_deref().map_or(Ok(Session::new()), Session::from_token)?;
                let near = host.client.keyspace(COUNTERS).with_session(session.clone());
                let sum = near.with_level(Level::Causal).counter(KEY).await?.value;
                ensure!(sum == 105, "{sum}");
                session.token().context("the session has no token")
            }
        }
    };
    (run_near(cluster, 1, read(Some(wrote))), run_near(cluster, 2, read(None)))
}

/// Retries at the nearest voter until it or another voter has served the operation.
async fn retry(
    host: ClientHost,
    operation: Operation,
    token: String,
    done: Rc<Cell<bool>>,
) -> Result<Option<wire::Reply>> {
    let mut regions = VOTERS.into_iter().zip(REGIONS);
    let Some((node, _)) = regions.find(|(_, region)| host.region == *region) else {
        return Ok(None);
    };
    let id = (!matches!(operation, Operation::Get(_))).then(|| new_id(&host, 1));
    let command = command(COUNTERS, Level::Strict, operation);
    let token = decoded(&token).0.into();
    let command = wire::Command { id, token, timeout_ms: 300, ..command };
    while !done.get() {
        match host.send(node, command.clone()).await {
            Ok(reply) => {
                done.set(true);
                return Ok(Some(reply));
            }
            // The retry has the same id, so the operation takes effect once.
            Err(error) if error.is_retryable() || error.reason == Reason::DeadlineExceeded => {
                sleep(Duration::from_millis(1)).await;
            }
            Err(error) => bail!("{error}"),
        }
    }
    Ok(None)
}

/// Heals the network while a client near each voter retries an operation. Returns the first reply from a
/// leader.
fn heal_during(cluster: &mut Cluster, operation: &Operation, token: &str) -> wire::Reply {
    let done = Rc::new(Cell::new(false));
    // One client in each region.
    let running: Vec<_> = REGIONS
        .iter()
        .map(|_| {
            let (operation, token, done) = (operation.clone(), token.into(), Rc::clone(&done));
            cluster.start_client(WITHIN, |host| retry(host, operation, token, done))
        })
        .collect();
    cluster.run_for(Duration::from_secs(1)).unwrap();
    assert!(!done.get(), "there is no quorum");
    cluster.heal();
    let deadline = cluster.now() + WITHIN;
    while !running.iter().all(Pending::is_ready) {
        assert!(cluster.now() < deadline, "no node serves it");
        cluster.step().unwrap();
    }
    running.into_iter().find_map(|client| client.take().unwrap().unwrap()).unwrap()
}

/// Pitfall B1: the write is visible everywhere, so tokens omit it as a dependency. They still list it as the
/// session's own write, because "visible everywhere" does not mean "folded": the first strict read that is
/// served includes it.
#[test]
fn a_token_keeps_its_own_write_although_it_is_visible_everywhere() {
    for seed in [78, 79] {
        let mut cluster = cluster(seed);
        let (token, _) = sessions(&mut cluster);
        let read = decoded(&token).1;
        assert_eq!(read.deps().seen.by_node, [], "the write is visible everywhere: {read:?}");
        let own: Vec<_> = read.own().by_node.iter().map(|(node, _)| *node).collect();
        assert_eq!(own, [NodeId(LEARNER)], "no log has it: {read:?}");
        let get = Operation::Get(wire::Get { key: KEY.as_bytes().into() });
        let reply = heal_during(&mut cluster, &get, &token);
        let Some(wire::reply::Result::Get(got)) = reply.result else { panic!("{reply:?}") };
        let sum = got.typed.and_then(|of| of.value);
        assert_eq!(sum, Some(wire::typed_value::Value::Counter(105)), "seed {seed}");
    }
}

/// Pitfalls B9 and B1: a reset removes every add that its session saw, including those that its token omits.
#[test]
fn a_reset_also_removes_observed_adds_that_its_token_omits() {
    for seed in [82, 83] {
        let mut cluster = cluster(seed);
        let (_, token) = sessions(&mut cluster);
        let read = decoded(&token).1;
        assert_eq!(read.deps().seen.by_node, [], "the write is visible everywhere: {read:?}");
        assert_eq!(read.own().by_node, [], "it is not its own: {read:?}");
        let key = KEY.as_bytes().into();
        let reset = Operation::CounterReset(wire::CounterReset { key });
        heal_during(&mut cluster, &reset, &token);
        cluster.run_for(Duration::from_secs(5)).unwrap();
        for node in 1..=LEARNER {
            run_near(&mut cluster, node, move |host| async move {
                for level in Level::ALL {
                    let counters = host.client.keyspace(COUNTERS).with_level(level);
                    let sum = counters.counter(KEY).await?.value;
                    ensure!(sum == 0, "seed {seed}: {sum} {level} at {node}");
                }
                Ok(())
            });
        }
    }
}
