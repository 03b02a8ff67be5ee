//! Keeps the routes and the list of nodes current in the background.
//!
//! No error tells a watch or an idle client that a node has joined. So the client polls, and knows the new machines
//! before the last old one leaves.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use latitude_rpc::pb::v1;
use latitude_types::{Error, Kind, Result};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::api::client::{Client, Inner};
use crate::net::link::opening_timeout;
use crate::net::race::race;

/// The interval between two polls of the list of nodes.
const POLL_EVERY: Duration = Duration::from_secs(10);
/// The additional pause after a poll that a node rejected for its login or its rate.
const REJECTED_PAUSE: Duration = Duration::from_secs(50);

/// The task that polls the list of nodes. It ends with its client or its runtime.
pub(crate) struct NodePoller {
    client: Weak<Inner>,
    /// The task and the process that runs it.
    task: Option<(JoinHandle<()>, u32)>,
}

impl NodePoller {
    pub(crate) fn new(client: Weak<Inner>) -> Self {
        Self { client, task: None }
    }

    /// Starts the task, unless it is running.
    pub(crate) fn start(&mut self) {
        let process = std::process::id();
        if self.task.as_ref().is_none_or(|(task, owner)| task.is_finished() || *owner != process) {
            self.task = Some((tokio::spawn(poll_nodes(Weak::clone(&self.client))), process));
        }
    }
}

async fn poll_nodes(client: Weak<Inner>) {
    let (mut turn, mut pause) = (0, POLL_EVERY);
    let Some(mut known) = client.upgrade().map(|client| client.node_addresses()) else { return };
    loop {
        sleep(pause).await;
        let Some(client) = client.upgrade() else { return };
        let keyspace = client.routes.lock().keyspace_in_turn(turn);
        pause = POLL_EVERY;
        match client.locate_anywhere(&keyspace, 1).await {
            Ok(reply) => client.routes.lock().learn_nodes(reply.nodes, reply.version),
            Err(error) => match error.kind() {
                // The keyspace was dropped, or the user has lost its right to it.
                Kind::NotFound | Kind::Forbidden => turn += 1,
                Kind::Unauthenticated | Kind::Exhausted => pause += REJECTED_PAUSE,
                _ => {}
            },
        }
        let current = client.node_addresses();
        known.difference(&current).for_each(|address| client.forget_link(address));
        known = current;
    }
}

impl Client {
    /// Refreshes the cached routes of a keyspace in the background, if they are old.
    pub(crate) fn refresh_routes(&self, keyspace: &str) {
        if !self.inner.routes.lock().is_due(keyspace) {
            return;
        }
        // The runtime of the first lookup may have ended.
        self.inner.node_poller.lock().start();
        let (client, keyspace) = (Arc::downgrade(&self.inner), keyspace.to_string());
        tokio::spawn(async move {
            let Some(client) = client.upgrade() else { return };
            // On failure, the cached routes stay in use until an error invalidates them.
            if let Ok(reply) = client.locate_anywhere(&keyspace, 0).await {
                let _ = client.routes.lock().refresh(&keyspace, reply);
            }
        });
    }
}

impl Inner {
    fn node_addresses(&self) -> BTreeSet<String> {
        self.routes.lock().places().map(|place| place.address.clone()).collect()
    }

    /// Requests the nodes, and the first `limit` ranges of a keyspace, from the nearest node that replies.
    async fn locate_anywhere(&self, keyspace: &str, limit: u32) -> Result<v1::LocateReply> {
        let request = v1::LocateRequest {
            keyspace: keyspace.to_string(),
            region: self.region.clone(),
            limit,
            ..v1::LocateRequest::default()
        };
        let links = self.candidate_links()?;
        let attempts: Vec<_> =
            links.iter().map(|link| link.locate(request.clone(), opening_timeout(link))).collect();
        race(attempts).await.map_err(|failures| {
            // The reply of a node explains more than a failed connection.
            let is_unavailable = |error: &Error| error.kind() == Kind::Unavailable;
            failures.into_iter().min_by_key(is_unavailable).expect("at least one node was tried")
        })
    }
}
