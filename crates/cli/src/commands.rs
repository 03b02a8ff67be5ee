//! The list of commands, and the dispatch to their modules.
//!
//! Each module holds one command: its arguments, its examples, a function `run`, and its output. Doc comments on
//! arguments and variants are the text of `--help`.

mod add;
pub(crate) mod admin;
mod aggregate;
mod backup;
mod bench;
mod cas;
mod certs;
mod consume;
mod consumer;
mod delete;
mod elect;
pub(crate) mod explain;
mod export;
mod flag;
mod get;
mod import;
mod init;
mod limit;
mod lock;
mod map;
mod part;
mod put;
mod recover;
mod reset;
mod restore;
mod scan;
mod session;
mod set;
mod shell;
mod top;
mod touch;
mod ttl;
mod txn;
mod update;
mod watch;

use std::future::Future;

use clap::Subcommand;
use tokio::runtime::Builder;

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::long_timeout;
use crate::grammar::environment;
use crate::output::receipt::ReceiptStages;
use crate::output::{Format, Output};
use crate::waiting;

/// The commands that need no code of a node.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Initialize a cluster from a node and its --join list
    ///
    /// Run it once, against any node, after all nodes have started. It is safe to repeat: a second run
    /// completes an interrupted one.
    #[command(after_help = init::EXAMPLES)]
    Init(init::InitArgs),
    /// The commands that also work in the shell.
    #[command(flatten)]
    Cluster(ClusterCommand),
    /// Save a cluster to a directory or a bucket, and look after its backups
    #[command(after_help = backup::EXAMPLES)]
    Backup(Box<backup::BackupArgs>),
    /// Restore a cluster or one keyspace from a backup
    #[command(after_help = restore::EXAMPLES, mut_arg("timeout", long_timeout))]
    Restore(Box<restore::RestoreArgs>),
    /// Make the survivors serve again after most replicas of a range are lost for good
    #[command(after_help = recover::EXAMPLES)]
    Recover(Box<recover::RecoverArgs>),
    /// Start an interactive shell with history and completion
    #[command(after_help = shell::EXAMPLES)]
    Shell(shell::ShellArgs),
    /// Show a live view of nodes, regions, hot ranges, hot keys and replica moves
    #[command(after_help = top::EXAMPLES)]
    Top(top::TopArgs),
    /// Benchmark a cluster: throughput, latency and CPU time per operation
    #[command(after_help = bench::EXAMPLES)]
    Bench(Box<bench::BenchArgs>),
    /// Create, list and revoke TLS certificates
    #[command(after_help = certs::EXAMPLES)]
    Certs(certs::CertsArgs),
    /// Inspect and merge session tokens
    #[command(after_help = session::EXAMPLES)]
    Session(session::SessionArgs),
    /// Print a completion script for bash, zsh, fish or another shell
    #[command(after_help = COMPLETIONS_EXAMPLES)]
    Completions {
        /// The shell to generate the script for
        #[arg(value_name = "SHELL")]
        shell: clap_complete::Shell,
    },
    /// Explain the exit codes
    #[command(long_about = Exit::MEANING)]
    ExitCodes,
    /// Run the command of `lock` or `elect`, which start this process themselves
    #[command(hide = true)]
    Supervise(crate::supervisor::SuperviseArgs),
}

impl Command {
    /// The output format for results and errors.
    pub fn format(&self) -> Format {
        match self {
            Self::Init(args) => args.output.output,
            Self::Cluster(cluster_command) => cluster_command.format(),
            Self::Backup(args) => args.output.output,
            Self::Restore(args) => args.output.output,
            Self::Recover(args) => args.output.output,
            Self::Shell(args) => args.output.output,
            Self::Top(args) => args.output.output,
            Self::Bench(args) => args.output.output,
            Self::Session(args) => args.output.output,
            Self::Supervise(args) => args.output.output,
            Self::Certs(_) | Self::Completions { .. } | Self::ExitCodes => Format::Text,
        }
    }
}

/// The commands that send requests to a cluster, on the command line and in the shell.
#[derive(Subcommand, Debug)]
#[command(mut_subcommands(environment::without_empty_variables))]
pub enum ClusterCommand {
    /// Read one or more keys
    #[command(after_help = get::EXAMPLES)]
    Get(get::GetArgs),
    /// Write a key
    #[command(after_help = put::EXAMPLES)]
    Put(put::PutArgs),
    /// Delete keys, by name or by prefix
    #[command(after_help = delete::EXAMPLES)]
    Delete(delete::DeleteArgs),
    /// Write or delete a key if it has the expected value (compare-and-set)
    #[command(after_help = cas::EXAMPLES)]
    Cas(cas::CasArgs),
    /// Read a span of keys in order
    #[command(after_help = scan::EXAMPLES)]
    Scan(scan::ScanArgs),
    /// Replace a value with the output of a command, safely against concurrent writes
    #[command(after_help = update::EXAMPLES)]
    Update(Box<update::UpdateArgs>),
    /// Count the keys of a prefix
    #[command(after_help = aggregate::COUNT_EXAMPLES)]
    Count(aggregate::CountArgs),
    /// Compute the sum, minimum, maximum or top keys of a prefix
    #[command(after_help = aggregate::EXAMPLES)]
    Aggregate(Box<aggregate::AggregateArgs>),
    /// Print the time until a key expires
    #[command(after_help = ttl::EXAMPLES)]
    Ttl(ttl::TtlArgs),
    /// Set the expiry of a key, and keep its value
    #[command(after_help = touch::EXAMPLES)]
    Touch(touch::TouchArgs),
    /// Remove the expiry of a key
    #[command(after_help = touch::PERSIST_EXAMPLES)]
    Persist(touch::PersistArgs),
    /// Check conditions and write several keys atomically
    #[command(after_help = txn::EXAMPLES)]
    Txn(Box<txn::TxnArgs>),
    /// Print the changes of keys as they happen
    #[command(after_help = watch::EXAMPLES, mut_arg("cert_key", import::rename_tls_key))]
    Watch(watch::WatchArgs),
    /// Hand each change of a prefix to a command or a webhook, at least once
    #[command(after_help = consume::EXAMPLES)]
    Consume(Box<consume::ConsumeArgs>),
    /// Inspect consumers, retry their dead letters, or drop them
    #[command(after_help = consumer::EXAMPLES)]
    Consumer(consumer::ConsumerArgs),
    /// Hold a lock, and run a command under it
    #[command(after_help = lock::EXAMPLES)]
    Lock(lock::LockArgs),
    /// Campaign to be a leader, or follow the leader
    #[command(after_help = elect::EXAMPLES)]
    Elect(elect::ElectArgs),
    /// Add to a counter or an integer, or subtract from it
    #[command(after_help = add::EXAMPLES)]
    Add(add::AddArgs),
    /// Reset a counter to zero
    #[command(after_help = reset::EXAMPLES)]
    Reset(reset::ResetArgs),
    /// Add, remove, look up or count elements of a set
    #[command(after_help = set::EXAMPLES)]
    Set(set::SetArgs),
    /// Write, remove, read or count fields of a map
    #[command(after_help = map::EXAMPLES)]
    Map(map::MapArgs),
    /// Turn a flag on or off
    #[command(after_help = flag::EXAMPLES)]
    Flag(flag::FlagArgs),
    /// Take tokens from a rate limit that all clients share
    #[command(after_help = limit::EXAMPLES)]
    Limit(limit::LimitArgs),
    /// Import rows from a CSV, TSV or JSON file
    #[command(after_help = import::EXAMPLES, mut_arg("timeout", long_timeout), mut_arg("cert_key", import::rename_tls_key))]
    Import(Box<import::ImportArgs>),
    /// Export rows to a CSV, TSV or JSON Lines file
    #[command(after_help = export::EXAMPLES, mut_arg("timeout", long_timeout))]
    Export(Box<export::ExportArgs>),
    /// Predict a key's latency from each region, and the failures that stop its requests
    #[command(after_help = explain::EXAMPLES)]
    Explain(Box<explain::ExplainArgs>),
    /// Manage a cluster: status, keyspaces, nodes, ranges and users
    #[command(after_help = admin::EXAMPLES)]
    Admin(Box<admin::AdminArgs>),
}

impl ClusterCommand {
    /// Whether the command only reads keys.
    pub(crate) fn reads(&self) -> bool {
        matches!(
            self,
            Self::Get(_)
                | Self::Scan(_)
                | Self::Count(_)
                | Self::Aggregate(_)
                | Self::Ttl(_)
                | Self::Export(_)
        ) || matches!(self, Self::Set(args) if args.reads())
            || matches!(self, Self::Map(args) if args.reads())
    }

    /// Whether the command can run without end. Such a command handles Ctrl-C itself.
    pub(crate) fn runs_until_stopped(&self) -> bool {
        matches!(self, Self::Watch(_) | Self::Consume(_) | Self::Lock(_) | Self::Elect(_))
    }

    /// The output format for results and errors.
    pub(crate) fn format(&self) -> Format {
        match self {
            Self::Get(args) => args.data.output.output,
            Self::Put(args) => args.data.output.output,
            Self::Delete(args) => args.data.output.output,
            Self::Cas(args) => args.data.output.output,
            Self::Scan(args) => args.data.output.output,
            Self::Update(args) => args.data.output.output,
            Self::Count(args) => args.data.output.output,
            Self::Aggregate(args) => args.rows.data.output.output,
            Self::Consume(args) => args.output.output,
            Self::Consumer(args) => args.output.output,
            Self::Ttl(args) => args.data.output.output,
            Self::Touch(args) => args.target.data.output.output,
            Self::Persist(args) => args.data.output.output,
            Self::Txn(args) => args.data.output.output,
            Self::Watch(args) => args.output.output,
            Self::Lock(args) => args.hold.output.output,
            Self::Elect(args) => args.hold.output.output,
            Self::Add(args) => args.data.output.output,
            Self::Reset(args) => args.data.output.output,
            Self::Set(args) => args.data.output.output,
            Self::Map(args) => args.data.output.output,
            Self::Flag(args) => args.data.output.output,
            Self::Limit(args) => args.output.output,
            Self::Import(args) => args.output.output,
            Self::Export(args) => args.output.output,
            Self::Explain(args) => args.output.output,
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
        Command::Cluster(command)
            if command.runs_until_stopped() || matches!(command, ClusterCommand::Export(_)) =>
        {
            // A worker thread renews locks and pins, and receives signals while this thread is blocked on its output.
            let context = Context::of_command_line();
            let run = run_on_cluster(command, &context, output);
            wait_on(Builder::new_multi_thread().worker_threads(1), run)
        }
        Command::Cluster(command) => {
            wait_for(run_on_cluster(command, &Context::of_command_line(), output))
        }
        Command::Backup(args) => {
            // One worker receives changes while the other compresses a file.
            wait_on(Builder::new_multi_thread().worker_threads(2), backup::run(*args, output))
        }
        Command::Restore(args) => {
            // The worker renews the lock while this thread decodes a file.
            wait_on(Builder::new_multi_thread().worker_threads(1), restore::run(*args, output))
        }
        Command::Recover(args) => wait_for(recover::run(*args, output)),
        Command::Supervise(args) => wait_for(crate::supervisor::run(args, output)),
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
        Command::ExitCodes => {
            output.line(Exit::MEANING)?;
            Ok(Exit::Success)
        }
    }
}

/// Runs a command against a cluster. If the command is slow, prints the reason on stderr.
pub(crate) async fn run_on_cluster(
    command: ClusterCommand,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let format = output.format();
    output.stages = ReceiptStages::new(&context.stages);
    let known = if let ClusterCommand::Admin(args) = &command { args.waits_for() } else { None };
    let why = waiting::reason(known, context);
    let done = waiting::with_notice(Box::pin(dispatch(command, context, output)), why, |why| {
        waiting::print_notice(why, format)
    })
    .await;
    for warning in context.region_warnings() {
        // The command's own result matters more than a closed stderr.
        let _ = output.note(&warning);
    }
    done
}

async fn dispatch(
    command: ClusterCommand,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    match command {
        ClusterCommand::Get(args) => get::run(args, context, output).await,
        ClusterCommand::Put(args) => put::run(args, context, output).await,
        ClusterCommand::Delete(args) => delete::run(args, context, output).await,
        ClusterCommand::Cas(args) => cas::run(args, context, output).await,
        ClusterCommand::Scan(args) => scan::run(args, context, output).await,
        ClusterCommand::Update(args) => Box::pin(update::run(*args, context, output)).await,
        ClusterCommand::Count(args) => Box::pin(aggregate::count(args, context, output)).await,
        ClusterCommand::Aggregate(args) => Box::pin(aggregate::run(*args, context, output)).await,
        ClusterCommand::Consume(args) => Box::pin(consume::run(*args, context, output)).await,
        ClusterCommand::Consumer(args) => Box::pin(consumer::run(args, context, output)).await,
        ClusterCommand::Ttl(args) => ttl::run(args, context, output).await,
        ClusterCommand::Touch(args) => {
            Box::pin(touch::run(args.target, Some(args.ttl.0), context, output)).await
        }
        ClusterCommand::Persist(args) => Box::pin(touch::run(args, None, context, output)).await,
        ClusterCommand::Txn(args) => txn::run(*args, context, output).await,
        ClusterCommand::Watch(args) => Box::pin(watch::run(args, context, output)).await,
        ClusterCommand::Lock(args) => Box::pin(lock::run(args, context, output)).await,
        ClusterCommand::Elect(args) => Box::pin(elect::run(args, context, output)).await,
        ClusterCommand::Add(args) => add::run(args, context, output).await,
        ClusterCommand::Reset(args) => reset::run(args, context, output).await,
        ClusterCommand::Set(args) => Box::pin(set::run(args, context, output)).await,
        ClusterCommand::Map(args) => Box::pin(map::run(args, context, output)).await,
        ClusterCommand::Flag(args) => flag::run(args, context, output).await,
        ClusterCommand::Limit(args) => limit::run(args, context, output).await,
        ClusterCommand::Import(args) => import::run(*args, context, output).await,
        ClusterCommand::Export(args) => export::run(*args, context, output).await,
        ClusterCommand::Explain(args) => explain::run(*args, context, output).await,
        ClusterCommand::Admin(args) => admin::run(*args, context, output).await,
    }
}

/// Waits for Ctrl-C.
async fn interrupted() {
    if tokio::signal::ctrl_c().await.is_err() {
        // Without a handler, Ctrl-C kills the process as usual.
        std::future::pending::<()>().await;
    }
}

/// Runs an asynchronous command on this thread.
fn wait_for(command: impl Future<Output = Result<Exit, Failure>>) -> Result<Exit, Failure> {
    wait_on(&mut Builder::new_current_thread(), command)
}

fn wait_on(
    runtime: &mut Builder,
    command: impl Future<Output = Result<Exit, Failure>>,
) -> Result<Exit, Failure> {
    let runtime = runtime
        .enable_all()
        .build()
        .map_err(|error| anyhow::anyhow!("the async runtime cannot be started: {error}"))?;
    let done = runtime.block_on(command);
    // A thread that is blocked on stdin would keep the process alive until the user typed a line.
    runtime.shutdown_background();
    done
}
