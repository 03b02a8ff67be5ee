//! Every command of `latitude` except `start`.

pub mod address;
pub mod args;
pub mod authority;
pub mod commands;
pub mod exit;
pub mod failure;
#[cfg(test)]
mod fuzz;
pub mod input;
pub mod message;
pub mod output;
mod password;
pub mod progress;
pub mod render;
pub mod rows;
pub mod session_file;
pub mod shell;
pub mod text;
pub mod units;

use std::io::{Write, stderr, stdout};

use clap::{CommandFactory, FromArgMatches, Subcommand};

pub use args::{Cli, Command};
use args::{join_receipt, parse_with_url, with_tip};
pub use commands::run;
pub use exit::Exit;
pub use failure::Failure;
pub use output::{Format, Output};

/// Parses the command line of this process.
///
/// # Errors
/// The exit code, after printing the help or the parser's error.
pub fn parse<C: Subcommand>() -> Result<C, Exit> {
    let words = join_receipt(std::env::args_os());
    let matches = parse_with_url(Cli::<C>::command(), &words);
    match matches.and_then(|matches| Cli::<C>::from_arg_matches(&matches)) {
        Ok(cli) => Ok(cli.command),
        Err(error) => {
            let error = with_tip(error, &Cli::<C>::command(), words.get(1..).unwrap_or_default());
            // Help goes to stdout and is a success; whether it can be printed changes neither.
            let _ = print_parser_error(&error);
            Err(if error.use_stderr() { Exit::Refused } else { Exit::Success })
        }
    }
}

/// Prints an error or help of the parser. It keeps its colours unless it quotes a password.
fn print_parser_error(error: &clap::Error) -> std::io::Result<()> {
    match message::of_parser(error) {
        text if text == error.render().to_string() => error.print(),
        text if error.use_stderr() => stderr().write_all(text.as_bytes()),
        text => stdout().write_all(text.as_bytes()),
    }
}
