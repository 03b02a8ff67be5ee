//! Nodes that leave the cluster.

use std::io::{BufRead, IsTerminal};
use std::time::Duration;

use latitude_client::wire::{NodeState, NodeStatus, PlanRequest};
use latitude_client::{Admin, Client};
use latitude_types::NodeId;
use tokio::time::{Instant, sleep};

use super::status::can_stop;
use super::{confirm, print_all};
use crate::args::NodeCommand;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::{Format, Output};
use crate::render;

const LOOK_EVERY: Duration = Duration::from_millis(500);
/// If no replica has left the node for so long, it is asked what is in the way.
const STANDS_STILL: Duration = Duration::from_secs(10);

pub(super) async fn run(
    command: NodeCommand,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let admin = &client.admin();
    match command {
        NodeCommand::CanStop { node, wait } => can_stop(node, wait, client, output).await,
        NodeCommand::Decommission { node, wait } => decommission(node, wait, admin, output).await,
        NodeCommand::Recommission { node } => {
            let status = admin.set_node(node, NodeState::Up).await?;
            print(&status, &format!("{node} stays."), output)?;
            Ok(Exit::Success)
        }
        NodeCommand::Forget { node, yes } => {
            if !yes {
                let mut stdin = std::io::stdin().lock();
                let person = std::io::stdin().is_terminal() && std::io::stderr().is_terminal();
                let person = person.then_some(&mut stdin as &mut dyn BufRead);
                let what = format!(
                    "This gives up {node} and every write that it alone has, for good; it must never run again."
                );
                confirm(&what, &node.to_string(), person, output)?;
            }
            let status = admin.set_node(node, NodeState::Gone).await?;
            print(
                &status,
                &format!("{node} is forgotten: spare nodes replace its replicas."),
                output,
            )?;
            Ok(Exit::Success)
        }
    }
}

fn print(status: &NodeStatus, text: &str, output: &mut Output<'_>) -> Result<(), Failure> {
    match output.format() {
        Format::Text => Ok(output.line(text)?),
        Format::Json => {
            print_all(std::slice::from_ref(status), render::nodes, render::node_json, output)
        }
    }
}

/// Has a node leave, and waits until it has.
async fn decommission(
    node: NodeId,
    wait: Duration,
    admin: &Admin,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let mut status = admin.set_node(node, NodeState::Leaving).await?;
    let begun = Instant::now();
    let (mut held, mut since) = (u32::MAX, begun);
    while status.state() == NodeState::Leaving {
        if status.replicas != held {
            (held, since) = (status.replicas, Instant::now());
            if output.format() == Format::Text && held > 0 {
                output.note(&format!("{node} holds {}", render::count(held.into(), "replica")))?;
            }
        }
        // A node that is down cannot pass on its local writes, so waiting has no use.
        let stands_still = since.elapsed() >= STANDS_STILL || !status.live;
        let blocked = if stands_still { blocked(admin).await? } else { Vec::new() };
        if !blocked.is_empty() || begun.elapsed() >= wait {
            let text = format!(
                "{node} is leaving, and holds {} still. {}",
                render::count(held.into(), "replica"),
                if blocked.is_empty() { "That goes on by itself." } else { "They cannot move:" }
            );
            print(&status, &text, output)?;
            for why in blocked {
                output.error_line(&why)?;
            }
            return Ok(Exit::Unavailable);
        }
        if !stands_still {
            sleep(LOOK_EVERY).await;
        }
        let nodes = admin.nodes().await?;
        match nodes.into_iter().find(|other| NodeId(other.node) == node) {
            Some(now) => status = now,
            None => status.set_state(NodeState::Gone),
        }
        if stands_still {
            sleep(LOOK_EVERY).await;
        }
    }
    if status.state() == NodeState::Up {
        print(&status, &format!("{node} stays: the decommission was cancelled."), output)?;
        return Ok(Exit::Unavailable);
    }
    status.replicas = 0;
    print(&status, &format!("{node} has left the cluster: stop it."), output)?;
    Ok(Exit::Success)
}

/// What keeps replicas from moving, a line for each reason.
async fn blocked(admin: &Admin) -> Result<Vec<String>, Failure> {
    let plan = admin.plan(PlanRequest::default()).await?;
    Ok(render::blocked_lines(&plan.blocked))
}
