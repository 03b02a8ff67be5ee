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
    /// Whether a member's last greeting had too low a feature level, and its store is not known to be missing.
    pub(crate) fn is_outdated(&self, node: NodeId) -> bool {
        let state = self.peers.state(node);
        state.is_outdated && !state.has_empty_store
    }

    /// The cause and the remedy, if a member looks unreachable although its store may be intact and its host runs.
    pub(crate) fn why_refused(&self, node: NodeId) -> Option<String> {
        if self.peers.state(node).has_empty_store {
            return Some(format!(
                "{node} runs with an empty store: mount its volume or correct --store, and restart it"
            ));
        }
        self.is_outdated(node)
            .then(|| format!("{node} has an earlier release: restart it with this version"))
    }

    pub(crate) fn outdated_nodes(&self) -> Vec<NodeId> {
        self.other_nodes().into_iter().filter(|node| self.is_outdated(*node)).collect()
    }
}
