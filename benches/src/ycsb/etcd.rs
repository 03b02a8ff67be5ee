//! Sends YCSB requests to etcd, which stores a record as one value.

use latitude_client::Level;

use super::core::Kind;
use super::store::{Request, Response, Store};
use crate::connection::Failure;
use crate::peer::Etcd;

impl Store for Etcd {
    async fn perform(&self, request: Request) -> Result<Response, Failure> {
        let Request { kind, level, key, contents, count, .. } = request;
        let serializable = level != Level::Strict;
        let found = match kind {
            Kind::Read | Kind::ReadModifyWrite => self.get(&key, serializable).await?.is_some(),
            Kind::Scan => self.scan(&key, count, serializable).await? > 0,
            Kind::Update | Kind::Insert => true,
        };
        if matches!(kind, Kind::Update | Kind::Insert | Kind::ReadModifyWrite) {
            self.put(&key, contents).await?;
        }
        Ok(if found { Response::Done } else { Response::Absent })
    }
}
