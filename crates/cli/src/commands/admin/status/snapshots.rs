//! The progress of snapshots in `latitude admin status`.

use std::cmp::Reverse;

use latitude_client::wire::SnapshotStatus;
use latitude_types::RangeId;
use serde_json::{Value as Json, json};

use crate::output::human::{node, size, span};

/// The text lists this many snapshots.
const LINES_MAX: usize = 20;
/// A pause of this length is shown.
const IDLE_MS_MIN: u64 = 5_000;

/// A line for each snapshot. Those that have sent the most come first, and queued ones last.
pub(super) fn text(snapshots: &[SnapshotStatus]) -> String {
    let mut sorted: Vec<_> = snapshots.iter().collect();
    sorted.sort_by_key(|snapshot| (Reverse(snapshot.bytes), snapshot.state == "queued"));
    let mut text: String = sorted.into_iter().take(LINES_MAX).map(line).collect();
    if snapshots.len() > LINES_MAX {
        text += &format!("and {} more: --output json lists all\n", snapshots.len() - LINES_MAX);
    }
    text
}

pub(super) fn to_json(snapshot: &SnapshotStatus) -> Json {
    json!({
        "range": snapshot.range_id,
        "from": snapshot.from_node,
        "to": snapshot.to_node,
        "state": snapshot.state,
        "bytes": snapshot.bytes,
        "percent": snapshot.percent,
        "elapsed_ms": snapshot.elapsed_ms,
        "idle_ms": snapshot.idle_ms,
        "last_error": snapshot.last_error,
    })
}

fn line(snapshot: &SnapshotStatus) -> String {
    let (range, from, to) =
        (RangeId(snapshot.range_id), node(snapshot.from_node), node(snapshot.to_node));
    let has_recovered = matches!(snapshot.state.as_str(), "sending" | "installing");
    let error_label = if has_recovered { "earlier error" } else { "last error" };
    let facts = [
        Some(snapshot.state.clone()),
        snapshot.percent.map(|percent| format!("{percent} %")),
        (snapshot.bytes > 0).then(|| size(snapshot.bytes)),
        Some(format!("requested {} ago", span(snapshot.elapsed_ms))),
        (snapshot.idle_ms >= IDLE_MS_MIN)
            .then(|| format!("no rows sent for {}", span(snapshot.idle_ms))),
        snapshot.last_error.as_ref().map(|error| format!("{error_label}: {error}")),
    ];
    let facts: Vec<_> = facts.into_iter().flatten().collect();
    format!("snapshot of {range} from {from} to {to}: {}\n", facts.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stuck_snapshot_is_listed_with_its_cause_before_many_queued_ones() {
        let stuck = SnapshotStatus {
            range_id: 7,
            from_node: 1,
            to_node: 3,
            state: "interrupted".into(),
            bytes: 12 << 20,
            percent: Some(40),
            elapsed_ms: 90_000,
            idle_ms: 30_000,
            last_error: Some("no connection".into()),
        };
        assert_eq!(to_json(&stuck)["percent"], 40);
        let resumed = SnapshotStatus { state: "sending".into(), ..stuck.clone() };
        assert!(line(&resumed).ends_with("earlier error: no connection\n"));
        let mut all =
            vec![SnapshotStatus { state: "queued".into(), ..Default::default() }; LINES_MAX];
        all.push(stuck);
        let first = "snapshot of r7 from n1 to n3: interrupted, 40 %, 12 MiB, requested 90 s ago, no rows sent \
                     for 30 s, last error: no connection";
        assert_eq!(text(&all).lines().next(), Some(first));
        assert_eq!(text(&all).lines().nth(LINES_MAX), Some("and 1 more: --output json lists all"));
    }
}
