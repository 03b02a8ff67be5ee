//! `latitude admin transactions`: lists the open transactions, and the ranges that they wait for.

use latitude_client::Admin;
use latitude_client::wire::{AwaitedRange, OpenTransaction, StoppedFold, TransactionKey};
use latitude_types::RangeId;
use serde_json::{Value as Json, json};

use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::human::{node, span};
use crate::output::{Format, Output};
use crate::text::{one_line, to_base64};

pub(super) async fn run(admin: &Admin, output: &mut Output<'_>) -> Result<Exit, Failure> {
    let reply = admin.transactions().await?;
    let transactions = reply.transactions.iter();
    match output.format() {
        Format::Text if reply.transactions.is_empty() => output.note("no transaction is open")?,
        Format::Text => output.line(&transactions.map(text).collect::<Vec<_>>().join("\n"))?,
        Format::Json => {
            let transactions: Json = transactions.map(to_json).collect();
            output.json(&json!({ "transactions": transactions, "has_more": reply.has_more }))?;
        }
    }
    if reply.has_more {
        output.note("only the oldest transactions are shown")?;
    }
    Ok(Exit::Success)
}

fn text(transaction: &OpenTransaction) -> String {
    let OpenTransaction { id, coordinator, age_ms, committed, .. } = transaction;
    let state = if *committed { "committed" } else { "prepared" };
    let mut lines = vec![format!(
        "{id}: {state}, open for {}, coordinator {}",
        span(*age_ms),
        node(*coordinator)
    )];
    for AwaitedRange { range_id, error } in &transaction.waits_for {
        lines.push(format!("waits for {}: {error}", RangeId(*range_id)));
    }
    for StoppedFold { range_id, origin } in &transaction.stopped_folds {
        lines.push(format!(
            "keeps the local writes of {} out of the log of {}",
            node(*origin),
            RangeId(*range_id)
        ));
    }
    for TransactionKey { keyspace, key, range_id, locked, starts_span } in &transaction.keys {
        let kind = if *starts_span { "span from" } else { "key" };
        let key = key.as_deref().map_or("(hidden)".into(), one_line);
        let lock = if *locked { ", locked" } else { "" };
        lines.push(match keyspace.is_empty() {
            true => format!("{kind} {key} in a dropped keyspace"),
            false => format!("{kind} {key} in {keyspace}, {}{lock}", RangeId(*range_id)),
        });
    }
    lines.join("\n  ")
}

pub(super) fn to_json(transaction: &OpenTransaction) -> Json {
    let key = |listed: &TransactionKey| {
        json!({
            "keyspace": listed.keyspace,
            "key": listed.key.as_deref().map(one_line),
            "key_base64": listed.key.as_deref().map(to_base64),
            "range": listed.range_id,
            "locked": listed.locked,
            "starts_span": listed.starts_span,
        })
    };
    let awaited =
        |awaited: &AwaitedRange| json!({ "range": awaited.range_id, "error": awaited.error });
    let fold = |fold: &StoppedFold| json!({ "range": fold.range_id, "origin": fold.origin });
    json!({
        "id": transaction.id,
        "coordinator": transaction.coordinator,
        "age_ms": transaction.age_ms,
        "committed": transaction.committed,
        "keys": transaction.keys.iter().map(key).collect::<Json>(),
        "waits_for": transaction.waits_for.iter().map(awaited).collect::<Json>(),
        "stopped_folds": transaction.stopped_folds.iter().map(fold).collect::<Json>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stuck_transaction_shows_its_range_its_folds_and_the_visible_keys() {
        let key = |key, range_id| TransactionKey {
            keyspace: "shop".into(),
            key,
            range_id,
            locked: range_id == 7,
            starts_span: range_id == 8,
        };
        let stuck = OpenTransaction {
            id: "t".into(),
            coordinator: 2,
            age_ms: 30_000,
            committed: false,
            keys: vec![key(Some("bike".into()), 7), key(None, 8)],
            waits_for: vec![AwaitedRange { range_id: 8, error: "NO_QUORUM".into() }],
            stopped_folds: vec![StoppedFold { range_id: 7, origin: 1 }],
        };
        let expected = "\
t: prepared, open for 30 s, coordinator n2
  waits for r8: NO_QUORUM
  keeps the local writes of n1 out of the log of r7
  key bike in shop, r7, locked
  span from (hidden) in shop, r8";
        assert_eq!(text(&stuck), expected);
        assert_eq!(to_json(&stuck)["waits_for"][0]["range"], 8);
    }
}
