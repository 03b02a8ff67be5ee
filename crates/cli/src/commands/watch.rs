//! `latitude watch`: prints the changes of keys.

pub(super) mod event;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use latitude_client::{Changes, Position, Watch};
use latitude_types::{Error, Reason};
use serde_json::json;
use tokio::time::{Instant, timeout};

use self::event::{event_json, event_line, stalled_note};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::{ConnectArgs, KeyspaceArgs, OutputArgs};
use crate::output::sink::Sink;
use crate::output::value::KeyForm;
use crate::output::{Format, Output};
use crate::signals::{self, StopSignals};
use crate::units::Lifetime;
use crate::{input, text};

pub(super) const EXAMPLES: &str = "\
Prints one line for each event, and escapes keys and values as `scan` does:
  put<TAB>key<TAB>value     the key has this value now
  delete<TAB>key            the key was deleted
  expire<TAB>key            the key has expired
  reset<TAB>start<TAB>end   forget these keys; those that exist follow. An empty end means no bound

The watch continues at another node if its node fails. A position lets a later command continue where this one \
stopped. It is printed on stderr after Ctrl-C, kept in --position-file, and with --output json is part of the last \
event of each batch. After a pause, an event may have only the newest value of its key.

With --every-change, no change is omitted, and there are two more kinds of lines:
  old<TAB>key<TAB>value     the key had this value before the next line
  edit<TAB>key<TAB>value    like put, but this line and `old` have only the elements that the write has named

Examples:
  latitude watch orders/
  latitude watch config/ --initial --level causal
  latitude watch --key config/mode --count 1
  latitude watch orders/ --position-file orders.position --output json
  latitude watch orders/ --position-file orders.position --no-follow
  latitude watch --key o/1 -k orders --since 3h --no-follow";

/// The size limit of a position file. A position grows with the number of watched ranges.
const POSITION_LEN_MAX: usize = 16 << 20;
/// The interval at which a position is stored that has advanced without events.
const SAVE_EVERY: Duration = Duration::from_secs(5);

/// The arguments of `latitude watch`.
#[derive(Args, Debug)]
pub struct WatchArgs {
    /// Watch the keys with this prefix; '' means all keys
    #[arg(value_name = "PREFIX", required_unless_present = "key")]
    prefix: Option<String>,
    /// Watch only this key
    #[arg(long, value_name = "KEY", conflicts_with = "prefix")]
    key: Option<String>,
    /// First print the keys that exist, unless the watch resumes from a position
    #[arg(long)]
    initial: bool,
    /// Print every change with its old value, also after a pause. The keyspace needs --keep-changes. Pass it again to resume
    #[arg(long)]
    every_change: bool,
    /// Begin this long ago, like 3h, unless the watch resumes from a position. Implies --every-change
    #[arg(long, value_name = "DURATION", conflicts_with = "initial")]
    since: Option<Lifetime>,
    /// Resume from this position of an earlier watch of the same keys
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
    from: Option<String>,
    /// Resume from the position in this file if it exists, and keep the file up to date
    #[arg(long, value_name = "FILE", conflicts_with = "from")]
    position_file: Option<PathBuf>,
    /// Exit after N events. With --position-file, the rest of the last batch is printed too
    #[arg(long, short = 'n', value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Exit after the initial keys or the changes since the position, instead of waiting for more. Fails after
    /// --timeout without progress
    #[arg(long)]
    no_follow: bool,
    /// Add the remaining time to keys that expire, also if stdout is not a terminal
    #[arg(long)]
    show_ttl: bool,
    /// Read and print keys as hexadecimal
    #[arg(long)]
    hex: bool,
    #[command(flatten)]
    at: KeyspaceArgs,
    #[command(flatten)]
    pub(super) output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn run(
    args: WatchArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let position = match (&args.from, &args.position_file) {
        (Some(text), _) => Some(text.parse::<Position>()?),
        (None, Some(path)) => load(path)?,
        (None, None) => None,
    };
    let keyspace = context.keyspace(&args.at, &args.connect)?;
    let builder = match (&args.key, &args.prefix) {
        (Some(key), _) => keyspace.watch_key(text::key(key, args.hex)?),
        (None, prefix) => keyspace.watch(text::bytes(prefix.as_deref().unwrap_or(""), args.hex)?),
    };
    let begins_now = position.is_none() && !args.initial && args.since.is_none();
    let builder = match args.since {
        Some(Lifetime(age)) => builder.since(age),
        None if args.every_change => builder.every_change(),
        None => builder,
    };
    let builder = match position {
        Some(position) => builder.from(position),
        None if args.initial => builder.initial(),
        None => builder,
    };
    let mut signals = StopSignals::listen(context)?;
    signals::exit_if_stuck(context)?;
    let mut watch = tokio::select! {
        watch = builder.into_future() => watch?,
        _ = signals.next() => return Ok(Exit::Success),
    };
    if begins_now {
        save(&watch, &args, output)?;
        if args.no_follow {
            return Ok(Exit::Success);
        }
    }
    let done = tokio::select! {
        done = Box::pin(follow(&mut watch, &args, output)) => match done {
            Err(Failure::Request(error)) => Err(error.into()),
            // After a failure of the output, the position is ahead of the printed events.
            done => return done.map(|()| Exit::Success),
        },
        _ = signals.next() => Ok(Exit::Success),
    };
    let position = watch.position().to_string();
    match output.format() {
        Format::Text => output.error_line(&format!("position: {position}"))?,
        Format::Json => output.error_line(&json!({ "position": position }).to_string())?,
    }
    let saved = save(&watch, &args, output);
    done.and_then(|exit| saved.map(|()| exit))
}

/// Prints events until `--count` or `--no-follow` ends the watch. It can be cancelled only between batches.
async fn follow(
    watch: &mut Watch,
    args: &WatchArgs,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let form = if args.hex { KeyForm::Hex } else { KeyForm::Text };
    let mut left = args.count.map_or(usize::MAX, |count| count as usize);
    let mut stalled: Vec<(Bytes, Option<Bytes>)> = Vec::new();
    let mut progress_at = Instant::now();
    let mut may_begin_too_early =
        args.since.is_some() && args.from.is_none() && args.position_file.is_none();
    while left > 0 {
        let changes = if args.no_follow {
            let (before, patience) = (watch.position(), args.connect.timeout);
            let next = timeout(patience.saturating_sub(progress_at.elapsed()), watch.next()).await;
            match next {
                Ok(changes) => changes?,
                // A scan of unchanged keys advances the position without events.
                Err(_) if stalled.is_empty() && watch.position() != before => {
                    progress_at = Instant::now();
                    continue;
                }
                // A large event is still crossing a slow link.
                Err(_) if watch.last_part_at() > Some(progress_at) => {
                    progress_at = watch.last_part_at().unwrap_or(progress_at);
                    continue;
                }
                Err(_) => {
                    let message = format!("the watch has made no progress for {patience:?}");
                    return Err(watch
                        .explain(Error::new(Reason::DeadlineExceeded, message))
                        .into());
                }
            }
        } else {
            next_saving(watch, args, output).await?
        };
        // No position lies inside a batch, so the file would skip or repeat a part of it.
        let limit = if args.position_file.is_some() { usize::MAX } else { left };
        for (index, event) in changes.events.iter().enumerate().take(limit) {
            match output.format() {
                Format::Text => output.line(&event_line(form, event, args.show_ttl)?)?,
                Format::Json => {
                    let mut object = event_json(form, event)?;
                    if index + 1 == changes.events.len() {
                        object["position"] = json!(watch.position().to_string());
                    }
                    output.json(&object)?;
                }
            }
        }
        output.flush()?;
        let is_reset =
            |event: &latitude_client::Event| matches!(event, latitude_client::Event::Reset { .. });
        if changes.events.iter().any(is_reset) && std::mem::take(&mut may_begin_too_early) {
            output.note("the keyspace has not kept its changes for that long, so these are the current keys: try a shorter --since")?;
        }
        save(watch, args, output)?;
        left = left.saturating_sub(changes.events.len());
        if !changes.events.is_empty() {
            progress_at = Instant::now();
        }
        if changes.stalled != stalled {
            stalled = changes.stalled;
            output.note(&match watch.connection_error().filter(|_| !stalled.is_empty()) {
                Some(error) => format!("stalled: {}; the watch keeps trying", error.message),
                None => stalled_note(form, &stalled),
            })?;
        }
        if changes.caught_up && args.no_follow {
            break;
        }
    }
    Ok(())
}

/// Waits for the next result. Writes to other keys advance the position meanwhile, and an old one would cause a reset.
async fn next_saving(
    watch: &mut Watch,
    args: &WatchArgs,
    output: &mut Output<'_>,
) -> Result<Changes, Failure> {
    if args.position_file.is_none() {
        return Ok(watch.next().await?);
    }
    loop {
        let saved = watch.position();
        match timeout(SAVE_EVERY, watch.next()).await {
            Ok(changes) => return Ok(changes?),
            Err(_) if watch.position() != saved => save(watch, args, output)?,
            Err(_) => {}
        }
    }
}

/// Reads a position file. Returns `None` if it does not exist yet.
fn load(path: &Path) -> Result<Option<Position>, Failure> {
    let name = path.display();
    // A file that cannot be written must fail the command before any event is printed.
    if !matches!(Sink::create(path)?, Sink::New { .. }) {
        return Err(Failure::Usage(format!("the position file {name} is not a regular file")));
    }
    let text = match input::text_file(path, POSITION_LEN_MAX) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(Failure::Usage(format!("{name} cannot be read: {error}"))),
    };
    if text.trim().is_empty() {
        return Ok(None);
    }
    let position = text.trim().parse().map_err(|error: Error| {
        let message = format!("the file {name} does not contain a position: {}", error.message);
        Error { message, ..error }
    })?;
    Ok(Some(position))
}

/// Replaces the position file atomically, if there is one.
fn save(watch: &Watch, args: &WatchArgs, output: &mut Output<'_>) -> Result<(), Failure> {
    let Some(path) = &args.position_file else { return Ok(()) };
    let mut sink = Sink::create(path)?;
    sink.write(format!("{}\n", watch.position()).as_bytes(), output)?;
    sink.finish()
}
