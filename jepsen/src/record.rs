//! The observations of the workloads for causes, removes, expiry, locks, watches and transactions.
//!
//! The micro-operations of a history have no place for a TTL, a fence or an event. So the line that completes an
//! operation has these details in its `receipt`, and a stored history is enough to repeat the checks.

use latitude_checker::history::Body;
use latitude_checker::{
    History, bank, causes, expiry, lives, locks, reading, removes, serializable, watch,
};
use latitude_client::Error;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// One input of a checker.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Record {
    Put(expiry::Put),
    Read(expiry::Read),
    Add(lives::Add),
    Elements(lives::Read),
    Hold(locks::Hold),
    Write(watch::Write),
    /// A watcher, with its steps since its previous record.
    Watcher(watch::Watcher),
    Bank(bank::Read),
    Chain(bank::Read),
    Txn(serializable::Txn),
    Transfer(serializable::Transfer),
    /// All accounts at one moment.
    Balances(Vec<i64>),
    Call(reading::Call),
    Index(reading::IndexRead),
    /// A chain so far. It replaces the earlier records of that chain.
    Steps(causes::Chain),
    Reply(causes::Reply),
    Round(removes::Round),
}

impl Record {
    /// Builds the `receipt` of an operation.
    pub(crate) fn receipt(records: &[Self], error: Option<&Error>) -> serde_json::Value {
        json!({"records": records, "error": error.map(ToString::to_string)})
    }

    /// Returns the records of a history, in line order.
    pub(crate) fn all_of(history: &History) -> serde_json::Result<Vec<Self>> {
        let mut records = Vec::new();
        for event in history.events() {
            if let Body::Client { extras, .. } = &event.body
                && let Some(list) = extras.receipt.as_ref().and_then(|of| of.get("records"))
            {
                records.extend(Vec::<Self>::deserialize(list)?);
            }
        }
        Ok(records)
    }
}
