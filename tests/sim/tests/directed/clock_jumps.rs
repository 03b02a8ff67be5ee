//! Locks while the wall clocks of most nodes jump ahead.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use latitude_client::{Commit, Level, Transaction, wire};
use latitude_sim::cluster::Crash;
use latitude_sim::{Cluster, Layout};
use tokio::time::{Instant, sleep};

use super::script::{SECOND, Script, layout, play_on, split_at};

const KEY: &str = "job";
const TTL: Duration = Duration::from_secs(30);
/// The margin of 2ε, by which the holder's time is shorter than the TTL.
const MARGIN: Duration = SECOND;
/// The nodes follow a jump at different moments, and a request may have to be retried.
const LATE_MAX: Duration = Duration::from_secs(3);
const MINUTE_MS: i64 = 60_000;
/// All clocks start this far behind, because the simulation allows no timestamp ahead of true time.
const BEHIND_MS: i64 = 120 * MINUTE_MS;

fn play(seed: u64, script: impl AsyncFnOnce(&Script) -> Result<()> + 'static) {
    play_with(layout(seed, 3), script);
}

fn play_with(layout: Layout, script: impl AsyncFnOnce(&Script) -> Result<()> + 'static) {
    let mut cluster = Cluster::new(layout);
    ALL.iter().for_each(|node| cluster.skew(*node, -BEHIND_MS));
    play_on(cluster, wire::CreateKeyspaceRequest { log_only: true, ..split_at(&[]) }, script);
}

/// A lock that only the script renews.
struct Lock {
    fence: u64,
    /// The start of the request that last took or renewed it.
    sent: Instant,
}

impl Script {
    /// Sends an operation to the first of the nodes that answers it.
    async fn lock_request(&self, operation: wire::command::Operation) -> Result<wire::LockResult> {
        let running = self.on(|cluster| {
            ALL.iter().copied().filter(|node| cluster.is_up(*node)).collect::<Vec<_>>()
        });
        for node in running.await.into_iter().cycle().take(200) {
            let reply = self.send(node, Level::Strict, operation.clone()).await;
            if let Ok(wire::Reply { result: Some(wire::reply::Result::Lock(result)), .. }) = reply {
                return Ok(result);
            }
            sleep(SECOND / 10).await;
        }
        bail!("no node serves {operation:?}")
    }

    async fn take(&self) -> Result<Option<Lock>> {
        let (sent, ttl_ms) = (Instant::now(), TTL.as_millis() as u64);
        let lock = wire::Lock { key: KEY.into(), ttl_ms, ..wire::Lock::default() };
        let result = self.lock_request(wire::command::Operation::Lock(lock)).await?;
        Ok(result.applied.then_some(Lock { fence: result.fence, sent }))
    }

    async fn renew(&self, lock: &mut Lock) -> Result<()> {
        lock.sent = Instant::now();
        self.renew_for(lock, TTL).await
    }

    async fn renew_for(&self, lock: &Lock, ttl: Duration) -> Result<()> {
        let ttl_ms = ttl.as_millis() as u64;
        let renew = wire::RenewLock { key: KEY.into(), fence: lock.fence, ttl_ms };
        let result = self.lock_request(wire::command::Operation::RenewLock(renew)).await?;
        ensure!(result.applied, "the holder has lost its lock");
        Ok(())
    }

    /// Competes for the lock, and checks that it is free neither too early nor too late.
    async fn take_after(&self, lock: &Lock, late_max: Duration) -> Result<()> {
        loop {
            let next = self.take().await?;
            let waited = lock.sent.elapsed();
            ensure!(waited < TTL + late_max, "the lock is still held after {waited:?}");
            if let Some(next) = next {
                ensure!(waited >= TTL - MARGIN, "two clients hold the lock after {waited:?}");
                ensure!(next.fence > lock.fence);
                return Ok(());
            }
            sleep(SECOND / 4).await;
        }
    }

    async fn set_clocks(&self, nodes: &[u32], ahead_ms: i64) {
        let nodes = nodes.to_vec();
        self.on(move |cluster| {
            nodes.iter().for_each(|node| cluster.skew(*node, ahead_ms - BEHIND_MS))
        })
        .await;
    }

    async fn crash_nodes(&self, nodes: &[u32]) {
        let nodes = nodes.to_vec();
        self.on(move |cluster| nodes.iter().for_each(|node| cluster.crash(*node, Crash::Killed)))
            .await;
    }

    async fn reboot_hosts(&self, nodes: &[u32]) {
        let nodes = nodes.to_vec();
        self.on(move |cluster| nodes.iter().for_each(|node| cluster.reboot_host(*node))).await;
    }

    async fn restart_nodes(&self, nodes: &[u32]) {
        let nodes = nodes.to_vec();
        self.on(move |cluster| nodes.iter().for_each(|node| cluster.restart(*node))).await;
    }
}

const ALL: &[u32] = &[1, 2, 3];

/// Takes the lock, runs the faults, and checks when the next client gets the lock.
fn lock_lasts_through(
    seed: u64,
    faults: impl AsyncFnOnce(&Script, &mut Lock) -> Result<()> + 'static,
) {
    play(seed, async |script| {
        let mut lock = script.take().await?.unwrap();
        sleep(2 * SECOND).await;
        faults(script, &mut lock).await?;
        script.take_after(&lock, LATE_MAX).await
    });
}

#[test]
fn the_next_holder_waits_for_the_real_time_after_a_jump_of_any_length() {
    for ahead_ms in [10_000, 60 * MINUTE_MS] {
        lock_lasts_through(1, async move |script, _| {
            script.set_clocks(ALL, ahead_ms).await;
            Ok(())
        });
    }
}

#[test]
fn a_lock_outlasts_a_jump_of_a_majority_without_its_leader() {
    lock_lasts_through(2, async |script, _| {
        let [_, a, b] = script.nodes_of(KEY).await?;
        script.set_clocks(&[a, b], MINUTE_MS).await;
        Ok(())
    });
}

#[test]
fn a_leader_that_only_catches_up_learns_the_jump_from_its_peers() {
    lock_lasts_through(12, async |script, _| {
        let [leader, a, b] = script.nodes_of(KEY).await?;
        script.set_clocks(&[a, b], 10_000).await;
        sleep(6 * SECOND).await;
        script.set_clocks(&[leader], 10_000).await;
        sleep(4 * SECOND).await;
        script.lead(KEY, leader).await
    });
}

#[test]
fn a_jump_counts_once_although_a_leader_change_a_split_or_a_restart_follows_the_leaders_renewal() {
    for event in 0..3 {
        lock_lasts_through(13, async move |script, _| {
            let [_, follower, _] = script.nodes_of(KEY).await?;
            script.set_clocks(ALL, MINUTE_MS).await;
            sleep(3 * SECOND).await;
            ensure!(script.take().await?.is_none());
            match event {
                0 => script.lead(KEY, follower).await?,
                1 => script.split("a").await?,
                _ => {
                    script.crash_nodes(ALL).await;
                    script.restart_nodes(ALL).await;
                }
            }
            Ok(())
        });
    }
}

#[test]
fn a_renewal_with_a_shorter_ttl_after_a_jump_takes_back_no_time() {
    for ahead_ms in [10_000, MINUTE_MS] {
        lock_lasts_through(14, async move |script, lock| {
            script.set_clocks(ALL, ahead_ms).await;
            sleep(SECOND).await;
            script.renew_for(lock, 3 * SECOND).await
        });
    }
}

/// No node can tell the jump from a long outage, so the lock keeps the time that it had when the nodes stopped.
#[test]
fn a_lock_outlasts_a_jump_while_all_hosts_reboot_and_other_keys_expire() {
    play(15, async |script| {
        let lock = script.take().await?.unwrap();
        script.strict().with_ttl(TTL).put("plain", "v").await?;
        sleep(10 * SECOND).await;
        script.crash_nodes(ALL).await;
        script.reboot_hosts(ALL).await;
        script.set_clocks(ALL, 60 * MINUTE_MS).await;
        script.restart_nodes(ALL).await;
        ensure!(script.take().await?.is_none(), "two clients hold the lock");
        ensure!(script.strict().get("plain").await?.value.is_none());
        // The nodes know the time of their stop only within the reserve of their clocks.
        script.take_after(&lock, LATE_MAX + 3 * SECOND).await
    });
}

#[test]
fn the_reboot_of_one_host_prolongs_no_lock() {
    lock_lasts_through(16, async |script, _| {
        let [_, absent, _] = script.nodes_of(KEY).await?;
        script.crash_nodes(&[absent]).await;
        script.reboot_hosts(&[absent]).await;
        sleep(10 * SECOND).await;
        script.restart_nodes(&[absent]).await;
        sleep(5 * SECOND).await;
        script.lead(KEY, absent).await
    });
}

/// The first node to return has no witness, and the later ones have only that node.
#[test]
fn a_lock_outlasts_a_jump_if_rebooted_hosts_return_one_by_one_under_any_leader() {
    for leader in ALL {
        play(17, async move |script| {
            let lock = script.take().await?.unwrap();
            script.crash_nodes(ALL).await;
            script.reboot_hosts(ALL).await;
            script.set_clocks(ALL, MINUTE_MS).await;
            for node in ALL {
                script.restart_nodes(&[*node]).await;
                sleep(4 * SECOND).await;
            }
            script.lead(KEY, *leader).await?;
            // The first node waits 3 s for its peers, and that counts as downtime too.
            script.take_after(&lock, LATE_MAX + 6 * SECOND).await
        });
    }
}

#[test]
fn a_lock_from_before_the_upgrade_outlasts_a_jump_once_it_is_renewed() {
    play_with(Layout { founding_level: Some(9), ..layout(18, 3) }, async |script| {
        let mut lock = script.take().await?.unwrap();
        script.host.client.admin().finish_upgrade().await?;
        sleep(3 * SECOND).await;
        script.renew(&mut lock).await?;
        script.set_clocks(ALL, MINUTE_MS).await;
        script.take_after(&lock, LATE_MAX).await
    });
}

#[test]
fn several_jumps_and_small_steps_add_up() {
    lock_lasts_through(3, async |script, _| {
        for step in 1..=50 {
            script.set_clocks(ALL, step * 200).await;
            sleep(SECOND / 10).await;
        }
        for jump in 1..=2 {
            script.set_clocks(ALL, jump * MINUTE_MS).await;
            sleep(3 * SECOND).await;
            ensure!(script.take().await?.is_none());
        }
        Ok(())
    });
}

#[test]
fn a_lock_outlasts_a_jump_and_the_death_of_the_leader() {
    lock_lasts_through(4, async |script, _| {
        let [leader, ..] = script.nodes_of(KEY).await?;
        script.set_clocks(ALL, MINUTE_MS).await;
        script.crash_nodes(&[leader]).await;
        Ok(())
    });
}

#[test]
fn a_lock_outlasts_a_restart_of_all_nodes_after_a_jump_or_around_it() {
    for followed_for in [Duration::ZERO, 3 * SECOND] {
        lock_lasts_through(5, async move |script, _| {
            script.set_clocks(ALL, MINUTE_MS).await;
            sleep(followed_for).await;
            script.crash_nodes(ALL).await;
            sleep(SECOND).await;
            script.restart_nodes(ALL).await;
            Ok(())
        });
    }
}

#[test]
fn a_lock_outlasts_a_jump_that_its_next_leader_was_down_for() {
    lock_lasts_through(6, async |script, _| {
        let [_, absent, _] = script.nodes_of(KEY).await?;
        script.crash_nodes(&[absent]).await;
        script.set_clocks(ALL, 10_000).await;
        sleep(3 * SECOND).await;
        script.restart_nodes(&[absent]).await;
        sleep(5 * SECOND).await;
        script.lead(KEY, absent).await
    });
}

#[test]
fn a_lock_outlasts_a_jump_and_a_split() {
    lock_lasts_through(7, async |script, _| {
        script.set_clocks(ALL, 20_000).await;
        sleep(2 * SECOND).await;
        script.split("a").await
    });
}

#[test]
fn no_read_condition_or_sweep_removes_the_lock() {
    for path in 0..4 {
        lock_lasts_through(8, async move |script, _| {
            let locks = script.strict();
            // The sweep begins 5 s after an election.
            sleep(5 * SECOND).await;
            script.set_clocks(ALL, MINUTE_MS).await;
            for _ in 0..60 {
                match path {
                    0 => ensure!(locks.get(KEY).await?.value.is_some()),
                    1 => ensure!(!locks.put_if_absent(KEY, "other").await?.value.is_applied()),
                    2 => {
                        let fenced = Transaction::new().if_exists(KEY).put("result", "v");
                        ensure!(
                            locks
                                .commit(Commit::new().on(&locks, fenced))
                                .await?
                                .value
                                .is_applied()
                        );
                    }
                    _ => ensure!(script.at(Level::Sequential).get(KEY).await?.value.is_some()),
                }
                sleep(SECOND / 20).await;
            }
            Ok(())
        });
    }
}

/// The jump must not count again for a renewal after it, also at a leader that has only followed the renewals.
#[test]
fn a_holder_renews_after_a_jump_and_its_lock_then_ends_on_time() {
    for changes_leader in [false, true] {
        lock_lasts_through(9, async move |script, lock| {
            script.set_clocks(ALL, 5 * MINUTE_MS).await;
            sleep(TTL / 3).await;
            script.renew(lock).await?;
            let [_, follower, _] = script.nodes_of(KEY).await?;
            if changes_leader { script.lead(KEY, follower).await } else { Ok(()) }
        });
    }
}

#[test]
fn a_guard_outlasts_a_jump_and_its_release_frees_the_lock_at_once() {
    play(10, async |script| {
        let guard = script.strict().try_lock(KEY, TTL).await?.unwrap();
        script.set_clocks(ALL, MINUTE_MS).await;
        for _ in 0..12 {
            sleep(3 * SECOND).await;
            ensure!(script.take().await?.is_none() && guard.is_held());
        }
        guard.release().await?;
        let lock = script.take().await?.unwrap();
        script.take_after(&lock, LATE_MAX).await
    });
}

#[test]
fn neither_a_restart_nor_the_jump_of_one_node_prolongs_a_lock() {
    lock_lasts_through(11, async |script, _| {
        script.set_clocks(&[1], MINUTE_MS).await;
        sleep(3 * SECOND).await;
        script.set_clocks(&[1], 0).await;
        script.crash_nodes(ALL).await;
        sleep(10 * SECOND).await;
        script.restart_nodes(ALL).await;
        Ok(())
    });
}
