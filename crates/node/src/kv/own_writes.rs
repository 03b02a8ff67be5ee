//! Lets a request see the local writes of the node that receives it, whichever session has made them (contract 1.2).
//!
//! The node adds its last unfolded write to the request's token. So the requirement follows the request to any replica,
//! and into its log entry. The token of the reply does not keep it.

use latitude_consistency::Token;
use latitude_directory::{KeyspaceRecord, RELEASE_0_7_LEVEL};
use latitude_probe::InjectedBug;
use latitude_rpc::pb::v1;
use latitude_types::{RoutingKey, Timestamp};

use super::Kv;
use crate::kv::read::ahead::following_ranges;
use crate::kv::request::Request;

impl Request {
    /// Whether the request must see the local writes of the node that has received it. Without a session, every log
    /// request does, because its client may just have made them.
    pub(super) fn sees_node_writes(&self) -> bool {
        match self.session {
            None => self.plan.level.writes_through_log(),
            Some(_) => self.sees_causes() && !InjectedBug::NodeWritesIgnored.is_on(),
        }
    }
}

impl Kv {
    /// Whether all nodes accept the parts of a token that feature level 10 has added.
    pub(super) fn has_new_tokens(&self) -> bool {
        self.cluster.catalog.current().enabled_level() >= RELEASE_0_7_LEVEL
    }

    /// Makes a request with this token see this node's local writes up to `last`.
    pub(super) fn require_own_writes(&self, session: &mut Token, last: Timestamp) {
        let Ok(node) = self.cluster.node() else { return };
        match self.has_new_tokens() {
            true => session.require_for_request(node, last),
            false => session.require_folded(node, last),
        }
    }
}

/// Returns the command and the request with a token that requires this node's unfolded writes to their keys, if there
/// are any. For a scan, this covers its span within the ranges of one page.
pub(super) fn with_own_writes(
    kv: &Kv,
    keyspace: &KeyspaceRecord,
    command: &v1::Command,
    request: &Request,
) -> Option<Box<(v1::Command, Request)>> {
    // A moment has these writes in its own token.
    if !kv.streams.may_have_deltas() || request.moment.is_some() || !request.sees_node_writes() {
        return None;
    }
    let last_at =
        |at: RoutingKey<'_>| kv.streams.last_own_unfolded(keyspace.id, at, || request.span());
    let following = match request.scan().filter(|_| kv.streams.may_have_own_unfolded()) {
        Some(scan) => following_ranges(kv, keyspace.id, scan, scan.ranges_max()),
        None => Vec::new(),
    };
    let in_following =
        following.iter().filter_map(|range| last_at(RoutingKey::At(range.span.start())));
    let last = last_at(request.routing_key()).max(in_following.max())?;
    let mut both = Box::new((command.clone(), request.clone()));
    let (command, request) = &mut *both;
    let session = request.session_or_implicit(kv.cluster.id()?);
    kv.require_own_writes(session, last);
    command.token = session.encode().into();
    Some(both)
}
