//! Overwrites rows while a node is down, and measures its return.

use std::cell::RefCell;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::Level;
use latitude_testbed::Node;
use serde_json::{Value as Json, json};
use tokio::time::{Instant, sleep};

use super::recorder::megabytes;
use super::rows::{ROW_BYTES, Rows, WRONG_ROW, connect};
use super::within;
use crate::cluster::Subject;
use crate::latency::ms;
use crate::scenario::steady;
use crate::scrape::totals;

/// Strict gets per second of the other client.
const PROBE_RATE: u32 = 100;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The node to kill. It is always the same one, so the others keep a quorum even if it fails to catch up.
pub(super) fn victim(subject: &Subject) -> &Node {
    subject.nodes().last().expect("the scenario has started its nodes")
}

/// Overwrites rows as fast as possible, while another client sends strict gets at a steady rate.
pub(super) async fn overwrite(
    subject: &Subject,
    rows: &Rows,
    level: Level,
    period: Duration,
) -> Result<Json> {
    let (reader, failures) = (&connect(subject), &RefCell::new(Vec::new()));
    let probe = |_: u32| async move {
        let outcome = rows.get_any(reader).await;
        failures.borrow_mut().extend(outcome.err());
        anyhow::Ok(())
    };
    // Connect before the measurement.
    probe(0).await?;
    let end = Instant::now() + period;
    let probes = steady::send(PROBE_RATE, |_| Instant::now() < end, probe);
    let ((), took) = tokio::join!(rows.overwrite(subject, level, end), probes);
    let (took, failures) = (took?, failures.take());
    ensure!(!failures.contains(&WRONG_ROW), "the other client read a wrong or missing row");
    let missed = rows.tally().took.len() * ROW_BYTES;
    Ok(
        json!({ "missed_mb": megabytes(missed), "get_p99_ms": ms(&took, 0.99), "failed_gets": failures.len() }),
    )
}

/// Kills the victim if it runs, starts it, and waits until it has caught up.
pub(super) async fn restart(subject: &Subject, limit: Duration) -> Result<Json> {
    let node = victim(subject);
    let address = [node.address().to_string()];
    node.kill9().await?;
    let started = Instant::now();
    let seconds = || started.elapsed().as_millis() as f64 / 1e3;
    let pid = async || {
        node.pid()
            .await
            .with_context(|| format!("{} has exited:\n{}", node.name(), node.log_tail(20)))
    };
    let caught_up = async {
        node.restart(limit).await?;
        let listening = seconds();
        while !matches!(totals(&address, ["latitude_ready"]).await, Ok([1])) {
            pid().await?;
            sleep(POLL_INTERVAL).await;
        }
        let ready = seconds();
        let admin = subject.client().seeds(&address).build().admin();
        loop {
            let is_healthy =
                admin.status().await.ok().and_then(|status| status.health?.healthy) == Some(true);
            // Health does not cover the local writes that are not in the log yet.
            if is_healthy
                && matches!(totals(&subject.addresses, ["latitude_unfolded_writes"]).await, Ok([0]))
            {
                return Ok((listening, ready));
            }
            pid().await?;
            sleep(POLL_INTERVAL).await;
        }
    };
    let times = within(limit, Box::pin(caught_up)).await;

    // The process is new, so its counters cover only the return.
    let names = ["latitude_installed_snapshots_total", "latitude_received_snapshot_bytes_total"];
    let snapshots = totals(&address, names).await.ok();
    let mut details = json!({
        "received_mb": received_bytes(pid().await?).map(megabytes),
        "snapshots": snapshots.map(|[count, _]| count),
        "snapshot_mb": snapshots.map(|[_, bytes]| megabytes(bytes)),
    });
    let (listening, ready) =
        times.with_context(|| format!("the node has not caught up ({details})"))?;
    details["listening_s"] = json!(listening);
    details["ready_s"] = json!(ready);
    Ok(details)
}

/// The bytes that a process has received on its open TCP connections; `None` without the program `ss`.
/// The testbed's links could count them too, but all replication would then wait for this busy process.
fn received_bytes(pid: u32) -> Option<u64> {
    let flags = ["--tcp", "--info", "--numeric", "--processes", "--oneline"];
    let sockets = Command::new("ss").args(flags).output().ok()?.stdout;
    let (sockets, owner) = (String::from_utf8_lossy(&sockets), format!("pid={pid},"));
    let words =
        sockets.lines().filter(|line| line.contains(&owner)).flat_map(str::split_whitespace);
    let counts = words.filter_map(|word| word.strip_prefix("bytes_received:")?.parse::<u64>().ok());
    counts.reduce(|sum, count| sum + count)
}
