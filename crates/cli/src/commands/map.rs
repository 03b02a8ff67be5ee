//! `latitude map`: writes or removes a field of a map.

use std::ffi::OsString;

use clap::{Args, ValueEnum};

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::data::{DataArgs, keyspace, value};
use crate::flags::session::{CommandSession, DurabilityFlags, durable};
use crate::flags::ttl::TtlFlag;
use crate::output::Output;
use crate::output::receipt::print_written;
use crate::text;

pub(super) const EXAMPLES: &str = "\
Prints the version of the write. `latitude get` prints the fields with their values.

Examples:
  latitude map put profile city Lima --keyspace profiles
  latitude map remove profile city --keyspace profiles
  latitude map put profile temperature --keyspace profiles -- -5";

/// The arguments of `latitude map`.
#[derive(Args, Debug)]
pub struct MapArgs {
    /// The operation
    #[arg(value_name = "ACTION")]
    action: MapAction,
    /// The key of a map, 1 to 4096 bytes
    #[arg(value_name = "KEY")]
    key: String,
    /// The field, 1 to 4096 bytes
    #[arg(value_name = "FIELD")]
    field: String,
    /// The value to put; - reads it from stdin
    #[arg(value_name = "VALUE", required_if_eq("action", "put"))]
    value: Option<OsString>,
    #[command(flatten)]
    ttl: TtlFlag,
    #[command(flatten)]
    durability: DurabilityFlags,
    #[command(flatten)]
    pub(super) data: DataArgs,
}

/// The operations on a field of a map.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum MapAction {
    /// Write the field, replacing any old value.
    Put,
    /// Remove the field if it exists.
    Remove,
}

pub(super) async fn run(
    args: MapArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let key = text::key(&args.key, args.data.hex)?;
    let mut session = CommandSession::of(&args.data.session)?;
    let keyspace = durable(keyspace(&args.data, context)?, &args.durability);
    let keyspace = session.on(args.ttl.on(keyspace), &args.data.session);
    let answer = match args.action {
        MapAction::Put => {
            let value = value(args.value.as_deref(), None, context)?
                .ok_or_else(|| Failure::Usage("the value is missing: give VALUE".to_string()))?;
            keyspace.map_put(&key, &args.field, value).await?
        }
        MapAction::Remove if args.value.is_some() => {
            let message = "`map remove` takes no value: omit VALUE".to_string();
            return Err(Failure::Usage(message));
        }
        MapAction::Remove => keyspace.map_remove(&key, &args.field).await?,
    };
    let saved = session.save();
    print_written(&key, &answer, true, &args.data, output)?;
    saved?;
    Ok(Exit::Success)
}
