//! The live view.

use std::time::Duration;

use clap::Args;

use super::{ConnectArgs, OutputArgs};
use crate::units::duration;

pub(super) const EXAMPLES: &str = "\
On a terminal, q or Ctrl-C quits.

Examples:
  latitude top
  latitude top --interval 10s --count 6 --output json";

/// The arguments of `latitude top`.
#[derive(Args, Debug)]
pub struct TopArgs {
    /// The time between two views, 100ms at least
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = duration)]
    pub interval: Duration,
    /// Print so many views one after the other [default: a live one on a terminal, else 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub count: Option<u64>,
    /// How to print.
    #[command(flatten)]
    pub output: OutputArgs,
    /// Which nodes to ask.
    #[command(flatten)]
    pub connect: ConnectArgs,
}
