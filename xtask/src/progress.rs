//! Runs a long compilation, and prints its progress instead of the compiler's output.
//!
//! ```text
//!   setup: compiling RocksDB: 7 of 25 units, 1 min 32 s
//! ```
//!
//! On a terminal this line is updated in place. In a log, a new line follows each step and each silent half minute.

use std::fs::{self, File};
use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::process::{Child, Command, ExitStatus};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use crate::test::format_duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The longest time without a line in a log.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The most steps that get a line in a log.
const STEPS_MAX: usize = 25;
/// The number of lines of the compiler's output that an error includes.
const TAIL_LINES: usize = 30;

/// The progress display of one compilation.
pub(crate) struct Progress<W> {
    out: W,
    is_terminal: bool,
    label: &'static str,
    units: usize,
}

impl Progress<io::Stdout> {
    /// Reports a compilation of `units` units on stdout.
    pub(crate) fn stdout(label: &'static str, units: usize) -> Self {
        Self { out: io::stdout(), is_terminal: io::stdout().is_terminal(), label, units }
    }
}

impl<W: Write> Progress<W> {
    /// Runs `command` with its stderr in the file `log`. `count_done` returns the number of compiled units.
    ///
    /// If the command fails, the error has the end of the log and its path.
    pub(crate) fn run(
        &mut self,
        command: &mut Command,
        log: &Path,
        count_done: impl Fn() -> usize,
    ) -> Result<()> {
        let file = File::create(log).with_context(|| format!("cannot create {}", log.display()))?;
        let mut child = command.stderr(file).spawn().context("cannot start the compilation")?;
        let status = self.wait(&mut child, count_done)?;
        if !status.success() {
            let output = fs::read(log).with_context(|| format!("cannot read {}", log.display()))?;
            let output = String::from_utf8_lossy(&output);
            let lines: Vec<_> = output.lines().collect();
            bail!(
                "the compilation failed ({status}). Its output ends with:\n\n{}\n\nThe full output is in {}",
                lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n"),
                log.display()
            );
        }
        Ok(())
    }

    #[expect(clippy::disallowed_methods, reason = "shows the elapsed time to the user")]
    fn wait(&mut self, child: &mut Child, count_done: impl Fn() -> usize) -> Result<ExitStatus> {
        let started = Instant::now();
        let (mut last_done, mut last_elapsed) = (0, Duration::ZERO);
        loop {
            let status = child.try_wait()?;
            let (done, elapsed) = (count_done().min(self.units), started.elapsed());
            let line = format!(
                "{}: {done} of {} units, {}",
                self.label,
                self.units,
                format_duration(elapsed)
            );
            if self.is_terminal {
                let end = if status.is_some() { "\n" } else { "" };
                write!(self.out, "\r\x1b[2K{line}{end}")?;
            } else if status.is_some()
                || self.is_due(done.saturating_sub(last_done), elapsed - last_elapsed)
            {
                writeln!(self.out, "{line}")?;
                (last_done, last_elapsed) = (done, elapsed);
            }
            self.out.flush()?;
            match status {
                Some(status) => return Ok(status),
                None => thread::sleep(POLL_INTERVAL),
            }
        }
    }

    /// Whether a log gets another line, given the units compiled and the time passed since its last line.
    fn is_due(&self, new_units: usize, silence: Duration) -> bool {
        new_units >= self.units.div_ceil(STEPS_MAX) || silence >= SILENCE_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WARNS: &str = "#warning deprecated on purpose\n";

    fn progress(is_terminal: bool, units: usize) -> Progress<Vec<u8>> {
        Progress { out: Vec::new(), is_terminal, label: "compiling", units }
    }

    /// Compiles two C++ files in `dir`; the first has a warning. Returns the progress output and the result.
    fn compile(dir: &Path, second: &str, is_terminal: bool) -> (String, Result<()>) {
        fs::write(dir.join("a.cc"), WARNS).unwrap();
        fs::write(dir.join("b.cc"), second).unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", "${CXX:-c++} -c a.cc b.cc"]).current_dir(dir);
        let objects = || ["a.o", "b.o"].iter().filter(|name| dir.join(name).exists()).count();
        let mut progress = progress(is_terminal, 2);
        let result = progress.run(&mut command, &dir.join("log"), objects);
        (String::from_utf8(progress.out).unwrap(), result)
    }

    #[test]
    fn warnings_go_to_the_log_and_progress_to_the_user() {
        for is_terminal in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let (printed, result) = compile(dir.path(), "", is_terminal);
            result.unwrap();
            assert!(printed.contains("compiling: 2 of 2 units, "), "{printed:?}");
            assert!(printed.ends_with(" s\n") && !printed.contains("deprecated"), "{printed:?}");
            assert_eq!(printed.contains('\r'), is_terminal, "{printed:?}");
            assert!(fs::read_to_string(dir.path().join("log")).unwrap().contains("deprecated"));
        }
    }

    #[test]
    fn a_failure_shows_the_end_of_the_log_and_its_path() {
        let dir = tempfile::tempdir().unwrap();
        let source = WARNS.repeat(100) + "#error broken on purpose\n";
        let (printed, result) = compile(dir.path(), &source, false);
        assert!(printed.contains("1 of 2 units"), "{printed:?}");
        let error = result.unwrap_err().to_string();
        assert!(error.contains("broken on purpose") && !error.contains("a.cc"), "{error}");
        assert!(error.ends_with(dir.path().join("log").to_str().unwrap()), "{error}");
    }

    #[test]
    fn a_log_gets_a_line_for_each_step_and_after_a_long_silence() {
        let second = Duration::from_secs(1);
        assert!(progress(false, 25).is_due(1, second));
        assert!(!progress(false, 25).is_due(0, second));
        assert!(progress(false, 25).is_due(0, SILENCE_MAX));
        assert!(!progress(false, 350).is_due(13, second));
        assert!(progress(false, 350).is_due(14, second));
    }
}
