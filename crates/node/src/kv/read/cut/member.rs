//! The two steps of a node that a driver has asked to take part in a cut.

use std::collections::BTreeSet;
use std::time::Duration;

use latitude_probe::InjectedBug;
use latitude_types::{Error, KeyspaceId, Timestamp};
use tokio::time::Instant;

use super::message::Resumed;
use crate::kv::Kv;
use crate::replica::gate::CutId;

/// No round trip justifies a longer pause.
const LIMIT_MAX: Duration = Duration::from_secs(10);

/// Pauses the proposals in some keyspaces, and returns a timestamp above all earlier ones. A transaction takes effect
/// one tick after its last vote, so that timestamp also covers the transactions that have all their votes.
pub(super) async fn pause(
    kv: &Kv,
    cut: CutId,
    keyspaces: &BTreeSet<KeyspaceId>,
    limit: Duration,
) -> Result<Timestamp, Error> {
    for keyspace in keyspaces {
        kv.replicas.gates.of(*keyspace).pause(cut, limit.min(LIMIT_MAX));
    }
    kv.host.clock.now().await
}

/// Ends the pause. All later proposals are above `time`.
pub(super) async fn resume(
    kv: &Kv,
    cut: CutId,
    keyspaces: &BTreeSet<KeyspaceId>,
    time: Timestamp,
) -> Result<Resumed, Error> {
    kv.host.clock.merge(time).await?;
    let ended = keyspaces.iter().map(|keyspace| kv.replicas.gates.of(*keyspace).resume(cut, time));
    let (pauses, metrics) = (Vec::from_iter(ended), &kv.host.metrics.cuts);
    let is_unbroken = pauses.iter().all(Option::is_some);
    match pauses.iter().flatten().next().filter(|_| is_unbroken) {
        Some(pause) => {
            let took = pause.until.min(Instant::now()) - pause.began;
            metrics.pause_seconds.observe(took.as_secs_f64());
        }
        None => _ = metrics.broken_pauses.inc(),
    }
    Ok(Resumed {
        is_unbroken: is_unbroken || InjectedBug::BrokenPauseNamed.is_on(),
        has_held: pauses.iter().any(|pause| pause.is_none_or(|pause| pause.has_held)),
    })
}
