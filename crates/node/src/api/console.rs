//! Puts the web console on the node's port, and refuses host names that are not the node's.

use axum::Router;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::any_service;

use crate::api::host_names::HostNames;
use crate::auth::access::CONSOLE;
use crate::host::Host;

/// Adds the console to the other routes.
pub(crate) fn add(routes: Router, console: Router, host: &Host) -> Router {
    let console = console.layer(from_fn_with_state(HostNames::new(host), check_host));
    [CONSOLE.to_owned(), format!("{CONSOLE}/"), format!("{CONSOLE}/{{*rest}}")]
        .iter()
        .fold(routes, |routes, path| routes.route(path, any_service(console.clone())))
}

async fn check_host(State(names): State<HostNames>, request: Request, next: Next) -> Response {
    let (head, body) = request.into_parts();
    if names.allow(&head) {
        return next.run(Request::from_parts(head, body)).await;
    }
    let message = "without TLS, the console refuses this host name: use an IP address, localhost, or the name in the \
                   node's --advertise, --listen or --http-host\n";
    (StatusCode::MISDIRECTED_REQUEST, message).into_response()
}
