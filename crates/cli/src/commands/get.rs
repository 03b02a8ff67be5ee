//! `latitude get`: reads keys.

use std::io::{IsTerminal, stderr};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use futures::{StreamExt, stream};
use latitude_client::{
    Answer, Expiry, Held, KeyState, Keyspace, Reason, ReceiptDetail, TypedValue, Value, View,
};
use latitude_rpc::KEYS_MAX;
use latitude_types::{Error, Level, Timestamp};

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::data::{DataArgs, key_form, keys, keyspace};
use crate::flags::receipt::ReceiptArg;
use crate::flags::session::{CommandSession, FreshnessFlags, fresh};
use crate::output::entry::{add_expiry, expires_in, with_expiry};
use crate::output::receipt::{print_json, print_receipt};
use crate::output::sink::{Sink, refuse_overwrite};
use crate::output::value::{KeyForm, row_json, value_json, value_lines, value_row};
use crate::output::{Format, Output};
use crate::text;

pub(super) const EXAMPLES: &str = "\
With one key, prints the value and a newline; --raw and --out give the exact bytes. With several keys, prints \
`key<TAB>value` lines, and escapes backslashes, tabs, newlines and invalid UTF-8. If a key does not exist, prints no \
value for it and exits with 1.

At strict and sequential, all keys are read at one moment. At causal and eventual, more than 128 keys, or values \
that exceed one reply, are read one by one, with a note on stderr.

A terminal also shows the remaining time of a key that expires. JSON has it in `expires_at` and `ttl_ms`.

The output depends on the keyspace's type:
  counter   the sum
  flag      `on`, or `off` with exit code 1
  set       one element per line
  map       `field<TAB>value` lines
  siblings  one value per line, and on stderr the context for the next write

Examples:
  latitude get greeting
  latitude get alice bob carol --keyspace users --level strict
  latitude get photo --out photo.jpg
  latitude get greeting --receipt
  latitude get greeting --receipt short
  latitude get greeting --level sequential --session mine --max-staleness 500ms
  latitude get --hex 00ff01 --output json";

/// The arguments of `latitude get`.
#[derive(Args, Debug)]
pub struct GetArgs {
    /// The keys, 1 to 4096 bytes each
    #[arg(value_name = "KEY", required = true)]
    pub(crate) keys: Vec<String>,
    /// Print the exact bytes of the value, without a trailing newline
    #[arg(long)]
    raw: bool,
    /// Write the exact bytes of the value to this file; - is stdout. If the key does not exist, the file is
    /// unchanged
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Show the remaining time of keys that expire, also if the output is not a terminal
    #[arg(long)]
    show_ttl: bool,
    /// Print `key<TAB>time<TAB>value` lines with the time of each key's last change, for `txn --if-unchanged`.
    /// It needs the level strict or sequential
    #[arg(long, conflicts_with_all = ["raw", "out"])]
    changed: bool,
    #[command(flatten)]
    freshness: FreshnessFlags,
    #[command(flatten)]
    pub(crate) data: DataArgs,
}

/// The maximum number of concurrent reads. It hides the round trip, and is far below a node's request limit.
const GETS_IN_FLIGHT: usize = 64;

/// How a value is printed.
#[derive(Clone, Copy)]
struct Style {
    form: KeyForm,
    /// Whether the value is printed without its key.
    alone: bool,
    show_ttl: bool,
    receipt: ReceiptArg,
}

/// The state of a key, as far as it is printed.
struct Found {
    held: Held,
    expiry: Option<Expiry>,
    /// The last change, with `--changed`.
    changed: Option<Timestamp>,
}

pub(super) async fn run(
    args: GetArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let form = key_form(&args.data);
    let keys = keys(&args.keys, &args.data)?;
    let alone = keys.len() == 1 && !args.changed;
    if let Some(out) = &args.out {
        let inputs = args.data.connect.tls.files().chain(args.data.session.session.clone());
        refuse_overwrite("--out", out, inputs)?;
    }
    let bytes_to = match (&args.out, args.raw) {
        (None, false) => None,
        _ if !alone => {
            let message =
                "--raw and --out work with a single key: read one key at a time".to_string();
            return Err(Failure::Usage(message));
        }
        (out, _) => Some(out.as_deref().unwrap_or(Path::new("-"))),
    };
    let mut session = CommandSession::of(&args.data.session)?;
    let keyspace =
        session.on(fresh(keyspace(&args.data, context)?, &args.freshness), &args.data.session);
    let moment = if alone { None } else { at_one_moment(&keyspace, &keys, &args, output).await? };
    // Keys that are read together share one receipt. JSON repeats it in each object.
    let shares_receipt = moment.is_some() && output.format() == Format::Text;
    let answers = match moment {
        Some(answers) => stream::iter(answers).map(Ok).left_stream(),
        None => {
            let reads = stream::iter(&keys).map(|key| keyspace.get_state(key));
            // Concurrent reads would mix their stages.
            let in_flight = if args.data.receipt == ReceiptArg::Full { 1 } else { GETS_IN_FLIGHT };
            reads.buffered(in_flight).right_stream()
        }
    };
    let mut answers = answers.zip(stream::iter(keys.iter().enumerate()));
    let mut exit = Exit::Success;
    while let Some((answer, (index, key))) = answers.next().await {
        let answer = answer.inspect_err(|_| {
            if !alone {
                // The caller prints the failure itself, which matters more than this note.
                let _ = output.note(&format!("failed at key {}", form.line(key)));
            }
        })?;
        let answer = answer.map(|KeyState { held, expiry, changed, .. }| Found {
            held,
            expiry,
            changed: args.changed.then_some(changed),
        });
        if answer.value.held.version.is_none() {
            exit = Exit::No;
        }
        let has_receipt = !shares_receipt || index + 1 == keys.len();
        let receipt = if has_receipt { args.data.receipt } else { ReceiptArg::None };
        let style = Style { form, alone, show_ttl: args.show_ttl, receipt };
        let saved = session.save();
        match bytes_to {
            Some(path) => write_raw(key, &answer, path, style, output)?,
            None => print_value(key, &answer, style, output)?,
        }
        saved?;
    }
    Ok(exit)
}

/// Reads all keys together. Returns `None`, after a note, if they must be read one by one: they exceed a request's
/// limits, and the level has no moments.
async fn at_one_moment(
    keyspace: &Keyspace,
    keys: &[Bytes],
    args: &GetArgs,
    output: &mut Output<'_>,
) -> Result<Option<Vec<Answer<KeyState>>>, Failure> {
    let needs_level =
        || Failure::Usage("--changed needs --level strict or --level sequential".to_string());
    let mut answer = match keyspace.get_states(keys).await {
        Ok(answer) => answer,
        Err(error) if error.reason == Reason::BatchTooLarge => {
            let level = Box::pin(level_given(keyspace, &keys[0])).await?;
            if !level.writes_through_log() {
                if args.changed {
                    return Err(needs_level());
                }
                let why = error.message;
                output.note(&format!("the keys are read one by one: {why}"))?;
                return Ok(None);
            }
            let handle = keyspace.clone().with_level(level);
            Box::pin(handle.read(|view| in_parts(view, keyspace, keys))).await?
        }
        Err(error) => return Err(error.into()),
    };
    let states = std::mem::take(&mut answer.value);
    let lacks_change =
        |state: &KeyState| state.held.version.is_some() && state.changed == Timestamp::ZERO;
    if args.changed && states.iter().any(lacks_change) {
        return Err(needs_level());
    }
    Ok(Some(states.into_iter().map(|state| answer.clone().map(|_| state)).collect()))
}

/// The level at which a node serves a read. It depends on the keyspace's default and on `--accept`.
async fn level_given(keyspace: &Keyspace, key: &Bytes) -> Result<Level, Error> {
    let handle = keyspace.clone().with_receipt(ReceiptDetail::Full);
    let receipt = handle.get_state(key).await?.receipt;
    Ok(receipt.and_then(|receipt| receipt.level_given).unwrap_or(Level::Strict))
}

/// Reads keys in requests that each fit one reply. The answer has the receipt of the last request.
async fn in_parts(
    view: View,
    keyspace: &Keyspace,
    keys: &[Bytes],
) -> Result<Answer<Vec<KeyState>>, Error> {
    let (mut states, mut part_len) = (Vec::new(), KEYS_MAX);
    loop {
        let rest = &keys[states.len()..];
        let part = &rest[..part_len.min(rest.len())];
        match view.get_states(keyspace, part).await {
            Ok(mut answer) => {
                states.append(&mut answer.value);
                if states.len() == keys.len() {
                    return Ok(answer.map(|_| states));
                }
                part_len = KEYS_MAX.min(2 * part_len);
            }
            Err(error) if error.reason == Reason::BatchTooLarge && part.len() > 1 => {
                part_len = part.len() / 2;
            }
            Err(error) => return Err(error),
        }
    }
}

/// Writes the exact bytes of a value to a file or to stdout. If the key does not exist, the file is
/// unchanged.
fn write_raw(
    key: &Bytes,
    answer: &Answer<Found>,
    path: &Path,
    Style { form, receipt, .. }: Style,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let Held { value, version } = &answer.value.held;
    if version.is_none() {
        output.note(&format!("not found: {}", form.line(key)))?;
    } else {
        let bytes = bytes_of(value).ok_or_else(|| {
            let message = format!(
                "{} holds several values, and --raw and --out need a single value: read it with --output json",
                form.line(key)
            );
            Failure::Usage(message)
        })?;
        let mut sink = Sink::create(path)?;
        sink.write(&bytes, output)?;
        sink.finish()?;
    }
    print_receipt(answer, receipt, output)
}

/// The bytes of a single value. Returns `None` for a set, a map or several siblings.
fn bytes_of(value: &TypedValue) -> Option<Bytes> {
    match value {
        TypedValue::Register(value) => value.clone(),
        TypedValue::Counter(_) | TypedValue::Flag(_) => Some(value_lines(value).concat().into()),
        TypedValue::Siblings(siblings) => match &siblings.values[..] {
            [one] => Some(one.value.clone()),
            _ => None,
        },
        TypedValue::Set(_) | TypedValue::Map(_) => None,
    }
}

fn print_value(
    key: &Bytes,
    answer: &Answer<Found>,
    Style { form, alone, show_ttl, receipt }: Style,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let Found { held, expiry, changed } = &answer.value;
    let Held { value, version } = held;
    match output.format() {
        Format::Json => {
            let mut row = match (value, version) {
                (TypedValue::Register(Some(bytes)), Some(version)) => {
                    let value = Value { bytes: bytes.clone(), version: *version };
                    row_json(form, key, Some(&value), true)
                }
                (TypedValue::Register(_), _) => row_json(form, key, None, true),
                _ => value_json(form, key, held),
            };
            add_expiry(&mut row, expiry.as_ref());
            if let Some(changed) = changed {
                row["changed"] = changed.to_string().into();
            }
            print_json(row, answer, receipt.is_wanted(), output)?;
        }
        Format::Text => {
            match value {
                TypedValue::Register(Some(bytes)) if alone => {
                    output.raw(bytes)?;
                    output.raw(b"\n")?;
                }
                TypedValue::Flag(_) if alone => print_lines(value, output)?,
                _ if version.is_none() => output.note(&format!("not found: {}", form.line(key)))?,
                _ if alone => print_lines(value, output)?,
                _ => {
                    let mut row = value_row(form, key, value);
                    if let Some(changed) = changed {
                        row.insert_str(form.line(key).len(), &format!("\t{changed}"));
                    }
                    output.line(&with_expiry(row, expiry.as_ref(), show_ttl))?;
                }
            }
            if let Some(expiry) = expiry
                && alone
                && (show_ttl || stderr().is_terminal())
            {
                output.note(&expires_in(expiry))?;
            }
            if let TypedValue::Siblings(siblings) = value
                && !siblings.context.is_empty()
            {
                output.note(&format!("context: {}", text::to_base64(&siblings.context)))?;
            }
            print_receipt(answer, receipt, output)?;
        }
    }
    Ok(())
}

fn print_lines(value: &TypedValue, output: &mut Output<'_>) -> Result<(), Failure> {
    value_lines(value).iter().try_for_each(|line| output.line(line))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use latitude_types::{CommitTimestamp, NodeId, WriteTime};
    use serde_json::{Value as Json, json};

    use super::*;

    fn version() -> WriteTime {
        WriteTime::of_log_write(
            CommitTimestamp { time: Timestamp::from_ms(70), node: NodeId(1) },
            0,
        )
    }

    fn style(alone: bool, receipt: ReceiptArg) -> Style {
        Style { form: KeyForm::Text, alone, show_ttl: true, receipt }
    }

    fn answer(held: Held) -> Answer<Found> {
        let value = Found { held, expiry: None, changed: None };
        let latency = std::time::Duration::from_millis(1);
        Answer { value, receipt: None, token: Bytes::new(), attempts: 1, latency }
    }

    fn printed(
        format: Format,
        print: impl FnOnce(&mut Output<'_>) -> Result<(), Failure>,
    ) -> (Vec<u8>, String) {
        let (mut out, mut err) = (Vec::new(), Vec::new());
        print(&mut Output::new(format, &mut out, &mut err)).unwrap();
        (out, String::from_utf8(err).unwrap())
    }

    fn got(bytes: Option<&'static [u8]>) -> Answer<Found> {
        let value = TypedValue::Register(bytes.map(Bytes::from_static));
        answer(Held { value, version: bytes.map(|_| version()) })
    }

    #[test]
    fn a_single_value_is_printed_unescaped() {
        let key = Bytes::from_static(b"k");
        let (out, err) = printed(Format::Text, |output| {
            print_value(&key, &got(Some(b"a\tb\xff")), style(true, ReceiptArg::None), output)
        });
        assert_eq!((out.as_slice(), err.as_str()), (&b"a\tb\xff\n"[..], ""));
    }

    #[test]
    fn one_of_several_values_is_printed_with_its_key_on_one_line() {
        let key = Bytes::from_static(b"k");
        let (out, _) = printed(Format::Text, |output| {
            print_value(&key, &got(Some(b"a\tb")), style(false, ReceiptArg::None), output)
        });
        assert_eq!(out, b"k\ta\\tb\n");
    }

    #[test]
    fn an_absent_key_prints_nothing_a_script_could_take_for_a_value() {
        let key = Bytes::from_static(b"k");
        let (out, err) = printed(Format::Text, |output| {
            print_value(&key, &got(None), style(true, ReceiptArg::None), output)
        });
        assert_eq!((out.as_slice(), err.as_str()), (&b""[..], "not found: k\n"));
    }

    #[test]
    fn a_disabled_flag_prints_off_and_an_empty_set_is_not_found() {
        let key = Bytes::from_static(b"k");
        let print = |value: TypedValue, alone| {
            printed(Format::Text, |output| {
                let held = answer(Held { value, version: None });
                print_value(&key, &held, style(alone, ReceiptArg::None), output)
            })
        };
        assert_eq!(print(TypedValue::Flag(false), true), (b"off\n".to_vec(), String::new()));
        let not_found = (Vec::new(), "not found: k\n".to_string());
        assert_eq!(print(TypedValue::Set(vec![]), true), not_found);
        assert_eq!(print(TypedValue::Flag(false), false), not_found);
    }

    #[test]
    fn siblings_go_to_stdout_and_their_context_to_stderr() {
        let key = Bytes::from_static(b"k");
        let siblings = latitude_client::Siblings {
            values: vec![latitude_client::Sibling { value: "a".into(), version: version() }],
            context: Bytes::from_static(b"\x01"),
        };
        let held = Held { value: TypedValue::Siblings(siblings), version: Some(version()) };
        let (out, err) = printed(Format::Text, |output| {
            print_value(&key, &answer(held), style(true, ReceiptArg::None), output)
        });
        assert_eq!((out.as_slice(), err.as_str()), (&b"a\n"[..], "context: AQ==\n"));
    }

    #[test]
    fn a_receipt_goes_to_stderr_as_text_and_into_the_object_as_json() {
        let key = Bytes::from_static(b"k");
        let (out, err) = printed(Format::Text, |output| {
            print_value(&key, &got(Some(b"v")), style(true, ReceiptArg::Full), output)
        });
        assert_eq!(out, b"v\n");
        assert!(err.contains("attempts        1"), "{err}");
        let (out, err) = printed(Format::Json, |output| {
            print_value(&key, &got(Some(b"v")), style(true, ReceiptArg::Full), output)
        });
        let object: Json = serde_json::from_slice(&out).unwrap();
        assert_eq!((&object["value"], &object["receipt"]["attempts"]), (&json!("v"), &json!(1)));
        assert_eq!(err, "");
    }
}
