//! `latitude set`: adds elements to a set, or removes them.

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
Prints the version of each write. `latitude get` prints the elements.

Examples:
  latitude set add cart milk bread --keyspace carts
  latitude set remove cart milk --keyspace carts";

/// The arguments of `latitude set`.
#[derive(Args, Debug)]
pub struct SetArgs {
    /// The operation
    #[arg(value_name = "ACTION")]
    action: SetAction,
    /// The key of a set, 1 to 4096 bytes
    #[arg(value_name = "KEY")]
    key: String,
    /// The elements, 1 to 4096 bytes each
    #[arg(value_name = "ELEMENT", required = true)]
    elements: Vec<String>,
    #[command(flatten)]
    ttl: TtlFlag,
    #[command(flatten)]
    durability: DurabilityFlags,
    #[command(flatten)]
    pub(super) data: DataArgs,
}

/// The operations on elements of a set.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum SetAction {
    /// Add the elements.
    Add,
    /// Remove the elements.
    Remove,
}

pub(super) async fn run(
    args: SetArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let key = text::key(&args.key, args.data.hex)?;
    let mut session = CommandSession::of(&args.data.session)?;
    let keyspace = durable(keyspace(&args.data, context)?, &args.durability);
    let keyspace = session.on(args.ttl.on(keyspace), &args.data.session);
    let alone = args.elements.len() == 1;
    // Write one element at a time, so that after a failure the state of the other elements is known.
    for element in &args.elements {
        let written = match args.action {
            SetAction::Add => keyspace.set_add(&key, element).await,
            SetAction::Remove => keyspace.set_remove(&key, element).await,
        };
        let answer = written.inspect_err(|_| {
            if !alone {
                let element = text::one_line(element.as_bytes());
                let note = format!("failed at element {element}: earlier elements were applied, later elements were not attempted");
                let _ = output.note(&note);
            }
        })?;
        let saved = session.save();
        print_written(&key, &answer, true, &args.data, output)?;
        saved?;
    }
    Ok(Exit::Success)
}
