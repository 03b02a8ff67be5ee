//! Merges session tokens for clients that cannot decode them.

use bytes::Bytes;
use latitude_consistency::Token;
use latitude_rpc::pb::v1;
use latitude_types::{Error, Reason};
use tokio::time::Instant;

use super::Kv;
use super::request::timeout_of;
use super::router::admit_session;
use super::serve::give_up_at;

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

    /// Merges two tokens that this cluster has issued. `None` if they do not belong together.
    pub(crate) fn join_tokens(&self, first: &[u8], second: &[u8]) -> Option<Bytes> {
        let mut session = Token::decode(first).ok()?;
        session.join(&Token::decode(second).ok()?).ok()?;
        self.forget_stable(&mut session);
        Some(session.encode().into())
    }
}
