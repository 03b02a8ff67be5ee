//! Measures the CPU of this process from the files of Linux. On other systems the CPU is unknown.
//!
//! The process could get the idle time of the cores that it may run on, as far as the quota of each of its control
//! groups has time left. Time that another process uses, or that a hypervisor takes, is not idle.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use latitude_node::{Cpu, CpuMeter};

use crate::cgroup::Cgroup;

/// The unit of the times in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;

/// The CPU of this process.
pub(super) struct SystemCpu {
    root: PathBuf,
    previous: Option<Counters>,
}

impl SystemCpu {
    /// Reads `proc` and `sys` below `root`.
    pub(super) fn new(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into(), previous: None }
    }
}

impl CpuMeter for SystemCpu {
    fn measure(&mut self, elapsed: Duration) -> Option<Cpu> {
        let before = std::mem::replace(&mut self.previous, Counters::read(&self.root))?;
        self.previous.as_ref()?.since(&before, elapsed.as_secs_f64())
    }
}

/// Cumulative times, in seconds.
struct Counters {
    used: f64,
    /// The number of cores that the process may run on, and their idle time.
    cores: usize,
    idle: f64,
    quotas: Vec<Quota>,
}

/// The limit of a control group, and the time that all its processes have used.
struct Quota {
    cores: f64,
    used: f64,
}

impl Counters {
    fn read(root: &Path) -> Option<Self> {
        let read = |file| fs::read_to_string(root.join(file)).ok();
        let idle = idle_by_core(&read("proc/stat")?, &read("proc/self/status")?)?;
        let groups = Cgroup::all(root, "cpu");
        let quotas = groups.iter().filter_map(|group| {
            let cores = quota_cores(group)?;
            Some(used_by_group(group).map(|used| Quota { cores, used }))
        });
        Some(Self {
            used: used_by_process(&read("proc/self/stat")?)?,
            cores: idle.len(),
            idle: idle.iter().sum(),
            quotas: quotas.collect::<Option<_>>()?,
        })
    }

    /// `None` if the counters are not comparable.
    fn since(&self, before: &Self, seconds: f64) -> Option<Cpu> {
        if (self.cores, self.quotas.len()) != (before.cores, before.quotas.len()) || seconds <= 0.0
        {
            return None;
        }
        let (mut cores, mut idle) = (self.cores as f64, (self.idle - before.idle) / seconds);
        for (now, before) in self.quotas.iter().zip(&before.quotas) {
            cores = cores.min(now.cores);
            idle = idle.min(now.cores - (now.used - before.used) / seconds);
        }
        let used = (self.used - before.used) / seconds;
        (cores > 0.0).then(|| Cpu { cores, used, idle: idle.clamp(0.0, cores) })
    }
}

/// The idle time of each core that the process may run on. A core that waits for a disk is idle too.
fn idle_by_core(stat: &str, status: &str) -> Option<Vec<f64>> {
    let list = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"))?;
    let allowed = list.trim().split(',').map(|span| {
        let (first, last) = span.split_once('-').unwrap_or((span, span));
        Some(first.parse::<u32>().ok()?..=last.parse().ok()?)
    });
    let allowed: Vec<_> = allowed.collect::<Option<_>>()?;
    let idle = stat.lines().filter_map(|line| {
        let (core, times) = line.strip_prefix("cpu")?.split_once(' ')?;
        let core: u32 = core.parse().ok()?;
        allowed.iter().any(|span| span.contains(&core)).then(|| seconds_of_two(times, 3))
    });
    idle.collect()
}

/// The user and system time of the process. They follow its name, which may contain any character.
fn used_by_process(stat: &str) -> Option<f64> {
    seconds_of_two(stat.rsplit_once(')')?.1, 11)
}

/// The sum of the field at `index` and the next one.
fn seconds_of_two(fields: &str, index: usize) -> Option<f64> {
    let mut ticks = fields.split_whitespace().skip(index).map(|field| field.parse::<u64>().ok());
    Some((ticks.next()?? as f64 + ticks.next()?? as f64) / TICKS_PER_SECOND)
}

/// `None` if the group has no quota, which is written as `max` or `-1`.
fn quota_cores(group: &Cgroup) -> Option<f64> {
    let text = match group.is_v2 {
        true => group.read("cpu.max")?,
        false => {
            format!("{} {}", group.read("cpu.cfs_quota_us")?, group.read("cpu.cfs_period_us")?)
        }
    };
    let (quota, period) = text.split_once(' ')?;
    Some(quota.parse::<u64>().ok()? as f64 / period.parse::<u64>().ok()? as f64)
}

fn used_by_group(group: &Cgroup) -> Option<f64> {
    if !group.is_v2 {
        return Some(group.read("cpuacct.usage")?.parse::<u64>().ok()? as f64 / 1e9);
    }
    let stat = group.read("cpu.stat")?;
    let used = stat.lines().find_map(|line| line.strip_prefix("usage_usec "))?;
    Some(used.parse::<u64>().ok()? as f64 / 1e6)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The CPU over 10 s on four cores, of which the last two are idle. The process uses half a core. In `files`,
    /// `#` is a counter that rises from 0 to the given number.
    fn measured(allowed: &str, groups: &str, files: &[(&str, &str, u64)]) -> Option<String> {
        let root = tempfile::tempdir().unwrap();
        let mut meter = SystemCpu::new(root.path());
        let [first, second] = [0, 1].map(|step| {
            let write = |name: &str, text: &str, counter: u64| {
                let path = root.path().join(name);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, text.replace('#', &(counter * step).to_string()) + "\n").unwrap();
            };
            let cores = "cpu  9 9 9 9 9\ncpu0 # 0 # 7 7\ncpu1 # 0 # 7 7\ncpu2 0 0 0 # #\ncpu3 0 0 0 # #\nintr 5";
            write("proc/stat", cores, 500);
            write("proc/self/stat", "7 (a) b) S 1 7 7 0 -1 0 0 0 0 0 # # 0 0", 250);
            write("proc/self/status", &format!("Cpus_allowed_list:\t{allowed}"), 0);
            write("proc/self/cgroup", groups, 0);
            for (name, text, counter) in files {
                write(&format!("sys/fs/cgroup/{name}"), text, *counter);
            }
            meter.measure(Duration::from_secs(10))
        });
        assert_eq!(first, None);
        second.map(|cpu| cpu.to_string())
    }

    #[test]
    fn only_idle_cores_that_the_process_may_run_on_count() {
        let on = |allowed| measured(allowed, "0::/", &[("cpu.max", "max 100000", 0)]);
        assert_eq!(on("0-63").unwrap(), "0.5 of 4.0 cores used, 2.0 idle");
        assert_eq!(on("0-1").unwrap(), "0.5 of 2.0 cores used, 0.0 idle");
        assert_eq!(on("0,3").unwrap(), "0.5 of 2.0 cores used, 1.0 idle");
        assert_eq!([on("9"), on("many")], [None, None]);
    }

    #[test]
    fn a_quota_counts_with_all_processes_that_share_it() {
        let v2 = [
            ("a/b/cpu.max", "100000 100000", 0),
            ("a/b/cpu.stat", "usage_usec #\nuser_usec 0", 5_000_000),
            ("a/cpu.max", "150000 100000", 0),
            ("a/cpu.stat", "usage_usec #", 14_000_000),
        ];
        let in_v2 = |files| measured("0-3", "0::/a/b", files);
        assert_eq!(in_v2(&v2[..2]).unwrap(), "0.5 of 1.0 cores used, 0.5 idle");
        assert_eq!(in_v2(&v2).unwrap(), "0.5 of 1.0 cores used, 0.1 idle");
        assert_eq!(in_v2(&v2[..1]), None, "the rest of the quota is unknown");
        let v1 = [
            ("cpu/cpu.cfs_quota_us", "50000", 0),
            ("cpu/cpu.cfs_period_us", "100000", 0),
            ("cpuacct/cpuacct.usage", "#", 5_000_000_000),
        ];
        let in_v1 = measured("0-3", "2:cpu,cpuacct:/docker/1", &v1);
        assert_eq!(in_v1.unwrap(), "0.5 of 0.5 cores used, 0.0 idle");
    }
}
