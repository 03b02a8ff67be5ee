//! Routes and serves reads and writes.
//!
//! ```text
//!   command ─▶ request ─▶ router ─┬─▶ serve ─▶ read: strict │ sequential │ causal, eventual
//!                                 │        └─▶ write: log │ local
//!                                 └─▶ forward to another node
//! ```
//!
//! [`Kv::parse`] turns a command into a [`Request`](request::Request), and [`Kv::execute`] returns its reply. [`meta`]
//! uses the same path for the records of the meta range. The layer exists once the node has joined. Its tasks turn
//! request counts into rates, expire keys, settle transactions ([`commit`]), and serve the [`watch`]es.
//!
//! This layer knows nothing about users, quotas or connections. The gateway checks those before it calls.

mod at_moment;
pub(crate) mod commit;
pub(crate) mod consumers;
mod contended;
pub(crate) mod deadlines;
mod demand;
mod disk;
pub(crate) mod expiry;
mod folds;
mod get_many;
pub(crate) mod holds;
pub(crate) mod lookup;
pub(crate) mod meta;
pub(crate) mod meters;
mod overflow;
pub(crate) mod own_scans;
mod own_writes;
pub(crate) mod probe;
mod query;
pub(crate) mod quorum;
pub(crate) mod read;
pub(crate) mod request;
pub(crate) mod router;
pub(crate) mod serve;
mod sessions;
pub(crate) mod values;
pub(crate) mod watch;
pub(crate) mod write;
pub(crate) mod write_ids;

use std::sync::Arc;

use latitude_consistency::Token;
use latitude_range::SharedRows;
use latitude_types::{Error, Timestamp};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use self::commit::{Transactions, monitor};
use self::expiry::Expirer;
use self::meters::Meters;
use self::read::cut::Cuts;
use self::read::past::UsedRanges;
use self::read::pins::Pins;
use self::watch::keeper::{self, DeltaSignals};
use self::watch::shared::SharedWatches;
use self::write::claims::Claims;
use self::write_ids::OwnIds;
use crate::cluster::Cluster;
use crate::host::Host;
use crate::host::arrivals::Arrivals;
use crate::replica::Replicas;
use crate::replica::handle::Replica;
use crate::streams::Streams;

/// The key-value service of a node. Clones share its state.
#[derive(Clone)]
pub(crate) struct Kv {
    pub(crate) host: Arc<Host>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) streams: Streams,
    pub(crate) meters: Arc<Meters>,
    pub(crate) transactions: Arc<Transactions>,
    /// The last failure of a causal read whose row has a cause that this node may lack.
    pub(crate) missing_cause: Arc<Mutex<Option<(Instant, Error)>>>,
    own_ids: Arc<Mutex<OwnIds>>,
    /// The writes in one range that wait at locks.
    lock_arrivals: Arc<Mutex<Arrivals>>,
    /// The calls that run again after a conflict.
    call_arrivals: Arc<Mutex<Arrivals<u64>>>,
    claims: Arc<Claims>,
    expirer: Arc<Expirer>,
    /// The consumers, as this node last read them.
    pub(crate) consumers: Arc<Mutex<Vec<consumers::Consumer>>>,
    delta_signals: Arc<DeltaSignals>,
    watches: Arc<SharedWatches>,
    /// The large collections that reads have decoded.
    shared_rows: Arc<SharedRows>,
    /// One permit for each transaction whose spans may be walked at a time.
    walks: Arc<Semaphore>,
    cuts: Arc<Cuts>,
    used_ranges: Arc<UsedRanges>,
    pub(crate) pins: Arc<Pins>,
}

impl Kv {
    pub(crate) fn new(replicas: &Arc<Replicas>, streams: &Streams) -> Self {
        Self {
            host: Arc::clone(&replicas.host),
            cluster: Arc::clone(&replicas.cluster),
            replicas: Arc::clone(replicas),
            streams: streams.clone(),
            meters: Arc::default(),
            transactions: Arc::default(),
            missing_cause: Arc::default(),
            lock_arrivals: Arc::default(),
            call_arrivals: Arc::default(),
            claims: Arc::default(),
            expirer: Arc::default(),
            consumers: Arc::default(),
            cuts: Arc::default(),
            delta_signals: Arc::default(),
            watches: Arc::default(),
            shared_rows: Arc::default(),
            walks: Arc::new(Semaphore::new(commit::walk::WALKS_MAX)),
            used_ranges: Arc::default(),
            pins: Arc::default(),
            own_ids: Arc::new(Mutex::new(OwnIds::new(&mut replicas.host.random.lock()))),
        }
    }

    /// Starts the layer's tasks.
    pub(crate) fn start(self: &Arc<Self>) {
        self.host.tasks.spawn("meters", meters::run(Arc::clone(self)));
        self.host.tasks.spawn("expiry", expiry::run(Arc::clone(self)));
        self.host.tasks.spawn("change buffers", keeper::keep_buffers(Arc::clone(self)));
        self.host.tasks.spawn("delta signals", keeper::signal_deltas(Arc::clone(self)));
        self.host.tasks.spawn("holds", holds::run(Arc::clone(self)));
        self.host.tasks.every("transactions", monitor::CHECK_EVERY, monitor::job(Arc::clone(self)));
    }

    /// Passes the origins in a range's applied log to the streams. Call this before relying on the set of
    /// origins.
    fn sync_origins(&self, handle: &Replica) {
        let origins = Arc::clone(&handle.group.origins().borrow());
        self.streams.on_folded(handle.id(), &origins);
    }

    /// Records for the node's status that a cause of a row has not arrived in time.
    fn record_missing_cause(&self, error: &Error) {
        *self.missing_cause.lock() = Some((Instant::now(), error.clone()));
    }

    /// The time at which a causal or eventual read hides due keys. A node whose clock is out of sync uses only
    /// the session's clock.
    fn expiry_time(&self, of_session: Timestamp) -> Timestamp {
        if self.cluster.peers.is_unsynced() {
            return of_session;
        }
        of_session.max(self.host.clock.estimate())
    }

    /// Drops the dependencies of a session that all replicas have, and limits the rest. The node then closes timestamps
    /// up to the session's floors in the background.
    fn forget_stable(&self, session: &mut Token) {
        session.end_request();
        let replicas = self.streams.applied_by_all();
        let is_applied = |range, _, commit_ts| replicas.have(range, commit_ts);
        session.forget_stable(&self.streams.stable_among(&session.deps().seen), is_applied);
        let directory = self.cluster.catalog.current();
        session.forget_retired(|deps| directory.retired().remove_from(deps));
        session.shorten(|range| directory.floor_id(range));
        self.replicas.shared.floors_in_use().add(&session.deps().floors);
    }
}
