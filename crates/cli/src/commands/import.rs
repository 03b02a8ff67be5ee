//! `import`: the rows of a file, written to a keyspace.

mod advice;
mod pipeline;
mod tally;
mod write;

use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use anyhow::anyhow;
use latitude_client::{Keyspace, Level, ReceiptDetail};
use tokio::io::AsyncRead;

use super::{Context, interrupted, refuse_overwrite, require_keyspace};
use crate::args::ImportArgs;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::message::printable;
use crate::output::{Format, Output};
use crate::progress::Progress;
use crate::render;
use crate::rows::{Columns, Layout, NoTable, Parser, RowFormat, Source, Unreadable, ValueType};
use crate::text::one_line;
use pipeline::Broken;
use tally::Tally;
use write::Writer;

pub(super) async fn run(
    mut args: ImportArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    resolve_key(&mut args);
    let format = args.format.or_else(|| RowFormat::of_path(&args.file));
    let format = format.ok_or_else(|| super::format_unknown(&args.file))?;
    let is_stdin = args.file == Path::new("-");
    let name = if is_stdin { "stdin".into() } else { one_line(args.file.as_os_str().as_bytes()) };
    let cannot = |error: &dyn Display| Failure::Usage(format!("{name} cannot be read: {error}"));
    let (file, size) = open(&args.file, context).await?;
    let columns = match (&args.key_column, &args.value) {
        (None, None) => None,
        (Some(key), value) => Some(Columns { key: key.clone(), value: value.clone() }),
        (None, value) => Some(Columns { value: value.clone(), ..Columns::default() }),
    };
    let whole_rows = columns.as_ref().is_some_and(|columns| columns.value.is_none());
    let layout = Layout { format, columns, separator: args.separator };
    let source = Source::open(file, args.encoding).await.map_err(|error| cannot(&error))?;
    let (parser, mut pieces) = Parser::open(source, layout).await.map_err(|why| match why {
        Unreadable::Source(error) => cannot(&error),
        Unreadable::Table(why) => {
            let message = format!("{name}: {why}");
            match why {
                NoTable::Missing { wanted, names, .. } => {
                    let hint = advice::advice(&wanted, &names, &context.typed());
                    Failure::Advised { message, hint }
                }
                _ => Failure::Usage(message),
            }
        }
    })?;
    if let Some(path) = &args.rejects {
        let input = if is_stdin { Path::new("/dev/stdin") } else { args.file.as_path() };
        refuse_overwrite("--rejects", path, args.connect.tls.files().chain([input.to_path_buf()]))?;
    }
    let mut rejects = args.rejects.as_deref().map(create).transpose()?;
    let mut keyspace =
        context.keyspace(&args.at, &args.connect)?.with_receipt(ReceiptDetail::None).pinned();
    let value_type = value_type(&keyspace).await?;
    // A row as a whole is an object.
    if whole_rows && !matches!(value_type, ValueType::Register | ValueType::Map) {
        let name = value_type.name();
        let message =
            format!("a whole row is no value of a {name}: say which column is, with --value");
        return Err(Failure::Usage(message));
    }
    // What a repetition must find again is written where all look.
    if value_type != ValueType::Register && args.at.level.is_none() {
        keyspace = keyspace.with_level(Level::Strict);
    }

    let mut tally = Tally::default();
    let progress = Progress::new(size, output.format());
    let options = pipeline::Options {
        parser: parser.of(value_type),
        concurrency: args.concurrency.get(),
        on_error: args.on_error,
        rejects: rejects.as_mut().map(|file| file as &mut dyn Write),
        progress: &progress,
    };
    let writer = Writer::new(keyspace);
    let put = |key, value| writer.write(key, value);
    let mut done = tokio::select! {
        done = pipeline::run(&mut pieces, options, put, &mut tally) => done,
        // A shell cancels its commands itself.
        () = interrupted(), if !context.is_of_shell() => Err(Broken::Interrupted),
    };
    drop(progress);
    if let Some(rejects) = &mut rejects {
        done = done.and(rejects.flush().map_err(Broken::Rejects));
    }

    // Also when it broke: what was written by then is written.
    match output.format() {
        Format::Text => output.line(&printable(&tally.text(&name)))?,
        Format::Json => output.json(&tally.json())?,
    }
    if tally.lacks_keyspace() {
        output.note(&format!(
            "make the keyspace with `latitude admin keyspace create {}`, and run the import again",
            args.at.keyspace
        ))?;
    }
    if tally.last_line_open {
        output.note(&format!(
            "the last line of {name} has no line end: if the file was cut off there, its last value is, too"
        ))?;
    }
    for (doubt, line) in &tally.doubts {
        output.note(&format!("warning: line {line} of {name} {}", doubt.warning()))?;
    }
    match done {
        Ok(()) => Ok(tally.exit()),
        Err(Broken::Source(error)) => {
            Err(anyhow!("{name} cannot be read to its end: {error}").into())
        }
        Err(Broken::Rejects(error)) => {
            let path = args.rejects.unwrap_or_default();
            Err(anyhow!("{} cannot be written: {error}", path.display()).into())
        }
        Err(Broken::Interrupted) => {
            output.note(
                "interrupted: rows that were under way may be written, or may yet; run the import again, and it comes \
                 to the same end",
            )?;
            Ok(Exit::OutcomeUnknown)
        }
    }
}

/// Gives `--key` one of its two meanings. It is the TLS key, as in other commands, if it names a file with a private key
/// or if `--key-column` is given. Otherwise it is the key column.
fn resolve_key(args: &mut ImportArgs) {
    let Some(key) = args.key.take() else { return };
    let path = Path::new(&key);
    let is_private_key = path.is_file()
        && crate::input::text_file(path, 1 << 20)
            .is_ok_and(|text| text.contains("PRIVATE KEY-----"));
    if is_private_key || args.key_column.is_some() {
        args.connect.tls.key = Some(key.into());
    } else {
        args.key_column = Some(key);
    }
}

/// The type of the keyspace's values. Fails if the keyspace does not exist. If the cluster does not answer, the first
/// row reports that.
async fn value_type(keyspace: &Keyspace) -> Result<ValueType, Failure> {
    // This comes first: it pins the keyspace, and a node that does not know the name refreshes its directory.
    require_keyspace(keyspace).await?;
    let (admin, keyspace) = (keyspace.client().admin(), keyspace.name());
    let Ok(keyspaces) = admin.keyspaces().await else { return Ok(ValueType::Register) };
    let Some(found) = keyspaces.iter().find(|found| found.name == keyspace) else {
        return Ok(ValueType::Register);
    };
    let name = render::value_type(found);
    ValueType::from_name(name).ok_or_else(|| {
        let message =
            format!("the keyspace {keyspace:?} is of type {name}, which this version cannot write");
        Failure::Usage(message)
    })
}

/// The file to read, and its size if it has one.
async fn open(
    path: &Path,
    context: &Context,
) -> Result<(Box<dyn AsyncRead + Unpin>, Option<u64>), Failure> {
    if path == Path::new("-") {
        context.take_stdin()?;
        return Ok((Box::new(tokio::io::stdin()), None));
    }
    let cannot =
        |error: io::Error| Failure::Usage(format!("{} cannot be read: {error}", path.display()));
    let file = tokio::fs::File::open(path).await.map_err(cannot)?;
    let found = file.metadata().await.map_err(cannot)?;
    if found.is_dir() {
        return Err(cannot(io::ErrorKind::IsADirectory.into()));
    }
    Ok((Box::new(file), found.is_file().then_some(found.len())))
}

/// The file for rejected lines.
fn create(path: &Path) -> Result<BufWriter<File>, Failure> {
    let file = File::create(path).map_err(|error| {
        Failure::Usage(format!("{} cannot be written: {error}", path.display()))
    })?;
    Ok(BufWriter::new(file))
}
