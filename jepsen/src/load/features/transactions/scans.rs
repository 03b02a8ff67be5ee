//! Scans of lists. Each list begins a span, into which transactions insert further lists.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use anyhow::Result;
use latitude_checker::history::{MicroOp, Value};
use latitude_checker::serializable::{Access, End, Scanned};
use latitude_client::{Entry, Error, Level, Scan};
use rand::RngExt;

use super::{Actor, CAUSAL_SUFFIX, list, txn};
use crate::load::transport::read;
use crate::load::values::bytes_of_list;
use crate::target::eventually;

/// Scans the spans of some lists in a transaction. It usually also inserts a list into one of them.
pub(super) async fn scan_and_insert(actor: &mut Actor, keys: &[String]) -> Result<()> {
    let element = actor.unique_value();
    let host = keys.get(actor.random.random_range(0..=keys.len()));
    let inserted = &host.map(|key| format!("{key}-{element}"));
    let invoked =
        actor.begin(Level::Strict, MicroOp::Write { key: "txn".to_owned(), value: element })?;
    // Only the last run of the function can commit.
    let (lists, last_run) = (&actor.at(Level::Strict), &Mutex::new(Vec::new()));
    let transaction = lists.transaction(|tx| async move {
        let mut pages = Vec::new();
        for key in keys {
            pages.push(tx.scan(lists, Scan::span(key, span_end(key))).await?);
        }
        if let Some(key) = inserted {
            tx.put(lists, key, bytes_of_list(&[element]));
        }
        *last_run.lock().expect("no holder panics") = pages;
        Ok(())
    });
    let error = Box::pin(transaction).await.err();
    let end = match error.as_ref().map(Error::may_have_applied) {
        None => End::Committed,
        Some(true) => End::Unknown,
        Some(false) => End::Aborted,
    };
    let mut steps = Vec::new();
    for (key, entries) in keys.iter().zip(last_run.lock().expect("no holder panics").iter()) {
        steps.push(Access::Scan(scanned(key, entries)?));
    }
    let element = element.cast_unsigned();
    steps.extend(inserted.clone().map(|key| Access::Append { key, element }));
    let record = txn(actor, invoked, end, steps);
    actor.end(error.as_ref(), &[record])
}

/// Records the final state of a list's span.
pub(super) async fn read_back(actor: &mut Actor, key: &str, time_limit: Duration) -> Result<()> {
    let invoked = actor.begin(Level::Strict, read(key, Value::Absent))?;
    let lists = actor.at(Level::Strict);
    let scan = async || anyhow::Ok(lists.scan_entries(Scan::span(key, span_end(key))).await?.value);
    let page = eventually("every span can be read", time_limit, scan).await?;
    let steps = vec![Access::Scan(scanned(key, &page.entries)?)];
    let record = txn(actor, invoked, End::Committed, steps);
    actor.end(None, &[record])
}

/// The span has the keys that continue `key` with a dash, but none that continues it with a digit.
fn span_end(key: &str) -> String {
    format!("{key}.")
}

fn scanned(start: &str, entries: &[Entry]) -> Result<Scanned> {
    let mut lists = BTreeMap::new();
    for entry in entries.iter().filter(|entry| !entry.key.ends_with(CAUSAL_SUFFIX.as_bytes())) {
        let elements = list(Some(entry))?.into_iter().map(i64::cast_unsigned).collect();
        lists.insert(String::from_utf8(entry.key.to_vec())?, elements);
    }
    Ok(Scanned { span: start.to_owned()..span_end(start), lists })
}
