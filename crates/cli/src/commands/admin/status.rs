//! `admin status` and `admin node can-stop`.

use std::time::Duration;

use futures::future::join_all;
use latitude_client::Client;
use latitude_client::wire::{ClusterHealth, StatusReply};
use latitude_types::{Error, NodeId, RangeId, Reason};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::PAUSED;
use crate::args::ConnectArgs;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::{Format, Output};
use crate::render;

const POLL_EVERY: Duration = Duration::from_millis(250);

pub(super) async fn run(
    client: &Client,
    connect: &ConnectArgs,
    wait: Option<Duration>,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let admin = client.admin();
    let is_healthy = |status: &StatusReply| status.health.as_ref().is_some_and(render::is_well);
    let first = poll(client, wait, is_healthy, output).await?;
    let status = in_region(first, client, connect, output).await?;
    match output.format() {
        Format::Text => {
            output.line(&render::status(&status))?;
            if admin.moves().await.is_ok_and(|moves| moves.paused) {
                output.note(PAUSED)?;
            }
        }
        Format::Json => output.json(&render::status_json(&status))?,
    }
    Ok(if is_healthy(&status) { Exit::Success } else { Exit::No })
}

pub(super) async fn can_stop(
    node: NodeId,
    wait: Option<Duration>,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let is_decided = |status: &StatusReply| {
        status.health.as_ref().is_some_and(|health| needing(health, node).is_empty())
    };
    let status = poll(client, wait, is_decided, output).await?;
    let Some(health) = &status.health else {
        let message =
            "the node that was asked does not know the cluster yet: retry, or ask another one";
        return Err(Error::new(Reason::Unreachable, message).into());
    };
    if health.healthy.is_none() {
        return Err(Failure::Advised {
            message: "the nodes run a release that cannot answer this".into(),
            hint: "use `latitude admin status` until one node is upgraded".into(),
        });
    }
    if status.nodes.iter().all(|known| known.node != node.0) {
        return Err(Error::new(Reason::ArgumentInvalid, format!("there is no node {node}")).into());
    }
    let ranges = needing(health, node);
    match (output.format(), ranges) {
        (Format::Json, _) => output.json(&json!({
            "node": node.0,
            "can_stop": ranges.is_empty(),
            "ranges": ranges,
            "problems": health.problems,
        }))?,
        (Format::Text, []) => {
            output.line(&format!("yes: every range keeps its quorum without {node}"))?;
        }
        (Format::Text, [first, ..]) => {
            let (count, first) = (render::count(ranges.len() as u64, "range"), RangeId(*first));
            let cause = match health.problems.is_empty() {
                true => "a range needs three voters to survive the loss of one".into(),
                false => health.problems.join("; "),
            };
            output.line(&format!(
                "no: without {node}, {count} may have no quorum, such as {first}\ncause: {cause}"
            ))?;
        }
    }
    Ok(if ranges.is_empty() { Exit::Success } else { Exit::No })
}

/// The ranges that need a node for their quorum.
fn needing(health: &ClusterHealth, node: NodeId) -> &[u64] {
    let needed = health.needed.iter().find(|needed| needed.node == node.0);
    needed.map_or(&[], |needed| &needed.ranges)
}

/// Requests the status until it `is_final` or `wait` is over, and returns the last one. Reports changes on stderr.
async fn poll(
    client: &Client,
    wait: Option<Duration>,
    is_final: impl Fn(&StatusReply) -> bool,
    output: &mut Output<'_>,
) -> Result<StatusReply, Failure> {
    let (begun, mut reported) = (Instant::now(), String::new());
    loop {
        let status = request(client).await;
        let is_over = wait.is_none_or(|wait| begun.elapsed() >= wait);
        let obstacle = match status {
            Ok(status) if is_over || is_final(&status) => return Ok(status),
            Ok(status) => match status.health {
                Some(health) if !health.problems.is_empty() => health.problems.join("; "),
                Some(_) => "some ranges have too few replicas".into(),
                None => "the node is starting, or is in no cluster".into(),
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

/// The status of the first node that answers. A node of an earlier release sees no damage and no lag, so its verdict
/// is replaced by that of an upgraded node, if there is one.
async fn request(client: &Client) -> Result<StatusReply, Error> {
    let mut status = client.admin().status().await?;
    let is_complete = |health: &ClusterHealth| health.healthy.is_some();
    if status.health.as_ref().is_none_or(is_complete) {
        return Ok(status);
    }
    let others = status.nodes.iter().filter(|node| node.live && node.node != status.node);
    let replies = join_all(others.map(|node| client.status_of(&node.address))).await;
    let replies = replies.into_iter().flatten().filter(|of| of.cluster_id == status.cluster_id);
    if let Some(health) = replies.filter_map(|reply| reply.health).find(is_complete) {
        status.health = Some(health);
    }
    Ok(status)
}

/// What a node says of itself: the first one that answers or, where a region is named, one of that region. A single
/// address is that of the node that is meant, wherever that is. If the node is in another region than the one named,
/// this is said.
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
    let there = || first.nodes.iter().filter(|node| node.region == region.as_str());
    if connect.to.len() > 1 {
        for node in there().filter(|node| node.live) {
            if let Ok(status) = client.status_of(&node.address).await {
                return Ok(status);
            }
        }
    }
    let node = NodeId(first.node);
    let mut note = format!("this is {node} in {}, not in {region}: ", first.region);
    note += &match there().next() {
        Some(node) if connect.to.len() == 1 => {
            format!("{} is there, ask it with --to {}", NodeId(node.node), node.address)
        }
        Some(node) => format!("{} is there and does not answer", NodeId(node.node)),
        None => "no node is there".to_string(),
    };
    output.note(&note)?;
    Ok(first)
}
