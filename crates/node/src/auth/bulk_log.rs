//! The lines of the access log for bulk reads and deletions.
//!
//! An export or the deletion of a prefix is many ordinary requests. So the node counts every key that a client reads or
//! deletes, and the [`ledger`] joins the requests into lines. No field of a request exempts it from that count.

mod ledger;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use self::ledger::Ledger;
pub(crate) use self::ledger::{Keys, Line, Operation, Part, Served};
use crate::auth::access::Principal;
use crate::auth::{Auth, access_log};

/// How often pending lines are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(crate) struct BulkLog {
    ledger: Mutex<Ledger>,
    /// Wakes the task when the first line becomes pending.
    has_pending: Notify,
}

impl BulkLog {
    /// Counts a request of a client. Its keyspace must exist, which bounds the ledger.
    pub(crate) fn count(&self, principal: &Principal, served: &Served<'_>) {
        let mut ledger = self.ledger.lock();
        let was_pending = ledger.has_pending();
        let line = ledger.count(principal.name(), principal.address(), served, Instant::now());
        if !was_pending && ledger.has_pending() {
            self.has_pending.notify_one();
        }
        drop(ledger);
        line.iter().for_each(access_log::bulk);
    }

    /// Writes all pending lines, because the node stops.
    pub(crate) fn flush(&self) {
        let lines = self.ledger.lock().take_all(Instant::now());
        lines.iter().for_each(access_log::bulk);
    }
}

/// Writes each pending line when it is due, until the node stops.
pub(super) async fn run(auth: Arc<Auth>) {
    let BulkLog { ledger, has_pending } = &auth.bulk_log;
    loop {
        has_pending.notified().await;
        while ledger.lock().has_pending() {
            sleep(CHECK_INTERVAL).await;
            let lines = ledger.lock().take_due(Instant::now());
            lines.iter().for_each(access_log::bulk);
        }
    }
}
