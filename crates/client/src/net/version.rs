//! Refuses nodes that are too old for this SDK.
//!
//! HAZARD: an old node ignores the fields that it does not know, so it could store a value without its TTL. Each
//! connection is checked, because a node may restart with an older version.

use latitude_rpc::pb::v1;
use latitude_types::{Error, Reason, Result};

/// The feature level of 0.6.0.
const FEATURE_LEVEL_MIN: u32 = 9;

pub(super) fn check(address: &str, hello: &v1::HelloReply) -> Result<()> {
    if hello.feature_level >= FEATURE_LEVEL_MIN {
        return Ok(());
    }
    let message = format!(
        "the node at {address} runs version {}, but this SDK needs nodes of 0.6.0 or later: upgrade it",
        hello.version
    );
    Err(Error::new(Reason::NotEnabled, message))
}

/// Makes the refusal of one old node retryable, so that its call continues at other nodes.
pub(crate) fn skip_old(error: Error) -> Error {
    match error.reason {
        Reason::NotEnabled => Error { reason: Reason::Unreachable, ..error },
        _ => error,
    }
}

/// Applies [`skip_old`] to the failures of all nodes, unless all are old. The old ones come first, because they explain
/// more than a failed connection.
pub(super) fn skip_old_unless_all(mut failures: Vec<Error>) -> Vec<Error> {
    let is_old = |error: &Error| error.reason == Reason::NotEnabled;
    if failures.iter().all(is_old) {
        return failures;
    }
    failures.sort_by_key(|error| !is_old(error));
    failures.into_iter().map(skip_old).collect()
}
