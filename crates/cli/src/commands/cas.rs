//! `latitude cas`: writes or removes a key if it has the expected value or version.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use bytes::Bytes;
use clap::{ArgGroup, Args};
use latitude_client::{CasOutcome, Expected};
use latitude_types::WriteTime;
use serde_json::{Map, Value as Json, json};

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::data::{DataArgs, key_form, keyspace, value};
use crate::flags::session::{CommandSession, DurabilityFlags, durable};
use crate::flags::ttl::ExpiryFlags;
use crate::output::receipt::{print_json, print_receipt};
use crate::output::value::KeyForm;
use crate::output::{Format, Output};
use crate::text::{self, parse_version};

pub(super) const EXAMPLES: &str = "\
If the condition holds, the command writes, prints the new version and exits with 0. Otherwise it writes nothing, \
prints the current version if the key exists, and exits with 1.

Examples:
  latitude cas name/ada --expect-absent me --ttl 1h    reserve a name
  latitude cas name/ada --expect me --delete           release it
  latitude cas counter --expect 41 42
  latitude cas doc --expect-version 91234567.0@n1#0 --file doc.json";

/// The arguments of `latitude cas`.
#[derive(Args, Debug)]
#[command(group = ArgGroup::new("expected").required(true).args(["expect", "expect_absent", "expect_version"]))]
#[command(group = ArgGroup::new("change").required(true).args(["new", "file", "delete"]))]
// clap would list the key after both groups.
#[command(override_usage = "latitude cas [OPTIONS] <KEY> \
    <--expect <VALUE>|--expect-absent|--expect-version <VERSION>> <NEW|--file <FILE>|--delete>")]
pub struct CasArgs {
    /// The key, 1 to 4096 bytes
    #[arg(value_name = "KEY")]
    key: String,
    /// The new value; - reads it from stdin
    #[arg(value_name = "NEW")]
    new: Option<OsString>,
    /// Expect the key to have this value
    #[arg(long, value_name = "VALUE", allow_hyphen_values = true)]
    expect: Option<OsString>,
    /// Expect the key not to exist
    #[arg(long)]
    expect_absent: bool,
    /// Expect the key to have this version, as printed by `put` or `get --receipt`
    #[arg(long, value_name = "VERSION", value_parser = parse_version)]
    expect_version: Option<WriteTime>,
    /// Read the new value from this file
    #[arg(long, short, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Delete the key instead of writing a new value
    #[arg(long, conflicts_with_all = ["ttl", "keep_expiry"])]
    delete: bool,
    #[command(flatten)]
    expiry: ExpiryFlags,
    #[command(flatten)]
    durability: DurabilityFlags,
    #[command(flatten)]
    pub(super) data: DataArgs,
}

pub(super) async fn run(
    args: CasArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let key = text::key(&args.key, args.data.hex)?;
    let expected = match (args.expect, args.expect_version) {
        (Some(value), _) => Expected::Value(value.into_vec().into()),
        (None, Some(version)) => Expected::Version(version),
        // Clap requires one of the three `--expect` flags.
        (None, None) => Expected::Absent,
    };
    // `--delete` conflicts with NEW and `--file`, so `None` means delete.
    let new = value(args.new.as_deref(), args.file.as_deref(), context)?;
    let mut session = CommandSession::of(&args.data.session)?;
    let keyspace = durable(keyspace(&args.data, context)?, &args.durability);
    let keyspace = session.on(args.expiry.on(keyspace), &args.data.session);
    let answer = keyspace.compare_and_set(&key, expected, new).await?;
    let saved = session.save();
    match output.format() {
        Format::Json => {
            let outcome = cas_json(key_form(&args.data), &key, &answer.value);
            print_json(outcome, &answer, args.data.receipt.is_wanted(), output)?;
        }
        Format::Text => {
            match &answer.value {
                CasOutcome::Applied { version } => output.line(&version.to_string())?,
                CasOutcome::Mismatch { found: Some(version) } => {
                    output.line(&version.to_string())?;
                    output.note(&format!(
                        "not written: the condition failed; the current version is {version}"
                    ))?;
                }
                CasOutcome::Mismatch { found: None } => {
                    output.note("not written: the key does not exist")?;
                }
            }
            print_receipt(&answer, args.data.receipt, output)?;
        }
    }
    saved?;
    Ok(if answer.value.is_applied() { Exit::Success } else { Exit::No })
}

/// The outcome of a compare-and-set as JSON, with the version that was written or found.
fn cas_json(form: KeyForm, key: &Bytes, outcome: &CasOutcome) -> Json {
    let mut object = Map::new();
    form.put_into(&mut object, key);
    object.insert("applied".to_string(), json!(outcome.is_applied()));
    match outcome {
        CasOutcome::Applied { version } => {
            object.insert("version".to_string(), json!(version.to_string()));
        }
        CasOutcome::Mismatch { found } => {
            object.insert("found".to_string(), json!(found.map(|version| version.to_string())));
        }
    }
    Json::Object(object)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::value::tests::version;

    #[test]
    fn json_has_the_written_or_the_found_version() {
        let key = Bytes::from_static(b"k");
        let applied = CasOutcome::Applied { version: version() };
        assert_eq!(
            cas_json(KeyForm::Text, &key, &applied).to_string(),
            r#"{"key":"k","applied":true,"version":"70.0@n1#3"}"#
        );
        assert_eq!(
            cas_json(KeyForm::Text, &key, &CasOutcome::Mismatch { found: None }).to_string(),
            r#"{"key":"k","applied":false,"found":null}"#
        );
    }
}
