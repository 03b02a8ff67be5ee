//! The binary `latitude`. This crate runs a node (`latitude start`), and dispatches the other commands.
//!
//! ```text
//!   main ─┬─ start:   settings (flags, variables, file) ─▶ start ─▶ a node, in latitude-node
//!         ├─ salvage: a stopped store ─▶ a backup
//!         ├─ demo, playground:  latitude-demo
//!         └─ others:  latitude-cli
//! ```
//!
//! The library exists for its tests; only the binary uses it.

mod cgroup;
mod salvage;
mod settings;
mod start;
mod sysctl;
mod telemetry;

use std::io::{BufWriter, stderr, stdout};
use std::process::ExitCode;

use clap::{CommandFactory, Subcommand};
use latitude_cli::{Cli, Exit, Failure, Format, Output};
use latitude_demo::{DemoArgs, Ending};

use settings::{ConfigFile, StartFlags};
use telemetry::{LogFilter, LogFormat};

#[derive(Subcommand, Debug)]
#[expect(clippy::large_enum_variant, reason = "there is only one value per process")]
enum Command {
    /// Start a node, and run it until Ctrl-C or SIGTERM
    #[command(after_help = START_EXAMPLES)]
    Start(Box<StartFlags>),
    #[command(flatten)]
    Client(latitude_cli::Command),
    /// Save the intact rows of a stopped or damaged store as a backup
    #[command(after_help = salvage::EXAMPLES)]
    Salvage(salvage::SalvageArgs),
    /// Run three regions on this machine, inject faults, and verify every write
    ///
    /// The demo imports data, cuts off a region, cuts one link, measures latency at each level, and kills a leader
    /// and the holder of a lock. It takes about two minutes, and removes its files at the end.
    Demo(DemoArgs),
    /// Run a temporary cluster of three regions on this machine until Ctrl-C
    ///
    /// The command prints the address of each node and of its web console. A proxy adds round trips of 80 to 220 ms
    /// between the regions. Type `cut ap` to cut off a region, `cut eu us` to cut a link, and `heal` with the same
    /// arguments or none to reconnect. SIGUSR1 cuts off ap, or reconnects it. The data is deleted at the end.
    ///
    /// These commands are read from standard input. In a script, add `</dev/null`, so that the playground does not
    /// consume the script's input.
    Playground(latitude_demo::PlaygroundArgs),
    /// Print the version, the commit, the store format and the feature level
    Version,
}

const START_EXAMPLES: &str = "\
A flag overrides its environment variable, and the variable overrides the --config file.

Examples:
  A cluster of one node, to try things out:
    latitude start

  One of three nodes in three regions; `latitude init` then initializes the cluster:
    latitude start --region eu --listen 10.0.0.1:7400 --certs certs \\
        --join 10.0.0.1:7400,10.1.0.1:7400,10.2.0.1:7400 --round-trip-max 250ms

  From a file, with one setting changed:
    latitude start --config /etc/latitude.toml --log-level debug

  Generate a configuration file:
    latitude start --region eu --print-config > latitude.toml";

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    let command = match latitude_cli::parse() {
        Ok(command) => command,
        Err(exit) => return exit.into(),
    };
    let format = match &command {
        Command::Client(command) => command.format(),
        Command::Salvage(args) => args.output,
        _ => Format::Text,
    };
    // Neither is locked: a node logs to stderr from every thread.
    let (mut out, mut err) = (BufWriter::new(stdout()), stderr());
    let mut output = Output::new(format, &mut out, &mut err);
    let done = match command {
        Command::Start(flags) => run_start(*flags, &mut output),
        Command::Client(command) => run_client(command, &mut output),
        Command::Salvage(args) => salvage::run(&args, &mut output),
        Command::Demo(args) => exit_of(latitude_demo::demo(&args)),
        Command::Playground(args) => exit_of(latitude_demo::playground(&args)),
        Command::Version => print_version(&mut output),
    };
    telemetry::flush();
    let flushed = output.flush().map_err(Failure::from);
    let exit = done.and_then(|exit| match flushed {
        // A closed pipe is no failure, and must not hide a negative result.
        Err(failure) if failure.exit() != Exit::Success => Err(failure),
        _ => Ok(exit),
    });
    exit.unwrap_or_else(|failure| failure.report(&mut output)).into()
}

fn run_start(flags: StartFlags, output: &mut Output<'_>) -> Result<Exit, Failure> {
    let print = flags.print_config;
    let file = flags.config.as_deref().map(ConfigFile::read).transpose();
    let options = file.and_then(|file| settings::load(flags, file));
    let options = options.map_err(|error| Failure::Config(error.to_string()))?;
    if print {
        output.raw(settings::to_toml(&options).as_bytes())?;
    } else {
        start::run(options).map_err(|error| Failure::Node { hint: start::hint(&error), error })?;
    }
    Ok(Exit::Success)
}

fn exit_of(ending: anyhow::Result<Ending>) -> Result<Exit, Failure> {
    Ok(match ending? {
        Ending::Finished => Exit::Success,
        // A shell reports this code for a program that Ctrl-C has ended.
        Ending::Interrupted => Exit::Command(130),
    })
}

fn print_version(output: &mut Output<'_>) -> Result<Exit, Failure> {
    // `cargo xtask release` sets the variable. A build script that asked git would relink after every commit.
    let commit = option_env!("LATITUDE_COMMIT").unwrap_or("unknown");
    output.line(concat!("latitude ", env!("CARGO_PKG_VERSION")))?;
    output.line(&format!("commit         {commit}"))?;
    output.line(&format!("store format   {}", latitude_storage_rocksdb::FORMAT))?;
    output.line(&format!("feature level  {}", latitude_directory::LEVEL))?;
    Ok(Exit::Success)
}

/// Runs a command of `latitude-cli`. It logs only if `LATITUDE_LOG` is set.
fn run_client(command: latitude_cli::Command, output: &mut Output<'_>) -> Result<Exit, Failure> {
    let filter = std::env::var("LATITUDE_LOG").unwrap_or_default();
    if !filter.is_empty() {
        let filter: LogFilter =
            filter.parse().map_err(|error| Failure::Usage(format!("LATITUDE_LOG: {error}")))?;
        telemetry::init(LogFormat::Text, &filter)?;
    }
    latitude_cli::run(command, grammar, output)
}

/// The whole command line: the commands of this crate and of `latitude-cli`.
fn grammar() -> clap::Command {
    Cli::<Command>::command()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[test]
    fn the_command_line_is_valid() {
        grammar().debug_assert();
    }

    #[test]
    fn every_command_and_every_argument_has_help() {
        fn check(command: &clap::Command) {
            assert!(command.get_about().is_some(), "{}", command.get_name());
            for argument in command.get_arguments() {
                assert!(argument.get_help().is_some(), "{} {argument}", command.get_name());
            }
            command.get_subcommands().for_each(check);
        }
        check(&grammar());
    }

    #[test]
    fn every_command_line_shown_as_an_example_parses() {
        fn examples(command: &clap::Command, into: &mut Vec<String>) {
            let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            let joined = text.replace("\\\n", " ");
            for line in joined.lines().map(str::trim).filter(|line| line.starts_with("latitude ")) {
                // Remove the parts that are not arguments: descriptions after two spaces, redirections and
                // pipes.
                let end = ["  ", " > ", " | ", " < "].iter().filter_map(|s| line.find(s)).min();
                into.push(line[..end.unwrap_or(line.len())].to_string());
            }
            command.get_subcommands().for_each(|command| examples(command, into));
        }
        let mut lines = Vec::new();
        examples(&grammar(), &mut lines);
        assert!(lines.len() > 20, "{lines:?}");
        for line in lines {
            if let Err(error) =
                Cli::<Command>::try_parse_from(line.replace('\'', "").split_whitespace())
            {
                panic!("{line}\n{error}");
            }
        }
    }

    #[test]
    fn every_flag_of_start_has_a_variable() {
        let grammar = grammar();
        let flags: Vec<_> = grammar.find_subcommand("start").unwrap().get_arguments().collect();
        let variable = |long| flags.iter().find(|flag| flag.get_long() == Some(long))?.get_env();
        assert_eq!(variable("cache-size").unwrap(), "LATITUDE_CACHE_SIZE");
        assert_eq!(variable("first-region").unwrap(), "LATITUDE_REGION");
        let without = flags.iter().filter(|flag| flag.get_env().is_none());
        assert_eq!(without.map(|flag| flag.get_id().as_str()).collect::<Vec<_>>(), ["region"]);
    }
}
