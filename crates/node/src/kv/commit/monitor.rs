//! Finds the records on this node that stay too long, settles their transactions, and reports those that are stuck.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use latitude_range::Record;
use latitude_types::{Error, NodeId, OperationId};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout};

use super::coordinator::PREPARE_MAX;
use super::delivery::no_reply;
use super::message::{self, Message};
use super::settle;
use crate::kv::Kv;
use crate::kv::deadlines::Wait;

pub(crate) const CHECK_EVERY: Duration = Duration::from_millis(500);
/// The age of a record at which the cluster's health reports it.
const STUCK_AFTER: Duration = Duration::from_secs(10);
/// How long a coordinator may take to confirm that it runs a transaction.
const COORDINATOR_REPLY: Wait = Wait { fixed: CHECK_EVERY.saturating_mul(2), round_trips: 2 };

// A record is reported only after an attempt to settle it has begun.
const _: () = assert!(PREPARE_MAX.as_millis() + CHECK_EVERY.as_millis() < STUCK_AFTER.as_millis());

/// Returns the job to run every [`CHECK_EVERY`]. A range with a record is never quiet.
pub(crate) fn job(kv: Arc<Kv>) -> impl FnMut() + Send + 'static {
    let mut first_seen: BTreeMap<OperationId, Instant> = BTreeMap::new();
    let mut version = 0;
    move || {
        let directory = kv.cluster.catalog.current();
        if std::mem::replace(&mut version, directory.version()) != directory.version() {
            kv.transactions.leaders.lock().retain(|range, _| directory.range(*range).is_some());
        }
        let (now, earlier) = (Instant::now(), std::mem::take(&mut first_seen));
        let (mut checked, mut awaited) = (BTreeSet::new(), BTreeSet::new());
        for handle in kv.replicas.awake() {
            let locks = Arc::clone(&handle.group.locks().borrow());
            for record in locks.records() {
                let seen = earlier.get(&record.id).copied().unwrap_or(now);
                first_seen.insert(record.id, seen);
                if now - seen >= PREPARE_MAX {
                    // A follower may reach a range that the coordinator and the leader do not. One success is enough:
                    // a follower that is cut off from its leader keeps the record.
                    if handle.leads() || !kv.transactions.has_settled(&record.id) {
                        settle::start(&kv, record);
                    }
                } else if seen < now && handle.leads() && checked.insert(record.id) {
                    let check = settle_if_abandoned(Arc::clone(&kv), Arc::clone(record));
                    kv.host.tasks.spawn("check coordinator", check);
                }
                if now - seen >= STUCK_AFTER {
                    awaited.extend(kv.transactions.awaited_ranges(&record.id).into_keys());
                }
            }
        }
        kv.transactions.awaited.lock().retain(|id, _| first_seen.contains_key(id));
        *kv.replicas.awaited_ranges.lock() = awaited;
    }
}

async fn settle_if_abandoned(kv: Arc<Kv>, record: Arc<Record>) {
    let coordinator = record.attempt.coordinator;
    let is_running = if kv.cluster.node() == Ok(coordinator) {
        kv.transactions.is_running(&record.id)
    } else {
        confirms(&kv, coordinator, Message::IsRunning(record.id)).await
    };
    if !is_running {
        settle::start(&kv, &record);
    }
}

/// Whether a coordinator on another node replies with a yes in time.
pub(super) async fn confirms(kv: &Kv, coordinator: NodeId, question: Message) -> bool {
    ask_coordinator(kv, coordinator, question).await.unwrap_or(false)
}

/// The reply of a coordinator on another node.
pub(super) async fn ask_coordinator<T: DeserializeOwned>(
    kv: &Kv,
    coordinator: NodeId,
    question: Message,
) -> Result<T, Error> {
    let limit = COORDINATOR_REPLY.duration(&kv.cluster.peers);
    tokio::select! {
        biased;
        () = kv.cluster.until_unreachable(coordinator) => Err(no_reply(coordinator)),
        response = timeout(limit, message::send(kv, coordinator, question)) => response.map_err(|_| no_reply(coordinator))?,
    }
}
