//! The web console: a page that only reads, and the JSON routes below `/console/api/` that it polls.
//!
//! ```text
//!   browser ─▶ /console/FILE ───── the files of `web/`, embedded
//!           └▶ /console/api/NAME ─▶ the node's gRPC routes, in this process ─▶ JSON
//! ```
//!
//! The console has no rights of its own, and does not know the node's internals. Each gRPC call carries the connection
//! and the `authorization` header of the browser's request, so the node checks it like the call of any client.

mod admin;
mod call;
mod data;
mod files;

use axum::Router;
use axum::extract::State;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::map_response;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use latitude_types::{Error, Kind, Reason};
use serde_json::{Value as Json, json};

use crate::call::{Call, invalid};

/// Allows only the console's own files and routes. Trusted types make the browser refuse text as markup.
const POLICY: &str = "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
                      object-src 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

/// The routes at and below `/console`. They get their data from `grpc`, the routes of the same node.
pub fn routes(grpc: Router) -> Router {
    Router::new()
        .route("/console/api/{name}", get(api))
        .route("/console", get(async || Redirect::temporary("console/")))
        .merge(files::routes())
        .fallback((StatusCode::NOT_FOUND, "not found: the console is at /console\n"))
        .layer(map_response(async |response| add_headers(response)))
        .with_state(grpc)
}

fn add_headers(mut response: Response) -> Response {
    let headers = [
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
        // Values must not stay on the browser's disk, and the files change with the node's version.
        (CACHE_CONTROL, "no-store"),
    ];
    response
        .headers_mut()
        .extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

async fn api(State(grpc): State<Router>, request: Parts) -> Response {
    let (status, body) = match dispatch(grpc, request).await {
        Ok(body) => (StatusCode::OK, body),
        Err(error) => {
            let body = json!({ "reason": error.reason.name(), "message": error.message });
            (status_of(&error), json!({ "error": body }))
        }
    };
    (status, [(CONTENT_TYPE, "application/json")], body.to_string()).into_response()
}

async fn dispatch(grpc: Router, request: Parts) -> Result<Json, Error> {
    // A browser would send its client certificate, or reach a node without TLS, for the page of any site.
    let site = request.headers.get("sec-fetch-site");
    if site.is_some_and(|site| site != "same-origin" && site != "none") {
        return Err(Error::new(Reason::PermissionDenied, "the request comes from another site"));
    }
    let call = Call::new(grpc, request);
    match call.name() {
        "status" => admin::status(&call).await,
        "load" => admin::load(&call).await,
        "sizes" => admin::sizes(&call).await,
        "history" => admin::history(&call).await,
        "events" => admin::events(&call).await,
        "keyspaces" => admin::keyspaces(&call).await,
        "ranges" => admin::ranges(&call).await,
        "explain-key" => admin::explain_key(&call).await,
        "explain-range" => admin::explain_range(&call).await,
        "moves" => admin::moves(&call).await,
        "plan" => admin::plan(&call).await,
        "deltas" => admin::deltas(&call).await,
        "origins" => admin::origins(&call).await,
        "get" => data::get(&call).await,
        "scan" => data::scan(&call).await,
        _ => Err(invalid("this version has no such route: reload the console")),
    }
}

/// A 401 has no `WWW-Authenticate`: the browser would show its own dialog, and keep the password.
fn status_of(error: &Error) -> StatusCode {
    match error.kind() {
        Kind::Invalid | Kind::Precondition => StatusCode::BAD_REQUEST,
        Kind::NotFound => StatusCode::NOT_FOUND,
        Kind::Unauthenticated => StatusCode::UNAUTHORIZED,
        Kind::Forbidden => StatusCode::FORBIDDEN,
        Kind::Exhausted => StatusCode::TOO_MANY_REQUESTS,
        Kind::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Kind::Redirect | Kind::Unavailable | Kind::Deadline => StatusCode::SERVICE_UNAVAILABLE,
        Kind::Internal => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
