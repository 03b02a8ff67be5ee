//! `latitude add`: adds to a counter, or to the integer in a register.

use clap::Args;
use latitude_client::{AddOutcome, Added, Answer};
use serde_json::{Map, Value as Json, json};

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::data::{DataArgs, key_form, keyspace};
use crate::flags::session::{CommandSession, DurabilityFlags, durable};
use crate::flags::ttl::TtlFlag;
use crate::output::receipt::{print_json, print_receipt};
use crate::output::value::KeyForm;
use crate::output::{Format, Output};
use crate::text;

pub(super) const EXAMPLES: &str = "\
Prints the new sum. A causal or eventual add does not know the sum, and prints its version instead. If the new sum \
would violate --min or --max, the command adds nothing, prints the current sum and exits with 1.

A register must hold a decimal integer, or be absent. Its add is strict or sequential, and keeps the expiry unless you give --ttl.

Examples:
  latitude add visits 1
  latitude add likes 3 --keyspace counters
  latitude add stock -1 --min 0 --keyspace counters
  latitude add seats 2 --max 40 --keyspace counters";

/// The arguments of `latitude add`.
#[derive(Args, Debug)]
pub struct AddArgs {
    /// The key, 1 to 4096 bytes
    #[arg(value_name = "KEY")]
    key: String,
    /// The amount to add; a negative amount subtracts
    #[arg(value_name = "AMOUNT", allow_negative_numbers = true)]
    amount: i64,
    /// Add only if the new sum is at least SUM. Always writes through the Raft log
    #[arg(long, value_name = "SUM", allow_negative_numbers = true)]
    min: Option<i64>,
    /// Add only if the new sum is at most SUM. Always writes through the Raft log
    #[arg(long, value_name = "SUM", allow_negative_numbers = true)]
    max: Option<i64>,
    #[command(flatten)]
    ttl: TtlFlag,
    #[command(flatten)]
    durability: DurabilityFlags,
    #[command(flatten)]
    pub(super) data: DataArgs,
}

pub(super) async fn run(
    args: AddArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let AddArgs { amount, min, max, data, .. } = &args;
    let key = text::key(&args.key, data.hex)?;
    let mut session = CommandSession::of(&data.session)?;
    let keyspace = durable(keyspace(data, context)?, &args.durability);
    let keyspace = session.on(args.ttl.on(keyspace), &data.session);
    let answer = if min.is_none() && max.is_none() {
        keyspace.add(&key, *amount).await?.map(AddOutcome::Applied)
    } else {
        keyspace.add_within(&key, *amount, *min, *max).await?
    };
    let saved = session.save();
    match output.format() {
        Format::Json => {
            let outcome = add_json(key_form(data), &key, &answer.value);
            print_json(outcome, &answer, data.receipt.is_wanted(), output)?;
        }
        Format::Text => print_added(&answer, &args, output)?,
    }
    saved?;
    Ok(if answer.value.is_applied() { Exit::Success } else { Exit::No })
}

fn print_added(
    answer: &Answer<AddOutcome>,
    args: &AddArgs,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    match answer.value {
        AddOutcome::Applied(Added { sum: Some(sum), .. }) => output.line(&sum.to_string())?,
        AddOutcome::Applied(Added { sum: None, version }) => output.line(&version.to_string())?,
        AddOutcome::OutOfBounds { found } => {
            output.line(&found.to_string())?;
            output.note(&not_added(found, args.amount, args.min, args.max))?;
        }
    }
    print_receipt(answer, args.data.receipt, output)
}

/// Names the bound that adding `amount` to `sum` would violate.
fn not_added(sum: i64, amount: i64, min: Option<i64>, max: Option<i64>) -> String {
    let is_below = |min: i64| i128::from(sum) + i128::from(amount) < i128::from(min);
    let violation = match (min, max) {
        (Some(min), _) if is_below(min) => format!("below the minimum {min}"),
        (_, Some(max)) => format!("above the maximum {max}"),
        // Until level 10 is enabled, a sum beyond 64 bits is reported as the limit, which may hide the violation.
        (_, None) => "below the minimum".to_string(),
    };
    let sign = if amount < 0 { '-' } else { '+' };
    format!("not added: {sum} {sign} {} is {violation}", amount.unsigned_abs())
}

/// The outcome of an add as JSON.
fn add_json(form: KeyForm, key: &[u8], outcome: &AddOutcome) -> Json {
    let mut object = Map::new();
    form.put_into(&mut object, key);
    object.insert("applied".to_string(), json!(outcome.is_applied()));
    match outcome {
        AddOutcome::Applied(Added { version, sum }) => {
            object.insert("sum".to_string(), json!(sum));
            object.insert("version".to_string(), json!(version.to_string()));
        }
        AddOutcome::OutOfBounds { found } => {
            object.insert("sum".to_string(), json!(found));
        }
    }
    Json::Object(object)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::value::tests::version;

    #[test]
    fn a_rejected_add_shows_the_arithmetic_and_the_violated_bound() {
        assert_eq!(not_added(3, -4, Some(0), Some(9)), "not added: 3 - 4 is below the minimum 0");
        assert_eq!(not_added(8, 2, Some(0), Some(9)), "not added: 8 + 2 is above the maximum 9");
        assert_eq!(not_added(15, -4, None, Some(9)), "not added: 15 - 4 is above the maximum 9");
        assert!(not_added(-1, i64::MIN, Some(0), None).ends_with("808 is below the minimum 0"));
    }

    #[test]
    fn an_add_names_the_sum_written_or_found() {
        let added = AddOutcome::Applied(Added { version: version(), sum: Some(4) });
        assert_eq!(
            add_json(KeyForm::Text, b"k", &added).to_string(),
            r#"{"key":"k","applied":true,"sum":4,"version":"70.0@n1#3"}"#
        );
        let refused = AddOutcome::OutOfBounds { found: 9 };
        assert_eq!(
            add_json(KeyForm::Text, b"k", &refused).to_string(),
            r#"{"key":"k","applied":false,"sum":9}"#
        );
    }
}
