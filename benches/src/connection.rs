//! Sends operations to Latitude, or to a peer that gets the same load.

use std::{fmt, io};

use bytes::Bytes;
use latitude_client::{Error, Expected, Keyspace, Level, Role};
use tonic::Status;

use crate::peer::{Etcd, Redis};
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

/// A connection to a database. Clones share it.
#[derive(Clone, Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "a run has one variant, so a box would only add a step"
)]
pub(crate) enum Connection {
    Latitude(Keyspace),
    Etcd(Etcd),
    Redis(Redis),
}

impl Connection {
    /// Creates a client on this connection. The options apply only to Latitude.
    pub(crate) fn client(&self, request_options: RequestOptions) -> Self {
        match self {
            Self::Latitude(keyspace) => Self::Latitude(request_options.client(keyspace)),
            Self::Etcd(_) => self.clone(),
            Self::Redis(redis) => Self::Redis(redis.new_client()),
        }
    }

    /// The peer in YCSB or in a scenario.
    pub(crate) fn etcd(&self) -> &Etcd {
        let Self::Etcd(etcd) = self else { unreachable!("the flags accept no other peer") };
        etcd
    }

    /// Runs the operation. `level` must be the client's. Returns the role of the replica that served it, if the
    /// receipt has it.
    pub(crate) async fn execute(
        &self,
        step: Step,
        key: &[u8],
        value: Bytes,
        level: Level,
    ) -> Result<Option<Role>, Failure> {
        let exists = match (self, step) {
            (Self::Latitude(keyspace), _) => return Ok(send(keyspace, step, key, value).await?),
            (Self::Etcd(etcd), Step::Get) => etcd.get(key, level != Level::Strict).await?.is_some(),
            (Self::Redis(redis), Step::Get) => redis.get(key).await?.is_some(),
            (Self::Etcd(etcd), Step::Put) => etcd.put(key, value).await.map(|()| true)?,
            (Self::Redis(redis), Step::Put) => redis.put(key, &value).await.map(|()| true)?,
            (_, Step::Delete | Step::CompareAndSet) => {
                let message = "peers support only puts and gets".to_string();
                return Err(Failure { reason: "NOT_ASKED", message });
            }
        };
        if !exists {
            // Every key was preloaded. A miss costs less than a hit, and would distort the results.
            let message = "a preloaded key is missing".to_string();
            return Err(Failure { reason: "KEY_MISSING", message });
        }
        Ok(None)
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
