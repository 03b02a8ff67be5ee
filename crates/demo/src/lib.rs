//! `latitude demo` and `latitude playground`: a cluster in three regions on this machine. The demo loads real
//! data, measures request latency, and injects faults. The playground only keeps the cluster running.
//!
//! ```text
//!   start ─▶ import ─▶ cut off a region and heal it ─▶ cut one link and heal it ─┐
//!     ┌──────────────────────────────────────────────────────────────────────────┘
//!     └─▶ measure writes and reads ─▶ hand over a session ─▶ kill -9 a leader and restart it ─┐
//!     ┌───────────────────────────────────────────────────────────────────────────────────────┘
//!     └─▶ add a fourth node ─▶ kill -9 the holder of a lock ─▶ verify all writes ─▶ exit 0
//!
//!     3 × `latitude start`, each with its own RocksDB, connected through the testbed's wide-area proxy
//! ```
//!
//! Both use only the SDK and the command line, as a user would. They do not depend on the server's internals.

mod broken_link;
mod cost;
mod crash;
mod cut_off;
mod cuts;
mod handover;
mod import;
mod input;
mod join;
mod latencies;
mod ledger;
mod live;
mod reads;
mod run;
mod screen;
mod settle;
mod story;
mod supervisor;
mod takeover;
mod verify;
mod world;
mod zones;

use anyhow::Result;
use clap::Args;

pub use crate::input::InputEnd;
pub use crate::run::Ending;
use crate::run::Plan;

/// The arguments of `latitude demo`.
#[derive(Args, Debug)]
pub struct DemoArgs {
    /// Keep the cluster running until Ctrl-C, with its stores in ./.demo
    #[arg(long)]
    keep: bool,
}

/// The arguments of `latitude playground`.
#[derive(Args, Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct PlaygroundArgs {
    /// Run the three nodes on this port of 127.0.0.1 and the next two [default: random ports]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..=65533))]
    port: Option<u16>,

    /// Delay replication by up to a second, and drop some replies. The leaders are in us, so write in eu and read in ap
    #[arg(long)]
    adversary: bool,

    /// Run for a test: print the URLs and the reply to each command as JSON lines, and exit when standard input ends
    #[arg(long)]
    fixture: bool,
}

impl PlaygroundArgs {
    /// Whether the leaders must be in their final region from the first request on.
    fn is_for_tests(self) -> bool {
        self.adversary || self.fixture
    }
}

/// Runs the demo. This process must be `latitude`, because it starts the nodes from its own program.
///
/// # Errors
/// If the cluster does not start, or a check fails. The stores and logs are then kept.
pub fn demo(args: &DemoArgs) -> Result<Ending> {
    run::run(Plan::Demo { keep: args.keep })
}

/// Runs an empty cluster until Ctrl-C, and then deletes it. This process must be `latitude`.
///
/// # Errors
/// If the cluster does not start. The stores and logs are then kept.
pub fn playground(args: &PlaygroundArgs) -> Result<Ending> {
    run::run(Plan::Playground(*args))
}
