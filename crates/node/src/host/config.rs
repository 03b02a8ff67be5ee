//! The configuration of a node.

use std::time::Duration;

use latitude_consensus::{BackgroundBudget, Settings, SnapshotSettings, Spares};
use latitude_directory::Address;
use latitude_placement::load::Thresholds;
use latitude_types::StoreId;

/// The configuration of a node.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The id of the node's store.
    pub store: StoreId,
    /// The node's region.
    pub region: String,
    /// The node's zone.
    pub zone: String,
    /// The listen address, as `host:port`. Port 0 selects a free port.
    pub listen: String,
    /// The address for peers and clients. Defaults to the listen address.
    pub advertise: Option<Address>,
    /// The addresses of nodes to join. If empty, the node forms its own cluster, and admits no other node.
    pub join: Vec<String>,
    /// Whether the node, if its store is empty, forgets an unreachable member that has its address.
    pub replace_store: bool,
    /// The nodes that may relay a broken link. Must be the same on every node.
    pub detours: Detours,
    /// Whether the HTTP API serves other machines and proxies without TLS.
    pub http_api: bool,
    /// Further host names that HTTP requests may use without TLS.
    pub http_hosts: Vec<String>,
    /// Raft timing. Must be the same on every node.
    pub settings: Settings,
    /// How leaders confirm strict reads.
    pub read_mode: ReadMode,
    /// ε: the maximum offset between clocks.
    pub max_clock_offset: Duration,
    /// Resource limits.
    pub limits: Limits,
    /// When logs are truncated, and how fast snapshots are sent.
    pub snapshots: SnapshotSettings,
    /// Whether replicas move automatically, for example to new nodes, while this node leads the meta range.
    pub rebalance: bool,
    /// Whether the ranges that this node leads split automatically.
    pub auto_split: bool,
    /// Whether small and quiet neighbours merge automatically, while this node leads the meta range.
    pub auto_merge: bool,
    /// When a range is large or hot.
    pub thresholds: Thresholds,
    /// A node that is unreachable for this long counts as lost, and its replicas are replaced.
    pub replace_after: Duration,
    /// Whether to show the worst behaviour that each level allows, for testing applications.
    pub adversary: bool,
    /// Whether the node waits for a recovery plan before it opens a replica.
    pub recover: bool,
    /// The highest feature level that `init` enables. The simulation uses it to run an unfinished upgrade.
    pub founding_level: Option<u32>,
}

/// The nodes that may carry the traffic of a broken link between two others.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Detours {
    /// Also those in a third region, for a link between two regions.
    #[default]
    Any,
    /// Only those in the regions of the link's ends.
    SameRegions,
    /// None.
    Off,
}

impl Detours {
    /// The name in the configuration.
    pub fn name(self) -> &'static str {
        match self {
            Self::Any => "any",
            Self::SameRegions => "same-regions",
            Self::Off => "off",
        }
    }
}

/// How a leader confirms its leadership for a strict read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ReadMode {
    /// With one round of messages to a quorum, shared by all waiting reads.
    #[default]
    ReadIndex,
    /// With its lease, once every voter of the range uses this mode. Until then, with a read index. For about
    /// one lease duration after its start, a node in this mode does not vote, campaign or take over a
    /// leadership.
    Lease,
}

impl ReadMode {
    /// The name in configuration and status.
    pub fn name(self) -> &'static str {
        match self {
            Self::ReadIndex => "read-index",
            Self::Lease => "lease",
        }
    }
}

/// The resource limits of a node.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The memory budget that the other limits were derived from, in bytes. Tunnels get an eighth of it.
    pub memory_bytes: u64,
    /// The maximum number of requests in flight.
    pub requests_in_flight_max: usize,
    /// The bytes of log entries in flight that the node's busy ranges divide, if their voters share a site.
    pub entry_budget_bytes: usize,
    /// Writes are refused while the free disk space is below this many bytes, or below the store's own needs.
    /// 0 disables the check.
    pub free_space_floor: u64,
    /// The limit for the logs that are kept for absent members, in percent of the free space above that floor.
    pub kept_log_percent: u32,
    /// The timeout of a request that sets none.
    pub default_timeout: Duration,
    /// A request or a sync that takes this long is logged.
    pub slow_request: Duration,
    /// The approximate memory limit for one range's unfolded local writes, in bytes. Further writes are
    /// refused.
    pub unfolded_bytes_max: usize,
    /// The same for all ranges of the node together.
    pub node_unfolded_bytes_max: usize,
    /// The node retains its folded local writes for lagging nodes while all its own writes take less than
    /// this many bytes in the store. A node that lags further receives them through the log.
    pub laggards_bytes_max: usize,
    /// The maximum number of inbound connections.
    pub connections_max: usize,
    /// The memory budget for replies that clients have not read, in bytes. Further reads wait until some are
    /// sent.
    pub unsent_bytes_max: usize,
    /// A node that cannot confirm its users and roles with the meta range for this long serves only `root`.
    pub permissions_age_max: Duration,
    /// This many of the most recently used ranges that the node leads never become quiet. They cost
    /// heartbeats, but their next write takes one round trip instead of two.
    pub leaders_kept_awake: usize,
    /// While the node leads this many busy ranges, their spare followers get entries only every 100 ms.
    pub busy_ranges_min: usize,
    /// A range sends no batches for this long after a request has waited for its followers.
    pub batching_pause: Duration,
    /// The rate that snapshots, expiry, sweeps, audits and the scrub share.
    pub background_bytes_per_second: u64,
    /// The time in which the scrub verifies all tables once.
    pub scrub_interval: Duration,
    /// If the scans of a transaction pass more rows and tombstones in a range, its leader checks them in the background.
    pub short_span_rows_max: usize,
    /// That check fails beyond this many.
    pub walked_rows_max: usize,
}

impl Limits {
    /// The bytes of large writes in flight. With three budgets, one range can still fill its entries.
    pub(crate) fn large_write_bytes(&self) -> u64 {
        3 * self.entry_budget_bytes as u64
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            memory_bytes: 4 << 30,
            requests_in_flight_max: 4096,
            entry_budget_bytes: 1 << 20,
            free_space_floor: 512 << 20,
            kept_log_percent: 25,
            default_timeout: Duration::from_secs(10),
            slow_request: Duration::from_millis(500),
            unfolded_bytes_max: 64 << 20,
            node_unfolded_bytes_max: 512 << 20,
            laggards_bytes_max: 256 << 20,
            connections_max: 10_000,
            unsent_bytes_max: 256 << 20,
            permissions_age_max: Duration::from_secs(86_400),
            leaders_kept_awake: 16,
            busy_ranges_min: Spares::DEFAULT_RANGES_MIN,
            batching_pause: Spares::DEFAULT_BATCHING_PAUSE,
            background_bytes_per_second: BackgroundBudget::DEFAULT_BYTES_PER_SECOND,
            scrub_interval: Duration::from_secs(7 * 86_400),
            short_span_rows_max: 2_000,
            walked_rows_max: 5_000_000,
        }
    }
}
