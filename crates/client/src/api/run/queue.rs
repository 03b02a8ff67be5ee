//! The wait for room on a link whose window is full.

use std::sync::Arc;

use latitude_types::{Error, Reason};
use tokio::time::Instant;

use super::attempt::Destination;
use super::{Place, Run};
use crate::net::link::Permit;

impl Run<'_> {
    /// Takes room for a command of `bytes`. `None` if another node has become the better choice meanwhile.
    pub(super) async fn queue(
        &mut self,
        destination: &Destination,
        bytes: usize,
    ) -> Result<Option<Permit>, (Error, Place)> {
        let Destination { route, next, link, .. } = destination;
        if let Some(permit) = link.window.try_enter(bytes) {
            return Ok(Some(permit));
        }
        let now = Instant::now();
        let share = self.share(route, next.node, self.deadline.saturating_duration_since(now));
        let permit =
            link.window.enter(bytes, share.map_or(self.deadline, |share| now + share)).await;
        if link.is_suspect() {
            let message = format!("{} did not reply to earlier requests", link.address());
            let place = Place::Node { node: next.node, route: Arc::clone(route) };
            return Err((Error::new(Reason::Unreachable, message), place));
        }
        if permit.is_none() {
            self.tried.insert(next.node);
            let has_others = share.is_some() && self.untried(route).next().is_some();
            return if has_others { Ok(None) } else { Err((link.queue_error(), Place::Queue)) };
        }
        let current = self.client.routes.lock().find(self.call.keyspace.name(), &self.call.target);
        let leader =
            current.and_then(|current| current.leader).filter(|_| self.wants_leader(route));
        let has_moved =
            leader.is_some_and(|leader| leader != next.node && Some(leader) != route.leader);
        Ok(permit.filter(|_| !has_moved))
    }
}
