//! The host names under which the node shows data to a browser.
//!
//! Without TLS a node trusts every request. A web page could point its own domain at the node (DNS rebinding), and
//! read all data through the visitor's browser. Such a request has that domain in its `Host` header.

use std::net::IpAddr;
use std::sync::Arc;

use axum::http::header::HOST;
use axum::http::request::Parts;
use axum::http::uri::Authority;

use crate::auth::access::Principal;
use crate::host::Host;

/// The node's own names. Cheap to clone.
#[derive(Clone)]
pub(super) struct HostNames(Arc<[String]>);

impl HostNames {
    pub(super) fn new(host: &Host) -> Self {
        let by_region = host.address.from_region.iter().map(|(_, address)| address);
        let addresses = by_region.chain([&host.address.default, &host.config.listen]);
        let addresses = addresses.chain(&host.config.http_hosts);
        let names =
            addresses.filter_map(|address| name_of(address)).chain(["localhost".to_owned()]);
        Self(names.collect())
    }

    /// Whether a request came over TLS, or is addressed to an IP address or one of these names.
    pub(super) fn allow(&self, request: &Parts) -> bool {
        let has_tls = request.extensions.get::<Principal>().is_some_and(|caller| !caller.is_open());
        let header = || request.headers.get(HOST)?.to_str().ok();
        let authority = request.uri.authority().map(Authority::as_str).or_else(header);
        has_tls || authority.is_some_and(|authority| is_own(authority, &self.0))
    }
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
