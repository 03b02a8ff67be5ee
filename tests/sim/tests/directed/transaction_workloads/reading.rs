//! Clients with reading functions: on the bank, and on an [index](latitude_checker::reading) beside the lists.

use anyhow::{Result, ensure};
use latitude_checker::reading::{Call, IndexRead, check_calls, check_index};
use latitude_client::{Keyspace, Level, Reason, Scan, Transaction, View};

use super::{KEYS, Run, SECOND, TOTAL, balance, elements};

/// The index is in the first range and the rows are in the last one, both outside the span of the lists.
const INDEX: &str = "0/";
const ROWS: [&str; 3] = ["z/0", "z/1", "z/2"];

/// Calls a function until the run ends, checks its progress, and returns its results.
async fn call_repeatedly<T>(
    run: &Run<'_>,
    function: impl AsyncFn(View, &Keyspace) -> latitude_client::Result<T>,
) -> Result<Vec<T>> {
    let (mut calls, mut results) = (Vec::new(), Vec::new());
    while run.goes_on().await {
        let keyspace =
            run.at([Level::Strict, Level::Sequential][run.below(2)]).with_timeout(3 * SECOND);
        let result = Box::pin(keyspace.read(|view| function(view, &keyspace))).await;
        calls.push(match result.as_ref().inspect_err(|error| eprintln!("a function: {error}")) {
            Ok(_) => Call::Served,
            Err(error) if error.reason == Reason::Conflict => Call::Conflict,
            Err(_) => Call::Failed,
        });
        results.extend(result);
    }
    eprintln!("{} of {} functions were served", results.len(), calls.len());
    ensure!(check_calls(&calls)? > (calls.len() / 2).max(10), "{calls:?}");
    Ok(results)
}

/// Gets the first accounts one by one, and scans the others.
pub(super) async fn check_totals(run: &Run<'_>) -> Result<()> {
    let reads = call_repeatedly(run, async |view, accounts| {
        let (gets, mut balances) = (1 + run.below(3), Vec::new());
        for key in &KEYS[..gets] {
            balances.push(view.counter(accounts, key).await?);
        }
        balances
            .extend(view.scan(accounts, Scan::span(KEYS[gets], "z")).await?.iter().map(balance));
        Ok(balances)
    });
    for balances in reads.await? {
        ensure!(balances.iter().sum::<i64>() == TOTAL, "a function has read {balances:?}");
    }
    Ok(())
}

/// Moves the entries of rows between two places, and deletes some.
pub(super) async fn write_index(run: &Run<'_>) -> Result<()> {
    while run.goes_on().await {
        let (row, value) = (ROWS[run.below(ROWS.len())], run.unique_element().to_be_bytes());
        let mut entries = ["left", "right"].map(|place| format!("{INDEX}{place}/{row}"));
        entries.rotate_left(run.below(2));
        let writes = Transaction::new().delete(&entries[0]);
        let writes = match run.below(4) {
            0 => writes.delete(&entries[1]).delete(row),
            _ => writes.put(&entries[1], value.to_vec()).put(row, value.to_vec()),
        };
        run.commit(writes).await;
    }
    Ok(())
}

/// Scans the index, and then gets each row.
pub(super) async fn query_index(run: &Run<'_>) -> Result<()> {
    let reads = call_repeatedly(run, async |view, keyspace| {
        let mut read = IndexRead::default();
        for entry in view.scan(keyspace, Scan::prefix(INDEX)).await? {
            read.entries.push(elements(Some(&entry))[0].cast_signed());
        }
        for key in ROWS {
            let row = view.get(keyspace, key).await?;
            read.rows.extend(row.map(|row| i64::from_be_bytes(row[..].try_into().unwrap())));
        }
        Ok(read)
    });
    Ok(check_index(&reads.await?).map(drop)?)
}
