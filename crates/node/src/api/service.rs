//! The doors of a node: gRPC for clients, operators and peers, and plain HTTP (`http.rs`), on one port.

mod limits;
mod operators;
mod peers;
mod stream;

use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderValue;
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE};
use axum::middleware::Next;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use latitude_rpc::pb::peer::peer_server::PeerServer;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::admin_server::AdminServer;
use latitude_rpc::pb::v1::latitude_server::{Latitude, LatitudeServer};
use latitude_rpc::pb::v1::limiter_server::LimiterServer;
use latitude_rpc::{
    COMMANDS_MAX, FILE_DESCRIPTOR_SET, FromWire, MESSAGE_LEN_MAX, error_from_status,
    status_from_error,
};
use latitude_types::{Error, Reason, Timestamp};
use prost::Message as _;
use tokio::time::timeout;
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

use crate::admin;
use crate::api::backpressure::{Held, HeldBody, Unsent};
use crate::api::connections::{Caller, Connection};
use crate::api::{http, readiness};
use crate::auth::access::{self, Principal};
use crate::auth::access_log;
use crate::auth::quota::Quota;
use crate::host::frames::{fitting, fitting_batch, refused};
use crate::kv::router;
use crate::shared::Shared;

/// The most bytes of a batch.
const BATCH_BYTES_MAX: usize = 16 << 20;

/// Everything a node answers.
pub(crate) fn routes(shared: &Arc<Shared>) -> Result<Routes, tonic_reflection::server::Error> {
    let services = Services { shared: Arc::clone(shared) };
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    // Many tools still ask in the older version's words.
    let (reflection, reflection_alpha) = (reflection().build_v1()?, reflection().build_v1alpha()?);
    let limit = MESSAGE_LEN_MAX;
    let latitude = LatitudeServer::new(services.clone())
        .max_decoding_message_size(limit)
        .max_encoding_message_size(limit);
    let peer = PeerServer::new(services.clone())
        .max_decoding_message_size(limit)
        .max_encoding_message_size(limit);
    let grpc = Routes::new(latitude)
        .add_service(LimiterServer::new(services.clone()))
        .add_service(AdminServer::new(services))
        .add_service(peer)
        .add_service(reflection)
        .add_service(reflection_alpha)
        .add_service(readiness::service(shared));
    let clock = shared.clock.clone();
    // The date of an answer is this node's clock's, like every other time it tells: the HTTP library would
    // take the system's, which a simulation cannot replay.
    let dated = axum::middleware::map_response(move |mut response: axum::response::Response| {
        let now = std::time::UNIX_EPOCH + Duration::from_micros(clock.hybrid().physical_us());
        if let Ok(date) = HeaderValue::try_from(httpdate::fmt_http_date(now)) {
            response.headers_mut().insert(axum::http::header::DATE, date);
        }
        async move { response }
    });
    let of_seats = Arc::clone(shared);
    let seated = axum::middleware::from_fn(move |request: axum::extract::Request, next: Next| {
        let shared = Arc::clone(&of_seats);
        async move {
            match has_left(&shared, request.uri().path()) {
                Some(error) => status(error).into_http(),
                None => on_its_connection(&shared, request, next).await,
            }
        }
    });
    let grpc = grpc.into_axum_router().layer(axum::middleware::map_response(tell_malformed));
    Ok(http::routes(grpc, shared).layer(dated).layer(seated).into())
}

/// Answers a request if it is allowed and its connection has a seat, and counts what waits to be sent on it.
async fn on_its_connection(
    shared: &Arc<Shared>,
    mut request: axum::extract::Request,
    next: Next,
) -> axum::response::Response {
    let Some(connection) = request.extensions().get::<Connection>().cloned() else {
        return status(Error::new(Reason::Internal, "the request has no connection")).into_http();
    };
    let path = request.uri().path();
    let credentials = request.headers().get(AUTHORIZATION).map(HeaderValue::as_bytes);
    let format = request.headers().get(CONTENT_TYPE);
    let is_grpc = format.is_some_and(|format| format.as_bytes().starts_with(b"application/grpc"));
    let principal = match access::check(shared, &connection, path, credentials).await {
        Ok(principal) => principal,
        // A newer client detects an older node by this code, whatever its rights are.
        Err(_) if is_grpc && !access::is_known_call(path) => {
            return Status::unimplemented("this node has no such method").into_http();
        }
        Err(error) => return http::refusal(&request, error),
    };
    // Without a seat an anonymous client gives way when the node is full.
    let caller = if principal.is_anonymous() { Caller::Other } else { caller(path) };
    if let Err(error) = shared.connections.seat(&connection, caller) {
        return status(error).into_http();
    }
    let quota = Quota::of(shared, &principal);
    request.extensions_mut().insert(principal.clone());
    let uri = request.uri().clone();
    let mut response = next.run(request).await;
    let failed = Status::from_header_map(response.headers())
        .filter(|status| status.code() != tonic::Code::Ok);
    access_log::call(
        shared,
        &principal,
        uri.path(),
        failed.as_ref().map(error_from_status).as_ref(),
    );
    if let Some(quota) = quota {
        quota.tell(shared, response.headers_mut());
    }
    let held = response.extensions_mut().remove::<Arc<Held>>();
    let unsent = Arc::clone(connection.unsent());
    response.map(|body| axum::body::Body::new(HeldBody::new(body, unsent, held)))
}

/// The error of a request to a node that has left the cluster: what it knows is old. It still says how it is itself.
fn has_left(shared: &Shared, path: &str) -> Option<Error> {
    let is_for_cluster = path.starts_with("/latitude.v1.") && !path.ends_with("/Status");
    let own = shared.node().ok().filter(|_| is_for_cluster)?;
    let message = format!("{own} has left the cluster: ask another node");
    let has_left = shared.catalog.current().is_gone(own);
    has_left.then(|| Error::new(Reason::ShuttingDown, message))
}

/// Who asks for a path.
fn caller(path: &str) -> Caller {
    let service = path.trim_start_matches('/').split('/').next();
    if service == Some(PeerServer::<Services>::NAME) {
        Caller::Peer
    } else if service == Some(LatitudeServer::<Services>::NAME)
        || service == Some(LimiterServer::<Services>::NAME)
    {
        Caller::Client
    } else {
        Caller::Other
    }
}

/// How the gRPC library says that bytes are not the message they should be.
const UNDECODABLE: &str = "failed to decode Protobuf message";

/// The error of bytes that are not the message they should be, if that is what the status is about.
fn malformed(status: &Status) -> Option<Status> {
    let why = status.message().strip_prefix(UNDECODABLE)?;
    let message = format!(
        "the request is not a message of this service{why}: make it from the files in /proto"
    );
    Some(status_from_error(&Error::new(Reason::Malformed, message)))
}

/// The library answers such bytes before any of ours sees them, as a fault of the server's.
async fn tell_malformed(response: axum::response::Response) -> axum::response::Response {
    match Status::from_header_map(response.headers()).as_ref().and_then(malformed) {
        Some(status) => status.into_http(),
        None => response,
    }
}

#[derive(Clone)]
struct Services {
    shared: Arc<Shared>,
}

fn status(error: Error) -> Status {
    status_from_error(&error)
}

/// The deadline of a unary call.
fn grpc_timeout<T>(request: &Request<T>) -> Option<Duration> {
    parse_timeout(request.metadata().get("grpc-timeout")?.to_str().ok()?)
}

/// A deadline as gRPC carries it: at most eight digits and a unit. Anything else is no deadline, as for the gRPC
/// library.
pub(crate) fn parse_timeout(text: &str) -> Option<Duration> {
    const DIGITS_MAX: usize = 8;
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    // A sign would parse.
    if digits.len() > DIGITS_MAX || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let amount: u64 = digits.parse().ok()?;
    match unit {
        "H" => Some(Duration::from_secs(amount * 3600)),
        "M" => Some(Duration::from_secs(amount * 60)),
        "S" => Some(Duration::from_secs(amount)),
        "m" => Some(Duration::from_millis(amount)),
        "u" => Some(Duration::from_micros(amount)),
        "n" => Some(Duration::from_nanos(amount)),
        _ => None,
    }
}

/// A command waits no longer than the call that carries it, so that the error that says why is there
/// before gRPC gives up.
fn limit_timeout(command: &mut v1::Command, call: Option<Duration>) -> Result<(), Error> {
    let Some(call) = call else { return Ok(()) };
    let ms = call.as_millis().min(u128::from(u32::MAX)) as u32;
    if ms == 0 {
        return Err(Error::new(
            Reason::DeadlinePast,
            "the deadline had passed when the request arrived: allow more",
        ));
    }
    if command.timeout_ms == 0 || command.timeout_ms > ms {
        command.timeout_ms = ms;
    }
    Ok(())
}

/// A reply as the answer of a unary call.
fn unary((reply, held): Answered) -> Result<Response<v1::Reply>, Status> {
    match &reply.result {
        Some(v1::reply::Result::Error(error)) => {
            Err(status(Error::from_wire(error.clone()).map_err(status)?))
        }
        _ => Ok(holding(reply, held)),
    }
}

/// An answer for which room is held until its bytes are.
fn holding<T>(message: T, held: Held) -> Response<T> {
    let mut response = Response::new(message);
    response.extensions_mut().insert(Arc::new(held));
    response
}

/// What waits to be sent on a request's connection.
fn unsent<T>(request: &Request<T>) -> Result<Arc<Unsent>, Status> {
    let connection = request.extensions().get::<Connection>();
    connection
        .map(|connection| Arc::clone(connection.unsent()))
        .ok_or_else(|| Status::internal("no connection"))
}

/// Who a request is from.
fn principal<T>(request: &Request<T>) -> Result<Principal, Status> {
    request
        .extensions()
        .get::<Principal>()
        .cloned()
        .ok_or_else(|| Status::internal("no connection"))
}

/// Waits for room for the answer to a command, for half of its time at most: with the rest it is served.
async fn room(
    shared: &Shared,
    unsent: &Arc<Unsent>,
    command: &mut v1::Command,
) -> Result<Held, Error> {
    if let Some(held) = unsent.reserve(command) {
        return Ok(held);
    }
    let patience = match command.timeout_ms {
        0 => shared.config.limits.default_timeout,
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
    let held = timeout(patience, reserved).await.map_err(|_| no_room())?;
    command.timeout_ms = (patience.as_millis() as u32).max(1);
    Ok(held)
}

fn no_room() -> Error {
    let message = "as much waits to be sent as this node holds: read the answers, then ask again";
    Error::new(Reason::TooManyRequests, message).retry_after(Duration::from_millis(100))
}

#[tonic::async_trait]
impl Latitude for Services {
    async fn execute(&self, request: Request<v1::Command>) -> Result<Response<v1::Reply>, Status> {
        let (deadline, unsent) = (grpc_timeout(&request), unsent(&request)?);
        let principal = principal(&request)?;
        let mut command = request.into_inner();
        command.tag = 0;
        limit_timeout(&mut command, deadline).map_err(status)?;
        let held = room(&self.shared, &unsent, &mut command).await.map_err(status)?;
        unary(execute(&self.shared, &principal, command, held).await)
    }

    async fn batch(
        &self,
        request: Request<v1::BatchRequest>,
    ) -> Result<Response<v1::BatchReply>, Status> {
        let (deadline, unsent) = (grpc_timeout(&request), unsent(&request)?);
        let principal = principal(&request)?;
        let mut batch = request.into_inner();
        for command in &mut batch.commands {
            limit_timeout(command, deadline).map_err(status)?;
        }
        if batch.commands.len() > COMMANDS_MAX {
            return Err(too_many_commands("batch"));
        }
        let bytes = batch.encoded_len();
        if bytes > BATCH_BYTES_MAX {
            let message = format!(
                "the batch has {bytes} bytes, and {BATCH_BYTES_MAX} are taken at once: send several"
            );
            return Err(status(Error::new(Reason::BatchTooLarge, message)));
        }
        // None waits for room: it would wait for the others, and they for it.
        let answers = batch
            .commands
            .into_iter()
            .map(|command| execute(&self.shared, &principal, command, unsent.hold(0)));
        let (replies, held): (Vec<_>, Vec<_>) =
            futures::future::join_all(answers).await.into_iter().unzip();
        let reply = v1::BatchReply { replies: fitting_batch(replies) };
        drop(held);
        let held = unsent.hold(reply.encoded_len());
        Ok(holding(reply, held))
    }

    type StreamStream = BoxStream<'static, Result<v1::ReplyFrame, Status>>;

    async fn stream(
        &self,
        request: Request<Streaming<v1::CommandFrame>>,
    ) -> Result<Response<Self::StreamStream>, Status> {
        let (unsent, principal) = (unsent(&request)?, principal(&request)?);
        let replies =
            stream::open(Arc::clone(&self.shared), principal, unsent, request.into_inner());
        Ok(Response::new(replies.boxed()))
    }

    async fn hello(
        &self,
        _request: Request<v1::HelloRequest>,
    ) -> Result<Response<v1::HelloReply>, Status> {
        let shared = &self.shared;
        let membership = shared.membership();
        let not_serving = shared.not_serving();
        // A client names its writes by this clock: none is better than one that may be wrong.
        let clock = match not_serving {
            None => shared.clock.now().await.map_err(status)?,
            Some(_) => Timestamp::ZERO,
        };
        Ok(Response::new(v1::HelloReply {
            cluster_id: membership
                .as_ref()
                .map_or_else(Bytes::new, |m| Bytes::copy_from_slice(&m.cluster.id.0)),
            cluster_incarnation: membership.as_ref().map_or(0, |m| m.cluster.incarnation),
            node: membership.map_or(0, |m| m.node.0),
            region: shared.config.region.clone(),
            zone: shared.config.zone.clone(),
            clock: clock.0,
            version: env!("CARGO_PKG_VERSION").to_string(),
            not_serving: not_serving.unwrap_or_default(),
        }))
    }

    async fn locate(
        &self,
        request: Request<v1::LocateRequest>,
    ) -> Result<Response<v1::LocateReply>, Status> {
        let principal = principal(&request)?;
        self.shared.begun().await;
        admin::locate(&self.shared, &principal, request.into_inner())
            .await
            .map(Response::new)
            .map_err(status)
    }
}

/// A reply, and the room for it.
type Answered = (v1::Reply, Held);

/// Does what a command says; its reply is one that a message can carry, and the node can hold.
async fn execute(
    shared: &Arc<Shared>,
    principal: &Principal,
    mut command: v1::Command,
    held: Held,
) -> Answered {
    shared.begun().await;
    let reply = fitting(router::execute(shared, principal, &mut command).await);
    match held.settled(&reply) {
        Ok(held) => (reply, held),
        Err(held) => (refused(&reply, &no_room()), held),
    }
}

/// Their number is not known: they are not all decoded.
fn too_many_commands(of: &str) -> Status {
    let message = format!(
        "the {of} has more than the {COMMANDS_MAX} commands that are taken at once: send several"
    );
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
