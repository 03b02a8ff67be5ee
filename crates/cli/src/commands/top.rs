//! `latitude top`: a live view of the cluster, redrawn until `q` or Ctrl-C.

mod keyboard;
mod screen;

use std::time::Duration;

use clap::Args;
use console::{Term, truncate_str};
use latitude_client::Admin;
use latitude_client::wire::{ClusterHealth, ListMovesReply, LoadReply, MoveState};
use tokio::time::sleep;

use self::screen::{Screen, top, top_json};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::{ConnectArgs, OutputArgs};
use crate::output::{Format, Output};
use crate::units::duration;

pub(super) const EXAMPLES: &str = "\
On a terminal, q or Ctrl-C quits. Some columns:
  LEADING/ALL  the replicas that the node leads, and all its replicas
  LAG          the largest lag of one of its replicas, in Raft log entries
  UNFOLDED     causal and eventual writes that are not in a Raft log yet
  OLDEST       the age of the oldest such write
  TOP REGION   the region that sends the most requests to a range, and its share

Examples:
  latitude top
  latitude top --interval 10s --count 6 --output json";

/// The arguments of `latitude top`.
#[derive(Args, Debug)]
pub struct TopArgs {
    /// The refresh interval, at least 100ms
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = duration)]
    interval: Duration,
    /// Print N snapshots and exit [default: a live view on a terminal, else 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    #[command(flatten)]
    pub(super) output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// The minimum interval. Every refresh queries every node.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The number of ranges to fetch for a printed snapshot, and for the live view.
const RANGES: (u32, u32) = (20, 200);

const HOME: &str = "\x1b[H";

const CLEAR_LINE: &str = "\x1b[2K";

const CLEAR_BELOW: &str = "\x1b[J";

pub(super) async fn run(args: TopArgs, output: &mut Output<'_>) -> Result<Exit, Failure> {
    if args.interval < INTERVAL_MIN {
        return Err(Failure::Usage("--interval must be at least 100ms".into()));
    }
    let admin = Context::of_command_line().client(&args.connect)?.admin();
    let can_draw = Term::stdout().is_term() && std::env::var("TERM").as_deref() != Ok("dumb");
    if can_draw && args.count.is_none() && output.format() == Format::Text {
        tokio::select! {
            failed = draw(&admin, args.interval, output) => failed?,
            () = keyboard::quit() => {}
        }
        output.line("")?;
        return Ok(Exit::Success);
    }
    for left in (0..args.count.unwrap_or(1)).rev() {
        let (load, moves, health) = fetch(&admin, RANGES.0).await?;
        let columns =
            Term::stdout().size_checked().map_or(usize::MAX, |(_, columns)| columns.into());
        let screen = Screen { columns, lines: usize::MAX, is_styled: false };
        match output.format() {
            Format::Text => {
                output.line(&(top(&load, &moves, &health, screen).join("\n") + "\n"))?
            }
            Format::Json => output.json(&top_json(&load, &moves, &health))?,
        }
        output.flush()?;
        if left > 0 {
            sleep(args.interval).await;
        }
    }
    Ok(Exit::Success)
}

/// Redraws until it is dropped. After the first view, an error replaces the summary line.
async fn draw(admin: &Admin, interval: Duration, output: &mut Output<'_>) -> Result<(), Failure> {
    let (mut view, mut last_error) = (fetch(admin, RANGES.1).await?, None::<String>);
    // Push the current screen content into the scrollback.
    output.raw("\n".repeat(Term::stdout().size().0.into()).as_bytes())?;
    loop {
        let (lines, columns) = Term::stdout().size();
        let (lines, columns) = (usize::from(lines).saturating_sub(1), usize::from(columns));
        let screen = Screen { columns, lines, is_styled: console::colors_enabled() };
        let mut lines = top(&view.0, &view.1, &view.2, screen);
        if let Some((first, last_error)) = lines.first_mut().zip(last_error.take()) {
            *first = truncate_str(&last_error, columns, "…").into();
        }
        let lines: String = lines.iter().flat_map(|line| [CLEAR_LINE, line, "\n"]).collect();
        output.raw([HOME, &lines, CLEAR_BELOW].concat().as_bytes())?;
        output.flush()?;
        sleep(interval).await;
        match fetch(admin, RANGES.1).await {
            Ok(new) => view = new,
            Err(error) => last_error = Some(format!("REFRESH FAILED: {error}")),
        }
    }
}

/// Fetches the load, the moves in progress, and the health of the cluster.
async fn fetch(
    admin: &Admin,
    ranges: u32,
) -> latitude_types::Result<(LoadReply, ListMovesReply, ClusterHealth)> {
    let (load, mut moves, status) =
        futures::try_join!(admin.load("", ranges), admin.moves(), admin.status())?;
    moves.moves.retain(|of| matches!(of.state(), MoveState::Joining | MoveState::Leaving));
    let unknown = ClusterHealth { healthy: Some(false), ..ClusterHealth::default() };
    Ok((load, moves, status.health.unwrap_or(unknown)))
}
