//! Chooses the replicas that a range would have after a change of its placement. Changes nothing.

use latitude_directory::{Directory, KeyspaceRecord, NodeState, RangeRecord, RegionReplicas};
use latitude_placement::geography::RoundTrips;
use latitude_placement::plan::central_region;
use latitude_placement::{NodeInfo, PerRegion, Policy, ReplicaSet, Survive, home_voters, place};
use latitude_rpc::pb::v1;
use latitude_types::{Error, NodeId};

use super::{per_region, per_region_of_wire, prefer};
use crate::admin::invalid;
use crate::control::records::node_info;

/// The placement settings after the change.
pub(crate) struct Preview<'a> {
    voters: Policy,
    learners: PerRegion,
    /// The leader preference, which need not name a region.
    prefer: &'a str,
}

impl<'a> Preview<'a> {
    /// Applies the settings of a request to those of its keyspace. `None` if it has no settings.
    pub(crate) fn requested(
        request: &'a v1::ExplainKeyRequest,
        keyspace: &KeyspaceRecord,
        directory: &'a Directory,
        round_trips: &RoundTrips,
    ) -> Result<Option<Self>, Error> {
        let alters_keyspace =
            request.place.is_some() || request.learners.is_some() || !request.prefer.is_empty();
        match (alters_keyspace, request.home.is_empty()) {
            (false, true) => Ok(None),
            (true, true) => Self::altered(request, keyspace, directory).map(Some),
            (false, false) => {
                let survive =
                    if request.home_survives_region { Survive::Region } else { Survive::Zone };
                let voters = home_voters(&members(directory), &request.home, survive, round_trips)?;
                Ok(Some(Self { voters, learners: PerRegion::default(), prefer: &request.home }))
            }
            (true, false) => Err(invalid(
                "a home overrides the keyspace's placement: preview only one of them".into(),
            )),
        }
    }

    fn altered(
        request: &'a v1::ExplainKeyRequest,
        keyspace: &KeyspaceRecord,
        directory: &'a Directory,
    ) -> Result<Self, Error> {
        let setting = |requested: &Option<v1::Placement>, stored: &[RegionReplicas]| match requested
        {
            Some(placement) => per_region_of_wire(&placement.regions),
            None => per_region(stored),
        };
        let regions = setting(&request.place, &keyspace.place)?;
        let voters = if regions == PerRegion::default() {
            Policy::Spread
        } else {
            Policy::PerRegion(regions)
        };
        prefer::check(&request.prefer, &voters, directory)?;
        let prefer = match request.prefer.as_str() {
            "" => directory.prefer(keyspace.id).unwrap_or_default(),
            requested => requested,
        };
        Ok(Self { voters, learners: setting(&request.learners, &keyspace.learners)?, prefer })
    }

    /// The replicas of `range` under these settings. `clients` are the regions of the cluster.
    pub(crate) fn replicas(
        &self,
        range: &RangeRecord,
        directory: &Directory,
        clients: &[&str],
        round_trips: &RoundTrips,
    ) -> Result<ReplicaSet, Error> {
        // `place` takes the least loaded nodes. These loads make it take the preferred region, then the present voters.
        let mut nodes = members(directory);
        for node in &mut nodes {
            let rank = range.voters.iter().position(|voter| voter.node == node.id);
            node.replicas =
                2 * usize::from(node.region != self.prefer) + usize::from(rank.is_none());
            node.leaders = usize::from(rank != Some(0));
        }
        let mut placed = place(&nodes, &self.voters, &self.learners, 1)?.swap_remove(0);
        let region =
            |node: &NodeId| directory.node(*node).map_or("", |record| record.region.as_str());
        let voters: Vec<&str> = placed.voters.iter().map(region).collect();
        let leading = voters
            .contains(&self.prefer)
            .then_some(self.prefer)
            .or(self.voters.leader_region())
            .or_else(|| central_region(round_trips, clients, &voters, voters[0]));
        placed.voters.sort_by_key(|node| Some(region(node)) != leading);
        Ok(placed)
    }
}

/// The nodes that may receive replicas. A preview assumes that all are live.
fn members(directory: &Directory) -> Vec<NodeInfo> {
    let staying = directory.nodes().filter(|record| record.state == NodeState::Up);
    staying.map(node_info).collect()
}
