//! Shares the change buffers of a node's replicas between their state machines and the watches.
//!
//! ```text
//!   watch ── follow ─▶ lease of 60 ticks ─▶ apply records its changes ─▶ buffer ─▶ waiters of those keys wake
//! ```
//!
//! A replica without a lease records nothing. Its buffer is empty, and begins at its last entry.
//!
//! Reads at a moment take a separate lease for the replica's [`History`], which counts as one more buffer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use latitude_range::{Change, ChangeBuffer, Finish, History, RangeMeta, Replaced};
use latitude_types::{Key, KeySpan, RangeId, Timestamp};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// A replica records changes for this many calls of [`ChangeBuffers::tick`] after its last use by a read.
const LEASE_TICKS: u8 = 10;
/// The same after a watch. It is the age limit of a buffer, and outlasts the takeover of a consumer's standby.
const WATCH_LEASE_TICKS: u8 = 60;
/// The size limit of one buffer.
const BYTES_MAX: usize = 64 << 20;
/// Above this total, each buffer is limited to an equal share of it.
const NODE_BYTES_MAX: usize = 256 << 20;
/// A buffer drops the changes that are this much older than its last entry.
const AGE_MAX_MS: u64 = 60_000;

/// The change buffers of a node. Clones share them.
#[derive(Clone, Default)]
pub struct ChangeBuffers {
    feeds: Arc<Mutex<BTreeMap<RangeId, Feed>>>,
    totals: Arc<Totals>,
}

#[derive(Default)]
struct Totals {
    bytes: AtomicUsize,
    leases: AtomicUsize,
    /// Notified when a replica gets a lease, or its first watch.
    followed: Notify,
}

/// The changes of one range on this node. Clones share them.
#[derive(Clone)]
pub struct Feed {
    state: Arc<Mutex<State>>,
    totals: Arc<Totals>,
}

#[derive(Default)]
struct State {
    /// The metadata after the buffer's last entry. `None` while the replica is not open.
    meta: Option<Arc<RangeMeta>>,
    buffer: ChangeBuffer,
    /// The ticks for which changes are recorded.
    lease: u8,
    history: History,
    /// The ticks for which replaced rows are kept.
    history_lease: u8,
    /// The last published entry whose replaced rows were not kept.
    history_from: Timestamp,
    /// The history gets the rows that are replaced by the entries which are being applied.
    is_adding_history: bool,
    /// The ticks for which the range counts as watched on this node.
    watched: u8,
    /// No later entry has folded a local write.
    last_fold: Timestamp,
    /// Entries are being applied without a recording.
    has_gap: bool,
    /// The number of calls of [`Feed::signal`].
    signals: u64,
    waiters: Vec<Arc<Waiter>>,
}

/// A replica's buffer, and the state that belongs to it.
#[derive(Clone, Copy)]
pub struct FeedView<'a> {
    /// The metadata after the buffer's last entry.
    pub meta: &'a Arc<RangeMeta>,
    /// The buffer.
    pub buffer: &'a ChangeBuffer,
    /// Whether the buffer will miss the entries that are being applied.
    pub has_gap: bool,
}

/// Waits for a change. See [`Feed::wait`].
pub struct Waiter {
    span: Option<KeySpan>,
    unchanged_to: AtomicU64,
    woken: Notify,
}

impl Waiter {
    /// Resolves once the keys may have changed, or the replica has split or closed.
    pub async fn woken(&self) {
        self.woken.notified().await;
    }

    /// The keys have not changed between the start of the wait and this time. `None` if it has no keys.
    pub fn unchanged_to(&self) -> Option<Timestamp> {
        self.span.as_ref().map(|_| Timestamp(self.unchanged_to.load(Ordering::Acquire)))
    }
}

impl State {
    /// Wakes the waiters of these keys, or all. The others have no change up to the buffer's last entry.
    fn wake(&mut self, mut keys: Option<Vec<&[u8]>>) {
        keys.iter_mut().for_each(|keys| keys.sort_unstable());
        let is_unchanged = |(span, keys): (&KeySpan, &Vec<&[u8]>)| {
            let first = keys.get(keys.partition_point(|key| *key < span.start()));
            first.is_none_or(|key| !span.contains(key))
        };
        self.waiters.retain(|waiter| {
            let waits = waiter.span.as_ref().zip(keys.as_ref()).is_some_and(is_unchanged);
            match waits {
                true => waiter.unchanged_to.store(self.buffer.to().0, Ordering::Release),
                false => waiter.woken.notify_one(),
            }
            waits && Arc::strong_count(waiter) > 1
        });
    }
}

impl ChangeBuffers {
    /// The memory of all buffers, in bytes.
    pub fn bytes(&self) -> usize {
        self.totals.bytes.load(Ordering::Relaxed)
    }

    /// Whether any replica records its changes.
    pub fn are_in_use(&self) -> bool {
        self.totals.leases.load(Ordering::Relaxed) > 0
    }

    /// Resolves when a replica starts to record its changes, or gets its first watch.
    pub async fn followed(&self) {
        self.totals.followed.notified().await;
    }

    /// Makes a range record its changes, even if its replica opens later.
    pub fn keep(&self, range: RangeId) {
        self.feed(range, |feed| feed.lease(WATCH_LEASE_TICKS));
    }

    /// The ranges that watches have used on this node during their lease.
    pub fn watched(&self) -> Vec<RangeId> {
        let feeds = self.feeds.lock();
        feeds.iter().filter(|(_, feed)| feed.state.lock().watched > 0).map(|(id, _)| *id).collect()
    }

    /// Ages the leases, and empties the buffers whose lease ends. Call it once a second while they are in use.
    pub fn tick(&self) {
        self.feeds.lock().retain(|_, feed| {
            let mut state = feed.state.lock();
            state.waiters.retain(|waiter| Arc::strong_count(waiter) > 1);
            state.watched = state.watched.saturating_sub(1);
            if state.lease == 1 {
                self.totals.leases.fetch_sub(1, Ordering::Relaxed);
                feed.edit(&mut state, |buffer| *buffer = ChangeBuffer::at(buffer.to()));
            }
            state.lease = state.lease.saturating_sub(1);
            feed.edit(&mut state, |_| {});
            if state.history_lease == 1 {
                self.totals.leases.fetch_sub(1, Ordering::Relaxed);
                feed.edit_history(&mut state, |history| *history = History::default());
                (state.history_from, state.is_adding_history) = (state.buffer.to(), false);
            }
            state.history_lease = state.history_lease.saturating_sub(1);
            feed.edit_history(&mut state, |_| {});
            state.lease > 0 || state.history_lease > 0 || state.meta.is_some()
        });
    }

    /// Uses the feed of a range, and creates it if necessary.
    fn feed<T>(&self, range: RangeId, with: impl FnOnce(&Feed) -> T) -> T {
        let new = || Feed { state: Arc::default(), totals: Arc::clone(&self.totals) };
        with(self.feeds.lock().entry(range).or_insert_with(new))
    }

    /// The feed of a replica that opens with this metadata.
    pub(crate) fn open(&self, meta: Arc<RangeMeta>) -> Feed {
        self.feed(meta.id, |feed| {
            let is_current = feed.state.lock().buffer.to() == meta.last_commit_ts.time;
            feed.publish(meta, is_current.then(Vec::new), true);
            feed.clone()
        })
    }

    /// Ends the watches of a replica that has stopped.
    pub(crate) fn close(&self, range: RangeId) {
        let mut feeds = self.feeds.lock();
        let Some(feed) = feeds.get(&range) else { return };
        let mut state = feed.state.lock();
        state.meta = None;
        state.wake(None);
        let is_unused = state.lease == 0 && state.history_lease == 0;
        drop(state);
        if is_unused {
            feeds.remove(&range);
        }
    }

    /// Gives a merged range the buffers of its halves, which have stopped.
    pub(crate) fn join(&self, halves: [&RangeMeta; 2], merged: RangeId) {
        let mut lease = 0;
        let buffers = halves.map(|half| {
            let (feed, last) = (self.feeds.lock().get(&half.id).cloned(), half.last_commit_ts.time);
            let mut taken = ChangeBuffer::at(last);
            if let Some(feed) = feed {
                let mut state = feed.state.lock();
                lease = lease.max(state.lease);
                if state.buffer.to() == last {
                    feed.edit(&mut state, |buffer| std::mem::swap(buffer, &mut taken));
                }
            }
            (taken, &half.span)
        });
        if lease > 0 {
            self.feed(merged, |feed| {
                feed.lease(lease);
                feed.edit(&mut feed.state.lock(), |buffer| *buffer = ChangeBuffer::join(buffers));
            });
        }
    }

    /// Gives the child of a split its part of the parent's buffer, whose last entry is the split.
    pub(crate) fn split(&self, parent: &Feed, child: &RangeMeta) {
        let mut state = parent.state.lock();
        if state.lease == 0 {
            return;
        }
        let mut divided = ChangeBuffer::default();
        parent.edit(&mut state, |buffer| divided = buffer.split_off(&child.span));
        let lease = state.lease;
        drop(state);
        self.feed(child.id, |feed| {
            feed.lease(lease);
            let mut state = feed.state.lock();
            if state.buffer.to() <= divided.to() {
                feed.edit(&mut state, |buffer| *buffer = divided);
            }
        });
    }
}

impl Feed {
    /// Makes the replica record its changes, for a watch or for a read.
    pub fn follow(&self, is_watch: bool) {
        self.lease(if is_watch { WATCH_LEASE_TICKS } else { LEASE_TICKS });
        if is_watch && std::mem::replace(&mut self.state.lock().watched, LEASE_TICKS) == 0 {
            self.totals.followed.notify_one();
        }
    }

    fn lease(&self, ticks: u8) {
        let mut state = self.state.lock();
        if state.lease == 0 {
            self.totals.leases.fetch_add(1, Ordering::Relaxed);
            self.totals.followed.notify_one();
        }
        state.lease = state.lease.max(ticks);
    }

    /// Makes the replica keep the rows that it replaces, for the next ten ticks.
    pub fn keep_history(&self) {
        let mut state = self.state.lock();
        // No tick would end the lease of a stopped replica.
        if state.meta.is_some() && std::mem::replace(&mut state.history_lease, LEASE_TICKS) == 0 {
            self.totals.leases.fetch_add(1, Ordering::Relaxed);
            self.totals.followed.notify_one();
        }
    }

    /// See [`History::replaced_after`].
    pub fn replaced_after(&self, key: &Key, time: Timestamp) -> Option<Replaced> {
        self.state.lock().history.replaced_after(key, time)
    }

    /// All rows that were replaced after `time`, for a snapshot whose last entry is at `applied`. Take the snapshot
    /// first. `None` if a row is missing, or the replica has stopped.
    pub fn history_between(&self, time: Timestamp, applied: Timestamp) -> Option<History> {
        let state = self.state.lock();
        state.meta.as_ref()?;
        if applied <= time {
            return Some(History::default());
        }
        let has_last_entry = applied <= state.buffer.to() || state.is_adding_history;
        (state.history_from <= time && has_last_entry).then(|| state.history.after(time))?
    }

    pub(crate) fn has_history(&self) -> bool {
        self.state.lock().history_lease > 0
    }

    /// Must be called before entries are applied. Returns whether to keep the rows that they replace.
    pub(crate) fn begin_history(&self) -> bool {
        let mut state = self.state.lock();
        state.is_adding_history = state.history_lease > 0;
        state.is_adding_history
    }

    /// Call this before the base loses the rows, so that no snapshot is ahead of the history.
    pub(crate) fn add_replaced(&self, rows: Vec<Replaced>) {
        if rows.is_empty() {
            return;
        }
        let mut state = self.state.lock();
        if state.history_lease > 0 {
            self.edit_history(&mut state, |history| history.append(rows));
        }
    }

    /// Adds the transactions that the entries up to `to` have committed. Call it like [`Self::add_replaced`].
    pub(crate) fn add_finishes(&self, finishes: Option<Vec<Finish>>, to: Timestamp) {
        let Some(finishes) = finishes else { return };
        let mut state = self.state.lock();
        if state.history_lease > 0 {
            let from = state.buffer.to();
            self.edit_history(&mut state, |history| history.finishes.append(from, finishes, to));
        }
    }

    /// See [`Finishes::open_at`](latitude_range::Finishes::open_at).
    pub fn open_at(&self, time: Timestamp, applied: Timestamp) -> Option<Vec<Arc<Finish>>> {
        self.state.lock().history.finishes.open_at(time, applied)
    }

    /// A time after which no published entry has folded a local write.
    pub fn last_fold(&self) -> Timestamp {
        self.state.lock().last_fold
    }

    /// Reads the buffer, briefly: apply waits meanwhile. `None` if the replica has stopped.
    pub fn read<T>(&self, read: impl FnOnce(FeedView<'_>) -> T) -> Option<T> {
        let state = self.state.lock();
        let State { meta, buffer, has_gap, .. } = &*state;
        Some(read(FeedView { meta: meta.as_ref()?, buffer, has_gap: *has_gap }))
    }

    /// Waits for a change of these keys after the entry at `at`. Without keys, waits for any entry. `signals`
    /// is the result of [`Self::signals`] from before the caller looked for changes.
    pub fn wait(&self, span: Option<KeySpan>, at: Timestamp, signals: u64) -> Arc<Waiter> {
        let waiter = Arc::new(Waiter { span, unchanged_to: at.0.into(), woken: Notify::new() });
        let mut state = self.state.lock();
        match state.meta.is_some() && state.buffer.to() == at && state.signals == signals {
            true => state.waiters.push(Arc::clone(&waiter)),
            false => waiter.woken.notify_one(),
        }
        waiter
    }

    /// The number of signals so far.
    pub fn signals(&self) -> u64 {
        self.state.lock().signals
    }

    /// Wakes the waiters of keys that have changed outside of the log.
    pub fn signal(&self, keys: Vec<&[u8]>) {
        let mut state = self.state.lock();
        state.signals += 1;
        state.wake(Some(keys));
    }

    /// Must be called before entries are applied. Returns whether to record their changes.
    pub(crate) fn begin(&self) -> bool {
        let mut state = self.state.lock();
        state.has_gap = state.lease == 0;
        !state.has_gap
    }

    /// Publishes the changes that led to this metadata, or `None` if they are unknown. Call it once they are
    /// readable in the base, and before the applied position is published.
    pub(crate) fn publish(
        &self,
        meta: Arc<RangeMeta>,
        changes: Option<Vec<Arc<Change>>>,
        may_have_folded: bool,
    ) {
        let to = meta.last_commit_ts.time;
        let mut state = self.state.lock();
        if state
            .meta
            .as_ref()
            .is_none_or(|before| may_have_folded && before.origins != meta.origins)
        {
            state.last_fold = to;
        }
        let is_same_span = state.meta.as_ref().is_some_and(|before| before.epoch == meta.epoch);
        (state.meta, state.has_gap) = (Some(meta), false);
        if !std::mem::take(&mut state.is_adding_history) {
            state.history_from = to;
        }
        let changes = changes.filter(|_| state.lease > 0);
        self.edit(&mut state, |buffer| match &changes {
            Some(changes) => buffer.append(changes, to),
            None => *buffer = ChangeBuffer::at(to),
        });
        if !state.waiters.is_empty() {
            let changes = changes.as_ref().filter(|_| is_same_span);
            state.wake(changes.map(|all| all.iter().map(|change| change.key.as_bytes()).collect()));
        }
    }

    /// Changes the buffer, and trims it to its limits.
    fn edit(&self, state: &mut State, edit: impl FnOnce(&mut ChangeBuffer)) {
        let buffer = &mut state.buffer;
        let before = buffer.bytes();
        edit(buffer);
        if before == 0 && buffer.bytes() == 0 {
            return;
        }
        self.totals.resize(before, buffer.to(), |bytes_max, oldest| {
            buffer.trim(bytes_max, oldest);
            buffer.bytes()
        });
    }

    /// Changes the history, and trims it to its limits.
    fn edit_history(&self, state: &mut State, edit: impl FnOnce(&mut History)) {
        let State { history, buffer, .. } = state;
        let before = history.bytes();
        edit(history);
        self.totals.resize(before, buffer.to(), |bytes_max, oldest| {
            history.trim(bytes_max, oldest);
            history.bytes()
        });
    }
}

impl Totals {
    /// Accounts for a buffer that had `before` bytes. `trim` applies the limits of size and age, and returns the new size.
    fn resize(
        &self,
        before: usize,
        last_entry: Timestamp,
        trim: impl FnOnce(usize, Timestamp) -> usize,
    ) {
        let Self { bytes, leases, .. } = self;
        let others = bytes.load(Ordering::Relaxed) - before;
        let share = NODE_BYTES_MAX / leases.load(Ordering::Relaxed).max(1);
        let bytes_max = BYTES_MAX.min(share.max(NODE_BYTES_MAX.saturating_sub(others)));
        let oldest = Timestamp::from_ms(last_entry.ms().saturating_sub(AGE_MAX_MS));
        bytes.fetch_add(trim(bytes_max, oldest), Ordering::Relaxed);
        bytes.fetch_sub(before, Ordering::Relaxed);
    }
}
