//! The local writes that a strict or sequential request sees (contract 1.2), also across a split and an election.
//!
//! n1 leads, and the stream of n2 lags. A request may then fail, but must never miss a write of n2 that it has to see.

mod locks;
mod steady;

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use latitude_client::wire::command::Operation;
use latitude_client::wire::reply::Result as Reply;
use latitude_client::{Level, Reason, wire};
use latitude_consistency::Token;
use latitude_rpc::pb::peer::Class;
use latitude_sim::Layout;
use latitude_sim::cluster::Crash;
use tokio::time::sleep;

use super::script::{SECOND, Script, command, get, play, put, regions, split_at};

/// Longer than any test needs a stream to lag.
const LONG_LAG: Duration = Duration::from_secs(40);
const SHORT_LAG: Duration = Duration::from_millis(150);

type Sent = latitude_client::Result<wire::Reply>;

fn place(regions: &[&str]) -> Vec<wire::RegionReplicas> {
    let one = |region: &&str| wire::RegionReplicas { region: region.to_string(), replicas: 1 };
    regions.iter().map(one).collect()
}

/// Two ranges that n1 leads. The second begins at "w".
fn registers() -> wire::CreateKeyspaceRequest {
    wire::CreateKeyspaceRequest { place: place(&["ap", "eu", "us"]), ..split_at(&["w"]) }
}

async fn lag(script: &Script, from: u32, to: &'static [u32], lag: Duration) {
    script
        .on(move |cluster| {
            to.iter().for_each(|to| cluster.delay_lane(from, *to, Class::Stream, lag))
        })
        .await;
}

/// Moves a key into a new range, and has n3 lead that.
async fn split_and_elect(script: &Script, key: &str) -> Result<()> {
    script.split(key).await?;
    script.lead(key, 3).await
}

fn in_session(token: &Bytes, level: Level, operation: Operation) -> wire::Command {
    wire::Command { token: token.clone(), timeout_ms: 1_500, ..command(level, operation) }
}

async fn send(
    script: &Script,
    node: u32,
    token: &Bytes,
    level: Level,
    operation: Operation,
) -> Sent {
    script.host.send(node, in_session(token, level, operation)).await
}

/// A session that has seen no local write.
async fn new_session(script: &Script) -> Result<Bytes> {
    Ok(script.send(1, Level::Strict, get("a")).await?.token)
}

fn put_if_absent(key: &'static str) -> Operation {
    let expected = Some(wire::compare_and_set::Expected::Absent(true));
    let new_value = Some("second".into());
    Operation::CompareAndSet(wire::CompareAndSet { key: key.into(), expected, new_value })
}

/// Each kind of strict request whose result shows whether a key exists.
fn probes(token: &Bytes, key: &'static str) -> Vec<wire::Command> {
    let get_many = || Operation::GetMany(wire::GetMany { keys: vec![key.into()] });
    let end = Some(format!("{key}~").into());
    let scan = Operation::Scan(wire::Scan { start: key.into(), end, ..Default::default() });
    let absent = wire::Condition {
        key: key.into(),
        expected: Some(wire::condition::Expected::Exists(false)),
    };
    let conditions = vec![wire::CommitCondition { condition: Some(absent), ..Default::default() }];
    let commit = Operation::Commit(wire::Commit { conditions, ..Default::default() });
    let strict = |operation| in_session(token, Level::Strict, operation);
    let at_moment = wire::Command { moment: Some(Bytes::new()), ..strict(get_many()) };
    let others = [get(key), get_many(), scan, put_if_absent(key), commit].map(strict);
    others.into_iter().chain([at_moment]).collect()
}

fn finds_key(reply: &wire::Reply) -> Result<bool> {
    Ok(match &reply.result {
        Some(Reply::Get(got)) => got.version.is_some(),
        Some(Reply::GetMany(many)) => many.results[0].version.is_some(),
        Some(Reply::Scan(page)) => !page.rows.is_empty(),
        Some(Reply::CompareAndSet(result)) => !result.applied,
        Some(Reply::Commit(result)) => !result.applied,
        other => bail!("{other:?} is not the result of a probe"),
    })
}

/// Checks that each command fails, because a write that it must see cannot reach the leader.
async fn ensure_all_fail(script: &Script, node: u32, commands: &[wire::Command]) -> Result<()> {
    let send = script.host.connect(node)?;
    let sent =
        futures::future::join_all(commands.iter().map(|command| send(command.clone()))).await;
    for (command, sent) in commands.iter().zip(sent) {
        // A node that forwards a request tries other replicas until the deadline.
        let is_late = |reason| matches!(reason, Reason::NotFolded | Reason::DeadlineExceeded);
        let failed = sent.as_ref().is_err_and(|error| is_late(error.reason));
        ensure!(failed, "{:?} at n{node} returned {sent:?}", command.operation);
    }
    Ok(())
}

/// Sends a command until it succeeds.
async fn until_served(script: &Script, node: u32, command: &wire::Command) -> Result<wire::Reply> {
    let deadline = script.host.now() + 2 * LONG_LAG;
    loop {
        match script.host.send(node, command.clone()).await {
            Err(_) if script.host.now() < deadline => sleep(SECOND / 4).await,
            sent => return Ok(sent?),
        }
    }
}

async fn ensure_all_find(script: &Script, node: u32, commands: &[wire::Command]) -> Result<()> {
    for command in commands {
        let reply = until_served(script, node, command).await?;
        ensure!(finds_key(&reply)?, "{:?} at n{node} missed the write", command.operation);
    }
    Ok(())
}

#[test]
fn a_session_sees_the_unfolded_write_that_it_has_read() {
    play(regions(1), registers(), async |script| {
        lag(script, 2, &[1, 3], 10 * SECOND).await;
        script.send(2, Level::Causal, put("post", "hello")).await?;
        let mut commands = Vec::new();
        for level in [Level::Causal, Level::Eventual] {
            let read = script.send(2, level, get("post")).await?;
            ensure!(finds_key(&read)?);
            commands.push(in_session(&read.token, Level::Sequential, get("post")));
            commands.extend(probes(&read.token, "post"));
        }
        ensure_all_fail(script, 1, &commands).await?;
        split_and_elect(script, "post").await?;
        ensure_all_fail(script, 3, &commands).await?;
        script.on(|cluster| cluster.remove_all_delays()).await;
        ensure_all_find(script, 1, &commands).await
    });
}

#[test]
fn a_sequential_read_sees_the_folded_write_that_an_eventual_read_has_shown() {
    play(regions(2), registers(), async |script| {
        script.on(|cluster| cluster.isolate(3)).await;
        script.send(1, Level::Causal, put("post", "hello")).await?;
        sleep(SECOND).await;
        let token = script.send(1, Level::Eventual, get("post")).await?.token;
        let sent = send(script, 3, &token, Level::Sequential, get("post")).await;
        ensure!(sent.is_err(), "a replica without the write returned {sent:?}");
        Ok(())
    });
}

#[test]
fn a_request_sees_the_writes_that_its_node_has_acknowledged() {
    play(regions(3), registers(), async |script| {
        let worker = new_session(script).await?;
        lag(script, 2, &[1, 3], SHORT_LAG).await;
        for (index, key) in ["b", "c", "d", "e", "f", "g"].into_iter().enumerate() {
            let probe = probes(&worker, key).remove(index);
            let writing = script.host.connect(2)?;
            writing(command(Level::Causal, put(key, "first"))).await?;
            let reply = writing(probe).await?;
            ensure!(finds_key(&reply)?, "probe {index} missed the write");
            ensure!(!Token::decode(&reply.token)?.requires_folds(), "the session has changed");
        }

        lag(script, 2, &[1, 3], 10 * SECOND).await;
        script.send(2, Level::Causal, put("seat", "first")).await?;
        let commands = probes(&worker, "seat");
        ensure_all_fail(script, 2, &commands).await?;
        split_and_elect(script, "seat").await?;
        ensure_all_fail(script, 2, &commands).await?;
        // Other keys and plain writes do not wait.
        send(script, 2, &worker, Level::Strict, put_if_absent("table")).await?;
        send(script, 2, &worker, Level::Strict, put("seat", "last")).await?;
        Ok(())
    });
}

/// Returns a session that has read a comment at strict. Only n2 has the post that it answers.
async fn read_comment_without_post(script: &Script, lag_by: Duration) -> Result<Bytes> {
    script.lead("x", 2).await?;
    lag(script, 2, &[1, 3], lag_by).await;
    let author = script.send(2, Level::Causal, put("post", "hello")).await?.token;
    send(script, 2, &author, Level::Strict, put("x", "a comment")).await?;
    let read = script.send(1, Level::Strict, get("x")).await?;
    ensure!(finds_key(&read)? && !Token::decode(&read.token)?.requires_folds());
    Ok(read.token)
}

#[test]
fn a_strict_request_sees_the_causes_that_its_token_lists() {
    play(regions(4), registers(), async |script| {
        let reader = read_comment_without_post(script, 10 * SECOND).await?;
        let commands = probes(&reader, "post");
        ensure_all_fail(script, 1, &commands).await?;
        split_and_elect(script, "post").await?;
        ensure_all_fail(script, 3, &commands).await?;
        script.on(|cluster| cluster.remove_all_delays()).await;
        ensure_all_find(script, 1, &commands).await
    });
}

#[test]
fn a_cause_that_is_lost_with_its_node_blocks_no_strict_session() {
    play(regions(5), registers(), async |script| {
        let reader = read_comment_without_post(script, LONG_LAG).await?;
        script.on(|cluster| cluster.crash(2, Crash::PowerLost)).await;
        sleep(4 * SECOND).await;
        for (node, key) in [(1, "b"), (3, "c")] {
            for command in probes(&reader, key) {
                script.host.send(node, command).await?;
            }
        }
        split_and_elect(script, "post").await?;
        ensure!(!finds_key(&send(script, 1, &reader, Level::Strict, get("post")).await?)?);
        Ok(())
    });
}

#[test]
fn a_strict_request_waits_for_a_cause_that_only_a_relay_has() {
    play(regions(6), registers(), async |script| {
        lag(script, 2, &[1], LONG_LAG).await;
        let author = script.send(2, Level::Causal, put("post", "hello")).await?.token;
        send(script, 3, &author, Level::Causal, put("x", "a comment")).await?;
        sleep(SECOND).await;
        let read = script.send(1, Level::Strict, get("x")).await?;
        ensure!(finds_key(&read)?);
        lag(script, 3, &[1], LONG_LAG).await;
        script.on(|cluster| cluster.crash(2, Crash::PowerLost)).await;
        sleep(4 * SECOND).await;

        let commands = probes(&read.token, "post");
        ensure_all_fail(script, 1, &commands).await?;
        script.split("post").await?;
        ensure_all_fail(script, 1, &commands).await?;
        script.lead("post", 3).await?;
        ensure_all_find(script, 3, &commands).await
    });
}

#[test]
fn a_sequential_read_in_a_cut_needs_no_write_to_another_key() {
    play(regions(7), registers(), async |script| {
        script.strict().put("book", "12").await?;
        sleep(4 * SECOND).await;
        script.on(|cluster| cluster.isolate(3)).await;
        script.send(3, Level::Causal, put("bob", "a pen")).await?;
        let ada = script.send(3, Level::Causal, put("ada", "a book")).await?.token;
        ensure!(finds_key(&send(script, 3, &ada, Level::Sequential, get("book")).await?)?);
        let own = send(script, 3, &ada, Level::Sequential, get("ada")).await;
        ensure!(own.is_err(), "{own:?}");
        Ok(())
    });
}

fn siblings_of(reply: wire::Reply) -> Result<wire::Siblings> {
    let Some(Reply::Get(got)) = reply.result else { bail!("not the result of a get") };
    match got.typed.context("no siblings")?.value {
        Some(wire::typed_value::Value::Siblings(siblings)) => Ok(siblings),
        other => bail!("{other:?} has no siblings"),
    }
}

#[test]
fn a_put_with_a_context_follows_the_sibling_that_it_names_without_a_session() {
    let siblings =
        wire::CreateKeyspaceRequest { r#type: wire::ValueType::Siblings as i32, ..registers() };
    play(regions(8), siblings, async |script| {
        let replace = async |key: &'static str, value: &'static str| {
            let context = siblings_of(script.send(2, Level::Causal, get(key)).await?)?.context;
            anyhow::Ok(Operation::Put(wire::Put { key: key.into(), value: value.into(), context }))
        };
        for (key, lag_by) in [("near", SECOND / 2), ("note", 8 * SECOND)] {
            script.send(1, Level::Strict, put(key, "old")).await?;
            sleep(SECOND).await;
            lag(script, 2, &[1, 3], lag_by).await;
            script.send(2, Level::Causal, replace(key, "new").await?).await?;
            let newer = in_session(&Bytes::new(), Level::Strict, replace(key, "newer").await?);
            if lag_by > SECOND {
                ensure_all_fail(script, 1, std::slice::from_ref(&newer)).await?;
                split_and_elect(script, key).await?;
                ensure_all_fail(script, 3, std::slice::from_ref(&newer)).await?;
                script.on(|cluster| cluster.remove_all_delays()).await;
            }
            until_served(script, 1, &newer).await?;
            let found = siblings_of(script.send(1, Level::Strict, get(key)).await?)?.siblings;
            ensure!(found.iter().all(|sibling| sibling.value == "newer"), "{key} has {found:?}");
        }
        Ok(())
    });
}

#[test]
fn below_level_10_a_token_names_only_real_nodes() {
    play(Layout { founding_level: Some(9), ..regions(9) }, registers(), async |script| {
        let worker = new_session(script).await?;
        lag(script, 2, &[1, 3], SECOND / 3).await;
        script.send(2, Level::Causal, put("post", "hello")).await?;
        let read = script.send(2, Level::Causal, get("post")).await?;
        ensure!(finds_key(&read)? && !Token::decode(&read.token)?.requires_folds());
        ensure_all_find(script, 2, &probes(&worker, "post")).await
    });
}
