//! Bounds the bytes of the large log writes that a leader has in flight.
//!
//! The budget of the [proposers](crate::replica::proposer) shrinks entries, but an entry holds at least one write. So
//! each busy range would keep two large writes in flight, and every other write would wait for them on the links and
//! at the disks. Instead they wait here for a [turn](crate::host::turns), before they hold anything.

use std::time::Duration;

use latitude_types::{Error, Reason};
use tokio::sync::oneshot;
use tokio::time::{timeout, timeout_at};

use crate::host::Host;
use crate::host::metrics::shedding::Cause;
use crate::host::stages::Stage;
use crate::host::turns::Turns;
use crate::kv::serve::Serving;
use crate::replica::proposer::has_budget;

/// A write with more bytes of values is large.
const SMALL_BYTES_MAX: usize = 64 << 10;
/// Large writes get this many times the budget for entries, so that one range can still fill its entries in flight.
const BUDGETS: usize = 3;
/// A slower write probably waits for a lock or a replica. It causes no work then, so its turn ends.
const TURN_MAX: Duration = Duration::from_millis(500);

/// Ends a write's turn when it is dropped.
pub(super) type EndsTurn = oneshot::Sender<()>;

/// The queues of a node's large writes. A permit stands for one byte.
pub(crate) fn turns(host: &Host) -> Turns {
    Turns::new(BUDGETS * host.config.limits.entry_budget_bytes)
}

impl Serving<'_> {
    /// The bytes of a log write's values, if it needs a turn.
    pub(super) fn bytes_of_large_write(&self) -> Option<usize> {
        let Self { kv, handle, request, .. } = *self;
        let bytes = request.operation.writes().map(|(_, op, _)| op.traits().data_len).sum();
        let is_large = bytes > SMALL_BYTES_MAX;
        (is_large && handle.leads() && has_budget(&handle.group, &kv.cluster.peers))
            .then_some(bytes)
    }

    /// Waits until the node has room for a large write.
    pub(super) async fn take_turn(&self, bytes: usize) -> Result<EndsTurn, Error> {
        let (host, until) = (&self.kv.host, self.end_of_queueing());
        let _waiting = Stage::Queue.begin();
        let turn = self.kv.large_writes.take_many(self.handle.record.keyspace, bytes);
        let Ok(turn) = timeout_at(until, turn).await else {
            host.metrics.shedding.count(Cause::QueueDelay);
            let message = "the node sheds load, because large writes arrive faster than it can store them: \
                           send fewer at once, or use a longer timeout";
            return Err(Error::new(Reason::TooManyRequests, message).retry_after(TURN_MAX));
        };
        let (ends_turn, ended) = oneshot::channel();
        host.tasks.spawn("large write", async move {
            let _ = timeout(TURN_MAX, ended).await;
            drop(turn);
        });
        Ok(ends_turn)
    }
}
