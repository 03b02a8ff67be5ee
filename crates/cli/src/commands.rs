//! The list of commands, and the dispatch to their modules.
//!
//! Each module holds one command: its arguments, its examples, a function `run`, and its output. Doc comments on
//! arguments and variants are the text of `--help`.

mod add;
pub(crate) mod admin;
mod bench;
mod cas;
mod certs;
mod delete;
mod export;
mod flag;
mod get;
mod import;
mod init;
mod limit;
mod map;
mod put;
mod reset;
mod scan;
mod session;
mod set;
mod shell;
mod top;

use std::future::Future;

use clap::Subcommand;

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::patient;
use crate::grammar::environment;
use crate::output::{Format, Output};
use crate::waiting;

/// The commands.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Form a cluster from a node and the nodes in its --join list
    ///
    /// Run it once, against any of the nodes, when all are started. Safe to repeat: a repetition
    /// finishes what an interrupted one began.
    #[command(after_help = init::EXAMPLES)]
    Init(init::InitArgs),
    /// What asks a running cluster.
    #[command(flatten)]
    Ask(Ask),
    /// Type commands and read answers: with history, completion, and a level and a keyspace that stay
    #[command(after_help = shell::EXAMPLES)]
    Shell(shell::ShellArgs),
    /// Watch nodes, regions, hot ranges and keys, and moves; q or Ctrl-C quits
    #[command(after_help = top::EXAMPLES)]
    Top(top::TopArgs),
    /// Measure a cluster: throughput, latency, and what an operation costs the nodes
    #[command(after_help = bench::EXAMPLES)]
    Bench(Box<bench::BenchArgs>),
    /// Make certificates for nodes and clients
    #[command(after_help = certs::EXAMPLES)]
    Certs(certs::CertsArgs),
    /// Look into the tokens of sessions
    #[command(after_help = session::EXAMPLES)]
    Session(session::SessionArgs),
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

/// The commands that ask a running cluster, on the command line and in the shell.
#[derive(Subcommand, Debug)]
#[command(mut_subcommands(environment::without_empty_variables))]
pub enum Ask {
    /// Read keys
    #[command(after_help = get::EXAMPLES)]
    Get(get::GetArgs),
    /// Write a key, in the place of any old value
    #[command(after_help = put::EXAMPLES)]
    Put(put::PutArgs),
    /// Delete keys, by name or by prefix
    #[command(after_help = delete::EXAMPLES)]
    Delete(delete::DeleteArgs),
    /// Write or remove a key if it holds what is expected (compare and set)
    #[command(after_help = cas::EXAMPLES)]
    Cas(cas::CasArgs),
    /// Read keys in order
    #[command(after_help = scan::EXAMPLES)]
    Scan(scan::ScanArgs),
    /// Add to a counter
    #[command(after_help = add::EXAMPLES)]
    Add(add::AddArgs),
    /// Set a counter to zero
    #[command(after_help = reset::EXAMPLES)]
    Reset(reset::ResetArgs),
    /// Add elements to a set or remove them from it
    #[command(after_help = set::EXAMPLES)]
    Set(set::SetArgs),
    /// Write a field of a map or remove it
    #[command(after_help = map::EXAMPLES)]
    Map(map::MapArgs),
    /// Turn a flag on or off
    #[command(after_help = flag::EXAMPLES)]
    Flag(flag::FlagArgs),
    /// Take tokens of a rate limit that all clients share
    #[command(after_help = limit::EXAMPLES)]
    Limit(limit::LimitArgs),
    /// Write the rows of a file
    #[command(after_help = import::EXAMPLES, mut_arg("timeout", patient), mut_arg("cert_key", import::beside_columns))]
    Import(Box<import::ImportArgs>),
    /// Write every row to a file, in the order of the keys
    #[command(after_help = export::EXAMPLES, mut_arg("timeout", patient))]
    Export(Box<export::ExportArgs>),
    /// Look after a cluster: keyspaces, nodes, ranges, leaders
    #[command(after_help = admin::EXAMPLES)]
    Admin(admin::AdminArgs),
}

impl Ask {
    /// Whether the command only reads keys.
    pub(crate) fn reads(&self) -> bool {
        matches!(self, Self::Get(_) | Self::Scan(_) | Self::Export(_))
    }

    /// How the command's answers and errors are to be printed.
    pub(crate) fn format(&self) -> Format {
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

const COMPLETIONS_EXAMPLES: &str = "\
Examples:
  latitude completions bash > ~/.local/share/bash-completion/completions/latitude
  latitude completions fish > ~/.config/fish/completions/latitude.fish";

/// Runs a command. `grammar` builds the whole command line of the binary, for `completions`.
pub fn run(
    command: Command,
    grammar: fn() -> clap::Command,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    match command {
        Command::Init(args) => wait_for(init::run(args, output)),
        Command::Ask(command) => wait_for(ask(command, &Context::of_command_line(), output)),
        Command::Shell(args) => shell::run(args, output),
        Command::Top(args) => wait_for(top::run(args, output)),
        Command::Bench(args) => wait_for(bench::run(*args, output)),
        Command::Certs(args) => certs::run(&args, output),
        Command::Session(args) => session::run(&args, output),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut grammar(), "latitude", &mut script);
            output.raw(&script)?;
            Ok(Exit::Success)
        }
        Command::Version => {
            output.line(concat!("latitude ", env!("CARGO_PKG_VERSION")))?;
            Ok(Exit::Success)
        }
        Command::ExitCodes => {
            output.line(Exit::MEANING)?;
            Ok(Exit::Success)
        }
    }
}

/// Runs a command that asks a running cluster. If it has to wait, a person is told what for.
pub(crate) async fn ask(
    command: Ask,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let format = output.format();
    let known = if let Ask::Admin(args) = &command { args.waits_for() } else { None };
    let why = waiting::why(known, context);
    let done = waiting::told(Box::pin(answer(command, context, output)), why, |why| {
        waiting::say(why, format)
    })
    .await;
    for warning in context.region_warnings() {
        // The command's own result matters more than a closed stderr.
        let _ = output.note(&warning);
    }
    done
}

async fn answer(command: Ask, context: &Context, output: &mut Output<'_>) -> Result<Exit, Failure> {
    match command {
        Ask::Get(args) => get::run(args, context, output).await,
        Ask::Put(args) => put::run(args, context, output).await,
        Ask::Delete(args) => delete::run(args, context, output).await,
        Ask::Cas(args) => cas::run(args, context, output).await,
        Ask::Scan(args) => scan::run(args, context, output).await,
        Ask::Add(args) => add::run(args, context, output).await,
        Ask::Reset(args) => reset::run(args, context, output).await,
        Ask::Set(args) => set::run(args, context, output).await,
        Ask::Map(args) => map::run(args, context, output).await,
        Ask::Flag(args) => flag::run(args, context, output).await,
        Ask::Limit(args) => limit::run(args, context, output).await,
        Ask::Import(args) => import::run(*args, context, output).await,
        Ask::Export(args) => export::run(*args, context, output).await,
        Ask::Admin(args) => admin::run(args, context, output).await,
    }
}

/// Waits for Ctrl-C.
async fn interrupted() {
    if tokio::signal::ctrl_c().await.is_err() {
        // Without a handler Ctrl-C ends the process, as everywhere else.
        std::future::pending::<()>().await;
    }
}

/// Runs a command that talks to a cluster, on this thread.
fn wait_for(command: impl Future<Output = Result<Exit, Failure>>) -> Result<Exit, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| anyhow::anyhow!("the runtime cannot be started: {error}"))?;
    let done = runtime.block_on(command);
    // A thread that waits for stdin would hold the process until a person typed a line.
    runtime.shutdown_background();
    done
}
