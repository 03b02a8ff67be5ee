//! `latitude limit`: takes tokens from a shared rate limit.

use clap::{Args, Subcommand, value_parser};
use latitude_client::{Rate, wire};
use serde_json::json;

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::{ConnectArgs, OutputArgs};
use crate::output::{Format, Output};
use crate::units::{ByteCount, duration};

pub(super) const EXAMPLES: &str = "\
Calls with the same keyspace, key, rate and burst share one token bucket across all nodes. The exit code is 0 if the \
tokens were taken, and 1 if not.

Examples:
  latitude limit take api/ada --rate 100/s --burst 20
  latitude limit take login/ada --rate 5/15m
  latitude limit take mail --rate 1000/h --tokens 25 --output json";

/// The arguments of `latitude limit`.
#[derive(Args, Debug)]
pub struct LimitArgs {
    #[command(subcommand)]
    command: LimitCommand,
    /// The keyspace of the limit. The user needs write permission for KEY in it
    #[arg(
        long,
        short,
        value_name = "NAME",
        env = "LATITUDE_KEYSPACE",
        default_value = "default",
        global = true
    )]
    keyspace: String,
    #[command(flatten)]
    pub(super) output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// The subcommands of `latitude limit`.
#[derive(Subcommand, Debug)]
enum LimitCommand {
    /// Take tokens if enough are available
    #[command(after_help = EXAMPLES)]
    Take(TakeArgs),
}

/// The arguments of `latitude limit take`.
#[derive(Args, Debug)]
struct TakeArgs {
    /// The name of the limit
    #[arg(value_name = "KEY")]
    name: String,
    /// The refill rate, such as 100/s or 5/15m
    #[arg(long, value_name = "RATE", value_parser = rate)]
    rate: Rate,
    /// The capacity of the bucket [default: the count in --rate]
    #[arg(long, value_name = "COUNT")]
    burst: Option<u64>,
    /// The number of tokens to take. The command takes all of them or none
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = value_parser!(u64).range(1..))]
    tokens: u64,
}

pub(super) async fn run(
    args: LimitArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let LimitCommand::Take(TakeArgs { name, rate, burst, tokens }) = args.command;
    let rate = Rate::new(rate.count(), rate.period(), burst.unwrap_or(rate.burst()))?;
    let keyspace = context.client(&args.connect)?.keyspace(args.keyspace);
    let wire::TakeReply { allowed, retry_after_ms, remaining, reset_after_ms } =
        keyspace.take_tokens(name, rate, tokens).await?.into();
    match output.format() {
        Format::Text if allowed => {
            output.line(&format!("allowed: {remaining} of {} left", rate.burst()))?
        }
        Format::Text => output
            .line(&format!("refused: try again in {:.3} s", retry_after_ms as f64 / 1000.0))?,
        Format::Json => output.json(&json!({
            "allowed": allowed,
            "limit": rate.burst(),
            "remaining": remaining,
            "retry_after_ms": retry_after_ms,
            "reset_after_ms": reset_after_ms,
        }))?,
    }
    Ok(if allowed { Exit::Success } else { Exit::No })
}

/// Parses a rate. Its burst equals its count.
fn rate(text: &str) -> Result<Rate, String> {
    let malformed =
        || "write COUNT/TIME with a time of up to 24h, like 100/s, 5/15m or 10MiB/s".to_string();
    let (count, period) = text.split_once('/').ok_or_else(malformed)?;
    let ByteCount(count) = count.parse().map_err(|_| malformed())?;
    let one = if period.starts_with(char::is_alphabetic) { "1" } else { "" };
    let period = duration(&format!("{one}{period}")).map_err(|_| malformed())?;
    Rate::new(count, period, count).map_err(|error| error.message)
}

/// Parses a rate, or `none`.
pub(super) fn rate_or_none(text: &str) -> Result<wire::Rate, String> {
    if text == "none" { Ok(wire::Rate::default()) } else { rate(text).map(Into::into) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_read_as_they_are_printed() {
        for text in ["100/s", "5/15m", "1/24h", "7/250ms"] {
            assert_eq!(rate(text).unwrap().to_string(), text);
        }
        assert_eq!(rate("1KiB/s"), Ok(Rate::per_second(1024, 1024)));
        for text in ["", "100", "0/s", "1/0s", "1/", "1/5", "-1/s", "1/25h", "2TiB/s", "1.5/s"] {
            assert!(rate(text).is_err(), "{text}");
        }
    }
}
