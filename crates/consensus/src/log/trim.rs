//! Log compaction: each replica purges its own log when it exceeds a size in bytes.
//!
//! ```text
//!   ├─────── purged ───────┤◀──── kept: half the limit ────▶│ last entry
//!                          cut: at most the applied index, and before the entries that a responsive follower lacks,
//!                               unless the log exceeds four times the limit plus the size of a recently sent snapshot
//! ```
//!
//! A log is also purged when the node's [budget](super::budget) assigns it a cut. Followers delay that cut in the
//! same way, until all logs together exceed four times the budget.
//!
//! While the disk has room, [retention](super::retention) lowers each cut further, for members that are absent or lag.
//!
//! openraft purges only entries that a snapshot covers, so each purge first builds one. That costs nothing:
//! the snapshot only records this replica's applied position.
//!
//! Replicas purge to different indexes. A follower that needs entries that its leader has purged receives a
//! snapshot.

use std::time::Duration;

use latitude_probe::Mark;
use latitude_types::ReplicaId;
use openraft::async_runtime::WatchReceiver;

use super::retention::Retention;
use crate::group::Group;
use crate::snapshot::{SnapshotStats, Step};

/// The retry interval for a log that cannot be purged yet.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often an erasure checks whether the followers have the entries.
const FOLLOWERS_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How often a replica checks whether a member has installed the snapshot that it needs.
const SNAPSHOT_CHECK_INTERVAL: Duration = Duration::from_secs(10);

impl Group {
    /// Purges the log whenever it exceeds its size limit, or its share of the node's budget.
    /// Returns when the group has stopped.
    pub fn run_log_trimming(&self) -> impl Future<Output = ()> + Send + use<> {
        let group = self.clone();
        async move {
            let _account = group.log.limit_size(&group.shared.log_budget);
            let mut retention = Retention::new(&group);
            loop {
                let too_large = group.exceeds_log_limit() || group.log.purge_due().is_some();
                if !too_large {
                    retention.release();
                }
                retention.reclaim().await;
                if too_large && group.trim(&mut retention).await.is_none() {
                    return;
                }
                group.receiver.abort_if_timed_out();
                if too_large || group.receiver.is_receiving() {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                } else {
                    tokio::select! {
                        biased;
                        () = group.log.grown() => {}
                        () = group.receiver.begun() => {}
                        // Otherwise no log would be kept for that member's next absence.
                        () = tokio::time::sleep(SNAPSHOT_CHECK_INTERVAL), if retention.awaits_snapshot() => {
                            retention.request_positions(group.log.first_index()).await;
                        }
                    }
                }
            }
        }
    }

    fn exceeds_log_limit(&self) -> bool {
        self.log.bytes() > self.snapshots.settings.log_bytes_max
    }

    /// Purges as many entries as possible. `None`: the group has stopped, or a failpoint fired.
    async fn trim(&self, retention: &mut Retention<'_>) -> Option<()> {
        let applied = self.progress.borrow().index;
        let Some(wanted) = self.cut(applied) else { return Some(()) };
        let Some(unneeded) = retention.limit(wanted).await else { return Some(()) };
        let Some(upto) = self.cut(self.last_unneeded_by_followers()) else { return Some(()) };
        self.purge_log(upto.min(unneeded)).await
    }

    /// Purges all entries that are applied now, whatever the size of the log. It waits for the followers that respond, so
    /// that they need no snapshot. Returns whether the entries are gone.
    pub async fn erase_log(&self) -> bool {
        let applied = self.progress.borrow().index;
        let is_erased = || applied == 0 || applied < self.log.first_index();
        while !is_erased() && self.read_by_followers(applied) < applied {
            tokio::time::sleep(FOLLOWERS_CHECK_INTERVAL).await;
        }
        is_erased() || self.purge_log(applied).await.is_some() && is_erased()
    }

    /// Purges the entries up to an applied one, unless replication keeps using them. `None`: as for [`Self::trim`].
    async fn purge_log(&self, upto: u64) -> Option<()> {
        let mut metrics = self.raft.metrics();
        self.raft.trigger().snapshot().await.ok()?;
        let has = |id: &Option<crate::types::LogId>| id.as_ref().is_some_and(|id| id.index >= upto);
        while !has(&metrics.borrow_watched().snapshot) {
            metrics.changed().await.ok()?;
        }
        self.raft.trigger().purge_log(upto).await.ok()?;
        // The purge waits for replication that is using these entries.
        let purged = async {
            while self.log.first_index() <= upto {
                metrics.changed().await.ok()?;
            }
            Some(())
        };
        match tokio::time::timeout(RETRY_INTERVAL, purged).await {
            Ok(purged) => purged?,
            Err(_) => return Some(()),
        }
        SnapshotStats::count(&self.snapshots.stats.purges, 1);
        tracing::debug!(range = %self.range(), upto, "log purged");
        self.snapshots.reached(self.range(), Step::Purge).ok()
    }

    /// The last applied entry that the followers of this replica allow to be purged, even without room for kept logs.
    fn last_unneeded_by_followers(&self) -> u64 {
        let settings = &self.snapshots.settings;
        let applied = self.progress.borrow().index;
        let (unneeded, more) = self.needs_of_recipients();
        let read_by_all = self.read_by_followers(applied).min(unneeded);
        let hard_max = settings.log_bytes_hard_max().min(self.shared.log_budget.hard_level());
        let waits_for_followers = self.log.bytes() <= hard_max.saturating_add(more);
        let upto = if waits_for_followers { read_by_all } else { applied };
        if upto < applied {
            Mark::LogCutWaits.hit();
        }
        upto
    }

    /// The last entry up to `applied` that all responsive followers have. Only a leader has followers.
    fn read_by_followers(&self, applied: u64) -> u64 {
        let mut read_by_all = applied;
        let status = self.status();
        let metrics = self.raft.metrics();
        for (replica, matched) in metrics.borrow_watched().replication.iter().flatten() {
            if *replica != self.replica() && !status.unresponsive.contains(replica) {
                read_by_all = read_by_all.min(matched.as_ref().map_or(0, |id| id.index));
            }
        }
        read_by_all
    }

    /// The last entry that no recipient of a snapshot needs, and the size of the largest such snapshot.
    pub(super) fn needs_of_recipients(&self) -> (u64, u64) {
        let metrics = self.raft.metrics();
        let is_member = |replica: &ReplicaId| {
            metrics
                .borrow_watched()
                .replication
                .as_ref()
                .is_some_and(|all| all.contains_key(replica))
        };
        let by_new_replicas = self.new_replicas.last_unneeded(is_member).unwrap_or(u64::MAX);
        let (unneeded, bytes) =
            self.snapshots.recipients.needs(self.range(), |replica| self.matched(replica));
        (unneeded.min(by_new_replicas), bytes)
    }

    /// The last entry to purge, at most `upto`.
    fn cut(&self, upto: u64) -> Option<u64> {
        let for_limit = self.log.purgeable(upto, self.snapshots.settings.log_bytes_kept());
        let for_budget = self.log.purge_due().map(|due| due.min(upto));
        let cut = for_limit.filter(|_| self.exceeds_log_limit()).max(for_budget)?;
        // Index 0 also stands for a follower that has no entry, or a replica that has applied none.
        (cut > 0 && cut >= self.log.first_index()).then_some(cut)
    }
}
