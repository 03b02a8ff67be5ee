//! Keeps requests from waiting for the disk on the runtime's threads.
//!
//! ```text
//!   read from memory ─ complete ─▶ result
//!          └─ cache miss ─▶ the whole read again, from a new snapshot, on a thread of the engine
//! ```

use latitude_consensus::Base;
use latitude_storage::{Lane, Tier, offload};
use latitude_types::{Error, Key, Reason};
use tokio::time::{Instant, timeout_at};

use crate::host::stages::Stage;
use crate::kv::request::Operation;
use crate::kv::serve::Serving;

impl Serving<'_> {
    /// Runs a read of the base, which must have no side effects. If it misses the cache, runs it again on a
    /// thread that may wait for the disk.
    pub(crate) async fn read_base<T: Send + 'static>(
        &self,
        read: impl Fn(&Serving<'_>, Tier) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        if self.query().is_none() {
            match read(self, Tier::Cache) {
                // A miss is an internal error. The second attempt reproduces any other one.
                Err(error) if error.reason == Reason::Internal => {}
                result => return result,
            }
        }
        // Boxed, so that the future of a cached read stays small.
        Box::pin(self.read_from_disk(read)).await
    }

    async fn read_from_disk<T: Send + 'static>(
        &self,
        read: impl Fn(&Serving<'_>, Tier) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (kv, handle, request) = (self.kv.clone(), self.handle.clone(), self.request.clone());
        let (started, give_up) = (self.started, self.give_up_at());
        let _waiting = Stage::Disk.begin();
        let tier = if self.query().is_some() { Tier::Bulk } else { Tier::Disk };
        let job = move || {
            let serving = Serving { kv: &kv, handle: &handle, request: &request, started };
            // A queue behind a slow disk must not fill with reads that no client waits for.
            (Instant::now() < give_up).then(|| read(&serving, tier))
        };
        let result = match tier {
            Tier::Bulk => self.in_background(job).await?,
            _ => timeout_at(give_up, offload(&*self.kv.host.engine, Lane::Foreground, job))
                .await
                .ok()
                .flatten(),
        };
        result.unwrap_or_else(|| {
            let message = "the deadline passed during a read from this node's disk: retry, or use a longer timeout";
            Err(Error::new(Reason::DeadlineExceeded, message))
        })
    }

    /// Takes a snapshot of the part of the base that the request reads.
    pub(crate) fn base(&self, tier: Tier) -> Base<'_> {
        let key: Option<&Key> = match &self.request.operation {
            Operation::Get { key } | Operation::Write { key, .. } => Some(key),
            Operation::GetMany { .. } | Operation::Scan(_) => None,
        };
        let base = self.handle.group.base(key);
        if tier == Tier::Cache { base } else { base.in_tier(tier) }
    }
}
