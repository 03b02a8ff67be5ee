//! Causal and eventual reads, from this replica's base and overlay.
//!
//! ```text
//!   visible deltas (V) ─▶ one snapshot of the base ─▶ session's deps met? ─ yes ─▶ base + overlay, merged
//!          ▲                                                  │ no
//!          └── nudge origins, close timestamps, or wait ◀─────┘
//! ```
//!
//! An eventual read has no dependencies. It returns the state that is durable on this node.

use std::slice::from_ref;
use std::time::Duration;

use latitude_consistency::Token;
use latitude_probe::InjectedBug;
use latitude_rpc::pb::v1;
use latitude_types::{Dependencies, Error, KeySpan, Level, OriginTimestamps, Reason, Timestamp};
use tokio::time::Instant;

use super::unmet::{RESULT, SESSION, Unmet, Waiter};
use super::view::{Gaps, Target, Unchecked, Unit, View};
use crate::kv::read::{ReadEvidence, SessionEffect};
use crate::kv::serve::{Answer, Serving, internal};
use crate::streams::{behind_reported, demand_of};

/// The evidence for a read whose dependencies are covered by this replica's watermarks, which have this age.
fn by_watermarks(session_effect: SessionEffect, age: Option<Duration>) -> ReadEvidence {
    let staleness_ms = age.map(|age| age.as_micros().div_ceil(1000) as u64);
    ReadEvidence { session_effect, staleness_ms, ..ReadEvidence::in_log(v1::Proof::Watermarks) }
}

impl Serving<'_> {
    pub(crate) async fn eventual_read(&self) -> Result<Answer, Error> {
        let mut evidence = by_watermarks(SessionEffect::Eventual, self.ensure_fresh(false).await?);
        // Check before the read: writes that arrive later are not in the result.
        evidence.covers_session = self.wants_full_receipt() && self.deps_are_met();
        let answer = self.read_in_view(Level::Eventual, evidence).await?;
        Ok(answer.check().expect("an eventual read needs no causes"))
    }

    /// Serves a get. If its value may lack a cause, it waits for that cause, or fails.
    pub(crate) async fn causal_get(&self) -> Result<Answer, Error> {
        let evidence = self.prepare_causal().await?;
        let gaps = match self.read_in_view(Level::Causal, evidence.clone()).await?.check() {
            Ok(answer) => return Ok(answer),
            Err(gaps) => gaps,
        };
        let filled = Box::pin(self.fill(gaps, &evidence, self.give_up_at())).await;
        filled.inspect_err(|error| {
            if error.reason == Reason::ReplicaBehind {
                self.kv.record_missing_cause(error);
            }
        })
    }

    /// Serves a page. If its rows may lack a cause, it waits for that cause, or reports `not_closed`.
    pub(super) async fn causal_page(&self, reports_folded: bool) -> Result<Answer, Error> {
        let mut evidence = self.prepare_causal().await?;
        if reports_folded {
            evidence.reached = Some(self.reached_and_refresh());
            evidence.visible_to = self.kv.streams.readable(self.handle.id());
        }
        let (page, gaps) = self.read_in_view(Level::Causal, evidence.clone()).await?.flagged();
        // The near cache and the poll of a watch use a scan only to probe the replica.
        let uses_rows = !reports_folded && !self.request.session_is_implicit;
        let Some(gaps) = gaps.filter(|gaps| uses_rows && gaps.are_reachable(self.kv, self.handle))
        else {
            return Ok(page);
        };
        // The wait must cause no error, so it leaves half of the time to the rest of the request.
        let now = Instant::now();
        let give_up = now + self.give_up_at().saturating_duration_since(now) / 2;
        Ok(Box::pin(self.fill(gaps, &evidence, give_up)).await.unwrap_or(page))
    }

    /// Waits until the replica covers the session and the staleness bound.
    async fn prepare_causal(&self) -> Result<ReadEvidence, Error> {
        self.handle.closed_timestamps.record_read();
        if self.handle.has_streams() {
            // Tokens omit the writes that all origins have. A replica that is not an origin may lack them
            // (INV-12).
            self.own_origin(self.short_deadline()).await?;
        }
        let session = self.request.session.as_ref();
        self.waiter().until_met(SESSION, || self.unmet_in_range(session)).await?;
        Ok(by_watermarks(SessionEffect::Causal, self.ensure_fresh(true).await?))
    }

    async fn read_in_view(
        &self,
        level: Level,
        evidence: ReadEvidence,
    ) -> Result<Unchecked<Answer>, Error> {
        if level == Level::Causal && self.handle.has_streams() {
            // The origin may have been sealed during a wait. Its deltas are dropped soon after that.
            self.own_origin(Instant::now()).await?;
        }
        let view = View::open(&self.target(level, &[self.request.span()]));
        self.read_base(move |serving, pass| {
            let base = view.base(serving, pass);
            view.read(serving.kv, serving.handle, base.reader().map_err(internal)?, |reader| {
                serving.read_from(reader, evidence.clone())
            })
        })
        .await
    }

    async fn fill(
        &self,
        mut gaps: Box<Gaps>,
        evidence: &ReadEvidence,
        give_up: Instant,
    ) -> Result<Answer, Error> {
        gaps.fill(
            &self.target(Level::Causal, &[self.request.span()]),
            || Waiter { give_up: give_up.min(self.short_deadline()), ..self.waiter() },
            || self.read_in_view(Level::Causal, evidence.clone()),
            |reader| self.read_from(reader, evidence.clone()),
        )
        .await
    }

    fn target<'a>(&'a self, level: Level, spans: &'a [KeySpan]) -> Target<'a> {
        let Self { kv, handle, request, .. } = *self;
        let now = kv.expiry_time(request.session.as_ref().map(Token::clock).unwrap_or_default());
        let unit = if request.scan().is_some() { Unit::Page } else { Unit::Key };
        Target { kv, handle, level, spans, unit, now }
    }

    /// Returns the replica's closed timestamp. Requests a newer one and newer watermarks for the next read.
    fn reached_and_refresh(&self) -> Timestamp {
        let Self { kv, handle, .. } = self;
        let closed = handle.closed_timestamps.reached(handle.group.applied_position().0);
        closed.iter().for_each(|closed| handle.group.rely_on_closed(closed.time));
        handle.closed_timestamps.nudge();
        for origin in kv.streams.origins_of(handle.id()) {
            kv.streams.nudge(&kv.cluster, origin);
        }
        closed.map_or(Timestamp::ZERO, |closed| closed.time)
    }

    /// Waits until all dependencies of the session, in all ranges, are visible on this node and held in this range.
    pub(crate) async fn wait_for_deps(&self) -> Result<(), Error> {
        let Some(session) = &self.request.session else { return Ok(()) };
        let unmet = || {
            let behind = behind_reported(&self.kv.streams, &self.kv.replicas);
            if !behind.is_empty() {
                return Some(Unmet::Logs(behind));
            }
            // The request's range must also hold the deltas. A set could otherwise show an element without its cause.
            Unmet::on_node(self.kv, session.deps(), from_ref(self.handle))
        };
        self.waiter().until_met(SESSION, unmet).await
    }

    /// Waits until this node meets the dependencies that a read adds to its session. Otherwise a cut between a row and
    /// its cause would block all later writes of the session. This way only the read fails.
    pub(crate) async fn wait_for_causes(&self, after: &Token) -> Result<(), Error> {
        let added = match &self.request.session {
            Some(before) => after.deps().beyond(before.deps()),
            None => after.deps().clone(),
        };
        let has_local_writes = added.seen != OriginTimestamps::default();
        let unmet = || match has_local_writes {
            true => Unmet::on_node(self.kv, &added, from_ref(self.handle)),
            false => Unmet::of_logs(self.kv, &added),
        };
        if unmet().is_none() {
            return Ok(());
        }
        let waited = Box::pin(self.waiter().until_met(RESULT, unmet)).await;
        waited.inspect_err(|error| self.kv.record_missing_cause(error))
    }

    /// Checks INV-7 for this range: its origins' streams are visible as far as the session has seen, and its
    /// log has reached the session's entry and floor.
    fn unmet_in_range(&self, session: Option<&Token>) -> Option<Unmet> {
        let deps = session.filter(|_| !InjectedBug::SeenIgnored.is_on())?.deps();
        self.unmet_logs_of_range(deps)
            .or_else(|| Unmet::of_streams(self.kv, Some(self.handle), &deps.seen))
    }

    /// Checks that this range's log is applied as far as the session requires. The set of origins is then
    /// known.
    fn unmet_logs_of_range(&self, deps: &Dependencies) -> Option<Unmet> {
        let handle = self.handle;

        // Check the log first, because it defines the set of origins (pitfall 12).
        let demand = demand_of(&self.kv.replicas, handle, deps);
        // Include the entries that tokens may omit.
        let demand = demand.max(self.kv.streams.reported_commit_ts(handle.id()));
        if !handle.has_entries_up_to(demand) {
            return Some(Unmet::Logs(vec![handle.clone()]));
        }
        self.kv.sync_origins(handle);
        None
    }

    /// Waits until the session's own writes in this range are here, without their dependencies. The token
    /// does not distinguish its own log entries and commits from those it has read, so all of them are required.
    pub(crate) async fn wait_for_own_writes(&self) -> Result<(), Error> {
        let Some(session) = &self.request.session else { return Ok(()) };
        let unmet = || {
            self.unmet_logs_of_range(session.deps()).or_else(|| {
                let lacked = self.kv.streams.lagging_origin(self.handle.id(), session.own());
                let seen = &session.deps().seen;
                lacked
                    .map(Unmet::Stream)
                    .or_else(|| Unmet::of_decisions(self.kv, Some(self.handle), seen))
            })
        };
        self.waiter().until_met(SESSION, unmet).await
    }

    /// Whether all dependencies of the session in this range are readable here without waiting.
    pub(crate) fn deps_are_met(&self) -> bool {
        self.unmet_in_range(self.request.session.as_ref()).is_none()
    }

    fn waiter(&self) -> Waiter<'_> {
        let needs_quorum = self.request.may_fall_back();
        Waiter { kv: self.kv, give_up: self.short_deadline(), needs_quorum }
    }
}
