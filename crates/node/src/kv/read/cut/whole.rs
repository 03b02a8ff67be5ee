//! Takes a cut that has every range of some keyspaces. A backup makes its time the last moment of a save.
//!
//! Transactions need no check here. One that is open at the cut is concurrent with it, so it may take effect on either side.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt, stream};
use latitude_consistency::{Cut, Moment, Token};
use latitude_directory::RangeRecord;
use latitude_types::{Error, KeySpan, KeyspaceId, NodeId, Reason, Timestamp};
use tokio::time::{Instant, sleep, timeout_at};

use super::confirm::{Standing, leader_of, standing};
use super::message::{Take, Taken};
use super::{AHEAD_MAX, is_enabled, request};
use crate::kv::Kv;
use crate::replica::errors::not_leader;

const PAUSE: Duration = Duration::from_millis(50);

/// Returns the time of the cut, or `None` if the feature level has no cuts.
pub(crate) async fn of_keyspaces(
    kv: &Kv,
    keyspaces: &BTreeSet<KeyspaceId>,
    until: Instant,
) -> Result<Option<Timestamp>, Error> {
    if keyspaces.is_empty() || !is_enabled(kv) {
        return Ok(None);
    }
    let (mut missing, mut cause) = (BTreeSet::new(), "a leader did not reply".to_string());
    while Instant::now() < until {
        match timeout_at(until, Box::pin(attempt(kv, keyspaces, &mut missing))).await {
            Ok(Ok(time)) => return Ok(Some(time)),
            Ok(Err(error)) => cause = error.message,
            Err(_) => break,
        }
        sleep(PAUSE).await;
    }
    let message = format!("the leaders of the ranges did not agree on a moment in time: {cause}");
    Err(Error::new(Reason::DeadlineExceeded, message))
}

/// Takes one cut. `missing` collects the leaders that the cuts have lacked.
async fn attempt(
    kv: &Kv,
    keyspaces: &BTreeSet<KeyspaceId>,
    missing: &mut BTreeSet<NodeId>,
) -> Result<Timestamp, Error> {
    let (directory, all) = (kv.cluster.catalog.current(), KeySpan::all());
    let ranges: Vec<_> = keyspaces.iter().flat_map(|id| directory.ranges_in(*id, &all)).collect();
    missing.retain(|node| kv.cluster.is_reachable(*node));
    let leaders = ranges.iter().filter_map(|range| leader_of(kv, range));
    let required: BTreeSet<_> = leaders.chain(missing.iter().copied()).collect();
    let mut take = Take {
        keyspaces: keyspaces.clone(),
        members: required.clone(),
        required,
        patience: Duration::ZERO,
        ranges: Vec::new(),
    };
    let Some(Taken { time, named, .. }) = request(kv, &mut take, Vec::new()).await else {
        return Err(Error::new(Reason::Unreachable, "no leader is reachable"));
    };
    let cluster = kv.cluster.id().ok_or_else(|| kv.cluster.not_joined())?;
    let mut moment = Moment::strict(&Token::new(cluster), KeyspaceId(0), time);
    moment.set_cut(time, take.keyspaces, named);
    let cut = moment.cut().expect("the cut was just set");

    // All ranges reply even if one is outside, so that the next cut has all their leaders.
    let checks: Vec<_> = ranges.iter().map(|range| outside(kv, range, cut, time)).collect();
    let (mut checks, mut result) = (stream::iter(checks).buffer_unordered(AHEAD_MAX), Ok(time));
    while let Some(check) = checks.next().await {
        match check {
            Ok(None) => {}
            Ok(Some(leader)) => {
                missing.insert(leader);
                let message = format!("{leader} leads a range, and did not pause in time");
                result = Err(Error::new(Reason::LeaderChanged, message));
            }
            Err(error) => result = Err(error),
        }
    }
    result
}

/// Returns the range's leader if the range is outside the cut. Fails after a split, because its child is unchecked.
async fn outside(
    kv: &Kv,
    range: &RangeRecord,
    cut: &Cut,
    time: Timestamp,
) -> Result<Option<NodeId>, Error> {
    let leader = leader_of(kv, range).ok_or_else(|| not_leader(range.id, None))?;
    let mut epoch = match standing(kv, range, leader, (cut, time)).await? {
        Standing::Inside(epoch) => epoch,
        Standing::Outside(leader) => return Ok(Some(leader)),
    };
    // If this replica has completed the quorum, the leader may not have applied every split.
    if let Some(handle) = kv.replicas.get(range.id)
        && handle.distant_leader(&kv.cluster).is_some()
    {
        handle.catch_up().await?;
        epoch = epoch.max(handle.group.epoch());
    }
    if epoch > range.epoch {
        kv.cluster.catalog.request_refresh();
        return Err(Error::new(Reason::RangeMoved, format!("range {} has split", range.id)));
    }
    Ok(None)
}
