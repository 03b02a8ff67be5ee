//! Finds due keys, and proposes their removal in the ranges that this node leads.
//!
//! ```text
//!   new hints that are due ─▶ read their rows ─▶ still due? ─▶ leader, and no recent outage? ─▶ propose Expire
//!                                  ▲                 └─▶ kept ─┐
//!                                  └───── a second later ──────┘
//! ```
//!
//! Applying the entry deletes the hints on every replica. Until then a follower keeps them, because it may become
//! the leader. No range wakes, and no row is read, before a hint is due. A follower reads only the rows of hints
//! that are still there a second later.

mod hints;
mod locked;
mod origins;
mod orphans;
mod pace;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use latitude_directory::RELEASE_0_7_LEVEL;
use latitude_probe::InjectedBug;
use latitude_range::{Body, Expire, ValueType};
use latitude_storage::{Lane, key, offload};
use latitude_types::{Error, Key, NodeId, OriginTimestamps, RangeId, Reason, Timestamp};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout};

use self::hints::{Budget, Due};
use self::locked::expire_after_locks;
use self::origins::Origins;
pub(crate) use self::orphans::drop_hints_of_absent_keys;
use self::pace::{Pace, Settled};
use super::{Kv, quorum};
use crate::kv::deadlines::Wait;
use crate::replica::handle::Replica;

/// The shortest and the longest pause between two passes over new hints. Small entries delay other writes least.
const PAUSE: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(250));
/// The pause after a chunk that has only due keys of other leaders.
const FOLLOWER_PAUSE: Duration = Duration::from_millis(50);
/// A retry reads this many due rows of ranges that this node follows, to learn how late their expiry is.
const FOLLOWED_ROWS_MAX: usize = 64;
/// Hints of keys that were still there are examined again after this time.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// After an election or an outage, this task proposes no removal for this long. Clients can then renew their locks
/// and registrations, which would otherwise all lapse at once.
const GRACE: Duration = Duration::from_secs(5);
/// A commit or a pause of this process that takes longer is an outage.
const OUTAGE: Duration = Duration::from_secs(2);
/// How long a removal may take until it is applied.
const REMOVAL_TIMEOUT: Wait = Wait { fixed: OUTAGE, round_trips: 4 };
/// How long a removal waits for the timely refreshes of reachable origins. A later one brings the key back.
const FOLD_TIMEOUT: Wait = Wait { fixed: Duration::from_millis(500), round_trips: 3 };
/// The longest wait at a lock. A later pass reserves the key again if it is still due.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(10);
/// The most keys in proposals that are in flight.
const IN_FLIGHT_MAX: usize = 4096;

/// The state of a node's expiry.
pub(crate) struct Expirer {
    state: Mutex<State>,
    in_flight: Arc<Semaphore>,
    /// Held for each chunk that writes the hints of a snapshot, or deletes hints whose rows that may bring back.
    hinting: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    /// The earliest and the latest hint whose key was due and still there.
    kept: Option<(Timestamp, Timestamp)>,
    /// The earliest of them in a replica on this node, as of the last retry.
    oldest: Option<Timestamp>,
    /// The unreachable origins that those keys wait for.
    awaited: BTreeSet<NodeId>,
    /// The next new hint, while a pass is behind.
    backlog: Option<Timestamp>,
    /// The last outage of each range that had one recently.
    outages: BTreeMap<RangeId, Instant>,
    /// When this process last ran, and when it last resumed after a pause.
    ran: Option<Instant>,
    resumed: Option<Instant>,
}

impl Default for Expirer {
    fn default() -> Self {
        let in_flight = Arc::new(Semaphore::new(IN_FLIGHT_MAX));
        Self { state: Mutex::default(), in_flight, hinting: Default::default() }
    }
}

impl Kv {
    /// The unreachable nodes that due keys of this node's replicas wait for.
    pub(crate) fn expiry_awaits(&self) -> BTreeSet<NodeId> {
        self.expirer.state.lock().awaited.clone()
    }

    /// How long the oldest due key of this node's replicas has waited for its removal.
    pub(crate) fn expiry_delay(&self) -> Duration {
        let oldest = {
            let state = self.expirer.state.lock();
            state.oldest.into_iter().chain(state.backlog).min()
        };
        let delay = |oldest: Timestamp| self.host.clock.estimate().ms().saturating_sub(oldest.ms());
        Duration::from_millis(oldest.map_or(0, delay))
    }
}

/// Whether a strict read removes the due keys of a type, and a local read hides them. A node of release 0.6 can do
/// that only for registers.
pub(super) fn applies_to_reads(kv: &Kv, value_type: ValueType) -> bool {
    value_type == ValueType::Register
        || kv.cluster.catalog.current().enabled_level() >= RELEASE_0_7_LEVEL
            && !InjectedBug::DueLifeServed.is_on()
}

/// Expires keys until the node stops.
pub(crate) async fn run(kv: Arc<Kv>) {
    kv.cluster.catalog.wait_for(|directory| (directory.version() > 0).then_some(())).await;
    tokio::join!(detect_pauses(&kv), follow_new(&kv), retry_kept(&kv), hints::hint_snapshots(&kv));
}

async fn detect_pauses(kv: &Kv) {
    loop {
        {
            let (mut state, now) = (kv.expirer.state.lock(), Instant::now());
            if state.ran.replace(now).is_some_and(|ran| now - ran > OUTAGE) {
                state.resumed = Some(now);
            }
            state.outages.retain(|_, outage| now - *outage < GRACE);
        }
        sleep(PAUSE.1).await;
    }
}

/// Examines each hint when it becomes due.
async fn follow_new(kv: &Kv) {
    let mut next = Timestamp::MAX;
    loop {
        next = next.min(kv.replicas.shared.expiry_hints().take_first());
        let now = kv.host.clock.estimate();
        if next <= now {
            next = pass(kv, next, now, Hints::New).await.next;
            kv.expirer.state.lock().backlog = None;
        }
        let until_next = Duration::from_millis(next.ms().saturating_sub(now.ms()));
        sleep(until_next.clamp(PAUSE.0, PAUSE.1)).await;
    }
}

/// Examines hints again until their keys are gone. Its pace keeps a long outage from using much CPU time.
async fn retry_kept(kv: &Kv) {
    loop {
        let kept = kv.expirer.state.lock().kept.take();
        sleep(RETRY_AFTER).await;
        let Pass { oldest, awaited, .. } = match kept {
            Some((first, last)) => pass(kv, first, last, Hints::Kept).await,
            None => Pass::default(),
        };
        let mut state = kv.expirer.state.lock();
        (state.oldest, state.awaited) = (oldest, awaited);
    }
}

/// The hints of a pass.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Hints {
    New,
    Kept,
}

/// The result of a pass over hints.
#[derive(Default)]
struct Pass {
    /// The first hint after it, or [`Timestamp::MAX`].
    next: Timestamp,
    /// The earliest due key in a replica on this node.
    oldest: Option<Timestamp>,
    /// The unreachable origins that due keys wait for.
    awaited: BTreeSet<NodeId>,
}

/// Examines the hints from `first` to `last`, with a pause after each chunk.
async fn pass(kv: &Kv, first: Timestamp, last: Timestamp, hints: Hints) -> Pass {
    let (mut rest, mut oldest, mut position) = (key::node::expiries_from(first), None, first);
    let mut awaited = BTreeSet::new();
    let mut followed = if hints == Hints::Kept { FOLLOWED_ROWS_MAX } else { 0 };
    let mut pace = Pace::new(kv.replicas.shared.background(), kv.replicas.shared.expiry_hints());
    loop {
        let late_ms = kv.host.clock.estimate().ms().saturating_sub(position.ms());
        let rows = pace.begin_chunk(late_ms).await;
        let (of_thread, from) = (kv.clone(), rest.clone());
        let examine = move || {
            let (kv, directory) = (&of_thread, of_thread.cluster.catalog.current());
            let leads = |keyspace, key: &Key| {
                let range = directory.range_of(keyspace, key);
                range.and_then(|range| kv.replicas.get(range.id)).is_some_and(|it| it.leads())
            };
            hints::examine(&*kv.host.engine, from, last, Budget { rows, followed }, leads)
        };
        let chunk = offload(&*kv.host.engine, Lane::Background, examine).await;
        let chunk = match chunk {
            Ok(chunk) => chunk,
            Err(error) => {
                tracing::error!(%error, "cannot read the expiry hints");
                sleep(GRACE).await;
                continue;
            }
        };
        kv.replicas.shared.expiry_hints().written(chunk.first_written);
        pace.end_chunk(chunk.rows, chunk.bytes);
        followed = chunk.followed;
        let only_waits = hints == Hints::Kept && !chunk.due.is_empty();
        let mut pause = if only_waits { FOLLOWER_PAUSE } else { PAUSE.0 };
        if let Some((first, last)) = chunk.due.first().zip(chunk.due.last()) {
            let kept = &mut kv.expirer.state.lock().kept;
            let (low, high) = kept.unwrap_or((first.expires, last.expires));
            *kept = Some((low.min(first.expires), high.max(last.expires)));
        }
        for (handle, due) in by_replica(kv, chunk.due) {
            let first = due.iter().filter(|due| !due.is_hidden).map(|due| due.expires).min();
            oldest = oldest.into_iter().chain(first).min();
            if let Some(first) = first
                .filter(|_| hints == Hints::Kept && !applies_to_reads(kv, handle.record.value_type))
            {
                awaited.extend(Origins::for_expiry(kv, &handle, first).unreachable);
            }
            if handle.leads() {
                pause = PAUSE.0;
                if let Some(settled) = propose(kv, handle, due).await {
                    pace.proposed(settled);
                }
            }
        }
        match chunk.next {
            Some((expires, row)) if expires <= last => (position, rest.start) = (expires, row),
            next => {
                return Pass { next: next.map_or(Timestamp::MAX, |(at, _)| at), oldest, awaited };
            }
        }
        if hints == Hints::New {
            kv.expirer.state.lock().backlog = Some(position);
        }
        pace.rest(pause, kv.cluster.peers.round_trip_max()).await;
    }
}

/// Groups keys by range, and leaves out the ranges without a replica on this node.
fn by_replica(kv: &Kv, keys: Vec<Due>) -> Vec<(Replica, Vec<Due>)> {
    let directory = kv.cluster.catalog.current();
    let mut by_range: BTreeMap<RangeId, Vec<Due>> = BTreeMap::new();
    for due in keys {
        if let Some(range) = directory.range_of(due.keyspace, &due.key) {
            by_range.entry(range.id).or_default().push(due);
        }
    }
    let here = |(range, due)| Some((kv.replicas.get(range)?, due));
    by_range.into_iter().filter_map(here).collect()
}

/// Whether the leader of a range may expire keys now.
fn may_expire(kv: &Kv, handle: &Replica) -> bool {
    let has_quorum =
        handle.has_live_leader(&kv.cluster) && quorum::missing(&kv.cluster, handle).is_none();
    let has_settled = handle.group.led_for().is_some_and(|led_for| led_for >= GRACE);
    let mut state = kv.expirer.state.lock();
    if !has_quorum {
        state.outages.insert(handle.id(), Instant::now());
    }
    has_settled
        && !state.outages.contains_key(&handle.id())
        && state.ran.is_some_and(|ran| ran.elapsed() <= OUTAGE)
        && state.resumed.is_none_or(|resumed| resumed.elapsed() >= GRACE)
        && !kv.cluster.peers.is_unsynced()
}

/// Proposes to expire keys, and returns before the entry is applied. Waits while too many are in flight.
async fn propose(kv: &Kv, handle: Replica, due: Vec<Due>) -> Option<Settled> {
    let permits = Arc::clone(&kv.expirer.in_flight).acquire_many_owned(due.len() as u32).await;
    if !may_expire(kv, &handle) {
        return None;
    }
    let last = due.iter().map(|due| due.expires).max().unwrap_or_default();
    let Origins { must_fold, unreachable, replaced } = Origins::for_expiry(kv, &handle, last);
    let (hidden, shown): (Vec<_>, Vec<_>) = due.into_iter().partition(|due| due.is_hidden);
    let hides = applies_to_reads(kv, handle.record.value_type);
    if !unreachable.is_empty() && (shown.is_empty() || !hides) {
        return None;
    }
    let (of_task, (settle, settled)) = (kv.clone(), oneshot::channel());
    kv.host.tasks.spawn("expire", async move {
        let (kv, _permits, _settle) = (of_task, permits, settle);
        let is_folded = must_fold == OriginTimestamps::default() || {
            let limit = if hides { FOLD_TIMEOUT } else { REMOVAL_TIMEOUT };
            let fold = kv.streams.propose_fold(handle.id(), must_fold);
            matches!(timeout(limit.duration(&kv.cluster.peers), fold).await, Ok(Ok(_)))
        };
        if !is_folded && !hides {
            kv.expirer.state.lock().outages.insert(handle.id(), Instant::now());
            return;
        }
        let expired = async {
            let locks = Arc::clone(&handle.group.locks().borrow());
            let keys = shown.into_iter().map(|due| due.key);
            let (keys, locked): (Vec<_>, _) =
                keys.partition(|key| handle.lock_queue.is_free(key, &locks));
            start_waiting(&kv, &handle, Expire { keys: locked, replaced: replaced.clone() });
            if !keys.is_empty() {
                append(&kv, &handle, Expire { keys, replaced: replaced.clone() }).await?;
            }
            if !hidden.is_empty() && is_folded && unreachable.is_empty() {
                let keys = hidden.into_iter().map(|due| due.key).collect();
                handle.proposer.propose_entry(Body::Expire(Expire { keys, replaced })).await?;
            }
            Ok::<(), Error>(())
        };
        let late =
            |_| Err(Error::new(Reason::DeadlineExceeded, "the entry was not applied in time"));
        let limit = REMOVAL_TIMEOUT.duration(&kv.cluster.peers);
        if let Err(error) = timeout(limit, expired).await.unwrap_or_else(late) {
            tracing::debug!(range = %handle.id(), %error, "cannot expire keys");
            kv.expirer.state.lock().outages.insert(handle.id(), Instant::now());
        }
    });
    Some(settled)
}

/// Expires locked keys in a task of their own, so that a stuck lock delays no other key and is not taken for an outage.
fn start_waiting(kv: &Kv, handle: &Replica, mut locked: Expire) {
    locked.keys.retain(|key| !handle.lock_queue.is_reserved(key));
    if locked.keys.is_empty() {
        return;
    }
    let (tasks, kv, handle) = (&kv.host.tasks, kv.clone(), handle.clone());
    tasks.spawn("expire locked keys", async move {
        let began = Instant::now();
        let may_go_on = || began.elapsed() < LOCK_WAIT_MAX && may_expire(&kv, &handle);
        if let Err(error) = expire_after_locks(&kv, &handle, locked, may_go_on).await {
            tracing::debug!(range = %handle.id(), %error, "cannot expire locked keys");
        }
    });
}

/// On the leader: removes those of the keys that are due. First waits for the transactions that have locked them.
pub(super) async fn expire(kv: &Kv, handle: &Replica, keys: Vec<Key>) -> Result<(), Error> {
    expire_after_locks(kv, handle, Expire { keys, replaced: Vec::new() }, || true).await
}

/// Queues the entry at once. The result resolves when it is applied.
fn append(kv: &Kv, handle: &Replica, expire: Expire) -> impl Future<Output = Result<(), Error>> {
    let count = expire.keys.len();
    let applied = handle.proposer.propose_entry(Body::Expire(expire));
    async move {
        applied.await?;
        kv.host.metrics.observe_expired(count);
        Ok(())
    }
}
