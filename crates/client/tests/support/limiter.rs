//! A rate limiter that replies to every request.

use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::limiter_server::Limiter;
use tonic::{Request, Response, Status};

pub(super) struct FakeLimiter;

#[tonic::async_trait]
impl Limiter for FakeLimiter {
    async fn take(&self, _: Request<v1::TakeRequest>) -> Result<Response<v1::TakeReply>, Status> {
        Ok(Response::new(v1::TakeReply::default()))
    }
}
