//! Applies log entries.

pub(crate) mod join;
mod steps;

use std::collections::BTreeSet;
use std::sync::Arc;

use latitude_crdt::Op;
use latitude_probe::{InjectedBug, Mark};
use latitude_storage::{Column, View, key};
use latitude_types::{CommitTimestamp, Dependencies, NodeId, OperationKind, RangeId, Timestamp};

use crate::codec::DecodeError;
use crate::command::{Split, Sweep};
use crate::delta::Delta;
use crate::entry::{Admission, Body, Entry, Operation, Segment, SegmentDelta};
use crate::extension;
use crate::fold::has_folded;
use crate::ids::{IdTable, Lookup, StoredResult};
use crate::kept::sources::Keeping;
use crate::key_locks::Locks;
use crate::merge::MergeContext;
use crate::meta::{LOSING_FOLDS_RULES, NEWEST_RULES, Origin, OriginState, RangeMeta};
use crate::result::{ApplyError, Refusal, WriteResult};
use crate::row::FOLDED;
use crate::staged::Staged;
use crate::sweep::{self, Change};
use crate::sweep_times::SweepTimes;

/// One key range, replayed identically on every replica.
///
/// Holds the metadata, the ids and the locks in memory, because every entry needs them. They are also rows of the base,
/// written in the same batch as the effects of the entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Range {
    meta: RangeMeta,
    ids: IdTable,
    locks: Arc<Locks>,
    /// Whether a split or a merge has just made it, so that its records have no rows yet.
    is_unstaged: bool,
    /// The sweep times of such a range.
    unstaged_sweep_times: Option<SweepTimes>,
    /// Its sources of kept changes.
    unstaged_keeping: Option<Keeping>,
    /// The error of an entry that failed, perhaps half-way. The state in memory is then invalid.
    failed: Option<ApplyError>,
}

/// The result of an entry for its proposer: one reply for each operation, in order.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Applied {
    /// In the order of the entry's operations.
    pub replies: Vec<Reply>,
    /// The range that the entry split off. Its rows are not staged yet: see [`Range::stage`].
    pub child: Option<Box<Range>>,
}

/// The reply to one operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reply {
    /// Its result, or the reason why it had no effect.
    pub result: Result<WriteResult, Refusal>,
    /// Whether the id was known, so that `result` is the result of the first copy.
    pub duplicate: bool,
    /// The dependencies of the previous value, if `result` reveals it. They are not stored for later copies.
    pub deps: Dependencies,
}

impl Range {
    /// Adds the rows of a range that has applied nothing to `staged`.
    pub fn create(meta: &RangeMeta, staged: &mut Staged<'_>) {
        staged.put(key::local::meta(meta.id), meta.encode());
    }

    /// Opens the range from its base in `view`.
    pub fn open(id: RangeId, view: &dyn View) -> Result<Self, ApplyError> {
        let meta = read_meta(id, view)?;
        let mut ids = IdTable::default();
        for row in view.scan(Column::Base, key::local::id_windows(id).into()) {
            let (key, row) = row?;
            let (_, client) = key::local::decode_id_window(&key).ok_or(DecodeError::Damaged {
                what: "key of an id window",
                message: "wrong length".into(),
            })?;
            ids.load(client, &row)?;
        }
        let locks = Arc::new(Locks::load(id, view)?);
        Ok(Self {
            meta,
            ids,
            locks,
            is_unstaged: false,
            unstaged_sweep_times: None,
            unstaged_keeping: None,
            failed: None,
        })
    }

    fn unstaged(
        meta: RangeMeta,
        ids: IdTable,
        locks: Arc<Locks>,
        sweep_times: Option<SweepTimes>,
        keeping: Option<Keeping>,
    ) -> Self {
        Self {
            meta,
            ids,
            locks,
            is_unstaged: true,
            unstaged_sweep_times: sweep_times,
            unstaged_keeping: keeping,
            failed: None,
        }
    }

    /// The range's metadata after the last entry applied.
    pub fn meta(&self) -> &RangeMeta {
        &self.meta
    }

    /// The ids of log writes that are still known.
    pub fn ids(&self) -> &IdTable {
        &self.ids
    }

    /// The commit timestamp of the last entry applied.
    pub fn last_commit_ts(&self) -> CommitTimestamp {
        self.meta.last_commit_ts
    }

    /// Applies a committed entry on top of `staged`. The same entry on the same base gives the same
    /// writes and replies, on every replica.
    ///
    /// # Errors
    /// Only for reasons outside of the log: the replica must stop, and nothing staged may be written. The
    /// entry may have been applied half-way, so every later call fails with the same error.
    pub fn apply(&mut self, entry: &Entry, staged: &mut Staged<'_>) -> Result<Applied, ApplyError> {
        self.check_can_apply()?;
        let applied = self.apply_whole(entry, staged);
        self.failed = applied.as_ref().err().cloned();
        applied
    }

    fn check_can_apply(&self) -> Result<(), ApplyError> {
        match &self.failed {
            Some(error) => Err(error.clone()),
            None if self.meta.rules.version > NEWEST_RULES => {
                Err(ApplyError::Unsupported("newer rules"))
            }
            None => Ok(()),
        }
    }

    fn apply_whole(
        &mut self,
        entry: &Entry,
        staged: &mut Staged<'_>,
    ) -> Result<Applied, ApplyError> {
        let operations: &[Operation] = match &entry.body {
            Body::Write(write) => &write.operations,
            _ => &[],
        };
        let known = [
            extension::TTL,
            extension::TRANSACTION,
            extension::FINGERPRINT,
            extension::STEP,
            extension::CLAIM,
            extension::SPAN_REPORT,
            extension::SUM_LIMIT,
            extension::TIMED_LOCK,
        ];
        let is_known =
            |of: &Operation| extension::check("operation", &of.extensions, &known).is_ok();
        if !operations.iter().all(is_known) {
            return Err(ApplyError::Unsupported("an extension"));
        }
        let refuse_all = |refusal: Refusal| Applied {
            replies: operations.iter().map(|_| Reply::refused(refusal.clone())).collect(),
            child: None,
        };
        if entry.commit_ts <= self.meta.last_commit_ts || entry.commit_ts <= self.meta.floor {
            return Ok(refuse_all(Refusal::StaleTimestamp));
        }
        if self.meta.freeze().is_some() {
            self.meta.apply_frozen(&entry.body);
            if self.meta.freeze().is_some() {
                self.stage(staged);
                return Ok(refuse_all(Refusal::Frozen));
            }
        }
        let previous = std::mem::replace(&mut self.meta.last_commit_ts, entry.commit_ts);
        staged.kept.begin_entry();
        self.ids.expire(entry.commit_ts.time);
        let applied = if entry.keyspace != self.meta.keyspace || entry.range != self.meta.id {
            refuse_all(Refusal::KeyspaceChanged)
        } else {
            let mut child = None;
            match &entry.body {
                Body::Write(write) => {
                    for segment in &write.segments {
                        self.apply_segment(entry.commit_ts, segment, staged)?;
                    }
                }
                Body::Admit(node) => self.admit(*node, entry.commit_ts),
                Body::AdmitAgain(of) => self.admit_again(*of, entry.commit_ts),
                Body::Seal(of) => self.seal(*of),
                Body::Sealed(of, last) => self.sealed(*of, *last, entry.commit_ts),
                Body::Sweep(sweep) => self.sweep(sweep, staged)?,
                Body::Purge(purge) => {
                    let plan = purge.plan(&self.meta, entry.commit_ts.time, staged)?;
                    self.collect(plan.changes, staged)?;
                    purge.forget_bounds(&self.meta, staged)?;
                }
                Body::Expire(expire) => {
                    expire.apply(
                        &self.meta,
                        &self.locks,
                        self.merge_context(entry.commit_ts, FOLDED),
                        staged,
                    )?;
                }
                Body::Split(split) => child = self.split(split, staged)?.map(Box::new),
                Body::Freeze(freeze) => {
                    self.meta.begin_freeze(*freeze, self.locks.records().next().is_some())
                }
                Body::Cancel(attempt) => self.meta.end_attempt(*attempt),
                // Only a frozen base can merge.
                Body::Merge(_) => {}
                Body::RaiseRules(version) => {
                    self.meta.rules.raise(*version);
                    self.check_can_apply()?;
                }
                Body::ReplaceDeps => {
                    self.meta.rules.raise(LOSING_FOLDS_RULES);
                    self.meta.rules.folds_replace_deps = true;
                }
                Body::KeepChanges(setting) => {
                    setting.apply(&mut self.meta, previous.time, staged)?
                }
                // The caller audits the state after this entry.
                Body::Audit(_) => {}
            }
            let mut replies = Vec::with_capacity(operations.len());
            for (ordinal, operation) in (0..).zip(operations) {
                replies.push(self.apply_operation(entry.commit_ts, ordinal, operation, staged)?);
            }
            Applied { replies, child }
        };
        if staged.kept.has_gap
            && let Some(mut keeping) = Keeping::staged(self.meta.id, staged)?
        {
            keeping.forget(self.meta.id, self.meta.span.start(), entry.commit_ts.time);
            // The omitted change may have had the value of an ancestor's change.
            keeping.drop_ended(entry.commit_ts.time);
            keeping.stage(self.meta.id, staged);
        }
        self.stage(staged);
        Ok(applied)
    }

    fn merge_context(&self, commit_ts: CommitTimestamp, ordinal: u32) -> MergeContext {
        MergeContext::new(&self.meta, commit_ts, ordinal)
    }

    /// Returns the child. Both ranges keep the ids, so that a retry finds its first result in either. Records are
    /// divided by key.
    fn split(
        &mut self,
        split: &Split,
        staged: &mut Staged<'_>,
    ) -> Result<Option<Self>, ApplyError> {
        let Some(meta) = split.divide(&mut self.meta) else { return Ok(None) };
        let locks = Arc::new(self.locks.within(&meta));
        self.shrink_records(staged);
        let sweep_times = SweepTimes::staged(self.meta.id, staged)?.map(|whole| {
            whole.within(&self.meta.span).stage(self.meta.id, staged);
            whole.within(&meta.span)
        });
        let keeping = Keeping::staged(self.meta.id, staged)?.map(|whole| {
            whole.within(&self.meta.span).stage(self.meta.id, staged);
            whole.for_child(&meta)
        });
        Ok(Some(Self::unstaged(meta, self.ids.copied(), locks, sweep_times, keeping)))
    }

    /// Admits a node, which may accept local writes above this commit timestamp. No effect on a node that is
    /// listed as an origin already, even a sealed one.
    fn admit(&mut self, node: NodeId, commit_ts: CommitTimestamp) {
        if self.meta.log_only {
            return;
        }
        if let Err(at) = self.meta.origins.binary_search_by_key(&node, |origin| origin.node) {
            let origin = Origin {
                node,
                state: OriginState::Active,
                admitted: commit_ts,
                folded: commit_ts.time,
                last: None,
            };
            self.meta.origins.insert(at, origin);
        }
    }

    /// Admits a sealed origin again, above this commit timestamp. All its earlier writes are folded, and it
    /// has accepted none since.
    fn admit_again(&mut self, of: Admission, commit_ts: CommitTimestamp) {
        if let Some(origin) = self.origin_in(of, OriginState::Sealed) {
            let state = OriginState::Active;
            *origin = Origin {
                state,
                admitted: commit_ts,
                folded: commit_ts.time,
                last: None,
                ..*origin
            };
        }
    }

    /// Orders an origin to stop accepting writes once it has applied this entry.
    fn seal(&mut self, of: Admission) {
        if let Some(origin) = self.origin_in(of, OriginState::Active) {
            origin.state = OriginState::Sealing;
        }
    }

    /// Records that an origin has stopped and accepted nothing above `last`. No effect until `last` is
    /// folded: the base must have all its deltas before other nodes stop waiting for more.
    fn sealed(&mut self, of: Admission, last: Timestamp, commit_ts: CommitTimestamp) {
        let Some(origin) = self.origin_in(of, OriginState::Sealing) else { return };
        if last <= origin.folded && last < commit_ts.time {
            (origin.state, origin.last) = (OriginState::Sealed, Some(last));
        }
    }

    /// Applies a membership change. `members` are the nodes that have a replica from here on, in any role;
    /// for a joint configuration, those of both sets.
    ///
    /// Sealed origins that are not members are removed: all their writes are in the base, no more can follow,
    /// and the watermarks of their streams would never advance. A node that comes back is admitted as if for
    /// the first time.
    ///
    /// Must be called in the order of the log, between entries. The commit timestamp does not change.
    ///
    /// # Errors
    /// As [`Range::apply`].
    pub fn members_changed(
        &mut self,
        members: &BTreeSet<NodeId>,
        staged: &mut Staged<'_>,
    ) -> Result<(), ApplyError> {
        self.check_can_apply()?;
        let stays =
            |origin: &Origin| origin.state != OriginState::Sealed || members.contains(&origin.node);
        if !self.meta.origins.iter().all(stays) {
            self.meta.origins.retain(stays);
            staged.put(key::local::meta(self.meta.id), self.meta.encode());
        }
        Ok(())
    }

    /// The origin with this admission, if it is in this state.
    fn origin_in(&mut self, of: Admission, state: OriginState) -> Option<&mut Origin> {
        let mut origins = self.meta.origins.iter_mut();
        origins.find(|origin| origin.admission() == of && origin.state == state)
    }

    /// Collects the garbage in a part of the range. The result depends only on the base and the entry's
    /// commit timestamp.
    fn sweep(&mut self, sweep: &Sweep, staged: &mut Staged<'_>) -> Result<(), ApplyError> {
        let plan = sweep::plan(&self.meta, self.meta.last_commit_ts.time, sweep, staged)?;
        self.collect(plan.into_changes(), staged)?;
        self.meta.gc_deps.seen.drop_up_to(&sweep.stable);
        Ok(())
    }

    /// Makes the changes of a sweep or a purge.
    fn collect(&mut self, changes: Vec<Change>, staged: &mut Staged<'_>) -> Result<(), ApplyError> {
        let mut dropped = Vec::new();
        let mut keeping = Keeping::staged(self.meta.id, staged)?;
        for change in changes {
            match change {
                Change::Id { row } => {
                    staged.release(&row);
                    staged.delete(row);
                }
                Change::Deleted { row, commit_ts, deps } => {
                    // A client that finds the key absent inherits the tombstone's dependencies from the
                    // metadata.
                    self.meta.gc_commit_ts = self.meta.gc_commit_ts.max(commit_ts);
                    dropped.extend(
                        key::base::key_of_value(&row).map(|(_, key)| (key, commit_ts.time)),
                    );
                    self.meta.gc_deps.join(&deps);
                    staged.fit_in_row(&mut self.meta.gc_deps);
                    staged.release(&row);
                    staged.delete(row);
                }
                Change::Kept { key, id } => {
                    keeping.iter_mut().for_each(|it| it.forget(id.range, key.as_bytes(), id.time));
                    let row = key::base::change_key(self.meta.keyspace, &key, id);
                    staged.release(&row);
                    staged.delete(row);
                    staged.index_change(id, None);
                }
                Change::Trimmed { row, value } => staged.put(row, value),
            }
        }
        if let Some(mut keeping) = keeping.filter(|_| self.meta.rules.keeps_changes) {
            let now_ms = self.meta.last_commit_ts.time.ms();
            keeping.drop_ended(Timestamp::from_ms(now_ms.saturating_sub(keeping.age_max_ms())));
            keeping.stage(self.meta.id, staged);
        }
        if !dropped.is_empty()
            && let Some(mut times) = SweepTimes::staged(self.meta.id, staged)?
        {
            dropped.iter().for_each(|(key, time)| times.raise(key, *time));
            times.stage(self.meta.id, staged);
        }
        Ok(())
    }

    /// Folds the segment's deltas above F into the base, in order. A segment that begins above F is skipped
    /// entirely, because the deltas in the gap would be lost. The fold stops before the first write to a locked key,
    /// and once the entry is full of kept changes.
    fn apply_segment(
        &mut self,
        commit_ts: CommitTimestamp,
        segment: &Segment,
        staged: &mut Staged<'_>,
    ) -> Result<(), ApplyError> {
        let meta = &self.meta;
        let Ok(at) = meta.origins.binary_search_by_key(&segment.origin, |origin| origin.node)
        else {
            return Ok(());
        };
        let Origin { folded, last, .. } = meta.origins[at];
        let mut to = last.map_or(segment.to, |last| segment.to.min(last));
        // A segment that covers only a part of the range cannot advance F for the whole range.
        let covers = segment.span.intersection(&meta.span).as_ref() == Some(&meta.span);
        if segment.from < folded && folded < to {
            Mark::SegmentFoldedInPart.hit();
        }
        if segment.from > folded && !InjectedBug::FoldGap.is_on()
            || to <= folded
            || commit_ts.time <= to
            || !covers
        {
            return Ok(());
        }
        for carried in &segment.deltas {
            let SegmentDelta::Whole(bytes) = carried else {
                return Err(ApplyError::Unsupported("a stripped delta"));
            };
            let delta = Delta::decode(bytes)?;
            let is_folded = delta.origin_ts <= folded && !InjectedBug::FoldTwice.is_on();
            if is_folded || delta.origin_ts > to {
                continue;
            }
            let is_locked = !delta.is_decision() && self.locks.is_locked(delta.key.as_bytes());
            if is_locked || staged.kept.is_entry_full() {
                to = folded.max(Timestamp(delta.origin_ts.0.saturating_sub(1)));
                break;
            }
            if delta.is_decision() {
                self.fold_decision(&delta, staged)?;
                continue;
            }
            // No origin accepts an operation that is invalid for the type. If one did, that must not stop
            // every replica.
            let fits = delta.op.check(self.meta.value_type, OperationKind::Local).is_ok();
            if fits && self.meta.span.contains(delta.key.as_bytes()) {
                staged.has_folded_write = true;
                self.merge_context(commit_ts, FOLDED).fold(&delta, staged)?;
            }
        }
        self.meta.origins[at].folded = to;
        Ok(())
    }

    fn apply_operation(
        &mut self,
        commit_ts: CommitTimestamp,
        ordinal: u32,
        operation: &Operation,
        staged: &mut Staged<'_>,
    ) -> Result<Reply, ApplyError> {
        if staged.kept.is_entry_full() {
            return Ok(Reply::refused(Refusal::EntryFull));
        }
        let limits_sums = operation.limits_sums();
        let context = MergeContext { limits_sums, ..self.merge_context(commit_ts, ordinal) };
        if matches!(operation.op, Op::Transact)
            && let Some(step) = operation.step()?
        {
            return self.apply_step(context, operation, step, staged);
        }
        let (id, fingerprint) = (&operation.id, operation.fingerprint());
        match self.ids.look_up(id, fingerprint) {
            Lookup::Known(answer) => {
                Mark::DuplicateAnswered.hit();
                let (result, deps) = (Ok(answer.done), Dependencies::default());
                return Ok(Reply { result, duplicate: true, deps });
            }
            Lookup::Retired => {
                Mark::IdRetired.hit();
                return Ok(Reply::refused(Refusal::IdRetired));
            }
            // Like a duplicate, this changes no state. So replicas that do not compare births stay equal.
            Lookup::Reused => return Ok(Reply::refused(Refusal::IdReused)),
            Lookup::New => {}
        }
        if let Some(refusal) = refuse_id(id.birth, id.expires_at(), commit_ts.time) {
            return Ok(Reply::refused(refusal));
        }
        // The span decides, not the entry's epoch. A split may have been applied since the proposal, but the
        // owner of a key is determined at this log position. A write inside the span belongs here even if its
        // proposer saw a different span: conditions and ids are checked here, the ids moved together with the
        // keys, and the commit timestamp is above that of the split (INV-3). Checking the epoch would only
        // reject writes to keys that stayed.
        if !self.meta.span.contains(operation.key.as_bytes()) {
            return Ok(Reply::refused(Refusal::Moved));
        }
        let claim = extension::number(&operation.extensions, extension::CLAIM);
        if claim.is_some_and(|tag| !self.ids.may_claim(id, tag)) {
            return Ok(Reply::refused(Refusal::IdReused));
        }
        if let Some(holder) = self.holder_against(context, operation, staged)? {
            return Ok(Reply::refused(Refusal::Locked(holder)));
        }
        if !has_folded(&self.meta.origins, &operation.must_fold) {
            return Ok(Reply::refused(Refusal::NotFolded));
        }
        if operation.op.check(self.meta.value_type, OperationKind::Log).is_err() {
            return Ok(Reply::refused(Refusal::InvalidOp));
        }
        let (done, mut deps) = match context.log_write(operation, &self.meta.span, staged)? {
            Ok(written) => written,
            Err(refusal) => return Ok(Reply::refused(refusal)),
        };
        if operation.op.traits().reads_value() {
            // The key's tombstone may have been dropped. The commit timestamps of such tombstones are below
            // the entry's.
            deps.join(&self.meta.gc_deps);
        }
        if let Some(tag) = claim {
            self.ids.claim(id, tag);
        }
        self.ids.record(
            id,
            fingerprint,
            operation.answered_below,
            StoredResult { done: done.clone() },
        );
        Ok(Reply { result: Ok(done), duplicate: false, deps })
    }

    /// Stages the metadata and the id windows that have changed; for a new range, all of its own rows.
    pub fn stage(&mut self, staged: &mut Staged<'_>) {
        let range = self.meta.id;
        if std::mem::take(&mut self.is_unstaged) {
            for record in self.locks.records() {
                staged.put(key::local::record(range, &record.id), record.encode());
            }
        }
        if let Some(times) = self.unstaged_sweep_times.take() {
            times.stage(range, staged);
        }
        if let Some(keeping) = self.unstaged_keeping.take() {
            keeping.stage(range, staged);
        }
        for (client, row) in self.ids.take_dirty(self.meta.last_commit_ts.time) {
            let key = key::local::id_window(range, client);
            match row {
                Some(row) => staged.put(key, row),
                None => staged.delete(key),
            }
        }
        staged.put(key::local::meta(range), self.meta.encode());
    }
}

impl Reply {
    fn refused(refusal: Refusal) -> Self {
        Self { result: Err(refusal), duplicate: false, deps: Dependencies::default() }
    }
}

/// Ids are accepted while `birth ≤ commit timestamp ≤ birth + 10 min`.
fn refuse_id(birth: Timestamp, expires_at: Timestamp, commit_ts: Timestamp) -> Option<Refusal> {
    if birth > commit_ts {
        Some(Refusal::IdFromFuture)
    } else if commit_ts > expires_at {
        Some(Refusal::IdExpired)
    } else {
        None
    }
}

/// The metadata row of a range.
pub(crate) fn read_meta(id: RangeId, view: &dyn View) -> Result<RangeMeta, ApplyError> {
    let row = view.get(Column::Base, &key::local::meta(id))?.ok_or(ApplyError::Missing(id))?;
    Ok(RangeMeta::decode(&row)?)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use latitude_crdt::{CONTENT_LEN_MAX, Expected, Op, ValueType};
    use latitude_storage::Rows;
    use latitude_types::{
        ClientId, Dependencies, Epoch, Key, KeySpan, KeyspaceId, Level, NodeId, OperationId,
        OperationKind, OriginTimestamps, WriteTime,
    };

    use super::*;
    use crate::entry::Write;
    use crate::extension::Extension;

    /// A store with only the metadata of one range, where key `bad` cannot be read.
    struct OneRange(Bytes);

    impl View for OneRange {
        fn get(&self, _: Column, key: &[u8]) -> latitude_storage::Result<Option<Bytes>> {
            if key == key::base::value_key(KeyspaceId(16), &Key::new(b"bad").unwrap()) {
                let kind = latitude_storage::Kind::Io;
                return Err(latitude_storage::Error::new(kind, "injected read failure"));
            }
            Ok((key == key::local::meta(RangeId(4))).then(|| self.0.clone()))
        }

        fn scan(&self, _: Column, _: latitude_storage::Scan) -> Rows<'_> {
            Box::new(std::iter::empty())
        }
    }

    fn one_range() -> OneRange {
        let meta = RangeMeta::new(RangeId(4), KeyspaceId(16), KeySpan::all(), 1024, false);
        OneRange(meta.encode().into())
    }

    fn operation(sequence: u64, key: &[u8], op: Op) -> Operation {
        let birth = Timestamp::from_ms(1);
        let client = ClientId([1; 16]);
        Operation {
            id: OperationId { birth, client, sequence, kind: OperationKind::Log },
            answered_below: 1,
            level: Level::Strict,
            key: Key::new(key).unwrap(),
            op,
            removed_ids: vec![],
            must_fold: OriginTimestamps::default(),
            deps: Dependencies::default(),
            extensions: vec![],
        }
    }

    fn entry(ms: u64, operations: Vec<Operation>) -> Entry {
        Entry {
            commit_ts: CommitTimestamp { time: Timestamp::from_ms(ms), node: NodeId(1) },
            range: RangeId(4),
            epoch: Epoch(1),
            keyspace: KeyspaceId(16),
            body: Body::Write(Write { segments: vec![], operations }),
        }
    }

    #[test]
    fn a_range_that_failed_to_apply_an_entry_applies_no_other() {
        let view = one_range();
        let mut range = Range::open(RangeId(4), &view).unwrap();
        let mut staged = Staged::new(&view);
        let new_value = Some(Bytes::from_static(b"v"));
        let op = Op::CompareAndSet { expected: Expected::Absent, new_value };
        let halfway = entry(5, vec![operation(1, b"a", Op::Delete), operation(2, b"bad", op)]);
        let error = range.apply(&halfway, &mut staged).unwrap_err();
        assert!(matches!(error, ApplyError::Storage(_)));
        let next = entry(6, vec![operation(3, b"a", Op::Delete)]);
        assert_eq!(range.apply(&next, &mut staged), Err(error));
    }

    /// Pitfall B5, first half: a log write wins by its commit timestamp, not by its client's clock. A write
    /// that was born above its commit timestamp is refused.
    #[test]
    fn b5_a_birth_wins_nothing_in_the_log() {
        let view = one_range();
        let mut range = Range::open(RangeId(4), &view).unwrap();
        let mut staged = Staged::new(&view);
        let put = |sequence, birth| {
            let mut put = operation(sequence, b"a", Op::Put { value: Bytes::from_static(b"v") });
            put.id.birth = Timestamp::from_ms(birth);
            put
        };
        let first = range.apply(&entry(130, vec![put(1, 100)]), &mut staged).unwrap();
        let second = range.apply(&entry(140, vec![put(2, 50)]), &mut staged).unwrap();
        let version = |applied: &Applied| match &applied.replies[0].result {
            Ok(WriteResult::Written { version }) => *version,
            other => panic!("{other:?}"),
        };
        assert!(version(&second) > version(&first), "the later commit timestamp wins");
        let ahead = range.apply(&entry(150, vec![put(3, 500)]), &mut staged).unwrap();
        assert_eq!(ahead.replies[0].result, Err(Refusal::IdFromFuture));
    }

    /// A client that was refused may retry with the same id.
    #[test]
    fn a_full_key_refuses_log_writes_until_there_is_room() {
        let mut meta = RangeMeta::new(RangeId(4), KeyspaceId(16), KeySpan::all(), 1024, false);
        meta.value_type = ValueType::Map;
        let view = OneRange(meta.encode().into());
        let mut range = Range::open(RangeId(4), &view).unwrap();
        let mut staged = Staged::new(&view);
        let put = |sequence, field: &'static str, len| {
            let field = Bytes::from_static(field.as_bytes());
            operation(sequence, b"a", Op::MapPut { field, value: vec![0; len].into() })
        };
        let delete = operation(4, b"a", Op::MapRemove { field: Bytes::from_static(b"long") });
        let operations = vec![
            put(1, "long", CONTENT_LEN_MAX),
            put(2, "short", 1),
            put(3, "long", CONTENT_LEN_MAX),
            put(2, "short", 1),
            delete,
            put(2, "short", 1),
        ];
        let applied = range.apply(&entry(5, operations), &mut staged).unwrap();
        let refused: Vec<_> = applied.replies.iter().map(|reply| reply.result.is_err()).collect();
        assert_eq!(refused, [false, true, false, true, false, false]);
        assert_eq!(applied.replies[1].result, Err(Refusal::Full));
        assert!(!Refusal::Full.into_error().may_have_applied());
    }

    #[test]
    fn an_id_no_longer_known_may_have_taken_effect() {
        assert!(Refusal::IdExpired.into_error().may_have_applied());
        assert!(Refusal::IdRetired.into_error().may_have_applied());
        assert!(!Refusal::IdFromFuture.into_error().may_have_applied());
        assert!(!Refusal::Moved.into_error().may_have_applied());
    }

    #[test]
    fn an_unsupported_feature_stops_the_replica() {
        let view = one_range();
        let mut extended = operation(1, b"a", Op::Delete);
        extended.extensions.push(Extension { kind: 1, body: Bytes::new() });
        let mut folding = entry(5, vec![]);
        let Body::Write(write) = &mut folding.body else { panic!("it is a write") };
        write.segments.push(Segment {
            origin: NodeId(1),
            from: Timestamp::ZERO,
            to: Timestamp::from_ms(4),
            span: KeySpan::all(),
            deltas: vec![SegmentDelta::Stripped(Timestamp::from_ms(4), 7)],
        });
        let what_folds = "a stripped delta";
        for (entry, what) in [(entry(5, vec![extended]), "an extension"), (folding, what_folds)] {
            let mut range = Range::open(RangeId(4), &view).unwrap();
            range
                .admit(NodeId(1), CommitTimestamp { time: Timestamp::from_ms(2), node: NodeId(1) });
            let applied = range.apply(&entry, &mut Staged::new(&view));
            assert_eq!(applied, Err(ApplyError::Unsupported(what)));
        }
    }

    #[test]
    fn a_put_or_a_delete_of_a_register_does_not_read_the_old_row() {
        let view = one_range();
        for op in [Op::Put { value: Bytes::from_static(b"v") }, Op::Delete] {
            let mut range = Range::open(RangeId(4), &view).unwrap();
            let entry = entry(5, vec![operation(1, b"bad", op)]);
            let applied = range.apply(&entry, &mut Staged::new(&view)).unwrap();
            let version = WriteTime::of_log_write(entry.commit_ts, 0);
            assert_eq!(applied.replies[0].result, Ok(WriteResult::Written { version }));
        }
    }
}
