//! A connection to one of the databases that YCSB can measure.

use latitude_client::Keyspace;

use super::latitude::{Latitude, RecordType};
use super::store::{Request, Response, Store};
use crate::peer::Etcd;
use crate::service::Failure;

/// A connection that several clients share.
pub(super) enum Connection {
    Latitude(Keyspace),
    Etcd(Etcd),
}

/// A client on a [`Connection`].
pub(super) enum Client {
    Latitude(Box<Latitude>),
    Etcd(Etcd),
}

impl Connection {
    /// Creates a client. The arguments apply only to Latitude.
    pub(super) fn client(&self, record_type: RecordType, in_session: bool) -> Client {
        match self {
            Self::Latitude(keyspace) => {
                Client::Latitude(Box::new(Latitude::new(keyspace, record_type, in_session)))
            }
            Self::Etcd(etcd) => Client::Etcd(etcd.clone()),
        }
    }
}

impl Store for Client {
    async fn perform(&self, request: Request) -> Result<Response, Failure> {
        match self {
            Self::Latitude(latitude) => latitude.perform(request).await,
            Self::Etcd(etcd) => etcd.perform(request).await,
        }
    }
}
