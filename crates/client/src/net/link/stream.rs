//! The event loop of a link: it opens the stream, and opens it again when it breaks.
//!
//! Until that succeeds, it rejects new commands, so that callers try another node immediately.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use latitude_rpc::pb::v1;
use latitude_types::{Error, Reason, Result};
use rand::RngExt;
use rand::rngs::SmallRng;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tracing::debug;

use super::flight::Job;
use super::pump::{Pump, Stream};
use super::{Contact, Shared, client};
use crate::net::version::skip_old;

const RECONNECT_WAIT_MIN: Duration = Duration::from_millis(50);
const RECONNECT_WAIT_MAX: Duration = Duration::from_secs(1);
/// After this many consecutive failures, a link stops reconnecting until the next command.
const RECONNECTS_MAX: u32 = 30;

/// The event loop. Ends when the link is dropped.
pub(super) async fn run(
    shared: Arc<Shared>,
    mut jobs: mpsc::UnboundedReceiver<Job>,
    mut rng: SmallRng,
) {
    loop {
        let mut pump = Pump::new(&shared);
        // Stay idle until a command arrives.
        let Some(job) = jobs.recv().await else { return };
        pump.enqueue(job);
        let mut failure = match shared.open().await {
            Ok(stream) => match pump.run(stream, &mut jobs).await {
                Some(failure) => failure,
                None => return,
            },
            Err(failure) => failure,
        };
        pump.fail(&failure);

        let mut failed = 0;
        while failed < RECONNECTS_MAX {
            debug!(address = shared.address, %failure, "connection lost");
            shared.suspect.store(true, Ordering::Relaxed);
            shared.renew();
            let wait = (RECONNECT_WAIT_MIN * 2u32.pow(failed.min(8))).min(RECONNECT_WAIT_MAX);
            let wait = wait.mul_f64(rng.random_range(0.5..1.0));
            let reopen = async {
                sleep(wait).await;
                shared.open().await
            };
            tokio::pin!(reopen);
            let reopened = loop {
                tokio::select! {
                    biased;
                    reopened = &mut reopen => break reopened,
                    job = jobs.recv() => match job {
                        Some(job) => job.refuse(&failure),
                        None => return,
                    },
                }
            };
            failure = match reopened {
                Ok(stream) => {
                    failed = 0;
                    let mut pump = Pump::new(&shared);
                    let Some(failure) = pump.run(stream, &mut jobs).await else { return };
                    pump.fail(&failure);
                    failure
                }
                Err(failure) => {
                    failed += 1;
                    failure
                }
            };
        }
        // Stop reconnecting. The next command for this node tries again.
        shared.suspect.store(false, Ordering::Relaxed);
    }
}

impl Shared {
    /// Opens the stream. It carries no command yet, so the check runs concurrently and costs no extra round
    /// trip.
    async fn open(&self) -> Result<Stream> {
        // Buffers one frame. Commands that arrive while the connection is busy are batched into the next.
        let (outgoing, mut frames) = mpsc::channel(1);
        // Sent before any command, so that the node also reports the progress of the first one.
        let first = v1::CommandFrame { commands: Vec::new(), report_progress: true };
        outgoing.try_send(first).expect("the channel is new");
        let frames = futures::stream::poll_fn(move |cx| frames.poll_recv(cx));
        let connection = self.connection();
        let mut client = client(&connection);
        let timeout = self.transport.open_timeout();
        let checked = self.check(&connection, timeout);
        let opened = self.unary(&connection, timeout, client.stream(frames));
        let ((), incoming) = futures::future::try_join(checked, opened).await.map_err(skip_old)?;
        let node = connection.node().ok_or_else(|| {
            let message = format!("the node at {} has not joined the cluster", self.address);
            Error::new(Reason::Unreachable, message)
        })?;
        *self.contact.lock() = Contact::Node(node);
        Ok(Stream { connection, node, outgoing, incoming })
    }
}
