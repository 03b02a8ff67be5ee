//! The resources that a process has used, from `/proc/PID` or, on macOS, from `ps`.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

/// The resources that a process has used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Usage {
    /// CPU time in user and kernel mode.
    pub(crate) cpu: Duration,
    /// Resident memory in bytes.
    pub(crate) resident: u64,
}

impl Usage {
    /// Reads the usage of the process `pid`.
    ///
    /// # Errors
    /// If there is no such process.
    pub(crate) fn of(pid: u32) -> Result<Self> {
        if cfg!(target_os = "macos") {
            let flags = ["-o", "time=", "-o", "rss=", "-p", &pid.to_string()];
            let output = Command::new("/bin/ps").args(flags).output().context("cannot run ps")?;
            let line = String::from_utf8_lossy(&output.stdout);
            return parse_ps(&line)
                .with_context(|| format!("process {pid} has exited: ps printed {line:?}"));
        }
        let read = |name: &str| {
            let path = format!("/proc/{pid}/{name}");
            fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))
        };
        let (stat, status) = (read("stat")?, read("status")?);
        let ticks = cpu_ticks(&stat).with_context(|| format!("cannot parse /proc/{pid}/stat"))?;
        let resident = resident(&status).with_context(|| format!("process {pid} has exited"))?;
        Ok(Self { cpu: from_ticks(ticks), resident })
    }

    /// Reads the usage of this process.
    pub(crate) fn own() -> Result<Self> {
        Self::of(std::process::id())
    }
}

/// Converts clock ticks of Linux to a duration.
pub(crate) fn from_ticks(ticks: u64) -> Duration {
    let per_second = rustix::param::clock_ticks_per_second().max(1);
    Duration::from_secs_f64(ticks as f64 / per_second as f64)
}

/// The sum of user and system time in `/proc/PID/stat`, the 14th and 15th field. The second field is the
/// name, which may contain spaces and parentheses.
fn cpu_ticks(stat: &str) -> Option<u64> {
    let (_, fields) = stat.rsplit_once(')')?;
    let mut fields = fields.split_ascii_whitespace().skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(user + system)
}

fn resident(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib << 10)
}

/// Parses `MINUTES:SECONDS.HUNDREDTHS KIB`. Returns `None` for a zombie, which has no memory.
fn parse_ps(line: &str) -> Option<Usage> {
    let fields = line.split([':', '.']).flat_map(str::split_whitespace);
    let numbers: Vec<u64> = fields.map(str::parse).collect::<Result<_, _>>().ok()?;
    let [minutes, seconds, hundredths, kib] = numbers[..] else { return None };
    let cpu = Duration::from_millis((minutes * 60 + seconds) * 1000 + hundredths * 10);
    (kib > 0).then_some(Usage { cpu, resident: kib << 10 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_parsed_after_a_name_with_parentheses() {
        let stat = "7 (a) b (c)) S 1 7 7 0 -1 4194304 100 0 0 0 250 50 3 4 20 0 9 0 100 1 2";
        assert_eq!(cpu_ticks(stat), Some(300));
        assert_eq!(cpu_ticks("7 (a) S 1"), None);
    }

    #[test]
    fn resident_memory_is_reported_in_bytes() {
        assert_eq!(resident("VmPeak:\t  99 kB\nVmRSS:\t    12 kB\n"), Some(12 << 10));
        assert_eq!(resident("Name:\tzombie\n"), None);
    }

    #[test]
    fn the_output_of_ps_on_macos_is_parsed() {
        let usage = Usage { cpu: Duration::from_millis(3_665_070), resident: 12 << 10 };
        assert_eq!(parse_ps(" 61:05.07     12\n"), Some(usage));
        assert_eq!(parse_ps("  0:00.00      0\n"), None);
        assert_eq!(parse_ps(""), None);
    }

    #[test]
    fn this_process_occupies_memory() {
        assert!(Usage::own().unwrap().resident > 0);
    }
}
