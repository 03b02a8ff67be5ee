//! Reads and writes.

use std::ffi::OsStr;
use std::fmt::Display;
use std::fs::File;
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

use bytes::Bytes;
use futures::StreamExt;
use latitude_client::{
    Answer, CasOutcome, Expected, Held, Keyspace, ReceiptDetail, Row, Scan, TypedValue, Value,
};
use latitude_types::{Error, KEY_LEN_MAX, Reason, WriteTime};
use serde_json::{Value as Json, json};

use super::Context;
use super::export::Sink;
use super::session::{InSession, durable, fresh};
use crate::args::{CasArgs, DataArgs, DeleteArgs, GetArgs, PutArgs, ReceiptArg, ScanArgs};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::{Format, Output};
use crate::render::{self, KeyForm};
use crate::rows::VALUE_LEN_MAX;
use crate::{input, text};

/// Reads in flight at once when several keys are asked for: hides the round trip, and is far below what
/// one node takes.
const GETS_IN_FLIGHT: usize = 64;

pub(super) async fn get(
    args: GetArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let form = key_form(&args.data);
    let keys = keys(&args.keys, &args.data)?;
    let alone = keys.len() == 1;
    if let Some(out) = &args.out {
        let inputs = args.data.connect.tls.files().chain(args.data.session.session.clone());
        super::refuse_overwrite("--out", out, inputs)?;
    }
    let bytes_to = match (&args.out, args.raw) {
        (None, false) => None,
        _ if !alone => {
            let message =
                "--raw and --out give the value of one key: read one at a time".to_string();
            return Err(Failure::Usage(message));
        }
        (out, _) => Some(out.as_deref().unwrap_or(Path::new("-"))),
    };
    let mut session = InSession::of(&args.data.session)?;
    let keyspace =
        session.on(fresh(keyspace(&args.data, context)?, &args.freshness), &args.data.session);
    let mut exit = Exit::Success;
    let mut answers = futures::stream::iter(keys)
        .map(|key| {
            let keyspace = keyspace.clone();
            async move {
                let answer = keyspace.get_any(&key).await;
                (key, answer)
            }
        })
        .buffered(GETS_IN_FLIGHT);
    while let Some((key, answer)) = answers.next().await {
        let answer = answer.inspect_err(|_| {
            if !alone {
                // The failure itself is printed by the caller, and is what counts.
                let _ = output.note(&format!("failed at key {}", form.line(&key)));
            }
        })?;
        if answer.value.version.is_none() {
            exit = Exit::No;
        }
        let saved = session.save();
        match bytes_to {
            Some(path) => give_bytes(&key, &answer, form, path, args.data.receipt, output)?,
            None => print_got(&key, &answer, form, alone, args.data.receipt, output)?,
        }
        saved?;
    }
    Ok(exit)
}

/// Writes a value to a file or to stdout, byte for byte. If there is none, the file stays as it is.
fn give_bytes(
    key: &Bytes,
    answer: &Answer<Held>,
    form: KeyForm,
    path: &Path,
    receipt: ReceiptArg,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let Held { value, version } = &answer.value;
    if version.is_none() {
        output.note(&format!("not found: {}", form.line(key)))?;
    } else {
        let bytes = bytes_of(value).ok_or_else(|| {
            let message = format!(
                "{} holds several values, and --raw and --out give the bytes of one: read it with \
                 --output json",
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

/// The bytes of a value that is one.
fn bytes_of(value: &TypedValue) -> Option<Bytes> {
    match value {
        TypedValue::Register(value) => value.clone(),
        TypedValue::Counter(_) | TypedValue::Flag(_) => {
            Some(render::value_lines(value).concat().into())
        }
        TypedValue::Siblings(siblings) => match &siblings.values[..] {
            [one] => Some(one.value.clone()),
            _ => None,
        },
        TypedValue::Set(_) | TypedValue::Map(_) => None,
    }
}

fn print_got(
    key: &Bytes,
    answer: &Answer<Held>,
    form: KeyForm,
    alone: bool,
    receipt: ReceiptArg,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let Held { value, version } = &answer.value;
    match output.format() {
        Format::Json => {
            let row = match (value, version) {
                (TypedValue::Register(Some(bytes)), Some(version)) => {
                    let value = Value { bytes: bytes.clone(), version: *version };
                    render::row_json(form, key, Some(&value), true)
                }
                (TypedValue::Register(_), _) => render::row_json(form, key, None, true),
                _ => render::value_json(form, key, &answer.value),
            };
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
                _ => output.line(&render::value_row(form, key, value))?,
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
    render::value_lines(value).iter().try_for_each(|line| output.line(line))?;
    Ok(())
}

pub(super) async fn put(
    args: PutArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let key = text::key(&args.key, args.data.hex)?;
    let value = value(args.value.as_deref(), args.file.as_deref(), context)?
        .ok_or_else(|| Failure::Usage("say what to write: VALUE or --file".to_string()))?;
    let mut session = InSession::of(&args.data.session)?;
    let keyspace = durable(keyspace(&args.data, context)?, &args.durability);
    let keyspace = session.on(keyspace, &args.data.session);
    let answer = match args.context {
        Some(context) => keyspace.put_sibling(&key, value, context).await?,
        None => keyspace.put(&key, value).await?,
    };
    let saved = session.save();
    print_written(&key, &answer, true, &args.data, output)?;
    saved?;
    Ok(Exit::Success)
}

pub(super) async fn delete(
    args: DeleteArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    if let Some(prefix) = &args.prefix {
        return super::delete_prefix::run(prefix, &args, context, output).await;
    }
    let form = key_form(&args.data);
    let keys = keys(&args.keys, &args.data)?;
    let mut session = InSession::of(&args.data.session)?;
    let keyspace = durable(keyspace(&args.data, context)?, &args.durability);
    let keyspace = session.on(keyspace, &args.data.session);
    let alone = keys.len() == 1;
    if args.context.is_some() && !alone {
        let message = "a context is that of one key: remove one at a time".to_string();
        return Err(Failure::Usage(message));
    }
    // One after the other, so that a failure leaves no doubt about the others.
    for key in keys {
        let deleted = match &args.context {
            Some(context) => keyspace.delete_siblings(&key, context.clone()).await,
            None => keyspace.delete(&key).await,
        };
        let answer = deleted.inspect_err(|_| {
            if !alone {
                let key = form.line(&key);
                let note = format!("failed at key {key}: those before it are removed, those after it were not tried");
                let _ = output.note(&note);
            }
        })?;
        let saved = session.save();
        print_written(&key, &answer, alone, &args.data, output)?;
        saved?;
    }
    Ok(Exit::Success)
}

pub(super) fn print_written(
    key: &Bytes,
    answer: &Answer<WriteTime>,
    alone: bool,
    args: &DataArgs,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let form = key_form(args);
    match output.format() {
        Format::Json => {
            let written = render::write_json(form, key, answer.value);
            print_json(written, answer, args.receipt.is_wanted(), output)?;
        }
        Format::Text => {
            if alone {
                output.line(&answer.value.to_string())?;
            } else {
                output.line(&format!("{}\t{}", form.line(key), answer.value))?;
            }
            print_receipt(answer, args.receipt, output)?;
        }
    }
    Ok(())
}

pub(super) async fn cas(
    args: CasArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let key = text::key(&args.key, args.data.hex)?;
    let expected = match (args.expect, args.expect_version) {
        (Some(value), _) => Expected::Value(value.into_vec().into()),
        (None, Some(version)) => Expected::Version(version),
        // The command line demands one of the three.
        (None, None) => Expected::Absent,
    };
    // `--delete` excludes the other two, so that nothing to write means it.
    let new = value(args.new.as_deref(), args.file.as_deref(), context)?;
    let mut session = InSession::of(&args.data.session)?;
    let keyspace = durable(keyspace(&args.data, context)?, &args.durability);
    let keyspace = session.on(keyspace, &args.data.session);
    let answer = keyspace.compare_and_set(&key, expected, new).await?;
    let saved = session.save();
    match output.format() {
        Format::Json => {
            let outcome = render::cas_json(key_form(&args.data), &key, &answer.value);
            print_json(outcome, &answer, args.data.receipt.is_wanted(), output)?;
        }
        Format::Text => {
            match &answer.value {
                CasOutcome::Applied { version } => output.line(&version.to_string())?,
                CasOutcome::Mismatch { found: Some(version) } => {
                    output.line(&version.to_string())?;
                    output
                        .note("not written: the key holds something else, of the version above")?;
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

/// Rows asked for at once: many, so that a long scan takes few round trips.
pub(super) const PAGE_ROWS: u64 = 10_000;
/// A page ends when it has so many bytes, so that it fits in memory with rows of any size.
pub(super) const PAGE_BYTES: usize = 8 << 20;

pub(super) async fn scan(
    args: ScanArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let form = key_form(&args.data);
    let mut session = InSession::of(&args.data.session)?;
    let keyspace =
        session.on(fresh(keyspace(&args.data, context)?, &args.freshness), &args.data.session);
    let mut next = Some(span(&args)?);
    // How many rows are still wanted; `--all` wants more than there can be.
    let mut left = if args.all { u64::MAX } else { args.limit };
    while let Some(scan) = next.take().filter(|_| left > 0) {
        let answer =
            keyspace.scan(scan.limit(left.min(PAGE_ROWS) as usize).page_bytes(PAGE_BYTES)).await?;
        let saved = session.save();
        for row in &answer.value.rows {
            print_row(row, form, args.keys_only, output)?;
        }
        print_page_receipt(&answer, args.data.receipt, output)?;
        saved?;
        left = left.saturating_sub(answer.value.rows.len() as u64);
        next = answer.value.next;
    }
    if next.is_some() {
        output.note("more keys may follow: raise --limit, or read --all")?;
    }
    Ok(Exit::Success)
}

/// What to scan.
fn span(args: &ScanArgs) -> Result<Scan, Failure> {
    let [prefix, start, end] = [&args.prefix, &args.start, &args.end].map(Option::as_deref);
    let mut scan = span_of(prefix, start, end, args.data.hex)?;
    if args.reverse {
        scan = scan.reverse();
    }
    if args.keys_only {
        scan = scan.keys_only();
    }
    Ok(scan)
}

/// The keys of a prefix, or between bounds of which either may be missing.
pub(super) fn span_of(
    prefix: Option<&str>,
    start: Option<&str>,
    end: Option<&str>,
    hex: bool,
) -> Result<Scan, Failure> {
    let bound = |text: Option<&str>| text.map(|text| text::bytes(text, hex)).transpose();
    Ok(match (bound(prefix)?, bound(start)?, bound(end)?) {
        (Some(prefix), ..) => Scan::prefix(prefix),
        (None, None, None) => Scan::all(),
        // No key is as long as this, so no key is above it.
        (None, Some(start), None) => Scan::span(start, [0xff; KEY_LEN_MAX + 1]),
        (None, start, Some(end)) => Scan::span(start.unwrap_or_default(), end),
    })
}

fn print_row(
    row: &Row,
    form: KeyForm,
    keys_only: bool,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    match (output.format(), &row.typed) {
        (Format::Json, Some(typed)) => {
            let held = Held { value: typed.clone(), version: Some(row.version) };
            output.json(&render::value_json(form, &row.key, &held))?;
        }
        (Format::Json, None) => {
            let value = Value { bytes: row.value.clone(), version: row.version };
            output.json(&render::row_json(form, &row.key, Some(&value), !keys_only))?;
        }
        (Format::Text, Some(typed)) => {
            output.line(&render::value_row(form, &row.key, typed))?;
        }
        (Format::Text, None) => {
            let value = (!keys_only).then_some(row.value.as_ref());
            output.line(&render::row_line(form, &row.key, value))?;
        }
    }
    Ok(())
}

/// A page's receipt stands beside its rows, on stderr also in JSON: it belongs to none of them.
fn print_page_receipt<T>(
    answer: &Answer<T>,
    receipt: ReceiptArg,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    if output.format() == Format::Json && receipt.is_wanted() {
        let json = render::receipt(answer).1;
        return Ok(output.error_line(&json!({ "receipt": json }).to_string())?);
    }
    print_receipt(answer, receipt, output)
}

/// Prints a receipt for people.
pub(super) fn print_receipt<T>(
    answer: &Answer<T>,
    receipt: ReceiptArg,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    match receipt {
        ReceiptArg::None => {}
        ReceiptArg::Short => output.error_line(&render::receipt_line(answer))?,
        ReceiptArg::Full => output.error_line(&render::receipt(answer).0)?,
    }
    Ok(())
}

pub(super) fn print_json<T>(
    mut object: Json,
    answer: &Answer<T>,
    receipt: bool,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    if receipt {
        object["receipt"] = render::receipt(answer).1;
    }
    Ok(output.json(&object)?)
}

pub(super) fn keyspace(args: &DataArgs, context: &Context) -> Result<Keyspace, Failure> {
    let receipt = match (args.receipt, args.output.output) {
        // How fresh an answer is stands in a full one alone.
        (ReceiptArg::Short, Format::Text) => ReceiptDetail::Full,
        (receipt, _) => receipt.detail(),
    };
    Ok(context.keyspace(&args.at, &args.connect)?.with_receipt(receipt))
}

pub(super) fn key_form(args: &DataArgs) -> KeyForm {
    if args.hex { KeyForm::Hex } else { KeyForm::Text }
}

/// All keys, or the first one that is none: nothing is asked before every key is known to be one.
fn keys(texts: &[String], args: &DataArgs) -> Result<Vec<Bytes>, Failure> {
    Ok(texts.iter().map(|text| text::key(text, args.hex)).collect::<Result<_, _>>()?)
}

/// A value given on the command line, whose bytes need be no text, on stdin (`-`) or in a file; `None` if none of them
/// is.
pub(super) fn value(
    text: Option<&OsStr>,
    file: Option<&Path>,
    context: &Context,
) -> Result<Option<Bytes>, Failure> {
    let value = |name: &dyn Display, read: io::Result<Vec<u8>>| match read {
        Ok(bytes) => Ok(Some(Bytes::from(bytes))),
        Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
            let message =
                format!("{name} has more than {VALUE_LEN_MAX} bytes, the largest possible value");
            Err(Failure::Request(Error::new(Reason::ValueTooLarge, message)))
        }
        Err(error) => Err(Failure::Usage(format!("{name} cannot be read: {error}"))),
    };
    match (text, file) {
        (_, Some(path)) => value(
            &path.display(),
            File::open(path).and_then(|file| input::bytes(file, VALUE_LEN_MAX)),
        ),
        (Some(text), None) if text == "-" => {
            context.take_stdin()?;
            value(&"stdin", input::bytes(io::stdin(), VALUE_LEN_MAX))
        }
        (Some(text), None) => Ok(Some(Bytes::copy_from_slice(text.as_bytes()))),
        (None, None) => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use latitude_types::{CommitTimestamp, NodeId, Timestamp};

    use super::*;
    use crate::args::{Ask, Cli, Command};

    fn version() -> WriteTime {
        WriteTime::of_log_write(
            CommitTimestamp { time: Timestamp::from_ms(70), node: NodeId(1) },
            0,
        )
    }

    fn answer<T>(value: T) -> Answer<T> {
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

    fn got(bytes: Option<&'static [u8]>) -> Answer<Held> {
        let value = TypedValue::Register(bytes.map(Bytes::from_static));
        answer(Held { value, version: bytes.map(|_| version()) })
    }

    fn scan_args(line: &str) -> ScanArgs {
        match Cli::try_parse_from(line.split_whitespace()).unwrap().command {
            Command::Ask(Ask::Scan(args)) => args,
            other => panic!("{other:?} is no scan"),
        }
    }

    #[test]
    fn one_value_is_printed_as_it_is() {
        let key = Bytes::from_static(b"k");
        let (out, err) = printed(Format::Text, |output| {
            print_got(&key, &got(Some(b"a\tb\xff")), KeyForm::Text, true, ReceiptArg::None, output)
        });
        assert_eq!((out.as_slice(), err.as_str()), (&b"a\tb\xff\n"[..], ""));
    }

    #[test]
    fn one_of_several_values_is_printed_with_its_key_on_one_line() {
        let key = Bytes::from_static(b"k");
        let (out, _) = printed(Format::Text, |output| {
            print_got(&key, &got(Some(b"a\tb")), KeyForm::Text, false, ReceiptArg::None, output)
        });
        assert_eq!(out, b"k\ta\\tb\n");
    }

    #[test]
    fn an_absent_key_prints_nothing_a_script_could_take_for_a_value() {
        let key = Bytes::from_static(b"k");
        let (out, err) = printed(Format::Text, |output| {
            print_got(&key, &got(None), KeyForm::Text, true, ReceiptArg::None, output)
        });
        assert_eq!((out.as_slice(), err.as_str()), (&b""[..], "not found: k\n"));
    }

    #[test]
    fn a_flag_that_is_off_says_so_and_an_empty_set_is_not_found() {
        let key = Bytes::from_static(b"k");
        let print = |value: TypedValue, alone| {
            printed(Format::Text, |output| {
                let held = answer(Held { value, version: None });
                print_got(&key, &held, KeyForm::Text, alone, ReceiptArg::None, output)
            })
        };
        assert_eq!(print(TypedValue::Flag(false), true), (b"off\n".to_vec(), String::new()));
        let not_found = (Vec::new(), "not found: k\n".to_string());
        assert_eq!(print(TypedValue::Set(vec![]), true), not_found);
        assert_eq!(print(TypedValue::Flag(false), false), not_found);
    }

    #[test]
    fn siblings_are_lines_and_their_context_is_beside_them() {
        let key = Bytes::from_static(b"k");
        let siblings = latitude_client::Siblings {
            values: vec![latitude_client::Sibling { value: "a".into(), version: version() }],
            context: Bytes::from_static(b"\x01"),
        };
        let held = Held { value: TypedValue::Siblings(siblings), version: Some(version()) };
        let (out, err) = printed(Format::Text, |output| {
            print_got(&key, &answer(held), KeyForm::Text, true, ReceiptArg::None, output)
        });
        assert_eq!((out.as_slice(), err.as_str()), (&b"a\n"[..], "context: AQ==\n"));
    }

    #[test]
    fn a_receipt_goes_to_stderr_as_text_and_into_the_object_as_json() {
        let key = Bytes::from_static(b"k");
        let (out, err) = printed(Format::Text, |output| {
            print_got(&key, &got(Some(b"v")), KeyForm::Text, true, ReceiptArg::Full, output)
        });
        assert_eq!(out, b"v\n");
        assert!(err.contains("attempts        1"), "{err}");
        let (out, err) = printed(Format::Json, |output| {
            print_got(&key, &got(Some(b"v")), KeyForm::Text, true, ReceiptArg::Full, output)
        });
        let object: Json = serde_json::from_slice(&out).unwrap();
        assert_eq!((&object["value"], &object["receipt"]["attempts"]), (&json!("v"), &json!(1)));
        assert_eq!(err, "");
    }

    #[test]
    fn a_scan_reads_the_span_its_arguments_name() {
        let of = |line: &str| span(&scan_args(line)).unwrap();
        assert_eq!(of("latitude scan"), Scan::all());
        assert_eq!(of("latitude scan --prefix a --reverse"), Scan::prefix("a").reverse());
        assert_eq!(of("latitude scan --start a --end b"), Scan::span("a", "b"));
        assert_eq!(of("latitude scan --end b --keys-only"), Scan::span("", "b").keys_only());
        assert_eq!(of("latitude scan --hex --prefix ff00"), Scan::prefix([0xff, 0]));
        let above = vec![0xff; KEY_LEN_MAX + 1];
        assert_eq!(of("latitude scan --start a"), Scan::span("a", above));
    }

    #[test]
    fn a_value_comes_from_the_command_line_or_a_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), b"\x00from a file").unwrap();
        let context = Context::default();
        let read =
            |text: Option<&[u8]>, file| value(text.map(OsStr::from_bytes), file, &context).unwrap();
        assert_eq!(read(Some(b"v\xff"), None).as_deref(), Some(&b"v\xff"[..]));
        assert_eq!(read(None, Some(file.path())).as_deref(), Some(&b"\x00from a file"[..]));
        assert_eq!(read(None, None), None);
        let missing = value(None, Some(Path::new("no/such/file")), &context).unwrap_err();
        assert_eq!(missing.exit(), Exit::Refused);
    }
}
