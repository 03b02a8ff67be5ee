//! Builds the error that the caller gets from the errors of all attempts.

use latitude_types::{Error, Outcome, Reason};

use super::{Call, Run};

impl Run<'_> {
    /// What stands in the way, and where that was said: a node's word outweighs that another one cannot be reached.
    pub(super) fn cause(&self) -> Option<&(Error, String)> {
        let last = self.last.as_ref()?;
        let told = self.told.as_ref().filter(|(told, _)| says_why(told.reason));
        Some(told.filter(|_| last.0.reason == Reason::Unreachable).unwrap_or(last))
    }

    pub(super) fn timed_out(&self) -> Error {
        let Call { name, keyspace, .. } = self.call;
        let waited = self.deadline.saturating_duration_since(self.started);
        let mut message = format!(
            "the {name} in keyspace {:?} was not answered within {waited:?}",
            keyspace.name()
        );
        let mut error = Error::new(Reason::DeadlineExceeded, "");
        if let (Some((last, place)), Some((cause, told_at))) = (&self.last, self.cause()) {
            message = match self.attempts {
                // No node was found that could serve it.
                0 => format!("{message}: {last}"),
                attempts => {
                    format!("{message} in {attempts} attempts; the last one, at {place}: {last}")
                }
            };
            if cause != last {
                message = format!("{message}; before, at {told_at}: {cause}");
            }
            // More time would not have helped: the cause says more than the deadline.
            if says_why(cause.reason) || cause.reason == Reason::Unreachable {
                error.reason = cause.reason;
            }
            error.missing_quorum = cause.missing_quorum.clone();
        }
        Error { message, ..error }
    }

    /// The operation's error: a write of which any attempt may have happened is unknown, and a read has
    /// no effect.
    pub(super) fn seal(&self, error: Error) -> Error {
        let unknown = self.call.write && (self.unknown || error.may_have_applied());
        let outcome = if unknown { Outcome::Unknown } else { Outcome::NotApplied };
        Error { outcome, ..error }
    }
}

/// Whether a node that gives this reason has said why the operation cannot be served, also later.
fn says_why(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::NoQuorum
            | Reason::ReplicaBehind
            | Reason::StalenessUnproved
            | Reason::NotFolded
            | Reason::TokenFromFuture
            | Reason::UnfoldedQuota
    )
}
