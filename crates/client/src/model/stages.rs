//! The time that requests spend in each stage on the nodes.

use std::sync::Arc;
use std::time::Duration;

use latitude_rpc::pb::v1;
use parking_lot::Mutex;

/// Sums the time that successful requests spend in each stage on the nodes. Clones share the sums.
///
/// ```no_run
/// # async fn example(carts: latitude_client::Keyspace) -> latitude_client::Result<()> {
/// let stages = latitude_client::Stages::default();
/// carts.with_stages(&stages).put("7", "milk").await?;
/// println!("{:?}", stages.take());
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, Default)]
pub struct Stages(Arc<Mutex<v1::Stages>>);

impl Stages {
    /// Returns the stages that have taken any time since the last call. Their names are those of the slow log:
    /// `queue`, `forward`, `dependency`, `quorum`, `sync`, `apply`, `disk` and `other`.
    pub fn take(&self) -> Vec<(&'static str, Duration)> {
        let sums = std::mem::take(&mut *self.0.lock());
        sums.spent().map(|(name, us)| (name, Duration::from_micros(us))).collect()
    }

    pub(crate) fn include(&self, receipt: &v1::Receipt) {
        if let Some(stages) = &receipt.stages {
            self.0.lock().include(**stages);
        }
    }
}
