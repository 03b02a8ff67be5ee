//! Divides the memory of a node among its caches and buffers, and finds the default for `--memory`.

use std::fs;
use std::path::Path;

use latitude_cli::units::ByteCount;

use crate::cgroup::Cgroup;
use crate::sysctl;

/// The smallest default: the lower bound of `--memory`.
const MIN: ByteCount = ByteCount::mib(128);
/// The budget on a system that does not report its memory.
const FALLBACK: ByteCount = ByteCount::mib(1024);

/// The block cache leaves this much of a budget out of its share, for the program and about 1,000 replicas.
const RESERVED_MIB: u64 = 384;
/// Most other parts have reached their caps at this budget, so the block cache takes half of the excess.
const LARGE_MIB: u64 = 8 << 10;

/// The parts of a budget. Together they take two thirds of it at most; replicas and requests need the rest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Shares {
    /// RocksDB's block cache.
    pub(crate) block_cache: ByteCount,
    /// One memtable of a busy column. All memtables together take eight times as much.
    pub(crate) write_buffer: ByteCount,
    /// Rows that are in the journal, but not yet in a memtable.
    pub(crate) row_buffer: ByteCount,
    /// The latest Raft log entries of all ranges.
    pub(crate) log_cache: ByteCount,
    /// Unfolded writes of all ranges. A restart loads them, and the logs must catch up with them, so they have a cap.
    pub(crate) unfolded: ByteCount,
    /// Replies that clients have not read yet.
    pub(crate) unsent: ByteCount,
    /// Folded writes that the store keeps for lagging nodes. They are in memory only during a start.
    pub(crate) laggards: ByteCount,
}

impl Shares {
    pub(crate) fn of(memory: ByteCount) -> Self {
        let mib = memory.0 >> 20;
        let part = |divisor: u64, mib_max| ByteCount::mib((mib / divisor).min(mib_max));
        let cache_mib = (mib.saturating_sub(RESERVED_MIB) + mib.saturating_sub(LARGE_MIB)) / 4;
        Self {
            block_cache: ByteCount::mib(cache_mib.max(mib / 16)).min(ByteCount(1 << 40)),
            // A restart replays the memtables, so they grow slowly beyond 32 MiB.
            write_buffer: part(64, 32).max(part(256, 128)),
            row_buffer: part(64, 16),
            log_cache: part(32, 64),
            unfolded: part(8, 512),
            unsent: part(8, 256),
            laggards: part(8, 256),
        }
    }
}

/// Three quarters of the cgroup's limit or, without a limit, a quarter of the machine's memory.
pub(super) fn default() -> ByteCount {
    default_in(Path::new("/"))
}

fn default_in(root: &Path) -> ByteCount {
    let machine = machine_memory(root).or_else(|| sysctl::number("hw.memsize"));
    let Some(machine) = machine else { return FALLBACK };
    let bytes = match cgroup_limit(root) {
        Some(limit) if limit < machine => limit / 4 * 3,
        _ => machine / 4,
    };
    ByteCount::mib(bytes >> 20).max(MIN)
}

fn machine_memory(root: &Path) -> Option<u64> {
    let info = fs::read_to_string(root.join("proc/meminfo")).ok()?;
    let total = info.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = total.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib << 10)
}

/// The lowest limit of this process's cgroup and its ancestors, in cgroups v2 or v1.
fn cgroup_limit(root: &Path) -> Option<u64> {
    let limit = |group: &Cgroup| {
        // Above `memory.high`, the kernel slows the process almost to a halt.
        let files: &[&str] =
            if group.is_v2 { &["memory.max", "memory.high"] } else { &["memory.limit_in_bytes"] };
        files.iter().filter_map(|file| group.read(file)?.parse::<u64>().ok()).min()
    };
    Cgroup::all(root, "memory").iter().filter_map(limit).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The default on a machine with 16 GiB and these files below `/sys/fs/cgroup`.
    fn default_with(groups: &str, limits: &[(&str, &str)]) -> String {
        let root = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        };
        write("proc/meminfo", "MemTotal:       16777216 kB");
        write("proc/self/cgroup", groups);
        limits.iter().for_each(|(name, limit)| write(&format!("sys/fs/cgroup/{name}"), limit));
        default_in(root.path()).to_string()
    }

    #[test]
    fn the_default_follows_the_lowest_limit_of_a_cgroup_or_else_the_machine() {
        const GIB: &str = "1073741824";
        assert_eq!(default_with("0::/", &[]), "4GiB");
        assert_eq!(default_with("0::/", &[("memory.max", "max")]), "4GiB");
        assert_eq!(default_with("0::/", &[("memory.max", GIB)]), "768MiB");
        assert_eq!(default_with("0::/", &[("memory.max", "1000")]), "128MiB");
        assert_eq!(
            default_with("0::/a/b", &[("a/b/memory.max", "max"), ("a/memory.max", GIB)]),
            "768MiB"
        );
        for max in ["max", "2147483648"] {
            assert_eq!(
                default_with("0::/", &[("memory.max", max), ("memory.high", GIB)]),
                "768MiB"
            );
        }
        let (v1, file) = ("5:cpu:/\n4:memory:/docker/1\n0::/", "memory/memory.limit_in_bytes");
        assert_eq!(default_with(v1, &[(file, GIB)]), "768MiB");
        assert_eq!(default_with(v1, &[(file, "9223372036854771712")]), "4GiB");
    }

    #[test]
    fn the_shares_leave_a_third_of_every_budget() {
        for mib in [128, 129, 512, 1000, 4096, 1 << 20] {
            let Shares {
                block_cache, write_buffer, row_buffer, log_cache, unfolded, unsent, ..
            } = Shares::of(ByteCount::mib(mib));
            let store = block_cache.0 + 8 * write_buffer.0 + row_buffer.0;
            let sum = store + log_cache.0 + unfolded.0 + unsent.0;
            assert!(sum <= (mib << 20) * 2 / 3, "{mib} MiB");
        }
    }
}
