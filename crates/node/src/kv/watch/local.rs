//! Adds unfolded local writes to causal and eventual watches.
//!
//! The buffer and the overlay only name the keys that have changed. Each is then read like in a get, because a
//! row of the base alone may be older than a state that the watch has reported.

use std::collections::BTreeMap;
use std::sync::Arc;

use latitude_range::{
    Budget, Cause, Change, Delta, ENTRY_CHANGES_MAX, OriginState, Since, Unfolded,
};
use latitude_types::{Error, Key, KeySpan, NodeId, Reason, Timestamp};

use super::poll::{Poll, Polled};
use super::rows::{self, NoRows};
use super::step::{Plan, moved};
use crate::kv::Kv;
use crate::kv::serve::internal;
use crate::replica::handle::Replica;
use crate::streams::NewDeltas;

/// The deltas of a poll's keys that have become visible. `None` if the poll shows no deltas.
pub(super) fn new_deltas(
    kv: &Kv,
    handle: &Replica,
    poll: &Poll,
) -> Result<Option<NewDeltas>, Error> {
    if poll.level.writes_through_log() || !handle.has_streams() {
        return Ok(None);
    }
    check_origin(handle)?;
    // The locks are read after the visible deltas, so that they have the record of each causal decision.
    let is_open =
        |id| handle.group.locks().borrow().record(&id).is_some_and(|it| it.committed.is_none());
    let is_wanted = |delta: &Delta| {
        // Without an open record, a decision changes no row. The buffer gets the Finish.
        if delta.is_decision() && !is_open(delta.id) {
            return false;
        }
        let key = delta.key.as_bytes();
        let below = &poll.pieces[..poll.pieces.partition_point(|(span, _)| span.start() <= key)];
        below.last().is_some_and(|(span, since)| span.contains(key) && since.mark().is_some())
    };
    Ok(Some(kv.streams.new_deltas(handle.id(), poll.level, &poll.seen, is_wanted)))
}

/// A replica that is not an origin stops receiving deltas, and drops those that it has.
pub(super) fn check_origin(handle: &Replica) -> Result<(), Error> {
    let own = handle.group.replica().node;
    let origins = Arc::clone(&handle.group.origins().borrow());
    if !origins.iter().any(|origin| origin.node == own && origin.state == OriginState::Active) {
        return Err(Error::new(Reason::NotOrigin, "the replica is not an origin of its range"));
    }
    Ok(())
}

/// The keys to read, in the order of their first change. Each has the cause to report.
#[derive(Default)]
struct Changed {
    keys: Vec<(Key, Cause)>,
    index: BTreeMap<Key, usize>,
}

impl Changed {
    /// Adds a change, and returns the number of keys that must be read to report it.
    fn add(&mut self, key: &Key, cause: Cause) -> usize {
        match self.index.get(key) {
            Some(at) => self.keys[*at].1 = Cause::Merged,
            None => {
                self.index.insert(key.clone(), self.keys.len());
                self.keys.push((key.clone(), cause));
            }
        }
        self.keys.len()
    }
}

/// Reports the current state of the keys that the plan's changes and the new deltas name.
pub(super) async fn merge(
    kv: &Kv,
    handle: &Replica,
    poll: &Poll,
    new: NewDeltas,
    plan: &mut Plan,
    polled: &mut Polled,
) -> Result<(), NoRows> {
    polled.seen = new.from;
    let mut changed = Changed::default();
    for change in &plan.read.changes {
        match change.cause {
            Cause::Folded(origin, origin_ts) if origin_ts <= polled.seen.of(origin) => {}
            cause => _ = changed.add(&change.key, cause),
        }
    }
    let from_log = changed.keys.len();
    // A fold is skipped once `seen` has passed its delta. So `seen` advances only after the whole buffer.
    let has_whole_buffer = plan.read.up_to == polled.applied;
    let mut deltas: Vec<(NodeId, Timestamp, usize)> = Vec::new();
    for delta in new.deltas.iter().filter(|_| has_whole_buffer) {
        // The scan of any other key includes its deltas.
        let is_buffered = plan.buffered.iter().any(|(span, _)| span.contains(delta.key.as_bytes()));
        let needed = if is_buffered { changed.add(&delta.key, Cause::Written) } else { 0 };
        deltas.push((delta.origin, delta.origin_ts, needed));
    }
    let count = changed.keys.len();
    let (changes, merged) = read(kv, handle, poll, plan, changed.keys, from_log).await?;
    if changes.len() < from_log {
        // The values are too large. A poll with a larger budget returns them, or else a scan does.
        polled.has_more = true;
        let buffered = std::mem::take(&mut plan.buffered).into_iter();
        plan.unbuffered.extend(buffered.map(|(span, mark)| (span, Since::After(mark))));
        return Ok(());
    }
    if has_whole_buffer && changes.len() == count {
        polled.seen.join(&new.examined);
        polled.has_all_deltas = new.is_complete;
    } else {
        for (origin, origin_ts, _) in
            deltas.iter().take_while(|(.., needed)| *needed <= changes.len())
        {
            polled.seen.advance(*origin, *origin_ts);
        }
    }
    polled.has_more |= !polled.has_all_deltas;
    polled.folds.iter_mut().for_each(|folds| folds.show(&merged));
    for (change, hidden) in changes.into_iter().flatten() {
        polled.hidden = polled.hidden.max(hidden);
        polled.changes.push(Arc::new(change));
    }
    Ok(())
}

/// Reads the first keys, as far as the budget allows: the first `required` ones are either all read, or too large.
/// Each result has the time at which the key was hidden, or zero. Also returns the unfolded deltas of the keys.
async fn read(
    kv: &Kv,
    handle: &Replica,
    poll: &Poll,
    plan: &Plan,
    keys: Vec<(Key, Cause)>,
    required: usize,
) -> Result<(Vec<Option<(Change, Timestamp)>>, Unfolded), NoRows> {
    if keys.is_empty() {
        return Ok(Default::default());
    }
    let spans: Vec<_> = keys.iter().map(|(key, _)| KeySpan::of_key(key)).collect();
    let (epoch, budget) = (plan.meta.epoch, poll.budget);
    rows::read(kv, handle, poll, &spans, true, move |reader| {
        if reader.meta().epoch != epoch {
            return Err(moved());
        }
        let (mut changes, mut bytes) = (Vec::new(), 0);
        for (key, cause) in &keys {
            let change = reader.get(key).map_err(internal)?.map(|row| {
                let hidden = row.hidden_at();
                let cause = match cause {
                    Cause::Expired if row.exists() => Cause::Merged,
                    Cause::Written | Cause::Folded(..) if hidden > Timestamp::ZERO => {
                        Cause::Expired
                    }
                    cause => *cause,
                };
                (Change::of(key.clone(), row, cause), hidden)
            });
            bytes += change.as_ref().map_or(0, |(change, _)| change.size());
            let most = match budget {
                Budget::AtMost(most) => most,
                Budget::About(_) if changes.is_empty() => usize::MAX,
                Budget::About(_) if changes.len() < required => ENTRY_CHANGES_MAX,
                Budget::About(most) => most,
            };
            if bytes > most {
                break;
            }
            changes.push(change);
        }
        Ok((changes, reader.unfolded()))
    })
    .await
}
