//! Watches. The node that receives a watch gathers its changes from a replica of each range.
//!
//! ```text
//!                      ┌─ cursor ─▶ poll ─▶ replica here ────── change buffer, or a scan of the base
//!   frames ◀─ Watch ◀──┤
//!             position └─ cursor ─▶ poll ─▶ replica elsewhere
//! ```
//!
//! A [`poll`] names keys and their marks, and returns the changes after them, or waits for one. Replicas keep no
//! state for a watch, so a [`cursor`] can send its next poll to any of them. Polls run only while the client reads:
//! a slow client costs a position, and no queue. Watches of the same keys use [`shared`] polls.

mod cursor;
pub(crate) mod frame;
mod held;
pub(crate) mod keeper;
mod kept;
mod local;
pub(crate) mod pace;
mod passed;
pub(crate) mod poll;
mod recent;
mod rows;
pub(crate) mod shared;
mod step;
mod unfolded;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{AbortHandle, Abortable, BoxFuture};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use latitude_consistency::Token;
use latitude_directory::KeyspaceRecord;
use latitude_range::{KeyState, Position, Since};
use latitude_rpc::FromWire;
use latitude_rpc::pb::v1;
use latitude_types::{Error, KEY_LEN_MAX, KeySpan, Kind, Level, Reason, Timestamp};
use prost::Message;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use self::cursor::{Cursor, FRAME_BYTES};
use self::frame::{Frame, SharedEvent};
use self::held::HeldKeys;
use self::poll::Polled;
use self::shared::{Member, Reader};
use super::{Kv, lookup, sessions, values};
use crate::streams::unmet_logs;

/// An idle watch sends a frame at this interval.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// The most polls of one watch that may return a whole frame. All others return a few small changes.
const FETCHES_MAX: usize = 2;
/// The same for the polls that wait for causes. They can take seconds, and must not delay the others.
const HELD_FETCHES_MAX: usize = 16;
/// A position with at most this many marks is always sent whole.
const WHOLE_MARKS_MAX: usize = 8;
/// The most stalled spans in a frame.
const STALLED_MAX: usize = 16;

/// A poll in flight. It returns its cursor, unless another cursor has taken over the keys.
type Polling = Abortable<BoxFuture<'static, (Cursor, Result<Polled, Error>)>>;

/// An open watch.
pub(crate) struct Watch {
    kv: Kv,
    keyspace: Arc<KeyspaceRecord>,
    level: Level,
    every_change: bool,
    /// The initial content includes the keys that were deleted after this time.
    deleted_after: Option<Timestamp>,
    has_barrier: bool,
    /// Whether the barrier passes stuck transactions, and those that the cursors have passed.
    passes_stuck: bool,
    passed: Vec<v1::PassedTransaction>,
    position: Position,
    /// Whether the client needs the whole position with each frame.
    repeats_position: bool,
    session: Token,
    /// The cursors whose next poll has not started.
    idle: Vec<Cursor>,
    polls: FuturesUnordered<Polling>,
    fetches: Arc<Semaphore>,
    held: HeldKeys,
    held_fetches: Arc<Semaphore>,
    /// The number of cursors that have not caught up.
    catching_up: usize,
    /// All changes up to this time have been returned by the cursors that have caught up.
    complete_to: Timestamp,
    stalled: BTreeSet<KeySpan>,
    member: Option<Member>,
    /// Set while shared polls replace the cursors.
    reader: Option<Reader>,
    next: Unsent,
    sent: Sent,
}

/// The content of the next frame.
#[derive(Default)]
struct Unsent {
    events: Vec<v1::Event>,
    /// The time of the log entry of each event that is no reset.
    entries: Vec<Timestamp>,
    shared: Vec<Arc<SharedEvent>>,
    /// The spans whose marks have changed.
    marked: BTreeSet<KeySpan>,
    has_new_token: bool,
    /// Whether it is sent before any poll.
    is_due: bool,
    bytes: usize,
    scanned: usize,
    /// The highest mark of a poll that has scanned.
    merged_to: Timestamp,
}

/// The state that the client has after the last frame.
struct Sent {
    at: Instant,
    is_caught_up: bool,
    /// The length of the last whole position, or 0 before the first.
    whole_len: usize,
    /// The length of its continuations.
    appended_len: usize,
}

impl Watch {
    /// Validates a request. The watch reads nothing before [`Self::next`].
    pub(crate) async fn parse(kv: &Kv, request: v1::WatchRequest) -> Result<Self, Error> {
        let name = if request.keyspace.is_empty() { lookup::DEFAULT } else { &request.keyspace };
        let keyspace = lookup::keyspace(&kv.replicas, name).await?;
        let cluster = kv.cluster.id().ok_or_else(|| kv.cluster.not_joined())?;
        if request.end.iter().chain([&request.start]).any(|bound| bound.len() > KEY_LEN_MAX + 1) {
            let message =
                format!("a bound of the watch is longer than a key of {KEY_LEN_MAX} bytes");
            return Err(Error::new(Reason::KeyTooLong, message));
        }
        let span = KeySpan::from_wire((&request.start, request.end.as_ref()))?;
        let level = Option::<Level>::from_wire(request.level)?.unwrap_or(keyspace.default_level);
        let past = Box::pin(kept::start_of(kv, &keyspace, level, &request)).await?;
        let since = past.unwrap_or(if request.initial { Since::Start } else { Since::Now });
        let mut position = Position::new(cluster, keyspace.id, span.clone(), since);
        // A start in the past is relative to now, so the client needs it as a position at once.
        let mut next = Unsent { is_due: past.is_some(), ..Unsent::default() };
        if !request.position.is_empty() {
            position = resumed(&position, &request.position)?;
        }
        if position.every_change && !request.every_change {
            let message = "the position belongs to a watch of every change: ask for that again, as with --every-change";
            return Err(Error::new(Reason::ArgumentInvalid, message).with_remedy());
        }
        let mut deleted_after =
            (request.deleted_after > 0).then_some(Timestamp(request.deleted_after));
        // A recovery may have lost changes that the client has seen, so the watch begins again.
        if position.cluster != cluster {
            position = Position::new(cluster, keyspace.id, span.clone(), Since::Start);
            next.events.push(values::reset(&span));
            deleted_after = None;
        }
        position.every_change = request.every_change;
        position.encodes_unfolded |= !level.writes_through_log();
        let session = match &request.token[..] {
            [] => Token::new(cluster),
            token if Token::decode(token).is_ok_and(|old| cluster.succeeds(old.cluster)) => {
                next.has_new_token = true;
                Token::new(cluster)
            }
            token => Token::decode_for(token, cluster)?,
        };
        sessions::admit_session(
            kv,
            &session,
            Instant::now() + kv.host.config.limits.default_timeout,
        )
        .await?;
        Ok(Self {
            every_change: request.every_change,
            deleted_after,
            has_barrier: request.barrier,
            passes_stuck: request.pass_stuck_transactions
                && request.barrier
                && level.writes_through_log(),
            session,
            next,
            ..Self::new(kv, keyspace, level, position)
        })
    }

    fn new(kv: &Kv, keyspace: Arc<KeyspaceRecord>, level: Level, position: Position) -> Self {
        Self {
            kv: kv.clone(),
            keyspace,
            level,
            every_change: false,
            deleted_after: None,
            has_barrier: false,
            passes_stuck: false,
            passed: Vec::new(),
            repeats_position: false,
            session: Token::new(position.cluster),
            idle: vec![Cursor::new(position.span().clone())],
            position,
            polls: FuturesUnordered::new(),
            fetches: Arc::new(Semaphore::new(FETCHES_MAX)),
            held: HeldKeys::default(),
            held_fetches: Arc::new(Semaphore::new(HELD_FETCHES_MAX)),
            catching_up: 1,
            complete_to: Timestamp::MAX,
            stalled: BTreeSet::new(),
            member: None,
            reader: None,
            next: Unsent::default(),
            sent: Sent { at: Instant::now(), is_caught_up: false, whole_len: 0, appended_len: 0 },
        }
    }

    /// Makes a position with many marks as short as possible, for a client that cannot append continuations.
    pub(crate) fn use_compact_positions(&mut self) {
        self.repeats_position = true;
    }

    pub(crate) fn keyspace(&self) -> &KeyspaceRecord {
        &self.keyspace
    }

    pub(crate) fn span(&self) -> &KeySpan {
        self.position.span()
    }

    pub(crate) fn level(&self) -> Level {
        self.level
    }

    /// The number of ranges that hold the watched keys.
    pub(crate) fn range_count(&self) -> usize {
        self.kv.cluster.catalog.current().ranges_in(self.keyspace.id, self.span()).count()
    }

    /// Counts a small frame with events of its own polls. Returns the earliest time for the next frame, if that must wait.
    pub(crate) fn next_frame_at(&self) -> Option<Instant> {
        self.kv.watches.pace.next_frame_at(1)
    }

    /// Returns the next frame within a second. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Result<Frame, Error> {
        let directory = self.kv.cluster.catalog.current();
        let keyspace = directory.keyspace(&self.keyspace.name, Some(self.keyspace.id))?;
        if self.every_change && keyspace.options.keep_changes.is_none() {
            return Err(kept::not_kept(&keyspace.name));
        }
        drop(directory);
        if !self.collect_shared().await {
            self.collect().await?;
        }
        Ok(self.take_frame())
    }

    /// Polls until the next frame is due.
    async fn collect(&mut self) -> Result<(), Error> {
        let heartbeat = self.sent.at + HEARTBEAT;
        while !self.has_news() {
            self.start_polls();
            match timeout_at(heartbeat, self.polls.next()).await {
                Ok(Some(Ok((cursor, polled)))) => self.on_polled(cursor, polled)?,
                Ok(Some(Err(_))) => {}
                Ok(None) | Err(_) => break,
            }
            if Instant::now() >= heartbeat {
                break;
            }
        }
        // Other ranges may have changes too. Their cursors stay idle until the client reads again.
        while self.next.bytes < FRAME_BYTES
            && let Some(Some(ended)) = self.polls.next().now_or_never()
        {
            if let Ok((cursor, polled)) = ended {
                self.on_polled(cursor, polled)?;
            }
        }
        Ok(())
    }

    fn has_news(&self) -> bool {
        !self.next.events.is_empty()
            || self.next.is_due
            || self.next.scanned >= FRAME_BYTES
            || self.catching_up == 0 && !self.sent.is_caught_up
    }

    /// Starts the next poll of each idle cursor, with one cursor for each range in the directory.
    fn start_polls(&mut self) {
        let directory = self.kv.cluster.catalog.current();
        while let Some(mut cursor) = self.idle.pop() {
            self.held.rejoin(&mut cursor, &self.position);
            let range = directory.range_at(self.keyspace.id, cursor.span().start());
            if let Some(range) = range {
                self.divide(&mut cursor, &range.span);
                self.held.note_inner_bounds(cursor.span(), &range.span, self.position.span());
            }
            let (abort, registration) = AbortHandle::new_pair();
            self.held.on_poll_started(&cursor, abort);
            let poll = cursor.next_poll(self, range.map(Arc::as_ref));
            self.polls.push(Abortable::new(poll, registration));
        }
    }

    /// Gives the keys of a cursor that are beyond a range to a new cursor.
    fn divide(&mut self, cursor: &mut Cursor, range: &KeySpan) {
        let before = cursor.span().clone();
        let Some(rest) = cursor.split_off(range) else { return };
        self.catching_up += usize::from(!rest.is_caught_up());
        if self.stalled.remove(&before) {
            self.stalled.extend([cursor.span().clone(), rest.span().clone()]);
        }
        self.idle.push(rest);
    }

    fn on_polled(
        &mut self,
        mut cursor: Cursor,
        polled: Result<Polled, Error>,
    ) -> Result<(), Error> {
        self.held.on_poll_ended(&cursor);
        let mut held_keys = Vec::new();
        match polled {
            Ok(mut polled) => {
                held_keys = std::mem::take(&mut polled.held);
                self.divide(&mut cursor, &polled.span);
                let was_caught_up = cursor.is_caught_up();
                self.add(&polled)?;
                cursor.succeeded(polled, &self.position);
                if cursor.is_caught_up() && !was_caught_up {
                    self.catching_up -= 1;
                    self.complete_to = self.complete_to.min(cursor.complete_to());
                    self.passed.extend(cursor.take_passed().into_iter().map(Into::into));
                }
            }
            Err(error) if error.kind() == Kind::Invalid => return Err(error),
            Err(error) => {
                tracing::debug!(span = %cursor.span(), %error, "a watch cannot use a replica");
                cursor.failed();
            }
        }
        match cursor.is_stalled() {
            true => self.stalled.insert(cursor.span().clone()),
            false => self.stalled.remove(cursor.span()),
        };
        if held_keys.is_empty() {
            self.idle.push(cursor);
        } else {
            let parts = self.held.divide(&cursor, &held_keys, &self.position);
            self.catching_up += if cursor.is_caught_up() { 0 } else { parts.len() - 1 };
            self.idle.extend(parts);
        }
        Ok(())
    }

    /// Adds the result of a poll to the next frame.
    fn add(&mut self, polled: &Polled) -> Result<(), Error> {
        let (next, now) = (&mut self.next, self.kv.host.clock.estimate());
        let (value_type, first_event) = (self.keyspace.value_type, next.events.len());
        for (index, change) in polled.changes.iter().enumerate() {
            let mut event = values::event(change, value_type, now);
            let mut bytes = change.size();
            if let Some(detail) = polled.details.get(index) {
                bytes += detail.old.as_ref().map_or(0, KeyState::size);
                event.detail = Some(Box::new(values::change_detail(detail, value_type, now)));
            }
            next.bytes += bytes;
            if bytes > poll::MESSAGE_MAX && event.encoded_len() > poll::MESSAGE_MAX {
                return Err(poll::too_large(&change.key));
            }
            next.events.push(event);
            next.entries.push(change.commit_ts.time);
        }
        // The kept changes of a key may precede its gap.
        let after_kept = first_event + polled.details.len();
        next.events.splice(after_kept..after_kept, polled.resets.iter().map(values::reset));
        next.scanned += polled.scanned;
        for (span, mark) in &polled.marks {
            next.marked.insert(span.clone());
            if polled.scanned > 0 {
                next.merged_to = next.merged_to.max(*mark);
            }
        }
        if !polled.changes.is_empty() || polled.scanned > 0 {
            next.has_new_token = true;
            polled.observe(&mut self.session, self.level);
            let shown = polled.folds.iter().flat_map(|folds| folds.shown());
            self.kv.observe_unfolded(&mut self.session, shown);
        }
        polled.marks.iter().for_each(|(span, mark)| self.advance(span, *mark, polled));
        Ok(())
    }

    /// Gives keys their new mark, or resets them if their events include a write that is lost.
    fn advance(&mut self, span: &KeySpan, mark: Timestamp, polled: &Polled) {
        let mut unfolded = self.position.unfolded_within(span);
        if let Some(folds) = &polled.folds {
            folds.update(&mut unfolded);
            if folds
                .may_have_lost(&unfolded, |node| self.kv.cluster.catalog.current().is_gone(node))
            {
                self.next.events.push(values::reset(span));
                self.position.set(span, Since::Start, Default::default());
                return;
            }
        }
        self.position.set_with_unfolded(span, Since::After(mark), polled.seen.clone(), unfolded);
    }

    fn take_frame(&mut self) -> Frame {
        let Unsent { mut events, shared, marked, has_new_token, scanned, merged_to, .. } =
            std::mem::take(&mut self.next);
        if self.every_change {
            events.iter_mut().for_each(|event| _ = event.detail.get_or_insert_default());
        }
        let (position, position_continues) = self.encode_position(&marked);
        let mut token = Bytes::new();
        if has_new_token {
            self.kv.forget_stable(&mut self.session);
            token = self.session.encode().into();
        }
        let passes_barrier = self.has_barrier
            && self.level.writes_through_log()
            && self.catching_up == 0
            && !self.sent.is_caught_up;
        (self.sent.at, self.sent.is_caught_up) = (Instant::now(), self.catching_up == 0);
        let own = v1::WatchFrame {
            events,
            position: position.into(),
            position_continues,
            token,
            caught_up: self.sent.is_caught_up,
            stalled: stalled_to_wire(&self.stalled_spans()),
            complete_to: if passes_barrier { self.complete_to.0 } else { 0 },
            merged_to: merged_to.0,
            passed: if passes_barrier { std::mem::take(&mut self.passed) } else { Vec::new() },
            ..v1::WatchFrame::default()
        };
        Frame { shared, own, scanned }
    }

    /// The spans without a usable replica, and those that have been held back for too long.
    ///
    /// Most SDKs reconnect after a lasting stall, and a resumed watch first waits for its session. If this node lacks a
    /// dependency of that session, the report of one held key would therefore stop all others.
    fn stalled_spans(&self) -> BTreeSet<&KeySpan> {
        let overdue = self.held.polling().chain(&self.idle).filter(|cursor| cursor.is_overdue());
        let mut spans: BTreeSet<_> = overdue.map(Cursor::span).collect();
        let deps = self.session.deps();
        let can_resume = || {
            self.kv.streams.unreadable(None, &deps.seen).is_none()
                && unmet_logs(&self.kv.replicas, deps).is_empty()
        };
        if !spans.is_empty() && !can_resume() {
            spans.clear();
        }
        spans.extend(&self.stalled);
        spans
    }

    /// Encodes the new marks as a continuation, or the whole position. The client's copy stays within twice the
    /// length of a whole one.
    fn encode_position(&mut self, marked: &BTreeSet<KeySpan>) -> (Vec<u8>, bool) {
        let sent = &mut self.sent;
        if sent.whole_len > 0 && marked.is_empty() {
            return (Vec::new(), true);
        }
        if self.position.mark_count() > WHOLE_MARKS_MAX {
            if self.repeats_position {
                let whole = self.position.encode_compact();
                sent.whole_len = whole.len();
                return (whole, false);
            }
            let continuation = self.position.encode_continuation(marked);
            sent.appended_len += continuation.len();
            if sent.appended_len <= sent.whole_len {
                return (continuation, true);
            }
        }
        let whole = self.position.encode();
        (sent.whole_len, sent.appended_len) = (whole.len(), 0);
        (whole, false)
    }
}

/// Decodes a client's position, which must be for the same keys as `new`.
fn resumed(new: &Position, bytes: &[u8]) -> Result<Position, Error> {
    let position = Position::decode(bytes)?;
    let owner = if position.cluster != new.cluster && !new.cluster.succeeds(position.cluster) {
        "another cluster"
    } else if position.keyspace != new.keyspace {
        "another keyspace, or to one that was dropped"
    } else if position.span() != new.span() {
        "a watch of other keys"
    } else {
        return Ok(position);
    };
    let message =
        format!("the position belongs to {owner}: start a new watch with the initial content");
    Err(Error::new(Reason::PositionForeign, message))
}

/// Joins adjacent spans. If there are too many, the last one covers all remaining ones.
fn stalled_to_wire(stalled: &BTreeSet<&KeySpan>) -> Vec<v1::Span> {
    let mut spans: Vec<v1::Span> = Vec::new();
    for span in stalled {
        let (is_full, end) = (spans.len() == STALLED_MAX, span.end().map(Bytes::copy_from_slice));
        match spans.last_mut() {
            Some(last) if is_full || last.end.as_deref() == Some(span.start()) => last.end = end,
            _ => spans.push(v1::Span { start: Bytes::copy_from_slice(span.start()), end }),
        }
    }
    spans
}

/// The earliest mark of some keys, if all have one.
fn least_mark(position: &Position, span: &KeySpan) -> Option<Timestamp> {
    position.within(span).iter().map(|(_, since)| since.mark()).min().flatten()
}
