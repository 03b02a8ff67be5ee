//! Fuzzes the decoding of messages from untrusted programs.

use bytes::Bytes;
use latitude_kit::fuzz::fuzz;
use latitude_types::{
    ClientId, Error, Key, KeySpan, LeaderHint, Level, MissingQuorum, NodeId, OperationId,
    OperationKind, RangeId, Reason, Timestamp, WriteTime, Writer,
};
use prost::Message;
use tonic::{Code, Status};

use crate::pb::v1;
use crate::{COMMANDS_MAX, Commands, FromWire, ToWire, error_from_status, status_from_error};

fn version(writer: Writer) -> WriteTime {
    WriteTime { time: Timestamp::from_ms(9), writer, sequence: 3 }
}

fn commands() -> Commands {
    use v1::command::Operation;
    let key = Bytes::from_static(b"k");
    let expected = version(Writer::Client(ClientId([7; 16]))).to_wire();
    let scan = v1::Scan { start: key.clone(), end: Some("l".into()), ..v1::Scan::default() };
    let swap = v1::CompareAndSet {
        key: key.clone(),
        expected: Some(v1::compare_and_set::Expected::Version(expected)),
        new_value: Some("v".into()),
    };
    let id =
        v1::OperationId { birth: 5, client: vec![7; 16].into(), sequence: 2, answered_below: 1 };
    let delete = v1::Delete { key: key.clone(), ..v1::Delete::default() };
    let transact = v1::Transact {
        conditions: vec![v1::Condition { key: key.clone(), expected: None }],
        writes: vec![v1::TransactWrite {
            ttl_ms: Some(7),
            operation: Some(v1::transact_write::Operation::Delete(delete)),
        }],
    };
    let operations = [
        Operation::GetMany(v1::GetMany { keys: vec![key.clone(); 2] }),
        Operation::Get(v1::Get { key }),
        Operation::Scan(scan),
        Operation::CompareAndSet(swap),
        Operation::Transact(transact),
    ];
    let command = |operation| v1::Command {
        keyspace: "things".into(),
        level: Level::Causal.to_wire(),
        id: Some(id.clone()),
        operation: Some(operation),
        ..v1::Command::default()
    };
    Commands { commands: operations.into_iter().map(command).collect(), report_progress: true }
}

/// Parses the fields of a command, as a node does.
fn convert(command: &v1::Command) -> Result<(), Error> {
    use v1::command::Operation;
    Option::<Level>::from_wire(command.level)?;
    if let Some(id) = &command.id {
        let read = OperationId::from_wire((id, OperationKind::Local))?;
        assert!(read.sequence > 0);
    }
    match &command.operation {
        Some(Operation::Get(get)) => {
            Key::from_wire(&get.key)?;
        }
        Some(Operation::Scan(scan)) => {
            KeySpan::from_wire((&scan.start, scan.end.as_ref()))?;
        }
        Some(Operation::CompareAndSet(swap)) => {
            if let Some(v1::compare_and_set::Expected::Version(wire)) = &swap.expected {
                assert_eq!(WriteTime::from_wire(wire)?.to_wire(), *wire);
            }
        }
        _ => {}
    }
    Ok(())
}

#[test]
fn frames_of_commands() {
    fuzz([commands().encode_to_vec()], |bytes| {
        let Ok(read) = Commands::decode(bytes) else { return false };
        assert!(read.commands.len() <= COMMANDS_MAX + 1);
        assert_eq!(Commands::decode(&read.encode_to_vec()[..]), Ok(read.clone()));
        read.commands.iter().all(|command| convert(command).is_ok())
    });
}

#[test]
fn errors_in_the_details_of_a_status() {
    let error = Error {
        leader: Some(LeaderHint { range: RangeId(7), node: NodeId(2) }),
        missing_quorum: Some(MissingQuorum {
            range: RangeId(7),
            needed: 2,
            silent: vec![NodeId(1), NodeId(3)],
        }),
        ..Error::unknown(Reason::NoQuorum, "two of three do not answer")
    };
    fuzz([status_from_error(&error).details()], |details| {
        let status =
            Status::with_details(Code::Aborted, "a proxy", Bytes::copy_from_slice(details));
        let read = error_from_status(&status);
        let again = error_from_status(&status_from_error(&read));
        assert_eq!((again.reason, again.outcome), (read.reason, read.outcome));
        !read.message.contains("a proxy")
    });
}

#[test]
fn credentials() {
    use crate::Credentials;
    let password = Credentials::Password { user: "ada".into(), password: "a:b ü".into() };
    fuzz([password.to_header(), "Bearer lat_00ff".to_string()], |bytes| {
        let Some(read) = Credentials::from_header(bytes) else { return false };
        assert_eq!(Credentials::from_header(read.to_header().as_bytes()), Some(read));
        true
    });
}
