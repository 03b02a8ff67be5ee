//! Rate limits for applications.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use latitude_rpc::pb::v1;
use latitude_types::{Allowance, Error, Rate, Reason, Result};
use tokio::time::{Instant, sleep, timeout_at};

use crate::api::client::IntoRead;
use crate::api::keyspace::Keyspace;
use crate::api::run::STARTUP_GRACE;
use crate::api::trace::CallTrace;
use crate::net::link::{Link, attempt_timeout, opening_timeout};
use crate::net::race::race;

const RETRY_INTERVAL: Duration = Duration::from_millis(50);

impl Keyspace {
    /// Takes tokens from a cluster-wide rate limit. Calls with the same keyspace, key and rate share one
    /// token bucket. The value stored under the key is not affected.
    ///
    /// A refusal is not an error: check [`Allowance::is_allowed`]. If a node fails during the call, the
    /// client retries on another node, and the tokens may be counted twice.
    ///
    /// ```no_run
    /// # async fn example(keyspace: latitude_client::Keyspace) -> latitude_client::Result<()> {
    /// let allowance = keyspace.take_tokens("api/ada", latitude_client::Rate::per_second(100, 20), 1).await?;
    /// if let Some(wait) = allowance.retry_after {
    ///     println!("too many requests: wait {wait:?}");
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn take_tokens(
        &self,
        key: impl AsRef<[u8]>,
        rate: Rate,
        tokens: u64,
    ) -> Result<Allowance> {
        if tokens == 0 {
            return Err(Error::new(Reason::ArgumentInvalid, "take at least one token"));
        }
        let (keyspace, key) = (self.name().to_owned(), Bytes::copy_from_slice(key.as_ref()));
        let request = v1::TakeRequest { keyspace, key, rate: Some(rate.into()), tokens };
        let trace = CallTrace::of_take(self);
        let taken = self.retry_take(&request, trace.as_deref()).await;
        if let Some(trace) = trace {
            trace.end(taken.as_ref().err());
        }
        taken
    }

    async fn retry_take(
        &self,
        request: &v1::TakeRequest,
        trace: Option<&CallTrace>,
    ) -> Result<Allowance> {
        let started = Instant::now();
        let deadline = self.deadline(started);
        let mut last = Error::new(Reason::DeadlineExceeded, "no node replied before the deadline");
        let mut failed = None;
        while let Ok(taken) = timeout_at(deadline, self.try_take(request, &mut failed, trace)).await
        {
            last = match taken {
                Ok(reply) => {
                    // A client that only takes tokens looks up no range, and would know only its seeds.
                    self.client().inner.routes.lock().add_keyspace(self.name());
                    self.client().inner.node_poller.lock().start();
                    return Ok(reply.into());
                }
                Err(error) => error,
            };
            let is_down =
                started.elapsed() >= STARTUP_GRACE && self.client().inner.nothing_listens();
            let jitter = self.client().inner.jittered(RETRY_INTERVAL, RETRY_INTERVAL);
            let wait = last.retry_after.unwrap_or_default() + jitter;
            if !last.is_retryable() || is_down || Instant::now() + wait >= deadline {
                break;
            }
            sleep(wait).await;
        }
        Err(last.into_read())
    }

    /// Sends the request to the nearest responsive node. Avoids the node of the `previous` attempt if
    /// possible.
    async fn try_take(
        &self,
        request: &v1::TakeRequest,
        previous: &mut Option<Arc<Link>>,
        trace: Option<&CallTrace>,
    ) -> Result<v1::TakeReply> {
        let mut links = self.client().inner.candidate_links()?;
        links.sort_by_key(|link| {
            previous.as_ref().is_some_and(|previous| Arc::ptr_eq(previous, link))
        });
        let mut link = &links[0];
        if link.round_trip().is_none() {
            let mut hellos = Vec::new();
            for link in &links {
                let timeout = self.client().inner.transport.contact_timeout(opening_timeout(link));
                hellos.push(async move { link.hello(timeout).await.map(|_| link) });
            }
            link = race(hellos).await.map_err(|mut failures| failures.remove(0))?;
        }
        *previous = Some(Arc::clone(link));
        if let Some(trace) = trace {
            trace.on_attempt(link, None);
        }
        // The node may have to wait for the limit's home node.
        link.take(request.clone(), attempt_timeout(link, 1)).await
    }
}
