//! Raft's timing, derived from the round-trip time.
//!
//! ```text
//!   round trip ──×2──▶ heartbeat interval ──×4──▶ shortest election timeout ──×1.75──▶ longest (= lease)
//! ```
//!
//! The heartbeat interval is also the timeout of each heartbeat. With an interval below the
//! round trip, no heartbeat is ever acknowledged, so an idle leader loses its quorum and rejects writes.
//! Hence the factor of two. The longest election timeout is the leader's lease, and is the same across the
//! cluster.

use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, SnapshotPolicy, StepDownPolicy};

/// The timing of Raft, the same on every node of a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Settings {
    /// Time between heartbeats of an idle leader; also the timeout of one.
    pub heartbeat_interval: Duration,
    /// The minimum time from the leader's last message until a follower campaigns.
    pub election_timeout_min: Duration,
    /// The lease: after a message from the leader, a follower votes for no other replica for this long.
    pub election_timeout_max: Duration,
}

/// The settings contradict each other, or are too short for the round-trip time.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidSettings(String);

impl Settings {
    /// Settings for a cluster whose slowest pair of nodes has this round trip.
    pub fn for_round_trip(round_trip_max: Duration) -> Self {
        // Below 150 ms the disk and the scheduler of a busy machine matter more than the network.
        let heartbeat_interval = (2 * round_trip_max).max(Duration::from_millis(150));
        let election_timeout_min = 4 * heartbeat_interval;
        Self {
            heartbeat_interval,
            election_timeout_min,
            election_timeout_max: election_timeout_min * 7 / 4,
        }
    }

    /// Returns these settings if a cluster with this round trip can work with them.
    pub fn validated(self, round_trip_max: Duration) -> Result<Self, InvalidSettings> {
        let Self { heartbeat_interval, election_timeout_min, election_timeout_max } = self;
        if heartbeat_interval < 2 * round_trip_max || heartbeat_interval.is_zero() {
            return Err(InvalidSettings(format!(
                "the heartbeat interval of {heartbeat_interval:?} is shorter than two round trips of \
                 {round_trip_max:?}: no heartbeat would be acknowledged in time"
            )));
        }
        if election_timeout_min < 4 * heartbeat_interval {
            return Err(InvalidSettings(format!(
                "the shortest election timeout of {election_timeout_min:?} is less than four heartbeat intervals of \
                 {heartbeat_interval:?}: a few late heartbeats would depose a healthy leader"
            )));
        }
        if election_timeout_max < election_timeout_min * 5 / 4 {
            return Err(InvalidSettings(format!(
                "the longest election timeout of {election_timeout_max:?} is less than 1.25 times the shortest of \
                 {election_timeout_min:?}: candidates would repeatedly split votes"
            )));
        }
        Ok(self)
    }

    /// A replication stream restarts if a request is unanswered and its connection moves no bytes for this long.
    pub(crate) fn append_timeout(&self) -> Duration {
        (2 * self.election_timeout_max).max(Duration::from_secs(2))
    }

    /// The timeout of a vote request or a leader transfer message.
    pub(crate) fn vote_timeout(&self) -> Duration {
        self.election_timeout_min
    }

    /// The configuration for openraft. `may_campaign`: whether the replica may campaign from the start.
    pub(crate) fn raft_config(&self, may_campaign: bool) -> Arc<Config> {
        let ms = |duration: Duration| duration.as_millis() as u64;
        Arc::new(Config {
            cluster_name: "latitude".to_string(),
            heartbeat_interval: ms(self.heartbeat_interval),
            // Skip heartbeats to followers that have just received entries.
            heartbeat_min_interval: Some(ms(self.heartbeat_interval) * 4 / 5),
            election_timeout_min: ms(self.election_timeout_min),
            election_timeout_max: ms(self.election_timeout_max),
            enable_pre_vote: Some(true),
            enable_elect: may_campaign,
            // The driver sends the heartbeats.
            enable_tick: false,
            // A restarted leader would campaign at once, without a pre-vote and during its silence.
            enable_leader_restore: Some(false),
            // The driver pauses the heartbeats of a leader without a quorum.
            quorum_loss_probe_interval: None,
            removed_leader_step_down: StepDownPolicy::Never,
            // Both settings count entries, but our limit is in bytes. See `log::trim`.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            max_payload_entries: 512,
            // Avoids unused histograms and ring buffers for each range, of which there may be many.
            log_stage_capacity: Some(1),
            ..Config::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derived_settings_are_valid_for_the_round_trip_they_come_from() {
        for ms in [0, 1, 10, 75, 76, 220, 1_000] {
            let round_trip = Duration::from_millis(ms);
            let settings = Settings::for_round_trip(round_trip);
            assert_eq!(settings.validated(round_trip), Ok(settings), "{ms} ms");
            settings.raft_config(true).as_ref().clone().validate().expect("openraft accepts them");
        }
    }

    #[test]
    fn settings_that_would_depose_healthy_leaders_are_refused() {
        let good = Settings::for_round_trip(Duration::from_millis(220));
        let round_trip = Duration::from_millis(220);
        let hasty = Settings { heartbeat_interval: Duration::from_millis(400), ..good };
        assert!(hasty.validated(round_trip).unwrap_err().to_string().contains("heartbeat"));
        let nervous = Settings { election_timeout_min: Duration::from_millis(500), ..good };
        assert!(nervous.validated(round_trip).unwrap_err().to_string().contains("four heartbeat"));
        let equal = Settings { election_timeout_max: good.election_timeout_min, ..good };
        assert!(equal.validated(round_trip).unwrap_err().to_string().contains("split votes"));
    }
}
