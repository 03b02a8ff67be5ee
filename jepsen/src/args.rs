//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use latitude_checker::availability::Relays;
use latitude_jepsen::Workload;
use latitude_jepsen::bed::SOAK_MEMORY;
use latitude_jepsen::load::RANGES;
use latitude_jepsen::nemesis::Fault;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

const EXAMPLES: &str = "\
Examples:
  latitude-jepsen --workload mixed --nemesis partition,kill --time 60
  latitude-jepsen --workload mixed,counter,set --nemesis all --time 600 --report run.html
  latitude-jepsen --soak --dir soak
  latitude-jepsen --to db1:7400,db2:7400 --workload register --time 30
  latitude-jepsen --judge history.jsonl --workload register

Exit status: 0 if every check holds, 1 if one is broken, 2 if one could not be decided.";

/// Runs clients against a cluster of real processes, injects faults, and checks every reply.
#[derive(Parser, Clone, Debug)]
#[command(name = "latitude-jepsen", max_term_width = 100, after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Workloads to run concurrently, each in its own keyspace
    #[arg(
        long,
        value_name = "NAME",
        value_delimiter = ',',
        default_value = "mixed",
        default_value_if("soak", "true", None)
    )]
    pub workload: Vec<Workload>,
    /// Faults to inject, one at a time in random order; `all` selects every fault that this machine supports,
    /// `none` disables faults
    #[arg(long, value_name = "FAULT", value_delimiter = ',', default_value = "kill,partition", default_value_if("soak", "true", "all"), conflicts_with_all = ["to", "judge"])]
    pub nemesis: Vec<Nemesis>,
    /// Faults that may be skipped if this machine or this cluster does not allow them. If another fault must be
    /// skipped, the run fails before its load
    #[arg(long, value_name = "FAULT", value_delimiter = ',', default_value = "all", hide_possible_values = true, conflicts_with_all = ["to", "judge"])]
    pub may_skip: Vec<Nemesis>,
    /// Duration of the load, in seconds
    #[arg(long, value_name = "SECONDS", default_value = "60", default_value_if("soak", "true", "3600"), value_parser = seconds)]
    pub time: Duration,
    /// For slow machines: inject every fault even after --time, and extend the load by up to this many seconds
    /// at each point where it has not exercised a check yet
    #[arg(long, value_name = "SECONDS", default_value = "0", value_parser = seconds)]
    pub overtime: Duration,
    /// Duration of each fault, in seconds
    #[arg(long, value_name = "SECONDS", default_value = "8", value_parser = seconds)]
    pub fault_time: Duration,
    /// Fault-free time before, between and after faults, in seconds
    #[arg(long, value_name = "SECONDS", default_value = "8", value_parser = seconds)]
    pub quiet_time: Duration,
    /// Number of nodes
    #[arg(long, value_name = "N", default_value = "5", value_parser = clap::value_parser!(u8).range(1..=30))]
    pub nodes: u8,
    /// Number of regions to spread the nodes over
    #[arg(long, value_name = "N", default_value = "3", value_parser = clap::value_parser!(u8).range(1..=3))]
    pub regions: u8,
    /// Number of ranges in each keyspace at the start
    #[arg(long, value_name = "N", default_value_t = RANGES, default_value_if("soak", "true", "3"), value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub ranges: u32,
    /// Maximum operations per second for each workload
    #[arg(long, value_name = "N", default_value = "300", default_value_if("soak", "true", "6"), value_parser = clap::value_parser!(u32).range(1..))]
    pub rate: u32,
    /// Number of clients for each workload [default: depends on the workload]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub clients: Option<u16>,
    /// Interval between the operations of each watcher, in seconds. A watcher is a client that uses one level
    /// at one node. Watchers do not count towards --rate
    #[arg(long, value_name = "SECONDS", default_value = "0.1", default_value_if("soak", "true", "0.5"), value_parser = seconds)]
    pub watch_every: Duration,
    /// Split a range at this interval, in seconds, even during faults [default: never, or 20 in a soak run]
    #[arg(long, value_name = "SECONDS", default_value_if("soak", "true", "20"), value_parser = seconds)]
    pub split_every: Option<Duration>,
    /// Merge two ranges between one split and the next. A soak run does this too
    #[arg(long, requires = "split_every")]
    pub merges: bool,
    /// Run a purge beside the load, and then search all stores for the erased data. A soak run does this in its
    /// first round
    #[arg(long, conflicts_with_all = ["to", "judge", "old"])]
    pub purge: bool,
    /// Random seed for the order and the targets of the faults [default: random]
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// Choose the workloads, the faults and the number of nodes at random, from the seed
    #[arg(long, conflicts_with_all = ["workload", "nemesis", "nodes", "to", "judge"])]
    pub draw: bool,
    /// Time within which a node must serve a promised request during a fault, and every level after it, in
    /// seconds. The default is 5 s plus the longest default election timeout. A failover gets two fifths of it
    #[arg(long, value_name = "SECONDS", default_value = "9.2", value_parser = seconds)]
    pub served_within: Duration,

    /// Run one cluster in rounds, with wide-area delay, TLS and more data than the cache, and check that its
    /// use of resources levels off. Changes the defaults to all workloads and `--nemesis all --time 3600
    /// --ranges 3 --rate 6 --watch-every 0.5 --detours any`
    #[arg(long, conflicts_with_all = ["to", "judge", "draw", "old", "history", "edn", "report"], help_heading = "Soak run")]
    pub soak: bool,
    /// Number of rounds that share --time
    #[arg(long, value_name = "N", default_value = "4", requires = "soak", value_parser = clap::value_parser!(u32).range(1..), help_heading = "Soak run")]
    pub rounds: u32,
    /// Size of the rows to write before the first round, in MiB
    #[arg(long, value_name = "MIB", default_value = "64", requires = "soak", value_parser = clap::value_parser!(u16).range(1..=1024), help_heading = "Soak run")]
    pub bulk: u16,

    /// The `latitude` binary to test [default: the one next to this program]
    #[arg(long, value_name = "FILE", help_heading = "Cluster")]
    pub latitude: Option<PathBuf>,
    /// Start all nodes with this binary of the previous release; the `upgrade` fault replaces it
    #[arg(long, value_name = "FILE", conflicts_with_all = ["to", "judge"], help_heading = "Cluster")]
    pub old: Option<PathBuf>,
    /// The nodes' setting: any, same-regions or off. It decides which partitions they must mask [default: drawn from
    /// the seed; off with --skip-syncs]
    #[arg(long, value_name = "MODE", default_value_if("skip_syncs", "true", "off"), default_value_if("soak", "true", "any"), conflicts_with_all = ["to", "judge"], help_heading = "Cluster")]
    pub detours: Option<Relays>,
    /// Extra flag for `latitude start`; may be repeated
    #[arg(long, value_name = "FLAG", allow_hyphen_values = true, help_heading = "Cluster")]
    pub start_flag: Vec<String>,
    /// Inject a bug that the checks must find: skip all syncs for 3 seconds before each `power` fault
    #[arg(long, conflicts_with_all = ["to", "judge"], help_heading = "Cluster")]
    pub skip_syncs: bool,
    /// Keep all nodes on loopback, even as root. A proxy then adds wide-area delay between regions
    #[arg(long, help_heading = "Cluster")]
    pub loopback: bool,
    /// Use the running cluster at these addresses, and inject no faults
    #[arg(long, value_name = "ADDR", value_delimiter = ',', help_heading = "Cluster")]
    pub to: Vec<String>,
    /// Check a recorded history of the workload instead of running anything
    #[arg(long, value_name = "FILE", conflicts_with = "to", help_heading = "Cluster")]
    pub judge: Option<PathBuf>,

    /// Keep stores, logs and histories in this new directory [default: a temporary one, kept if a check fails]
    #[arg(long, value_name = "DIR", help_heading = "Output")]
    pub dir: Option<PathBuf>,
    /// Write the history as JSON lines; with several workloads, one file each
    #[arg(long, value_name = "FILE", help_heading = "Output")]
    pub history: Option<PathBuf>,
    /// Write the history for Elle and Knossos; with several workloads, one file each
    #[arg(long, value_name = "FILE", help_heading = "Output")]
    pub edn: Option<PathBuf>,
    /// Write a report: one HTML file
    #[arg(long, value_name = "FILE", help_heading = "Output")]
    pub report: Option<PathBuf>,
}

/// The number of workloads that `--draw` chooses.
const DRAWN_WORKLOADS: usize = 2;
/// The number of faults that `--draw` chooses.
const DRAWN_FAULTS: usize = 5;

/// The limits of a node in a soak run. They are small, so that a modest load reaches them early.
const SOAK_LIMITS: [(&str, &str); 3] =
    [("--memory", SOAK_MEMORY), ("--cache-size", "8MiB"), ("--snapshot-log-bytes", "1MiB")];

/// A choice of faults.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Nemesis {
    All,
    None,
    One(Fault),
}

impl ValueEnum for Nemesis {
    fn value_variants<'a>() -> &'a [Self] {
        const VARIANTS: [Nemesis; Fault::ALL.len() + 2] = {
            let mut variants = [Nemesis::All; Fault::ALL.len() + 2];
            variants[1] = Nemesis::None;
            let mut at = 0;
            while at < Fault::ALL.len() {
                variants[at + 2] = Nemesis::One(Fault::ALL[at]);
                at += 1;
            }
            variants
        };
        &VARIANTS
    }

    fn to_possible_value(&self) -> Option<clap::builder::PossibleValue> {
        match self {
            Self::All => Some(clap::builder::PossibleValue::new("all")),
            Self::None => Some(clap::builder::PossibleValue::new("none")),
            Self::One(fault) => fault.to_possible_value(),
        }
    }
}

impl Args {
    /// Picks a random seed if none is given. With `--draw`, also derives the workloads, faults and node count
    /// from it.
    pub(crate) fn apply_seed(mut self) -> Self {
        let seed = *self
            .seed
            .get_or_insert_with(|| u64::from(rand::make_rng::<SmallRng>().random::<u32>()));
        if self.draw {
            let mut random = SmallRng::seed_from_u64(seed);
            let workloads = Workload::value_variants().sample(&mut random, DRAWN_WORKLOADS);
            self.workload = workloads.copied().collect();
            let faults = Fault::SEEDED.sample(&mut random, DRAWN_FAULTS);
            self.nemesis = faults.copied().map(Nemesis::One).collect();
            self.nodes = random.random_range(3..=5);
        }
        self
    }

    /// Returns the setting of `--detours`. It uses no generator, so it changes no other choice of a seed.
    pub(crate) fn relays(&self) -> Relays {
        self.detours.unwrap_or(Relays::draw(self.seed.unwrap_or_default()))
    }

    /// Returns the selected workloads. A soak run that names none has all.
    pub(crate) fn workloads(&self) -> Vec<Workload> {
        match self.workload.is_empty() {
            true => Workload::value_variants().to_vec(),
            false => self.workload.clone(),
        }
    }

    /// Returns the extra flags of each node. `--start-flag` overrides the limits of a soak run.
    pub(crate) fn start_flags(&self) -> Vec<String> {
        let mut flags = self.start_flag.clone();
        for (name, value) in SOAK_LIMITS {
            if self.soak && !flags.iter().any(|flag| flag.starts_with(name)) {
                flags.push(format!("{name}={value}"));
            }
        }
        flags
    }

    /// Returns the selected faults, without duplicates.
    pub(crate) fn faults(&self) -> Vec<Fault> {
        Fault::ALL.into_iter().filter(|fault| includes(&self.nemesis, *fault)).collect()
    }

    /// Whether the run may go on without this fault.
    pub(crate) fn allows_skip(&self, fault: Fault) -> bool {
        includes(&self.may_skip, fault)
    }
}

fn includes(choices: &[Nemesis], fault: Fault) -> bool {
    choices.contains(&Nemesis::All) || choices.contains(&Nemesis::One(fault))
}

fn seconds(text: &str) -> Result<Duration, String> {
    let seconds: f64 = text.trim_end_matches('s').parse().map_err(|_| "not a number".to_owned())?;
    match Duration::try_from_secs_f64(seconds) {
        Ok(time) if time <= Duration::from_secs(30 * 24 * 3600) => Ok(time),
        _ => Err("not between 0 and 2592000".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_means_every_fault_and_none_means_none() {
        let faults = |nemesis: &str| {
            Args::try_parse_from(["latitude-jepsen", "--nemesis", nemesis]).unwrap().faults()
        };
        assert_eq!(faults("all"), Fault::ALL);
        assert_eq!(faults("none"), []);
        assert_eq!(faults("partition,kill"), [Fault::Kill, Fault::Partition]);
        assert!(Args::try_parse_from(["latitude-jepsen", "--time", "soon"]).is_err());
    }

    #[test]
    fn soak_changes_only_the_defaults() {
        let parse = |line: &str| Args::try_parse_from(line.split(' ')).unwrap();
        let soak = parse("latitude-jepsen --soak --rate 9 --start-flag --memory=1GiB");
        assert_eq!(soak.workloads(), Workload::value_variants());
        assert_eq!((soak.faults(), soak.time.as_secs(), soak.rate), (Fault::ALL.to_vec(), 3600, 9));
        assert_eq!(soak.start_flags()[..2], ["--memory=1GiB", "--cache-size=8MiB"]);
        let plain = parse("latitude-jepsen");
        assert_eq!(plain.workloads(), [Workload::Mixed]);
        assert!(plain.start_flags().is_empty());
    }

    #[test]
    fn the_seed_decides_on_detours_unless_a_flag_does() {
        let relays = |line: &str| Args::try_parse_from(line.split(' ')).unwrap().relays();
        assert_eq!(relays("latitude-jepsen --seed 1"), Relays::Any);
        assert_eq!(relays("latitude-jepsen --seed 3"), Relays::Off);
        assert_eq!(relays("latitude-jepsen --seed 3 --detours any"), Relays::Any);
        assert_eq!(relays("latitude-jepsen --seed 1 --skip-syncs"), Relays::Off);
        assert_eq!(relays("latitude-jepsen --seed 3 --soak"), Relays::Any);
    }

    #[test]
    fn a_seed_draws_the_same_run_again() {
        let drawn = |seed: &str| {
            let args = ["latitude-jepsen", "--draw", "--seed", seed];
            let args = Args::try_parse_from(args).unwrap().apply_seed();
            (args.workload.clone(), args.faults(), args.nodes)
        };
        assert_eq!(drawn("7"), drawn("7"));
        assert_eq!(drawn("7").1.len(), DRAWN_FAULTS);
        assert!((1..20).any(|seed| drawn(&seed.to_string()) != drawn("7")));
    }
}
