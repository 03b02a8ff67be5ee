//! `latitude admin range`: splits or merges a range, or moves its replicas and its leader.

use std::time::Duration;

use clap::{Args, Subcommand};
use latitude_client::Admin;
use latitude_types::{NodeId, RangeId};
use serde_json::json;

use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::{Format, Output};
use crate::text::{self, parse_node, parse_range};
use crate::units::duration;

/// The subcommands of `latitude admin range`.
#[derive(Subcommand, Debug)]
pub(crate) enum RangeCommand {
    /// Move a replica to another node, without downtime
    ///
    /// The command waits until the new replica is in place and the old one is removed. If it times out, the
    /// move continues in the background; `latitude admin moves` shows the progress.
    Move(MoveReplicaArgs),
    /// Cancel the replica move that is in progress
    CancelMove {
        /// The range ID, such as r7; see `latitude admin ranges`
        #[arg(value_name = "RANGE", value_parser = parse_range)]
        range: RangeId,
    },
    /// Split a range at a key, without downtime
    ///
    /// The new range starts at the key and stays on the same nodes, so no data is copied. No automatic
    /// merge removes this bound.
    Split {
        /// The first key of the new range
        #[arg(value_name = "KEY")]
        key: String,
        /// The keyspace that contains the key
        #[arg(
            long,
            short,
            value_name = "NAME",
            env = "LATITUDE_KEYSPACE",
            default_value = "default"
        )]
        keyspace: String,
        /// Read KEY as hexadecimal
        #[arg(long)]
        hex: bool,
    },
    /// Merge a range with the next one, without downtime
    ///
    /// Both become a new range with a new ID. If they are on different nodes, the smaller one moves first. The result
    /// splits again if it is large or hot.
    Merge(super::merge::MergeRangeArgs),
    /// Transfer leadership to another replica
    ///
    /// The transfer is temporary: leadership returns automatically to the first replica that `latitude admin
    /// ranges` lists, unless its node has a fault, such as a slow or full disk.
    TransferLeader(TransferLeaderArgs),
}

/// The arguments of `latitude admin range move`.
#[derive(Args, Debug)]
pub(crate) struct MoveReplicaArgs {
    /// The range ID, such as r7; see `latitude admin ranges`
    #[arg(value_name = "RANGE", value_parser = parse_range)]
    range: RangeId,
    /// The node that holds the replica
    #[arg(long, value_name = "NODE", value_parser = parse_node)]
    from_node: NodeId,
    /// The node to move the replica to
    #[arg(long, value_name = "NODE", value_parser = parse_node)]
    to_node: NodeId,
    /// How long to wait for the move to complete
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration)]
    wait: Duration,
}

/// The arguments of `latitude admin range transfer-leader`.
#[derive(Args, Debug)]
pub(crate) struct TransferLeaderArgs {
    /// The range ID, such as r7; see `latitude admin ranges`
    #[arg(value_name = "RANGE", value_parser = parse_range)]
    range: RangeId,
    /// The new leader; it must hold a replica of the range
    #[arg(long, value_name = "NODE", value_parser = parse_node)]
    to_node: NodeId,
}

pub(super) async fn run(
    command: RangeCommand,
    admin: &Admin,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    match command {
        RangeCommand::Move(args) => return move_replica(args, admin, output).await,
        RangeCommand::TransferLeader(args) => return transfer_leader(args, admin, output).await,
        RangeCommand::Merge(args) => return super::merge::range(args, admin, output).await,
        RangeCommand::CancelMove { range } => {
            admin.cancel_move(range).await?;
            match output.format() {
                Format::Text => output.line(&format!("Cancelled the move of {range}."))?,
                Format::Json => output.json(&json!({ "range": range, "cancelled": true }))?,
            }
        }
        RangeCommand::Split { key, keyspace, hex } => {
            // The other subcommands take a range ID here.
            if !hex && key.starts_with('r') && parse_range(&key).is_ok() {
                let hex = hex::encode(&key);
                return Err(Failure::Usage(format!(
                    "{key} looks like a range ID, but split takes a key: give a key in the range, or `--hex {hex}` \
                     for the key {key:?}"
                )));
            }
            let split = admin.split_range(&keyspace, text::key(&key, hex)?).await?;
            let (left, right) = (split.left_range_id, split.right_range_id);
            match output.format() {
                Format::Json => output
                    .json(&json!({ "left": left, "right": right, "created": split.created }))?,
                Format::Text if split.created => output.line(&format!(
                    "Split r{left} of {keyspace}: the new range r{right} starts at {key:?}."
                ))?,
                Format::Text => output.line(&format!("r{right} already starts at {key:?}."))?,
            }
        }
    }
    Ok(Exit::Success)
}

async fn move_replica(
    args: MoveReplicaArgs,
    admin: &Admin,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let MoveReplicaArgs { range, from_node: from, to_node: to, wait } = args;
    let moved = admin.move_replica(range, from, to, wait).await?;
    match output.format() {
        Format::Json => output.json(&json!({
            "range": range,
            "from_node": from,
            "to_node": to,
            "done": moved.done,
            "waits_for": moved.waits_for,
        }))?,
        Format::Text if moved.done => {
            output.line(&format!("The replica of {range} has moved from {from} to {to}."))?;
        }
        Format::Text => output.line(&format!(
            "The replica of {range} is still moving from {from} to {to}: {}.",
            moved.waits_for
        ))?,
    }
    Ok(if moved.done { Exit::Success } else { Exit::Unavailable })
}

async fn transfer_leader(
    TransferLeaderArgs { range, to_node }: TransferLeaderArgs,
    admin: &Admin,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    admin.transfer_leader(range, to_node).await?;
    match output.format() {
        Format::Text => {
            output.line(&format!("Transferring the leadership of {range} to {to_node}."))?
        }
        Format::Json => output.json(&json!({ "range": range, "to_node": to_node }))?,
    }
    Ok(Exit::Success)
}
