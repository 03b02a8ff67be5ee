//! What a node answers to plain HTTP, on the port of gRPC: `/healthz`, `/readyz` and `/metrics`.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use latitude_rpc::status_from_error;
use latitude_types::{Error, Kind, Level, Reason};
use tokio::time::timeout;

use crate::access::Asker;
use crate::health;
use crate::service::parse_timeout;
use crate::shared::Shared;

const PATHS: [&str; 3] = ["/healthz", "/readyz", "/metrics"];
/// The gRPC library ends a call at its deadline without a reason: ours is there so long before.
const AHEAD: Duration = Duration::from_millis(2);

/// Adds the paths to those of gRPC.
pub(crate) fn routes(grpc: axum::Router, shared: &Arc<Shared>) -> axum::Router {
    let at = |answer: fn(&Shared, &Request) -> Response| {
        let shared = Arc::clone(shared);
        get(move |request: Request| {
            let answer = answer(&shared, &request);
            async move { answer }
        })
    };
    grpc.layer(from_fn(in_time))
        .route("/healthz", at(healthz))
        .route("/readyz", at(readyz))
        .route("/metrics", at(metrics))
        .layer(from_fn(known))
}

fn healthz(shared: &Shared, _: &Request) -> Response {
    match health::ails(shared) {
        None => "alive\n".into_response(),
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response(),
    }
}

/// Ready for strict requests, unless `?level=` names another level.
fn readyz(shared: &Shared, request: &Request) -> Response {
    let level = match request.uri().query().and_then(|query| query.strip_prefix("level=")) {
        None => Some(Level::Strict),
        Some(name) => Level::ALL.into_iter().find(|level| level.to_string() == name),
    };
    let Some(level) = level else {
        let levels = Level::ALL.map(|level| level.to_string()).join(", ");
        return (StatusCode::BAD_REQUEST, format!("the levels are {levels}\n")).into_response();
    };
    match &health::obstacles(shared, level)[..] {
        [] => "ready\n".into_response(),
        why => {
            let why = why.join("\n");
            (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {why}\n")).into_response()
        }
    }
}

fn metrics(shared: &Shared, request: &Request) -> Response {
    let format = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    let asker = request.extensions().get::<Asker>();
    ([(CONTENT_TYPE, format)], shared.metrics.render(shared, asker)).into_response()
}

/// The answer to a request that may not be made: a status for gRPC, else a line of text.
pub(crate) fn refusal(request: &Request, error: Error) -> Response {
    if is_grpc(request) {
        return status_from_error(&error).into_http();
    }
    let code = match error.kind() {
        Kind::Unauthenticated => StatusCode::UNAUTHORIZED,
        Kind::Forbidden => StatusCode::FORBIDDEN,
        Kind::Exhausted => StatusCode::TOO_MANY_REQUESTS,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    (code, format!("{}\n", error.message)).into_response()
}

fn is_grpc(request: &Request) -> bool {
    let format = request.headers().get(CONTENT_TYPE);
    format.is_some_and(|format| format.as_bytes().starts_with(b"application/grpc"))
}

/// Refuses what is neither gRPC nor one of the paths: the gRPC library would answer it with 200.
async fn known(request: Request, next: Next) -> Response {
    let path = request.uri().path();
    if is_grpc(&request) || PATHS.contains(&path) {
        return next.run(request).await;
    }
    let message = format!("there is no {path} here: ask for {}\n", PATHS.join(", "));
    (StatusCode::NOT_FOUND, message).into_response()
}

/// Ends a call at its deadline, with an error that says so.
async fn in_time(request: Request, next: Next) -> Response {
    let within = request.headers().get("grpc-timeout").and_then(|text| text.to_str().ok());
    let Some(within) = within.and_then(parse_timeout) else { return next.run(request).await };
    let answered = timeout(within.saturating_sub(AHEAD), next.run(request)).await;
    answered.unwrap_or_else(|_| {
        let message = format!("the call was to take {within:?}, and its answer is not there yet");
        status_from_error(&Error::unknown(Reason::DeadlineExceeded, message)).into_http()
    })
}
