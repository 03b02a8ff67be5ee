//! The initial rows of a new range.

use latitude_range::{Range, RangeMeta, Staged};
use latitude_storage::{Batch, Engine};
use latitude_types::ReplicaId;
use openraft::entry::RaftEntry;

use crate::log::RangeLog;
use crate::types::{Entry, LeaderId, LogId, Membership};

/// The initial rows of a range. All founding replicas write the same rows, so none has to initialize another,
/// and a replica that is created late still matches.
#[derive(Clone, Debug)]
pub struct Birth {
    /// The range's metadata.
    pub meta: RangeMeta,
    /// Its voters.
    pub voters: Vec<ReplicaId>,
    /// Its learners.
    pub learners: Vec<ReplicaId>,
}

impl Birth {
    /// Adds the initial rows of a replica to a batch: the metadata, and log entry 0, which lists the voters
    /// and learners.
    pub fn stage(&self, replica: ReplicaId, engine: &dyn Engine, batch: &mut Batch) {
        let mut staged = Staged::new(engine);
        Range::create(&self.meta, &mut staged);
        batch.append(staged.into_batch());
        let no_leader = LeaderId { term: 0, node_id: ReplicaId::default() };
        let membership = Membership::new_with_defaults(
            vec![self.voters.iter().copied().collect()],
            self.voters.iter().chain(&self.learners).copied(),
        );
        let entry = Entry::new_membership(LogId { leader_id: no_leader, index: 0 }, membership);
        RangeLog::stage_birth(self.meta.id, replica.generation, &entry, batch);
    }
}
