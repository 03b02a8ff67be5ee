//! Samples the memory, open files and disk use of nodes, and checks that they level off.
//!
//! ```text
//!   last restart ├── warm-up ──┼── earlier ──┼── later ──┤ the later median must be near the earlier one
//! ```
//!
//! A restart frees leaked memory and files, so only the samples of a node's last process count.

use std::fs;
use std::path::Path;
use std::time::Duration;

use latitude_testbed::Node;

use crate::judge::{Check, Finding};

/// The resources, each with the growth that is allowed beyond a tenth. The journal gets eight segments, because
/// it may fill seven before it reuses one.
pub const RESOURCES: [(&str, u64); 4] =
    [("memory, MiB", 16), ("open files", 16), ("db/, MiB", 16), ("journal/, MiB", 256)];

/// Ids and tombstones accumulate for ten minutes, so the earlier median must come after that.
const SAMPLED_MIN: Duration = Duration::from_secs(20 * 60);

/// The resources that a node used at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    /// The time since the cluster started.
    pub time: Duration,
    /// The node's process.
    pub pid: u32,
    /// The amounts, in the order of [`RESOURCES`].
    pub amounts: [u64; 4],
}

impl Sample {
    /// Measures a node. `None` if it is not running, or the system has no `/proc`.
    pub(crate) async fn take(node: &Node, time: Duration) -> Option<Self> {
        let pid = node.pid().await?;
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let memory = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
        let memory_kib: u64 = memory.split_whitespace().next()?.parse().ok()?;
        let files = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.count() as u64;
        let [db, journal] = ["db", "journal"].map(|dir| bytes_in(&node.store().join(dir)));
        Some(Self { time, pid, amounts: [memory_kib >> 10, files, db? >> 20, journal? >> 20] })
    }
}

/// Checks each resource of one node. The samples must be in the order of time.
pub fn levels_off(samples: &[Sample]) -> Vec<Check> {
    let samples = samples.chunk_by(|a, b| a.pid == b.pid).next_back().unwrap_or_default();
    let start = samples.first().map_or(Duration::ZERO, |sample| sample.time);
    let sampled = samples.last().map_or(Duration::ZERO, |sample| sample.time - start);
    let median = |resource: usize, third: u32| {
        let times = start + sampled * third / 3..=start + sampled * (third + 1) / 3;
        let within = samples.iter().filter(|sample| times.contains(&sample.time));
        let mut amounts: Vec<u64> = within.map(|sample| sample.amounts[resource]).collect();
        amounts.sort_unstable();
        amounts.get(amounts.len() / 2).copied().filter(|_| sampled >= SAMPLED_MIN)
    };
    let check = |(resource, (name, slack)): (usize, (&'static str, u64))| {
        let finding = match median(resource, 1).zip(median(resource, 2)) {
            Some((earlier, later)) if later > earlier + earlier / 10 + slack => {
                Finding::Broken(format!("the median grew from {earlier} to {later}"))
            }
            Some(_) => Finding::Holds,
            None => Finding::Unknown(format!(
                "the last process was sampled for {sampled:.0?}, and the check needs {SAMPLED_MIN:?}"
            )),
        };
        Check { name, finding }
    };
    RESOURCES.into_iter().enumerate().map(check).collect()
}

/// The size of the files below a directory. It omits those that the node deletes meanwhile.
fn bytes_in(dir: &Path) -> Option<u64> {
    let bytes = |entry: fs::DirEntry| match entry.metadata().ok()? {
        metadata if metadata.is_dir() => bytes_in(&entry.path()),
        metadata => Some(metadata.len()),
    };
    Some(fs::read_dir(dir).ok()?.flatten().filter_map(bytes).sum())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks an hour in which the node restarts every `lifetime` minutes. `memory` gets the process's age.
    fn memory_finding(lifetime: u64, memory: impl Fn(u64) -> u64) -> Finding {
        let sample = |minute: u64| Sample {
            time: Duration::from_secs(60 * minute),
            pid: (minute / lifetime) as u32,
            amounts: [memory(minute % lifetime), 0, 0, 0],
        };
        levels_off(&(0..60).map(sample).collect::<Vec<_>>()).remove(0).finding
    }

    #[test]
    fn a_warm_up_and_a_spike_are_not_growth() {
        assert_eq!(memory_finding(30, |age| 50 * age.min(10)), Finding::Holds);
        assert_eq!(memory_finding(30, |age| if age > 27 { 900 } else { 100 }), Finding::Holds);
    }

    #[test]
    fn a_restart_does_not_hide_a_leak() {
        let finding = memory_finding(30, |age| 100 + 4 * age);
        assert_eq!(finding, Finding::Broken("the median grew from 160 to 200".to_owned()));
    }

    #[test]
    fn short_lived_processes_leave_the_check_undecided() {
        assert!(matches!(memory_finding(10, |_| 100), Finding::Unknown(_)));
        assert!(matches!(levels_off(&[])[0].finding, Finding::Unknown(_)));
    }
}
