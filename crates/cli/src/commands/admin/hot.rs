//! `latitude admin hot`: lists the busiest ranges and the hot keys.

use clap::Args;
use latitude_client::Admin;
use latitude_client::wire::LoadReply;

use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::grid::terminal_width;
use crate::output::load::{hot_json, keys, ranges};
use crate::output::{Format, Output};

/// The arguments of `latitude admin hot`.
#[derive(Args, Debug)]
pub(crate) struct HotArgs {
    /// Show only this keyspace
    #[arg(long, short, value_name = "NAME")]
    keyspace: Option<String>,
    /// The maximum number of ranges and of keys to show
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
}

pub(super) async fn run(
    HotArgs { keyspace, limit }: HotArgs,
    admin: &Admin,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let mut load = admin.load(&keyspace.unwrap_or_default(), limit).await?;
    load.ranges.retain(|range| !range.regions.is_empty());
    for unreachable in load.nodes.iter().filter(|node| !node.answered) {
        output.note(&format!("n{} is unreachable: its load is not included", unreachable.node))?;
    }
    match output.format() {
        Format::Text if load.ranges.is_empty() => output.note("all ranges are idle")?,
        Format::Text => output.line(&hot_text(&load))?,
        Format::Json => output.json(&hot_json(&load))?,
    }
    Ok(Exit::Success)
}

/// The busiest ranges, then the hot keys.
fn hot_text(load: &LoadReply) -> String {
    let tables = [ranges(&load.ranges), keys(&load.keys)]
        .map(|grid| grid.lines(terminal_width()).join("\n"));
    tables.join("\n\n").trim_end().into()
}
