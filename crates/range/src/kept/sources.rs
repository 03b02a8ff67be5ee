//! The setting of a range for kept changes, and its sources. A source says which range has recorded some keys, and when.
//!
//! ```text
//!   time ▲   r9 ───────────────   after a merge
//!        │   r2 ──────┬─ r5 ───   after a split; r2 continues for its remaining keys
//!        │   r2 ──────┴────────
//!        └────────────────────▶ keys
//! ```
//!
//! So a split or a merge moves no change and no index row. A mark in no source may have missed a change.

use bytes::Bytes;
use latitude_storage::{Column, View, key};
use latitude_types::{KeySpan, RangeId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::meta::RangeMeta;
use crate::result::ApplyError;
use crate::staged::Staged;

const VERSION: u8 = 1;
/// Beyond this many sources, the oldest are forgotten. It is part of the format.
const SOURCES_MAX: usize = 8192;
/// Changes stay this much longer than the setting, because a reader stores its position only now and then. It is part of
/// the format.
const GRACE_MS: u64 = 120_000;

/// How long a range keeps its changes. The order of its fields is part of the stored format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct KeepChanges {
    /// In milliseconds. 0: it keeps none.
    pub ms: u64,
    /// The cluster's incarnation and the version of the directory that had this setting. An entry with an earlier pair has
    /// no effect, so neither a late entry nor a leader with an old directory can undo a change.
    pub directory: (u32, u64),
}

/// All changes of `span` in (`after`, `to`] are rows that name `range`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Source {
    pub(crate) range: RangeId,
    pub(crate) span: KeySpan,
    /// It rises to the time of each dropped change, and not with age. So an idle range resets no reader.
    pub(crate) after: Timestamp,
    /// [`Timestamp::MAX`] while the range records these keys.
    pub(crate) to: Timestamp,
}

/// A range's own row. A range that has never had the setting has none.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Keeping {
    pub(crate) setting: KeepChanges,
    /// By their end. No two have a key at the same time.
    pub(crate) sources: Vec<Source>,
}

impl Keeping {
    pub(crate) fn of(range: RangeId, view: &dyn View) -> Result<Option<Self>, ApplyError> {
        Self::decode(view.get(Column::Base, &key::local::keeping(range)))
    }

    pub(crate) fn staged(range: RangeId, staged: &Staged<'_>) -> Result<Option<Self>, ApplyError> {
        Self::decode(staged.get(&key::local::keeping(range)))
    }

    fn decode(row: latitude_storage::Result<Option<Bytes>>) -> Result<Option<Self>, ApplyError> {
        Ok(row?.map(|row| codec::decode("sources of changes", VERSION, &row)).transpose()?)
    }

    pub(crate) fn stage(&self, range: RangeId, staged: &mut Staged<'_>) {
        staged.put(key::local::keeping(range), codec::encode(VERSION, self));
    }

    /// The age at which a sweep drops a change.
    pub(crate) fn age_max_ms(&self) -> u64 {
        if self.setting.ms == 0 { 0 } else { self.setting.ms.saturating_add(GRACE_MS) }
    }

    /// The row of a range that has just been split off.
    pub(crate) fn for_child(&self, child: &RangeMeta) -> Self {
        self.within(&child.span).continued_by(child)
    }

    /// The row of a merged range. `None` if its halves have different settings.
    ///
    /// Each source keeps its span, so that the sweeps of one half reset no reader of the other.
    pub(crate) fn join([left, right]: [Self; 2], merged: &RangeMeta) -> Option<Self> {
        let directory = left.setting.directory.max(right.setting.directory);
        let setting = KeepChanges { directory, ..left.setting };
        let sources = [left.sources, right.sources].concat();
        (setting.ms == right.setting.ms).then(|| Self { setting, sources }.continued_by(merged))
    }

    /// The sources of the keys in a span.
    pub(crate) fn within(&self, span: &KeySpan) -> Self {
        let clip =
            |source: &Source| Some(Source { span: source.span.intersection(span)?, ..*source });
        Self { setting: self.setting, sources: self.sources.iter().filter_map(clip).collect() }
    }

    /// Ends the inherited sources at the birth of a range, and begins its own.
    fn continued_by(mut self, born: &RangeMeta) -> Self {
        let birth = born.floor.time;
        self.sources.iter_mut().for_each(|source| source.to = source.to.min(birth));
        self.sources.retain(|source| source.after < source.to);
        self.sources.sort_by_key(|source| source.to);
        self.sources.drain(..self.sources.len().saturating_sub(SOURCES_MAX - 1));
        self.begin(born, birth);
        self
    }

    fn begin(&mut self, meta: &RangeMeta, after: Timestamp) {
        if self.setting.ms > 0 {
            let span = meta.span.clone();
            self.sources.push(Source { range: meta.id, span, after, to: Timestamp::MAX });
        }
    }

    /// Records that a change which `range` has made at this time is not kept any more.
    pub(crate) fn forget(&mut self, range: RangeId, key: &[u8], time: Timestamp) {
        // A range that has split and merged again has several sources.
        let has_it = |source: &&mut Source| source.range == range && source.span.contains(key);
        self.sources
            .iter_mut()
            .filter(has_it)
            .for_each(|source| source.after = source.after.max(time));
    }

    /// Drops the sources that have ended at or before this time.
    pub(crate) fn drop_ended(&mut self, time: Timestamp) {
        self.sources.retain(|source| source.to > time && source.after < source.to);
    }
}

impl KeepChanges {
    /// Applies the entry. `previous` is the time of the entry before it.
    pub(crate) fn apply(
        self,
        meta: &mut RangeMeta,
        previous: Timestamp,
        staged: &mut Staged<'_>,
    ) -> Result<(), ApplyError> {
        let mut keeping = Keeping::staged(meta.id, staged)?.unwrap_or_default();
        if self.directory < keeping.setting.directory {
            return Ok(());
        }
        keeping.setting = self;
        if std::mem::replace(&mut meta.rules.keeps_changes, self.ms > 0) != (self.ms > 0) {
            keeping.sources.clear();
            let first_row = staged.scan(key::base::value_span(meta.keyspace, &meta.span)).next();
            let has_had_keys =
                first_row.transpose()?.is_some() || meta.gc_commit_ts.time > Timestamp::ZERO;
            keeping.begin(meta, if has_had_keys { previous } else { Timestamp::ZERO });
        }
        keeping.stage(meta.id, staged);
        Ok(())
    }
}
