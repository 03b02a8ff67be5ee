//! Finds out whether another origin has accepted a copy of a local remove.
//!
//! A remove may list an element that is younger than its birth only if no copy was accepted before that element
//! ([`Listing`](latitude_range::Listing)). Births lag the cluster's clock, so another client's acknowledged add is
//! often younger. The node then fetches the streams up to that add, which takes one round trip.

use latitude_types::{Error, Timestamp};

use crate::host::clock::with_deadline;
use crate::kv::read::unmet::{SESSION, Unmet, Waiter};
use crate::kv::serve::Serving;

impl Serving<'_> {
    /// The origin timestamp up to which base and overlay have every copy of the request's write.
    pub(super) fn copies_held_up_to(&self) -> Timestamp {
        let Self { kv, handle, request, .. } = *self;
        if request.id.is_none() {
            // This node has just created the id, and sends it nowhere else.
            return Timestamp::MAX;
        }
        let log = handle.complete_up_to().time;
        kv.sync_origins(handle);
        kv.streams.held_up_to(handle.id(), log)
    }

    /// Waits briefly until this node has every copy up to `time`. Returns false at once if that needs an unreachable
    /// origin. The write continues in any case.
    pub(super) async fn wait_for_copies(&self, time: Timestamp) -> Result<bool, Error> {
        let Self { kv, handle, .. } = *self;
        let behind = || kv.streams.origins_behind(handle.id(), time);
        if !behind().into_iter().all(|origin| kv.cluster.is_reachable(origin)) {
            return Ok(false);
        }
        // A nudge carries this node's clock, so the origin answers with its stream up to `time`.
        with_deadline(self.give_up_at(), kv.host.clock.merge(time)).await?;
        behind().into_iter().for_each(|origin| kv.streams.nudge(&kv.cluster, origin));

        let unmet = || match behind().first() {
            Some(origin) => Some(Unmet::Stream(*origin)),
            // Only the log can show that a silent newcomer or sealed origin has not been admitted.
            None => (self.copies_held_up_to() < time).then(|| Unmet::Logs(vec![handle.clone()])),
        };
        let give_up = self.end_of_queueing().min(self.short_deadline());
        let waiter = Waiter { kv, give_up, needs_quorum: true };
        drop(waiter.until_met(SESSION, unmet).await);
        Ok(true)
    }
}
