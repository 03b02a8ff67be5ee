//! Rejects the writes that add data while this node's disk is full. Their kind decides, because even a shorter value
//! takes space until a compaction.

use std::time::Duration;

use latitude_probe::Mark;
use latitude_types::{Error, OperationKind, RangeId, Reason};

use crate::kv::serve::Serving;

impl Serving<'_> {
    /// Whether the disk is full, and the write needs space on it.
    pub(super) fn lacks_free_space(&self, kind: OperationKind) -> bool {
        let Self { kv, handle, request, .. } = *self;
        // The error would end the search for the leader, which may have space.
        let is_redirected = || kind == OperationKind::Log && !handle.leads();
        // Allow writes that free space. Also allow the meta range, where keyspaces are dropped.
        kv.host.is_disk_full()
            && handle.id() != RangeId::META
            && request.operation.adds_data()
            && !is_redirected()
    }

    /// Rejects a write that [lacks space](Self::lacks_free_space), unless it was applied before.
    pub(super) async fn reject_unless_retry(&self, kind: OperationKind) -> Result<(), Error> {
        if let Some(write) = self.request.id {
            if kind == OperationKind::Log {
                // The first copy may be in flight. If it is stuck, the full disk is the more useful error.
                drop(self.apply_earlier_entries(self.short_deadline()).await);
            }
            if self.has_first_copy(write.id).await? {
                return Ok(());
            }
        }
        if kind == OperationKind::Log {
            self.hand_over().await?;
        }
        if !self.lacks_free_space(kind) {
            return Ok(());
        }
        Mark::DiskFull.hit();
        let problem = self.kv.host.disk_problem();
        let message =
            format!("{problem}: it accepts only reads and deletes until the disk has room");
        Err(Error::new(Reason::DiskFull, message).retry_after(Duration::from_secs(1)))
    }
}
