//! Collects the violations of a run, and checks that clients make progress and that locks end.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use latitude_sim::Cluster;
use latitude_types::{OperationId, RangeId};
use tokio::time::{Instant, sleep};

use crate::directed::script::{SECOND, Script};

/// The longest time without faults in which a client may have no success.
const STALL_MAX: Duration = Duration::from_secs(6);
/// The longest time for which a key may stay locked while all ranges have quorums (contract 1.8).
const LOCKED_MAX: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Property {
    DueKeysExpire,
    LocksEnd,
    NoClientStarves,
    StrictReadsOmitDueRegisters,
    TransactionsAreAtomic,
    /// Splits and moves end, and no client gets an unexpected reply.
    RunCompletes,
}

pub(super) struct Judge {
    /// The first violation of each property.
    violations: RefCell<BTreeMap<Property, String>>,
    /// The last success of each client.
    successes: RefCell<BTreeMap<String, Instant>>,
    /// `None` during faults.
    calm_since: Cell<Option<Instant>>,
}

impl Default for Judge {
    fn default() -> Self {
        Self {
            violations: RefCell::default(),
            successes: RefCell::default(),
            calm_since: Some(Instant::now()).into(),
        }
    }
}

impl Judge {
    pub(super) fn violated(&self, property: Property, example: String) {
        self.violations.borrow_mut().entry(property).or_insert(example);
    }

    /// Records the start or a success of a client. Its next success must follow within [`STALL_MAX`].
    pub(super) fn progress(&self, client: &str) {
        self.successes.borrow_mut().insert(client.into(), Instant::now());
    }

    pub(super) fn begin_faults(&self) {
        self.calm_since.set(None);
    }

    pub(super) fn end_faults(&self) {
        self.calm_since.set(Some(Instant::now()));
    }

    /// The time since the last fault.
    pub(super) fn calm_for(&self) -> Duration {
        self.calm_since.get().map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Checks the clients and the locks until it is dropped.
    pub(super) async fn monitor(&self, script: &Script) {
        let mut first_seen = BTreeMap::new();
        loop {
            sleep(SECOND / 4).await;
            let open = script.on(|cluster| open_records(cluster)).await;
            let now = script.host.now();
            for (range, id) in open {
                let since = *first_seen.entry((range, id)).or_insert(now);
                if now > since + LOCKED_MAX {
                    self.violated(Property::LocksEnd, format!("{id} in {range}, since {since:?}"));
                }
            }
            for (client, success) in self.successes.borrow().iter() {
                if success.elapsed().min(self.calm_for()) > STALL_MAX {
                    self.violated(Property::NoClientStarves, format!("{client}, at {now:?}"));
                }
            }
        }
    }

    pub(super) fn verdict(&self) -> Result<()> {
        let violations = self.violations.borrow();
        ensure!(violations.is_empty(), "violated properties: {violations:#?}");
        Ok(())
    }
}

/// The records that lock keys on at least two replicas. One replica may be cut off from its leader.
fn open_records(cluster: &Cluster) -> Vec<(RangeId, OperationId)> {
    let mut copies = BTreeMap::<_, usize>::new();
    for (range, record) in cluster.nodes().into_iter().flat_map(|node| cluster.records(node)) {
        *copies.entry((range, record.id)).or_default() += usize::from(record.committed.is_none());
    }
    copies.into_iter().filter(|(_, count)| *count >= 2).map(|(record, _)| record).collect()
}
