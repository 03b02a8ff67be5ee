//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use latitude_jepsen::Workload;
use latitude_jepsen::nemesis::Fault;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

const EXAMPLES: &str = "\
Examples:
  latitude-jepsen --workload mixed --nemesis partition,kill --time 60
  latitude-jepsen --workload mixed,counter,set --nemesis all --time 600 --report run.html
  latitude-jepsen --to db1:7400,db2:7400 --workload register --time 30
  latitude-jepsen --judge history.jsonl --workload register

Exit status: 0 if every check holds, 1 if one is broken, 2 if one could not be decided.";

/// Runs clients against a cluster of real processes, injects faults, and checks every answer.
#[derive(Parser, Clone, Debug)]
#[command(name = "latitude-jepsen", max_term_width = 100, after_help = EXAMPLES)]
pub(crate) struct Args {
    /// What the clients do; several at the same time, each on a keyspace of its own
    #[arg(long, value_name = "NAME", value_delimiter = ',', default_value = "mixed")]
    pub workload: Vec<Workload>,
    /// The faults, made in turn in random order; `all` for every one that this machine allows, `none` for none
    #[arg(long, value_name = "FAULT", value_delimiter = ',', default_value = "kill,partition", conflicts_with_all = ["to", "judge"])]
    pub nemesis: Vec<Nemesis>,
    /// How long the load lasts, in seconds
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = seconds)]
    pub time: Duration,
    /// How long each fault lasts, in seconds
    #[arg(long, value_name = "SECONDS", default_value = "8", value_parser = seconds)]
    pub fault_time: Duration,
    /// The time without a fault before, between and after faults, in seconds
    #[arg(long, value_name = "SECONDS", default_value = "8", value_parser = seconds)]
    pub quiet_time: Duration,
    /// The number of nodes
    #[arg(long, value_name = "N", default_value = "5", value_parser = clap::value_parser!(u8).range(1..=30))]
    pub nodes: u8,
    /// The number of regions that the nodes are spread over
    #[arg(long, value_name = "N", default_value = "3", value_parser = clap::value_parser!(u8).range(1..=3))]
    pub regions: u8,
    /// The most operations per second of each workload
    #[arg(long, value_name = "N", default_value = "300", value_parser = clap::value_parser!(u32).range(1..))]
    pub rate: u32,
    /// The number of clients of each workload [default: depends on the workload]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub clients: Option<u16>,
    /// The time between two operations of each client that watches one level at one node, in seconds. These come on
    /// top of --rate
    #[arg(long, value_name = "SECONDS", default_value = "0.1", value_parser = seconds)]
    pub watch_every: Duration,
    /// Split a range so often, during the faults too, in seconds [default: never]
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    pub split_every: Option<Duration>,
    /// Decides the order of the faults, and what they affect [default: random]
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// Draw the workloads, the faults and the number of nodes from the seed
    #[arg(long, conflicts_with_all = ["workload", "nemesis", "nodes", "to", "judge"])]
    pub draw: bool,
    /// After a fault, every level must be served at every node within this time, in seconds. The default is 5 s
    /// and the longest election timeout of nodes with default settings
    #[arg(long, value_name = "SECONDS", default_value = "9.2", value_parser = seconds)]
    pub served_within: Duration,

    /// The program `latitude` [default: the one beside this program]
    #[arg(long, value_name = "FILE", help_heading = "Cluster")]
    pub latitude: Option<PathBuf>,
    /// The program of an older release, with which all nodes begin; the fault `upgrade` replaces it
    #[arg(long, value_name = "FILE", conflicts_with_all = ["to", "judge"], help_heading = "Cluster")]
    pub old: Option<PathBuf>,
    /// Another flag for `latitude start`; may be repeated
    #[arg(long, value_name = "FLAG", allow_hyphen_values = true, help_heading = "Cluster")]
    pub start_flag: Vec<String>,
    /// Inject a bug that the checks must find: for 3 seconds before each fault `power`, syncs do nothing
    #[arg(long, conflicts_with_all = ["to", "judge"], help_heading = "Cluster")]
    pub skip_syncs: bool,
    /// Keep all nodes on loopback, even as root
    #[arg(long, help_heading = "Cluster")]
    pub loopback: bool,
    /// Use a running cluster instead, and make no faults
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

/// The number of workloads in a drawn run.
const DRAWN_WORKLOADS: usize = 2;
/// The number of faults in a drawn run.
const DRAWN_FAULTS: usize = 5;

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
    /// The seed, drawn if none is given, and with `--draw` what it decides.
    pub(crate) fn settled(mut self) -> Self {
        let seed = *self
            .seed
            .get_or_insert_with(|| u64::from(rand::make_rng::<SmallRng>().random::<u32>()));
        if self.draw {
            let mut random = SmallRng::seed_from_u64(seed);
            let workloads = Workload::value_variants().sample(&mut random, DRAWN_WORKLOADS);
            self.workload = workloads.copied().collect();
            let faults = Fault::ALL.sample(&mut random, DRAWN_FAULTS);
            self.nemesis = faults.copied().map(Nemesis::One).collect();
            self.nodes = random.random_range(3..=5);
        }
        self
    }

    /// The faults that are asked for, each once.
    pub(crate) fn faults(&self) -> Vec<Fault> {
        let is_asked = |fault: &Fault| {
            self.nemesis.contains(&Nemesis::All) || self.nemesis.contains(&Nemesis::One(*fault))
        };
        Fault::ALL.into_iter().filter(is_asked).collect()
    }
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
    fn a_seed_draws_the_same_run_again() {
        let drawn = |seed: &str| {
            let args = ["latitude-jepsen", "--draw", "--seed", seed];
            let args = Args::try_parse_from(args).unwrap().settled();
            (args.workload.clone(), args.faults(), args.nodes)
        };
        assert_eq!(drawn("7"), drawn("7"));
        assert_eq!(drawn("7").1.len(), DRAWN_FAULTS);
        assert!((1..20).any(|seed| drawn(&seed.to_string()) != drawn("7")));
    }
}
