//! Delays the reply to a write until `ack_replicas` replicas have it on disk.

use std::time::Duration;

use latitude_types::{Error, NodeId, Outcome, Reason};
use tokio::time::{Instant, sleep};

use crate::host::stages::Stage;
use crate::kv::serve::Serving;

/// How often to check which replicas beyond the quorum have a log entry on disk.
const POLL_EVERY: Duration = Duration::from_millis(5);

impl Serving<'_> {
    /// Rejects a write that requires more replicas than the range has, before it has any effect.
    pub(crate) fn check_ack_replicas(&self) -> Result<(), Error> {
        let replicas = self.handle.replica_count();
        if self.request.ack_replicas <= replicas {
            return Ok(());
        }
        let message = format!(
            "the write requires acknowledgements from {} replicas, but range {} has only {replicas}",
            self.request.ack_replicas,
            self.handle.id()
        );
        Err(Error::new(Reason::ArgumentInvalid, message))
    }

    /// Waits until enough nodes have a completed write on disk, and returns them.
    ///
    /// # Errors
    /// [`Reason::DeadlineExceeded`] with an unknown outcome: the write took effect, but is on too few disks.
    pub(crate) async fn wait_for_acks(
        &self,
        holders: impl Fn() -> Vec<NodeId>,
    ) -> Result<Vec<NodeId>, Error> {
        let wanted = self.request.ack_replicas;
        let deadline = self.give_up_at();
        let mut told = self.kv.streams.reports();
        loop {
            let holding = holders();
            if holding.len() >= wanted {
                return Ok(holding);
            }
            if Instant::now() >= deadline {
                let on: Vec<_> = holding.iter().map(ToString::to_string).collect();
                let message = format!(
                    "the write took effect and is on disk at {}, but not yet at the {wanted} \
                     replicas required: retry with the same id to wait for them",
                    on.join(", ")
                );
                let error = Error::new(Reason::DeadlineExceeded, message);
                return Err(Error { outcome: Outcome::Unknown, ..error });
            }
            let _waiting = Stage::Quorum.begin();
            tokio::select! {
                _ = told.changed() => {}
                () = sleep(POLL_EVERY) => {}
            }
        }
    }
}
