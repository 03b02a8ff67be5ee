//! The task that reads the frames of a watch, and opens the call again after a failure.
//!
//! The task never leaves frames unread for long, because they would use up the flow-control window of the other
//! watches on the connection. When its buffer stays full, it closes the call and keeps only the position.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use latitude_consistency::Token;
use latitude_rpc::pb::v1;
use latitude_rpc::{FromWire, ToWire};
use latitude_types::{Error, KeySpan, Kind, Reason, Result, Timestamp};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::event::{Changes, Event};
use super::nodes::stalled_spans;
use super::position::{Cursor, Step};
use crate::api::keyspace::Keyspace;
use crate::api::run::STARTUP_GRACE;
use crate::model::answer::unexpected_reply;
use crate::net::link::WatchSlot;
use crate::net::parts::Parts;
use crate::net::routes::Target;

/// The bytes of unread updates. One more frame may wait for room.
const BUFFER_BYTES: u32 = 4 << 20;
/// How long the call stays open while the buffer is full.
const FULL_WAIT: Duration = Duration::from_millis(20);
/// A node sends a frame every second, so a call that is silent for this long has failed. The time doubles after
/// each such failure in a row, so that a node that is only slow is not left forever.
const SILENCE_MAX: Duration = Duration::from_secs(3);
const SILENCE_DOUBLINGS_MAX: u32 = 3;
const WAIT_MIN: Duration = Duration::from_millis(20);
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The options that each call of a watch sends.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Options {
    /// Whether to request the initial content while the watch has no marks.
    pub(super) initial: bool,
    /// How far in the past to begin while the watch has no marks.
    pub(super) since: Option<Duration>,
    pub(super) every_change: bool,
    /// The initial content includes the keys that were deleted after this time, unless it is zero.
    pub(super) deleted_after: Timestamp,
    /// Whether barriers pass stuck transactions.
    pub(super) passes_stuck: bool,
}

/// The content of one frame, or the report that no node is reachable.
#[derive(Debug)]
pub(super) struct Update {
    pub(super) changes: Changes,
    /// `None` if the update does not come from a node.
    pub(super) step: Option<Step>,
    /// The number of barriers that were requested before the call was opened.
    pub(super) barrier: u64,
}

/// An update with its share of the buffer, or the error that ended the watch.
type Buffered = Result<(Update, Option<OwnedSemaphorePermit>)>;

/// The handle of the task. Dropping it ends the task.
#[derive(Debug)]
pub(super) struct Reader {
    updates: mpsc::UnboundedReceiver<Buffered>,
    barriers: watch::Sender<u64>,
    failure: Arc<Mutex<Option<Error>>>,
    last_part_at: Arc<Mutex<Option<Instant>>>,
    task: AbortHandle,
}

impl Reader {
    pub(super) fn start(
        keyspace: Keyspace,
        span: KeySpan,
        cursor: Cursor,
        options: Options,
    ) -> Self {
        let (sender, updates) = mpsc::unbounded_channel();
        let (barriers, requested) = watch::channel(0);
        let (failure, last_part_at) = (Arc::default(), Arc::default());
        let task = Task {
            keyspace,
            span,
            options,
            cursor,
            updates: sender,
            room: Arc::new(Semaphore::new(BUFFER_BYTES as usize)),
            failure: Arc::clone(&failure),
            last_part_at: Arc::clone(&last_part_at),
            barrier: 0,
            barrier_passed: 0,
            must_locate: true,
            failed: BTreeSet::new(),
            failures: 0,
            silences: 0,
            heard_at: Instant::now(),
            status: None,
        };
        let task = tokio::spawn(task.run(requested)).abort_handle();
        Self { updates, barriers, failure, last_part_at, task }
    }

    /// Cancel-safe.
    pub(super) async fn next(&mut self) -> Result<Update> {
        let buffered = self.updates.recv().await.ok_or_else(|| {
            Error::new(Reason::Unreachable, "the Tokio runtime that ran the watch has ended")
        })?;
        buffered.map(|(update, _)| update)
    }

    /// Opens the call again as a barrier, and returns the number that its updates carry.
    pub(super) fn request_barrier(&mut self) -> u64 {
        self.barriers.send_modify(|requested| *requested += 1);
        *self.barriers.borrow()
    }

    pub(super) fn last_part_at(&self) -> Option<Instant> {
        *self.last_part_at.lock()
    }

    /// The error of the last call, unless a frame has arrived since.
    pub(super) fn failure(&self) -> Option<Error> {
        self.failure.lock().clone()
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct Task {
    keyspace: Keyspace,
    span: KeySpan,
    options: Options,
    /// The position after the last update in the buffer.
    cursor: Cursor,
    updates: mpsc::UnboundedSender<Buffered>,
    /// One permit for each free byte of the buffer.
    room: Arc<Semaphore>,
    failure: Arc<Mutex<Option<Error>>>,
    last_part_at: Arc<Mutex<Option<Instant>>>,
    /// The last barrier that was requested, and the last one that was passed.
    barrier: u64,
    barrier_passed: u64,
    /// Whether the keyspace must be looked up. The lookup also finds the other nodes.
    must_locate: bool,
    /// The addresses that have failed since the last frame.
    failed: BTreeSet<String>,
    /// The number of failures since the last frame, and how many of them were silences.
    failures: u32,
    silences: u32,
    /// When the last frame arrived, or the last pause ended.
    heard_at: Instant,
    /// `caught_up` and `stalled` of the last update. `None` if no frame of this call has been buffered.
    status: Option<(bool, Vec<KeySpan>)>,
}

/// Why a call that works was closed.
enum Closed {
    /// The buffer has no room for this update.
    Full(Update),
    /// This node can follow more keys.
    Moving(WatchSlot),
}

impl Task {
    async fn run(mut self, mut barriers: watch::Receiver<u64>) {
        let error = loop {
            self.barrier = *barriers.borrow_and_update();
            tokio::select! {
                biased;
                Ok(()) = barriers.changed() => {}
                error = self.follow() => break error,
            }
        };
        drop(self.updates.send(Err(error)));
    }

    /// Runs until a permanent error. It is cancel-safe, because the cursor moves only together with the buffer.
    async fn follow(&mut self) -> Error {
        let mut next_slot = None;
        let mut is_outage_reported = false;
        loop {
            let mut is_absent = false;
            let error = match self.call(next_slot.take(), &mut is_absent).await {
                Ok(Closed::Moving(slot)) => {
                    next_slot = Some(slot);
                    continue;
                }
                Ok(Closed::Full(update)) => {
                    let share = self.reserve(update.size()).await;
                    self.push(update, share);
                    drop(self.reserve(BUFFER_BYTES).await);
                    self.heard_at = Instant::now();
                    continue;
                }
                Err(error) => error,
            };
            if self.is_permanent(&error, is_absent) {
                return error;
            }
            debug!(%error, "a watch was interrupted");
            is_outage_reported &= self.failures > 0;
            if !is_outage_reported && self.heard_at.elapsed() >= SILENCE_MAX {
                is_outage_reported = true;
                let changes = Changes { stalled: vec![bounds(&self.span)], ..Changes::default() };
                let update = Update { changes, step: None, barrier: self.barrier };
                drop(self.updates.send(Ok((update, None))));
            }
            let wait = WAIT_MIN * 2u32.pow(self.failures.min(8));
            let wait = self.keyspace.client().inner.jittered(wait, WAIT_MAX);
            let wait = wait.max(error.retry_after.unwrap_or_default());
            self.failures = self.failures.saturating_add(1);
            *self.failure.lock() = Some(error);
            sleep(wait).await;
        }
    }

    /// `is_absent`: whether the lookup before the call found no such keyspace.
    fn is_permanent(&mut self, error: &Error, is_absent: bool) -> bool {
        let client = &self.keyspace.client().inner;
        match error.kind() {
            // One node may not know a new keyspace yet, so all nodes are asked.
            Kind::NotFound => {
                client.routes.lock().forget_keyspace(self.keyspace.name());
                self.must_locate = true;
                is_absent
            }
            Kind::Unavailable => {
                self.heard_at.elapsed() >= STARTUP_GRACE && client.nothing_listens()
            }
            Kind::Redirect | Kind::Exhausted | Kind::Deadline => false,
            // The clock of this one node may be wrong.
            _ => error.reason != Reason::TokenFromFuture,
        }
    }

    /// Opens one call and reads it, at the node of `slot` or else at the nearest one.
    async fn call(&mut self, slot: Option<WatchSlot>, is_absent: &mut bool) -> Result<Closed> {
        let client = self.keyspace.client().clone();
        if self.must_locate {
            // Even without the keyspace the call is opened, so that a node confirms its absence.
            *is_absent = !self.locate().await?;
            self.must_locate = *is_absent;
        }
        client.refresh_routes(self.keyspace.name());
        let slot = match slot {
            Some(slot) => slot,
            None => client.inner.nearest_slot(&self.failed).await?,
        };
        let result = self.read(&slot).await;
        if result.is_err() && !self.failed.insert(slot.address().to_string()) {
            // All reachable nodes have failed, so a new round begins.
            self.failed = BTreeSet::from([slot.address().to_string()]);
        }
        result
    }

    /// Returns whether the keyspace exists.
    async fn locate(&self) -> Result<bool> {
        let (client, name) = (&self.keyspace.client().inner, self.keyspace.name());
        let target = Target::At(Bytes::copy_from_slice(self.span.start()));
        let deadline = Instant::now() + client.transport.contact_timeout(SILENCE_MAX);
        let pinned = self.keyspace.options().pin.as_ref().and_then(|pin| pin.get().copied());
        match client.locate(name, &target, self.failures as usize, deadline).await {
            Ok(route) if pinned.is_some_and(|pinned| route.keyspace > pinned) => Err(Error::new(
                Reason::KeyspaceChanged,
                format!("the keyspace {name:?} was dropped and created again: use a new handle"),
            )),
            Ok(_) => Ok(true),
            Err(error) if error.reason == Reason::KeyspaceUnknown => Ok(false),
            Err(error) => Err(client.cluster_replaced().unwrap_or(error)),
        }
    }

    async fn read(&mut self, slot: &WatchSlot) -> Result<Closed> {
        let client = self.keyspace.client().clone();
        let Options { initial, since, every_change, deleted_after, passes_stuck } = self.options;
        let since = since.filter(|_| self.cursor.marks.is_empty()).unwrap_or_default();
        let request = v1::WatchRequest {
            every_change,
            deleted_after: deleted_after.0,
            since_ms: since.as_nanos().div_ceil(1_000_000).try_into().unwrap_or(u64::MAX),
            position: Bytes::copy_from_slice(&self.cursor.marks),
            initial: initial && self.cursor.marks.is_empty(),
            barrier: self.barrier > self.barrier_passed,
            report_progress: true,
            pass_stuck_transactions: passes_stuck,
            ..self.request_from_now()
        };
        // The parts of the previous call may still be crossing a slow link.
        let last_part_at = Arc::clone(&self.last_part_at);
        let on_part = || *last_part_at.lock() = Some(Instant::now());
        let opened = slot.unless_silent(self.silence_max(), slot.open(request), on_part).await;
        let mut frames = opened.ok_or_else(|| self.on_silence(slot))??;
        let mut parts = Parts::default();
        self.status = None;
        let mut better: BoxFuture<'_, WatchSlot> = Box::pin(std::future::pending());
        loop {
            let frame = tokio::select! {
                biased;
                better = &mut better => return Ok(Closed::Moving(better)),
                frame = slot.unless_silent(self.silence_max(), slot.next(&mut frames), || {}) => frame,
            };
            let mut frame = frame.ok_or_else(|| self.on_silence(slot))??;
            if !frame.part.is_empty() {
                on_part();
                let Some(joined) = parts.join(&frame.part, frame.last_part)? else { continue };
                frame = joined;
            }
            self.on_frame();
            let status = (frame.caught_up, stalled_spans(&frame));
            let update = self.parse(frame, &status.1)?;
            let before = self.status.replace(status.clone());
            if before.as_ref() == Some(&status) && update.is_heartbeat() {
                continue;
            }
            if before.is_none_or(|(_, stalled)| stalled != status.1) {
                better = match status.1.is_empty() {
                    true => Box::pin(std::future::pending()),
                    false => {
                        let request = self.request_from_now();
                        Box::pin(client.inner.better_slot(slot.address(), request, status.1))
                    }
                };
            }
            match timeout(FULL_WAIT, self.reserve(update.size())).await {
                Ok(share) => self.push(update, share),
                Err(_) => return Ok(Closed::Full(update)),
            }
        }
    }

    fn request_from_now(&self) -> v1::WatchRequest {
        let (start, end) = bounds(&self.span);
        let level = self.keyspace.options().level;
        v1::WatchRequest {
            keyspace: self.keyspace.name().to_string(),
            start,
            end,
            level: level.map_or(v1::Level::Unspecified as i32, |level| level.to_wire()),
            token: self.cursor.token.clone(),
            ..v1::WatchRequest::default()
        }
    }

    fn parse(&self, frame: v1::WatchFrame, stalled: &[KeySpan]) -> Result<Update> {
        let step =
            Step { marks: frame.position, continues: frame.position_continues, token: frame.token };
        let is_token = step.token.is_empty() || Token::decode(&step.token).is_ok();
        if !is_token || !self.cursor.has_room_for(&step) {
            return Err(unexpected_reply("watch", false));
        }
        if self.options.every_change && frame.events.iter().any(|event| event.detail.is_none()) {
            let message = "the node is too old to report every change: upgrade the cluster";
            return Err(Error::new(Reason::NotEnabled, message).with_remedy());
        }
        let changes = Changes {
            events: frame.events.into_iter().map(Event::from_wire).collect::<Result<_>>()?,
            caught_up: frame.caught_up,
            stalled: stalled.iter().map(bounds).collect(),
            complete_to: (frame.complete_to > 0).then_some(Timestamp(frame.complete_to)),
            merged_to: (frame.merged_to > 0).then_some(Timestamp(frame.merged_to)),
            passed: frame.passed,
        };
        Ok(Update { changes, step: Some(step), barrier: self.barrier })
    }

    fn push(&mut self, update: Update, share: OwnedSemaphorePermit) {
        if let Some(step) = &update.step {
            self.cursor.advance(step);
        }
        if update.changes.caught_up {
            self.barrier_passed = update.barrier;
        }
        drop(self.updates.send(Ok((update, Some(share)))));
    }

    async fn reserve(&self, bytes: u32) -> OwnedSemaphorePermit {
        let reserved = Arc::clone(&self.room).acquire_many_owned(bytes).await;
        reserved.expect("the semaphore is never closed")
    }

    fn on_frame(&mut self) {
        self.heard_at = Instant::now();
        if self.failures > 0 {
            (self.failures, self.silences) = (0, 0);
            self.failed.clear();
            *self.failure.lock() = None;
        }
    }

    fn on_silence(&mut self, slot: &WatchSlot) -> Error {
        self.silences = SILENCE_DOUBLINGS_MAX.min(self.silences + 1);
        slot.abandon()
    }

    fn silence_max(&self) -> Duration {
        SILENCE_MAX * 2u32.pow(self.silences)
    }
}

impl Update {
    /// Whether it has no events and leaves the position as it is.
    fn is_heartbeat(&self) -> bool {
        let is_idle = |step: &Step| step.marks.is_empty() && step.token.is_empty();
        self.changes.events.is_empty() && self.step.as_ref().is_some_and(is_idle)
    }

    /// Its share of the buffer. A very large update gets the whole buffer.
    fn size(&self) -> u32 {
        let events: usize = self.changes.events.iter().map(Event::size).sum();
        let step = self.step.as_ref().map_or(0, |step| step.marks.len() + step.token.len());
        let stalled = self.changes.stalled.iter();
        let stalled: usize =
            stalled.map(|(start, end)| start.len() + end.as_ref().map_or(0, Bytes::len)).sum();
        (size_of::<Self>() + events + step + stalled).min(BUFFER_BYTES as usize) as u32
    }
}

fn bounds(span: &KeySpan) -> (Bytes, Option<Bytes>) {
    (Bytes::copy_from_slice(span.start()), span.end().map(Bytes::copy_from_slice))
}
