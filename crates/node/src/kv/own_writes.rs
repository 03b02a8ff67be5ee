//! A strict or sequential operation sees its session's own local writes: they are folded ahead of it, or known not
//! to be missing from the base (contract 1.2 rule 4). One without a session sees those that
//! the node has taken to which it was sent.

use std::time::Duration;

use latitude_consistency::Token;
use latitude_directory::KeyspaceRecord;
use latitude_probe::Mark;
use latitude_range::has_folded;
use latitude_types::{Error, NodeId, OriginTimestamps, Reason};
use tokio::time::{Instant, timeout, timeout_at};

use super::Kv;
use crate::kv::request::Request;
use crate::kv::serve::Serving;

/// How long a fold that was proposed is waited for before it is proposed again.
const REPROPOSE_AFTER: Duration = Duration::from_millis(500);
/// How old a request may become while a fold is waited for. A client that is near the leader waits a second for an
/// answer, and NOT_FOLDED must be there before: of a write whose answer it missed it would have to say that it may have
/// happened.
const WAIT_MAX: Duration = Duration::from_millis(800);

/// The session that a strict or sequential request of a client without one is served in here, if this node has taken
/// local writes of the same keys that are not in the log yet. They may be this very client's, made a moment ago at
/// another level: so they are folded ahead of it, as a session's own are. Those that other nodes have taken it may
/// miss.
///
/// A scan asks for those in its span, in the range that serves it.
pub(crate) fn session_of_own_writes(
    kv: &Kv,
    keyspace: &KeyspaceRecord,
    request: &Request,
) -> Option<Token> {
    if request.session.is_some() || !request.plan.level.writes_through_log() {
        return None;
    }

    let last = kv.streams.own_beside(keyspace.id, request.routing_key(), || request.span())?;
    let mut session = Token::new(kv.cluster.id()?);
    session.ask_folded(kv.cluster.node().ok()?, last);
    Some(session)
}

impl Serving<'_> {
    /// The instant up to which a fold is waited for.
    fn fold_by(&self) -> Instant {
        self.short_deadline().min(self.started + WAIT_MAX)
    }

    /// At the leader: has local writes up to these origin timestamps folded, as far as any of this range is missing
    /// from its base. Every later snapshot shows them.
    pub(crate) async fn wait_until_folded(&self, needed: &OriginTimestamps) -> Result<(), Error> {
        let deadline = self.fold_by();
        let mut origins = self.handle.group.origins();
        loop {
            let missing = {
                let origins = origins.borrow_and_update();
                self.kv.streams.own_unfolded(self.handle.id(), &origins.span, &origins, needed)
            };
            let Some(missing) = missing else { return Ok(()) };
            Mark::FoldedForRead.hit();
            let folded = async {
                self.kv.streams.propose_fold(self.handle.id(), needed.clone()).await?;
                // Applied soon, or not at all: then it is proposed again.
                drop(timeout(REPROPOSE_AFTER, origins.changed()).await);
                Ok::<(), Error>(())
            };
            match timeout_at(deadline, folded).await {
                Ok(folded) => folded?,
                Err(_) => return Err(not_folded(missing)),
            }
        }
    }

    /// At the leader: has local writes up to these origin timestamps proposed ahead of what is proposed next.
    pub(crate) async fn propose_fold_first(&self, needed: &OriginTimestamps) -> Result<(), Error> {
        let is_folded = has_folded(&self.handle.group.origins().borrow(), needed);
        if *needed == OriginTimestamps::default() || is_folded {
            return Ok(());
        }
        Mark::FoldedForWrite.hit();
        let proposed = self.kv.streams.propose_fold(self.handle.id(), needed.clone());
        match timeout_at(self.fold_by(), proposed).await {
            Ok(proposed) => proposed,
            Err(_) => {
                let origins = self.handle.group.origins();
                let behind = origins
                    .borrow()
                    .iter()
                    .find(|o| o.folded < o.capped(needed.of(o.node)))
                    .map(|o| o.node);
                Err(not_folded(behind.unwrap_or_default()))
            }
        }
    }
}

/// The error of an operation that must not be done without local writes that are not here.
pub(crate) fn not_folded(origin: NodeId) -> Error {
    let message = format!(
        "the operation depends on this session's local writes at {origin}, which have not \
         reached the range's leader: retry when {origin} is reachable, or begin a new session"
    );
    Error::new(Reason::NotFolded, message)
}
