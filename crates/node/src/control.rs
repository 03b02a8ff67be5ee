//! Background work that changes the cluster.
//!
//! | task | acts on | job |
//! | --- | --- | --- |
//! | [`reconciler`] | every node | opens and deletes replicas to match the directory |
//! | [`health`], [`events`] | every node | collect reports from peers, and log changes |
//! | [`announce`] | every node | updates the node's record after a change of its address |
//! | [`failover`], [`balancer`] | every node | replace lost leaders early, and spread leaderships |
//! | [`controller`] | a range's leader | changes the range's members to match its record |
//! | [`loads`], [`split`] | a range's leader | split large and hot ranges, and finish interrupted splits |
//! | [`merge`] | a range's leader | merges it with its neighbour, and cancels interrupted merges |
//! | [`sizes`] | a range's leader | measures the keyspaces that have a size limit |
//! | [`planner`] | the meta range's leader | decides which replicas move, and which ranges merge |
//! | [`retirement`] | the meta range's leader | lets tokens omit dropped and merged ranges, and departed nodes |
//! | [`purge`] | the meta range's leader, and every node | erases deleted data from all stores |
//!
//! The rules are in `latitude_placement`. [`Control`] exists once the node has joined; [`bootstrap`] gets it there,
//! after [`recovery`] if the node was started for one.
//!
//! This layer knows nothing about operators or their calls. They change records, and these tasks follow the records.

pub(crate) mod announce;
pub(crate) mod balancer;
pub(crate) mod bootstrap;
pub(crate) mod controller;
pub(crate) mod events;
pub(crate) mod failover;
pub(crate) mod groups;
pub(crate) mod health;
pub(crate) mod kept_changes;
mod last_copies;
pub(crate) mod loads;
pub(crate) mod members;
pub(crate) mod merge;
pub(crate) mod messages;
pub(crate) mod move_history;
pub(crate) mod planner;
pub(crate) mod purge;
pub(crate) mod reconciler;
pub(crate) mod records;
pub(crate) mod recovery;
pub(crate) mod retirement;
mod sizes;
pub(crate) mod split;
pub(crate) mod table_removal;
pub(crate) mod upgrade;

use std::collections::BTreeMap;
use std::sync::Arc;

use latitude_types::RangeId;
use parking_lot::Mutex;

use self::health::HealthCache;
use crate::cluster::Cluster;
use crate::host::Host;
use crate::kv::Kv;
use crate::replica::Replicas;
use crate::streams::Streams;

/// The state that the control tasks share.
pub(crate) struct Control {
    pub(crate) host: Arc<Host>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) streams: Streams,
    pub(crate) kv: Arc<Kv>,
    /// The step that each membership change waits for, in the ranges that this node leads.
    pub(crate) progress: Mutex<BTreeMap<RangeId, String>>,
    /// The latest health reports.
    health_cache: HealthCache,
    counts: sizes::Counts,
}

impl Control {
    pub(crate) fn new(kv: &Arc<Kv>) -> Self {
        Self {
            host: Arc::clone(&kv.host),
            cluster: Arc::clone(&kv.cluster),
            replicas: Arc::clone(&kv.replicas),
            streams: kv.streams.clone(),
            kv: Arc::clone(kv),
            progress: Mutex::default(),
            health_cache: HealthCache::default(),
            counts: sizes::Counts::default(),
        }
    }

    /// Starts the layer's tasks.
    pub(crate) fn start(self: &Arc<Self>) {
        let Self { host, replicas, kv, .. } = &**self;
        let tasks = &host.tasks;
        tasks.spawn("reconciler", reconciler::run(Arc::clone(kv)));
        tasks.spawn("health poll", health::run(Arc::clone(self)));
        tasks.spawn("failover", failover::run(Arc::clone(replicas)));
        tasks.every("event log", events::CHECK_INTERVAL, events::logger(Arc::clone(replicas)));
        tasks.spawn("leader balancer", balancer::run(Arc::clone(self)));
        tasks.spawn("controller", controller::run(Arc::clone(self)));
        tasks.spawn("split repair", split::run(Arc::clone(kv)));
        tasks.spawn("abandoned merges", merge::run(Arc::clone(kv)));
        tasks.spawn("planner", planner::run(Arc::clone(self)));
        tasks.spawn("hot ranges", loads::hot_ranges::run(Arc::clone(self)));
        tasks.spawn("apply samples", loads::sample_applies(Arc::clone(kv)));
        tasks.spawn("level marker", upgrade::mark_lowest_level(Arc::clone(kv)));
        tasks.spawn("announce", announce::run(Arc::clone(kv)));
        tasks.spawn("retirement", retirement::run(Arc::clone(kv)));
        tasks.spawn("purge", purge::run(Arc::clone(self)));
        tasks.spawn("purge store", purge::store::run(Arc::clone(kv)));
    }
}
