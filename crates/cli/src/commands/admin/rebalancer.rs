//! `latitude admin rebalancer`: pauses or resumes automatic moves, splits and merges.

use clap::Subcommand;
use latitude_client::Admin;
use serde_json::json;

use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::{Format, Output};

/// The notice that automatic moves are paused.
pub(super) const PAUSED: &str =
    "the rebalancer is paused: resume it with `latitude admin rebalancer resume`";

/// The subcommands of `latitude admin rebalancer`.
#[derive(Subcommand, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RebalancerCommand {
    /// Pause automatic moves, splits and merges. Decommissions and rebuilds of damaged replicas continue
    Pause,
    /// Resume automatic moves, splits and merges
    Resume,
}

pub(super) async fn run(
    command: RebalancerCommand,
    admin: &Admin,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let paused = command == RebalancerCommand::Pause;
    admin.pause_rebalancer(paused).await?;
    let state = if paused { "paused" } else { "running" };
    match output.format() {
        Format::Text => output.line(&format!("The rebalancer is {state}."))?,
        Format::Json => output.json(&json!({ "paused": paused }))?,
    }
    Ok(Exit::Success)
}
