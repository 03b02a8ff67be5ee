//! A client of one of the databases that YCSB can measure.

use super::latitude::{Latitude, RecordType};
use super::store::{Request, Response, Store};
use crate::connection::{Connection, Failure};
use crate::peer::Etcd;

/// A client on a [`Connection`].
pub(super) enum Client {
    Latitude(Box<Latitude>),
    Etcd(Etcd),
}

impl Client {
    /// The last two arguments apply only to Latitude.
    pub(super) fn new(connection: &Connection, record_type: RecordType, in_session: bool) -> Self {
        match connection {
            Connection::Latitude(keyspace) => {
                Self::Latitude(Box::new(Latitude::new(keyspace, record_type, in_session)))
            }
            peer => Self::Etcd(peer.etcd().clone()),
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
