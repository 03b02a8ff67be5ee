//! `latitude update`: replaces a value with the output of a command.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::process::Stdio;

use anyhow::Context as _;
use bytes::Bytes;
use clap::Args;
use latitude_types::{Error, Reason};
use serde_json::Map;

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::data::{DataArgs, key_form, keyspace};
use crate::flags::session::CommandSession;
use crate::flags::ttl::ExpiryFlags;
use crate::output::receipt::{print_json, print_receipt};
use crate::output::value::put_bytes;
use crate::output::{Format, Output};
use crate::program::Program;
use crate::rows::VALUE_LEN_MAX;
use crate::signals::StopSignals;
use crate::text;

pub(super) const EXAMPLES: &str = "\
Gives the value to the command on its stdin, stores the command's stdout without one final newline, and prints it. If \
another client writes the key meanwhile, the command runs again, until --timeout. Both the read and the write are \
strict.

If the command fails, nothing is written, and its exit code is returned. If the key does not exist and there is no \
--default, the exit code is 1.

Examples:
  latitude update stats --default '{}' -- jq -c '.visits += 1'
  latitude update motd -- tr a-z A-Z";

/// The arguments of `latitude update`.
#[derive(Args, Debug)]
pub struct UpdateArgs {
    /// The key, 1 to 4096 bytes
    #[arg(value_name = "KEY")]
    key: String,
    /// The command and its arguments. It runs without a shell
    #[arg(value_name = "COMMAND", last = true, required = true)]
    command: Vec<OsString>,
    /// Give the command this value if the key does not exist
    #[arg(long, value_name = "VALUE", allow_hyphen_values = true)]
    default: Option<OsString>,
    /// Store the command's output unchanged, with its final newline
    #[arg(long)]
    raw: bool,
    #[command(flatten)]
    expiry: ExpiryFlags,
    #[command(flatten)]
    pub(super) data: DataArgs,
}

/// Why an update has written nothing.
enum Stop {
    Failure(Failure),
    Exit(Exit, String),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Failure(error.into())
    }
}

pub(super) async fn run(
    args: UpdateArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let (key, program) =
        (text::key(&args.key, args.data.hex)?, Program::find(args.command, output.format())?);
    let default = args.default.map(|value| Bytes::from(value.into_vec()));
    let mut session = CommandSession::of(&args.data.session)?;
    let keyspace = args.expiry.on(session.on(keyspace(&args.data, context)?, &args.data.session));
    let change = |old: Option<Bytes>| change(&program, old.or(default.clone()), args.raw, context);
    let answer = match keyspace.try_update(&key, change).await {
        Ok(answer) => answer,
        Err(Stop::Failure(failure)) => return Err(failure),
        Err(Stop::Exit(exit, why)) => {
            output.note(&format!("nothing was written: {why}"))?;
            return Ok(exit);
        }
    };
    let (saved, value) = (session.save(), answer.value.clone().unwrap_or_default());
    if output.format() == Format::Json {
        let mut object = Map::new();
        key_form(&args.data).put_into(&mut object, &key);
        put_bytes(&mut object, "value", &value);
        print_json(object.into(), &answer, args.data.receipt.is_wanted(), output)?;
    } else {
        output.line(&text::one_line(&value))?;
        print_receipt(&answer, args.data.receipt, output)?;
    }
    saved.map(|()| Exit::Success)
}

async fn change(
    program: &Program,
    old: Option<Bytes>,
    is_raw: bool,
    context: &Context,
) -> Result<Option<Bytes>, Stop> {
    let old = old.ok_or_else(|| {
        Stop::Exit(Exit::No, "the key does not exist, and there is no --default".into())
    })?;
    let mut signals = StopSignals::listen(context).map_err(Stop::Failure)?;
    let fed = program.feed(&old, VALUE_LEN_MAX + 2, None, |command| command.stdout(Stdio::piped()));
    let ran = tokio::select! {
        // A service manager signals the command too, which may then exit with 0 and a part of its output.
        biased;
        signal = signals.next() => return Err(Stop::Exit(Exit::of_signal(signal.as_raw()), "interrupted".into())),
        ran = Box::pin(fed) => ran,
    };
    let (status, mut new) =
        ran.context("the command cannot be run").map_err(|error| Stop::Failure(error.into()))?;
    new.pop_if(|last| *last == b'\n' && !is_raw);
    if new.len() > VALUE_LEN_MAX {
        let message = format!(
            "the command printed more than {VALUE_LEN_MAX} bytes, the largest possible value"
        );
        return Err(Error::new(Reason::ValueTooLarge, message).into());
    }
    if !status.success() {
        return Err(Stop::Exit(
            Exit::of_status(status),
            format!("the command ended with {status}"),
        ));
    }
    Ok(Some(new.into()))
}
