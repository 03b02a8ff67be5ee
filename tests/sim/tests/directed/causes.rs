//! A causal reply includes its own causes, although the log can have an effect first.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use latitude_client::wire::command::Operation;
use latitude_client::{Level, Reason, wire};
use latitude_range::Position;
use latitude_sim::Cluster;
use tokio::time::sleep;

use super::script::{SECOND, Script, command, get, layout, play, put, split_at};
use super::watches::watcher::Watcher;
use crate::common::only_causes;

/// A replica waits longer than this for a cause.
const LAG: Duration = Duration::from_millis(300);

#[test]
fn a_set_shows_no_element_from_the_log_without_its_unfolded_cause() {
    let value_type = wire::ValueType::Set.into();
    let sets = wire::CreateKeyspaceRequest { r#type: value_type, ..Default::default() };
    play(layout(1, 3), sets, async |script| {
        let add = |element: &'static str| {
            Operation::SetAdd(wire::SetAdd { key: "k".into(), element: element.into() })
        };
        let [leader, origin, _] = script.nodes_of("k").await?;
        script.on(move |cluster| cluster.delay(origin, leader, 2 * SECOND / 5)).await;
        script.send(origin, Level::Causal, add("cause")).await?;
        let token = only_causes(&script.send(origin, Level::Causal, get("k")).await?.token);
        let effect = wire::Command { token, ..command(Level::Strict, add("effect")) };
        script.host.send(leader, effect).await?;
        let elements = async |level, receipt: wire::ReceiptDetail| {
            let read = wire::Command { receipt: receipt.into(), ..command(level, get("k")) };
            let reply = script.host.send(leader, read).await?;
            let Some(wire::reply::Result::Get(got)) = reply.result else { bail!("{reply:?}") };
            match got.typed.and_then(|typed| typed.value) {
                Some(wire::typed_value::Value::Set(set)) => Ok(set.elements),
                other => bail!("{other:?}"),
            }
        };
        let early = elements(Level::Eventual, wire::ReceiptDetail::None).await?;
        ensure!(early == ["effect"], "the cause is not late: {early:?}");
        let (with_token, without_token) = tokio::try_join!(
            elements(Level::Causal, wire::ReceiptDetail::Short),
            elements(Level::Causal, wire::ReceiptDetail::None),
        )?;
        assert_eq!([with_token, without_token], [["cause", "effect"]; 2]);
        Ok(())
    });
}

fn counters() -> wire::CreateKeyspaceRequest {
    wire::CreateKeyspaceRequest { r#type: wire::ValueType::Counter.into(), ..Default::default() }
}

fn add(key: &str, amount: i64) -> Operation {
    Operation::CounterAdd(wire::CounterAdd {
        key: key.to_owned().into(),
        amount,
        ..Default::default()
    })
}

fn scan() -> Operation {
    Operation::Scan(wire::Scan::default())
}

/// Writes the cause at `origin`, and the effect into the log of `leader`, which need not have the cause.
async fn write_pair(
    script: &Script,
    (origin, cause): (u32, Operation),
    (leader, effect): (u32, Operation),
) -> Result<()> {
    script.send(origin, Level::Causal, cause).await?;
    let token = only_causes(&script.send(origin, Level::Causal, scan()).await?.token);
    let effect = wire::Command { token, ..command(Level::Strict, effect) };
    match script.host.send(leader, effect.clone()).await {
        // An add returns the sum, so it waits for its cause until the origin counts as unreachable.
        Err(error) if error.reason == Reason::NotFolded => script.host.send(leader, effect).await?,
        result => result?,
    };
    Ok(())
}

/// The rows of a causal scan, and `not_closed`.
async fn page(
    script: &Script,
    node: u32,
    receipt: wire::ReceiptDetail,
) -> Result<(Vec<wire::Row>, bool)> {
    let scan = wire::Command { receipt: receipt.into(), ..command(Level::Causal, scan()) };
    let reply = script.host.send(node, wire::Command { no_forward: true, ..scan }).await?;
    let Some(wire::reply::Result::Scan(page)) = reply.result else { bail!("{reply:?}") };
    Ok((page.rows, reply.receipt.is_some_and(|receipt| receipt.not_closed)))
}

async fn read_for(script: &Script, watcher: &mut Watcher, time: Duration) -> Result<Vec<String>> {
    let end = script.host.now() + time;
    watcher.until(|_| script.host.now() >= end).await
}

#[test]
fn a_page_waits_for_a_late_cause_and_flags_an_unreachable_one() {
    play(layout(2, 3), Default::default(), async |script| {
        let [leader, origin, _] = script.nodes_of("k").await?;
        let count = async |receipt| {
            let (rows, not_closed) = page(script, leader, receipt).await?;
            anyhow::Ok((rows.len(), not_closed))
        };
        script.on(move |cluster| cluster.delay(origin, leader, LAG)).await;
        write_pair(script, (origin, put("a", "100")), (leader, put("b", "-30"))).await?;
        let (with_token, without_token) =
            tokio::try_join!(count(wire::ReceiptDetail::Short), count(wire::ReceiptDetail::None))?;
        assert_eq!([with_token, without_token], [(2, false); 2]);

        sleep(2 * SECOND).await;
        script.on(move |cluster| cluster.isolate(origin)).await;
        write_pair(script, (origin, put("c", "100")), (leader, put("d", "-30"))).await?;
        assert_eq!(count(wire::ReceiptDetail::None).await?, (3, true));
        sleep(5 * SECOND).await;
        let sent = script.host.now();
        assert_eq!(count(wire::ReceiptDetail::None).await?, (3, true));
        assert!(script.host.now() - sent < LAG, "it waited for an unreachable origin");
        Ok(())
    });
}

/// One watch runs at the leader. The other runs at a node without a replica, and begins with the initial content.
#[test]
fn a_watch_holds_back_only_the_key_that_lacks_a_cause() {
    play(layout(3, 4), counters(), async |script| {
        let nodes @ [leader, origin, follower] = script.nodes_of("k").await?;
        let outsider = (1..=4).find(|node| !nodes.contains(node)).unwrap();
        let mut near = Watcher::open(script, leader, Level::Causal).await?;
        script.on(move |cluster| cluster.isolate(origin)).await;
        write_pair(script, (origin, add("k", 100)), (leader, add("k", -30))).await?;
        for key in ["a", "z"] {
            script.send(leader, Level::Causal, add(key, 1)).await?;
            assert_eq!(near.up_to(key).await?, [format!("{key}=1")]);
        }
        assert!(!near.is_stalled, "a short wait is no stall");

        // Longer than one poll waits.
        assert_eq!(read_for(script, &mut near, 10 * SECOND).await?, [""; 0]);
        assert_eq!(near.stalled, [wire::Span { start: "k".into(), end: Some("k\0".into()) }]);
        let token = near.position().token;
        let read = wire::Command { token, no_forward: true, ..command(Level::Causal, get("a")) };
        script.host.send(leader, read).await.context("the token has the missing cause")?;

        let initial = wire::WatchRequest { initial: true, position: "".into(), ..near.position() };
        let mut far = Watcher::resume(script, outsider, initial).await?;
        let mut events = far.until(|far| far.is_stalled).await?;
        events.sort();
        assert_eq!(events, ["a=1 merged", "z=1 merged"]);
        assert!(!far.caught_up);

        let mut near = Watcher::resume(script, follower, near.close()).await?;
        assert_eq!(near.until(|near| near.is_stalled).await?, [""; 0]);
        script.on(Cluster::heal).await;
        for watcher in [&mut near, &mut far] {
            let events = watcher.until(|watcher| watcher.caught_up && !watcher.is_stalled).await?;
            assert!(!events.is_empty(), "the key was skipped");
            assert!(events.iter().all(|event| event.starts_with("k=70")), "{events:?}");
        }
        Ok(())
    });
}

#[test]
fn a_watch_holds_back_spans_when_its_position_has_no_room_for_more_keys() {
    hold_back_twenty_keys(100);
}

#[test]
fn a_watch_holds_back_more_keys_than_it_polls_at_once() {
    hold_back_twenty_keys(1);
}

/// Each key has three bytes for each of its `repetitions`.
fn hold_back_twenty_keys(repetitions: usize) {
    play(layout(4, 3), counters(), async move |script| {
        let [leader, origin, _] = script.nodes_of("k").await?;
        let marks = |watcher: &Watcher| Position::decode(&watcher.position().position).unwrap();
        let mut live = Watcher::open(script, leader, Level::Causal).await?;
        let before = live.position();
        script.on(move |cluster| cluster.isolate(origin)).await;
        let keys: Vec<_> =
            (10..30).map(|number| format!("k{number}").repeat(repetitions)).collect();
        for key in &keys {
            write_pair(script, (origin, add(key, 100)), (leader, add(key, -30))).await?;
        }
        // One watch has found the keys one by one, and the other finds many at once.
        let mut resumed = Watcher::resume(script, leader, before).await?;
        script.send(leader, Level::Causal, add("a", 1)).await?;
        for watcher in [&mut live, &mut resumed] {
            assert_eq!(watcher.up_to("a").await?, ["a=1"]);
            assert_eq!(watcher.until(|watcher| watcher.is_stalled).await?, [""; 0]);
            assert!(marks(watcher).encode().len() <= 4 << 10);
        }

        script.on(Cluster::heal).await;
        for watcher in [&mut live, &mut resumed] {
            let mut events = watcher.until(|watcher| !watcher.is_stalled).await?;
            events.extend(read_for(script, watcher, 6 * SECOND).await?);
            // Cursors that rejoin may repeat a state.
            events.retain(|event| event != "a=1");
            let states: BTreeSet<_> =
                events.iter().map(|event| event.replace(" merged", "")).collect();
            assert_eq!(states, keys.iter().map(|key| format!("{key}=70")).collect());
        }
        script.send(leader, Level::Strict, add("z", 1)).await?;
        live.up_to("z").await?;
        assert_eq!(marks(&live).mark_count(), 1, "the cursors have not rejoined");
        Ok(())
    });
}

/// The SDKs for Python, TypeScript and Go reconnect after a lasting stall.
#[test]
fn a_held_key_is_no_stall_while_a_resumed_watch_would_wait_for_its_session() {
    let keyspace = wire::CreateKeyspaceRequest { r#type: counters().r#type, ..split_at(&["m"]) };
    play(layout(6, 3), keyspace, async |script| {
        let [leader, origin, follower] = script.nodes_of("k").await?;
        script.lead("p", leader).await?;
        let mut watcher = Watcher::open(script, follower, Level::Causal).await?;
        // The follower gets these writes only from the log of their own range.
        script.on(move |cluster| cluster.partition(origin, follower)).await;
        let token = script.send(origin, Level::Causal, add("p", 1)).await?.token;
        let second = wire::Command { token, ..command(Level::Causal, add("p", 1)) };
        script.host.send(origin, second).await?;
        watcher.up_to("p=2").await?;
        script.on(move |cluster| cluster.isolate(origin)).await;
        write_pair(script, (origin, add("k", 100)), (leader, add("k", -30))).await?;
        script.send(leader, Level::Strict, add("a", 1)).await?;
        watcher.up_to("a=1").await?;
        script.on(move |cluster| cluster.isolate(follower)).await;

        let mut resumed = Watcher::resume(script, follower, watcher.position()).await?;
        resumed.until(|resumed| resumed.is_stalled).await?;
        ensure!(resumed.stalled[0].start.is_empty(), "the follower covers the session");
        assert_eq!(read_for(script, &mut watcher, 6 * SECOND).await?, [""; 0]);
        assert!(!watcher.is_stalled);
        script.send(follower, Level::Causal, add("b", 1)).await?;
        assert_eq!(watcher.up_to("b").await?, ["b=1"]);
        Ok(())
    });
}

/// One session deposits 100 at the lagging origin and withdraws it at another node, without a pause. So the leader's base
/// is always ahead of its causes, and no new read there has them all.
#[test]
fn a_busy_key_stays_readable_while_a_link_lags() {
    play(layout(5, 3), counters(), async |script| {
        let [leader, origin, other] = script.nodes_of("k").await?;
        let mut watcher = Watcher::open(script, leader, Level::Causal).await?;
        script.on(move |cluster| cluster.delay(origin, leader, LAG)).await;
        let write = async {
            let mut token = Default::default();
            let steps = [(script.host.connect(origin)?, 100), (script.host.connect(other)?, -100)];
            for (send, amount) in steps.iter().cycle() {
                let step = wire::Command { token, ..command(Level::Causal, add("k", *amount)) };
                token = send(step).await?.token;
            }
            Ok(())
        };
        let sum = |typed: &Option<wire::TypedValue>| match typed.clone()?.value? {
            wire::typed_value::Value::Counter(sum) => Some(sum),
            _ => None,
        };
        let balance = async |level| {
            let read = wire::Command { no_forward: true, ..command(level, get("k")) };
            let reply = script.host.send(leader, read).await?;
            let Some(wire::reply::Result::Get(got)) = reply.result else { bail!("{reply:?}") };
            sum(&got.typed).context("the key has no sum")
        };
        let read = async {
            sleep(SECOND).await;
            for _ in 0..4 {
                ensure!(balance(Level::Strict).await? < 0, "the causes are not late");
                assert!([0, 100].contains(&balance(Level::Causal).await?));
                let (rows, not_closed) = page(script, leader, wire::ReceiptDetail::Short).await?;
                assert!(matches!((sum(&rows[0].typed), not_closed), (Some(0 | 100), false)));
            }
            // The events so far.
            let mut events = read_for(script, &mut watcher, SECOND).await?;
            let start = script.host.now();
            for _ in 0..3 {
                events.extend(watcher.up_to("k").await?);
            }
            assert!(script.host.now() - start < 3 * SECOND && !watcher.is_stalled);
            events.retain(|event| !["k=0", "k=100"].contains(&event.trim_end_matches(" merged")));
            assert_eq!(events, [""; 0]);
            Ok(())
        };
        tokio::select! {
            biased;
            ended = write => ended,
            ended = read => ended,
        }
    });
}
