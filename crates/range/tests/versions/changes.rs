//! Finding the changes after a mark by a scan of the base.

use latitude_range::{
    Body, ChangePage, Delta, LOSING_FOLDS_RULES, NEWEST_RULES, Op, Since, ValueType,
};
use latitude_types::KeySpan;

use super::{Log, delta, entry, put, sweep, time};

/// Later than the default lifetime of the tombstones in these tests.
const LATE: u64 = 700_000;

/// Scans one page of about this many bytes, from the key `start` on.
fn page(log: &Log, start: &[u8], since: Since, bytes: usize) -> ChangePage {
    let (mut page, span) = (ChangePage::default(), KeySpan::new(start, Some(b"x")).unwrap());
    log.0.reader().unwrap().changed_since(&span, since, &mut page, bytes).unwrap();
    page
}

/// The changed keys, and whether each exists.
fn changes(page: &ChangePage) -> Vec<(&[u8], bool)> {
    page.changes.iter().map(|change| (change.key.as_bytes(), change.exists())).collect()
}

/// The keys `a`, `b` and `c`, of which `b` is deleted at 50.
fn written() -> Log {
    let mut log = Log::new(ValueType::Register);
    for (at, name, op) in
        [(10, "a", put("v")), (20, "b", put("v")), (30, "c", put("v")), (50, "b", Op::Delete)]
    {
        log.write(at, name, op, None);
    }
    log
}

#[test]
fn v15_each_page_of_a_scan_is_complete_up_to_its_own_snapshot() {
    let mut log = written();
    let first = page(&log, b"", Since::Start, 1);
    assert_eq!(changes(&first), [(&b"a"[..], true)]);
    assert_eq!(first.scanned, [KeySpan::new(b"", Some(b"b")).unwrap()]);
    log.write(60, "a", put("later"), None);
    log.write(70, "c", put("later"), None);
    let second = page(&log, b"b", Since::Start, 1 << 20);
    assert_eq!(changes(&second), [(&b"c"[..], true)]);
    assert_eq!(second.changes[0].commit_ts.time, time(70));
    // Only the first page has fallen behind.
    assert_eq!(changes(&page(&log, b"", Since::After(time(50)), 1)), [(&b"a"[..], true)]);
    assert_eq!(changes(&page(&log, b"b", Since::After(time(70)), 1)), []);
}

#[test]
fn a_sweep_that_overtakes_a_scan_resets_its_remaining_keys() {
    let mut log = written();
    let since = Since::After(time(5));
    assert_eq!(page(&log, b"", since, 1).resets, []);
    log.fold(LATE, &[]);
    log.apply(LATE + 1, sweep(0));
    let rest = page(&log, b"b", since, 1 << 20);
    assert_eq!(rest.resets, [KeySpan::new(b"b", Some(b"x")).unwrap()]);
    assert_eq!(changes(&rest), [(&b"c"[..], true)]);
    assert_eq!(
        page(&log, b"b", Since::After(time(50)), 1 << 20).resets,
        [],
        "the watch had the deletion"
    );
}

#[test]
fn a_sweep_keeps_tombstones_for_as_long_as_its_entry_demands() {
    let mut log = written();
    log.fold(LATE, &[]);
    log.apply(LATE + 49, sweep(LATE));
    let kept = page(&log, b"", Since::After(time(30)), 1 << 20);
    assert_eq!((changes(&kept), kept.resets.len()), (vec![(&b"b"[..], false)], 0));
    log.apply(LATE + 50, sweep(LATE));
    assert_eq!(log.row("b"), None);
}

#[test]
fn a_fold_that_loses_or_repeats_the_winner_is_no_change() {
    for op in [put("new"), Op::Delete] {
        let mut log = Log::new(ValueType::Register);
        log.apply(2, Body::RaiseRules(LOSING_FOLDS_RULES));
        let winner = delta(20, op, None);
        log.fold(30, std::slice::from_ref(&winner));
        let row = log.row("k");
        let older = Delta { origin_ts: time(31), ..delta(10, put("old"), Some(5)) };
        log.fold(40, &[older, Delta { origin_ts: time(32), ..winner }]);
        assert_eq!(log.row("k"), row);
        assert_eq!(changes(&page(&log, b"", Since::After(time(30)), 1 << 20)), []);
    }
}

/// INV-9: stored logs have such entries, and a new range starts with these rules.
#[test]
fn a_fold_that_loses_sets_the_commit_timestamp_until_the_log_raises_the_rules() {
    let mut log = Log::new(ValueType::Register);
    log.write(20, "k", put("new"), None);
    log.fold(30, &[delta(10, put("old"), None)]);
    assert_eq!(log.row("k").unwrap().commit_ts.time, time(30));
}

#[test]
fn a_replica_stops_at_rules_that_it_does_not_know() {
    let mut log = Log::new(ValueType::Register);
    assert!(log.0.apply(&[entry(2, Body::RaiseRules(NEWEST_RULES + 1))]).is_err());
}
