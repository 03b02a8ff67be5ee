//! Runs the store's scrub within the background budget, and reports the replicas whose rows are damaged.

use std::sync::Arc;
use std::time::Duration;

use latitude_consensus::Work;
use latitude_directory::RangeRecord;
use latitude_storage::key::{Span, base, local, log};
use latitude_storage::scrub::{Report, Step};
use latitude_storage::{Column, Lane, offload};
use latitude_types::{Generation, NodeId};
use tokio::time::sleep;

use super::Replicas;

/// The bounds of the pause while no slice is due.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Runs until the node stops.
pub(super) async fn run(replicas: Arc<Replicas>) {
    let Replicas { host, cluster, .. } = &*replicas;
    let Ok(own) = cluster.node() else { return };
    // Only the directory tells whose rows are damaged.
    while cluster.catalog.current().version() == 0 {
        sleep(PAUSE_MIN).await;
    }
    let pause = (host.config.limits.scrub_interval / 100).clamp(PAUSE_MIN, PAUSE_MAX);
    loop {
        let report = step(&replicas, own).await;
        let bytes = report.bytes;
        publish(&replicas, report);
        match bytes {
            Some(bytes) => replicas.shared.background().spend(Work::Scrub, bytes).await,
            None => sleep(pause).await,
        }
    }
}

async fn step(replicas: &Replicas, own: NodeId) -> Report {
    let Replicas { host, cluster, .. } = replicas;
    let (engine, directory) = (Arc::clone(&host.engine), cluster.catalog.current());
    let now = Duration::from_micros(cluster.peers.reading().physical_us);
    let interval = host.config.limits.scrub_interval;
    let job = move || {
        let replicas_in = |column: Column, span: &Span| {
            // During a rebuild, the rows are those of the old replica.
            let held = directory
                .replicas_on(own)
                .map(|(replica, record)| (record.replica_on(own).unwrap_or(replica), record));
            held.filter(|(replica, record)| has_rows(record, replica.generation, column, span))
                .map(|(replica, record)| (record.id, replica.generation))
                .collect()
        };
        engine.scrub(&Step { now, interval, replicas_in: &replicas_in })
    };
    offload(&*host.engine, Lane::Background, job).await
}

/// Whether a replica has rows in a span.
fn has_rows(record: &RangeRecord, generation: Generation, column: Column, span: &Span) -> bool {
    let overlaps = |rows: Span| rows.start < span.end && span.start < rows.end;
    match column {
        Column::Log => overlaps(log::span_of(record.id, generation)),
        Column::Base => {
            overlaps(local::span_of(record.id))
                || overlaps(base::value_span(record.keyspace, &record.span))
        }
        Column::Overlay | Column::Stream | Column::Node => false,
    }
}

/// Every report repeats the damage, so a restart or a replica that opens late does not lose it.
fn publish(replicas: &Replicas, report: Report) {
    if let Some(error) = &report.failure {
        tracing::warn!(%error, "the scrub cannot read the store, and will retry");
    }
    for (table, damaged) in &report.damaged {
        let cause = format!("the scrub found damage in the table db{table}");
        if !replicas.scrub.lock().damaged.contains_key(table) {
            tracing::error!(%cause, "the store is damaged: check the disk");
        }
        for (range, generation) in damaged {
            if let Some(handle) = replicas.get(*range)
                && handle.group.replica().generation == *generation
            {
                replicas.report_damage(&handle, &cause);
            }
        }
    }
    *replicas.scrub.lock() = report;
}
