//! Records the history of replica moves for operators.
//!
//! The node that starts a move writes its row. The leader of the meta range records its end, and deletes old
//! rows. The planner and the controller use them only to avoid needless copies.

use futures::future::join_all;
use latitude_directory::{Directory, Ending, Move, RangeRecord, Stage};
use latitude_types::{Error, Generation, Key, NodeId};

use crate::host::Host;
use crate::host::events::EventKind;
use crate::kv::{Kv, meta};

/// The number of finished moves that are kept.
const ENDED_MAX: usize = 100;
/// A move that is not in its range's record after this time never started.
const START_TIMEOUT_MS: u64 = 60_000;

/// The reason for a move, its nodes and its size.
#[derive(Clone, Debug)]
pub(crate) struct MoveCause {
    pub(crate) reason: String,
    pub(crate) from: Option<NodeId>,
    pub(crate) to: Option<NodeId>,
    pub(crate) bytes: u64,
}

/// This node's time, in milliseconds since the Unix epoch.
pub(crate) fn now_ms(host: &Host) -> u64 {
    host.clock.hybrid().physical_us() / 1000
}

/// Records a move before it is written to the range's record.
async fn record_start(kv: &Kv, changed: &RangeRecord, cause: MoveCause) -> Result<Move, Error> {
    let MoveCause { reason, from, to, bytes } = cause;
    let generation = Generation(changed.next_generation().0 - 1);
    let (range, began_ms) = (changed.id, now_ms(&kv.host));
    let begun = Move { range, generation, reason, from, to, bytes, began_ms, ended: None };
    meta::put(kv, &begun.key(), begun.encode().into()).await?;
    Ok(begun)
}

/// Records the end of finished moves and deletes old rows. Called by the leader of the meta range.
pub(crate) async fn update(kv: &Kv, directory: &Directory) -> Result<(), Error> {
    let now = now_ms(&kv.host);
    let (mut ended, mut finished, mut obsolete) = (Vec::new(), Vec::new(), Vec::new());
    for entry in directory.moves() {
        match entry.stage(directory.range(entry.range).map(|record| &**record)) {
            Stage::Joining | Stage::Leaving => {}
            Stage::Announced if now < entry.began_ms + START_TIMEOUT_MS => {}
            Stage::Announced => obsolete.push(entry.key()),
            Stage::Ended(ending) => {
                let took = now.saturating_sub(entry.began_ms);
                if entry.ended.is_none() {
                    log_end(kv, &entry, ending, took);
                    finished.push(Move { ended: Some((now, ending)), ..entry.clone() });
                }
                ended.push(entry);
            }
        }
    }
    ended.sort_by_key(|entry| entry.ended.map_or(now, |(at, _)| at));
    obsolete.extend(ended[..ended.len().saturating_sub(ENDED_MAX)].iter().map(Move::key));
    // Dozens of small moves can end in one round. The deletes come last, because they may include such a move.
    let put = |entry: Move| async move { meta::put(kv, &entry.key(), entry.encode().into()).await };
    join_all(finished.into_iter().map(put)).await.into_iter().collect::<Result<(), _>>()?;
    let delete = |key: Key| async move { meta::delete(kv, &key).await };
    join_all(obsolete.into_iter().map(delete)).await.into_iter().collect()
}

fn log_end(kv: &Kv, entry: &Move, ending: Ending, took_ms: u64) {
    let Move { range, reason, .. } = entry;
    let (from, to) = (name(entry.from), name(entry.to));
    match ending {
        Ending::Done => tracing::info!(%range, from, to, reason, took_ms, "a replica has moved"),
        Ending::Cancelled => tracing::info!(%range, from, to, reason, "a move was cancelled"),
        Ending::Dropped => return,
    }
    let verb = if matches!(ending, Ending::Done) { "finished" } else { "cancelled" };
    let message = format!("{verb} the move of {range} from {from} to {to} after {took_ms} ms");
    kv.host.record_event(EventKind::Move, message);
}

fn name(node: Option<NodeId>) -> String {
    node.map_or_else(|| "-".into(), |node| node.to_string())
}

/// Starts a change of a range's replicas, and records it in the history.
pub(crate) async fn begin(
    kv: &Kv,
    record: &RangeRecord,
    changed: &RangeRecord,
    cause: MoveCause,
) -> Result<(), Error> {
    let range = record.id;
    let node = |node: Option<NodeId>| node.map_or_else(|| "-".into(), |node| node.to_string());
    let (from, to, reason) = (node(cause.from), node(cause.to), cause.reason.clone());
    let entry = record_start(kv, changed, cause).await?;
    let written = meta::replace_range(kv, record, changed).await;
    match &written {
        Ok(()) => {
            tracing::info!(%range, from, to, reason, "started to move a replica");
            let message = format!("started to move {range} from {from} to {to}: {reason}");
            kv.host.record_event(EventKind::Move, message);
        }
        // If the write took effect after all, only the history row is missing.
        Err(error) if !error.may_have_applied() => drop(meta::delete(kv, &entry.key()).await),
        Err(_) => {}
    }
    written
}
