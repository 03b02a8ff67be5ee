//! `latitude restore`: brings the keyspaces and users of a backup into a cluster.
//!
//! ```text
//!   plan ─▶ claim the job ─▶ create the keyspaces ─▶ replay their files ─▶ their last settings ─▶ users ─▶ end the job
//! ```

mod job;
mod keyspace;
mod load;
mod locks;
mod plan;
mod replay;
mod saturated;

use clap::Args;
use latitude_backup::{Catalog, Change, Place};
use latitude_client::wire::{Accounts, Placement};
use latitude_client::{Admin, Client};
use serde_json::json;

use self::job::{Job, State};
use self::plan::Plan;
use self::replay::{Effect, Replay};
use self::saturated::Saturated;
use super::admin::keyspace::placement;
use super::backup::note_gaps;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::place::{IdentityArgs, PlaceArgs};
use crate::flags::{ConnectArgs, OutputArgs};
use crate::output::human::count;
use crate::output::progress::Progress;
use crate::output::{Format, Output};
use crate::text::{date, parse_date};

/// The number of users in one request.
const USERS_PER_CALL: usize = 32;
const NO_USERS: &str = "the backup has no users: it was made without --users";

pub(super) const EXAMPLES: &str = "\
Restores every keyspace with its settings, and then the roles and users if the backup has them. A keyspace must not \
exist, or be empty. A user that exists stays as it is. Keys keep their expiry, and get new versions.

If the command is interrupted, run it again with the same --keyspace, --as, --at and --no-expiry. It continues where it \
stopped. Until then, `latitude admin status` warns of the unfinished restore.

It restores the rest, prints the reasons and exits with 1 if the backup is incomplete, if a counter had a sum beyond 64 \
bits, or if a keyspace was dropped before the next save and may lack its last changes.

Examples:
  latitude restore s3://backups/prod
  latitude restore backups/prod --keyspace orders --as orders-old --at 2030-01-31T12:00:00Z
  latitude restore backups/prod --place spread";

/// The arguments of `latitude restore`.
#[derive(Args, Debug)]
pub struct RestoreArgs {
    #[command(flatten)]
    from: PlaceArgs,
    #[command(flatten)]
    keys: IdentityArgs,
    /// Restore only this keyspace, and no users
    #[arg(long, short, value_name = "NAME")]
    keyspace: Option<String>,
    /// Give the keyspace this name
    #[arg(long = "as", value_name = "NAME", requires = "keyspace")]
    rename: Option<String>,
    /// The moment to restore, from an interval of `backup list` [default: the newest]
    #[arg(long, value_name = "TIME", value_parser = time)]
    at: Option<u64>,
    /// Replace the placement of every keyspace: voters per region, or `spread`. It removes learners, preferences and homes
    #[arg(long, value_name = "REGION=N", value_parser = voters)]
    place: Option<Placement>,
    /// Restore keys without their expiry, also those that have expired since
    #[arg(long)]
    no_expiry: bool,
    /// Do not restore roles and users
    #[arg(long)]
    no_users: bool,
    /// Restore only roles and users, such as after a recovery that has lost them
    #[arg(long, conflicts_with_all = ["keyspace", "no_users", "at", "place", "no_expiry"])]
    only_users: bool,
    /// Check the cluster and read the needed files, but change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    pub(super) output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

fn time(text: &str) -> Result<u64, String> {
    parse_date(text).ok_or_else(|| "write a time with its zone, like 2030-01-31T12:00:00Z".into())
}

fn voters(text: &str) -> Result<Placement, String> {
    placement(text, "spread").map_err(|failure| failure.to_string())
}

/// The counts of a finished restore.
#[derive(Default)]
struct Restored {
    expired: u64,
    kept_users: Vec<String>,
    /// Their positions are those of the saved cluster.
    consumers: Vec<String>,
    /// The counters that lack a part of their sum, and the messages about them.
    incomplete: Vec<String>,
    errors: Vec<String>,
}

impl Restored {
    fn add_counters(&mut self, saturated: &Saturated, keyspace: &str) {
        self.incomplete.extend(saturated.names(keyspace));
        self.errors.extend(saturated.errors(keyspace));
    }

    fn exit(&self, plan: &Plan) -> Exit {
        if self.errors.is_empty() && plan.gaps.is_empty() { Exit::Success } else { Exit::No }
    }

    /// All messages about data or settings that are missing.
    fn warnings(&self, plan: &Plan) -> Vec<String> {
        [&plan.gaps[..], &plan.warnings, &self.errors].concat()
    }

    fn note_missing(&self, plan: &Plan, output: &mut Output<'_>) -> std::io::Result<()> {
        note_gaps(&plan.gaps, output)?;
        plan.warnings.iter().try_for_each(|warning| output.note(&format!("warning: {warning}")))?;
        self.errors.iter().try_for_each(|error| output.note(&format!("error: {error}")))
    }
}

pub(super) async fn run(args: RestoreArgs, output: &mut Output<'_>) -> Result<Exit, Failure> {
    output.outlives_reader = true;
    let connect = || Context::of_command_line().client(&args.connect);
    let (place, client) = (args.from.open(false, args.connect.timeout, output)?, connect()?);
    let place = place.with_keys(args.keys.keys()?);
    let catalog = Catalog::read(&place).await?;
    if args.only_users {
        return restore_users(&catalog, &place, &client, &args, output).await;
    }
    // On the connections of the rows, a slow link would delay the renewals until the lock is lost.
    let job = Job::of(&connect()?, &args);
    // A restore that cannot work must fail before it changes the cluster.
    let begun = job.moment().await?;
    let mut plan = Plan::new(&catalog, &args, begun).await?;
    plan.check(&client, &job).await?;
    if args.dry_run {
        return dry_run(&plan, &place, &args, output).await;
    }

    let lock = job.claim(&plan).await?;
    // The cluster may have changed since the check. After the first keyspace, the job stays, so that status warns.
    let mut states = Vec::new();
    let states = match prepare(&plan, &job, &client, &mut states).await {
        Err(failure) if begun.is_none() && states.is_empty() && failure.exit() == Exit::Refused => {
            job.end().await?;
            return Err(failure);
        }
        prepared => prepared.map(|()| states),
    };
    let restored = async { restore(&plan, states?, &job, &place, &client, &args).await };
    let restored = tokio::select! {
        biased;
        error = lock.lost() => Err(error.into()),
        restored = Box::pin(restored) => restored,
    };
    let Ok(restored) = restored else {
        output.note(
            "the restore is unfinished: fix the error below, and run the command again to continue",
        )?;
        // Otherwise the lock expires.
        drop(lock.release().await);
        return restored.map(|_| Exit::Success);
    };
    job.end().await?;
    report(&plan, &restored, output)?;
    Ok(restored.exit(&plan))
}

async fn restore_users(
    catalog: &Catalog,
    place: &Place,
    client: &Client,
    args: &RestoreArgs,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let mut plan = Plan::new(catalog, args, None).await?;
    plan.check(client, &Job::of(client, args)).await?;
    let Some((_, accounts)) = &plan.users else {
        return Err(Failure::Usage(NO_USERS.into()));
    };
    if args.dry_run {
        return dry_run(&plan, place, args, output).await;
    }
    let kept_users = import_users(&client.admin(), accounts).await?;
    let restored = Restored { kept_users, ..Restored::default() };
    report(&plan, &restored, output)?;
    Ok(restored.exit(&plan))
}

/// Reads the files of a plan, and reports what it would restore.
async fn dry_run(
    plan: &Plan,
    place: &Place,
    args: &RestoreArgs,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let mut restored = Restored::default();
    for saved in &plan.keyspaces {
        let mut saturated = Saturated::default();
        for file in &saved.files {
            Effect::of(place.records(file).await?, plan.moment.time)
                .check_sums(&mut saturated, args.no_expiry);
        }
        restored.add_counters(&saturated, &saved.settings.name);
    }
    let moment = date(plan.moment.time.unix_ms());
    let mut names: Vec<_> =
        plan.keyspaces.iter().map(|saved| saved.settings.name.clone()).collect();
    let users = plan.users.as_ref().map(|(_, accounts)| accounts.users.len() as u64);
    if output.format() == Format::Json {
        output.json(&json!({
            "dry_run": true,
            "moment": moment,
            "keyspaces": names,
            "users": users,
            "incomplete": plan.gaps,
            "incomplete_keys": restored.incomplete,
            "warnings": restored.warnings(plan),
        }))?;
    } else {
        names.extend(users.map(|users| count(users, "user")));
        output.line(&format!("would restore as of {moment}: {}", names.join(", ")))?;
        if plan.lacks_users {
            output.note(NO_USERS)?;
        }
        restored.note_missing(plan, output)?;
    }
    Ok(restored.exit(plan))
}

async fn prepare(
    plan: &Plan,
    job: &Job,
    client: &Client,
    states: &mut Vec<State>,
) -> Result<(), Failure> {
    for saved in &plan.keyspaces {
        states.push(keyspace::prepare(client, job, &saved.settings).await?);
    }
    Ok(())
}

async fn restore(
    plan: &Plan,
    states: Vec<State>,
    job: &Job,
    place: &Place,
    client: &Client,
    args: &RestoreArgs,
) -> Result<Restored, Failure> {
    let files = plan.keyspaces.iter().flat_map(|saved| &saved.files);
    let total = files.map(|file| file.len).fold(0, u64::saturating_add);
    let progress = Progress::new(Some(total), args.output.output);
    let (mut restored, mut records, mut bytes) = (Restored::default(), 0, 0);
    for (saved, mut state) in plan.keyspaces.iter().zip(states) {
        let mut replay = Replay::new(client, &saved.settings, plan.moment.time, args.no_expiry);
        for (index, file) in saved.files.iter().enumerate() {
            replay.may_have_expiry |= file.has_expiry && !args.no_expiry;
            if index >= state.files {
                let on_row = |done: u64| {
                    progress.set(records + done, bytes + file.len * done / file.records)
                };
                let mut records = place.records(file).await?;
                let saved_name = args.keyspace.as_ref().unwrap_or(&saved.settings.name);
                for lock in records
                    .iter_mut()
                    .filter(|record| saved.settings.log_only && locks::is_lock(saved_name, record))
                {
                    (lock.change, lock.expires_at) = (Change::Delete as i32, None);
                }
                restored.expired += replay.apply(records, &file.name, &mut state, on_row).await?;
                state.files = index + 1;
                job.set_state(&saved.settings.name, &state).await?;
            }
            (records, bytes) = (records + file.records, bytes + file.len);
        }
        restored.add_counters(&state.saturated, &saved.settings.name);
    }
    for saved in &plan.keyspaces {
        keyspace::finish(client, job, &saved.settings).await?;
        if saved.settings.name == locks::CONSUMERS && saved.settings.log_only {
            // An application may use this name for other data, and that must not fail the restore.
            restored.consumers = client.consumers().names().await.unwrap_or_default();
        }
    }
    if let Some((_, accounts)) = &plan.users {
        restored.kept_users = import_users(&client.admin(), accounts).await?;
    }
    Ok(restored)
}

/// Returns the users that were not changed, because they exist with other settings.
async fn import_users(admin: &Admin, accounts: &Accounts) -> Result<Vec<String>, Failure> {
    let mut kept =
        admin.import_users(Accounts { roles: accounts.roles.clone(), users: vec![] }).await?;
    for users in accounts.users.chunks(USERS_PER_CALL) {
        kept.extend(admin.import_users(Accounts { roles: vec![], users: users.to_vec() }).await?);
    }
    Ok(kept)
}

fn report(plan: &Plan, restored: &Restored, output: &mut Output<'_>) -> Result<(), Failure> {
    let moment = date(plan.moment.time.unix_ms());
    let names: Vec<&str> = plan.keyspaces.iter().map(|saved| &*saved.settings.name).collect();
    let users = plan.users.as_ref().map(|(time, accounts)| {
        (
            date(time.unix_ms()),
            accounts.users.len().saturating_sub(restored.kept_users.len()) as u64,
        )
    });
    if output.format() == Format::Json {
        return Ok(output.json(&json!({
            "moment": moment,
            "keyspaces": names,
            "expired": restored.expired,
            "users": users.as_ref().map(|(_, number)| number),
            "kept_users": restored.kept_users,
            "incomplete_keys": restored.incomplete,
            "consumers": restored.consumers,
            "incomplete": plan.gaps,
            "warnings": restored.warnings(plan),
        }))?);
    }
    if !names.is_empty() {
        output.line(&format!("restored as of {moment}: {}", names.join(", ")))?;
    }
    match users {
        Some((time, number)) => {
            output.line(&format!("restored {} as of {time}", count(number, "user")))?
        }
        None if plan.lacks_users => output.note(NO_USERS)?,
        None => {}
    }
    restored.note_missing(plan, output)?;
    if !restored.consumers.is_empty() {
        output.note(&format!(
"these consumers cannot continue from their positions, so run them with --on-reset rescan: {}", restored.consumers.join(", ")))?;
    }
    if restored.expired > 0 {
        let rows = count(restored.expired, "expired row");
        output.note(&format!("skipped {rows}: --no-expiry restores such rows too"))?;
    }
    if !restored.kept_users.is_empty() {
        let names = restored.kept_users.join(", ");
        output.note(&format!(
            "these users existed with other settings, and were not changed: {names}"
        ))?;
    }
    Ok(())
}
