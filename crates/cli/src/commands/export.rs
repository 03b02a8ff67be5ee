//! `export`: every row of a span to a file, in key order, page by page.

mod sink;

use std::path::Path;

use latitude_client::{ReceiptDetail, Row};
use serde_json::json;

pub(super) use sink::Sink;

use super::Context;
use super::data::{PAGE_BYTES, PAGE_ROWS, span_of};
use crate::args::ExportArgs;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::message::excerpt;
use crate::output::{Format, Output};
use crate::progress::Progress;
use crate::rows::{RowFormat, Value};

pub(super) async fn run(
    args: ExportArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    super::refuse_overwrite("--out", &args.out, args.connect.tls.files())?;
    let to_stdout = args.out == Path::new("-");
    let format = match args.format.or_else(|| RowFormat::of_path(&args.out)) {
        Some(format) => format,
        None if to_stdout => RowFormat::Tsv,
        None => return Err(super::format_unknown(&args.out)),
    };
    let [prefix, start, end] = [&args.prefix, &args.start, &args.end].map(Option::as_deref);
    let mut next = Some(span_of(prefix, start, end, args.hex)?);
    let keyspace =
        context.keyspace(&args.at, &args.connect)?.with_receipt(ReceiptDetail::None).pinned();
    let mut sink = Sink::create(&args.out)?;
    let progress = Progress::new(None, output.format());
    sink.write(format.above(), output)?;
    let (mut rows, mut bytes) = (0u64, format.above().len() as u64);
    let mut line = Vec::new();
    while let Some(scan) = next {
        let page = keyspace.scan(scan.limit(PAGE_ROWS as usize).page_bytes(PAGE_BYTES)).await?;
        for Row { key, value, typed, .. } in page.value.rows {
            let value = typed.map_or(Value::Register(value), Value::from);
            line.clear();
            if format.write(&key, &value, &mut line).is_err() {
                let message = format!(
                    "the key {} or its value is no text, and CSV holds nothing else: export with \
                     --format jsonl",
                    excerpt(&key)
                );
                return Err(Failure::Usage(message));
            }
            sink.write(&line, output)?;
            rows += 1;
            bytes += line.len() as u64;
        }
        progress.set(rows, bytes);
        next = page.value.next;
    }
    sink.finish()?;
    drop(progress);
    let summary = format!("{rows} rows exported, {bytes} bytes");
    match output.format() {
        Format::Json if !to_stdout => {
            output.json(&json!({ "rows": rows, "bytes": bytes, "file": args.out }))?;
        }
        _ => output.note(&summary)?,
    }
    Ok(Exit::Success)
}
