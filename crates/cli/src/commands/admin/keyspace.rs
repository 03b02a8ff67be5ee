//! `latitude admin keyspace`: creates, changes, lists and drops keyspaces.

pub(crate) mod home;

use std::time::Duration;

use bytes::Bytes;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand, ValueEnum};
use latitude_client::Admin;
use latitude_client::wire::{
    AlterKeyspaceRequest, CreateKeyspaceRequest, KeyspaceStatus, Placement, RegionReplicas,
    ValueType,
};
use latitude_rpc::{FromWire, ToWire};
use latitude_types::{KeyspaceId, Level};
use serde_json::{Value as Json, json};

use super::confirm::confirm;
use crate::address::{PlaceName, by_region};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::level;
use crate::output::table::{print_all, table, yes};
use crate::output::{Format, Output, human};
use crate::text::one_line;
use crate::units::{ByteCount, Lifetime};

/// The subcommands of `latitude admin keyspace`.
#[derive(Subcommand, Debug)]
pub(crate) enum KeyspaceCommand {
    /// Create a keyspace
    #[command(after_help = CREATE_EXAMPLES)]
    Create(CreateKeyspaceArgs),
    /// Change the settings of a keyspace; replicas move automatically to match
    Set(SetKeyspaceArgs),
    /// Give a key prefix a home region, or list or remove homes
    ///
    /// Setting a home returns when its replicas are in place and all others are deleted. The keys stay available.
    #[command(after_help = home::EXAMPLES, override_usage = home::USAGE)]
    Home(home::HomeArgs),
    /// Merge the small ranges of a keyspace now, without downtime
    ///
    /// Unlike the automatic merges, this ignores load, and also removes the bounds of manual splits and of --split-at. The
    /// bounds of homes stay.
    Merge(super::merge::MergeKeyspaceArgs),
    /// List the keyspaces
    List,
    /// Permanently delete a keyspace and all its keys
    ///
    /// On a terminal, the command prompts for confirmation. In a script, it requires --yes.
    #[command(visible_alias = "delete")]
    Drop {
        /// The keyspace
        #[arg(value_name = "NAME")]
        name: String,
        /// Skip the confirmation prompt
        #[arg(long)]
        yes: bool,
    },
}

const CREATE_EXAMPLES: &str = "\
Examples:
  latitude admin keyspace create users
  latitude admin keyspace create orders --place eu=2,us=1 --default-level causal
  latitude admin keyspace create likes --type counter
  latitude admin keyspace create sessions --ttl 30m
  latitude admin keyspace create shows --group / --log-only
  latitude admin keyspace create events --split-at g --split-at n --split-at t";

/// The arguments of `latitude admin keyspace create`.
#[derive(Args, Debug)]
pub(crate) struct CreateKeyspaceArgs {
    /// The name: 1 to 64 letters, digits, '-', '_' and '.', starting with a letter
    #[arg(value_name = "NAME")]
    name: String,
    /// Succeed if the keyspace exists with the same --type, --group and --log-only, and with voters only in the regions of
    /// --place. Its other settings stay as they are
    #[arg(long)]
    if_not_exists: bool,
    /// The type of all values in the keyspace. It cannot be changed later
    #[arg(long = "type", value_name = "TYPE", default_value = "register")]
    value_type: ValueTypeArg,
    /// Pre-split into N ranges, evenly over alphanumeric keys [default: 1]
    #[arg(long, value_name = "N", conflicts_with = "split_at", value_parser = clap::value_parser!(u32).range(1..=1024))]
    ranges: Option<u32>,
    /// Pre-split at this key; repeat the flag with keys in ascending order
    #[arg(long, value_name = "KEY")]
    split_at: Vec<String>,
    /// Voting replicas per region; the first region is preferred for leaders [default: three replicas, spread
    /// over regions, then zones]
    #[arg(long, value_name = "REGION=N", value_delimiter = ',', value_parser = by_region::<u32>)]
    place: Vec<PlaceArg>,
    /// Additional non-voting replicas per region. They serve nearby reads, and writes do not wait for them
    #[arg(long, value_name = "REGION=N", value_delimiter = ',', value_parser = by_region::<u32>)]
    learners: Vec<PlaceArg>,
    /// Allow only writes through the Raft log, so that no local write can overwrite a `cas`
    #[arg(long)]
    log_only: bool,
    /// The consistency level of requests that do not specify one [default: strict]
    #[arg(long, value_name = "LEVEL", value_parser = level())]
    default_level: Option<Level>,
    /// The maximum size of a value, up to 8MiB [default: 1MiB]
    #[arg(long, value_name = "BYTES")]
    value_limit: Option<ByteCount>,
    /// A soft limit on one copy of the data, like 10GiB, or `none`. Above it, writes that make the keyspace larger fail
    #[arg(long, value_name = "BYTES", value_parser = bytes_or_none)]
    max_size: Option<u64>,
    /// The preferred region for leaders: a region, `follow-load` (the region that sends the most strict
    /// requests) or `none`
    #[arg(long, value_name = "REGION")]
    prefer: Option<PlaceName>,
    /// Add a learner to a range in any region that reads it heavily, while the load lasts [default: true
    /// without --place]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    follow_readers: Option<bool>,
    /// Group the keys that are equal up to this separator, so that they always stay in one range. It
    /// cannot be changed later
    #[arg(long, value_name = "SEPARATOR", value_parser = NonEmptyStringValueParser::new())]
    group: Option<String>,
    /// Compress the data that nodes send between regions, and snapshots. It is on for a new keyspace
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    compress: Option<bool>,
    #[command(flatten)]
    lifetimes: LifetimeArgs,
}

/// The durations of a keyspace, in milliseconds. 0 stands for `none`.
#[derive(Args, Debug)]
struct LifetimeArgs {
    /// The TTL of later writes that have none of their own, like 30m or 7d, or `none`
    #[arg(long, value_name = "DURATION", value_parser = ms_or_none)]
    ttl: Option<u64>,
    /// How long deleted keys are remembered, so that a watch resumes without a reset. `none` means the minimum,
    /// ten minutes
    #[arg(long, value_name = "DURATION", value_parser = ms_or_none)]
    keep_deletes: Option<u64>,
    /// How long every change is kept with its old value, from 1m to 30d. `none` drops them. Watches and consumers with --every-change read them
    #[arg(long, value_name = "DURATION", value_parser = ms_or_none)]
    keep_changes: Option<u64>,
}

fn ms_or_none(text: &str) -> Result<u64, String> {
    if text == "none" { Ok(0) } else { text.parse().map(Lifetime::ms) }
}

/// Parses a size limit. 0 stands for `none`.
fn bytes_or_none(text: &str) -> Result<u64, String> {
    match text.parse::<ByteCount>() {
        _ if text == "none" => Ok(0),
        Ok(ByteCount(0)) => Err("the limit must be above 0: write `none` for no limit".into()),
        Ok(ByteCount(bytes)) => Ok(bytes),
        Err(error) => Err(error.to_string()),
    }
}

/// The type of a keyspace's values.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum ValueTypeArg {
    /// A single value; the last write wins.
    Register,
    /// Keeps all concurrent values until a client reads and replaces them.
    Siblings,
    /// An integer; every add counts exactly once.
    Counter,
    /// A set of elements; an add wins over a concurrent remove.
    Set,
    /// Fields with values; a put wins over a concurrent remove.
    Map,
    /// On or off; an enable wins over a concurrent disable.
    Flag,
}

/// A region and its number of replicas for each range.
pub(super) type PlaceArg = (PlaceName, u32);

/// The arguments of `latitude admin keyspace set`.
#[derive(Args, Debug)]
pub(crate) struct SetKeyspaceArgs {
    /// The keyspace
    #[arg(value_name = "NAME")]
    name: String,
    /// Voting replicas per region; the first region is preferred for leaders. `spread` means three replicas,
    /// spread over regions, then zones
    #[arg(long, value_name = "REGION=N")]
    place: Option<String>,
    /// Non-voting replicas per region, or `none`
    #[arg(long, value_name = "REGION=N")]
    learners: Option<String>,
    /// The consistency level of requests that do not specify one
    #[arg(long, value_name = "LEVEL", value_parser = level())]
    default_level: Option<Level>,
    /// The maximum size of a value, up to 8MiB. Existing larger values are kept
    #[arg(long, value_name = "BYTES")]
    value_limit: Option<ByteCount>,
    /// A soft limit on one copy of the data, like 10GiB, or `none`. Above it, writes that make the keyspace larger fail
    #[arg(long, value_name = "BYTES", value_parser = bytes_or_none)]
    max_size: Option<u64>,
    /// The preferred region for leaders: a region, `follow-load` (the region that sends the most strict
    /// requests) or `none`
    #[arg(long, value_name = "REGION")]
    prefer: Option<PlaceName>,
    /// Add a learner to a range in any region that reads it heavily, while the load lasts
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    follow_readers: Option<bool>,
    /// Compress the data that nodes send between regions, and snapshots. It is on for a new keyspace
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    compress: Option<bool>,
    #[command(flatten)]
    lifetimes: LifetimeArgs,
}

pub(super) async fn run(
    command: KeyspaceCommand,
    admin: &Admin,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    match command {
        KeyspaceCommand::Create(args) => {
            let keyspace = match args.if_not_exists {
                true => admin.ensure_keyspace(create_request(args)?).await?,
                false => admin.create_keyspace(create_request(args)?).await?,
            };
            print_all(&[keyspace], keyspaces_table, keyspace_json, output)?;
        }
        KeyspaceCommand::Set(args) => {
            let keyspace = admin.alter_keyspace(alter_request(args)?).await?;
            print_all(&[keyspace], keyspaces_table, keyspace_json, output)?;
        }
        KeyspaceCommand::Home(args) => return home::run(args, admin, output).await,
        KeyspaceCommand::Merge(args) => return super::merge::keyspace(args, admin, output).await,
        KeyspaceCommand::List => {
            let keyspaces = admin.keyspaces().await?;
            print_all(&keyspaces, keyspaces_table, keyspace_json, output)?;
        }
        KeyspaceCommand::Drop { name, yes } => {
            // The node refuses to drop this one, so there is nothing to confirm.
            if !yes && name != "default" {
                let warning = format!("This permanently deletes keyspace {name} and all its keys.");
                confirm(&warning, &name, context, output).await?;
            }
            let id = admin.drop_keyspace(&name).await?;
            match output.format() {
                Format::Text => output.line(&format!("Dropped keyspace {name} ({id})."))?,
                Format::Json => output.json(&json!({ "keyspace": name, "id": id }))?,
            }
        }
    }
    Ok(Exit::Success)
}

fn create_request(args: CreateKeyspaceArgs) -> Result<CreateKeyspaceRequest, Failure> {
    let value_len_max = value_len_max(args.value_limit)?;
    let r#type = match args.value_type {
        ValueTypeArg::Register => ValueType::Register,
        ValueTypeArg::Siblings => ValueType::Siblings,
        ValueTypeArg::Counter => ValueType::Counter,
        ValueTypeArg::Set => ValueType::Set,
        ValueTypeArg::Map => ValueType::Map,
        ValueTypeArg::Flag => ValueType::Flag,
    };
    let place =
        |(region, replicas): (PlaceName, u32)| RegionReplicas { region: region.into(), replicas };
    Ok(CreateKeyspaceRequest {
        name: args.name,
        r#type: r#type as i32,
        ranges: args.ranges.unwrap_or(0),
        split_at: args.split_at.into_iter().map(Bytes::from).collect(),
        place: args.place.into_iter().map(place).collect(),
        learners: args.learners.into_iter().map(place).collect(),
        log_only: args.log_only,
        default_level: args.default_level.map_or(0, |level| level.to_wire()),
        value_len_max,
        prefer: args.prefer.map(String::from).unwrap_or_default(),
        follow_readers: args.follow_readers,
        compress: args.compress,
        default_ttl_ms: args.lifetimes.ttl.unwrap_or(0),
        group_separator: args.group.unwrap_or_default().into(),
        keep_deletes_ms: args.lifetimes.keep_deletes.unwrap_or(0),
        keep_changes_ms: args.lifetimes.keep_changes.unwrap_or(0),
        homes: Vec::new(),
        max_size_bytes: args.max_size.unwrap_or(0),
    })
}

fn alter_request(args: SetKeyspaceArgs) -> Result<AlterKeyspaceRequest, Failure> {
    Ok(AlterKeyspaceRequest {
        name: args.name,
        place: args.place.map(|place| placement(&place, "spread")).transpose()?,
        learners: args.learners.map(|place| placement(&place, "none")).transpose()?,
        default_level: args.default_level.map_or(0, |level| level.to_wire()),
        value_len_max: value_len_max(args.value_limit)?,
        prefer: args.prefer.map(String::from).unwrap_or_default(),
        follow_readers: args.follow_readers,
        compress: args.compress,
        default_ttl_ms: args.lifetimes.ttl,
        keep_deletes_ms: args.lifetimes.keep_deletes,
        keep_changes_ms: args.lifetimes.keep_changes,
        max_size_bytes: args.max_size,
    })
}

/// Parses replicas per region. The keyword in `none` means an empty list.
pub(crate) fn placement(text: &str, none: &str) -> Result<Placement, Failure> {
    let regions = text.split(',').filter(|_| text != none).map(|part| {
        let (region, replicas) = by_region::<u32>(part).map_err(Failure::Usage)?;
        Ok(RegionReplicas { region: region.into(), replicas })
    });
    Ok(Placement { regions: regions.collect::<Result<_, Failure>>()? })
}

fn value_len_max(limit: Option<ByteCount>) -> Result<u32, Failure> {
    u32::try_from(limit.map_or(0, |limit| limit.0))
        .map_err(|_| Failure::Usage("--value-limit must be at most 8MiB".to_string()))
}

/// Keyspaces as a table. Optional settings follow it, on one line for each keyspace that has any.
fn keyspaces_table(keyspaces: &[KeyspaceStatus]) -> String {
    let header = ["KEYSPACE", "ID", "TYPE", "RANGES", "PLACE", "LEVEL", "VALUE LIMIT"];
    let row = |keyspace: &KeyspaceStatus| {
        [
            keyspace.name.clone(),
            KeyspaceId(keyspace.keyspace_id).to_string(),
            value_type(keyspace).to_string(),
            keyspace.ranges.to_string(),
            regions(&keyspace.place),
            default_level(keyspace).map_or("-", Level::name).to_string(),
            ByteCount(keyspace.value_len_max.into()).to_string(),
        ]
    };
    let table = table(header, keyspaces.iter().map(row));
    let settings: String = keyspaces.iter().filter_map(optional_settings).collect();
    if settings.is_empty() { table } else { format!("{table}\n{settings}") }
}

fn optional_settings(keyspace: &KeyspaceStatus) -> Option<String> {
    let duration =
        |name, ms| (ms > 0).then(|| format!("{name} {}", Lifetime(Duration::from_millis(ms))));
    let settings = [
        (!keyspace.learners.is_empty())
            .then(|| format!("learners {}", regions(&keyspace.learners))),
        keyspace.log_only.then(|| "log only".to_string()),
        (!keyspace.prefer.is_empty()).then(|| format!("prefer {}", keyspace.prefer)),
        // Shown only if it differs from the default.
        (keyspace.follow_readers != keyspace.place.is_empty())
            .then(|| format!("follow readers: {}", yes(keyspace.follow_readers))),
        duration("ttl", keyspace.default_ttl_ms),
        group(keyspace).map(|separator| format!("group \"{separator}\"")),
        duration("keep deletes", keyspace.keep_deletes_ms),
        duration("keep changes", keyspace.keep_changes_ms),
        (keyspace.compress == Some(false)).then(|| "compress: no".to_string()),
        keyspace.size_bytes.map(|bytes| match bytes {
            0 => "size 0".to_string(),
            1..1024 => format!("size {bytes} B"),
            _ => format!("size {}", human::size(bytes)),
        }),
        (keyspace.max_size_bytes > 0)
            .then(|| format!("max size {}", ByteCount(keyspace.max_size_bytes))),
        keyspace
            .size_bytes
            .filter(|bytes| *bytes > keyspace.max_size_bytes)
            .map(|_| "full".to_string()),
    ];
    let settings: Vec<String> = settings.into_iter().flatten().collect();
    (!settings.is_empty()).then(|| format!("\n{}: {}", keyspace.name, settings.join(", ")))
}

/// The escaped separator of a keyspace's groups, if it has one.
fn group(keyspace: &KeyspaceStatus) -> Option<String> {
    (!keyspace.group_separator.is_empty()).then(|| one_line(&keyspace.group_separator))
}

fn regions(regions: &[RegionReplicas]) -> String {
    let region = |place: &RegionReplicas| format!("{}={}", place.region, place.replicas);
    match regions {
        [] => "-".to_string(),
        _ => regions.iter().map(region).collect::<Vec<_>>().join(","),
    }
}

/// A keyspace as JSON.
pub fn keyspace_json(keyspace: &KeyspaceStatus) -> Json {
    let region =
        |place: &RegionReplicas| json!({ "region": place.region, "replicas": place.replicas });
    json!({
        "keyspace": keyspace.name,
        "id": keyspace.keyspace_id,
        "type": value_type(keyspace),
        "ranges": keyspace.ranges,
        "place": keyspace.place.iter().map(region).collect::<Vec<_>>(),
        "learners": keyspace.learners.iter().map(region).collect::<Vec<_>>(),
        "log_only": keyspace.log_only,
        "default_level": default_level(keyspace).map(Level::name),
        "value_len_max": keyspace.value_len_max,
        "prefer": (!keyspace.prefer.is_empty()).then_some(&keyspace.prefer),
        "follow_readers": keyspace.follow_readers,
        "compress": keyspace.compress,
        "default_ttl_ms": (keyspace.default_ttl_ms > 0).then_some(keyspace.default_ttl_ms),
        "group_separator": group(keyspace),
        "keep_deletes_ms": (keyspace.keep_deletes_ms > 0).then_some(keyspace.keep_deletes_ms),
        "keep_changes_ms": (keyspace.keep_changes_ms > 0).then_some(keyspace.keep_changes_ms),
        "max_size_bytes": (keyspace.max_size_bytes > 0).then_some(keyspace.max_size_bytes),
        "size_bytes": keyspace.size_bytes,
    })
}

/// The name of a keyspace's type.
pub(crate) fn value_type(keyspace: &KeyspaceStatus) -> &'static str {
    match keyspace.r#type() {
        ValueType::Register | ValueType::Unspecified => "register",
        ValueType::Siblings => "siblings",
        ValueType::Counter => "counter",
        ValueType::Set => "set",
        ValueType::Map => "map",
        ValueType::Flag => "flag",
    }
}

/// Returns `None` if the level is unset or unknown to this version.
fn default_level(keyspace: &KeyspaceStatus) -> Option<Level> {
    Option::<Level>::from_wire(keyspace.default_level).ok().flatten()
}

#[cfg(test)]
mod tests;
