//! Reads a range's base from one snapshot.

use std::sync::Arc;

use bytes::Bytes;
use latitude_crdt::{Content, Ids, Op, State, Transient, Value, ValueType, repeated_removals};
use latitude_probe::InjectedBug;
use latitude_storage::{Column, Kind, Scan, Tier, View, key};
use latitude_types::{
    CommitTimestamp, Dependencies, Key, KeySpan, NodeId, OperationId, OriginTimestamps, RangeId,
    Timestamp, WriteTime,
};

use crate::command::{Condition, Sweep};
use crate::decision::Decided;
use crate::decoder::{Decoder, SMALL_WORK_BYTES_MAX};
use crate::delta::Delta;
use crate::expiry::Lifetime;
use crate::extension::Extension;
use crate::history::Rewind;
use crate::id_rows::ReadIds;
use crate::ids::IdTable;
use crate::lives::Lives;
use crate::merge::into_apply_error;
use crate::meta::RangeMeta;
use crate::overlay::{Unfolded, VisibleDeltas, is_folded};
use crate::range::read_meta;
use crate::result::ApplyError;
use crate::row::{ValueRow, size};
use crate::staged::Staged;
use crate::sweep::{self, SweepPlan};

/// A range's base in one snapshot. All reads see the same log position: right after the entry with the commit
/// timestamp [`RangeMeta::last_commit_ts`].
pub struct Reader<'a> {
    view: &'a dyn View,
    meta: Arc<RangeMeta>,
    visible: VisibleDeltas,
    /// Keys that are due at this time count as deleted.
    now: Timestamp,
    inspect: Option<Inspect<'a>>,
    rewind: Option<&'a Rewind<'a>>,
    tier: Tier,
    decoder: Decoder<'a>,
}

type Inspect<'a> = &'a (dyn Fn(&RangeMeta, &Key, &ValueRow) + Sync);

/// The rows of a range to read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScanRequest {
    /// The wanted keys; those outside the range are ignored.
    pub span: KeySpan,
    /// Whether to read from the last key down.
    pub reverse: bool,
    /// At most this many rows; 0 counts as 1.
    pub limit: usize,
    /// Stop after this many bytes of keys and values. Also stop after eight times as many bytes read (at
    /// least 8 KiB), including deleted keys and values that are not wanted. At least one key is read.
    pub bytes_max: usize,
    /// Whether to leave the values out.
    pub keys_only: bool,
}

/// Rows of a range, in order.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Page {
    /// The rows.
    pub rows: Vec<ScanRow>,
    /// Whether the scan stopped at one of its limits, so that more rows may follow in this range after `reached`.
    pub more: bool,
    /// The last key that was read, whether it has a row or not.
    pub reached: Option<Key>,
    /// The deltas of the keys that were read, if they are merged and not in the snapshot's base.
    pub unfolded: Unfolded,
    /// The dependencies of the rows, including those of deleted keys.
    pub deps: Dependencies,
    /// The largest commit timestamp of an entry that changed one of the rows, including those of deleted keys.
    pub commit_ts: CommitTimestamp,
    /// The latest expiry among the keys that the reader has hidden.
    pub hidden: Timestamp,
}

/// A key and its value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScanRow {
    /// The key.
    pub key: Bytes,
    /// The value; `None` if only keys were wanted.
    pub value: Option<Value>,
    /// The value's version.
    pub version: WriteTime,
    /// The time at which the key expires.
    pub expires: Option<Timestamp>,
}

impl Page {
    fn follow(&mut self, row: &ValueRow) {
        self.deps.join(&row.deps);
        self.commit_ts = self.commit_ts.max(row.commit_ts);
        self.hidden = self.hidden.max(row.hidden_at());
    }
}

impl<'a> Reader<'a> {
    /// The snapshot.
    pub fn view(&self) -> &'a dyn View {
        self.view
    }

    /// Reads range `id` in `view`, which must be a snapshot for more than one read.
    pub fn new(id: RangeId, view: &'a dyn View) -> Result<Self, ApplyError> {
        Ok(Self::with_meta(Arc::new(read_meta(id, view)?), view))
    }

    /// Creates a reader from the range's metadata in `view`, which the caller already has.
    pub fn with_meta(meta: Arc<RangeMeta>, view: &'a dyn View) -> Self {
        Self {
            view,
            meta,
            visible: VisibleDeltas::default(),
            now: Timestamp::ZERO,
            inspect: None,
            rewind: None,
            tier: Tier::Disk,
            decoder: Decoder::Unlimited,
        }
    }

    /// Names the tier of the view. In [`Tier::Cache`], a scan over many deleted keys also fails with [`Kind::Miss`], so
    /// that the caller repeats it on a thread that serves no other request.
    pub fn in_tier(self, tier: Tier) -> Self {
        Self { tier, ..self }
    }

    /// Sets how it decodes collections. The work for a register or a counter does not depend on its size, except
    /// for one copy.
    pub fn decoding(self, decoder: Decoder<'a>) -> Self {
        if self.meta.value_type.has_elements() { Self { decoder, ..self } } else { self }
    }

    /// Merges these deltas into all reads, unless the snapshot has folded them. They must have been looked up
    /// before the snapshot was taken.
    pub fn with_deltas(self, visible: VisibleDeltas) -> Self {
        Self { visible, ..self }
    }

    /// Calls `inspect` with each row that a get or a scan visits, after merging its deltas. Deleted keys count too.
    pub fn inspecting(self, inspect: Inspect<'a>) -> Self {
        Self { inspect: Some(inspect), ..self }
    }

    /// Shows each row as it was at an earlier time. The results are valid unless [`Rewind::lacks_row`].
    pub fn rewinding(self, rewind: &'a Rewind<'a>) -> Self {
        Self { rewind: Some(rewind), ..self }
    }

    /// Shows the keys that are due at `now` as deleted, although the log has not removed them. In a range
    /// without local writes, only the log decides: a lock that is due can still be renewed.
    pub fn hiding_expired(self, now: Timestamp) -> Self {
        Self { now: if self.meta.log_only { Timestamp::ZERO } else { now }, ..self }
    }

    /// Replaces the metadata with that of another snapshot. Only for the injected bug `TwoSnapshots`.
    #[doc(hidden)]
    pub fn take_meta_from(&mut self, other: &dyn View) -> Result<(), ApplyError> {
        self.meta = Arc::new(read_meta(self.meta.id, other)?);
        Ok(())
    }

    /// The range's metadata at the snapshot.
    pub fn meta(&self) -> &RangeMeta {
        &self.meta
    }

    /// The merged deltas that are not in the snapshot's base: for each origin their number, and the highest origin
    /// timestamp.
    pub fn unfolded(&self) -> Unfolded {
        self.visible.unfolded(&self.meta.origins)
    }

    /// The time up to which the base has all local writes of the keys whose deltas this reader merges. The deltas
    /// must be complete up to `visible_to`, and the snapshot must have every admission of an origin up to `closed`.
    pub fn folded_to(&self, visible_to: &OriginTimestamps, closed: Timestamp) -> Timestamp {
        let watermarks = self.meta.origins.iter().filter_map(|origin| {
            let known = visible_to.of(origin.node).max(origin.folded);
            (known < origin.capped(Timestamp::MAX)).then_some(known)
        });
        let oldest = self.visible.oldest_unfolded(&self.meta.origins);
        let before_oldest = oldest.map(|oldest| Timestamp(oldest.0.saturating_sub(1)));
        watermarks.chain(before_oldest).fold(closed.max(self.meta.last_commit_ts.time), Ord::min)
    }

    /// The key's row: `None` if it was never written; a row without a value if it was deleted. The
    /// caller has checked that the key is in the span of [`Reader::meta`].
    pub fn get(&self, key: &Key) -> Result<Option<ValueRow>, ApplyError> {
        self.merged(key, self.stored(key)?)
    }

    /// Like [`Reader::get`], but does not copy a [shared](Decoder::Shared) row that it returns unchanged.
    pub fn get_shared(&self, key: &Key) -> Result<Option<Arc<ValueRow>>, ApplyError> {
        let is_shared = matches!(self.decoder, Decoder::Shared(_));
        if !is_shared || self.rewind.is_some() || self.has_deltas(key) {
            return Ok(self.get(key)?.map(Arc::new));
        }
        let row = self.stored_shared(key)?;
        if let Some(due) = row.as_deref().filter(|row| row.is_due(self.now)) {
            let (extensions, deps) = (due.extensions.clone(), due.deps.clone());
            let hidden = ValueRow { content: Content::Deleted, extensions, deps, ..*due };
            return Ok(self.merged(key, Some(hidden))?.map(Arc::new));
        }
        if let Some((inspect, row)) = self.inspect.zip(row.as_deref()) {
            inspect(&self.meta, key, row);
        }
        Ok(row)
    }

    /// Like [`Reader::get`], but may omit the elements that a local write [does not need](Content::named_by). So the
    /// write does not copy a [shared](Decoder::Shared) row.
    pub fn get_for_write(&self, key: &Key, op: &Op) -> Result<Option<ValueRow>, ApplyError> {
        if !matches!(self.decoder, Decoder::Shared(_)) {
            return self.get(key);
        }
        // The size of a delta exceeds that of the elements which it adds.
        let unmerged_len = self.unfolded_of(key).map(|delta| delta.size()).sum();
        // A merge adds and removes each element by its own id, so the omitted ones affect no other.
        let row =
            self.stored_shared(key)?.map(|row| match row.content.named_by(op, unmerged_len) {
                Some(mut content) => {
                    if content == Content::Deleted && row.exists() && row.expires().is_some() {
                        // An empty key would lose its expiry in a merge.
                        content = Content::Live(row.content.elements()[..1].to_vec());
                    }
                    let (extensions, deps) = (row.extensions.clone(), row.deps.clone());
                    ValueRow { content, extensions, deps, ..*row }
                }
                None => Arc::unwrap_or_clone(row),
            });
        self.merged(key, row)
    }

    /// Whether the result of [`Reader::get`] may show the effect of a deletion whose tombstone was dropped, and so
    /// depends on [`RangeMeta::gc_deps`]. The row of a register shows only its last write.
    pub fn may_show_swept(&self, row: Option<&ValueRow>) -> bool {
        row.is_none() || self.meta.value_type != ValueType::Register
    }

    /// The key's row in the base.
    pub(crate) fn stored(&self, key: &Key) -> Result<Option<ValueRow>, ApplyError> {
        match self.decoder {
            Decoder::Shared(_) => Ok(self.stored_shared(key)?.map(Arc::unwrap_or_clone)),
            _ => self.encoded(key)?.map(|row| self.decode(&row)).transpose(),
        }
    }

    fn stored_shared(&self, key: &Key) -> Result<Option<Arc<ValueRow>>, ApplyError> {
        let decode = |row: Bytes| self.decode(&row).map(Arc::new);
        let Decoder::Shared(shared) = self.decoder else {
            return self.encoded(key)?.map(decode).transpose();
        };
        let keyspace = self.meta.keyspace;
        let last = shared.last_of(keyspace, key).unwrap_or_default();
        match self.view.get_likely(Column::Base, &key::base::value_key(keyspace, key), &last)? {
            Some(row) if row.len() > SMALL_WORK_BYTES_MAX => {
                Ok(Some(shared.decode(keyspace, key, row)?))
            }
            small => {
                shared.forget(keyspace, key);
                small.map(decode).transpose()
            }
        }
    }

    /// The number of elements or fields in a row that this reader has returned.
    pub fn count(&self, row: &ValueRow) -> usize {
        match self.decoder {
            Decoder::Shared(shared) => shared.count(row),
            Decoder::Unlimited | Decoder::Limited(_) => row.content.count(),
        }
    }

    fn encoded(&self, key: &Key) -> Result<Option<Bytes>, ApplyError> {
        Ok(self.view.get(Column::Base, &key::base::value_key(self.meta.keyspace, key))?)
    }

    fn decode(&self, row: &[u8]) -> Result<ValueRow, ApplyError> {
        self.decoder.charge(row.len())?;
        Ok(ValueRow::decode(row)?)
    }

    /// Call this before merging the deltas of a key.
    fn charge_deltas(&self, key: &Key) -> Result<(), ApplyError> {
        match self.decoder {
            Decoder::Limited(_) => {
                self.unfolded_of(key).try_for_each(|delta| self.decoder.charge(delta.size()))
            }
            Decoder::Unlimited | Decoder::Shared(_) => Ok(()),
        }
    }

    /// Whether the key has visible deltas that the snapshot has not folded.
    pub(crate) fn has_deltas(&self, key: &Key) -> bool {
        self.deltas_of(key).next().is_some()
    }

    fn deltas_of(&self, key: &Key) -> impl Iterator<Item = &Arc<Delta>> + Clone {
        self.visible.of_key(key).iter().filter(|delta| !is_folded(delta, &self.meta.origins))
    }

    /// The key's unfolded writes.
    fn unfolded_of(&self, key: &Key) -> impl Iterator<Item = &Arc<Delta>> + Clone {
        self.deltas_of(key).filter(|delta| !delta.is_decision())
    }

    /// The key's unfolded decisions.
    pub fn decisions_of(&self, key: &Key) -> impl Iterator<Item = &Arc<Delta>> {
        self.deltas_of(key).filter(|delta| delta.is_decision())
    }

    /// Adds the write of the transaction that has the key locked, if a decision says that it has committed. Returns the
    /// snapshot with that write.
    fn merge_decision(
        &self,
        key: &Key,
        row: &mut Option<ValueRow>,
    ) -> Result<Option<Staged<'a>>, ApplyError> {
        // The earlier transactions of a busy key have finished, so their records need no read.
        let changed = row.as_ref().map_or(Timestamp::ZERO, ValueRow::changed);
        for delta in self.decisions_of(key).filter(|delta| delta.time().time > changed) {
            let Some(mut decided) = Decided::new(delta, &self.meta, self.view)? else { continue };
            if !InjectedBug::DecisionNotInherited.is_on() {
                decided.row.deps.join(&delta.deps);
                decided.row.deps.seen.advance(delta.origin.decisions(), delta.usable_from());
            }
            *row = Some(decided.row);
            return Ok(Some(decided.staged));
        }
        Ok(None)
    }

    /// The key's row as the reader sees it: rewound, with its deltas, and hidden if it is due.
    pub(crate) fn merged(
        &self,
        key: &Key,
        mut row: Option<ValueRow>,
    ) -> Result<Option<ValueRow>, ApplyError> {
        if let Some(rewind) = self.rewind
            && let Some(current) = row.take()
        {
            row = rewind.row(key, current, |row| self.decode(row))?;
        }
        let decided = self.merge_decision(key, &mut row)?;
        let ids = ReadIds { decided: decided.as_ref(), ..self.ids_of(key) };
        let changed = row.as_ref().map(ValueRow::changed);
        let mut row = self.merge_deltas(key, row, &ids)?;
        // A delta may have replaced the version, in which a finished row keeps its last change.
        if let Some((row, changed)) = row.as_mut().zip(changed)
            && row.changed() != changed
        {
            row.extensions.push(Extension::changed(changed));
        }
        if let Some(row) = row.as_mut().filter(|row| row.is_due(self.now)) {
            row.content = Content::Deleted;
        }
        if let Some((inspect, row)) = self.inspect.zip(row.as_ref()) {
            inspect(&self.meta, key, row);
        }
        Ok(row)
    }

    fn ids_of<'k>(&'k self, key: &'k Key) -> ReadIds<'k> {
        ReadIds { view: self.view, decided: None, keyspace: self.meta.keyspace, key }
    }

    /// Merges the key's deltas into its row of the base. The result depends on the deltas and on their
    /// dependencies.
    fn merge_deltas(
        &self,
        key: &Key,
        row: Option<ValueRow>,
        ids: &ReadIds<'_>,
    ) -> Result<Option<ValueRow>, ApplyError> {
        self.charge_deltas(key)?;
        let deltas = self.unfolded_of(key);
        // A reader that hides by its clock is ahead of a range that has not applied an entry since the upgrade.
        let has_lives = self.meta.rules.has_lives || self.now > Timestamp::ZERO;
        if has_lives && self.meta.value_type != ValueType::Register {
            return self.merge_into_lives(key, row, ids);
        }
        let is_touch = |delta: &&Arc<Delta>| matches!(delta.op, Op::Touch(_));
        let mut row =
            self.merge_writes(row, ids, deltas.clone().filter(|delta| !is_touch(delta)))?;
        for delta in deltas.filter(is_touch) {
            if let Some(mut touched) = delta.touch(row.as_ref(), self.meta.gc_commit_ts.time) {
                self.depend_on(delta, &mut touched.deps);
                row = Some(touched);
            }
        }
        Ok(row)
    }

    fn depend_on(&self, delta: &Delta, deps: &mut Dependencies) {
        deps.seen.advance(delta.origin, delta.origin_ts);
        deps.add_log(delta.range, self.meta.epoch, delta.admitted);
    }

    /// Merges the deltas of a key with [lives](crate::lives).
    fn merge_into_lives(
        &self,
        key: &Key,
        mut row: Option<ValueRow>,
        stored: &ReadIds<'_>,
    ) -> Result<Option<ValueRow>, ApplyError> {
        let Some(first) = self.unfolded_of(key).next() else { return Ok(row) };
        let mut lives = Lives::take(row.as_mut())?;
        let mut row = row.unwrap_or_else(|| ValueRow {
            commit_ts: CommitTimestamp::ZERO,
            ordinal: 0,
            version: first.time(),
            content: Content::Deleted,
            extensions: Vec::new(),
            deps: Dependencies::default(),
        });
        let mut ids = Transient::new(stored);
        for delta in self.unfolded_of(key) {
            row.deps.join(&delta.deps);
            self.depend_on(delta, &mut row.deps);
            lives
                .merge(self.meta.value_type, &delta.write(), delta.ttl_ms(), &mut ids)
                .map_err(into_apply_error)?;
        }
        Ok(Some(lives.into_row(row)))
    }

    /// Merges deltas other than touches into a row.
    fn merge_writes<'d>(
        &self,
        mut row: Option<ValueRow>,
        ids: &ReadIds<'_>,
        deltas: impl Iterator<Item = &'d Arc<Delta>>,
    ) -> Result<Option<ValueRow>, ApplyError> {
        let mut deltas = deltas.peekable();
        let Some(first) = deltas.peek() else { return Ok(row) };
        let (commit_ts, ordinal) =
            row.as_ref().map_or((CommitTimestamp::ZERO, 0), |row| (row.commit_ts, row.ordinal));
        // Moved, not cloned: a set may be large. Only the other fields of `row` are used below.
        let base = row.as_mut().map_or_else(State::default, |row| State {
            version: Some(row.version),
            content: std::mem::take(&mut row.content),
        });
        let otherwise = first.time();
        let mut lifetime = Lifetime::of(row.as_ref());
        let mut deps = Dependencies::default();
        let writes = deltas.map(|delta| {
            deps.join(&delta.deps);
            self.depend_on(delta, &mut deps);
            lifetime = lifetime.merge(self.meta.value_type, delta.time(), delta.ttl_ms());
            delta.write()
        });
        let state =
            base.with_deltas(self.meta.value_type, ids, writes).map_err(into_apply_error)?;
        let version = state.version.unwrap_or(otherwise);
        // A register shows nothing of an overwritten value, so its reader needs none of that value's causes. A node
        // that lacks them could otherwise not read its own write.
        let is_register = self.meta.value_type == ValueType::Register;
        let shown = row.filter(|row| !is_register || row.version == version);
        shown.iter().for_each(|row| deps.join(&row.deps));
        let extensions = Vec::new();
        let row =
            ValueRow { commit_ts, ordinal, version, content: state.content, extensions, deps };
        Ok(Some(row.expiring(lifetime.expires).touched_at(shown.and_then(|row| row.touched()))))
    }

    /// The id and time of each element that a local write at `origin` must list, although deltas of other origins
    /// hide it from [`Reader::get`].
    pub fn repeated_removals(
        &self,
        key: &Key,
        op: &Op,
        context: &[OperationId],
        origin: NodeId,
    ) -> Result<Vec<(OperationId, Timestamp)>, ApplyError> {
        self.charge_deltas(key)?;
        let (mut own, mut foreign) = (Vec::new(), Vec::new());
        for delta in self.unfolded_of(key) {
            let writes = if delta.origin == origin { &mut own } else { &mut foreign };
            writes.push(delta.write());
        }
        if foreign.iter().all(|write| write.removed_ids.is_empty()) {
            return Ok(Vec::new());
        }
        let mut decided = None;
        self.merge_decision(key, &mut decided)?;
        let base = match decided {
            Some(row) => Some(Arc::new(row)),
            None => self.stored_shared(key)?,
        };
        let with_hidden = base.as_deref().map(ValueRow::state_with_hidden).transpose()?.flatten();
        let shown = base.as_ref().map_or(&[][..], |row| row.content.elements());
        let elements = with_hidden.as_ref().map_or(shown, State::elements);
        Ok(repeated_removals(op, context, elements, &own, &foreign))
    }

    /// Whether a local write with this id has taken effect in the base, or is spent. For a register this is
    /// known only while the write is the winning one: its version is its id.
    pub fn knows_id(&self, key: &Key, id: &OperationId) -> Result<bool, ApplyError> {
        if self.meta.value_type == ValueType::Register {
            let row = self.stored(key)?;
            return Ok(row.is_some_and(|row| row.version == WriteTime::of_local_write(id)));
        }
        Ok(self.ids_of(key).status(id)?.is_some())
    }

    /// Whether the base shows that another request has written this key with the client id of a local write.
    pub fn knows_rival(&self, key: &Key, id: &OperationId) -> Result<bool, ApplyError> {
        for ids in id.rivals() {
            let is_known = if self.meta.value_type == ValueType::Register {
                let [start, end] = [&ids.start, &ids.end].map(WriteTime::of_local_write);
                self.stored(key)?.is_some_and(|row| (start..end).contains(&row.version))
            } else {
                let row = |id| key::base::id_key(self.meta.keyspace, key, id);
                let scan =
                    Scan { start: row(&ids.start), end: Some(row(&ids.end)), reverse: false };
                self.view.scan(Column::Base, scan).next().transpose()?.is_some()
            };
            if is_known {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether the base has data under the id of a local write which its operation would not have written.
    pub fn contradicts(&self, key: &Key, id: &OperationId, op: &Op) -> Result<bool, ApplyError> {
        Ok(self.stored(key)?.is_some_and(|row| row.into_state().contradicts(id, op)))
    }

    /// The row which proves that no attempt of a transaction has committed, or ever will: it is later than the condition,
    /// and the range has not voted before it.
    pub fn refuting_row(
        &self,
        condition: &Condition,
        (id, fingerprint): (&OperationId, Option<u64>),
    ) -> Result<Option<ValueRow>, ApplyError> {
        let (range, mut ids) = (self.meta.id, IdTable::default());
        if let Some(row) = self.view.get(Column::Base, &key::local::id_window(range, id.client))? {
            ids.load(id.client, &row)?;
        }
        let has_voted = ids.outcome(id, fingerprint, self.meta.last_commit_ts.time).is_some()
            || self.view.get(Column::Base, &key::local::record(range, id))?.is_some();
        if has_voted && !InjectedBug::RefusalIgnoresVote.is_on()
            || !self.meta.span.contains(condition.key.as_bytes())
        {
            return Ok(None);
        }
        Ok(self.stored(&condition.key)?.filter(|row| condition.expected.is_outdated(row)))
    }

    /// Plans a sweep of the snapshot's rows at this time, without changing them. A later sweep drops at least
    /// as much.
    pub fn plan_sweep(&self, now: Timestamp, sweep: &Sweep) -> Result<SweepPlan, ApplyError> {
        sweep::plan(&self.meta, now, sweep, &Staged::new(self.view))
    }

    /// Returns the rows of the wanted keys that this range holds.
    pub fn scan(&self, request: &ScanRequest) -> Result<Page, ApplyError> {
        self.scan_with(request, |_| {})
    }

    /// Like [`Reader::scan`], and calls `on_row` with the bytes of each stored row that it reads.
    ///
    /// # Errors
    /// As for [`Reader::scan`].
    pub fn scan_with(
        &self,
        request: &ScanRequest,
        mut on_row: impl FnMut(usize),
    ) -> Result<Page, ApplyError> {
        let mut page = Page::default();
        let Some(span) = request.span.intersection(&self.meta.span) else { return Ok(page) };
        let (mut bytes, mut work, mut deleted) = (0, 0, 0);
        let work_max = request.bytes_max.max(WORK_BYTES_MIN).saturating_mul(WORK_PER_BYTE);
        for found in self.rows(&span, request.reverse) {
            let (user_key, row) = found?;
            // Read at least one key, or the next page would begin at the same key.
            if page.reached.is_some() && work >= work_max {
                page.more = true;
                break;
            }
            let row = self.merged(&user_key, row)?;
            let exists = row.as_ref().is_some_and(ValueRow::exists);
            let is_full = page.rows.len() >= request.limit || bytes >= request.bytes_max;
            if exists && is_full && !page.rows.is_empty() {
                page.more = true;
                break;
            }
            self.visible.count_unfolded(&user_key, &self.meta.origins, &mut page.unfolded);
            work += ROW_WORK + user_key.as_bytes().len();
            page.reached = Some(user_key.clone());
            let Some(row) = row else { continue };
            page.follow(&row);
            let row_bytes = size(&row.content);
            work += row_bytes;
            on_row(row_bytes);
            if !exists {
                deleted += 1;
                if self.tier == Tier::Cache && deleted > CACHED_TOMBSTONES_MAX {
                    let message = "the scan passes many deleted keys";
                    return Err(latitude_storage::Error::new(Kind::Miss, message).into());
                }
                continue;
            }
            let value = (!request.keys_only).then(|| row.read(self.meta.value_type));
            bytes += user_key.as_bytes().len();
            bytes += value.as_ref().map_or(0, |_| row_bytes);
            let key = Bytes::copy_from_slice(user_key.as_bytes());
            page.rows.push(ScanRow { key, value, version: row.version, expires: row.expires() });
        }
        Ok(page)
    }

    /// The keys of a span that have a row in the base or visible deltas, in order, with their rows.
    pub(crate) fn rows(
        &self,
        span: &KeySpan,
        reverse: bool,
    ) -> impl Iterator<Item = Result<(Key, Option<ValueRow>), ApplyError>> {
        let mut base = self.values(span, reverse).peekable();
        let mut keys: Vec<_> =
            self.visible.keys().filter(|key| span.contains(key.as_bytes())).collect();
        // The next key is at the end of the list.
        if !reverse {
            keys.reverse();
        }
        std::iter::from_fn(move || {
            let delta_first = match (base.peek(), keys.last()) {
                (_, None) => false,
                (None, Some(_)) => true,
                (Some(Err(_)), Some(_)) => false,
                (Some(Ok((in_base, _))), Some(key)) if in_base == *key => {
                    keys.pop();
                    false
                }
                (Some(Ok((in_base, _))), Some(key)) => (*key < in_base) != reverse,
            };
            if delta_first {
                return keys.pop().map(|key| Ok((key.clone(), None)));
            }
            base.next().map(|found| found.map(|(key, row)| (key, Some(row))))
        })
    }

    /// The rows of values in the base, in order. A key may have any number of ids and changes: after some of them a
    /// new scan skips the rest.
    fn values(
        &self,
        span: &KeySpan,
        reverse: bool,
    ) -> impl Iterator<Item = Result<(Key, ValueRow), ApplyError>> {
        let keyspace = self.meta.keyspace;
        let mut rest = key::base::value_span(keyspace, span);
        let walk = move |rest: &key::Span| {
            self.view.scan(Column::Base, Scan { reverse, ..rest.clone().scan() })
        };
        let mut rows = walk(&rest);
        let mut ids = 0;
        std::iter::from_fn(move || {
            loop {
                let (row_key, row) = match rows.next()? {
                    Ok(found) => found,
                    Err(error) => return Some(Err(error.into())),
                };
                let Some(of) = key::base::decode(&row_key) else { continue };
                if of.kind == key::base::RowKind::Value {
                    ids = 0;
                    return Some(self.decode(&row).map(|row| (of.key, row)));
                }
                ids += 1;
                if ids == IDS_STEPPED_MAX {
                    ids = 0;
                    let beside = key::base::beside_value(keyspace, &of.key);
                    match reverse {
                        true => rest.end = beside.start,
                        false => rest.start = beside.end,
                    }
                    rows = walk(&rest);
                }
            }
        })
    }
}

/// The bytes that a scan may read for each byte that it may return, and the minimum assumed for the latter.
const WORK_PER_BYTE: usize = 8;
const WORK_BYTES_MIN: usize = 1 << 10;
/// The cost of a row in addition to its bytes, in bytes.
pub(crate) const ROW_WORK: usize = 64;
/// The number of a key's id rows to skip one by one before a new scan is cheaper.
const IDS_STEPPED_MAX: u32 = 16;
/// The most tombstones that a scan passes in [`Tier::Cache`]. They cost no more than a default page of rows.
const CACHED_TOMBSTONES_MAX: usize = 1_000;

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use latitude_storage::memory::{MemoryDisk, MemoryEngine};
    use latitude_storage::{Engine, Rows};
    use latitude_types::{ClientId, KeyspaceId, OperationKind, Timestamp};

    use super::*;
    use crate::range::Range;

    const IDS: u64 = 100_000;
    const DELETED: usize = 100_000;

    /// Counts the rows that are read.
    struct Counted<'a> {
        engine: &'a MemoryEngine,
        rows: Arc<AtomicUsize>,
    }

    impl View for Counted<'_> {
        fn get(&self, column: Column, key: &[u8]) -> latitude_storage::Result<Option<Bytes>> {
            self.engine.get(column, key)
        }

        fn scan(&self, column: Column, scan: Scan) -> Rows<'_> {
            let count = Arc::clone(&self.rows);
            Box::new(self.engine.scan(column, scan).inspect(move |_| {
                count.fetch_add(1, Ordering::Relaxed);
            }))
        }
    }

    fn key(name: &str) -> Key {
        Key::new(name.as_bytes()).expect("it is a key")
    }

    fn row(content: Content) -> Vec<u8> {
        let (commit_ts, ordinal) = (CommitTimestamp::ZERO, 0);
        let version = WriteTime::of_log_write(commit_ts, ordinal);
        let (extensions, deps) = (Vec::new(), Dependencies::default());
        ValueRow { commit_ts, ordinal, version, content, extensions, deps }.encode()
    }

    /// Two counters with many ids beside the first, and many deleted keys between them.
    fn filled() -> (RangeMeta, MemoryEngine) {
        let engine = MemoryEngine::open(&MemoryDisk::new()).expect("the disk is not in use");
        let keyspace = KeyspaceId::DEFAULT;
        let meta = RangeMeta::new(RangeId(7), keyspace, KeySpan::all(), 1 << 20, false);
        let meta = RangeMeta { value_type: ValueType::Counter, ..meta };
        let mut staged = Staged::new(&engine);
        Range::create(&meta, &mut staged);
        let mut batch = staged.into_batch();
        for name in ["a", "z"] {
            let counter = row(Content::Counter(1));
            batch.put(Column::Base, key::base::value_key(keyspace, &key(name)), counter);
        }
        for sequence in 0..IDS {
            let (birth, client) = (Timestamp::from_ms(sequence), ClientId([7; 16]));
            let id = OperationId { birth, client, sequence, kind: OperationKind::Local };
            batch.put(Column::Base, key::base::id_key(keyspace, &key("a"), &id), Vec::new());
        }
        for at in 0..DELETED {
            let deleted = key(&format!("d{at:08}"));
            let deleted = key::base::value_key(keyspace, &deleted);
            batch.put(Column::Base, deleted, row(Content::Deleted));
        }
        engine.write(batch).expect("there is room");
        (meta, engine)
    }

    #[test]
    fn only_the_row_of_a_register_shows_no_swept_deletion() {
        let engine = MemoryEngine::open(&MemoryDisk::new()).expect("the disk is not in use");
        let row = ValueRow::decode(&row(Content::Deleted)).expect("the row is intact");
        let shows = |value_type| {
            let meta = RangeMeta::new(RangeId(7), KeyspaceId::DEFAULT, KeySpan::all(), 1, false);
            let reader = Reader::with_meta(Arc::new(RangeMeta { value_type, ..meta }), &engine);
            [None, Some(&row)].map(|row| reader.may_show_swept(row))
        };
        assert_eq!(shows(ValueType::Register), [true, false]);
        assert_eq!(shows(ValueType::Set), [true, true]);
    }

    /// A scan reads about as much as it may return, and consecutive pages reach the end.
    #[test]
    fn a_page_reads_few_rows_despite_many_ids_and_tombstones() {
        let (meta, engine) = filled();
        for reverse in [false, true] {
            let rows = Arc::new(AtomicUsize::new(0));
            let counted = Counted { engine: &engine, rows: Arc::clone(&rows) };
            let reader = Reader::new(meta.id, &counted).expect("the range exists");
            let (limit, bytes_max, keys_only) = (2, 10_000, false);
            let mut request =
                ScanRequest { span: KeySpan::all(), reverse, limit, bytes_max, keys_only };
            let cached = Reader::new(meta.id, &engine).unwrap().in_tier(Tier::Cache);
            assert!(cached.scan(&ScanRequest { bytes_max: 9_000, ..request.clone() }).is_ok());
            let long = cached.scan(&request);
            assert!(matches!(long, Err(ApplyError::Storage(error)) if error.kind == Kind::Miss));
            let mut found = Vec::new();
            let mut pages = 0;
            loop {
                rows.store(0, Ordering::Relaxed);
                let page = reader.scan(&request).expect("it can be read");
                let looked = rows.load(Ordering::Relaxed);
                assert!(looked < 2_000, "a page of {} rows read {looked}", page.rows.len());
                found.extend(page.rows.into_iter().map(|row| row.key));
                pages += 1;
                if !page.more {
                    break;
                }
                let reached = page.reached.expect("a page reads at least one key");
                let reached = reached.as_bytes();
                request.span = match reverse {
                    true => KeySpan::new(b"", Some(reached)).expect("there are keys below"),
                    false => KeySpan::new(&[reached, &[0]].concat(), None)
                        .expect("the span is unbounded"),
                };
            }
            let expected = if reverse { ["z", "a"] } else { ["a", "z"] };
            assert_eq!(found, expected);
            assert!((50..200).contains(&pages), "{pages}");
        }
    }
}
