//! Derives the outcome of a transaction whose votes may be lost.

use latitude_range::{Abort, Outcome, Vote};

/// The events that may have removed a vote.
#[derive(Clone, Copy, Default)]
pub(super) struct Losses {
    pub(super) has_dropped_keyspace: bool,
    /// `latitude recover` has run since the transaction began.
    pub(super) was_recovered: bool,
}

/// The outcome that the replies of the remaining ranges prove, if any.
pub(super) fn decide(votes: &[Option<Vote>], losses: Losses) -> Option<Outcome> {
    let Losses { has_dropped_keyspace, was_recovered } = losses;
    let lost_vote = has_dropped_keyspace.then_some(None);
    match Outcome::decide(votes.iter().copied().chain(lost_vote)) {
        committed @ Some(Outcome::Committed(_)) => committed,
        // The silent range may have committed with a vote that is lost now.
        _ if votes.contains(&None) && (has_dropped_keyspace || was_recovered) => None,
        None if has_dropped_keyspace => Some(Outcome::Aborted(Abort::KeyspaceDropped)),
        outcome => outcome,
    }
}

#[cfg(test)]
mod tests {
    use latitude_types::{CommitTimestamp, WriteTime};

    use super::*;

    const ASKED: Outcome = Outcome::Aborted(Abort::Asked);
    const NO: Option<Vote> = Some(Vote::Decided(ASKED));

    fn yes() -> Option<Vote> {
        Some(Vote::Yes(CommitTimestamp::default()))
    }

    fn committed() -> Outcome {
        Outcome::Committed(WriteTime::of_log_write(CommitTimestamp::default(), 0))
    }

    #[test]
    fn an_abort_needs_a_stored_no() {
        assert_eq!(decide(&[yes(), None], Losses::default()), None);
        assert_eq!(decide(&[yes(), None, NO], Losses::default()), Some(ASKED));
    }

    #[test]
    fn an_abort_that_may_hide_a_commit_outranks_a_failed_condition() {
        let ranked = [Abort::IdExpired, Abort::IdReused, Abort::Condition(0), Abort::Asked];
        for pair in ranked.map(Outcome::Aborted).windows(2) {
            let votes = [pair[1], pair[0]].map(|outcome| Some(Vote::Decided(outcome)));
            assert_eq!(decide(&votes, Losses::default()), Some(pair[0]));
        }
    }

    #[test]
    fn a_dropped_keyspace_aborts_once_all_other_ranges_have_replied_without_a_commit() {
        let losses = Losses { has_dropped_keyspace: true, ..Losses::default() };
        assert_eq!(decide(&[yes(), yes()], losses), Some(Outcome::Aborted(Abort::KeyspaceDropped)));
        assert_eq!(decide(&[yes(), None], losses), None);
        assert_eq!(decide(&[yes(), Some(Vote::Decided(committed()))], losses), Some(committed()));
    }

    #[test]
    fn after_a_recovery_all_ranges_must_reply_and_a_commit_outranks_a_no() {
        let losses = Losses { was_recovered: true, ..Losses::default() };
        assert_eq!(decide(&[yes(), NO, None], losses), None);
        assert_eq!(decide(&[yes(), NO], losses), Some(ASKED));
        assert_eq!(
            decide(&[yes(), NO, Some(Vote::Decided(committed()))], losses),
            Some(committed())
        );
    }
}
