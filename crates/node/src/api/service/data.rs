//! The gRPC service for data: single commands, batches, streams and watches.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::latitude_server::Latitude;
use latitude_rpc::{COMMANDS_MAX, FromWire};
use latitude_types::{Error, Reason, Timestamp};
use prost::Message as _;
use tokio::time::{Instant, timeout};
use tonic::{Request, Response, Status, Streaming};

use super::{
    Services, batch, connection, holding, principal, slots, status, stream, unsent, watch,
};
use crate::admin::locate;
use crate::api::backpressure::{Held, Unsent};
use crate::api::gateway::Gateway;
use crate::api::http::parse_timeout;
use crate::auth::access::Principal;
use crate::host::Host;
use crate::host::frames::{fit_reply, refused};
use crate::host::metrics::shedding::Cause;

/// The maximum encoded size of a batch.
const BATCH_BYTES_MAX: usize = 16 << 20;

#[tonic::async_trait]
impl Latitude for Services {
    async fn execute(&self, request: Request<v1::Command>) -> Result<Response<v1::Reply>, Status> {
        let (deadline, unsent) = (grpc_timeout(&request), unsent(&request)?);
        let principal = principal(&request)?;
        let traceparent = traceparent_header(&request);
        let mut command = request.into_inner();
        set_default_traceparent(&mut command, &traceparent);
        command.tag = 0;
        limit_timeout(&mut command, deadline).map_err(status)?;
        let held = reserve_reply(&self.host, &unsent, &mut command).await.map_err(status)?;
        unary(execute(&self.gateway, &principal, command, held).await)
    }

    async fn batch(
        &self,
        request: Request<v1::BatchRequest>,
    ) -> Result<Response<v1::BatchReply>, Status> {
        let (deadline, unsent) = (grpc_timeout(&request), unsent(&request)?);
        let principal = principal(&request)?;
        let traceparent = traceparent_header(&request);
        let mut batch = request.into_inner();
        for command in &mut batch.commands {
            set_default_traceparent(command, &traceparent);
            limit_timeout(command, deadline).map_err(status)?;
        }
        if batch.commands.len() > COMMANDS_MAX {
            return Err(too_many_commands("batch"));
        }
        let bytes = batch.encoded_len();
        if bytes > BATCH_BYTES_MAX {
            let message = format!(
                "the batch has {bytes} bytes, and the limit is {BATCH_BYTES_MAX}: split it"
            );
            return Err(status(Error::new(Reason::BatchTooLarge, message)));
        }
        let (replies, held) =
            batch::execute(&self.gateway, &principal, &unsent, batch.commands, Instant::now())
                .await;
        Ok(holding(v1::BatchReply { replies }, held))
    }

    type StreamStream = BoxStream<'static, Result<v1::ReplyFrame, Status>>;

    async fn stream(
        &self,
        request: Request<Streaming<v1::CommandFrame>>,
    ) -> Result<Response<Self::StreamStream>, Status> {
        let (connection, principal) = (connection(&request)?.clone(), principal(&request)?);
        let replies =
            stream::open(Arc::clone(&self.gateway), principal, connection, request.into_inner());
        Ok(Response::new(replies.boxed()))
    }

    type WatchStream = watch::NoFrames;

    async fn watch(
        &self,
        request: Request<v1::WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        watch::open(self, request).await
    }

    async fn hello(
        &self,
        _request: Request<v1::HelloRequest>,
    ) -> Result<Response<v1::HelloReply>, Status> {
        let membership = self.cluster.membership();
        let not_serving = self.cluster.not_serving();
        // Clients derive write ids from this clock, so send zero if it may be wrong.
        let clock = match not_serving {
            None => self.host.clock.now().await.map_err(status)?,
            Some(_) => Timestamp::ZERO,
        };
        Ok(Response::new(v1::HelloReply {
            cluster_id: membership
                .as_ref()
                .map_or_else(Bytes::new, |m| Bytes::copy_from_slice(&m.cluster.id.0)),
            cluster_incarnation: membership.as_ref().map_or(0, |m| m.cluster.incarnation),
            node: membership.map_or(0, |m| m.node.0),
            region: self.host.config.region.clone(),
            zone: self.host.config.zone.clone(),
            clock: clock.0,
            version: env!("CARGO_PKG_VERSION").to_string(),
            not_serving: not_serving.unwrap_or_default(),
            feature_level: latitude_directory::LEVEL,
            session_slots: slots::SLOT_MAX,
            reachable_neighbours: self.cluster.reachable_neighbours().map(|node| node.0).collect(),
        }))
    }

    async fn locate(
        &self,
        request: Request<v1::LocateRequest>,
    ) -> Result<Response<v1::LocateReply>, Status> {
        let principal = principal(&request)?;
        let control = self.joined().await?;
        locate::locate(&control.replicas, &principal, request.into_inner())
            .await
            .map(Response::new)
            .map_err(status)
    }
}

/// A reply and its share of the reply budget.
pub(super) type HeldReply = (v1::Reply, Held);

/// Executes a command that has just arrived.
pub(super) fn execute(
    gateway: &Gateway,
    principal: &Principal,
    command: v1::Command,
    held: Held,
) -> impl Future<Output = HeldReply> {
    execute_since(gateway, principal, command, held, Instant::now())
}

/// Executes a command. A reply that exceeds the message limit or the reply budget becomes an error.
#[expect(
    clippy::manual_async_fn,
    reason = "the future of an async fn would hold the command twice"
)]
pub(super) fn execute_since(
    gateway: &Gateway,
    principal: &Principal,
    mut command: v1::Command,
    held: Held,
    arrived: Instant,
) -> impl Future<Output = HeldReply> {
    async move {
        let reply = fit_reply(gateway.execute(principal, &mut command, arrived).await);
        match held.resize_for(&reply) {
            Ok(held) => (reply, held),
            Err(held) => (refused(&reply, &shed_unread(&gateway.host)), held),
        }
    }
}

/// The deadline of a unary call.
fn grpc_timeout<T>(request: &Request<T>) -> Option<Duration> {
    parse_timeout(request.metadata().get("grpc-timeout")?.to_str().ok()?)
}

/// Caps a command's timeout at that of its call, so that the client gets a specific error before gRPC times
/// out.
fn limit_timeout(command: &mut v1::Command, call: Option<Duration>) -> Result<(), Error> {
    let Some(call) = call else { return Ok(()) };
    let ms = call.as_millis().min(u128::from(u32::MAX)) as u32;
    if ms == 0 {
        return Err(Error::new(
            Reason::DeadlinePast,
            "the deadline had passed when the request arrived: use a longer timeout",
        ));
    }
    if command.timeout_ms == 0 || command.timeout_ms > ms {
        command.timeout_ms = ms;
    }
    Ok(())
}

/// Converts a reply to the result of a unary call.
fn unary((reply, held): HeldReply) -> Result<Response<v1::Reply>, Status> {
    match &reply.result {
        Some(v1::reply::Result::Error(error)) => {
            Err(status(Error::from_wire(error.clone()).map_err(status)?))
        }
        _ => Ok(holding(reply, held)),
    }
}

/// Reserves memory for a command's reply. Waits for at most half of the timeout, and leaves the other half
/// for execution.
pub(super) async fn reserve_reply(
    host: &Host,
    unsent: &Arc<Unsent>,
    command: &mut v1::Command,
) -> Result<Held, Error> {
    if let Some(held) = unsent.reserve(command) {
        return Ok(held);
    }
    let wait_max = match command.timeout_ms {
        0 => host.config.limits.default_timeout,
        ms => Duration::from_millis(u64::from(ms)),
    } / 2;
    let reserved = async {
        loop {
            unsent.freed().await;
            if let Some(held) = unsent.reserve(command) {
                return held;
            }
        }
    };
    let held = timeout(wait_max, reserved).await.map_err(|_| shed_unread(host))?;
    command.timeout_ms = (wait_max.as_millis() as u32).max(1);
    Ok(held)
}

fn shed_unread(host: &Host) -> Error {
    host.metrics.shedding.count(Cause::UnreadReplies);
    let message = "too many unread replies: read them, then retry";
    Error::new(Reason::TooManyRequests, message).retry_after(Duration::from_millis(100))
}

/// The header that OpenTelemetry adds to a call, or an empty string. A long one is invalid, and is not copied.
fn traceparent_header<T>(request: &Request<T>) -> String {
    let header = request.metadata().get("traceparent").and_then(|value| value.to_str().ok());
    header.filter(|text| text.len() <= 128).unwrap_or_default().to_owned()
}

fn set_default_traceparent(command: &mut v1::Command, header: &str) {
    if command.traceparent.is_empty() {
        command.traceparent.push_str(header);
    }
}

/// The error has no count, because decoding stops at the limit.
pub(super) fn too_many_commands(of: &str) -> Status {
    let message = format!("the {of} has more than {COMMANDS_MAX} commands: split it");
    status(Error::new(Reason::BatchTooLarge, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node allocates and copies this for each command.
    #[test]
    fn the_future_of_a_command_stays_small() {
        fn size<A, B, C, D, F>(_: impl Fn(A, B, C, D) -> F) -> usize {
            size_of::<F>()
        }
        assert!(size(execute) <= 6 << 10, "{}", size(execute));
    }

    #[test]
    fn a_deadline_of_more_digits_than_grpc_allows_is_no_deadline() {
        let timeout = |text: &str| {
            let mut request = Request::new(());
            request.metadata_mut().insert("grpc-timeout", text.parse().unwrap());
            grpc_timeout(&request)
        };
        assert_eq!(timeout("5S"), Some(Duration::from_secs(5)));
        assert_eq!(timeout("250m"), Some(Duration::from_millis(250)));
        assert_eq!(timeout("99999999H"), Some(Duration::from_secs(99_999_999 * 3600)));
        for text in
            ["18446744073709551615H", "307445734561825861M", "100000000n", "+5S", "-5S", "S", "5"]
        {
            assert_eq!(timeout(text), None, "{text}");
        }
    }
}
