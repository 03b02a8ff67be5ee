//! Starts the supervisor of a command, and sends it the lock's deadlines and the signals to forward.

use std::ffi::OsString;
use std::os::fd::AsRawFd;
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context as _;
use latitude_client::Guard;
use rustix::process::Signal;
use tokio::io::AsyncWriteExt;
use tokio::net::unix::pipe;
use tokio::process::Command;
use tokio::time::sleep;

use super::message::{Message, uptime};
use super::processes::{self, POLL};
use crate::context::{Context, Mode};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::{Format, Output};
use crate::signals::StopSignals;

/// Runs a command under a lock. Returns when the command and all its children are gone.
pub(super) async fn run(
    name: &str,
    command: &[OsString],
    guard: &Guard,
    signals: &mut StopSignals,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    // The supervisor opens the pipe by its path, so the command inherits no descriptor of it.
    let (mut sender, receiver) = pipe::pipe().context("a pipe cannot be created")?;
    let path = format!("/proc/{}/fd/{}", std::process::id(), receiver.as_raw_fd());
    let mut sent = held_until(guard);
    let format = if output.format() == Format::Json { "json" } else { "text" };
    output.flush()?;
    // This path still names the running program after an upgrade has replaced its file.
    let mut supervisor = Command::new("/proc/self/exe")
        .arg0("latitude")
        .args(["supervise", "--output", format, &path, &sent.as_millis().to_string(), "--"])
        .args(command)
        .env("LATITUDE_LOCK", name)
        .env("LATITUDE_FENCE", guard.fence().to_string())
        // The stdin of a script has its next lines.
        .stdin(if context.mode() == Mode::Script { Stdio::null() } else { Stdio::inherit() })
        .spawn()
        .context("the supervisor of the command cannot be started")?;
    let mut lost = None;
    let status = loop {
        let message = tokio::select! {
            status = supervisor.wait() => break status,
            signal = signals.next() => match signal == Signal::INT {
                true => Message::Interrupt,
                false => Message::Terminate,
            },
            error = guard.lost(), if lost.is_none() => {
                lost = Some(error);
                Message::HeldUntil(Duration::ZERO)
            }
            () = sleep(POLL), if lost.is_none() => match held_until(guard) {
                // Only a renewal moves the deadline that far.
                until if until > sent + POLL && guard.is_held() => {
                    sent = until;
                    Message::HeldUntil(until)
                }
                _ => continue,
            },
        };
        // This cannot fail while `receiver` is open.
        let _ = sender.write_all(format!("{message}\n").as_bytes()).await;
    };
    let status = status.context("the supervisor of the command cannot be awaited")?;
    if let Some(error) = lost {
        // The exit code matters more than a closed stderr.
        let _ = output.note(&error.message);
    }
    if let Some(code) = status.code() {
        return Ok(Exit::of_command(code));
    }
    // The supervisor was killed, and this process has adopted its children.
    processes::kill_all().await;
    Ok(Exit::of_signal(status.signal().unwrap_or_default()))
}

fn held_until(guard: &Guard) -> Duration {
    // The clock is read first, so that a pause between the two readings gives an earlier deadline.
    uptime() + guard.remaining()
}
