//! Follows the watched keys of one range: chooses a replica, and builds each poll from the last result.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use latitude_directory::RangeRecord;
use latitude_range::{Budget, Position, Since};
use latitude_types::{Error, KeySpan, Level, NodeId, OriginTimestamps, Reason, Timestamp};
use tokio::time::{Instant, sleep};

use super::passed::Passed;
use super::poll::{self, Close, Poll, Polled, Purpose};
use super::{Watch, least_mark};
use crate::cluster::Cluster;
use crate::cluster::replica_choice::{Backoff, DISTANCE_PRECISION, ReplicaChoice};

/// The approximate size of a frame, and of a poll that fetches one.
pub(super) const FRAME_BYTES: usize = 256 << 10;
/// The size limit of any other poll. A watch has one in flight for each range.
pub(super) const GLANCE_BYTES: usize = 8 << 10;
/// A replica that has failed is avoided for this long.
const AVOID_FOR: Duration = Duration::from_secs(5);
/// The pauses after all replicas have failed. They grow slowly, so that a watch resumes soon after an election.
const BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(20),
    longest: Duration::from_secs(1),
    growth_percent: 25,
};
/// Keys are reported as stalled after this time without a usable replica, or without their causes. An election takes less.
const STALLED_AFTER: Duration = Duration::from_secs(3);

/// The state of a cursor after a [division](super::held), until a poll returns a mark.
#[derive(Clone, Copy)]
enum Part {
    /// A key has lacked a cause since this time, so polls wait for causes.
    Held(Instant),
    /// The other keys. If they rejoined before they have a result, a busy key could cancel all their polls.
    Free,
}

#[derive(Clone)]
pub(super) struct Cursor {
    span: KeySpan,
    /// The node of the current or last poll.
    node: Option<NodeId>,
    /// The keys of the range that has served the last poll.
    served_by: Option<KeySpan>,
    /// Whether the last poll on that node has succeeded.
    is_open: bool,
    /// Whether that node has more changes than the last poll returned.
    has_more: bool,
    /// The deltas that this node has reported, or will include in its scans.
    seen: OriginTimestamps,
    /// The replica's last entry at the first poll.
    target: Option<Timestamp>,
    /// No entry after `target` changes the keys with effect up to this time.
    closed: Timestamp,
    /// The transactions that are exempt from `closed`.
    passed: Vec<Passed>,
    is_caught_up: bool,
    choice: ReplicaChoice,
    failing_since: Option<Instant>,
    /// Whether a replica has ever been usable, and whether all have failed at some time.
    was_healthy: bool,
    has_tried_all: bool,
    is_local_level: bool,
    part: Option<Part>,
}

impl Cursor {
    pub(super) fn new(span: KeySpan) -> Self {
        Self {
            span,
            node: None,
            served_by: None,
            is_open: false,
            has_more: false,
            seen: Default::default(),
            target: None,
            closed: Timestamp::ZERO,
            passed: Vec::new(),
            is_caught_up: false,
            choice: ReplicaChoice::new(),
            failing_since: None,
            was_healthy: false,
            has_tried_all: false,
            is_local_level: false,
            part: None,
        }
    }

    /// A cursor for a watch that has caught up earlier. If `is_stalled`, it stays so until a replica is usable.
    pub(super) fn caught_up(span: KeySpan, is_stalled: bool) -> Self {
        Self {
            is_caught_up: true,
            failing_since: is_stalled.then(Instant::now),
            was_healthy: !is_stalled,
            has_tried_all: is_stalled,
            ..Self::new(span)
        }
    }

    pub(super) fn span(&self) -> &KeySpan {
        &self.span
    }

    /// Whether all changes up to the start of the watch have been returned.
    pub(super) fn is_caught_up(&self) -> bool {
        self.is_caught_up
    }

    /// Once the cursor has caught up, all changes up to this time have been returned.
    pub(super) fn complete_to(&self) -> Timestamp {
        self.closed
    }

    /// The transactions whose writes may be missing up to [`Self::complete_to`].
    pub(super) fn take_passed(&mut self) -> Vec<Passed> {
        std::mem::take(&mut self.passed)
    }

    pub(super) fn is_stalled(&self) -> bool {
        // A new watch must not look healthy at first, or its client would take this node for a better one.
        let never_worked = self.has_tried_all && !self.was_healthy;
        self.failing_since.is_some_and(|since| never_worked || since.elapsed() >= STALLED_AFTER)
    }

    pub(super) fn is_held(&self) -> bool {
        matches!(self.part, Some(Part::Held(_)))
    }

    /// Whether it has been held back for long enough to be reported as stalled.
    pub(super) fn is_overdue(&self) -> bool {
        matches!(self.part, Some(Part::Held(since)) if since.elapsed() >= STALLED_AFTER)
    }

    /// A cursor for some of the keys, which continues at the same replica.
    pub(super) fn part(&self, span: KeySpan, is_held: bool) -> Self {
        let part = match self.part {
            _ if !is_held => Part::Free,
            Some(held @ Part::Held(_)) => held,
            Some(Part::Free) | None => Part::Held(Instant::now()),
        };
        Self { span, part: Some(part), ..self.clone() }
    }

    /// Whether both cursors only wait for changes at the same replica, so that no key can go back there.
    ///
    /// A node may apply a split before its directory has it. Cursors that joined then would be divided by their next poll,
    /// and would join again without ever waiting.
    pub(super) fn can_join(&self, other: &Self) -> bool {
        let waits = |cursor: &Self| {
            cursor.part.is_none() && cursor.is_open && cursor.is_caught_up && !cursor.has_more
        };
        waits(self) && waits(other) && self.node == other.node && self.served_by == other.served_by
    }

    /// Takes over the keys of an adjacent cursor.
    pub(super) fn join(&mut self, other: &Self, position: &Position) {
        let (lower, upper) = ((&self.span).min(&other.span), (&self.span).max(&other.span));
        assert_eq!(lower.end(), Some(upper.start()), "the cursors are adjacent");
        self.span = KeySpan::new(lower.start(), upper.end()).expect("both spans have keys");
        self.seen = position.seen_within(&self.span);
    }

    /// Removes the keys beyond a range that has the first key, and returns a cursor for them.
    pub(super) fn split_off(&mut self, range: &KeySpan) -> Option<Self> {
        let rest = self.span.intersection(&KeySpan::new(range.end()?, None)?)?;
        self.span = self.span.intersection(range)?;
        Some(Self { span: rest, is_open: false, target: None, ..self.clone() })
    }

    /// Sends the next poll to the nearest replica that has not failed, or pauses if there is none.
    pub(super) fn next_poll(
        mut self,
        watch: &Watch,
        range: Option<&RangeRecord>,
    ) -> BoxFuture<'static, (Self, Result<Polled, Error>)> {
        self.choice.expire_failures(AVOID_FOR, Instant::now());
        let node = range.and_then(|range| nearest(&watch.kv.cluster, range, &self.choice));
        self.is_open &= node == self.node;
        self.is_local_level = !watch.level.writes_through_log();
        self.node = node;
        let Some(node) = node else {
            let pause = self.choice.end_round(BACKOFF);
            self.has_tried_all = true;
            let error = Error::new(Reason::Unreachable, "no replica can serve the keys");
            return sleep(pause).map(|()| (self, Err(error))).boxed();
        };
        let poll = self.poll(watch);
        let fetches = if self.is_held() { &watch.held_fetches } else { &watch.fetches };
        let (kv, fetches) = (watch.kv.clone(), Arc::clone(fetches));
        Box::pin(async move {
            let _permit = match poll.budget {
                Budget::About(_) => fetches.acquire().await.ok(),
                Budget::AtMost(_) => None,
            };
            (self, poll::send(&kv, node, poll).await)
        })
    }

    fn poll(&self, watch: &Watch) -> Poll {
        let pieces = watch.position.within(&self.span);
        let has = |wanted| pieces.iter().any(|(_, since)| *since == wanted);
        let is_unserved =
            pieces.iter().any(|(_, since)| matches!(since, Since::Now | Since::Past(_)));
        let close = match watch.level {
            _ if self.is_open || self.is_caught_up => Close::No,
            _ if watch.has_barrier => Close::Now,
            Level::Strict if has(Since::Start) => Close::Now,
            Level::Strict | Level::Sequential if is_unserved => Close::IfAwake,
            _ => Close::No,
        };
        let needs_session = match watch.level {
            // The session of the pages so far would wait for the locks that the barrier passes.
            Level::Strict | Level::Sequential => has(Since::Start) && !watch.passes_stuck,
            Level::Causal => true,
            Level::Eventual => false,
        };
        let fetches = self.is_open && self.has_more;
        let waits = self.is_open && !fetches && self.part.is_none();
        Poll {
            keyspace: (watch.keyspace.name.clone(), watch.keyspace.id),
            level: watch.level,
            purpose: if waits { Purpose::Wait } else { Purpose::Watch },
            budget: if fetches { Budget::About(FRAME_BYTES) } else { Budget::AtMost(GLANCE_BYTES) },
            close,
            passes_stuck: watch.passes_stuck && close == Close::Now,
            reports_gaps: watch.level == Level::Causal && !self.is_held(),
            every_change: watch.every_change,
            deleted_after: watch.deleted_after.filter(|_| has(Since::Start)),
            token: (needs_session && !self.is_open).then(|| watch.session.encode()),
            is_session_implicit: false,
            clock: watch.session.clock(),
            seen: if self.is_open {
                self.seen.clone()
            } else {
                watch.position.seen_within(&self.span)
            },
            pieces,
        }
    }

    /// Records a result, whose marks are in `position` already.
    pub(super) fn succeeded(&mut self, polled: Polled, position: &Position) {
        (self.seen, self.has_more) = (polled.seen, polled.has_more);
        self.served_by = Some(polled.span);
        self.part = self.part.filter(|_| polled.marks.is_empty());
        if !self.is_caught_up && (!polled.is_stalled || self.has_tried_all) {
            // Under constant load, there may always be more.
            if self.target.is_none() {
                (self.closed, self.passed) = (polled.closed, polled.passed);
            }
            let target = *self.target.get_or_insert(polled.applied);
            let has_deltas = self.is_local_level && !polled.has_all_deltas;
            self.is_caught_up = !has_deltas && least_mark(position, &self.span) >= Some(target);
        }
        match polled.is_stalled {
            true => self.failed(),
            false => {
                (self.is_open, self.was_healthy, self.failing_since) = (true, true, None);
                self.choice.succeeded();
            }
        }
    }

    pub(super) fn failed(&mut self) {
        self.is_open = false;
        self.failing_since.get_or_insert_with(Instant::now);
        if let Some(node) = self.node {
            self.choice.failed(node, Instant::now());
        }
    }
}

/// The nearest candidate with a replica of the range. A replica that is leaving comes last.
fn nearest(cluster: &Cluster, range: &RangeRecord, choice: &ReplicaChoice) -> Option<NodeId> {
    let own = cluster.node().ok()?;
    let staying = range.voters.iter().chain(&range.learners).map(|replica| replica.node);
    let all = range.replicas().map(|replica| replica.node);
    choice
        .first(cluster, staying.clone().find(|node| *node == own))
        .or_else(|| choice.nearest(cluster, staying, DISTANCE_PRECISION))
        .or_else(|| choice.nearest(cluster, all, DISTANCE_PRECISION))
}
