//! One operation: attempts until it is answered, refused for good, or its deadline passes.
//!
//! ```text
//!            ┌──────────────────────────────────────────────┐
//!            ▼                                              │
//!   route ─▶ choose a node ─▶ attempt ─▶ answered ─▶ done   │
//!                               │                           │
//!                               ├─ Redirect    ─▶ at once, elsewhere (after a few in a row: wait)
//!                               ├─ Unavailable ─▶ elsewhere if possible; wait a little
//!                               ├─ Exhausted   ─▶ wait as long as told
//!                               ├─ TOKEN_FROM_FUTURE ─▶ elsewhere; if all say so: done
//!                               └─ any other   ─▶ done
//! ```
//!
//! What only the leader can serve goes to the leader. A read that any replica can serve goes to the
//! nearest (the client's own region first, then by round trip); one that is behind, silent or gone costs
//! a share of the time left, and the next nearest is asked at once. In each round every replica is asked
//! once, so the leader at the latest as the last.
//!
//! Invariant: once an attempt of a write may have happened, every error of the operation says so.

mod attempt;
mod failure;
mod replica_choice;
mod retry;
mod write_id;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use latitude_rpc::ToWire;
use latitude_rpc::pb::v1;
use latitude_types::{Error, KeyspaceId, Kind, Level, NodeId, Reason, Result};
use tokio::time::{Instant, sleep};
use tracing::debug;

use crate::client::Inner;
use crate::ids::Ticket;
use crate::keyspace::Keyspace;
use crate::link::Link;
use crate::routes::{Route, Target};
use crate::session::{Asked, Sent};

/// A silent node is waited for at least so long.
const PATIENCE_MIN: Duration = Duration::from_secs(1);
/// On top of four round trips: a write is two (to the leader, and on to its quorum), the node works.
const PATIENCE_WORK: Duration = Duration::from_millis(500);
/// Patience doubles at most so often.
const PATIENCE_DOUBLINGS_MAX: u32 = 4;
/// Where nothing listens, a node that was started a moment ago is waited for so long.
pub(crate) const START_PATIENCE: Duration = Duration::from_secs(1);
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
    /// The wire form for a route; a scan asks each range for its own part.
    pub(crate) operation: &'a (dyn Fn(&Route) -> v1::command::Operation + Send + Sync),
}

impl Call<'_> {
    /// The levels at which a write may be tried after its own: a condition is checked in the log alone, and a level
    /// that goes the same way as the one asked for finds the same in its way.
    fn accepted_for_a_write(&self) -> Vec<Level> {
        let options = self.keyspace.options();
        if !self.write || self.conditional {
            return Vec::new();
        }
        let asked_the_log = options.level.is_some_and(Level::writes_through_log);
        let goes_elsewhere = |level: &Level| !(asked_the_log && level.writes_through_log());
        options.accept.iter().copied().filter(goes_elsewhere).collect()
    }
}

/// An answered operation.
pub(crate) struct Served {
    pub(crate) reply: v1::Reply,
    pub(crate) route: Arc<Route>,
    pub(crate) attempts: u32,
}

/// How long a node may be silent before an attempt is given up. A write is then attempted again, with
/// the same id, at another replica, which either leads by now or says who does: so one node that is
/// paused or cut off costs this long and not the whole deadline. Patience doubles with each attempt
/// given up, so that a cluster that is merely slow is not flooded with repetitions.
pub(crate) fn patience(link: &Link, given_up: u32) -> Duration {
    let round_trips = link.round_trip().unwrap_or_default() * 4;
    (round_trips + PATIENCE_WORK).max(PATIENCE_MIN) * 2u32.pow(given_up.min(PATIENCE_DOUBLINGS_MAX))
}

/// What an operation has lived through.
struct Run<'a> {
    client: &'a Inner,
    call: &'a Call<'a>,
    started: Instant,
    deadline: Instant,
    /// Whether the caller accepts a weaker level than this one.
    may_fall_back: bool,
    /// The write's id, from its first attempt on.
    ticket: Option<Ticket>,
    attempts: u32,
    /// Whether an attempt of a write may have happened.
    unknown: bool,
    /// What the last attempt failed with, and where.
    last: Option<(Error, String)>,
    /// What a node said last, and which: that another one cannot be reached does not outweigh it.
    told: Option<(Error, String)>,
    /// Redirections since the last wait.
    redirects: u32,
    waits: u32,
    given_up: u32,
    keyspace_changes: u32,
    /// The keyspace in which an attempt of a write may have happened.
    written_to: Option<KeyspaceId>,
    /// How many attempts went through a gateway.
    detours: usize,
    /// Whether the write was given a second id.
    renamed: bool,
    /// How often the operation had the range located.
    located: usize,
    /// Where a hint sends the next attempt.
    next: Option<Next>,
    /// Replicas that were asked in this round.
    asked: BTreeSet<NodeId>,
    /// Whether the last attempt was given only a share of the time left.
    shared: bool,
    /// Whether a node found nothing wrong with the session's token.
    token_taken: bool,
    /// What the last attempt was sent with, of its session.
    sent: Sent,
    /// What it asked.
    asks: Option<Asked>,
    /// How often a client's own session began again for it.
    sessions: u32,
}

#[derive(Clone, Copy)]
struct Next {
    node: NodeId,
    /// The node is to pass the command on to a leader that we cannot reach.
    forward: bool,
}

/// What to do after a failed attempt.
enum Step {
    Fail(Error),
    AtOnce,
    Wait(Option<Duration>),
}

/// Where an attempt failed.
enum Place {
    /// Before a node could be chosen: no node could say where the range is.
    Seeds,
    Node {
        node: NodeId,
        /// What the attempt went by.
        route: Arc<Route>,
    },
}

impl std::fmt::Display for Place {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Seeds => f.write_str("the search for the range"),
            Self::Node { node, .. } => std::fmt::Display::fmt(node, f),
        }
    }
}

impl Inner {
    /// Runs an operation until its deadline: at its level or, if that cannot be had, at one accepted instead.
    ///
    /// A read gives way at the servers, which know best. A write does so here, because at another level it is
    /// another write, with another id: so only once it has certainly not happened.
    pub(crate) async fn run(
        &self,
        call: &Call<'_>,
        started: Instant,
        deadline: Instant,
    ) -> Result<Served> {
        let accept = call.accepted_for_a_write();
        if accept.is_empty() {
            let may_fall_back = !call.write && !call.keyspace.options().accept.is_empty();
            return self.run_at_level(call, started, deadline, may_fall_back).await;
        }
        // No attempt has been made yet.
        call.keyspace.check()?;
        let mut keyspace = call.keyspace.clone().with_accept([]);
        let mut accept = accept.into_iter();
        let mut gave_way: Option<Reason> = None;
        let mut began = started;
        loop {
            let next = accept.next();
            let left = deadline.saturating_duration_since(began);
            // What is left must be enough for the weaker level.
            let until = if next.is_some() { deadline - left / 4 } else { deadline };
            let at = Call { keyspace: &keyspace, target: call.target.clone(), ..*call };
            let error = match self.run_at_level(&at, began, until, next.is_some()).await {
                Ok(mut served) => {
                    if let (Some(why), Some(receipt)) = (gave_way, &mut served.reply.receipt) {
                        let asked = call.keyspace.options().level.or(served.route.default_level);
                        receipt.level_asked = asked.map_or(receipt.level_asked, |l| l.to_wire());
                        receipt.fallback_reason = why.name().into();
                    }
                    return Ok(served);
                }
                Err(error) => error,
            };
            let may_give_way = matches!(error.kind(), Kind::Unavailable | Kind::Deadline)
                && !error.may_have_applied();
            let Some(level) = next.filter(|_| may_give_way) else { return Err(error) };
            debug!(operation = call.name, %error, %level, "gives way");
            gave_way = gave_way.or(Some(error.reason));
            keyspace = keyspace.with_level(level);
            began = Instant::now();
        }
    }

    async fn run_at_level(
        &self,
        call: &Call<'_>,
        started: Instant,
        deadline: Instant,
        may_fall_back: bool,
    ) -> Result<Served> {
        let mut run = Run {
            client: self,
            call,
            started,
            deadline,
            may_fall_back,
            ticket: None,
            attempts: 0,
            unknown: false,
            last: None,
            told: None,
            redirects: 0,
            waits: 0,
            given_up: 0,
            keyspace_changes: 0,
            written_to: None,
            detours: 0,
            renamed: false,
            located: 0,
            next: None,
            asked: BTreeSet::new(),
            shared: false,
            token_taken: false,
            sent: Sent::default(),
            asks: None,
            sessions: 0,
        };
        // No attempt has been made yet.
        call.keyspace.check()?;
        let served = run.run().await;
        if run.waits > 0 {
            self.hindrance.send_replace(None);
        }
        served.map_err(|error| {
            if let (Reason::NotFolded | Reason::ReplicaBehind, Some(asks)) =
                (error.reason, run.asks)
                && let Some(session) = &call.keyspace.options().session
            {
                session.unserved(asks, started, &error);
            }
            run.seal(error)
        })
    }
}

impl Run<'_> {
    async fn run(&mut self) -> Result<Served> {
        loop {
            if Instant::now() >= self.deadline {
                return Err(self.timed_out());
            }
            let step = match self.attempt().await {
                Ok(served) => return Ok(served),
                Err((error, place)) => self.judge(error, place),
            };
            match step {
                Step::Fail(error) => return Err(error),
                Step::AtOnce => {}
                Step::Wait(told) => {
                    let wait =
                        self.client.jittered(WAIT_MIN * 2u32.pow(self.waits.min(8)), WAIT_MAX);
                    let wait = told.map_or(wait, |told| told.max(wait));
                    self.waits += 1;
                    self.redirects = 0;
                    let why = self.cause().map(|(error, _)| error.clone());
                    self.client.hindrance.send_replace(why);
                    sleep(wait.min(self.deadline.saturating_duration_since(Instant::now()))).await;
                }
            }
        }
    }
}
