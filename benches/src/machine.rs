//! The load of the whole machine, which shows whether other processes disturbed a round.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::process::from_ticks;

/// The CPU time of all cores since the machine started, without idle time and I/O wait. `None` on systems
/// other than Linux.
pub(crate) fn busy() -> Result<Option<Duration>> {
    if !cfg!(target_os = "linux") {
        return Ok(None);
    }
    let stat = fs::read_to_string("/proc/stat").context("cannot read /proc/stat")?;
    Ok(Some(from_ticks(busy_ticks(&stat).context("cannot parse /proc/stat")?)))
}

/// The sum of user, nice, system, irq, softirq and steal in the first line. Idle and iowait are the fourth
/// and fifth number. Guest time is already part of user time.
fn busy_ticks(stat: &str) -> Option<u64> {
    let line = stat.lines().next()?.strip_prefix("cpu ")?;
    let numbers: Vec<u64> =
        line.split_ascii_whitespace().map(str::parse).collect::<Result<_, _>>().ok()?;
    let [user, nice, system, _idle, _iowait, irq, softirq, steal, ..] = numbers[..] else {
        return None;
    };
    Some(user + nice + system + irq + softirq + steal)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_time_excludes_idle_and_iowait() {
        assert_eq!(busy_ticks("cpu  1 2 4 800 900 8 16 32 0 0\ncpu0 1 1\n"), Some(63));
        assert_eq!(busy_ticks("intr 1 2"), None);
    }
}
