//! `latitude flag`: turns a flag on or off.

use clap::{Args, ValueEnum};

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::data::{DataArgs, keyspace};
use crate::flags::session::{CommandSession, DurabilityFlags, durable};
use crate::flags::ttl::TtlFlag;
use crate::output::Output;
use crate::output::receipt::print_written;
use crate::text;

pub(super) const EXAMPLES: &str = "\
Prints the version of the write. `latitude get` prints `on` or `off`, and exits with 1 if it is off.

Examples:
  latitude flag enable dark-mode --keyspace flags
  latitude flag disable dark-mode --keyspace flags";

/// The arguments of `latitude flag`.
#[derive(Args, Debug)]
pub struct FlagArgs {
    /// The operation
    #[arg(value_name = "ACTION")]
    action: FlagAction,
    /// The key of a flag, 1 to 4096 bytes
    #[arg(value_name = "KEY")]
    key: String,
    #[command(flatten)]
    ttl: TtlFlag,
    #[command(flatten)]
    durability: DurabilityFlags,
    #[command(flatten)]
    pub(super) data: DataArgs,
}

/// The operations on a flag.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum FlagAction {
    /// Turn the flag on.
    Enable,
    /// Turn the flag off.
    Disable,
}

pub(super) async fn run(
    args: FlagArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let key = text::key(&args.key, args.data.hex)?;
    let mut session = CommandSession::of(&args.data.session)?;
    let keyspace = durable(keyspace(&args.data, context)?, &args.durability);
    let keyspace = session.on(args.ttl.on(keyspace), &args.data.session);
    let answer = match args.action {
        FlagAction::Enable => keyspace.enable(&key).await?,
        FlagAction::Disable => keyspace.disable(&key).await?,
    };
    let saved = session.save();
    print_written(&key, &answer, true, &args.data, output)?;
    saved?;
    Ok(Exit::Success)
}
