//! Receives SIGINT and SIGTERM, for commands that run until they are stopped.

use std::time::Duration;

use anyhow::Context as _;
use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

use crate::context::{Context, Mode};
use crate::exit::Exit;
use crate::failure::Failure;

/// The signals that stop a command.
pub(crate) struct StopSignals {
    interrupt: Option<unix::Signal>,
    terminate: Option<unix::Signal>,
}

impl StopSignals {
    /// Starts to receive the signals. A handler cannot be removed again, so in a shell the signals that should
    /// end the shell itself get none: SIGTERM, and in a script also SIGINT.
    pub(crate) fn listen(context: &Context) -> Result<Self, Failure> {
        let mode = context.mode();
        Ok(Self {
            interrupt: (mode != Mode::Script).then(|| handle(Signal::INT)).transpose()?,
            terminate: (mode == Mode::CommandLine).then(|| handle(Signal::TERM)).transpose()?,
        })
    }

    /// Waits for the next signal. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Signal {
        let next = async |signal: &mut Option<unix::Signal>| signal.as_mut()?.recv().await;
        tokio::select! {
            Some(()) = next(&mut self.interrupt) => Signal::INT,
            Some(()) = next(&mut self.terminate) => Signal::TERM,
            else => std::future::pending().await,
        }
    }
}

/// Replaces the default action of a signal, for the rest of the process's life.
pub(crate) fn handle(signal: Signal) -> Result<unix::Signal, Failure> {
    let number = signal.as_raw();
    let handler = unix::signal(SignalKind::from_raw(number));
    Ok(handler.with_context(|| format!("signal {number} cannot be handled"))?)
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
