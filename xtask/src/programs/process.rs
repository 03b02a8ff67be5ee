//! Runs one process with a time limit, and records when it prints each line.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::process::{self, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{env, thread};

use crate::test::now;

const POLL: Duration = Duration::from_millis(20);

/// A process that has ended.
#[derive(Default)]
pub(crate) struct Ended {
    /// `None` if it was killed at the time limit.
    pub(crate) status: Option<ExitStatus>,
    /// Each line, with its time since the start.
    pub(crate) stdout: Vec<(Duration, String)>,
    pub(crate) stderr: String,
}

impl Ended {
    /// The standard output as one text.
    pub(crate) fn text(&self) -> String {
        self.stdout.iter().flat_map(|(_, line)| [line.as_str(), "\n"]).collect()
    }
}

/// Runs a command. At the limit, kills it and its descendants.
#[expect(clippy::disallowed_methods, reason = "waits for a real process")]
pub(crate) fn run(command: &mut Command, limit: Duration) -> io::Result<Ended> {
    let ((to_stdout, mut stdout), (to_stderr, mut stderr)) = (capture()?, capture()?);
    let mut child = command.stdin(Stdio::null()).stdout(to_stdout).stderr(to_stderr).spawn()?;
    let (started, mut ended, mut line) = (now(), Ended::default(), Vec::new());
    loop {
        ended.status = child.try_wait()?;
        let is_late = ended.status.is_none() && started.elapsed() >= limit;
        if is_late {
            kill_tree(child.id())?;
            child.wait()?;
        }
        let is_over = is_late || ended.status.is_some();
        loop {
            stdout.read_until(b'\n', &mut line)?;
            if line.is_empty() || !(is_over || line.ends_with(b"\n")) {
                break;
            }
            ended
                .stdout
                .push((started.elapsed(), String::from_utf8_lossy(&line).trim_end().into()));
            line.clear();
        }
        if is_over {
            let mut bytes = Vec::new();
            stderr.read_to_end(&mut bytes)?;
            return Ok(Ended { stderr: String::from_utf8_lossy(&bytes).into(), ..ended });
        }
        thread::sleep(POLL);
    }
}

/// A writer and a reader of an unnamed file. A pipe would not end while a node that a test has leaked keeps it open.
fn capture() -> io::Result<(File, BufReader<File>)> {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let name =
        format!("latitude-output-{}-{}", process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
    let path = env::temp_dir().join(name);
    let writer = File::options().append(true).create_new(true).open(&path)?;
    let reader = BufReader::new(File::open(&path)?);
    fs::remove_file(path).map(|()| (writer, reader))
}

/// Kills a process and its descendants. They have no process group of their own, because Ctrl-C would miss it.
fn kill_tree(root: u32) -> io::Result<()> {
    let (mut others, mut tree) = (parents(), vec![root]);
    while let Some(index) = others.iter().position(|(_, parent)| tree.contains(parent)) {
        tree.push(others.swap_remove(index).0);
    }
    let pids = tree.iter().map(u32::to_string);
    Command::new("sh").args(["-c", r#"kill -KILL "$@""#, "sh"]).args(pids).output().map(drop)
}

/// The id of each process and of its parent. macOS has no `/proc`, and a small Linux image has no `ps`.
fn parents() -> Vec<(u32, u32)> {
    if let Ok(listed) = Command::new("ps").args(["-A", "-o", "pid=", "-o", "ppid="]).output() {
        let parse = |line: &str| {
            let (process, parent) = line.trim().split_once(' ')?;
            Some((process.parse().ok()?, parent.trim().parse().ok()?))
        };
        return String::from_utf8_lossy(&listed.stdout).lines().filter_map(parse).collect();
    }
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let parents = processes.filter_map(|entry| {
        let status = fs::read_to_string(entry.path().join("status")).ok()?;
        let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"))?;
        Some((entry.file_name().to_str()?.parse().ok()?, parent.trim().parse().ok()?))
    });
    parents.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-c", script]);
        shell
    }

    #[test]
    fn lines_stay_whole_and_a_leaked_process_does_not_delay_the_end() {
        let script = r"sleep 600 & echo $! >&2; printf a; sleep 0.1; printf 'b\n\n\377'; exit 3";
        let ended = run(&mut shell(script), Duration::MAX).unwrap();
        assert!(shell(&format!("kill {}", ended.stderr)).status().unwrap().success());
        assert_eq!(ended.status.unwrap().code(), Some(3));
        assert!(ended.stdout.iter().map(|(_, line)| line).eq(["ab", "", "\u{fffd}"]));
    }

    #[test]
    fn descendants_are_killed_too() {
        let script = "(sleep 60 & echo; wait; echo survived) & wait";
        let mut child = shell(script).stdout(Stdio::piped()).spawn().unwrap();
        child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        kill_tree(child.id()).unwrap();
        // The pipe ends with the last descendant.
        assert_eq!(child.wait_with_output().unwrap().stdout, b"");
    }
}
