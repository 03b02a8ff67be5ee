//! Decides when a frame waits for more messages.
//!
//! One range batches its operations in log entries. Many ranges each send small messages at different moments, and a
//! frame for each of them costs more than the messages do. So a stream that many ranges share gathers its messages in
//! two ways:
//!
//! - It *yields* before it sends a frame, so that the tasks that are ready to run add their messages.
//! - It *holds* a frame of Raft requests until the previous frame is answered, as Nagle's algorithm does.
//!
//! Both add latency, and gain nothing for a single client or a few ranges. Those never wait.

use std::time::Duration;

use latitude_rpc::pb::peer::Class;
use latitude_types::RangeId;
use tokio::time::Instant;

use crate::host::distances::NEAR;

/// A stream is shared when this many ranges have requests in flight at once.
const SHARED_BY: u32 = 4;
/// It stays shared for this many further requests, because each frame of replies may empty it.
const SHARED_FOR: u32 = 32;
/// A frame is held for at most this long after the previous one.
const HOLD_MAX: Duration = Duration::from_millis(2);
/// A frame of this size gains nothing from more messages.
const LARGE: usize = 256 << 10;
/// A frame with fewer replies to a client is small.
const FEW_REPLIES: usize = 4;

/// Tracks whether many ranges share a stream between two nodes. Each end of the stream has its own.
pub(crate) struct Sharing {
    /// Only Raft messages are gathered. The other classes are urgent, or are batches already.
    is_raft: bool,
    /// The requests in flight, by range id modulo 64. A collision only counts too few ranges.
    requests: [u32; 64],
    /// The number of elements of `requests` above zero.
    ranges: u32,
    /// The number of further requests for which the stream counts as shared.
    shared_for: u32,
}

impl Sharing {
    pub(crate) fn new(class: Class) -> Self {
        Self { is_raft: class == Class::Raft, requests: [0; 64], ranges: 0, shared_for: 0 }
    }

    pub(crate) fn on_request(&mut self, range: RangeId) {
        let requests = self.requests_of(range);
        *requests += 1;
        self.ranges += u32::from(*requests == 1);
        self.shared_for = match self.ranges >= SHARED_BY {
            true => SHARED_FOR,
            false => self.shared_for.saturating_sub(1),
        };
    }

    /// Call it once for each [`Self::on_request`].
    pub(crate) fn on_reply(&mut self, range: RangeId) {
        let requests = self.requests_of(range);
        *requests -= 1;
        self.ranges -= u32::from(*requests == 0);
    }

    fn requests_of(&mut self, range: RangeId) -> &mut u32 {
        &mut self.requests[(range.0 % 64) as usize]
    }

    /// Whether to yield before a frame is sent.
    pub(crate) fn is_shared(&self) -> bool {
        self.is_raft && self.shared_for > 0
    }

    /// The time until which a frame of `bytes` is held, or `None` to send it now. `unanswered` is the time at which the
    /// previous frame was sent, if it still awaits a reply.
    pub(crate) fn hold_until(
        &self,
        bytes: usize,
        unanswered: Option<Instant>,
        round_trip: impl FnOnce() -> Option<Duration>,
    ) -> Option<Instant> {
        let until = unanswered.filter(|_| self.is_shared() && bytes < LARGE)? + HOLD_MAX;
        (Instant::now() < until && round_trip()? <= NEAR).then_some(until)
    }
}

/// Whether to yield before a frame of `ready` replies is sent to a client that has `running` other commands.
pub(crate) fn expects_more_replies(ready: usize, running: usize) -> bool {
    (1..FEW_REPLIES).contains(&ready) && running >= FEW_REPLIES
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_requests(class: Class, ranges: impl IntoIterator<Item = u64>) -> Sharing {
        let mut sharing = Sharing::new(class);
        ranges.into_iter().for_each(|range| sharing.on_request(RangeId(range)));
        sharing
    }

    #[test]
    fn only_raft_requests_of_many_ranges_share_a_stream() {
        assert!(with_requests(Class::Raft, 1..=4).is_shared());
        assert!(!with_requests(Class::Raft, (0..100).map(|at| at % 3)).is_shared());
        for class in [Class::Heartbeat, Class::Stream, Class::Bulk] {
            assert!(!with_requests(class, 1..=64).is_shared(), "{class:?}");
        }
    }

    #[test]
    fn one_client_that_visits_many_ranges_soon_has_the_stream_to_itself() {
        let mut sharing = with_requests(Class::Raft, 1..=20);
        (1..=20).for_each(|range| sharing.on_reply(RangeId(range)));
        for request in 1..200 {
            let range = RangeId(request.into());
            sharing.on_request(range);
            assert_eq!(sharing.is_shared(), request < SHARED_FOR, "request {request}");
            sharing.on_reply(range);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_small_frame_for_a_near_node_is_held_while_the_previous_one_is_unanswered() {
        let (shared, sent) = (with_requests(Class::Raft, 1..=4), Instant::now());
        let near = || Some(NEAR);
        assert_eq!(shared.hold_until(1000, Some(sent), near), Some(sent + HOLD_MAX));
        assert_eq!(shared.hold_until(1000, None, near), None);
        assert_eq!(shared.hold_until(LARGE, Some(sent), near), None);
        assert_eq!(shared.hold_until(1000, Some(sent), || Some(2 * NEAR)), None);
        assert_eq!(shared.hold_until(1000, Some(sent), || None), None);
        assert_eq!(with_requests(Class::Raft, [7; 4]).hold_until(1000, Some(sent), near), None);
        tokio::time::advance(HOLD_MAX).await;
        assert_eq!(shared.hold_until(1000, Some(sent), near), None);
    }

    #[test]
    fn only_a_small_frame_waits_for_the_replies_of_a_busy_client() {
        assert!(expects_more_replies(1, 15));
        for (ready, running) in [(1, 0), (1, 1), (0, 16), (8, 8)] {
            assert!(!expects_more_replies(ready, running), "{ready} ready, {running} running");
        }
    }
}
