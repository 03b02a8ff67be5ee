//! Samples the nodes while a step runs, and reports its figures as soon as it ends.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, anyhow};
use futures::future::{LocalBoxFuture, join_all};
use latitude_testbed::Node;
use serde_json::{Value as Json, json};
use tokio::time::{Instant, sleep};

use super::rows::{Rows, WRONG_ROW};
use crate::closed_loop::Tally;
use crate::cluster::Subject;
use crate::latency::percentiles;
use crate::process::Usage;
use crate::report::{Column, Figures, Style};
use crate::run::Progress;
use crate::scrape::{metrics, sum};

pub(super) const DEBT: &str = "latitude_compaction_pending_bytes";

const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
const COLUMNS: &[Column] = &[
    ("STEP", "/step", 0),
    ("SECONDS", "/seconds", 1),
    ("OPS/S", "/operations_per_second", 0),
    ("P99 ms", "/latency_ms/p99", 1),
    ("CPU us", "/server_cpu_us", 0),
    ("DEBT", "/debt_mb", 0),
    ("RSS", "/resident_mb", 0),
    ("DISK MB", "/disk_mb", 0),
    ("STALLS", "/stalls", 0),
    ("SHED", "/shed", 0),
    ("FAILED", "/errors", 0),
    ("DETAILS", "/details", 0),
];

pub(super) struct Recorder<'a> {
    rows: &'a Rows,
    progress: Progress<'a>,
    steps: Vec<Json>,
}

impl<'a> Recorder<'a> {
    pub(super) fn new(rows: &'a Rows, progress: Progress<'a>) -> Self {
        Self { rows, progress, steps: Vec::new() }
    }

    /// Measures `work`, which returns the figures that only this step has. Returns whether it succeeded.
    pub(super) fn step<'s>(
        &'s mut self,
        name: &'s str,
        subject: &'s Subject,
        work: impl Future<Output = Result<Json>> + 's,
    ) -> LocalBoxFuture<'s, bool> {
        Box::pin(self.measure(name, subject, Box::pin(work)))
    }

    /// Prints and keeps the figures of a step.
    pub(super) fn add(&mut self, name: &str, mut figures: Json, details: Result<Json>) {
        figures["kind"] = json!("large");
        figures["step"] = json!(name);
        figures["details"] = details.unwrap_or_else(|error| {
            let failure = format!("{error:#}");
            (self.progress)(&format!("{name} failed: {failure}"));
            figures["failure"] = json!(failure);
            json!(failure.lines().next())
        });
        let table = Figures { columns: COLUMNS, rows: vec![figures.clone()] }.render(Style::Table);
        for line in table.lines() {
            (self.progress)(line);
        }
        self.steps.push(figures);
    }

    pub(super) fn into_figures(self) -> Figures {
        Figures { columns: COLUMNS, rows: self.steps }
    }

    async fn measure(
        &mut self,
        name: &str,
        subject: &Subject,
        work: LocalBoxFuture<'_, Result<Json>>,
    ) -> bool {
        let before = Sample::take(subject).await;
        let started = Instant::now();
        let mut timeline = vec![before.point(0.0, 0)];
        let mut details = tokio::select! {
            details = work => details,
            () = self.follow(name, subject, &mut timeline) => unreachable!("sampling never ends"),
        };
        let seconds = started.elapsed().as_secs_f64();
        let after = Sample::take(subject).await;
        let Tally { took, errors } = std::mem::take(&mut *self.rows.tally());
        timeline.push(after.point(seconds, took.len()));

        for node in subject.nodes() {
            if let Err(crash) = node.ensure_not_crashed().await {
                details = Err(crash);
            }
        }
        if let Some(count) = errors.get(WRONG_ROW) {
            details = Err(anyhow!("{count} gets found a wrong or missing row"));
        }
        let operations = (!took.is_empty()).then(|| took.len() as f64);
        let cpu_us = after.growth(&before, |node| node.usage.cpu.as_micros() as u64) as f64;
        let resident =
            timeline.iter().filter_map(|point| point["resident_mb"].as_f64()).reduce(f64::max);
        let figures = json!({
            "seconds": seconds,
            "operations": took.len(),
            "operations_per_second": operations.map(|count| count / seconds),
            "latency_ms": operations.map(|_| percentiles(&took)),
            "server_cpu_us": operations.map(|count| cpu_us / count),
            "debt_mb": after.highest_mb(|node| node.debt),
            "resident_mb": resident,
            "disk_mb": after.highest_mb(|node| Some(node.disk)),
            "stalls": after.growth(&before, |node| node.stalls),
            "shed": after.growth(&before, |node| node.shed),
            "errors": errors,
            "timeline": timeline,
        });
        let has_succeeded = details.is_ok();
        self.add(name, figures, details);
        has_succeeded
    }

    /// Extends the timeline and prints progress, forever.
    async fn follow(&mut self, name: &str, subject: &Subject, timeline: &mut Vec<Json>) {
        let started = Instant::now();
        loop {
            sleep(SAMPLE_INTERVAL).await;
            let sample = Sample::take(subject).await;
            let (seconds, done) = (started.elapsed().as_secs_f64(), self.rows.tally().took.len());
            let failed: u64 = self.rows.tally().errors.values().sum();
            let point = sample.point(seconds, done);
            (self.progress)(&format!(
                "{name}, {seconds:.0} s: {done} operations, {failed} failed; debt {} MB, memory {} MB, disk {} MB",
                point["debt_mb"], point["resident_mb"], point["disk_mb"]
            ));
            timeline.push(point);
        }
    }
}

/// The state of the running nodes.
struct Sample(Vec<NodeSample>);

struct NodeSample {
    pid: u32,
    usage: Usage,
    /// `None` if the node did not serve its metrics.
    debt: Option<u64>,
    disk: u64,
    /// Both count from the start of the process.
    stalls: u64,
    shed: u64,
}

impl Sample {
    async fn take(subject: &Subject) -> Self {
        Self(
            join_all(subject.nodes().iter().map(NodeSample::take))
                .await
                .into_iter()
                .flatten()
                .collect(),
        )
    }

    fn point(&self, seconds: f64, operations: u64) -> Json {
        json!({
            "seconds": seconds,
            "operations": operations,
            "debt_mb": self.highest_mb(|node| node.debt),
            "resident_mb": self.highest_mb(|node| Some(node.usage.resident)),
            "disk_mb": self.highest_mb(|node| Some(node.disk)),
        })
    }

    fn highest_mb(&self, bytes: fn(&NodeSample) -> Option<u64>) -> Option<f64> {
        self.0.iter().filter_map(bytes).max().map(megabytes)
    }

    /// Sums the increase of a counter over the nodes. That of a new process began at 0.
    fn growth(&self, before: &Self, counter: fn(&NodeSample) -> u64) -> u64 {
        let earlier = |pid| before.0.iter().find(|node| node.pid == pid).map_or(0, counter);
        self.0.iter().map(|node| counter(node).saturating_sub(earlier(node.pid))).sum()
    }
}

impl NodeSample {
    /// Returns `None` if the node is down.
    async fn take(node: &Node) -> Option<Self> {
        let pid = node.pid().await?;
        let usage = Usage::of(pid).ok()?;
        let text = metrics(&node.address().to_string()).await.unwrap_or_default();
        let metric = |name| sum(&text, name).map(|value| value as u64);
        // Older builds have no metric for stalls, but all have RocksDB's log.
        let log = fs::read_to_string(node.store().join("db/LOG")).unwrap_or_default();
        let stalls =
            log.matches("Stalling writes").count() + log.matches("Stopping writes").count();
        Some(Self {
            pid,
            usage,
            debt: metric(DEBT),
            disk: disk_usage(node.store()),
            stalls: stalls as u64,
            shed: metric("latitude_requests_shed_total").unwrap_or(0),
        })
    }
}

/// The allocated bytes of the files below `path`. Files that disappear meanwhile do not count.
pub(super) fn disk_usage(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| disk_usage(&entry.path())).sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| file.blocks() * 512),
    }
}

/// Converts bytes to megabytes, rounded up to one decimal place.
pub(super) fn megabytes(bytes: u64) -> f64 {
    bytes.div_ceil(100_000) as f64 / 10.0
}
