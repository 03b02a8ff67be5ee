//! Keeps the moment of a scan on the nodes, for as long as a command needs it.

use std::time::Duration;

use latitude_client::{Keyspace, Scan};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// How often the moment is renewed while the output is blocked.
const RENEW_EVERY: Duration = Duration::from_secs(15);
/// A moment that is not released in this time expires by itself.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// The moment of an unfinished scan.
#[derive(Default)]
pub(in crate::commands) struct HeldMoment {
    next: Option<Scan>,
    renewal: JoinSet<()>,
}

impl HeldMoment {
    /// Renews the moment of `next` until it is dropped. A slow reader of the output can block this thread for any time.
    pub(in crate::commands) fn of(keyspace: &Keyspace, next: Option<&Scan>) -> Self {
        let (next, mut renewal) = (next.filter(|next| next.has_moment()).cloned(), JoinSet::new());
        if let Some(next) = next.clone() {
            let keyspace = keyspace.clone();
            renewal.spawn(async move {
                loop {
                    sleep(RENEW_EVERY).await;
                    // The next page reports a lasting failure.
                    drop(keyspace.keep_moment(&next).await);
                }
            });
        }
        Self { next, renewal }
    }

    /// Frees the moment of a command that stops early, as in `latitude export | head`.
    pub(in crate::commands) async fn release(&mut self, keyspace: &Keyspace) {
        self.renewal.abort_all();
        if let Some(next) = self.next.take() {
            drop(timeout(RELEASE_TIMEOUT, Box::pin(keyspace.release_moment(&next))).await);
        }
    }
}
