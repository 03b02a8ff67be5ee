//! Finds the changes of keys in the base, for a watch that the change buffer cannot serve.
//!
//! Each row and each tombstone has the commit timestamp of its last change, so a scan finds the keys that changed
//! after a mark. If a later tombstone was dropped, the watcher must forget the keys and receive all of them again.

use std::sync::Arc;

use latitude_probe::InjectedBug;
use latitude_types::{CommitTimestamp, Dependencies, Key, KeySpan, Timestamp};

use crate::changes::{Cause, Change};
use crate::position::Since;
use crate::reader::{ROW_WORK, Reader};
use crate::result::ApplyError;
use crate::row::{ValueRow, size};
use crate::sweep_times::SweepTimes;

/// The bytes that a page may read for each byte that it may return.
const WORK_PER_BYTE: usize = 16;

/// A key with a row in the base, visible deltas, or neither.
type Found = Result<(Key, Option<ValueRow>), ApplyError>;

/// The changes that scans of one snapshot have found.
#[derive(Clone, Debug, Default)]
pub struct ChangePage {
    /// The keys that were scanned. The page has all their changes up to the snapshot.
    pub scanned: Vec<KeySpan>,
    /// The keys that the watcher must forget before it applies the changes.
    pub resets: Vec<KeySpan>,
    /// The newest state of each changed key.
    pub changes: Vec<Arc<Change>>,
    /// No scanned key has changed after this entry.
    pub last_change: CommitTimestamp,
    /// The dependencies of the deleted keys among them.
    pub deps: Dependencies,
    /// The latest expiry among the keys that the reader has hidden.
    pub hidden: Timestamp,
    /// The approximate number of bytes read.
    pub work: usize,
    bytes: usize,
}

impl ChangePage {
    /// Whether a page of about `bytes_max` bytes is complete.
    pub fn is_full(&self, bytes_max: usize) -> bool {
        self.bytes >= bytes_max || self.work >= bytes_max.saturating_mul(WORK_PER_BYTE)
    }
}

impl Reader<'_> {
    /// Adds the changes of the first keys of `span` to a page, until it is full. The span lies in the range.
    /// Keys with merged deltas count as changed.
    pub fn changed_since(
        &self,
        span: &KeySpan,
        since: Since,
        page: &mut ChangePage,
        bytes_max: usize,
    ) -> Result<(), ApplyError> {
        self.add_changes(span, (since.mark(), false), page, bytes_max)
    }

    /// Like [`Self::changed_since`] with a mark, but also adds the existing keys that have not changed.
    pub fn existing_or_deleted_since(
        &self,
        span: &KeySpan,
        mark: Timestamp,
        page: &mut ChangePage,
        bytes_max: usize,
    ) -> Result<(), ApplyError> {
        self.add_changes(span, (Some(mark), true), page, bytes_max)
    }

    fn add_changes(
        &self,
        span: &KeySpan,
        (mark, adds_existing): (Option<Timestamp>, bool),
        page: &mut ChangePage,
        bytes_max: usize,
    ) -> Result<(), ApplyError> {
        let meta = self.meta();
        let is_reset = mark.map(|mark| self.has_deletions_after(span, mark)).transpose()?
            == Some(false)
            && !InjectedBug::ResetIgnored.is_on();
        let mark = mark.filter(|_| !is_reset);
        // A key without a row may have been deleted as late as this.
        page.last_change = page.last_change.max(meta.gc_commit_ts);
        page.deps.join(&meta.gc_deps);
        let mut scanned = span.clone();
        for found in self.rows_of(span) {
            let (key, row) = found?;
            if page.is_full(bytes_max)
                && let Some(before) = KeySpan::new(span.start(), Some(key.as_bytes()))
            {
                scanned = before;
                break;
            }
            let Some(row) = self.merged(&key, row)? else { continue };
            page.work += ROW_WORK + key.as_bytes().len() + size(&row.content);
            page.last_change = page.last_change.max(row.commit_ts);
            if !row.exists() {
                page.deps.join(&row.deps);
                page.hidden = page.hidden.max(row.hidden_at());
            }
            let is_changed = |mark| row.commit_ts.time > mark || self.has_deltas(&key);
            if mark.map_or(row.exists(), is_changed) || adds_existing && row.exists() {
                let change = Change::of(key, row, Cause::Merged);
                page.bytes += change.size();
                page.changes.push(Arc::new(change));
            }
        }
        page.resets.extend(is_reset.then(|| scanned.clone()));
        page.scanned.push(scanned);
        Ok(())
    }

    /// Whether the base still has the tombstone of each of these keys that was deleted after `mark`.
    pub fn has_deletions_after(&self, keys: &KeySpan, mark: Timestamp) -> Result<bool, ApplyError> {
        Ok(self.meta().gc_commit_ts.time <= mark
            || SweepTimes::of(self.meta(), self.view())?.has_deletions_after(keys, mark))
    }

    /// The rows of a span. A single key needs no iterator of the store.
    fn rows_of<'r>(&'r self, span: &'r KeySpan) -> Box<dyn Iterator<Item = Found> + 'r> {
        match Key::new(span.start()).ok().filter(|key| KeySpan::of_key(key) == *span) {
            Some(key) => Box::new(std::iter::once(self.stored(&key).map(|row| (key, row)))),
            None => Box::new(self.rows(span, false)),
        }
    }
}
