//! One question closes a timestamp in many idle ranges, so that a sequential read needs no other region.
//!
//! A replica stops if it applies an entry below a timestamp that it has closed, and that fails a script.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use latitude_client::wire::command::Operation;
use latitude_client::{Level, Reason, Session, wire};
use latitude_consistency::Token;
use latitude_rpc::pb::peer::Class;
use latitude_sim::cluster::Crash;
use latitude_sim::workload::Workload;
use latitude_sim::{Cluster, Layout};
use latitude_types::Timestamp;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;
use tokio::try_join;

use super::script::{SECOND, Script, command, layout, play, put, quiet, regions, split_at};

const MS: Duration = Duration::from_millis(1);
/// The age from which a region that is cut off can read a row.
const SETTLED_AFTER: Duration = Duration::from_secs(3);

/// A get that the receiving node must serve itself.
fn get_here(level: Level, key: &str, token: &Bytes) -> wire::Command {
    let get = Operation::Get(wire::Get { key: key.to_owned().into() });
    wire::Command { token: token.clone(), no_forward: true, ..command(level, get) }
}

fn value_of(reply: &wire::Reply) -> Bytes {
    match &reply.result {
        Some(wire::reply::Result::Get(got)) => got.value.clone().unwrap_or_default(),
        other => panic!("{other:?}"),
    }
}

fn session_time(token: &Bytes) -> Timestamp {
    Token::decode(token).unwrap().session_ts().time
}

/// Returns the token of a new session that has written the key.
async fn write(
    script: &Script,
    node: u32,
    key: &'static str,
    value: &'static str,
) -> Result<Bytes> {
    Ok(Box::pin(script.send(node, Level::Strict, put(key, value))).await.context(key)?.token)
}

/// Reads at sequential, and returns the session's next token.
async fn expect(
    script: &Script,
    node: u32,
    key: &str,
    token: &Bytes,
    value: &str,
) -> Result<Bytes> {
    let reply = Box::pin(script.host.send(node, get_here(Level::Sequential, key, token))).await;
    let reply = reply.with_context(|| format!("{key} at n{node}"))?;
    ensure!(value_of(&reply) == value, "n{node} has {key} = {:?}", value_of(&reply));
    Ok(reply.token)
}

async fn expect_behind(script: &Script, node: u32, key: &str, token: &Bytes) -> Result<()> {
    match Box::pin(script.host.send(node, get_here(Level::Sequential, key, token))).await {
        Ok(reply) => bail!("n{node} serves {key} = {:?}", value_of(&reply)),
        Err(error) if matches!(error.reason, Reason::ReplicaBehind | Reason::NoQuorum) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Repeats a sequential read until the node serves it. It must then have the value.
async fn expect_soon(
    script: &Script,
    node: u32,
    key: &str,
    token: &Bytes,
    value: &str,
) -> Result<()> {
    let deadline = script.host.now() + 20 * SECOND;
    loop {
        match Box::pin(script.host.send(node, get_here(Level::Sequential, key, token))).await {
            Ok(reply) if value_of(&reply) == value => return Ok(()),
            Ok(reply) => bail!("n{node} serves {key} = {:?}", value_of(&reply)),
            Err(error) => ensure!(script.host.now() < deadline, "n{node}: {error}"),
        }
        sleep(20 * MS).await;
    }
}

/// Runs `work` while the key `a` is written ten times a second.
async fn beside_writes<T>(script: &Script, work: impl Future<Output = Result<T>>) -> Result<T> {
    let writes = async {
        loop {
            // A fault of the test may fail a write.
            drop(script.strict().put("a", "busy").await);
            sleep(100 * MS).await;
        }
    };
    tokio::select! {
        biased;
        result = Box::pin(work) => result,
        () = Box::pin(writes) => unreachable!("the writes never end"),
    }
}

/// The first range is busy until the cut. The row `last` is the newest old one, and depends on a row in each range.
fn read_all_in_a_cut(seed: u64, ranges: usize) {
    let key = |range: usize| format!("k{range:04}");
    let split_at = (1..ranges).map(|range| key(range).into()).collect();
    let keyspace = wire::CreateKeyspaceRequest { split_at, ..Default::default() };
    play(regions(seed), keyspace, async move |script| {
        let [node, ..] = script.nearest_first().await;
        let all: Vec<_> = (0..ranges).map(key).collect();
        let import = &script.strict().with_session(Session::new());
        for keys in all.chunks(100) {
            try_join_all(keys.iter().map(|key| import.put(key.as_str(), "old").into_future()))
                .await?;
        }
        let cut = async {
            import.put("last", "old").await?;
            sleep(SETTLED_AFTER).await;
            script.on(move |cluster| cluster.isolate(node)).await;
            Ok(())
        };
        beside_writes(script, cut).await?;

        let send = &script.host.connect(node)?;
        for level in [Level::Sequential, Level::Causal] {
            let get = async |key: &str, token: &Bytes| {
                let reply = Box::pin(send(get_here(level, key, token))).await;
                let reply = reply.with_context(|| format!("{key} at {level}"))?;
                ensure!(value_of(&reply) == "old", "{key} at {level}: {reply:?}");
                Ok(reply.token)
            };
            // No order of old rows takes a session further than these two reads.
            let token = get("last", &get(&all[0], &Bytes::new()).await?).await?;
            for keys in all.chunks(100) {
                try_join_all(keys.iter().map(|key| get(key, &token))).await?;
            }
        }
        Ok(())
    });
}

/// They need two passes.
#[test]
fn a_region_that_is_cut_off_reads_the_old_rows_of_160_ranges() {
    read_all_in_a_cut(1, 160);
}

#[test]
fn a_region_that_is_cut_off_reads_the_old_rows_of_1000_ranges() {
    read_all_in_a_cut(2, 1_000);
}

/// n1 and n4 share a region. Only pings show n4 that there are newer commits.
#[test]
fn a_node_with_only_idle_ranges_serves_a_session_of_its_neighbour_in_a_cut() {
    play(Layout { nodes: 4, ..regions(3) }, split_at(&["m"]), async |script| {
        script.place("a", [1, 2, 3]).await?;
        script.place("x", [4, 2, 3]).await?;
        write(script, 4, "x", "old").await?;
        sleep(SETTLED_AFTER).await;
        write(script, 1, "a", "old").await?;
        sleep(SETTLED_AFTER).await;
        for (inside, outside) in [(1, 2), (1, 3), (4, 2), (4, 3)] {
            script.on(move |cluster| cluster.partition(inside, outside)).await;
        }
        for order in [[(1, "a"), (4, "x")], [(4, "x"), (1, "a")]] {
            let mut token = Bytes::new();
            for (node, key) in order {
                token = expect(script, node, key, &token, "old").await?;
            }
        }
        Ok(())
    });
}

#[test]
fn a_learner_and_the_voters_of_a_large_range_close_it_too() {
    let each = |region: &str, replicas| wire::RegionReplicas { region: region.into(), replicas };
    let keyspace = wire::CreateKeyspaceRequest {
        place: vec![each("ap", 2), each("eu", 2), each("us", 1)],
        learners: vec![each("us", 1)],
        ..split_at(&["m"])
    };
    play(Layout { nodes: 6, ..regions(4) }, keyspace, async |script| {
        write(script, 1, "x", "old").await?;
        let token = write(script, 1, "a", "old").await?;
        sleep(SETTLED_AFTER).await;
        script.on(|cluster| (1..=6).for_each(|node| cluster.isolate(node))).await;
        try_join_all((1..=6).map(|node| expect(script, node, "x", &token, "old"))).await.map(drop)
    });
}

#[test]
fn no_range_wakes_beside_a_busy_one_and_the_cluster_is_as_idle_afterwards_as_before() {
    play(layout(5, 3), split_at(&["m", "n", "o", "p"]), async move |script| {
        let sent_while_idle = async || {
            let start = script.on(|cluster| cluster.bytes_between_nodes()).await;
            sleep(10 * SECOND).await;
            script.on(|cluster| cluster.bytes_between_nodes()).await - start
        };
        let replicas = script.until_quiet().await?;
        let before = sent_while_idle().await;
        let watch = async {
            for _ in 0..100 {
                let awake = replicas - script.on(quiet).await;
                ensure!(awake <= 3, "{awake} replicas are awake");
                sleep(20 * MS).await;
            }
            Ok(())
        };
        beside_writes(script, watch).await?;
        script.until_quiet().await?;
        let after = sent_while_idle().await;
        println!("{before} bytes before the writes, {after} after them");
        // The periodic messages have different phases.
        ensure!(after <= before + before / 20, "{after} bytes instead of {before}");
        Ok(())
    });
}

/// One region with the timing of distant ones, so that a delay of a second causes no timeout.
fn patient(seed: u64, nodes: u32) -> Layout {
    Layout { regions: vec!["eu".into(); 2], far: (250 * MS, 250 * MS), ..layout(seed, nodes) }
}

/// The write to x has its timestamp, and waits for a lane of its leader: for heartbeats before it is appended, or for
/// appends afterwards. The followers agree with each other meanwhile.
#[test]
fn an_entry_that_only_the_leader_knows_keeps_the_range_open() {
    play(patient(6, 3), split_at(&["m"]), async |script| {
        let [leader, first, second] = script.nodes_of("x").await?;
        let other = script.range_of("a").await?.leader;
        ensure!(other != leader, "n{leader} leads both ranges");
        try_join!(write(script, leader, "x", "old"), write(script, other, "a", "old"))?;
        // The next write to x needs a round of heartbeats.
        script.until_quiet().await?;
        sleep(4 * SECOND).await;
        for (lane, value) in [(Class::Heartbeat, "stamped"), (Class::Raft, "appended")] {
            for follower in [first, second] {
                script
                    .on(move |cluster| cluster.delay_lane(leader, follower, lane, 600 * MS))
                    .await;
            }
            let later = async {
                sleep(50 * MS).await;
                let token = write(script, other, "a", "later").await?;
                // The next pass comes before the read, which would request a timestamp itself.
                sleep(350 * MS).await;
                expect_soon(script, other, "x", &token, value).await?;
                anyhow::Ok(token)
            };
            let began = script.host.now();
            let slow = async { Ok((write(script, leader, "x", value).await?, script.host.now())) };
            let ((written, ended), token) = try_join!(slow, later)?;
            ensure!(session_time(&written) < session_time(&token) && ended > began + 600 * MS);
            script.on(Cluster::remove_all_delays).await;
            sleep(SECOND).await;
        }
        Ok(())
    });
}

/// The deposed leader still commits in a range of its own, so it knows of newer timestamps.
#[test]
fn a_leader_without_a_quorum_closes_nothing() {
    let one = |region: &str| wire::RegionReplicas { region: region.into(), replicas: 1 };
    let place = ["ap", "eu", "us"].map(one).into();
    let keyspace = wire::CreateKeyspaceRequest { place, prefer: "ap".into(), ..split_at(&[]) };
    play(regions(7), keyspace, async move |script| {
        let alone = wire::CreateKeyspaceRequest {
            name: "alone".into(),
            place: vec![one("ap")],
            ..Default::default()
        };
        script.host.client.admin().create_keyspace(alone).await?;
        write(script, 1, "x", "old").await?;
        sleep(SECOND).await;
        ensure!(script.range_of("x").await?.leader == 1);
        script.on(|cluster| cluster.isolate(1)).await;
        sleep(3 * SECOND).await;
        let token = write(script, 2, "x", "new").await?;
        let later = command(Level::Strict, put("k", "v"));
        let later = wire::Command { keyspace: "alone".into(), token, ..later };
        let token = script.host.send(1, later).await?.token;
        sleep(SECOND).await;
        expect_behind(script, 1, "x", &token).await
    });
}

/// Changes the range of x while questions and answers about it are always in flight, and a follower gets its entries late.
/// `change` receives the leader and the node without a replica.
fn change_during_questions(
    seed: u64,
    change: impl AsyncFnOnce(&Script, u32, u32) -> Result<()> + 'static,
) {
    play(patient(seed, 4), split_at(&["m"]), async move |script| {
        let replicas @ [leader, follower, third] = script.nodes_of("x").await?;
        let spare = (1..=4).find(|node| !replicas.contains(node)).context("no fourth node")?;
        write(script, leader, "x", "old").await?;
        for other in [leader, third, spare] {
            script
                .on(move |cluster| {
                    cluster.delay_lane(other, follower, Class::Raft, 900 * MS);
                    cluster.delay_lane(other, follower, Class::Stream, 80 * MS);
                    cluster.delay_lane(follower, other, Class::Stream, 80 * MS);
                })
                .await;
        }
        let token = beside_writes(script, async {
            sleep(SECOND).await;
            // The follower asks with the old end of its log.
            let token = write(script, leader, "x", "before").await?;
            sleep(300 * MS).await;
            let read = expect_soon(script, follower, "x", &token, "before");
            try_join!(Box::pin(change(script, leader, spare)), read)?;

            // Only the SDK retries until the range has a leader again.
            script.strict().put("x", "after").await?;
            let token = write(script, third, "x", "after").await?;
            expect_soon(script, follower, "x", &token, "after").await?;
            Ok(token)
        })
        .await?;

        // The range is closed again after the change.
        script.on(Cluster::remove_all_delays).await;
        let newest = write(script, third, "a", "newest").await?;
        ensure!(session_time(&newest) > session_time(&token));
        sleep(SETTLED_AFTER).await;
        script.on(move |cluster| cluster.isolate(follower)).await;
        expect(script, follower, "x", &newest, "after").await.map(drop)
    });
}

#[test]
fn the_leader_restarts_between_a_question_and_its_answer() {
    change_during_questions(8, async |script, leader, _| {
        script
            .on(move |cluster| {
                cluster.crash(leader, Crash::Killed);
                cluster.restart(leader);
            })
            .await;
        Ok(())
    });
}

#[test]
fn the_range_splits_between_a_question_and_its_answer() {
    change_during_questions(9, async |script, _, _| script.split("t").await);
}

#[test]
fn the_leaders_replica_moves_between_a_question_and_its_answer() {
    change_during_questions(10, async |script, leader, spare| {
        let nodes = script.nodes_of("x").await?;
        script.place("x", nodes.map(|node| if node == leader { spare } else { node })).await
    });
}

#[test]
fn a_sequential_read_takes_its_session_to_its_row_and_no_further_unless_the_keyspace_is_log_only() {
    for log_only in [false, true] {
        let keyspace = wire::CreateKeyspaceRequest { log_only, ..split_at(&[]) };
        play(layout(11, 3), keyspace, async move |script| {
            let [leader, lagging, _] = script.nodes_of("a").await?;
            write(script, leader, "a", "old").await?;
            sleep(SECOND).await;
            script.on(move |cluster| cluster.isolate(lagging)).await;
            script.strict().put("b", "new").await?;
            let fresh = Bytes::new();
            let token = expect(script, leader, "b", &fresh, "new").await?;
            expect_behind(script, lagging, "b", &token).await?;

            // The later entry could be the renewal of a lock on a, which its row would not show.
            let token = expect(script, leader, "a", &fresh, "old").await?;
            match log_only {
                true => expect_behind(script, lagging, "a", &token).await,
                false => expect(script, lagging, "a", &token, "old").await.map(drop),
            }
        });
    }
}

/// Most of the 24 ranges are idle at any time. Each half second, one clock and one lane change.
fn check_histories(seed: u64) {
    let mut layout = regions(seed);
    layout.nodes = 3 + (seed % 2) as u32;
    let workload = Workload {
        clients: 5,
        keys: 24,
        ranges: 24,
        learners: layout.nodes > 3,
        strict: 1,
        local: if seed % 4 < 2 { 3 } else { 0 },
        reads: 6,
        scans: 1,
        chases: 7,
        ..Workload::default()
    };
    let nodes = layout.nodes;
    let mut cluster = Cluster::new(layout);
    cluster.init().unwrap();
    workload.prepare(&mut cluster).unwrap();
    let (running, mut random) = (workload.start(&mut cluster), SmallRng::seed_from_u64(seed));
    for _ in 0..20 {
        let from = random.random_range(1..=nodes);
        let to = (from + random.random_range(0..nodes - 1)) % nodes + 1;
        let lane =
            [Class::Raft, Class::Raft, Class::Stream, Class::Heartbeat][random.random_range(0..4)];
        cluster.delay_lane(from, to, lane, random.random_range(0..500) * MS);
        cluster.skew(random.random_range(1..=nodes), random.random_range(-200..200));
        cluster.run_for(SECOND / 2).unwrap();
    }
    cluster.remove_all_delays();
    (1..=nodes).for_each(|node| cluster.reset_clock(node));
    let summary = running.finish(&mut cluster, SECOND).and_then(|histories| histories.judge());
    let summary = summary.unwrap_or_else(|error| panic!("seed {seed}: {error:#}"));
    assert_eq!(cluster.failures(), [], "seed {seed}");
    assert!(summary.outcomes[0] > 100 && !summary.causality_open, "seed {seed}: {summary:?}");
}

#[test]
fn histories_with_idle_ranges_wrong_clocks_and_lagging_lanes_pass_their_checks() {
    check_histories(1);
}

#[test]
fn more_histories_with_idle_ranges_pass_their_checks() {
    (2..14).for_each(check_histories);
}
