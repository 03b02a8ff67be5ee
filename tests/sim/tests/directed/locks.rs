//! Locks. The prefix `v9` is the number of a pitfall in `docs/internals/pitfalls.md`.

use std::sync::Arc;
use std::time::Duration;

use latitude_client::wire;
use latitude_sim::Cluster;
use latitude_sim::cluster::Crash;
use latitude_sim::workload::KEYSPACE;
use tokio::time::sleep;

use super::script::{POLL_INTERVAL, SECOND, layout, play, split_at};
use crate::common::WITHIN;

fn log_only() -> wire::CreateKeyspaceRequest {
    wire::CreateKeyspaceRequest { log_only: true, ..split_at(&[]) }
}

#[test]
fn v9_a_guard_whose_reply_was_slow_ends_before_the_next_one_begins() {
    const TTL: Duration = Duration::from_secs(6);
    // More than the guard's margin of 2ε.
    const DELAY: Duration = Duration::from_millis(1_600);
    play(layout(1, 3), log_only(), async |script| {
        let locks = script.strict();
        locks.try_lock("other", TTL).await?.unwrap().release().await?;
        let client = Arc::clone(script.host.name());
        let delay = move |cluster: &mut Cluster| {
            (1..=3).for_each(|node| cluster.delay_hosts(&cluster.host(node), &client, DELAY));
        };
        script.on(delay).await;
        let guard = locks.try_lock("job", TTL).await?.unwrap();
        let client = Arc::clone(script.host.name());
        let contend = move |cluster: &mut Cluster| {
            // No renewal arrives.
            (1..=3).for_each(|node| cluster.cut_hosts(&client, &cluster.host(node)));
            cluster.start_client(WITHIN, |host| async move {
                loop {
                    match host.client.keyspace(KEYSPACE).try_lock("job", TTL).await.unwrap() {
                        Some(guard) => return guard.fence(),
                        None => sleep(POLL_INTERVAL).await,
                    }
                }
            })
        };
        let next = script.on(contend).await;
        assert!(guard.is_held());
        while !next.is_ready() {
            sleep(POLL_INTERVAL).await;
        }
        assert!(!guard.is_held(), "two clients hold the lock");
        assert!(next.take().unwrap() > guard.fence());
        Ok(())
    });
}

#[test]
fn a_guard_outlasts_its_ttl_and_the_death_of_the_leader() {
    const TTL: Duration = Duration::from_secs(8);
    play(layout(2, 3), log_only(), async |script| {
        let locks = script.strict();
        let [leader, ..] = script.nodes_of("job").await?;
        let guard = locks.try_lock("job", TTL).await?.unwrap();
        sleep(2 * SECOND).await;
        script.on(move |cluster| cluster.crash(leader, Crash::PowerLost)).await;
        sleep(2 * TTL).await;
        assert!(guard.is_held());
        assert!(locks.try_lock("job", TTL).await?.is_none());
        let fence = guard.fence();
        guard.release().await?;
        assert!(locks.try_lock("job", TTL).await?.unwrap().fence() > fence);
        Ok(())
    });
}
