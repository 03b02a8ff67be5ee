//! Holds back a replica of a new keyspace until it could serve its sessions in a partition.
//!
//! ```text
//!   o's stream:  ────────┬───────●────────┬──▶
//!                        m: r admits o    V[o], through other ranges, when this node applies that entry
//! ```
//!
//! Tokens may omit the stream up to V, so every session in r needs it that far. But W begins at m. A replica that served
//! now and then lost o would acknowledge the first write of a session, and fail its next request.
//!
//! So the replica is *ready* only once all first members are origins, and each W has reached V. From then on V waits for
//! these watermarks, and the replica stays ready.

use latitude_range::{Origin, OriginState};
use latitude_types::{Epoch, NodeId, RangeId, Timestamp};
use tokio::time::{Instant, timeout_at};

use super::{State, Streams};
use crate::replica::Replicas;
use crate::replica::handle::Replica;

/// The reason why a replica is not ready.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Missing {
    Admission,
    Stream(NodeId),
}

impl Missing {
    fn describe(self) -> String {
        match self {
            Self::Admission => "the range's leader has not admitted all replicas yet".into(),
            Self::Stream(origin) => format!(
                "its keyspace is new, and it may lack local writes from {origin}; try another replica"
            ),
        }
    }
}

impl Streams {
    /// Holds back a replica that has just opened with its range's first members, unless it may have served before.
    pub(crate) fn hold_back_if_new(&self, range: RangeId) {
        let (here, mut state) = (self.inner.node, self.state());
        let Some(origins) = state.folded.get(&range) else { return };
        let has_folded =
            |origin: &Origin| origin.node == here && origin.folded > origin.admitted.time;
        let may_have_written = origins.iter().any(has_folded)
            || state.overlays.get(&range).is_some_and(|overlay| overlay.first_of(here).is_some());
        // After a restart, V can pass a range that opens late. But a ready replica has reached the checkpoint.
        let reported = |origin| state.checkpoint.persisted.of(origin);
        let is_new = origins.epoch == Epoch(1)
            && !may_have_written
            && state.missing(here, range, reported).is_some();
        if !is_new {
            return;
        }
        state.unready.insert(range);
        // The sessions of all other ranges wait until V has reached the checkpoint again.
        let State { watermarks, checkpoint, .. } = &mut *state;
        for (origin, reported) in &checkpoint.persisted.by_node {
            watermarks.let_pass(range, *origin, *reported);
        }
    }

    /// Whether a replica may serve causal requests and local writes, once its node is an origin.
    pub(crate) fn is_ready(&self, range: RangeId) -> bool {
        self.state().check_ready(self.inner.node, range).is_ok()
    }

    /// Waits until the replica is ready, but not for the stream of an unreachable origin.
    ///
    /// # Errors
    /// The reason why it is not ready.
    pub(crate) async fn wait_until_ready(
        &self,
        replicas: &Replicas,
        handle: &Replica,
        deadline: Instant,
    ) -> Result<(), String> {
        // The streams may not know the first configuration yet.
        self.track_members(replicas, handle);
        let mut nudged = None;
        loop {
            // Subscribe before the check, so that no change is missed.
            let mut changes = self.changes();
            let Err(missing) = self.state().check_ready(self.inner.node, handle.id()) else {
                return Ok(());
            };
            if let Missing::Stream(origin) = missing {
                if !replicas.cluster.is_live(origin) {
                    return Err(missing.describe());
                }
                if nudged.replace(origin) != Some(origin) {
                    self.nudge(&replicas.cluster, origin);
                }
            }
            if timeout_at(deadline, changes.changed()).await.is_err() {
                return Err(missing.describe());
            }
        }
    }

    /// Releases the replicas that have become ready without a request. A later origin must not hold them back.
    pub(super) fn release_ready_replicas(&self) {
        let mut state = self.state();
        for range in state.unready.clone() {
            // The next call checks it again.
            let _ = state.check_ready(self.inner.node, range);
        }
    }
}

impl State {
    /// Releases a replica if it is ready.
    fn check_ready(&mut self, here: NodeId, range: RangeId) -> Result<(), Missing> {
        if !self.unready.contains(&range) {
            return Ok(());
        }
        let needed = |origin| self.visible.of(origin).max(self.checkpoint.implied(origin));
        if let Some(missing) = self.missing(here, range, needed) {
            return Err(missing);
        }
        self.unready.remove(&range);
        Ok(())
    }

    /// Returns a missing admission of a first member, or a stream that the range does not hold as far as `needed`.
    fn missing(
        &self,
        here: NodeId,
        range: RangeId,
        needed: impl Fn(NodeId) -> Timestamp,
    ) -> Option<Missing> {
        let members = &self.checkpoint.members;
        let Some((nodes, origins)) = members.of(range).zip(self.folded.get(&range)) else {
            return Some(Missing::Admission);
        };
        let is_origin = |node| origins.iter().any(|origin| origin.node == node);
        // The admission of a newcomer blocks no session.
        let newcomers = members.newcomers(range, is_origin);
        if nodes.iter().any(|node| !is_origin(*node) && !newcomers.contains(node)) {
            return Some(Missing::Admission);
        }
        let others = origins
            .iter()
            .filter(|origin| origin.node != here && origin.state < OriginState::Sealed);
        let is_behind = |node: &NodeId| self.watermarks.of(range, *node) < Some(needed(*node));
        others.map(|origin| origin.node).find(is_behind).map(Missing::Stream)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use latitude_storage::Engine;
    use latitude_storage::memory::{MemoryDisk, MemoryEngine};

    use super::super::testing::{HERE, origins, row, streams};
    use super::*;

    const OTHER: NodeId = NodeId(2);
    const OLD: RangeId = RangeId(3);
    const NEW: RangeId = RangeId(4);

    /// Opens `NEW` with these origins, on a node that has reported the stream of `OTHER` up to `reported`, and shows it
    /// up to 60.
    fn open(admitted: &[(NodeId, u64)], reported: u64, has_own_delta: bool) -> Streams {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::open(&MemoryDisk::new()).unwrap());
        if has_own_delta {
            engine.write(row(HERE, NEW, 55)).unwrap();
        }
        let streams = streams(&engine);
        streams.open_range(OLD, &origins(OLD, &[(HERE, 0), (OTHER, 60)]), true);
        streams.advance(|_| true, |_, _| true);
        streams.state().checkpoint.persisted.advance(OTHER, Timestamp(reported));
        streams.set_members(NEW, 0, [HERE, OTHER]);
        streams.open_range(NEW, &origins(NEW, admitted), true);
        streams.hold_back_if_new(NEW);
        streams
    }

    #[tokio::test]
    async fn a_first_replica_waits_for_all_admissions_and_for_the_visible_streams() {
        let streams = open(&[(HERE, 0)], 1, false);
        let check = || streams.state().check_ready(HERE, NEW);
        assert_eq!(check(), Err(Missing::Admission));
        streams.on_folded(NEW, &origins(NEW, &[(HERE, 0), (OTHER, 59)]));
        assert_eq!(check(), Err(Missing::Stream(OTHER)));
        streams.state().watermarks.advance(NEW, OTHER, Timestamp(59), Timestamp(60));
        streams.release_ready_replicas();
        assert!(streams.state().unready.is_empty());
    }

    #[tokio::test]
    async fn a_restart_holds_back_only_a_first_replica_that_cannot_have_served() {
        // The node's own fold, the reported V, an unfolded write of its own, and whether it is ready.
        let cases = [
            (0, 51, false, false),
            (0, 50, false, true),
            (0, 51, true, true),
            (9, 51, false, true),
        ];
        for (folded, reported, has_own_delta, is_ready) in cases {
            let streams = open(&[(HERE, folded), (OTHER, 50)], reported, has_own_delta);
            assert_eq!(streams.is_ready(NEW), is_ready, "{folded}, {reported}, {has_own_delta}");
        }
    }
}
