//! `latitude lock` and `latitude elect`.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_tests::Fixture;
use rustix::process::Signal;

use super::{Cli, with_node};

/// Ignores SIGTERM, starts an orphan in a session of its own, and prints both process ids.
const STUBBORN: &str =
    "trap '' TERM; echo $$ $(setsid sleep 120 > /dev/null & echo $!); exec sleep 120";

fn ensure_gone(pids: &str) -> Result<()> {
    let alive: Vec<_> =
        pids.split(' ').filter(|pid| Path::new("/proc").join(pid).exists()).collect();
    ensure!(alive.is_empty(), "the processes {alive:?} still run");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux to supervise a command")]
async fn a_second_holder_waits_until_the_command_of_the_first_has_ended() -> Result<()> {
    with_node("lock-waits", async |cli, _| {
        let mut first = cli.spawn(
            "lock job --ttl 1h -- echo $LATITUDE_LOCK $LATITUDE_FENCE; read code; exit $code",
        )?;
        let line = first.line().await?;
        let fence: u64 = line.strip_prefix("job ").context(line.clone())?.parse()?;
        for flag in ["--no-wait", "--wait 100ms"] {
            let (out, _) = cli.exits(1, &format!("lock job {flag} -- echo ran")).await?;
            ensure!(out.is_empty(), "{out}");
        }
        let mut second = cli.spawn("lock job -- echo $LATITUDE_FENCE")?;
        second.note("waiting: another client holds job").await?;
        first.send("7\n").await?;
        first.exits(7).await?;
        ensure!(second.line().await?.parse::<u64>()? > fence);
        second.exits(0).await?;
        cli.exits(1, "get job --keyspace locks").await.map(drop)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux to supervise a command")]
async fn signals_reach_the_command_and_nothing_outlives_the_release() -> Result<()> {
    with_node("lock-signals", async |cli, _| {
        for (signal, code) in [(Signal::INT, 8), (Signal::TERM, 9)] {
            let script = "trap 'exit 8' INT; trap 'exit 9' TERM; sleep 120 & echo $!; wait";
            let mut holder = cli.spawn(&format!("lock job --no-wait -- {script}"))?;
            let child = holder.line().await?;
            holder.signal(signal)?;
            holder.exits(code).await?;
            ensure_gone(&child)?;
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux to supervise a command")]
async fn the_command_and_its_children_are_stopped_when_the_node_is_paused() -> Result<()> {
    with_node("lock-lost", async |cli, node| {
        let mut holder = cli.spawn(&format!("lock job --ttl 4s -- {STUBBORN}"))?;
        let pids = holder.line().await?;
        node.process().pause().await?;
        holder.exits(125).await?;
        holder.note("LOCK_LOST: the lock \"job\"").await?;
        ensure_gone(&pids)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux to supervise a command")]
async fn the_command_of_a_killed_or_paused_holder_is_gone_before_the_next_one_runs() -> Result<()> {
    with_node("lock-killed", async |cli, _| {
        let take_over = async |name: &str, signal| {
            let mut holder = cli.spawn(&format!("lock {name} --ttl 4s -- {STUBBORN}"))?;
            let pids = holder.line().await?;
            holder.signal(signal)?;
            let check = format!("for pid in {pids}; do test ! -e /proc/$pid || exit 3; done");
            cli.ok(&format!("lock {name} -- {check}")).await
        };
        tokio::try_join!(take_over("killed", Signal::KILL), take_over("paused", Signal::STOP))?;
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_observer_sees_each_leader() -> Result<()> {
    with_node("elect", async |cli, _| {
        let mut observer = cli.spawn("elect boss --observe")?;
        ensure!(observer.line().await? == "none");
        let mut ada = cli.spawn("elect boss ada")?;
        ensure!(observer.line().await? == format!("{}\tada", ada.line().await?));
        let mut bob = cli.spawn("elect boss bob")?;
        bob.note("waiting: another client holds boss").await?;
        ada.signal(Signal::INT)?;
        ada.exits(0).await?;
        let mut seen = observer.line().await?;
        if seen == "none" {
            seen = observer.line().await?;
        }
        ensure!(seen == format!("{}\tbob", bob.line().await?), "{seen}");
        observer.signal(Signal::INT)?;
        observer.exits(0).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux to supervise a command")]
async fn without_a_quorum_an_observer_says_so_and_bounded_commands_end() -> Result<()> {
    let fixture = Fixture::three("no-quorum", Duration::from_millis(2)).await?;
    let nodes: Vec<_> = fixture.cluster().nodes().iter().map(|node| node.address()).collect();
    let cli = Cli::new(&nodes[..1], fixture.dir());
    let mut ada = cli.spawn("elect boss ada --ttl 1h --timeout 60s")?;
    let fence = ada.line().await?;
    let mut observer = cli.spawn("elect boss --observe --timeout 60s")?;
    while observer.line().await? != format!("{fence}\tada") {}
    fixture.cluster().node(1).kill9().await?;
    fixture.cluster().node(2).kill9().await?;
    observer.note("stalled: ").await?;
    let (_, _, (_, err)) = tokio::try_join!(
        cli.exits(3, "elect boss --observe --timeout 2s"),
        cli.exits(3, "watch boss --keyspace locks --initial --no-follow --timeout 2s"),
        cli.exits(4, "lock job --wait 1s --timeout 60s -- true"),
    )?;
    ensure!(err.contains("no reply within --wait") && err.contains("NO_QUORUM"), "{err}");
    fixture.passed();
    Ok(())
}
