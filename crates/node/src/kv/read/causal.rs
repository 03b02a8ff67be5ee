//! Causal and eventual reads, from this replica's base and overlay.
//!
//! ```text
//!   visible deltas (V) ─▶ one snapshot of the base ─▶ session's deps met? ─ yes ─▶ base + overlay, merged
//!          ▲                                                  │ no
//!          └── nudge origins, close timestamps, or wait ◀─────┘
//! ```
//!
//! An eventual read has no dependencies. It returns the state that is durable on this node.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use latitude_consistency::Token;
use latitude_probe::{InjectedBug, Mark};
use latitude_range::{Reader, ValueType};
use latitude_rpc::pb::v1;
use latitude_types::{Dependencies, Error, Key, NodeId, OriginTimestamps, Reason, Timestamp};
use tokio::time::{Instant, timeout_at};

use crate::host::stages::Stage;
use crate::kv::quorum;
use crate::kv::read::{Gap, ReadEvidence, SessionEffect};
use crate::kv::request::Operation;
use crate::kv::serve::{Answer, Serving, internal};
use crate::replica::handle::Replica;
use crate::streams::{behind_reported, demand_of, unmet_logs};

/// The evidence for a read whose dependencies are covered by this replica's watermarks.
fn by_watermarks() -> ReadEvidence {
    ReadEvidence::in_log(v1::Proof::Watermarks)
}

/// A dependency of the session that this node lacks.
enum Unmet {
    /// Local writes of this origin.
    Stream(NodeId),
    /// Log entries of these ranges, or the proof that there are none.
    Logs(Vec<Replica>),
}

/// The subjects of [`Unmet::error`].
const SESSION: &str = "the session";
const RESULT: &str = "the result of this read";

/// The most ranges that an error names.
const NAMED_RANGES_MAX: usize = 8;

impl Unmet {
    fn error(&self, dependent: &str) -> Error {
        let what = match self {
            Self::Stream(origin) => {
                format!("local writes from {origin} that have not reached this node")
            }
            Self::Logs(ranges) => {
                let named = ranges.iter().take(NAMED_RANGES_MAX);
                let mut names =
                    named.map(|handle| handle.id().to_string()).collect::<Vec<_>>().join(", ");
                if ranges.len() > NAMED_RANGES_MAX {
                    names += &format!(" and {} more", ranges.len() - NAMED_RANGES_MAX);
                }
                format!("log entries of range {names} that this node may not have applied yet")
            }
        };
        Error::new(
            Reason::ReplicaBehind,
            format!("{dependent} depends on {what}: try another replica"),
        )
    }
}

/// Waits until the ranges have reached new closed timestamps, or until `unmet` lacks no log any more. The missing entries
/// are usually in flight, and arrive a round trip before a closed timestamp. Returns false after a failure.
async fn advance_logs(ranges: &[Replica], unmet: &impl Fn() -> Option<Unmet>) -> bool {
    let mut closed = pin!(futures::future::join_all(
        ranges.iter().map(|handle| async move { handle.catch_up().await.ok().map(drop) })
    ));
    // All ranges must advance, so it is enough to watch one at a time.
    let mut watched = ranges[0].clone();
    loop {
        // Read before the check, so that no entry is missed.
        let next = watched.group.applied_position().0.index + 1;
        let Some(Unmet::Logs(mut left)) = unmet() else { return true };
        if left[0].id() != watched.id() {
            watched = left.swap_remove(0);
            continue;
        }
        tokio::select! {
            biased;
            closed = &mut closed => return closed.iter().all(Option::is_some),
            applied = watched.group.applied(next) => if applied.is_err() {
                return false;
            }
        }
    }
}

impl Serving<'_> {
    pub(crate) async fn eventual_read(&self) -> Result<Answer, Error> {
        let age = self.ensure_fresh(false).await?;
        let span = self.request.span();
        // Check before the read: writes that arrive later are not in the result.
        let covers_session = self.wants_full_receipt() && self.deps_are_met();
        let shown = self.kv.streams.eventual_deltas(self.handle.id(), &span);
        let session_effect = SessionEffect::Eventual;
        self.answer_with(
            shown,
            age,
            ReadEvidence { session_effect, covers_session, ..by_watermarks() },
        )
        .await
        .map(|(answer, _)| answer)
    }

    /// The base may have an element of a set before its cause is visible here. A get then waits, and reads again.
    pub(crate) async fn causal_read(&self) -> Result<Answer, Error> {
        loop {
            let checked = match (self.read_visible().await?, &self.request.operation) {
                ((answer, gaps), Operation::Get { key }) if !gaps.is_empty() => {
                    Box::pin(self.unless_cause_missed(answer, key, gaps))
                }
                ((answer, _), _) => return Ok(answer),
            };
            if let Some(answer) = checked.await? {
                return Ok(answer);
            }
        }
    }

    /// Waits for the gaps of a get. Returns its answer if they have no write to its key.
    async fn unless_cause_missed(
        &self,
        answer: Answer,
        key: &Key,
        gaps: Vec<Gap>,
    ) -> Result<Option<Answer>, Error> {
        let (streams, range) = (&self.kv.streams, self.handle.id());
        let mut needed = OriginTimestamps::default();
        for gap in &gaps {
            needed.advance(gap.origin, gap.needed);
        }
        self.sync_origins(self.handle);
        let unmet = || Some(Unmet::Stream(streams.unreadable(Some(range), &needed)?.origin));
        self.wait_for_result(unmet).await?;
        // The overlay comes first: a delta that has left it is in the base by then.
        let readable = streams.readable(range);
        let limit = |origin| needed.of(origin).min(readable.of(origin));
        let unfolded = streams.last_unfolded(self.handle, &self.request.span(), limit);
        let origins = Arc::clone(&self.handle.group.origins().borrow());
        let may_have_write = |gap: &&Gap| {
            unfolded.get(&gap.origin).is_some_and(|last| *last > gap.shown)
                || origins
                    .iter()
                    .any(|origin| origin.node == gap.origin && origin.folded > gap.shown)
                || !origins.span.contains(key.as_bytes())
        };
        match gaps.iter().find(may_have_write) {
            None => Ok(Some(answer)),
            Some(_) if Instant::now() < self.give_up_at() => Ok(None),
            Some(gap) => Err(Unmet::Stream(gap.origin).error(RESULT)),
        }
    }

    /// Reads the base with the visible deltas. For a get, also returns the causes that its value may lack.
    async fn read_visible(&self) -> Result<(Answer, Vec<Gap>), Error> {
        self.handle.closed_timestamps.record_read();
        if self.handle.has_streams() {
            // Tokens omit the writes that all origins have. A replica that is not an origin may lack them
            // (INV-12).
            self.own_origin(self.short_deadline()).await?;
        }
        let session = self.request.session.as_ref();
        self.wait_until_met(SESSION, || self.unmet_in_range(session)).await?;
        let age = self.ensure_fresh(true).await?;
        if self.handle.has_streams() {
            // The origin may have been sealed during the wait. Its deltas are dropped soon after that.
            self.own_origin(Instant::now()).await?;
        }
        let span = self.request.span();
        let here = &self.kv.streams;
        let reports_folded =
            matches!(&self.request.operation, Operation::Scan(scan) if scan.report_folded);
        let reached = reports_folded.then(|| self.reached_and_refresh());
        let shows_one_write =
            self.request.scan().is_none() && self.handle.record.value_type == ValueType::Register;
        let visible_to = match shows_one_write {
            true => OriginTimestamps::default(),
            false => here.readable(self.handle.id()),
        };
        let shown = here.causal_deltas(self.handle.id(), &span);
        let session_effect = SessionEffect::Causal;
        self.answer_with(
            shown,
            age,
            ReadEvidence { session_effect, visible_to, reached, ..by_watermarks() },
        )
        .await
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
            self.unmet_logs_on_node(session.deps())
                .or_else(|| self.unmet_streams_on_node(session.deps()))
        };
        self.wait_until_met(SESSION, unmet).await
    }

    /// Waits until this node meets the dependencies that a read adds to its session. Otherwise a cut between a row and
    /// its cause would block all later writes of the session. This way only the read fails.
    pub(crate) async fn wait_for_causes(&self, after: &Token) -> Result<(), Error> {
        let added = match &self.request.session {
            Some(before) => after.deps().beyond(before.deps()),
            None => after.deps().clone(),
        };
        let has_local_writes = added.seen != OriginTimestamps::default();
        let unmet = || {
            self.unmet_logs_on_node(&added)
                .or_else(|| has_local_writes.then(|| self.unmet_streams_on_node(&added))?)
        };
        if unmet().is_none() {
            return Ok(());
        }
        Box::pin(self.wait_for_result(unmet)).await
    }

    /// Waits for the causes of a result, and records a failure for the node's status.
    async fn wait_for_result(&self, unmet: impl Fn() -> Option<Unmet>) -> Result<(), Error> {
        self.wait_until_met(RESULT, unmet).await.inspect_err(|error| {
            *self.kv.missing_cause.lock() = Some((Instant::now(), error.clone()));
        })
    }

    fn unmet_logs_on_node(&self, deps: &Dependencies) -> Option<Unmet> {
        let logs = unmet_logs(&self.kv.replicas, deps);
        (!logs.is_empty()).then_some(Unmet::Logs(logs))
    }

    /// The logs must be met, because they define the set of origins (pitfall 12).
    ///
    /// The request's range must also hold the deltas. A set could otherwise show an element without its cause.
    fn unmet_streams_on_node(&self, deps: &Dependencies) -> Option<Unmet> {
        for entry in &deps.log {
            self.kv.replicas.get(entry.range).iter().for_each(|handle| self.sync_origins(handle));
        }
        let unreadable = |range| self.kv.streams.unreadable(range, &deps.seen);
        let unseen = unreadable(None).or_else(|| unreadable(Some(self.handle.id())));
        unseen.map(|unseen| Unmet::Stream(unseen.origin))
    }

    /// Checks INV-7 for this range: its origins' streams are visible as far as the session has seen, and its
    /// log has reached the session's entry and floor.
    fn unmet_in_range(&self, session: Option<&Token>) -> Option<Unmet> {
        let deps = session.filter(|_| !InjectedBug::SeenIgnored.is_on())?.deps();
        self.unmet_logs_of_range(deps).or_else(|| {
            let unseen = self.kv.streams.unreadable(Some(self.handle.id()), &deps.seen);
            unseen.map(|unseen| Unmet::Stream(unseen.origin))
        })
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
        self.sync_origins(handle);
        None
    }

    /// Waits until the session's own writes in this range are here, without their dependencies. The token
    /// does not distinguish its own log entries from those it has read, so all of them are required.
    pub(crate) async fn wait_for_own_writes(&self) -> Result<(), Error> {
        let Some(session) = &self.request.session else { return Ok(()) };
        let unmet = || {
            self.unmet_logs_of_range(session.deps()).or_else(|| {
                let lacked = self.kv.streams.lagging_origin(self.handle.id(), session.own());
                lacked.map(Unmet::Stream)
            })
        };
        self.wait_until_met(SESSION, unmet).await
    }

    /// Passes the origins in a range's applied log to the streams. Call this before relying on the set of
    /// origins.
    pub(crate) fn sync_origins(&self, handle: &Replica) {
        let origins = Arc::clone(&handle.group.origins().borrow());
        self.kv.streams.on_folded(handle.id(), &origins);
    }

    /// Whether all dependencies of the session in this range are readable here without waiting.
    pub(crate) fn deps_are_met(&self) -> bool {
        self.unmet_in_range(self.request.session.as_ref()).is_none()
    }

    async fn wait_until_met(
        &self,
        dependent: &str,
        unmet: impl Fn() -> Option<Unmet>,
    ) -> Result<(), Error> {
        let give_up = self.short_deadline();
        let mut nudged: Option<NodeId> = None;
        loop {
            // Subscribe before the check, so that no change is missed.
            let mut changes = self.kv.streams.changes();
            let Some(missing) = unmet() else { return Ok(()) };
            let _waiting = Stage::Dependency.begin();
            match &missing {
                Unmet::Stream(_) => Mark::WaitsForStream.hit(),
                Unmet::Logs(_) => Mark::WaitsForLogs.hit(),
            }
            match &missing {
                Unmet::Stream(origin) => {
                    if nudged != Some(*origin) {
                        self.kv.streams.nudge(&self.kv.cluster, *origin);
                        nudged = Some(*origin);
                    }
                    if timeout_at(give_up, changes.changed()).await.is_err() {
                        return Err(missing.error(dependent));
                    }
                    self.kv.streams.advance_visible(&self.kv.replicas);
                }
                Unmet::Logs(ranges) => {
                    let has_no_quorum =
                        |handle: &Replica| quorum::missing(&self.kv.cluster, handle).is_some();
                    if self.request.may_fall_back() && ranges.iter().any(has_no_quorum) {
                        return Err(missing.error(dependent));
                    }
                    let advanced = Box::pin(advance_logs(ranges, &unmet));
                    let Ok(advanced) = timeout_at(give_up, advanced).await else {
                        return Err(missing.error(dependent));
                    };
                    if !advanced {
                        let pause = Instant::now() + Duration::from_millis(20);
                        if pause >= give_up {
                            return Err(missing.error(dependent));
                        }
                        tokio::time::sleep_until(pause).await;
                    }
                }
            }
        }
    }

    async fn answer_with(
        &self,
        shown: latitude_range::VisibleDeltas,
        age: Option<Duration>,
        evidence: ReadEvidence,
    ) -> Result<(Answer, Vec<Gap>), Error> {
        let staleness_ms = age.map(|age| age.as_micros().div_ceil(1000) as u64);
        let now = self
            .kv
            .expiry_time(self.request.session.as_ref().map(Token::clock).unwrap_or_default());
        self.read_base(move |serving, tier| {
            let base = serving.base(tier);
            let reader = base.reader().map_err(internal)?.with_deltas(shown.clone());
            let reader = reader.hiding_expired(now);
            let mut answer =
                serving.read_from(&reader, ReadEvidence { staleness_ms, ..evidence.clone() })?;
            let mut gaps = Vec::new();
            // Only a scan may report `not_closed` to its client.
            if let Operation::Get { key } = &serving.request.operation
                && std::mem::take(&mut answer.receipt.not_closed)
                && let Some(row) = reader.get(key).map_err(internal)?
            {
                gaps.extend(evidence.gaps(reader.meta(), &row.deps));
            }
            Ok((answer, gaps))
        })
        .await
    }

    /// Returns an origin that has local writes of the session which this range's base may lack. The leader
    /// must fold those first.
    pub(crate) fn own_unfolded(&self, reader: &Reader<'_>) -> Option<NodeId> {
        let own = self.request.session.as_ref()?.own();
        if *own == OriginTimestamps::default() {
            return None;
        }
        self.kv.streams.own_unfolded(
            self.handle.id(),
            &reader.meta().span,
            &reader.meta().origins,
            own,
        )
    }
}
