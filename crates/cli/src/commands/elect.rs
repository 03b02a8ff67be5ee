//! `latitude elect`: campaigns to be a leader, or follows the leader.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use clap::Args;
use latitude_client::Leader;
use latitude_types::{Error, Reason};
use serde_json::{Map, json};
use tokio::time::{Instant, timeout};

use super::lock::{HoldArgs, hold};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::value::put_bytes;
use crate::output::{Format, Output};
use crate::signals::{self, StopSignals};
use crate::text::{self, one_line};

pub(super) const EXAMPLES: &str = "\
An election is a lock with a value, such as the leader's address. The command waits until it is the leader, and then \
works like `latitude lock`: it runs the command, or prints the fence and leads until Ctrl-C.

With --observe it prints the current leader and each later one as `fence<TAB>value`, or `none` while there is no \
leader. Without a quorum it prints `stalled` on stderr, and exits with 3 if it has no first line within --timeout.

Examples:
  latitude elect scheduler 10.0.0.7:8080 -- ./scheduler
  latitude elect scheduler 10.0.0.7:8080 --ttl 5s
  latitude elect scheduler --observe
  latitude elect scheduler --observe --count 1";

/// The arguments of `latitude elect`.
#[derive(Args, Debug)]
pub struct ElectArgs {
    /// The name of the election, 1 to 4096 bytes
    #[arg(value_name = "NAME")]
    name: String,
    /// The value that observers see while this client leads
    #[arg(value_name = "VALUE", required_unless_present = "observe")]
    value: Option<OsString>,
    /// Follow the leader instead of campaigning
    #[arg(long, conflicts_with_all = ["value", "command", "ttl", "wait", "no_wait"])]
    observe: bool,
    /// With --observe: exit after N lines
    #[arg(long, value_name = "N", conflicts_with = "value")]
    count: Option<u64>,
    #[command(flatten)]
    pub(super) hold: HoldArgs,
}

pub(super) async fn run(
    args: ElectArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    if let Some(value) = args.value {
        return hold(&args.name, value.into_vec().into(), &args.hold, context, output).await;
    }
    let key = text::key(&args.name, false)?;
    let keyspace = args.hold.keyspace(context)?;
    let mut signals = StopSignals::listen(context)?;
    signals::exit_if_stuck(context)?;
    let (started, limit) = (Instant::now(), args.hold.timeout());
    let observe = async {
        let mut observer = keyspace.observe(key).await?;
        for line in 0..args.count.unwrap_or(u64::MAX) {
            let next = observer.next_with(|is_stalled| {
                // The lines on stdout matter more than a closed stderr.
                let _ = output.note(stalled_note(is_stalled));
            });
            let leader = if line == 0 {
                let left = limit.saturating_sub(started.elapsed());
                timeout(left, next).await.map_err(|_| {
                    let message = format!("the election's state is still unknown after {limit:?}");
                    Error::new(Reason::DeadlineExceeded, message)
                })?
            } else {
                next.await
            };
            print_leader(&args.name, leader?, output)?;
        }
        Ok(Exit::Success)
    };
    tokio::select! {
        done = Box::pin(observe) => done,
        _ = signals.next() => Ok(Exit::Success),
    }
}

fn stalled_note(is_stalled: bool) -> &'static str {
    if is_stalled {
        "stalled: no quorum is reachable, so the leader may have changed; changes follow later"
    } else {
        "resumed: the election is followed again"
    }
}

fn print_leader(
    name: &str,
    leader: Option<Leader>,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    match (output.format(), leader) {
        (Format::Text, Some(Leader { fence, value, .. })) => {
            output.line(&format!("{fence}\t{}", one_line(&value)))?;
        }
        (Format::Text, None) => output.line("none")?,
        (Format::Json, leader) => {
            let mut object = Map::new();
            object.insert("name".to_string(), json!(name));
            object.insert("found".to_string(), json!(leader.is_some()));
            if let Some(Leader { fence, value, .. }) = leader {
                object.insert("fence".to_string(), json!(fence.to_string()));
                put_bytes(&mut object, "value", &value);
            }
            output.json(&object)?;
        }
    }
    Ok(output.flush()?)
}
