//! Background work that changes the cluster: bootstrap, placement, moves and splits.

pub(crate) mod announce;
pub(crate) mod balancer;
pub(crate) mod bootstrap;
pub(crate) mod condition;
pub(crate) mod controller;
pub(crate) mod journal;
pub(crate) mod loads;
pub(crate) mod members;
pub(crate) mod moves;
pub(crate) mod narrator;
pub(crate) mod others;
pub(crate) mod planner;
pub(crate) mod reconciler;
pub(crate) mod split;
pub(crate) mod succession;
