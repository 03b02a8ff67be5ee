//! Reads lines from standard input, and detects its end.
//!
//! The kernel closes a pipe when its writer exits, even after SIGKILL. So a fixture that ends with its input never
//! outlives its test.

use std::io::{self, BufRead, BufReader, IsTerminal, Read};
use std::thread;
use std::time::Duration;

use rustix::io::ioctl_fionread;
use rustix::process::getpgrp;
use rustix::termios::tcgetpgrp;
use tokio::sync::{mpsc, watch};

/// The rest of a longer line is discarded.
const LINE_BYTES_MAX: u64 = 256;
const QUEUED_LINES_MAX: usize = 64;
const TERMINAL_POLL: Duration = Duration::from_millis(100);

/// Standard input, which a thread reads.
pub(crate) struct Input {
    pub(crate) lines: mpsc::Receiver<String>,
    pub(crate) end: InputEnd,
}

impl Input {
    /// An input without lines and without an end.
    pub(crate) fn none() -> Self {
        Self { lines: mpsc::channel(1).1, end: InputEnd::never() }
    }

    /// Starts the thread. Without `reports_end`, the end is never reached.
    pub(crate) fn read(reports_end: bool) -> io::Result<Self> {
        let (sender, lines) = mpsc::channel(QUEUED_LINES_MAX);
        let (has_ended, end) = watch::channel(false);
        thread::Builder::new().name("input".into()).spawn(move || {
            let mut input = BufReader::new(ForegroundInput { reports_end });
            while let Some(line) = next_line(&mut input) {
                drop(sender.blocking_send(line));
            }
            has_ended.send_replace(reports_end);
        })?;
        Ok(Self { lines, end: InputEnd(end) })
    }
}

/// The end of standard input.
#[derive(Debug)]
pub struct InputEnd(watch::Receiver<bool>);

impl InputEnd {
    /// Reads and discards all input.
    ///
    /// # Errors
    /// If no thread can be started.
    pub fn watch() -> io::Result<Self> {
        Ok(Input::read(true)?.end)
    }

    /// Leaves the input unread.
    pub fn never() -> Self {
        Self(watch::channel(false).1)
    }

    /// Resolves once the input has ended.
    pub async fn reached(&mut self) {
        if self.0.wait_for(|has_ended| *has_ended).await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Returns `None` at the end of the input, or if it cannot be read.
fn next_line(input: &mut impl BufRead) -> Option<String> {
    let mut line = Vec::new();
    input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line).ok()?;
    if *line.last()? != b'\n' && input.skip_until(b'\n').ok()? > 1 {
        // The start of a line must not pass for a command.
        line.extend(b"...");
    }
    Some(String::from_utf8_lossy(&line).trim().to_owned())
}

/// Standard input. It reads a terminal only in the foreground, because a read stops a background job and its nodes.
struct ForegroundInput {
    reports_end: bool,
}

impl Read for ForegroundInput {
    #[expect(
        clippy::disallowed_methods,
        reason = "it has its own thread, and no simulation runs it"
    )]
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let stdin = io::stdin();
        // A blocked read would continue after Ctrl-Z and `bg`, so it waits for a line. Only a read detects Ctrl-D.
        let may_read = || {
            tcgetpgrp(&stdin) == Ok(getpgrp())
                && (self.reports_end || ioctl_fionread(&stdin) != Ok(0))
        };
        loop {
            if !stdin.is_terminal() || may_read() {
                let count = rustix::io::read(&stdin, &mut *buffer)?;
                if count > 0 || self.reports_end || !stdin.is_terminal() {
                    return Ok(count);
                }
            }
            thread::sleep(TERMINAL_POLL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_or_binary_line_stays_one_line_of_bounded_length() {
        let bytes = [&[b'x'; 1000][..], b"\n\xff\n\ncut ap\r\nheal"].concat();
        let mut input = &bytes[..];
        let lines: Vec<_> = std::iter::from_fn(|| next_line(&mut input)).collect();
        assert_eq!(lines[0], "x".repeat(256) + "...");
        assert_eq!(lines[1..], ["\u{fffd}", "", "cut ap", "heal"]);
    }
}
