//! Sends operations to Latitude, or to a peer that gets the same load.

use std::{fmt, io};

use bytes::Bytes;
use latitude_client::{Error, Expected, Keyspace, Level, Role};
use tonic::Status;

use crate::peer::PeerClient;
use crate::request_options::RequestOptions;
use crate::workload::Step;

/// Why an operation failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Failure {
    /// A short name, which is the same for all failures of this kind.
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.reason, self.message)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self { reason: error.reason.name(), message: error.message }
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self { reason: status.code().description(), message: status.message().to_string() }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self { reason: "CONNECTION_BROKEN", message: error.to_string() }
    }
}

/// A connection to a database.
#[derive(Clone, Debug)]
pub(crate) enum Service {
    Latitude(Keyspace),
    Peer(PeerClient, RequestOptions),
}

impl Service {
    /// Creates a client on this connection with the given options. For peers, the only option that matters is
    /// whether reads are strict.
    pub(crate) fn client(&self, request_options: RequestOptions) -> Self {
        match self {
            Self::Latitude(keyspace) => Self::Latitude(request_options.client(keyspace)),
            Self::Peer(PeerClient::Redis(redis), _) => {
                Self::Peer(PeerClient::Redis(redis.new_client()), request_options)
            }
            Self::Peer(client, _) => Self::Peer(client.clone(), request_options),
        }
    }

    /// Runs the operation. Returns the role of the replica that served it, if the receipt has it.
    pub(crate) async fn execute(
        &self,
        step: Step,
        key: &[u8],
        value: Bytes,
    ) -> Result<Option<Role>, Failure> {
        match self {
            Self::Latitude(keyspace) => Ok(send(keyspace, step, key, value).await?),
            Self::Peer(client, request_options) => {
                send_to_peer(client, step, key, value, request_options.level == Level::Strict)
                    .await?;
                Ok(None)
            }
        }
    }
}

async fn send(
    keyspace: &Keyspace,
    step: Step,
    key: &[u8],
    value: Bytes,
) -> Result<Option<Role>, Error> {
    let receipt = match step {
        Step::Get => keyspace.get(key).await?.receipt,
        Step::Put => keyspace.put(key, value).await?.receipt,
        Step::Delete => keyspace.delete(key).await?.receipt,
        Step::CompareAndSet => {
            let expected = match keyspace.get(key).await?.value {
                Some(found) => Expected::Version(found.version),
                None => Expected::Absent,
            };
            keyspace.compare_and_set(key, expected, Some(value)).await?.receipt
        }
    };
    Ok(receipt.and_then(|receipt| receipt.role))
}

async fn send_to_peer(
    client: &PeerClient,
    step: Step,
    key: &[u8],
    value: Bytes,
    strict: bool,
) -> Result<(), Failure> {
    let found = match (client, step) {
        (PeerClient::Etcd(etcd), Step::Get) => etcd.get(key, !strict).await?.is_some(),
        (PeerClient::Redis(redis), Step::Get) => redis.get(key).await?.is_some(),
        (PeerClient::Etcd(etcd), Step::Put) => return Ok(etcd.put(key, value).await?),
        (PeerClient::Redis(redis), Step::Put) => return Ok(redis.put(key, &value).await?),
        (_, Step::Delete | Step::CompareAndSet) => {
            let message = "peers support only puts and gets".to_string();
            return Err(Failure { reason: "NOT_ASKED", message });
        }
    };
    if !found {
        // Every key was preloaded. A miss costs less than a hit, and would distort the results.
        let message = "a preloaded key is missing".to_string();
        return Err(Failure { reason: "KEY_MISSING", message });
    }
    Ok(())
}
