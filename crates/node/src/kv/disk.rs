//! Keeps requests from waiting for the disk, or from decoding large collections, on the runtime's threads.
//!
//! ```text
//!   read from memory ─┬─ complete ─────────────────────────────────────────────────▶ result
//!                     ├─ cache miss ─▶ read on a thread of the engine ─┬─ complete ─▶ result
//!                     └─ large ─┬──────────────────────────── large ───┘
//!                               └─▶ wait for a turn ─▶ read on such a thread ──────▶ result
//! ```
//!
//! Each pass is the whole read, from a new snapshot. Between two passes a request holds no row.

use std::sync::Arc;

use latitude_consensus::Base;
use latitude_range::{Allowance, Decoder};
use latitude_storage::{Lane, Tier, offload};
use latitude_types::{Error, Key, KeyspaceId, Reason};
use tokio::time::{Instant, timeout_at};

use crate::host::stages::Stage;
use crate::kv::Kv;
use crate::kv::request::Operation;
use crate::kv::serve::Serving;

/// The limits of one attempt to read.
#[derive(Clone, Copy)]
pub(crate) struct Pass<'a> {
    pub(crate) tier: Tier,
    pub(crate) decoder: Decoder<'a>,
}

impl Pass<'_> {
    /// A pass over many rows, on a background thread.
    pub(super) const BULK: Self = Self { tier: Tier::Bulk, decoder: Decoder::Unlimited };
}

/// The reason why a read needs another pass.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Obstacle {
    Miss,
    Large,
}

/// Runs a read, unless it needs the disk or has large collections.
pub(super) fn read_cached<T>(
    read: impl FnOnce(Pass<'_>) -> Result<T, Error>,
) -> Result<Result<T, Error>, Obstacle> {
    read_small(Tier::Cache, read)
}

fn read_small<T>(
    tier: Tier,
    read: impl FnOnce(Pass<'_>) -> Result<T, Error>,
) -> Result<Result<T, Error>, Obstacle> {
    let allowance = Allowance::default();
    match read(Pass { tier, decoder: Decoder::Limited(&allowance) }) {
        Err(_) if allowance.is_exceeded() => Err(Obstacle::Large),
        Err(error) if error.is_cache_miss => Err(Obstacle::Miss),
        result => Ok(result),
    }
}

impl Kv {
    /// Runs the later passes of a read, which must have no side effects.
    pub(super) async fn read_again<T: Send + 'static>(
        &self,
        keyspace: KeyspaceId,
        obstacle: Obstacle,
        mut read: impl Fn(Pass<'_>) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let engine = &*self.host.engine;
        if obstacle == Obstacle::Miss {
            let job = move || (read_small(Tier::Disk, &read), read);
            match offload(engine, Lane::Foreground, job).await {
                (Ok(result), _) => return result,
                (Err(_), returned) => read = returned,
            }
        }
        let rows = Arc::clone(&self.shared_rows);
        let job = move || read(Pass { tier: Tier::Disk, decoder: Decoder::Shared(&rows) });
        self.host.heavy_work.run(keyspace, job).await
    }
}

impl Serving<'_> {
    /// Runs a read of the base, which must have no side effects. If it misses the cache or finds large collections,
    /// runs it again on a thread of the engine.
    pub(crate) async fn read_base<T: Send + 'static>(
        &self,
        read: impl Fn(&Serving<'_>, Pass<'_>) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let obstacle = match self.query().is_some() || self.reads_part_of_large_row() {
            true => Obstacle::Large,
            false => match read_cached(|pass| read(self, pass)) {
                Ok(result) => return result,
                Err(obstacle) => obstacle,
            },
        };
        // Boxed, so that the future of a cached read stays small.
        Box::pin(self.read_base_again(obstacle, read)).await
    }

    /// Whether it reads a part of a row that was large at the last read. A first pass would copy that row in vain.
    fn reads_part_of_large_row(&self) -> bool {
        let Operation::Get { key } = &self.request.operation else { return false };
        self.request.part.is_some()
            && self.kv.shared_rows.last_of(self.handle.record.keyspace, key).is_some()
    }

    /// The passes of [`Self::read_base`] that follow an obstacle.
    pub(super) async fn read_base_again<T: Send + 'static>(
        &self,
        obstacle: Obstacle,
        read: impl Fn(&Serving<'_>, Pass<'_>) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (kv, handle, request) = (self.kv.clone(), self.handle.clone(), self.request.clone());
        let (started, give_up) = (self.started, self.give_up_at());
        let _waiting = Stage::Disk.begin();
        let read = move |pass: Pass<'_>| {
            // A queue behind a slow disk must not fill with reads that no client waits for.
            if Instant::now() >= give_up {
                return Err(deadline_passed());
            }
            read(&Serving { kv: &kv, handle: &handle, request: &request, started }, pass)
        };
        if self.query().is_some() {
            return self.in_background(move || read(Pass::BULK)).await?;
        }
        let again = self.kv.read_again(self.handle.record.keyspace, obstacle, read);
        timeout_at(give_up, again).await.unwrap_or_else(|_| Err(deadline_passed()))
    }

    /// Takes a snapshot of the part of the base that the request reads.
    pub(crate) fn base<'p>(&'p self, pass: Pass<'p>) -> Base<'p> {
        let key: Option<&Key> = match &self.request.operation {
            Operation::Get { key } | Operation::Write { key, transaction: None, .. } => Some(key),
            Operation::Write { .. } | Operation::GetMany { .. } | Operation::Scan(_) => None,
        };
        self.base_of(key, pass)
    }

    /// Takes a snapshot of the whole base.
    pub(crate) fn whole_base<'p>(&'p self, pass: Pass<'p>) -> Base<'p> {
        self.base_of(None, pass)
    }

    fn base_of<'p>(&'p self, key: Option<&Key>, Pass { tier, decoder }: Pass<'p>) -> Base<'p> {
        let base = self.handle.group.base(key).decoding(decoder);
        if tier == Tier::Cache { base } else { base.in_tier(tier) }
    }
}

fn deadline_passed() -> Error {
    let message = "the deadline passed while the read waited for this node's disk, or for other reads of large \
                   collections: retry, or use a longer timeout";
    Error::new(Reason::DeadlineExceeded, message)
}

#[cfg(test)]
mod tests {
    use latitude_storage::Kind;

    use super::*;
    use crate::kv::serve::internal;

    #[test]
    fn only_a_miss_repeats_a_read() {
        let read = |kind| {
            let error = latitude_storage::Error::new(kind, "the row");
            read_cached::<()>(|_| Err(internal(error.into()))).map(|read| read.unwrap_err().reason)
        };
        assert_eq!(read(Kind::Miss), Err(Obstacle::Miss));
        assert_eq!(read(Kind::Io), Ok(Reason::Internal));
        assert_eq!(read(Kind::Corrupt), Ok(Reason::ReplicaQuarantined));
    }
}
