//! `latitude admin node`: removes a node from the cluster, or checks whether it can be stopped.

use std::time::Duration;

use clap::Subcommand;
use latitude_client::wire::{ClusterHealth, NodeState, NodeStatus, PlanRequest, StatusReply};
use latitude_client::{Admin, Client};
use latitude_types::{Error, NodeId, RangeId, Reason};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::confirm::confirm;
use super::nodes::{node_json, nodes_table};
use super::plan::blocked_lines;
use super::status::poll;
use crate::address::Address;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::human::count;
use crate::output::table::print_all;
use crate::output::{Format, Output};
use crate::text::parse_node;
use crate::units::duration;

/// The subcommands of `latitude admin node`.
#[derive(Subcommand, Debug)]
pub(crate) enum NodeCommand {
    /// Check whether every range keeps its quorum and every detour its relay if a node stops now
    ///
    /// Exits with 0 if every range with a voter on the node has a majority of live, caught-up and undamaged voters on
    /// other nodes, and the node relays no broken link. Exits with 1 otherwise.
    CanStop {
        /// The node ID, such as n2; see `latitude admin nodes`
        #[arg(value_name = "NODE", value_parser = parse_node)]
        node: NodeId,
        /// Wait up to this long until the node can be stopped
        #[arg(long, value_name = "DURATION", value_parser = duration)]
        wait: Option<Duration>,
    },
    /// Move all replicas off a node and remove it from the cluster
    ///
    /// The command waits until the node has left the cluster, or reports why its replicas cannot move. If you
    /// interrupt the command or it times out, the decommission continues in the background.
    Decommission {
        /// The node ID, such as n2; see `latitude admin nodes`
        #[arg(value_name = "NODE", value_parser = parse_node)]
        node: NodeId,
        /// How long to wait for the node to leave
        #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration)]
        wait: Duration,
    },
    /// Cancel the decommission of a node
    Recommission {
        /// The node ID, such as n2; see `latitude admin nodes`
        #[arg(value_name = "NODE", value_parser = parse_node)]
        node: NodeId,
    },
    /// Remove a node that is permanently lost, together with its store
    ///
    /// Other nodes replace its replicas immediately. Causal and eventual writes that the node acknowledged
    /// but had not replicated yet are lost. Never restart the node with its old store: the cluster rejects
    /// it. The command fails if a member still reaches the node, unless that node is quarantined.
    Forget {
        /// The node ID, such as n2; see `latitude admin nodes`
        #[arg(value_name = "NODE", value_parser = parse_node)]
        node: NodeId,
        /// Skip the confirmation prompt
        #[arg(long)]
        yes: bool,
    },
}

const POLL_EVERY: Duration = Duration::from_millis(500);
/// If no replica leaves the node for this long, the command checks for blocked moves.
const STALLED_AFTER: Duration = Duration::from_secs(10);
/// The command waits this long for another node that blocks moves, because that node may be restarting.
const RESTART_WITHIN: Duration = Duration::from_secs(60);

pub(super) async fn run(
    command: NodeCommand,
    client: &Client,
    to: &[Address],
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let admin = &client.admin();
    match command {
        NodeCommand::CanStop { node, wait } => can_stop(node, wait, client, output).await,
        NodeCommand::Decommission { node, wait } => {
            warn_of_relay(node, admin, output).await?;
            decommission(node, wait, client, to, output).await
        }
        NodeCommand::Recommission { node } => {
            let status = admin.set_node(node, NodeState::Up).await?;
            print(&status, &format!("{node} stays in the cluster."), output)?;
            Ok(Exit::Success)
        }
        NodeCommand::Forget { node, yes } => {
            if !yes {
                let warning = format!(
                    "This permanently removes {node}, and loses every write that only it has. It must never run \
                     again."
                );
                confirm(&warning, &node.to_string(), context, output).await?;
            }
            let status = admin.set_node(node, NodeState::Gone).await?;
            print(
                &status,
                &format!(
                    "{node} is forgotten. Its replicas are rebuilt on nodes that lack them: add a node if there is none."
                ),
                output,
            )?;
            Ok(Exit::Success)
        }
    }
}

fn print(status: &NodeStatus, text: &str, output: &mut Output<'_>) -> Result<(), Failure> {
    match output.format() {
        Format::Text => Ok(output.line(text)?),
        Format::Json => print_all(std::slice::from_ref(status), nodes_table, node_json, output),
    }
}

/// Starts the decommission of a node, and waits until the node has left.
async fn decommission(
    node: NodeId,
    wait: Duration,
    client: &Client,
    to: &[Address],
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let admin = &client.admin();
    let mut status = admin.set_node(node, NodeState::Leaving).await?;
    output.note(&format!(
        "warning: Python, TypeScript and Go clients use only the nodes in their URLs: update every URL that \
         names {node} ({})",
        status.address
    ))?;
    let begun = Instant::now();
    // Whether another node has been down since a replica last moved. The rebalancer notices its return late.
    let (mut held, mut since, mut was_other_down) = (u32::MAX, begun, false);
    while status.state() == NodeState::Leaving {
        if status.replicas != held {
            (held, since, was_other_down) = (status.replicas, Instant::now(), false);
            if output.format() == Format::Text && held > 0 {
                output.note(&format!("{node} holds {}", count(held.into(), "replica")))?;
            }
        }
        // A node that is down cannot replicate its local writes, so there is no point in waiting.
        let is_stalled = since.elapsed() >= STALLED_AFTER || !status.live;
        let blocked = match is_stalled {
            true => empty_if_gone(node, client, to, blocked(admin).await).await?,
            false => Vec::new(),
        };
        if gives_up(&blocked, status.live, was_other_down, since.elapsed())
            || begun.elapsed() >= wait
        {
            let text = format!(
                "{node} is leaving, and still holds {}. {}",
                count(held.into(), "replica"),
                if blocked.is_empty() {
                    "The decommission continues in the background."
                } else {
                    "These moves are blocked:"
                }
            );
            print(&status, &text, output)?;
            for why in &blocked {
                output.error_line(why)?;
            }
            // The rebalancer counts a stopped node as live for some seconds more.
            let has_remedy = |why: &String| why.contains(&format!("removed while {node} "));
            if !status.live && !blocked.iter().any(has_remedy) {
                output.error_line(&format!(
                    "{node} is down: restart it with its store. Only if that is lost, run \
                     `latitude admin node forget {node}`"
                ))?;
            }
            return Ok(Exit::Unavailable);
        }
        if !is_stalled {
            sleep(POLL_EVERY).await;
        }
        let nodes = empty_if_gone(node, client, to, admin.nodes().await).await?;
        was_other_down |= nodes.iter().any(|other| other.node != node.0 && !other.live);
        match nodes.into_iter().find(|other| NodeId(other.node) == node) {
            Some(now) => status = now,
            None => status.set_state(NodeState::Gone),
        }
        if is_stalled {
            sleep(POLL_EVERY).await;
        }
    }
    if status.state() == NodeState::Up {
        print(&status, &format!("{node} stays: the decommission was cancelled."), output)?;
        return Ok(Exit::Unavailable);
    }
    status.replicas = 0;
    print(&status, &format!("{node} has left the cluster. You can stop it now."), output)?;
    Ok(Exit::Success)
}

/// Whether to stop waiting for these blocked moves. `is_live` concerns the leaving node.
fn gives_up(
    blocked: &[String],
    is_live: bool,
    was_other_down: bool,
    stalled_for: Duration,
) -> bool {
    let may_be_restart = is_live && was_other_down && stalled_for < RESTART_WITHIN;
    !blocked.is_empty() && !may_be_restart
}

/// Treats the refusal of a node that has left as an empty list, because `--to` may name only that node. A node that
/// merely stops has the same reason, so its status decides.
async fn empty_if_gone<T>(
    node: NodeId,
    client: &Client,
    to: &[Address],
    listed: Result<Vec<T>, Error>,
) -> Result<Vec<T>, Error> {
    if listed.as_ref().is_err_and(|error| error.reason == Reason::ShuttingDown) {
        let is_member =
            |other: &NodeStatus| other.node == node.0 && other.state() != NodeState::Gone;
        for address in to {
            let Ok(status) = client.status_of(address.as_str()).await else { continue };
            if status.node == node.0 && !status.nodes.iter().any(is_member) {
                return Ok(Vec::new());
            }
        }
    }
    listed
}

/// The reasons why replicas cannot move, one per line.
async fn blocked(admin: &Admin) -> Result<Vec<String>, Error> {
    let plan = admin.plan(PlanRequest::default()).await?;
    Ok(blocked_lines(&plan.blocked))
}

async fn can_stop(
    node: NodeId,
    wait: Option<Duration>,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let is_decided = |status: &StatusReply| {
        status.health.as_ref().is_some_and(|health| needing(health, node).is_none())
    };
    let status = poll(client, wait, is_decided, output).await?;
    let Some(health) = &status.health else {
        let message =
            "the contacted node has no cluster status yet: retry, or choose another node with --to";
        return Err(Error::new(Reason::Unreachable, message).into());
    };
    if status.nodes.iter().all(|known| known.node != node.0) {
        return Err(Error::new(Reason::ArgumentInvalid, format!("there is no node {node}")).into());
    }
    let ranges = needing(health, node);
    match (output.format(), ranges) {
        (Format::Json, _) => output.json(&json!({
            "node": node.0,
            "can_stop": ranges.is_none(),
            "ranges": ranges.unwrap_or_default(),
            "problems": health.problems,
        }))?,
        (Format::Text, None) => {
            output.line(&format!("yes: no range loses its quorum if {node} stops"))?;
        }
        (Format::Text, Some([])) => {
            let cause = health.problems.join("; ");
            output.line(&format!("no: {node} is the relay of a broken link\ncause: {cause}"))?;
        }
        (Format::Text, Some(ranges @ [first, ..])) => {
            let (count, first) = (count(ranges.len() as u64, "range"), RangeId(*first));
            let cause = match health.problems.is_empty() {
                true => "a range needs three voters to survive the loss of one".into(),
                false => health.problems.join("; "),
            };
            output.line(&format!(
                "no: without {node}, {count} may have no quorum, such as {first}\ncause: {cause}"
            ))?;
        }
    }
    Ok(if ranges.is_none() { Exit::Success } else { Exit::No })
}

/// The ranges that need a node for their quorum, or `None` if it may stop. A relay can be needed without a range.
fn needing(health: &ClusterHealth, node: NodeId) -> Option<&[u64]> {
    let needed = health.needed.iter().find(|needed| needed.node == node.0)?;
    Some(&needed.ranges)
}

/// A node relays nothing after it has left. Another relay may exist, so this only warns.
async fn warn_of_relay(
    node: NodeId,
    admin: &Admin,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let health = admin.status().await.ok().and_then(|status| status.health).unwrap_or_default();
    if let Some(link) =
        health.links.iter().find(|link| link.broken && link.relays.contains(&node.0))
    {
        output.note(&format!(
            "warning: {}. Once {node} has left, the link needs another relay: `latitude admin node recommission \
             {node}` cancels the removal",
            link.description
        ))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decommission_outlasts_the_restart_of_another_node() {
        let blocked = ["no node in region eu can take a replica".to_owned()];
        assert!(!gives_up(&blocked, true, true, STALLED_AFTER));
        assert!(gives_up(&blocked, true, true, RESTART_WITHIN));
        assert!(gives_up(&blocked, false, true, Duration::ZERO));
        assert!(gives_up(&blocked, true, false, STALLED_AFTER));
        assert!(!gives_up(&[], true, false, RESTART_WITHIN));
    }
}
