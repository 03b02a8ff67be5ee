//! A poll asks a replica for the changes of some keys after their marks. Watches use it, and so do the reads of 0.6 nodes.
//!
//! ```text
//!   find the replica ─▶ close a timestamp, wait for the session and locks ─▶ step ─▶ nothing new? wait, and step again
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use latitude_consensus::TransportError;
use latitude_consistency::Token;
use latitude_range::{Budget, Change, ChangeDetail, PostcardError, Since};
use latitude_rpc::pb::v1;
use latitude_rpc::{MESSAGE_LEN_MAX, ToWire};
use latitude_types::{
    CommitTimestamp, Dependencies, Epoch, Error, Key, KeySpan, KeyspaceId, Level, NodeId,
    OriginTimestamps, RangeId, Reason, Timestamp,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout, timeout_at};

use super::passed::{self, Passed};
use super::step::{Step, step};
use super::unfolded::Folds;
use crate::kv::deadlines::Wait;
use crate::kv::read::locks;
use crate::kv::request::PolledKeys;
use crate::kv::serve::Serving;
use crate::kv::{Kv, meters, quorum, router};
use crate::replica::handle::Replica;

/// The size limit of a reply to a poll, and of an event. It leaves room for the rest of a frame.
pub(super) const MESSAGE_MAX: usize = MESSAGE_LEN_MAX - (1 << 20);
/// A waiting poll checks its replica at this interval.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// A waiting poll returns after this many checks, so that its watch can choose a better replica.
const CHECKS_MAX: u32 = 5;
/// How long a poll waits for a closed timestamp or for its session.
const PREPARE_TIMEOUT: Wait = Wait { fixed: Duration::from_secs(2), round_trips: 4 };
/// How long a poll waits for the child of a split to open.
const OPEN_TIMEOUT: Duration = Duration::from_millis(200);

/// The body of a message between nodes.
#[derive(Serialize, Deserialize)]
pub(super) enum Message {
    Poll(Poll),
    /// Record the changes of these ranges, because a watch may continue at the receiver.
    Keep(Vec<RangeId>),
    /// Return the time of the last entry that the receiver has applied in this range.
    Applied(RangeId),
}

/// A request for changes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Poll {
    pub(crate) keyspace: (String, KeyspaceId),
    pub(crate) level: Level,
    /// Sorted and disjoint. The replica with the first key ignores the keys beyond its range.
    pub(crate) pieces: Vec<(KeySpan, Since)>,
    pub(crate) purpose: Purpose,
    /// With [`Budget::AtMost`], the replica does not scan its base.
    pub(crate) budget: Budget,
    pub(crate) close: Close,
    /// Whether it passes stuck transactions. In a message it follows the poll.
    #[serde(skip)]
    pub(crate) passes_stuck: bool,
    /// Whether it returns [`Polled::held`] at once, instead of waiting for the causes first. In a message it follows
    /// `passes_stuck`.
    #[serde(skip)]
    pub(crate) reports_gaps: bool,
    /// Whether it reads the [kept changes](super::kept). In a message it follows `reports_gaps`.
    #[serde(skip)]
    pub(crate) every_change: bool,
    /// The initial content includes the keys that were deleted after this time. In a message it follows `every_change`.
    #[serde(skip)]
    pub(crate) deleted_after: Option<Timestamp>,
    /// A session that the replica must cover first, as for a read at the level.
    pub(crate) token: Option<Vec<u8>>,
    /// See [`Request::session_is_implicit`](crate::kv::request::Request::session_is_implicit).
    pub(crate) is_session_implicit: bool,
    /// At causal and eventual: keys that are due at this time are hidden, even if the replica's clock is behind.
    pub(crate) clock: Timestamp,
    /// At causal and eventual: the deltas up to these origin timestamps were reported.
    pub(crate) seen: OriginTimestamps,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Purpose {
    /// A read that needs no later changes.
    Read,
    /// A read that may come back for the changes after it.
    Moment,
    /// A watch.
    Watch,
    /// A watch that waits if there is no change.
    Wait,
}

/// Whether the replica first applies all log writes that were acknowledged before the poll.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Close {
    No,
    /// Only if it can. A quiet range has them, and stays quiet.
    IfAwake,
    Now,
}

/// The result of a poll.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Polled {
    pub(crate) range: (RangeId, Epoch),
    /// The keys of the range.
    pub(crate) span: KeySpan,
    /// The new marks. All changes of their keys up to them are in `resets` and `changes`.
    pub(crate) marks: Vec<(KeySpan, Timestamp)>,
    pub(crate) resets: Vec<KeySpan>,
    pub(crate) changes: Vec<Arc<Change>>,
    /// No key that was scanned or reported has changed between this entry and its mark.
    pub(crate) last_change: CommitTimestamp,
    /// The dependencies of deleted keys that were scanned.
    pub(crate) deps: Dependencies,
    /// The latest expiry among the keys that were hidden.
    pub(crate) hidden: Timestamp,
    /// The time of the replica's last entry.
    pub(crate) applied: Timestamp,
    /// No later entry changes the keys with effect up to this time. It may be below `applied` if a key is locked.
    pub(crate) closed: Timestamp,
    /// The next value of [`Poll::seen`].
    pub(crate) seen: OriginTimestamps,
    /// Whether that covers all visible deltas.
    pub(crate) has_all_deltas: bool,
    /// Whether the budget has left changes out.
    pub(crate) has_more: bool,
    /// Whether the replica lacks a live leader, so that it may miss changes.
    pub(crate) is_stalled: bool,
    /// The bytes that scans have read.
    pub(crate) scanned: usize,
    /// Set if the poll shows deltas. In a message it follows the result.
    #[serde(skip)]
    pub(crate) folds: Option<Folds>,
    /// The transactions that are exempt from `closed`. In a message they follow [`Self::earlier_changes`].
    #[serde(skip)]
    pub(crate) passed: Vec<Passed>,
    /// The sorted keys that may lack a cause. If there are any, the result has no change and no mark. In a message they
    /// follow `passed`.
    #[serde(skip)]
    pub(crate) held: Vec<Key>,
    /// The details of the first changes, which are kept ones. In a message they follow `held`.
    #[serde(skip)]
    pub(crate) details: Vec<ChangeDetail>,
}

impl Poll {
    pub(super) fn spans(&self) -> impl Iterator<Item = &KeySpan> {
        self.pieces.iter().map(|(span, _)| span)
    }
}

impl Polled {
    /// The indexes and times of the changes that took effect before their entry. In a message they follow
    /// [`Self::folds`], because the encoding of a change has only one time.
    fn earlier_changes(&self) -> BTreeMap<usize, Timestamp> {
        let changes = self.changes.iter().enumerate();
        let earlier = changes.filter(|(_, change)| change.changed != change.commit_ts.time);
        earlier.map(|(index, change)| (index, change.changed)).collect()
    }

    /// Replaces all progress with the keys that may lack a cause, so that the next polls repeat this one.
    pub(super) fn hold_back(&mut self, poll: &Poll, keys: Vec<Key>) {
        assert!(self.scanned == 0, "the scan is the last read of a step");
        (self.marks, self.changes, self.held) = (Vec::new(), Vec::new(), keys);
        (self.seen, self.has_all_deltas) = (poll.seen.clone(), false);
        self.has_more = matches!(poll.budget, Budget::About(_));
    }

    /// Adds the result to a session, like that of a read at this level.
    pub(crate) fn observe(&self, session: &mut Token, level: Level) {
        let mut deps = self.deps.clone();
        self.changes.iter().for_each(|change| deps.join(&change.deps));
        deps.add_log(self.range.0, self.range.1, self.last_change);
        session.observe_clock(self.hidden);
        match level {
            Level::Eventual => {
                session.observe_clock(deps.seen.highest().max(deps.log_highest().time));
                session.observe_commit_ts(self.last_change.max(deps.decided_by()));
            }
            _ => session.observe_deps(&deps),
        }
    }
}

/// Runs a poll on a node, which may be this one.
pub(crate) async fn send(kv: &Kv, node: NodeId, poll: Poll) -> Result<Polled, Error> {
    if kv.cluster.node() == Ok(node) {
        return serve(kv, poll).await;
    }
    let unreachable = |why: String| Error::new(Reason::Unreachable, why);
    let message =
        match (poll.passes_stuck, poll.reports_gaps, poll.every_change, poll.deleted_after) {
            (false, false, false, None) => encode(&Message::Poll(poll)),
            flags => encode(&(Message::Poll(poll), flags)),
        };
    let reply = tokio::select! {
        biased;
        reply = kv.cluster.peers.changes(node, message) => reply,
        () = kv.cluster.until_unreachable(node) => return Err(unreachable(format!("{node} is unreachable"))),
    };
    let reply = reply.map_err(|error| unreachable(error.0))?;
    let malformed = |error: PostcardError| unreachable(format!("{node}: {error}"));
    let (polled, rest) =
        postcard::take_from_bytes::<Result<Polled, Error>>(&reply).map_err(malformed)?;
    let (folds, rest) = take_if_present(rest).map_err(malformed)?;
    let (earlier, rest) = take_if_present::<BTreeMap<usize, Timestamp>>(rest).map_err(malformed)?;
    let (passed, rest) = take_if_present(rest).map_err(malformed)?;
    let (held, rest) = take_if_present(rest).map_err(malformed)?;
    let (details, _) = take_if_present(rest).map_err(malformed)?;
    let mut polled = Polled { folds, passed, held, details, ..polled? };
    for (index, change) in polled.changes.iter_mut().enumerate() {
        let changed = earlier.get(&index).copied().unwrap_or(change.commit_ts.time);
        Arc::make_mut(change).changed = changed;
    }
    Ok(polled)
}

/// Decodes a value that a message may omit at its end.
fn take_if_present<T: DeserializeOwned + Default>(
    bytes: &[u8],
) -> Result<(T, &[u8]), PostcardError> {
    if bytes.is_empty() { Ok((T::default(), bytes)) } else { postcard::take_from_bytes(bytes) }
}

pub(super) fn encode(message: &impl Serialize) -> Bytes {
    latitude_range::encode_between(&[], message, 0).into()
}

/// Serves a message from another node.
pub(crate) async fn on_message(kv: &Kv, body: &[u8]) -> Result<Bytes, PostcardError> {
    let (message, rest) = postcard::take_from_bytes(body)?;
    let poll = match message {
        Message::Poll(poll) => {
            let (passes_stuck, rest) = take_if_present(rest)?;
            let (reports_gaps, rest) = take_if_present(rest)?;
            let (every_change, rest) = take_if_present(rest)?;
            Poll {
                passes_stuck,
                reports_gaps,
                every_change,
                deleted_after: take_if_present(rest)?.0,
                ..poll
            }
        }
        Message::Keep(ranges) => {
            kv.replicas.on_watched(&ranges);
            ranges.into_iter().for_each(|range| kv.replicas.shared.change_buffers().keep(range));
            return Ok(Bytes::new());
        }
        Message::Applied(range) => {
            let applied = kv.replicas.get(range).map(|handle| handle.group.applied_position().1);
            return Ok(encode(&applied.unwrap_or_default().time));
        }
    };
    let polled = serve(kv, poll).await;
    let folds = polled.as_ref().ok().and_then(|polled| polled.folds.as_ref());
    let reply = match polled.as_ref().map(|polled| (polled.earlier_changes(), polled)) {
        Ok((earlier, Polled { passed, held, details, .. }))
            if !passed.is_empty() || !held.is_empty() || !details.is_empty() =>
        {
            encode(&(&polled, folds, earlier, passed, held, details))
        }
        Ok((earlier, _)) if !earlier.is_empty() => encode(&(&polled, folds, earlier)),
        _ => encode(&(&polled, folds)),
    };
    // A longer message would end the connection.
    if reply.len() > MESSAGE_MAX
        && let Some(largest) = polled.iter().flat_map(|of| &of.changes).max_by_key(|of| of.size())
    {
        return Ok(encode(&Err::<Polled, _>(too_large(&largest.key))));
    }
    Ok(reply)
}

/// The error for a key that concurrent writes have made too large for a message.
pub(super) fn too_large(key: &Key) -> Error {
    let message = format!(
        "the value of the key {key:?} does not fit in a message of {MESSAGE_MAX} bytes: delete the key or a \
         part of it, then repeat the read or resume the watch"
    );
    Error::new(Reason::ValueTooLarge, message)
}

/// Serves a poll from this node's replica of its first key, or from the range into which that merges.
async fn serve(kv: &Kv, mut poll: Poll) -> Result<Polled, Error> {
    let mut is_advanced = false;
    loop {
        let handle = replica(kv, &poll).await?;
        match serve_at(kv, &handle, &mut poll, &mut is_advanced).await {
            Ok(polled) => return Ok(polled),
            Err(_) if handle.was_replaced(&kv.replicas).await => {}
            Err(error) => return Err(error),
        }
    }
}

/// `is_advanced`: whether a wait has advanced the marks, although no key has changed.
async fn serve_at(
    kv: &Kv,
    handle: &Replica,
    poll: &mut Poll,
    is_advanced: &mut bool,
) -> Result<Polled, Error> {
    let feed = handle.group.feed();
    if poll.purpose != Purpose::Read {
        feed.follow(poll.purpose != Purpose::Moment);
    }
    if poll.close != Close::No || poll.token.is_some() {
        Box::pin(prepare(kv, handle, poll)).await?;
    }
    if !poll.level.writes_through_log() && handle.has_streams() {
        kv.delta_signals.follow(handle.id());
    }
    let (started, mut checks, mut lag) = (Instant::now(), 0, None);
    loop {
        let signals = feed.signals();
        let waiter = match step(kv, handle, poll).await? {
            Step::Behind(applied) if checks == 0 => feed.wait(None, applied, signals),
            Step::Behind(_) => {
                let message = "the replica is behind the position of the watch";
                return Err(Error::new(Reason::ReplicaBehind, message));
            }
            Step::Done(mut polled) => {
                let is_idle =
                    polled.changes.is_empty() && !polled.has_more && polled.held.is_empty();
                if is_idle
                    && poll.level.writes_through_log()
                    && (checks > 0 || poll.purpose == Purpose::Watch)
                {
                    polled.is_stalled = !handle.has_live_leader(&kv.cluster)
                        || quorum::missing(&kv.cluster, handle).is_some()
                        || checks == CHECKS_MAX
                            && lag
                                .take()
                                .is_some_and(|of_leader| has_more(of_leader, polled.applied));
                }
                let waits = poll.purpose == Purpose::Wait
                    && checks < CHECKS_MAX
                    && is_idle
                    && !polled.is_stalled;
                // After a split, the watch must divide its keys first.
                let span = span_of(poll).filter(|span| span.without(&polled.span).next().is_none());
                let Some(span) = span.filter(|_| waits) else {
                    // At the other levels, a step returns all marks that its `seen` is valid for.
                    if *is_advanced && poll.level.writes_through_log() {
                        keep_marks(&mut polled, poll);
                    }
                    return Ok(*polled);
                };
                poll.seen = polled.seen;
                feed.wait(Some(span), polled.applied, signals)
            }
        };
        if timeout_at(started + CHECK_EVERY * (checks + 1), waiter.woken()).await.is_err() {
            checks += 1;
            check_membership(kv, poll)?;
            if checks == CHECKS_MAX / 2 && poll.level.writes_through_log() {
                lag = applied_on_leader(kv, handle);
            }
        }
        if let Some(unchanged_to) = waiter.unchanged_to().map(Since::After) {
            for (_, since) in &mut poll.pieces {
                *is_advanced |= std::mem::replace(since, unchanged_to) != unchanged_to;
            }
        }
    }
}

/// Adds the marks of a poll that has waited to its result, before the later ones.
fn keep_marks(polled: &mut Polled, poll: &Poll) {
    let mark =
        |(span, since): &(KeySpan, Since)| Some((span.intersection(&polled.span)?, since.mark()?));
    let marks: Vec<_> = poll.pieces.iter().filter_map(mark).collect();
    polled.marks.splice(..0, marks);
}

type AppliedOnLeader = BoxFuture<'static, Result<Bytes, TransportError>>;

/// Requests the leader's last entry, which wakes no range. A follower may lag although its leader is live, as when
/// it waits for a snapshot.
fn applied_on_leader(kv: &Kv, handle: &Replica) -> Option<AppliedOnLeader> {
    let leader =
        handle.group.leadership().leader.filter(|_| !handle.leads() && !handle.group.is_quiet())?;
    Some(kv.cluster.peers.changes(leader.node, encode(&Message::Applied(handle.id()))))
}

/// Whether the leader has replied with an entry after this one.
fn has_more(of_leader: AppliedOnLeader, applied: Timestamp) -> bool {
    let reply = of_leader.now_or_never().and_then(Result::ok);
    reply.and_then(|reply| postcard::from_bytes::<Timestamp>(&reply).ok()) > Some(applied)
}

/// The span from the first to the last key of a poll.
fn span_of(poll: &Poll) -> Option<KeySpan> {
    KeySpan::new(first_key(poll), poll.pieces.last()?.0.end())
}

fn first_key(poll: &Poll) -> &[u8] {
    poll.pieces.first().map_or(&[], |(span, _)| span.start())
}

/// Checks that this node is a member of the range with the poll's first key. A replica that has been removed
/// receives no more entries, and one that is joining may have none yet.
fn check_membership(kv: &Kv, poll: &Poll) -> Result<RangeId, Error> {
    let (directory, own) = (kv.cluster.catalog.current(), kv.cluster.node()?);
    let range = directory.range_at(poll.keyspace.1, first_key(poll));
    let range = range.filter(|range| range.replica_on(own).is_some());
    let missing = || Error::new(Reason::RangeNotHere, "this node has no replica of the keys");
    range.map(|range| range.id).ok_or_else(missing)
}

/// The replica with the poll's first key. It may have applied a split before the directory has it, or after.
async fn replica(kv: &Kv, poll: &Poll) -> Result<Replica, Error> {
    let has_key = |handle: &Replica| {
        handle.record.keyspace == poll.keyspace.1 && handle.group.span().contains(first_key(poll))
    };
    if let Some(handle) = kv.replicas.get(check_membership(kv, poll)?).filter(has_key) {
        return Ok(handle);
    }
    let opened = kv.replicas.registry.wait_for(|| kv.replicas.all().into_iter().find(has_key));
    let missing =
        |_| Error::new(Reason::RangeNotHere, "the replica of the keys is not open on this node");
    timeout(OPEN_TIMEOUT, opened).await.map_err(missing)
}

/// Brings the replica up to date as the poll demands.
async fn prepare(kv: &Kv, handle: &Replica, poll: &Poll) -> Result<(), Error> {
    let limit = PREPARE_TIMEOUT.duration(&kv.cluster.peers);
    match poll.close {
        Close::Now => close(kv, handle, limit).await?,
        Close::IfAwake if !handle.group.is_quiet() => drop(close(kv, handle, limit).await),
        Close::IfAwake | Close::No => {}
    }
    let closed_entries = handle.group.applied_position().1.time;
    if let Some(token) = &poll.token {
        cover_session(kv, handle, poll, token, limit).await?;
    }
    if !poll.level.writes_through_log() || handle.group.locks().borrow().is_empty() {
        return Ok(());
    }

    // The transactions that hold earlier locks may precede the closed timestamp or the session.
    let time = match (poll.close, &poll.token) {
        (Close::Now, _) => closed_entries.next(),
        (_, Some(token)) => Token::decode(token)?.session_ts().time,
        (_, None) => return Ok(()),
    };
    let spans: Vec<_> = poll.spans().collect();
    if poll.passes_stuck {
        // A lock that becomes stuck during this wait is passed by the next poll.
        let (mut current, now) = (handle.group.locks(), kv.host.clock.estimate());
        let unlocked = current.wait_for(|locks| passed::unlocked_to(locks, &spans, now) >= time);
        let is_unlocked = matches!(timeout(limit, unlocked).await, Ok(Ok(_)));
        return if is_unlocked { Ok(()) } else { Err(locks::still_locked(Reason::ReplicaBehind)) };
    }
    let unlocked = timeout(limit, locks::unlocked(handle, &spans, time)).await;
    unlocked.map_err(|_| locks::still_locked(Reason::ReplicaBehind))?
}

/// Waits until the replica has the entries and the local writes that a session needs.
async fn cover_session(
    kv: &Kv,
    handle: &Replica,
    poll: &Poll,
    token: &[u8],
    limit: Duration,
) -> Result<(), Error> {
    // The shortest read at the level waits for everything that the session needs. After a closed timestamp, a
    // sequential read does so for a strict one.
    let level = if poll.level == Level::Strict { Level::Sequential } else { poll.level };
    let start = Bytes::copy_from_slice(first_key(poll));
    // The end keeps it from reading ahead, and from waiting at the locks of other keys.
    let first = poll.spans().next().filter(|_| level == Level::Sequential);
    let range = handle.group.span();
    let end = first.and_then(KeySpan::end).into_iter().chain(range.end()).min();
    let end = end.map(Bytes::copy_from_slice).filter(|end| start < *end);
    let scan =
        v1::Scan { start, end, limit: 1, keys_only: true, max_bytes: 1, ..v1::Scan::default() };
    let command = v1::Command {
        level: level.to_wire(),
        token: Bytes::copy_from_slice(token),
        timeout_ms: limit.as_millis() as u32,
        no_forward: true,
        receipt: v1::ReceiptDetail::None as i32,
        operation: Some(v1::command::Operation::Scan(scan)),
        ..v1::Command::default()
    };
    let (directory, started) = (kv.cluster.catalog.current(), Instant::now());
    let keyspace = directory.keyspace(&poll.keyspace.0, Some(poll.keyspace.1))?;
    let mut request = router::parse(&kv.cluster, command, keyspace, started)?;
    // A causal read that returns no token does not wait for the causes of its row, which the watch may not need.
    request.session_is_implicit = poll.is_session_implicit || level == Level::Causal;
    if level == Level::Sequential {
        // A watch reports a cause once it is folded.
        let is_read = matches!(poll.purpose, Purpose::Read | Purpose::Moment);
        let level = if is_read { poll.level } else { level };
        request.poll = Some(Box::new(PolledKeys { level, spans: poll.spans().cloned().collect() }));
    }
    // Usually the closed timestamp of a strict poll has covered the session, and the read would find nothing to wait for.
    if poll.close == Close::Now
        && poll.level == Level::Strict
        && covers(&Serving { kv, handle, request: &request, started })
    {
        meters::count(kv, handle, &request);
        return Ok(());
    }
    router::serve_boxed(kv, handle, &request, started).await.map(drop)
}

/// Whether the base has all entries and local writes that the session of a request needs.
fn covers(serving: &Serving<'_>) -> bool {
    let Some(session) = &serving.request.session else { return false };
    // The entries come first, because they may admit an origin at which the session has written.
    serving.handle.has_entries_up_to(session.session_ts()) && !serving.needs_fold()
}

/// Waits until the replica has all entries that were committed before this call.
async fn close(kv: &Kv, handle: &Replica, limit: Duration) -> Result<(), Error> {
    let closed = async { handle.catch_up().await.map(drop) };
    tokio::select! {
        biased;
        closed = closed => closed.map_err(|error| quorum::missing(&kv.cluster, handle).unwrap_or(error)),
        missing = quorum::lost(&kv.cluster, handle, Instant::now() + limit) => {
            let message = format!("the leader of range {} did not reply in time", handle.id());
            Err(missing.unwrap_or_else(|| Error::new(Reason::ReplicaBehind, message)))
        }
    }
}
