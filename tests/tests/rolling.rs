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

/// The variable with the path of an earlier release's program.
const RELEASED_VAR: &str = "LATITUDE_RELEASED_BIN";

/// The exit code for that reason.
const NOT_ENABLED: i32 = 2;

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
    ensure!(admin(first, "upgrade finish", 0)?.contains("Feature level 9 is enabled."));
    restart_in_turn(&fixture, &mut load).await?;
    versions_are(&fixture, [env!("CARGO_PKG_VERSION"); 3]).await?;
    load.finish().await?;
    fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the program of an earlier release: `cargo xtask upgrade` builds it and runs this"]
async fn an_upgrade_node_by_node_lets_no_error_reach_a_caller() -> Result<()> {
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
    let has_level_5 = old != "0.1.0";
    // From 0.3.0 on, `init` has enabled it.
    let has_level_6 = has_level_5 && old != "0.2.0";
    let has_level_7 = has_level_6 && old != "0.3.0";
    let has_level_8 = has_level_7 && old != "0.4.0";
    let check_scans = async || match has_level_7 {
        true => scans::work(&fixture).await,
        false => scans::are_not_enabled(&fixture).await,
    };
    let commits = match has_level_6 {
        true => Some(WatchedCommits::new(&fixture).await?.repeat()),
        false => None,
    };
    scans::prepare(&fixture).await?;
    install(binary()?.as_ref())?;
    restart(&fixture, &mut load, 0, false).await?;
    restart(&fixture, &mut load, 1, false).await?;
    if !has_level_5 {
        features::are_not_enabled(&fixture).await.context("while one old node remains")?;
    }
    check_scans().await.context("while one old node remains")?;
    versions_are(&fixture, [new, new, &old]).await?;
    ensure!(admin(first, "status --wait 2m", 0)?.contains("upgrade the older version"));
    ensure!(admin(first, "upgrade finish", NOT_ENABLED)?.contains("runs an older version"));
    restart(&fixture, &mut load, 2, false).await?;
    versions_are(&fixture, [new; 3]).await?;
    features::work(&fixture).await.context("after the upgrade")?;
    if has_level_5 {
        // The first use of those features has enabled no level that the release lacks, so a rollback still works.
        for version in [released.as_ref(), binary()?.as_ref()] {
            install(version)?;
            restart(&fixture, &mut load, 2, true).await?;
            features::are_stored(&fixture).await?;
        }
    }
    ensure!(admin(first, "status --wait 2m", 0)?.contains("admin upgrade finish"));
    match has_level_6 {
        true => features::level_6_works(&fixture, has_level_7, has_level_8).await?,
        false => features::wait_for_level_6(&fixture).await?,
    }
    check_scans().await.context("before the upgrade is finished")?;
    admin(first, "upgrade finish", 0)?;
    scans::work(&fixture).await?;
    ensure!(!admin(first, "status --wait 2m", 0)?.contains("admin upgrade finish"));
    // Restart again, now that every node is new, with stores that the new version has written.
    restart_in_turn(&fixture, &mut load).await?;
    features::are_stored(&fixture).await?;
    if let Some(finish) = commits {
        finish.await?;
    }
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
        restart(fixture, load, index, true).await?;
    }
    Ok(())
}

/// `is_upgraded`: whether the first node supports `can-stop` before its restart.
async fn restart(
    fixture: &Fixture,
    load: &mut Steady,
    index: usize,
    is_upgraded: bool,
) -> Result<()> {
    let nodes = fixture.cluster().nodes();
    let node = &nodes[index];
    if is_upgraded || index > 0 {
        admin(node, &format!("node can-stop {} --wait 2m", fixture.number(index).await?), 0)?;
    }
    let next = (index + 1) % nodes.len();
    let can_stop_next = format!("node can-stop {}", fixture.number(next).await?);
    let status = node.terminate(TIMEOUT).await?;
    ensure!(status.success(), "{} ended with {status}", node.name());
    if is_upgraded {
        admin(&nodes[next], &can_stop_next, 1)?;
        admin(&nodes[next], "status", 1)?;
    }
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
