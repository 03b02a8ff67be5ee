//! The hidden command `latitude supervise`: runs the command of `lock`, `elect`, `consume` or `update`, and stops it in time.
//!
//! ```text
//!   parent ── deadlines and signals, on a pipe ─▶ supervisor ─▶ command ─▶ its children
//!
//!   last renewal ───────────────────────── SIGTERM ──────── SIGKILL ──── deadline
//!   time left, of the guard's whole time:  1/4, at most 10 s   1/10, at most 1 s
//! ```
//!
//! It is a process of its own, so that the command also stops if the parent is killed or paused. It creates no process
//! group, so terminals and pipelines work as without it. If both are killed, Linux kills the command, but not its children.

mod child;
mod forwarding;
mod message;
mod processes;

use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, ValueEnum};
use latitude_types::{Error, Reason};
use rustix::process::{Pid, Signal, WaitStatus};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::unix::pipe;
use tokio::time::sleep;

pub(crate) use self::child::{Child, Lock};
use self::forwarding::Forwarding;
use self::message::{Message, uptime};
use self::processes::POLL;
pub(crate) use self::processes::{adopt_orphans, has_proc};
use crate::context::Mode;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::OutputArgs;
use crate::message::excerpt;
use crate::output::Output;
use crate::program::is_executable;
use crate::signals::{self, FORWARDED, StopSignals};

/// The longest time between SIGTERM and SIGKILL for a command that its parent cancels.
const CANCEL_GRACE: Duration = Duration::from_secs(2);

/// Whether to stop or keep the processes that a command leaves running when it exits.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Orphans {
    /// They must not outlast the lock of `lock` or `elect`.
    Stop,
    /// A handler may start a service.
    Keep,
}

/// The arguments of `latitude supervise`.
#[derive(Args, Debug)]
pub struct SuperviseArgs {
    /// The pipe with the messages of the parent
    #[arg(value_name = "PIPE")]
    pipe: PathBuf,
    /// The first deadline, in milliseconds since the machine started
    #[arg(value_name = "DEADLINE")]
    deadline_ms: u64,
    /// The name of the lock, for messages
    #[arg(long, value_name = "NAME")]
    lock: Option<String>,
    /// Whether to stop the processes that the command leaves behind
    #[arg(long, value_name = "ACTION")]
    orphans: Orphans,
    /// The command to run, and its arguments
    #[arg(value_name = "COMMAND", last = true, required = true)]
    command: Vec<OsString>,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

/// The times at which the command gets its signals, as [`uptime`].
#[derive(Debug, Default)]
struct Schedule {
    deadline: Duration,
    /// The longest time that was ever left. It approaches the guard's whole time.
    longest: Duration,
}

impl Schedule {
    fn set(&mut self, deadline: Duration, now: Duration) {
        self.deadline = deadline;
        self.longest = self.longest.max(deadline.saturating_sub(now));
    }

    fn terminate_at(&self) -> Duration {
        self.deadline.saturating_sub((self.longest / 4).min(Duration::from_secs(10)))
    }

    fn kill_at(&self) -> Duration {
        self.deadline.saturating_sub((self.longest / 10).min(Duration::from_secs(1)))
    }

    /// The time between SIGTERM and SIGKILL.
    fn grace(&self) -> Duration {
        self.kill_at() - self.terminate_at()
    }
}

pub(crate) async fn run(args: SuperviseArgs, output: &mut Output<'_>) -> Result<Exit, Failure> {
    adopt_orphans()?;
    let pipe = pipe::OpenOptions::new().open_receiver(&args.pipe);
    let pipe = pipe.context("the pipe from the parent process cannot be opened")?;
    // These may be sent to the whole group, and this process must outlast the others.
    let received = StopSignals::listen_to(&FORWARDED, Mode::CommandLine)?;
    drop(StopSignals::listen_to(&[Signal::TSTP, Signal::TTIN, Signal::TTOU], Mode::CommandLine)?);
    let exits = signals::handle(Signal::CHILD)?;
    let lock = args.lock.as_deref();
    let (mut schedule, now) = (Schedule::default(), uptime());
    schedule.set(Duration::from_millis(args.deadline_ms), now);
    if now >= schedule.terminate_at() {
        return Err(lost(lock, "was lost before the command started"));
    }
    let (program, arguments) = args.command.split_first().context("the command is missing")?;
    let mut command = Command::new(program);
    // This is the main thread, which ends only with the process.
    #[cfg(target_os = "linux")]
    processes::end_with_this_thread(&mut command);
    let command = match command.args(arguments).spawn() {
        Ok(command) => Pid::from_child(&command),
        Err(error) => {
            output.note(&format!("error: {} cannot be run: {error}", program.display()))?;
            if error.kind() == ErrorKind::NotFound && program.as_encoded_bytes().contains(&b' ') {
                output.note("hint: the command runs without a shell: use `-- sh -c 'COMMAND'`")?;
            } else if error.kind() == ErrorKind::NotFound && is_executable(program.as_ref()) {
                output.note("hint: check its #! line, and that it has no CRLF line ends")?;
            }
            return Ok(Exit::Command(if error.kind() == ErrorKind::NotFound { 127 } else { 126 }));
        }
    };
    supervise(command, lock, args.orphans, schedule, pipe, received, exits).await
}

/// Returns when all processes are gone, except for orphans that are kept.
async fn supervise(
    command: Pid,
    lock: Option<&str>,
    orphans: Orphans,
    mut schedule: Schedule,
    pipe: pipe::Receiver,
    mut received: StopSignals,
    mut exits: tokio::signal::unix::Signal,
) -> Result<Exit, Failure> {
    let mut messages = BufReader::new(pipe).lines();
    let (mut outcome, mut terminated_at) = (None, None);
    let (mut forwarding, mut grace_max) = (Forwarding::default(), Duration::MAX);
    let mut is_open = true;
    loop {
        let now = uptime();
        // This comes first: after a pause, a command that has exited may have run without the lock.
        if now >= schedule.terminate_at() {
            let why = if schedule.deadline.is_zero() {
                "has expired or was removed, so the command was stopped"
            } else {
                "was not renewed in time, so the command was stopped"
            };
            outcome.get_or_insert_with(|| Err(lost(lock, why)));
        }
        let keeps_orphans = orphans == Orphans::Keep && outcome.is_none();
        let is_running = processes::reap(|pid, status| {
            if pid == command {
                outcome.get_or_insert(Ok(exit_of(status)));
            }
        });
        if let Some(outcome) = outcome.take_if(|_| keeps_orphans && !forwarding.has_received()) {
            return outcome;
        }
        if outcome.is_some() && terminated_at.is_none() && is_running {
            processes::signal_all(Signal::TERM);
            terminated_at = Some(now);
        }
        let is_overdue = terminated_at.is_some_and(|at: Duration| {
            now >= schedule.kill_at().min(at + schedule.grace().min(grace_max))
        });
        if let Some(outcome) = outcome.take_if(|_| !is_running || is_overdue) {
            processes::kill_all().await;
            return outcome;
        }
        tokio::select! {
            biased;
            signal = received.next() => forwarding.on_received(signal, uptime()),
            line = messages.next_line(), if is_open => {
                match line.ok().flatten().as_deref().and_then(Message::parse) {
                    Some(Message::HeldUntil(deadline)) => schedule.set(deadline, uptime()),
                    Some(Message::Forward(signal)) => forwarding.on_requested(signal, uptime()),
                    Some(Message::Cancel) => {
                        grace_max = CANCEL_GRACE;
                        outcome.get_or_insert(Ok(Exit::of_signal(Signal::TERM.as_raw())));
                        // The signal that has stopped the parent has reached the command too.
                        terminated_at = terminated_at.or(forwarding.has_received().then_some(now));
                    }
                    None => {
                        is_open = false;
                        let why = "lost its holder, which has exited, so the command was stopped";
                        outcome.get_or_insert_with(|| Err(lost(lock, why)));
                    }
                }
            }
            _ = exits.recv() => {}
            () = sleep(POLL) => {}
        }
        forwarding.send(command, uptime());
    }
}

fn exit_of(status: WaitStatus) -> Exit {
    match status.exit_status() {
        Some(code) => Exit::of_command(code),
        None => Exit::of_signal(status.terminating_signal().unwrap_or_default()),
    }
}

/// `why` continues a sentence that begins with the lock's name.
fn lost(lock: Option<&str>, why: &str) -> Failure {
    let Some(name) = lock else {
        return anyhow::anyhow!("the parent process has exited, so the command was stopped").into();
    };
    let message = format!("the lock \"{}\" {why}", excerpt(name.as_bytes()));
    Error::new(Reason::LockLost, message).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_signals_come_before_the_deadline() {
        let ms = Duration::from_millis;
        for (held, terminate, kill) in
            [(2_000, 1_500, 1_800), (9_000, 6_750, 8_100), (600_000, 590_000, 599_000)]
        {
            let mut schedule = Schedule::default();
            schedule.set(ms(held), ms(0));
            assert_eq!((schedule.terminate_at(), schedule.kill_at()), (ms(terminate), ms(kill)));
            schedule.set(Duration::ZERO, ms(5));
            assert_eq!(schedule.kill_at(), Duration::ZERO, "a lost lock leaves no time");
        }
    }
}
