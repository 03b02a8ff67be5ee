//! Refuses peers whose release is too old for the cluster, and remembers them for the status.
//!
//! Such a peer looks unreachable, but its store is intact, and may have the only copy of some local writes. So an
//! operator must restart it with this version, and must not forget it.

use latitude_directory::Directory;
use latitude_types::NodeId;

use super::Cluster;

/// Rejects a node that cannot read the formats which the cluster uses.
///
/// HAZARD: a peer parses some prefixes of a refusal, and then quarantines its store. This text begins with none.
pub(crate) fn check_level(directory: &Directory, node: &str, level: u32) -> Result<(), String> {
    let needed = directory.enabled_level();
    if level >= needed {
        return Ok(());
    }
    Err(format!(
        "{node} runs an earlier release, but the cluster needs feature level {needed}: restart that node with a newer \
         version, and keep its store"
    ))
}

impl Cluster {
    /// The members whose last greeting had too low a feature level.
    pub(crate) fn outdated_nodes(&self) -> Vec<NodeId> {
        let mut nodes = self.other_nodes();
        nodes.retain(|node| self.peers.state(*node).refused_as_outdated.is_some());
        nodes
    }

    /// Whether a node with too low a feature level still tries to connect, or accepts connections.
    pub(crate) fn is_running_outdated(&self, node: NodeId) -> bool {
        let limit = self.liveness_timeout() + self.peers.reconnect_time_max();
        self.peers.state(node).refused_as_outdated.is_some_and(|at| at.elapsed() <= limit)
    }
}
