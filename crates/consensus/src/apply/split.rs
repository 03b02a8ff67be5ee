//! The Raft group of a range that a split or a merge creates.
//!
//! Every member of the parent writes the same initial rows, in the batch that applies the split. A member
//! that misses that entry receives its replica from another member.

use std::collections::BTreeSet;
use std::io;

use latitude_range::{Range, Staged};
use latitude_storage::{Batch, Column, View, key};
use latitude_types::{Generation, ReplicaId};
use openraft::entry::RaftEntry;

use crate::apply::state_machine::read_applied;
use crate::group::Group;
use crate::log::RangeLog;
use crate::members::Configuration;
use crate::replication::network::Class;
use crate::snapshot::send;
use crate::types::{Entry, LeaderId, LogId, Membership, StoredMembership, Vote};
use crate::wire;

/// The generation of a child's first replicas. A replica of generation 1 would start empty, from the range's
/// record.
pub const CHILD_GENERATION: Generation = Generation(2);

/// Adds the initial rows of a child's replica to a batch. Its entry 0 lists the parent's members, and counts
/// as applied.
pub(crate) fn stage(mut child: Range, parent: &Configuration, store: &dyn View, batch: &mut Batch) {
    let id = child.meta().id;
    let mut staged = Staged::new(store);
    child.stage(&mut staged);
    batch.append(staged.into_batch());
    let renewed = |replicas: &BTreeSet<ReplicaId>| -> BTreeSet<_> {
        replicas
            .iter()
            .map(|replica| ReplicaId { generation: CHILD_GENERATION, ..*replica })
            .collect()
    };
    let members = Membership::new_with_defaults(
        parent.voters.iter().map(renewed).collect(),
        renewed(&parent.members()),
    );
    let first = LogId { leader_id: LeaderId { term: 0, node_id: ReplicaId::default() }, index: 0 };
    RangeLog::stage_birth(
        id,
        CHILD_GENERATION,
        &Entry::new_membership(first, members.clone()),
        batch,
    );
    let applied = wire::AppliedRow::new(Some(&first), &StoredMembership::new(Some(first), members));
    batch.put(Column::Base, key::local::applied(id), wire::encode(&applied));
    batch.put(Column::Node, key::node::replica(id), CHILD_GENERATION.0.to_be_bytes().to_vec());
}

/// Whether a message is the first vote request for a child's replica. It may arrive just before the split is
/// applied.
pub(crate) fn is_first_vote_request(generation: Generation, body: &[u8]) -> bool {
    generation == CHILD_GENERATION
        && matches!(wire::decode(body), Ok(wire::Request::Vote(request)) if request.term() == 1)
}

impl Group {
    /// Campaigns in a child range, unless this replica has voted in it. Call it on the parent's leader, which
    /// applies the split first. It skips the round trip of a pre-vote, because writes to the child's keys
    /// wait for this election.
    pub async fn campaign_after_split(&self) {
        if self.has_seen_no_vote() {
            // A group that has stopped needs no leader.
            let _ = self.raft.trigger().elect(false).await;
        }
    }

    /// Sends the base to a member whose node [expects](crate::Creation) its replica.
    ///
    /// This replica need not be the leader, because the range may have no quorum without that member. This is
    /// safe: the base holds only committed entries, and the member has never voted. So the member starts like
    /// a slow follower of the leader that wrote the last entry.
    ///
    /// # Errors
    /// The node is unreachable, or rejected the snapshot.
    pub async fn seed(&self, member: ReplicaId) -> io::Result<()> {
        let (last, _) = read_applied(&*self.network.store.engine, self.range())?;
        let last =
            last.ok_or_else(|| io::Error::other("the replica has not applied any entry yet"))?;
        let vote = Vote { leader_id: last.leader_id, committed: true };
        let sent = send::send(&self.network.peer(member, Class::Bulk), vote).await;
        sent.map(drop).map_err(|error| io::Error::other(error.to_string()))
    }
}
