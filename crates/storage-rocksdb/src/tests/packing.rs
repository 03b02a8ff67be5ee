//! A value that passes through several columns is in the journal once.

use std::fs;

use latitude_storage::{Batch, Column, Damage, Engine, Kind, View};

use super::files::{STORE, end, killed, live_log, noise, open, segments};
use crate::{Options, RocksEngine};

fn batch(column: Column, key: &str, value: &str) -> Batch {
    let mut batch = Batch::new();
    batch.put(column, key.to_string(), value.to_string());
    batch
}

#[test]
fn a_delta_its_fold_and_its_row_take_little_more_than_one_of_them() {
    let random: fn(&str) -> String = |key| noise(key, 1000);
    let documents: fn(&str) -> String = |key| {
        (0..25)
            .map(|at| {
                format!(
                    r#"{{"position":{at:2},"article":"{}"}},"#,
                    noise(&format!("{key}/{at}"), 11)
                )
            })
            .collect()
    };
    // Three copies take 3.1 MB. Documents share samples, so the search misses more of them.
    for (value, most) in [(random, 1_300_000), (documents, 1_500_000)] {
        let directory = tempfile::tempdir().unwrap();
        let engine =
            RocksEngine::open_or_create(directory.path(), STORE, &Options::default()).unwrap();
        let values: Vec<_> = (0..1000).map(|at| value(&at.to_string())).collect();
        let deltas = values.iter().map(|value| (Column::Stream, format!("delta {value}")));
        let folds = values.chunks(100).map(|values| (Column::Log, values.join(" delta ")));
        let base = values.iter().map(|value| (Column::Base, format!("version {value} past")));
        let rows: Vec<_> =
            deltas.chain(folds).chain(base).zip((0..).map(|at| at.to_string())).collect();
        let check = |engine: &RocksEngine| {
            for ((column, value), key) in &rows {
                assert_eq!(engine.get(*column, key.as_bytes()).unwrap().unwrap(), value);
            }
        };
        rows.iter()
            .for_each(|((column, value), key)| engine.write(batch(*column, key, value)).unwrap());
        assert!(end(&engine) < most, "{}", end(&engine));
        // From memory, from the file, by a replay, and by flushed pointers.
        check(&engine);
        engine.sync().unwrap();
        check(&engine);
        check(&open(killed(&engine).path()));
        drop(engine);
        check(&open(directory.path()));
    }
}

#[test]
fn no_value_refers_to_a_refused_batch() {
    let directory = tempfile::tempdir().unwrap();
    let (engine, value) = (open(directory.path()), noise("", 1000));
    let refused = batch(Column::Log, "a", &value);
    engine.store.journal.prepare(&refused, engine.store.journal.encode(&refused));
    engine.store.journal.abort();
    engine.write(batch(Column::Log, "a", &value)).unwrap();
    engine.sync().unwrap();
    assert_eq!(open(killed(&engine).path()).get(Column::Log, b"a").unwrap().unwrap(), value);
}

#[test]
fn a_segment_has_bounded_repeats_and_refers_to_no_other_segment() {
    let directory = tempfile::tempdir().unwrap();
    let (engine, value) = (open(directory.path()), noise("", 1000));
    for key in 0..30 {
        engine.write(batch(Column::Log, &key.to_string(), &value)).unwrap();
    }
    drop(engine);
    let files = segments(directory.path());
    assert_eq!(files.len(), 3);
    files[..2].iter().for_each(|file| fs::write(file, "").unwrap());
    assert_eq!(open(directory.path()).get(Column::Log, b"29").unwrap().unwrap(), value);
}

/// The damage is before the checkpoint, where a replay verifies no record.
#[test]
fn damage_to_the_first_copy_is_noticed_in_the_others() {
    let directory = tempfile::tempdir().unwrap();
    let (engine, value) = (open(directory.path()), noise("", 1000));
    engine.write(batch(Column::Stream, "a", &value)).unwrap();
    engine.write(batch(Column::Log, "a", &value)).unwrap();
    engine.flush();
    engine.write(batch(Column::Base, "a", &value)).unwrap();
    engine.sync().unwrap();
    let left = killed(&engine);
    let mut bytes = fs::read(live_log(left.path())).unwrap();
    bytes[500] ^= 1;
    fs::write(live_log(left.path()), bytes).unwrap();
    let found = open(left.path());
    assert_eq!(found.get(Column::Log, b"a").unwrap_err().kind, Kind::Corrupt);
    assert_eq!(found.damage(), Some(&Damage::WritesMissing { recovered: 2, synced: 3 }));
}
