//! `latitude admin status`: the health of the cluster, then the details of one node.

mod lag;
mod links;
mod snapshots;

use std::time::Duration;

use clap::Args;
use latitude_client::Client;
use latitude_client::wire::{ClusterHealth, Shedding, StatusReply};
use latitude_types::{NodeId, Timestamp};
use serde_json::{Value as Json, json};
use tokio::time::{Instant, sleep};

use super::nodes::{node_json, nodes_table};
use super::rebalancer::PAUSED;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::ConnectArgs;
use crate::output::human::count;
use crate::output::{Format, Output};
use crate::text::date;
use crate::units::{ByteCount, duration};

/// The arguments of `latitude admin status`.
#[derive(Args, Debug)]
pub(crate) struct StatusArgs {
    /// Wait up to this long for the node to start and the cluster to become healthy
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    wait: Option<Duration>,
}

const POLL_EVERY: Duration = Duration::from_millis(250);

pub(super) async fn run(
    StatusArgs { wait }: StatusArgs,
    client: &Client,
    connect: &ConnectArgs,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let admin = client.admin();
    let reports_healthy =
        |status: &StatusReply| status.health.as_ref().is_some_and(ClusterHealth::healthy);
    let first = poll(client, wait, reports_healthy, output).await?;
    let status = in_region(first, client, connect, output).await?;
    match output.format() {
        Format::Text => {
            output.line(&status_text(&status))?;
            if admin.moves().await.is_ok_and(|moves| moves.paused) {
                output.note(PAUSED)?;
            }
        }
        Format::Json => output.json(&status_json(&status))?,
    }
    Ok(if reports_healthy(&status) { Exit::Success } else { Exit::No })
}

/// Polls the status until it `is_final` or `wait` has elapsed, and returns the last one. Reports changes on
/// stderr.
pub(super) async fn poll(
    client: &Client,
    wait: Option<Duration>,
    is_final: impl Fn(&StatusReply) -> bool,
    output: &mut Output<'_>,
) -> Result<StatusReply, Failure> {
    let (begun, mut reported) = (Instant::now(), String::new());
    loop {
        let status = client.admin().status().await;
        let is_over = wait.is_none_or(|wait| begun.elapsed() >= wait);
        let obstacle = match status {
            Ok(status) if is_over || is_final(&status) => return Ok(status),
            Ok(status) => match status.health {
                Some(health) if !health.problems.is_empty() => health.problems.join("; "),
                Some(_) => "some ranges have too few replicas".into(),
                None if !status.not_serving.is_empty() => status.not_serving,
                None => "the node is starting, or has not joined a cluster".into(),
            },
            Err(error) if !is_over && error.is_retryable() => error.message,
            Err(error) => return Err(error.into()),
        };
        if obstacle != reported && output.format() == Format::Text {
            output.error_line(&format!("waiting: {obstacle}"))?;
            reported = obstacle;
        }
        sleep(POLL_EVERY).await;
    }
}

/// Returns the status of a node in `--region` if `--to` lists several nodes, and otherwise `first`: a single
/// address always selects that node. Prints a note if the result is from another region.
async fn in_region(
    first: StatusReply,
    client: &Client,
    connect: &ConnectArgs,
    output: &mut Output<'_>,
) -> Result<StatusReply, Failure> {
    let Some(region) = connect.region.as_ref().filter(|region| region.as_str() != first.region)
    else {
        return Ok(first);
    };
    let nodes_in_region = || first.nodes.iter().filter(|node| node.region == region.as_str());
    if connect.to.len() > 1 {
        for node in nodes_in_region().filter(|node| node.live) {
            if let Ok(status) = client.status_of(&node.address).await {
                return Ok(status);
            }
        }
    }
    let node = NodeId(first.node);
    let mut note = format!(
        "this status is from {node} in region {}, not from region {region}: ",
        first.region
    );
    note += &match nodes_in_region().next() {
        Some(node) if connect.to.len() == 1 => {
            format!("to query {} in that region, use --to {}", NodeId(node.node), node.address)
        }
        Some(node) => format!("{} in that region is unreachable", NodeId(node.node)),
        None => "that region has no node".to_string(),
    };
    output.note(&note)?;
    Ok(first)
}

/// One line with the verdict and the problems, then a line for each piece of advice.
fn health(status: &StatusReply) -> String {
    let Some(health) = &status.health else {
        let problem = match (status.not_serving.as_str(), status.node) {
            ("", 0) => "this node has not joined a cluster",
            ("", _) if !status.quarantine.is_empty() => &status.quarantine,
            ("", _) => "this node has not read the cluster's list of ranges yet",
            (why, _) => why,
        };
        return format!("NOT HEALTHY: {problem}");
    };
    let (nodes, ranges) =
        (count(health.nodes.into(), "node"), count(health.ranges.into(), "range"));
    if health.healthy() {
        return format!("healthy: {nodes}, {ranges}");
    }
    let advice: String = health.advice.iter().flat_map(|line| ["\n", line]).collect();
    format!("NOT HEALTHY: {}{advice}", health.problems.join("; "))
}

fn shedding_line(Shedding { node, cause, description, requests, delayed }: &Shedding) -> String {
    let (node, requests) = (NodeId(*node), count(*requests, "request"));
    if *delayed > 0 {
        let writes = count(*delayed, "write");
        return format!(
            "{node} slows writes, because {description} ({cause}: {writes} delayed, {requests} shed)\n"
        );
    }
    format!("{node} sheds load, because {description} ({cause}: {requests} shed)\n")
}

fn shedding_json(Shedding { node, cause, description, requests, delayed }: &Shedding) -> Json {
    json!({ "node": node, "cause": cause, "description": description, "requests": requests, "delayed": delayed })
}

/// The status as text: the health of the cluster, the details of the node, and a table of all nodes.
fn status_text(status: &StatusReply) -> String {
    let cluster = if status.cluster_id.is_empty() && !status.not_serving.is_empty() {
        "not known yet".to_string()
    } else if status.cluster_id.is_empty() {
        "none yet: create one with `latitude init`".to_string()
    } else {
        format!("{} (incarnation {})", hex::encode(&status.cluster_id), status.cluster_incarnation)
    };
    let place = format!("{} (zone {})", status.region, status.zone);
    let store = format!("{} (start number {})", hex::encode(&status.store_id), status.store_starts);
    let replicas = format!("{}, leading {}", status.replicas, status.leaders);
    let mut free = format!("{} MiB", ByteCount(status.free_bytes).0 >> 20);
    if status.writes_refused {
        free += match status.lacks_inodes {
            true => ", but short of inodes",
            false => ", below --free-space-floor",
        };
        free += ": writes are rejected, or sent to a node with room";
    }
    let snapshots =
        format!("{} sent, {} installed", status.snapshots_sent, status.snapshots_installed);
    let quarantine = match status.quarantine.as_str() {
        "" => "none",
        why => why,
    };
    let clock = match Timestamp(status.clock) {
        Timestamp::ZERO => "not known yet".to_string(),
        time => format!("{} (hybrid logical clock {time})", date(time.unix_ms())),
    };
    let fields = [
        ("cluster", cluster),
        (
            "node",
            if status.node == 0 { "none yet".to_string() } else { NodeId(status.node).to_string() },
        ),
        ("region", place),
        ("version", status.version.clone()),
        ("store", store),
        ("replicas", replicas),
        ("free space", free),
        ("quarantine", quarantine.to_string()),
        ("clock", clock),
        ("read mode", status.read_mode.clone()),
        ("snapshots", snapshots),
        ("uptime", format!("{} s", status.uptime_ms / 1000)),
    ];
    let mut text = health(status) + "\n";
    text.extend(status.health.iter().map(links::text));
    text.extend(status.health.iter().flat_map(|health| &health.shedding).map(shedding_line));
    text.extend(status.health.iter().map(|health| snapshots::text(&health.snapshots)));
    text += "\n";
    for warning in &status.warnings {
        text += &format!("warning: {warning}\n\n");
    }
    for (name, value) in fields.into_iter().chain(lag::fields(status)) {
        text += &format!("{name:<11} {value}\n");
    }
    if !status.not_serving.is_empty() {
        text += &format!("{:<11} {}\n", "not serving", status.not_serving);
    }
    if status.nodes.is_empty() {
        text.truncate(text.trim_end().len());
        text
    } else {
        format!("{text}\n{}", nodes_table(&status.nodes))
    }
}

/// A node's status as JSON.
pub fn status_json(status: &StatusReply) -> Json {
    json!({
        "cluster": (!status.cluster_id.is_empty()).then(|| hex::encode(&status.cluster_id)),
        "cluster_incarnation": status.cluster_incarnation,
        "node": status.node,
        "region": status.region,
        "zone": status.zone,
        "version": status.version,
        "store": hex::encode(&status.store_id),
        "store_starts": status.store_starts,
        "replicas": status.replicas,
        "leaders": status.leaders,
        "free_bytes": status.free_bytes,
        "writes_refused": status.writes_refused,
        "quarantine": (!status.quarantine.is_empty()).then_some(&status.quarantine),
        "clock": Timestamp(status.clock).to_string(),
        "physical_unix_ms": status.physical_unix_ms,
        "not_serving": (!status.not_serving.is_empty()).then_some(&status.not_serving),
        "uptime_ms": status.uptime_ms,
        "read_mode": status.read_mode,
        "snapshots_sent": status.snapshots_sent,
        "snapshots_installed": status.snapshots_installed,
        "health": status.health.as_ref().map(|health| json!({
            "healthy": health.healthy(),
            "nodes": health.nodes,
            "ranges": health.ranges,
            "silent_nodes": health.silent_nodes,
            "under_replicated": health.under_replicated,
            "without_quorum": health.without_quorum,
            "without_leader": health.without_leader,
            "unstable": health.unstable,
            "problems": health.problems,
            "advice": health.advice,
            "links": health.links.iter().map(links::to_json).collect::<Vec<_>>(),
            "snapshots": health.snapshots.iter().map(snapshots::to_json).collect::<Vec<_>>(),
            "shedding": health.shedding.iter().map(shedding_json).collect::<Vec<_>>(),
        })),
        "warnings": status.warnings,
        "backups": status.backups.iter().map(lag::backup_json).collect::<Vec<_>>(),
        "consumers": status.consumers.iter().map(lag::consumer_json).collect::<Vec<_>>(),
        "nodes": status.nodes.iter().map(node_json).collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_health_of_the_cluster_comes_first() {
        let head = |health: &ClusterHealth| {
            let text =
                status_text(&StatusReply { health: Some(health.clone()), ..Default::default() });
            text.split("\n\n").next().unwrap().to_owned()
        };
        let mut health =
            ClusterHealth { healthy: Some(true), nodes: 3, ranges: 12, ..Default::default() };
        assert_eq!(head(&health), "healthy: 3 nodes, 12 ranges");
        health.healthy = Some(false);
        health.problems = vec!["n3 is stopping".into(), "r2 has no leader".into()];
        health.advice = vec!["Wait.".into()];
        assert_eq!(head(&health), "NOT HEALTHY: n3 is stopping; r2 has no leader\nWait.");
    }

    #[test]
    fn status_shows_which_node_sheds_load_and_why() {
        let (cause, description) = ("in_flight".into(), "it is full".into());
        let shedding = vec![Shedding { node: 2, cause, description, requests: 7, delayed: 0 }];
        let health = ClusterHealth {
            healthy: Some(true),
            nodes: 3,
            ranges: 2,
            shedding,
            ..Default::default()
        };
        let status = StatusReply { health: Some(health), ..Default::default() };
        let line = "2 ranges\nn2 sheds load, because it is full (in_flight: 7 requests shed)\n\n";
        assert!(status_text(&status).contains(line), "{}", status_text(&status));
        assert_eq!(status_json(&status)["health"]["shedding"][0]["cause"], "in_flight");
    }

    #[test]
    fn a_node_without_a_cluster_suggests_init() {
        let text = status_text(&StatusReply::default());
        assert!(
            text.starts_with("NOT HEALTHY: this node has not joined a cluster\n\ncluster     none yet: create one \
                with `latitude init`\n"),
            "{text}"
        );
        assert_eq!(status_json(&StatusReply::default())["cluster"], Json::Null);
    }

    #[test]
    fn the_clock_is_shown_as_a_date() {
        let status = StatusReply { clock: Timestamp::from_ms(70).0, ..Default::default() };
        let line = "\nclock       2024-01-01T00:00:00.070Z (hybrid logical clock 70.0)\n";
        assert!(status_text(&status).contains(line), "{}", status_text(&status));
    }

    #[test]
    fn status_shows_that_writes_are_rejected() {
        let full = StatusReply { free_bytes: 5 << 20, writes_refused: true, ..Default::default() };
        let line = "free space  5 MiB, below --free-space-floor: writes are rejected";
        assert!(status_text(&full).contains(line));
        let line = "free space  5 MiB, but short of inodes: writes are rejected";
        assert!(status_text(&StatusReply { lacks_inodes: true, ..full }).contains(line));
    }

    #[test]
    fn status_shows_why_a_node_is_not_serving() {
        let why = "this host's clock is 3600s ahead of those of most nodes";
        let waits = StatusReply { not_serving: why.into(), ..Default::default() };
        assert!(
            status_text(&waits).ends_with(&format!("\nnot serving {why}")),
            "{}",
            status_text(&waits)
        );
        assert_eq!(status_json(&waits)["not_serving"], why);
        assert_eq!(status_json(&StatusReply::default())["not_serving"], Json::Null);
    }
}
