//! `latitude backup`: saves a cluster, and looks after its backups.

mod forget;
mod save;
mod upkeep;

use clap::{Args, Subcommand};

use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::{OutputArgs, long_timeout};
use crate::message::printable;
use crate::output::Output;

pub(super) const EXAMPLES: &str = "\
A backup has every keyspace at one moment, with its settings and expiries. Clients can keep writing. A place holds \
chains: a full backup, and the changes that later runs add to it. `latitude restore` reads them.

A save is incomplete if --keyspace names an unknown keyspace, a node does not confirm its causal and eventual writes, \
a transaction is omitted, or a restore into the cluster is unfinished. It saves the rest and stores the reason, which \
`list` and `restore` print. `create` then exits with 1, and so does `verify` until a later save is complete. `follow` \
continues. If a file is damaged, `verify` exits with 2.

A bucket gets its settings from AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT. An endpoint \
without TLS also needs AWS_ALLOW_HTTP=true.

Examples:
  latitude backup create backups/prod --users
  latitude backup follow s3://backups/prod --users
  latitude backup list s3://backups/prod
  latitude backup verify s3://backups/prod
  latitude backup prune s3://backups/prod --keep 7d";

/// The arguments of `latitude backup`.
#[derive(Args, Debug)]
pub struct BackupArgs {
    #[command(subcommand)]
    command: BackupCommand,
    #[command(flatten)]
    pub(super) output: OutputArgs,
}

#[derive(Subcommand, Debug)]
enum BackupCommand {
    /// Save the cluster, or its changes since the last run. It continues an interrupted run
    #[command(mut_arg("timeout", long_timeout))]
    Create(save::CreateArgs),
    /// Keep saving the changes, so that any recent moment can be restored
    #[command(mut_arg("timeout", long_timeout))]
    Follow(save::FollowArgs),
    /// List the moments that can be restored
    List(upkeep::ListArgs),
    /// Read every file, and name those that are missing, truncated or altered. Also check that the last save is complete
    Verify(upkeep::VerifyArgs),
    /// Delete old chains
    Prune(upkeep::PruneArgs),
    /// Remove the cluster's record of a backup that will not run again. Its files stay
    Forget(forget::ForgetArgs),
}

pub(super) async fn run(args: BackupArgs, output: &mut Output<'_>) -> Result<Exit, Failure> {
    output.outlives_reader = true;
    match args.command {
        BackupCommand::Create(args) => Box::pin(save::create(args, output)).await,
        BackupCommand::Follow(args) => Box::pin(save::follow(args, output)).await,
        BackupCommand::List(args) => upkeep::list(args, output).await,
        BackupCommand::Verify(args) => upkeep::verify(args, output).await,
        BackupCommand::Forget(args) => Box::pin(forget::run(args, output)).await,
        BackupCommand::Prune(args) => upkeep::prune(args, output).await,
    }
}

/// Prints the reasons why a moment may lack data.
pub(super) fn note_gaps(gaps: &[String], output: &mut Output<'_>) -> std::io::Result<()> {
    gaps.iter().try_for_each(|gap| output.note(&format!("incomplete: {}", printable(gap))))
}
