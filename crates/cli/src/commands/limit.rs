//! Rate limits: `limit take`.

use latitude_client::{Rate, wire};
use serde_json::json;

use super::Context;
use crate::args::{LimitArgs, LimitCommand, TakeArgs};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::{Format, Output};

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
