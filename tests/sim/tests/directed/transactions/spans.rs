//! Conditions on spans, and transactions without writes.

use latitude_client::wire::condition::Expected;

use super::super::transaction_reads::log_index;
use super::*;

/// The condition that a span has not changed from now on.
pub(super) async fn scanned(
    script: &Script,
    start: &str,
    end: &str,
) -> Result<wire::CommitCondition> {
    let scan = wire::Scan {
        start: start.to_owned().into(),
        end: Some(end.to_owned().into()),
        report_marks: true,
        ..wire::Scan::default()
    };
    match script.send(1, Level::Strict, Operation::Scan(scan)).await?.result {
        Some(wire::reply::Result::Scan(mut page)) if page.marks.len() == 1 => {
            Ok(condition("", Expected::Span(page.marks.remove(0))))
        }
        other => bail!("{other:?} is not a page of one range"),
    }
}

fn condition(key: &str, expected: Expected) -> wire::CommitCondition {
    let condition = wire::Condition { key: key.to_owned().into(), expected: Some(expected) };
    wire::CommitCondition { condition: Some(condition), ..wire::CommitCondition::default() }
}

pub(super) fn commit_if(
    conditions: &[&wire::CommitCondition],
    writes: Vec<wire::CommitWrite>,
) -> wire::Command {
    let conditions = conditions.iter().copied().cloned().collect();
    let commit = Operation::Commit(wire::Commit { conditions, writes });
    wire::Command { timeout_ms: 6_000, ..command(Level::Strict, commit) }
}

pub(super) fn ensure_failed(sent: Sent) -> Result<()> {
    let result = result(sent)?;
    ensure!(result.failed == Some(Failed::FailedCondition(0)), "{result:?}");
    Ok(())
}

#[test]
fn of_two_transactions_that_insert_into_each_others_span_one_commits() {
    play(layout(31, 3), counters(), async |script| {
        separate_leaders(script).await?;
        let (low, high) = (scanned(script, "a", "f").await?, scanned(script, "x", "z").await?);
        // Both spans are checked before either insert arrives.
        script.on(|cluster| cluster.set_latency(1, 2, (ms(50), ms(50)))).await;
        let younger = async {
            sleep(ms(15)).await;
            script.host.send(2, commit_if(&[&high], vec![add("b", 1)])).await
        };
        let (won, lost) =
            join!(script.host.send(1, commit_if(&[&low], vec![add("y", 1)])), younger);
        ensure!(result(won)?.applied);
        ensure_refused(&lost, Reason::Conflict)?;
        ensure_failed(script.host.send(3, commit_if(&[&high], vec![add("b", 1)])).await)?;
        ensure!(!result(script.host.send(1, commit(vec![add("b", -1)])).await)?.applied);
        ensure_one_conflict_of_each_cause(script).await?;
        ensure_sums(script, &[("b", 0), ("y", 1)]).await
    });
}

async fn ensure_one_conflict_of_each_cause(script: &Script) -> Result<()> {
    let admin = script.host.client.admin();
    let history = admin.history().await?;
    for (node, cause) in [(1, "bound"), (2, "aborted"), (3, "condition")] {
        let metrics = admin.diagnose(NodeId(node)).await?.metrics;
        let series = format!("latitude_conflicts_total{{cause=\"{cause}\"}} 1\n");
        ensure!(metrics.contains(&series), "n{node} lacks {series}");
        let conflicts = history.samples.iter().flat_map(|sample| &sample.conflicts);
        let with_cause = conflicts.filter(|conflict| conflict.reason == cause);
        ensure!(with_cause.map(|conflict| conflict.count).eq([1]), "{history:?}");
    }
    Ok(())
}

#[test]
fn each_range_checks_its_piece_of_a_span_that_has_split() {
    play(layout(32, 3), counters(), async |script| {
        separate_leaders(script).await?;
        let span = scanned(script, "n", "z").await?;
        // The split and the insert overtake the step.
        script.on(|cluster| cluster.delay(3, 2, ms(500))).await;
        let insert = async {
            sleep(ms(50)).await;
            script.split("y").await?;
            anyhow::Ok(script.send(2, Level::Strict, increment("yy")).await?)
        };
        let (overtaken, inserted) =
            join!(script.host.send(3, commit_if(&[&span], vec![add("o", 1)])), insert);
        inserted?;
        ensure_failed(overtaken)?;
        ensure_failed(script.host.send(1, commit_if(&[&span], vec![add("o", 1)])).await)?;

        let unchanged = scanned(script, "", "m").await?;
        script.split("c").await?;
        ensure!(
            result(script.host.send(1, commit_if(&[&unchanged], vec![add("d", 1)])).await)?.applied
        );
        until_settled(script).await?;
        ensure_sums(script, &[("o", 0), ("d", 1)]).await
    });
}

#[test]
fn settling_counts_the_no_of_a_range_with_only_a_span() {
    play(layout(33, 3), counters(), async |script| {
        separate_leaders(script).await?;
        let span = scanned(script, "x", "z").await?;
        script.strict().add("y", 1).await?;
        script.on(|cluster| cluster.cut(2, 3)).await;
        let sent =
            timeout(ms(200), script.host.send(3, commit_if(&[&span], vec![add("a", 1)]))).await;
        ensure!(
            sent.is_err() && script.on(|cluster| !cluster.records(1).is_empty()).await,
            "{sent:?}"
        );
        script.on(|cluster| cluster.crash(3, Crash::PowerLost)).await;
        until_settled(script).await?;
        ensure_sums(script, &[("a", 0)]).await
    });
}

#[test]
fn a_deadlock_through_a_fold_that_a_span_lock_stops_aborts_the_younger_transaction() {
    play(layout(4, 3), counters(), async |script| {
        separate_leaders(script).await?;
        let span = scanned(script, "c", "f").await?;
        script.on(|cluster| cluster.delay(2, 1, ms(400))).await;
        let at_n1 = script.host.connect(1)?;
        let older = commit_if(&[], vec![add("b", -1), add("x", 1)]);
        let younger = async {
            sleep(ms(50)).await;
            at_n1(commit_if(&[&span], vec![add("x", 10)])).await
        };
        let local_writes = async {
            sleep(ms(200)).await;
            at_n1(command(Level::Causal, increment("d"))).await?;
            at_n1(command(Level::Causal, increment("b"))).await
        };
        let (won, lost, written) = join!(script.host.send(2, older), younger, local_writes);
        written?;
        ensure!(result(won)?.applied);
        ensure_refused(&lost, Reason::Conflict)?;
        ensure_sums(script, &[("b", 0), ("d", 1), ("x", 1)]).await
    });
}

#[test]
fn a_stuck_span_lock_is_listed_and_no_other_joins_it_ahead_of_a_stopped_fold() {
    play(regions(34), led_by_n1(), async |script| {
        create_lonely(script).await?;
        let send = script.host.connect(1)?;
        result(send(add_to_both(0)).await)?;
        until_settled(script).await?;
        let span = scanned(script, "c", "f").await?;
        script.on(|cluster| cluster.crash(3, Crash::PowerLost)).await;
        let sent = send(commit_if(&[&span], vec![in_keyspace(LONELY, add("k", 1))])).await;
        ensure!(sent.as_ref().is_err_and(|error| error.may_have_applied()), "{sent:?}");

        let overlapping = || send(commit_if(&[&span], vec![add("x", 1)]));
        ensure!(result(overlapping().await)?.applied);
        ensure_refused(
            &script.send(1, Level::Strict, increment("d")).await,
            Reason::TooManyRequests,
        )?;
        script.send(2, Level::Causal, increment("d")).await?;
        sleep(SECOND).await;
        let before = log_index(script, 1).await?;
        sleep(2 * SECOND).await;
        let entries = log_index(script, 1).await? - before;
        ensure!(entries < 8, "the leader repeats the stopped fold: {entries} entries");
        let listed = script.host.client.admin().transactions().await?.transactions;
        let [stuck] = &listed[..] else { bail!("{listed:?}") };
        let items = stuck.keys.iter().map(|key| (key.starts_span, key.locked));
        ensure!(items.eq([(false, false), (true, true)]), "{stuck:?}");
        ensure!(stuck.stopped_folds.iter().map(|fold| fold.origin).eq([2]), "{stuck:?}");
        ensure_refused(&overlapping().await, Reason::DeadlineExceeded)?;

        script.on(|cluster| cluster.restart(3)).await;
        script.host.client.keyspace(LONELY).counter("other").await?;
        until_settled(script).await?;
        ensure_failed(overlapping().await)?;
        ensure_sums(script, &[("d", 1), ("x", 1)]).await
    });
}

#[test]
fn a_transaction_without_writes_unlocks_its_healthy_keys_during_an_outage() {
    // n3 takes the coordinator with it.
    for coordinator in [1, 3] {
        play(regions(35), led_by_n1(), async move |script| {
            create_lonely(script).await?;
            let send = script.host.connect(coordinator)?;
            result(send(add_to_both(0)).await)?;
            until_settled(script).await?;
            let (span, exists) =
                (scanned(script, "c", "f").await?, condition("a", Expected::Exists(true)));
            let lonely = wire::CommitCondition {
                keyspace: LONELY.into(),
                ..condition("k", Expected::Exists(true))
            };
            let check = commit_if(&[&span, &exists, &lonely], Vec::new());
            ensure!(result(send(check.clone()).await)?.applied);
            until_settled(script).await?;
            let outage = async {
                script.on(|cluster| cluster.cut(1, 3)).await;
                script.on(|cluster| cluster.cut(2, 3)).await;
                script
                    .until("the keys are locked", |cluster| !cluster.records(1).is_empty())
                    .await?;
                script.on(|cluster| cluster.crash(3, Crash::PowerLost)).await;
                until_settled(script).await
            };
            let (sent, settled) = join!(timeout(7 * SECOND, send(check)), outage);
            settled?;
            ensure!(!matches!(sent, Ok(Ok(_))), "{sent:?}");
            ensure!(
                result(script.host.send(1, commit(vec![add("a", 1), add("d", 1)])).await)?.applied
            );
            Ok(())
        });
    }
}

#[test]
fn a_transaction_without_writes_fails_if_a_range_has_released_it() {
    play(equidistant(37), led_by_n1(), async |script| {
        create_lonely(script).await?;
        let send = script.host.connect(3)?;
        result(send(add_to_both(0)).await)?;
        until_settled(script).await?;
        let exists = |key| condition(key, Expected::Exists(true));
        let lonely = wire::CommitCondition { keyspace: LONELY.into(), ..exists("k") };
        let check = with_id(script, 1, commit_if(&[&exists("a"), &lonely], Vec::new()));
        // n3 gets both votes, but its Finish reaches only its own range.
        let outage = async {
            script.until("n3 has voted", |cluster| !cluster.records(3).is_empty()).await?;
            sleep(ROUND_TRIP * 5 / 8).await;
            script.on(|cluster| [1, 2].map(|node| cluster.cut(3, node))).await;
            sleep(SECOND).await;
            let has_committed = |cluster: &mut Cluster| {
                cluster.records(3).iter().any(|(_, record)| record.committed.is_some())
            };
            ensure!(script.on(has_committed).await, "n3 lacks a vote");
            script.until("n1 has released it", |cluster| cluster.records(1).is_empty()).await
        };
        let (sent, released) = join!(send(check.clone()), outage);
        released?;
        ensure!(sent.is_err(), "{sent:?}");
        script.on(Cluster::heal).await;
        until_settled(script).await?;
        ensure_refused(&send(check).await, Reason::Conflict)
    });
}

#[test]
fn a_wrong_or_too_large_span_gets_a_typed_error() {
    play(layout(36, 3), counters(), async |script| {
        result(
            script
                .host
                .send(1, commit((0..10).map(|row| add(&format!("b{row}"), 1)).collect()))
                .await,
        )?;
        let span = scanned(script, "a", "f").await?;
        let Some(Expected::Span(mark)) = span.condition.clone().and_then(|span| span.expected)
        else {
            bail!("{span:?} has no mark");
        };
        let with_id_of = |keyspace_id| wire::SpanMark { keyspace_id, ..mark.clone() };
        let ending = |end| wire::SpanMark { end, ..mark.clone() };
        for (key, mark, copies, reason, text) in [
            ("a", mark.clone(), 1, Reason::ArgumentInvalid, "has a key"),
            ("", with_id_of(0), 1, Reason::ArgumentInvalid, "no keyspace id"),
            ("", with_id_of(999), 1, Reason::KeyspaceChanged, ""),
            ("", ending(Some("a".into())), 1, Reason::ArgumentInvalid, "no key"),
            ("", ending(None), 513, Reason::BatchTooLarge, "1026 or more ranges"),
            ("", ending(Some("f".repeat(4096).into())), 64, Reason::BatchTooLarge, "262208 bytes"),
            ("", mark.clone(), 1025, Reason::BatchTooLarge, "1025 or more conditions"),
        ] {
            let wrong = condition(key, Expected::Span(mark));
            let sent = script.host.send(1, commit_if(&vec![&wrong; copies], Vec::new())).await;
            ensure_refused(&sent, reason)?;
            ensure!(sent.as_ref().is_err_and(|error| error.message.contains(text)), "{sent:?}");
        }
        // No key is below 00, but a scan returns this mark.
        let keyless = scanned(script, "", "\0").await?;
        let failing = condition("b0", Expected::Exists(false));
        for (conditions, failed) in [
            (vec![&keyless], None),
            (vec![&keyless, &span], None),
            (vec![&keyless, &span, &keyless, &failing, &keyless], Some(Failed::FailedCondition(3))),
        ] {
            let result = result(script.host.send(1, commit_if(&conditions, Vec::new())).await)?;
            ensure!((result.applied, result.failed) == (failed.is_none(), failed), "{result:?}");
        }
        // A retry has its first result, although it has changed its own span.
        let booking = with_id(script, 1, commit_if(&[&span], vec![add("c", 1), add("x", 1)]));
        for node in [1, 2] {
            ensure!(result(script.host.send(node, booking.clone()).await)?.applied);
        }
        let later = commit_if(&[&scanned(script, "a", "f").await?], vec![add("c", 1), add("x", 1)]);
        ensure_refused(
            &script.host.send(1, wire::Command { id: booking.id, ..later }).await,
            Reason::IdReused,
        )
    });
}
