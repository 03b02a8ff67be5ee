//! `latitude consume`: hands the changes of a prefix to a command or a webhook.

mod address;
mod headers;
mod webhook;

use std::cell::RefCell;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, ValueEnum};
use latitude_client::{Batch, Client, Entry, Event, HandlerError, Reason};
use scopeguard::ScopeGuard;
use serde_json::json;
use tokio::time::timeout;

use self::webhook::Webhook;
use super::watch::event::event_json;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::{ConnectArgs, OutputArgs};
use crate::output::Output;
use crate::output::human::count;
use crate::output::value::KeyForm;
use crate::program::Program;
use crate::signals::StopSignals;
use crate::supervisor::Lock;
use crate::text;
use crate::units::Lifetime;

pub(super) const EXAMPLES: &str = "\
Delivers the newest state of each key at least once, in order for that key, or with --every-change each of its changes. The handler gets batches of events as JSON \
lines, on the stdin of a command or in the body of a POST. The position is stored in the \
cluster under NAME. Further runners of that name wait as standbys.

  exit code 0, HTTP 2xx              the events are handled
  exit code 65, HTTP 400, 413, 422   the event at fault becomes a dead letter
  anything else                      the batch is retried forever, after 1 to 60 s or Retry-After
  a timeout                          the events come again in smaller batches

`latitude consumer` shows progress and dead letters.

Examples:
  latitude consume welcome users/ -- ./send-mail.sh
  latitude consume search items/ --from-start --post https://search.internal/hook --secret-file key
  latitude consume billing o/ -k orders --every-change -- ./bill.sh
  latitude consume archive orders/ --until-idle -- tee -a orders.jsonl";

/// The exit code with which a command rejects its events: `EX_DATAERR` of sysexits.h.
const REJECTED: i32 = 65;

/// The arguments of `latitude consume`.
#[derive(Args, Debug)]
#[command(group = ArgGroup::new("handler").required(true).args(["command", "post"]))]
#[command(
    override_usage = "latitude consume [OPTIONS] <NAME> <PREFIX> <--post <URL>|-- <COMMAND>...>"
)]
pub struct ConsumeArgs {
    /// The name of the consumer: letters, digits, '-', '_' and '.'
    #[arg(value_name = "NAME")]
    name: String,
    /// Follow the keys with this prefix; '' means all keys
    #[arg(value_name = "PREFIX")]
    prefix: String,
    /// The command to run for each batch, and its arguments. It runs without a shell
    #[arg(value_name = "COMMAND", last = true)]
    command: Vec<OsString>,
    /// Send each batch to this URL. It must be https, or http on a loopback address
    #[arg(long, value_name = "URL")]
    post: Option<String>,
    /// Sign each request with the secret in this file (HMAC-SHA-256)
    #[arg(long, value_name = "FILE", conflicts_with = "command")]
    secret_file: Option<PathBuf>,
    /// Add a header to each request, as 'Name: value'. @FILE reads one from each line, which keeps secrets out of `ps`
    #[arg(long, short = 'H', value_name = "HEADER", conflicts_with = "command")]
    header: Vec<String>,
    /// Allow http to an address that is not loopback
    #[arg(long, conflicts_with = "command")]
    allow_http: bool,
    /// The most events in a batch, which also has at most 1 MiB. Batches grow beyond 100 only while the handler is fast
    /// [default: 1000, or 100 with --post]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=10_000))]
    batch_size: Option<u16>,
    /// The time limit of the handler for one batch
    #[arg(long, value_name = "DURATION", default_value = "30s")]
    handler_timeout: Lifetime,
    /// Begin a new consumer with the existing keys [default: with the next change]
    #[arg(long)]
    from_start: bool,
    /// Deliver every change with its old value. The keyspace needs --keep-changes. Later runs of the consumer keep this option
    #[arg(long)]
    every_change: bool,
    /// Exit when all changes up to now are handled
    #[arg(long)]
    until_idle: bool,
    /// The action after a restore, a recovery, or a pause that was longer than the cluster keeps deletions or changes
    #[arg(long, value_name = "ACTION", default_value = "stop")]
    on_reset: OnReset,
    /// Read and send keys as hexadecimal
    #[arg(long)]
    hex: bool,
    /// The keyspace to follow
    #[arg(long, short, value_name = "NAME", env = "LATITUDE_KEYSPACE", default_value = "default")]
    keyspace: String,
    #[command(flatten)]
    pub(super) output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum OnReset {
    /// Exit with an error, because deletions or changes may be lost
    Stop,
    /// Send a `reset` event, and then the existing keys
    Rescan,
}

enum Handler {
    Program(Program),
    Webhook(Box<Webhook>),
}

pub(super) async fn run(
    args: ConsumeArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let handler = match &args.post {
        Some(url) => Handler::Webhook(Box::new(Webhook::new(
            url,
            args.allow_http,
            args.secret_file.as_deref(),
            headers::parse(&args.header)?,
        )?)),
        None => Handler::Program(Program::find(args.command.clone(), output.format())?),
    };
    let keyspace = context.client(&args.connect)?.keyspace(&args.keyspace);
    describe_start(&args, keyspace.client(), output).await?;
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let mut consumer = keyspace.consumer(&args.name, text::bytes(&args.prefix, args.hex)?);
    consumer = consumer.label(format!("{host}:{}", std::process::id()));
    // Each batch of a command starts two processes. A web server may limit the size of a request.
    let batch_size = args.batch_size.unwrap_or(if args.post.is_some() { 100 } else { 1000 });
    consumer = consumer.batch_size(batch_size.into()).handler_timeout(args.handler_timeout.0);
    if args.from_start {
        consumer = consumer.initial();
    }
    if args.every_change {
        consumer = consumer.every_change();
    }
    if args.until_idle {
        consumer = consumer.until_idle();
    }
    if args.on_reset == OnReset::Rescan {
        consumer = consumer.rescan_on_reset();
    }
    let (form, output) =
        (if args.hex { KeyForm::Hex } else { KeyForm::Text }, RefCell::new(output));
    let (handler, name, output) = (&handler, &*args.name, &output);
    let handle = |batch: Batch| async move {
        let events = count(batch.events.len() as u64, "event");
        // The consumer drops this future after its timeout, at a signal, and when it loses its lock.
        let cancelled = scopeguard::guard((), |()| {
            let note =
                format!("the handler has not finished, and is cancelled: {events} will be retried");
            let _ = output.borrow_mut().note(&note);
        });
        let handled = handler.handle(name, &batch, form).await;
        ScopeGuard::into_inner(cancelled);
        let note = match &handled {
            Ok(()) => return handled,
            Err(HandlerError::Failed(why)) => {
                format!("the handler failed on {events}, which will be retried: {why}")
            }
            Err(HandlerError::Rejected(why)) => match &batch.events[..] {
                [Event::Put { entry: Entry { key, .. }, .. } | Event::Delete { key, .. }] => {
                    format!(
                        "the handler rejected {}, which becomes a dead letter: {why}",
                        form.line(key)
                    )
                }
                _ => return handled,
            },
        };
        // The events matter more than a closed stderr.
        let _ = output.borrow_mut().note(&note);
        handled
    };
    let mut signals = StopSignals::listen(context)?;
    consumer.run(handle, async { _ = signals.next().await }).await?;
    Ok(Exit::Success)
}

/// Explains a start after which nothing may seem to happen. The runner itself reports any error.
async fn describe_start(
    args: &ConsumeArgs,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let name = &args.name;
    match timeout(Duration::from_secs(2), client.consumers().status(name)).await {
        Ok(Ok(status)) => {
            if args.from_start {
                output.note(&format!("{name} continues from its position: `latitude consumer rewind {name}` would reset it"))?;
            }
            if let Some(runner) = status.runner {
                output.note(&format!("{name} is run by {runner}: waiting as a standby"))?;
            }
        }
        Ok(Err(error)) if error.reason == Reason::ArgumentInvalid && !args.from_start => {
            output.note("a new consumer begins with the next change: --from-start would include the existing keys")?;
        }
        _ => {}
    }
    Ok(())
}

impl Handler {
    async fn handle(&self, name: &str, batch: &Batch, form: KeyForm) -> Result<(), HandlerError> {
        let mut lines = String::new();
        for event in &batch.events {
            let mut object =
                event_json(form, event).map_err(|error| HandlerError::Failed(error.to_string()))?;
            object["fence"] = json!(batch.fence.to_string());
            lines += &format!("{object}\n");
        }
        let program = match self {
            Self::Webhook(webhook) => return webhook.post(name, lines, batch).await,
            Self::Program(program) => program,
        };
        let lock = Lock { name, remaining: &|| batch.lock_remaining() };
        let fed = program.feed(lines.as_bytes(), 0, Some(lock), |command| {
            command.env("LATITUDE_CONSUMER", name).env("LATITUDE_FENCE", batch.fence.to_string())
        });
        match Box::pin(fed).await {
            Ok((status, _)) if status.success() => Ok(()),
            Ok((status, _)) if status.code() == Some(REJECTED) => {
                Err(HandlerError::Rejected(status.to_string()))
            }
            Ok((status, _)) => Err(HandlerError::Failed(status.to_string())),
            Err(error) => Err(HandlerError::Failed(format!("the command cannot be run: {error}"))),
        }
    }
}
