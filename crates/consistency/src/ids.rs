//! The lifetime of a write's id, which keeps a retry from taking effect twice.
//!
//! ```text
//!   birth ──────────── valid at t: birth ≤ t ≤ birth + 10 min ────────────┤ refused for its age
//!                                     row kept ───────────────────────────┤ may be dropped
//! ```
//!
//! There is no gap between the two. Commit timestamps rise, so once the last applied one has reached birth +
//! 10 min, every later copy of the id has a larger commit timestamp, and apply refuses it. Copies of a local
//! write arrive as deltas, which are never refused for their age once an origin has accepted them. So every
//! origin that may still send a copy must be folded that far.

use latitude_types::{Error, OPERATION_ID_LIFETIME, Reason, Result, Timestamp};

/// One origin of a range, as recorded in the range's replicated state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Origin {
    /// Its status.
    pub status: OriginStatus,
    /// F: the base has every delta of the origin in this range up to this origin timestamp.
    pub folded: Timestamp,
}

/// The status of an origin.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OriginStatus {
    /// Accepts local writes.
    Active,
    /// Has stopped: all its writes are folded.
    Sealed,
    /// Lost without being sealed: writes that no other node has may still come back.
    Lost,
    /// Abandoned: any further delta from it is refused.
    Forgotten,
}

impl OriginStatus {
    /// Whether a delta of this origin that is not in base yet may still be folded.
    fn may_send_more(self) -> bool {
        matches!(self, Self::Active | Self::Lost)
    }
}

/// Checks that a write born at `birth` may be accepted at `at`: a local write's origin timestamp, or a log
/// write's commit timestamp. Apply checks this again with the commit timestamp, but never for a folded delta.
///
/// # Errors
///
/// [`Reason::IdExpired`] after ten minutes; [`Reason::IdFromFuture`] if `birth` is above `at`, which cannot
/// happen at a node that merged the birth first.
pub fn check_id_age(birth: Timestamp, at: Timestamp) -> Result<()> {
    if birth > at {
        let message = format!("the write id's birth {birth} is ahead of the node's clock {at}");
        return Err(Error::new(Reason::IdFromFuture, message));
    }
    if at > expiry(birth) {
        let message = format!(
            "the write is older than {} minutes and cannot be deduplicated: \
             check whether it took effect, and if not, send it with a new id",
            OPERATION_ID_LIFETIME.as_secs() / 60
        );
        return Err(Error::new(Reason::IdExpired, message));
    }
    Ok(())
}

/// Whether the row of a log write's id may be dropped, given the range's last applied commit timestamp.
pub fn log_id_may_be_dropped(birth: Timestamp, last_commit_ts: Timestamp) -> bool {
    last_commit_ts >= expiry(birth)
}

/// Whether the row of a local write's id, or a tombstone, may be dropped. Every origin that may still send a
/// copy must be folded beyond the id's lifetime, and the last commit timestamp must be beyond it too.
///
/// The commit timestamp matters if there is no such origin, as in a log-only keyspace: the condition on
/// "every origin" alone would be true at once.
pub fn local_id_may_be_dropped(
    birth: Timestamp,
    last_commit_ts: Timestamp,
    origins: impl IntoIterator<Item = Origin>,
) -> bool {
    log_id_may_be_dropped(birth, last_commit_ts)
        && origins
            .into_iter()
            .filter(|origin| origin.status.may_send_more())
            .all(|origin| origin.folded >= expiry(birth))
}

fn expiry(birth: Timestamp) -> Timestamp {
    birth.plus_ms(OPERATION_ID_LIFETIME.as_millis() as u64)
}

#[cfg(test)]
mod tests {
    use latitude_types::{ClientId, OperationId, OperationKind};
    use proptest::prelude::*;

    use super::*;

    fn time_in(ms: std::ops::Range<u64>) -> impl Strategy<Value = Timestamp> {
        (ms, 0u64..3).prop_map(|(ms, counter)| Timestamp(Timestamp::from_ms(ms).0 + counter))
    }

    fn births() -> impl Strategy<Value = Timestamp> {
        time_in(0..5)
    }

    /// About ten minutes after the births, on both sides of the edge.
    fn edges() -> impl Strategy<Value = Timestamp> {
        time_in(599_999..600_010)
    }

    fn origins() -> impl Strategy<Value = Vec<Origin>> {
        use OriginStatus::*;
        let status = prop::sample::select(vec![Active, Sealed, Lost, Forgotten]);
        let origin = (status, edges()).prop_map(|(status, folded)| Origin { status, folded });
        prop::collection::vec(origin, 0..4)
    }

    proptest! {
        #[test]
        fn a_dropped_log_id_is_refused_at_every_later_commit_timestamp(
            birth in births(), last_commit_ts in edges(), later in 1u64..10
        ) {
            prop_assume!(log_id_may_be_dropped(birth, last_commit_ts));
            prop_assert!(check_id_age(birth, Timestamp(last_commit_ts.0 + later)).is_err());
        }

        #[test]
        fn a_dropped_local_id_comes_in_no_later_delta(
            birth in births(), last_commit_ts in edges(), origins in origins(), later in 1u64..10
        ) {
            prop_assume!(local_id_may_be_dropped(birth, last_commit_ts, origins.iter().copied()));
            for origin in origins.iter().filter(|origin| origin.status.may_send_more()) {
                // An unfolded delta has an origin timestamp above F, where the origin refuses the id.
                prop_assert!(check_id_age(birth, Timestamp(origin.folded.0 + later)).is_err());
            }
        }

        #[test]
        fn an_id_that_may_be_dropped_stays_so(
            birth in births(), last_commit_ts in edges(), origins in origins(), later in 1u64..10
        ) {
            prop_assume!(local_id_may_be_dropped(birth, last_commit_ts, origins.iter().copied()));
            let moved = origins.into_iter().map(|o| Origin { folded: Timestamp(o.folded.0 + later), ..o });
            prop_assert!(local_id_may_be_dropped(birth, Timestamp(last_commit_ts.0 + later), moved));
        }

        #[test]
        fn an_id_is_accepted_until_it_expires(birth in births()) {
            let id = OperationId { birth, client: ClientId([1; 16]), sequence: 1, kind: OperationKind::Log };
            prop_assert!(check_id_age(birth, id.expires_at()).is_ok());
            prop_assert!(check_id_age(birth, id.expires_at().next()).is_err());
        }
    }
}
