//! What an operator does.

mod nodes;
mod origins;
mod plan;
mod status;
mod users;

use std::io::{BufRead, IsTerminal};

use bytes::Bytes;
use futures::StreamExt;
use latitude_client::wire::{
    AlterKeyspaceRequest, AuditVerdict, CreateKeyspaceRequest, OriginState, Placement,
    RegionReplicas, ValueType,
};
use latitude_client::{Admin, Client};
use latitude_rpc::ToWire;
use latitude_types::{NodeId, RangeId};
use serde_json::{Value as Json, json};

use super::Context;
use crate::address::by_region;
use crate::args::{
    AdminArgs, AdminCommand, AuditArgs, CreateKeyspaceArgs, KeyspaceCommand, MoveReplicaArgs,
    RangeCommand, RebalancerCommand, SetKeyspaceArgs, ValueTypeArg,
};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::{Format, Output};
use crate::render;
use crate::text;
use crate::units::ByteCount;

/// The note for a cluster in which no replica moves by itself.
const PAUSED: &str = "the rebalancer is paused: `latitude admin rebalancer resume`";
/// Ranges audited at the same time.
const AUDITS_AT_ONCE: usize = 4;

pub(super) async fn run(
    args: AdminArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let client = context.client(&args.connect)?;
    let admin = client.admin();
    match args.command {
        AdminCommand::Status { wait } => {
            return status::run(&client, &args.connect, wait, output).await;
        }
        AdminCommand::Nodes => {
            let nodes = admin.nodes().await?;
            print_all(&nodes, render::nodes, render::node_json, output)?;
        }
        AdminCommand::Ranges { keyspace } => {
            let ranges = admin.ranges(keyspace.as_deref().unwrap_or_default()).await?;
            print_all(&ranges, render::ranges, render::range_json, output)?;
        }
        AdminCommand::Deltas { keyspace } => {
            return deltas(&client, &keyspace.unwrap_or_default(), output).await;
        }
        AdminCommand::Audit(args) => return audit(args, &admin, output).await,
        AdminCommand::Origins { keyspace } => {
            let rows = origins::list(&client, &keyspace.unwrap_or_default(), output).await?;
            print_all(&rows, render::origins, render::origin_json, output)?;
        }
        AdminCommand::Seal(args) => {
            return origins::set(&client, OriginState::Sealed, args, output).await;
        }
        AdminCommand::Admit(args) => {
            return origins::set(&client, OriginState::Active, args, output).await;
        }
        AdminCommand::Keyspace(command) => run_keyspace(command, &admin, output).await?,
        AdminCommand::User(command) => users::run_user(command, &admin, context, output).await?,
        AdminCommand::Role(command) => users::run_role(command, &admin, output).await?,
        AdminCommand::Moves => {
            let reply = admin.moves().await?;
            if output.format() == Format::Text && reply.paused {
                output.note(PAUSED)?;
            }
            if output.format() == Format::Text && reply.moves.is_empty() {
                output.note("no replica has moved yet")?;
                return Ok(Exit::Success);
            }
            match output.format() {
                Format::Text => output.line(&render::moves(&reply))?,
                Format::Json => {
                    reply.moves.iter().try_for_each(|of| output.json(&render::move_json(of)))?;
                }
            }
        }
        AdminCommand::Hot { keyspace, limit } => {
            let mut load = admin.load(&keyspace.unwrap_or_default(), limit).await?;
            load.ranges.retain(|range| !range.regions.is_empty());
            for silent in load.nodes.iter().filter(|node| !node.answered) {
                output
                    .note(&format!("n{} does not answer: its load is not counted", silent.node))?;
            }
            match output.format() {
                Format::Text if load.ranges.is_empty() => output.note("no range has load")?,
                Format::Text => output.line(&render::hot(&load))?,
                Format::Json => output.json(&render::hot_json(&load))?,
            }
        }
        AdminCommand::ExplainRange { range } => {
            let reply = admin.explain_range(range).await?;
            match output.format() {
                Format::Text => output.line(&render::explanation(&reply))?,
                Format::Json => output.json(&render::explanation_json(&reply))?,
            }
        }
        AdminCommand::Plan(args) => plan::run(args, &admin, output).await?,
        AdminCommand::Node(command) => return nodes::run(command, &client, output).await,
        AdminCommand::Rebalancer(command) => {
            let paused = command == RebalancerCommand::Pause;
            admin.pause_rebalancer(paused).await?;
            let state = if paused { "paused" } else { "on" };
            match output.format() {
                Format::Text => output.line(&format!("The rebalancer is {state}."))?,
                Format::Json => output.json(&json!({ "paused": paused }))?,
            }
        }
        AdminCommand::Range(RangeCommand::CancelMove { range }) => {
            admin.cancel_move(range).await?;
            match output.format() {
                Format::Text => output.line(&format!("The move of {range} is taken back."))?,
                Format::Json => output.json(&json!({ "range": range, "cancelled": true }))?,
            }
        }
        AdminCommand::Range(RangeCommand::Split { key, keyspace, hex }) => {
            // The commands beside this one take a range, and a split cannot be undone.
            if !hex && key.starts_with('r') && text::parse_range(&key).is_ok() {
                let hex = text::to_hex(key.as_bytes());
                return Err(Failure::Usage(format!(
                    "{key} looks like a range: name a key in it, or `--hex {hex}` for the key {key:?}"
                )));
            }
            let split = admin.split_range(&keyspace, text::key(&key, hex)?).await?;
            let (left, right) = (split.left_range_id, split.right_range_id);
            match output.format() {
                Format::Json => output
                    .json(&json!({ "left": left, "right": right, "created": split.created }))?,
                Format::Text if split.created => output.line(&format!(
                    "r{left} of {keyspace} is split: r{right} begins at {key:?}."
                ))?,
                Format::Text => output.line(&format!("r{right} begins at {key:?} already."))?,
            }
        }
        AdminCommand::Range(RangeCommand::Move(args)) | AdminCommand::MoveReplica(args) => {
            return move_replica(args, &admin, output).await;
        }
        AdminCommand::Range(RangeCommand::TransferLeader { range, to_node })
        | AdminCommand::TransferLeader { range, to_node } => {
            admin.transfer_leader(range, to_node).await?;
            match output.format() {
                Format::Text => output.line(&format!("{to_node} is to lead {range}."))?,
                Format::Json => output.json(&json!({ "range": range, "to_node": to_node }))?,
            }
        }
    }
    Ok(Exit::Success)
}

async fn move_replica(
    args: MoveReplicaArgs,
    admin: &Admin,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let MoveReplicaArgs { range, from_node: from, to_node: to, wait } = args;
    let moved = admin.move_replica(range, from, to, wait).await?;
    match output.format() {
        Format::Json => output.json(&json!({
            "range": range,
            "from_node": from,
            "to_node": to,
            "done": moved.done,
            "waits_for": moved.waits_for,
        }))?,
        Format::Text if moved.done => {
            output.line(&format!("The replica of {range} has moved from {from} to {to}."))?;
        }
        Format::Text => output.line(&format!(
            "The replica of {range} is moving from {from} to {to}, and not there yet: {}.",
            moved.waits_for
        ))?,
    }
    Ok(if moved.done { Exit::Success } else { Exit::Unavailable })
}

/// What each node holds: none sees all of it.
async fn deltas(client: &Client, keyspace: &str, output: &mut Output<'_>) -> Result<Exit, Failure> {
    let mut rows = Vec::new();
    let mut exit = Exit::Success;
    for node in client.admin().nodes().await? {
        match client.deltas_at(&node.address, keyspace).await {
            Ok(reply) => rows.extend(reply.deltas.into_iter().map(|of| (NodeId(reply.node), of))),
            Err(error) => {
                // What the others hold is worth as much as without it.
                exit = Exit::Unavailable;
                output.error_line(&format!("{} cannot be asked: {error}", NodeId(node.node)))?;
            }
        }
    }
    rows.sort_by_key(|(node, of)| (of.range_id, of.origin, *node));
    if rows.is_empty() && exit == Exit::Success && output.format() == Format::Text {
        output.note("every local write is in the log")?;
        return Ok(exit);
    }
    print_all(&rows, render::deltas, render::deltas_json, output)?;
    Ok(exit)
}

/// Audits ranges, some at a time, and prints each as it is known, in order.
async fn audit(args: AuditArgs, admin: &Admin, output: &mut Output<'_>) -> Result<Exit, Failure> {
    let AuditArgs { keyspace, range: only, wait } = args;
    let ranges = match only {
        Some(range) => vec![range],
        None => {
            let ranges = admin.ranges(keyspace.as_deref().unwrap_or_default()).await?;
            ranges.into_iter().map(|range| RangeId(range.range_id)).collect()
        }
    };
    let audits = ranges.into_iter().map(|range| async move {
        let found = admin.audit(range, Some(wait)).await;
        (range, found)
    });
    let mut audits = futures::stream::iter(audits).buffered(AUDITS_AT_ONCE);
    let mut exit = Exit::Success;
    while let Some((range, found)) = audits.next().await {
        match found {
            Ok(found) => {
                exit = worse(exit, of_verdict(found.verdict()));
                match output.format() {
                    Format::Text => output.line(&render::audit(&found))?,
                    Format::Json => output.json(&render::audit_json(&found))?,
                }
            }
            Err(error) if only.is_some() => return Err(error.into()),
            Err(error) => {
                // What the other ranges hold is worth as much without it.
                exit = worse(exit, Exit::of(&error));
                output.error_line(&format!("{range} is not audited: {error}"))?;
            }
        }
    }
    Ok(exit)
}

/// What a script must know of an audit.
fn of_verdict(verdict: AuditVerdict) -> Exit {
    match verdict {
        AuditVerdict::Equal => Exit::Success,
        AuditVerdict::Differs => Exit::No,
        AuditVerdict::Incomplete | AuditVerdict::Unspecified => Exit::Unavailable,
    }
}

/// Of two ranges' exits the one to be told: that replicas differ before that something was not looked at.
fn worse(one: Exit, other: Exit) -> Exit {
    match (one, other) {
        (Exit::No, _) | (_, Exit::No) => Exit::No,
        (Exit::Success, other) => other,
        (one, _) => one,
    }
}

async fn run_keyspace(
    command: KeyspaceCommand,
    admin: &Admin,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    match command {
        KeyspaceCommand::Create(args) => {
            let keyspace = admin.create_keyspace(create_request(args)?).await?;
            print_all(&[keyspace], render::keyspaces, render::keyspace_json, output)
        }
        KeyspaceCommand::Set(args) => {
            let keyspace = admin.alter_keyspace(alter_request(args)?).await?;
            print_all(&[keyspace], render::keyspaces, render::keyspace_json, output)
        }
        KeyspaceCommand::List => {
            let keyspaces = admin.keyspaces().await?;
            print_all(&keyspaces, render::keyspaces, render::keyspace_json, output)
        }
        KeyspaceCommand::Drop { name, yes } => {
            // The node refuses to drop this one, so there is nothing to confirm.
            if !yes && name != "default" {
                let mut stdin = std::io::stdin().lock();
                let person = std::io::stdin().is_terminal() && std::io::stderr().is_terminal();
                let person = person.then_some(&mut stdin as &mut dyn BufRead);
                let what = format!("This removes keyspace {name} and all its keys, for good.");
                confirm(&what, &name, person, output)?;
            }
            let id = admin.drop_keyspace(&name).await?;
            match output.format() {
                Format::Text => output.line(&format!("Dropped keyspace {name} ({id})."))?,
                Format::Json => output.json(&json!({ "keyspace": name, "id": id }))?,
            }
            Ok(())
        }
    }
}

/// A table, or an object to a line.
fn print_all<T>(
    items: &[T],
    text: fn(&[T]) -> String,
    json: fn(&T) -> Json,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    match output.format() {
        Format::Text => output.line(&text(items))?,
        Format::Json => items.iter().try_for_each(|item| output.json(&json(item)))?,
    }
    Ok(())
}

/// A keyspace's replicas by region; `none` stands for no regions.
fn placement(text: &str, none: &str) -> Result<Placement, Failure> {
    let regions = text.split(',').filter(|_| text != none).map(|part| {
        let (region, replicas) = by_region::<u32>(part).map_err(Failure::Usage)?;
        Ok(RegionReplicas { region: region.into(), replicas })
    });
    Ok(Placement { regions: regions.collect::<Result<_, Failure>>()? })
}

fn value_len_max(limit: Option<ByteCount>) -> Result<u32, Failure> {
    u32::try_from(limit.map_or(0, |limit| limit.0))
        .map_err(|_| Failure::Usage("--value-limit is at most 8MiB".to_string()))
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
    })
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
    let place = |(region, replicas): (crate::address::PlaceName, u32)| RegionReplicas {
        region: region.into(),
        replicas,
    };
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
    })
}

/// Asks a person to type a name before something that cannot be undone; without a person, refuses.
fn confirm(
    what: &str,
    name: &str,
    person: Option<&mut dyn BufRead>,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let Some(person) = person else {
        return Err(Failure::Usage(format!("{what} To do it without being asked, say --yes")));
    };
    output.error_line(&format!("{what} Type {name} to go on:"))?;
    let mut typed = String::new();
    person.read_line(&mut typed)?;
    if typed.trim() != name {
        return Err(Failure::Usage(format!("{name} was not typed: nothing is changed")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Ask, Cli, Command};

    fn request(line: &str) -> Result<CreateKeyspaceRequest, Failure> {
        match Cli::try_parse_from(line.split_whitespace()).unwrap().command {
            Command::Ask(Ask::Admin(AdminArgs {
                command: AdminCommand::Keyspace(KeyspaceCommand::Create(args)),
                ..
            })) => create_request(args),
            other => panic!("{other:?} creates no keyspace"),
        }
    }

    fn asked(person: Option<&str>) -> (Result<(), Failure>, String) {
        let (mut out, mut err) = (Vec::new(), Vec::new());
        let mut output = Output::new(Format::Text, &mut out, &mut err);
        let mut typed = person.map(str::as_bytes);
        let typed = typed.as_mut().map(|typed| typed as &mut dyn BufRead);
        let confirmed = confirm("This removes users.", "users", typed, &mut output);
        (confirmed, String::from_utf8(err).unwrap())
    }

    #[test]
    fn that_replicas_differ_is_told_whatever_else_was_found() {
        let exits = |verdicts: &[AuditVerdict]| {
            verdicts.iter().map(|verdict| of_verdict(*verdict)).fold(Exit::Success, worse)
        };
        use AuditVerdict::{Differs, Equal, Incomplete};
        assert_eq!(exits(&[Equal, Equal]), Exit::Success);
        assert_eq!(exits(&[Equal, Incomplete, Equal]), Exit::Unavailable);
        assert_eq!(exits(&[Incomplete, Differs, Equal]), Exit::No);
        assert_eq!(exits(&[Differs, Incomplete]), Exit::No);
    }

    #[test]
    fn what_is_not_said_of_a_keyspace_is_left_to_the_cluster() {
        let request = request("latitude admin keyspace create users").unwrap();
        let expected = CreateKeyspaceRequest {
            name: "users".to_string(),
            r#type: ValueType::Register as i32,
            ..Default::default()
        };
        assert_eq!(request, expected);
    }

    #[test]
    fn everything_said_of_a_keyspace_is_asked_for() {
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
    fn only_what_is_said_of_a_keyspace_is_changed() {
        let alter = |line: &str| match Cli::try_parse_from(line.split_whitespace()).unwrap().command
        {
            Command::Ask(Ask::Admin(AdminArgs {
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
    fn a_script_cannot_drop_a_keyspace_by_accident() {
        let (confirmed, _) = asked(None);
        let error = confirmed.unwrap_err();
        assert_eq!(error.exit(), Exit::Refused);
        assert!(error.to_string().contains("--yes"), "{error}");
    }

    #[test]
    fn a_person_drops_a_keyspace_by_typing_its_name() {
        let (confirmed, text) = asked(Some("users\n"));
        assert!(confirmed.is_ok());
        assert!(text.contains("This removes users. Type users"), "{text}");
        assert!(asked(Some("user\n")).0.is_err());
        assert!(asked(Some("")).0.is_err());
    }
}
