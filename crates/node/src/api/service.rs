//! The doors of a node: gRPC for clients, operators and peers, and plain HTTP (`http.rs`), on one port.

mod data;
mod limits;
mod middleware;
mod operators;
mod peers;
mod stream;

use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderValue;
use axum::middleware::Next;
use latitude_rpc::pb::peer::peer_server::PeerServer;
use latitude_rpc::pb::v1::admin_server::AdminServer;
use latitude_rpc::pb::v1::latitude_server::LatitudeServer;
use latitude_rpc::pb::v1::limiter_server::LimiterServer;
use latitude_rpc::{FILE_DESCRIPTOR_SET, MESSAGE_LEN_MAX, status_from_error};
use latitude_types::Error;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use self::middleware::{has_left, on_its_connection, tell_malformed};
use crate::api::backpressure::{Held, Unsent};
use crate::api::connections::Connection;
use crate::api::{http, readiness};
use crate::auth::access::Principal;
use crate::shared::Shared;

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

#[derive(Clone)]
struct Services {
    shared: Arc<Shared>,
}

fn status(error: Error) -> Status {
    status_from_error(&error)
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
