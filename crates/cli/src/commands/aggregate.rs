//! `latitude count` and `latitude aggregate`: reduce the rows of a prefix on the nodes.

use clap::{ArgGroup, Args};
use latitude_client::{Aggregate, Missing, Number, Reduce};
use serde_json::{Map, Value as Json, json};

use super::scan::print_page_receipt;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::data::{DataArgs, key_form, keyspace, span_of};
use crate::flags::filter::{FilterFlags, note_report};
use crate::flags::session::{CommandSession, FreshnessFlags, fresh};
use crate::output::value::KeyForm;
use crate::output::{Format, Output};

pub(super) const COUNT_EXAMPLES: &str = "\
Nodes count the keys of several ranges at once. At strict and sequential, the keys are those of one moment, unless \
--partial leaves some out. Each page of keys has its own --timeout. JSON output shows whether the whole was a snapshot.

Examples:
  latitude count
  latitude count orders/ --where /status=open --where '/total>100'";

pub(super) const EXAMPLES: &str = "\
A FIELD is a JSON pointer into a register or a map, such as /total, or '' for the whole value. Rows without a number \
there are skipped. Sums of integers are exact. Prints one `name<TAB>number` line for each result, and for --top \
`top<TAB>key<TAB>number` lines.

Examples:
  latitude aggregate orders/ --sum /total --max /total
  latitude aggregate orders/ --where /status=open --top 3 --by /total
  latitude aggregate -k likes --top 10";

/// The arguments of `latitude count`.
#[derive(Args, Debug)]
pub struct CountArgs {
    /// Read the keys with this prefix [default: all keys]
    #[arg(value_name = "PREFIX")]
    prefix: Option<String>,
    /// Start at this key (inclusive)
    #[arg(long, value_name = "KEY", conflicts_with = "prefix")]
    start: Option<String>,
    /// Stop before this key (exclusive)
    #[arg(long, value_name = "KEY", conflicts_with = "prefix")]
    end: Option<String>,
    #[command(flatten)]
    filter: FilterFlags,
    /// Leave out ranges that are unavailable: print the rest, name their keys, and exit with 1
    #[arg(long)]
    partial: bool,
    /// Read one page at one moment, or fail beyond 10000 rows or 8 MiB. At strict and sequential, `scan --all`, `count`, `aggregate` and `export` show one moment without it
    #[arg(long, conflicts_with = "partial")]
    snapshot: bool,
    #[command(flatten)]
    freshness: FreshnessFlags,
    #[command(flatten)]
    pub(super) data: DataArgs,
}

/// The arguments of `latitude aggregate`.
#[derive(Args, Debug)]
#[command(group = ArgGroup::new("reducer").required(true).multiple(true).args(["sum", "min", "max", "top"]))]
#[command(
    override_usage = "latitude aggregate [OPTIONS] [PREFIX] <--sum <FIELD>|--min <FIELD>|--max <FIELD>|--top <N>>"
)]
pub struct AggregateArgs {
    /// Add up this field
    #[arg(long, value_name = "FIELD")]
    sum: Option<String>,
    /// Find the minimum of this field
    #[arg(long, value_name = "FIELD")]
    min: Option<String>,
    /// Find the maximum of this field
    #[arg(long, value_name = "FIELD")]
    max: Option<String>,
    /// List the N keys with the highest numbers; at most 1000
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
    top: Option<u32>,
    /// Rank the keys of --top by this field [default: the whole value]
    #[arg(long, value_name = "FIELD", requires = "top")]
    by: Option<String>,
    #[command(flatten)]
    pub(super) rows: CountArgs,
}

pub(super) async fn count(
    args: CountArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let (aggregate, missing) = gather(&args, Reduce::count(), context, output).await?;
    if output.format() == Format::Text {
        output.line(&aggregate.count.to_string())?;
    }
    finish(Map::new(), &aggregate, &missing, key_form(&args.data), output)
}

pub(super) async fn run(
    args: AggregateArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let mut reduce =
        Reduce::count().top(args.top.unwrap_or(0), args.by.clone().unwrap_or_default());
    reduce = args.sum.iter().fold(reduce, Reduce::sum);
    reduce = args.min.iter().fold(reduce, Reduce::min);
    reduce = args.max.iter().fold(reduce, Reduce::max);
    let (aggregate, missing) = gather(&args.rows, reduce, context, output).await?;
    let form = key_form(&args.rows.data);
    if args.top.is_some() && args.by.is_none() && aggregate.count == 0 && aggregate.skipped > 0 {
        output.note("--top ranks whole values that are numbers: name a field with --by")?;
    }
    let (mut lines, mut object) = (vec![format!("count\t{}", aggregate.count)], Map::new());
    let results = [
        ("sum", args.sum, Some(aggregate.sum)),
        ("min", args.min, aggregate.min),
        ("max", args.max, aggregate.max),
    ];
    for (name, _, number) in results.into_iter().filter(|(_, field, _)| field.is_some()) {
        lines.push(format!("{name}\t{}", number.map_or("-".into(), |number| number.to_string())));
        object.insert(name.into(), number.map_or(Json::Null, number_json));
    }
    let mut top = Vec::new();
    for (key, number) in &aggregate.top {
        lines.push(format!("top\t{}\t{number}", form.line(key)));
        let mut ranked = Map::new();
        form.put_into(&mut ranked, key);
        ranked.insert("number".into(), number_json(*number));
        top.push(ranked);
    }
    object.extend(args.top.map(|_| ("top".into(), json!(top))));
    if output.format() == Format::Text {
        output.line(&lines.join("\n"))?;
    }
    finish(object, &aggregate, &missing, form, output)
}

async fn gather(
    args: &CountArgs,
    reduce: Reduce,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<(Aggregate, Vec<Missing>), Failure> {
    let mut session = CommandSession::of(&args.data.session)?;
    let keyspace =
        session.on(fresh(keyspace(&args.data, context)?, &args.freshness), &args.data.session);
    let [prefix, start, end] = [&args.prefix, &args.start, &args.end].map(Option::as_deref);
    let scan = args.filter.on(span_of(prefix, start, end, args.data.hex)?);
    let scan = if args.snapshot { scan.snapshot() } else { scan };
    let answer = match args.partial {
        true => keyspace.aggregate_partial(scan, reduce).await?,
        false => keyspace.aggregate(scan, reduce).await?.map(|aggregate| (aggregate, Vec::new())),
    };
    session.save()?;
    print_page_receipt(&answer, answer.value.0.snapshot, args.data.receipt, output)?;
    Ok(answer.value)
}

/// Prints the JSON object with these results, or else notes on the rows that are not included.
fn finish(
    results: Map<String, Json>,
    aggregate: &Aggregate,
    missing: &[Missing],
    form: KeyForm,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    if output.format() == Format::Text {
        note_report(aggregate, !results.is_empty(), output)?;
        missing
            .iter()
            .try_for_each(|keys| output.note(&format!("missing: {}", keys.error.message)))?;
    } else {
        let span = |keys: &Missing| {
            let mut span = Map::new();
            form.put_as(&mut span, "start", &keys.start);
            keys.end.iter().for_each(|end| form.put_as(&mut span, "end", end));
            span.insert("reason".into(), json!(keys.error.reason.name()));
            span
        };
        let mut object = Map::from_iter([("count".into(), json!(aggregate.count))]);
        object.extend(results);
        object.insert("skipped".into(), json!(aggregate.skipped));
        object.insert("incomparable".into(), json!(aggregate.incomparable));
        object.insert("warnings".into(), json!(aggregate.warnings));
        object.insert("missing".into(), missing.iter().map(span).collect());
        object.insert("snapshot".into(), json!(aggregate.snapshot));
        output.json(&object)?;
    }
    Ok(if missing.is_empty() { Exit::Success } else { Exit::No })
}

/// A number beyond the range of JSON libraries is a string.
fn number_json(number: Number) -> Json {
    let json = match number {
        Number::Integer(integer) => serde_json::Number::from_i128(integer),
        Number::Real(real) => serde_json::Number::from_f64(real),
    };
    json.map_or_else(|| json!(number.to_string()), Json::Number)
}
