//! Decides which version of the directory every node must have.
//!
//! A change takes a moment to reach every node, so the newest version cannot be required. This node remembers when it
//! first saw each version, and requires those that have had time to spread.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// How long a version may take to reach every node, in addition to [`SPREAD_ROUND_TRIPS`].
const SPREAD_TIME: Duration = Duration::from_secs(3);
/// For a poll that has just missed the change, the next poll, and the fetch of a large change.
const SPREAD_ROUND_TRIPS: u32 = 3;

/// A version that every node must have from a certain time on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct RequiredVersion {
    pub(super) version: u64,
    pub(super) due: Instant,
}

/// The newest version that is due and all later ones, in ascending order.
#[derive(Default)]
pub(super) struct SeenVersions(VecDeque<RequiredVersion>);

impl SeenVersions {
    /// Records that some node has `version`. Returns the newest version that is due. If none is, because this node has
    /// just started, returns the first that it saw.
    pub(super) fn observe(
        &mut self,
        version: u64,
        now: Instant,
        round_trip: Duration,
    ) -> RequiredVersion {
        if self.0.back().is_none_or(|newest| newest.version < version) {
            let due = now + SPREAD_TIME + SPREAD_ROUND_TRIPS * round_trip;
            self.0.push_back(RequiredVersion { version, due });
        }
        while self.0.get(1).is_some_and(|next| next.due <= now) {
            self.0.pop_front();
        }
        self.0[0]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_required_after_three_seconds_and_three_round_trips() {
        let (mut seen, start) = (SeenVersions::default(), Instant::now());
        let mut observe = |second: u64, version: u64| {
            let now = start + Duration::from_secs(second);
            let required = seen.observe(version, now, Duration::from_secs(1));
            (required.version, (required.due - start).as_secs())
        };
        assert_eq!(observe(0, 10), (10, 6));
        assert_eq!(observe(2, 20), (10, 6));
        assert_eq!(observe(7, 30), (10, 6));
        assert_eq!(observe(8, 30), (20, 8));
        assert_eq!(observe(60, 10), (30, 13), "although only an outdated node has reported");
    }
}
