//! The requests and errors of the last hour as JSON.

use latitude_client::wire::{ErrorCount, HistoryReply, HistorySample, Latencies};
use latitude_rpc::FromWire;
use latitude_types::Level;
use serde_json::{Value as Json, json};

/// A history as JSON.
pub fn history_json(history: &HistoryReply) -> Json {
    let error = |error: &ErrorCount| json!({ "reason": error.reason, "count": error.count });
    let sample = |sample: &HistorySample| {
        json!({
            "from_unix_ms": sample.from_unix_ms,
            "to_unix_ms": sample.to_unix_ms,
            "latencies": sample.latencies.iter().map(latencies_json).collect::<Json>(),
            "errors": sample.errors.iter().map(error).collect::<Json>(),
            "conflicts": sample.conflicts.iter().map(error).collect::<Json>(),
        })
    };
    json!({
        "unix_ms": history.now_unix_ms,
        "missing": history.missing.iter().map(|missing| missing.node).collect::<Json>(),
        "samples": history.samples.iter().map(sample).collect::<Json>(),
    })
}

/// A histogram as JSON.
pub fn latencies_json(latencies: &Latencies) -> Json {
    let level = Option::<Level>::from_wire(latencies.level).ok().flatten().map(Level::name);
    json!({ "level": level, "writes": latencies.writes, "buckets": latencies.buckets })
}
