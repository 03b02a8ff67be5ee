//! Per-user rate limits, and the response headers that report them.
//!
//! A command is counted on the node that receives it from the client, before any other work. The bytes of its
//! result are counted afterwards, and delay later commands.

use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderMap;
use latitude_directory::User;
use latitude_rpc::pb::v1;
use latitude_types::{Error, Rate, Reason};

use super::Auth;
use crate::auth::access::Principal;
use crate::auth::limiter::{self, Limit, LimitKind};
use crate::cluster::Cluster;

/// Calls other than commands have a separate bucket with at least this rate, so that a client with a small
/// limit does not spend it on range lookups, and does not lose its locks when it has spent it on reads.
const CALLS_MIN: Rate = Rate::per_second(100, 100);

/// The limits of one user.
pub(crate) struct Quota {
    user: String,
    operations: Option<Limit>,
    bytes: Option<Limit>,
}

impl Quota {
    /// The limits of a caller, if it has any.
    pub(crate) fn of(cluster: &Cluster, principal: &Principal) -> Option<Self> {
        let name = principal.user()?;
        let directory = cluster.catalog.current();
        let User { operations, bytes, .. } = directory.users().user(name)?;
        let limit = |of, rate: Option<Rate>| rate.map(|rate| Limit::new(of, name.as_bytes(), rate));
        (operations.is_some() || bytes.is_some()).then(|| Self {
            user: name.to_owned(),
            operations: limit(LimitKind::Operations, *operations),
            bytes: limit(LimitKind::Bytes, *bytes),
        })
    }

    /// Counts a request: one operation for each of its `keys`, and its `bytes`.
    pub(crate) async fn admit(
        &self,
        auth: &Arc<Auth>,
        keys: usize,
        bytes: usize,
    ) -> Result<(), Error> {
        let operation = self.take(auth, self.operations.as_ref(), keys as u64, "operations");
        let bytes = self.take(auth, self.bytes.as_ref(), bytes as u64, "bytes");
        // In sequence, so that requests rejected by the first limit do not drain the second.
        operation.await?;
        bytes.await
    }

    /// The most keys for a command whose size the node chooses: those of one second.
    pub(crate) fn keys_at_once(&self) -> u64 {
        let of = |rate: Rate| rate.tokens_in(Duration::from_secs(1)).min(rate.burst()).max(1);
        self.operations.as_ref().map_or(u64::MAX, |limit| of(limit.rate))
    }

    /// Counts a call that is not a command, or the renewal or release of a lock.
    pub(crate) async fn admit_call(&self, auth: &Arc<Auth>) -> Result<(), Error> {
        let is_higher = |rate: &Rate| rate.tokens_in(Duration::from_secs(1)) > CALLS_MIN.count();
        let rate = self.operations.as_ref().map(|limit| limit.rate).filter(is_higher);
        let limit = Limit::new(LimitKind::Calls, self.user.as_bytes(), rate.unwrap_or(CALLS_MIN));
        self.take(auth, Some(&limit), 1, "calls").await
    }

    /// Counts the bytes of a result.
    pub(crate) fn charge(&self, auth: &Arc<Auth>, reply: &v1::Reply) {
        if let Some(result) = &reply.result {
            let read = if let v1::reply::Result::Scan(page) = result { page.bytes_read } else { 0 };
            self.charge_bytes(auth, result.encoded_len().max(read as usize));
        }
    }

    /// Counts bytes that were already read.
    pub(crate) fn charge_bytes(&self, auth: &Arc<Auth>, bytes: usize) {
        if let Some(limit) = &self.bytes {
            // Cannot fail: the table has no cap on user limits.
            let _ = limiter::charge(auth, limit, bytes as u64);
        }
    }

    /// Whether the limit of bytes is out of debt. Takes one byte if it is.
    pub(crate) async fn has_bytes(&self, auth: &Arc<Auth>) -> Result<bool, Error> {
        let Some(limit) = &self.bytes else { return Ok(true) };
        Ok(limiter::take(auth, limit, 1).await?.is_allowed())
    }

    /// Reports the remaining operations to the client, or the remaining bytes if operations are unlimited.
    pub(crate) fn add_headers(&self, auth: &Auth, headers: &mut HeaderMap) {
        let Some(limit) = self.operations.as_ref().or(self.bytes.as_ref()) else { return };
        let Ok(left) = limiter::estimate(auth, limit) else { return };
        let reset = left.reset_after.as_millis().div_ceil(1000) as u64;
        headers.insert("x-ratelimit-limit", limit.rate.burst().into());
        headers.insert("x-ratelimit-remaining", left.remaining.into());
        headers.insert("x-ratelimit-reset", reset.into());
    }

    async fn take(
        &self,
        auth: &Arc<Auth>,
        limit: Option<&Limit>,
        tokens: u64,
        of: &str,
    ) -> Result<(), Error> {
        let Some(limit) = limit else { return Ok(()) };
        let Some(wait) = limiter::take(auth, limit, tokens).await?.retry_after else {
            return Ok(());
        };
        let message = format!("user {:?} has reached its limit of {of}, {}", self.user, limit.rate);
        Err(Error::new(Reason::RateLimited, message).retry_after(wait))
    }
}
