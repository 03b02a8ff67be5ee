//! Asks the live replicas of a range how much they hold of an origin that is down.
//!
//! A request waits for a cause only as long as some node can deliver it. Otherwise a row that depends on a lost write
//! would block every session that reads it, until the origin returns or is forgotten.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::try_join_all;
use latitude_directory::RELEASE_0_7_LEVEL;
use latitude_probe::{InjectedBug, Mark};
use latitude_types::{KeyspaceId, NodeId, RangeId, RoutingKey, Timestamp};
use tokio::time::{Instant, timeout};

use super::Streams;
use super::ownership::Owner;
use super::requests::{self, Call};
use crate::cluster::Cluster;
use crate::host::tasks::spawn_detached;
use crate::replica::handle::Replica;

/// A survey fails if a live replica has not replied by then.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The last survey of each range and origin.
#[derive(Default)]
pub(super) struct Surveys(BTreeMap<(RangeId, NodeId), Survey>);

#[derive(Default)]
struct Survey {
    /// When the last one began, unless it has failed.
    began: Option<Instant>,
    /// When the last successful one began, and the highest watermark that it found.
    result: Option<(Instant, Timestamp)>,
}

impl Surveys {
    /// The highest watermark of any live replica, if a survey has found it since that instant.
    pub(super) fn most_since(
        &self,
        range: RangeId,
        origin: NodeId,
        since: Instant,
    ) -> Option<Timestamp> {
        let (began, most) = self.0.get(&(range, origin))?.result?;
        (began >= since).then_some(most)
    }

    pub(super) fn forget(&mut self, range: RangeId) {
        self.0.retain(|(of, _), _| *of != range);
    }
}

impl Streams {
    /// Starts a survey if the origin is down, unless one has begun since that instant.
    pub(crate) fn survey(
        &self,
        cluster: &Cluster,
        handle: &Replica,
        origin: NodeId,
        since: Instant,
    ) {
        // After a start or a pause, every peer looks down.
        let can_judge = cluster.host.started.elapsed() > cluster.liveness_timeout()
            && !cluster.is_liveness_stale();
        if cluster.is_live(origin) || !can_judge {
            return;
        }
        let (range, began) = (handle.id(), Instant::now());
        {
            let mut state = self.state();
            let survey = state.surveys.0.entry((range, origin)).or_default();
            if survey.began >= Some(since) {
                return;
            }
            survey.began = Some(began);
        }
        Mark::CauseSurveyed.hit();
        let (streams, peers) = (self.clone(), cluster.peers.clone());
        let (keyspace, key) = (handle.record.keyspace, handle.group.span().start().to_vec());
        let (call, nodes) = (Call::Held { keyspace, key, origin }, self.relays(cluster, handle));
        spawn_detached("survey", async move {
            let ask = |node| requests::send::<Timestamp>(&peers, node, range, &call);
            let held = timeout(TIMEOUT, try_join_all(nodes.into_iter().map(ask))).await;
            if let Some(survey) = streams.state().surveys.0.get_mut(&(range, origin)) {
                match held {
                    Ok(Ok(held)) => {
                        let most = held.into_iter().max().unwrap_or_default();
                        survey.result = survey.result.max(Some((began, most)));
                    }
                    _ => survey.began = None,
                }
            }
            streams.notify();
        });
    }

    /// The other live replicas of a range. None while the cluster has nodes that cannot answer a survey.
    fn relays(&self, cluster: &Cluster, handle: &Replica) -> Vec<NodeId> {
        if cluster.catalog.current().enabled_level() < RELEASE_0_7_LEVEL
            || InjectedBug::RelaysIgnored.is_on()
        {
            return Vec::new();
        }
        let members = handle.group.configuration().borrow().members();
        let nodes = members.into_iter().map(|member| member.node);
        nodes.filter(|node| *node != self.inner.node && cluster.is_live(*node)).collect()
    }

    /// Answers a survey. It names a key, because this node may have applied fewer splits than the sender.
    pub(super) fn held_at(&self, keyspace: KeyspaceId, key: &[u8], origin: NodeId) -> Timestamp {
        let state = self.state();
        match state.owner(keyspace, RoutingKey::At(key)) {
            Some(Owner::Range(range)) => self.held(&state, *range, origin),
            Some(Owner::Gap { watermarks, .. }) => {
                let of_origin = watermarks.iter().find(|(node, _)| *node == origin);
                of_origin.map_or(Timestamp::ZERO, |(_, held)| *held)
            }
            None => Timestamp::ZERO,
        }
    }
}
