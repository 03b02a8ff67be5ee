//! The table of settings. One row gives a setting its flag, variable, TOML key, default, bounds, help and line in
//! `docs/reference/configuration.md`. [`super::schema`] describes the fields of a row.

use std::collections::BTreeMap;
use std::path::PathBuf;

use latitude_cli::address::{Address, PlaceName};
use latitude_cli::units::{ByteCount, Lifetime, Millis};

use super::memory::{self, Shares};
use super::schema::{self, settings};
use super::storage::{self, TableCompression};
use crate::start::{Detours, ReadMode};
use crate::telemetry::{LogFilter, LogFormat};

settings! {
    [node] Node {
        /// The region of this node
        region: PlaceName {
            value: "REGION",
            default: "its current region; for a new node LATITUDE_REGION, or local" => schema::parse("local"),
            // `LATITUDE_REGION` ranks below the file and the store: see `StartFlags::first_region`.
            env: [],
        }

        /// The zone within the region. Nodes in one zone may fail together
        zone: PlaceName { value: "ZONE", default: "a" }

        /// The data directory, created if it does not exist
        store: PathBuf { value: "DIR", default: "./latitude-data" => "latitude-data".into() }

        /// The address to listen on, for gRPC and HTTP
        ///
        /// Port 0 picks a free port. Any host but a loopback address or localhost needs --certs or --insecure.
        listen: Address { value: "ADDR", default: Address::DEFAULT }

        /// The address that other nodes and clients use to reach this node
        advertise: Option<Address> { value: "ADDR", default: "the address of --listen" => None }

        /// A different address for the nodes and clients in REGION; comma-separated or repeated
        advertise_from: BTreeMap<PlaceName, Address> { value: "REGION=ADDR", default: "" => BTreeMap::new() }

        /// The nodes of the cluster to join; comma-separated or repeated. The list may include this node
        ///
        /// With --join, a new cluster waits until you run `latitude init` once. Without it, the node forms a cluster
        /// of one node: it admits no other node, and does not start if its cluster has other members.
        join: Vec<Address> { value: "ADDR", default: "" => Vec::new() }

        /// With an empty store: forget the unreachable member that had this address, and take its place
        ///
        /// That discards the causal and eventual writes that only its store has. So set this only if the node cannot
        /// start without its volume. Otherwise the node waits for `latitude admin node forget`.
        replace_store: bool { value: "BOOL", default: "false" }

        /// The nodes that may carry the traffic of a broken link between two others
        ///
        /// With any, traffic between two regions may cross a third. Without TLS, it avoids a third region that the
        /// placement or a home of any keyspace excludes. With same-regions, the relay must be in the region of one end.
        /// A detour within a region never leaves it. Set the same value on every node.
        detours: Detours { value: "RELAYS", default: "any" => Detours::Any }

        /// Move replicas automatically: to new nodes, off full disks and away from failed nodes
        ///
        /// The leader of the meta range decides, so set the same value on every node. `latitude admin rebalancer
        /// pause` pauses the moves in a running cluster.
        rebalance: bool { value: "BOOL", default: "true" }

        /// Replace the replicas of a node that has been unreachable for this long
        replace_after: Millis { value: "DURATION", default: "15m" }

        /// Split large and hot ranges automatically
        ///
        /// A hot range splits only if CPU limits it and another node has CPU to spare. The leader of a range uses its own
        /// node's value, so set the same value on every node. `latitude admin rebalancer pause` pauses the splits in a
        /// running cluster.
        auto_split: bool { value: "BOOL", default: "true" }

        /// Merge small and quiet neighbouring ranges automatically
        ///
        /// Two ranges merge once they have been below half of the limits for a split for ten load windows. The bounds of
        /// homes, of manual splits and of --split-at stay. Set the same value on every node. `latitude admin rebalancer
        /// pause` pauses the merges in a running cluster.
        auto_merge: bool { value: "BOOL", default: "true" }

        /// Split a range whose size on disk exceeds this
        ///
        /// Any value that you set, even 512MiB, is a fixed limit. The size omits the node's writes that are still in memtables.
        split_size: ByteCount {
            value: "BYTES",
            default: "512MiB while some node lacks the keyspace, then 16GiB" => ByteCount::mib(512),
            bounds: "1MiB"..="1TiB",
        }

        /// The operations per second at which a range or a node counts as hot
        hot_rate: u32 { value: "N", default: "2500", bounds: "10"..="1000000000" }

        /// A range must stay hot for this long before it splits. Replica moves use the load of several such windows
        load_window: Millis { value: "DURATION", default: "1m", bounds: "1s"..="10m" }
    }

    [security] Security {
        /// Use TLS with the certificates in DIR, and accept only nodes and clients that authenticate
        ///
        /// DIR contains ca.crt, node.crt and node.key, which `latitude certs` creates. The node reloads them when they
        /// change, and on SIGHUP.
        certs: Option<PathBuf> { value: "DIR", default: "" => None }

        /// Without --certs: allow a --listen address that other machines can reach
        ///
        /// Every client that reaches the address can then read and change all data, so use it only in a trusted
        /// network. It has no effect with --certs.
        insecure: bool { value: "BOOL", default: "false" }

        /// With --certs: also accept connections without TLS, while you enable TLS node by node
        allow_plaintext: bool { value: "BOOL", default: "false" }

        /// Without TLS: serve the HTTP API also to other machines, and through proxies
        http_api: bool { value: "BOOL", default: "false" }

        /// Without TLS: further host names for the HTTP API and the console; comma-separated or repeated
        http_host: Vec<String> { value: "NAME", default: "" => Vec::new() }

        /// With --certs: how long a partitioned node keeps serving users with its cached permissions
        ///
        /// The time must be long enough for an election in the meta range.
        permissions_max_age: Millis { value: "DURATION", default: "24h", bounds: "5s"..="24h" }

        /// With --certs: the common name in node certificates. Any other name identifies a client
        node_cert_name: String { value: "NAME", default: latitude_tls::Options::NODE_NAME }
    }

    [limits] Limits {
        /// The memory budget that sizes all caches and buffers
        ///
        /// --cache-size and --unfolded-bytes override their shares of it. Allow 1MiB for every two replicas.
        memory: ByteCount {
            value: "BYTES",
            default: "3/4 of the cgroup's limit, else 1/4 of the machine's memory" => memory::default(),
            bounds: "128MiB"..="64TiB",
        }

        /// The size of the block cache
        cache_size: ByteCount {
            value: "BYTES",
            default: "1/4 of --memory above 384MiB and 1/2 above 8GiB, at least 1/16 of it" =>
                Shares::of(memory).block_cache,
            bounds: "8MiB"..="1TiB",
        }

        /// Reject writes that add data while the store's disk has less free space than this. 0 disables the check
        free_space_floor: ByteCount { value: "BYTES", default: "512MiB" }

        /// The maximum number of requests in flight. Beyond it, only small reserves admit requests
        max_requests_in_flight: u32 { value: "N", default: "4096", bounds: "1"..="1000000" }

        /// The maximum size of a range's causal and eventual writes that are not in its Raft log yet
        ///
        /// The node slows such writes at half of the limit, and rejects them at the limit. All ranges together may
        /// hold 1/8 of --memory, at most 512MiB, or this value if it is larger.
        unfolded_bytes: ByteCount {
            value: "BYTES",
            default: "1/16 of --memory, at most 64MiB" =>
                ByteCount(Shares::of(memory).unfolded.0 / 2).min(ByteCount::mib(64)),
            bounds: "1MiB"..="1TiB",
        }

        /// Truncate a range's Raft log when it reaches this size
        ///
        /// The logs of all ranges on a node share a budget of 8 times this size. They grow further for a replica that
        /// is absent or lags.
        snapshot_log_bytes: ByteCount { value: "BYTES", default: "64MiB", bounds: "1MiB"..="1TiB" }

        /// The limit for the Raft logs that are kept for absent or lagging replicas, in percent of the free disk space
        ///
        /// A replica whose entries were not kept receives a snapshot. 0 keeps none.
        kept_log_percent: u32 { value: "N", default: "25", bounds: "0"..="50" }

        /// The rate limit for the snapshots that this node sends and the audits that it runs, for all ranges together
        snapshot_bytes_per_second: ByteCount { value: "BYTES", default: "32MiB", bounds: "64KiB"..="1TiB" }

        /// Verify the checksums of all tables once in this time
        scrub_interval: Lifetime { value: "PERIOD", default: "7d", bounds: "1s"..="3650d" }

        /// The rate limit that this node's snapshots, expiry, sweeps, audits and scrub share
        background_bytes_per_second: ByteCount {
            value: "BYTES",
            default: "twice --snapshot-bytes-per-second, at least 64MiB" =>
                ByteCount(snapshot_bytes_per_second.0.saturating_mul(2)).max(ByteCount::mib(64)),
            bounds: "1MiB"..="2TiB",
        }

        /// The maximum clock offset between nodes. A node rejects writes if its clock differs from the majority by more than half of it
        max_clock_offset: Millis { value: "MS", default: "500ms", bounds: "1ms"..="1m" }
    }

    [storage] Storage {
        /// The maximum number of compactions and flushes that run at the same time
        ///
        /// A quarter of the jobs, and at least one, is reserved for flushes.
        compaction_jobs: u32 {
            value: "N",
            default: "half of the cores plus 1, from 2 to 16" => storage::compaction_jobs(storage::cores()),
            bounds: "2"..="256",
        }

        /// The rate limit for the disk writes of all compactions and flushes
        ///
        /// Keep it below the disk's bandwidth, so that syncs and reads stay fast.
        compaction_bytes_per_second: ByteCount {
            value: "BYTES",
            default: "64MiB for each of --compaction-jobs" => ByteCount::mib(64 * u64::from(compaction_jobs)),
            bounds: "1MiB"..="1TiB",
        }

        /// The compression of the last level of table files, which holds most rows
        ///
        /// A change applies to new files. Existing files stay readable.
        table_compression: TableCompression { value: "NAME", default: "lz4" => TableCompression::Lz4 }
    }

    [raft] Raft {
        /// The longest round-trip time that you expect between nodes
        ///
        /// The heartbeat interval and the election timeouts derive from it. A smaller value detects a failed leader
        /// sooner; too small a value causes needless elections.
        round_trip_max: Millis {
            value: "MS",
            default: "300ms with --join, else 10ms" => Millis::new(if join.is_empty() { 10 } else { 300 }),
            bounds: "1ms"..="10s",
        }

        /// The interval between a leader's heartbeats
        ///
        /// It must be at least twice --round-trip-max.
        heartbeat_interval: Millis {
            value: "MS",
            default: "2 round trips, at least 150ms" => round_trip_max.times(2).max(Millis::new(150)),
        }

        /// The minimum time that a follower waits for its leader before it starts an election
        ///
        /// It must be at least four times --heartbeat-interval.
        election_timeout_min: Millis { value: "MS", default: "4 heartbeats" => heartbeat_interval.times(4) }

        /// The maximum election timeout. Each timeout is random, between the minimum and this value
        ///
        /// It must be greater than --election-timeout-min. The default is 7/4 of that.
        election_timeout_max: Millis {
            value: "MS",
            default: "7 heartbeats" => Millis::new(election_timeout_min.ms() * 7 / 4),
        }

        /// How a leader confirms that a strict read is up to date
        ///
        /// read-index contacts a quorum. lease sends no message, but assumes that the clock rates of nodes differ by
        /// at most 10%: do not use it on machines that can be paused or live-migrated. Leases take effect once every
        /// node runs with them. After its start, such a node does not vote or campaign for about
        /// --election-timeout-max, so a cluster whose nodes all restart is unavailable for that long.
        read_mode: ReadMode { value: "MODE", default: "read-index" => ReadMode::ReadIndex }
    }

    [log] Log {
        /// The format of log lines
        log_format: LogFormat { value: "FORMAT", default: "text" => LogFormat::Text, key: "format" }

        /// The log level
        ///
        /// Use off, error, warn, info, debug or trace, or set levels per module, like info,latitude_node=debug. A level
        /// alone applies to Latitude; libraries log only warnings and errors. The access log stays at info, unless
        /// you name latitude_access. LATITUDE_LOG_LEVEL overrides LATITUDE_LOG.
        log_level: LogFilter {
            value: "LEVEL",
            default: "info",
            key: "level",
            env: ["LATITUDE_LOG_LEVEL", "LATITUDE_LOG"],
        }

        /// Log each request that takes this long, with the time of its stages
        slow_request: Millis { value: "DURATION", default: "500ms", bounds: "1ms"..="24h" }
    }
}
