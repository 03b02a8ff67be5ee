//! A store that is deleted or replaced while the node runs.
//!
//! The node keeps running, because its open files may hold the last copy of a range. But its syncs no longer make
//! anything durable, so every acknowledgement must pass one of these checks after its sync.

use std::sync::Arc;
use std::time::Duration;

use latitude_types::{Error, Outcome, Reason};

use super::Host;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Checks the store's files until the node stops.
pub(super) fn watch(host: &Arc<Host>) {
    let (watched, mut is_logged) = (Arc::clone(host), false);
    host.tasks.every("store files", CHECK_INTERVAL, move || {
        if let Err(error) = watched.engine.check_files() {
            tracing::warn!(%error, "cannot check that the store's files still exist");
        }
        if !is_logged && let Some(reason) = watched.store_removal() {
            tracing::error!(%reason, "the store is quarantined");
            is_logged = true;
        }
    });
}

impl Host {
    pub(crate) fn is_store_removed(&self) -> bool {
        self.engine.removal().is_some()
    }

    /// The evidence and the remedy, if the store was removed.
    pub(crate) fn store_removal(&self) -> Option<String> {
        Some(format!(
            "the store was deleted or replaced ({}), so the node accepts no writes and does not vote. If it has the \
             last replica of a range, do not stop it before `latitude export` has saved the rows. Then start it with \
             an empty store, or with its own if that was only moved",
            self.engine.removal()?
        ))
    }

    /// Fails with this outcome if the store was removed.
    pub(crate) fn require_store(&self, outcome: Outcome) -> Result<(), Error> {
        match self.store_removal() {
            Some(reason) => {
                Err(Error { outcome, ..Error::new(Reason::ReplicaQuarantined, reason) })
            }
            None => Ok(()),
        }
    }
}
