//! Errors as gRPC statuses and as messages.
//!
//! A status has our error in its details, as a `google.rpc.Status` that contains a `latitude.v1.Error`, so that any
//! gRPC client library can read it. A status *without* it comes from the gRPC library or from a proxy, so a write that
//! got it may have taken effect. Status and details have the same code and message, as those libraries require.

use std::iter::successors;
use std::time::Duration;

use latitude_types::{Error, Kind, LeaderHint, MissingQuorum, NodeId, Outcome, RangeId, Reason};
use prost::Message;
use tonic::{Code, ConnectError, Status, TimeoutExpired};

use crate::pb::v1;

/// The parts of `google.rpc.Status` that we need.
#[derive(Clone, PartialEq, Message)]
struct RpcStatus {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
    #[prost(message, repeated, tag = "3")]
    details: Vec<prost_types::Any>,
}

const ERROR_TYPE_URL: &str = "type.googleapis.com/latitude.v1.Error";

/// The longest message of an error, in bytes. A status is sent in HTTP headers, three times and escaped, and gRPC
/// libraries accept headers of 8 or 16 KiB. A longer message would break the call, and the error would be lost.
const ERROR_MESSAGE_LEN_MAX: usize = 1024;

/// The gRPC code for a kind of error. This is the only place that maps them.
fn code(error: &Error) -> Code {
    match error.kind() {
        Kind::Invalid => Code::InvalidArgument,
        Kind::NotFound => Code::NotFound,
        Kind::Precondition => Code::FailedPrecondition,
        Kind::Unimplemented => Code::Unimplemented,
        Kind::Unauthenticated => Code::Unauthenticated,
        Kind::Forbidden => Code::PermissionDenied,
        Kind::Redirect => Code::Aborted,
        Kind::Unavailable => Code::Unavailable,
        Kind::Exhausted => Code::ResourceExhausted,
        Kind::Deadline => Code::DeadlineExceeded,
        Kind::Internal => Code::Internal,
    }
}

/// Truncates a long message. Messages may quote client input of any length.
fn truncate(message: &str) -> String {
    if message.len() <= ERROR_MESSAGE_LEN_MAX {
        return message.to_string();
    }
    let end = message.floor_char_boundary(ERROR_MESSAGE_LEN_MAX - '…'.len_utf8());
    format!("{}…", &message[..end])
}

/// Converts an error to its protobuf form. A very long message is truncated.
pub fn error_to_pb(error: &Error) -> v1::Error {
    v1::Error {
        code: code(error) as i32,
        reason: error.reason.name().to_string(),
        message: truncate(&error.message),
        outcome: match error.outcome {
            Outcome::NotApplied => v1::Outcome::NotApplied,
            Outcome::Unknown => v1::Outcome::Unknown,
        } as i32,
        retry_after_ms: error
            .retry_after
            .map_or(0, |wait| wait.as_millis().clamp(1, u128::from(u32::MAX)) as u32),
        leader: error
            .leader
            .as_ref()
            .map(|hint| v1::LeaderHint { range_id: hint.range.0, node: hint.node.0 }),
        missing_quorum: error.missing_quorum.as_ref().map(|missing| v1::MissingQuorum {
            range_id: missing.range.0,
            needed: missing.needed,
            silent_nodes: missing.silent.iter().map(|node| node.0).collect(),
        }),
        keyspace_full: error.is_keyspace_full,
        has_remedy: error.has_remedy,
    }
}

impl From<v1::Error> for crate::convert::Wrapped<Error> {
    fn from(wire: v1::Error) -> Self {
        // An unknown reason from a newer server becomes `Internal`. The outcome and the message are kept.
        let reason = Reason::from_name(&wire.reason).unwrap_or(Reason::Internal);
        let outcome = match wire.outcome() {
            v1::Outcome::NotApplied => Outcome::NotApplied,
            v1::Outcome::Unknown | v1::Outcome::Unspecified => Outcome::Unknown,
        };
        Self(Error {
            reason,
            outcome,
            message: wire.message,
            retry_after: (wire.retry_after_ms > 0)
                .then(|| Duration::from_millis(u64::from(wire.retry_after_ms))),
            leader: wire
                .leader
                .map(|hint| LeaderHint { range: RangeId(hint.range_id), node: NodeId(hint.node) }),
            missing_quorum: wire.missing_quorum.map(|missing| MissingQuorum {
                range: RangeId(missing.range_id),
                needed: missing.needed,
                silent: missing.silent_nodes.into_iter().map(NodeId).collect(),
            }),
            is_keyspace_full: wire.keyspace_full,
            has_remedy: wire.has_remedy,
            is_cache_miss: false,
        })
    }
}

/// Converts an error to the status of a unary call.
pub fn status_from_error(error: &Error) -> Status {
    let wire = error_to_pb(error);
    let message = format!("{}: {}", wire.reason, wire.message);
    let any =
        prost_types::Any { type_url: ERROR_TYPE_URL.to_string(), value: wire.encode_to_vec() };
    let details = RpcStatus { code: wire.code, message: message.clone(), details: vec![any] };
    Status::with_details(code(error), message, details.encode_to_vec().into())
}

/// Extracts the error from the status of a unary call. Without our details, the outcome is
/// [`Outcome::Unknown`], unless the connection could not be opened.
pub fn error_from_status(status: &Status) -> Error {
    let detail = RpcStatus::decode(status.details()).ok().and_then(|details| {
        let any = details.details.into_iter().find(|any| any.type_url == ERROR_TYPE_URL)?;
        v1::Error::decode(any.value.as_slice()).ok()
    });
    if let Some(wire) = detail {
        return crate::convert::Wrapped::from(wire).0;
    }
    if causes(status).any(|cause| cause.is::<ConnectError>()) {
        // Nothing was sent.
        return Error::new(Reason::Unreachable, with_causes(status));
    }
    let reason = match status.code() {
        Code::Cancelled if is_late(status) => {
            return Error::unknown(
                Reason::DeadlineExceeded,
                "no reply arrived before the deadline",
            );
        }
        Code::ResourceExhausted => Reason::TooManyRequests,
        Code::InvalidArgument | Code::OutOfRange => Reason::Malformed,
        // A proxy may use any code, and the library reports a reset stream or an error page as `Internal`.
        _ => Reason::Unreachable,
    };
    Error::unknown(reason, describe(status))
}

/// The message for a status without our details.
fn describe(status: &Status) -> String {
    // The library decodes an error page as a message, and complains about its first byte.
    if let Some((_, http)) = status.message().split_once("while receiving response with status: ") {
        return format!("the reply is not gRPC, and has the HTTP status {http}");
    }
    match with_causes(status) {
        message if message.is_empty() => format!("the reply has the gRPC code {:?}", status.code()),
        message => message,
    }
}

/// The causes that the gRPC library attached to its own status.
fn causes(status: &Status) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    successors(std::error::Error::source(status), |cause| cause.source())
}

/// Whether a deadline passed. The library reports that as a cancellation, on both sides.
fn is_late(status: &Status) -> bool {
    causes(status).any(|cause| cause.is::<TimeoutExpired>())
        || status.message() == TimeoutExpired(()).to_string()
}

/// The message of a status and its causes, without repetitions.
fn with_causes(status: &Status) -> String {
    causes(status).fold(status.message().to_string(), |text, cause| {
        let cause = cause.to_string();
        if text.contains(&cause) { text } else { format!("{text}: {cause}") }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_survives_the_trip_through_a_status() {
        let error = Error {
            leader: Some(LeaderHint { range: RangeId(7), node: NodeId(2) }),
            missing_quorum: Some(MissingQuorum {
                range: RangeId(7),
                needed: 2,
                silent: vec![NodeId(1), NodeId(3)],
            }),
            retry_after: Some(Duration::from_millis(250)),
            is_keyspace_full: true,
            has_remedy: true,
            ..Error::unknown(Reason::NoQuorum, "two of three do not answer")
        };
        assert_eq!(error_from_status(&status_from_error(&error)), error);
    }

    /// Libraries of other languages reject a status that differs from its details.
    #[test]
    fn a_status_matches_its_details() {
        for reason in Reason::ALL {
            for message in ["the key has no bytes".to_string(), "é\n".repeat(1 << 12)] {
                let status = status_from_error(&Error::new(*reason, message));
                let details = RpcStatus::decode(status.details()).unwrap();
                assert_eq!(details.code, status.code() as i32, "{reason}");
                assert_eq!(details.message, status.message(), "{reason}");
            }
        }
    }

    #[tokio::test]
    async fn a_refused_connection_is_unreachable_and_not_applied() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        drop(listener);
        let net = std::sync::Arc::new(crate::net::Tcp);
        let channel = crate::net::channel(net, &address, Duration::from_secs(5)).unwrap();
        let mut client = v1::latitude_client::LatitudeClient::new(channel);
        let error = error_from_status(&client.execute(v1::Command::default()).await.unwrap_err());
        assert_eq!((error.reason, error.outcome), (Reason::Unreachable, Outcome::NotApplied));
        assert_eq!(error.message.matches("refused").count(), 1, "{error}");
    }

    #[test]
    fn a_deadline_that_expired_in_the_library_reads_as_one() {
        let error = error_from_status(&Status::cancelled(TimeoutExpired(()).to_string()));
        assert_eq!((error.reason, error.outcome), (Reason::DeadlineExceeded, Outcome::Unknown));
    }

    /// An error may quote megabytes of client input.
    #[test]
    fn an_error_of_any_length_fits_into_headers() {
        let quoted = "é\n".repeat(1 << 20);
        let error = Error::new(Reason::KeyspaceUnknown, format!("no keyspace is called {quoted}"));
        let mut headers = http::HeaderMap::new();
        status_from_error(&error).add_header(&mut headers).unwrap();
        let len: usize = headers.values().map(http::HeaderValue::len).sum();
        assert!(len < 8 << 10, "{len} bytes of headers");
        let decoded = error_from_status(&status_from_error(&error));
        assert_eq!((decoded.reason, decoded.outcome), (error.reason, error.outcome));
        assert!(
            decoded.message.starts_with("no keyspace is called é")
                && decoded.message.ends_with('…')
        );
        // The longest message that is not truncated.
        let whole = Error::new(Reason::Internal, "x".repeat(ERROR_MESSAGE_LEN_MAX));
        assert_eq!(error_from_status(&status_from_error(&whole)), whole);
    }

    #[test]
    fn every_reason_survives_the_trip() {
        for reason in Reason::ALL {
            let error = Error::new(*reason, "why");
            assert_eq!(error_from_status(&status_from_error(&error)), error);
        }
    }

    #[test]
    fn a_status_without_our_detail_may_have_applied_and_is_retried() {
        for code in (1..=16).map(Code::from) {
            let error = error_from_status(&Status::new(code, ""));
            assert!(error.may_have_applied() && !error.message.is_empty(), "{code:?}: {error}");
            let is_malformed = matches!(code, Code::InvalidArgument | Code::OutOfRange);
            assert_eq!(error.is_retryable(), !is_malformed, "{code:?}: {error}");
        }
    }
}
