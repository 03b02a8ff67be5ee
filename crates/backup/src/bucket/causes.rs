//! Describes a failure of the library with its cause and its remedy.

use std::error::Error;

use object_store::client::{HttpError, HttpErrorKind};

/// A part of an error's text, and the remedy for it.
const REMEDIES: [(&str, &str); 10] = [
    ("InvalidAccessKeyId", "check AWS_ACCESS_KEY_ID and AWS_ENDPOINT"),
    ("SignatureDoesNotMatch", "check AWS_SECRET_ACCESS_KEY"),
    ("ExpiredToken", "renew AWS_SESSION_TOKEN"),
    ("AuthorizationHeaderMalformed", "check AWS_REGION"),
    ("redirect without LOCATION", "check AWS_REGION"),
    ("RequestTimeTooSkewed", "correct the clock of this machine"),
    ("NoSuchBucket", "create the bucket, or check its name"),
    ("UnknownIssuer", "name the server's CA file in SSL_CERT_FILE"),
    ("No CA certificates", "install the package ca-certificates, or set SSL_CERT_FILE"),
    ("client error (Connect)", "check AWS_ENDPOINT and AWS_REGION"),
];

/// The library's own text omits the inner causes, such as a refused connection or an unknown certificate.
pub(crate) fn describe(error: &object_store::Error) -> String {
    let (mut text, mut next) = (error.to_string(), error.source());
    while let Some(cause) = next {
        if !text.contains(&cause.to_string()) {
            text = format!("{text}: {cause}");
        }
        next = cause.source();
    }
    match REMEDIES.iter().find(|(sign, _)| text.contains(sign)) {
        Some((_, remedy)) => format!("{text}; {remedy}"),
        None => text,
    }
}

/// Whether a request or its reply was lost, and the library has not repeated the request. Only its text shows that.
pub(super) fn is_lost_once(error: &object_store::Error) -> bool {
    let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
    let lost = causes.find_map(|cause| cause.downcast_ref::<HttpError>());
    lost.is_some_and(|lost| lost.kind() != HttpErrorKind::InvalidRequest)
        && !error.to_string().contains("max_retries")
}

/// Whether the server, or a setting, excludes the kind of request.
pub(crate) fn is_unsupported(error: &object_store::Error) -> bool {
    let text = error.to_string();
    matches!(error, object_store::Error::NotImplemented { .. })
        || ["NotImplemented", "Not Implemented"].iter().any(|sign| text.contains(sign))
}
