//! Builds the error that the caller gets from the errors of all attempts.

use std::time::Duration;

use latitude_types::{Error, Outcome, Reason};

use super::{Call, Run};
use crate::model::session::Session;

impl Run<'_> {
    /// The most useful error so far, and where it occurred. A node's explanation is preferred to
    /// "unreachable".
    pub(super) fn cause(&self) -> Option<&(Error, String)> {
        let last = self.last.as_ref()?;
        let reported =
            self.reported.as_ref().filter(|(reported, _)| explains_failure(reported.reason));
        Some(reported.filter(|_| self.is_unanswered(&last.0)).unwrap_or(last))
    }

    pub(super) fn timed_out(&self) -> Error {
        let Call { name, keyspace, .. } = self.call;
        let waited = whole_milliseconds(self.deadline.saturating_duration_since(self.started));
        let mut message =
            format!("the {name} in keyspace {:?} timed out after {waited:?}", keyspace.name());
        let mut error = Error::new(Reason::DeadlineExceeded, "");
        if let (Some((last, place)), Some((cause, reported_at))) = (&self.last, self.cause()) {
            message = match self.attempts {
                // No node was found, so no command was sent.
                0 if last.reason == Reason::Unreachable && cause == last => {
                    format!("{message}: {}", last.message)
                }
                0 => format!("{message}: {last}"),
                attempts => {
                    format!("{message} and {attempts} attempts; last error, at {place}: {last}")
                }
            };
            if cause != last {
                message = format!("{message}; earlier error, at {reported_at}: {cause}");
            }
            // More time would not have helped, so report the cause instead of the deadline.
            if explains_failure(cause.reason) || cause.reason == Reason::Unreachable {
                error.reason = cause.reason;
            }
            error.missing_quorum = cause.missing_quorum.clone();
            error.has_remedy = cause.has_remedy || last.has_remedy;
        }
        Error { message, ..error }
    }

    /// Sets the outcome of the final error: `Unknown` for a write if any attempt may have taken effect,
    /// otherwise `NotApplied`. If the client's session was reset, the error reports that instead of its own cause.
    pub(super) fn final_error(&self, error: Error) -> Error {
        let unknown = self.call.write && (self.unknown || error.may_have_applied());
        let outcome = if unknown { Outcome::Unknown } else { Outcome::NotApplied };
        let reset = self.session.as_ref().and_then(|session| {
            self.count_failure(session, &error);
            session.check().err()
        });
        Error { outcome, ..reset.unwrap_or(error) }
    }

    /// Reports an error that the session has caused, which may reset it.
    fn count_failure(&self, session: &Session, error: &Error) {
        if !self.call.may_reset_session {
            return;
        }
        match (error.reason, self.scope) {
            (Reason::NotFolded | Reason::ReplicaBehind, Some(scope)) => {
                session.unserved(scope, self.started, error)
            }
            _ if self.is_token_rejected => {
                session.refused(error);
            }
            _ => {}
        }
    }
}

/// Rounds a timeout for a message. Calls that share a deadline get the rest of it, such as 2.999999357 s.
fn whole_milliseconds(time: Duration) -> Duration {
    match u64::try_from((time.as_micros() + 500) / 1000) {
        Ok(ms @ 1..) => Duration::from_millis(ms),
        _ => time,
    }
}

/// Whether this reason explains a lasting failure, as opposed to one failed attempt.
fn explains_failure(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::NoQuorum
            | Reason::ReplicaBehind
            | Reason::StalenessUnproved
            | Reason::NotFolded
            | Reason::TokenFromFuture
            | Reason::UnfoldedQuota
            | Reason::TooManyRequests
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_is_shown_in_whole_milliseconds() {
        for (nanoseconds, shown) in [(2_999_999_357, "3s"), (250_400_000, "250ms"), (70, "70ns")] {
            let time = whole_milliseconds(Duration::from_nanos(nanoseconds));
            assert_eq!(format!("{time:?}"), shown);
        }
    }
}
