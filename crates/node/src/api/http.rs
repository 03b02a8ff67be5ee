//! The plain HTTP endpoints on the gRPC port: `/healthz`, `/readyz` and `/metrics`.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{CONTENT_TYPE, WWW_AUTHENTICATE};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, Uri, Version};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use latitude_http::{ROOT, Refusal};
use latitude_rpc::status_from_error;
use latitude_types::{Error, Kind, Reason};
use tokio::time::timeout;

use crate::api::probes;
use crate::api::service::Services;
use crate::auth::access::CONSOLE;

const PATHS: [&str; 3] = ["/healthz", "/readyz", "/metrics"];
/// The gRPC library ends a call at its deadline without a reason. The node's own error comes this much
/// earlier.
const DEADLINE_MARGIN: Duration = Duration::from_millis(2);

/// Adds the HTTP endpoints to the gRPC routes.
pub(crate) fn routes(grpc: axum::Router, services: &Arc<Services>) -> axum::Router {
    let (alive, ready, counted) =
        (Arc::clone(services), Arc::clone(services), Arc::clone(services));
    grpc.layer(from_fn(enforce_deadline))
        .route("/healthz", get(move || std::future::ready(probes::healthz(&alive.host))))
        .route("/readyz", get(move |uri: Uri| probes::readyz(Arc::clone(&ready), uri)))
        .route("/metrics", get(move |head: Parts| probes::metrics(Arc::clone(&counted), head)))
        .layer(from_fn(reject_unknown))
}

/// The response to a denied request: a status for gRPC, JSON for the HTTP API, otherwise a line of text.
pub(crate) fn refusal(request: &Request, error: Error) -> Response {
    if latitude_http::owns(request.uri().path()) {
        return Refusal::from(error).into_response().map(Body::from);
    }
    if is_grpc(request) {
        return status_from_error(&error).into_http();
    }
    let code = match error.kind() {
        Kind::Unauthenticated => StatusCode::UNAUTHORIZED,
        Kind::Forbidden => StatusCode::FORBIDDEN,
        Kind::Exhausted => StatusCode::TOO_MANY_REQUESTS,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    let mut response = (code, format!("{}\n", error.message)).into_response();
    if code == StatusCode::UNAUTHORIZED {
        let schemes =
            HeaderValue::from_static(r#"Basic realm="latitude", Bearer realm="latitude""#);
        response.headers_mut().insert(WWW_AUTHENTICATE, schemes);
    }
    response
}

fn is_grpc(request: &Request) -> bool {
    let format = request.headers().get(CONTENT_TYPE);
    format.is_some_and(|format| format.as_bytes().starts_with(b"application/grpc"))
}

/// Rejects a request that is neither gRPC nor for a known path. The gRPC library would return 200 for it.
async fn reject_unknown(request: Request, next: Next) -> Response {
    let path = request.uri().path();
    if PATHS.contains(&path) || is_grpc(&request) && request.version() == Version::HTTP_2 {
        return next.run(request).await;
    }
    if is_grpc(&request) {
        // Browsers speak HTTP/1.1 without TLS, so a web page could reach the node by DNS rebinding.
        return (StatusCode::HTTP_VERSION_NOT_SUPPORTED, "gRPC requires HTTP/2\n").into_response();
    }
    let message =
        format!("{path} not found: the paths are {}, {CONSOLE}, {ROOT}\n", PATHS.join(", "));
    (StatusCode::NOT_FOUND, message).into_response()
}

/// Ends a call at its deadline with `DeadlineExceeded`.
async fn enforce_deadline(request: Request, next: Next) -> Response {
    let within = request.headers().get("grpc-timeout").and_then(|text| text.to_str().ok());
    let Some(within) = within.and_then(parse_timeout) else { return next.run(request).await };
    let response = timeout(within.saturating_sub(DEADLINE_MARGIN), next.run(request)).await;
    response.unwrap_or_else(|_| {
        let message = format!("the call timed out after {within:?}");
        status_from_error(&Error::unknown(Reason::DeadlineExceeded, message)).into_http()
    })
}

/// Parses a `grpc-timeout` header: at most eight digits and a unit. Like the gRPC library, treats anything
/// else as no deadline.
pub(crate) fn parse_timeout(text: &str) -> Option<Duration> {
    const DIGITS_MAX: usize = 8;
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    // `parse` alone would accept a sign.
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
