//! The first election of a new range, and the period after a restart in which a replica must not vote.

use latitude_probe::Mark;
use tokio::time::Instant as TokioInstant;

use crate::group::Group;
use crate::settings::Settings;

impl Group {
    /// Campaigns if no replica has ever voted in this group; otherwise does nothing.
    ///
    /// Elections are openraft's task, and triggering another one would break leases. But before the first vote there is
    /// no leader and no lease, and waiting for an election timeout has no use. The others are first asked whether they
    /// would vote: this replica may be the one that has not heard yet of the leader they have.
    pub async fn campaign_at_birth(&self) {
        if self.knows_no_vote() {
            // A group that has stopped needs no leader.
            let _ = self.raft.trigger().elect(true).await;
        }
    }

    /// Repeats [`Group::campaign_at_birth`] until the group has a vote or an election timeout has passed: the other
    /// nodes may create their replicas a moment after this one.
    pub async fn repeat_first_campaign(&self) {
        let Settings { heartbeat_interval, election_timeout_min, .. } = *self.settings();
        let until = TokioInstant::now() + election_timeout_min;
        while self.knows_no_vote() && TokioInstant::now() < until {
            tokio::time::sleep(heartbeat_interval).await;
            self.campaign_at_birth().await;
        }
    }

    pub(crate) fn knows_no_vote(&self) -> bool {
        self.leadership().term == 0 && matches!(self.log.has_voted(), Ok(false))
    }

    /// Whether the replica keeps silent: see [`GroupContext::silent_until`](crate::GroupContext::silent_until).
    pub fn is_silent(&self) -> bool {
        self.silent_until.is_some_and(|until| TokioInstant::now() < until)
    }

    /// Lets the replica campaign once its silence is over. The node must run this for a replica that was
    /// opened during the silence.
    pub async fn end_silence(&self) {
        if let Some(until) = self.silent_until {
            tokio::time::sleep_until(until).await;
            Mark::SilenceEnded.hit();
            self.raft.runtime_config().elect(true);
        }
    }
}
