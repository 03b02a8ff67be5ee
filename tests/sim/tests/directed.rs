//! Directed runs of whole clusters. Each provokes a specific case that random seeds rarely hit.

mod admin;
mod adversary;
mod audits;
mod catalog;
mod cluster;
mod detours;
mod disk;
mod expiry;
mod health;
mod kept_logs;
mod learners;
mod leases;
mod locks;
mod moves;
mod no_meta_quorum;
mod nodes;
mod overload;
mod quiet;
mod repair;
mod restarts;
mod script;
mod sequential;
mod several_keys;
mod splits;
mod sweeps;
mod watches;
