//! The coordinator of a transaction, the queues at its locks, and the nodes that settle it.

mod conditions;
mod cuts;
mod early_replies;
mod first_runs;
mod folds;
mod hot_counter;
mod overflow;
mod retries;
mod rivals;
mod room;
mod spans;
mod stalls;
mod updates;
mod walks;

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::future::join_all;
use futures::join;
use latitude_client::wire::command::Operation;
use latitude_client::wire::commit_result::Failed;
use latitude_client::wire::transact_write::Operation as Write;
use latitude_client::{Level, NodeId, RangeId, Reason, wire};
use latitude_rpc::ToWire;
use latitude_sim::cluster::Crash;
use latitude_sim::{Cluster, Layout};
use latitude_types::Timestamp;
use tokio::time::{Instant, sleep, timeout};

use super::script::{SECOND, Script, command, layout, play, regions, split_at};

const ROUND_TRIP: Duration = ms(80);
/// A keyspace whose only replica is on n3.
const LONELY: &str = "lonely";

type Sent = latitude_client::Result<wire::Reply>;

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// Counters in two ranges: one with the key "a", and one with "x".
pub(super) fn counters() -> wire::CreateKeyspaceRequest {
    wire::CreateKeyspaceRequest { r#type: wire::ValueType::Counter as i32, ..split_at(&["m"]) }
}

fn place(regions: &[&str]) -> Vec<wire::RegionReplicas> {
    regions
        .iter()
        .map(|region| wire::RegionReplicas { region: region.to_string(), replicas: 1 })
        .collect()
}

/// Both ranges have a voter in each region, and their leader on n1.
fn led_by_n1() -> wire::CreateKeyspaceRequest {
    wire::CreateKeyspaceRequest { place: place(&["ap", "eu", "us"]), ..counters() }
}

fn equidistant(seed: u64) -> Layout {
    Layout {
        near: (ms(1), ms(1)),
        far: (ROUND_TRIP / 2, ROUND_TRIP / 2),
        ..Layout::three_regions(seed)
    }
}

/// Makes n1 the leader of "a", and n2 that of "x".
async fn separate_leaders(script: &Script) -> Result<()> {
    script.lead("a", 1).await?;
    script.lead("x", 2).await?;
    warm_up(script).await
}

/// Wakes both ranges.
async fn warm_up(script: &Script) -> Result<()> {
    result(script.host.send(1, commit(vec![add("h", 0), add("w", 0)])).await)?;
    until_settled(script).await
}

fn write(operation: Write) -> wire::CommitWrite {
    let write = wire::TransactWrite { ttl_ms: None, operation: Some(operation) };
    wire::CommitWrite { write: Some(write), ..wire::CommitWrite::default() }
}

fn counter_add(key: &str, amount: i64) -> wire::CounterAdd {
    wire::CounterAdd {
        key: key.to_owned().into(),
        amount,
        least: (amount < 0).then_some(0),
        ..Default::default()
    }
}

/// An add that keeps its counter at 0 or above.
pub(super) fn add(key: &str, amount: i64) -> wire::CommitWrite {
    write(Write::CounterAdd(counter_add(key, amount)))
}

fn in_keyspace(keyspace: &str, write: wire::CommitWrite) -> wire::CommitWrite {
    wire::CommitWrite { keyspace: keyspace.into(), ..write }
}

fn increment(key: &str) -> Operation {
    Operation::CounterAdd(counter_add(key, 1))
}

pub(super) fn commit(writes: Vec<wire::CommitWrite>) -> wire::Command {
    command(Level::Strict, Operation::Commit(wire::Commit { conditions: Vec::new(), writes }))
}

/// Gives a command an id. At the same time, that of the lower client is lower.
fn with_id(script: &Script, client: u8, command: wire::Command) -> wire::Command {
    let birth = Timestamp::from_unix_ms(script.host.unix_ms()).0;
    let id = wire::OperationId {
        birth,
        client: vec![client; 16].into(),
        sequence: 1,
        answered_below: 1,
    };
    wire::Command { id: Some(id), ..command }
}

fn result(sent: Sent) -> Result<wire::CommitResult> {
    match sent?.result {
        Some(wire::reply::Result::Commit(result)) => Ok(result),
        other => bail!("{other:?} is not the result of a transaction"),
    }
}

fn ensure_refused(sent: &Sent, reason: Reason) -> Result<()> {
    let is_refused =
        sent.as_ref().is_err_and(|error| error.reason == reason && !error.may_have_applied());
    ensure!(is_refused, "expected {reason} and no effect: {sent:?}");
    Ok(())
}

async fn ensure_sums(script: &Script, expected: &[(&str, i64)]) -> Result<()> {
    for (key, expected) in expected {
        let sum = script.strict().counter(key).await?.value;
        ensure!(sum == *expected, "{key} is {sum}, not {expected}");
    }
    Ok(())
}

/// Waits for up to 10 s until no running node has a record.
async fn until_settled(script: &Script) -> Result<()> {
    let has_none = |cluster: &mut Cluster| {
        cluster.nodes().into_iter().all(|node| cluster.records(node).is_empty())
    };
    timeout(10 * SECOND, script.until("all records are gone", has_none))
        .await
        .context("a record stays")?
}

/// Creates [`LONELY`], and returns its range.
async fn create_lonely(script: &Script) -> Result<RangeId> {
    let admin = script.host.client.admin();
    let (name, place) = (LONELY.into(), place(&["us"]));
    admin
        .create_keyspace(wire::CreateKeyspaceRequest {
            name,
            place,
            split_at: Vec::new(),
            ..counters()
        })
        .await?;
    Ok(RangeId(admin.ranges(LONELY).await?[0].range_id))
}

/// Adds to "a", and to "k" in [`LONELY`].
fn add_to_both(amount: i64) -> wire::Command {
    commit(vec![add("a", amount), in_keyspace(LONELY, add("k", amount))])
}

/// Leaves a transaction with a lock on "a", and without a vote from [`LONELY`]. Returns the range of that keyspace.
async fn get_stuck(script: &Script) -> Result<RangeId> {
    let range = create_lonely(script).await?;
    let send = script.host.connect(1)?;
    result(send(add_to_both(0)).await)?;
    until_settled(script).await?;
    script.on(|cluster| cluster.crash(3, Crash::PowerLost)).await;
    let sent = send(add_to_both(100)).await;
    ensure!(sent.as_ref().is_err_and(|error| error.may_have_applied()), "{sent:?}");
    Ok(range)
}

#[test]
fn a_commit_takes_one_round_trip_in_a_range_and_across_ranges() {
    play(equidistant(1), led_by_n1(), async |script| {
        warm_up(script).await?;
        for (node, other) in [(1, "b"), (1, "x"), (2, "b"), (2, "x")] {
            let mut command = commit(vec![add("a", 1), add(other, 1)]);
            command.set_receipt(wire::ReceiptDetail::Full);
            let receipt = script.host.send(node, command).await?.receipt.context("no receipt")?;
            let took = Duration::from_micros(receipt.server_us);
            ensure!(
                took.abs_diff(ROUND_TRIP) < ROUND_TRIP / 2,
                "a and {other} took {took:?} at n{node}"
            );
            until_settled(script).await?;
        }
        ensure_sums(script, &[("a", 4), ("b", 2), ("x", 2)]).await
    });
}

#[test]
fn fifty_orders_on_one_counter_take_one_attempt_and_one_round_trip_each() {
    play(equidistant(2), led_by_n1(), async |script| {
        warm_up(script).await?;
        script.strict().add("a", 45).await?;
        let (send, began) = (script.host.connect(1)?, Instant::now());
        let order = |client| {
            let command = commit(vec![add(&format!("x{client}"), 1), add("a", -1)]);
            send(wire::Command { timeout_ms: 20_000, ..command })
        };
        let plain_write = async {
            sleep(SECOND).await;
            script.strict().add("a", 0).await
        };
        let (orders, written) = join!(join_all((0..50).map(order)), plain_write);
        written?;
        ensure!(began.elapsed() < 70 * ROUND_TRIP, "they took {:?}", began.elapsed());
        let results = orders.into_iter().map(result).collect::<Result<Vec<_>>>()?;
        let sold_out =
            results.iter().filter(|result| result.failed == Some(Failed::FailedBound(1))).count();
        ensure!(sold_out == 5, "{results:?}");
        until_settled(script).await?;
        ensure_sums(script, &[("a", 0)]).await
    });
}

#[test]
fn the_older_transaction_of_a_deadlock_aborts_the_younger_one() {
    play(layout(3, 3), counters(), async |script| {
        separate_leaders(script).await?;
        script.on(|cluster| cluster.set_latency(1, 2, (ms(50), ms(50)))).await;
        let both = |client, amount| {
            with_id(script, client, commit(vec![add("a", amount), add("x", amount)]))
        };
        // The arrival decides, although the younger transaction has the lower id.
        let (older, younger, began) = (both(2, 1), both(1, 10), Instant::now());
        let later = async {
            sleep(ms(15)).await;
            script.host.send(2, younger.clone()).await
        };
        let (won, lost) = join!(script.host.send(1, older), later);
        ensure!(result(won)?.applied && began.elapsed() < SECOND, "it took {:?}", began.elapsed());
        ensure_refused(&lost, Reason::Conflict)?;
        ensure_refused(&script.host.send(3, younger).await, Reason::Conflict)?;
        script.until_quiet().await?;
        ensure_sums(script, &[("a", 1), ("x", 1)]).await
    });
}

#[test]
fn a_prepare_folds_the_deltas_of_its_keys_and_settles_a_younger_lock_that_stops_them() {
    play(layout(4, 3), counters(), async |script| {
        separate_leaders(script).await?;
        script.on(|cluster| cluster.delay(2, 1, ms(400))).await;
        let at_n1 = script.host.connect(1)?;
        let older = wire::Command { timeout_ms: 6_000, ..commit(vec![add("b", -1), add("x", 1)]) };
        let younger = async {
            sleep(ms(50)).await;
            at_n1(commit(vec![add("a", 10), add("x", 10)])).await
        };
        let local_writes = async {
            sleep(ms(200)).await;
            at_n1(command(Level::Causal, increment("a"))).await?;
            at_n1(command(Level::Causal, increment("b"))).await
        };
        let (won, lost, written) = join!(script.host.send(2, older), younger, local_writes);
        written?;
        ensure!(result(won)?.applied, "the bound has missed the delta");
        ensure_refused(&lost, Reason::Conflict)?;
        ensure_sums(script, &[("a", 1), ("b", 0), ("x", 1)]).await
    });
}

#[test]
fn the_leaders_end_the_transaction_of_a_dead_coordinator_as_its_votes_require() {
    // One cut loses a Prepare, and the other its vote.
    for (from, to, sum) in [(3, 2, 0), (2, 3, 1)] {
        play(layout(5, 3), counters(), async move |script| {
            separate_leaders(script).await?;
            script.on(move |cluster| cluster.cut(from, to)).await;
            let command = with_id(script, 1, commit(vec![add("a", 1), add("x", 1)]));
            let sent = timeout(ms(200), script.host.send(3, command.clone())).await;
            ensure!(sent.is_err(), "{sent:?}");
            ensure!(
                script.on(|cluster| !cluster.records(1).is_empty()).await,
                "no range has voted"
            );
            script.on(|cluster| cluster.crash(3, Crash::PowerLost)).await;
            timeout(4 * SECOND, until_settled(script)).await.context("the leaders wait")??;
            let retried = script.host.send(1, command).await;
            match sum {
                0 => ensure_refused(&retried, Reason::Conflict)?,
                _ => ensure!(result(retried)?.applied),
            }
            ensure_sums(script, &[("a", sum), ("x", sum)]).await
        });
    }
}

#[test]
fn a_coordinator_that_misses_a_vote_does_not_abort() {
    play(layout(6, 3), counters(), async |script| {
        separate_leaders(script).await?;
        script.on(|cluster| cluster.cut(2, 3)).await;
        let command = wire::Command { timeout_ms: 500, ..commit(vec![add("a", 1), add("x", 1)]) };
        let sent = script.host.send(3, command).await;
        ensure!(sent.as_ref().is_err_and(|error| error.may_have_applied()), "{sent:?}");
        ensure_sums(script, &[("a", 1), ("x", 1)]).await
    });
}

#[test]
fn the_session_reads_its_writes_at_causal_after_a_late_finish_on_a_slow_clock() {
    play(layout(7, 3), counters(), async |script| {
        separate_leaders(script).await?;
        script.on(|cluster| cluster.delay(3, 2, ms(200))).await;
        script.on(|cluster| cluster.skew(1, 200)).await;
        let token = script.host.send(3, commit(vec![add("a", 1), add("x", 1)])).await?.token;
        let get = wire::Command { token, ..command(Level::Causal, super::script::get("x")) };
        let got = script.host.send(2, get).await?.result;
        ensure!(
            matches!(&got, Some(wire::reply::Result::Get(got)) if got.version.is_some()),
            "{got:?}"
        );
        Ok(())
    });
}

#[test]
fn steps_follow_the_ranges_that_split_while_they_travel() {
    play(layout(11, 3), counters(), async |script| {
        separate_leaders(script).await?;
        script.on(|cluster| cluster.delay(3, 2, ms(500))).await;
        let send = |client, keys: &[&str]| {
            let command = commit(keys.iter().map(|key| add(key, 1)).collect());
            script
                .host
                .send(3, with_id(script, client, wire::Command { timeout_ms: 20_000, ..command }))
        };
        // One split overtakes a Commit and a Prepare. The other divides a record before its Finish.
        let splits = async {
            sleep(ms(50)).await;
            script.split("y").await?;
            script.split("b").await
        };
        let (in_one, in_two, split) =
            join!(send(1, &["w", "z"]), send(2, &["a", "b", "x", "y"]), splits);
        split?;
        // A leader may take the slow coordinator for dead.
        let is_aborted = |sent: &Sent| ensure_refused(sent, Reason::Conflict).is_ok();
        let sum = |sent| if is_aborted(&sent) { Ok(0) } else { result(sent).map(|_| 1) };
        let (first, second) = (sum(in_one)?, sum(in_two)?);
        until_settled(script).await?;
        ensure_sums(script, &["w", "z"].map(|key| (key, first))).await?;
        ensure_sums(script, &["a", "b", "x", "y"].map(|key| (key, second))).await
    });
}

#[test]
fn a_stuck_transaction_is_reported_and_delays_only_log_writes_to_its_keys() {
    play(regions(8), led_by_n1(), async |script| {
        let range = get_stuck(script).await?;
        // Without its record, the range would be quiet by then.
        sleep(45 * SECOND).await;
        let admin = script.host.client.admin();
        ensure!(admin.transactions().await?.transactions.len() == 1, "the range has become quiet");
        let locked = script.strict().with_timeout(3 * SECOND).add("a", 10).await;
        ensure!(locked.as_ref().is_err_and(|error| !error.may_have_applied()), "{locked:?}");
        ensure_refused(
            &script.send(2, Level::Strict, increment("a")).await,
            Reason::TooManyRequests,
        )?;
        let needs_lonely = commit(vec![add("b", 10), in_keyspace(LONELY, add("k", 10))]);
        ensure_refused(&script.host.send(1, needs_lonely).await, Reason::NoQuorum)?;
        let queued =
            |timeout_ms| wire::Command { timeout_ms, ..commit(vec![add("a", 10), add("x", 10)]) };
        ensure_refused(&script.host.send(1, queued(3_000)).await, Reason::DeadlineExceeded)?;
        ensure_refused(&script.host.send(1, queued(60_000)).await, Reason::Conflict)?;
        script.send(1, Level::Strict, increment("b")).await?;
        script.send(2, Level::Causal, increment("a")).await?;
        sleep(SECOND).await;

        let problems = admin.status().await?.health.context("no health")?.problems;
        ensure!(problems.contains(&format!("{range} blocks a transaction")), "{problems:?}");
        let listed = admin.transactions().await?.transactions;
        let [stuck] = &listed[..] else { bail!("{listed:?}") };
        ensure!(stuck.waits_for.iter().map(|awaited| awaited.range_id).eq([range.0]), "{stuck:?}");
        ensure!(stuck.keys.iter().map(|key| key.locked).eq([true, false]), "{stuck:?}");
        ensure!(stuck.stopped_folds.iter().map(|fold| fold.origin).eq([2]), "{stuck:?}");
        let metrics = admin.diagnose(NodeId(1)).await?.metrics;
        let gauge = |name: &str| {
            metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<f64>().ok())
        };
        ensure!(gauge("latitude_transaction_records") == Some(1.0), "{metrics}");
        ensure!(gauge("latitude_transaction_age_seconds") > Some(10.0), "{metrics}");

        script.on(|cluster| cluster.restart(3)).await;
        script.host.client.keyspace(LONELY).counter("other").await?;
        until_settled(script).await?;
        ensure_sums(script, &[("a", 1), ("b", 1), ("x", 0)]).await
    });
}

#[test]
fn a_condition_that_can_never_hold_again_does_not_wait_for_a_lock() {
    play(regions(9), led_by_n1(), async |script| {
        get_stuck(script).await?;
        let condition = wire::Condition {
            key: "a".into(),
            expected: Some(wire::condition::Expected::Changed(1)),
        };
        let conditions =
            vec![wire::CommitCondition { condition: Some(condition), ..Default::default() }];
        let commit = Operation::Commit(wire::Commit { conditions, writes: vec![add("x", 1)] });
        let failed = result(script.send(1, Level::Strict, commit).await)?.failed;
        ensure!(failed == Some(Failed::FailedCondition(0)), "{failed:?}");
        Ok(())
    });
}

#[test]
fn dropping_a_keyspace_unlocks_the_keys_that_wait_for_it_even_on_a_full_disk() {
    play(regions(9), led_by_n1(), async |script| {
        let range = get_stuck(script).await?;
        // Every replica has tried to settle it by now.
        sleep(8 * SECOND).await;
        script
            .on(move |cluster| {
                cluster.range_dropped(range);
                let free = cluster.layout().limits.free_space_floor / 2;
                [1, 2].into_iter().for_each(|node| cluster.set_free_space(node, free));
            })
            .await;
        sleep(3 * SECOND).await;
        ensure_refused(
            &script.host.send(1, commit(vec![add("b", 1), add("x", 1)])).await,
            Reason::DiskFull,
        )?;
        script.host.client.admin().drop_keyspace(LONELY).await?;
        until_settled(script).await?;
        ensure_sums(script, &[("a", 0), ("x", 0)]).await
    });
}

#[test]
fn an_invalid_transaction_gets_a_typed_error_and_changes_nothing() {
    play(layout(10, 3), counters(), async |script| {
        let with = |others: Vec<_>| commit([vec![add("a", 1)], others].concat());
        let adds = |count, len: usize| {
            with((0..count).map(|key: u32| add(&format!("x{key:len$}"), 1)).collect())
        };
        let put = |key: &'static str, len| {
            write(Write::Put(wire::Put {
                key: key.into(),
                value: vec![0; len].into(),
                ..wire::Put::default()
            }))
        };
        let reset = Write::CounterReset(wire::CounterReset { key: "x".into() });
        let large = |key| in_keyspace("default", put(key, 512 << 10));
        for (command, reason) in [
            (commit(Vec::new()), Reason::ArgumentInvalid),
            (adds(1024, 4), Reason::BatchTooLarge),
            (adds(64, 4095), Reason::BatchTooLarge),
            (with(vec![large("k"), large("l")]), Reason::BatchTooLarge),
            (with(vec![put("x", 1)]), Reason::TypeMismatch),
            (with(vec![in_keyspace("default", write(reset))]), Reason::TypeMismatch),
            (with(vec![add("a", 1)]), Reason::ArgumentInvalid),
            (with(vec![add("", 1)]), Reason::KeyEmpty),
            (with(vec![wire::CommitWrite::default()]), Reason::Malformed),
            (with(vec![in_keyspace("other", add("x", 1))]), Reason::KeyspaceUnknown),
            (
                with(vec![wire::CommitWrite { keyspace_id: 999, ..add("x", 1) }]),
                Reason::KeyspaceChanged,
            ),
            (
                wire::Command { level: Level::Causal.to_wire(), ..adds(1, 1) },
                Reason::LevelNotForCondition,
            ),
            (wire::Command { ack_replicas: 4, ..adds(1, 1) }, Reason::ArgumentInvalid),
        ] {
            ensure_refused(&script.host.send(1, command).await, reason)?;
        }
        let largest = with_id(script, 1, wire::Command { ack_replicas: 3, ..adds(1023, 250) });
        let forked = wire::Command { id: largest.id.clone(), ..adds(1, 1) };
        ensure!(result(script.host.send(1, largest).await)?.applied);
        ensure_refused(&script.host.send(1, forked).await, Reason::IdReused)?;
        ensure_sums(script, &[("a", 1), ("x0", 0)]).await
    });
}
