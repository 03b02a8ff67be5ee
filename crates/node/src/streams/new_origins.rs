//! Advances the watermarks of new origins before this node has subscribed to them, by [`UsedAdmissions`].
//!
//! This serves the origins that it has not followed as [newcomers](super::newcomers): those of a new range or a new
//! replica.

use latitude_streams::UsedAdmissions;
use latitude_types::{NodeId, RangeId, Timestamp};

use super::{State, Streams};

impl Streams {
    /// Returns the used admissions to send with a stretch that ends at `to`.
    pub(super) fn used_admissions(&self, origin: NodeId, to: Timestamp) -> UsedAdmissions {
        let state = self.state();
        let known = match origin == self.inner.node {
            // A write records its admission under the lock that assigns its origin timestamp.
            true => UsedAdmissions { latest: state.own_admission, up_to: state.frontier.durable() },
            false => state.used_admissions.get(&origin).copied().unwrap_or_default(),
        };
        UsedAdmissions { up_to: known.up_to.min(to), ..known }
    }
}

impl State {
    /// Records the used admissions of a stretch, and advances the ranges that the subscription lacks. An origin
    /// may refuse a range until it has applied its own admission, which would stop V in all ranges.
    ///
    /// Call this under the lock that advances W, so that V never passes the recorded prefix.
    pub(super) fn on_used_admissions(&mut self, origin: NodeId, used: UsedAdmissions) {
        self.used_admissions.entry(origin).or_default().learn(used);
        if self.watermarks.least(origin).is_some_and(|least| least < used.up_to) {
            let behind = self.watermarks.of_origin(origin).filter(|(_, held)| *held < used.up_to);
            let behind: Vec<_> = behind.map(|(range, _)| range).collect();
            behind.into_iter().for_each(|range| self.skip_unused(range, origin));
        }
    }

    /// Advances an origin's watermark in a range for as long as it is known not to have written there.
    pub(super) fn skip_unused(&mut self, range: RangeId, node: NodeId) {
        if let Some(used) = self.used_admissions.get(&node)
            && let Some(origins) = self.folded.get(&range)
            && let Some(origin) = origins.iter().find(|origin| origin.node == node)
            && used.skip_unused(&mut self.watermarks, range, node, origin.admitted.time)
        {
            // After a restart, the range must reach the V that this node has reported.
            self.checkpoint.mark_dirty(range);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use latitude_rpc::pb::peer as pb;
    use latitude_storage::Engine;
    use latitude_storage::memory::{MemoryDisk, MemoryEngine};

    use super::super::testing::{HERE, streams};
    use super::*;

    fn started_node() -> Streams {
        streams(&(Arc::new(MemoryEngine::open(&MemoryDisk::new()).unwrap()) as Arc<dyn Engine>))
    }

    /// Its earlier deltas may be deleted, so the store does not show their admissions.
    #[tokio::test]
    async fn a_node_counts_every_admission_before_its_start_as_used() {
        let streams = started_node();
        let started = streams.inner.clock.hybrid().peek();
        let used = streams.used_admissions(HERE, Timestamp(u64::MAX));
        assert_eq!(used, UsedAdmissions { latest: started, up_to: started });
    }

    #[tokio::test]
    async fn a_relay_sends_only_the_prefix_that_it_has_received() {
        let (streams, origin) = (started_node(), NodeId(2));
        assert_eq!(streams.used_admissions(origin, Timestamp(90)), UsedAdmissions::default());
        let stretch = pb::Stretch { used_admission: 7, used_up_to: 80, ..Default::default() };
        streams.receive_stretch(origin, origin, &BTreeSet::new(), &stretch).await.unwrap();
        let relayed = streams.used_admissions(origin, Timestamp(90));
        assert_eq!(relayed, UsedAdmissions { latest: Timestamp(7), up_to: Timestamp(80) });
    }
}
