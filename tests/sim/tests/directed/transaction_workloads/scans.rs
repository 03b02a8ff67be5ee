//! Clients that scan the lists, and insert new lists between them.

use std::cell::RefCell;
use std::ops::Range;

use anyhow::{Context, Result, ensure};
use futures::future::join_all;
use latitude_checker::serializable::{Access, End, Scanned, Txn, check_appends};
use latitude_client::{Entry, Level, Scan};

use super::{KEYS, LOCAL_SUFFIX, Run, SPLITS, elements, seeds};
use crate::directed::script::{layout, play, split_at};

const ALL_LISTS: Range<&str> = "a".."z";

/// Scans a random span, and usually inserts a list at a random place. The function may scan again after its insert.
pub(super) async fn scan_and_insert(run: &Run<'_>, process: u64) -> Txn {
    let first = run.below(KEYS.len());
    let end = KEYS.get(first + 1 + run.below(4)).copied().unwrap_or(ALL_LISTS.end);
    let query = &Query {
        span: KEYS[first]..end,
        is_reverse: run.below(2) == 0,
        limit: (run.below(4) == 0).then(|| 1 + run.below(4)),
    };
    let (element, scans_again) = (run.unique_element(), run.below(4) == 0);
    let inserted = &KEYS.get(run.below(KEYS.len() + 2)).map(|key| format!("{key}/{element}"));
    // Only the last run of the function can commit.
    let (lists, last_run, invoked) = (&run.at(Level::Strict), &RefCell::new(Vec::new()), run.now());
    let transaction = lists.transaction(|tx| async move {
        let mut steps = vec![Access::Scan(query.scanned(&tx.scan(lists, query.scan()).await?))];
        if let Some(key) = inserted {
            tx.put(lists, key, element.to_be_bytes().to_vec());
            steps.push(Access::Append { key: key.clone(), element });
        }
        if scans_again {
            steps.push(Access::Scan(query.scanned(&tx.scan(lists, query.scan()).await?)));
        }
        last_run.replace(steps);
        Ok(())
    });
    let end = match Box::pin(transaction).await {
        Ok(()) => End::Committed,
        Err(error) if error.may_have_applied() => End::Unknown,
        Err(_) => End::Aborted,
    };
    Txn { process, invoked, completed: run.now(), end, steps: last_run.take() }
}

/// Reads all lists, or the first ones in either direction, at one moment: with a snapshot or a reading function.
pub(super) async fn snapshot(run: &Run<'_>, process: u64, limit: Option<usize>) -> Result<Txn> {
    let query = Query { span: ALL_LISTS, is_reverse: run.below(2) == 0, limit };
    let invoked = run.now();
    let (lists, query) = (&run.at(Level::Strict), &query);
    let entries = match run.below(2) {
        0 => lists.scan_entries(query.scan().snapshot()).await?.value.entries,
        _ => {
            Box::pin(lists.read(|view| async move { view.scan(lists, query.scan()).await })).await?
        }
    };
    let steps = vec![Access::Snapshot(query.scanned(&entries))];
    Ok(Txn { process, invoked, completed: run.now(), end: End::Committed, steps })
}

/// Checks that more than 20 transactions have scanned and inserted, and that more than 10 snapshots were read.
pub(super) fn check_progress(history: &[Txn]) -> Result<()> {
    let (mut inserts, mut snapshots) = (0, 0);
    for txn in history.iter().filter(|txn| txn.end == End::Committed) {
        match txn.steps[..] {
            [Access::Scan(_), Access::Append { .. }, ..] => inserts += 1,
            [Access::Snapshot(_)] => snapshots += 1,
            _ => {}
        }
    }
    ensure!(inserts > 20 && snapshots > 10, "only {inserts} inserts and {snapshots} snapshots");
    Ok(())
}

struct Query {
    span: Range<&'static str>,
    is_reverse: bool,
    limit: Option<usize>,
}

impl Query {
    fn scan(&self) -> Scan {
        let scan = Scan::span(self.span.start, self.span.end);
        let scan = if self.is_reverse { scan.reverse() } else { scan };
        self.limit.into_iter().fold(scan, Scan::limit)
    }

    /// A result that fills the limit covers the span only up to its last key.
    fn scanned(&self, entries: &[Entry]) -> Scanned {
        let key = |entry: &Entry| String::from_utf8_lossy(&entry.key).into_owned();
        let mut span = self.span.start.to_owned()..self.span.end.to_owned();
        match self.limit.and_then(|limit| entries.get(limit - 1)) {
            Some(last) if self.is_reverse => span.start = key(last),
            Some(last) => span.end = key(last) + "\0",
            None => {}
        }
        let lists = entries.iter().filter(|entry| !entry.key.ends_with(LOCAL_SUFFIX.as_bytes()));
        Scanned { span, lists: lists.map(|entry| (key(entry), elements(Some(entry)))).collect() }
    }
}

/// The ranges have different leaders, so they receive the Prepares of a round in different orders. Without span locks,
/// two transactions then miss each other's inserts.
#[test]
fn scans_and_inserts_that_begin_together_are_strictly_serializable() {
    const RACERS: u64 = 6;
    for seed in seeds() {
        play(layout(seed, 3), split_at(&SPLITS), async move |script| {
            for (key, node) in [("a", 1), ("c", 2), ("e", 3), ("g", 1)] {
                script.lead(key, node).await?;
            }
            let (run, mut history) = (Run::new(script, seed), Vec::new());
            for _ in 0..20 {
                let racers = (0..RACERS).map(|process| scan_and_insert(&run, process));
                history.extend(join_all(racers).await);
                history.push(Box::pin(snapshot(&run, RACERS, None)).await.context("a snapshot")?);
            }
            check_appends(&history)?;
            check_progress(&history)
        });
    }
}
