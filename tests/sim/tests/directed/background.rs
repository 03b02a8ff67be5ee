//! Background work on nodes with a very small budget.

use anyhow::Result;
use futures::future::try_join_all;
use latitude_client::{Keyspace, wire};
use latitude_sim::Layout;
use tokio::time::sleep;

use super::script::{SECOND, layout, play, split_at};

fn with_budget(seed: u64, bytes_per_second: u64) -> Layout {
    let mut layout = layout(seed, 3);
    layout.snapshots.log_bytes_max = 64 << 20;
    layout.limits.background_bytes_per_second = bytes_per_second;
    layout
}

async fn put_rows(keyspace: Keyspace, round: u32, rows: u32) -> Result<()> {
    let put = async |row| keyspace.put(format!("{round}/{row}"), "v").await;
    try_join_all((0..rows).map(put)).await?;
    Ok(())
}

#[test]
fn expiry_waits_for_the_budget_but_strict_reads_and_lock_waiters_do_not() {
    let log_only = wire::CreateKeyspaceRequest { log_only: true, ..split_at(&[]) };
    play(with_budget(1, 8 << 10), log_only, async |script| {
        let [leader, ..] = script.nodes_of("job").await?;
        put_rows(script.strict().with_ttl(4 * SECOND), 0, 400).await?;
        for key in ["read", "job"] {
            script.strict().with_ttl(5 * SECOND).put(key, "v").await?;
        }
        let due = script.host.now() + 5 * SECOND;
        let guard = script.strict().lock("job", 10 * SECOND).await?;
        assert_eq!(script.strict().get("read").await?.value, None);
        assert!(script.host.now() < due + 2 * SECOND);
        assert!(script.rows(leader).await.values > 100, "earlier keys still wait");
        guard.release().await?;
        sleep(10 * SECOND).await;
        script.until("all keys expire", move |c| c.rows(leader).unwrap().values == 0).await
    });
}

#[test]
fn expiry_keeps_up_with_writes_that_exceed_the_budget() {
    // The budget pays for fewer than 256 keys a second.
    play(with_budget(2, 64 << 10), split_at(&[]), async |script| {
        let [leader, ..] = script.nodes_of("k").await?;
        sleep(3 * SECOND).await;
        for round in 0..50 {
            put_rows(script.strict().with_ttl(SECOND / 2), round, 200).await?;
            sleep(SECOND / 10).await;
        }
        let left = script.rows(leader).await.values;
        assert!(left < 3_000, "{left} of 10,000 keys are left");
        Ok(())
    });
}
