//! `Tx::scan`, and span conditions over HTTP.

use anyhow::{Context, Result, ensure};
use latitude_client::{Error, Keyspace, Reason, Scan, key};
use latitude_tests::Fixture;
use serde_json::json;

use super::{fails, fill};
use crate::http_api::Api;

pub(super) async fn own_writes_are_merged(rows: &Keyspace) -> Result<()> {
    fill(rows, ["own/a", "own/b", "own/c", "own/e", "own/g", "own/h"]).await?;
    let merged = [("own/c", 100), ("own/d", 1), ("own/e", 2), ("own/g", 100)];
    rows.try_transaction(|tx| async move {
        for key in ["own/a", "own/b", "own/f", "own/h"] {
            tx.delete(rows, key);
        }
        tx.put_json(rows, "own/d", &1)?;
        tx.put_json(rows, "own/e", &2)?;
        tx.put(rows, "own0", "outside");
        let all = Scan::prefix("own/");
        for (scan, expected) in [
            (all.clone(), vec![0, 1, 2, 3]),
            (all.clone().reverse(), vec![3, 2, 1, 0]),
            (all.clone().after("own/d"), vec![2, 3]),
            (all.clone().after("own/e").reverse(), vec![1, 0]),
            (all.after("own/").reverse(), vec![]),
        ] {
            for limit in 1..=5 {
                let entries = tx.scan(rows, scan.clone().limit(limit)).await?;
                ensure!(
                    entries.len() == expected.len().min(limit),
                    "{scan:?} {limit}: {entries:?}"
                );
                for (entry, (key, value)) in
                    entries.iter().zip(expected.iter().map(|index: &usize| merged[*index]))
                {
                    ensure!(
                        entry.key == key && entry.json::<i32>()? == value,
                        "{scan:?} {limit}: {entries:?}"
                    );
                }
            }
        }
        Ok(())
    })
    .await
}

/// Another write arrives between the scan and the end of the first run.
pub(super) async fn a_phantom_repeats_the_function(rows: &Keyspace) -> Result<()> {
    fill(rows, ["room/c", "room/x"]).await?;
    let all = Scan::prefix("room/");
    for (scan, phantom, expected_runs) in [
        (all.clone(), "room/z", 2),
        (all.clone(), "room0", 1),
        (Scan::prefix("room/empty/"), "room/empty/1", 2),
        (all.clone().limit(1), "room/b", 2),
        (all.clone().limit(1), "room/d", 1),
        (all.clone().reverse().limit(1), "room/y", 2),
        (all.reverse().limit(1), "room/w", 1),
    ] {
        for ending in ["writes", "reads", "fails"] {
            let mut runs = 0;
            let transaction = rows.transaction(|tx| {
                runs += 1;
                let (scan, is_first) = (scan.clone(), runs == 1);
                async move {
                    tx.scan(rows, scan).await?;
                    if is_first {
                        rows.put(phantom, "guest").await?;
                    }
                    match ending {
                        "writes" => tx.put(rows, "booked", "yes"),
                        "fails" => return Err(Error::new(Reason::OutOfBounds, "full")),
                        _ => {}
                    }
                    Ok(())
                }
            });
            let result = transaction.await;
            ensure!(
                runs == expected_runs && result.is_err() == (ending == "fails"),
                "{phantom}, {ending}: {result:?} after {runs} runs"
            );
            rows.delete(phantom).await?;
        }
    }
    Ok(())
}

pub(super) async fn mistakes_are_refused(rows: &Keyspace) -> Result<()> {
    let filtered =
        rows.transaction(|tx| async move { tx.scan(rows, Scan::all().filter(">1")).await });
    fails(filtered.await, Reason::ArgumentInvalid, "filter")?;
    let counters = &rows.client().keyspace("counters");
    for deletes in [false, true] {
        let written = rows.transaction(|tx| async move {
            match deletes {
                true => tx.delete(counters, "k"),
                false => tx.add(counters, "k", 1),
            }
            tx.scan(counters, Scan::all()).await
        });
        fails(written.await, Reason::ArgumentInvalid, "only the put or delete")?;
    }
    let nested = rows.transaction(|outer| async move {
        outer.scan(rows, Scan::prefix("room/")).await?;
        Box::pin(rows.transaction(|inner| async move { inner.put_json(rows, "room/n", &1) })).await
    });
    fails(nested.await, Reason::ArgumentInvalid, "the outer one has read")
}

pub(super) async fn a_function_has_up_to_1024_items(rows: &Keyspace) -> Result<()> {
    let with_writes = |writes: usize| {
        rows.transaction(move |tx| async move {
            tx.get_many(rows, (0..200).map(|id| key!("item", id))).await?;
            // The second scan adds no condition.
            for _ in 0..2 {
                tx.scan(rows, Scan::span("", "a")).await?;
            }
            (0..writes).try_for_each(|id| tx.put_json(rows, key!("item", id), &id))
        })
    };
    fails(
        with_writes(824).await,
        Reason::BatchTooLarge,
        "1025 conditions and writes, and the limit is 1024: split it. Each read or scan is a condition",
    )?;
    Ok(with_writes(823).await?)
}

pub(super) async fn http_passes_marks_to_a_commit(fixture: &Fixture) -> Result<()> {
    let api = Api::new(fixture, 0, None)?;
    let (mut conditions, mut next) = (Vec::new(), Some(String::new()));
    while let Some(position) = next {
        let line = format!("GET /kv/rows?prefix=room/&marks=true&next={position}");
        let page = api.expect(200, &line, &[]).await?.json();
        let marks = page["marks"].as_array().context("no marks")?;
        conditions.extend(marks.iter().map(|mark| json!({ "span": mark })));
        next = page["next"].as_str().map(str::to_owned);
    }
    for (key, status) in [("room/p", 200), ("room/e", 412)] {
        let writes = json!([{ "key": key, "put": "guest" }]);
        let body = json!({ "keyspace": "rows", "conditions": conditions, "writes": writes });
        api.expect(status, &format!("POST /commit {body}"), &[]).await?;
    }
    let body = json!({ "conditions": conditions });
    let refusal = api.expect(400, &format!("POST /commit {body}"), &[]).await?.json();
    ensure!(refusal.to_string().contains("mark of another keyspace"), "{refusal}");
    api.expect(400, "GET /kv/rows?marks=true&level=causal", &[]).await.map(drop)
}
