//! The calls that explain an incident. None needs a quorum.

use latitude_rpc::pb::v1;
use latitude_types::{NodeId, Result};

use super::{Admin, Repeat};

impl Admin {
    /// Lists the recent events of all reachable nodes, the oldest first.
    pub async fn events(&self, request: v1::ListEventsRequest) -> Result<v1::ListEventsReply> {
        self.read(request, |mut admin, request| {
            Box::pin(async move { admin.list_events(request).await })
        })
        .await
    }

    /// Returns the requests and errors of the last hour, summed over the reachable nodes.
    pub async fn history(&self) -> Result<v1::HistoryReply> {
        self.read(v1::HistoryRequest { latencies: true }, |mut admin, request| {
            Box::pin(async move { admin.history(request).await })
        })
        .await
    }

    /// Returns the status, metrics and settings of a node. Any node that reaches it forwards the call.
    pub async fn diagnose(&self, node: NodeId) -> Result<v1::DiagnoseReply> {
        self.read(v1::DiagnoseRequest { node: node.0 }, |mut admin, request| {
            Box::pin(async move { admin.diagnose(request).await })
        })
        .await
    }

    /// Changes settings of one node or of all, until their next start. The reply has the current values, and the nodes
    /// that were not reached.
    pub async fn configure(
        &self,
        node: Option<NodeId>,
        settings: v1::RuntimeSettings,
    ) -> Result<v1::ConfigureReply> {
        let request =
            v1::ConfigureRequest { node: node.map_or(0, |node| node.0), settings: Some(settings) };
        self.change(Repeat::Safe, request, |mut admin, request| {
            Box::pin(async move { admin.configure(request).await })
        })
        .await
    }
}
