use latitude_types::NodeId;

use super::*;
use crate::change::tests::{nodes, record};
use crate::format::tests::keyspace;
use crate::{KeyspaceRecord, Placement, key};

/// The rows of a keyspace whose first range is r7.
struct Rows(BTreeMap<Vec<u8>, Vec<u8>>);

impl Rows {
    /// r7 has split at m, and then its child r8 at t.
    fn new() -> Self {
        let things = KeyspaceRecord { ranges: vec![RangeId(7)], ..keyspace() };
        let mut rows =
            Self([(key::keyspace("things").as_bytes().to_vec(), things.encode())].into());
        for range in [created(7, 1, "a", "z"), created(8, 2, "m", "z"), created(9, 3, "t", "z")] {
            rows.put(range.id, range.encode());
        }
        rows
    }

    fn put(&mut self, range: RangeId, row: Vec<u8>) {
        self.0.insert(key::range(range).as_bytes().to_vec(), row);
    }

    fn change(&mut self, range: u64, change: impl FnOnce(&RangeRecord) -> RangeRecord) {
        let directory = self.directory();
        let changed = change(directory.range(RangeId(range)).unwrap());
        self.put(changed.id, directory.row_of(&changed));
    }

    fn merge(&mut self, halves: [u64; 2], merged: RangeRecord) {
        halves
            .into_iter()
            .for_each(|half| self.change(half, |record| record.reserve(merged.id).unwrap()));
        self.put(merged.id, self.directory().with_inherited_start(merged).encode());
    }

    fn directory(&self) -> Directory {
        let meta =
            RangeRecord { id: RangeId::META, keyspace: KeyspaceId::META, ..record(&[(1, 1)]) };
        let directory = Directory::from_rows(
            5,
            meta.clone(),
            self.0.iter().map(|(key, row)| (&key[..], &row[..])),
        )
        .unwrap();
        let sent = directory.rows();
        assert_eq!(
            Directory::from_rows(5, meta, sent.iter().map(|(key, row)| (&key[..], &row[..])))
                .as_ref(),
            Ok(&directory)
        );
        directory
    }

    fn ranges(&self) -> Vec<String> {
        let (directory, all) = (self.directory(), KeySpan::all());
        let ranges = directory.ranges_in(keyspace().id, &all);
        ranges.map(|range| format!("{} {} {}", range.id, range.epoch.0, range.span)).collect()
    }
}

fn span(start: &str, end: &str) -> KeySpan {
    KeySpan::new(start.as_bytes(), Some(end.as_bytes())).unwrap()
}

fn created(id: u64, epoch: u32, start: &str, end: &str) -> RangeRecord {
    let (id, epoch, keyspace) = (RangeId(id), Epoch(epoch), keyspace().id);
    RangeRecord { id, epoch, keyspace, span: span(start, end), ..record(&[(1, 1), (2, 1), (3, 1)]) }
}

#[test]
fn the_row_of_a_merged_range_replaces_both_halves_and_leaves_the_epoch_of_their_parent() {
    let mut rows = Rows::new();
    rows.change(8, |record| record.reserve(RangeId(10)).unwrap());
    assert_eq!(rows.ranges(), ["r7 2 [a, m)", "r8 3 [m, t)", "r9 3 [t, z)"]);
    rows.change(8, RangeRecord::release);
    rows.merge([8, 9], created(11, 4, "m", "z"));
    assert_eq!(rows.ranges(), ["r7 2 [a, m)", "r11 4 [m, z)"]);
    rows.put(RangeId(12), created(12, 5, "p", "z").encode());
    assert_eq!(rows.ranges(), ["r7 2 [a, m)", "r11 5 [m, p)", "r12 5 [p, z)"]);
    rows.merge([7, 11], created(13, 6, "a", "p"));
    assert_eq!(rows.ranges(), ["r13 6 [a, p)", "r12 5 [p, z)"]);
}

#[test]
fn a_merged_range_counts_for_dependencies_until_it_is_retired_and_never_returns() {
    let mut rows = Rows::new();
    rows.merge([8, 9], created(10, 4, "m", "z"));
    let (directory, half) = (rows.directory(), RangeId(9));
    assert!(
        directory.has_ended(half)
            && !directory.was_range_dropped(half)
            && directory.awaits_retirement()
    );
    assert_eq!(directory.floor_id(half), Some(keyspace().id));

    let mut retired = Retired::default();
    retired.add_dropped(&directory);
    rows.0.insert(key::retired().as_bytes().to_vec(), retired.row().unwrap());
    directory.rows_of_dropped().for_each(|key| drop(rows.0.remove(key.as_bytes())));
    assert!(rows.directory().was_range_dropped(half) && !rows.directory().awaits_retirement());

    rows.put(half, created(9, 3, "t", "z").encode());
    assert_eq!(rows.ranges(), ["r7 2 [a, m)", "r10 4 [m, z)"]);
    assert_eq!(Vec::from_iter(rows.directory().rows_of_dropped()), [key::range(half)]);
}

#[test]
fn a_range_descends_from_each_earlier_owner_of_its_first_keys() {
    let mut rows = Rows::new();
    rows.merge([8, 9], created(10, 4, "m", "z"));
    rows.put(RangeId(11), created(11, 5, "p", "z").encode());
    let directory = rows.directory();
    for (range, start, end, epoch, expected) in [
        (10, "t", "z", 3, true),
        (10, "a", "z", 1, true),
        (10, "a", "m", 2, false),
        (10, "p", "z", 5, false),
        (9, "m", "z", 2, true),
        (9, "m", "z", 4, false),
    ] {
        let lineage = directory.lineage(RangeId(range)).unwrap();
        let descends = lineage.descends_from(keyspace().id, &span(start, end), Epoch(epoch));
        assert_eq!(descends, expected, "r{range} from [{start}, {end}) at {epoch}");
    }
}

#[test]
fn a_merged_range_keeps_its_start_if_its_left_half_did() {
    let keeps = |rows: &Rows, id| {
        rows.directory().keeps_start(rows.directory().range(RangeId(id)).unwrap())
    };
    let mut rows = Rows::new();
    assert_eq!([7, 8, 9].map(|id| keeps(&rows, id)), [true, false, false]);
    rows.change(8, RangeRecord::with_kept_start);
    rows.merge([8, 9], created(10, 4, "m", "z"));
    assert!(keeps(&rows, 10));
    let mut rows = Rows::new();
    rows.change(9, RangeRecord::with_kept_start);
    rows.merge([8, 9], created(10, 4, "m", "z"));
    assert!(!keeps(&rows, 10));
    rows.merge([7, 10], created(11, 5, "a", "z"));
    assert!(keeps(&rows, 11));
}

#[test]
fn a_range_is_either_reserved_or_moving() {
    let (range, nodes) = (created(8, 2, "m", "z"), nodes(&[1, 2, 3]));
    let next = Placement { voters: range.voters[..2].to_vec(), learners: Vec::new() };
    let reserved = range.reserve(RangeId(10)).unwrap();
    assert_eq!(reserved.begin(next.clone(), &nodes), Err(ChangeError::Merging));
    assert_eq!(reserved.prefer(NodeId(2)), Err(ChangeError::Merging));
    assert_eq!(reserved.reserve(RangeId(11)), Err(ChangeError::Merging));
    assert_eq!(
        range.begin(next, &nodes).unwrap().reserve(RangeId(10)),
        Err(ChangeError::InProgress)
    );
    assert_eq!(reserved.release().encode(), range.encode());
}

#[test]
fn the_layout_of_version_5_never_changes() {
    let mut rows = Rows::new();
    rows.change(8, RangeRecord::with_kept_start);
    rows.merge([8, 9], created(10, 4, "m", "z"));
    let record = rows.directory().range(RangeId(10)).unwrap().reserve(RangeId(11)).unwrap();
    assert_eq!(
        hex::encode(record.encode()),
        "050a0410016d01017a0301010201030100000101000000010b010102"
    );
    assert_eq!(RangeRecord::decode(&record.encode()), Ok(record));
}
