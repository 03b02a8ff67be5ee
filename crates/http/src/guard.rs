//! Refuses the requests of web pages, and requests that the operator may not expect.

use std::net::SocketAddr;

use http::StatusCode;
use http::request::Parts;
use latitude_types::{Error, Reason};

use crate::{Refusal, invalid};

/// The most bytes in the URL and the headers of a request.
pub const HEAD_LEN_MAX: usize = 32 << 10;

/// Checks a request before its body is read.
///
/// # Errors
/// If a web page has caused the request, or if the headers are too long.
pub fn check_head(head: &Parts) -> Result<(), Refusal> {
    // A page can neither set nor remove these headers. `none` means that the user entered the URL.
    let is_from_page = head.headers.contains_key("origin")
        || head.headers.get("sec-fetch-site").is_some_and(|site| site != "none");
    if is_from_page {
        let message = "the HTTP API refuses requests from web pages, which have `Origin` or \
                       `Sec-Fetch-Site`: call it from a server";
        return Err(Error::new(Reason::PermissionDenied, message).into());
    }
    let header_lens = head.headers.iter().map(|(name, value)| name.as_str().len() + value.len());
    let url_len = head.uri.path_and_query().map_or(0, |url| url.as_str().len());
    if url_len + header_lens.sum::<usize>() > HEAD_LEN_MAX {
        let error = invalid(format!("the URL and the headers have more than {HEAD_LEN_MAX} bytes"));
        return Err(Refusal::new(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, &error));
    }
    Ok(())
}

/// Checks that a request comes directly from this machine. Probes and metrics use the same port, and a proxy for
/// those must not expose the data.
///
/// # Errors
/// If `remote` is not a loopback address, or if a proxy has added a header.
pub fn check_local(head: &Parts, remote: &str) -> Result<(), Error> {
    let is_loopback =
        remote.parse::<SocketAddr>().is_ok_and(|address| address.ip().to_canonical().is_loopback());
    let is_forwarded = head.headers.keys().any(|name| {
        matches!(name.as_str(), "forwarded" | "via" | "x-real-ip")
            || name.as_str().starts_with("x-forwarded-")
    });
    if is_loopback && !is_forwarded {
        return Ok(());
    }
    let message = "without TLS, the HTTP API serves only direct requests from a loopback address: start \
                   the node with --certs, or with --http-api in a trusted network";
    Err(Error::new(Reason::PermissionDenied, message))
}
