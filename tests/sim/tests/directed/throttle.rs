//! Writes are slowed while compactions are behind.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::{join, try_join_all};
use futures::{StreamExt, TryStreamExt, stream};
use latitude_client::wire::command::Operation;
use latitude_client::{Level, Reason, wire};
use latitude_sim::Layout;
use tokio::time::sleep;

use super::script::{SECOND, Script, command, get, layout, play, put, split_at};

/// The files in level 0 for a limit of 512 KiB/s, and for the lowest limit of 256 KiB/s.
const BEHIND: u64 = 48;
const FAR_BEHIND: u64 = 60;

fn with_long_logs(seed: u64, nodes: u32) -> Layout {
    let mut layout = layout(seed, nodes);
    layout.snapshots.log_bytes_max = 64 << 20;
    layout
}

/// Sets a node's backlog, and waits until its limit has settled.
async fn set_files(script: &Script, node: u32, files: u64) {
    script.on(move |cluster| cluster.set_level0_files(node, files)).await;
    sleep(14 * SECOND).await;
}

/// Sends puts of 32 KiB at once, without retries. Returns their errors and their duration.
async fn burst(
    script: &Script,
    node: u32,
    level: Level,
    count: usize,
) -> Result<(Vec<wire::Error>, Duration)> {
    let large =
        wire::Put { key: "k".into(), value: vec![0; 32 << 10].into(), ..Default::default() };
    let frame: wire::CommandFrame = vec![command(level, Operation::Put(large)); count].into();
    let began = script.host.now();
    let frames = script.host.stream(node, stream::iter([frame]).boxed()).await?;
    let replies: Vec<_> = frames.map_ok(|frame| frame.replies).try_concat().await?;
    let errors = replies.into_iter().filter_map(|reply| match reply.result {
        Some(wire::reply::Result::Error(error)) => Some(error),
        _ => None,
    });
    Ok((errors.collect(), script.host.now() - began))
}

async fn shedding(script: &Script) -> Result<Vec<wire::Shedding>> {
    Ok(script.host.client.status_of("node-1:7400").await?.health.context("no health")?.shedding)
}

#[test]
fn writers_in_a_closed_loop_are_slowed_without_a_retry_while_reads_and_locks_pass() {
    let keyspace = wire::CreateKeyspaceRequest { log_only: true, ..split_at(&[]) };
    play(with_long_logs(1, 1), keyspace, async |script| {
        let (strict, began) = (&script.strict(), script.host.now());
        set_files(script, 1, FAR_BEHIND).await;
        let writers = (0..512).map(|writer| async move {
            for _ in 0..3 {
                ensure!(strict.put(format!("k{writer}"), vec![0; 700]).await?.attempts == 1);
            }
            Ok(())
        });
        let others = async {
            sleep(SECOND).await;
            let began = script.host.now();
            strict.get("k0").await?;
            strict.try_lock("job", 6 * SECOND).await?.context("it is held")?.release().await?;
            let other = wire::CreateKeyspaceRequest { name: "other".into(), ..split_at(&[]) };
            script.host.client.admin().create_keyspace(other).await?;
            anyhow::Ok(script.host.now() - began)
        };
        let (written, took) = join(try_join_all(writers), others).await;
        written?;
        ensure!(took? < SECOND);
        ensure!(script.host.now() - began > (14 + 4) * SECOND);
        let shed = shedding(script).await?;
        ensure!(shed.len() == 1 && shed[0].delayed > 1_000 && shed[0].requests == 0, "{shed:?}");

        set_files(script, 1, 0).await;
        ensure!(burst(script, 1, Level::Strict, 16).await?.1 < SECOND / 2);
        ensure!(shedding(script).await?.is_empty());
        Ok(())
    });
}

#[test]
fn a_delay_of_the_throttle_is_not_shed_as_queueing_delay() {
    play(with_long_logs(2, 1), split_at(&[]), async |script| {
        set_files(script, 1, FAR_BEHIND).await;
        // Each write waits for about 60 % of its timeout.
        let strict = &script.strict().with_timeout(SECOND);
        let writers = (0..64).map(|writer| async move {
            for _ in 0..8 {
                ensure!(strict.put(format!("k{writer}"), vec![0; 2_400]).await?.attempts == 1);
            }
            Ok(())
        });
        try_join_all(writers).await.map(drop)
    });
}

#[test]
fn a_follower_in_debt_slows_forwarded_and_local_writes_until_it_is_far_behind() {
    play(with_long_logs(3, 3), split_at(&[]), async |script| {
        set_files(script, 3, BEHIND).await;
        script.lead("k", 1).await?;
        for level in [Level::Strict, Level::Causal] {
            let (errors, took) = burst(script, 2, level, 32).await?;
            ensure!(errors.is_empty(), "{errors:?}");
            ensure!((SECOND * 3 / 4..SECOND * 3 / 2).contains(&took), "{level}: {took:?}");
        }
        let shed = shedding(script).await?;
        ensure!(shed.iter().map(|shed| shed.node).eq([1, 2]), "{shed:?}");
        ensure!(shed[0].description == "compactions are behind on n3");

        set_files(script, 3, FAR_BEHIND).await;
        script.lead("k", 1).await?;
        ensure!(burst(script, 2, Level::Strict, 32).await?.0.is_empty());
        ensure!(shedding(script).await?.is_empty());
        Ok(())
    });
}

#[test]
fn a_long_wait_is_refused_with_a_hint_and_a_full_disk_keeps_its_error() {
    // The queue ends at 5 s, or at its share of the slots.
    for (slots, count) in [(4_096, 60), (32, 32)] {
        let mut layout = with_long_logs(4, 1);
        layout.limits.requests_in_flight_max = slots;
        play(layout, split_at(&[]), async move |script| {
            set_files(script, 1, FAR_BEHIND).await;
            let (errors, _) = burst(script, 1, Level::Strict, count).await?;
            for error in &errors {
                ensure!(error.reason == "TOO_MANY_REQUESTS", "{error:?}");
                ensure!(error.outcome() == wire::Outcome::NotApplied);
            }
            for hint in [50, 1_000] {
                ensure!(errors.iter().any(|error| error.retry_after_ms == hint), "{errors:?}");
            }
            ensure!(shedding(script).await?[0].requests == errors.len() as u64);

            script.on(|cluster| cluster.set_free_space(1, 1 << 20)).await;
            sleep(2 * SECOND).await;
            let refused = script.send(1, Level::Strict, put("k", "v")).await;
            ensure!(refused.is_err_and(|error| error.reason == Reason::DiskFull));
            script.send(1, Level::Strict, get("k")).await?;
            Ok(())
        });
    }
}

#[test]
fn writes_to_another_keyspace_pass_a_full_queue() {
    play(with_long_logs(6, 1), split_at(&[]), async |script| {
        let request = wire::CreateKeyspaceRequest { name: "other".into(), ..split_at(&[]) };
        script.host.client.admin().create_keyspace(request).await?;
        let other = script.host.client.keyspace("other");
        set_files(script, 1, FAR_BEHIND).await;
        let light = async {
            for level in [Level::Strict, Level::Causal, Level::Strict] {
                sleep(SECOND / 2).await;
                let began = script.host.now();
                other.clone().with_level(level).put("k", "v").await?;
                let took = script.host.now() - began;
                ensure!(took < SECOND / 2, "a {level} put took {took:?}");
            }
            Ok(())
        };
        let (flooded, light) = join(burst(script, 1, Level::Strict, 60), light).await;
        let (refused, took) = flooded?;
        ensure!(!refused.is_empty() && took > 2 * SECOND, "the queue was short: {took:?}");
        light
    });
}

#[test]
fn an_add_to_a_large_set_is_charged_for_the_whole_set() {
    let mut keyspace = split_at(&[]);
    keyspace.set_type(wire::ValueType::Set);
    play(with_long_logs(5, 1), keyspace, async |script| {
        let add = async |element: Vec<u8>| {
            let add = wire::SetAdd { key: "k".into(), element: element.into() };
            script.send(1, Level::Strict, Operation::SetAdd(add)).await
        };
        for element in 0..32 {
            add(vec![element; 4_000]).await?;
        }
        set_files(script, 1, FAR_BEHIND).await;
        let began = script.host.now();
        for element in 0..9 {
            add(vec![element]).await?;
        }
        ensure!(script.host.now() - began > 2 * SECOND);
        Ok(())
    });
}
