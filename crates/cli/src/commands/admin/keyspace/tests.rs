use clap::Parser;

use super::*;
use crate::commands::admin::AdminCommand;
use crate::commands::{ClusterCommand, Command};
use crate::grammar::Cli;

fn admin_command(line: &str) -> AdminCommand {
    match Cli::try_parse_from(line.split_whitespace()).unwrap().command {
        Command::Cluster(ClusterCommand::Admin(args)) => args.command,
        other => panic!("{other:?} is no admin command"),
    }
}

fn request(line: &str) -> Result<CreateKeyspaceRequest, Failure> {
    match admin_command(line) {
        AdminCommand::Keyspace(KeyspaceCommand::Create(args)) => create_request(args),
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
    let alter = |line: &str| match admin_command(line) {
        AdminCommand::Keyspace(KeyspaceCommand::Set(args)) => alter_request(args),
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
    assert_eq!(alter(&format!("{set} --place spread")).unwrap().place, Some(Placement::default()));
    assert!(alter(&format!("{set} --place eu")).is_err());
    let request = alter(&format!("{set} --ttl none --keep-deletes 2d")).unwrap();
    assert_eq!((request.default_ttl_ms, request.keep_deletes_ms), (Some(0), Some(172_800_000)));
}

#[test]
fn a_value_limit_that_does_not_fit_the_request_is_refused() {
    let error = request("latitude admin keyspace create users --value-limit 8GiB").unwrap_err();
    assert!(error.to_string().contains("8MiB"), "{error}");
}

#[test]
fn a_size_below_one_kibibyte_is_shown_in_bytes() {
    for (bytes, shown) in [(12, "size 12 B"), (1023, "size 1023 B"), (1024, "size 1 KiB")] {
        let keyspace = KeyspaceStatus { size_bytes: Some(bytes), ..Default::default() };
        let table = keyspaces_table(&[keyspace]);
        assert!(table.contains(shown), "{table}");
    }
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
