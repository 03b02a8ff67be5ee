//! `latitude admin keyspace merge` and `latitude admin range merge`.

use std::time::Duration;

use clap::Args;
use latitude_client::Admin;
use latitude_client::wire::{MergeRangesReply, MergeRangesRequest};
use latitude_types::{Error, RangeId, Reason};
use serde_json::json;
use tokio::time::Instant;

use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::{Format, Output};
use crate::text::parse_range;
use crate::units::duration;

/// The arguments of `latitude admin keyspace merge`.
#[derive(Args, Debug)]
pub(crate) struct MergeKeyspaceArgs {
    /// The keyspace
    #[arg(value_name = "NAME")]
    name: String,
    /// Show how many ranges would remain, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// How long to keep merging. The last round may take a few seconds more
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration)]
    wait: Duration,
}

/// The arguments of `latitude admin range merge`.
#[derive(Args, Debug)]
pub(crate) struct MergeRangeArgs {
    /// The ID of the range with the lower keys, such as r7; see `latitude admin ranges`
    #[arg(value_name = "RANGE", value_parser = parse_range)]
    range: RangeId,
    /// How long to wait for the merge, and for the moves before it
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration)]
    wait: Duration,
}

pub(super) async fn keyspace(
    args: MergeKeyspaceArgs,
    admin: &Admin,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let MergeKeyspaceArgs { name, dry_run, wait } = args;
    let request = MergeRangesRequest { keyspace: name.clone(), range_id: 0, dry_run };
    let MergeRangesReply { merged, ranges, kept, .. } = merge(request, wait, admin, output).await?;
    let before = ranges + merged;
    if output.format() == Format::Json {
        let kept: Vec<_> = kept
            .iter()
            .map(|kept| json!({ "bounds": kept.bounds, "reason": kept.reason }))
            .collect();
        output.json(&json!({ "keyspace": name, "before": before, "ranges": ranges, "dry_run": dry_run, "kept": kept }))?;
        return Ok(Exit::Success);
    }
    output.line(&match merged {
        0 if ranges == 1 => format!("Nothing to merge: {name} has one range."),
        0 => format!("Nothing to merge: {name} keeps its {ranges} ranges."),
        _ if dry_run => format!("Would merge the {before} ranges of {name} into {ranges}."),
        _ => format!("Merged the {before} ranges of {name} into {ranges}."),
    })?;
    for kept in kept {
        let subject =
            if kept.bounds == 1 { "pair of neighbours stays" } else { "pairs of neighbours stay" };
        output.line(&format!("{} {subject} apart: {}.", kept.bounds, kept.reason))?;
    }
    Ok(Exit::Success)
}

pub(super) async fn range(
    args: MergeRangeArgs,
    admin: &Admin,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let MergeRangeArgs { range, wait } = args;
    if range.0 == 0 {
        return Err(Failure::Usage(format!(
            "there is no range {range}: see `latitude admin ranges`"
        )));
    }
    let request = MergeRangesRequest { range_id: range.0, ..MergeRangesRequest::default() };
    let MergeRangesReply { range_id, merged, .. } = merge(request, wait, admin, output).await?;
    let into = RangeId(range_id);
    match output.format() {
        Format::Text if merged == 0 => {
            output.line(&format!("{range} has already merged into {into}."))?;
        }
        Format::Text => output.line(&format!("Merged {range} and the next range into {into}."))?,
        Format::Json => {
            output.json(&json!({ "range": range, "into": into, "merged": merged > 0 }))?
        }
    }
    Ok(Exit::Success)
}

/// Repeats the call until nothing is left to merge. Returns its last reply, with the merges of all calls.
async fn merge(
    request: MergeRangesRequest,
    wait: Duration,
    admin: &Admin,
    output: &mut Output<'_>,
) -> Result<MergeRangesReply, Failure> {
    let (began, mut merged, mut reported) = (Instant::now(), 0, String::new());
    loop {
        let reply = admin.merge_ranges(request.clone()).await?;
        merged += reply.merged;
        if !reply.has_more {
            return Ok(MergeRangesReply { merged, ..reply });
        }
        let state = match reply.merged {
            0 => format!("Waiting: {}.", reply.waits_for),
            _ => format!("{} of {} ranges remain.", reply.ranges, reply.ranges + merged),
        };
        if began.elapsed() >= wait {
            let message = format!(
                "the merges did not finish within --wait: repeat the command to continue. {state}"
            );
            return Err(Error::new(Reason::DeadlineExceeded, message).with_remedy().into());
        }
        if state != reported {
            output.note(&state)?;
            reported = state;
        }
    }
}
