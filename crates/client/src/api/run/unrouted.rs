//! Sends the operation that creates its own keyspace. No route exists yet, so any node receives it.

use std::sync::Arc;

use latitude_types::{Error, Reason, Result};

use super::attempt::Destination;
use super::{Next, Run};
use crate::net::routes::Route;

impl Run<'_> {
    /// Whether the server answers this error by creating the keyspace.
    pub(super) fn creates_keyspace_after(&self, error: &Error) -> bool {
        self.call.creates_keyspace
            && error.reason == Reason::KeyspaceUnknown
            && self.bound_to().is_none()
    }

    /// Chooses a node after the range lookup has failed with `error`, or returns that error. Each attempt
    /// takes the next node that replied to the lookup.
    pub(super) fn unrouted(&mut self, error: Error) -> Result<Destination> {
        if !self.creates_keyspace_after(&error) {
            return Err(error);
        }
        let links = self.client.candidate_links()?.into_iter();
        let mut replied: Vec<_> = links.filter_map(|link| Some((link.node()?, link))).collect();
        if replied.is_empty() {
            return Err(Error::new(Reason::Unreachable, "no node replies any more"));
        }
        let (node, link) = replied.swap_remove(self.detours % replied.len());
        self.detours += 1;
        let route = Route::placeholder(node);
        let next = Next { node, forward: true };
        Ok(Destination { route: Arc::new(route), next, link, for_node: None })
    }
}
