//! Finishes splits and merges that a failure interrupted: writes missing records, and creates the replicas of members that did
//! not apply the split.
//!
//! Any replica does this, because a child may have no leader until it is done.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use latitude_directory::Directory;
use latitude_types::{Epoch, RangeId, ReplicaId};
use tokio::time::{Instant, sleep_until, timeout};

use crate::cluster::Cluster;
use crate::kv::{Kv, meta};
use crate::replica::handle::Replica;
use crate::replica::quiescence::Visits;

/// How often the replicas are checked. Work begins when two checks in a row find it.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// A part of a split that may be missing.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Missing {
    Record,
    Replica(ReplicaId),
}

/// Repairs splits until the node stops.
pub(crate) async fn run(kv: Arc<Kv>) {
    let mut visits = Visits::default();
    let mut suspected: BTreeSet<(RangeId, Missing)> = BTreeSet::new();
    let (mut in_flight, mut done) = (BTreeSet::new(), BTreeSet::new());
    let mut working = FuturesUnordered::new();
    let mut next = Instant::now();
    loop {
        tokio::select! {
            biased;
            Some((work, is_done)) = working.next(), if !working.is_empty() => {
                in_flight.remove(&work);
                if is_done {
                    done.insert(work);
                }
                continue;
            }
            () = sleep_until(next) => next = Instant::now() + CHECK_INTERVAL,
        }
        let directory = kv.cluster.catalog.current();
        if !directory.has_splits() {
            continue;
        }
        let before = std::mem::take(&mut suspected);
        for handle in visits.next(&kv.replicas) {
            for missing in find_missing(&kv.cluster, &directory, &handle) {
                let work = (handle.id(), missing);
                suspected.insert(work);
                handle.group.wake();
                if before.contains(&work) && !done.contains(&work) && in_flight.insert(work) {
                    let (kv, handle) = (&kv, handle.clone());
                    working.push(async move {
                        let repaired = Box::pin(repair(kv, &handle, missing)).await;
                        let log = |why: &String| tracing::debug!(?work, %why, "cannot finish an interrupted split: retrying");
                        (work, repaired.inspect_err(log).is_ok())
                    });
                }
            }
        }
        done.retain(|work| suspected.contains(work));
    }
}

/// The parts of a split that may be missing, as this replica sees it.
fn find_missing(cluster: &Cluster, directory: &Directory, handle: &Replica) -> Vec<Missing> {
    if handle.group.epoch() == Epoch(1) {
        return Vec::new();
    }
    let Some(record) = directory.range(handle.id()) else {
        let has_ended = directory.range_at(handle.record.keyspace, &[]).is_none()
            || directory.has_ended(handle.id());
        return if has_ended { Vec::new() } else { vec![Missing::Record] };
    };
    let (own, leadership) = (handle.group.replica(), handle.group.leadership());
    let is_other = |replica: &ReplicaId| *replica != own && cluster.is_live(replica.node);
    if leadership.leader.as_ref().is_some_and(is_other) {
        return Vec::new();
    }
    // Include leaving members: they must report their last local write.
    let unmatched = record.replicas().filter(|member| handle.group.matched(*member).is_none());
    let is_member =
        |replica: &ReplicaId| handle.group.configuration().borrow().members().contains(replica);
    unmatched.filter(is_other).filter(is_member).map(Missing::Replica).collect()
}

async fn repair(kv: &Kv, handle: &Replica, missing: Missing) -> Result<(), String> {
    let member = match missing {
        Missing::Record => {
            let written = async {
                meta::newest_with_quorum(&kv.replicas).await?;
                super::write_record(kv, handle.id()).await
            };
            return written.await.map_err(|error| error.to_string());
        }
        Missing::Replica(member) => member,
    };
    let status = kv.cluster.peers.member_status(member, handle.id(), Default::default());
    let answer = timeout(STATUS_TIMEOUT, status).await;
    if answer.map_err(|error| error.to_string())?.map_err(|error| error.0)?.exists {
        return Ok(());
    }
    handle.group.seed(member).await.map_err(|error| error.to_string())
}
