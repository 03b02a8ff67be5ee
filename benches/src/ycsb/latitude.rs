//! Sends YCSB requests to Latitude, which stores a record as a register or as a map.

use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use latitude_client::wire::{CreateKeyspaceRequest, ValueType};
use latitude_client::{Builder, Client, Keyspace, Level, Operation, Reason, Scan, Session};

use super::core::Kind;
use super::records::{FIELD_BYTES, FIELDS};
use super::store::{Request, Response, Store};
use crate::connection::Failure;

/// The request timeout: longer than any request takes under benchmark load.
const TIMEOUT: Duration = Duration::from_secs(30);
const FIELD_NAMES: [&str; FIELDS] = [
    "field0", "field1", "field2", "field3", "field4", "field5", "field6", "field7", "field8",
    "field9",
];

/// How a record of ten fields is stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RecordType {
    /// In a register, as one value of 1,000 bytes. An update writes all of them.
    Register,
    /// In a map with ten fields of 100 bytes. An update writes one field, an insert ten.
    Map,
}

impl RecordType {
    /// All record types.
    pub const ALL: [Self; 2] = [Self::Register, Self::Map];

    /// The name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Register => "register",
            Self::Map => "map",
        }
    }
}

/// A client of Latitude.
#[derive(Debug)]
pub(crate) struct Latitude {
    /// By level, in the order of [`Level::ALL`].
    by_level: [Keyspace; 4],
    record_type: RecordType,
}

impl Latitude {
    /// Creates a client that shares the connection of `keyspace`, but never its session.
    pub(crate) fn new(keyspace: &Keyspace, record_type: RecordType, in_session: bool) -> Self {
        let keyspace = match in_session {
            true => keyspace.clone().with_session(Session::new()),
            false => keyspace.clone().without_session(),
        };
        Self { by_level: Level::ALL.map(|level| keyspace.clone().with_level(level)), record_type }
    }

    fn at(&self, level: Level) -> &Keyspace {
        let index = Level::ALL.iter().position(|one| *one == level);
        &self.by_level[index.expect("Level::ALL has every level")]
    }

    async fn read(&self, request: &Request) -> latitude_client::Result<Response> {
        let keyspace = self.at(request.level);
        let found = match self.record_type {
            RecordType::Register => keyspace.get(request.key).await?.value.is_some(),
            RecordType::Map => !keyspace.fields(request.key).await?.value.is_empty(),
        };
        Ok(if found { Response::Done } else { Response::Absent })
    }

    async fn update(&self, request: Request) -> latitude_client::Result<()> {
        let (keyspace, key) = (self.at(request.level), request.key);
        match self.record_type {
            RecordType::Register => keyspace.put(key, request.contents).await.map(drop),
            RecordType::Map => {
                let begin = request.field * FIELD_BYTES;
                let value = request.contents.slice(begin..begin + FIELD_BYTES);
                keyspace.map_put(key, FIELD_NAMES[request.field], value).await.map(drop)
            }
        }
    }

    async fn insert(&self, request: Request) -> latitude_client::Result<()> {
        if self.record_type == RecordType::Register {
            return self.update(request).await;
        }
        let put = |(at, name): (usize, &&str)| {
            let value = request.contents.slice(at * FIELD_BYTES..(at + 1) * FIELD_BYTES);
            Operation::map_put(request.key, name, value)
        };
        let puts = FIELD_NAMES.iter().enumerate().map(put).collect();
        let done = self.at(request.level).batch(puts).await;
        done.into_iter().try_for_each(|one| one.map(drop))
    }

    async fn send(&self, request: Request) -> latitude_client::Result<Response> {
        match request.kind {
            Kind::Read => return self.read(&request).await,
            Kind::Update => self.update(request).await?,
            Kind::Insert => self.insert(request).await?,
            Kind::Scan => {
                // `~` sorts after all keys, which consist of letters and digits.
                let scan = Scan::span(request.key, b"~").limit(request.count);
                self.at(request.level).scan(scan).await?;
            }
            Kind::ReadModifyWrite => {
                let got = self.read(&request).await?;
                self.update(request).await?;
                return Ok(got);
            }
        }
        Ok(Response::Done)
    }
}

impl Store for Latitude {
    async fn perform(&self, request: Request) -> Result<Response, Failure> {
        Ok(self.send(request).await?)
    }
}

/// Creates a connection for clients in `region`.
pub(crate) fn connect(client: Builder, addresses: &[String], region: &str) -> Client {
    client.seeds(addresses).region(region).timeout(TIMEOUT).build()
}

/// Creates the keyspace if necessary.
///
/// # Errors
/// If it cannot be created, or exists with another type.
pub(crate) async fn prepare(
    client: &Client,
    name: &str,
    record_type: RecordType,
    ranges: u32,
) -> Result<()> {
    let wanted = match record_type {
        RecordType::Register => ValueType::Register,
        RecordType::Map => ValueType::Map,
    };
    let request = CreateKeyspaceRequest {
        name: name.to_string(),
        ranges,
        r#type: wanted.into(),
        ..Default::default()
    };
    match client.admin().create_keyspace(request).await {
        Ok(_) => return Ok(()),
        // A user without permission to create keyspaces can still use an existing one.
        Err(error) if matches!(error.reason, Reason::KeyspaceExists | Reason::PermissionDenied) => {
        }
        Err(error) => return Err(anyhow!("cannot create the keyspace: {error}")),
    }
    let keyspaces = client.admin().keyspaces().await.map_err(|error| anyhow!("{error}"))?;
    let found = keyspaces.iter().find(|keyspace| keyspace.name == name);
    let same = found.is_none_or(|found| found.r#type() == wanted);
    ensure!(
        same,
        "the keyspace {name} exists, but its type is not {}: choose another with --keyspace",
        record_type.name()
    );
    Ok(())
}
