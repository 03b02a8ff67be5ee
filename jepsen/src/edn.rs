//! Exports a history as EDN, one map per line, for Jepsen's checkers Elle and Knossos.
//!
//! ```text
//!   History ─┬─▶ write      {:type :ok, :f :txn, :value [[:r "k7" 5]]}   Elle: the whole store
//!            └─▶ write_key  {:type :ok, :f :read, :value 5}              Knossos: one register
//! ```
//!
//! Both tools test for strict consistency. [`strict()`] extracts the part of a mixed-level history that must
//! pass.
//!
//! Elle's `rw-register` supports only `:r` and `:w`, and assumes that a key starts as `nil`:
//! - A conditional write that took effect becomes a read and a write.
//! - A read of `nil` does not identify the delete that it observed. For a key that was ever deleted, the
//!   export therefore omits deletes and reads of `nil`. Its other values are still checked.
//!
//! Lists are exported for Elle's `list-append`. Elle has no checker for the other types, so they are exported
//! as recorded.
//!
//! Knossos' `cas-register` treats a read of `nil` as a read with an unknown result. A read that found nothing
//! is therefore written as `:cas [nil nil]`, which succeeds only on an empty register.

mod strict;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

use latitude_checker::History;
use latitude_checker::history::{Body, Event, MicroOp, Phase, Value};
use serde_json::Value as Json;

pub use strict::strict;

/// Writes the whole history in Elle's format, including nemesis events.
pub fn write(history: &History, mut output: impl Write) -> io::Result<()> {
    let deleted: BTreeSet<String> = steps(history)
        .filter(|op| matches!(op, MicroOp::Delete { .. }))
        .map(|op| op.key().to_owned())
        .collect();
    for (event, answer) in with_answers(history, |op| deleted.contains(op.key())) {
        let Body::Client { process, phase, micro_ops, extras } = &event.body else {
            nemesis(&mut output, event)?;
            continue;
        };
        let found = answer.unwrap_or(micro_ops);
        let mut value = Vec::new();
        for (step, found) in micro_ops.iter().zip(found) {
            transaction(step, found, *phase == Phase::Ok, &deleted, &mut value);
        }
        if value.is_empty() {
            continue;
        }
        line(&mut output, event, *phase, &process.to_string(), ":txn", &vector(&value))?;
        for (name, text) in [("level", &extras.level), ("node", &extras.node)] {
            if let Some(text) = text {
                write!(output, ", :{name} {}", string(text))?;
            }
        }
        writeln!(output, "}}")?;
    }
    Ok(())
}

/// Writes the operations on one register in Knossos' format. Reads without a result are omitted: they add no
/// constraint and slow down the search.
///
/// # Errors
/// If the key is not a register, or appears in an operation with several steps.
pub fn write_key(history: &History, key: &str, mut output: impl Write) -> io::Result<()> {
    for (event, answer) in with_answers(history, |op| op.key() == key) {
        let Body::Client { process, phase, micro_ops, .. } = &event.body else { continue };
        if micro_ops.iter().all(|op| op.key() != key) {
            continue;
        }
        let [step] = &micro_ops[..] else { return Err(no_register(key, &micro_ops[0])) };
        let (f, value) = match step {
            MicroOp::Read { .. } => match answer {
                Some([MicroOp::Read { value: Value::Absent, .. }]) => {
                    (":cas", "[nil nil]".to_owned())
                }
                Some([MicroOp::Read { value: Value::Integer(found), .. }]) => {
                    (":read", found.to_string())
                }
                Some(_) => return Err(no_register(key, step)),
                None => continue,
            },
            MicroOp::Write { value, .. } => (":write", value.to_string()),
            MicroOp::CompareAndSet { from, to, .. } => {
                (":cas", format!("[{} {to}]", number(*from)))
            }
            MicroOp::PutIfAbsent { value, .. } => (":cas", format!("[nil {value}]")),
            MicroOp::Delete { .. } => (":write", "nil".to_owned()),
            _ => return Err(no_register(key, step)),
        };
        line(&mut output, event, *phase, &process.to_string(), f, &value)?;
        writeln!(output, "}}")?;
    }
    Ok(())
}

fn steps(history: &History) -> impl Iterator<Item = &MicroOp> {
    history.events().iter().flat_map(|event| match &event.body {
        Body::Client { micro_ops, .. } => &micro_ops[..],
        Body::Nemesis { .. } => &[],
    })
}

/// Pairs each event with the completed steps of its operation, including read results, if the operation took
/// effect. To save memory, invocations are paired only if they have a `relevant` step.
fn with_answers(
    history: &History,
    relevant: impl Fn(&MicroOp) -> bool,
) -> impl Iterator<Item = (&Event, Option<&[MicroOp]>)> {
    let mut answers: BTreeMap<usize, &[MicroOp]> = BTreeMap::new();
    let mut open = BTreeMap::new();
    for (at, event) in history.events().iter().enumerate() {
        let Body::Client { process, phase, micro_ops, .. } = &event.body else { continue };
        if *phase == Phase::Invoke && micro_ops.iter().any(&relevant) {
            open.insert(*process, at);
        } else if let Some(invoked) = open.remove(process)
            && *phase == Phase::Ok
        {
            answers.insert(invoked, micro_ops);
        }
    }
    history.events().iter().enumerate().map(move |(at, event)| match &event.body {
        Body::Client { phase: Phase::Ok, micro_ops, .. } => (event, Some(&micro_ops[..])),
        _ => (event, answers.get(&at).copied()),
    })
}

/// Appends the Elle micro-operations for one step. `found` is the step with its read result, if it took
/// effect.
fn transaction(
    step: &MicroOp,
    found: &MicroOp,
    is_answer: bool,
    deleted: &BTreeSet<String>,
    value: &mut Vec<String>,
) {
    let key = string(step.key());
    let is_deleted = deleted.contains(step.key());
    let read = |from: Option<i64>| {
        let is_known = !is_deleted || from.is_some();
        is_known.then(|| format!("[:r {key} {}]", number(from.filter(|_| is_answer))))
    };
    let write = |to: i64| format!("[:w {key} {to}]");
    match (step, found) {
        (MicroOp::Delete { .. }, _) => {}
        (_, MicroOp::Read { value: Value::Absent, .. }) if is_deleted => {}
        (&MicroOp::CompareAndSet { from, to, .. }, _) => {
            value.extend(read(from));
            value.push(write(to));
        }
        (&MicroOp::PutIfAbsent { value: to, .. }, _) => {
            value.extend(read(None));
            value.push(write(to));
        }
        _ => value.push(step_as_recorded(step)),
    }
}

/// `["add","k",1]` as `[:add "k" 1]`.
fn step_as_recorded(step: &MicroOp) -> String {
    match serde_json::to_value(step) {
        Ok(Json::Array(parts)) => {
            let name = parts.first().and_then(Json::as_str).unwrap_or_default();
            let rest = parts.iter().skip(1).map(edn);
            vector(&std::iter::once(format!(":{name}")).chain(rest).collect::<Vec<_>>())
        }
        _ => "nil".to_owned(),
    }
}

fn nemesis(output: &mut impl Write, event: &Event) -> io::Result<()> {
    if let Body::Nemesis { value } = &event.body {
        line(output, event, Phase::Info, ":nemesis", &name(&event.f), &edn(value))?;
        writeln!(output, "}}")?;
    }
    Ok(())
}

/// Writes a map without the closing brace, so that the caller can add entries.
fn line(
    output: &mut impl Write,
    event: &Event,
    phase: Phase,
    process: &str,
    f: &str,
    value: &str,
) -> io::Result<()> {
    let phase = match phase {
        Phase::Invoke => ":invoke",
        Phase::Ok => ":ok",
        Phase::Fail => ":fail",
        Phase::Info => ":info",
    };
    let Event { index, time_nanos, .. } = event;
    write!(
        output,
        "{{:type {phase}, :process {process}, :time {time_nanos}, :index {index}, :f {f}, :value {value}"
    )
}

fn edn(json: &Json) -> String {
    match json {
        Json::Null => "nil".to_owned(),
        Json::Bool(_) | Json::Number(_) => json.to_string(),
        Json::String(text) => string(text),
        Json::Array(parts) => vector(&parts.iter().map(edn).collect::<Vec<_>>()),
        Json::Object(fields) => {
            let fields: Vec<_> =
                fields.iter().map(|(key, value)| format!("{} {}", name(key), edn(value))).collect();
            format!("{{{}}}", fields.join(", "))
        }
    }
}

fn vector(parts: &[String]) -> String {
    format!("[{}]", parts.join(" "))
}

fn number(number: Option<i64>) -> String {
    number.map_or_else(|| "nil".to_owned(), |number| number.to_string())
}

/// Formats the text as a keyword if possible, otherwise as a string.
fn name(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    if text.starts_with(|c: char| c.is_ascii_alphabetic()) && text.chars().all(is_plain) {
        format!(":{text}")
    } else {
        string(text)
    }
}

fn string(text: &str) -> String {
    let mut quoted = String::from('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            _ => quoted.push(c),
        }
    }
    quoted + "\""
}

fn no_register(key: &str, step: &MicroOp) -> io::Error {
    let message = format!("key {key}: `{step}` is not a single-register operation");
    io::Error::new(io::ErrorKind::InvalidInput, message)
}

#[cfg(test)]
mod tests;
