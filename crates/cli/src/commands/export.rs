//! `latitude export`: writes the rows of a span to a file, in key order.

use std::path::{Path, PathBuf};

use clap::Args;
use latitude_client::{Entry, EntryValue, Keyspace, Reason, ReceiptDetail, Scan};
use serde_json::json;

use super::import::format_unknown;
use super::scan::moment::HeldMoment;
use super::scan::{PAGE_BYTES, PAGE_ROWS};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::data::span_of;
use crate::flags::{ConnectArgs, KeyspaceArgs, OutputArgs};
use crate::message::excerpt;
use crate::output::entry::unix_ms;
use crate::output::human::count;
use crate::output::progress::Progress;
use crate::output::sink::{Sink, refuse_overwrite};
use crate::output::{Format, Output};
use crate::rows::{Row, RowFormat, Value};

pub(super) const EXAMPLES: &str = "\
Exports a keyspace of any type in a form that `latitude import` restores; `latitude help import` describes the \
formats. Rows are sorted by key bytes, and equal contents give identical files. TSV and JSON Lines can hold any \
bytes; CSV holds only text.

At strict and sequential, an export of any size shows the rows as they were at one moment. If the nodes lose that \
moment, an export to a file begins again, and one to stdout fails. At causal and eventual, an export may include some \
concurrent writes and miss others. JSON output shows whether it was a snapshot.

A key that expires is written with that time, as expires_at. A CSV file has this column only if a key needs it.

In CSV, a cell that starts with =, +, - or @ gets a leading apostrophe, so that a spreadsheet does not run it as a \
formula. So does such text after a semicolon, a tab or a line break. `latitude import` removes the apostrophes. In \
TSV, that character is written as an escape, unless the cell is a number.

With --out the file appears under its name only when it is complete. If it replaces a file, it keeps that file's \
permissions.

Examples:
  latitude export --keyspace users --out users.tsv
  latitude export --keyspace users --out users.csv
  latitude export --keyspace users --prefix eu/ --format jsonl > eu.jsonl
  latitude export --start a --end n --format tsv";

const NOT_CLOSED: &str = "not closed: this causal export may have a write without its dependencies";

/// The most times that an export to a file begins, if nodes lose its moment.
const RUNS_MAX: u32 = 3;

/// The arguments of `latitude export`.
#[derive(Args, Debug)]
pub struct ExportArgs {
    /// Export only keys with this prefix
    #[arg(long, value_name = "PREFIX", conflicts_with_all = ["start", "end"])]
    prefix: Option<String>,
    /// Start at this key (inclusive)
    #[arg(long, value_name = "KEY")]
    start: Option<String>,
    /// Stop before this key (exclusive)
    #[arg(long, value_name = "KEY")]
    end: Option<String>,
    /// Read --prefix, --start and --end as hexadecimal
    #[arg(long)]
    hex: bool,
    /// The file to write; - is stdout
    #[arg(long, short, value_name = "FILE", default_value = "-")]
    out: PathBuf,
    /// The file format [default: from the extension .csv, .tsv or .jsonl; tsv on stdout]
    #[arg(long, value_name = "FORMAT")]
    format: Option<RowFormat>,
    /// Always give CSV the column expires_at. On stdout, the header cannot be changed when a later key needs it
    #[arg(long, conflicts_with = "no_expiry")]
    with_expiry: bool,
    /// Omit the expiries
    #[arg(long)]
    no_expiry: bool,
    /// Read one page at one moment, or fail beyond 10000 rows or 8 MiB. At strict and sequential, `scan --all`, `count`, `aggregate` and `export` show one moment without it
    #[arg(long)]
    snapshot: bool,
    #[command(flatten)]
    at: KeyspaceArgs,
    #[command(flatten)]
    pub(super) output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn run(
    args: ExportArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    refuse_overwrite("--out", &args.out, args.connect.tls.files())?;
    let to_stdout = args.out == Path::new("-");
    let format = match args.format.or_else(|| RowFormat::of_path(&args.out)) {
        Some(format) => format,
        None if to_stdout => RowFormat::Tsv,
        None => return Err(format_unknown(&args.out)),
    };
    let [prefix, start, end] = [&args.prefix, &args.start, &args.end].map(Option::as_deref);
    let span = span_of(prefix, start, end, args.hex)?;
    let span = match args.snapshot {
        true => span.snapshot(),
        false => span
            .at_one_moment()
            .limit(PAGE_ROWS as usize)
            .page_bytes(PAGE_BYTES)
            .timeout_per_request(),
    };
    let keyspace =
        context.keyspace(&args.at, &args.connect)?.with_receipt(ReceiptDetail::None).pinned();
    let mut export = Export {
        keyspace,
        span,
        format,
        has_expiry: args.with_expiry,
        is_snapshot: false,
        not_closed: false,
        runs: 1,
        moment: HeldMoment::default(),
        args: &args,
    };
    let (rows, bytes) = loop {
        let written = export.write(output).await;
        export.moment.release(&export.keyspace).await;
        if let Some(counts) = written? {
            break counts;
        }
    };
    if export.not_closed {
        output.note(NOT_CLOSED)?;
    }
    let summary = format!("{} exported, {}", count(rows, "row"), count(bytes, "byte"));
    match output.format() {
        Format::Json if !to_stdout => {
            let (file, snapshot) = (&args.out, export.is_snapshot);
            output.json(
                &json!({ "rows": rows, "bytes": bytes, "file": file, "snapshot": snapshot }),
            )?;
        }
        _ => output.note(&summary)?,
    }
    Ok(Exit::Success)
}

struct Export<'a> {
    keyspace: Keyspace,
    span: Scan,
    format: RowFormat,
    /// Whether the header announces expiries.
    has_expiry: bool,
    /// Whether all rows are those of one moment.
    is_snapshot: bool,
    /// Whether any page may lack the dependencies of a row.
    not_closed: bool,
    runs: u32,
    moment: HeldMoment,
    args: &'a ExportArgs,
}

impl Export<'_> {
    /// Writes all rows, and returns their number and size. Returns `None` if the export must start again, because
    /// a key needs a column that the header lacks, or the nodes have lost its moment.
    async fn write(&mut self, output: &mut Output<'_>) -> Result<Option<(u64, u64)>, Failure> {
        let mut sink = Sink::create(&self.args.out)?;
        let progress = Progress::new(None, output.format());
        let (mut rows, mut bytes) = (0u64, 0u64);
        let (mut next, mut header, mut line) = (Some(self.span.clone()), None, Vec::new());
        while let Some(scan) = next {
            let can_restart = header.is_none() || matches!(sink, Sink::New { .. });
            let continues_moment = header.is_none() || scan.has_moment();
            let page = match self.keyspace.scan_entries(scan).await {
                Err(error)
                    if error.reason == Reason::PinLost && can_restart && self.runs < RUNS_MAX =>
                {
                    self.runs += 1;
                    return Ok(None);
                }
                page => page?.value,
            };
            self.is_snapshot = page.snapshot && continues_moment;
            self.moment = HeldMoment::of(&self.keyspace, page.next.as_ref());
            self.not_closed |= page.not_closed;
            let keeps_expiry = !self.args.no_expiry;
            self.has_expiry |=
                keeps_expiry && page.entries.iter().any(|entry| entry.expiry.is_some());
            let needed = self.format.header(self.has_expiry);
            match header.replace(needed) {
                None => {
                    sink.write(needed, output)?;
                    bytes += needed.len() as u64;
                }
                Some(written) if written == needed => {}
                Some(_) if matches!(sink, Sink::New { .. }) => return Ok(None),
                Some(_) => {
                    let message = "a key expires, but the CSV header was written without the column expires_at: \
                                   export again with --with-expiry, or with --no-expiry to omit the expiries";
                    return Err(Failure::Usage(message.to_string()));
                }
            }
            for entry in page.entries {
                let row = row_of(entry, keeps_expiry);
                line.clear();
                if self.format.write(&row, self.has_expiry, &mut line).is_err() {
                    let message = format!(
                        "the key {} or its value is not UTF-8 text, which CSV requires: export with --format jsonl",
                        excerpt(&row.key)
                    );
                    return Err(Failure::Usage(message));
                }
                sink.write(&line, output)?;
                rows += 1;
                bytes += line.len() as u64;
            }
            progress.set(rows, bytes);
            next = page.next;
        }
        sink.finish()?;
        Ok(Some((rows, bytes)))
    }
}

fn row_of(entry: Entry, keeps_expiry: bool) -> Row {
    let bytes = entry.bytes().cloned().unwrap_or_default();
    let value = match entry.value {
        EntryValue::Typed(typed) => typed.into(),
        _ => Value::Register(bytes),
    };
    let expiry = entry.expiry.filter(|_| keeps_expiry);
    Row { key: entry.key, value, expires_at: expiry.map(|expiry| unix_ms(expiry.at)) }
}
