//! Directed runs of whole clusters: each provokes a named case that seeds hit only by luck. They are one
//! program, because linking the simulation takes as long as running them.

mod adversary;
mod audits;
mod catalog;
mod cluster;
mod disk;
mod health;
mod learners;
mod leases;
mod moves;
mod nodes;
mod quiet;
mod repair;
mod restarts;
mod sequential;
mod splits;
mod steering;
mod sweeps;
