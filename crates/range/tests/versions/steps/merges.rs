//! Two neighbours that freeze and become one range.

use latitude_range::{
    Body, Budget, ChangeBuffer, Entry, Freeze, JoinError, LIVES_RULES, Merging, Range, RangeMeta,
    Segment, Write,
};
use latitude_storage::{Column, View, key::local};
use latitude_types::{Epoch, KeySpan, RangeId};

use super::*;
use crate::versions::{ORIGIN, RANGE, entry, key, sweep};

const MERGED: RangeId = RangeId(20);

impl Store {
    /// The `Freeze` for the range of a key, whose pair are the ranges of `a` and `z`.
    fn freeze_of(&self, name: &str, into: RangeId) -> Body {
        let [left, right] = PARTS.map(|name| self.range(name).meta().id);
        let epoch = self.range(name).meta().epoch;
        Body::Freeze(Freeze { into, left, right, epoch, members_at: 0, directory_version: 7 })
    }

    pub(super) fn freeze(&mut self, into: RangeId) {
        for name in PARTS {
            self.apply(&key(name), self.freeze_of(name, into));
        }
    }

    fn merging(&self, name: &str) -> Option<Merging> {
        self.range(name).meta().merging
    }

    /// Folds the origin to this time in the range of a key.
    fn fold_to(&mut self, name: &str, ms: u64) {
        let (from, span) = (time(0), KeySpan::all());
        let segments =
            vec![Segment { origin: ORIGIN, from, to: time(ms), span, deltas: Vec::new() }];
        self.apply(&key(name), Body::Write(Write { segments, operations: Vec::new() }));
    }

    pub(super) fn try_join(&self) -> Result<Range, JoinError> {
        let [left, right] = PARTS.map(|name| self.range(name).meta().id);
        Range::join(left, right, &self.engine)
    }

    pub(super) fn merge(&mut self, into: RangeId) {
        self.freeze(into);
        self.apply(&key("a"), Body::Merge(into));
        let (mut merged, mut staged) = (self.try_join().unwrap(), Staged::new(&self.engine));
        merged.stage(&mut staged);
        self.engine.write(staged.into_batch()).unwrap();
        self.ranges = vec![merged];
    }

    /// Deletes a key, and drops its tombstone. Returns a mark from just before the deletion.
    fn delete_and_sweep(&mut self, name: &str) -> u64 {
        let mark = self.now;
        self.write(name, Op::Delete, None).unwrap();
        self.now += 3 * ID_LIFETIME_MS;
        let now = self.now;
        PARTS.into_iter().for_each(|half| self.fold_to(half, now));
        self.apply(&key(name), sweep(0));
        assert!(self.row(name).is_none(), "the tombstone is dropped");
        mark
    }

    fn has_deletions_after(&self, bounds: &str, mark: u64) -> bool {
        let span = KeySpan::new(&bounds.as_bytes()[..1], Some(&bounds.as_bytes()[1..])).unwrap();
        self.reader(&bounds[..1]).has_deletions_after(&span, time(mark)).unwrap()
    }
}

#[test]
fn a_frozen_base_ignores_all_entries_until_its_own_cancel() {
    let mut store = Store::new(ValueType::Register);
    store.freeze(MERGED);
    let frozen = store.range("a").meta().clone();
    assert_eq!(store.write("a", put("v"), None), Err(Refusal::Frozen));
    store.fold_to("a", 1500);
    store.split("c");
    store.apply(&key("a"), Body::Cancel(RangeId(19)));
    store.apply(&key("a"), Body::Merge(RangeId(19)));
    assert_eq!(*store.range("a").meta(), frozen);
    store.apply(&key("z"), Body::Merge(MERGED));
    assert!(matches!(store.merging("z"), Some(Merging::Frozen(_))), "only the left log decides");
    store.apply(&key("a"), Body::Cancel(MERGED));
    assert!(store.write("a", put("v"), None).is_ok());
}

#[test]
fn the_first_of_merge_and_cancel_decides() {
    let mut store = Store::new(ValueType::Register);
    store.freeze(MERGED);
    store.apply(&key("a"), Body::Merge(MERGED));
    store.apply(&key("a"), Body::Cancel(MERGED));
    assert!(matches!(store.merging("a"), Some(Merging::Decided(_))));
}

#[test]
fn the_late_entries_of_an_ended_attempt_have_no_effect() {
    let mut store = Store::new(ValueType::Register);
    store.apply(&key("a"), Body::Cancel(MERGED));
    for late in [MERGED, RangeId(19)] {
        store.apply(&key("a"), store.freeze_of("a", late));
        store.apply(&key("a"), Body::Merge(late));
        assert_eq!(store.merging("a"), Some(Merging::Ended(MERGED)));
    }
    store.merge(RangeId(21));
}

#[test]
fn a_split_a_record_or_other_members_prevent_the_freeze() {
    let (mut store, txn) = bank();
    store.send(txn.prepare("a")).unwrap();
    store.apply(&key("a"), store.freeze_of("a", MERGED));
    let before_split = store.freeze_of("m", MERGED);
    store.split("t");
    store.apply(&key("m"), before_split.clone());
    assert_eq!(["a", "m"].map(|name| store.merging(name)), [Some(Merging::Ended(MERGED)); 2]);
    assert_eq!(entry(9, before_split).for_membership(3).body, Body::Write(Write::default()));
}

#[test]
fn the_merged_base_has_the_later_time_a_higher_epoch_and_the_rules_of_both() {
    let mut store = Store::new(ValueType::Counter);
    store.apply(&key("a"), Body::RaiseRules(LIVES_RULES));
    store.apply(&key("z"), Body::ReplaceDeps);
    store.merge(MERGED);
    let RangeMeta { id, epoch, span, floor, last_commit_ts, rules, merging, .. } =
        store.range("a").meta().clone();
    assert_eq!((id, epoch, span, merging), (MERGED, Epoch(3), KeySpan::all(), None));
    assert_eq!((floor.time, last_commit_ts), (time(store.now - 1), floor));
    assert!(rules.has_lives && rules.folds_replace_deps && rules.version == 2);
}

#[test]
fn bases_with_different_folds_or_origins_do_not_join() {
    let mut store = Store::new(ValueType::Counter);
    assert_eq!(store.try_join(), Err(JoinError::NotFrozen));
    store.fold_to("a", 1500);
    store.freeze(MERGED);
    assert_eq!(store.try_join(), Err(JoinError::Folds(ORIGIN)));
    let mut store = Store::new(ValueType::Counter);
    store.apply(&key("z"), Body::Admit(latitude_types::NodeId(3)));
    store.freeze(MERGED);
    assert_eq!(store.try_join(), Err(JoinError::Origins));
}

#[test]
fn each_origin_keeps_its_earlier_admission() {
    let (mut store, later) = (Store::new(ValueType::Counter), latitude_types::NodeId(3));
    for name in ["z", "a"] {
        store.apply(&key(name), Body::Admit(later));
    }
    for name in PARTS {
        let segment = Segment {
            origin: later,
            from: time(0),
            to: time(2002),
            span: KeySpan::all(),
            deltas: Vec::new(),
        };
        store.apply(
            &key(name),
            Body::Write(Write { segments: vec![segment], operations: Vec::new() }),
        );
    }
    store.merge(MERGED);
    assert_eq!(store.range("a").meta().origins[1].admitted.time, time(2001));
}

#[test]
fn a_retry_finds_the_result_of_either_half() {
    let (mut store, txn) = bank();
    let outcome = store.prepare(&txn, PARTS);
    for name in PARTS {
        store.finish(&txn, name, outcome);
        store.send(txn.forget(name)).unwrap();
    }
    let writes =
        [(1500, "b"), (1501, "y")].map(|(birth, name)| operation(birth, name, add(1), None));
    writes.iter().for_each(|write| drop(store.operate(vec![write.clone()])));
    store.merge(MERGED);
    assert!(store.operate(writes.into()).iter().all(|reply| reply.duplicate));
    assert_eq!(store.send(txn.prepare("az")), Ok(Vote::Decided(outcome)));
    assert_eq!(["a", "b", "y", "z"].map(|name| sum(&store, name)), [2, 1, 1, 3]);
}

#[test]
fn two_aborts_join_and_two_other_results_of_one_id_wait_for_its_expiry() {
    let mut store = Store::new(ValueType::Counter);
    let txn = Txn::new(10).write("z", add(3)).write("a", take(3));
    let failed = store.send(txn.prepare("a"));
    assert_eq!(store.send(txn.ask("z")), no(Abort::Asked));
    store.merge(MERGED);
    assert_eq!(store.send(txn.ask("az")), failed);

    let mut store = Store::new(ValueType::Counter);
    PARTS
        .into_iter()
        .for_each(|name| drop(store.operate(vec![operation(1500, name, add(1), None)])));
    store.freeze(MERGED);
    assert_eq!(store.try_join(), Err(JoinError::Results));
    store.now += ID_LIFETIME_MS;
    PARTS.into_iter().for_each(|name| drop(store.apply(&key(name), Body::Cancel(MERGED))));
    store.merge(RangeId(21));
}

#[test]
fn the_sweeps_of_one_half_leave_the_old_marks_of_the_other_valid() {
    let mut store = Store::new(ValueType::Register);
    let mark = store.delete_and_sweep("a");
    store.merge(MERGED);
    assert_eq!(
        ["am", "mz", "az"].map(|span| store.has_deletions_after(span, mark)),
        [false, true, false]
    );
    let scanned = |store: &Store, bounds| {
        Txn::new(store.now).scanned(bounds, mark).write("c", put("v")).commit()
    };
    assert_eq!(store.send(scanned(&store, "bm")), no(Abort::Condition(0)));
    assert!(matches!(store.send(scanned(&store, "mz")), Ok(Vote::Decided(Outcome::Committed(_)))));

    store.delete_and_sweep("b");
    store.split("g");
    assert_eq!(["gm", "mz"].map(|span| store.has_deletions_after(span, mark)), [false, true]);
    let later = store.delete_and_sweep("x");
    assert_eq!(["gm", "mz"].map(|span| store.has_deletions_after(span, later)), [true, false]);
}

#[test]
fn a_range_keeps_the_sweep_times_of_at_most_256_parts() {
    let mut store = Store::new(ValueType::Register);
    let first = store.delete_and_sweep("a");
    store.merge(RangeId(1000));
    for number in 1..300 {
        let name = format!("n{number:03}");
        store.split(&name);
        store.delete_and_sweep(&name);
        store.merge(RangeId(1000 + number));
    }
    let row = store.engine.get(Column::Base, &local::sweep_times(RangeId(1299))).unwrap().unwrap();
    assert_eq!(row[..3], [1, 0x80, 2], "version 1, and 256 parts");
    assert!(!store.has_deletions_after("am", first));
    let recent = KeySpan::new(b"n290", Some(b"n291")).unwrap();
    assert!(
        store
            .reader("a")
            .has_deletions_after(&recent, time(store.now - 20 * ID_LIFETIME_MS))
            .unwrap()
    );
}

#[test]
fn each_half_keeps_the_start_of_its_change_buffer() {
    let spans = [KeySpan::new(b"", Some(b"m")).unwrap(), KeySpan::new(b"m", None).unwrap()];
    let halves = [(ChangeBuffer::at(time(50)), &spans[0]), (ChangeBuffer::at(time(5)), &spans[1])];
    let joined = ChangeBuffer::join(halves);
    assert_eq!(spans.each_ref().map(|span| joined.start_of(span)), [time(50), time(5)]);
    assert_eq!(joined.from(), time(50));
    assert_eq!(joined.read(&[(spans[1].clone(), time(5))], Budget::About(1)).up_to, time(50));
}

#[test]
fn the_layouts_of_a_merge_never_change() {
    let mut store = Store::new(ValueType::Register);
    store.delete_and_sweep("a");
    let mut samples = Vec::new();
    for body in [store.freeze_of("a", MERGED), Body::Merge(MERGED), Body::Cancel(MERGED)] {
        let entry = entry(9, body);
        assert_eq!(Entry::decode(&entry.encode()).as_ref(), Ok(&entry));
        samples.push(hex::encode(entry.encode()));
    }
    store.merge(MERGED);
    for row in [
        local::meta(RANGE),
        local::meta(RangeId(RANGE.0 + 1)),
        local::meta(MERGED),
        local::sweep_times(MERGED),
    ] {
        samples.push(hex::encode(store.engine.get(Column::Base, &row).unwrap().unwrap()));
    }
    assert_eq!(samples.join("\n"), include_str!("merges.hex").trim_end());
}
