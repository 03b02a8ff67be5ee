//! Gets a write its credit from each limit of the [write queue](crate::host::write_queue) that applies to it.
//!
//! A write waits only on the node that accepts it, so a forwarded one waits once.

use std::time::Duration;

use latitude_range::{Op, ValueType};
use latitude_storage::Column;
use latitude_storage::key::base::value_key;
use latitude_types::{Error, Key, OperationKind, RangeId, Reason};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use crate::host::metrics::shedding::Cause;
use crate::host::priority::Priority;
use crate::host::stages::Stage;
use crate::host::throttle::Debtor;
use crate::host::write_queue::{Arrival, Limit};
use crate::kv::serve::Serving;
use crate::replica::proposer::travel_time;

/// About what a row stores beside its key and value, in bytes.
const ROW_OVERHEAD: usize = 64;
/// A write with more bytes of values is large.
const SMALL_BYTES_MAX: usize = 64 << 10;
/// A large write that travels for this long needs half of its credit. With a shorter time, `bench neighbours --wide-area`
/// shows long delays, and with a longer one it shows a lower rate in a single range.
const HALF_CREDIT_AT: Duration = Duration::from_millis(150);
/// A slower large write probably waits for a lock or a replica. It causes no work then, so it returns its credit.
const LOAN_MAX: Duration = Duration::from_millis(500);

/// Returns the credit of a large write when it is dropped.
pub(super) type Loan = oneshot::Sender<()>;

impl Serving<'_> {
    /// Whether a limit may apply to the write.
    pub(super) fn may_need_credit(&self, kind: OperationKind) -> bool {
        let Self { kv, handle, request, .. } = *self;
        (kv.host.write_queue.has_backlog() || self.bytes_of_large_write(kind).is_some())
            && request.priority == Priority::Normal
            && handle.id() != RangeId::META
            // A follower passes a log write to its leader.
            && (kind != OperationKind::Log || handle.leads())
    }

    /// Waits for each limit in order, until the one deadline of the write's queues.
    pub(super) async fn wait_for_credit(
        &self,
        kind: OperationKind,
        key: &Key,
        op: &Op,
    ) -> Result<Option<Loan>, Error> {
        let Self { kv, handle, request, .. } = *self;
        let (id, time) = (request.id.map(|id| id.id), kv.host.clock.estimate());
        let write = Arrival { keyspace: handle.record.keyspace, id, time };
        let _waiting = Stage::Queue.begin();
        if let Some(debtor) = self.debtor() {
            self.wait_for_compactions(debtor, write, self.stored_bytes(key, op)).await?;
        }
        if kind != OperationKind::Log {
            kv.streams.wait_for_folds(handle.id(), write, key, op, self.end_of_queueing()).await;
        }
        match self.bytes_of_large_write(kind) {
            Some(bytes) => self.wait_for_large_writes(write, bytes).await.map(Some),
            None => Ok(None),
        }
    }

    async fn wait_for_compactions(
        &self,
        debtor: Debtor,
        write: Arrival,
        bytes: u64,
    ) -> Result<(), Error> {
        let (host, began) = (&self.kv.host, Instant::now());
        let node = match debtor {
            Debtor::Own => self.handle.group.replica().node,
            Debtor::Peer(node) => node,
        };
        let passed = host.pass_throttle(debtor, write, bytes, self.end_of_queueing()).await;
        host.metrics.shedding.observe_delay(node, began.elapsed());
        passed.map_err(|retry_after| {
            host.metrics.shedding.count(Cause::CompactionDebt);
            let cause = Cause::CompactionDebt.description();
            let message = format!("the node sheds load, because {cause} on {node}: wait and retry");
            Error::new(Reason::TooManyRequests, message).retry_after(retry_after)
        })
    }

    /// The budget of the [proposers](crate::replica::proposer) shrinks entries, but an entry holds at least one write. So
    /// each busy range would keep several large writes in flight, and every other write would wait for them on the links
    /// and at the disks.
    async fn wait_for_large_writes(&self, write: Arrival, bytes: usize) -> Result<Loan, Error> {
        let Self { kv, handle, .. } = *self;
        let travels = travel_time(&handle.group, &kv.cluster.peers);
        let bytes = bytes as f64 / (1.0 + travels.div_duration_f64(HALF_CREDIT_AT));
        let mut ticket = kv.host.write_queue.enter(Limit::LargeWrites, write, bytes as u64);
        if !ticket.wait(self.end_of_queueing()).await {
            kv.host.metrics.shedding.count(Cause::QueueDelay);
            let message = "the node sheds load, because large writes arrive faster than it can store them: \
                           send fewer at once, or use a longer timeout";
            return Err(Error::new(Reason::TooManyRequests, message).retry_after(LOAN_MAX));
        }
        let (loan, ended) = oneshot::channel();
        kv.host.tasks.spawn("large write", async move {
            let _ = timeout(LOAN_MAX, ended).await;
            drop(ticket);
        });
        Ok(loan)
    }

    /// The bytes of a log write's values, if it is large.
    fn bytes_of_large_write(&self, kind: OperationKind) -> Option<usize> {
        let bytes = self.request.operation.writes().map(|(_, op, _)| op.traits().data_len).sum();
        (kind == OperationKind::Log && bytes > SMALL_BYTES_MAX).then_some(bytes)
    }

    /// The store whose compactions limit the write, if any.
    fn debtor(&self) -> Option<Debtor> {
        let host = &self.kv.host;
        // On a full disk only deletes get here, and compactions may need the space that they free.
        if host.is_disk_full() {
            return None;
        }
        let configuration = self.handle.group.configuration();
        let configuration = configuration.borrow();
        host.throttle.slowest(configuration.voters.iter().flatten().map(|voter| voter.node))
    }

    /// About how many bytes the write adds to a store.
    fn stored_bytes(&self, key: &Key, op: &Op) -> u64 {
        let record = &self.handle.record;
        let rewritten = match record.value_type {
            ValueType::Register | ValueType::Counter | ValueType::Flag => 0,
            // A collection is rewritten whole. It is in memory if it is written often.
            ValueType::Siblings | ValueType::Set | ValueType::Map => {
                let row_key = value_key(record.keyspace, key);
                let row = self.kv.host.engine.get_cached(Column::Base, &row_key);
                row.ok().flatten().map_or(0, |row| row.len())
            }
        };
        // The writes of a transaction are an extension.
        let extensions = self.request.operation.extensions();
        let extended: usize = extensions.iter().map(|extension| extension.body.len()).sum();
        (ROW_OVERHEAD + key.as_bytes().len() + op.traits().data_len + extended + rewritten) as u64
    }
}
