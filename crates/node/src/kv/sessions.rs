//! Admits the session of a request, and merges session tokens for clients that cannot decode them.

use bytes::Bytes;
use latitude_consistency::Token;
use latitude_probe::InjectedBug;
use latitude_rpc::pb::v1;
use latitude_types::{Error, NodeId, Reason, Timestamp};
use tokio::time::Instant;

use super::deadlines::give_up_at;
use super::request::timeout_of;
use super::{Kv, lookup};
use crate::host::clock::with_deadline;
use crate::replica::Replicas;

/// The number of tokens that one `Join` may list.
const TOKENS_MAX: usize = 16;

impl Kv {
    /// Serves a `Join`.
    pub(crate) async fn join_sessions(
        &self,
        command: &v1::Command,
        join: &v1::Join,
        started: Instant,
    ) -> Result<v1::Reply, Error> {
        if join.tokens.len() > TOKENS_MAX {
            let message = format!("the join has more than {TOKENS_MAX} tokens: split it");
            return Err(Error::new(Reason::BatchTooLarge, message));
        }
        let cluster = self.cluster.id().ok_or_else(|| self.cluster.not_joined())?;
        let mut session = Token::new(cluster);
        for token in join.tokens.iter().chain([&command.token]).filter(|token| !token.is_empty()) {
            session.join(&Token::decode_for(token, cluster)?)?;
        }
        let deadline = started + timeout_of(command, self.host.config.limits.default_timeout);
        admit_session(self, &session, give_up_at(&self.cluster, deadline, started)).await?;
        // Fails while the clock is unsettled, when the reply would have no `clock`.
        self.host.clock.now().await?;
        self.forget_stable(&mut session);
        let result = Some(v1::reply::Result::Join(v1::JoinResult {}));
        Ok(v1::Reply { token: session.encode().into(), result, ..v1::Reply::default() })
    }

    /// Records the unfolded writes that a local read has shown, so that the session's later log requests see them too.
    pub(super) fn observe_unfolded(
        &self,
        session: &mut Token,
        shown: impl Iterator<Item = (NodeId, Timestamp)>,
    ) {
        for (origin, last) in shown.filter(|_| !InjectedBug::ReadUnrecorded.is_on()) {
            if last > session.required(origin) && self.has_new_tokens() {
                session.observe_unfolded(origin, last);
            }
        }
    }

    /// Merges two tokens that this cluster has issued. `None` if they do not belong together.
    pub(crate) fn join_tokens(&self, first: &[u8], second: &[u8]) -> Option<Bytes> {
        let mut session = Token::decode(first).ok()?;
        session.join(&Token::decode(second).ok()?).ok()?;
        self.forget_stable(&mut session);
        Some(session.encode().into())
    }
}

/// Checks a session, and advances the clock before its request has any effect. The request's timestamps are then
/// above all that the session has seen (INV-2).
pub(super) async fn admit_session(kv: &Kv, session: &Token, until: Instant) -> Result<(), Error> {
    check_nodes(&kv.replicas, session, until).await?;
    with_deadline(until, kv.host.clock.admit_session(session.clock())).await
}

/// Rejects a token that names a node id which was never assigned. The node ids bound the size of a token. A
/// forged one would enlarge every session that reads a value written with it.
async fn check_nodes(replicas: &Replicas, session: &Token, until: Instant) -> Result<(), Error> {
    let unknown = || {
        let highest = replicas.cluster.catalog.current().last_node();
        session.nodes().find(|node| Some(*node) > highest || node.0 == 0)
    };
    if unknown().is_none() {
        return Ok(());
    }
    // The node may have joined since the last refresh of the directory.
    let is_current = lookup::refresh_until(replicas, until).await;
    match unknown() {
        None => Ok(()),
        Some(node) if !is_current => Err(Error::new(
            Reason::ReplicaBehind,
            format!(
                "the session token names {node}, which this node does not know, and this node \
                 cannot refresh its directory: try another node"
            ),
        )),
        Some(node) => Err(Error::new(
            Reason::TokenInvalid,
            format!(
                "the session token names {node}, which is not a node of this cluster: begin a new session"
            ),
        )),
    }
}
