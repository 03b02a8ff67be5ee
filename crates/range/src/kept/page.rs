//! Reads the kept changes after some marks, from one snapshot. So no sweep can come between the check and the read.
//!
//! 1. Divide the keys by the source that has their mark. Keys without one are a gap.
//! 2. Take the source with the oldest mark, so that the ancestors of a range come before it.
//! 3. List its changes from that mark on, and load them entry by entry until the page is full.

use latitude_probe::InjectedBug;
use latitude_storage::key::base::{self, ChangeId, RowKind};
use latitude_storage::{Column, key};
use latitude_types::{Key, KeySpan, Timestamp};

use super::sources::{KeepChanges, Keeping, Source};
use super::{ChangeDetail, load};
use crate::changes::{Budget, Change, ENTRY_CHANGES_MAX};
use crate::codec::DecodeError;
use crate::reader::Reader;
use crate::result::ApplyError;

/// A page ends after this many listed changes, even if they belong to other keys.
const LISTED_MAX: usize = 8192;
/// The most bytes that the changes of one key in one entry may have. They cannot be paged, and must fit in a message.
const KEY_BYTES_MAX: usize = 18 << 20;

/// Some keys, and their mark.
type Part = (KeySpan, Timestamp);
type Listed = Result<(Key, ChangeId), ApplyError>;

/// The next changes of some keys.
#[derive(Clone, Debug, Default)]
pub struct KeptPage {
    /// In log order.
    pub changes: Vec<(Change, ChangeDetail)>,
    /// The new marks. A later one replaces an earlier one.
    pub marks: Vec<(KeySpan, Timestamp)>,
    /// The keys whose next change is not kept, or is too large for a message.
    pub gaps: Vec<KeySpan>,
    /// Whether keys outside of the gaps may have further changes.
    pub has_more: bool,
    /// The size of the changes.
    pub bytes: usize,
}

/// The changes of the first keys of one entry.
#[derive(Default)]
struct Loaded {
    changes: Vec<(Change, ChangeDetail)>,
    bytes: usize,
    /// The first key that did not fit.
    left_out: Option<Key>,
}

impl Reader<'_> {
    /// The range's setting for kept changes.
    pub fn keep_changes(&self) -> Result<KeepChanges, ApplyError> {
        Ok(Keeping::of(self.meta().id, self.view())?.unwrap_or_default().setting)
    }

    /// Returns the changes of each span after its mark, up to the entry at `to`. The spans are sorted and disjoint, and lie
    /// in the range. The node's index must be complete for them.
    pub fn kept_changes(
        &self,
        pieces: &[(KeySpan, Timestamp)],
        to: Timestamp,
        budget: Budget,
    ) -> Result<KeptPage, ApplyError> {
        let sources = Keeping::of(self.meta().id, self.view())?.unwrap_or_default().sources;
        let mut page = KeptPage::default();
        let behind = pieces.iter().filter(|(_, mark)| *mark < to);
        let parts = divide(behind, &sources, &mut page.gaps);
        let Some(&(oldest, _)) = parts.iter().min_by_key(|(_, (_, mark))| *mark) else {
            return Ok(page);
        };
        let of_oldest = parts.iter().filter(|(source, _)| *source == oldest);
        let own: Vec<_> = of_oldest.map(|(_, part)| part.clone()).collect();
        let source = Source { to: sources[oldest].to.min(to), ..sources[oldest].clone() };
        page.has_more = own.len() < parts.len() || source.to < to;
        self.read_source(&source, &own, budget, &mut page)?;
        Ok(page)
    }

    fn read_source(
        &self,
        source: &Source,
        parts: &[Part],
        budget: Budget,
        page: &mut KeptPage,
    ) -> Result<(), ApplyError> {
        let (Budget::AtMost(most) | Budget::About(most)) = budget;
        let mut reached = parts.iter().map(|(_, mark)| *mark).min().unwrap_or(source.to);
        let (mut listed, mut count) = (self.list(source, parts, reached).peekable(), 0);
        while let Some((key, id)) = listed.next().transpose()? {
            if page.bytes >= most || count >= LISTED_MAX {
                page.stop(parts, reached);
                return Ok(());
            }
            let (time, mut entry) = (id.time, vec![(key, id)]);
            while let Some(Ok(next)) =
                listed.next_if(|it| it.as_ref().is_ok_and(|(_, id)| id.time == time))
            {
                entry.push(next);
            }
            // An error may hide the rest of the entry.
            listed.next_if(Result::is_err).transpose()?;
            count += entry.len();
            entry.retain(|(key, _)| mark_of(parts, key).is_some_and(|mark| mark < time));
            let may_page = matches!(budget, Budget::About(_)) && page.changes.is_empty();
            let limits = match budget {
                Budget::AtMost(_) => (most - page.bytes, most - page.bytes),
                Budget::About(_) if may_page => (KEY_BYTES_MAX, ENTRY_CHANGES_MAX),
                Budget::About(_) => (ENTRY_CHANGES_MAX, ENTRY_CHANGES_MAX),
            };
            let mut loaded = self.load(entry, limits)?;
            match loaded.left_out.take() {
                None => page.add(loaded),
                Some(next_key) => {
                    page.stop(parts, reached);
                    if may_page {
                        page.add_first_keys(loaded, &next_key, parts, time);
                    }
                    return Ok(());
                }
            }
            reached = time;
        }
        page.advance(parts.iter().cloned(), source.to);
        Ok(())
    }

    /// The changes of a source after a time, in log order. A single key needs no index.
    fn list(
        &self,
        source: &Source,
        parts: &[Part],
        after: Timestamp,
    ) -> Box<dyn Iterator<Item = Listed> + '_> {
        let (keyspace, times) = (self.meta().keyspace, after.next()..=source.to);
        let damaged = || DecodeError::Damaged {
            what: "key of a change",
            message: "it has an unknown format".into(),
        };
        if let [(span, _)] = parts
            && let Some(key) =
                Key::new(span.start()).ok().filter(|key| KeySpan::of_key(key) == *span)
        {
            let rows =
                self.view().scan(Column::Base, base::change_span(keyspace, &key, times).scan());
            return Box::new(rows.map(move |row| match base::decode(&row?.0) {
                Some(base::Row { key, kind: RowKind::Change(id), .. }) => Ok((key, id)),
                _ => Err(damaged().into()),
            }));
        }
        let rows =
            self.view().scan(Column::Node, key::node::changes_of(source.range, times).scan());
        Box::new(rows.map(move |row| {
            let (row_key, row) = row?;
            let (id, _, key) = key::node::decode_change(&row_key, &row).ok_or_else(damaged)?;
            Ok((key, id))
        }))
    }

    /// Loads the changes of one entry in key order, while they fit. The first key has a limit of its own.
    fn load(
        &self,
        mut entry: Vec<(Key, ChangeId)>,
        (first_max, bytes_max): (usize, usize),
    ) -> Result<Loaded, ApplyError> {
        entry.sort_by(|(one, _), (other, _)| one.cmp(other));
        let mut loaded = Loaded::default();
        for of_key in entry.chunk_by(|(one, _), (other, _)| one == other) {
            let (before, mut bytes) = (loaded.changes.len(), loaded.bytes);
            for (key, id) in of_key {
                // A recovery may have lost the entry of an index row.
                let Some((change, detail, size)) =
                    load(self.view(), self.meta().keyspace, (key, *id))?
                else {
                    continue;
                };
                bytes += size;
                if bytes > if before == 0 { first_max } else { bytes_max } {
                    loaded.changes.truncate(before);
                    return Ok(Loaded { left_out: Some(key.clone()), ..loaded });
                }
                loaded.changes.push((change, detail));
            }
            loaded.bytes = bytes;
        }
        Ok(loaded)
    }
}

impl KeptPage {
    fn add(&mut self, mut loaded: Loaded) {
        loaded.changes.sort_by_key(|(_, detail)| detail.index);
        self.changes.extend(loaded.changes);
        self.bytes += loaded.bytes;
    }

    /// Adds a part of an entry that exceeds a message. The keys below `next_key` get its mark.
    fn add_first_keys(&mut self, loaded: Loaded, next_key: &Key, parts: &[Part], entry: Timestamp) {
        if loaded.changes.is_empty() {
            return self.gaps.push(KeySpan::of_key(next_key));
        }
        self.add(loaded);
        let below = KeySpan::new(&[], Some(next_key.as_bytes()));
        let clip = |(span, mark): &Part| Some((span.intersection(below.as_ref()?)?, *mark));
        self.advance(parts.iter().filter_map(clip), entry);
    }

    fn stop(&mut self, parts: &[Part], reached: Timestamp) {
        self.has_more = true;
        self.advance(parts.iter().cloned(), reached);
    }

    fn advance(&mut self, parts: impl Iterator<Item = Part>, to: Timestamp) {
        self.marks.extend(parts.filter(|(_, mark)| *mark < to).map(|(span, _)| (span, to)));
    }
}

/// Returns the parts that have a source, each with the index of that source, and adds all other keys to `gaps`.
fn divide<'a>(
    pieces: impl Iterator<Item = &'a Part>,
    sources: &[Source],
    gaps: &mut Vec<KeySpan>,
) -> Vec<(usize, Part)> {
    let mut parts = Vec::new();
    for (span, mark) in pieces {
        let mut rest = vec![span.clone()];
        for (index, source) in sources.iter().enumerate() {
            let is_complete = source.after <= *mark || InjectedBug::DroppedChangesIgnored.is_on();
            if is_complete && *mark < source.to && source.span.intersection(span).is_some() {
                let covered = rest.iter().filter_map(|keys| keys.intersection(&source.span));
                parts.extend(covered.map(|keys| (index, (keys, *mark))));
                rest = rest.iter().flat_map(|keys| keys.without(&source.span)).collect();
            }
        }
        gaps.extend(rest);
    }
    parts
}

/// The parts are sorted.
fn mark_of(parts: &[Part], key: &Key) -> Option<Timestamp> {
    let below = &parts[..parts.partition_point(|(span, _)| span.start() <= key.as_bytes())];
    below.last().filter(|(span, _)| span.contains(key.as_bytes())).map(|(_, mark)| *mark)
}
