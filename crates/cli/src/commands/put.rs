//! `latitude put`: writes a key.

use std::ffi::OsString;
use std::path::PathBuf;

use bytes::Bytes;
use clap::Args;

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::data::{DataArgs, keyspace, value};
use crate::flags::session::{CommandSession, DurabilityFlags, durable};
use crate::flags::ttl::ExpiryFlags;
use crate::output::Output;
use crate::output::receipt::print_written;
use crate::text::{self, parse_context};

pub(super) const EXAMPLES: &str = "\
Replaces any old value and its expiry, and prints the version of the write. Put `--` before a value that starts with a dash.

Examples:
  latitude put greeting hello
  latitude put session/7 ada --ttl 30m
  latitude put session/7 grace --keep-expiry
  latitude put photo --file photo.jpg
  date | latitude put now -
  latitude put note both --keyspace notes --context AZkD
  latitude put temperature -- -5";

/// The arguments of `latitude put`.
#[derive(Args, Debug)]
pub struct PutArgs {
    /// The key, 1 to 4096 bytes
    #[arg(value_name = "KEY")]
    key: String,
    /// The value; - reads it from stdin
    #[arg(value_name = "VALUE", required_unless_present = "file")]
    value: Option<OsString>,
    /// Read the value from this file
    #[arg(long, short, value_name = "FILE", conflicts_with = "value")]
    file: Option<PathBuf>,
    /// For siblings: replace the values that `get` returned with this context
    #[arg(long, value_name = "CONTEXT", value_parser = parse_context)]
    context: Option<Bytes>,
    #[command(flatten)]
    expiry: ExpiryFlags,
    #[command(flatten)]
    durability: DurabilityFlags,
    #[command(flatten)]
    pub(super) data: DataArgs,
}

pub(super) async fn run(
    args: PutArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let key = text::key(&args.key, args.data.hex)?;
    let value = value(args.value.as_deref(), args.file.as_deref(), context)?
        .ok_or_else(|| Failure::Usage("the value is missing: give VALUE or --file".to_string()))?;
    let mut session = CommandSession::of(&args.data.session)?;
    let keyspace = durable(keyspace(&args.data, context)?, &args.durability);
    let keyspace = session.on(args.expiry.on(keyspace), &args.data.session);
    let answer = match args.context {
        Some(context) => keyspace.put_sibling(&key, value, context).await?,
        None => keyspace.put(&key, value).await?,
    };
    let saved = session.save();
    print_written(&key, &answer, true, &args.data, output)?;
    saved?;
    Ok(Exit::Success)
}
