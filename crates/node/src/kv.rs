//! Routes and serves reads and writes.
//!
//! ```text
//!   command ─▶ request ─▶ router ─┬─▶ serve ─▶ read: strict │ sequential │ causal, eventual
//!                                 │        └─▶ write: log │ local
//!                                 └─▶ forward to another node
//! ```
//!
//! [`Kv::parse`] turns a command into a [`Request`](request::Request), and [`Kv::execute`] returns its reply. [`meta`]
//! uses the same path for the records of the meta range. The layer exists once the node has joined. Its one task turns
//! request counts into rates.
//!
//! This layer knows nothing about users, quotas or connections. The gateway checks those before it calls.

mod disk;
pub(crate) mod lookup;
pub(crate) mod meta;
pub(crate) mod meters;
pub(crate) mod own_writes;
pub(crate) mod probe;
pub(crate) mod quorum;
pub(crate) mod read;
pub(crate) mod request;
pub(crate) mod router;
pub(crate) mod serve;
pub(crate) mod values;
pub(crate) mod write;
pub(crate) mod write_ids;

use std::sync::Arc;

use parking_lot::Mutex;

use self::meters::Meters;
use self::write_ids::OwnIds;
use crate::cluster::Cluster;
use crate::host::Host;
use crate::replica::Replicas;
use crate::streams::Streams;

/// The key-value service of a node. Clones share its state.
#[derive(Clone)]
pub(crate) struct Kv {
    pub(crate) host: Arc<Host>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) streams: Streams,
    pub(crate) meters: Arc<Meters>,
    own_ids: Arc<Mutex<OwnIds>>,
}

impl Kv {
    pub(crate) fn new(replicas: &Arc<Replicas>, streams: &Streams) -> Self {
        Self {
            host: Arc::clone(&replicas.host),
            cluster: Arc::clone(&replicas.cluster),
            replicas: Arc::clone(replicas),
            streams: streams.clone(),
            meters: Arc::default(),
            own_ids: Arc::new(Mutex::new(OwnIds::new(&mut replicas.host.random.lock()))),
        }
    }

    /// Starts the layer's task.
    pub(crate) fn start(self: &Arc<Self>) {
        self.host.tasks.spawn("meters", meters::run(Arc::clone(self)));
    }
}
