//! Sends the commit index to a follower of a busy range in steps, so that it applies many entries as one
//! batch.
//!
//! ```text
//!   entries      1 2 3 4 5 6 7 8 9 …     each is sent at once
//!   commit index 0 0 0 0 4 4 4 4 8 …     the follower applies 1 to 4, then 5 to 8
//! ```
//!
//! A follower never applies more than is committed, and no commit waits for a follower's apply.

use std::time::Duration;

use latitude_probe::Mark;
use openraft::raft::AppendEntriesRequest;
use tokio::time::Instant;

use crate::types::{LogId, TypeConfig};

/// The time between two steps.
const STEP: Duration = Duration::from_millis(30);
/// Steps start after this many prompt appends in a row, so followers apply isolated writes at once.
const STREAK_MIN: u32 = 4;

/// The steps of one replication stream.
#[derive(Default)]
pub(crate) struct CommitSteps {
    streak: u32,
    /// The time and the commit index of the last step.
    last: Option<(Instant, Option<LogId>)>,
}

impl CommitSteps {
    /// Counts an append with entries. It is prompt if it closely follows the previous one.
    pub(crate) fn count(&mut self, is_prompt: bool) {
        self.streak = if is_prompt { self.streak.saturating_add(1) } else { 0 };
    }

    pub(crate) fn have_begun(&self) -> bool {
        self.streak >= STREAK_MIN
    }

    /// Lowers the commit index of an append to that of the last step, unless the next step is due.
    ///
    /// HAZARD: openraft sends each commit index only once. So only an append with an uncommitted entry may
    /// carry a lower index: the commit of that entry triggers another request.
    pub(crate) fn hold_back(
        &mut self,
        append: &mut AppendEntriesRequest<TypeConfig>,
        now: Instant,
    ) {
        let another_follows =
            append.entries.last().map(|entry| entry.log_id) > append.leader_commit;
        match self.last {
            Some((at, commit)) if another_follows && now < at + STEP => {
                Mark::CommitHeldBack.hit();
                append.leader_commit = commit;
            }
            _ => self.last = Some((now, append.leader_commit)),
        }
    }
}
