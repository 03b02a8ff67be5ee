//! `latitude admin settings`: shows and changes the settings of running nodes.

use std::time::Duration;

use clap::Args;
use latitude_client::Admin;
use latitude_client::wire::{NodeSettings, RuntimeSettings};
use latitude_types::NodeId;
use serde_json::{Value as Json, json};

use super::events::no_reply;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::Output;
use crate::output::human::node;
use crate::output::table::{print_all, table};
use crate::text::parse_node;
use crate::units::{ByteCount, Millis, duration};

/// The arguments of `latitude admin settings`.
#[derive(Args, Debug)]
pub(crate) struct SettingsArgs {
    /// Show or change only this node, such as n2
    #[arg(long, value_name = "NODE", value_parser = parse_node)]
    node: Option<NodeId>,
    /// The log level, such as debug or info,latitude_node=debug
    #[arg(long, value_name = "LEVEL")]
    log_level: Option<String>,
    /// Log each request that takes this long
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    slow_request: Option<Duration>,
    /// The rate limit for the snapshots that a node sends and the audits that it runs
    #[arg(long, value_name = "BYTES")]
    snapshot_bytes_per_second: Option<ByteCount>,
    /// The rate limit that a node's snapshots, expiry, sweeps, audits and scrub share
    #[arg(long, value_name = "BYTES")]
    background_bytes_per_second: Option<ByteCount>,
    /// Replace the replicas of a node that has been unreachable for this long
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    replace_after: Option<Duration>,
}

pub(super) async fn run(
    args: SettingsArgs,
    admin: &Admin,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let wanted = RuntimeSettings {
        log_level: args.log_level,
        slow_request_ms: args.slow_request.map(|time| Millis(time).ms()),
        snapshot_bytes_per_second: args.snapshot_bytes_per_second.map(|bytes| bytes.0),
        background_bytes_per_second: args.background_bytes_per_second.map(|bytes| bytes.0),
        replace_after_ms: args.replace_after.map(|time| Millis(time).ms()),
    };
    let is_change = wanted != RuntimeSettings::default();
    let reply = admin.configure(args.node, wanted).await?;
    if !reply.nodes.is_empty() {
        print_all(&reply.nodes, settings_table, settings_json, output)?;
        if is_change {
            output.note("the change ends when a node restarts: to keep it, change its flags or its file too")?;
        }
    }
    let mut settings = reply.nodes.iter().filter_map(|node| node.settings.as_ref());
    if settings.any(|rates| rates.snapshot_bytes_per_second > rates.background_bytes_per_second) {
        output.note("--background-bytes-per-second limits snapshots too, and is lower")?;
    }
    reply.missing.iter().try_for_each(|missing| output.note(&no_reply(missing)))?;
    Ok(if reply.missing.is_empty() { Exit::Success } else { Exit::No })
}

fn settings_table(nodes: &[NodeSettings]) -> String {
    let header =
        ["NODE", "LOG LEVEL", "SLOW REQUEST", "SNAPSHOT/S", "BACKGROUND/S", "REPLACE AFTER"];
    let row = |entry: &NodeSettings| {
        let settings = entry.settings.clone().unwrap_or_default();
        [
            node(entry.node),
            settings.log_level().to_owned(),
            Millis::new(settings.slow_request_ms()).to_string(),
            ByteCount(settings.snapshot_bytes_per_second()).to_string(),
            ByteCount(settings.background_bytes_per_second()).to_string(),
            Millis::new(settings.replace_after_ms()).to_string(),
        ]
    };
    table(header, nodes.iter().map(row))
}

pub(super) fn settings_json(entry: &NodeSettings) -> Json {
    let settings = entry.settings.clone().unwrap_or_default();
    json!({
        "node": entry.node,
        "log_level": settings.log_level,
        "slow_request_ms": settings.slow_request_ms,
        "snapshot_bytes_per_second": settings.snapshot_bytes_per_second,
        "background_bytes_per_second": settings.background_bytes_per_second,
        "replace_after_ms": settings.replace_after_ms,
    })
}
