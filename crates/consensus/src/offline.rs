//! Reads and changes replicas that are not running, for recovery and salvage.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use latitude_range::{Entry as RangeEntry, Range, RangeMeta, Staged};
use latitude_storage::{Batch, Column, Engine, View, key};
use latitude_types::{Generation, RangeId, ReplicaId};
use openraft::EntryPayload;

use crate::apply::state_machine::read_applied;
use crate::apply::{hints, spans};
use crate::inspect::{self, EntryId, entry_id};
use crate::log::RangeLog;
use crate::log::committer::Committer;
use crate::members::Configuration;
use crate::shared::SharedState;
use crate::snapshot::Snapshots;
use crate::snapshot::install::{self, ReplicaStore};
use crate::types::{Entry, LogId, Membership, StoredMembership, Vote};
use crate::wire;

/// A replica before and after its whole log is applied.
#[derive(Clone, Debug)]
pub struct Replayed {
    /// The metadata in its base.
    pub base: RangeMeta,
    /// The last entry that the base has applied.
    pub applied: Option<EntryId>,
    /// For each leadership in the rest of the log, its last entry.
    pub tail: Vec<EntryId>,
    /// Why the log cannot be read beyond `tail`, if it goes on.
    pub damage: Option<String>,
    /// The metadata after the whole log.
    pub meta: RangeMeta,
    /// The last configuration in the log.
    pub members: Configuration,
    /// The ranges that splits in the rest of the log create. No replica is staged for them.
    pub split_off: Vec<RangeMeta>,
    /// Those ranges and then the range itself, with their votes on transactions.
    pub ranges: Vec<Range>,
}

/// Applies the entries that a replica has not applied yet to `staged`, whether they are committed or not.
///
/// # Errors
/// The base cannot be read. `staged` may then have a part of an entry.
pub fn replay(
    view: &dyn View,
    id: RangeId,
    generation: Generation,
    staged: &mut Staged<'_>,
) -> io::Result<Replayed> {
    let mut range = Range::open(id, view).map_err(io::Error::other)?;
    let (applied, mut membership) = read_applied(view, id)?;
    let (base, mut last) = (range.meta().clone(), applied);
    let (mut tail, mut ranges, mut damage) = (Vec::<EntryId>::new(), Vec::<Range>::new(), None);
    let next_index = |last: Option<LogId>| last.map_or(0, |id| id.index + 1);
    for row in
        view.scan(Column::Log, key::log::entries_from(id, generation, next_index(last)).scan())
    {
        let entry = row.map_err(io::Error::other).and_then(|(_, row)| wire::decode_entry(&row));
        let Entry { log_id, payload } = match entry {
            Ok(entry) if entry.log_id.index == next_index(last) && Some(entry.log_id) > last => {
                entry
            }
            other => {
                let cause = other.err().map_or("it is missing".into(), |error| error.to_string());
                damage = Some(format!("entry {} cannot be read: {cause}", next_index(last)));
                break;
            }
        };
        match payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(proposal) => {
                let entry = RangeEntry::decode(&proposal.0).map_err(io::Error::other)?;
                let entry = entry.for_membership(membership.log_id().map_or(0, |id| id.index));
                let applied = range.apply(&entry, staged).map_err(io::Error::other)?;
                ranges.extend(applied.child.map(|child| *child));
            }
            EntryPayload::Membership(members) => {
                let nodes = members.nodes().map(|(replica, _)| replica.node).collect();
                range.members_changed(&nodes, staged).map_err(io::Error::other)?;
                membership = StoredMembership::new(Some(log_id), members);
            }
        }
        let id = entry_id(&log_id);
        tail.pop_if(|before| before.leader == id.leader);
        tail.push(id);
        last = Some(log_id);
    }
    let (applied, members) = (applied.as_ref().map(entry_id), Configuration::of(&membership));
    let split_off = ranges.iter().map(|child| child.meta().clone()).collect();
    let meta = range.meta().clone();
    ranges.push(range);
    Ok(Replayed { base, applied, tail, damage, meta, members, split_off, ranges })
}

/// The term of a replica's vote, or 0 if it has none.
///
/// # Errors
/// The vote cannot be read.
pub fn term(view: &dyn View, range: RangeId, generation: Generation) -> io::Result<u64> {
    let row =
        view.get(Column::Log, &key::log::vote(range, generation)).map_err(io::Error::other)?;
    row.map_or(Ok(0), |row| Ok(inspect::vote(&row)?.leader.term))
}

/// Finishes a snapshot installation that a crash interrupted, as opening the replica would.
///
/// # Errors
/// The snapshot is damaged, or the store fails.
pub async fn finish_installation(
    engine: &Arc<dyn Engine>,
    committer: &Committer,
    snapshots: &Snapshots,
    shared: &SharedState,
    range: RangeId,
    generation: Generation,
) -> io::Result<()> {
    let (engine, committer) = (Arc::clone(engine), committer.clone());
    let (snapshots, shared) = (snapshots.clone(), shared.clone());
    install::resume(&ReplicaStore { engine, committer, range, generation, snapshots, shared }).await
}

/// Adds the rows that make `at.leader` the only voter of a range, with an empty log that ends at `at`. The store must
/// have no other log of the range.
///
/// HAZARD: no other replica of the range may ever run again, or the range has two histories.
pub fn stage_restart(meta: &RangeMeta, at: EntryId, learners: &[ReplicaId], batch: &mut Batch) {
    let (replica, leader_id) = (at.leader.replica, at.leader.leader_id());
    let last = LogId { leader_id, index: at.index };
    let members = learners.iter().copied().chain([replica]);
    let members = Membership::new_with_defaults(vec![BTreeSet::from([replica])], members);
    let applied = wire::AppliedRow::new(Some(&last), &StoredMembership::new(Some(last), members));
    batch.put(Column::Base, key::local::meta(meta.id), meta.encode());
    batch.put(Column::Base, key::local::applied(meta.id), wire::encode(&applied));
    let vote = wire::Vote::from(&Vote { leader_id, committed: false });
    batch.put(Column::Log, key::log::vote(meta.id, replica.generation), wire::encode(&vote));
    RangeLog::stage_purge(meta.id, replica.generation, at.index + 1, &last, batch);
    // The keys may come from a gap, whose hints were dropped.
    hints::stage_unhinted(meta, batch);
}

/// Records the keys of `before` that none of `replicas` has as gaps. Their rows stay until a snapshot replaces them.
pub fn stage_leftovers(before: &RangeMeta, replicas: &[&RangeMeta], batch: &mut Batch) {
    let mut left = vec![before.span.clone()];
    for replica in replicas.iter().filter(|replica| replica.overlaps(before)) {
        left = left.iter().flat_map(|span| span.without(&replica.span)).collect();
    }
    left.into_iter()
        .for_each(|span| spans::stage_gap(&RangeMeta { span, ..before.clone() }, batch));
}
