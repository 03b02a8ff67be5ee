//! Scenarios that measure expiry, watches, locks, backups, overload, large data and growth, on temporary nodes.
//!
//! ```text
//!   backup, expiry, idle_watch, large, latency, neighbours, overload, scaling ──▶ Latitude
//!   http, watch, locks, transactions ─▶ turns ─▶ connection ─▶ Latitude and etcd, in alternating rounds
//!   failover ─▶ Latitude and etcd, across regions
//! ```
//!
//! Each returns one JSON object per measurement, and names the figures that its table shows.

mod backup;
mod connection;
mod expiry;
mod failover;
mod http;
mod idle_watch;
mod large;
mod latency;
mod lock_probe;
mod locks;
mod neighbours;
mod overload;
mod scaling;
pub(crate) mod steady;
mod transactions;
mod turns;
mod watch;

use std::path::PathBuf;

use anyhow::Result;
use clap::Subcommand;
use futures::future::LocalBoxFuture;

use crate::report::Figures;

/// The number of nodes in each cluster, except in [`scaling`].
const NODES: usize = 3;

/// A scenario and its options.
#[derive(Subcommand, Debug)]
pub enum Scenario {
    /// Measure how fast many keys expire, and how much that slows other puts
    #[command(after_help = expiry::HELP)]
    Expiry(expiry::ExpiryArgs),
    /// Measure the time from a put to its event, for one watcher and for many
    #[command(after_help = watch::HELP)]
    Watch(watch::WatchArgs),
    /// Measure idle ranges without and with a watch
    #[command(after_help = idle_watch::HELP)]
    IdleWatch(idle_watch::IdleWatchArgs),
    /// Measure how often a contended lock passes from one client to another
    #[command(after_help = locks::HELP)]
    Locks(locks::LocksArgs),
    /// Measure transfers without and with contention, and orders on one counter
    #[command(after_help = transactions::HELP)]
    Transactions(transactions::TransactionsArgs),
    /// Measure puts and gets over HTTP
    #[command(after_help = http::HELP)]
    Http(http::HttpArgs),
    /// Compare a backup with export, and a restore with import
    #[command(after_help = backup::HELP)]
    Backup(backup::BackupArgs),
    /// Offer several times the capacity, and measure what succeeds and how fast latency recovers
    #[command(after_help = overload::HELP)]
    Overload(overload::OverloadArgs),
    /// Flood one keyspace in seven ways, and measure the delay and the lost locks of other clients
    #[command(after_help = neighbours::HELP)]
    Neighbours(neighbours::NeighboursArgs),
    /// Load more data than fits in memory, and measure gets, restarts, outages, a backup and a restore
    #[command(after_help = large::HELP)]
    Large(large::LargeArgs),
    /// Measure latency beside splits, joining nodes, a paused replica or a count
    #[command(after_help = latency::HELP)]
    Latency(latency::LatencyArgs),
    /// Measure how the CPU time of the busiest node falls as nodes are added
    #[command(after_help = scaling::HELP)]
    Scaling(scaling::ScalingArgs),
    /// Measure the outage after a fault at the leader
    #[command(after_help = failover::HELP)]
    Failover(failover::FailoverArgs),
}

impl Scenario {
    /// Runs the scenario. `this` is the default binary, and `progress` receives progress messages.
    ///
    /// # Errors
    /// If a cluster does not start, or if a request fails.
    pub fn run<'a>(
        &'a self,
        this: PathBuf,
        progress: &'a mut dyn FnMut(&str),
    ) -> LocalBoxFuture<'a, Result<Figures>> {
        Box::pin(self.measure(this, progress))
    }

    async fn measure(&self, this: PathBuf, progress: &mut dyn FnMut(&str)) -> Result<Figures> {
        match self {
            Self::Expiry(args) => Box::pin(expiry::measure(args, &this, progress)).await,
            Self::Watch(args) => Box::pin(watch::measure(args, this, progress)).await,
            Self::IdleWatch(args) => Box::pin(idle_watch::measure(args, &this, progress)).await,
            Self::Backup(args) => Box::pin(backup::measure(args, &this, progress)).await,
            Self::Overload(args) => Box::pin(overload::measure(args, &this, progress)).await,
            Self::Neighbours(args) => Box::pin(neighbours::measure(args, &this, progress)).await,
            Self::Large(args) => Box::pin(large::measure(args, &this, progress)).await,
            Self::Latency(args) => Box::pin(latency::measure(args, &this, progress)).await,
            Self::Scaling(args) => Box::pin(scaling::measure(args, &this, progress)).await,
            Self::Transactions(args) => Box::pin(transactions::measure(args, this, progress)).await,
            Self::Failover(args) => Box::pin(failover::measure(args, this, progress)).await,
            Self::Http(args) => Box::pin(http::measure(args, this, progress)).await,
            Self::Locks(args) => Box::pin(locks::measure(args, this, progress)).await,
        }
    }
}
