//! Decides which nodes hold the replicas and the leaders of ranges.
//!
//! ```text
//!   nodes ──▶ founders ─────────▶ nodes of the meta range
//!   nodes, policy ──▶ place ────▶ replica sets of new ranges, preferred leader first
//!   count ──▶ split_points ─────▶ start keys of the ranges of a new keyspace
//!   nodes, ranges ──▶ rebalance_leaders ──▶ leadership transfers to start now
//!   a voter ──▶ Candidate::fitness ──▶ whether it may lead
//!   syncs, stalls ──▶ slowness::Detector ──▶ whether a node is much slower than its peers
//!   the whole cluster ──▶ plan ─▶ replica changes to start now, and blocked changes
//!   requests ──▶ load::Meter ───▶ rates by region, hot keys, split keys
//!   a hot range, CPU ──▶ plan::split_gain ──▶ whether a split would serve more requests
//!   record, log ──▶ next_steps ──▶ steps by which a range's leader reaches the desired replicas
//! ```
//!
//! Every decision is a pure function from a snapshot of the cluster to a proposal. The same snapshot gives
//! the same proposal, and ties go to the smaller node id. This crate does not know how a proposal is
//! executed, and never assumes that an earlier one was.
//!
//! - The nodes of a replica set, including learners, are distinct and live, and satisfy the policy. Otherwise
//!   placement fails.
//! - Leaders are spread evenly: no node gets two more than another node that could have taken one of them.
//! - Leadership moves only to a live voter that has every entry, and never during a joint configuration. A
//!   failed transfer leaves the range without a leader for a while.

mod controller;
pub mod geography;
mod home;
mod leaders;
pub mod load;
mod place;
pub mod plan;
mod policy;
pub mod slowness;
mod split;
mod spread;

pub use controller::{Actual, Desired, OriginState, Peer, Replicas, Step, next_steps};
pub use home::{Survive, home_voters};
pub use leaders::{
    Candidate, Fitness, Flaw, RangeInfo, ReplicaInfo, Transfer, TransferCause, rebalance_leaders,
};
pub use place::{ReplicaSet, founders, meta_replicas, place};
pub use plan::plan;
pub use policy::{ParsePolicyError, PerRegion, Policy, REPLICAS_DEFAULT, Unsatisfiable};
pub use split::{SPLIT_RANGES_MAX, split_points};
pub use spread::is_placed_as_well;

use latitude_types::NodeId;

/// The properties of a node that matter for placement.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeInfo {
    /// The node id.
    pub id: NodeId,
    /// The region that the operator set when starting the node.
    pub region: String,
    /// The zone within the region. Zones in different regions are distinct even if they have the same name.
    pub zone: String,
    /// Whether the node has responded recently. Only live nodes get replicas or leaders.
    pub live: bool,
    /// The number of replicas on the node.
    pub replicas: usize,
    /// The number of ranges that have this node as their preferred leader.
    pub leaders: usize,
}
