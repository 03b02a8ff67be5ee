//! `latitude ttl`: prints the remaining time of a key.

use clap::Args;

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::data::{DataArgs, key_form, keyspace};
use crate::flags::session::CommandSession;
use crate::output::entry::add_expiry;
use crate::output::receipt::{print_json, print_receipt};
use crate::output::value::row_json;
use crate::output::{Format, Output};
use crate::text;

pub(super) const EXAMPLES: &str = "\
Prints the seconds until the key expires, rounded up, or `none` if it does not expire. If the key does not exist, \
prints nothing and exits with 1.

Examples:
  latitude ttl session/7
  latitude ttl session/7 --output json";

/// The arguments of `latitude ttl`.
#[derive(Args, Debug)]
pub struct TtlArgs {
    /// The key, 1 to 4096 bytes
    #[arg(value_name = "KEY")]
    key: String,
    #[command(flatten)]
    pub(super) data: DataArgs,
}

pub(super) async fn run(
    args: TtlArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let (key, form) = (text::key(&args.key, args.data.hex)?, key_form(&args.data));
    let mut session = CommandSession::of(&args.data.session)?;
    let keyspace = session.on(keyspace(&args.data, context)?, &args.data.session);
    let answer = keyspace.get_entry(&key).await?;
    let saved = session.save();
    let is_found = answer.value.is_some();
    let expiry = answer.value.as_ref().and_then(|entry| entry.expiry.as_ref());
    match output.format() {
        Format::Json => {
            let mut object = row_json(form, &key, None, false);
            object["found"] = is_found.into();
            add_expiry(&mut object, expiry);
            print_json(object, &answer, args.data.receipt.is_wanted(), output)?;
        }
        Format::Text => {
            match expiry.map(|expiry| expiry.remaining.as_millis().div_ceil(1000)) {
                Some(seconds) => output.line(&seconds.to_string())?,
                None if is_found => output.line("none")?,
                None => output.note(&format!("not found: {}", form.line(&key)))?,
            }
            print_receipt(&answer, args.data.receipt, output)?;
        }
    }
    saved?;
    Ok(if is_found { Exit::Success } else { Exit::No })
}
