//! Puts the web console on the node's port, and refuses host names that are not the node's.
//!
//! Without TLS a node trusts every request. A web page could point its own domain at the node (DNS rebinding), and
//! read all data through the visitor's browser. Such a request has that domain in its `Host` header.

use std::net::IpAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::header::HOST;
use axum::http::uri::Authority;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::any_service;

use crate::auth::access::{CONSOLE, Principal};
use crate::host::Host;

/// Adds the console to the other routes.
pub(crate) fn add(routes: Router, console: Router, host: &Host) -> Router {
    let by_region = host.address.from_region.iter().map(|(_, address)| address);
    let addresses = by_region.chain([&host.address.default, &host.config.listen]);
    let names = addresses.filter_map(|address| name_of(address)).chain(["localhost".to_owned()]);
    let console = console.layer(from_fn_with_state(names.collect::<Arc<[String]>>(), check_host));
    [CONSOLE.to_owned(), format!("{CONSOLE}/"), format!("{CONSOLE}/{{*rest}}")]
        .iter()
        .fold(routes, |routes, path| routes.route(path, any_service(console.clone())))
}

async fn check_host(State(names): State<Arc<[String]>>, request: Request, next: Next) -> Response {
    let has_tls = request.extensions().get::<Principal>().is_some_and(|of| !of.is_open());
    let header = || request.headers().get(HOST)?.to_str().ok();
    let authority = request.uri().authority().map(Authority::as_str).or_else(header);
    if has_tls || authority.is_some_and(|authority| is_own(authority, &names)) {
        return next.run(request).await;
    }
    let message = "without TLS, the console refuses this host name: use an IP address, localhost, or the name in the \
                   node's --advertise or --listen\n";
    (StatusCode::MISDIRECTED_REQUEST, message).into_response()
}

fn is_own(authority: &str, names: &[String]) -> bool {
    name_of(authority).is_some_and(|name| {
        names.contains(&name) || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
    })
}

/// The host of `host` or `host:port`, in lower case.
fn name_of(authority: &str) -> Option<String> {
    Some(authority.parse::<Authority>().ok()?.host().to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_and_the_nodes_names_are_its_own() {
        let names = ["db1.example".to_owned(), "localhost".to_owned()];
        for own in ["10.0.0.1:7400", "[::1]:7400", "127.0.0.1", "localhost:9", "DB1.example:7400"] {
            assert!(is_own(own, &names), "{own}");
        }
        for other in
            ["", "other.example", "localhost.other.example", "127.0.0.1.example", "db1.example.x:1"]
        {
            assert!(!is_own(other, &names), "{other}");
        }
    }
}
