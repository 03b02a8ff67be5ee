//! What a node is told.

use std::time::Duration;

use latitude_consensus::{Settings, SnapshotSettings};
use latitude_directory::Address;
use latitude_placement::load::Thresholds;
use latitude_types::StoreId;

/// What a node is told.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The store it runs on.
    pub store: StoreId,
    /// Its region.
    pub region: String,
    /// Its zone.
    pub zone: String,
    /// Where it listens: `host:port`. Port 0: any free one.
    pub listen: String,
    /// Where others reach it; `None`: where it listens.
    pub advertise: Option<Address>,
    /// Where it finds others. Empty: it is a cluster of its own.
    pub join: Vec<String>,
    /// Raft's timing: the same on every node.
    pub settings: Settings,
    /// How strict reads are proved.
    pub read_mode: ReadMode,
    /// ε: how far clocks may differ.
    pub max_clock_offset: Duration,
    /// What it takes.
    pub limits: Limits,
    /// When logs are shortened, and how fast snapshots are sent.
    pub snapshots: SnapshotSettings,
    /// Whether replicas move by themselves, to nodes that join say, while this node leads the meta range.
    pub rebalance: bool,
    /// Whether the ranges that this node leads split by themselves.
    pub auto_split: bool,
    /// When a range is large or hot.
    pub thresholds: Thresholds,
    /// A node that has not answered for so long is lost: its replicas are replaced.
    pub replace_after: Duration,
    /// Whether it gives the worst answers that levels allow, for tests of applications.
    pub adversary: bool,
}

/// How a leader proves a strict read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ReadMode {
    /// By a round of messages to a quorum, for all reads that wait.
    #[default]
    ReadIndex,
    /// By its lease, once every voter of the range has this mode too; until then by read index. A node in
    /// this mode is silent for about one lease after its start: it neither votes, nor campaigns, nor takes
    /// over.
    Lease,
}

impl ReadMode {
    /// Its name, in configuration and status.
    pub fn name(self) -> &'static str {
        match self {
            Self::ReadIndex => "read-index",
            Self::Lease => "lease",
        }
    }
}

/// What a node takes before it refuses.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The memory budget that the other limits were derived from, in bytes. The node only reports it.
    pub memory_bytes: u64,
    /// Requests in hand at once.
    pub requests_in_flight_max: usize,
    /// Writes are refused while the disk has less free than this, in bytes, or less than the store may need for itself;
    /// 0: never.
    pub free_space_floor: u64,
    /// The deadline of a request that names none.
    pub default_timeout: Duration,
    /// Local writes of one range that are not in its log yet take about this much memory, in bytes, before
    /// further ones are refused.
    pub unfolded_bytes_max: usize,
    /// The same for all ranges of the node together.
    pub node_unfolded_bytes_max: usize,
    /// This node's own local writes that are folded are kept for nodes that lag behind while all of its own take less
    /// than this in its store, in bytes. A node that lags behind further gets them by the log.
    pub laggards_bytes_max: usize,
    /// Connections that others may have open to the node at once.
    pub connections_max: usize,
    /// Answers that clients have not taken yet are to take this much memory at most, in bytes: further ones
    /// are begun only once some have left.
    pub unsent_bytes_max: usize,
    /// A node that cannot confirm its users and roles with the meta range for this long serves only `root`.
    pub permissions_age_max: Duration,
    /// This many of the ranges that the node leads, those used last, do not become quiet. They cost heartbeats, and
    /// their next write takes one round trip instead of two.
    pub leaders_kept_awake: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            memory_bytes: 4 << 30,
            requests_in_flight_max: 4096,
            free_space_floor: 512 << 20,
            default_timeout: Duration::from_secs(10),
            unfolded_bytes_max: 64 << 20,
            node_unfolded_bytes_max: 512 << 20,
            laggards_bytes_max: 256 << 20,
            connections_max: 10_000,
            unsent_bytes_max: 256 << 20,
            permissions_age_max: Duration::from_secs(86_400),
            leaders_kept_awake: 16,
        }
    }
}
