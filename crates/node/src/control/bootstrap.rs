//! Gets a node into a cluster.
//!
//! A node without a membership in its store founds a cluster ([`found`]), is adopted by a founder, or
//! requests admission from the nodes of its join list ([`join`], [`admission`]). Each way ends in
//! [`Bootstrap::become_member`]. The node waits for that with [`Bootstrap::membership`], and then builds the
//! layers that need a node id.
//!
//! A store may be empty only because its volume is missing. [`single`], [`callers`] and [`foreign`] prevent a
//! second cluster then, and [`predecessor`] keeps the missing store a member.

mod admission;
mod callers;
mod foreign;
mod found;
mod join;
mod predecessor;
mod single;

use std::sync::Arc;
use std::time::Duration;

use latitude_directory::{NodeRecord, NodeState, RangeRecord};
use latitude_rpc::pb::peer as pb;
use latitude_types::{Error, NodeId, Reason, StoreId};
use tokio::sync::SetOnce;

pub(crate) use self::admission::admit;
use self::callers::Callers;
pub(crate) use self::foreign::check_store;
pub(crate) use self::found::{adopt, init};
pub(crate) use self::single::check_start;
use crate::cluster::Cluster;
use crate::cluster::identity::Membership;
use crate::cluster::peers::address_from;
use crate::cluster::startup::{AfterJoin, StartupPhase};
use crate::host::Host;
use crate::kv::Kv;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout for the admission of a node.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(10);

/// The part of the control layer that runs before the node has joined.
pub(crate) struct Bootstrap {
    host: Arc<Host>,
    cluster: Arc<Cluster>,
    /// A founder writes the first records through this layer.
    kv: Arc<AfterJoin<Kv>>,
    /// Set once it is durable in the store.
    membership: SetOnce<Membership>,
    /// Set once the clock has settled, and `membership` has that of the store, if there is one.
    started: SetOnce<()>,
    /// Held while this node founds a cluster.
    founding: tokio::sync::Mutex<()>,
    callers: Callers,
}

impl Bootstrap {
    pub(crate) fn new(cluster: &Arc<Cluster>, kv: &Arc<AfterJoin<Kv>>) -> Self {
        Self {
            host: Arc::clone(&cluster.host),
            cluster: Arc::clone(cluster),
            kv: Arc::clone(kv),
            membership: SetOnce::new(),
            started: SetOnce::new(),
            founding: tokio::sync::Mutex::default(),
            callers: Callers::default(),
        }
    }

    /// Starts to found or join a cluster, unless the store has one already. The clock has settled.
    pub(crate) fn start(self: &Arc<Self>) {
        // Not earlier, because a recovery changes the membership.
        if let Some(stored) = self.cluster.identity.lock().membership.clone() {
            let _ = self.membership.set(stored);
        }
        let _ = self.started.set(());
        let is_member = self.membership.initialized();
        let has_plan = self.cluster.identity.lock().plan.is_some();
        let is_alone = self.host.config.join.is_empty();
        self.cluster.phase.send_replace(Some(match is_member {
            true => StartupPhase::Opening,
            false if is_alone || has_plan => StartupPhase::Founding,
            false => StartupPhase::Joining,
        }));
        let (tasks, this) = (&self.host.tasks, Arc::clone(self));
        if !is_alone {
            tasks.spawn("watch join list", foreign::watch(Arc::clone(&self.cluster)));
        }
        match is_member {
            _ if has_plan => tasks.spawn("resume founding", found::resume(this)),
            true => {}
            false if is_alone => tasks.spawn("found cluster", found::alone(this)),
            false => tasks.spawn("join cluster", join::run(this)),
        }
    }

    /// Resolves once the store has a membership.
    pub(crate) async fn membership(&self) -> &Membership {
        self.membership.wait().await
    }

    /// Refuses a peer's connection while the store belongs to no cluster. Stops a single node if the peer expects a
    /// member of another cluster here.
    pub(crate) fn check_has_cluster(&self, greeting: &pb::Greeting) -> Result<(), Error> {
        if self.cluster.stored_id().is_some() {
            foreign::on_greeting(&self.cluster, greeting);
            return Ok(());
        }
        self.callers.record(greeting);
        Err(Error::new(Reason::NotInitialized, "the node at this address has an empty store"))
    }

    /// Persists a membership and waits until the node serves. Repeating it with the same membership changes nothing.
    async fn become_member(&self, membership: Membership) -> Result<&Kv, Error> {
        match self.membership.get() {
            Some(current)
                if (current.cluster, current.node) == (membership.cluster, membership.node) => {}
            Some(current) => {
                let message =
                    format!("this node is already {} of cluster {}", current.node, current.cluster);
                return Err(Error::new(Reason::AlreadyInitialized, message));
            }
            None => {
                let mut identity = self.cluster.identity.lock().clone();
                identity.membership = Some(membership.clone());
                self.cluster.save_identity(identity).await?;
                // A concurrent call for the same membership may have set it.
                let _ = self.membership.set(membership);
            }
        }
        self.serving().await
    }

    /// Waits until the node has built its layers from the membership.
    async fn serving(&self) -> Result<&Kv, Error> {
        tokio::select! {
            biased;
            kv = self.kv.wait() => Ok(kv),
            () = self.host.tasks.stopped() => Err(Error::new(Reason::ShuttingDown, "the node is stopping")),
        }
    }
}

fn parse_id(bytes: &[u8], what: &str) -> Result<[u8; 16], Error> {
    <[u8; 16]>::try_from(bytes)
        .map_err(|_| Error::new(Reason::Malformed, format!("{what} must have 16 bytes")))
}

fn record_of(id: NodeId, identity: &pb::IdentifyReply) -> Result<NodeRecord, Error> {
    Ok(NodeRecord {
        id,
        store: StoreId(parse_id(&identity.store_id, "a store id")?),
        region: identity.region.clone(),
        zone: identity.zone.clone(),
        address: address_from(&identity.address, &identity.region_addresses),
        state: NodeState::Up,
    })
}

fn decode_range(bytes: &[u8]) -> Result<RangeRecord, Error> {
    RangeRecord::decode(bytes).map_err(|error| Error::new(Reason::Malformed, error.to_string()))
}

pub(crate) fn decode_node(bytes: &[u8]) -> Result<NodeRecord, Error> {
    NodeRecord::decode(bytes).map_err(|error| Error::new(Reason::Malformed, error.to_string()))
}
