//! Describes a store whose replicas are not running.

use std::io;
use std::sync::Arc;

use latitude_consensus::{Bases, inspect, offline};
use latitude_directory::{NodeRecord, NodeState};
use latitude_range::{Delta, Staged};
use latitude_recovery::{EntryId, Members, Replica, Survey};
use latitude_storage::{Column, Lane, Layered, Tier, View, key, offload};
use latitude_types::{CommitTimestamp, RangeId, ReplicaId};

use crate::cluster::catalog::{self, MetaRows};
use crate::cluster::identity::Membership;
use crate::cluster::stored_directory;
use crate::replica::Replicas;
use crate::replica::stored::StoredReplicas;
use crate::streams::persisted_watermarks;

pub(super) async fn survey(replicas: &Replicas, membership: Membership) -> io::Result<Survey> {
    let host = &replicas.host;
    let stored = StoredReplicas::load(&*host.engine, membership.node).map_err(io::Error::other)?;
    let known = stored_directory::load(&*host.engine, &membership).map_err(io::Error::other)?;
    let mut survey = Survey {
        cluster: membership.cluster,
        node: NodeRecord {
            id: membership.node,
            store: host.config.store,
            region: host.config.region.clone(),
            zone: host.config.zone.clone(),
            address: host.address.clone(),
            state: NodeState::Up,
        },
        known_nodes: known
            .nodes()
            .map(|node| NodeRecord { state: NodeState::Up, ..node.clone() })
            .collect(),
        is_suspect: replicas.cluster.quarantine().is_some(),
        directory_version: stored.version().unwrap_or(u64::from(u32::MAX)),
        meta_rows: Vec::new(),
        replicas: Vec::new(),
        unreadable: Vec::new(),
        gaps: Vec::new(),
        deltas: 0,
        admitted: CommitTimestamp::default(),
    };
    for (range, replica) in stored.iter() {
        let (engine, generation) = (Arc::clone(&host.engine), replica.generation);
        let read = async {
            offline::finish_installation(
                &engine,
                &host.committer,
                &replicas.snapshots,
                &replicas.shared,
                range,
                generation,
            )
            .await?;
            let read = move || read_replica(&*engine.snapshot_in(Tier::Bulk), range, replica);
            offload(&*host.engine, Lane::Background, read).await
        };
        match read.await {
            Ok((replica, meta_rows)) => {
                survey.replicas.push(replica);
                survey.meta_rows.extend(meta_rows);
            }
            Err(error) => survey.unreadable.push((range, error.to_string())),
        }
    }
    let engine = Arc::clone(&host.engine);
    let read = move || Ok::<_, io::Error>((Bases::gaps(&*engine)?, count_deltas(&*engine)?));
    (survey.gaps, (survey.deltas, survey.admitted)) =
        offload(&*host.engine, Lane::Background, read).await?;
    Ok(survey)
}

/// Also returns the rows of the range, if it is the meta range.
fn read_replica(view: &dyn View, range: RangeId, id: ReplicaId) -> io::Result<(Replica, MetaRows)> {
    let mut staged = Staged::new(view);
    let replayed = offline::replay(view, range, id.generation, &mut staged)?;
    let mut meta_rows = Vec::new();
    if range == RangeId::META {
        let mut after = Layered::new(view);
        after.write(staged.into_batch());
        meta_rows = catalog::read_rows(&after).map_err(io::Error::other)?;
    }
    let entry = |inspect::EntryId { leader, index }| EntryId {
        term: leader.term,
        leader: leader.replica,
        index,
    };
    let term = offline::term(view, range, id.generation);
    let records = replayed.ranges.iter().flat_map(|range| range.locks().records());
    let replica = Replica {
        id,
        transactions: records.map(|record| record.attempt.first_keys().collect()).collect(),
        base: replayed.base,
        applied: replayed.applied.map(entry).unwrap_or_default(),
        tail: replayed.tail.into_iter().map(entry).collect(),
        is_whole: replayed.damage.is_none() && term.is_ok(),
        term: term.unwrap_or_default(),
        replayed: replayed.meta,
        members: Members { voters: replayed.members.voters, learners: replayed.members.learners },
        split_off: replayed.split_off,
        held: persisted_watermarks(view, range).map_err(io::Error::other)?,
    };
    Ok((replica, meta_rows))
}

/// Also returns the latest admission of their origins. Fails for a damaged delta, with which the node would not start.
fn count_deltas(view: &dyn View) -> io::Result<(u64, CommitTimestamp)> {
    let mut rows = view.scan(Column::Stream, key::stream::everything().scan());
    rows.try_fold((0, CommitTimestamp::default()), |(count, admitted), row| {
        let delta = Delta::decode(&row.map_err(io::Error::other)?.1).map_err(io::Error::other)?;
        Ok((count + 1, admitted.max(delta.admitted)))
    })
}
