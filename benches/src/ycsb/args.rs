//! The flags of `latitude bench ycsb`. The comments are the help: they speak to its reader.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, value_parser};

use super::core::Core;
use super::latitude::Shape;
use super::levels::Levels;
use super::run::{Options, Phases};
use latitude_client::Builder;

use crate::run::{Own, Target};

/// Shown below the flags.
pub const EXAMPLES: &str = "\
A record has ten fields of 100 bytes. All records are written first (load phase), then the workload runs (run \
phase). Without --to it brings up a cluster of its own on this machine, which is gone afterwards.

Without --rate each client sends its next request when it has the answer. With --rate requests are due at even \
distances, and a latency counts from when its request was due: a pause of the cluster shows in all of them.

Examples:
  latitude bench ycsb --workload a --level causal --clients 64 --time 60
  latitude bench ycsb --workload a,b,c,d,e,f --level strict --level causal
  latitude bench ycsb --workload b --level strict=10,causal=90 --rate 5000 --clients 256
  latitude bench ycsb --from eu,us,ap --wide-area --level causal --report report.html
  latitude bench ycsb --to 10.0.0.1:7400 --records 10000000 --phase load";

/// If neither a time nor a number of operations is named.
const TIME: Duration = Duration::from_secs(60);

/// The arguments of `latitude bench ycsb`.
#[derive(Args, Clone, Debug)]
pub struct YcsbArgs {
    /// Nodes of a running cluster to put under load, instead of one of its own
    #[arg(long, value_name = "ADDR", value_delimiter = ',', value_parser = address)]
    pub to: Vec<String>,
    /// Core workloads, one after another: a (half reads, half updates), b (95 % reads), c (reads only), d (95 % reads
    /// of the latest, 5 % inserts), e (95 % short scans, 5 % inserts), f (half reads, half read-modify-writes)
    #[arg(long, value_name = "NAME", value_delimiter = ',', default_value = "a", value_parser = core())]
    pub workload: Vec<Core>,
    /// The consistency asked for, or a share of the requests for each: strict=10,causal=90. Repeat the flag to measure
    /// one after another
    #[arg(long, short, value_name = "LEVEL", default_value = "strict")]
    pub level: Vec<Levels>,
    /// How many clients ask at once
    #[arg(long, value_name = "COUNT", value_delimiter = ',', default_value = "64", value_parser = value_parser!(u32).range(1..=10_000))]
    pub clients: Vec<u32>,
    /// How long requests count: 60, 90s, 5m [default: 60, or no limit with --operations]
    #[arg(long, value_name = "SECONDS", value_parser = duration)]
    pub time: Option<Duration>,
    /// How many operations count at most
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u64).range(1..))]
    pub operations: Option<u64>,
    /// How long requests are sent before they count
    #[arg(long, value_name = "SECONDS", default_value = "2", value_parser = duration)]
    pub warm_up: Duration,
    /// Requests due in a second, of all clients together (open loop)
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u32).range(1..=1_000_000))]
    pub rate: Option<u32>,
    /// The regions that the clients are in, in turn [default: that of the first node]
    #[arg(long, value_name = "REGION", value_delimiter = ',')]
    pub from: Vec<String>,
    /// Puts the regions of its own cluster 80 (eu, us), 150 (us, ap) and 220 ms (eu, ap) apart
    #[arg(long, conflicts_with = "to")]
    pub wide_area: bool,
    /// How many connections the clients of a region share
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = value_parser!(u32).range(1..=10_000))]
    pub connections: u32,
    /// Makes each client a session, which reads its own writes at every level
    #[arg(long)]
    pub session: bool,
    /// How many records there are
    #[arg(long, value_name = "COUNT", default_value_t = 10_000, value_parser = value_parser!(u64).range(1..=1_000_000_000))]
    pub records: u64,
    /// How a record is stored: in a register (an update writes all fields) or in a map (it writes one)
    #[arg(long, value_name = "TYPE", default_value = "register", value_parser = shape())]
    pub record: Shape,
    /// Which phase to run: records that an earlier run has loaded need not be loaded again
    #[arg(long, value_name = "PHASE", default_value = "both", value_parser = phases())]
    pub phase: Phases,
    /// The keyspace; made if there is none of this name
    #[arg(long, short, value_name = "NAME", default_value = "ycsb")]
    pub keyspace: String,
    /// Into how many ranges to cut the keyspace when it is made
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    pub ranges: u32,
    /// Writes the latencies of every interval to this file, as an HdrHistogram log
    #[arg(long, value_name = "FILE")]
    pub histogram: Option<PathBuf>,
    /// Writes a page with charts to this file; it needs no other file and no network
    #[arg(long, value_name = "FILE")]
    pub report: Option<PathBuf>,
    /// Makes the choice of operations and records repeatable
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    pub seed: u64,
    /// How many nodes its own cluster has
    #[arg(long, value_name = "COUNT", default_value_t = 3, value_parser = value_parser!(u32).range(1..=9), conflicts_with = "to")]
    pub nodes: u32,
    /// Below which directory its own cluster stores [default: the system's for temporary files]
    #[arg(long, value_name = "DIR", conflicts_with = "to")]
    pub dir: Option<PathBuf>,
    /// The program of its own cluster [default: this one]
    #[arg(long, value_name = "FILE", conflicts_with = "to")]
    pub binary: Option<PathBuf>,
}

impl YcsbArgs {
    /// What is to be measured. `this` is the program of a cluster of its own, unless another is named; `client` has the
    /// settings of clients of a running one.
    ///
    /// # Errors
    /// If flags do not fit together; the text names them.
    pub fn options(self, this: PathBuf, client: Builder) -> Result<Options, String> {
        let regions = self.from.len();
        if let Some(few) = self.clients.iter().find(|clients| (**clients as usize) < regions) {
            return Err(format!(
                "--clients {few} is too few for --from {}: each region needs a client",
                self.from.join(",")
            ));
        }
        if let Some(twice) = (1..regions).find(|at| self.from[..*at].contains(&self.from[*at])) {
            return Err(format!("--from names {} twice", self.from[twice]));
        }
        let target = if self.to.is_empty() {
            let binaries = vec![self.binary.unwrap_or(this)];
            Target::Own(Own {
                binaries,
                dir: self.dir,
                nodes: self.nodes as usize,
                with_tls: false,
            })
        } else {
            Target::Running(self.to, client)
        };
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
            shape: self.record,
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

fn shape() -> impl TypedValueParser<Value = Shape> {
    named(&Shape::ALL, Shape::name)
}

fn phases() -> impl TypedValueParser<Value = Phases> {
    named(&Phases::ALL, Phases::name)
}

/// Seconds, or a number with ms, s, m or h; at most a day.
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
        "write seconds, or a time like 500ms, 90s or 5m, of at most a day".to_string()
    })
}

fn address(text: &str) -> Result<String, String> {
    let fits = text.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port != 0)
    });
    if fits { Ok(text.to_string()) } else { Err("write HOST:PORT, like 127.0.0.1:7400".into()) }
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
    fn a_run_is_limited_by_time_unless_it_is_by_operations() {
        let limits = |line| parse(line).map(|options| (options.time, options.operations)).unwrap();
        assert_eq!(limits("ycsb"), (Some(TIME), None));
        assert_eq!(limits("ycsb --operations 7"), (None, Some(7)));
        let both = (Some(Duration::from_secs(300)), Some(7));
        assert_eq!(limits("ycsb --operations 7 --time 5m"), both);
    }

    #[test]
    fn levels_and_workloads_can_be_several() {
        let options = parse("ycsb --workload a,f --level strict=10,causal=90 -l eventual").unwrap();
        let levels: Vec<_> = options.levels.iter().map(ToString::to_string).collect();
        assert_eq!(levels, ["strict=10,causal=90", "eventual"]);
        assert_eq!(options.workloads, [Core::A, Core::F]);
    }

    #[test]
    fn what_makes_no_sense_is_refused_by_the_name_of_its_flag() {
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
        ] {
            let error = parse(&format!("ycsb {line}")).unwrap_err();
            let flag = line.split(' ').next().unwrap();
            assert!(error.contains(flag), "{line}: {error}");
        }
    }
}
