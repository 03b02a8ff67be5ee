//! Sessions, which carry dependencies from each reply to the next command.
//!
//! ```text
//!   command ◀── token ── Session ◀── join ── token of every reply
//!                          │  ▲
//!                  token() ▼  │ from_token()      another process, another service, later
//! ```
//!
//! Invariants:
//!
//! - A session keeps the dependencies of all its successful calls. Tokens of concurrent operations are joined in any
//!   order. If the token of a reply cannot be merged, that operation fails.
//! - Only a client's default session is ever reset, and the call that causes the reset fails.
//! - A call is [bound](Session::bind) to the *generation* in which it began. After a reset it fails. It sends no
//!   further request, and drops the tokens of its replies, which repeat the dependencies of the old generation.

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use latitude_consistency::Token;
use latitude_types::{Error, Level, RangeId, Reason, Result, Timestamp};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use tracing::warn;

use crate::model::write_order::WriteOrder;
use crate::model::written_keys::{Records, WrittenKeys};

/// How long operations may keep failing on a missing dependency before the client's default session is reset.
const UNSERVED_MAX: Duration = Duration::from_secs(30);

/// Orders a sequence of operations: each one sees the reads and writes of the earlier ones, whichever node
/// serves it. Only eventual reads are exempt.
///
/// Clones are cheap and share the same session, even across tasks. An operation is ordered after those that
/// finished before it started. Concurrent operations may or may not see each other.
///
/// - **A write with an unknown outcome** is not recorded in the session, so later reads may or may not see
///   it. To find out whether it took effect, read at [`Level::Strict`].
/// - **A write is newer** than everything that its session has seen, including in another process
///   ([`Session::from_token`]).
/// - **A session belongs to one cluster.** A token from another cluster, or from before a
///   recovery, is rejected with [`Reason::TokenForeign`]. Start a new session in that case.
/// - **A client resets its default session** if the token is rejected, or if no node can serve it for 30 s. The calls
///   that began before then fail with [`Reason::SessionReset`]. Later calls may miss the earlier writes.
///
/// ```
/// # use latitude_client::{Client, Level, Result, Session};
/// # async fn example(client: Client) -> Result<()> {
/// let session = Session::new();
/// let zones = client.keyspace("zones").with_level(Level::Sequential).with_session(session.clone());
/// zones.put("berlin", "UTC+2").await?;
/// // The nearest replica serves this read, and it always sees the put.
/// zones.get("berlin").await?;
///
/// // The user's next request may reach another process, which continues from the token.
/// let cookie = session.token();
/// # let cookie = cookie.unwrap_or_default();
/// let session = Session::from_token(&cookie)?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default)]
pub struct Session {
    state: Arc<Mutex<State>>,
    write_order: Arc<WriteOrder>,
    /// Set only inside a call of a client's default session.
    binding: Option<Binding>,
}

/// The generation of a client's default session in which a call began.
#[derive(Clone, Debug)]
struct Binding {
    owner: Arc<Mutex<State>>,
    generation: u64,
}

// The mutex does not provide these traits. They hold because no critical section panics.
impl UnwindSafe for Session {}
impl RefUnwindSafe for Session {}

#[derive(Debug, Default)]
struct State {
    /// `None` before the first reply. Shared with the commands in flight that were sent with it.
    known: Option<Arc<Token>>,
    /// The cached encoding of `known`.
    encoded: Option<Bytes>,
    /// Set for a client's default session, which is reset where an explicit session would fail forever.
    renewal: Option<Renewal>,
    records: Records,
}

/// The state for resetting a client's default session. The program did not create this session and may not
/// know of it, so it cannot replace it.
#[derive(Debug, Default)]
struct Renewal {
    /// The number of resets.
    generation: u64,
    /// The cause of the last reset.
    cause: String,
    unserved: Option<Unserved>,
}

/// A run of operations that failed because no replica had the session's dependencies.
#[derive(Debug)]
struct Unserved {
    of: Scope,
    /// When the first one began.
    since: Instant,
    /// When the last one ended.
    until: Instant,
}

/// The range and level of an operation. A dependency may be missing for one pair and available for another.
pub(crate) type Scope = (RangeId, Option<Level>);

/// The session state that a command was sent with.
#[derive(Debug, Default)]
pub(crate) struct Sent {
    /// The encoded token. Empty for a new session.
    pub(crate) token: Bytes,
    deps: Option<Arc<Token>>,
}

impl State {
    fn encoded(&mut self) -> Bytes {
        match (&self.encoded, &self.known) {
            (Some(encoded), _) => encoded.clone(),
            (None, Some(known)) => {
                let encoded = Bytes::from(known.encode());
                self.encoded = Some(encoded.clone());
                encoded
            }
            (None, None) => Bytes::new(),
        }
    }

    /// Merges the token of a reply. It contains the token that was sent, minus the dependencies that have
    /// become stable, so it replaces that token. If another reply arrived in between, a dependency is dropped
    /// only if both the sent and the current token have it and the reply does not.
    fn follow(&mut self, sent: &Sent, token: Token) -> Result<()> {
        match (&mut self.known, &sent.deps) {
            (Some(known), Some(deps)) if known.cluster == token.cluster => {
                if Arc::ptr_eq(known, deps) {
                    *known = Arc::new(token);
                } else {
                    Arc::make_mut(known).merge_reply(deps, &token)?;
                }
                self.encoded = None;
                Ok(())
            }
            _ => self.join(&token),
        }
    }

    fn join(&mut self, token: &Token) -> Result<()> {
        match &mut self.known {
            Some(known) => Arc::make_mut(known).join(token)?,
            None => self.known = Some(Arc::new(token.clone())),
        }
        self.encoded = None;
        Ok(())
    }

    /// Begins the next generation of a default session. An empty session cannot be the cause of a failure.
    fn reset(&mut self, cause: String) {
        let Some(renewal) = self.renewal.as_mut().filter(|_| self.known.is_some()) else { return };
        warn!("resetting the client's session: {cause}");
        *renewal = Renewal { generation: renewal.generation + 1, cause, unserved: None };
        (self.known, self.encoded) = (None, None);
    }
}

impl Binding {
    /// Locks the default session, unless it was reset.
    fn lock(&self) -> Result<MutexGuard<'_, State>> {
        let owner = self.owner.lock();
        let Some(renewal) = owner.renewal.as_ref().filter(|now| now.generation != self.generation)
        else {
            return Ok(owner);
        };
        let message = format!(
            "the client has reset its session, because {}. Later calls use a new session, which may miss \
             earlier writes",
            renewal.cause
        );
        Err(Error::new(Reason::SessionReset, message))
    }
}

impl Session {
    /// Creates an empty session.
    pub fn new() -> Self {
        Self::default()
    }

    /// Continues a session from the result of [`Session::token`]. Surrounding whitespace is ignored. The new
    /// session is independent of the original.
    ///
    /// # Errors
    /// [`Reason::TokenInvalid`] if the token is malformed, or [`Reason::ArgumentInvalid`] if it is a login
    /// token.
    pub fn from_token(text: &str) -> Result<Self> {
        if text.trim().starts_with("lat_") {
            let message = "this is a login token, not a session token: pass it in LATITUDE_TOKEN";
            return Err(Error::new(Reason::ArgumentInvalid, message));
        }
        let bytes = BASE64.decode(text.trim()).map_err(|error| {
            let message = format!("the session token is not in base64: {error}. Pass it unchanged");
            Error::new(Reason::TokenInvalid, message)
        })?;
        let session = Self::new();
        session.state.lock().known = Some(Arc::new(Token::decode(&bytes)?));
        Ok(session)
    }

    /// Returns the session token in standard base64, usually about 100 characters and about 3,000 for hundreds of
    /// ranges. `None` if the session is empty.
    ///
    /// A session created with [`Session::from_token`] sees every operation that has finished here so far.
    pub fn token(&self) -> Option<String> {
        let mut state = self.state.lock();
        state.known.is_some().then(|| BASE64.encode(state.encoded()))
    }

    /// Adds the current dependencies of `other` to this session. Use it to combine work that ran concurrently
    /// in separate sessions.
    ///
    /// # Errors
    /// [`Reason::TokenForeign`] if the sessions belong to different clusters. This session is then unchanged.
    pub fn join(&self, other: &Self) -> Result<()> {
        // Two statements, so that the two locks are never held together.
        let known = other.state.lock().known.clone();
        match known {
            Some(known) => self.state.lock().join(&known),
            None => Ok(()),
        }
    }

    /// Returns a new session that has seen all that this one has. Unlike those of a clone, its operations do not
    /// affect this session.
    ///
    /// # Errors
    /// As [`Session::join`].
    pub fn fork(&self) -> Result<Self> {
        let fork = Self::new();
        fork.join(self).map(|()| fork)
    }

    /// Checks that the session is usable. A failed operation leaves its session usable, so this fails only inside the
    /// SDK, for a call that has outlived a reset.
    pub fn check(&self) -> Result<()> {
        self.binding.as_ref().map_or(Ok(()), |binding| binding.lock().map(drop))
    }

    /// Returns this session for one call. It is bound to the current generation, unless it is bound already.
    pub(crate) fn bind(&self) -> Self {
        if self.binding.is_some() { self.clone() } else { self.rebind() }
    }

    /// Returns this session, bound to the current generation.
    pub(crate) fn rebind(&self) -> Self {
        let generation = self.state.lock().renewal.as_ref().map(|renewal| renewal.generation);
        let binding =
            generation.map(|generation| Binding { owner: Arc::clone(&self.state), generation });
        Self { state: Arc::clone(&self.state), write_order: Arc::clone(&self.write_order), binding }
    }

    /// A fork of a bound session, for a part of its call. The failures of the fork count for this session.
    pub(crate) fn branch(&self) -> Result<Self> {
        Ok(Self { binding: self.binding.clone(), ..self.fork()? })
    }

    /// Creates the default session of a client.
    pub(crate) fn client_default() -> Self {
        let session = Self::new();
        session.state.lock().renewal = Some(Renewal::default());
        session
    }

    /// Returns the session state for the next command.
    pub(crate) fn to_send(&self) -> Sent {
        let mut state = self.state.lock();
        Sent { token: state.encoded(), deps: state.known.clone() }
    }

    /// Returns an upper bound on all timestamps that the session has seen. Its future writes get higher
    /// timestamps.
    pub fn clock(&self) -> Timestamp {
        self.state.lock().known.as_ref().map_or(Timestamp::ZERO, |known| known.clock())
    }

    pub(crate) fn write_order(&self) -> &WriteOrder {
        &self.write_order
    }

    /// Records the keys of the writes that end from now on, until the record is dropped.
    pub(crate) fn begin_record(&self) -> Arc<Mutex<WrittenKeys>> {
        self.state.lock().records.begin()
    }

    pub(crate) fn open_records(&self) -> Vec<Arc<Mutex<WrittenKeys>>> {
        self.state.lock().records.open()
    }

    /// Records a read from a cache, of data that the token covers. An eventual read adds no dependency.
    pub(crate) fn observe_cached(&self, token: &Token, level: Level) -> Result<()> {
        if level != Level::Eventual {
            return self.state.lock().join(token);
        }
        self.state.lock().join(&token.as_eventual_read())
    }

    /// Merges the token of the reply to a command that was sent with `sent`. `served` is the command's range
    /// and level, if it succeeded.
    ///
    /// # Errors
    /// If the token is invalid or foreign, or the call has outlived a reset. The session is then unchanged.
    pub(crate) fn observe(&self, sent: &Sent, token: &[u8], served: Option<Scope>) -> Result<()> {
        let token = Token::decode(token)?;
        if let Some(binding) = &self.binding {
            let mut owner = binding.lock()?;
            if let Some(renewal) = &mut owner.renewal {
                renewal.unserved.take_if(|unserved| Some(unserved.of) == served);
            }
            if Arc::ptr_eq(&binding.owner, &self.state) {
                return owner.follow(sent, token);
            }
        }
        self.state.lock().follow(sent, token)
    }

    /// Resets a client's default session after the cluster has rejected its token.
    pub(crate) fn refused(&self, error: &Error) {
        if let Some(Ok(mut owner)) = self.binding.as_ref().map(Binding::lock) {
            owner.reset(format!("its token was rejected ({error})"));
        }
    }

    /// Records that an operation failed because no replica had the session's dependencies. If such failures
    /// last for `UNSERVED_MAX`, the dependency was probably lost with a node, and a client's default session
    /// is reset.
    pub(crate) fn unserved(&self, of: Scope, began: Instant, error: &Error) {
        let now = Instant::now();
        let Some(Ok(mut state)) = self.binding.as_ref().map(Binding::lock) else { return };
        let Some(renewal) = &mut state.renewal else { return };
        // Failures that are far apart do not belong to the same run.
        let before = renewal.unserved.take().filter(|before| now - before.until < UNSERVED_MAX);
        let (of, since) = before.map_or((of, began), |before| (before.of, before.since));
        renewal.unserved = Some(Unserved { of, since, until: now });
        if now - since >= UNSERVED_MAX {
            state.reset(format!(
                "no replica has had its dependencies for {UNSERVED_MAX:?} ({})",
                error.reason
            ));
        }
    }
}

/// Whether a node has rejected the token of a request.
pub(crate) fn is_token_rejection(reason: Reason) -> bool {
    matches!(reason, Reason::TokenForeign | Reason::TokenInvalid | Reason::TokenFromFuture)
}

impl FromStr for Session {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        Self::from_token(text)
    }
}

#[cfg(test)]
mod tests {
    use latitude_types::{ClusterId, ClusterIdentity, CommitTimestamp, Epoch, NodeId, RangeId};

    use super::*;

    const CLUSTER: ClusterIdentity = ClusterIdentity { id: ClusterId([7; 16]), incarnation: 1 };

    /// Delivers `token` as the reply to a command that was sent with `sent`.
    fn observe(session: &Session, sent: &Sent, token: &Token) {
        session.observe(sent, &token.encode(), None).unwrap();
    }

    /// Delivers a first reply.
    fn begin(session: &Session, token: &Token) {
        observe(session, &Sent::default(), token);
    }

    fn met(range: u64, ms: u64) -> Token {
        let mut token = Token::new(CLUSTER);
        let commit_ts = CommitTimestamp { time: Timestamp::from_ms(ms), node: NodeId(1) };
        token.observe_entry(RangeId(range), Epoch(1), commit_ts);
        token
    }

    #[test]
    fn a_session_joins_its_replies_in_any_order() {
        let (a, b) = (met(4, 1000), met(5, 900));
        let mut both = a.clone();
        both.join(&b).unwrap();
        for order in [[&a, &b], [&b, &a]] {
            let session = Session::new();
            assert_eq!((session.token(), session.to_send().token), (None, Bytes::new()));
            let clone = session.clone();
            order.iter().for_each(|token| begin(&clone, token));
            assert_eq!(session.to_send().token, both.encode());
            assert_eq!(session.clock(), Timestamp::from_ms(1000));
        }
    }

    #[test]
    fn stable_dependencies_are_dropped_unless_a_concurrent_reply_adds_them() {
        let mut long = met(4, 1000);
        long.observe_own_write(NodeId(1), Timestamp::from_ms(900));
        let mut short = long.clone();
        short.forget_stable(&long.deps().seen.clone(), |_, _, _| false);
        assert!(short.encode().len() < long.encode().len());
        let session = Session::new();
        begin(&session, &long);
        let sent = session.to_send();
        let other = session.clone();
        observe(&session, &sent, &short);
        assert_eq!(session.to_send().token, short.encode());
        // With two concurrent commands, the dependencies of the other reply are kept.
        let sent = session.to_send();
        observe(&other, &sent, &long);
        let mut reply = short.clone();
        reply.join(&met(5, 950)).unwrap();
        observe(&session, &sent, &reply);
        let mut both = long.clone();
        both.join(&reply).unwrap();
        assert_eq!(session.to_send().token, both.encode());
    }

    /// Tasks that share a client always have concurrent replies. The token must not grow because of that.
    #[test]
    fn concurrent_replies_drop_stable_dependencies_and_keep_new_ones() {
        let mut first = met(4, 1000);
        first.observe_own_write(NodeId(1), Timestamp::from_ms(900));
        let session = Session::new();
        begin(&session, &first);
        let sent = [session.to_send(), session.to_send()];
        // All sent dependencies have become stable, and each reply adds a new one.
        let mut stable = first.clone();
        stable.forget_stable(&first.deps().seen.clone(), |_, _, _| true);
        let mut replies = [stable.clone(), stable.clone()];
        for (reply, range) in replies.iter_mut().zip([5, 6]) {
            let commit_ts =
                CommitTimestamp { time: Timestamp::from_ms(2000 + range), node: NodeId(2) };
            reply.observe_entry(RangeId(range), Epoch(1), commit_ts);
        }
        begin(&session, &met(7, 950));
        sent.iter().zip(&replies).for_each(|(sent, reply)| observe(&session, sent, reply));
        let mut both = met(7, 950);
        replies.iter().for_each(|reply| both.join(reply).unwrap());
        assert_eq!(session.to_send().token, both.encode());
        assert_eq!(both.own(), first.own(), "own writes are kept until they are folded everywhere");
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_default_session_is_reset_and_only_after_lasting_failures() {
        let error = Error::new(Reason::NotFolded, "the writes of a dead node are missing");
        let scope = |range| (RangeId(range), Some(Level::Strict));
        let fails = async |session: &Session, range| {
            let began = Instant::now();
            tokio::time::sleep(Duration::from_secs(10)).await;
            session.bind().unserved(scope(range), began, &error);
            session.token().is_none()
        };
        let (own, other) = (Session::client_default(), Session::new());
        for session in [&own, &other] {
            begin(session, &met(4, 1000));
            assert!(!fails(session, 4).await && !fails(session, 4).await);
            // A success in between shows that the dependency has arrived.
            session
                .bind()
                .observe(&session.to_send(), &met(4, 1001).encode(), Some(scope(4)))
                .unwrap();
            assert!(!fails(session, 4).await && !fails(session, 4).await);
            // A success in another range proves nothing about this one.
            session
                .bind()
                .observe(&session.to_send(), &met(5, 1002).encode(), Some(scope(5)))
                .unwrap();
        }
        tokio::time::sleep(UNSERVED_MAX).await;
        assert!(!fails(&own, 4).await, "the earlier failures are too old");
        assert!(!fails(&own, 4).await && fails(&own, 4).await);
        assert!(!fails(&other, 4).await && !fails(&other, 4).await && !fails(&other, 4).await);
    }

    #[test]
    fn a_call_of_an_old_generation_cannot_change_the_new_one() {
        let session = Session::client_default();
        begin(&session, &met(4, 1000));
        let (call, sent) = (session.bind(), session.to_send());
        let error = Error::new(Reason::TokenForeign, "of another cluster");
        call.branch().unwrap().refused(&error);
        assert_eq!(call.bind().check().unwrap_err().reason, Reason::SessionReset);
        begin(&session.bind(), &met(5, 900));
        assert!(call.observe(&sent, &met(4, 1001).encode(), None).is_err());
        call.refused(&error);
        assert_eq!(session.to_send().token, met(5, 900).encode());
    }

    #[test]
    fn a_token_creates_an_independent_copy_of_its_session() {
        let first = Session::new();
        begin(&first, &met(4, 1000));
        let text = first.token().unwrap();
        let second: Session = format!("  {text}\n").parse().unwrap();
        assert_eq!(second.token(), Some(text.clone()));
        begin(&second, &met(5, 2000));
        assert_eq!(first.token(), Some(text));
        first.join(&second).unwrap();
        assert_eq!(first.token(), second.token());
    }

    #[test]
    fn an_invalid_token_is_rejected_with_the_cause() {
        let whole = BASE64.encode(met(4, 1000).encode());
        let mut damaged = met(4, 1000).encode();
        damaged[20] ^= 1;
        for (text, why) in [
            ("", "it is empty"),
            ("so/not*base64", "not in base64"),
            (&whole[..whole.len() - 4], "checksum"),
            (&BASE64.encode(damaged), "checksum"),
        ] {
            let error = Session::from_token(text).unwrap_err();
            assert_eq!((error.reason, error.may_have_applied()), (Reason::TokenInvalid, false));
            assert!(error.message.contains(why), "{error}");
        }
    }

    #[test]
    fn an_invalid_reply_token_leaves_the_session_unchanged() {
        let foreign = Token::new(ClusterIdentity { incarnation: 2, ..CLUSTER }).encode();
        for (token, reason) in
            [(&b""[..], Reason::TokenInvalid), (&foreign[..], Reason::TokenForeign)]
        {
            let session = Session::new();
            begin(&session, &met(4, 1000));
            assert_eq!(session.observe(&Sent::default(), token, None).unwrap_err().reason, reason);
            assert_eq!(session.to_send().token, met(4, 1000).encode());
        }
    }
}
