//! The leaderships that this node's replicas win and lose.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use latitude_consensus::Group;
use latitude_types::RangeId;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tokio::time::Instant;

/// How long a lost leadership is remembered.
const WINDOW: Duration = Duration::from_secs(60);

/// Clones share their counts.
#[derive(Clone, Default)]
pub(super) struct Elections {
    pub(super) won: Counter,
    /// When replicas lost their leadership without a transfer.
    deposed: Arc<Mutex<BTreeMap<RangeId, VecDeque<Instant>>>>,
}

impl Elections {
    pub(super) async fn count(self, group: Group) {
        let mut seen = group.leadership();
        self.won.inc_by(u64::from(seen.token.is_some()));
        while let Ok(now) = group.leadership_changed(&seen).await {
            if now.token != seen.token {
                self.won.inc_by(u64::from(now.token.is_some()));
                if seen.token.is_some_and(|lost| group.transfer_target(lost).is_none()) {
                    let mut deposed = self.deposed.lock();
                    let times = deposed.entry(group.range()).or_default();
                    times.retain(|at| at.elapsed() < WINDOW);
                    times.push_back(Instant::now());
                }
            }
            seen = now;
        }
        self.deposed.lock().remove(&group.range());
    }

    pub(super) fn times_deposed(&self, range: RangeId) -> u32 {
        let deposed = self.deposed.lock();
        let times = deposed.get(&range).into_iter().flatten();
        times.filter(|at| at.elapsed() < WINDOW).count() as u32
    }
}
