//! Plans replica moves and merges while this node leads the meta range. The rule is in `latitude_placement`.
//!
//! ```text
//!   directory, liveness, loads ─▶ cluster as the rule sees it ─▶ plan ─▶ records, by conditional writes ─▶ controllers
//! ```
//!
//! Two planners may run around an election. That is harmless, because a change starts only if the range has
//! none. This task also updates the node records, because a single node must do that.

mod departures;
pub(crate) mod merges;
pub(crate) mod view;

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use latitude_directory::{Directory, Placement, RangeRecord};
use latitude_placement::plan::{Action, Blocked, Limits, Plan, Proposal};
use latitude_placement::{Replicas, plan};
use latitude_types::{Error, RangeId, Reason};
use tokio::time::{Instant, sleep};

use self::departures::Departures;
use self::view::cluster;
use super::Control;
use crate::control::loads::Loads;
use crate::control::move_history::{self, MoveCause};
use crate::host::Host;
use crate::kv::{Kv, meta};

pub(crate) const PLAN_INTERVAL: Duration = Duration::from_secs(5);
/// The interval while ranges lack replicas. Only a few changes start in each round.
const REPAIR_INTERVAL: Duration = Duration::from_secs(1);

/// Plans until the node stops.
pub(crate) async fn run(control: Arc<Control>) {
    let mut blocked = Vec::new();
    let window = control.host.config.thresholds.window;
    let mut loads = Loads::default();
    let mut departures = Departures::default();
    let mut candidates = merges::Candidates::default();
    // The time of the last load reports, and the number of ranges then: a split makes their sizes wrong.
    let mut collected: Option<(Instant, usize)> = None;
    let mut repairs_until = Instant::now();
    loop {
        let is_repairing = Instant::now() < repairs_until;
        let interval = if is_repairing { REPAIR_INTERVAL } else { PLAN_INTERVAL };
        sleep(interval.min(window)).await;
        let leads = control.replicas.get(RangeId::META).is_some_and(|meta| meta.leads());
        if !leads || control.host.is_draining() || control.cluster.is_liveness_stale() {
            candidates = merges::Candidates::default();
            continue;
        }
        let directory = control.cluster.catalog.current();
        if let Err(error) = update_records(&control, &directory, &mut departures).await {
            tracing::debug!(%error, "cannot update the node records");
            continue;
        }
        let ranges = directory.ranges().count();
        // A range of unknown size is repaired as slowly as a large one.
        let needs_sizes =
            is_repairing && directory.ranges().any(|range| !loads.knows_size(range.id));
        let age_max = if needs_sizes { PLAN_INTERVAL.min(window / 2) } else { window / 2 };
        if collected.is_none_or(|(at, then)| at.elapsed() >= age_max || then != ranges) {
            collected = Some((Instant::now(), ranges));
            loads.refresh(&control.kv).await;
        }
        // The process may also have been paused during the calls above.
        if control.cluster.is_liveness_stale() {
            continue;
        }
        let mut cluster = cluster(&control, &directory, &loads);
        cluster.due_pairs = candidates.due(&control.host, &directory, &cluster);
        let Plan { mut next, blocked: now, merges, .. } = plan(&cluster, &Limits::default());
        if now != blocked {
            now.iter().filter(|one| !blocked.contains(one)).for_each(log_blocked);
            blocked = now;
        }
        next.retain(|proposal| may_begin(&control.host, &directory, proposal));
        let starts_repair = next
            .iter()
            .any(|proposal| matches!(proposal.reason, plan::Reason::Repair | plan::Reason::Policy));
        begin_all(&control.kv, &directory, next).await;
        merges::start(&control.kv, &directory, merges);
        if starts_repair || is_repairing && is_evacuating_small_range(&cluster, &blocked) {
            repairs_until = Instant::now() + PLAN_INTERVAL;
        }
    }
}

/// Whether a small range is moving off a leaving node. Its slot will be free within seconds.
fn is_evacuating_small_range(cluster: &plan::Cluster, blocked: &[Blocked]) -> bool {
    let is_leaving = |node| cluster.nodes.get(&node).is_some_and(|node| node.is_leaving);
    cluster.ranges.iter().any(|(id, range)| {
        range.record.next.is_some()
            && range.is_small()
            && range.record.current.iter().any(|replica| is_leaving(replica.node))
            && blocked.iter().all(|blocked| blocked.range != *id)
    })
}

fn log_blocked(blocked: &Blocked) {
    let Blocked { range, reason, why } = blocked;
    tracing::warn!(%range, %reason, why, "a replica cannot move");
}

/// While the rebalancer is off or paused, replicas move only off nodes that an operator is removing. A pause
/// does not stop the rebuild of a damaged replica, which stays on its node.
fn may_begin(host: &Host, directory: &Directory, proposal: &Proposal) -> bool {
    let is_on = host.config.rebalance && !directory.is_paused();
    let leaves = |node| directory.node(node).is_some_and(|node| node.state.is_leaving());
    let rebuilds = host.config.rebalance && proposal.from.is_some() && proposal.from == proposal.to;
    is_on || rebuilds || proposal.from.is_some_and(leaves) || proposal.action == Action::Cancel
}

/// Updates the meta range: finished moves, and nodes that have left.
async fn update_records(
    control: &Control,
    directory: &Directory,
    departures: &mut Departures,
) -> Result<(), Error> {
    let kv = &*control.kv;
    move_history::update(kv, directory).await?;
    departures.retain(|node| directory.node(node).is_some_and(|node| node.state.is_leaving()));
    for node in directory.nodes().filter(|node| node.state.is_leaving()) {
        if let Ok(gone) = node.retire(directory)
            && departures.is_due(kv, node.id).await
        {
            meta::replace(kv, Some(node), &gone).await?;
            tracing::info!(node = %node.id, "the node has left the cluster");
        }
    }
    Ok(())
}

/// Writes the proposals concurrently, so that they share round trips and versions of the directory.
pub(crate) async fn begin_all(kv: &Kv, directory: &Directory, proposals: Vec<Proposal>) {
    let start = |proposal: Proposal| async move {
        let (range, reason) = (proposal.range, proposal.reason);
        let Some(record) = directory.range(range) else { return };
        if let Err(error) = begin(kv, directory, record, proposal).await {
            tracing::debug!(%range, %reason, %error, "cannot start a replica change");
        }
    };
    join_all(proposals.into_iter().map(start)).await;
}

/// Writes a proposal to the range's record.
async fn begin(
    kv: &Kv,
    directory: &Directory,
    record: &RangeRecord,
    proposal: Proposal,
) -> Result<(), Error> {
    let Proposal { reason, from, to, bytes, .. } = proposal;
    let cause = MoveCause { reason: reason.to_string(), from, to, bytes };
    let refused = |error: latitude_directory::ChangeError| {
        Error::new(Reason::ArgumentInvalid, error.to_string())
    };
    match proposal.action {
        Action::Begin(Replicas { voters, learners }) => {
            let changed = record.begin(Placement { voters, learners }, directory);
            move_history::begin(kv, record, &changed.map_err(refused)?, cause).await
        }
        Action::Cancel => meta::replace_range(kv, record, &record.cancel().map_err(refused)?).await,
        Action::Prefer(node) => {
            let changed = record.prefer(node).map_err(refused)?;
            meta::replace_range(kv, record, &changed).await
        }
    }
}
