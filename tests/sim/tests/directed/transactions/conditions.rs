//! A condition on existence or value sees the local writes that other sessions have made at its node.

use bytes::Bytes;
use latitude_client::wire::compare_and_set::Expected as Compared;
use latitude_client::wire::condition::Expected;
use latitude_client::wire::reply::Result as Reply;
use latitude_consistency::Token;
use latitude_rpc::pb::peer::Class;

use super::super::script::{get, put};
use super::*;

/// A lag of the streams that a condition waits for.
const SHORT_LAG: Duration = ms(150);
/// Less than a request waits for a fold.
const WAIT_MAX: Duration = ms(400);

/// A session that has made no local write.
struct Worker<'a> {
    script: &'a Script,
    token: Bytes,
}

impl<'a> Worker<'a> {
    /// Moves the client next to all nodes, so that its requests can overtake folds.
    async fn new(script: &'a Script) -> Result<Self> {
        let client = script.host.name().clone();
        script.on(move |cluster| cluster.place_near_all_nodes(&client)).await;
        Ok(Self { script, token: script.send(1, Level::Strict, get("h")).await?.token })
    }

    /// Returns whether a strict write was applied, and how long it took at the node.
    async fn write(&self, node: u32, operation: Operation) -> Result<(bool, Duration)> {
        self.send(node, command(Level::Strict, operation)).await
    }

    async fn send(&self, node: u32, command: wire::Command) -> Result<(bool, Duration)> {
        let command = wire::Command { token: self.token.clone(), ..command };
        let began = Instant::now();
        let reply = self.script.host.send(node, command).await?;
        let token = Token::decode(&reply.token)?;
        ensure!(!token.requires_folds(), "the token names a fold: {token:?}");
        Ok((is_applied(reply)?, began.elapsed()))
    }
}

fn is_applied(reply: wire::Reply) -> Result<bool> {
    Ok(match reply.result {
        Some(Reply::CompareAndSet(result)) => result.applied,
        Some(Reply::CounterAdd(result)) => result.applied,
        Some(Reply::Transact(result)) => result.applied,
        Some(Reply::Commit(result)) => result.applied,
        Some(Reply::Touch(result)) => result.exists,
        other => bail!("{other:?} is not the result of a conditional write"),
    })
}

fn registers() -> wire::CreateKeyspaceRequest {
    wire::CreateKeyspaceRequest { place: led_by_n1().place, ..split_at(&["m"]) }
}

/// Delays the local writes of n2 on their way to the leader.
async fn lag_stream(script: &Script, lag: Duration) {
    script.on(move |cluster| cluster.delay_lane(2, 1, Class::Stream, lag)).await;
}

fn compare(key: &'static str, expected: Compared) -> Operation {
    let (expected, new_value) = (Some(expected), Some("second".into()));
    Operation::CompareAndSet(wire::CompareAndSet { key: key.into(), expected, new_value })
}

fn condition(key: &'static str, expected: Expected) -> wire::Condition {
    wire::Condition { key: key.into(), expected: Some(expected) }
}

fn commit_if(conditions: Vec<wire::Condition>, writes: Vec<wire::CommitWrite>) -> Operation {
    let item =
        |condition| wire::CommitCondition { condition: Some(condition), ..Default::default() };
    Operation::Commit(wire::Commit {
        conditions: conditions.into_iter().map(item).collect(),
        writes,
    })
}

fn put_second(key: &'static str) -> wire::CommitWrite {
    write(Write::Put(wire::Put { key: key.into(), value: "second".into(), ..Default::default() }))
}

/// The condition that a key is unchanged since now.
async fn unchanged(script: &Script, key: &'static str) -> Result<wire::Condition> {
    let get = Operation::GetMany(wire::GetMany { keys: vec![key.into()] });
    match script.send(1, Level::Strict, get).await?.result {
        Some(Reply::GetMany(got)) => Ok(condition(key, Expected::Changed(got.results[0].changed))),
        other => bail!("{other:?} is not the result of a read"),
    }
}

#[test]
fn a_condition_sees_the_write_of_another_session_at_a_leader_or_a_follower() {
    play(equidistant(61), registers(), async |script| {
        let worker = Worker::new(script).await?;
        lag_stream(script, SHORT_LAG).await;
        let absent = || vec![condition("k", Expected::Exists(false))];
        let is_first = || vec![condition("k", Expected::Value("first".into()))];
        let transact = |conditions| {
            let writes = put_second("k").write.into_iter().collect();
            Operation::Transact(wire::Transact { conditions, writes })
        };
        let cases = [
            (compare("k", Compared::Absent(true)), false),
            (compare("k", Compared::Value("first".into())), true),
            (transact(absent()), false),
            (transact(is_first()), true),
            (commit_if(absent(), vec![put_second("k")]), false),
            (commit_if(is_first(), vec![put_second("k")]), true),
            (commit_if(absent(), vec![put_second("x")]), false),
            (commit_if(is_first(), vec![put_second("x")]), true),
        ];
        for node in [1, 2] {
            for (operation, applies) in cases.clone() {
                script.strict().delete("k").await?;
                // The put's birth must be after the delete on every clock.
                sleep(SECOND).await;
                script.send(node, Level::Causal, put("k", "first")).await?;
                let (applied, _) = worker.write(node, operation.clone()).await?;
                ensure!(applied == applies, "at n{node}: {operation:?}");
            }
        }
        // The simulation's model cannot judge a condition on a key after its touch.
        for (node, key) in [(1, "i"), (2, "j")] {
            script.send(node, Level::Causal, put(key, "first")).await?;
            let touch = Operation::Touch(wire::Touch { key: key.into(), ttl_ms: 60_000 });
            ensure!(worker.write(node, touch).await?.0, "the touch at n{node} finds no key");
        }
        Ok(())
    });
}

#[test]
fn a_bound_sees_the_adds_of_its_node_unless_its_call_has_read_the_counter() {
    play(equidistant(62), led_by_n1(), async |script| {
        warm_up(script).await?;
        let worker = Worker::new(script).await?;
        lag_stream(script, SHORT_LAG).await;
        let take = [
            Operation::CounterAdd(counter_add("a", -1)),
            commit_if(Vec::new(), vec![add("a", -1)]),
            commit_if(Vec::new(), vec![add("a", -1), add("x", 1)]),
        ];
        for operation in take {
            script.send(2, Level::Causal, increment("a")).await?;
            ensure!(worker.write(2, operation.clone()).await?.0, "{operation:?}");
        }

        script.strict().add("a", 2).await?;
        for amount in [1, -1] {
            let read = unchanged(script, "a").await?;
            script.send(2, Level::Causal, increment("a")).await?;
            let commit = command(Level::Strict, commit_if(vec![read], vec![add("a", amount)]));
            let (applied, took) =
                worker.send(2, wire::Command { checks_reads: true, ..commit }).await?;
            ensure!(applied && took < SHORT_LAG, "{amount}: {applied} after {took:?}");
            sleep(SECOND).await;
        }
        ensure_sums(script, &[("a", 4)]).await
    });
}

#[test]
fn only_a_condition_on_a_written_key_that_its_call_has_not_read_waits() {
    play(equidistant(63), registers(), async |script| {
        let worker = Worker::new(script).await?;
        let version = script.strict().put("k", "old").await?.value.to_wire();
        lag_stream(script, 10 * SECOND).await;
        script.send(2, Level::Causal, put("k", "first")).await?;

        let swap = command(Level::Strict, compare("k", Compared::Version(version)));
        let token = worker.token.clone();
        let sent = script.host.send(2, wire::Command { token, ..swap.clone() }).await;
        // The next swap proves that this one had no effect.
        ensure!(sent.as_ref().is_err_and(|error| error.reason == Reason::NotFolded), "{sent:?}");
        let other_key = command(Level::Strict, compare("b", Compared::Absent(true)));
        for command in [other_key, wire::Command { checks_reads: true, ..swap }] {
            let (applied, took) = worker.send(2, command.clone()).await?;
            ensure!(applied && took < ROUND_TRIP * 3 / 2, "{command:?} took {took:?}");
        }
        Ok(())
    });
}

#[test]
fn a_condition_after_its_own_sessions_write_takes_no_extra_round_trip() {
    play(equidistant(64), registers(), async |script| {
        Worker::new(script).await?;
        script.strict().put("b", "awake").await?;
        let token = script.send(2, Level::Causal, put("k", "first")).await?.token;
        let swap = command(Level::Strict, compare("k", Compared::Value("first".into())));
        let began = Instant::now();
        ensure!(is_applied(script.host.send(2, wire::Command { token, ..swap }).await?)?);
        ensure!(began.elapsed() < 2 * ROUND_TRIP, "it took {:?}", began.elapsed());
        Ok(())
    });
}

#[test]
fn a_condition_needs_the_fold_only_up_to_the_last_write_of_its_key() {
    play(equidistant(65), led_by_n1(), async |script| {
        let worker = Worker::new(script).await?;
        get_stuck(script).await?;
        lag_stream(script, SHORT_LAG).await;
        let take = |key| Operation::CounterAdd(counter_add(key, -1));
        for (node, before, after) in [(1, "b", "c"), (2, "d", "e")] {
            // The lock on "a" stops the fold between the other two writes.
            for key in [before, "a", after] {
                script.send(node, Level::Causal, increment(key)).await?;
            }
            let (applied, took) = worker.write(node, take(before)).await?;
            ensure!(applied && took < WAIT_MAX, "n{node}: {applied} after {took:?}");
            let stopped = worker.write(node, take(after)).await;
            ensure!(stopped.is_err(), "n{node}: {stopped:?}");
        }
        Ok(())
    });
}

#[test]
fn a_condition_in_a_cut_fails_at_once_for_the_quorum_and_not_for_the_fold() {
    play(equidistant(66), registers(), async |script| {
        let worker = Worker::new(script).await?;
        script.on(|cluster| cluster.isolate(2)).await;
        sleep(5 * SECOND).await;
        script.send(2, Level::Causal, put("k", "first")).await?;
        let add = command(Level::Strict, compare("k", Compared::Absent(true)));
        let began = Instant::now();
        let sent = script.host.send(2, wire::Command { token: worker.token, ..add }).await;
        ensure!(began.elapsed() < WAIT_MAX, "it took {:?}", began.elapsed());
        ensure_refused(&sent, Reason::NoQuorum)
    });
}
