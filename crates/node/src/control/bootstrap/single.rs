//! Keeps a node without `--join` the only member of its cluster.
//!
//! Such a node founds a cluster whenever its store is empty. If it had other members, a start without its volume
//! would serve a second cluster to their clients.

use latitude_directory::NodeRecord;
use latitude_storage::Engine;
use latitude_types::{Error, Reason};

use crate::cluster::catalog;
use crate::cluster::identity::Identity;
use crate::host::Host;
use crate::host::config::NodeConfig;

const WHY: &str = "with an empty store, it would create a second cluster";

/// Refuses a start without `--join` if the store names other members. A recovery needs no join list.
pub(crate) fn check_start(
    config: &NodeConfig,
    identity: &Identity,
    engine: &dyn Engine,
) -> Result<(), String> {
    if !config.join.is_empty() || config.recover {
        return Ok(());
    }
    let members = match (&identity.membership, &identity.plan) {
        (Some(membership), _) => catalog::stored_nodes(engine, membership),
        (None, Some(plan)) => plan.founders.clone(),
        (None, None) => Vec::new(),
    };
    if members.iter().all(|member| member.store == config.store) {
        return Ok(());
    }
    let address = |member: &NodeRecord| member.address.seen_from(&config.region).to_owned();
    let join = members.iter().map(address).collect::<Vec<_>>().join(",");
    Err(format!(
        "this node's cluster has other members, so the node does not start without --join: {WHY}. Add `--join {join}`"
    ))
}

/// Refuses the node at `address` if this node runs without `--join`.
pub(super) fn check_admission(host: &Host, address: &str) -> Result<(), Error> {
    if !host.config.join.is_empty() {
        return Ok(());
    }
    let own = &host.address.default;
    let message = format!(
        "the node at {own} runs without --join, so it admits no other node: {WHY}. Restart it with \
         `--join {own},{address}`, and do not run `latitude init`"
    );
    Err(Error::new(Reason::ArgumentInvalid, message))
}
