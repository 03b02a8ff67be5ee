//! `latitude import`: writes the rows of a file to a keyspace.

mod advice;
mod gzip;
mod pipeline;
mod tally;
mod together;
pub(super) mod window;
pub(super) mod write;

use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::num::NonZeroUsize;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use clap::{Args, ValueEnum};
use encoding_rs::Encoding;
use latitude_client::{Keyspace, Level, ReceiptDetail};
use tokio::io::AsyncRead;

use self::pipeline::Aborted;
use self::tally::Tally;
use self::window::Window;
use self::write::Writer;
use super::interrupted;
use crate::context::{Context, require_keyspace};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::{ConnectArgs, KeyspaceArgs, OutputArgs};
use crate::message::printable;
use crate::output::human::count;
use crate::output::progress::Progress;
use crate::output::sink::{create_private, refuse_overwrite};
use crate::output::{Format, Output};
use crate::rows::{
    Columns, Dump, HeaderError, Layout, OpenError, Parser, Pieces, RowFormat, Shape, Source,
    ValueType,
};
use crate::text::one_line;

pub(super) const EXAMPLES: &str = "\
Formats, with one row per line as `latitude export` writes them:
  tsv     key<TAB>value, with the escapes \\\\, \\t, \\n, \\r, and \\xNN for any byte
  jsonl   {\"key\":\"...\",\"value\":\"...\"}, or key_base64, value_base64; other fields are ignored.
          A value that is not a string is stored as JSON text. An array of rows also works
  csv     a header, then the rows; the separator (, ; | or tab) is detected from the header

For the files of other programs, --key-column and --value select table columns or JSON fields. Without --value, the \
whole row is stored as a JSON object, or as the fields of a map. With these flags, with --object, and in any CSV file, a duplicate \
key is an error. With --key-column, or with the columns Key and Value, a .tsv file is read as a table with a header. \
Windows and Mac line endings, byte-order marks and UTF-16 with such a mark are accepted, and blank lines are skipped.

The syntax of a value, in JSON or in a cell, depends on the keyspace's type:
  register  \"text\" (unquoted in a cell)      counter   42
  flag      true                             set       [\"bread\",\"milk\"]
  map       [{\"field\":\"city\",\"value\":\"Lima\"}], also {\"city\":\"Lima\"}
  siblings  [{\"value\":\"one\"},{\"value\":\"other\"}]
Write bytes that are not UTF-8 as {\"base64\":\"...\"} in a set, and as field_base64 or value_base64 elsewhere.

A key that expires has the time, like 2030-01-31T12:00:00Z, in the field or column expires_at, or in TSV in a third \
cell expires_at=TIME. Rows that have expired are skipped and counted. With another --key-column or --value, \
expires_at is ordinary data.

A row of etcd with a lease is invalid without --no-expiry, because the dump lacks its time. An empty dump fails, and so \
does a dump of keys only, before any write.

An import replaces the value of each key, even of a counter, so it is safe to repeat after any interruption, \
including kill -9. Concurrent adds to a counter count on top. Where duplicate keys are allowed, the last line wins.

Prints the number of rows written and, for each kind of failure, the count, the first line and the reason. Exits \
with 0 if all rows were written. Otherwise it exits with the most serious code, in this order: 4 (unknown outcome: \
run the import again), 5 (fault), 2 (invalid rows), 3 (unavailable), 1 (the dump says that its source has more \
rows). The --rejects file is UTF-8 and can be imported again; its rows then overwrite any later lines with the same keys.

Examples:
  latitude import users.tsv --keyspace users
  latitude import people.csv --key-column id
  latitude import people.csv --key-column id --value city --encoding windows-1252
  latitude import users.jsonl --on-error continue --rejects bad.jsonl
  latitude import mime-types.json --object
  latitude import zone.tab --comment '#' --short-rows --columns country,place,zone,note --key-column zone
  latitude import etcd.json.gz --rows kvs --base64 key,value
  zstdcat users.tsv.zst | latitude import - --format tsv --keyspace users";

/// The arguments of `latitude import`.
#[derive(Args, Debug)]
pub struct ImportArgs {
    /// The file to read, which may be gzipped; - reads stdin
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The file format [default: from the extension .csv, .tsv or .jsonl]
    #[arg(long, value_name = "FORMAT")]
    format: Option<RowFormat>,
    /// The column or field that holds the keys. a.b is a nested field, and a,b joins two columns with a slash
    /// [default: key]
    #[arg(long, value_name = "COLUMN")]
    key_column: Option<String>,
    /// Alias of --key-column. It means --tls-key instead if it names a private key file, or if --key-column
    /// is also given
    #[arg(long, value_name = "COLUMN|FILE")]
    key: Option<String>,
    /// The column or field that holds the values [default: the whole row with --key-column, else `value`]
    #[arg(long, value_name = "COLUMN")]
    value: Option<String>,
    /// The cell separator: one character, or `tab` [default: detected from the header]
    #[arg(long, value_name = "CHARACTER", value_parser = separator)]
    separator: Option<u8>,
    #[command(flatten)]
    dump: Dump,
    /// The file's encoding, such as windows-1252 [default: from the byte-order mark, else UTF-8]
    #[arg(long, value_name = "ENCODING", value_parser = encoding)]
    encoding: Option<&'static Encoding>,
    /// Ignore the expiries and leases in the file, and also import the rows that have expired
    #[arg(long)]
    no_expiry: bool,
    /// Store empty values even if the first 10000 rows of a dump, or all its rows, have no value
    #[arg(long)]
    empty_values: bool,
    /// The maximum number of rows in flight [default: 64 to 2048, depending on the cluster's speed; 64 for
    /// sets, maps and siblings]
    #[arg(long, value_name = "N")]
    concurrency: Option<NonZeroUsize>,
    /// The action when a row fails. An error that affects every row, such as a missing keyspace, always stops
    /// the import
    #[arg(long, value_name = "ACTION", default_value = "stop")]
    on_error: OnError,
    /// Copy the lines that failed to this file
    #[arg(long, value_name = "FILE")]
    rejects: Option<PathBuf>,
    #[command(flatten)]
    at: KeyspaceArgs,
    #[command(flatten)]
    pub(super) output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// The action when a row fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum OnError {
    /// Stop reading, and finish the rows in flight.
    Stop,
    /// Continue with the next line.
    Continue,
}

/// Parses a separator: one ASCII character, or `tab`.
fn separator(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [b'"' | b'\r' | b'\n'] => Err("a quote or a newline cannot be the separator".to_string()),
        [byte] if byte.is_ascii() => Ok(*byte),
        _ => Err("write one character, like ';', or tab".to_string()),
    }
}

/// Parses an encoding by any of its standard labels.
fn encoding(label: &str) -> Result<&'static Encoding, String> {
    Encoding::for_label_no_replacement(label.as_bytes()).ok_or_else(|| {
        "unknown encoding: use a name such as windows-1252, iso-8859-2, shift_jis or gb18030"
            .to_string()
    })
}

/// In `import` and `watch`, `--key` has another meaning, so the TLS key flag becomes `--tls-key`.
pub(super) fn rename_tls_key(key: clap::Arg) -> clap::Arg {
    key.long("tls-key").alias(None)
}

pub(super) async fn run(
    mut args: ImportArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    output.outlives_reader = true;
    resolve_key(&mut args);
    let is_gzip =
        args.file.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("gz"));
    let unpacked = if is_gzip { args.file.with_extension("") } else { args.file.clone() };
    let format = args.format.or_else(|| RowFormat::of_path(&unpacked));
    let is_geojson =
        unpacked.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("geojson"));
    let format = format.or(is_geojson.then_some(RowFormat::Jsonl));
    let format = format.or(args.dump.postgres_text.then_some(RowFormat::Tsv));
    let format = format.or(args.dump.object.then_some(RowFormat::Jsonl));
    let format = format.ok_or_else(|| format_unknown(&args.file))?;
    let is_stdin = args.file == Path::new("-");
    let name = if is_stdin { "stdin".into() } else { one_line(args.file.as_os_str().as_bytes()) };
    let cannot = |error: &dyn Display| Failure::Usage(format!("{name} cannot be read: {error}"));
    let (file, size) = gzip::decompressed(open(&args.file, context).await?)
        .await
        .map_err(|error| cannot(&error))?;
    if args.dump.object && args.key_column.is_some() {
        let message = "with --object, the keys are the names of the fields: omit --key-column";
        return Err(Failure::Usage(message.to_string()));
    }
    let columns = match (&args.key_column, &args.value) {
        (None, None) => None,
        (Some(key), value) => Some(Columns { key: key.clone(), value: value.clone() }),
        (None, value) => Some(Columns { value: value.clone(), ..Columns::default() }),
    };
    let whole_rows = columns.as_ref().is_some_and(|columns| columns.value.is_none());
    args.dump.check(format, whole_rows).map_err(|why| Failure::Usage(why.to_string()))?;
    let layout = Layout { format, columns, separator: args.separator, dump: args.dump.clone() };
    let mut source = Source::open(file, args.encoding).await.map_err(|error| cannot(&error))?;
    let lacks_document = args.dump.needs_document(format)
        && source.is_blank().await.map_err(|error| cannot(&error))?;
    let (head, typed) = (source.head(), context.typed());
    let (parser, mut pieces) = inspect(source, &head, &layout, &name, &typed).await?;
    if let Some(path) = &args.rejects {
        let input = if is_stdin { Path::new("/dev/stdin") } else { args.file.as_path() };
        refuse_overwrite("--rejects", path, args.connect.tls.files().chain([input.to_path_buf()]))?;
    }
    let mut rejects = args.rejects.as_deref().map(create).transpose()?;
    let mut keyspace =
        context.keyspace(&args.at, &args.connect)?.with_receipt(ReceiptDetail::None).pinned();
    let value_type = value_type(&keyspace).await?;
    // A whole row is an object, which only a register or a map can store.
    if whole_rows && !matches!(value_type, ValueType::Register | ValueType::Map) {
        let name = value_type.name();
        let message =
            format!("a {name} keyspace cannot store whole rows: select a column with --value");
        return Err(Failure::Usage(message));
    }
    // A repeated import must see the writes of the previous one, so these types default to strict.
    if value_type != ValueType::Register && args.at.level.is_none() {
        keyspace = keyspace.with_level(Level::Strict);
    }

    let mut tally = Tally::default();
    let progress = Progress::new(size, output.format());
    let options = pipeline::Options {
        parser: parser.of(value_type).ignoring_expiry(args.no_expiry),
        window: Window::new(args.concurrency, value_type),
        on_error: args.on_error,
        empty_values: args.empty_values,
        rejects: rejects.as_mut().map(|file| file as &mut dyn Write),
        progress: &progress,
    };
    let writer = Writer::new(keyspace);
    let put = |row| writer.write(row);
    let mut done = tokio::select! {
        done = pipeline::run(&mut pieces, options, put, &mut tally) => done,
        () = interrupted(), if !context.is_shell() => Err(Aborted::Interrupted),
        () = context.interrupted() => Err(Aborted::Interrupted),
    };
    drop(progress);
    if let Some(rejects) = &mut rejects {
        done = done.and(rejects.flush().map_err(Aborted::Rejects));
    }

    // Print the summary even after an abort, because the rows written so far remain.
    match output.format() {
        Format::Text => output.line(&printable(&tally.text(&name)))?,
        Format::Json => output.json(&tally.json())?,
    }
    if tally.lacks_keyspace() {
        output.note(&format!(
            "create the keyspace with `latitude admin keyspace create {}`, and run the import again",
            args.at.keyspace
        ))?;
    }
    if tally.suggests_other_layout()
        && let Some(hint) = advice::for_sample(&head, &layout, &typed)
    {
        output.note(&format!("hint: {hint}"))?;
    }
    if tally.lacks_final_newline {
        output.note(&format!(
            "the last line of {name} does not end with a newline: if the file was truncated, its last value is \
             incomplete"
        ))?;
    }
    if pieces.is_partial() {
        output.note(&format!(
            "incomplete: {name} says that its source has more rows: dump and import the rest too"
        ))?;
    }
    for (warning, line) in &tally.warnings {
        output.note(&format!("warning: line {line} of {name} {}", warning.message()))?;
    }
    match done {
        Ok(()) if lacks_document && tally.written == 0 && tally.exit() == Exit::Success => Err(Failure::UsageWithHint {
            message: format!("{name} is empty, but even a dump without rows has a JSON document"),
            hint: "check the command that wrote it".into(),
        }),
        Ok(()) if pieces.is_partial() && tally.exit() == Exit::Success => Ok(Exit::No),
        Ok(()) => Ok(tally.exit()),
        Err(Aborted::OnlyKeys(rows)) => Err(Failure::UsageWithHint {
            message: format!("{name} has no value in its first {}, so nothing was written", count(rows as u64, "row")),
            hint: "if etcdctl wrote it with --keys-only, dump it without that flag; if the values are empty, pass \
                   --empty-values"
                .into(),
        }),
        Err(Aborted::Source(error)) => {
            Err(anyhow!("{name} cannot be read to its end: {error}").into())
        }
        Err(Aborted::Rejects(error)) => {
            let path = args.rejects.unwrap_or_default();
            Err(anyhow!("{} cannot be written: {error}", path.display()).into())
        }
        Err(Aborted::Interrupted) => {
            output.note(
                "interrupted: rows in flight may still be written; it is safe to run the import again",
            )?;
            Ok(Exit::OutcomeUnknown)
        }
    }
}

/// Reads the beginning of the input. If it needs other options, the error suggests a correction of the command `typed`.
async fn inspect<R: AsyncRead + Unpin>(
    mut source: Source<R>,
    head: &[u8],
    layout: &Layout,
    name: &str,
    typed: &[String],
) -> Result<(Parser, Pieces<R>), Failure> {
    let cannot = |error: io::Error| Failure::Usage(format!("{name} cannot be read: {error}"));
    if layout.format == RowFormat::Jsonl
        && layout.dump.is_plain()
        && let Some(shape) =
            Shape::recognize(&mut source, layout.columns.as_ref()).await.map_err(cannot)?
    {
        let message = format!("{name} looks like a dump of {}", shape.description);
        let has_key =
            layout.columns.as_ref().is_some_and(|columns| columns.key != Columns::default().key);
        return Err(Failure::UsageWithHint {
            message,
            hint: advice::for_dump(&shape, has_key, typed),
        });
    }
    let has_header = layout.dump.columns.is_empty();
    let lacks_escapes = !layout.dump.backslash_escapes;
    let may_be_cqlsh =
        has_header && layout.format != RowFormat::Jsonl && !layout.dump.postgres_text;
    let escaped_cells =
        if may_be_cqlsh { Shape::escaped_cells(&mut source).await.map_err(cannot)? } else { None };
    Parser::open(source, layout.clone()).await.map_err(|why| match why {
        OpenError::Source(error) => cannot(error),
        OpenError::Table(why) => {
            let message = format!("{name}: {why}");
            if let Some(hint) = advice::for_sample(head, layout, typed) {
                return Failure::UsageWithHint { message, hint };
            }
            let HeaderError::Missing { wanted, names, line } = why else {
                return Failure::Usage(message);
            };
            let (names, typed) = match escaped_cells {
                Some(cells) if lacks_escapes => {
                    (cells, advice::with_flags(typed, &["--backslash-escapes"]))
                }
                cells => (cells.unwrap_or(names), typed.to_vec()),
            };
            // Without a header, the lines above would be rows too.
            let may_be_row = has_header && (line == 1 || layout.dump.comment.is_some());
            let hint =
                advice::for_missing_header(&wanted, &names, 0, &typed).filter(|_| may_be_row);
            let hint = hint.unwrap_or_else(|| advice::advice(&wanted, &names, &typed));
            Failure::UsageWithHint { message, hint }
        }
    })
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

/// The type of the keyspace's values. Fails if the keyspace does not exist. If the cluster is unreachable,
/// the first row reports that.
async fn value_type(keyspace: &Keyspace) -> Result<ValueType, Failure> {
    // This comes first: it pins the keyspace, and a node that does not know the name refreshes its directory.
    require_keyspace(keyspace).await?;
    let (admin, keyspace) = (keyspace.client().admin(), keyspace.name());
    let Ok(keyspaces) = admin.keyspaces().await else { return Ok(ValueType::Register) };
    let Some(found) = keyspaces.iter().find(|found| found.name == keyspace) else {
        return Ok(ValueType::Register);
    };
    let name = super::admin::keyspace::value_type(found);
    ValueType::from_name(name).ok_or_else(|| {
        let message =
            format!("the keyspace {keyspace:?} is of type {name}, which this version cannot write");
        Failure::Usage(message)
    })
}

/// Opens the input, and returns its size if it is a regular file.
async fn open(path: &Path, context: &Context) -> Result<gzip::Input, Failure> {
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

/// Creates the file for rejected lines.
fn create(path: &Path) -> Result<BufWriter<File>, Failure> {
    let file = create_private(path).map_err(|error| {
        Failure::Usage(format!("{} cannot be written: {error}", path.display()))
    })?;
    Ok(BufWriter::new(file))
}

/// The error for a file whose format cannot be inferred from its name.
pub(super) fn format_unknown(file: &Path) -> Failure {
    let workbook = ["xlsx", "xls", "ods", "numbers"];
    let extension = file.extension().unwrap_or_default().to_string_lossy().to_lowercase();
    let file = file.display();
    if workbook.contains(&&*extension) {
        return Failure::Usage(format!(
            "{file} is a workbook: save its sheet as CSV and import that"
        ));
    }
    Failure::Usage(format!(
        "the format of {file} is unknown: use --format csv, --format tsv or --format jsonl"
    ))
}
