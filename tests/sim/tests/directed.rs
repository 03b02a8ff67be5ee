//! Directed runs of whole clusters. Each provokes a specific case that random seeds rarely hit.

mod admin;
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
mod sweeps;
