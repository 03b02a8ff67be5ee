//! Planned operations must not cause client errors: rolling restarts, an upgrade, the replacement of disks, leadership
//! transfers. The steps are those of docs/operating/cluster.md and docs/reference/releases.md.

mod features;
mod mixed;
mod scans;
mod watched;

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::{NodeId, RangeId};
use latitude_testbed::Node;
use latitude_tests::cli::Cli;
use latitude_tests::fixture::{RunDir, TIMEOUT, binary};
use latitude_tests::raw::{self, Raw};
use latitude_tests::steady::Steady;
use latitude_tests::{Fixture, eventually};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use self::watched::WatchedCommits;

const KEYSPACE: &str = "steady";
const RANGES: u32 = 8;
/// The duration of the leadership transfers in seconds, unless this variable sets another.
const SECONDS_VAR: &str = "LATITUDE_TRANSFER_SECONDS";
const SECONDS: u64 = 10;

/// The variable with the path of the previous release's program.
const RELEASED_VAR: &str = "LATITUDE_RELEASED_BIN";

/// The exit code of a rejected request.
const REJECTED: i32 = 2;

async fn loaded(name: &str) -> Result<(Fixture, Steady)> {
    under_load(Fixture::three(name, Duration::from_millis(2)).await?).await
}

async fn under_load(fixture: Fixture) -> Result<(Fixture, Steady)> {
    fixture.keyspace(KEYSPACE, RANGES).await?;
    fixture.leaders_spread(KEYSPACE).await?;
    let mut load = Steady::start(&fixture, KEYSPACE);
    load.advance(300).await?;
    Ok((fixture, load))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_lets_no_error_reach_a_caller() -> Result<()> {
    let (fixture, mut load) = loaded("rolling").await?;
    // `init` has enabled all features.
    let first = fixture.cluster().node(0);
    ensure!(!admin(first, "status --wait 2m", 0)?.contains("admin upgrade finish"));
    ensure!(admin(first, "upgrade finish", 0)?.contains("Feature level 10 is enabled."));
    restart_in_turn(&fixture, &mut load).await?;
    versions_are(&fixture, [env!("CARGO_PKG_VERSION"); 3]).await?;
    load.finish().await?;
    fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the program of the previous release: `cargo xtask upgrade` builds it and runs this"]
async fn an_upgrade_and_a_rollback_node_by_node_let_no_error_reach_a_caller() -> Result<()> {
    let released = std::env::var_os(RELEASED_VAR).context(RELEASED_VAR)?;
    let dir = RunDir::new("upgrade-program")?;
    // Nodes are started by this link. It changes to the new program while they run.
    let program = dir.path().join("latitude");
    symlink(&released, &program)?;
    let fixture = Fixture::start("upgrade", |cluster| {
        cluster.binary(&program).without_wan().flags(["--round-trip-max", "20ms"])
    });
    let (fixture, mut load) = under_load(fixture.await?).await?;
    let install =
        |version: &Path| fs::remove_file(&program).and_then(|()| symlink(version, &program));
    let (first, new) = (fixture.cluster().node(0), env!("CARGO_PKG_VERSION"));
    let old = fixture.client("eu").status_of(&first.address().to_string()).await?.version;
    let commits = WatchedCommits::new(&fixture).await?.repeat();
    scans::prepare(&fixture).await?;

    install(&binary()?)?;
    restart(&fixture, &mut load, 0).await?;
    restart(&fixture, &mut load, 1).await?;
    versions_are(&fixture, [new, new, &old]).await?;
    features::work(&fixture).await.context("while one old node remains")?;
    scans::work(&fixture).await.context("while one old node remains")?;
    ensure!(admin(first, "status --wait 2m", 0)?.contains("upgrade the older version"));
    for node in [first, fixture.cluster().node(2)] {
        ensure!(admin(node, "upgrade finish", REJECTED)?.contains("runs an older version"));
    }
    restart(&fixture, &mut load, 2).await?;
    versions_are(&fixture, [new; 3]).await?;
    ensure!(admin(first, "status --wait 2m", 0)?.contains("admin upgrade finish"));
    scans::work(&fixture).await.context("before the upgrade is finished")?;

    // All nodes return to the release, with stores that the new version has written. Then they upgrade again.
    for (program, version) in [(released.as_ref(), old.as_str()), (binary()?.as_path(), new)] {
        install(program)?;
        restart_in_turn(&fixture, &mut load).await?;
        versions_are(&fixture, [version; 3]).await?;
        features::are_stored(&fixture).await.with_context(|| format!("with {program:?}"))?;
        scans::work(&fixture).await.with_context(|| format!("with {program:?}"))?;
    }

    // With a decision in its store, the release would exit before its peers can refuse it.
    let paused = commits.await?;
    ensure!(admin(first, "upgrade finish", 0)?.contains("Feature level 10 is enabled."));
    ensure!(!admin(first, "status --wait 2m", 0)?.contains("admin upgrade finish"));
    install(released.as_ref())?;
    is_refused(&fixture, &mut load, 2).await?;
    let commits = paused.repeat();
    install(&binary()?)?;
    fixture.cluster().node(2).start().await?;
    admin(fixture.cluster().node(2), "status --wait 2m", 0)?;

    restart_in_turn(&fixture, &mut load).await?;
    features::are_stored(&fixture).await?;
    scans::work(&fixture).await?;
    commits.await?;
    load.finish().await?;
    fixture.target().replicas_equal(KEYSPACE, TIMEOUT).await?;
    fixture.passed();
    dir.discard();
    Ok(())
}

/// Runs `latitude admin` against a node, and checks the exit code.
fn admin(at: &Node, line: &str, code: i32) -> Result<String> {
    let cli = Cli::new(&[at.address()], Path::new("."));
    let ended = tokio::task::block_in_place(|| cli.run_blocking(&format!("admin {line}"), b""))?;
    let text = String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat()).into_owned();
    ensure!(ended.status.code() == Some(code), "admin {line}: {}: {text}", ended.status);
    Ok(text)
}

/// Checks the last column of `admin nodes` at the first node.
async fn versions_are(fixture: &Fixture, expected: [&str; 3]) -> Result<()> {
    eventually("the versions are known", async || {
        let table = admin(fixture.cluster().node(0), "nodes", 0)?;
        let versions = table.lines().skip(1).filter_map(|row| row.split_whitespace().last());
        ensure!(versions.eq(expected), "{table}");
        Ok(())
    })
    .await
}

async fn restart_in_turn(fixture: &Fixture, load: &mut Steady) -> Result<()> {
    for index in 0..fixture.cluster().nodes().len() {
        restart(fixture, load, index).await?;
    }
    Ok(())
}

/// Restarts a node with the installed program, which its peers must refuse. Leaves the node stopped.
async fn is_refused(fixture: &Fixture, load: &mut Steady, index: usize) -> Result<()> {
    let (node, number) = (fixture.cluster().node(index), fixture.number(index).await?);
    eventually("the node has read the new level", async || {
        ensure!(!admin(node, "status --wait 2m", 0)?.contains("admin upgrade finish"));
        Ok(())
    })
    .await?;
    node.terminate(TIMEOUT).await?;
    node.start().await?;
    let other = fixture.cluster().node(0);
    eventually("the status names the refused node", async || {
        let status = admin(other, "status", 1)?;
        ensure!(status.contains("refuses the earlier release"), "{status}");
        Ok(())
    })
    .await?;
    let cannot_be_forgotten = || {
        let forget = admin(other, &format!("node forget {number} --yes"), REJECTED)?;
        ensure!(forget.contains("last ran an earlier release"), "{forget}");
        Ok(())
    };
    cannot_be_forgotten()?;
    let put = Raw::to(node.address())?.execute(raw::command("default", raw::put("k", "v"))).await;
    ensure!(put.is_err(), "the refused node has served a strict put: {put:?}");
    load.advance(100).await?;
    node.terminate(TIMEOUT).await?;
    // Longer than the time after which a node counts as lost.
    sleep(Duration::from_secs(10)).await;
    cannot_be_forgotten()
}

async fn restart(fixture: &Fixture, load: &mut Steady, index: usize) -> Result<()> {
    let nodes = fixture.cluster().nodes();
    let node = &nodes[index];
    admin(node, &format!("node can-stop {} --wait 2m", fixture.number(index).await?), 0)?;
    let next = (index + 1) % nodes.len();
    let can_stop_next = format!("node can-stop {}", fixture.number(next).await?);
    let status = node.terminate(TIMEOUT).await?;
    ensure!(status.success(), "{} ended with {status}", node.name());
    admin(&nodes[next], &can_stop_next, 1)?;
    admin(&nodes[next], "status", 1)?;
    load.advance(100).await.with_context(|| format!("while {} is down", node.name()))?;
    node.start().await?;
    admin(node, "status --wait 2m", 0)?;
    load.advance(100).await.with_context(|| format!("after {} came back", node.name()))?;
    Ok(())
}

/// Two of three disks are replaced. A status that is healthy too early would cost every range its quorum.
#[tokio::test(flavor = "multi_thread")]
async fn disks_replaced_one_by_one_let_no_error_reach_a_caller() -> Result<()> {
    let fixture = Fixture::start("disks", |cluster| {
        cluster.without_wan().flags(["--round-trip-max", "20ms"])
    });
    let fixture = fixture.await?;
    fixture.keyspace(KEYSPACE, 2).await?;
    let mut load = Steady::start(&fixture, KEYSPACE);
    load.advance(100).await?;
    for index in [2, 1] {
        let (node, other) = (fixture.cluster().node(index), fixture.cluster().node(0));
        let number = fixture.number(index).await?;
        admin(other, &format!("node can-stop {number} --wait 2m"), 0)?;
        node.terminate(TIMEOUT).await?;
        fs::remove_dir_all(node.store())?;
        node.restart(TIMEOUT).await?;
        let status = admin(node, "status", 1)?;
        ensure!(status.starts_with("NOT HEALTHY"), "{status}");
        let forget = format!("node forget {number} --yes");
        eventually("the old node is forgotten", async || admin(other, &forget, 0)).await?;
        admin(node, "status --wait 2m", 0)?;
        load.advance(100).await?;
    }
    load.finish().await?;
    fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn leaders_moved_twice_a_second_let_no_error_reach_a_caller() -> Result<()> {
    let (fixture, mut load) = loaded("transfers").await?;
    let seconds = match std::env::var(SECONDS_VAR) {
        Ok(seconds) => seconds.parse().context(SECONDS_VAR)?,
        Err(_) => SECONDS,
    };
    let admin = fixture.client("eu").admin();
    let mut random = SmallRng::seed_from_u64(1);
    let ends = Instant::now() + Duration::from_secs(seconds);
    let (mut moved, mut refused) = (0, 0);
    while Instant::now() < ends {
        let ranges = fixture.ranges(KEYSPACE).await?;
        let range = ranges.choose(&mut random).context("the keyspace has no range")?;
        let to = (range.leader + random.random_range(0..2)) % 3 + 1;
        // A transfer during another one may be refused: it is not a client's request.
        match admin.transfer_leader(RangeId(range.range_id), NodeId(to)).await {
            Ok(()) => moved += 1,
            Err(_) => refused += 1,
        }
        load.ensure_no_errors()?;
        sleep(Duration::from_millis(500)).await;
    }
    load.advance(100).await?;
    load.finish().await?;
    ensure!(moved > refused, "{refused} of {} transfers were refused", moved + refused);
    fixture.passed();
    Ok(())
}
