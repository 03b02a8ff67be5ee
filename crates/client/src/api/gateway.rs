//! The fallback from advertised addresses to the seeds.
//!
//! Behind a published port, a tunnel or a load balancer, a client reaches its seeds but not the addresses that the
//! nodes advertise. It then sends its commands to a seed, the *gateway*, which forwards them. Meanwhile it checks the
//! advertised addresses in the background, and returns to them when one works.

use std::sync::Arc;

use latitude_types::{NodeId, Reason, Result};

use crate::api::client::{Inner, IntoRead};
use crate::net::link::{Link, Reach, attempt_timeout, opening_timeout};
use crate::net::routes::Route;

impl Inner {
    /// The seed to use for a range, if the advertised addresses of its replicas fail. `turn` counts the attempts that
    /// the operation has sent through gateways, so that each attempt takes the next one.
    pub(crate) fn gateway(&self, route: &Route, turn: usize) -> Option<Arc<Link>> {
        let replicas: Vec<Reach> = route.replicas.iter().map(|node| self.reach(*node)).collect();
        if replicas.contains(&Reach::Works) || !replicas.contains(&Reach::Fails) {
            return None;
        }
        let all_fail = !replicas.contains(&Reach::Untried);
        let mut seeds = self.seed_links();
        seeds.retain(|seed| match seed.node() {
            None => {
                seed.check_soon();
                false
            }
            // If a node replies here but not at its own address, the untried addresses will most likely fail
            // too.
            Some(node) if self.is_alias(seed, node) => all_fail || self.reach(node) == Reach::Fails,
            Some(_) => all_fail && !seed.is_suspect(),
        });
        if seeds.is_empty() {
            return None;
        }
        for link in route.replicas.iter().filter_map(|node| self.link_of(*node).ok()) {
            link.check_soon();
        }
        seeds.sort_by_key(|seed| (seed.is_suspect(), seed.round_trip()));
        let chosen = turn % seeds.len();
        Some(seeds.swap_remove(chosen))
    }

    /// Starts to check the advertised address of the node behind `link`, if the link uses another one. An address that
    /// drops packets then delays the first operation by one timeout, instead of one for each replica.
    pub(crate) fn check_alias(&self, link: &Link) {
        if let Some(node) = link.node()
            && self.is_alias(link, node)
            && self.reach(node) == Reach::Untried
            && let Ok(advertised) = self.link_of(node)
        {
            advertised.check_soon();
        }
    }

    /// A checked link to the node that advertises `address`: to that address, or else to a seed that leads to the node.
    pub(crate) async fn checked_link(&self, address: &str) -> Result<Arc<Link>> {
        let link = self.link(address)?;
        self.transport.wait_for_dns(address).await;
        let Err(error) = link.hello(opening_timeout(&link)).await else { return Ok(link) };
        let mut seeds = self.seed_links();
        seeds.retain(|seed| seed.node().is_some() && error.reason == Reason::Unreachable);
        for seed in seeds {
            let Ok(status) = seed.status(attempt_timeout(&seed, 0)).await else { continue };
            let own = status.nodes.iter().find(|node| node.node == status.node);
            if own.is_some_and(|own| own.address == address)
                && seed.hello(attempt_timeout(&seed, 0)).await.is_ok()
            {
                return Ok(seed);
            }
        }
        Err(error.into_read())
    }

    /// Whether a different node of the cluster replies at this node's advertised address, as behind a load
    /// balancer.
    pub(crate) fn is_shadowed(&self, node: NodeId) -> bool {
        self.advertised(node).and_then(|link| link.node()).is_some_and(|found| found != node)
    }

    /// Whether the advertised address of a node leads to it.
    fn reach(&self, node: NodeId) -> Reach {
        self.advertised(node).map_or(Reach::Untried, |link| link.reach(node))
    }

    /// The link to the advertised address of a node, if it was started.
    fn advertised(&self, node: NodeId) -> Option<Arc<Link>> {
        self.routes.lock().place(node).and_then(|place| self.link_if_started(&place.address))
    }

    /// Whether a link that leads to `node` uses another address than the advertised one.
    fn is_alias(&self, link: &Link, node: NodeId) -> bool {
        self.routes.lock().place(node).is_none_or(|place| place.address != link.address())
    }
}
