//! Receives signals, for commands that run until they are stopped.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use anyhow::Context as _;
use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

use crate::context::{Context, Mode};
use crate::exit::Exit;
use crate::failure::Failure;

/// The signals that the holder of a lock forwards to its command.
pub(crate) const FORWARDED: [Signal; 6] =
    [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2];

/// The signals that stop a command.
pub(crate) struct StopSignals(Vec<(Signal, unix::Signal)>);

impl StopSignals {
    /// Starts to receive SIGINT, SIGTERM and SIGHUP.
    pub(crate) fn listen(context: &Context) -> Result<Self, Failure> {
        Self::listen_to(&[Signal::INT, Signal::TERM, Signal::HUP], context.mode())
    }

    /// A handler cannot be removed again, so in a shell the signals that should end the shell itself get none: all but
    /// SIGINT, and in a script that too.
    pub(crate) fn listen_to(signals: &[Signal], mode: Mode) -> Result<Self, Failure> {
        // Without /proc, the signals keep their inherited actions.
        let ignored = ignored_mask().unwrap_or(u64::MAX);
        let is_handled = |signal: &Signal| match *signal {
            Signal::INT => mode != Mode::Script,
            Signal::TERM => mode == Mode::CommandLine,
            // As under `nohup`. A handler would also keep child processes from ignoring it.
            _ => mode == Mode::CommandLine && ignored & (1 << (signal.as_raw() - 1)) == 0,
        };
        let handlers = signals.iter().copied().filter(is_handled);
        let handlers = handlers.map(|signal| handle(signal).map(|handler| (signal, handler)));
        handlers.collect::<Result<_, _>>().map(Self)
    }

    /// Waits for the next signal. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Signal {
        poll_fn(|task| {
            for (signal, handler) in &mut self.0 {
                if handler.poll_recv(task) == Poll::Ready(Some(())) {
                    return Poll::Ready(*signal);
                }
            }
            Poll::Pending
        })
        .await
    }
}

/// One bit for each signal that this process ignores.
fn ignored_mask() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
    u64::from_str_radix(mask.trim(), 16).ok()
}

/// Replaces the default action of a signal, for the rest of the process's life.
pub(crate) fn handle(signal: Signal) -> Result<unix::Signal, Failure> {
    let number = signal.as_raw();
    let handler = unix::signal(SignalKind::from_raw(number));
    Ok(handler.with_context(|| format!("signal {number} cannot be handled"))?)
}

/// Ends the process by a signal that it has handled. After any exit code, bash would continue its loop or script.
/// It returns only in the first process of a container, which that signal cannot end.
#[expect(unsafe_code, reason = "neither tokio nor rustix can restore the default action")]
pub(crate) fn die_by(signal: Signal) -> Exit {
    // SAFETY: both calls take only numbers, and the default action runs no code of this process.
    unsafe {
        libc::signal(signal.as_raw(), libc::SIG_DFL);
        libc::raise(signal.as_raw());
    }
    Exit::of_signal(signal.as_raw())
}

/// Ends the process two seconds after a stop signal. Without this, a command that is blocked on a full pipe could
/// not be stopped. It needs a runtime with a worker thread, and does nothing in a shell.
pub(crate) fn exit_if_stuck(context: &Context) -> Result<(), Failure> {
    if context.mode() == Mode::CommandLine {
        let mut signals = StopSignals::listen(context)?;
        tokio::spawn(async move {
            let exit = Exit::of_signal(signals.next().await.as_raw());
            tokio::time::sleep(Duration::from_secs(2)).await;
            std::process::exit(exit.code().into());
        });
    }
    Ok(())
}
