//! The adapter's calls for transactions.

use latitude_client::{
    Client, Commit, CommitOutcome, Entry, Error, Keyspace, Reason, Result, Transaction, Tx, View,
};
use serde_json::{Value, json};

use super::{bytes, entry, everyday, failure, list, listed, scan, seconds, text, utf8};

pub(super) fn part(conditions: &Value, writes: &Value) -> Transaction {
    let require = |all: Transaction, one: &Value| match text(&one[0]) {
        "exists" => all.if_exists(text(&one[1])),
        "absent" => all.if_absent(text(&one[1])),
        _ => all.if_value(text(&one[1]), bytes(&one[2])),
    };
    let write = |all: Transaction, one: &Value| match text(&one[0]) {
        "edit" => all.edit(text(&one[1]), everyday::edit(&one[2])),
        _ => all.write(listed(one)),
    };
    list(writes).iter().fold(list(conditions).iter().fold(Transaction::new(), require), write)
}

pub(super) fn outcome(outcome: CommitOutcome) -> Value {
    match outcome {
        CommitOutcome::Applied { .. } => json!({"applied": true}),
        CommitOutcome::Failed { condition } => {
            json!({"applied": false, "failed_condition": condition})
        }
        CommitOutcome::OutOfBounds { write } => json!({"applied": false, "failed_bound": write}),
    }
}

pub(super) async fn commit(keys: &Keyspace, parts: &[Value]) -> Result<Value> {
    let mut commit = Commit::new();
    for words in parts {
        let mut keyspace = keys.client().keyspace(text(&words[0]));
        if let Some(ttl) = words.get(3) {
            keyspace = keyspace.with_ttl(seconds(ttl));
        }
        commit = commit.on(&keyspace, part(&words[1], &words[2]));
    }
    Ok(outcome(keys.commit(commit).await?.value))
}

pub(super) async fn transaction(keys: &Keyspace, steps: &[Value]) -> Value {
    let mut runs = 0;
    let function = |tx| {
        runs += 1;
        run(tx, keys.client(), steps, runs == 1)
    };
    let result = keys.transaction(function).await.unwrap_or_else(failure);
    json!({"runs": runs, "result": result})
}

async fn run(tx: Tx, client: &Client, steps: &[Value], is_first: bool) -> Result<Value> {
    let mut found = Vec::new();
    for step in steps {
        let (keys, key, value) = (client.keyspace(text(&step[1])), text(&step[2]), &step[3]);
        match text(&step[0]) {
            "get" => found.push(json!(tx.get(&keys, key).await?.as_deref().map(utf8))),
            "counter" => found.push(json!(tx.counter(&keys, key).await?)),
            "get_json" => found.push(tx.get_json::<Value>(&keys, key).await?.unwrap_or_default()),
            "get_many" => {
                let names: Vec<_> = list(&step[2]).iter().map(bytes).collect();
                found.push(json!(tx.get_many(&keys, names).await?.len()));
            }
            "scan" => found.push(rows(&Box::pin(tx.scan(&keys, scan(key, value))).await?)),
            "put_later" if is_first => {}
            "put_json" => tx.put_json(&keys, key, value)?,
            "put" | "put_later" => tx.put(&keys, key, bytes(value)),
            "delete" => tx.delete(&keys, key),
            "add" => tx.add_within(&keys, key, value.as_i64().unwrap_or(0), Some(0), None),
            "append" => {
                let old = tx.get(&keys, key).await?.unwrap_or_default();
                tx.put(&keys, key, utf8(&old) + text(value));
            }
            _ => Box::pin(outside(&keys, step, is_first)).await?,
        }
    }
    Ok(found.into())
}

pub(super) async fn read(keys: &Keyspace, steps: &[Value]) -> Value {
    let mut runs = 0;
    let function = |view| {
        runs += 1;
        run_read(view, keys.client(), steps, runs == 1)
    };
    let result = keys.read(function).await.unwrap_or_else(failure);
    json!({"runs": runs, "result": result})
}

async fn run_read(view: View, client: &Client, steps: &[Value], is_first: bool) -> Result<Value> {
    let mut found = Vec::new();
    for step in steps {
        let (keys, key) = (client.keyspace(text(&step[1])), text(&step[2]));
        match text(&step[0]) {
            "get" => found.push(json!(view.get(&keys, key).await?.as_deref().map(utf8))),
            "try_get" => drop(view.get(&keys, key).await),
            "counter" => found.push(json!(view.counter(&keys, key).await?)),
            "get_many" => {
                let names: Vec<_> = list(&step[2]).iter().map(bytes).collect();
                found.push(json!(view.get_many(&keys, names).await?.len()));
            }
            "scan" => found.push(rows(&Box::pin(view.scan(&keys, scan(key, &step[3]))).await?)),
            _ => Box::pin(outside(&keys, step, is_first)).await?,
        }
    }
    Ok(found.into())
}

/// Performs a step that does not use the argument of the function.
async fn outside(keys: &Keyspace, step: &Value, is_first: bool) -> Result<()> {
    let (key, value) = (text(&step[2]), &step[3]);
    let put = |inner: Tx| {
        inner.put(keys, key, bytes(value));
        std::future::ready(Ok::<_, Error>(()))
    };
    match text(&step[0]) {
        "nest" => keys.transaction(put).await,
        "nest_repeatable" => keys.clone().repeatable().transaction(put).await,
        "interfere" if is_first => keys.put(key, bytes(value)).await.map(drop),
        "interfere" => Ok(()),
        "disturb" => keys.put(key, bytes(value)).await.map(drop),
        _ => Err(Error::new(Reason::Internal, "the function fails")),
    }
}

fn rows(entries: &[Entry]) -> Value {
    let show = |row: Value| format!("{}={}", text(&row["key"]), text(&row["value"]));
    json!(entries.iter().map(entry).map(show).collect::<Vec<_>>().join(" "))
}
