//! Measures latency beside other work, on three nodes of one region over loopback. The measurements are one
//! program, because each program takes long to link.
//!
//! Run it with `cargo run --release -p latitude-bench --example latency -- split target/release/latitude`.

#![expect(clippy::print_stdout, reason = "it prints a report")]

mod grow;
mod serving;
mod split;

use anyhow::Result;
use clap::{Parser, ValueEnum};
use latitude_client::Client;
use latitude_testbed::{ClusterBuilder, EU};

#[derive(Parser)]
struct Args {
    measurement: Measurement,
    /// Path of the `latitude` binary
    latitude: String,
    /// Number of rows that `serving` counts
    #[arg(default_value_t = 1_000_000)]
    rows: usize,
}

#[derive(Clone, Copy, ValueEnum)]
enum Measurement {
    Grow,
    Serving,
    Split,
}

#[tokio::main]
async fn main() -> Result<()> {
    let Args { measurement, latitude, rows } = Args::parse();
    let dir = tempfile::tempdir()?;
    let builder = ClusterBuilder::new(&latitude, dir.path().join("nodes")).without_wan();
    let cluster = builder.nodes_in(&[EU; 3]).start().await?;
    let seeds: Vec<_> = cluster.client_addresses(EU).iter().map(ToString::to_string).collect();
    let client = || Client::builder().seeds(&seeds).region(EU).build().without_session();
    match measurement {
        Measurement::Grow => Box::pin(grow::measure(cluster, client())).await,
        Measurement::Serving => Box::pin(serving::measure(cluster, seeds, latitude, rows)).await,
        Measurement::Split => Box::pin(split::measure(client())).await,
    }
}
