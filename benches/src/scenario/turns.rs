//! The clusters of a scenario that also runs on etcd, and the figures that `cargo xtask compare` reads.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Args, value_parser};
use futures::future::try_join_all;
use hdrhistogram::Histogram;
use latitude_client::wire::CreateKeyspaceRequest;
use serde_json::{Value as Json, json};
use tokio::time::Instant;

use super::NODES;
use super::connection::{KEYSPACE, Node};
use crate::cluster::{Subject, Wiring};
use crate::idle::await_stable_leaders;
use crate::latency::percentiles;
use crate::peer::Peer;
use crate::run::Progress;
use crate::target::{Target, TemporaryClusters};

#[derive(Args, Debug)]
pub(super) struct TurnArgs {
    /// Measured duration of each round
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = value_parser!(u32).range(1..=3_600))]
    pub(super) seconds: u32,
    /// Number of rounds
    #[arg(long, value_name = "COUNT", default_value_t = 3, value_parser = value_parser!(u32).range(1..=1_000))]
    pub(super) rounds: u32,
    /// Binaries to compare in alternating rounds: builds of Latitude, or `etcd` [default: this program]
    #[arg(long, value_name = "FILE", value_delimiter = ',')]
    binary: Vec<PathBuf>,
    /// Parent directory for the temporary cluster's stores [default: the system's temporary directory]
    #[arg(long, value_name = "DIR")]
    pub(super) dir: Option<PathBuf>,
}

impl TurnArgs {
    /// The programs to measure. `this` is the default.
    pub(super) fn binaries(&self, this: PathBuf) -> Result<Vec<PathBuf>> {
        ensure!(
            self.binary.iter().all(|binary| Peer::of(binary) != Some(Peer::Redis)),
            "redis does not support this measurement: pass builds of Latitude, or etcd"
        );
        Ok(if self.binary.is_empty() { vec![this] } else { self.binary.clone() })
    }

    /// Starts a cluster of each binary. Those of Latitude get a keyspace of one range.
    pub(super) async fn start(
        &self,
        this: PathBuf,
        log_only: bool,
        progress: Progress<'_>,
    ) -> Result<Vec<Subject>> {
        let keyspace =
            CreateKeyspaceRequest { name: KEYSPACE.into(), log_only, ..Default::default() };
        self.start_with(this, &[keyspace], progress).await
    }

    /// Starts a cluster of each binary. Those of Latitude get these keyspaces.
    pub(super) async fn start_with(
        &self,
        this: PathBuf,
        keyspaces: &[CreateKeyspaceRequest],
        progress: Progress<'_>,
    ) -> Result<Vec<Subject>> {
        let binaries = self.binaries(this)?;
        let clusters =
            TemporaryClusters { binaries, dir: self.dir.clone(), nodes: NODES, with_tls: false };
        let subjects = Target::Temporary(clusters).subjects(&[1], Wiring::Direct, progress).await?;
        progress("waiting for stable leaders");
        let prepare = async |subject: &Subject| {
            for request in keyspaces {
                subject.creator().admin().create_keyspace(request.clone()).await?;
            }
            await_stable_leaders(&subject.creator()).await
        };
        try_join_all(subjects.iter().filter(|subject| subject.peer().is_none()).map(prepare))
            .await?;
        Ok(subjects)
    }
}

/// One cluster's turn in a round.
pub(super) struct Turn<'a> {
    subject: &'a Subject,
    nodes: Vec<Node>,
    begun: Instant,
    cpu: Duration,
}

impl<'a> Turn<'a> {
    pub(super) async fn begin(subject: &'a Subject) -> Result<Self> {
        Ok(Self {
            subject,
            nodes: Node::all(subject).await?,
            begun: Instant::now(),
            cpu: cpu(subject).await?,
        })
    }

    /// Ends the turn, and adds its figures to `row`. `took` has one latency for each operation.
    pub(super) async fn end(
        self,
        mut row: Json,
        took: &Histogram<u64>,
        progress: Progress<'_>,
    ) -> Result<Json> {
        let (seconds, operations) = (self.begun.elapsed().as_secs_f64(), took.len() as f64);
        let cpu = cpu(self.subject).await?.saturating_sub(self.cpu);
        if Node::all(self.subject).await? != self.nodes {
            progress("warning: a leader changed during this round, which distorts its figures");
        }
        row["binary"] = json!(self.subject.label);
        row["ranges"] = json!(self.subject.ranges);
        row["seconds"] = json!(seconds);
        row["operations"] = json!(took.len());
        row["operations_per_second"] = json!(operations / seconds);
        row["latency_ms"] = percentiles(took);
        row["server_cpu_us_per_operation"] = json!(cpu.as_secs_f64() * 1e6 / operations);
        Ok(row)
    }
}

/// The CPU time of all nodes so far.
pub(super) async fn cpu(subject: &Subject) -> Result<Duration> {
    Ok(subject.usages().await?.into_iter().flatten().map(|usage| usage.cpu).sum())
}
