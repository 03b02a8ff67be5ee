use proptest::prelude::*;

use super::*;
use crate::problem::rule_of;

const CYCLE: &str = "the transactions have no serial order";

/// A transaction that lasts from `invoked` to one tick later. `x=12` reads the list [1, 2], and `x+3` appends 3.
/// `scan:az:x=1:y=2` scans from a to z and finds two lists. `snapshot:az` finds none.
fn txn(invoked: u64, end: End, steps: &str) -> Txn {
    let access = |step: &str| {
        if let [kind, bounds, lists @ ..] = &step.split(':').collect::<Vec<_>>()[..] {
            let span = bounds[..1].to_owned()..bounds[1..].to_owned();
            let scanned =
                Scanned { span, lists: lists.iter().copied().map(key_and_list).collect() };
            return if *kind == "scan" { Access::Scan(scanned) } else { Access::Snapshot(scanned) };
        }
        let (key, list) = key_and_list(step);
        match step.contains('+') {
            true => Access::Append { key, element: list[0] },
            false => Access::Read { key, list },
        }
    };
    Txn {
        process: 0,
        invoked,
        completed: invoked + 1,
        end,
        steps: steps.split(' ').map(access).collect(),
    }
}

fn key_and_list(step: &str) -> (String, Vec<u64>) {
    (step[..1].to_owned(), step.bytes().skip(2).map(|digit| u64::from(digit - b'0')).collect())
}

fn verdict(history: &[Txn]) -> &'static str {
    rule_of(check_appends(history).map(|()| 0))
}

fn concurrent(transactions: &[&str]) -> &'static str {
    verdict(&transactions.iter().map(|steps| txn(0, End::Committed, steps)).collect::<Vec<_>>())
}

#[test]
fn a_lost_update_is_rejected() {
    assert_eq!(concurrent(&["x= x+1", "x=1 x+2", "x=12"]), "valid");
    for last in ["x=", "x=2", "x=12"] {
        assert_eq!(concurrent(&["x= x+1", "x= x+2", last]), CYCLE, "{last}");
    }
}

#[test]
fn a_write_skew_is_rejected() {
    assert_eq!(concurrent(&["x= y+1", "y=1 x+2", "x=2 y=1"]), "valid");
    assert_eq!(concurrent(&["x= y+1", "y= x+2", "x=2 y=1"]), CYCLE);
}

#[test]
fn a_phantom_is_rejected_from_the_start_of_a_span_until_before_its_end() {
    assert_eq!(concurrent(&["scan:bd c+1", "scan:bd:c=1 b+2"]), "valid");
    for (key, rule) in [("a", "valid"), ("b", CYCLE), ("d", "valid")] {
        assert_eq!(concurrent(&["scan:bd c+1", &format!("scan:bd {key}+2")]), rule, "{key}");
    }
    assert_eq!(concurrent(&["c+1", "scan:bd scan:bd:c=1"]), CYCLE);
}

#[test]
fn a_torn_snapshot_is_rejected() {
    for (history, rule) in [
        (&["x+1 y+1", "snapshot:az", "snapshot:az:x=1:y=1", "snapshot:ay:x=1"][..], "valid"),
        (&["x+1 y+1", "snapshot:az:x=1"], CYCLE),
        (&["x+1 y+1", "x+2 y+2", "snapshot:az:x=1:y=12"], CYCLE),
        (&["x+1", "x=1 y+1", "snapshot:az:y=1"], CYCLE),
        (&["x+1", "y+1", "snapshot:az:x=1", "snapshot:az:y=1"], CYCLE),
    ] {
        assert_eq!(concurrent(history), rule, "{history:?}");
    }
}

#[test]
fn no_read_may_skip_the_first_of_two_writes() {
    let with_read = |invoked, steps| {
        let read = Txn { completed: 9, ..txn(invoked, End::Committed, steps) };
        verdict(&[txn(1, End::Committed, "x+1"), txn(5, End::Committed, "y+1"), read])
    };
    assert_eq!(with_read(0, "snapshot:az:x=1"), "valid");
    assert_eq!(with_read(0, "snapshot:az:y=1"), CYCLE);
    assert_eq!(with_read(3, "snapshot:az:y=1"), CYCLE);
    assert_eq!(with_read(0, "scan:az:y=1"), CYCLE);
}

#[test]
fn stored_transactions_load_with_and_without_scans() {
    for (json, steps) in [
        (r#"{"Read":{"key":"x","list":[1]}},{"Append":{"key":"x","element":2}}"#, "x=1 x+2"),
        (r#"{"Scan":{"span":{"start":"a","end":"z"},"lists":{"x":[1]}}}"#, "scan:az:x=1"),
        (r#"{"Snapshot":{"span":{"start":"a","end":"z"},"lists":{}}}"#, "snapshot:az"),
    ] {
        let json = format!(
            r#"{{"process":0,"invoked":0,"completed":1,"end":"Unknown","steps":[{json}]}}"#
        );
        assert_eq!(serde_json::from_str::<Txn>(&json).unwrap(), txn(0, End::Unknown, steps));
    }
}

#[test]
fn a_partial_commit_is_rejected_even_if_its_outcome_is_unknown() {
    let after = |end, read| verdict(&[txn(0, end, "x+1 y+1"), txn(5, End::Committed, read)]);
    for end in [End::Committed, End::Unknown] {
        assert_eq!(after(end, "x=1 y=1"), "valid");
        assert_eq!(after(end, "x=1 y="), CYCLE);
    }
    assert_eq!(after(End::Unknown, "x= y="), "valid");
    assert_eq!(after(End::Aborted, "x=1 y="), "a read has an aborted append");
}

#[test]
fn a_stale_read_is_rejected_with_its_cycle() {
    assert_eq!(concurrent(&["x+1", "x="]), "valid");
    let history = [txn(0, End::Committed, "x+1"), txn(5, End::Committed, "x=")];
    let text = check_appends(&history).unwrap_err().to_string();
    assert!(text.contains("ends before") && text.contains("misses an append"), "{text}");
}

#[test]
fn impossible_lists_are_rejected() {
    for (history, rule) in [
        (&["x+1", "x=11"][..], "an append took effect twice"),
        (&["x=1"], "a read has an element that was never appended"),
        (&["x+1", "x+2", "x=12", "x=21"], "two reads disagree on the order of appends"),
        (&["x+1 x+2", "x=21"], "a transaction's appends are out of order"),
        (&["x+1 x="], "a read disagrees with its transaction's appends"),
        (&["x=1 x+1"], "a read disagrees with its transaction's appends"),
        (&["x+1 scan:az"], "a read disagrees with its transaction's appends"),
        (&["x+1", "scan:ax:x=1"], "a scan has a key outside its span"),
        (&["x+1 x+2", "x=1"], CYCLE),
    ] {
        assert_eq!(concurrent(history), rule, "{history:?}");
    }
}

#[test]
fn a_bank_has_each_acknowledged_transfer_once_and_in_full() {
    let verdict = |end, snapshot: [i64; 2], last: [i64; 2]| {
        let transfer = Transfer { from: 0, to: 1, amount: 2, end };
        rule_of(check_bank(&[5, 5], &[transfer], &[snapshot.into()], &last).map(|()| 0))
    };
    for (end, last) in [(End::Committed, [3, 7]), (End::Unknown, [3, 7]), (End::Unknown, [5, 5])] {
        assert_eq!(verdict(end, [5, 5], last), "valid");
    }
    for (end, last) in [(End::Committed, [5, 5]), (End::Unknown, [1, 9]), (End::Aborted, [3, 7])] {
        assert_eq!(verdict(end, [5, 5], last), "a transfer was lost or repeated");
    }
    assert_eq!(verdict(End::Committed, [3, 5], [3, 7]), "the sum of a bank has changed");
    assert_eq!(verdict(End::Committed, [-1, 11], [3, 7]), "a balance is negative");
}

type Lists = BTreeMap<String, Vec<u64>>;

fn scan_of(lists: &Lists, span: &Range<String>) -> Scanned {
    let mut lists = lists.clone();
    lists.retain(|key, list| span.contains(key) && !list.is_empty());
    Scanned { span: span.clone(), lists }
}

/// The definition: some order of the transactions respects real time, and explains all reads.
fn has_serial_order(left: &[Txn], lists: &Lists) -> bool {
    let can_be_first = |index| {
        let (mut rest, mut lists) = (left.to_vec(), lists.clone());
        let first = rest.remove(index);
        let is_explained = first.steps.iter().all(|access| match access {
            Access::Read { key, list } => lists.entry(key.clone()).or_default() == list,
            Access::Scan(scan) | Access::Snapshot(scan) => *scan == scan_of(&lists, &scan.span),
            Access::Append { key, element } => {
                lists.entry(key.clone()).or_default().push(*element);
                true
            }
        });
        is_explained
            && rest.iter().all(|txn| txn.end == End::Unknown || txn.completed >= first.invoked)
            && has_serial_order(&rest, &lists)
    };
    left.iter().all(|txn| txn.end == End::Unknown) || (0..left.len()).any(can_be_first)
}

proptest! {
    /// The histories are serial, except for their times and for reads that miss the last element or a key.
    #[test]
    fn the_verdict_agrees_with_a_search_over_all_orders(
        drawn in prop::collection::vec((0..3u64, 0..4u8, prop::collection::vec((0..2u8, 0..9u8), 1..4)), 1..6),
    ) {
        let (mut history, mut lists) = (Vec::new(), Lists::new());
        for (invoked, end, steps) in drawn {
            let access = |(key, kind): (u8, u8)| {
                let key = key.to_string();
                if kind >= 6 {
                    let mut scan = scan_of(&lists, &(key.."2".to_owned()));
                    if kind == 6 {
                        scan.lists.pop_first();
                    }
                    return Access::Scan(scan);
                }
                let list = lists.entry(key.clone()).or_default();
                if kind < 3 {
                    let len = list.len().saturating_sub(usize::from(kind == 0));
                    return Access::Read { key, list: list[..len].to_vec() };
                }
                let element = list.len() as u64;
                list.push(element);
                Access::Append { key, element }
            };
            let end = if end == 0 { End::Unknown } else { End::Committed };
            let steps = steps.into_iter().map(access).collect();
            history.push(Txn { process: 0, invoked, completed: invoked + 1, end, steps });
        }
        prop_assert_eq!(check_appends(&history).is_ok(), has_serial_order(&history, &Lists::new()), "{:?}", history);
    }
}
