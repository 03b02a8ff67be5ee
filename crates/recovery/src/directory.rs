//! The directory of the recovered cluster, as edits to the rows of the meta range.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use latitude_directory::{
    Counter, Directory, KeyspaceRecord, KeyspaceState, LEVEL_MIN, NodeRecord, RELEASE_0_7_LEVEL,
    key,
};
use latitude_range::{RangeMeta, ValueType};
use latitude_types::{Epoch, Key, KeySpan, KeyspaceId, Level, RangeId};

use crate::planner::SavedKeyspace;
use crate::ranges::Recovered;
use crate::survey::Survey;

/// The value size limit of a new `default` keyspace.
const VALUE_LEN_MAX: u32 = 1 << 20;

/// The rows of the meta range while they are edited.
pub(crate) struct Rows {
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The bounds that no automatic merge removes.
    kept_bounds: BTreeSet<(KeyspaceId, Vec<u8>)>,
}

impl Rows {
    /// The rows of a directory, without the records of ranges.
    pub(crate) fn of(directory: &Directory) -> Self {
        let mut rows: BTreeMap<_, _> = directory.rows().into_iter().collect();
        let ranges = || directory.ranges().map(|range| &**range);
        for range in ranges().chain(directory.merged_ranges()) {
            rows.remove(key::range(range.id).as_bytes());
        }
        let has_merges = directory.enabled_level() >= RELEASE_0_7_LEVEL;
        let kept = ranges().filter(|range| {
            has_merges && !range.span.start().is_empty() && directory.keeps_start(range)
        });
        let kept_bounds = kept.map(|range| (range.keyspace, range.span.start().to_vec())).collect();
        Self { rows, kept_bounds }
    }

    fn put(&mut self, key: Key, value: impl Into<Vec<u8>>) {
        self.rows.insert(key.as_bytes().to_vec(), value.into());
    }

    /// The next id that a counter would assign.
    pub(crate) fn next(&self, counter: Counter) -> u64 {
        let row = self.rows.get(key::next(counter).as_bytes());
        row.and_then(|row| std::str::from_utf8(row).ok()?.parse().ok()).unwrap_or(0)
    }

    pub(crate) fn raise(&mut self, counter: Counter, next: u64) {
        self.put(key::next(counter), self.next(counter).max(next).to_string());
    }

    pub(crate) fn put_node(&mut self, record: &NodeRecord) {
        self.put(key::node(record.id), record.encode());
    }

    /// Writes the record of a node that never returns.
    pub(crate) fn forget(&mut self, record: &NodeRecord) {
        self.put_node(&record.forget());
    }

    pub(crate) fn put_range(&mut self, range: &Recovered) {
        let record = &range.record;
        let is_kept = self.kept_bounds.contains(&(record.keyspace, record.span.start().to_vec()));
        let row = if is_kept { record.with_kept_start().encode() } else { record.encode() };
        self.put(key::range(record.id), row);
        if range.record.epoch > Epoch(1) {
            self.put(key::splits(), "true");
        }
    }

    pub(crate) fn put_keyspace(&mut self, record: &KeyspaceRecord, ranges: &[Recovered]) {
        let ranges = ranges.iter().map(|range| range.record.id).collect();
        self.put(key::keyspace(&record.name), KeyspaceRecord { ranges, ..record.clone() }.encode());
        let ms = |time: Duration| time.as_millis().to_string().into_bytes();
        let options = &record.options;
        let separator = Some(options.group_separator.clone()).filter(|bytes| !bytes.is_empty());
        let settings = [
            (key::default_ttl(record.id), options.default_ttl.map(ms)),
            (key::keep_deletes(record.id), options.keep_deletes.map(ms)),
            (key::keep_changes(record.id), options.keep_changes.map(ms)),
            (key::uncompressed(record.id), options.uncompressed.then(|| b"true".to_vec())),
            (key::group_separator(record.id), separator),
            (
                key::max_size(record.id),
                options.max_size.map(|bytes| bytes.to_string().into_bytes()),
            ),
        ];
        for (key, value) in settings {
            value.into_iter().for_each(|value| self.put(key.clone(), value));
        }
    }

    /// Writes the marker that keeps earlier releases out. The entry that wrote it may be lost.
    pub(crate) fn mark_lowest_level(&mut self) {
        let (marker, value) = key::level_marker(LEVEL_MIN);
        self.put(marker, value);
    }

    /// The writes and deletes that turn `before` into these rows.
    pub(crate) fn edits(
        mut self,
        before: &[(Vec<u8>, Vec<u8>)],
    ) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
        let mut edits = Vec::new();
        for (key, old) in before {
            match self.rows.remove(key) {
                Some(new) if new == *old => {}
                new => edits.push((key.clone(), new)),
            }
        }
        edits.extend(self.rows.into_iter().map(|(key, value)| (key, Some(value))));
        edits
    }
}

/// The keyspaces of the recovered cluster: those of the directory, and those that only the stores still know.
pub(crate) fn keyspaces(
    directory: &Directory,
    surveys: &[Survey],
    saved: &BTreeMap<KeyspaceId, SavedKeyspace>,
) -> BTreeMap<KeyspaceId, KeyspaceRecord> {
    let mut keyspaces: BTreeMap<_, _> =
        directory.keyspaces().map(|record| (record.id, KeyspaceRecord::clone(record))).collect();
    // If the directory is as new as a store, the store's other replicas belong to keyspaces that were dropped.
    let ahead = surveys.iter().filter(|survey| survey.directory_version > directory.version());
    let found =
        ahead.flat_map(|survey| survey.replicas.iter().map(|of| &of.base).chain(&survey.gaps));
    let default =
        RangeMeta::new(RangeId(0), KeyspaceId::DEFAULT, KeySpan::all(), VALUE_LEN_MAX, false);
    for meta in found.chain([&default]) {
        let id = meta.keyspace;
        if id == KeyspaceId::META || keyspaces.contains_key(&id) || directory.was_dropped(id) {
            continue;
        }
        let is_free = |name: &str| keyspaces.values().all(|other| other.name != name);
        let mut record = unnamed_keyspace(meta);
        if let Some(saved) = saved.get(&id).filter(|saved| is_free(&saved.name)) {
            record.name.clone_from(&saved.name);
            (record.default_level, record.options) = (saved.default_level, saved.options.clone());
        }
        while !is_free(&record.name) {
            record.name.push('_');
        }
        keyspaces.insert(id, record);
    }
    keyspaces
}

/// The record of a keyspace of which only a range is known. It is named `recovered-ID`.
pub fn unnamed_keyspace(range: &RangeMeta) -> KeyspaceRecord {
    KeyspaceRecord {
        id: range.keyspace,
        name: match range.keyspace {
            KeyspaceId::DEFAULT => "default".into(),
            KeyspaceId(id) => format!("recovered-{id}"),
        },
        state: KeyspaceState::Active,
        ranges: Vec::new(),
        place: Vec::new(),
        learners: Vec::new(),
        value_type: range.value_type,
        default_level: Level::DEFAULT,
        log_only: range.log_only,
        value_len_max: range.value_len_max,
        options: Default::default(),
    }
}

/// A range of a keyspace without rows. It has no id yet.
pub(crate) fn empty_range(keyspace: &KeyspaceRecord) -> RangeMeta {
    let KeyspaceRecord { id, value_type, value_len_max, log_only, .. } = *keyspace;
    RangeMeta {
        value_type,
        ..RangeMeta::new(RangeId(0), id, KeySpan::all(), value_len_max, log_only)
    }
}

/// The meta range without rows.
pub(crate) fn empty_meta_range() -> RangeMeta {
    let meta = RangeMeta::new(RangeId::META, KeyspaceId::META, KeySpan::all(), 8 << 20, true);
    RangeMeta { value_type: ValueType::Register, ..meta }
}
