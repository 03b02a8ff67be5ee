//! The flags of `latitude bench ycsb`. The doc comments of the fields are the `--help` text.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, value_parser};

use super::core::Core;
use super::latitude::RecordType;
use super::levels::Levels;
use super::run::{Options, Phases};
use latitude_client::Builder;

use crate::peer::Peer;
use crate::target::{Target, TemporaryClusters};

/// Shown below the flags.
pub const EXAMPLES: &str = "\
A record has ten fields of 100 bytes. All records are written first (load phase), then the workload runs (run \
phase). Without --to, the command starts a temporary cluster on this machine and removes it afterwards.

Without --rate, each client sends its next request when it receives the reply. With --rate, requests are due at even \
intervals and latency is measured from the due time, so a stall of the cluster shows in every request that it delays.

Several values of --binary and --ranges each get a cluster, and the clusters take turns for each workload. Repeat a \
workload to measure more rounds. etcd receives requests at its leader. Its reads are linearizable at level strict and \
serializable at other levels.

Examples:
  latitude bench ycsb --workload a --level causal --clients 64 --time 60
  latitude bench ycsb --workload a,b,c,d,e,f --level strict --level causal
  latitude bench ycsb --workload b --level strict=10,causal=90 --rate 5000 --clients 256
  latitude bench ycsb --workload a,a,a --time 10 --binary latitude,/usr/bin/etcd --ranges 1,64
  latitude bench ycsb --from eu,us,ap --wide-area --level causal --report report.html
  latitude bench ycsb --to 10.0.0.1:7400 --records 10000000 --phase load";

/// The default duration, used when neither `--time` nor `--operations` is given.
const TIME: Duration = Duration::from_secs(60);

/// The arguments of `latitude bench ycsb`.
#[derive(Args, Clone, Debug)]
pub struct YcsbArgs {
    /// Benchmark the running cluster at these addresses instead of starting a temporary one
    #[arg(long, value_name = "ADDR", value_delimiter = ',', value_parser = address)]
    pub to: Vec<String>,
    /// Core workloads to run, in order: a (half reads, half updates), b (95 % reads), c (reads only), d (95 %
    /// reads of the latest records, 5 % inserts), e (95 % short scans, 5 % inserts), f (half reads, half
    /// read-modify-writes)
    #[arg(long, value_name = "NAME", value_delimiter = ',', default_value = "a", value_parser = core())]
    pub workload: Vec<Core>,
    /// Consistency level, or a weighted mix such as strict=10,causal=90. Repeat the flag to measure several
    #[arg(long, short, value_name = "LEVEL", default_value = "strict")]
    pub level: Vec<Levels>,
    /// Number of concurrent clients
    #[arg(long, value_name = "COUNT", value_delimiter = ',', default_value = "64", value_parser = value_parser!(u32).range(1..=10_000))]
    pub clients: Vec<u32>,
    /// Duration of the measurement: 60, 90s, 5m [default: 60, or no limit with --operations]
    #[arg(long, value_name = "SECONDS", value_parser = duration)]
    pub time: Option<Duration>,
    /// Stop after measuring this many operations
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u64).range(1..))]
    pub operations: Option<u64>,
    /// Warm-up time before the measurement starts
    #[arg(long, value_name = "SECONDS", default_value = "2", value_parser = duration)]
    pub warm_up: Duration,
    /// Send this many requests per second in total, on a fixed schedule (open loop)
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u32).range(1..=1_000_000))]
    pub rate: Option<u32>,
    /// Regions of the clients, assigned round-robin [default: the region of the first node]
    #[arg(long, value_name = "REGION", value_delimiter = ',')]
    pub from: Vec<String>,
    /// Simulate round trips of 80 ms (eu-us), 150 ms (us-ap) and 220 ms (eu-ap) in the temporary cluster
    #[arg(long, conflicts_with = "to")]
    pub wide_area: bool,
    /// Number of connections that the clients of each region share
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = value_parser!(u32).range(1..=10_000))]
    pub connections: u32,
    /// Give each client a session, so that it reads its own writes at every level
    #[arg(long)]
    pub session: bool,
    /// Number of records
    #[arg(long, value_name = "COUNT", default_value_t = 10_000, value_parser = value_parser!(u64).range(1..=1_000_000_000))]
    pub records: u64,
    /// Store each record as a register (an update writes all fields) or as a map (an update writes one)
    #[arg(long, value_name = "TYPE", default_value = "register", value_parser = record_type())]
    pub record: RecordType,
    /// Phase to run. Use `run` to reuse the records that an earlier run loaded
    #[arg(long, value_name = "PHASE", default_value = "both", value_parser = phases())]
    pub phase: Phases,
    /// Keyspace to use; created if it does not exist
    #[arg(long, short, value_name = "NAME", default_value = "ycsb")]
    pub keyspace: String,
    /// Number of ranges, if the keyspace is created. Each count gets a temporary cluster of its own
    #[arg(long, value_name = "COUNT", value_delimiter = ',', default_value = "1")]
    pub ranges: Vec<u32>,
    /// Write the latencies of every interval to this file, as an HdrHistogram log
    #[arg(long, value_name = "FILE")]
    pub histogram: Option<PathBuf>,
    /// Write a self-contained HTML report with charts to this file
    #[arg(long, value_name = "FILE")]
    pub report: Option<PathBuf>,
    /// Random seed for the choice of operations and records
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    pub seed: u64,
    /// Number of nodes in the temporary cluster
    #[arg(long, value_name = "COUNT", default_value_t = 3, value_parser = value_parser!(u32).range(1..=9), conflicts_with = "to")]
    pub nodes: u32,
    /// Parent directory for the temporary cluster's stores [default: the system's temporary directory]
    #[arg(long, value_name = "DIR", conflicts_with = "to")]
    pub dir: Option<PathBuf>,
    /// Binaries to compare: builds of Latitude, or `etcd` [default: this program]
    #[arg(long, value_name = "FILE", value_delimiter = ',', conflicts_with = "to")]
    pub binary: Vec<PathBuf>,
}

impl YcsbArgs {
    /// Converts the flags to run options. `this` is the default binary for a temporary cluster. `client` has
    /// the settings for connecting to a running cluster.
    ///
    /// # Errors
    /// If flags conflict. The message names them.
    pub fn options(self, this: PathBuf, client: Builder) -> Result<Options, String> {
        let regions = self.from.len();
        if let Some(few) = self.clients.iter().find(|clients| (**clients as usize) < regions) {
            return Err(format!(
                "--clients {few} is too few for --from {}: each region needs a client",
                self.from.join(",")
            ));
        }
        if let Some(twice) = (1..regions).find(|at| self.from[..*at].contains(&self.from[*at])) {
            return Err(format!("--from lists {} twice", self.from[twice]));
        }
        let has = |peer| self.binary.iter().any(|binary| Peer::of(binary) == Some(peer));
        if has(Peer::Redis) {
            return Err(
                "--binary: redis does not support this measurement, only Latitude and etcd do"
                    .into(),
            );
        }
        if has(Peer::Etcd) && self.record == RecordType::Map {
            return Err("etcd stores a record as one value: remove --record map".into());
        }
        let target = if self.to.is_empty() {
            let binaries = if self.binary.is_empty() { vec![this] } else { self.binary };
            Target::Temporary(TemporaryClusters {
                binaries,
                dir: self.dir,
                nodes: self.nodes as usize,
                with_tls: false,
            })
        } else {
            Target::Running(self.to, client)
        };
        target.check_ranges(&self.ranges)?;
        Ok(Options {
            target,
            wide_area: self.wide_area,
            workloads: self.workload,
            levels: self.level,
            clients: self.clients,
            regions: self.from,
            connections: self.connections,
            in_session: self.session,
            records: self.records,
            record_type: self.record,
            phases: self.phase,
            keyspace: self.keyspace,
            ranges: self.ranges,
            rate: self.rate,
            warm_up: self.warm_up,
            time: self.time.or_else(|| self.operations.is_none().then_some(TIME)),
            operations: self.operations,
            seed: self.seed,
            histogram: self.histogram,
            page: self.report,
        })
    }
}

/// Parses one of some named values.
fn named<T: Copy + Send + Sync + 'static>(
    all: &'static [T],
    name: fn(T) -> &'static str,
) -> impl TypedValueParser<Value = T> {
    PossibleValuesParser::new(all.iter().map(|one| name(*one))).map(move |text| {
        let found = all.iter().find(|one| name(**one) == text);
        *found.expect("a possible value is a name")
    })
}

fn core() -> impl TypedValueParser<Value = Core> {
    named(&Core::ALL, Core::name)
}

fn record_type() -> impl TypedValueParser<Value = RecordType> {
    named(&RecordType::ALL, RecordType::name)
}

fn phases() -> impl TypedValueParser<Value = Phases> {
    named(&Phases::ALL, Phases::name)
}

/// Parses seconds, or a number with the unit ms, s, m or h. The maximum is one day.
fn duration(text: &str) -> Result<Duration, String> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let unit = match unit {
        "ms" => Some(1),
        "" | "s" => Some(1_000),
        "m" => Some(60_000),
        "h" => Some(3_600_000),
        _ => None,
    };
    let ms =
        number.parse().ok().zip(unit).and_then(|(number, unit)| u64::checked_mul(number, unit));
    ms.filter(|ms| (1..=86_400_000).contains(ms)).map(Duration::from_millis).ok_or_else(|| {
        "expected seconds, or a duration such as 500ms, 90s or 5m, up to one day".to_string()
    })
}

fn address(text: &str) -> Result<String, String> {
    let fits = text.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port != 0)
    });
    if fits {
        Ok(text.to_string())
    } else {
        Err("expected HOST:PORT, such as 127.0.0.1:7400".into())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser, Debug)]
    struct Line {
        #[command(flatten)]
        ycsb: YcsbArgs,
    }

    fn parse(line: &str) -> Result<Options, String> {
        let line = Line::try_parse_from(line.split(' ')).map_err(|error| error.to_string())?;
        line.ycsb.options("latitude".into(), latitude_client::Client::builder())
    }

    #[test]
    fn the_default_time_limit_applies_only_without_an_operation_limit() {
        let limits = |line| parse(line).map(|options| (options.time, options.operations)).unwrap();
        assert_eq!(limits("ycsb"), (Some(TIME), None));
        assert_eq!(limits("ycsb --operations 7"), (None, Some(7)));
        let both = (Some(Duration::from_secs(300)), Some(7));
        assert_eq!(limits("ycsb --operations 7 --time 5m"), both);
    }

    #[test]
    fn several_levels_and_workloads_are_accepted() {
        let options = parse("ycsb --workload a,f --level strict=10,causal=90 -l eventual").unwrap();
        let levels: Vec<_> = options.levels.iter().map(ToString::to_string).collect();
        assert_eq!(levels, ["strict=10,causal=90", "eventual"]);
        assert_eq!(options.workloads, [Core::A, Core::F]);
    }

    #[test]
    fn an_invalid_value_is_rejected_with_the_flag_name() {
        for line in [
            "--time 0",
            "--time 3x",
            "--time 99h",
            "--warm-up x",
            "--level weak",
            "--workload g",
            "--clients 0",
            "--rate 0",
            "--to 10.0.0.1",
            "--to :1",
            "--records 0",
            "--phase warm",
            "--from eu,us,eu",
            "--clients 2 --from eu,us,ap",
            "--wide-area --to a:1",
            "--ranges 1,64 --to a:1",
            "--ranges 1,8,1",
            "--ranges 0",
            "--binary latitude,redis-server",
            "--record map --binary etcd",
        ] {
            let error = parse(&format!("ycsb {line}")).unwrap_err();
            let flag = line.split(' ').next().unwrap();
            assert!(error.contains(flag), "{line}: {error}");
        }
    }
}
