//! Background work that changes the cluster: bootstrap, placement, moves and splits.

pub(crate) mod announce;
pub(crate) mod balancer;
pub(crate) mod bootstrap;
pub(crate) mod controller;
pub(crate) mod events;
pub(crate) mod failover;
pub(crate) mod health;
pub(crate) mod loads;
pub(crate) mod members;
pub(crate) mod move_history;
pub(crate) mod planner;
pub(crate) mod reconciler;
pub(crate) mod records;
pub(crate) mod split;
