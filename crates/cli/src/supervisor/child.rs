//! Starts the supervisor of a command, and sends it the lock's deadlines and the signals to forward.

use std::ffi::OsString;
use std::io;
use std::os::fd::AsRawFd;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::Signal;
use tokio::net::unix::pipe;
use tokio::process::{self, ChildStdin, ChildStdout, Command};
use tokio::time::sleep;

use super::message::{Message, uptime};
use super::processes::{self, POLL};
use super::{CANCEL_GRACE, Orphans};
use crate::output::Format;

/// The lock under which a command runs.
#[derive(Clone, Copy)]
pub(crate) struct Lock<'a> {
    pub(crate) name: &'a str,
    /// Returns how long it is held without a further renewal. Zero: it is lost.
    pub(crate) remaining: &'a dyn Fn() -> Duration,
}

/// A command under its supervisor. Dropping it stops the command and its children, and blocks until they are gone. So
/// neither a retry nor the release of a lock can overtake them.
pub(crate) struct Child<'a> {
    supervisor: process::Child,
    sender: pipe::Sender,
    /// The supervisor opens this end by its path, so the command inherits no descriptor of it.
    _receiver: pipe::Receiver,
    /// `None` also once the lock is lost.
    lock: Option<Lock<'a>>,
    /// The last deadline that was sent.
    deadline: Duration,
}

impl<'a> Child<'a> {
    /// Starts a command. It inherits the variables and streams that `configure` sets.
    pub(crate) fn spawn(
        words: &[OsString],
        lock: Option<Lock<'a>>,
        orphans: Orphans,
        format: Format,
        configure: impl FnOnce(&mut Command) -> &mut Command,
    ) -> io::Result<Self> {
        let (sender, receiver) = pipe::pipe()?;
        let path = format!("/proc/{}/fd/{}", std::process::id(), receiver.as_raw_fd());
        let never = Duration::from_millis(u64::MAX);
        let deadline = lock.map_or(never, |lock| uptime() + (lock.remaining)());
        let format = if format == Format::Json { "json" } else { "text" };
        // This path still names the running program after an upgrade has replaced its file.
        let mut command = Command::new("/proc/self/exe");
        command
            .arg0("latitude")
            .args(["supervise", "--output", format, &path, &deadline.as_millis().to_string()])
            .args(lock.map(|lock| format!("--lock={}", lock.name)))
            .args(["--orphans", if orphans == Orphans::Keep { "keep" } else { "stop" }])
            .arg("--")
            .args(words);
        let supervisor = configure(&mut command).spawn()?;
        Ok(Self { supervisor, sender, _receiver: receiver, lock, deadline })
    }

    /// Takes the command's stdin and stdout, if they are pipes.
    pub(crate) fn take_pipes(&mut self) -> (Option<ChildStdin>, Option<ChildStdout>) {
        (self.supervisor.stdin.take(), self.supervisor.stdout.take())
    }

    pub(crate) fn forward(&self, signal: Signal) {
        self.send(Message::Forward(signal));
    }

    /// Returns when the supervisor has exited. Meanwhile it reports the lock's renewals. Cancel-safe.
    pub(crate) async fn wait(&mut self) -> io::Result<ExitStatus> {
        let status = loop {
            tokio::select! {
                status = self.supervisor.wait() => break status?,
                () = sleep(POLL), if self.lock.is_some() => self.update_deadline(),
            }
        };
        if status.code().is_none() {
            // The supervisor was killed, and this process has adopted its children.
            processes::kill_all().await;
        }
        // The orphans of earlier commands would remain as zombies.
        processes::reap(|_, _| {});
        Ok(status)
    }

    fn update_deadline(&mut self) {
        let Some(lock) = self.lock else { return };
        // The clock is read first, so that a pause between the two readings gives an earlier deadline.
        let (now, remaining) = (uptime(), (lock.remaining)());
        if remaining.is_zero() {
            self.lock = None;
            self.send(Message::HeldUntil(Duration::ZERO));
        } else if now + remaining > self.deadline + POLL {
            // Only a renewal moves the deadline that far.
            self.deadline = now + remaining;
            self.send(Message::HeldUntil(self.deadline));
        }
    }

    fn send(&self, message: Message) {
        // A short write is atomic. It fails only if the supervisor has not read thousands of earlier ones.
        let _ = rustix::io::write(&self.sender, format!("{message}\n").as_bytes());
    }
}

impl Drop for Child<'_> {
    #[expect(clippy::disallowed_methods, reason = "a destructor cannot await")]
    fn drop(&mut self) {
        self.send(Message::Cancel);
        self.update_deadline();
        // The processes of another user cannot be killed.
        let gives_up = uptime() + 3 * CANCEL_GRACE;
        while matches!(self.supervisor.try_wait(), Ok(None)) && uptime() < gives_up {
            std::thread::sleep(POLL);
        }
    }
}
