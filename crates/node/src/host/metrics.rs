//! The counters and histograms that the layers update. Each node has its own: several nodes can share a process.
//!
//! `docs/reference/metrics.md` lists them all. Dashboards depend on the names.

mod conflicts;
mod cuts;
mod elections;
pub(crate) mod history;
mod keyspaces;
mod latencies;
pub(crate) mod local_writes;
pub(crate) mod shedding;
mod traffic;

use std::sync::Arc;
use std::time::Duration;

use latitude_consensus::Group;
use latitude_directory::LEVEL;
use latitude_rpc::FromWire;
use latitude_rpc::pb::v1;
use latitude_types::{Level, RangeId};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;

use self::conflicts::Conflicts;
use self::cuts::Cuts;
use self::elections::Elections;
use self::history::History;
use self::keyspaces::KeyspaceRequests;
use self::latencies::Latencies;
use self::local_writes::LocalWrites;
use self::shedding::Shedding;
use self::traffic::Traffic;
use super::stages::Stage;
use super::syncs::Syncs;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ResultLabels {
    operation: &'static str,
    level: &'static str,
    result: String,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct OperationLabels {
    operation: &'static str,
    level: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct AuditLabels {
    verdict: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct EventLabels {
    merged: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct StageLabels {
    stage: &'static str,
}

/// The operation and level under which a command is counted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommandLabels {
    pub(crate) operation: &'static str,
    /// `None`: its keyspace's default, which is not known yet.
    level: Option<Level>,
}

impl CommandLabels {
    pub(crate) fn of(command: &v1::Command) -> Self {
        Self::new(command.operation.as_ref().map_or("none", |op| op.traits().name), command.level)
    }

    /// The labels of an operation with the level that its request names.
    pub(crate) fn new(operation: &'static str, wire_level: i32) -> Self {
        Self { operation, level: Option::<Level>::from_wire(wire_level).unwrap_or_default() }
    }

    /// Sets the level once the keyspace's default is known.
    pub(crate) fn set_level(&mut self, level: Level) {
        self.level = Some(level);
    }

    pub(crate) fn level(self) -> &'static str {
        match self.level {
            Some(Level::Strict) => "strict",
            Some(Level::Sequential) => "sequential",
            Some(Level::Causal) => "causal",
            Some(Level::Eventual) => "eventual",
            None => "default",
        }
    }
}

/// The counters and histograms of one node.
pub(crate) struct Metrics {
    pub(crate) size_splits: Counter,
    pub(crate) load_splits: Counter,
    pub(crate) merges: Counter,
    pub(crate) cancelled_merges: Counter,
    pub(crate) lock_waits: Counter,
    pub(crate) early_finishes: Counter,
    pub(crate) settled_transactions: Counter,
    pub(crate) directory_sent_bytes: Counter,
    pub(crate) health_surveys: Counter,
    pub(crate) cuts: Cuts,
    pub(crate) shedding: Shedding,
    pub(crate) traffic: Traffic,
    pub(crate) latencies: Latencies,
    pub(crate) history: History,
    pub(crate) keyspaces: KeyspaceRequests,
    pub(crate) syncs: Arc<Syncs>,
    slow_requests: Family<StageLabels, Counter>,
    operations: Family<ResultLabels, Counter>,
    operation_seconds: Family<OperationLabels, Histogram>,
    forwarded: Counter,
    named_fold_bytes: Counter,
    named_folds_refused: Counter,
    elections: Elections,
    conflicts: Conflicts,
    entry_operations: Histogram,
    sequential_waits: Counter,
    expired_keys: Counter,
    pub(crate) local_writes: LocalWrites,
    audits: Family<AuditLabels, Counter>,
    watch_events: Family<EventLabels, Counter>,
    watch_shared_events: Counter,
}

/// From a tenth of a millisecond to 13 s.
fn latencies() -> Histogram {
    Histogram::new(exponential_buckets(0.0001, 2.0, 18))
}

impl Metrics {
    pub(crate) fn new() -> Self {
        Self {
            size_splits: Counter::default(),
            load_splits: Counter::default(),
            merges: Counter::default(),
            cancelled_merges: Counter::default(),
            lock_waits: Counter::default(),
            early_finishes: Counter::default(),
            settled_transactions: Counter::default(),
            directory_sent_bytes: Counter::default(),
            health_surveys: Counter::default(),
            cuts: Cuts::default(),
            shedding: Shedding::default(),
            traffic: Traffic::new(),
            latencies: Latencies::new(),
            history: History::default(),
            keyspaces: KeyspaceRequests::default(),
            syncs: Arc::new(Syncs::new()),
            slow_requests: Family::default(),
            operations: Family::default(),
            operation_seconds: Family::new_with_constructor(latencies),
            forwarded: Counter::default(),
            named_fold_bytes: Counter::default(),
            named_folds_refused: Counter::default(),
            elections: Elections::default(),
            conflicts: Conflicts::default(),
            entry_operations: Histogram::new(exponential_buckets(1.0, 2.0, 11)),
            sequential_waits: Counter::default(),
            expired_keys: Counter::default(),
            local_writes: LocalWrites::default(),
            audits: Family::default(),
            watch_events: Family::default(),
            watch_shared_events: Counter::default(),
        }
    }

    /// Adds the counters to the registry of an exporter.
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register(
            "size_splits",
            "Large ranges that this node has split",
            self.size_splits.clone(),
        );
        registry.register(
            "load_splits",
            "Hot ranges that this node has split",
            self.load_splits.clone(),
        );
        registry.register(
            "merges",
            "Pairs of ranges that this node has merged",
            self.merges.clone(),
        );
        registry.register(
            "cancelled_merges",
            "Attempts to merge that this node has cancelled",
            self.cancelled_merges.clone(),
        );
        registry.register(
            "transaction_lock_waits",
            "Writes that have waited at this leader for the keys of a transaction",
            self.lock_waits.clone(),
        );
        registry.register(
            "early_finishes",
            "Transactions that a leader on this node has finished early, because a write waited for their keys",
            self.early_finishes.clone(),
        );
        registry.register(
            "settled_transactions",
            "Transactions that this node has ended in place of their coordinator",
            self.settled_transactions.clone(),
        );
        registry.register(
            "directory_sent_bytes",
            "Bytes of the directory that this node has sent to other nodes",
            self.directory_sent_bytes.clone(),
        );
        registry.register(
            "health_surveys",
            "Times that this node has collected the health reports of all replicas",
            self.health_surveys.clone(),
        );
        self.conflicts.register(registry);
        self.cuts.register(registry);
        self.shedding.register(registry);
        self.traffic.register(registry);
        registry.register(
            "sync_seconds",
            "Time a sync of the store took",
            self.syncs.seconds.clone(),
        );
        for stage in Stage::ALL {
            self.count_slow(stage, 0);
        }
        registry.register(
            "slow_requests",
            "Requests that took longer than --slow-request, by their longest stage",
            self.slow_requests.clone(),
        );
        let build = [("version", env!("CARGO_PKG_VERSION").to_string())];
        let build = build.into_iter().chain([("feature_level", LEVEL.to_string())]);
        registry.register(
            "build",
            "The version and feature level of this node",
            Info::new(build.collect::<Vec<_>>()),
        );
        registry.register(
            "operations",
            "Completed operations, by level and failure reason",
            self.operations.clone(),
        );
        registry.register(
            "operation_seconds",
            "Time an operation took on this node",
            self.operation_seconds.clone(),
        );
        registry.register(
            "passed_on",
            "Operations that this node forwarded to another node; both nodes count them",
            self.forwarded.clone(),
        );
        registry.register(
            "named_fold_bytes",
            "Bytes of log entries that leaders did not send, because this node had the deltas",
            self.named_fold_bytes.clone(),
        );
        registry.register(
            "named_folds_refused",
            "Appends that leaders had to send again, because this node lacked a delta",
            self.named_folds_refused.clone(),
        );
        registry.register(
            "elections",
            "Elections won by replicas of this node",
            self.elections.won.clone(),
        );
        registry.register(
            "entry_operations",
            "Operations in one log entry",
            self.entry_operations.clone(),
        );
        registry.register(
            "expired_keys",
            "Due keys that this node, as their leader, has proposed to remove",
            self.expired_keys.clone(),
        );
        registry.register(
            "sequential_waits",
            "Sequential reads that waited for the replica to catch up",
            self.sequential_waits.clone(),
        );
        self.local_writes.register(registry);
        registry.register(
            "audits",
            "Range audits run from this node, by verdict",
            self.audits.clone(),
        );
        // Both series exist from the start, so that a rate shows the first events.
        self.count_events(0, 0);
        registry.register(
            "watch_events",
            "Events sent to watches; a merged one may stand for several changes",
            self.watch_events.clone(),
        );
        registry.register(
            "watch_shared_events",
            "Events sent to watches from polls that several watches share",
            self.watch_shared_events.clone(),
        );
    }

    pub(crate) fn count_slow(&self, longest: Stage, requests: u64) {
        self.slow_requests.get_or_create(&StageLabels { stage: longest.name() }).inc_by(requests);
    }

    /// Adds the latest requests to the history.
    pub(crate) fn update_history(&self, unix_ms: u64) {
        self.history.update(unix_ms, || self.latencies.report());
    }

    pub(crate) fn observe_entry(&self, operations: usize) {
        self.entry_operations.observe(operations as f64);
    }

    pub(crate) fn observe_expired(&self, keys: usize) {
        self.expired_keys.inc_by(keys as u64);
    }

    pub(crate) fn observe_sequential_wait(&self) {
        self.sequential_waits.inc();
    }

    pub(crate) fn observe_audit(&self, verdict: &'static str) {
        self.audits.get_or_create(&AuditLabels { verdict }).inc();
    }

    pub(crate) fn observe_events<'a>(
        &self,
        events: impl Iterator<Item = &'a v1::Event> + Clone,
        shared: usize,
    ) {
        let merged = events.clone().filter(|event| event.merged).count();
        self.count_events(merged, events.count() - merged);
        self.watch_shared_events.inc_by(shared as u64);
    }

    fn count_events(&self, merged: usize, others: usize) {
        for (merged, count) in [("true", merged), ("false", others)] {
            self.watch_events.get_or_create(&EventLabels { merged }).inc_by(count as u64);
        }
    }

    pub(crate) fn observe_fold_restored(&self, saved: usize) {
        self.named_fold_bytes.inc_by(saved as u64);
    }

    pub(crate) fn observe_fold_refused(&self) {
        self.named_folds_refused.inc();
    }

    pub(crate) fn observe_forwarded(&self) {
        self.forwarded.inc();
    }

    /// Counts the leaderships that a replica wins and loses, for as long as it runs.
    pub(crate) fn count_elections(&self, group: Group) -> impl Future<Output = ()> + Send + use<> {
        self.elections.clone().count(group)
    }

    /// How often in the last minute this node's replica lost its leadership without a transfer.
    pub(crate) fn times_deposed(&self, range: RangeId) -> u32 {
        self.elections.times_deposed(range)
    }

    pub(crate) fn observe_reply(&self, command: CommandLabels, reply: &v1::Reply, took: Duration) {
        let result = match &reply.result {
            Some(v1::reply::Result::Error(error)) => &error.reason,
            Some(_) => "ok",
            None => "INTERNAL",
        };
        self.observe_operation(command, result, took);
    }

    /// Counts the reply to a client if it reports a conflict.
    pub(crate) fn observe_conflict(&self, reply: &v1::Reply) {
        if let Some(cause) = conflicts::cause_of(reply) {
            self.conflicts.count(cause, 1);
            self.history.count_conflict(cause);
        }
    }

    /// Counts a successful command of a client in the histograms of the load report.
    pub(crate) fn observe_latency(
        &self,
        command: CommandLabels,
        reply: &v1::Reply,
        took: Duration,
    ) {
        use v1::reply::Result as Answer;
        let writes = match &reply.result {
            None | Some(Answer::Error(_) | Answer::Join(_)) => return,
            Some(answer) => !matches!(
                answer,
                Answer::Get(_) | Answer::GetPart(_) | Answer::GetMany(_) | Answer::Scan(_)
            ),
        };
        if let Some(level) = command.level {
            self.latencies.observe(level, writes, took);
        }
    }

    /// Counts a command, or the start of a watch. `result` is `ok` or the name of a reason.
    pub(crate) fn observe_operation(&self, command: CommandLabels, result: &str, took: Duration) {
        let (operation, level) = (command.operation, command.level());
        let labels = ResultLabels { operation, level, result: result.to_owned() };
        self.operations.get_or_create(&labels).inc();
        self.operation_seconds
            .get_or_create(&OperationLabels { operation, level })
            .observe(took.as_secs_f64());
    }
}
