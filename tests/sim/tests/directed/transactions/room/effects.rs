//! A full keyspace judges a write by its effect, and neither it nor a full disk denies an applied write.

use anyhow::{Result, bail, ensure};
use futures::future::join_all;
use latitude_client::wire::command::Operation;
use latitude_client::wire::commit_result::Failed;
use latitude_client::{Level, Reason, wire};
use tokio::time::sleep;

use super::super::super::script::{SECOND, Script, command, layout, play};
use super::super::spans::{commit_if, scanned};
use super::super::{
    Sent, Write, commit, ensure_refused, in_keyspace, result, until_settled, with_id, write,
};
use super::{delete, ensure_size, exists, fill, limited, put_of};

fn put(key: &str, len: usize) -> Operation {
    Operation::Put(put_of(key, len))
}

/// Deletes one key and writes another, which has `len` bytes of value.
fn moved(from: &str, to: &str, len: usize) -> Vec<wire::CommitWrite> {
    vec![delete(from), write(Write::Put(put_of(to, len)))]
}

fn ensure_full(sent: &Sent) -> Result<()> {
    ensure_refused(sent, Reason::ValueTooLarge)
}

async fn keys(script: &Script) -> Result<Vec<String>> {
    let mut keys = Vec::new();
    for start in ["", "m"] {
        let end = start.is_empty().then(|| "m".into());
        let scan = wire::Scan { start: start.into(), end, ..Default::default() };
        match script.send(1, Level::Strict, Operation::Scan(scan)).await?.result {
            Some(wire::reply::Result::Scan(page)) => {
                keys.extend(page.rows.iter().map(|row| row.key.escape_ascii().to_string()))
            }
            other => bail!("{other:?} is not a page"),
        }
    }
    Ok(keys)
}

#[test]
fn a_full_keyspace_accepts_the_writes_that_do_not_make_it_larger() {
    play(layout(8, 3), limited(), async |script| {
        fill(script).await?;
        script.lead("a", 1).await?;
        script.lead("x", 2).await?;
        ensure_size(script, 1200).await?;
        let levels = [Level::Strict, Level::Sequential, Level::Causal, Level::Eventual];
        for (len, level) in (195..199).rev().zip(levels) {
            script.send(3, level, put("c", len)).await?;
            ensure_full(&script.send(3, level, put("c", len + 1)).await)?;
            script.send(3, level, put("c", len)).await?;
            let touch = wire::Touch { key: "c".into(), ttl_ms: 600_000 };
            script.send(3, level, Operation::Touch(touch)).await?;
        }
        let send = async |request| script.host.send(3, request).await;
        // Within a range, and then from each range to the other.
        for (from, to) in [("a", "d"), ("d", "w"), ("w", "a")] {
            let lease = |len| commit_if(&[&exists(from)], moved(from, to, len));
            ensure_full(&send(lease(200)).await)?;
            ensure!(result(send(lease(199)).await)?.applied, "{from} to {to}");
            // Another worker is too late. Without the condition, its delete would free nothing.
            let late = result(send(commit_if(&[&exists(from)], moved(from, "v", 199))).await)?;
            ensure!(late.failed == Some(Failed::FailedCondition(0)), "{late:?}");
            ensure_full(&send(commit(moved(from, "v", 0))).await)?;
        }
        // A condition in the range that would grow: one that fails, and one that only the log can check.
        let span = scanned(script, "n", "o").await?;
        for freed in ["b", "y"] {
            let grow = |condition| commit_if(&[&exists("b"), condition], moved(freed, "v", 500));
            let gone = exists("v");
            let failed = result(send(grow(&gone)).await)?.failed;
            ensure!(failed == Some(Failed::FailedCondition(1)), "{failed:?}");
            let grow = commit_if(&[&span], moved(freed, "v", 500));
            ensure_full(&send(grow).await)?;
        }
        script.host.client.keyspace("default").put("k", vec![0; 500]).await?;
        let foreign = vec![in_keyspace("default", delete("k")), write(Write::Put(put_of("v", 1)))];
        ensure_full(&send(commit(foreign)).await)?;
        until_settled(script).await?;
        ensure!(keys(script).await? == ["a", "b", "c", "x", "y", "z"]);
        Ok(())
    });
}

#[test]
fn concurrent_writes_never_spend_the_same_freed_bytes() {
    play(layout(9, 3), limited(), async |script| {
        for key in ["a00", "a01", "a02", "x00", "x01", "x02"] {
            script.strict().put(key, vec![0; 197]).await?;
        }
        // Ranges are counted at different times, so a sum may miss a key that has moved. This one stays.
        script.strict().put("zzz", vec![0; 997]).await?;
        ensure_size(script, 2200).await?;
        let mut moves = 0;
        for round in 0..24 {
            let from = keys(script).await?.swap_remove(round % 6);
            let move_to = |prefix| commit(moved(&from, &format!("{prefix}{round:02}"), 197));
            let mut requests = ["b", "y", "c", "z"].map(move_to).to_vec();
            requests.push(command(Level::Strict, put(&from, 197)));
            requests.rotate_left(round % 5);
            if round % 2 == 1 {
                // Its request ends while its entry is in flight.
                requests[0].timeout_ms = 4 + round as u32 / 2;
            }
            let sends = requests.into_iter().zip(0..).map(async |(request, index)| {
                sleep(SECOND / 1000 * index * (round as u32 / 3)).await;
                script.host.send(1 + (index + round as u32) % 3, request).await
            });
            join_all(sends).await;
            sleep(SECOND / 10).await;
            until_settled(script).await?;
            let after = keys(script).await?;
            ensure!(after.len() == 7, "round {round} has left {after:?}");
            moves += usize::from(!after.contains(&from));
        }
        ensure!(moves >= 18, "only {moves} rounds have moved their key");
        Ok(())
    });
}

#[test]
fn of_two_moves_of_one_key_behind_the_same_entry_only_one_applies() {
    play(layout(9, 3), limited(), async |script| {
        fill(script).await?;
        script.lead("a", 1).await?;
        ensure_size(script, 1200).await?;
        // Both moves wait for the put's entry. Without their claims, both would then read the same old row.
        let requests = [
            command(Level::Strict, put("c", 199)),
            commit(moved("a", "d", 199)),
            commit(moved("a", "e", 199)),
        ];
        let sent = join_all(requests.map(|request| script.host.send(1, request))).await;
        let after = keys(script).await?;
        ensure!(after.len() == 6 && after[0] == "b", "{after:?}");
        sent.iter().find(|sent| sent.is_err()).map_or_else(|| bail!("{sent:?}"), ensure_full)
    });
}

#[test]
fn local_merges_of_siblings_pass_until_their_races_have_doubled_the_keyspace() {
    let siblings =
        wire::CreateKeyspaceRequest { r#type: wire::ValueType::Siblings as i32, ..limited() };
    play(layout(10, 3), siblings, async |script| {
        for _ in 0..2 {
            script.send(1, Level::Strict, put("k", 600)).await?;
        }
        ensure_size(script, 1201).await?;
        let merge = async |level, nodes: &[u32]| {
            sleep(SECOND).await;
            let context = script.strict().siblings("k").await?.value.context;
            let merged = Operation::Put(wire::Put { context, ..put_of("k", 1200) });
            anyhow::Ok(
                join_all(nodes.iter().map(|node| script.send(*node, level, merged.clone()))).await,
            )
        };
        for level in [Level::Strict, Level::Causal, Level::Eventual] {
            ensure_full(&script.send(1, level, put("k", 0)).await)?;
            let merged = merge(level, &[1, 1, 1]).await?;
            ensure!(merged.iter().filter(|sent| sent.is_ok()).count() == 1, "{level}: {merged:?}");
        }
        ensure_size(script, 1201).await?;

        // No node knows of the others' merges.
        script.on(|cluster| (1..=3).for_each(|node| cluster.hold(node, node % 3 + 1))).await;
        let context = script.at(Level::Eventual).siblings("k").await?.value.context;
        let merged = Operation::Put(wire::Put { context, ..put_of("k", 1200) });
        for sent in
            join_all([1, 2, 3].map(|node| script.send(node, Level::Eventual, merged.clone()))).await
        {
            sent?;
        }
        script.on(|cluster| cluster.release_all()).await;
        ensure_size(script, 3601).await?;
        ensure_full(&merge(Level::Causal, &[2]).await?[0])?;
        merge(Level::Strict, &[2]).await?.remove(0)?;
        ensure_size(script, 1201).await?;
        merge(Level::Causal, &[2]).await?.remove(0)?;
        Ok(())
    });
}

#[test]
fn hidden_copies_of_a_field_neither_count_nor_stop_its_next_write() {
    let maps = wire::CreateKeyspaceRequest { r#type: wire::ValueType::Map as i32, ..limited() };
    play(layout(11, 3), maps, async |script| {
        let causal = script.at(Level::Causal);
        for _ in 0..2 {
            for _ in 0..6 {
                causal.map_put("k", "f", vec![0; 1100]).await?;
            }
            ensure_size(script, 1102).await?;
        }
        let added = causal.map_put("k", "g", "").await;
        ensure!(added.is_err_and(|error| error.reason == Reason::ValueTooLarge));
        // Only the log drops the old value of a field, so only there can a shorter one pay for another field.
        let edit = |fields: [(&'static str, usize); 2]| {
            let field = |(field, len): (&'static str, usize)| wire::Field {
                field: field.into(),
                value: vec![0; len].into(),
            };
            Operation::Edit(wire::Edit {
                key: "k".into(),
                put: fields.map(field).into(),
                ..Default::default()
            })
        };
        ensure_full(&script.send(1, Level::Eventual, edit([("f", 1000), ("g", 99)])).await)?;
        script.send(1, Level::Strict, edit([("f", 1000), ("g", 99)])).await?;
        sleep(SECOND).await;
        script.send(1, Level::Eventual, edit([("f", 990), ("g", 99)])).await?;
        Ok(())
    });
}

#[test]
fn the_retry_of_an_applied_write_gets_its_first_result_without_room() {
    play(layout(12, 3), limited(), async |script| {
        let added = |key| write(Write::Put(put_of(key, 9)));
        let touch = Operation::Touch(wire::Touch { key: "i".into(), ttl_ms: 600_000 });
        let requests = [
            command(Level::Strict, put("d", 9)),
            command(Level::Sequential, put("e", 9)),
            commit(vec![added("f")]),
            commit(vec![added("g"), added("w")]),
            command(Level::Causal, put("h", 9)),
            command(Level::Eventual, put("i", 9)),
            command(Level::Causal, touch),
        ];
        let mut applied = Vec::new();
        for (client, request) in (1..).zip(requests) {
            sleep(SECOND / 10).await;
            let request = with_id(script, client, request);
            applied.push((request.clone(), script.host.send(1, request).await?.result));
        }
        let retry_all = async || {
            for ((request, first), node) in applied.iter().zip([1, 2, 3].into_iter().cycle()) {
                let retry = script.host.send(node, request.clone()).await;
                ensure!(
                    retry.as_ref().is_ok_and(|reply| reply.result == *first),
                    "{request:?}: {retry:?}"
                );
            }
            Ok(())
        };
        // A new copy of these writes would now add data.
        for key in ["d", "e", "f", "g", "w"] {
            script.strict().delete(key).await?;
        }
        fill(script).await?;
        ensure_size(script, 1220).await?;
        retry_all().await?;
        let new = |client, key| with_id(script, client, command(Level::Strict, put(key, 9)));
        ensure_full(&script.host.send(1, new(20, "d")).await)?;

        script.on(|cluster| (1..=3).for_each(|node| cluster.set_free_space(node, 1 << 20))).await;
        sleep(4 * SECOND).await;
        retry_all().await?;
        ensure_refused(&script.host.send(1, new(21, "a")).await, Reason::DiskFull)?;
        ensure!(keys(script).await? == ["a", "b", "c", "h", "i", "x", "y", "z"]);
        Ok(())
    });
}

#[test]
fn a_move_between_ranges_keeps_its_key_when_they_split_during_the_grant() {
    play(layout(15, 3), limited(), async |script| {
        script.strict().put("a00", vec![0; 197]).await?;
        script.strict().put("zzz", vec![0; 1197]).await?;
        ensure_size(script, 1400).await?;
        let (mut from, mut moves) = ("a00".to_owned(), 0);
        for round in 1..=10u32 {
            let to = format!("{}{round:02}", if from.starts_with('a') { 'x' } else { 'a' });
            let lease = async {
                sleep(SECOND / 100 * round).await;
                script.host.send(1 + round % 3, commit(moved(&from, &to, 197))).await
            };
            let (sent, split) = futures::join!(lease, script.split(&to));
            split?;
            until_settled(script).await?;
            let (has_old, has_new) =
                (script.strict().get(&from).await?, script.strict().get(&to).await?);
            let (has_old, has_new) = (has_old.value.is_some(), has_new.value.is_some());
            ensure!(has_old != has_new, "round {round}: {sent:?}");
            ensure!(
                !sent.is_err_and(|error| error.reason == Reason::ValueTooLarge),
                "round {round}"
            );
            if has_new {
                (from, moves) = (to, moves + 1);
            }
        }
        ensure!(moves >= 8, "only {moves} rounds have moved the key");
        Ok(())
    });
}
