//! `latitude backup create` and `latitude backup follow`.

use std::rc::Rc;
use std::time::Duration;

use clap::Args;
use latitude_backup::{Backup, Error, Keys, Options, Place, Saved, Selection};
use latitude_client::Client;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::note_gaps;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::ConnectArgs;
use crate::flags::place::PlaceArgs;
use crate::output::human::{count, size};
use crate::output::progress::Progress;
use crate::output::{Format, Output};
use crate::text::date;
use crate::units::Lifetime;

/// The longest pause of `follow` after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

#[derive(Args, Debug)]
pub(super) struct CreateArgs {
    #[command(flatten)]
    place: PlaceArgs,
    /// Also save roles and users, with the hashes of their passwords and tokens
    #[arg(long)]
    users: bool,
    /// Save only these keyspaces
    #[arg(long, short, value_name = "NAME", value_delimiter = ',')]
    keyspace: Vec<String>,
    /// Do not save these keyspaces, such as one whose region is down
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    exclude: Vec<String>,
    /// Encrypt to this public key from `age-keygen`. Repeat it for several keys
    #[arg(long, value_name = "KEY")]
    encrypt_to: Vec<String>,
    /// Save without encryption, although the place has encrypted backups
    #[arg(long, conflicts_with = "encrypt_to")]
    allow_unencrypted: bool,
    /// Begin a new chain: save everything again
    #[arg(long)]
    full: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Args, Debug)]
pub(super) struct FollowArgs {
    #[command(flatten)]
    create: CreateArgs,
    /// The time between two saves
    #[arg(long, value_name = "DURATION", default_value = "1m")]
    every: Lifetime,
    /// Begin a new chain when the last one is this old. A restore replays a whole chain
    #[arg(long, value_name = "DURATION", default_value = "1d")]
    full_every: Lifetime,
}

/// The cluster and the place of a running command.
struct Saver {
    client: Client,
    place: Place,
    options: Options,
    progress: Rc<Progress>,
}

impl Saver {
    async fn new(args: &CreateArgs, output: &mut Output<'_>) -> Result<Self, Failure> {
        let client = Context::of_command_line().client(&args.connect)?;
        let keys = Keys::encrypting_to(&args.encrypt_to)?;
        let mut place = args.place.open(true, args.connect.timeout, output)?.with_keys(keys);
        if !place.probe().await? {
            output.note(
                "warning: the bucket does not honour conditional writes, so two backups that run at the same time can \
                 damage this place",
            )?;
        }
        Ok(Self {
            client,
            place,
            options: Options {
                selection: Selection {
                    only: args.keyspace.clone(),
                    excluded: args.exclude.clone(),
                },
                full: args.full,
                any_cluster: true,
                allow_unencrypted: args.allow_unencrypted,
                users: args.users,
                every: None,
                timeout: args.connect.timeout,
            },
            progress: Rc::new(Progress::new(None, output.format())),
        })
    }

    async fn open(&self) -> Result<Backup, Error> {
        let progress = Rc::clone(&self.progress);
        let progress = move |rows, bytes| progress.set(rows, bytes);
        Backup::open(&self.client, &self.place, self.options.clone(), progress).await
    }

    fn report(&self, saved: &Saved, output: &mut Output<'_>) -> Result<(), Failure> {
        self.progress.hide_during(|| report(saved, output))
    }
}

pub(super) async fn create(args: CreateArgs, output: &mut Output<'_>) -> Result<Exit, Failure> {
    let saver = Saver::new(&args, output).await?;
    let mut backup = saver.open().await.map_err(|error| of_open(error, output))?;
    let saved = backup.save().await?;
    saver.report(&saved, output)?;
    Ok(if saved.gaps.is_empty() { Exit::Success } else { Exit::No })
}

/// Runs until it is killed, or until a failure that needs the operator.
pub(super) async fn follow(args: FollowArgs, output: &mut Output<'_>) -> Result<Exit, Failure> {
    let mut saver = Saver::new(&args.create, output).await?;
    saver.options.every = Some(args.every.0);
    // A wrong address or bucket should end the command, so the first failure is not retried.
    let mut opened = Ok(saver.open().await.map_err(|error| of_open(error, output))?);
    loop {
        let failure = match opened {
            Ok(backup) => follow_chain(backup, &mut saver, &args, output).await.err(),
            Err(error) => Some(of_open(error, output)),
        };
        if let Some(failure) = failure {
            if !matches!(failure.exit(), Exit::Unavailable | Exit::OutcomeUnknown) {
                return Err(failure);
            }
            let warning = format!("warning: nothing is being saved; retrying: {failure}");
            saver.progress.hide_during(|| output.note(&warning))?;
            sleep(args.every.0.min(RETRY_PAUSE)).await;
        }
        opened = saver.open().await;
    }
}

/// Saves at each interval, until a new chain is due.
async fn follow_chain(
    mut backup: Backup,
    saver: &mut Saver,
    args: &FollowArgs,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    loop {
        let next = Instant::now() + args.every.0;
        let saved = backup.save().await?;
        saver.report(&saved, output)?;
        let age_ms = backup.began().map_or(0, |began| saved.moment.ms().saturating_sub(began.ms()));
        saver.options.full = !saved.is_full && age_ms >= args.full_every.ms();
        // Otherwise an empty cluster at the same address could begin the chain for which `prune` deletes all others.
        saver.options.any_cluster = false;
        if saver.options.full {
            return Ok(());
        }
        backup.follow_until(next).await?;
    }
}

fn of_open(error: Error, output: &mut Output<'_>) -> Failure {
    if matches!(error, Error::Damaged(_)) {
        // The error matters more than a closed stderr.
        let _ = output.note("the last chain cannot be continued: begin a new one with --full");
    }
    error.into()
}

fn report(saved: &Saved, output: &mut Output<'_>) -> Result<(), Failure> {
    let moment = date(saved.moment.unix_ms());
    let unfolded: Vec<String> = saved.unfolded.iter().map(ToString::to_string).collect();
    match output.format() {
        Format::Text => {
            let (kind, noun) =
                if saved.is_full { ("full", "row") } else { ("incremental", "change") };
            let (keyspaces, records) =
                (count(saved.keyspaces as u64, "keyspace"), count(saved.records, noun));
            let size =
                if saved.bytes == 0 { String::new() } else { format!(", {}", size(saved.bytes)) };
            output.line(&format!("{moment} {kind} backup of {keyspaces}: {records}{size}"))?;
        }
        Format::Json => output.json(&json!({
            "moment": moment,
            "full": saved.is_full,
            "keyspaces": saved.keyspaces,
            "records": saved.records,
            "bytes": saved.bytes,
            "unconfirmed_nodes": unfolded,
            "omitted_transactions": saved.undecided,
            "incomplete": saved.gaps,
        }))?,
    }
    note_gaps(&saved.gaps, output)?;
    if !saved.gaps.is_empty() {
        output.note(
            "the rest is saved and can be restored: see `latitude admin status`, and save again",
        )?;
    }
    for name in &saved.recopied {
        output.note(&format!(
            "unchanged keys of {name} were saved again, because the cluster was recovered or has forgotten its deletes \
             since the last run: see `latitude admin keyspace set --keep-deletes`"
        ))?;
    }
    for name in &saved.unknown_excluded {
        output.note(&format!("warning: there is no keyspace {name:?} to exclude"))?;
    }
    if let Some(error) = &saved.unrecorded {
        output.note(&format!("warning: the cluster has not recorded this backup, so `admin status` does not show it: {error}"))?;
    }
    Ok(output.flush()?)
}
