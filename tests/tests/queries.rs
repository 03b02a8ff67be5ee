//! Scans in transactions, snapshots and calls on prefixes, through the Rust SDK, the command line and HTTP.

mod long_reads;
mod not_closed;
mod snapshots;
mod transactions;

use std::time::Duration;

use anyhow::{Result, ensure};
use latitude_client::wire::{Survive, ValueType};
use latitude_client::{Commit, Error, Keyspace, Reason, Scan, Transaction, key};
use latitude_testbed::{EU, US};
use latitude_tests::{Fixture, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn scans_are_protected_across_ranges() -> Result<()> {
    let fixture = Fixture::three("queries", Duration::from_millis(2)).await?;
    let client = fixture.client(EU);
    fixture.keyspace("rows", 1).await?;
    fixture.keyspace_of("flags", 1, ValueType::Flag).await?;
    fixture.keyspace_of("counters", 1, ValueType::Counter).await?;
    for bound in ["bank/m", "large/05000", "own/d", "room/m"] {
        eventually("the range splits", async || {
            Ok(client.admin().split_range("rows", bound).await?)
        })
        .await?;
    }
    let rows = &client.keyspace("rows");
    Box::pin(transactions::own_writes_are_merged(rows)).await?;
    Box::pin(transactions::a_phantom_repeats_the_function(rows)).await?;
    Box::pin(transactions::mistakes_are_refused(rows)).await?;
    Box::pin(transactions::a_function_has_up_to_1024_items(rows)).await?;
    Box::pin(transactions::http_passes_marks_to_a_commit(&fixture)).await?;
    Box::pin(snapshots::totals_are_exact_during_transfers(rows)).await?;
    Box::pin(snapshots::a_span_fits_or_fails(&fixture, rows)).await?;
    Box::pin(not_closed::http_and_commands_show_the_flag(&fixture)).await?;
    Box::pin(a_tenant_is_placed_and_deleted(rows)).await?;
    fixture.passed();
    Ok(())
}

async fn a_tenant_is_placed_and_deleted(rows: &Keyspace) -> Result<()> {
    // More than one page.
    fill(rows, (0..1001).map(|id| key!("acme", id)).chain([key!("acme2", 1)])).await?;
    rows.set_home(key!("acme"), US, Survive::Region).await?;
    let homes = rows.client().admin().homes("rows").await?;
    ensure!(
        homes.len() == 1 && homes[0].home.as_ref().is_some_and(|home| home.region == US),
        "{homes:?}"
    );

    fails(rows.delete_prefix("").await, Reason::ArgumentInvalid, "empty")?;
    ensure!(rows.delete_prefix(key!("acme")).await? == 1001);
    ensure!(rows.count(Scan::prefix("acme")).await?.value == 1);
    let flags = rows.client().keyspace("flags");
    flags.enable("acme/dark").await?;
    ensure!(flags.delete_prefix("acme/").await? == 1 && !flags.flag("acme/dark").await?.value);
    Ok(())
}

/// Sets each key to 100.
async fn fill(rows: &Keyspace, keys: impl IntoIterator<Item: AsRef<[u8]>>) -> Result<()> {
    for keys in Vec::from_iter(keys).chunks(1000) {
        let puts = keys.iter().fold(Transaction::new(), |puts, key| puts.put(key, "100"));
        ensure!(rows.commit(Commit::new().on(rows, puts)).await?.value.is_applied());
    }
    Ok(())
}

fn fails<T>(result: Result<T, Error>, reason: Reason, text: &str) -> Result<()> {
    let error = result.err();
    let is_expected =
        error.as_ref().is_some_and(|error| error.reason == reason && error.message.contains(text));
    ensure!(is_expected, "{error:?} is not {reason} with {text:?}");
    Ok(())
}
