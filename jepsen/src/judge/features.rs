//! Passes the records of a history to the checkers for causes, removes, expiry, locks, watches, banks and transactions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use latitude_checker::history::Body;
use latitude_checker::removes::{self, Nodes};
use latitude_checker::serializable::{self, Access, End, Transfer, Txn};
use latitude_checker::{
    History, Level, Problem, bank, causes, expiry, lives, locks, reading, watch,
};

use super::{Check, Finding};
use crate::load::{LIVES_TTL, OPENING_BALANCES, TRANSFERS_TOTAL, Workload};
use crate::nemesis::Fault;
use crate::record::Record;

/// Twice the default `--max-clock-offset`: the most by which two correct clocks differ.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(1);

pub(super) fn judge(history: &History, workload: Workload) -> Vec<Check> {
    let records = match Record::all_of(history) {
        Ok(records) => records,
        Err(error) => {
            let finding = Finding::Unknown(format!("a receipt has an invalid record: {error}"));
            return vec![Check { name: "records", finding }];
        }
    };
    let (mut puts, mut reads, mut holds, mut writes) = (vec![], vec![], vec![], vec![]);
    let (mut watchers, mut banks, mut chains) = (Vec::<watch::Watcher>::new(), vec![], vec![]);
    let (mut txns, mut transfers, mut snapshots) = (vec![], vec![], vec![]);
    let (mut steps, mut replies) = (BTreeMap::new(), vec![]);
    let (mut calls, mut index_reads, mut rounds) = (vec![], vec![], vec![]);
    let (mut adds, mut elements) = (vec![], vec![]);
    for record in records {
        match record {
            Record::Put(put) => puts.push(put),
            Record::Read(read) => reads.push(read),
            Record::Add(add) => adds.push(add),
            Record::Elements(read) => elements.push(read),
            Record::Hold(hold) => holds.push(hold),
            Record::Write(write) => writes.push(write),
            Record::Watcher(next) => match watchers.iter_mut().find(|of| of.name == next.name) {
                Some(watcher) => {
                    watcher.every_change &= next.every_change;
                    watcher.steps.extend(next.steps);
                }
                None => watchers.push(next),
            },
            Record::Bank(read) => banks.push(read),
            Record::Chain(read) => chains.push(read),
            Record::Txn(txn) => txns.push(txn),
            Record::Transfer(transfer) => transfers.push(transfer),
            Record::Balances(balances) => snapshots.push(balances),
            Record::Call(call) => calls.push(call),
            Record::Index(read) => index_reads.push(read),
            Record::Steps(chain) => _ = steps.insert(chain.name.clone(), chain),
            Record::Reply(reply) => replies.push(reply),
            Record::Round(round) => rounds.push(round),
        }
    }
    let functions = || to_check("functions", reading::check_calls(&calls));
    match workload {
        Workload::Expiry => vec![
            to_check("expiry", expiry::check(&puts, &reads, &bounds(history))),
            to_check("lives", lives::check(&adds, &elements, LIVES_TTL, &bounds(history))),
        ],
        Workload::Causes => {
            vec![to_check("causes", causes::check(&Vec::from_iter(steps.into_values()), &replies))]
        }
        Workload::Removes => vec![to_check("late copies", removes::check(&rounds, nodes(history)))],
        Workload::Locks => vec![to_check("one holder", locks::check(&holds))],
        Workload::Watch => vec![to_check("events", watch::check(&writes, &watchers))],
        Workload::TxnAppend => vec![
            to_check("serializable", check_appends(&txns)),
            functions(),
            to_check("index", reading::check_index(&index_reads)),
        ],
        Workload::TxnBank => {
            vec![to_check("balances", check_bank(&transfers, &snapshots)), functions()]
        }
        _ => vec![
            to_check("total", bank::check(&banks, TRANSFERS_TOTAL)),
            to_check("one moment", bank::check_chains(&chains)),
        ],
    }
}

/// Whether the history of a running load exercises all checks. A check can also fail only because a read has seen a
/// write that is still in flight, so the caller repeats the call.
pub(crate) fn is_exercised(history: &History, workload: Workload) -> bool {
    let (mut has_event, mut snapshots) = (false, BTreeSet::new());
    for record in Record::all_of(history).unwrap_or_default() {
        match record {
            Record::Watcher(watcher) => {
                has_event |= watcher.steps.iter().any(|step| matches!(step, watch::Step::Event(_)));
            }
            Record::Balances(balances) => _ = snapshots.insert(balances),
            _ => {}
        }
    }
    judge(history, workload).iter().all(|check| match check.name {
        // These two checks need the final reads.
        "events" => has_event,
        "balances" => snapshots.len() > 1,
        _ => check.finding == Finding::Holds,
    })
}

fn check_appends(txns: &[Txn]) -> Result<(), Problem> {
    serializable::check_appends(txns)?;
    let committed = || txns.iter().filter(|txn| txn.end == End::Committed);
    if !committed().any(|txn| txn.appends().count() > 1) {
        return Err(Problem::Unexercised("no transaction wrote two keys"));
    }
    let scans = |txn: &Txn| txn.steps.iter().any(|step| matches!(step, Access::Scan(_)));
    let has_insert = committed().any(|txn| scans(txn) && txn.appends().next().is_some());
    has_insert.then_some(()).ok_or(Problem::Unexercised("no transaction has scanned and inserted"))
}

fn check_bank(transfers: &[Transfer], snapshots: &[Vec<i64>]) -> Result<(), Problem> {
    let last = snapshots.last().ok_or(Problem::Unexercised("the bank was never read"))?;
    serializable::check_bank(&OPENING_BALANCES, transfers, snapshots, last)?;
    let is_exercised = snapshots.iter().any(|balances| balances != last);
    is_exercised.then_some(()).ok_or(Problem::Unexercised("no read observed a transfer"))
}

/// Sequential reads use no clock, so they have no bound. Causal and eventual reads have none if a node's clock
/// was wrong, because such a node hides a value only by the session's clock.
fn bounds(history: &History) -> expiry::Bounds {
    let clock_faults = [Fault::Clock, Fault::Jump, Fault::Drift].map(Fault::name);
    let mut faults = history.events().iter().filter(|of| matches!(of.body, Body::Nemesis { .. }));
    let levels = match faults.any(|fault| clock_faults.contains(&fault.f)) {
        true => &[Level::Strict][..],
        false => &[Level::Strict, Level::Causal, Level::Eventual],
    };
    let late = levels.iter().map(|level| (*level, CLOCK_TOLERANCE)).collect();
    expiry::Bounds { early: CLOCK_TOLERANCE, late }
}

/// The nodes are steady if every fault has hit only their links.
fn nodes(history: &History) -> Nodes {
    let of_links = Fault::ALL.into_iter().filter(|of| of.is_partition() || *of == Fault::Lag);
    let of_links: Vec<String> = of_links.map(Fault::name).collect();
    let mut faults = history.events().iter().filter(|of| matches!(of.body, Body::Nemesis { .. }));
    if faults.all(|fault| of_links.contains(&fault.f)) { Nodes::Steady } else { Nodes::Changing }
}

fn to_check<T>(name: &'static str, checked: Result<T, Problem>) -> Check {
    let finding = match checked {
        Ok(_) => Finding::Holds,
        Err(problem @ Problem::Violation { .. }) => Finding::Broken(problem.to_string()),
        Err(problem @ Problem::Unexercised(_)) => Finding::Unknown(problem.to_string()),
    };
    Check { name, finding }
}

#[cfg(test)]
mod tests {
    use latitude_checker::Recorder;
    use latitude_checker::history::{Extras, MicroOp};

    use super::*;

    #[test]
    fn the_records_of_a_history_decide_its_verdict() {
        let recorder = Recorder::new(std::io::sink());
        let mut findings = Vec::new();
        for (client, from, until) in [(1, 1, 2), (2, 3, 6), (3, 5, 7)] {
            let (from, until) = (Duration::from_secs(from), Duration::from_secs(until));
            let hold = locks::Hold { lock: "a".to_owned(), client, fence: client, from, until };
            let release = vec![MicroOp::Delete { key: hold.lock.clone() }];
            let receipt = Some(Record::receipt(&[Record::Hold(hold)], None));
            recorder.invoke(client, 0, release, Extras::default()).unwrap();
            recorder.info(client, 0, Extras { receipt, ..Extras::default() }).unwrap();
            findings.push(judge(&recorder.history(), Workload::Locks).remove(0).finding);
        }
        let expected =
            matches!(findings[..], [Finding::Unknown(_), Finding::Holds, Finding::Broken(_)]);
        assert!(expected, "{findings:?}");
    }

    #[test]
    fn appends_are_undecided_until_a_scan_has_committed_with_an_insert() {
        let append = |key: &str| Access::Append { key: key.to_owned(), element: 1 };
        let txn = |end, steps| Txn { process: 0, invoked: 0, completed: 1, end, steps };
        let check = |end| {
            let span = "c".to_owned().."d".to_owned();
            let scan = Access::Scan(serializable::Scanned { span, lists: BTreeMap::new() });
            let two_keys = txn(End::Committed, vec![append("a"), append("b")]);
            check_appends(&[two_keys, txn(end, vec![scan, append("c-1")])])
        };
        assert!(matches!(check(End::Aborted), Err(Problem::Unexercised(_))));
        assert_eq!(check(End::Committed), Ok(()));
    }
}
