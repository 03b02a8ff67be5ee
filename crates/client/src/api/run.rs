//! The retry loop of one operation. It ends with a reply, a permanent error or the deadline.
//!
//! ```text
//!            ┌──────────────────────────────────────────────┐
//!            ▼                                              │
//!   route ─▶ choose a node ─▶ attempt ─▶ success ──▶ done   │
//!                               │                           │
//!                               ├─ Redirect    ─▶ retry elsewhere immediately; back off after a few in a row
//!                               ├─ Unavailable ─▶ retry elsewhere if possible; back off
//!                               ├─ Exhausted   ─▶ wait for `retry_after`; a local write first tries the other replicas
//!                               ├─ TOKEN_FROM_FUTURE ─▶ retry elsewhere; fail if all replicas reject it
//!                               ├─ ID_BEHIND   ─▶ retry immediately, with a new id (see `later_write`)
//!                               └─ any other   ─▶ fail
//! ```
//!
//! An operation that needs the leader goes to the leader, or to a [`relay`].
//! Any other goes to the nearest replica: the client's
//! own region first, then by round-trip time. A replica that lags or does not reply gets only a share of the
//! remaining time, and then the next nearest is tried. Each round tries every replica once, including the
//! leader. The first attempt of such a read may be [hedged](hedge).
//!
//! An attempt may first [`queue`] for its link. One that is [`overdue`] stays open beside the next ones. Retries
//! that add to the load of a live node draw on a [`budget`].
//!
//! Invariant: once any attempt of a write may have taken effect, the operation's error has the outcome
//! `Unknown`. Only the abort of a transaction settles its earlier attempts.

#![expect(clippy::result_large_err, reason = "an attempt's reply is larger than its failure")]

mod attempt;
mod budget;
mod failure;
mod hedge;
mod later_write;
mod overdue;
mod queue;
mod relay;
mod replica_choice;
mod retry;
mod unrouted;
mod write_id;
mod write_note;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use latitude_rpc::ToWire;
use latitude_rpc::pb::v1;
use latitude_types::{Error, KeyspaceId, Kind, Level, NodeId, Reason, Result};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tracing::{Instrument, debug};

pub(crate) use self::budget::RetryBudget;
pub(crate) use self::hedge::Budget;
use self::later_write::Replacement;
use self::overdue::Outstanding;
use self::relay::Relay;
use self::write_note::WriteNote;
use crate::api::client::Inner;
use crate::api::keyspace::Keyspace;
use crate::api::moment::Moment;
use crate::api::trace::CallTrace;
use crate::model::session::{Scope, Sent, Session};
use crate::model::write_order::Turn;
use crate::net::ids::Ticket;
use crate::net::routes::{Route, Target};

/// How long to retry while all seeds refuse connections. The nodes may have just started.
pub(crate) const STARTUP_GRACE: Duration = Duration::from_secs(1);
const WAIT_MIN: Duration = Duration::from_millis(20);
const WAIT_MAX: Duration = Duration::from_millis(500);

/// An operation to run.
pub(crate) struct Call<'a> {
    /// Its name, for messages.
    pub(crate) name: &'static str,
    pub(crate) keyspace: &'a Keyspace,
    pub(crate) target: Target,
    pub(crate) write: bool,
    /// Goes through the log at every level.
    pub(crate) conditional: bool,
    /// Bypasses the queue and the retry budget. Only a lock's background renewal does, so it has no span.
    pub(crate) is_urgent: bool,
    /// Whether a second copy would take a pin that no page releases.
    pub(crate) takes_pin: bool,
    pub(crate) ttl_ms: Option<u64>,
    /// Whether its failure may reset the client's session. Then the caller must see the error.
    pub(crate) may_reset_session: bool,
    /// Whether the server creates the keyspace for this operation if it does not exist.
    pub(crate) creates_keyspace: bool,
    /// Keeps the id of the write if it fails with an unknown outcome.
    pub(crate) unsettled: Option<&'a Unsettled>,
    /// Set by [`Inner::run`].
    pub(crate) trace: Option<&'a CallTrace>,
    pub(crate) operation: &'a ToOperation<'a>,
}

/// Builds the wire operation for a route. A scan requests a different span from each range.
type ToOperation<'a> = dyn Fn(&Route) -> v1::command::Operation + Send + Sync + 'a;

/// The id of a write whose outcome is unknown, and the keyspace in which it may have taken effect. A later call
/// with it continues that write, and so learns its result.
#[derive(Default)]
pub(crate) struct Unsettled(Mutex<Option<(Ticket, Option<KeyspaceId>)>>);

impl Unsettled {
    pub(crate) fn is_pending(&self) -> bool {
        self.0.lock().is_some()
    }
}

impl<'a> Call<'a> {
    /// A read that goes to the range of `key`.
    pub(crate) fn read(
        name: &'static str,
        keyspace: &'a Keyspace,
        key: &Bytes,
        operation: &'a ToOperation<'a>,
    ) -> Self {
        Self {
            name,
            keyspace,
            target: Target::At(key.clone()),
            write: false,
            conditional: false,
            is_urgent: false,
            takes_pin: false,
            may_reset_session: true,
            ttl_ms: None,
            creates_keyspace: false,
            unsettled: None,
            trace: None,
            operation,
        }
    }

    /// A write that goes through the log of the range of `key` at every level.
    pub(crate) fn log_write(
        name: &'static str,
        keyspace: &'a Keyspace,
        key: &Bytes,
        operation: &'a ToOperation<'a>,
    ) -> Self {
        Self { write: true, conditional: true, ..Self::read(name, keyspace, key, operation) }
    }

    /// The text of an error for a log event. The events of a span are exported, and a message can quote a key.
    fn loggable(&self, error: &Error) -> String {
        if self.trace.is_some() { error.reason.name().to_owned() } else { error.to_string() }
    }

    /// The levels that a write may fall back to. A conditional write has none, because it needs the log. If
    /// the requested level uses the log, other such levels are skipped, because they would fail for the same
    /// reason.
    fn write_fallback_levels(&self) -> Vec<Level> {
        let options = self.keyspace.options();
        if !self.write || self.conditional {
            return Vec::new();
        }
        let uses_log = options.level.is_some_and(Level::writes_through_log);
        let goes_elsewhere = |level: &Level| !(uses_log && level.writes_through_log());
        options.accept.iter().copied().filter(goes_elsewhere).collect()
    }
}

/// The reply to a successful operation.
pub(crate) struct Served {
    pub(crate) reply: v1::Reply,
    pub(crate) route: Arc<Route>,
    pub(crate) attempts: u32,
    /// The flag of the receipt. A node sends it with a page even if no receipt was requested.
    pub(crate) not_closed: bool,
}

/// The state of an operation across its attempts.
struct Run<'a> {
    client: &'a Inner,
    call: &'a Call<'a>,
    started: Instant,
    deadline: Instant,
    /// Whether the caller accepts a weaker level than this one.
    may_fall_back: bool,
    /// The write's id, from its first attempt on.
    ticket: Option<Ticket>,
    replacement: Replacement,
    /// The place of a local write among its session's writes to the key.
    turn: Option<Turn<'a>>,
    /// Set by the first attempt of a write.
    write_note: Option<WriteNote<'a>>,
    attempts: u32,
    /// Whether an attempt of a write may have taken effect.
    unknown: bool,
    /// The error of the last attempt, and where it occurred.
    last: Option<(Error, String)>,
    /// The last error that a node returned, and that node. It is more useful than a later "unreachable".
    reported: Option<(Error, String)>,
    /// Redirects since the last backoff.
    redirects: u32,
    waits: u32,
    timeouts: u32,
    keyspace_changes: u32,
    /// The keyspace in which an attempt of a write may have taken effect.
    written_to: Option<KeyspaceId>,
    /// How many attempts went through a gateway.
    detours: usize,
    /// Whether the write was given a second id.
    has_new_id: bool,
    /// The error that has put the birth of the last id in doubt. The next id then needs a poll of the clocks.
    clock_doubt: Option<Reason>,
    /// The refusal of a replica without room, while this round tries the other replicas.
    no_room: Option<Error>,
    /// The number of range lookups.
    located: usize,
    /// The node for the next attempt, from a leader hint.
    next: Option<Next>,
    relay: Relay,
    /// The replicas that were tried in this round.
    tried: BTreeSet<NodeId>,
    /// Whether the last attempt got only a share of the remaining time.
    shared: bool,
    /// Whether the last attempt timed out at a live node.
    is_overdue: bool,
    /// The last node at which that happened.
    slow_node: Option<NodeId>,
    outstanding: &'a Outstanding,
    /// Whether the operation has paid for a retry after a refusal.
    was_refused: bool,
    /// Whether any node accepted the session token.
    token_accepted: bool,
    /// The handle's session, bound to this operation.
    session: Option<Session>,
    /// The session state that the last attempt was sent with.
    sent: Sent,
    /// The range and level of the last attempt.
    scope: Option<Scope>,
    /// Whether the token of a successful reply could not be merged.
    is_unmerged: bool,
    /// Whether the cluster has rejected the session token for good.
    is_token_rejected: bool,
}

#[derive(Clone, Copy)]
struct Next {
    node: NodeId,
    /// Whether the node may forward the command, because the client cannot reach the leader.
    forward: bool,
}

/// The action after a failed attempt.
enum Step {
    Fail(Error),
    AtOnce,
    Wait(Option<Duration>),
}

/// Where an attempt failed.
enum Place {
    /// Before a node was chosen, typically in the range lookup.
    Seeds,
    /// In the queue of a link, so nothing was sent.
    Queue,
    Node {
        node: NodeId,
        /// The route that the attempt used.
        route: Arc<Route>,
    },
}

impl std::fmt::Display for Place {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Seeds => f.write_str("the range lookup"),
            Self::Queue => f.write_str("the client's queue"),
            Self::Node { node, .. } => std::fmt::Display::fmt(node, f),
        }
    }
}

impl Inner {
    /// Runs an operation until its deadline, at the requested level or a fallback level.
    ///
    /// The future is boxed, so that the retry loop is compiled once, and not in each codegen unit that awaits it.
    #[inline(never)]
    pub(crate) fn run<'a>(
        &'a self,
        call: &'a Call<'a>,
        started: Instant,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Served>> {
        if self.may_trace()
            && call.trace.is_none()
            && !call.is_urgent
            && let Some(trace) = CallTrace::of_call(call)
        {
            return Box::pin(async move {
                let call = Call { trace: Some(&*trace), target: call.target.clone(), ..*call };
                let served =
                    self.run(&call, started, deadline).instrument(trace.span.clone()).await;
                trace.end(served.as_ref().err());
                served
            });
        }
        match &call.keyspace.options().moment {
            Some(moment) => Box::pin(moment.read(self, call, started, deadline)),
            None => Box::pin(self.run_with_fallback(call, started, deadline)),
        }
    }

    /// A read falls back on the server, which knows best. A write falls back here, because it needs a new id
    /// at another level. That is safe only if the write certainly had no effect.
    async fn run_with_fallback(
        &self,
        call: &Call<'_>,
        started: Instant,
        deadline: Instant,
    ) -> Result<Served> {
        let accept = call.write_fallback_levels();
        if accept.is_empty() {
            let may_fall_back = !call.write && !call.keyspace.options().accept.is_empty();
            return self.run_at_level(call, started, deadline, may_fall_back).await;
        }
        // No attempt has been made yet.
        call.keyspace.check()?;
        let mut keyspace = call.keyspace.for_call().with_accept([]);
        let mut accept = accept.into_iter();
        let mut fallback_reason: Option<Reason> = None;
        let mut began = started;
        loop {
            let next = accept.next();
            let left = deadline.saturating_duration_since(began);
            // Reserve a quarter of the time for the weaker level.
            let until = if next.is_some() { deadline - left / 4 } else { deadline };
            let at = Call { keyspace: &keyspace, target: call.target.clone(), ..*call };
            let error = match self.run_at_level(&at, began, until, next.is_some()).await {
                Ok(mut served) => {
                    if let (Some(why), Some(receipt)) = (fallback_reason, &mut served.reply.receipt)
                    {
                        let requested =
                            call.keyspace.options().level.or(served.route.default_level);
                        receipt.level_asked =
                            requested.map_or(receipt.level_asked, |l| l.to_wire());
                        receipt.fallback_reason = why.name().into();
                    }
                    return Ok(served);
                }
                Err(error) => error,
            };
            // Only the node knows that a write needs the log because of its keyspace's type, as an add to a register does.
            if error.reason == Reason::LevelNotForCondition && fallback_reason.is_some() {
                return self.run_at_level(call, Instant::now(), deadline, false).await;
            }
            // A range without a quorum can fill the client's own queue, whose error has no `retry_after`.
            let was_queued = error.reason == Reason::TooManyRequests && error.retry_after.is_none();
            let can_fall_back = (was_queued
                || matches!(error.kind(), Kind::Unavailable | Kind::Deadline))
                && !error.may_have_applied();
            let Some(level) = next.filter(|_| can_fall_back) else { return Err(error) };
            debug!(operation = call.name, error = %call.loggable(&error), %level, "falling back to a weaker level");
            fallback_reason = fallback_reason.or(Some(error.reason));
            keyspace = keyspace.with_level(level);
            began = Instant::now();
        }
    }

    pub(super) async fn run_at_level(
        &self,
        call: &Call<'_>,
        started: Instant,
        deadline: Instant,
        may_fall_back: bool,
    ) -> Result<Served> {
        let outstanding = Outstanding::default();
        let mut run = Run {
            client: self,
            call,
            started,
            deadline,
            may_fall_back,
            ticket: None,
            replacement: Replacement::Offered,
            turn: None,
            write_note: None,
            attempts: 0,
            unknown: false,
            last: None,
            reported: None,
            redirects: 0,
            waits: 0,
            timeouts: 0,
            keyspace_changes: 0,
            written_to: None,
            detours: 0,
            has_new_id: false,
            clock_doubt: None,
            no_room: None,
            located: 0,
            next: None,
            relay: Relay::Allowed,
            tried: BTreeSet::new(),
            shared: false,
            is_overdue: false,
            slow_node: None,
            outstanding: &outstanding,
            was_refused: false,
            token_accepted: false,
            session: call.keyspace.options().session.as_ref().map(Session::bind),
            sent: Sent::default(),
            scope: None,
            is_unmerged: false,
            is_token_rejected: false,
        };
        // No attempt has been made yet.
        call.keyspace.check()?;
        if let Some((ticket, written_to)) = call.unsettled.and_then(|kept| kept.0.lock().take()) {
            (run.ticket, run.written_to, run.unknown) = (Some(ticket), written_to, true);
        }
        let served = tokio::select! {
            biased;
            served = run.run() => served,
            (attempt, reply) = outstanding.success() => {
                run.read_reply(attempt, reply).map_err(|(error, _)| error)
            }
        };
        if served.is_ok() {
            self.retries.on_success(run.was_refused);
            if let Some(turn) = run.turn.take() {
                turn.succeed();
            }
        }
        if let Some(kept) = call.unsettled.filter(|_| served.is_err() && run.unknown) {
            *kept.0.lock() = run.ticket.take().map(|ticket| (ticket, run.written_to));
        }
        if run.waits > 0 {
            self.backoff_cause.send_replace(None);
        }
        served.map_err(|error| run.final_error(error))
    }
}

impl Run<'_> {
    async fn run(&mut self) -> Result<Served> {
        loop {
            if Instant::now() >= self.deadline {
                return Err(self.no_room.take().unwrap_or_else(|| self.timed_out()));
            }
            let (error, place) = match self.attempt().await {
                Ok(served) => return Ok(served),
                Err(failure) => failure,
            };
            // An overdue attempt has paid already.
            let is_load = !self.is_overdue
                && matches!(error.reason, Reason::TooManyRequests | Reason::DeadlineExceeded);
            match self.on_failure(error, place) {
                Step::Fail(error) => return Err(error),
                Step::AtOnce => {}
                Step::Wait(retry_after) => self.back_off(retry_after).await,
            }
            if is_load {
                while Instant::now() < self.deadline && !self.pay_for_retry() {
                    self.back_off(None).await;
                }
                self.was_refused = !self.call.is_urgent;
            }
        }
    }

    fn moment(&self) -> Option<&Moment> {
        self.call.keyspace.options().moment.as_deref()
    }

    fn pay_for_retry(&self) -> bool {
        self.call.is_urgent || self.client.retries.spend()
    }

    async fn back_off(&mut self, retry_after: Option<Duration>) {
        // Added to the node's hint, so that requests that were refused together do not return together.
        let jitter = self.client.jittered(WAIT_MIN * 2u32.pow(self.waits.min(8)), WAIT_MAX);
        let left = self.deadline.saturating_duration_since(Instant::now());
        let wait =
            retry_after.map_or(jitter, |least| least + jitter.min(left.saturating_sub(least) / 2));
        self.waits += 1;
        self.redirects = 0;
        let why = self.cause().map(|(error, _)| error.clone());
        self.client.backoff_cause.send_replace(why);
        sleep(wait.min(left)).await;
    }
}
