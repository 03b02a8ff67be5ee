//! Finds, signals and reaps all descendants of this process.
//!
//! A process group would not do: a child can leave it, and only the terminal's foreground group can read input.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process, wait};

use crate::failure::Failure;

/// The interval at which processes and deadlines are checked.
pub(super) const POLL: Duration = Duration::from_millis(20);

/// Whether `/proc` is mounted for this process. The ids in that of another namespace would name other processes.
pub(crate) fn has_proc() -> bool {
    let own_id = std::process::id().to_string();
    fs::read_link("/proc/self").is_ok_and(|id| id.to_str() == Some(own_id.as_str()))
}

/// Makes this process the parent of each descendant whose own parent exits, so that none gets out of sight.
#[cfg(target_os = "linux")]
pub(crate) fn adopt_orphans() -> Result<(), Failure> {
    rustix::process::set_child_subreaper(Some(getpid()))
        .map_err(|error| anyhow::anyhow!("the command cannot be supervised: {error}").into())
}

/// Only Linux can track all descendants of a process.
#[cfg(not(target_os = "linux"))]
pub(crate) fn adopt_orphans() -> Result<(), Failure> {
    let message = "running a command under a lock needs Linux, because this system cannot stop all of the command's \
                   children when the lock is lost: omit the command to only hold the lock, or use an SDK";
    Err(Failure::Usage(message.to_string()))
}

/// Makes Linux send SIGKILL to the command when the thread that spawns it ends. The command's children do not inherit this.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "only the child can request the signal, between fork and exec")]
pub(super) fn end_with_this_thread(command: &mut std::process::Command) {
    use std::io;
    use std::os::unix::process::CommandExt;

    use rustix::process::{getppid, set_parent_process_death_signal};

    let parent = getpid();
    let request = move || -> io::Result<()> {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        // No signal comes if the parent has died before the request.
        if getppid() == Some(parent) { Ok(()) } else { Err(Errno::SRCH.into()) }
    };
    // SAFETY: the closure makes two system calls. It allocates nothing, and takes no lock.
    unsafe { command.pre_exec(request) };
}

/// Sends a signal to each descendant, parents first. A process that starts meanwhile may be missed.
pub(super) fn signal_all(signal: Signal) {
    signal_where(signal, |_| true);
}

/// Like [`signal_all`], for some of the descendants.
pub(super) fn signal_where(signal: Signal, is_wanted: impl Fn(Pid) -> bool) {
    let mut children: BTreeMap<i32, Vec<Pid>> = BTreeMap::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let pid = entry.file_name().to_str().and_then(|name| Pid::from_raw(name.parse().ok()?));
        if let Some(pid) = pid
            && let Ok(stat) = fs::read(entry.path().join("stat"))
            && let Some(parent) = parent_in(&stat)
        {
            children.entry(parent).or_default().push(pid);
        }
    }
    let mut parents = vec![getpid()];
    while let Some(parent) = parents.pop() {
        for child in children.remove(&parent.as_raw_pid()).unwrap_or_default() {
            if is_wanted(child) {
                // It fails if the process has exited, or belongs to another user. The caller waits for the exit.
                let _ = kill_process(child, signal);
            }
            parents.push(child);
        }
    }
}

/// The parent in `PID (NAME) STATE PARENT ...`. The name can contain any bytes.
fn parent_in(stat: &[u8]) -> Option<i32> {
    let after_name = stat.rsplit(|byte| *byte == b')').next()?;
    std::str::from_utf8(after_name).ok()?.split_whitespace().nth(1)?.parse().ok()
}

/// Reaps the children that have exited. Returns whether a descendant is left.
pub(super) fn reap(mut exited: impl FnMut(Pid, WaitStatus)) -> bool {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) => exited(pid, status),
            Err(Errno::CHILD) => return false,
            Ok(None) | Err(_) => return true,
        }
    }
}

/// Kills all descendants, and waits until they are gone.
pub(super) async fn kill_all() {
    while reap(|_, _| {}) {
        signal_all(Signal::KILL);
        tokio::time::sleep(POLL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_process_cannot_hide_its_parent() {
        assert_eq!(parent_in(b"12 (sh) S 7 12 12 0"), Some(7));
        assert_eq!(parent_in(b"12 (a) R 1 (\xff) S 7 12 12 0"), Some(7));
        assert_eq!(parent_in(b""), None);
    }
}
