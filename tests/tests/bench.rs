//! `latitude bench` cleans up after itself, compares numbers of ranges, rejects programs that it cannot measure, and
//! runs its scenarios.

use std::process::{Command, Output};
use std::{fs, thread};

use anyhow::{Result, bail, ensure};
use latitude_testbed::{Binary, ClusterBuilder, EU, Process};
use latitude_tests::cli::Cli;
use latitude_tests::eventually;
use latitude_tests::fixture::{TIMEOUT, binary};
use serde_json::Value;
use tokio::time::timeout;

fn run(line: &str) -> Result<Output> {
    Cli::standalone().run_blocking(line, b"")
}

/// Runs `latitude` with these arguments, and parses its output.
fn json_lines(line: &str) -> Result<Vec<Value>> {
    let ran = run(line)?;
    ensure!(ran.status.success(), "{ran:?}");
    Ok(serde_json::Deserializer::from_slice(&ran.stdout).into_iter().collect::<Result<_, _>>()?)
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc and GNU env")]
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
    let lines = json_lines(line)?;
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
        ("bench locks --binary redis-server", "redis does not support this measurement"),
    ] {
        let ran = run(line)?;
        let printed = String::from_utf8_lossy(&ran.stderr);
        ensure!(!ran.status.success() && printed.contains(wanted), "{line}: {printed}");
    }
    Ok(())
}

#[test]
fn zero_ranges_are_a_usage_error() -> Result<()> {
    let ran = run("bench --ranges 1,0")?;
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
    let line =
        "bench --workload get --clients 1 --keys 1 --rounds 1 --seconds 1 --warm-up 1ms --to";
    for (ranges, warns) in [("2", false), ("3", true)] {
        let ran = run(&format!("{line} {to} --ranges {ranges}"))?;
        let printed = String::from_utf8_lossy(&ran.stderr);
        ensure!(ran.status.success() && printed.contains("warning") == warns, "{ran:?}");
        ensure!(!warns || printed.contains("keyspace bench is 2, not 3"), "{printed}");
        let names_optimized_build = printed.contains("`cargo xtask bench`");
        ensure!(names_optimized_build == cfg!(debug_assertions), "{printed}");
    }
    Ok(())
}

#[test]
fn an_overload_reports_each_phase_and_skips_the_puts_beyond_its_bound() -> Result<()> {
    let rows = json_lines(
        "bench overload --load 100 --seconds 1 --clients 2 --pending 8 --timeout-seconds 60 --output json",
    )?;
    let phases: Vec<_> = rows.iter().filter_map(|row| row["phase"].as_str()).collect();
    ensure!(phases == ["capacity", "normal", "100x", "recovery"], "{rows:?}");
    for row in &rows[1..] {
        let locks =
            ["locks_lost", "longest_renewal_ms", "idle_locks_lost", "idle_longest_renewal_ms"];
        ensure!(row["elections"].is_u64() && locks.iter().all(|name| row[name].is_u64()), "{row}");
    }
    ensure!(rows.iter().any(|row| row["node_latency_ms"]["p99"].is_f64()), "{rows:?}");
    ensure!(rows.iter().any(|row| row["latency_ms"]["p99"].is_f64()), "{rows:?}");
    let [offered, planned] =
        ["offered_per_second", "planned_per_second"].map(|rate| rows[2][rate].as_f64());
    ensure!(offered.is_some() && offered < planned, "{rows:?}");
    ensure!(rows[2]["offered_to_capacity"].is_f64(), "{rows:?}");
    ensure!(rows[3].get("normal_after_seconds").is_some(), "{rows:?}");
    Ok(())
}

#[test]
fn floods_reach_the_nodes_while_their_neighbours_are_measured() -> Result<()> {
    let rows = json_lines(
        "bench neighbours --floods scans,watchers --seconds 1 --in-flight 2 --rows 30 --watchers 6 --output json",
    )?;
    let [scans, watchers] = &rows[..] else { bail!("{rows:?}") };
    for row in &rows {
        for figure in ["/operations_per_second", "/node_cores/flood", "/light/flood_ms/max"] {
            ensure!(row.pointer(figure).and_then(Value::as_f64) > Some(0.0), "{figure}: {row}");
        }
        ensure!(row["elections"].is_u64() && row["locks_lost"].is_u64(), "{row}");
        // The verdict depends on the machine's speed.
        ensure!(["kept", "broken", "untested"].iter().any(|word| row["promise"] == *word), "{row}");
    }
    ensure!(scans["flood"] == "scans" && scans["errors"]["WRONG_RESULT"].is_null(), "{scans}");
    ensure!(watchers["watches_at_nodes"] == 6, "{watchers}");
    Ok(())
}

#[test]
fn an_unknown_flood_or_an_impossible_size_is_a_usage_error() -> Result<()> {
    for (flags, hint) in [("--floods gets", "large-set"), ("--in-flight 0", "1..=10000")] {
        let ran = run(&format!("bench neighbours {flags}"))?;
        let printed = String::from_utf8_lossy(&ran.stderr);
        ensure!(ran.status.code() == Some(2) && printed.contains(hint), "{ran:?}");
    }
    Ok(())
}

#[test]
fn large_data_is_loaded_read_overwritten_and_restored() -> Result<()> {
    let rows = json_lines("bench large --rows 2000 --ranges 1 --seconds 1 --output json")?;
    let steps: Vec<_> = rows.iter().filter_map(|row| row["step"].as_str()).collect();
    let wanted = "load gets-during compactions gets-after restart strict-failover strict-outage strict-return \
                  causal-failover causal-outage causal-return backup restore verify";
    ensure!(steps.join(" ") == wanted && rows[0]["operations"] == 2000, "{rows:?}");
    for (step, figure) in [
        ("load", "/disk_mb"),
        ("gets-after", "/resident_mb"),
        ("restart", "/details/ready_s"),
        ("strict-outage", "/details/missed_mb"),
        ("causal-outage", "/details/get_p99_ms"),
        ("backup", "/details/backup_mb"),
        ("verify", "/operations"),
    ] {
        let row = rows.iter().find(|row| row["step"] == step).unwrap();
        ensure!(row.pointer(figure).and_then(Value::as_f64) > Some(0.0), "{figure}: {row}");
    }
    Ok(())
}

#[test]
fn large_data_that_exceeds_the_disk_is_refused() -> Result<()> {
    let line = "bench large --rows 1000000000000 --load-seconds 1";
    let ran = run(line)?;
    let printed = String::from_utf8_lossy(&ran.stderr);
    ensure!(!ran.status.success() && printed.contains("lower --rows"), "{ran:?}");
    Ok(())
}

#[test]
fn a_killed_leader_and_a_cut_link_interrupt_the_puts_from_eu() -> Result<()> {
    let rows = json_lines(
        "bench failover --faults kill,cut,term,full --rounds 1 --seconds 2 --output json",
    )?;
    let regions: Vec<_> = rows.iter().filter_map(|row| row["region"].as_str()).collect();
    ensure!(regions.join(" ") == "eu ap eu us ap eu ap eu ap", "{rows:?}");
    ensure!(rows.iter().all(|row| row["disk_full"] == 0), "{rows:?}");
    // An election and a detour both need the round trip of 220 ms between eu and ap.
    for row in rows.iter().filter(|row| row["region"] == "eu" && row["fault"] != "stopped leader") {
        ensure!(row["outage_seconds"].as_f64() > Some(0.2), "{row}");
    }
    Ok(())
}

#[test]
fn bare_watch_streams_receive_every_event() -> Result<()> {
    let rows = json_lines(
        "bench watch --cases many --bare --watchers 6 --rate 10 --seconds 1 --rounds 1 --output json",
    )?;
    let [many] = &rows[..] else { bail!("{rows:?}") };
    ensure!(many["client"] == "bare" && many["operations"] == 60, "{many}");
    ensure!(many["busy_cores"].as_f64() > Some(0.0), "{many}");
    Ok(())
}

/// One test runs all scenarios at once, because they spend most of their time waiting for stable leaders.
#[test]
fn the_scenarios_count_their_keys_events_replicas_and_hand_overs() -> Result<()> {
    let [backup, expiry, watch, idle, locks, transactions, http, split, scaling] =
        thread::scope(|scope| {
            let running = [
                "backup --megabytes 1 --seconds 1",
                "expiry --keys 50 --seconds 2 --rate 10",
                "watch --watchers 6 --rate 10 --seconds 1 --rounds 1",
                "idle-watch --ranges 3 --seconds 1",
                "locks --clients 2 --seconds 1 --rounds 1",
                "transactions --clients 2 --seconds 1 --rounds 1",
                "http --clients 2 --seconds 1 --rounds 1",
                "latency split --splits 2",
                "scaling --nodes 4 --clients 2 --rate 20 --seconds 1",
            ]
            .map(|line| scope.spawn(move || json_lines(&format!("bench {line} --output json"))));
            running.map(|thread| thread.join().unwrap())
        });
    let counts = |rows: &[Value], name: &str| -> Vec<u64> {
        rows.iter().filter_map(|row| row.pointer(name)?.as_u64()).collect()
    };
    let (expiry, watch, idle, locks) = (expiry?, watch?, idle?, locks?);
    let backup = backup?;
    let is_measured =
        |part: &str| backup[0][part]["speed"].as_f64().is_some_and(|speed| speed > 0.0);
    ensure!(is_measured("backup") && is_measured("restore"), "{backup:?}");
    ensure!(counts(&expiry, "/stored") == [50], "{expiry:?}");
    // Each of the ten puts has its own key, so no event can be merged away.
    ensure!(counts(&watch, "/expected") == [10, 10, 60], "{watch:?}");
    ensure!(counts(&watch, "/operations") == [10, 10, 60], "{watch:?}");
    ensure!(counts(&idle, "/watches") == [0, 1], "{idle:?}");
    ensure!(
        counts(&idle, "/replicas").iter().filter(|count| **count >= 9).count() == 2,
        "{idle:?}"
    );
    let transactions = transactions?;
    ensure!(counts(&transactions, "/ranges") == [1, 2, 1, 2, 2], "{transactions:?}");
    let http = http?;
    ensure!(matches!(counts(&http, "/operations")[..], [(1..), (1..)]), "{http:?}");
    let split = split?;
    let has_writes = |row: &Value| row["longest_write_ms"]["p50"].as_f64() > Some(0.0);
    ensure!(split.len() == 4 && split.iter().all(has_writes), "{split:?}");
    let scaling = scaling?;
    ensure!(counts(&scaling, "/nodes") == [4; 6], "{scaling:?}");
    ensure!(
        matches!(counts(&scaling, "/operations")[..], [(1..), 20, (1..), 20, (1..), 20]),
        "{scaling:?}"
    );
    // Two clients take turns.
    let [all, least, most] =
        ["/operations", "/by_client/min", "/by_client/max"].map(|name| counts(&locks, name)[0]);
    ensure!(all > 0 && least + most == all && most - least <= 1, "{locks:?}");
    Ok(())
}
