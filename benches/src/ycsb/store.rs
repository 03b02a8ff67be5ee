//! The interface between the load generator and a database.

use std::future::Future;

use bytes::Bytes;
use latitude_client::Level;

use super::core::Kind;
use crate::connection::Failure;

/// A request for a record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Request {
    /// The operation.
    pub(crate) kind: Kind,
    /// The consistency level.
    pub(crate) level: Level,
    /// The record's key, or the start key of a scan.
    pub(crate) key: [u8; 16],
    /// New contents for all fields, concatenated; empty if nothing is written.
    pub(crate) contents: Bytes,
    /// The field that an update changes, if the database can write one field.
    pub(crate) field: usize,
    /// The number of records that a scan reads.
    pub(crate) count: usize,
}

/// The result of a successful request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Response {
    /// The operation completed.
    Done,
    /// The record to read does not exist.
    Absent,
}

/// A client of a database. The generator has one for each client that it simulates.
pub(crate) trait Store: Send + Sync + 'static {
    /// Executes a request.
    fn perform(&self, request: Request) -> impl Future<Output = Result<Response, Failure>> + Send;
}
