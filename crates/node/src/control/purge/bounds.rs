//! Removes the range bounds that may be deleted keys. A bound reveals nothing if an existing key begins with it.
//!
//! ```text
//!   ├── left ──┼─── right ───────┤     the bound begins no existing key
//!   ├── left ──┼─┼─ right ───────┤     if both are large, the right one splits at its first key, so that no data moves
//!   ├── merged ──┼─ right ───────┤
//! ```

use latitude_directory::{Directory, Purge, RangeRecord, key};
use latitude_placement::plan::{Bound, Cluster, Demand, Judge, NoMerge, Pair};
use latitude_types::{Epoch, Error, Key, KeySpan, KeyspaceId, RangeId};
use tokio::time::Instant;

use super::{covers, in_time, pause, report};
use crate::control::messages::{self, Message};
use crate::control::planner::merges::{self, pair_of, pairs_of, why_no_merges};
use crate::control::{Control, groups};
use crate::kv::own_scans::first_existing;
use crate::kv::{Kv, meta};

/// A bound to remove.
type Stale = (KeyspaceId, Key);

/// Returns the bounds that only the operator can remove.
pub(super) async fn remove(control: &Control, purge: &Purge) -> Result<Vec<String>, Error> {
    let (kv, mut staying) = (&*control.kv, Vec::new());
    // Later splits choose existing keys, so the list is complete.
    let mut stale = find(kv, purge).await?;
    loop {
        let (began, directory) = (Instant::now(), meta::newest_with_quorum(&kv.replicas).await?);
        stale.retain(|bound| pair_at(&directory, bound).is_some());
        if stale.is_empty() {
            break;
        }
        let mut cluster = merges::on_demand(control, &directory).await;
        let (mut ready, mut obstacles) = (Vec::new(), Vec::new());
        for bound in std::mem::take(&mut stale) {
            let Some(pair) = pair_at(&directory, &bound) else { continue };
            let Pair { left, right, .. } = pair;
            if let Some(why) = why_it_stays(control, &directory, &cluster, &pair) {
                staying.push((bound, why));
                continue;
            }
            match prepare(kv, &directory, &cluster, &pair).await {
                Ok(true) => ready.push(pair),
                Ok(false) => {}
                Err(error) => {
                    obstacles.push(format!("{left} and {right} must merge: {}", error.message))
                }
            }
            stale.push(bound);
        }
        cluster.due_pairs = Judge::new(&cluster).choose(ready, Demand::Pair);
        let results = merges::run_round(control, &directory, &cluster).await?;
        obstacles.extend(results.iter().filter_map(|it| Some(it.as_ref().err()?.message.clone())));
        obstacles.push(format!(
            "{} range bounds may be deleted keys, so their ranges merge",
            stale.len()
        ));
        match results.iter().any(Result::is_ok) || stale.is_empty() {
            true => report(kv, obstacles),
            false => pause(kv, began, obstacles).await,
        }
    }
    until_retired(kv).await;
    let directory = meta::newest_with_quorum(&kv.replicas).await?;
    replace_former_ends(kv, &directory).await?;
    // The merges have changed the ids of the ranges beside these bounds.
    let describe = |(bound, why): (Stale, String)| {
        let Pair { left, right, .. } = pair_at(&directory, &bound)?;
        Some(format!(
            "{right} begins at a key that may have been deleted, and {why}: run `latitude admin range merge {left}`"
        ))
    };
    Ok(staying.into_iter().filter_map(describe).collect())
}

/// The bounds of splits that begin no existing key. The bounds of homes, and those of a new keyspace, are settings.
async fn find(kv: &Kv, purge: &Purge) -> Result<Vec<Stale>, Error> {
    let (directory, mut stale) = (meta::newest_with_quorum(&kv.replicas).await?, Vec::new());
    for keyspace in directory.keyspaces().filter(|keyspace| covers(&purge.call, keyspace)) {
        for pair in
            pairs_of(&directory, keyspace.id).iter().filter(|pair| pair.bound != Bound::Home)
        {
            let right = right_of(&directory, pair);
            let bound = Key::new(right.span.start())?;
            if directory.start_epoch(right) > Epoch(1)
                && first_existing(kv, &keyspace.name, &KeySpan::prefix(bound.as_bytes()))
                    .await?
                    .is_none()
            {
                stale.push((keyspace.id, bound));
            }
        }
    }
    Ok(stale)
}

fn pair_at(directory: &Directory, (keyspace, bound): &Stale) -> Option<Pair> {
    let (start, end) = (&[][..], Some(bound.as_bytes()));
    let below = KeySpan::new(start, end)?;
    let left = directory.ranges_in(*keyspace, &below).next_back()?;
    pair_of(directory, left).filter(|pair| left.span.end() == end && pair.bound != Bound::Home)
}

fn right_of<'a>(directory: &'a Directory, pair: &Pair) -> &'a RangeRecord {
    directory.range(pair.right).expect("the pair is from this directory")
}

/// The operator's decision or placement that keeps a bound.
fn why_it_stays(
    control: &Control,
    directory: &Directory,
    cluster: &Cluster,
    pair: &Pair,
) -> Option<String> {
    match Judge::new(cluster).check(pair, Demand::Pair) {
        _ if pair.bound == Bound::Kept => Some("an operator has chosen that bound".into()),
        Err(NoMerge::Regions) => Some("its neighbour is in other regions".into()),
        _ => why_no_merges(&control.host, directory).map(String::from),
    }
}

/// Returns whether the pair may merge in this round. Otherwise it has just split.
async fn prepare(
    kv: &Kv,
    directory: &Directory,
    cluster: &Cluster,
    pair: &Pair,
) -> Result<bool, Error> {
    match Judge::new(cluster).check(pair, Demand::Keyspace) {
        Ok(()) => return Ok(true),
        Err(NoMerge::Large(_) | NoMerge::WouldSplit) => {}
        Err(why) => return Err(super::waiting(why.to_string())),
    }
    let right = right_of(directory, pair);
    let name = directory.keyspaces().find(|it| it.id == right.keyspace).map_or("", |it| &it.name);
    let bound = Key::new(right.span.start())?;
    let first = first_existing(kv, name, &right.span).await?.filter(|first| *first > bound);
    let at = first.map(|first| match groups::of(directory, right) {
        Some(groups) => groups::first_key(groups, &first),
        None => first.shortest_after(&bound),
    });
    let Some(at) = at.filter(|at| *at > bound && right.merging().is_none()) else {
        return Ok(true);
    };
    in_time(messages::to_leader::<RangeId>(kv, right.id, Message::Split(right.id, at))).await?;
    Ok(false)
}

/// Waits until the records of merged and dropped ranges are deleted.
pub(super) async fn until_retired(kv: &Kv) {
    while kv.cluster.catalog.current().rows_of_dropped().next().is_some() {
        let obstacle = "merged or dropped ranges are being deleted on all nodes";
        pause(kv, Instant::now(), vec![obstacle.into()]).await;
    }
}

async fn replace_former_ends(kv: &Kv, directory: &Directory) -> Result<(), Error> {
    if directory.merged_ranges().next().is_some() {
        return Err(super::waiting("ranges have just merged"));
    }
    for range in directory.ranges() {
        if let Some(row) = directory.row_without_former_end(range) {
            meta::replace_row(kv, &key::range(range.id), directory.stored(range), row).await?;
        }
    }
    Ok(())
}
