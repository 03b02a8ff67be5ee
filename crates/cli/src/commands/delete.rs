//! `latitude delete`: deletes keys, by name or by prefix.

mod prefix;

use bytes::Bytes;
use clap::Args;

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::data::{DataArgs, key_form, keys, keyspace};
use crate::flags::session::{CommandSession, DurabilityFlags, durable};
use crate::output::Output;
use crate::output::receipt::print_written;
use crate::text::parse_context;

pub(super) const EXAMPLES: &str = "\
Prints the version of each delete, even for keys that did not exist.

With --prefix it deletes all matching keys and prints their number. On a terminal it first counts them and prompts \
for confirmation; in a script it requires --yes. `latitude scan --prefix` lists them. The deletion is not atomic: a \
key that is written meanwhile may stay, and after a failure or Ctrl-C you can run the command again.

Examples:
  latitude delete greeting
  latitude delete alice bob --keyspace users
  latitude delete --prefix tmp/ --yes";

/// The arguments of `latitude delete`.
#[derive(Args, Debug)]
pub struct DeleteArgs {
    /// The keys, 1 to 4096 bytes each
    #[arg(value_name = "KEY", required_unless_present = "prefix")]
    keys: Vec<String>,
    /// Delete every key that starts with this prefix
    #[arg(long, value_name = "PREFIX", conflicts_with_all = ["keys", "context", "receipt"])]
    prefix: Option<String>,
    /// Skip the confirmation prompt of --prefix
    #[arg(long, short)]
    yes: bool,
    /// For siblings: delete only the values that `get` returned with this context
    #[arg(long, value_name = "CONTEXT", value_parser = parse_context)]
    context: Option<Bytes>,
    #[command(flatten)]
    durability: DurabilityFlags,
    #[command(flatten)]
    pub(super) data: DataArgs,
}

pub(super) async fn run(
    args: DeleteArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    if let Some(prefix) = &args.prefix {
        return prefix::run(prefix, &args, context, output).await;
    }
    let form = key_form(&args.data);
    let keys = keys(&args.keys, &args.data)?;
    let mut session = CommandSession::of(&args.data.session)?;
    let keyspace = durable(keyspace(&args.data, context)?, &args.durability);
    let keyspace = session.on(keyspace, &args.data.session);
    let alone = keys.len() == 1;
    if args.context.is_some() && !alone {
        let message = "--context applies to a single key: delete one key at a time".to_string();
        return Err(Failure::Usage(message));
    }
    // Delete one key at a time, so that after a failure the state of the other keys is known.
    for key in keys {
        let deleted = match &args.context {
            Some(context) => keyspace.delete_siblings(&key, context.clone()).await,
            None => keyspace.delete(&key).await,
        };
        let answer = deleted.inspect_err(|_| {
            if !alone {
                let key = form.line(&key);
                let note = format!(
                    "failed at key {key}: earlier keys were deleted, later keys were not attempted"
                );
                let _ = output.note(&note);
            }
        })?;
        let saved = session.save();
        print_written(&key, &answer, alone, &args.data, output)?;
        saved?;
    }
    Ok(Exit::Success)
}
