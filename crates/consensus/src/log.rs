//! The Raft log of one replica, in the node's store.
//!
//! ```text
//!   purged ≤ ... rows of Column::Log ... ≤ last          cache: a tail of it, decoded
//! ```
//!
//! Writes go to the engine unsynced and are readable at once. They become durable with the [`Committer`]'s
//! next sync, and only then are they reported to openraft as flushed.
//!
//! The submodules hold the group commit, the node's budgets for logs and for their caches, log truncation, and the
//! retention of entries for absent members.

mod budget;
mod cache;
mod load;
mod read_ahead;
mod retention;
mod room;

use std::collections::VecDeque;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt};
use latitude_probe::Mark;
use latitude_storage::{Batch, Column, Engine, Error, Kind, Lane, key, offload};
use latitude_types::{CommitTimestamp, Generation, RangeId};
use openraft::raft::FlushPoint;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend, RaftLogReader};
use parking_lot::{Mutex, MutexGuard};

use tokio::sync::Notify;
use tokio::time::Instant;

pub(crate) use self::budget::LogBudget;
pub(crate) use self::cache::CacheBudget;
use self::load::StoredLog;
pub(crate) use self::read_ahead::Reloader;
pub use self::room::LogRoom;
use crate::log::committer::Committer;
use crate::log::sizes::Sizes;
use crate::types::{Entry, LogId, Proposal, TypeConfig, Vote};
use crate::wire;

/// The size limit of one log's cache of decoded entries, in payload bytes. The cache serves replication and
/// apply, which read recently appended entries. A [`CacheBudget`] limits the sum of all caches.
const CACHE_BYTES_MAX: usize = 1 << 20;
/// The largest size of a replication request, unless a single entry is larger.
pub(crate) const REQUEST_BYTES_MAX: usize = 1 << 20;
/// The size of the first request that a replication stream reads from a kept log.
const REQUEST_BYTES_MIN: usize = 16 << 10;

/// The distance between the latest size marks (see [`Sizes`]), in bytes. It is shorter in a log whose size limit
/// would give it fewer than [`MARKS_PER_LIMIT`].
const MARK_BYTES: u64 = 4 << 10;
const MARKS_PER_LIMIT: u64 = 64;

/// The log of one replica. Cheap to clone; clones share the log.
#[derive(Clone)]
pub(crate) struct RangeLog {
    shared: Arc<Shared>,
    /// The index after this clone's last replication request, and that request's size limit. Each replication stream
    /// has its own clone.
    last_request: Option<(u64, usize)>,
}

struct Shared {
    engine: Arc<dyn Engine>,
    committer: Committer,
    range: RangeId,
    generation: Generation,
    /// From this size on, each append notifies `grown`.
    bytes_max: u64,
    grown: Notify,
    /// The start of the write that is in progress.
    writing_since: Mutex<Option<Instant>>,
    budget: OnceLock<Arc<CacheBudget>>,
    /// The budget for the size of the log, and the number of its account there.
    account: OnceLock<(Arc<LogBudget>, u64)>,
    state: Mutex<State>,
}

struct State {
    /// The vote that was last read from the store or saved.
    vote: Option<Vote>,
    purged: Option<LogId>,
    /// The index of the first entry, or of the next one if the log is empty.
    first: u64,
    last: Option<LogId>,
    /// The vote and the last entry at the latest append since the log was opened.
    last_append: Option<FlushPoint<TypeConfig>>,
    /// The payload bytes that openraft has read and the state machine has not taken yet.
    read_ahead_bytes: usize,
    /// The number of truncations since the log was opened.
    truncations: u64,
    /// The rows from this index on were truncated in memory. The next append deletes them.
    stale_from: Option<u64>,
    /// The highest commit timestamp ever appended. A truncation does not lower it.
    commit_ts_max: CommitTimestamp,
    /// A contiguous tail of the log.
    cache: VecDeque<Entry>,
    cache_bytes: usize,
    /// The key of this log's charge in the budget; 0 before the first charge.
    charged_at: u64,
    sizes: Sizes,
    /// The last entry of the latest purge that the [`LogBudget`] has assigned.
    purge_due: Option<u64>,
    /// Whether a purge waits for an absent or lagging member.
    is_kept: bool,
}

impl RangeLog {
    /// Opens the log from the store. [`RangeLog::grown`] signals when it exceeds about `bytes_max` bytes.
    ///
    /// # Errors
    /// An entry is damaged, or entries are missing between the purged and the last one: the replica has lost entries
    /// that it may have acknowledged, and must not vote.
    pub(crate) fn open(
        engine: Arc<dyn Engine>,
        committer: Committer,
        range: RangeId,
        generation: Generation,
        bytes_max: u64,
    ) -> io::Result<Self> {
        let purged = match engine
            .get(Column::Log, &key::log::state(range, generation))
            .map_err(io::Error::other)?
        {
            Some(row) => Some(wire::decode_log_id(&row)?),
            None => None,
        };
        let first = purged.as_ref().map_or(0, |id| id.index + 1);
        let mut state = State {
            vote: None,
            purged,
            first,
            last: purged,
            last_append: None,
            read_ahead_bytes: 0,
            truncations: 0,
            stale_from: None,
            commit_ts_max: CommitTimestamp::ZERO,
            cache: VecDeque::new(),
            cache_bytes: 0,
            charged_at: 0,
            sizes: Sizes::new(MARK_BYTES.min(bytes_max / MARKS_PER_LIMIT)),
            purge_due: None,
            is_kept: false,
        };
        StoredLog { engine: &*engine, range, generation }.load(&mut state)?;
        Ok(Self {
            shared: Arc::new(Shared {
                engine,
                committer,
                range,
                generation,
                bytes_max,
                grown: Notify::new(),
                writing_since: Mutex::default(),
                budget: OnceLock::new(),
                account: OnceLock::new(),
                state: Mutex::new(state),
            }),
            last_request: None,
        })
    }

    /// The highest commit timestamp that this log holds or has held. A new leader's clock must pass it before
    /// the leader assigns commit timestamps.
    pub(crate) fn commit_ts_max(&self) -> CommitTimestamp {
        self.state().commit_ts_max
    }

    /// Raises the highest commit timestamp to one from the base, which covers the purged entries.
    pub(crate) fn raise_commit_ts_max(&self, commit_ts: CommitTimestamp) {
        let mut state = self.state();
        state.commit_ts_max = state.commit_ts_max.max(commit_ts);
    }

    /// The replica's vote, and the id of its last entry.
    ///
    /// The vote changes here before it is written, and so before the replica grants it or campaigns with it.
    pub(crate) fn vote_and_last(&self) -> (Option<Vote>, Option<LogId>) {
        let state = self.state();
        (state.vote, state.last)
    }

    /// The progress that openraft reports once all appends so far are synced.
    pub(crate) fn last_append(&self) -> Option<FlushPoint<TypeConfig>> {
        self.state().last_append.clone()
    }

    /// The approximate size of the log's entries, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.state().sizes.held()
    }

    /// Resolves once an append since the last call has left the log above its size limit, or the node's
    /// budget has assigned it a purge.
    pub(crate) async fn grown(&self) {
        self.shared.grown.notified().await;
    }

    /// The highest index at or below `applied` whose purge leaves about `keep_bytes` in the log.
    pub(crate) fn purgeable(&self, applied: u64, keep_bytes: u64) -> Option<u64> {
        self.state().sizes.purgeable(applied, keep_bytes)
    }

    /// Adds a purge up to and including `upto` to a batch. The log need not contain that entry.
    pub(crate) fn stage_purge(
        range: RangeId,
        generation: Generation,
        from: u64,
        upto: &LogId,
        batch: &mut Batch,
    ) {
        batch.put(Column::Log, key::log::state(range, generation), wire::encode_log_id(upto));
        let span = key::log::entries(range, generation, from..upto.index + 1);
        batch.delete_range(Column::Log, span.start, span.end);
    }

    /// The index of the first entry, or of the next one if the log is empty.
    pub(crate) fn first_index(&self) -> u64 {
        self.state().first
    }

    /// Updates the state in memory after a batch from [`RangeLog::stage_purge`] was written.
    pub(crate) fn record_purge(&self, upto: LogId) {
        let mut state = self.state();
        if state.purged.as_ref().is_some_and(|purged| purged.index >= upto.index) {
            return;
        }
        while state.cache.front().is_some_and(|entry| entry.log_id.index <= upto.index) {
            state.pop_front();
        }
        if state.last.as_ref().is_none_or(|last| last.index < upto.index) {
            state.last = Some(upto);
        }
        state.first = state.first.max(upto.index + 1);
        state.purged = Some(upto);
        state.sizes.purge(upto.index);
        drop(state);
        self.charge_size();
    }

    /// Whether the replica has ever stored a vote, its own or a leader's.
    pub(crate) fn has_voted(&self) -> io::Result<bool> {
        Ok(self.read_vote_row()?.is_some())
    }

    /// Checks that the replica has the state that it needs: a log that is not empty, the last entry that it
    /// `applied`, and a vote for at least the term of its last entry.
    pub(crate) fn check_complete(&self, applied: u64) -> io::Result<()> {
        let range = self.shared.range;
        let lost = |message: String| Err(io::Error::new(io::ErrorKind::InvalidData, message));
        let Some(last) = self.state().last else {
            return lost(format!(
                "the log of range {range} is empty: even its first entry is missing"
            ));
        };
        if last.index < applied {
            return lost(format!(
                "range {range} has applied entry {applied}, and its log ends at entry {}",
                last.index
            ));
        }
        let voted = match self.read_vote_row()? {
            Some(row) => Vote::from(wire::decode::<wire::Vote>(&row)?).leader_id.term,
            None => 0,
        };
        if voted < last.leader_id.term {
            return lost(format!(
                "the log of range {range} ends in term {}, and its last vote was for term {voted}",
                last.leader_id.term
            ));
        }
        Ok(())
    }

    /// Resolves once everything written to the log is durable.
    pub(crate) async fn durable(&self) -> io::Result<()> {
        self.shared.committer.durable().await
    }

    /// Adds the first entry of a range to a batch. All founding replicas write the same entry, so none has to
    /// initialize another.
    pub(crate) fn stage_birth(
        range: RangeId,
        generation: Generation,
        entry: &Entry,
        batch: &mut Batch,
    ) {
        let key = key::log::entry(range, generation, entry.log_id.index);
        batch.put(Column::Log, key, wire::encode_entry(entry));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.shared.state.lock()
    }

    fn read_vote_row(&self) -> io::Result<Option<Bytes>> {
        let Shared { engine, range, generation, .. } = &*self.shared;
        engine.get(Column::Log, &key::log::vote(*range, *generation)).map_err(io::Error::other)
    }

    fn write(&self, batch: Batch) -> io::Result<()> {
        *self.shared.writing_since.lock() = Some(Instant::now());
        let written = self.shared.engine.write(batch);
        *self.shared.writing_since.lock() = None;
        written.map_err(io::Error::other)
    }

    /// Whether a write has been blocking the replica's Raft task for longer than `limit`.
    pub(crate) fn is_stalled(&self, limit: Duration) -> bool {
        self.shared.writing_since.lock().is_some_and(|since| since.elapsed() > limit)
    }

    /// The size limit of the replication request that begins at `start`.
    ///
    /// In a kept log it starts small, and doubles while the stream advances. Otherwise each retry for an absent member,
    /// and each probe for the end of its log, would read and send a full request.
    fn request_bytes(&self, start: u64) -> usize {
        match self.last_request {
            _ if !self.state().is_kept => REQUEST_BYTES_MAX,
            Some((next, bytes)) if next == start => REQUEST_BYTES_MAX.min(2 * bytes),
            _ => REQUEST_BYTES_MIN,
        }
    }

    /// Reads the entries `start..end` that fit into `bytes_max`, and at least the first one. Ignores indexes
    /// outside the log.
    ///
    /// # Errors
    /// An entry is damaged or missing: the replica has lost entries that it may have acknowledged.
    async fn read(&self, start: u64, end: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let mut buffer = ReadBuffer { entries: Vec::new(), bytes: 0, bytes_max };
        let (mut next, end, truncations) = {
            let state = self.state();
            (start.max(state.first), end.min(state.end()), state.truncations)
        };
        while next < end {
            let cached_from = {
                let state = self.state();
                if state.truncations != truncations {
                    // The leadership that requested this read has ended, and the log has different entries.
                    break;
                }
                let cached_from = state.cached_from();
                if next >= cached_from {
                    state.take_cached(next, end, &mut buffer);
                    break;
                }
                cached_from
            };
            // Entries before the cache come from the store. The next iteration continues with the cache, or
            // with entries that were evicted in the meantime.
            let (log, stored_end) = (self.clone(), end.min(cached_from));
            let take = move || (log.take_stored(next, stored_end, &mut buffer), buffer);
            let taken;
            (taken, buffer) = offload(&*self.shared.engine, Lane::Foreground, take).await;
            match taken {
                Ok(ReadEnd::Full) => break,
                Ok(ReadEnd::Whole) => next = stored_end,
                // Entries that were truncated or purged during the read are not a hole.
                Err(_) if self.state().truncations != truncations => break,
                Err(_) if self.first_index() > next => break,
                // This kind quarantines the replica. A restart would not help, because it skips applied entries.
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    return Err(io::Error::other(Error::new(Kind::Corrupt, error.to_string())));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(buffer.entries)
    }

    fn take_stored(&self, start: u64, end: u64, buffer: &mut ReadBuffer) -> io::Result<ReadEnd> {
        let mut expected = start;
        let Shared { engine, range, generation, .. } = &*self.shared;
        let span = key::log::entries(*range, *generation, start..end);
        for row in engine.scan(Column::Log, span.scan()) {
            let (_, row) = row.map_err(io::Error::other)?;
            let entry = wire::decode_entry(&row)?;
            if entry.log_id.index != expected {
                break;
            }
            if !buffer.take(&entry) {
                return Ok(ReadEnd::Full);
            }
            expected += 1;
        }
        if expected == end { Ok(ReadEnd::Whole) } else { Err(hole(*range, expected)) }
    }
}

/// Why a read from the store ended.
enum ReadEnd {
    /// All requested entries were read.
    Whole,
    /// The size limit was reached.
    Full,
}

fn hole(range: RangeId, missing: u64) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("the log of range {range} has a hole: entry {missing} is missing"),
    )
}

/// The entries that one read has collected.
struct ReadBuffer {
    entries: Vec<Entry>,
    bytes: usize,
    bytes_max: usize,
}

impl ReadBuffer {
    /// Adds the entry, unless the read would exceed its size limit.
    fn take(&mut self, entry: &Entry) -> bool {
        let size = payload_len(entry);
        if !self.entries.is_empty() && self.bytes + size > self.bytes_max {
            return false;
        }
        self.bytes += size;
        self.entries.push(entry.clone());
        true
    }
}

impl State {
    /// The index after the last entry.
    fn end(&self) -> u64 {
        self.last.as_ref().map_or(0, |id| id.index + 1)
    }

    fn is_empty(&self) -> bool {
        self.first >= self.end()
    }

    /// The index of the first entry in the cache; beyond every entry if it is empty.
    fn cached_from(&self) -> u64 {
        self.cache.front().map_or(u64::MAX, |entry| entry.log_id.index)
    }

    /// Takes cached entries `start..end`; `start` is not before the cache.
    fn take_cached(&self, start: u64, end: u64, buffer: &mut ReadBuffer) {
        let skipped = (start - self.cached_from()) as usize;
        let wanted = self.cache.iter().skip(skipped);
        for entry in wanted.take_while(|entry| entry.log_id.index < end) {
            if !buffer.take(entry) {
                break;
            }
        }
    }

    fn push(&mut self, entry: Entry) {
        if self.is_empty() {
            self.first = entry.log_id.index;
        }
        if let EntryPayload::Normal(proposal) = &entry.payload
            && let Some(commit_ts) = Proposal::commit_ts(proposal)
        {
            self.commit_ts_max = self.commit_ts_max.max(commit_ts);
        }
        self.last = Some(entry.log_id);
        self.sizes.push(entry.log_id.index, payload_len(&entry) as u64);
        self.cache_bytes += payload_len(&entry);
        self.cache.push_back(entry);
        while self.cache_bytes > CACHE_BYTES_MAX && self.cache.len() > 1 {
            self.pop_front();
        }
    }

    fn pop_front(&mut self) {
        if let Some(entry) = self.cache.pop_front() {
            self.cache_bytes -= payload_len(&entry);
        }
    }
}

/// The size of an entry in the cache and in a request.
pub(crate) fn payload_len(entry: &Entry) -> usize {
    const OVERHEAD: usize = 128;
    OVERHEAD
        + match &entry.payload {
            EntryPayload::Normal(proposal) => proposal.0.len(),
            EntryPayload::Blank | EntryPayload::Membership(_) => 0,
        }
}

/// Converts a range of indexes to its first index and the index after its last.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(index) => *index,
        Bound::Excluded(index) => index + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(index) => index + 1,
        Bound::Excluded(index) => *index,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogReader<TypeConfig> for RangeLog {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + std::fmt::Debug + OptionalSend,
    {
        let (start, end) = bounds(&range);
        self.read(start, end, usize::MAX).await
    }

    /// Reads entries for the state machine, which must pass them through a [`Reloader`].
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + std::fmt::Debug + OptionalSend,
    {
        let (start, end) = bounds(&range);
        let piece = move |(log, next): (Self, u64)| async move {
            let entries = log.read_ahead(next, end).await?;
            let after = entries.last().map(|entry| entry.log_id.index + 1);
            let entries = futures::stream::iter(entries.into_iter().map(Ok));
            Ok::<_, io::Error>(after.map(|next| (entries, (log, next))))
        };
        futures::stream::try_unfold((self.clone(), start), piece).try_flatten().boxed()
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        if start < self.state().first {
            // These entries were purged, and later ones would not connect to the follower's log.
            return Ok(Vec::new());
        }
        let bytes_max = self.request_bytes(start);
        let entries = self.read(start, end, bytes_max).await?;
        self.last_request = Some((start + entries.len() as u64, bytes_max));
        Ok(entries)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        let Some(row) = self.read_vote_row()? else { return Ok(None) };
        let vote = wire::decode::<wire::Vote>(&row)?.into();
        // openraft reads the vote when it starts. A vote in memory is never older than the stored one.
        self.state().vote.get_or_insert(vote);
        Ok(Some(vote))
    }
}

impl RaftLogStorage<TypeConfig> for RangeLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let state = self.state();
        Ok(LogState { last_purged_log_id: state.purged, last_log_id: state.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.state().vote = Some(*vote);
        let mut batch = Batch::new();
        let key = key::log::vote(self.shared.range, self.shared.generation);
        batch.put(Column::Log, key, wire::encode(&wire::Vote::from(vote)));
        self.write(batch)?;
        self.shared.committer.durable().await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<_> = entries.into_iter().collect();
        if let (Some(entry), Some(last)) = (entries.first(), self.state().last)
            && entry.log_id.index > last.index + 1
        {
            // A log with a hole could not be opened again. Entries after a snapshot cause no hole: openraft
            // runs its commands in order, and first purges the log, which waits for the installation.
            return Err(hole(self.shared.range, last.index + 1));
        }
        let mut batch = Batch::new();
        if let Some(stale) = self.state().stale_from.take_if(|_| !entries.is_empty()) {
            let span = key::log::entries_from(self.shared.range, self.shared.generation, stale);
            batch.delete_range(Column::Log, span.start, span.end);
        }
        for entry in &entries {
            let key =
                key::log::entry(self.shared.range, self.shared.generation, entry.log_id.index);
            batch.put(Column::Log, key, wire::encode_entry(entry));
        }
        self.write(batch)?;
        let too_large = {
            let mut state = self.state();
            for entry in entries {
                state.push(entry);
            }
            state.last_append = state.vote.map(|vote| FlushPoint::new(vote, state.last));
            state.sizes.held() > self.shared.bytes_max
        };
        self.charge_cache();
        self.charge_size();
        if too_large {
            self.shared.grown.notify_one();
        }
        self.shared.committer.durable_then(callback);
        Ok(())
    }

    /// Truncates the log in memory only. The rows are deleted in one batch with the entries that replace
    /// them.
    ///
    /// Before openraft installs a snapshot, it truncates all entries that this replica does not know to be
    /// committed. Some of them may be committed. A power loss between truncation and installation must not
    /// lose these copies.
    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let from = last.as_ref().map_or(0, |id| id.index + 1);
        let mut state = self.state();
        if from >= state.end() {
            return Ok(());
        }
        Mark::LogTruncated.hit();
        state.truncations += 1;
        state.stale_from = Some(state.stale_from.map_or(from, |stale| stale.min(from)));
        while state.cache.back().is_some_and(|entry| entry.log_id.index >= from) {
            if let Some(entry) = state.cache.pop_back() {
                state.cache_bytes -= payload_len(&entry);
            }
        }
        state.last = last;
        state.sizes.truncate(from);
        state.purge_due = state.purge_due.map(|index| index.min(from.saturating_sub(1)));
        drop(state);
        self.charge_size();
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let Shared { range, generation, .. } = &*self.shared;
        let from = {
            let state = self.state();
            if state.purged.as_ref().is_some_and(|purged| purged.index >= upto.index) {
                // The installation of a snapshot has already deleted these entries.
                return Ok(());
            }
            state.first
        };
        let mut batch = Batch::new();
        Self::stage_purge(*range, *generation, from, &upto, &mut batch);
        // Record it first, so that a concurrent read does not mistake the deleted entries for a hole.
        self.record_purge(upto);
        self.write(batch)
    }
}

pub(crate) mod committer;
pub(crate) mod sizes;
#[cfg(test)]
mod tests;
pub(crate) mod trim;
