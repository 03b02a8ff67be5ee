//! `latitude salvage`: writes the intact rows of a stopped store as a backup.

use std::path::PathBuf;

use clap::Args;
use latitude_backup::{Place, Record, Snapshot};
use latitude_cli::{Exit, Failure, Format, Output};
use latitude_node::{Salvage, SalvagedKeyspace};
use latitude_range::{Value, ValueRow, ValueType};
use latitude_storage::{Column, Kind, key};
use latitude_storage_rocksdb::{SalvagedStore, Unreadable};
use latitude_types::Key;
use rustix::fs::Mode;
use serde::Serialize;

/// The report lists at most this many problems.
const PROBLEMS_MAX: usize = 1_000;

pub(crate) const EXAMPLES: &str = "\
The store is not changed. It may be a copy, be damaged, or be the last one of its cluster. The backup has every intact \
row, also those of writes that were not confirmed yet. The command names the parts that it cannot read and the keys \
that the store does not have, and then exits with 1.

Examples:
  latitude salvage /var/lib/latitude --out rescued --users
  latitude restore rescued --to NEW-CLUSTER:7400";

/// The arguments of `latitude salvage`.
#[derive(Args, Debug)]
pub(crate) struct SalvageArgs {
    /// The directory of a stopped node's store
    #[arg(value_name = "STORE")]
    store: PathBuf,
    /// Write the backup to this directory, or to s3://BUCKET/PREFIX
    #[arg(long, value_name = "PLACE")]
    out: String,
    /// Also save roles, users and the hashes of their credentials
    #[arg(long)]
    users: bool,
    /// The format of results and errors
    #[arg(long, value_name = "FORMAT", default_value = "text", help_heading = "Output")]
    pub(crate) output: Format,
}

#[derive(Serialize, Default)]
struct Report {
    keyspaces: Vec<Saved>,
    users: Option<usize>,
    problems: Vec<String>,
    /// The number of problems beyond those that are listed.
    more_problems: u64,
}

#[derive(Serialize)]
struct Saved {
    name: String,
    rows: u64,
}

impl Report {
    fn gaps(&self) -> impl Iterator<Item = String> {
        let more = (self.more_problems > 0).then(|| format!("and {} more", self.more_problems));
        self.problems.iter().cloned().chain(more)
    }

    fn add(&mut self, problems: impl IntoIterator<Item = String>) {
        for problem in problems {
            match self.problems.len() < PROBLEMS_MAX {
                _ if self.problems.contains(&problem) => {}
                true => self.problems.push(problem),
                false => self.more_problems += 1,
            }
        }
    }
}

pub(crate) fn run(args: &SalvageArgs, output: &mut Output<'_>) -> Result<Exit, Failure> {
    // RocksDB opens every table.
    crate::start::open_files::limit();
    let store = SalvagedStore::open(&args.store).map_err(|error| match error.kind {
        Kind::InUse => Failure::UsageWithHint {
            message: error.message,
            hint: "stop its node first, or use `latitude backup create` on the running cluster"
                .into(),
        },
        _ => Failure::Usage(error.message),
    })?;
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let report = runtime.block_on(save(&store, args))?;
    print(&report, args, output)?;
    Ok(if report.problems.is_empty() { Exit::Success } else { Exit::No })
}

async fn save(store: &SalvagedStore, args: &SalvageArgs) -> Result<Report, Failure> {
    let (mut salvage, mut report) = (Salvage::read(store), Report::default());
    report.add(store.problems().iter().cloned());
    report.add(store.take_unreadable().iter().map(describe_internal));
    report.add(std::mem::take(&mut salvage.problems));
    if salvage.keyspaces.is_empty() {
        let cause = report.problems.first().map(|first| format!(": {first}")).unwrap_or_default();
        return Err(Failure::UsageWithHint {
            message: format!("{} has no readable keyspace{cause}", args.store.display()),
            hint: "salvage the store of another node, or restore a backup".into(),
        });
    }
    let out = std::path::absolute(args.out.trim_start_matches("file://"))?;
    let existing = out.ancestors().find_map(|path| path.canonicalize().ok()).unwrap_or_default();
    if !args.out.starts_with("s3://") && existing.starts_with(args.store.canonicalize()?) {
        return Err(Failure::Usage(
            "--out is inside the store: choose a place on another disk".into(),
        ));
    }
    // The library has no setting for permissions.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    let place = Place::open(&args.out, true, false, Place::TIMEOUT)?;
    let cluster = salvage.cluster.unwrap_or_default().0.to_vec();
    let mut backup = Snapshot::begin(&place, cluster.into(), salvage.newest).await?;
    for keyspace in &salvage.keyspaces {
        let (name, mut rows) = (&keyspace.settings.name, 0);
        backup.add_keyspace(keyspace.id.0, keyspace.settings.clone()).await?;
        for row in salvage.rows(keyspace.id) {
            match row {
                Ok((key, row)) => {
                    backup.add(record(&key, &row, keyspace.value_type)).await?;
                    rows += 1;
                }
                Err(problem) => report.add([format!("{name}: {problem}")]),
            }
        }
        report.add(store.take_unreadable().iter().map(|rows| describe(keyspace, rows)));
        report.add(
            keyspace
                .absent
                .iter()
                .map(|keys| format!("{name}: this store has no replica of the keys {keys}")),
        );
        report.keyspaces.push(Saved { name: name.clone(), rows });
    }
    report.add(
        salvage
            .elsewhere
            .iter()
            .map(|name| format!("{name}: this store has no replica of the keyspace")),
    );
    if salvage.accounts.is_none() {
        report.add(["this store has no readable directory, so users and the names and settings of keyspaces are missing".into()]);
    }
    let users = salvage.accounts.take().filter(|_| args.users);
    report.users = users.as_ref().map(|accounts| accounts.users.len());
    backup.finish(users, report.gaps().collect()).await?;
    Ok(report)
}

fn record(key: &Key, row: &ValueRow, value_type: ValueType) -> Record {
    let (parts, sum) = match row.read(value_type) {
        Value::Register(value) => (value.into_iter().collect(), 0),
        Value::Siblings(siblings) => {
            (siblings.into_iter().map(|sibling| sibling.value).collect(), 0)
        }
        Value::Counter(sum) => (Vec::new(), sum.unwrap_or_default()),
        Value::Set(elements) => (elements, 0),
        Value::Map(fields) => (fields.into_iter().flat_map(<[_; 2]>::from).collect(), 0),
        Value::Flag(_) => (Vec::new(), 0),
    };
    let (key, expires_at) =
        (key.as_bytes().to_vec().into(), row.expires().map(|time| time.unix_ms()));
    Record { key, changed: row.commit_ts.time.0, parts, expires_at, ..Record::default() }
        .with_sum(sum)
}

fn describe(keyspace: &SalvagedKeyspace, rows: &Unreadable) -> String {
    let key = |row: Option<&[u8]>| Some(key::base::decode(row?)?.key);
    let keys = match (key(rows.after.as_deref()), key(rows.before.as_deref())) {
        (Some(after), Some(before)) => format!("the keys between {after:?} and {before:?}"),
        (Some(after), None) => format!("the keys after {after:?}"),
        (None, Some(before)) => format!("the keys before {before:?}"),
        (None, None) => "the keys".into(),
    };
    format!("{}: {keys} cannot be read: {}", keyspace.settings.name, rows.cause)
}

fn describe_internal(rows: &Unreadable) -> String {
    let content = match rows.column {
        Column::Log => "entries of a Raft log",
        Column::Stream => "causal or eventual writes",
        Column::Base => "records of ranges, keyspaces or users",
        Column::Node | Column::Overlay => "records of the node",
    };
    format!("some {content} cannot be read: {}", rows.cause)
}

fn print(report: &Report, args: &SalvageArgs, output: &mut Output<'_>) -> std::io::Result<()> {
    if output.format() == Format::Json {
        return output.json(report);
    }
    let count =
        |number: u64, of: &str| format!("{number} {of}{}", if number == 1 { "" } else { "s" });
    for Saved { name, rows } in &report.keyspaces {
        output.line(&format!("saved {} of {name}", count(*rows, "row")))?;
    }
    match report.users {
        Some(users) => output.line(&format!("saved {}", count(users as u64, "user")))?,
        None if args.users => {}
        None => output.note("users are saved only with --users")?,
    }
    report.gaps().try_for_each(|gap| output.note(&format!("incomplete: {gap}")))?;
    output.note(&format!("restore the backup with `latitude restore {}`", args.out))
}
