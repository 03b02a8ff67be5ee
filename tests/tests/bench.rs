//! `latitude bench` cleans up after itself, compares numbers of ranges, and rejects programs that it cannot measure.

use std::fs;
use std::process::Command;

use anyhow::{Result, bail, ensure};
use latitude_testbed::{Binary, ClusterBuilder, EU, Process};
use latitude_tests::eventually;
use latitude_tests::fixture::{TIMEOUT, binary};
use serde_json::Value;
use tokio::time::timeout;

#[tokio::test(flavor = "multi_thread")]
async fn a_closed_terminal_leaves_no_store_behind() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (stores, log) = (dir.path().join("stores"), dir.path().join("bench.log"));
    fs::create_dir(&stores)?;
    // The tests themselves may run under `nohup`.
    let bench = Binary::new("env").args(["--default-signal=HUP"]).args([binary()?]);
    let flags = "bench --nodes 1 --workload get --clients 1 --keys 10 --seconds 600 --dir";
    let mut bench = Process::spawn(&bench.args(flags.split(' ')).args([&stores]), &log)?;
    eventually("a round has begun", async || {
        let printed = fs::read_to_string(&log)?;
        ensure!(printed.contains("round 1"), "{printed}");
        Ok(())
    })
    .await?;
    ensure!(fs::read_dir(&stores)?.count() == 1, "its store is elsewhere");
    ensure!(
        Command::new("sh").args(["-c", &format!("kill -HUP {}", bench.pid())]).status()?.success()
    );
    timeout(TIMEOUT, bench.wait()).await??;
    ensure!(fs::read_dir(&stores)?.count() == 0, "{}", fs::read_to_string(&log)?);
    Ok(())
}

#[test]
fn each_number_of_ranges_has_its_own_cluster_and_counts() -> Result<()> {
    let line = "bench --ranges 1,4 --workload get --clients 4 --keys 10 --rounds 1 --seconds 1 --warm-up 100ms \
                --output json";
    let ran = Command::new(binary()?).args(line.split_whitespace()).output()?;
    ensure!(ran.status.success(), "{ran:?}");
    let lines = serde_json::Deserializer::from_slice(&ran.stdout).into_iter();
    let lines: Vec<Value> = lines.collect::<Result<_, _>>()?;
    let [_, _, one, four] = &lines[..] else { bail!("{lines:?}") };
    ensure!(one["ranges"] == 1 && one["server_cpu_to_first_ranges"].is_null(), "{one}");
    ensure!(four["ranges"] == 4, "{four}");
    for figure in [
        "/server_cpu_to_first_ranges/ratio",
        "/peer_requests_per_operation",
        "/peer_frames_per_operation",
    ] {
        ensure!(four.pointer(figure).and_then(Value::as_f64) > Some(0.0), "{figure}: {four}");
    }
    Ok(())
}

#[test]
fn a_program_that_cannot_be_measured_is_refused_by_its_name() -> Result<()> {
    for (line, wanted) in [
        ("bench ycsb --wide-area --binary nowhere/etcd", "etcd does not support this measurement"),
        ("bench --binary /", "/ is a directory"),
    ] {
        let ran = Command::new(binary()?).args(line.split(' ')).output()?;
        let printed = String::from_utf8_lossy(&ran.stderr);
        ensure!(!ran.status.success() && printed.contains(wanted), "{line}: {printed}");
    }
    Ok(())
}

#[test]
fn zero_ranges_are_a_usage_error() -> Result<()> {
    let ran = Command::new(binary()?).args(["bench", "--ranges", "1,0"]).output()?;
    let printed = String::from_utf8_lossy(&ran.stderr);
    ensure!(ran.status.code() == Some(2) && printed.contains("--ranges must be"), "{ran:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_existing_keyspace_with_another_number_of_ranges_gets_a_warning() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let cluster = ClusterBuilder::new(binary()?, dir.path()).nodes_in(&[EU]).without_wan();
    let cluster = cluster.start().await?;
    let to = cluster.node(0).address().to_string();
    let line = "bench --workload get --clients 1 --keys 1 --rounds 1 --seconds 1 --warm-up 1ms --to";
    for (ranges, warns) in [("2", false), ("3", true)] {
        let flags = line.split(' ').chain([to.as_str(), "--ranges", ranges]);
        let ran = Command::new(binary()?).args(flags).output()?;
        let printed = String::from_utf8_lossy(&ran.stderr);
        ensure!(ran.status.success() && printed.contains("warning") == warns, "{ran:?}");
        ensure!(!warns || printed.contains("keyspace bench is 2, not 3"), "{printed}");
    }
    Ok(())
}
