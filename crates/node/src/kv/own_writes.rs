//! Makes a strict or sequential operation see its session's local writes (contract 1.2 rule 4). They are
//! folded before it, unless the base is known to have them. An operation without a session sees the local
//! writes of the node that received it.

use std::sync::Arc;
use std::time::Duration;

use latitude_consistency::Token;
use latitude_directory::KeyspaceRecord;
use latitude_probe::Mark;
use latitude_range::has_folded;
use latitude_rpc::ATTEMPT_TIMEOUT_MIN;
use latitude_types::{Error, NodeId, OriginTimestamps, RangeId, Reason, RoutingKey};
use tokio::time::{Instant, timeout, timeout_at};

use super::Kv;
use crate::host::stages::Stage;
use crate::kv::read::ahead::following_ranges;
use crate::kv::request::Request;
use crate::kv::serve::Serving;

/// How long to wait for a proposed fold before proposing it again.
const REPROPOSE_AFTER: Duration = Duration::from_millis(500);
/// The age at which a request stops waiting for a fold.
pub(super) const WAIT_MAX: Duration = Duration::from_millis(800);

// `NOT_FOLDED` must arrive before the attempt times out, or the client has to report the write's outcome as unknown.
const _: () = assert!(WAIT_MAX.as_millis() < ATTEMPT_TIMEOUT_MIN.as_millis());

/// Returns an implicit session for a strict or sequential request that has none, if this node has unfolded
/// local writes to the same keys.
///
/// The same client may have just made those writes at another level, so they are folded first, like a
/// session's own. The request may miss local writes on other nodes. For a scan, this covers its span within
/// the ranges of one page.
pub(crate) fn session_of_own_writes(
    kv: &Kv,
    keyspace: &KeyspaceRecord,
    request: &Request,
) -> Option<Token> {
    if request.session.is_some() || !request.plan.level.writes_through_log() {
        return None;
    }

    let last_at =
        |at: RoutingKey<'_>| kv.streams.last_own_unfolded(keyspace.id, at, || request.span());
    let following = match request.scan().filter(|_| kv.streams.may_have_own_unfolded()) {
        Some(scan) => following_ranges(kv, keyspace.id, scan, scan.ranges_max()),
        None => Vec::new(),
    };
    let in_following =
        following.iter().filter_map(|range| last_at(RoutingKey::At(range.span.start())));
    let last = last_at(request.routing_key()).max(in_following.max())?;
    let mut session = Token::new(kv.cluster.id()?);
    session.require_folded(kv.cluster.node().ok()?, last);
    Some(session)
}

/// On the leader: serves a follower whose read or condition waits for a fold.
pub(crate) async fn on_fold_request(kv: &Kv, range: RangeId, body: &[u8]) -> Result<(), Error> {
    let needed = postcard::from_bytes(body).map_err(|_| {
        Error::new(Reason::Malformed, "a node has sent an invalid request for a fold")
    })?;
    let late = |_| Error::new(Reason::NotFolded, "the local writes have not reached the leader");
    timeout(WAIT_MAX, kv.streams.propose_fold(range, needed)).await.map_err(late)?
}

impl Serving<'_> {
    /// The deadline for a fold.
    fn fold_by(&self) -> Instant {
        self.short_deadline().min(self.started + WAIT_MAX)
    }

    /// On the leader: folds this range's local writes up to `needed`, if the base lacks any. Every later
    /// snapshot contains them.
    pub(crate) async fn wait_until_folded(&self, needed: &OriginTimestamps) -> Result<(), Error> {
        let deadline = self.fold_by();
        let mut origins = self.handle.group.origins();
        loop {
            let missing = {
                let origins = origins.borrow_and_update();
                self.kv.streams.own_unfolded(self.handle.id(), &origins.span, &origins, needed)
            };
            let Some(missing) = missing else { return Ok(()) };
            let _waiting = Stage::Dependency.begin();
            Mark::FoldedForRead.hit();
            let folded = async {
                self.kv.streams.propose_fold(self.handle.id(), needed.clone()).await?;
                // The fold is applied soon or never. In the second case the loop proposes it again.
                drop(timeout(REPROPOSE_AFTER, origins.changed()).await);
                Ok::<(), Error>(())
            };
            match timeout_at(deadline, folded).await {
                Ok(folded) => folded?,
                Err(_) => return Err(self.not_folded(missing, needed)),
            }
        }
    }

    /// On the leader: proposes a fold of the local writes up to `needed`, ahead of the next proposal.
    pub(crate) async fn propose_fold_first(&self, needed: &OriginTimestamps) -> Result<(), Error> {
        let is_folded = has_folded(&self.handle.group.origins().borrow(), needed);
        if *needed == OriginTimestamps::default() || is_folded {
            return Ok(());
        }
        let _waiting = Stage::Dependency.begin();
        Mark::FoldedForWrite.hit();
        let proposed = self.kv.streams.propose_fold(self.handle.id(), needed.clone());
        match timeout_at(self.fold_by(), proposed).await {
            Ok(proposed) => proposed,
            Err(_) => Err(self.not_folded_error(needed)),
        }
    }

    /// The error for a fold that is late. It names an origin that is behind.
    pub(super) fn not_folded_error(&self, needed: &OriginTimestamps) -> Error {
        let origins = Arc::clone(&self.handle.group.origins().borrow());
        let behind =
            origins.iter().find(|origin| origin.folded < origin.capped(needed.of(origin.node)));
        self.not_folded(behind.map(|origin| origin.node).unwrap_or_default(), needed)
    }

    /// The error for an operation whose session has local writes at `origin` that the leader cannot fold.
    fn not_folded(&self, origin: NodeId, needed: &OriginTimestamps) -> Error {
        let message = self.explain_stopped_fold(needed).unwrap_or_else(|| {
            format!(
                "the operation depends on this session's local writes at {origin}, which have not \
                 reached the range's leader: retry when {origin} is reachable, or begin a new session"
            )
        });
        Error::new(Reason::NotFolded, message)
    }

    /// An error message that names the transaction, if a lock stops the fold up to `needed`.
    pub(super) fn explain_stopped_fold(&self, needed: &OriginTimestamps) -> Option<String> {
        let (range, origins) =
            (self.handle.id(), Arc::clone(&self.handle.group.origins().borrow()));
        origins.iter().map(|origin| origin.node).find_map(|origin| {
            let id = self.kv.streams.stopping_transaction(range, origin, needed.of(origin))?;
            Some(format!(
                "the operation depends on local writes at {origin}, whose fold waits for a lock of transaction \
                 {id} in range {range}: retry, and see `latitude admin transactions` if that lasts"
            ))
        })
    }
}
