//! The caches and budgets that all replicas of a node share.

use std::sync::Arc;

use latitude_range::VersionTable;

use crate::apply::feed::ChangeBuffers;
use crate::apply::floors::FloorsInUse;
use crate::apply::hints::Hints;
use crate::background::BackgroundBudget;
use crate::log::{CacheBudget, LogBudget, LogRoom};
use crate::replication::pacing::spares::Spares;
use crate::runtime::stages::Stages;
use crate::snapshot::SnapshotSettings;
use crate::turns::Turns;

/// The caches and budgets of one node. Cheap to clone.
#[derive(Clone)]
pub struct SharedState {
    background: Arc<BackgroundBudget>,
    stages: Stages,
    pub(crate) versions: Arc<VersionTable>,
    heavy_work: Arc<Turns>,
    change_buffers: ChangeBuffers,
    expiry_hints: Arc<Hints>,
    floors_in_use: Arc<FloorsInUse>,
    pub(crate) log_cache: Arc<CacheBudget>,
    pub(crate) log_budget: Arc<LogBudget>,
    log_room: Arc<LogRoom>,
    spares: Arc<Spares>,
}

impl Default for SharedState {
    fn default() -> Self {
        Self::new(&SnapshotSettings::default(), BackgroundBudget::default())
    }
}

impl SharedState {
    /// Empty caches, with the log limits of `settings`.
    pub fn new(settings: &SnapshotSettings, background: BackgroundBudget) -> Self {
        Self {
            background: Arc::new(background),
            stages: Stages::default(),
            versions: Arc::default(),
            heavy_work: Arc::default(),
            change_buffers: ChangeBuffers::default(),
            expiry_hints: Arc::default(),
            floors_in_use: Arc::default(),
            log_cache: Arc::new(CacheBudget::new(settings.log_cache_bytes)),
            log_budget: Arc::new(LogBudget::new(settings.log_bytes_total())),
            log_room: Arc::default(),
            spares: Arc::default(),
        }
    }

    /// The node's budget for background work.
    pub fn background(&self) -> &Arc<BackgroundBudget> {
        &self.background
    }

    /// The order in which the tasks of all replicas run.
    pub fn stages(&self) -> &Stages {
        &self.stages
    }

    /// The node's one pool for long computations: those of requests, and changes of large collections.
    pub fn heavy_work(&self) -> &Arc<Turns> {
        &self.heavy_work
    }

    /// The change buffers of all replicas.
    pub fn change_buffers(&self) -> &ChangeBuffers {
        &self.change_buffers
    }

    /// The floors in the rows of all replicas.
    pub fn floors_in_use(&self) -> &FloorsInUse {
        &self.floors_in_use
    }

    /// The expiry hints of all replicas.
    pub fn expiry_hints(&self) -> &Hints {
        &self.expiry_hints
    }

    /// The choice of spare followers that all leaders share.
    pub fn spares(&self) -> &Arc<Spares> {
        &self.spares
    }

    /// The room for logs that are kept for absent members.
    pub fn log_room(&self) -> &LogRoom {
        &self.log_room
    }
}
