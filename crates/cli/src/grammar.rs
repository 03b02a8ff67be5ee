//! The root of the command line, and its parser.

pub(crate) mod environment;
mod groups;
#[cfg(test)]
mod reference;
pub(crate) mod tips;

use std::io::{Write, stderr, stdout};

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

use self::tips::with_tip;
use crate::commands::Command;
use crate::exit::Exit;
use crate::flags::receipt::join_receipt;
use crate::flags::url::parse_with_url;
use crate::message;

/// A geo-replicated key-value database with a consistency level for each request
#[derive(Parser, Debug)]
#[command(name = "latitude", version, max_term_width = HELP_WIDTH, after_help = EXAMPLES)]
#[command(mut_subcommands(environment::without_empty_variables))]
pub struct Cli<C: Subcommand = Command> {
    /// The command. The binary adds `start` and a few others to those of this crate.
    #[command(subcommand)]
    pub command: C,
}

const HELP_WIDTH: usize = 100;

const EXAMPLES: &str = "\
Getting started:
  latitude demo                           see three regions survive a partition and a crash
  latitude start                          start a one-node cluster on this machine
  latitude put greeting hello             write a key
  latitude get greeting                   read it back
  latitude scan --prefix greet            read keys in order
  latitude admin status                   check the health of the cluster

Run `latitude help COMMAND` for details and examples, and `latitude exit-codes` for the exit codes.";

/// Parses the command line of this process.
///
/// # Errors
/// The exit code, after printing the help or the parser's error.
pub fn parse<C: Subcommand>() -> Result<C, Exit> {
    let words = join_receipt(std::env::args_os());
    let mut grammar = Cli::<C>::command();
    // The groups copy the whole grammar, and a line that names a command never shows them.
    if words.get(1).is_none_or(|word| grammar.find_subcommand(word).is_none()) {
        grammar = groups::with_groups(grammar);
    }
    let matches = parse_with_url(grammar, &words);
    match matches.and_then(|matches| Cli::<C>::from_arg_matches(&matches)) {
        Ok(cli) => Ok(cli.command),
        Err(error) => {
            let error = with_tip(error, &Cli::<C>::command(), words.get(1..).unwrap_or_default());
            // Help goes to stdout and counts as success. A failure to print does not change the exit code.
            let _ = print_parser_error(&error);
            Err(if error.use_stderr() { Exit::Refused } else { Exit::Success })
        }
    }
}

/// Prints a parser error or help text. It keeps its colours unless it contains a password.
fn print_parser_error(error: &clap::Error) -> std::io::Result<()> {
    match message::of_parser(error) {
        text if text == error.render().to_string() => error.print(),
        text if error.use_stderr() => stderr().write_all(text.as_bytes()),
        text => stdout().write_all(text.as_bytes()),
    }
}

#[cfg(test)]
mod tests {
    use latitude_types::Level;

    use super::*;
    use crate::commands::ClusterCommand;

    fn command(line: &str) -> Result<Command, clap::Error> {
        Cli::try_parse_from(line.split_whitespace()).map(|cli| cli.command)
    }

    #[test]
    fn nodes_are_named_by_comma_or_repeated() {
        for line in ["latitude get k --to a:1,b:2", "latitude get k --to a:1 --to b:2"] {
            let Ok(Command::Cluster(ClusterCommand::Get(args))) = command(line) else {
                panic!("{line} does not parse")
            };
            assert_eq!(args.data.connect.to, ["a:1".parse().unwrap(), "b:2".parse().unwrap()]);
        }
    }

    #[test]
    fn a_level_is_one_of_the_four() {
        let Ok(Command::Cluster(ClusterCommand::Get(args))) =
            command("latitude get k --level causal")
        else {
            panic!("causal is a level")
        };
        assert_eq!(args.data.at.level, Some(Level::Causal));
        let error = command("latitude get k --level weak").unwrap_err().to_string();
        assert!(error.contains("strict, sequential, causal, eventual"), "{error}");
    }

    #[test]
    fn a_timeout_needs_a_unit() {
        assert!(command("latitude get k --timeout 500ms").is_ok());
        let error = command("latitude get k --timeout 10").unwrap_err().to_string();
        assert!(error.contains("like 500ms"), "{error}");
    }

    #[test]
    fn the_error_for_a_fraction_asks_for_a_whole_number() {
        let error = command("latitude get k --timeout 1.5s").unwrap_err().to_string();
        assert!(error.contains("write a whole number"), "{error}");
    }
}
