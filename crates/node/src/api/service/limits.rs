//! Rate limits for applications.

use std::sync::Arc;

use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::limiter_server::Limiter;
use latitude_types::{Allowance, Error, Key, KeySpan, Rate, Reason};
use tonic::{Request, Response, Status};

use super::{Services, principal, status};
use crate::auth::Auth;
use crate::auth::access::{self, Principal};
use crate::auth::limiter::{self, Limit, LimitKind};
use crate::auth::quota::Quota;
use crate::kv::lookup::{self, DEFAULT};
use crate::replica::Replicas;

/// Keys are short because they are kept in memory.
const KEY_LEN_MAX: usize = 256;

#[tonic::async_trait]
impl Limiter for Services {
    async fn take(
        &self,
        request: Request<v1::TakeRequest>,
    ) -> Result<Response<v1::TakeReply>, Status> {
        let control = self.joined().await?;
        let allowance =
            take(&self.auth, &control.replicas, &principal(&request)?, request.get_ref()).await;
        Ok(Response::new(allowance.map_err(status)?.into()))
    }
}

async fn take(
    auth: &Arc<Auth>,
    replicas: &Replicas,
    principal: &Principal,
    request: &v1::TakeRequest,
) -> Result<Allowance, Error> {
    if let Some(quota) = Quota::of(&replicas.cluster, principal) {
        quota.admit(auth, 1, request.key.len()).await?;
    }
    if request.key.len() > KEY_LEN_MAX {
        let message = format!("the key of a rate limit must have at most {KEY_LEN_MAX} bytes");
        return Err(Error::new(Reason::KeyTooLong, message));
    }
    let key = Key::new(&request.key)?;
    let (rate, tokens) = (Rate::try_from(request.rate.unwrap_or_default())?, request.tokens.max(1));
    if tokens > rate.burst() {
        let message =
            format!("cannot take {tokens} tokens from a bucket with a burst of {}", rate.burst());
        return Err(Error::new(Reason::ArgumentInvalid, message));
    }
    let keyspace = if request.keyspace.is_empty() { DEFAULT } else { &request.keyspace };
    access::check_limit(
        principal,
        keyspace,
        &KeySpan::of_key(&key),
        &replicas.cluster.catalog.current(),
    )?;
    let keyspace = lookup::keyspace(replicas, keyspace).await?;
    let name = [&keyspace.id.0.to_be_bytes(), key.as_bytes()].concat();
    limiter::take(auth, &Limit::new(LimitKind::Application, &name, rate), tokens).await
}
