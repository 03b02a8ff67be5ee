//! What may be written on the command line. The comments are the help: they speak to its reader.

mod admin;
mod bench;
mod certs;
mod data;
mod environment;
mod limit;
mod receipt;
mod session;
mod shell;
mod steer;
mod tips;
mod tls;
mod top;
mod transfer;
mod typed;
mod url;
mod users;

use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Parser, Subcommand};
use latitude_types::Level;

pub use admin::{
    AdminArgs, AdminCommand, AuditArgs, CreateKeyspaceArgs, KeyspaceCommand, MoveReplicaArgs,
    PlaceArg, SetOriginArgs, ValueTypeArg,
};
pub use bench::{BenchArgs, BenchCommand};
pub use certs::{CertsArgs, CertsCommand, ClientCertArgs, IssueArgs, NodeCertArgs};
pub use data::{
    CasArgs, DataArgs, DeleteArgs, GetArgs, KeyspaceArgs, PutArgs, ReceiptArg, ScanArgs,
};
pub use limit::{LimitArgs, LimitCommand, TakeArgs};
pub use receipt::join_receipt;
pub use session::{DurabilityFlags, FreshnessFlags, SessionArgs, SessionCommand, SessionFlags};
pub use shell::ShellArgs;
pub use steer::{NodeCommand, PlanArgs, RangeCommand, RebalancerCommand, SetKeyspaceArgs};
pub use tips::with_tip;
pub use tls::TlsArgs;
pub use top::TopArgs;
pub use transfer::{ExportArgs, ImportArgs, OnError};
pub use typed::{AddArgs, FlagAction, FlagArgs, MapAction, MapArgs, ResetArgs, SetAction, SetArgs};
pub use url::{UrlArg, parse_with_url};
pub use users::{CreateRoleArgs, GrantArgs, RightArg, RoleCommand, UserCommand, UserSettings};

use crate::address::{Address, PlaceName};
use crate::exit::Exit;
use crate::output::Format;
use crate::units::duration;

/// A geo-replicated key-value database whose every request names its consistency.
#[derive(Parser, Debug)]
#[command(name = "latitude", version, max_term_width = 100, after_help = EXAMPLES)]
#[command(mut_subcommands(environment::without_empty_variables))]
pub struct Cli<C: Subcommand = Command> {
    /// The command. The binary adds `start` to those of this crate.
    #[command(subcommand)]
    pub command: C,
}

const EXAMPLES: &str = "\
Try it:
  latitude start                          a cluster of one node, on this machine
  latitude put greeting hello             write a key
  latitude get greeting                   read it
  latitude scan --prefix greet            read keys in order
  latitude admin status                   how the node is doing

`latitude help COMMAND` teaches a command; `latitude help exit-codes` is for scripts.";

/// The commands.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Form a cluster from a node and the nodes in its --join list
    ///
    /// Run it once, against any of the nodes, when all are started. Safe to repeat: a repetition
    /// finishes what an interrupted one began.
    #[command(after_help = INIT_EXAMPLES)]
    Init(InitArgs),
    /// What asks a running cluster.
    #[command(flatten)]
    Ask(Ask),
    /// Type commands and read answers: with history, completion, and a level and a keyspace that stay
    #[command(after_help = shell::EXAMPLES)]
    Shell(ShellArgs),
    /// Watch nodes, regions, hot ranges and keys, and moves; q or Ctrl-C quits
    #[command(after_help = top::EXAMPLES)]
    Top(TopArgs),
    /// Measure a cluster: throughput, latency, and what an operation costs the nodes
    #[command(after_help = bench::EXAMPLES)]
    Bench(Box<BenchArgs>),
    /// Make certificates for nodes and clients
    #[command(after_help = certs::EXAMPLES)]
    Certs(CertsArgs),
    /// Look into the tokens of sessions
    #[command(after_help = session::EXAMPLES)]
    Session(SessionArgs),
    /// Print the script that completes `latitude` commands in a shell
    #[command(after_help = COMPLETIONS_EXAMPLES)]
    Completions {
        /// The shell.
        #[arg(value_name = "SHELL")]
        shell: clap_complete::Shell,
    },
    /// Print the version
    Version,
    /// What the exit codes mean, for scripts
    #[command(long_about = Exit::MEANING)]
    ExitCodes,
}

/// The commands that ask a running cluster, on the command line and in the shell.
#[derive(Subcommand, Debug)]
#[command(mut_subcommands(environment::without_empty_variables))]
pub enum Ask {
    /// Read keys
    #[command(after_help = data::GET_EXAMPLES)]
    Get(GetArgs),
    /// Write a key, in the place of any old value
    #[command(after_help = data::PUT_EXAMPLES)]
    Put(PutArgs),
    /// Delete keys, by name or by prefix
    #[command(after_help = data::DELETE_EXAMPLES)]
    Delete(DeleteArgs),
    /// Write or remove a key if it holds what is expected (compare and set)
    #[command(after_help = data::CAS_EXAMPLES)]
    Cas(CasArgs),
    /// Read keys in order
    #[command(after_help = data::SCAN_EXAMPLES)]
    Scan(ScanArgs),
    /// Add to a counter
    #[command(after_help = typed::ADD_EXAMPLES)]
    Add(AddArgs),
    /// Set a counter to zero
    #[command(after_help = typed::RESET_EXAMPLES)]
    Reset(ResetArgs),
    /// Add elements to a set or remove them from it
    #[command(after_help = typed::SET_EXAMPLES)]
    Set(SetArgs),
    /// Write a field of a map or remove it
    #[command(after_help = typed::MAP_EXAMPLES)]
    Map(MapArgs),
    /// Turn a flag on or off
    #[command(after_help = typed::FLAG_EXAMPLES)]
    Flag(FlagArgs),
    /// Take tokens of a rate limit that all clients share
    #[command(after_help = limit::EXAMPLES)]
    Limit(LimitArgs),
    /// Write the rows of a file
    #[command(after_help = transfer::IMPORT_EXAMPLES, mut_arg("timeout", patient), mut_arg("cert_key", beside_columns))]
    Import(Box<ImportArgs>),
    /// Write every row to a file, in the order of the keys
    #[command(after_help = transfer::EXPORT_EXAMPLES, mut_arg("timeout", patient))]
    Export(Box<ExportArgs>),
    /// Look after a cluster: keyspaces, nodes, ranges, leaders
    #[command(after_help = admin::EXAMPLES)]
    Admin(AdminArgs),
}

impl Command {
    /// How the command's answers and errors are to be printed.
    pub fn format(&self) -> Format {
        match self {
            Self::Init(args) => args.output.output,
            Self::Ask(ask) => ask.format(),
            Self::Shell(args) => args.output.output,
            Self::Top(args) => args.output.output,
            Self::Bench(args) => args.output.output,
            Self::Session(args) => args.output.output,
            Self::Certs(_) | Self::Completions { .. } | Self::Version | Self::ExitCodes => {
                Format::Text
            }
        }
    }
}

impl Ask {
    /// Whether the command only reads keys.
    pub fn reads(&self) -> bool {
        matches!(self, Self::Get(_) | Self::Scan(_) | Self::Export(_))
    }

    /// How the command's answers and errors are to be printed.
    pub fn format(&self) -> Format {
        match self {
            Self::Get(args) => args.data.output.output,
            Self::Put(args) => args.data.output.output,
            Self::Delete(args) => args.data.output.output,
            Self::Cas(args) => args.data.output.output,
            Self::Scan(args) => args.data.output.output,
            Self::Add(args) => args.data.output.output,
            Self::Reset(args) => args.data.output.output,
            Self::Set(args) => args.data.output.output,
            Self::Map(args) => args.data.output.output,
            Self::Flag(args) => args.data.output.output,
            Self::Limit(args) => args.output.output,
            Self::Import(args) => args.output.output,
            Self::Export(args) => args.output.output,
            Self::Admin(args) => args.output.output,
        }
    }
}

const INIT_EXAMPLES: &str = "\
Examples:
  latitude init
  latitude init --to 10.0.0.1:7400 --wait 2m";

const COMPLETIONS_EXAMPLES: &str = "\
Examples:
  latitude completions bash > ~/.local/share/bash-completion/completions/latitude
  latitude completions fish > ~/.config/fish/completions/latitude.fish";

/// The arguments of `latitude init`.
#[derive(Args, Debug)]
pub struct InitArgs {
    /// A node of the cluster to be
    #[arg(long, value_name = "ADDR", env = "LATITUDE_TO", default_value = Address::DEFAULT, value_delimiter = ',')]
    pub to: Vec<Address>,
    /// A URL in the place of flags.
    #[command(flatten)]
    pub url: UrlArg,
    /// How long to wait for the other nodes
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    pub wait: Duration,
    /// How to prove who asks.
    #[command(flatten)]
    pub tls: TlsArgs,
    /// How to print.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Which nodes to ask, and for how long.
#[derive(Args, Debug)]
pub struct ConnectArgs {
    /// Nodes to ask, by comma or repeated; one that answers is enough
    #[arg(long, value_name = "ADDR", env = "LATITUDE_TO", default_value = Address::DEFAULT, value_delimiter = ',', help_heading = "Connection", global = true)]
    pub to: Vec<Address>,
    /// A URL in the place of flags.
    #[command(flatten)]
    pub url: UrlArg,
    /// The region this command runs in: it decides by which addresses nodes are reached
    #[arg(
        long,
        value_name = "REGION",
        env = "LATITUDE_REGION",
        help_heading = "Connection",
        global = true
    )]
    pub region: Option<PlaceName>,
    /// How long to wait for an answer, retries included
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration, help_heading = "Connection", global = true)]
    pub timeout: Duration,
    /// How to prove who asks.
    #[command(flatten)]
    pub tls: TlsArgs,
}

/// How to print.
#[derive(Args, Debug)]
pub struct OutputArgs {
    /// How to print answers and errors
    #[arg(
        long,
        value_name = "FORMAT",
        default_value = "text",
        help_heading = "Output",
        global = true
    )]
    pub output: Format,
}

/// A command of many requests outlives a node that restarts.
fn patient(timeout: clap::Arg) -> clap::Arg {
    timeout.default_value("60s")
}

/// `import --key` can name a column, so the TLS key has only its other names there. `--cert-key` is a released name.
fn beside_columns(key: clap::Arg) -> clap::Arg {
    key.long("tls-key").alias(None).alias("cert-key")
}

/// Reads a level by its name, and tells help and completions the names there are.
fn level() -> impl TypedValueParser<Value = Level> {
    PossibleValuesParser::new(Level::ALL.map(Level::name))
        .map(|name| name.parse().expect("a possible value is the name of a level"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Command, clap::Error> {
        Cli::try_parse_from(line.split_whitespace()).map(|cli| cli.command)
    }

    #[test]
    fn nodes_are_named_by_comma_or_repeated() {
        for line in ["latitude get k --to a:1,b:2", "latitude get k --to a:1 --to b:2"] {
            let Ok(Command::Ask(Ask::Get(args))) = parse(line) else {
                panic!("{line} does not parse")
            };
            assert_eq!(args.data.connect.to, ["a:1".parse().unwrap(), "b:2".parse().unwrap()]);
        }
    }

    #[test]
    fn a_level_is_one_of_the_four() {
        let Ok(Command::Ask(Ask::Get(args))) = parse("latitude get k --level causal") else {
            panic!("causal is a level")
        };
        assert_eq!(args.data.at.level, Some(Level::Causal));
        let error = parse("latitude get k --level weak").unwrap_err().to_string();
        assert!(error.contains("strict, sequential, causal, eventual"), "{error}");
    }

    #[test]
    fn a_timeout_says_its_unit() {
        assert!(parse("latitude get k --timeout 500ms").is_ok());
        let error = parse("latitude get k --timeout 10").unwrap_err().to_string();
        assert!(error.contains("like 500ms"), "{error}");
    }
}
