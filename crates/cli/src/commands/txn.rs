//! `latitude txn`: checks conditions and applies writes atomically.

mod positions;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use latitude_client::{
    Answer, Commit, CommitOutcome, Error, Keyspace, Operation, Reason, Transaction,
};
use serde_json::json;

use self::positions::Positions;
use crate::context::Context;
use crate::edits;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::data::{DataArgs, keyspace};
use crate::flags::session::CommandSession;
use crate::flags::ttl::ExpiryFlags;
use crate::message::excerpt;
use crate::output::receipt::{print_json, print_receipt};
use crate::output::{Format, Output};
use crate::text::{self, parse_timestamp, parse_version};

pub(super) const EXAMPLES: &str = "\
If all conditions and bounds hold, the command applies all writes at once, prints their version and exits with 0. Otherwise it \
writes nothing, names one that failed, and exits with 1.

Repeat the flags as needed, up to 1024 conditions and writes, with at most one write for each key. Changes of \
different elements or fields of a key count as one write. The flags after --in apply to \
that keyspace. Keys of several groups need --in. A key ends at the first `=`. For keys that contain `=`, \
choose another --delimiter, or use --hex.

Examples:
  latitude txn -k shows --if-absent 7/seat-12 --put 7/seat-12=anna --put 7/last=seat-12
  latitude txn -k shows --if-value 7/seat-12=anna --delete 7/seat-12
  latitude txn -k bank --if-unchanged ada/cash=91234567.0 --add ada/cash=-5 --add ada/savings=5
  latitude txn --in orders --if-absent o-17 --put o-17=bike --in stock --add bike=-1 --min bike=0
  latitude txn --delimiter := --if-absent size=10 --put size=10:=large --ttl 1h";

/// The arguments of `latitude txn`.
#[derive(Args, Debug)]
pub struct TxnArgs {
    #[command(flatten)]
    positions: Positions,
    /// Use this keyspace for the conditions and writes that follow
    #[arg(long = "in", value_name = "KEYSPACE", value_parser = NonEmptyStringValueParser::new())]
    in_keyspace: Vec<String>,
    /// Require that the key does not exist
    #[arg(long, value_name = "KEY", help_heading = "Conditions")]
    if_absent: Vec<String>,
    /// Require that the key exists
    #[arg(long, value_name = "KEY", help_heading = "Conditions")]
    if_exists: Vec<String>,
    /// Require that a register has this value
    #[arg(long, value_name = "KEY=VALUE", help_heading = "Conditions")]
    if_value: Vec<String>,
    /// Require that a register has this version, as printed by `put`
    #[arg(long, value_name = "KEY=VERSION", help_heading = "Conditions")]
    if_version: Vec<String>,
    /// Require that the key's last change is still at this time, as printed by `get --changed`
    #[arg(long, value_name = "KEY=TIME", help_heading = "Conditions")]
    if_unchanged: Vec<String>,
    /// Require that the key is at least SUM after its --add
    #[arg(long, value_name = "KEY=SUM", help_heading = "Conditions")]
    min: Vec<String>,
    /// Require that the key is at most SUM after its --add
    #[arg(long, value_name = "KEY=SUM", help_heading = "Conditions")]
    max: Vec<String>,
    /// Write a key
    #[arg(long, value_name = "KEY=VALUE", help_heading = "Writes")]
    put: Vec<String>,
    /// Delete a key
    #[arg(long, value_name = "KEY", help_heading = "Writes")]
    delete: Vec<String>,
    /// Add to a counter, or to the integer in a register; a negative amount subtracts
    #[arg(long, value_name = "KEY=AMOUNT", help_heading = "Writes")]
    add: Vec<String>,
    /// Reset a counter to zero
    #[arg(long, value_name = "KEY", help_heading = "Writes")]
    reset: Vec<String>,
    /// Add an element to a set
    #[arg(long, value_name = "KEY=ELEMENT", help_heading = "Writes")]
    set_add: Vec<String>,
    /// Remove an element from a set
    #[arg(long, value_name = "KEY=ELEMENT", help_heading = "Writes")]
    set_remove: Vec<String>,
    /// Write a field of a map
    #[arg(long, value_name = "KEY=FIELD=VALUE", help_heading = "Writes")]
    map_put: Vec<String>,
    /// Remove a field of a map
    #[arg(long, value_name = "KEY=FIELD", help_heading = "Writes")]
    map_remove: Vec<String>,
    /// Turn a flag on
    #[arg(long, value_name = "KEY", help_heading = "Writes")]
    enable: Vec<String>,
    /// Turn a flag off
    #[arg(long, value_name = "KEY", help_heading = "Writes")]
    disable: Vec<String>,
    /// The text that follows a key or a field in conditions and writes
    #[arg(long, value_name = "TEXT", default_value = "=", value_parser = NonEmptyStringValueParser::new())]
    delimiter: String,
    #[command(flatten)]
    expiry: ExpiryFlags,
    #[command(flatten)]
    pub(super) data: DataArgs,
}

pub(super) async fn run(
    args: TxnArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let parts = args.parts()?;
    let mut session = CommandSession::of(&args.data.session)?;
    let handle = session.on(args.expiry.on(keyspace(&args.data, context)?), &args.data.session);
    let answer = args.send(&parts, &handle).await?;
    let saved = session.save();
    let outcome = match answer.value {
        CommitOutcome::Applied { version } => Ok(version.to_string()),
        CommitOutcome::Failed { condition } => {
            Err(parts.iter().flat_map(|part| &part.conditions).nth(condition))
        }
        CommitOutcome::OutOfBounds { write } => {
            Err(parts.iter().flat_map(|part| &part.bounds).nth(write).and_then(Option::as_ref))
        }
    };
    match output.format() {
        Format::Json => {
            let object = match outcome {
                Ok(version) => json!({ "applied": true, "version": version }),
                Err(condition) => json!({ "applied": false, "failed_condition": condition }),
            };
            print_json(object, &answer, args.data.receipt.is_wanted(), output)?;
        }
        Format::Text => {
            match outcome {
                Ok(version) => output.line(&version)?,
                Err(Some(name)) => {
                    output.note(&format!("not written: the condition {name} failed"))?;
                }
                Err(None) => output.note("not written: a condition failed")?,
            }
            print_receipt(&answer, args.data.receipt, output)?;
        }
    }
    saved?;
    Ok(if answer.value.is_applied() { Exit::Success } else { Exit::No })
}

/// The conditions and writes in one keyspace.
struct Part<'a> {
    keyspace: &'a str,
    transaction: Transaction,
    /// The flag of each condition.
    conditions: Vec<String>,
    /// For each write, the flags of its bounds.
    bounds: Vec<Option<String>>,
}

/// The bounds of an add, and the flags that set them.
#[derive(Default)]
struct Bounds {
    least: Option<i64>,
    most: Option<i64>,
    flags: Vec<String>,
}

impl TxnArgs {
    async fn send(
        &self,
        parts: &[Part<'_>],
        handle: &Keyspace,
    ) -> Result<Answer<CommitOutcome>, Error> {
        if self.in_keyspace.is_empty() && self.min.is_empty() && self.max.is_empty() {
            match handle.transact(parts[0].transaction.clone()).await {
                Err(mut error) if error.reason == Reason::NotOneGroup => {
                    // Scripts rely on this error to keep a transaction within its group.
                    let name = parts[0].keyspace;
                    let keyspaces = handle.client().admin().keyspaces().await?;
                    let settings = keyspaces.iter().find(|listed| listed.name == name);
                    let separator = settings.map(|settings| &settings.group_separator);
                    if let Some(separator) = separator.filter(|separator| !separator.is_empty()) {
                        // The node's message names the calls of the SDKs.
                        error.message = format!(
                            "without --in, a transaction can use only the keys of one group: give them the same \
                             prefix up to their first `{}`, or put `--in {name}` before the keys to span groups",
                            separator.escape_ascii()
                        );
                        return Err(error);
                    }
                }
                result => return Ok(result?.map(CommitOutcome::from)),
            }
        }
        if let Some(level) = self.data.at.level.filter(|level| !level.writes_through_log()) {
            let message = format!("a transaction cannot have the level {level}: use strict");
            return Err(Error::new(Reason::LevelNotForCondition, message));
        }
        let commit = parts.iter().fold(Commit::new(), |commit, part| {
            let keyspace = self.expiry.on(handle.client().keyspace(part.keyspace));
            commit.on(&keyspace, part.transaction.clone())
        });
        handle.commit(commit).await
    }

    /// Returns at least one part, and no empty one.
    fn parts(&self) -> Result<Vec<Part<'_>>, Failure> {
        let names: BTreeSet<_> = self.in_keyspace.iter().chain([&self.data.at.keyspace]).collect();
        let mut parts = Vec::new();
        for name in names {
            let part = self.part(name)?;
            if part.conditions.len() + part.bounds.len() > 0 {
                parts.push(part);
            } else if self.in_keyspace.contains(name) {
                let message = format!(
                    "no condition or write follows --in {name}: the flag applies to those after it"
                );
                return Err(Failure::Usage(message));
            }
        }
        if parts.is_empty() {
            let message =
                "the transaction is empty: give a condition or a write, like --put KEY=VALUE";
            return Err(Failure::Usage(message.to_string()));
        }
        Ok(parts)
    }

    fn part<'a>(&self, keyspace: &'a str) -> Result<Part<'a>, Failure> {
        let (mut transaction, conditions) = self.conditions(keyspace)?;
        let (mut unused, mut bounds) = (self.bounds(keyspace)?, Vec::new());
        let mut changes: BTreeMap<Vec<u8>, Vec<Operation>> = BTreeMap::new();
        for write in self.writes(keyspace)? {
            if let Some(key) = edits::key_and_len(&write).map(|(key, _)| key.to_vec()) {
                changes.entry(key).or_default().push(write);
            } else if let Operation::Add { key, amount } = &write
                && let Some(Bounds { least, most, flags }) = unused.remove(&key[..])
            {
                transaction = transaction.write(Operation::add_within(key, *amount, least, most));
                bounds.push(Some(flags.join(" ")));
            } else {
                transaction = transaction.write(write);
                bounds.push(None);
            }
        }
        // Several changes of one set or map become an edit.
        for (key, changes) in changes {
            transaction = match &changes[..] {
                [change] => transaction.write(change.clone()),
                changes => transaction.edit(key, edits::combine(changes)),
            };
            bounds.push(None);
        }
        if let Some(Bounds { flags, .. }) = unused.values().next() {
            return Err(Failure::Usage(format!("{} needs an --add for its key", flags[0])));
        }
        Ok(Part { keyspace, transaction, conditions, bounds })
    }

    /// Selects the values of a field that apply to a keyspace.
    fn select<'a>(&self, keyspace: &str, field: &str, texts: &'a [String]) -> Vec<&'a str> {
        let (switches, positions) = (self.positions.of("in_keyspace"), self.positions.of(field));
        assert_eq!(positions.len(), texts.len(), "each value of {field} has a position");
        let applies = |position: usize| {
            let earlier =
                &self.in_keyspace[..switches.partition_point(|switch| *switch < position)];
            earlier.last().unwrap_or(&self.data.at.keyspace) == keyspace
        };
        let selected = texts.iter().zip(positions).filter(|(_, position)| applies(**position));
        selected.map(|(text, _)| text.as_str()).collect()
    }

    fn bounds(&self, keyspace: &str) -> Result<BTreeMap<Vec<u8>, Bounds>, Failure> {
        let mut by_key: BTreeMap<Vec<u8>, Bounds> = BTreeMap::new();
        for (field, texts) in [("min", &self.min), ("max", &self.max)] {
            for text in self.select(keyspace, field, texts) {
                let (key, sum) = self.pair(text, "SUM")?;
                let bounds = by_key.entry(key.to_vec()).or_default();
                let bound = if field == "min" { &mut bounds.least } else { &mut bounds.most };
                if bound.replace(amount(sum)?).is_some() {
                    return Err(Failure::Usage(format!(
                        "--{field} {text} repeats a key: keep one"
                    )));
                }
                bounds.flags.push(format!("--{field} {text}"));
            }
        }
        Ok(by_key)
    }

    /// A transaction with the conditions, and the flag of each condition in the same order.
    fn conditions(&self, keyspace: &str) -> Result<(Transaction, Vec<String>), Failure> {
        let (mut transaction, mut names) = (Transaction::new(), Vec::new());
        let mut name = |flag: &str, text: &str| names.push(format!("{flag} {text}"));
        for text in self.select(keyspace, "if_absent", &self.if_absent) {
            transaction = transaction.if_absent(self.key(text)?);
            name("--if-absent", text);
        }
        for text in self.select(keyspace, "if_exists", &self.if_exists) {
            transaction = transaction.if_exists(self.key(text)?);
            name("--if-exists", text);
        }
        for text in self.select(keyspace, "if_value", &self.if_value) {
            let (key, value) = self.pair(text, "VALUE")?;
            transaction = transaction.if_value(key, value.to_string());
            name("--if-value", text);
        }
        for text in self.select(keyspace, "if_version", &self.if_version) {
            let (key, version) = self.pair(text, "VERSION")?;
            let version = parse_version(version).map_err(Failure::Usage)?;
            transaction = transaction.if_version(key, version);
            name("--if-version", text);
        }
        for text in self.select(keyspace, "if_unchanged", &self.if_unchanged) {
            let (key, time) = self.pair(text, "TIME")?;
            let time = parse_timestamp(time).map_err(Failure::Usage)?;
            transaction = transaction.if_changed_at(key, time);
            name("--if-unchanged", text);
        }
        Ok((transaction, names))
    }

    fn writes(&self, keyspace: &str) -> Result<Vec<Operation>, Failure> {
        let mut writes = Vec::new();
        let mut of_keys = |field: &str, texts: &[String], write: fn(Bytes) -> Operation| {
            self.select(keyspace, field, texts)
                .into_iter()
                .try_for_each(|text| self.key(text).map(|key| writes.push(write(key))))
        };
        of_keys("delete", &self.delete, Operation::delete)?;
        of_keys("reset", &self.reset, Operation::reset)?;
        of_keys("enable", &self.enable, Operation::enable)?;
        of_keys("disable", &self.disable, Operation::disable)?;
        let mut of_pairs =
            |field: &str, texts: &[String], what, write: fn(Bytes, String) -> Operation| {
                self.select(keyspace, field, texts).into_iter().try_for_each(|text| {
                    self.pair(text, what)
                        .map(|(key, rest)| writes.push(write(key, rest.to_string())))
                })
            };
        of_pairs("put", &self.put, "VALUE", Operation::put)?;
        of_pairs("set_add", &self.set_add, "ELEMENT", Operation::set_add)?;
        of_pairs("set_remove", &self.set_remove, "ELEMENT", Operation::set_remove)?;
        of_pairs("map_remove", &self.map_remove, "FIELD", Operation::map_remove)?;
        for text in self.select(keyspace, "add", &self.add) {
            let (key, number) = self.pair(text, "AMOUNT")?;
            writes.push(Operation::add(key, amount(number)?));
        }
        for text in self.select(keyspace, "map_put", &self.map_put) {
            let shape = format!("FIELD{}VALUE", self.delimiter);
            let (key, rest) = self.pair(text, &shape)?;
            let parts = rest.split_once(&self.delimiter);
            let (field, value) = parts.ok_or_else(|| self.incomplete(text, &shape))?;
            writes.push(Operation::map_put(key, field, value.to_string()));
        }
        Ok(writes)
    }

    fn key(&self, text: &str) -> Result<Bytes, Failure> {
        Ok(text::key(text, self.data.hex)?)
    }

    /// Splits an argument into its key and the rest. `what` names the rest, for the error.
    fn pair<'a>(&self, text: &'a str, what: &str) -> Result<(Bytes, &'a str), Failure> {
        let parts = text.split_once(&self.delimiter);
        let (key, rest) = parts.ok_or_else(|| self.incomplete(text, what))?;
        Ok((self.key(key)?, rest))
    }

    fn incomplete(&self, text: &str, what: &str) -> Failure {
        let (text, delimiter) = (excerpt(text.as_bytes()), &self.delimiter);
        Failure::Usage(format!("\"{text}\" is incomplete: write KEY{delimiter}{what}"))
    }
}

fn amount(text: &str) -> Result<i64, Failure> {
    text.parse()
        .map_err(|_| Failure::Usage(format!("{text:?} is not an amount: write a 64-bit integer")))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::commands::{ClusterCommand, Command};
    use crate::grammar::Cli;

    fn writes(flags: &str) -> Result<Vec<Operation>, String> {
        let line = format!("latitude txn {flags}");
        match Cli::try_parse_from(line.split_whitespace()).unwrap().command {
            Command::Cluster(ClusterCommand::Txn(args)) => {
                args.writes(&args.data.at.keyspace).map_err(|e| e.to_string())
            }
            other => panic!("{other:?} is not a transaction"),
        }
    }

    #[test]
    fn a_key_ends_at_the_first_delimiter() {
        for (flags, write) in [
            ("--put a=b=c", Operation::put("a", "b=c")),
            ("--put a=", Operation::put("a", "")),
            ("--delimiter := --put a=b:=c", Operation::put("a=b", "c")),
            ("--hex --put 3d=c", Operation::put("=", "c")),
            ("--delete a=b", Operation::delete("a=b")),
            ("--add a=-5", Operation::add("a", -5)),
            ("--map-put a=f=v=w", Operation::map_put("a", "f", "v=w")),
        ] {
            assert_eq!(writes(flags), Ok(vec![write]), "{flags}");
        }
    }

    #[test]
    fn a_malformed_write_is_refused_with_its_syntax() {
        for (flags, why) in [
            ("--put a", "write KEY=VALUE"),
            ("--map-put a=f", "write KEY=FIELD=VALUE"),
            ("--add a=many", "is not an amount"),
            ("--put =v", "KEY_EMPTY"),
        ] {
            let error = writes(flags).unwrap_err();
            assert!(error.contains(why), "{flags}: {error}");
        }
    }
}
