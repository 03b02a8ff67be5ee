//! Passes a write through the [throttle](crate::host::throttle) of the node that accepts it. So a forwarded write
//! waits once, and before it holds anything that a read or a lock needs.

use latitude_range::{Op, ValueType};
use latitude_storage::Column;
use latitude_storage::key::base::value_key;
use latitude_types::{Error, Key, OperationKind, RangeId, Reason};
use tokio::time::Instant;

use crate::host::metrics::shedding::Cause;
use crate::host::stages::Stage;
use crate::host::throttle::Debtor;
use crate::kv::serve::Serving;

/// About what a row stores beside its key and value, in bytes.
const ROW_OVERHEAD: usize = 64;

impl Serving<'_> {
    /// Waits until the compactions of the range's voters allow the write.
    pub(super) async fn throttle(
        &self,
        kind: OperationKind,
        key: &Key,
        op: &Op,
    ) -> Result<(), Error> {
        let Some(debtor) = self.debtor(kind, op) else { return Ok(()) };
        let (host, began) = (&self.kv.host, Instant::now());
        let node = match debtor {
            Debtor::Own => self.handle.group.replica().node,
            Debtor::Peer(node) => node,
        };
        let id = self.request.id.map(|id| id.id);
        let until = self.end_of_queueing();
        let _waiting = Stage::Queue.begin();
        let (keyspace, bytes) = (self.handle.record.keyspace, self.stored_bytes(key, op));
        let passed = host.pass_throttle(debtor, keyspace, id, bytes, until).await;
        host.metrics.shedding.observe_delay(node, began.elapsed());
        passed.map_err(|retry_after| {
            host.metrics.shedding.count(Cause::CompactionDebt);
            let cause = Cause::CompactionDebt.description();
            let message = format!("the node sheds load, because {cause} on {node}: wait and retry");
            Error::new(Reason::TooManyRequests, message).retry_after(retry_after)
        })
    }

    /// The store whose limit applies to the write, if any.
    fn debtor(&self, kind: OperationKind, op: &Op) -> Option<Debtor> {
        let Self { kv, handle, .. } = *self;
        let is_exempt = handle.id() == RangeId::META || matches!(op, Op::Lock(_));
        let is_redirected = kind == OperationKind::Log && !handle.leads();
        // On a full disk only deletes get here, and compactions may need the space that they free.
        if is_exempt || is_redirected || kv.host.is_disk_full() {
            return None;
        }
        let configuration = handle.group.configuration();
        let configuration = configuration.borrow();
        kv.host.throttle.slowest(configuration.voters.iter().flatten().map(|voter| voter.node))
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
