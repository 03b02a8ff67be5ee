//! Keeps the transactions of a coordinator with broken links from stopping a contended key.
//!
//! A transaction is *overdue* one second after its arrival at the coordinator. Its leaders then ask the coordinator
//! whether it *proceeds*: it still runs, and the coordinator reaches every leader that it waits for. If not:
//!
//! ```text
//!   it has the lock, and a write waits ─▶ settle it
//!   its Prepare still waits for the lock ─▶ Ask in this range, which stores a no
//! ```
//!
//! A link that heals delivers many such Prepares at once. Without the second rule, each would get the lock in turn, and
//! keep it for several round trips.
//!
//! No safety rule depends on the coordinator's reply or on a clock. Both actions use Ask, which changes no stored vote.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use latitude_range::{Prepare, Record, Step};
use latitude_types::{NodeId, OperationId, Timestamp};
use tokio::time::sleep;

use super::message::{self, Call, Message, Room};
use super::part::Part;
use super::{monitor, settle};
use crate::kv::Kv;
use crate::kv::serve::Serving;
use crate::replica::handle::Replica;
use crate::replica::lock_queue::Stage;

/// The age at which a transaction is overdue. A coordinator needs about as long to notice a silent link.
const OVERDUE_AFTER: Duration = Duration::from_secs(1);
/// The least time between two checks of a holder, however many writes wait for it.
const HOLDER_PAUSE: Duration = Duration::from_millis(200);
/// The time between two checks of a waiting Prepare. A queue may have thousands.
const WAITER_PAUSE: Duration = Duration::from_secs(1);

/// Settles the holder of a lock for which a write waits, if it is overdue and does not proceed.
pub(crate) fn settle_if_stalled(kv: &Kv, handle: &Replica, record: &Arc<Record>) {
    let (id, arrival) = (record.id, handle.lock_queue.arrival_of(record.id, record.voted.time));
    if !time_until_overdue(kv, arrival).is_zero() || !kv.transactions.checked.lock().insert(id) {
        return;
    }
    let (tasks, kv, locks) = (&kv.host.tasks, kv.clone(), handle.group.locks());
    let coordinator = record.attempt.coordinator;
    tasks.spawn("check holder", async move {
        if !is_proceeding(&kv, coordinator, id).await {
            // The coordinator may have finished it meanwhile.
            let record = locks.borrow().record(&id).cloned();
            if let Some(record) = record.filter(|record| record.committed.is_none()) {
                settle::start(&kv, &record);
            }
        }
        sleep(HOLDER_PAUSE).await;
        kv.transactions.checked.lock().remove(&id);
    });
}

impl Serving<'_> {
    /// Runs beside a Prepare. The stored no releases it from the lock queue, and is then its result.
    pub(super) async fn vote_no_if_stalled(&self, call: &Call, prepare: &Prepare) -> Infallible {
        let (kv, id) = (self.kv, call.header.id);
        sleep(time_until_overdue(kv, call.header.clock)).await;
        loop {
            let stage = self.handle.lock_queue.stage_of(id).map(|stage| *stage.borrow());
            if stage == Some(Stage::Waiting)
                && !is_proceeding(kv, prepare.attempt.coordinator, id).await
            {
                // After a failure, the Prepare keeps its place until the next check.
                drop(message::serve(kv, &ask_instead_of(call, prepare)).await);
            }
            sleep(WAITER_PAUSE).await;
        }
    }
}

/// The Ask that the coordinator would send if this Prepare failed.
fn ask_instead_of(call: &Call, prepare: &Prepare) -> Call {
    let Part { keyspace, keys, spans } =
        Part::new(call.keyspace, prepare.part.keys().cloned().collect(), prepare.part.spans());
    Call {
        header: call.header.clone(),
        keyspace,
        step: Step::Ask { keys, spans, dropped: prepare.dropped },
        token: None,
        timeout: call.timeout,
        room: Room::Own,
        checks_reads: false,
    }
}

fn time_until_overdue(kv: &Kv, arrival: Timestamp) -> Duration {
    let age = kv.host.clock.estimate().ms().saturating_sub(arrival.ms());
    OVERDUE_AFTER.saturating_sub(Duration::from_millis(age))
}

async fn is_proceeding(kv: &Kv, coordinator: NodeId, id: OperationId) -> bool {
    if kv.cluster.node() == Ok(coordinator) {
        return kv.transactions.is_proceeding(&id);
    }
    monitor::confirms(kv, coordinator, Message::IsProceeding(id)).await
}
