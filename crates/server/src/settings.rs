//! From flags, file and defaults to what a node is told.
//!
//! ```text
//!   flag (or its environment variable)  >  file  >  default
//!                                └──── settle ────▶ StartOptions, or where the mistake stands
//! ```
//!
//! The times of Raft follow from one number a person knows, the largest round trip between nodes:
//!
//! ```text
//!   heartbeat_interval   = max(150 ms, 2 × round_trip_max)    a heartbeat's interval is also its deadline
//!   election_timeout_min = 4 × heartbeat_interval             three lost heartbeats are no dead leader
//!   election_timeout_max = 7/4 × election_timeout_min         room for two candidates to miss each other
//! ```
//!
//! With a smaller heartbeat no heartbeat would be answered in time: an idle leader would hold no lease.
//! So 2 × and 4 × are not advice: less is refused.

mod file;
#[cfg(test)]
mod fuzz;
mod memory;
mod paths;
mod print;

use std::collections::BTreeSet;
use std::env;
use std::ops::Range;
use std::path::{Path, PathBuf};

use clap::builder::BoolishValueParser;
use clap::{Arg, Args};

pub(crate) use self::file::ConfigFile;
use self::file::{ConfigError, Entry, Raft, Sections};
pub(crate) use self::memory::Shares;
pub(crate) use self::print::to_toml;
use crate::start::{ReadMode, StartOptions};
use crate::telemetry::{LogFilter, LogFormat};
use latitude_cli::address::{Address, PlaceName, by_region};
use latitude_cli::units::{ByteCount, Millis};

/// The flags of `latitude start`. Absent: the file's value, or the default.
#[derive(Args, Clone, Default, Debug)]
pub(crate) struct StartFlags {
    /// Read settings from this TOML file; paths in it are relative to the file
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,

    /// Print the resulting settings as such a file, with defaults as comments, and exit
    #[arg(long, value_parser = BoolishValueParser::new())]
    pub print_config: bool,

    /// The region this node is in [default: its region so far; for a new node LATITUDE_REGION, or local]
    #[arg(long, value_name = "REGION", help_heading = "Node")]
    pub region: Option<PlaceName>,

    /// The region of a new node. Shells export the variable for clients too, so it never moves an existing node
    #[arg(long, value_name = "REGION", env = "LATITUDE_REGION", hide = true)]
    pub first_region: Option<PlaceName>,

    /// The zone in the region: nodes of one zone may fail together [default: a]
    #[arg(long, value_name = "ZONE", help_heading = "Node")]
    pub zone: Option<PlaceName>,

    /// The directory of the store, created if it is not there [default: ./latitude-data]
    #[arg(long, value_name = "DIR", help_heading = "Node")]
    pub store: Option<PathBuf>,

    /// The address to listen on, for gRPC and for HTTP /metrics [default: 127.0.0.1:7400]
    ///
    /// Port 0 takes a free port. Without --certs every client that reaches the address can read and change
    /// everything: listen beyond this machine only with certificates, or in a network you trust.
    #[arg(long, value_name = "ADDR", help_heading = "Node")]
    pub listen: Option<Address>,

    /// The address by which others reach this node [default: the one it listens on]
    #[arg(long, value_name = "ADDR", help_heading = "Node")]
    pub advertise: Option<Address>,

    /// The address by which nodes and clients of REGION reach this node instead; by comma or repeated
    #[arg(long, value_name = "REGION=ADDR", value_parser = by_region::<Address>, value_delimiter = ',', help_heading = "Node")]
    pub advertise_from: Vec<(PlaceName, Address)>,

    /// Nodes of the cluster to join, by comma or repeated; this node may be among them
    ///
    /// With it the node waits for `latitude init`, once for the whole cluster. Without it the node is a
    /// cluster of its own.
    #[arg(long, value_name = "ADDR", value_delimiter = ',', help_heading = "Node")]
    pub join: Vec<Address>,

    /// Encrypt connections with the certificates in DIR, and accept only nodes and clients that have one
    ///
    /// DIR has ca.crt, node.crt and node.key; `latitude certs` makes them. The node reads them again when they
    /// change, and on SIGHUP.
    #[arg(long, value_name = "DIR", help_heading = "Security")]
    pub certs: Option<PathBuf>,

    /// With --certs: accept connections without TLS too, while a cluster goes over to it node by node
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", value_parser = BoolishValueParser::new(), help_heading = "Security")]
    pub allow_plaintext: Option<bool>,

    /// With --certs: how long a node that is cut off serves users by the permissions it knows [default: 24h]
    #[arg(long, value_name = "DURATION", help_heading = "Security")]
    pub permissions_max_age: Option<Millis>,

    /// With --certs: the common name in the certificates of nodes; all others are clients' [default: node]
    #[arg(long, value_name = "NAME", help_heading = "Security")]
    pub node_cert_name: Option<String>,

    /// Have replicas move by themselves: to nodes that join, off full disks, away from lost nodes [default: true]
    ///
    /// The node that leads the cluster's own range decides, so give the same to every node. `latitude admin
    /// rebalancer pause` stops it while the cluster runs.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", value_parser = BoolishValueParser::new(), help_heading = "Node")]
    pub rebalance: Option<bool>,

    /// Replace the replicas of a node that has not answered for so long [default: 15m]
    #[arg(long, value_name = "DURATION", help_heading = "Node")]
    pub replace_after: Option<Millis>,

    /// Have large and hot ranges split by themselves [default: true]
    ///
    /// Ranges never merge. Each range's leader decides, so give the same to every node. `latitude admin rebalancer
    /// pause` stops it while the cluster runs.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", value_parser = BoolishValueParser::new(), help_heading = "Node")]
    pub auto_split: Option<bool>,

    /// Split a range that takes more than this on disk [default: 512MiB]
    #[arg(long, value_name = "BYTES", help_heading = "Node")]
    pub split_size: Option<ByteCount>,

    /// A range or a node is hot from so many operations a second [default: 2500]
    #[arg(long, value_name = "N", help_heading = "Node")]
    pub hot_rate: Option<u32>,

    /// Split a range that is hot for so long; moves follow the load of several such windows [default: 1m]
    #[arg(long, value_name = "DURATION", help_heading = "Node")]
    pub load_window: Option<Millis>,

    /// The memory budget that sizes all caches and buffers [default: 3/4 of the cgroup's limit, else 1/4 of the machine]
    ///
    /// --cache-size and --unfolded-bytes override their parts of it. Allow 1MiB for every two replicas.
    #[arg(long, value_name = "BYTES", help_heading = "Limits")]
    pub memory: Option<ByteCount>,

    /// Memory for blocks read from disk [default: 1/4 of --memory above 384MiB, at least 1/16 of it]
    #[arg(long, value_name = "BYTES", help_heading = "Limits")]
    pub cache_size: Option<ByteCount>,

    /// Refuse writes while the store's disk has less free than this; 0: never [default: 512MiB]
    #[arg(long, value_name = "BYTES", help_heading = "Limits")]
    pub free_space_floor: Option<ByteCount>,

    /// Refuse requests beyond so many at once [default: 4096]
    #[arg(long, value_name = "N", help_heading = "Limits")]
    pub max_requests_in_flight: Option<u32>,

    /// Refuse causal and eventual writes to a range that has so much that is not in its log yet; they are slowed
    /// from half of it on [default: 1/16 of --memory, at most 64MiB]
    ///
    /// All ranges together may hold 1/8 of --memory, at most 512MiB, or this amount if it is larger.
    #[arg(long, value_name = "BYTES", help_heading = "Limits")]
    pub unfolded_bytes: Option<ByteCount>,

    /// Shorten a range's log once it holds so much; a replica that lacks more than half of that after an
    /// absence is sent a snapshot [default: 64MiB]
    #[arg(long, value_name = "BYTES", help_heading = "Limits")]
    pub snapshot_log_bytes: Option<ByteCount>,

    /// Send snapshots no faster than this, all ranges together [default: 32MiB]
    #[arg(long, value_name = "BYTES", help_heading = "Limits")]
    pub snapshot_bytes_per_second: Option<ByteCount>,

    /// How far the clocks of nodes may differ; a node that differs more stops serving [default: 500ms]
    #[arg(long, value_name = "MS", help_heading = "Limits")]
    pub max_clock_offset: Option<Millis>,

    /// The largest round trip between nodes to plan for [default: 300ms with --join, else 10ms]
    ///
    /// Heartbeats and elections follow from it. A smaller value detects a failed leader sooner; too small a
    /// value causes needless elections.
    #[arg(long, value_name = "MS", help_heading = "Raft")]
    pub round_trip_max: Option<Millis>,

    /// The interval between heartbeats of a leader [default: 2 round trips, at least 150ms]
    #[arg(long, value_name = "MS", help_heading = "Raft")]
    pub heartbeat_interval: Option<Millis>,

    /// How long to wait for a leader before an election, at least [default: 4 heartbeats]
    #[arg(long, value_name = "MS", help_heading = "Raft")]
    pub election_timeout_min: Option<Millis>,

    /// The same, at most: each wait is drawn between the two [default: 7 heartbeats]
    #[arg(long, value_name = "MS", help_heading = "Raft")]
    pub election_timeout_max: Option<Millis>,

    /// How a leader proves that a strict read is up to date [default: read-index]
    ///
    /// read-index asks a quorum. lease needs no message, and believes the nodes' clocks to run at the same
    /// speed to within a tenth: leave it where machines are paused or moved while they run. Leases begin once
    /// every node has been started with them. Such a node is silent for about --election-timeout-max after
    /// its start: it neither votes nor takes over, and a cluster that starts as a whole serves nothing for as long.
    #[arg(long, value_name = "MODE", help_heading = "Raft")]
    pub read_mode: Option<ReadMode>,

    /// How log lines look [default: text]
    #[arg(long, value_name = "FORMAT", help_heading = "Log")]
    pub log_format: Option<LogFormat>,

    /// Which log lines to write [default: info]
    ///
    /// off, error, warn, info, debug or trace; or levels by part, like info,latitude_node=debug. A level
    /// alone applies to Latitude; libraries log only warnings and errors. LATITUDE_LOG_LEVEL overrides LATITUDE_LOG.
    #[arg(long, value_name = "LEVEL", env = "LATITUDE_LOG", help_heading = "Log")]
    pub log_level: Option<LogFilter>,

    /// Give the worst answers that levels allow: late, old, and sometimes none. For tests of applications
    #[arg(long, value_parser = BoolishValueParser::new(), help_heading = "Node")]
    pub adversary: bool,

    /// For tests: move this node's physical clock by so many milliseconds
    #[arg(long, value_name = "MS", hide = true, allow_hyphen_values = true)]
    pub clock_skew_ms: Option<i64>,
}

/// Gives a flag of `start` its variable: `--cache-size` has `LATITUDE_CACHE_SIZE`.
pub(crate) fn with_variable(arg: Arg) -> Arg {
    let Some(long) = arg.get_long() else { return arg };
    let name = format!("LATITUDE_{}", long.to_uppercase().replace('-', "_"));
    match long {
        // `LATITUDE_REGION` ranks below the file and the store, so it has an argument of its own.
        "region" => arg,
        // A flag that already names a variable keeps it as the fallback.
        _ if arg.get_env().is_some() && env::var_os(&name).is_none_or(|value| value.is_empty()) => {
            arg
        }
        _ => arg.env(name),
    }
}

/// Where a setting's value comes from.
enum Source {
    Flag,
    File(Range<usize>),
    Default,
}

/// A value and where it comes from.
struct Setting<T> {
    /// The name in the file; the flag's is the same with dashes.
    name: &'static str,
    value: T,
    source: Source,
}

/// The names of the settings that a flag, a variable or the file has set.
#[derive(Default)]
struct Explicit(BTreeSet<&'static str>);

impl Explicit {
    /// The flag's value, or else the file's. Records the name if either is set.
    fn pick<T>(
        &mut self,
        name: &'static str,
        flag: Option<T>,
        entry: Entry<T>,
    ) -> Setting<Option<T>> {
        let (value, source) = match (flag, entry) {
            (Some(value), _) => (Some(value), Source::Flag),
            (None, Some(entry)) => {
                let span = entry.span();
                (Some(entry.into_inner()), Source::File(span))
            }
            (None, None) => (None, Source::Default),
        };
        self.0.extend(value.is_some().then_some(name));
        Setting { name, value, source }
    }
}

impl<T> Setting<Option<T>> {
    fn or(self, default: T) -> Setting<T> {
        Setting { name: self.name, value: self.value.unwrap_or(default), source: self.source }
    }
}

impl Setting<Option<PathBuf>> {
    /// The directory, resolved as [`paths`] describes if the file names it. `content` is a file that it contains.
    fn directory(
        self,
        file: Option<&ConfigFile>,
        content: &str,
        warnings: &mut Vec<String>,
    ) -> Result<Option<PathBuf>, ConfigError> {
        let (Some(path), Source::File(_), Some(file)) = (&self.value, &self.source, file) else {
            return Ok(self.value);
        };
        if path.as_os_str().is_empty() {
            return Err(self.error(Some(file), "is empty: name a directory".to_string()));
        }
        let named = paths::Named { setting: self.name, path, content };
        let (path, warning) = named.resolve(file.path(), Path::new("."));
        warnings.extend(warning);
        Ok(Some(path))
    }
}

impl<T> Setting<T> {
    /// An error about this setting that names where it stands.
    fn error(&self, file: Option<&ConfigFile>, message: String) -> ConfigError {
        let flag = match self.name {
            "format" | "level" => format!("--log-{}", self.name),
            name => format!("--{}", name.replace('_', "-")),
        };
        match (&self.source, file) {
            (Source::File(span), Some(file)) => {
                file.error_at(span.clone(), format!("{} {message}", self.name))
            }
            _ => ConfigError::in_flag(format!("{flag} {message}")),
        }
    }

    fn is_set(&self) -> bool {
        !matches!(self.source, Source::Default)
    }
}

/// What a node is told: flags over the file over defaults, refused if it makes no sense together.
pub(crate) fn settle(
    flags: StartFlags,
    mut file: Option<ConfigFile>,
) -> Result<StartOptions, ConfigError> {
    let Sections { node, security, limits, mut raft, log } =
        file.as_mut().map(|file| std::mem::take(&mut file.sections)).unwrap_or_default();
    let file = file.as_ref();
    let (mut set, mut warnings) = (Explicit::default(), Vec::new());

    let join = set.pick("join", (!flags.join.is_empty()).then_some(flags.join), node.join);
    let mut join = join.or(Vec::new());
    let mut seen = BTreeSet::new();
    join.value.retain(|address| seen.insert(address.clone()));
    for address in &join.value {
        if !address.can_be_dialled() {
            let message =
                format!("names {address}, which cannot be dialled: name a host and a port");
            return Err(join.error(file, message));
        }
    }

    let advertise_from = set
        .pick(
            "advertise_from",
            (!flags.advertise_from.is_empty()).then(|| flags.advertise_from.into_iter().collect()),
            node.advertise_from,
        )
        .or(Default::default());
    for (region, address) in &advertise_from.value {
        if !address.can_be_dialled() {
            let message = format!(
                "tells {region} to dial {address}, which cannot be dialled: name a host and a port"
            );
            return Err(advertise_from.error(file, message));
        }
    }

    let listen = set.pick("listen", flags.listen, node.listen).or(Address::default());
    let advertise = set.pick("advertise", flags.advertise, node.advertise);
    match &advertise.value {
        Some(address) if !address.can_be_dialled() => {
            let message = format!("is {address}, which cannot be dialled: name a host and a port");
            return Err(advertise.error(file, message));
        }
        None if listen.value.is_wildcard() => {
            let message = format!(
                "is {}, which no other machine can dial: say with advertise how others reach this node",
                listen.value
            );
            return Err(listen.error(file, message));
        }
        _ => {}
    }

    let certs = set.pick("certs", flags.certs, security.certs);
    let allow_plaintext =
        set.pick("allow_plaintext", flags.allow_plaintext, security.allow_plaintext).or(false);
    if allow_plaintext.value && certs.value.is_none() {
        let message = "has no effect without certs: without them no connection is encrypted";
        return Err(allow_plaintext.error(file, message.to_string()));
    }
    let permissions_max_age = set
        .pick("permissions_max_age", flags.permissions_max_age, security.permissions_max_age)
        .or(Millis::new(24 * 3_600_000));
    if permissions_max_age.value < Millis::new(5000) {
        let message = "must be at least 5s: an election of the meta range must fit into it";
        return Err(permissions_max_age.error(file, message.to_string()));
    }
    let node_cert_name = set
        .pick("node_cert_name", flags.node_cert_name, security.node_cert_name)
        .or(latitude_tls::Options::NODE_NAME.to_string());
    if node_cert_name.value.is_empty() {
        let message = "is empty: every certificate without a name would be a node's";
        return Err(node_cert_name.error(file, message.to_string()));
    }

    let memory = set.pick("memory", flags.memory, limits.memory).or(memory::default());
    within(&memory, file, memory::MIN, ByteCount(1 << 46))?;
    let shares = Shares::of(memory.value);
    let cache_size =
        set.pick("cache_size", flags.cache_size, limits.cache_size).or(shares.block_cache);
    within(&cache_size, file, ByteCount::mib(8), ByteCount(1 << 40))?;
    let free_space_floor = set
        .pick("free_space_floor", flags.free_space_floor, limits.free_space_floor)
        .or(ByteCount::mib(512));
    let max_requests_in_flight = set
        .pick("max_requests_in_flight", flags.max_requests_in_flight, limits.max_requests_in_flight)
        .or(4096);
    within(&max_requests_in_flight, file, 1, 1_000_000)?;
    let unfolded_bytes = set
        .pick("unfolded_bytes", flags.unfolded_bytes, limits.unfolded_bytes)
        .or(ByteCount(shares.unfolded.0 / 2).min(ByteCount::mib(64)));
    within(&unfolded_bytes, file, ByteCount::mib(1), ByteCount(1 << 40))?;
    if cache_size.value.0 + unfolded_bytes.value.0 > memory.value.0 {
        warnings.push(format!(
            "--cache-size {} and --unfolded-bytes {} exceed --memory {}: the node may use more than its budget",
            cache_size.value, unfolded_bytes.value, memory.value
        ));
    }
    let snapshot_log_bytes = set
        .pick("snapshot_log_bytes", flags.snapshot_log_bytes, limits.snapshot_log_bytes)
        .or(ByteCount::mib(64));
    within(&snapshot_log_bytes, file, ByteCount::mib(1), ByteCount(1 << 40))?;
    let snapshot_bytes_per_second = set
        .pick(
            "snapshot_bytes_per_second",
            flags.snapshot_bytes_per_second,
            limits.snapshot_bytes_per_second,
        )
        .or(ByteCount::mib(32));
    within(&snapshot_bytes_per_second, file, ByteCount(64 << 10), ByteCount(1 << 40))?;
    let max_clock_offset = set
        .pick("max_clock_offset", flags.max_clock_offset, limits.max_clock_offset)
        .or(Millis::new(500));
    within(&max_clock_offset, file, Millis::new(1), Millis::new(60_000))?;

    let split_size =
        set.pick("split_size", flags.split_size, node.split_size).or(ByteCount::mib(512));
    within(&split_size, file, ByteCount::mib(1), ByteCount(1 << 40))?;
    let hot_rate = set.pick("hot_rate", flags.hot_rate, node.hot_rate).or(2500);
    within(&hot_rate, file, 10, 1_000_000_000)?;
    let load_window =
        set.pick("load_window", flags.load_window, node.load_window).or(Millis::new(60_000));
    within(&load_window, file, Millis::new(1000), Millis::new(600_000))?;

    let read_mode = set.pick("read_mode", flags.read_mode, raft.read_mode.take());
    let times = settle_times(
        [
            flags.round_trip_max,
            flags.heartbeat_interval,
            flags.election_timeout_min,
            flags.election_timeout_max,
        ],
        raft,
        !join.value.is_empty(),
        file,
        &mut set,
    )?;

    let region = set.pick("region", flags.region, node.region).value;
    set.0.extend(flags.first_region.is_some().then_some("region"));
    let store =
        set.pick("store", flags.store, node.store).directory(file, "LATITUDE", &mut warnings)?;

    Ok(StartOptions {
        keeps_region: region.is_none(),
        region: region.or(flags.first_region).unwrap_or_else(|| place_name("local")),
        zone: set.pick("zone", flags.zone, node.zone).or(place_name("a")).value,
        store: store.unwrap_or_else(|| "latitude-data".into()),
        listen: listen.value,
        advertise: advertise.value,
        advertise_from: advertise_from.value,
        join: join.value,
        certs: certs.directory(file, "ca.crt", &mut warnings)?,
        allow_plaintext: allow_plaintext.value,
        permissions_max_age: permissions_max_age.value,
        node_cert_name: node_cert_name.value,
        memory: memory.value,
        cache_size: cache_size.value,
        free_space_floor: free_space_floor.value,
        max_requests_in_flight: max_requests_in_flight.value,
        unfolded_bytes: unfolded_bytes.value,
        snapshot_log_bytes: snapshot_log_bytes.value,
        snapshot_bytes_per_second: snapshot_bytes_per_second.value,
        max_clock_offset: max_clock_offset.value,
        round_trip_max: times.round_trip_max,
        heartbeat_interval: times.heartbeat_interval,
        election_timeout_min: times.election_timeout_min,
        election_timeout_max: times.election_timeout_max,
        read_mode: read_mode.or(ReadMode::ReadIndex).value,
        rebalance: set.pick("rebalance", flags.rebalance, node.rebalance).or(true).value,
        replace_after: set
            .pick("replace_after", flags.replace_after, node.replace_after)
            .or(Millis::new(15 * 60 * 1000))
            .value,
        auto_split: set.pick("auto_split", flags.auto_split, node.auto_split).or(true).value,
        split_size: split_size.value,
        hot_rate: hot_rate.value,
        load_window: load_window.value,
        log_format: set.pick("format", flags.log_format, log.format).or(LogFormat::Text).value,
        log_level: set.pick("level", flags.log_level, log.level).or(LogFilter::default()).value,
        adversary: flags.adversary,
        clock_skew_ms: flags.clock_skew_ms.unwrap_or(0),
        explicit: set.0,
        warnings,
    })
}

struct Times {
    round_trip_max: Millis,
    heartbeat_interval: Millis,
    election_timeout_min: Millis,
    election_timeout_max: Millis,
}

/// The times of Raft: see the module's picture. Flags in the order of the fields.
fn settle_times(
    flags: [Option<Millis>; 4],
    raft: Raft,
    joins: bool,
    file: Option<&ConfigFile>,
    set: &mut Explicit,
) -> Result<Times, ConfigError> {
    // A node that joins others may be far from them; one alone has no other node.
    let round_trip_default = Millis::new(if joins { 300 } else { 10 });
    let round_trip =
        set.pick("round_trip_max", flags[0], raft.round_trip_max).or(round_trip_default);
    within(&round_trip, file, Millis::new(1), Millis::new(10_000))?;
    let heartbeat_least = round_trip.value.times(2);
    let heartbeat = set
        .pick("heartbeat_interval", flags[1], raft.heartbeat_interval)
        .or(heartbeat_least.max(Millis::new(150)));
    if heartbeat.value < heartbeat_least {
        let filled_in = if round_trip.is_set() { "" } else { " unless set" };
        let message = format!(
            "is {}, less than twice round_trip_max ({}{filled_in}), so heartbeats would not be answered in time: make it at least {heartbeat_least}, or plan for a smaller round trip",
            heartbeat.value, round_trip.value
        );
        return Err(heartbeat.error(file, message));
    }

    let election_least = heartbeat.value.times(4);
    let election_min =
        set.pick("election_timeout_min", flags[2], raft.election_timeout_min).or(election_least);
    if election_min.value < election_least {
        let message = format!(
            "is {}, less than four times heartbeat_interval ({}): make it at least {election_least}",
            election_min.value, heartbeat.value
        );
        return Err(election_min.error(file, message));
    }

    let election_max = set
        .pick("election_timeout_max", flags[3], raft.election_timeout_max)
        .or(Millis::new(election_min.value.ms() * 7 / 4));
    if election_max.value <= election_min.value {
        let message = format!(
            "is {}, not above election_timeout_min ({}): make it larger, so that candidates seldom stand at the same time",
            election_max.value, election_min.value
        );
        return Err(election_max.error(file, message));
    }
    if election_max.value > Millis::MAX {
        // It follows from one of these, and could not be written into a file.
        let cause = if election_min.is_set() { election_min } else { heartbeat };
        let message = format!(
            "is {}, from which an election_timeout_max of {} follows: the longest is {}",
            cause.value,
            election_max.value,
            Millis::MAX
        );
        return Err(cause.error(file, message));
    }
    Ok(Times {
        round_trip_max: round_trip.value,
        heartbeat_interval: heartbeat.value,
        election_timeout_min: election_min.value,
        election_timeout_max: election_max.value,
    })
}

fn within<T: PartialOrd + std::fmt::Display>(
    setting: &Setting<T>,
    file: Option<&ConfigFile>,
    least: T,
    most: T,
) -> Result<(), ConfigError> {
    if setting.value < least || setting.value > most {
        let message = format!("is {}: it must be from {least} to {most}", setting.value);
        return Err(setting.error(file, message));
    }
    Ok(())
}

fn place_name(name: &str) -> PlaceName {
    name.parse().expect("the defaults are names")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(text: &str) -> ConfigFile {
        ConfigFile::parse(Path::new("node.toml"), text.to_string()).unwrap()
    }

    fn settled(flags: StartFlags, text: &str) -> Result<StartOptions, String> {
        settle(flags, Some(file(text))).map_err(|error| error.to_string())
    }

    fn refused(text: &str) -> String {
        settled(StartFlags::default(), text).unwrap_err()
    }

    #[test]
    fn without_anything_a_node_is_a_cluster_of_its_own_on_loopback() {
        let options = settle(StartFlags::default(), None).unwrap();
        assert_eq!(options.listen.as_str(), "127.0.0.1:7400");
        assert_eq!((options.region.as_str(), options.zone.as_str()), ("local", "a"));
        assert_eq!(options.store, PathBuf::from("latitude-data"));
        assert!(options.join.is_empty() && options.advertise.is_none());
        assert_eq!(options.heartbeat_interval, Millis::new(150));
        assert_eq!(options.election_timeout_min, Millis::new(600));
        assert_eq!(options.election_timeout_max, Millis::new(1050));
    }

    #[test]
    fn a_node_that_joins_others_plans_for_an_ocean_between_them() {
        let join = vec!["10.0.0.1:7400".parse().unwrap()];
        let options = settle(StartFlags { join, ..Default::default() }, None).unwrap();
        assert_eq!(options.round_trip_max, Millis::new(300));
        assert_eq!(options.heartbeat_interval, Millis::new(600));
        assert_eq!(options.election_timeout_min, Millis::new(2400));
    }

    #[test]
    fn a_flag_overrides_the_file_and_the_file_the_default() {
        let text = "[node]\nregion = \"eu\"\nzone = \"b\"\njoin = [\"a:1\", \"b:1\"]\n";
        let flags = StartFlags {
            region: Some("us".parse().unwrap()),
            join: vec!["c:1".parse().unwrap()],
            ..Default::default()
        };
        let options = settled(flags, text).unwrap();
        assert_eq!(options.region.as_str(), "us");
        assert_eq!(options.zone.as_str(), "b");
        assert_eq!(options.store, PathBuf::from("latitude-data"));
        assert_eq!(options.join, ["c:1".parse().unwrap()]);
    }

    #[test]
    fn times_that_do_not_fit_each_other_are_refused_with_the_line() {
        let error = refused("[raft]\nround_trip_max = 200\nheartbeat_interval = \"300ms\"\n");
        assert!(error.starts_with("node.toml, line 3: heartbeat_interval is 300ms"), "{error}");
        assert!(error.contains("at least 400ms"), "{error}");

        let error = refused("[raft]\nheartbeat_interval = 200\n\nelection_timeout_min = 700\n");
        assert!(error.starts_with("node.toml, line 4: election_timeout_min is 700ms"), "{error}");
        assert!(error.contains("at least 800ms"), "{error}");

        for name in ["heartbeat_interval", "election_timeout_min"] {
            let error = refused(&format!("[raft]\n{name} = \"20h\"\n"));
            assert!(error.starts_with(&format!("node.toml, line 2: {name} is 20h")), "{error}");
            assert!(error.contains("the longest is 24h"), "{error}");
        }

        let error =
            refused("[raft]\nelection_timeout_min = \"1s\"\nelection_timeout_max = \"1s\"\n");
        assert!(error.starts_with("node.toml, line 3: election_timeout_max is 1s"), "{error}");
    }

    #[test]
    fn a_flag_that_does_not_fit_the_file_is_named_as_the_flag() {
        let flags = StartFlags { heartbeat_interval: Some(Millis::new(100)), ..Default::default() };
        let error = settled(flags, "[raft]\nround_trip_max = 80\n").unwrap_err();
        assert!(error.starts_with("--heartbeat-interval is 100ms"), "{error}");
    }

    #[test]
    fn the_file_is_named_when_a_flag_makes_its_value_too_small() {
        let flags = StartFlags { round_trip_max: Some(Millis::new(100)), ..Default::default() };
        let error = settled(flags, "[raft]\nheartbeat_interval = 150\n").unwrap_err();
        assert!(error.starts_with("node.toml, line 2: heartbeat_interval is 150ms"), "{error}");
    }

    #[test]
    fn values_out_of_range_are_refused_with_the_line_and_the_range() {
        for (text, line, range) in [
            ("[limits]\ncache_size = \"1KiB\"\n", 2, "from 8MiB to 1TiB"),
            ("[limits]\n\nmax_requests_in_flight = 0\n", 3, "from 1 to 1000000"),
            ("[limits]\nmax_clock_offset = \"2m\"\n", 2, "from 1ms to 1m"),
            ("[limits]\nsnapshot_log_bytes = 1000\n", 2, "from 1MiB to 1TiB"),
            ("[raft]\nround_trip_max = 0\n", 2, "from 1ms to 10s"),
        ] {
            let error = refused(text);
            assert!(error.starts_with(&format!("node.toml, line {line}: ")), "{error}");
            assert!(error.contains(range), "{error}");
        }
    }

    #[test]
    fn addresses_nobody_can_dial_are_refused_with_the_line() {
        for (text, line) in [
            ("[node]\nlisten = \"0.0.0.0:7400\"\n", 2),
            ("[node]\n\nadvertise = \"0.0.0.0:7400\"\n", 3),
            ("[node]\njoin = [\"a:1\", \"b:0\"]\n", 2),
            ("[node]\nadvertise_from = { us = \"a:0\" }\n", 2),
        ] {
            let error = refused(text);
            assert!(error.starts_with(&format!("node.toml, line {line}: ")), "{error}");
            assert!(error.contains("dial"), "{error}");
        }
    }

    #[test]
    fn a_free_port_may_be_listened_on_without_being_advertised() {
        let options = settled(StartFlags::default(), "[node]\nlisten = \"127.0.0.1:0\"\n").unwrap();
        assert_eq!(options.advertise, None);
    }

    #[test]
    fn a_printed_configuration_gives_the_same_options() {
        let text = r#"
            [node]
            region = "eu"
            listen = "0.0.0.0:7400"
            advertise = "10.0.0.1:7400"
            advertise_from = { us = "203.0.113.1:7400", ap = "[2001:db8::1]:7400" }
            join = ["10.0.0.1:7400", "10.1.0.1:7400"]
            [security]
            certs = "/etc/latitude/certs"
            allow_plaintext = true
            [limits]
            free_space_floor = 0
            [log]
            level = "info,latitude_node=debug"
        "#;
        for text in ["", text] {
            let options = settled(StartFlags::default(), text).unwrap();
            let printed = to_toml(&options);
            assert_eq!(settled(StartFlags::default(), &printed), Ok(options), "{printed}");
        }
    }

    #[test]
    fn the_memory_sizes_the_parts_that_are_not_set() {
        let parts = |text| {
            let options = settled(StartFlags::default(), text).unwrap();
            format!("{} {}", options.cache_size, options.unfolded_bytes)
        };
        assert_eq!(parts("limits.memory = '512MiB'"), "32MiB 32MiB");
        assert_eq!(parts("limits.memory = '8GiB'"), "1952MiB 64MiB");
        assert_eq!(parts("limits = { memory = '512MiB', cache_size = '8MiB' }"), "8MiB 32MiB");
        assert!(
            refused("limits.memory = '1MiB'").contains("memory is 1MiB: it must be from 128MiB")
        );
    }

    #[test]
    fn printed_defaults_are_comments_and_follow_a_later_join() {
        let printed = to_toml(&settled(StartFlags::default(), "node.region = 'eu'").unwrap());
        let is_setting = |line: &&str| !line.is_empty() && !line.starts_with(['#', '[']);
        assert_eq!(printed.lines().filter(is_setting).collect::<Vec<_>>(), ["region = \"eu\""]);
        assert!(printed.contains("\n# round_trip_max = \"10ms\"\n"), "{printed}");
        let edited = printed.replace("# join = []", "join = ['a:1']");
        assert_eq!(
            settled(StartFlags::default(), &edited).unwrap().round_trip_max,
            Millis::new(300)
        );
    }

    #[test]
    fn the_region_variable_ranks_below_the_file_and_the_store() {
        let flags = StartFlags { first_region: Some(place_name("us")), ..Default::default() };
        let options = settled(flags.clone(), "").unwrap();
        assert_eq!((options.region.as_str(), options.keeps_region), ("us", true));
        let options = settled(flags, "node.region = 'eu'").unwrap();
        assert_eq!((options.region.as_str(), options.keeps_region), ("eu", false));
    }

    #[test]
    fn parts_that_exceed_the_memory_get_a_warning() {
        let warnings = |text| settled(StartFlags::default(), text).unwrap().warnings.concat();
        assert_eq!(warnings("limits.memory = '128MiB'"), "");
        let warning = warnings("limits = { memory = '128MiB', cache_size = '4GiB' }");
        assert!(warning.contains("exceed --memory 128MiB"), "{warning}");
    }
}
