//! The store with TTLs, locks, transactions and keyspace options.
//!
//! Its node ran the same writes twice. It was stopped after round 1, whose rows and hints are in tables. It was
//! killed after round 2, whose log entries are replayed from the journal.
//!
//! | keys | state at the kill |
//! | --- | --- |
//! | `kept-N`, `held-N`, `N/seat`, `N/last` | expire after 3650 days |
//! | `due-N` | expire within 90 s |
//! | `expired-N`, `released-N` | removed by the log |
//! | `unfolded` | a causal write with a TTL of 3650 days that is not in the log |

use std::time::Duration;

use anyhow::{Result, ensure};
use latitude_client::{Keyspace, Level, Reason, Scan, Transaction};
use latitude_tests::eventually;
use latitude_tests::fixture::RunDir;

use super::start;

const DAY_MS: u64 = 86_400_000;

/// Checks that the keyspace has exactly these keys, and that each has an expiry.
async fn ensure_expiring(keyspace: &Keyspace, expected: &[&str]) -> Result<()> {
    let entries = keyspace.scan_entries(Scan::all()).await?.value.entries;
    let keys: Vec<_> = entries.iter().map(|entry| &entry.key).collect();
    ensure!(keys == expected, "{} has {keys:?}", keyspace.name());
    ensure!(entries.iter().all(|entry| entry.expiry.is_some()), "{entries:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_with_ttls_locks_and_transactions_opens_and_expires_its_due_keys() -> Result<()> {
    let dir = RunDir::new("released-expiry")?;
    let node = start(&dir, "store-expiry").await?;
    let client = node.client();

    // A sequential read looks at no clock. So the node must find the due keys by their hints, and remove them.
    for (keyspace, expected) in [
        ("default", &["kept-1", "kept-2", "unfolded"][..]),
        ("carts", &["kept-1", "kept-2"]),
        ("shows", &["1/last", "1/seat", "2/last", "2/seat"]),
        ("locks", &["held-1", "held-2"]),
    ] {
        let keyspace = client.keyspace(keyspace).with_level(Level::Sequential);
        eventually("the due keys are gone", async || ensure_expiring(&keyspace, expected).await)
            .await?;
    }

    let keyspaces = client.admin().keyspaces().await?;
    let options = |name: &str| {
        let found = keyspaces.iter().find(|keyspace| keyspace.name == name)?;
        Some((found.default_ttl_ms, &found.group_separator[..], found.keep_deletes_ms))
    };
    ensure!(options("carts") == Some((3650 * DAY_MS, b"", 0)), "{keyspaces:?}");
    ensure!(options("shows") == Some((0, b"/", DAY_MS)), "{keyspaces:?}");

    let shows = client.keyspace("shows");
    for round in 1..=2 {
        let booked = Transaction::new().if_value(format!("{round}/seat"), "anna");
        let outcome = shows.transact(booked.delete(format!("{round}/last"))).await?.value;
        ensure!(outcome.is_applied(), "round {round}: {outcome:?}");

        let (locks, ttl) = (client.locks(), Duration::from_secs(60));
        ensure!(locks.try_lock(format!("held-{round}"), ttl).await?.is_none(), "round {round}");
        ensure!(locks.try_lock(format!("due-{round}"), ttl).await?.is_some(), "round {round}");
    }
    let across = shows.transact(Transaction::new().delete("1/seat").delete("2/seat")).await;
    ensure!(across.as_ref().is_err_and(|error| error.reason == Reason::NotOneGroup), "{across:?}");
    node.stop().await?;
    dir.discard();
    Ok(())
}
