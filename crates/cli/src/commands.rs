//! What each command does: arguments in, answers to the output, an exit code out.

mod admin;
mod bench;
mod certs;
mod context;
mod data;
mod delete_prefix;
mod export;
mod import;
mod limit;
mod session;
mod top;
mod typed;
mod waiting;

use std::future::Future;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use latitude_client::{Keyspace, Level, Reason};

pub use context::Context;

use crate::args::{Ask, Command, InitArgs};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::{Format, Output};
use crate::{render, shell};

/// Runs a command. `grammar` builds the whole command line of the binary, for `completions`.
pub fn run(
    command: Command,
    grammar: fn() -> clap::Command,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    match command {
        Command::Init(args) => wait_for(init(args, output)),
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
pub async fn ask(
    command: Ask,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let format = output.format();
    let why = waiting::why(waiting::known(&command), context);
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

/// Fails if the cluster reports that the keyspace does not exist. Any other failure is left to the next request.
///
/// This reads a key, because the list of keyspaces can be stale.
pub async fn require_keyspace(keyspace: &Keyspace) -> Result<(), Failure> {
    const TIMEOUT: Duration = Duration::from_secs(5);
    // An eventual read needs no quorum.
    let probe = keyspace.clone().without_session().with_level(Level::Eventual);
    match tokio::time::timeout(TIMEOUT, probe.get_any([0u8])).await {
        Ok(Err(error)) if error.reason == Reason::KeyspaceUnknown => Err(error.into()),
        _ => Ok(()),
    }
}

async fn answer(command: Ask, context: &Context, output: &mut Output<'_>) -> Result<Exit, Failure> {
    match command {
        Ask::Get(args) => data::get(args, context, output).await,
        Ask::Put(args) => data::put(args, context, output).await,
        Ask::Delete(args) => data::delete(args, context, output).await,
        Ask::Cas(args) => data::cas(args, context, output).await,
        Ask::Scan(args) => data::scan(args, context, output).await,
        Ask::Add(args) => typed::add(args, context, output).await,
        Ask::Reset(args) => typed::reset(args, context, output).await,
        Ask::Set(args) => typed::set(args, context, output).await,
        Ask::Map(args) => typed::map(args, context, output).await,
        Ask::Flag(args) => typed::flag(args, context, output).await,
        Ask::Limit(args) => limit::run(args, context, output).await,
        Ask::Import(args) => import::run(*args, context, output).await,
        Ask::Export(args) => export::run(*args, context, output).await,
        Ask::Admin(args) => admin::run(args, context, output).await,
    }
}

async fn init(args: InitArgs, output: &mut Output<'_>) -> Result<Exit, Failure> {
    let admin = args.tls.client()?.seeds(seeds(&args.to)).build().admin();
    let made = admin.init(Some(args.wait));
    let why = async { "the nodes that are to join must all be started".to_string() };
    let reply = waiting::told(made, why, |why| waiting::say(why, output.format())).await?;
    match output.format() {
        Format::Text => output.line(&render::cluster_made(&reply))?,
        Format::Json => output.json(&render::cluster_made_json(&reply))?,
    }
    Ok(Exit::Success)
}

/// Waits for Ctrl-C.
pub async fn interrupted() {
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

/// Refuses an output file that is one of the command's inputs, under any name.
fn refuse_overwrite(
    flag: &str,
    output: &Path,
    inputs: impl IntoIterator<Item = PathBuf>,
) -> Result<(), Failure> {
    let identity = |path: &Path| {
        let file = path.metadata().ok().filter(std::fs::Metadata::is_file)?;
        Some((file.dev(), file.ino()))
    };
    let Some(written) = identity(output) else { return Ok(()) };
    if inputs.into_iter().any(|input| identity(&input) == Some(written)) {
        let output = output.display();
        return Err(Failure::Usage(format!(
            "{output} is an input of this command: name another {flag}"
        )));
    }
    Ok(())
}

/// A file whose name does not say how its rows are written.
fn format_unknown(file: &Path) -> Failure {
    let workbook = ["xlsx", "xls", "ods", "numbers"];
    let extension = file.extension().unwrap_or_default().to_string_lossy().to_lowercase();
    let file = file.display();
    if workbook.contains(&&*extension) {
        return Failure::Usage(format!(
            "{file} is a workbook: save its sheet as CSV and import that"
        ));
    }
    Failure::Usage(format!(
        "how are the rows of {file} written? say --format csv, --format tsv or --format jsonl"
    ))
}

fn seeds(addresses: &[crate::address::Address]) -> impl Iterator<Item = &str> {
    addresses.iter().map(crate::address::Address::as_str)
}
