//! `latitude lock`: holds a lock, and runs a command under it.

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use clap::Args;
use latitude_client::{Guard, Keyspace};
use latitude_types::{Error, Reason};
use serde_json::json;
use tokio::time::{Instant, sleep_until, timeout};

use crate::context::{Context, Mode};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::{ConnectArgs, OutputArgs};
use crate::message::excerpt;
use crate::output::{Format, Output};
use crate::signals::{FORWARDED, StopSignals};
use crate::supervisor::{self, Child, Lock};
use crate::text;
use crate::units::Lifetime;

pub(super) const EXAMPLES: &str = "\
Waits for the lock, runs the command, releases the lock, and exits with the command's exit code. The command runs \
without a shell. It gets the lock's name in LATITUDE_LOCK, and in LATITUDE_FENCE a number that is higher for each new \
holder. SIGINT, SIGTERM, SIGHUP, SIGQUIT, SIGUSR1 and SIGUSR2 are forwarded to it. \
Processes that it leaves behind are stopped before the release.

If the lock cannot be renewed, the command and its children get SIGTERM and then SIGKILL, both before the lock \
expires, and the exit code is 125. They are also stopped if `latitude lock` is killed. If the lock is not free within \
--wait, the exit code is 1.

Without a command, prints the fence and holds the lock until Ctrl-C.

Examples:
  latitude lock job-7 --ttl 10s -- ./run.sh
  latitude lock backup --no-wait -- tar czf backup.tgz data
  latitude lock deploy --wait 5m";

/// The time that the first request gets even if `--wait` is shorter.
const REQUEST_TIME_MIN: Duration = Duration::from_secs(2);

/// The arguments of `latitude lock`.
#[derive(Args, Debug)]
pub struct LockArgs {
    /// The name of the lock, 1 to 4096 bytes
    #[arg(value_name = "NAME")]
    name: String,
    #[command(flatten)]
    pub(super) hold: HoldArgs,
}

/// The arguments that `lock` and `elect` share.
#[derive(Args, Debug)]
pub(super) struct HoldArgs {
    /// The time after which the lock is free if its holder stops renewing it; at least 3s
    #[arg(long, value_name = "DURATION", default_value = "10s", allow_hyphen_values = true)]
    ttl: Lifetime,
    /// Give up if the lock is not free within this time [default: wait forever]
    #[arg(long, value_name = "DURATION")]
    wait: Option<Lifetime>,
    /// Give up if the lock is not free now
    #[arg(long, conflicts_with = "wait")]
    no_wait: bool,
    // It has another id than other commands' --keyspace, so the URL and the shell do not change its default.
    // Clients with different defaults would each hold their own lock.
    /// The keyspace of the lock, which must be log-only. LATITUDE_KEYSPACE, --url and `use` do not change it
    #[arg(long = "keyspace", short = 'k', value_name = "NAME", default_value = "locks")]
    lock_keyspace: String,
    /// The command to run, and its arguments
    #[arg(value_name = "COMMAND", last = true)]
    command: Vec<OsString>,
    #[command(flatten)]
    pub(super) output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl HoldArgs {
    pub(super) fn keyspace(&self, context: &Context) -> Result<Keyspace, Failure> {
        Ok(context.client(&self.connect)?.keyspace(&self.lock_keyspace))
    }

    pub(super) fn timeout(&self) -> Duration {
        self.connect.timeout
    }
}

pub(super) async fn run(
    args: LockArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    hold(&args.name, Bytes::new(), &args.hold, context, output).await
}

/// Takes the lock with this value, and holds it until the command ends or, without a command, until a signal.
pub(super) async fn hold(
    name: &str,
    value: Bytes,
    args: &HoldArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    text::key(name, false)?;
    if !args.command.is_empty() {
        supervisor::adopt_orphans()?;
    }
    let keyspace = args.keyspace(context)?;
    let mut signals = StopSignals::listen_to(&FORWARDED, context.mode())?;
    let guard = tokio::select! {
        guard = acquire(&keyspace, name, value, args, output) => guard?,
        signal = signals.next() => return Ok(Exit::of_signal(signal.as_raw())),
    };
    let Some(guard) = guard else {
        output.note(&format!("not acquired: another client holds {}", excerpt(name.as_bytes())))?;
        return Ok(Exit::No);
    };
    let done = if args.command.is_empty() {
        hold_until_signal(name, &guard, &mut signals, output).await
    } else {
        run_command(name, &args.command, &guard, &mut signals, context, output).await
    };
    // After the guard's time, the lock is about to expire anyway.
    if guard.is_held()
        && let Ok(Err(error)) = timeout(guard.remaining(), guard.release()).await
    {
        // The exit code of the command matters more than a closed stderr.
        let _ =
            output.note(&format!("warning: the lock was not released, and will expire: {error}"));
    }
    done
}

/// Returns `None` if the lock is still held by another client when the wait is over.
async fn acquire(
    keyspace: &Keyspace,
    name: &str,
    value: Bytes,
    args: &HoldArgs,
    output: &mut Output<'_>,
) -> Result<Option<Guard>, Failure> {
    let gives_up = Instant::now() + args.wait.map_or(Duration::ZERO, |wait| wait.0);
    let attempt =
        |limit| Box::pin(keyspace.try_campaign_within(name, value.clone(), args.ttl.0, limit));
    let limit = args.wait.map_or(Duration::MAX, |wait| wait.0.max(REQUEST_TIME_MIN));
    let began = Instant::now();
    let guard = attempt(limit).await.map_err(|error| {
        if began.elapsed() < limit {
            return error;
        }
        // Scripts rely on exit code 4 here, whatever the cause is.
        let message = format!(
            "the request for the lock got no reply within --wait: if it was granted, the lock expires after its \
             TTL; the last error was {}: {}",
            error.reason.name(),
            error.message
        );
        Error::unknown(Reason::DeadlineExceeded, message)
    })?;
    if guard.is_some() || args.no_wait {
        return Ok(guard);
    }
    output.note(&format!("waiting: another client holds {}", excerpt(name.as_bytes())))?;
    tokio::select! {
        guard = Box::pin(keyspace.campaign(name, value.clone(), args.ttl.0)) => return Ok(Some(guard?)),
        () = sleep_until(gives_up), if args.wait.is_some() => {}
    }
    // The wait continues through failures, so only a new request shows whether the holder is still the obstacle.
    attempt(REQUEST_TIME_MIN).await.or_else(|error| {
        output.note(&format!("warning: the last request for the lock failed: {error}"))?;
        Ok(None)
    })
}

/// Returns when the command and all its children are gone.
async fn run_command(
    name: &str,
    words: &[OsString],
    guard: &Guard,
    signals: &mut StopSignals,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    output.flush()?;
    let lock = Lock { name, remaining: &|| guard.remaining() };
    // The stdin of a script has its next lines.
    let stdin = if context.mode() == Mode::Script { Stdio::null() } else { Stdio::inherit() };
    let child =
        Child::spawn(words, Some(lock), supervisor::Orphans::Stop, output.format(), |command| {
            command
                .env("LATITUDE_LOCK", name)
                .env("LATITUDE_FENCE", guard.fence().to_string())
                .stdin(stdin)
        });
    let mut child = child.context("the supervisor of the command cannot be started")?;
    let status = loop {
        tokio::select! {
            status = child.wait() => break status,
            signal = signals.next() => child.forward(signal),
        }
    };
    if !guard.is_held() {
        // The exit code matters more than a closed stderr.
        let _ = output.note(&guard.lost().await.message);
    }
    let status = status.context("the supervisor of the command cannot be awaited")?;
    // The supervisor reports a killed command with an exit code, so this signal has killed the supervisor itself.
    if let Some(signal) = status.signal() {
        let _ = output.note(&format!(
            "error: the supervisor of the command was killed by signal {signal}, so the command was killed too"
        ));
    }
    Ok(Exit::of_status(status))
}

async fn hold_until_signal(
    name: &str,
    guard: &Guard,
    signals: &mut StopSignals,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    // A string, because many JSON parsers round a number of 64 bits.
    let fence = guard.fence().to_string();
    match output.format() {
        Format::Text => output.line(&fence)?,
        Format::Json => output.json(&json!({ "name": name, "fence": fence }))?,
    }
    output.flush()?;
    tokio::select! {
        biased;
        error = guard.lost() => Err(Error::new(Reason::LockLost, error.message).into()),
        _ = signals.next() => Ok(Exit::Success),
    }
}
