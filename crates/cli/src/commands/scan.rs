//! `latitude scan`: reads keys in order.

pub(super) mod moment;

use clap::Args;
use latitude_client::{Aggregate, Answer, Entry, Keyspace, Scan};
use serde_json::json;

use self::moment::HeldMoment;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::data::{DataArgs, key_form, keyspace, span_of};
use crate::flags::filter::{FilterFlags, note_report};
use crate::flags::receipt::ReceiptArg;
use crate::flags::session::{CommandSession, FreshnessFlags, fresh};
use crate::output::entry::{entry_json, entry_line, with_expiry};
use crate::output::receipt::{full_receipt, print_receipt, yes_or_no};
use crate::output::{Format, Output};
use crate::text;

pub(super) const EXAMPLES: &str = "\
Prints `key<TAB>value` lines sorted by key bytes, and escapes backslashes, tabs, newlines and invalid UTF-8. If the \
scan stops at --limit, prints a note on stderr.

Examples:
  latitude scan --limit 20
  latitude scan --prefix user/ --keys-only
  latitude scan --prefix orders/ --where '/total>100'
  latitude scan --start a --end n --reverse
  latitude scan --all --output json --keyspace users > users.jsonl";

/// The arguments of `latitude scan`.
#[derive(Args, Debug)]
pub struct ScanArgs {
    /// Read only keys with this prefix
    #[arg(long, value_name = "PREFIX", conflicts_with_all = ["start", "end"])]
    prefix: Option<String>,
    /// Start at this key (inclusive)
    #[arg(long, value_name = "KEY")]
    start: Option<String>,
    /// Stop before this key (exclusive)
    #[arg(long, value_name = "KEY")]
    end: Option<String>,
    /// Continue behind this key, in the direction of the scan
    #[arg(long, value_name = "KEY")]
    after: Option<String>,
    /// The maximum number of keys to read
    #[arg(long, short = 'n', value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..))]
    limit: u64,
    /// Read all keys, without a limit. At strict and sequential, they are those of one moment
    #[arg(long, conflicts_with = "limit")]
    all: bool,
    /// Read one page at one moment, or fail beyond 10000 rows or 8 MiB. At strict and sequential, `scan --all`, `count`, `aggregate` and `export` show one moment without it
    #[arg(long)]
    snapshot: bool,
    /// Read in descending order
    #[arg(long)]
    reverse: bool,
    /// Print keys without their values
    #[arg(long)]
    keys_only: bool,
    /// Add the remaining time to keys that expire, also if stdout is not a terminal
    #[arg(long)]
    show_ttl: bool,
    #[command(flatten)]
    filter: FilterFlags,
    #[command(flatten)]
    freshness: FreshnessFlags,
    #[command(flatten)]
    pub(super) data: DataArgs,
}

/// The rows per page. It is large, so that a long scan needs few round trips.
pub(super) const PAGE_ROWS: u64 = 10_000;
/// The bytes per page, so that a page fits in memory with rows of any size.
pub(super) const PAGE_BYTES: usize = 8 << 20;

pub(super) async fn run(
    args: ScanArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let mut session = CommandSession::of(&args.data.session)?;
    let keyspace =
        session.on(fresh(keyspace(&args.data, context)?, &args.freshness), &args.data.session);
    let mut moment = HeldMoment::default();
    let printed = Box::pin(print_pages(&args, &keyspace, &mut session, &mut moment, output)).await;
    moment.release(&keyspace).await;
    printed
}

async fn print_pages(
    args: &ScanArgs,
    keyspace: &Keyspace,
    session: &mut CommandSession,
    moment: &mut HeldMoment,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let mut next = Some(span(args)?.timeout_per_request());
    // The number of rows still to read.
    let mut left = if args.all { u64::MAX } else { args.limit };
    let page_rows = if args.snapshot { u32::MAX.into() } else { PAGE_ROWS };
    let mut is_first = true;
    let mut report = Aggregate::default();
    while let Some(scan) = next.take_if(|_| left > 0) {
        let has_moment = scan.has_moment();
        let answer = keyspace
            .scan_entries(scan.limit(left.min(page_rows) as usize).page_bytes(PAGE_BYTES))
            .await?;
        let saved = session.save();
        *moment = HeldMoment::of(keyspace, answer.value.next.as_ref());
        for entry in &answer.value.entries {
            print_entry(entry, args, output)?;
        }
        left = left.saturating_sub(answer.value.entries.len() as u64);
        let has_rest = left == 0 || answer.value.next.as_ref().is_none_or(Scan::has_moment);
        let is_whole = (std::mem::take(&mut is_first) || has_moment) && has_rest;
        print_page_receipt(&answer, is_whole && answer.value.snapshot, args.data.receipt, output)?;
        saved?;
        let mut page = Aggregate::default();
        (page.skipped, page.incomparable) = (answer.value.skipped, answer.value.incomparable);
        page.warnings = answer.value.warnings;
        report.merge(page);
        next = answer.value.next;
    }
    note_report(&report, false, output)?;
    if next.is_some() {
        output.note("more keys may follow: raise --limit, or use --all")?;
    }
    Ok(Exit::Success)
}

/// Builds the scan from the arguments.
fn span(args: &ScanArgs) -> Result<Scan, Failure> {
    let [prefix, start, end] = [&args.prefix, &args.start, &args.end].map(Option::as_deref);
    let mut scan = span_of(prefix, start, end, args.data.hex)?;
    if args.reverse {
        scan = scan.reverse();
    }
    if let Some(key) = &args.after {
        scan = scan.after(text::bytes(key, args.data.hex)?);
    }
    if args.snapshot {
        scan = scan.snapshot();
    } else if args.all {
        scan = scan.at_one_moment();
    }
    if args.keys_only {
        scan = scan.keys_only();
    }
    Ok(args.filter.on(scan))
}

fn print_entry(entry: &Entry, args: &ScanArgs, output: &mut Output<'_>) -> Result<(), Failure> {
    let (form, with_value) = (key_form(&args.data), !args.keys_only);
    match output.format() {
        Format::Json => output.json(&entry_json(form, entry, with_value))?,
        Format::Text => {
            let line = entry_line(form, entry, with_value);
            output.line(&with_expiry(line, entry.expiry.as_ref(), args.show_ttl))?;
        }
    }
    Ok(())
}

/// Prints a page's receipt on stderr, also as JSON, because it belongs to no single row. `is_snapshot` describes the
/// whole result.
pub(super) fn print_page_receipt<T>(
    answer: &Answer<T>,
    is_snapshot: bool,
    receipt: ReceiptArg,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    if output.format() == Format::Json && receipt.is_wanted() {
        let mut json = full_receipt(answer, output.stages.latest()).1;
        json["snapshot"] = is_snapshot.into();
        return Ok(output.error_line(&json!({ "receipt": json }).to_string())?);
    }
    print_receipt(answer, receipt, output)?;
    if receipt == ReceiptArg::Full {
        output.error_line(&format!("snapshot        {}", yes_or_no(is_snapshot)))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use latitude_types::KEY_LEN_MAX;

    use super::*;
    use crate::commands::{ClusterCommand, Command};
    use crate::grammar::Cli;

    fn scan_args(line: &str) -> ScanArgs {
        match Cli::try_parse_from(line.split_whitespace()).unwrap().command {
            Command::Cluster(ClusterCommand::Scan(args)) => args,
            other => panic!("{other:?} is not a scan"),
        }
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
}
