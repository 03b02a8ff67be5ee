//! The node's identity, as persisted in its store.

use latitude_directory::{NodeRecord, RangeRecord};
use latitude_storage::{Batch, Column, Engine, View, key};
use latitude_types::{ClusterId, ClusterIdentity, Error, NodeId, Reason, StoreId};
use serde::{Deserialize, Serialize};

use super::Cluster;

const VERSION: u8 = 2;

/// The store's record of its node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Identity {
    /// The store's id. Two copies of a store would act as the same node.
    pub(crate) store: StoreId,
    /// The number of starts on this store.
    pub(crate) starts: u32,
    /// `None` until the node has joined a cluster.
    pub(crate) membership: Option<Membership>,
    /// The cluster that this node is founding, until the founding is complete.
    pub(crate) plan: Option<Plan>,
    /// Why the replicas neither vote nor serve: the store lost acknowledged writes.
    pub(crate) quarantine: Option<String>,
}

/// A node's membership in a cluster. Only a recovery changes it, before the node serves.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Membership {
    pub(crate) cluster: ClusterIdentity,
    pub(crate) node: NodeId,
    /// The meta range at the time the node joined.
    pub(crate) meta: RangeRecord,
    /// The nodes from which the first directory is requested.
    pub(crate) founders: Vec<NodeRecord>,
}

/// The plan for a new cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) cluster: ClusterIdentity,
    pub(crate) founders: Vec<NodeRecord>,
    pub(crate) meta: RangeRecord,
}

/// The node's identity cannot be loaded from the store.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum IdentityError {
    #[error(transparent)]
    Storage(#[from] latitude_storage::Error),
    #[error("cannot read the node's identity from the store: {0}")]
    Damaged(String),
    #[error(
        "the data belongs to store {recorded}, but the directory belongs to store {opened}: files were copied \
         or mixed up; use the original directory, or an empty one"
    )]
    OtherStore { recorded: StoreId, opened: StoreId },
}

impl Identity {
    /// Loads the identity, or returns a fresh one for a new store.
    pub(crate) fn load(engine: &dyn Engine, store: StoreId) -> Result<Self, IdentityError> {
        let fresh = Self { store, starts: 0, membership: None, plan: None, quarantine: None };
        let identity = Self::read(engine)?.unwrap_or(fresh);
        if identity.store != store {
            return Err(IdentityError::OtherStore { recorded: identity.store, opened: store });
        }
        Ok(identity)
    }

    /// Reads the identity of any store. `None` if no node has started on it.
    pub(crate) fn read(view: &dyn View) -> Result<Option<Self>, IdentityError> {
        let Some(row) = view.get(Column::Node, &key::node::ident())? else { return Ok(None) };
        let damaged = |message: String| IdentityError::Damaged(message);
        let identity: Self = match &row[..] {
            [VERSION, rest @ ..] => {
                postcard::from_bytes(rest).map_err(|error| damaged(error.to_string()))?
            }
            [version, ..] => {
                return Err(damaged(format!(
                    "it has format version {version}, but this release reads version {VERSION}"
                )));
            }
            [] => return Err(damaged("it is empty".into())),
        };
        Ok(Some(identity))
    }

    pub(crate) fn stage(&self, batch: &mut Batch) {
        let row =
            postcard::serialize_with_flavor(self, vec![VERSION]).expect("our records serialize");
        batch.put(Column::Node, key::node::ident(), row);
    }
}

impl Cluster {
    /// The cluster of the store. Unlike [`Cluster::id`], it is known from the start of the process.
    pub(crate) fn stored_id(&self) -> Option<ClusterId> {
        self.identity.lock().membership.as_ref().map(|membership| membership.cluster.id)
    }

    /// Replaces the identity and waits until it is durable.
    pub(crate) async fn save_identity(&self, identity: Identity) -> Result<(), Error> {
        let internal = |message: String| Error::new(Reason::Internal, message);
        let mut batch = Batch::new();
        identity.stage(&mut batch);
        self.host.engine.write(batch).map_err(|error| internal(error.to_string()))?;
        *self.identity.lock() = identity;
        self.host.committer.durable().await.map_err(|error| internal(error.to_string()))
    }
}
