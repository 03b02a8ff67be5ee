//! `latitude admin purge`: erases deleted data from the files of all nodes.

use std::time::Duration;

use clap::Args;
use latitude_client::Admin;
use latitude_client::wire::{PurgeReply, PurgeRequest, PurgeResult};
use latitude_types::{Error, NodeId, Reason};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::{Format, Output};
use crate::text::date;
use crate::units::duration;

/// The pause between two polls grows, because the access log has a line for each.
const PAUSE: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(5));
/// A node that has just started may refuse calls for a moment, but a wrong address must not take an hour.
const FIRST_REPLY_MAX: Duration = Duration::from_secs(10);
const WAIT_DEFAULT: Duration = Duration::from_secs(3600);

/// The arguments of `latitude admin purge`.
#[derive(Args, Debug)]
pub(crate) struct PurgeArgs {
    /// Purge only this keyspace and the dropped ones, which rewrites fewer files
    #[arg(long, short, value_name = "NAME", conflicts_with = "status")]
    keyspace: Option<String>,
    /// Report on the latest purge instead of starting one
    #[arg(long)]
    status: bool,
    /// How long to wait for the end of the purge [default: 1h, and 0s with --status]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    wait: Option<Duration>,
}

pub(super) async fn run(
    args: PurgeArgs,
    admin: &Admin,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let PurgeArgs { keyspace, status, wait } = args;
    // An unset variable in a script must not rewrite every keyspace.
    if keyspace.as_deref() == Some("") {
        return Err(Failure::Usage(
            "--keyspace is empty: name a keyspace, or omit the option".into(),
        ));
    }
    let (began, wait) =
        (Instant::now(), wait.unwrap_or(if status { Duration::ZERO } else { WAIT_DEFAULT }));
    let request = PurgeRequest { keyspace: keyspace.unwrap_or_default(), status_only: status };
    let mut reply = loop {
        match admin.purge(request.clone()).await {
            Err(error) if error.is_retryable() && began.elapsed() < wait.min(FIRST_REPLY_MAX) => {
                sleep(PAUSE.0).await
            }
            reply => break reply?,
        }
    };
    let (number, mut reported) = (reply.number, String::new());
    if number == 0 {
        return Err(Failure::Usage(
            "the cluster has had no purge: start one with `latitude admin purge`".into(),
        ));
    }
    if !status {
        output.note("The purge continues if you interrupt this command.")?;
    }
    loop {
        match &reply.finished {
            Some(result) if result.number == number => return print(result, output),
            Some(result) if result.number > number => {
                let message =
                    "a later purge has replaced the result of this one: repeat the command";
                return Err(Error::new(Reason::DeadlineExceeded, message).with_remedy().into());
            }
            _ => {}
        }
        let state = describe(&reply, number);
        if began.elapsed() >= wait {
            let message = format!(
                "the purge has not ended, and continues: follow it with `latitude admin purge --status --wait 1h`. {state}"
            );
            return Err(Error::new(Reason::DeadlineExceeded, message).with_remedy().into());
        }
        if state != reported {
            output.note(&state)?;
            reported = state;
        }
        sleep((began.elapsed() / 20).clamp(PAUSE.0, PAUSE.1)).await;
        match admin.purge(PurgeRequest { status_only: true, ..PurgeRequest::default() }).await {
            Ok(next) => reply = next,
            // The purge outlasts restarts and elections, and so must this command.
            Err(error) if error.is_retryable() || error.may_have_applied() => {
                reply.waits_for = vec![error.message]
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// The progress of the purge with this number.
fn describe(reply: &PurgeReply, number: u64) -> String {
    let is_next = reply.finished.as_ref().map_or(0, |result| result.number) + 1 == number;
    let step = match reply.step {
        0 => "Starting".into(),
        step if is_next => format!("Step {step} of 5"),
        step => format!("An earlier purge is at step {step} of 5"),
    };
    match reply.waits_for.is_empty() {
        true => format!("{step}."),
        false => format!("{step}. Waiting: {}.", reply.waits_for.join("; ")),
    }
}

fn print(result: &PurgeResult, output: &mut Output<'_>) -> Result<Exit, Failure> {
    let PurgeResult { keyspace, stores, remains, removed_nodes, .. } = result;
    let (before, exit) =
        (date(result.called_unix_ms), if remains.is_empty() { Exit::Success } else { Exit::No });
    if output.format() == Format::Json {
        let keyspace = (!keyspace.is_empty()).then_some(keyspace);
        output.json(&json!({
            "deleted_before": before, "keyspace": keyspace, "stores": stores, "remains": remains, "removed_nodes": removed_nodes,
        }))?;
        return Ok(exit);
    }
    let subject =
        if *stores == 1 { "1 store holds".into() } else { format!("{stores} stores hold") };
    let scope = if keyspace.is_empty() { String::new() } else { format!(" from {keyspace}") };
    let end = if remains.is_empty() { "." } else { ", except perhaps in these places:" };
    output.line(&format!("{subject} nothing that was deleted{scope} before {before}{end}"))?;
    remains.iter().try_for_each(|place| output.line(&format!("- {place}")))?;
    if !remains.is_empty() {
        output.line("Clear them, and purge again.")?;
    }
    if !removed_nodes.is_empty() {
        let nodes = Vec::from_iter(removed_nodes.iter().map(|node| NodeId(*node).to_string()));
        output
            .line(&format!("No purge reaches the disks of removed nodes: {}.", nodes.join(", ")))?;
    }
    Ok(exit)
}
