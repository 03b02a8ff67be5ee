//! `latitude admin events`: lists the recent events of all nodes.

use clap::Args;
use latitude_client::Admin;
use latitude_client::wire::{ClusterEvent, ListEventsRequest, MissingNode};
use serde_json::{Value as Json, json};

use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::Output;
use crate::output::human::node;
use crate::output::table::{print_all, table};
use crate::text::date;
use crate::units::Lifetime;

/// The arguments of `latitude admin events`.
#[derive(Args, Debug)]
pub(crate) struct EventsArgs {
    /// List only the events of this recent period, such as 10m
    #[arg(long, value_name = "PERIOD")]
    since: Option<Lifetime>,
    /// List only these kinds; comma-separated or repeated. By default, all but slow requests are listed
    #[arg(long, value_name = "KIND", value_delimiter = ',', value_parser = ["election", "move", "split", "merge", "health", "setting", "slow"])]
    kind: Vec<String>,
    /// List at most this many of the newest events
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    limit: u32,
}

pub(super) async fn run(
    args: EventsArgs,
    admin: &Admin,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let EventsArgs { since, kind: kinds, limit } = args;
    let request = ListEventsRequest { age_max_ms: since.map_or(0, Lifetime::ms), kinds, limit };
    let reply = admin.events(request).await?;
    if reply.events.is_empty() {
        output.note("the nodes have no such event in memory")?;
    } else {
        print_all(&reply.events, events_table, event_json, output)?;
    }
    if reply.events.len() == limit as usize {
        output.note(&format!("only the newest {limit} are listed: see --limit and --kind"))?;
    }
    reply.missing.iter().try_for_each(|missing| output.note(&no_reply(missing)))?;
    Ok(Exit::Success)
}

pub(super) fn no_reply(missing: &MissingNode) -> String {
    format!("no reply from {}: {}", node(missing.node), missing.why)
}

fn events_table(events: &[ClusterEvent]) -> String {
    let row = |event: &ClusterEvent| {
        [date(event.unix_ms), node(event.node), event.kind.clone(), event.message.clone()]
    };
    table(["TIME", "NODE", "KIND", "EVENT"], events.iter().map(row))
}

/// An event as JSON.
pub fn event_json(event: &ClusterEvent) -> Json {
    json!({
        "time": date(event.unix_ms),
        "unix_ms": event.unix_ms,
        "node": event.node,
        "kind": event.kind,
        "message": event.message,
    })
}
