//! Runs before every gRPC or HTTP handler: access check, connection slot, access log and accounting of the reply's bytes.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use axum::extract::{Request, State};
use axum::http::HeaderValue;
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE, DATE};
use axum::middleware::Next;
use axum::response::Response;
use latitude_rpc::pb::peer::peer_server::PeerServer;
use latitude_rpc::pb::v1::latitude_server::LatitudeServer;
use latitude_rpc::pb::v1::limiter_server::LimiterServer;
use latitude_rpc::{error_from_status, status_from_error};
use latitude_types::{Error, Reason};
use tonic::Status;
use tonic::server::NamedService;

use super::watch::WatchBody;
use super::{Services, status};
use crate::api::backpressure::{Held, HeldBody};
use crate::api::connections::{Caller, Connection};
use crate::api::http;
use crate::auth::quota::Quota;
use crate::auth::{access, access_log};
use crate::cluster::Cluster;
use crate::host::clock::Clock;

/// The outermost layer of every request.
pub(super) async fn guard(
    State(services): State<Arc<Services>>,
    request: Request,
    next: Next,
) -> Response {
    match has_left(&services.cluster, request.uri().path()) {
        Some(error) => status(error).into_http(),
        None => check_and_run(&services, request, next).await,
    }
}

/// Sets the `Date` header from the node's clock. The HTTP library would use the system's, which a simulation cannot
/// replay.
pub(super) async fn add_date(State(clock): State<Clock>, mut response: Response) -> Response {
    let now = UNIX_EPOCH + Duration::from_micros(clock.hybrid().physical_us());
    if let Ok(date) = HeaderValue::try_from(httpdate::fmt_http_date(now)) {
        response.headers_mut().insert(DATE, date);
    }
    response
}

/// Checks access, assigns a connection slot, runs the handler, and counts the response against the reply
/// budget.
pub(super) async fn check_and_run(
    services: &Services,
    mut request: Request,
    next: Next,
) -> Response {
    let Some(connection) = request.extensions().get::<Connection>().cloned() else {
        return status(Error::new(Reason::Internal, "the request has no connection")).into_http();
    };
    let path = access::call_of(request.uri().path());
    let credentials = request.headers().get(AUTHORIZATION).map(HeaderValue::as_bytes);
    let format = request.headers().get(CONTENT_TYPE);
    let is_grpc = format.is_some_and(|format| format.as_bytes().starts_with(b"application/grpc"));
    let principal =
        match access::check(&services.auth, connection.remote(), path, credentials).await {
            Ok(principal) => principal,
            // A newer client detects an older node by this code, whatever its rights are.
            Err(_) if is_grpc && !access::is_known_call(path) => {
                return Status::unimplemented("this node has no such method").into_http();
            }
            Err(error) => return http::refusal(&request, error),
        };
    // An anonymous client gets no slot, so it is evicted when the node is full.
    let caller = if principal.is_anonymous() { Caller::Other } else { caller(path) };
    if let Err(error) = services.connections.assign_slot(&connection, caller) {
        return http::refusal(&request, error);
    }
    let quota = Quota::of(&services.cluster, &principal);
    request.extensions_mut().insert(principal.clone());
    let uri = request.uri().clone();
    let mut response = next.run(request).await;
    let failed = Status::from_header_map(response.headers())
        .filter(|status| status.code() != tonic::Code::Ok);
    access_log::call(
        &services.auth,
        &principal,
        uri.path(),
        failed.as_ref().map(error_from_status).as_ref(),
    );
    if let Some(quota) = quota {
        quota.add_headers(&services.auth, response.headers_mut());
    }
    // A watch counts its frames itself.
    if let Some(body) = response.extensions_mut().remove().and_then(WatchBody::take) {
        return response.map(|_| body);
    }
    let held = response.extensions_mut().remove::<Arc<Held>>();
    let unsent = Arc::clone(connection.unsent());
    response.map(|body| axum::body::Body::new(HeldBody::new(body, unsent, held)))
}

/// The error for a request to a node that has left the cluster and so has stale state. `Status` still works.
pub(super) fn has_left(cluster: &Cluster, path: &str) -> Option<Error> {
    let is_for_cluster = path.starts_with("/latitude.v1.") && !path.ends_with("/Status");
    let own = cluster.node().ok().filter(|_| is_for_cluster)?;
    let message = format!("{own} has left the cluster: try another node");
    let has_left = cluster.catalog.current().is_gone(own);
    has_left.then(|| Error::new(Reason::ShuttingDown, message))
}

/// The kind of caller that uses a path.
fn caller(path: &str) -> Caller {
    let service = path.trim_start_matches('/').split('/').next();
    if service == Some(PeerServer::<Services>::NAME) {
        Caller::Peer
    } else if service == Some(LatitudeServer::<Services>::NAME)
        || service == Some(LimiterServer::<Services>::NAME)
        || path == latitude_http::ROOT
    {
        Caller::Client
    } else {
        Caller::Other
    }
}

/// The prefix of the gRPC library's decoding errors.
const UNDECODABLE: &str = "failed to decode Protobuf message";

/// Converts a decoding error of the gRPC library to `Malformed`. `None` for any other status.
pub(super) fn malformed(status: &Status) -> Option<Status> {
    let why = status.message().strip_prefix(UNDECODABLE)?;
    let message =
        format!("cannot decode the request{why}: generate the client from the files in /proto");
    Some(status_from_error(&Error::new(Reason::Malformed, message)))
}

/// Rewrites decoding errors. The library reports them as internal errors before any handler runs.
pub(super) async fn map_decode_error(response: Response) -> Response {
    match Status::from_header_map(response.headers()).as_ref().and_then(malformed) {
        Some(status) => status.into_http(),
        None => response,
    }
}
