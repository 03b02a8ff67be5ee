//! Measures latency beside other work, on three nodes of one region.

mod grow;
mod serving;
mod split;

use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::{Args, ValueEnum, value_parser};
use latitude_client::Client;
use latitude_testbed::{ClusterBuilder, EU};

use super::NODES;
use crate::cluster::new_dir;
use crate::report::Figures;
use crate::run::Progress;

pub(super) const HELP: &str = "\
`split` reports the longest write during each split. `grow` adds three nodes at 40 % of the peak load; GOODPUT is the \
share of requests that succeed within 1 s, in the worst second. `serving` measures hedges, the near cache and a count.

Examples:
  latitude bench latency split";

#[derive(Args, Debug)]
pub struct LatencyArgs {
    /// Measurement to run
    measurement: Measurement,
    /// Number of rows that `serving` counts
    #[arg(long, value_name = "COUNT", default_value_t = 1_000_000, value_parser = value_parser!(u64).range(8..=1_000_000_000))]
    rows: u64,
    /// Number of splits in `split`
    #[arg(long, value_name = "COUNT", default_value_t = 100, value_parser = value_parser!(u32).range(1..=1_000))]
    splits: u32,
    /// Build of Latitude that the nodes run [default: this program]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

#[derive(ValueEnum, Clone, Copy, Debug)]
enum Measurement {
    Grow,
    Serving,
    Split,
}

pub(super) async fn measure(
    args: &LatencyArgs,
    this: &Path,
    progress: Progress<'_>,
) -> Result<Figures> {
    progress("starting the nodes");
    let (binary, dir) = (args.binary.as_deref().unwrap_or(this), new_dir(None)?);
    let builder = ClusterBuilder::new(binary, dir.path()).without_wan();
    let mut cluster = builder.nodes_in(&[EU; NODES]).start().await?;
    let seeds: Vec<_> = cluster.client_addresses(EU).iter().map(ToString::to_string).collect();
    let client = || Client::builder().seeds(&seeds).region(EU).build().without_session();
    progress("measuring");
    match args.measurement {
        Measurement::Grow => Box::pin(grow::measure(&mut cluster, &client(), progress)).await,
        Measurement::Serving => {
            Box::pin(serving::measure(&cluster, &seeds, binary, args.rows)).await
        }
        Measurement::Split => Box::pin(split::measure(&client(), args.splits)).await,
    }
}
