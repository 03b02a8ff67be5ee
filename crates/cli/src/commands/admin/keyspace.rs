//! `latitude admin keyspace`: creates, changes, lists and drops keyspaces.

use std::io::{BufRead, IsTerminal};

use bytes::Bytes;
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
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::level;
use crate::output::table::{print_all, table, yes};
use crate::output::{Format, Output};
use crate::units::ByteCount;

/// The subcommands of `latitude admin keyspace`.
#[derive(Subcommand, Debug)]
pub(crate) enum KeyspaceCommand {
    /// Create a keyspace
    #[command(after_help = CREATE_EXAMPLES)]
    Create(CreateKeyspaceArgs),
    /// Change the settings of a keyspace; replicas move automatically to match
    Set(SetKeyspaceArgs),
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
  latitude admin keyspace create events --split-at g --split-at n --split-at t";

/// The arguments of `latitude admin keyspace create`.
#[derive(Args, Debug)]
pub(crate) struct CreateKeyspaceArgs {
    /// The name: 1 to 64 letters, digits, '-', '_' and '.', starting with a letter
    #[arg(value_name = "NAME")]
    name: String,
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
    /// The preferred region for leaders: a region, `follow-load` (the region that sends the most strict
    /// requests) or `none`
    #[arg(long, value_name = "REGION")]
    prefer: Option<PlaceName>,
    /// Add a learner to a range in any region that reads it heavily, while the load lasts [default: true
    /// without --place]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    follow_readers: Option<bool>,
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
    /// The preferred region for leaders: a region, `follow-load` (the region that sends the most strict
    /// requests) or `none`
    #[arg(long, value_name = "REGION")]
    prefer: Option<PlaceName>,
    /// Add a learner to a range in any region that reads it heavily, while the load lasts
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    follow_readers: Option<bool>,
}

pub(super) async fn run(
    command: KeyspaceCommand,
    admin: &Admin,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    match command {
        KeyspaceCommand::Create(args) => {
            let keyspace = admin.create_keyspace(create_request(args)?).await?;
            print_all(&[keyspace], keyspaces_table, keyspace_json, output)?;
        }
        KeyspaceCommand::Set(args) => {
            let keyspace = admin.alter_keyspace(alter_request(args)?).await?;
            print_all(&[keyspace], keyspaces_table, keyspace_json, output)?;
        }
        KeyspaceCommand::List => {
            let keyspaces = admin.keyspaces().await?;
            print_all(&keyspaces, keyspaces_table, keyspace_json, output)?;
        }
        KeyspaceCommand::Drop { name, yes } => {
            // The node refuses to drop this one, so there is nothing to confirm.
            if !yes && name != "default" {
                let mut stdin = std::io::stdin().lock();
                let terminal = std::io::stdin().is_terminal() && std::io::stderr().is_terminal();
                let terminal = terminal.then_some(&mut stdin as &mut dyn BufRead);
                let warning = format!("This permanently deletes keyspace {name} and all its keys.");
                confirm(&warning, &name, terminal, output)?;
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
        ..Default::default()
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
        ..Default::default()
    })
}

/// Parses replicas per region. The keyword in `none` means an empty list.
fn placement(text: &str, none: &str) -> Result<Placement, Failure> {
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
    let settings = [
        (!keyspace.learners.is_empty())
            .then(|| format!("learners {}", regions(&keyspace.learners))),
        keyspace.log_only.then(|| "log only".to_string()),
        (!keyspace.prefer.is_empty()).then(|| format!("prefer {}", keyspace.prefer)),
        // Shown only if it differs from the default.
        (keyspace.follow_readers != keyspace.place.is_empty())
            .then(|| format!("follow readers: {}", yes(keyspace.follow_readers))),
    ];
    let settings: Vec<String> = settings.into_iter().flatten().collect();
    (!settings.is_empty()).then(|| format!("\n{}: {}", keyspace.name, settings.join(", ")))
}

fn regions(regions: &[RegionReplicas]) -> String {
    let region = |place: &RegionReplicas| format!("{}={}", place.region, place.replicas);
    match regions {
        [] => "-".to_string(),
        _ => regions.iter().map(region).collect::<Vec<_>>().join(","),
    }
}

/// A keyspace as JSON.
fn keyspace_json(keyspace: &KeyspaceStatus) -> Json {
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
mod tests {
    use clap::Parser;

    use super::*;
    use crate::commands::admin::{AdminArgs, AdminCommand};
    use crate::commands::{ClusterCommand, Command};
    use crate::grammar::Cli;

    fn request(line: &str) -> Result<CreateKeyspaceRequest, Failure> {
        match Cli::try_parse_from(line.split_whitespace()).unwrap().command {
            Command::Cluster(ClusterCommand::Admin(AdminArgs {
                command: AdminCommand::Keyspace(KeyspaceCommand::Create(args)),
                ..
            })) => create_request(args),
            other => panic!("{other:?} creates no keyspace"),
        }
    }

    #[test]
    fn omitted_flags_leave_the_defaults_to_the_cluster() {
        let request = request("latitude admin keyspace create users").unwrap();
        let expected = CreateKeyspaceRequest {
            name: "users".to_string(),
            r#type: ValueType::Register as i32,
            ..Default::default()
        };
        assert_eq!(request, expected);
    }

    #[test]
    fn create_flags_reach_the_request() {
        let request = request(
            "latitude admin keyspace create users --split-at g --split-at n --place eu=2,us=1 \
             --log-only --default-level strict --value-limit 2MiB",
        )
        .unwrap();
        assert_eq!(request.split_at, ["g", "n"]);
        assert_eq!(request.place[0], RegionReplicas { region: "eu".to_string(), replicas: 2 });
        assert_eq!(request.place[1], RegionReplicas { region: "us".to_string(), replicas: 1 });
        assert!(request.log_only);
        assert_eq!(request.default_level(), latitude_client::wire::Level::Strict);
        assert_eq!(request.value_len_max, 2 << 20);
    }

    #[test]
    fn set_changes_only_the_given_settings() {
        let alter = |line: &str| match Cli::try_parse_from(line.split_whitespace()).unwrap().command
        {
            Command::Cluster(ClusterCommand::Admin(AdminArgs {
                command: AdminCommand::Keyspace(KeyspaceCommand::Set(args)),
                ..
            })) => alter_request(args),
            other => panic!("{other:?} changes no keyspace"),
        };
        let request = alter("latitude admin keyspace set users --value-limit 2MiB").unwrap();
        let (name, value_len_max) = ("users".to_string(), 2 << 20);
        let expected = AlterKeyspaceRequest { name, value_len_max, ..Default::default() };
        assert_eq!(request, expected);
        let set = "latitude admin keyspace set users";
        let request = alter(&format!("{set} --place eu=2,us=1 --learners none")).unwrap();
        assert_eq!(request.place.unwrap().regions.len(), 2);
        assert_eq!(request.learners, Some(Placement::default()));
        assert_eq!(
            alter(&format!("{set} --place spread")).unwrap().place,
            Some(Placement::default())
        );
        assert!(alter(&format!("{set} --place eu")).is_err());
    }

    #[test]
    fn a_value_limit_that_does_not_fit_the_request_is_refused() {
        let error = request("latitude admin keyspace create users --value-limit 8GiB").unwrap_err();
        assert!(error.to_string().contains("8MiB"), "{error}");
    }

    #[test]
    fn a_keyspace_shows_its_placement_and_its_limit() {
        let keyspace = KeyspaceStatus {
            keyspace_id: 16,
            name: "users".to_string(),
            r#type: ValueType::Register as i32,
            ranges: 4,
            place: vec![
                RegionReplicas { region: "eu".to_string(), replicas: 2 },
                RegionReplicas { region: "us".to_string(), replicas: 1 },
            ],
            learners: vec![RegionReplicas { region: "ap".to_string(), replicas: 1 }],
            log_only: true,
            default_level: latitude_client::wire::Level::Strict as i32,
            value_len_max: 1 << 20,
            prefer: "us".to_string(),
            follow_readers: false,
            ..Default::default()
        };
        assert_eq!(
            keyspaces_table(std::slice::from_ref(&keyspace)),
            "\
KEYSPACE  ID   TYPE      RANGES  PLACE      LEVEL   VALUE LIMIT
users     k16  register  4       eu=2,us=1  strict  1MiB

users: learners ap=1, log only, prefer us"
        );
        assert_eq!(keyspace_json(&keyspace)["default_level"], "strict");
    }
}
