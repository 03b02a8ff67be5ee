//! The first election of a new range, and the period after a restart in which a replica must not vote.

use latitude_probe::Mark;
use tokio::time::Instant as TokioInstant;

use crate::group::Group;
use crate::settings::Settings;

impl Group {
    /// Campaigns if this replica has never seen a vote in its group. Otherwise does nothing.
    ///
    /// openraft runs all other elections, and triggering an extra one would break leases. Before the first
    /// vote there is no leader and no lease, so there is no reason to wait for an election timeout. The
    /// campaign starts with a pre-vote, because the other replicas may already have a leader that this one
    /// does not know.
    pub async fn campaign_at_birth(&self) {
        if self.has_seen_no_vote() {
            // A group that has stopped needs no leader.
            let _ = self.raft.trigger().elect(true).await;
        }
    }

    /// Repeats [`Group::campaign_at_birth`] until the group has a vote or an election timeout has passed: the other
    /// nodes may create their replicas a moment after this one.
    pub async fn repeat_first_campaign(&self) {
        let Settings { heartbeat_interval, election_timeout_min, .. } = *self.settings();
        let until = TokioInstant::now() + election_timeout_min;
        while self.has_seen_no_vote() && TokioInstant::now() < until {
            tokio::time::sleep(heartbeat_interval).await;
            self.campaign_at_birth().await;
        }
    }

    pub(crate) fn has_seen_no_vote(&self) -> bool {
        self.leadership().term == 0 && matches!(self.log.has_voted(), Ok(false))
    }

    /// Whether the replica must not vote or campaign yet: see
    /// [`GroupContext::silent_until`](crate::GroupContext::silent_until).
    pub fn is_silent(&self) -> bool {
        self.silent_until.is_some_and(|until| TokioInstant::now() < until)
    }

    /// Lets the replica campaign once its silence is over. The node must run this for a replica that was
    /// opened during the silence.
    pub async fn end_silence(&self) {
        if let Some(until) = self.silent_until {
            tokio::time::sleep_until(until).await;
            Mark::SilenceEnded.hit();
            self.drive_follower();
        }
    }
}
