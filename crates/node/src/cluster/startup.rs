//! The phases of a node's start, and access to the layers that exist only after it.

use std::sync::Arc;
use std::time::Duration;

use latitude_types::{Error, Reason};
use tokio::sync::SetOnce;
use tokio::time::timeout;

use super::Cluster;

/// How long a request waits for a starting node. Clients give up on a node after one second without a reply.
const JOIN_WAIT: Duration = Duration::from_millis(600);

/// The retry hint for requests to a starting node.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// A step that a node goes through before it serves.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum StartupPhase {
    /// Opening the store.
    Opening,
    /// Waiting for a recovery plan.
    Recovering,
    /// Waiting until the clock may issue timestamps, with the reason.
    WaitingForClock(String),
    /// Looking for a cluster through the join list.
    Joining,
    /// Waiting until a cluster admits this node, with the reason for its refusal.
    NotAdmitted(String),
    /// Creating a new cluster.
    Founding,
    /// Loading the directory after joining.
    LoadingDirectory,
}

impl StartupPhase {
    /// Describes the phase for an operator.
    pub(crate) fn why(&self) -> &str {
        match self {
            Self::Opening => "the node is starting: it is opening its store",
            Self::Recovering => {
                "the node was started with --recover, so it serves nothing: run `latitude recover plan` and \
                 `latitude recover apply`, or restart it without that flag"
            }
            Self::WaitingForClock(why) | Self::NotAdmitted(why) => why,
            Self::Joining => "the node is starting: it is looking for its cluster",
            Self::Founding => "the node is starting: it is creating a cluster",
            Self::LoadingDirectory => {
                "the node has joined its cluster and is loading the directory"
            }
        }
    }

    /// The error for a request that arrives in this phase. Clients retry automatically.
    pub(crate) fn error(&self) -> Error {
        let reason = match self {
            Self::WaitingForClock(_) => Reason::ClockUnsynced,
            _ => Reason::NoLeader,
        };
        let has_remedy = matches!(self, Self::Recovering | Self::NotAdmitted(_));
        Error { has_remedy, ..Error::new(reason, self.why()).retry_after(RETRY_AFTER) }
    }
}

/// A layer that is built when the node joins a cluster, for code that runs before that.
pub(crate) struct AfterJoin<T> {
    cluster: Arc<Cluster>,
    layer: SetOnce<Arc<T>>,
}

impl<T> AfterJoin<T> {
    pub(crate) fn new(cluster: &Arc<Cluster>) -> Self {
        Self { cluster: Arc::clone(cluster), layer: SetOnce::new() }
    }

    /// Publishes the layer. A node joins only once.
    pub(crate) fn set(&self, layer: &Arc<T>) {
        assert!(self.layer.set(Arc::clone(layer)).is_ok(), "the layer was built twice");
    }

    /// The layer, or the error for a request that arrives too early.
    pub(crate) fn get(&self) -> Result<&Arc<T>, Error> {
        self.layer.get().ok_or_else(|| self.cluster.not_joined())
    }

    /// Waits for the layer without a timeout.
    pub(crate) async fn wait(&self) -> &Arc<T> {
        self.layer.wait().await
    }

    /// Gives a starting node a moment to join, which usually saves the client a retry.
    pub(crate) async fn wait_briefly(&self) {
        if self.layer.initialized() {
            return;
        }
        let mut phase = self.cluster.phase.subscribe();
        let joined = async {
            tokio::select! {
                biased;
                _ = self.wait() => {}
                _ = phase.wait_for(Option::is_none) => {}
            }
        };
        let _ = timeout(JOIN_WAIT, joined).await;
    }
}
