//! The binary `latitude`: flags, configuration file, telemetry, and the commands of users and operators.
//!
//! ```text
//!   main ─▶ args (what may be written) ─▶ commands (what is done)
//!             start:  config ─▶ settings ─▶ start ─▶ a node, in latitude-node
//!             others: latitude-client ─▶ render ─▶ output        exit, failure: how it ended
//!             import, export: latitude-client ◀─▶ rows (lines of a file), progress
//!             shell:  line after line ─▶ commands, with a state that stays
//! ```
//!
//! This crate does not know how anything works: it turns what a person wrote into a node's options or a
//! client's calls, and the answers into what a person or a script reads. The library part exists for
//! its tests; only the binary uses it.

pub mod address;
pub mod args;
pub mod authority;
pub mod commands;
pub mod config;
pub mod exit;
pub mod failure;
#[cfg(test)]
mod fuzz;
pub mod input;
pub mod log_writer;
pub mod message;
pub mod open_files;
pub mod output;
mod password;
pub mod progress;
pub mod render;
pub mod rows;
pub mod session_file;
pub mod settings;
pub mod shell;
pub mod start;
pub mod telemetry;
pub mod text;
pub mod units;

use std::io::{BufWriter, Write, stderr, stdout};
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches};

use args::{Cli, Command, join_receipt, parse_with_url, with_tip};
use exit::Exit;
use failure::Failure;
use output::Output;
use telemetry::{LogFilter, LogFormat};

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    let words = join_receipt(std::env::args_os());
    let matches = parse_with_url(Cli::command(), &words);
    let cli = match matches.and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(cli) => cli,
        Err(error) => {
            let error = with_tip(error, &Cli::command(), words.get(1..).unwrap_or_default());
            // Help goes to stdout and is a success; whether it can be printed changes neither.
            let _ = print_parser_error(&error);
            return if error.use_stderr() { Exit::Refused } else { Exit::Success }.into();
        }
    };
    // Neither is locked: a node logs to stderr from every thread.
    let (mut out, mut err) = (BufWriter::new(stdout()), stderr());
    let mut output = Output::new(cli.command.format(), &mut out, &mut err);
    let done = log_if_asked(&cli.command).and_then(|()| commands::run(cli.command, &mut output));
    telemetry::flush();
    let flushed = output.flush().map_err(Failure::from);
    let exit = done.and_then(|exit| flushed.map(|()| exit));
    exit.unwrap_or_else(|failure| failure.report(&mut output)).into()
}

/// Prints an error or help of the parser. It keeps its colours unless it quotes a password.
fn print_parser_error(error: &clap::Error) -> std::io::Result<()> {
    match message::of_parser(error) {
        text if text == error.render().to_string() => error.print(),
        text if error.use_stderr() => stderr().write_all(text.as_bytes()),
        text => stdout().write_all(text.as_bytes()),
    }
}

/// Commands that talk to a cluster say nothing of themselves unless `LATITUDE_LOG` asks for it; a node
/// sets up its own log.
fn log_if_asked(command: &Command) -> Result<(), Failure> {
    let filter = std::env::var("LATITUDE_LOG").unwrap_or_default();
    if filter.is_empty() || matches!(command, Command::Start(_)) {
        return Ok(());
    }
    let filter: LogFilter =
        filter.parse().map_err(|error| Failure::Usage(format!("LATITUDE_LOG: {error}")))?;
    Ok(telemetry::init(LogFormat::Text, &filter)?)
}
