//! `latitude reset`: sets a counter to zero.

use clap::Args;

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::data::{DataArgs, keyspace};
use crate::flags::session::{CommandSession, DurabilityFlags, durable};
use crate::output::Output;
use crate::output::receipt::print_written;
use crate::text;

pub(super) const EXAMPLES: &str = "\
Prints the version of the reset. Concurrent adds are kept, and count after the reset.

Examples:
  latitude reset likes --keyspace counters";

/// The arguments of `latitude reset`.
#[derive(Args, Debug)]
pub struct ResetArgs {
    /// The key of a counter, 1 to 4096 bytes
    #[arg(value_name = "KEY")]
    key: String,
    #[command(flatten)]
    durability: DurabilityFlags,
    #[command(flatten)]
    pub(super) data: DataArgs,
}

pub(super) async fn run(
    args: ResetArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let key = text::key(&args.key, args.data.hex)?;
    let mut session = CommandSession::of(&args.data.session)?;
    let keyspace = durable(keyspace(&args.data, context)?, &args.durability);
    let keyspace = session.on(keyspace, &args.data.session);
    let answer = keyspace.reset(&key).await?;
    let saved = session.save();
    print_written(&key, &answer, true, &args.data, output)?;
    saved?;
    Ok(Exit::Success)
}
