//! Invariants that must hold at every moment of every run. Most are checked when a node writes to its disk.
//!
//! ```text
//!   node ── write(batch) ──▶ Invariants ──▶ disk
//!                             ├─ bound        INV-1  nothing is applied above the durable clock bound
//!                             ├─ logs         INV-11 a replica is deleted only after it has left its range
//!   both ─────────────────────├─ clock_merge  INV-2  a request's clock is merged first, a reply's is read last
//!                             ├─ commit_ts    INV-3  commit timestamps increase
//!   client ── receipt ───────▶├─ closed       INV-4  no entry commits below a closed timestamp
//!   step ──── watermarks ────▶├─ frontier     INV-5  reported local writes are durable
//!   wire ──── message ───────▶├─ watermarks   INV-6  watermarks cover only stored deltas
//!                             ├─ stretches    INV-6  a stretch has no gaps
//!                             ├─ visibility   INV-7  a delta is visible only with its dependencies
//!                             ├─ ids          INV-8  each id takes effect once
//!                             ├─ folds        INV-8  each local write is folded exactly once
//!                             ├─ values       INV-8  each key matches a model of its type
//!                             ├─ replay       INV-9  the base is a function of the log alone
//!                             ├─ replicas     INV-9  replicas are equal at the same index
//!                             ├─ logs                matching, leader completeness, append-only, retention, votes
//!                             ├─ applied             state machine safety
//!                             ├─ committed           applied entries are durable on a quorum
//!                             └─ fenced              no node adopts a clock that is far ahead
//! ```
//!
//! A violation stops the run at the end of its step. It causes no error or panic inside the node.

mod applied;
mod bound;
mod clock_merge;
mod closed;
mod commit_ts;
mod committed;
mod deltas;
mod fenced;
mod folds;
mod frontier;
mod ids;
mod logs;
mod replay;
mod replicas;
mod stretches;
mod values;
mod visibility;
mod watermarks;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};

use applied::{EntryKind, FirstApplied};
use deltas::Event;
use latitude_consensus::inspect::{self, EntryId};
use latitude_node::LocalWatermarks;
use latitude_range::{Content, RangeMeta};
use latitude_storage::{Batch, Column, View, Write, key};
use latitude_types::{CommitTimestamp, Key, KeyspaceId, NodeId, RangeId, Timestamp, WriteTime};

pub(crate) use replay::KeyHistory;
pub(crate) use replicas::{difference, ranges};
use stretches::Subscription;

use crate::clock::SimClock;
use crate::net::ConnectionId;
use crate::tap::{Payload, Tapped};
use crate::violation::{Check, Violation};

/// The invariants of one cluster. Clones share them.
#[derive(Clone)]
pub(crate) struct Invariants {
    clock: SimClock,
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
struct Inner {
    bounds: bound::Bounds,
    committed: committed::Committed,
    states: replicas::Applied,
    replays: replay::Replays,
    logs: logs::Logs,
    entries: applied::AppliedEntries,
    ids: ids::Ids,
    closed: closed::Closed,
    deltas: deltas::Deltas,
    frontiers: frontier::Frontiers,
    watermarks: watermarks::Watermarks,
    stretches: stretches::Stretches,
    merged: clock_merge::Merged,
    visibility: visibility::Visibility,
    folds: folds::Folds,
    /// The hosts with a replica of each range.
    held: BTreeSet<(Arc<str>, RangeId)>,
    /// Ranges whose replicas may be deleted, because they were dropped or have merged.
    dropped: BTreeSet<RangeId>,
    /// The members of each range in the newest configuration that any replica has applied, and its index.
    members: BTreeMap<RangeId, (u64, BTreeSet<NodeId>)>,
    violations: Vec<Violation>,
    /// The number of batches with applied entries that were checked.
    batches_checked: u64,
    /// The number of snapshots installed.
    replacements: u64,
}

impl fmt::Debug for Invariants {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Invariants").finish_non_exhaustive()
    }
}

impl Inner {
    fn applies(&mut self, host: &Arc<str>, range: RangeId, upto: EntryId) -> Vec<Violation> {
        let first = match self.entries.applies(host, range, upto, &self.logs) {
            Ok(first) => first,
            Err(found) => return vec![found],
        };
        let mut found = Vec::new();
        for FirstApplied { range, index, kind } in first {
            let entry = match kind {
                EntryKind::Command(entry) => entry,
                EntryKind::Members(members) => {
                    self.replays.members(range, index, &members);
                    continue;
                }
            };
            self.ids.applied(&entry);
            found.extend(self.folds.applied(range, index, &entry, &self.deltas));
            found.extend(self.replays.applied(range, index, &entry));
            if self.replays.has_ignored(range, &entry) {
                self.entries.forget_commit_ts(range, entry.commit_ts);
            }
            found.extend(self.closed.applied(range, index, entry.commit_ts));
        }
        found
    }

    /// A host is about to replace two frozen replicas with that of their merged range, if the batch deletes the left one.
    fn merges(&mut self, host: &Arc<str>, store: &dyn View, batch: &Batch) -> Option<Violation> {
        let (into, _) =
            applied_rows(batch).find(|(range, _)| meta_in_store(store, *range).is_none())?;
        let deleted = batch.iter().filter_map(|write| match write {
            Write::Delete { column: Column::Node, key: row } => key::node::decode_replica(row),
            _ => None,
        });
        let mut freezes = deleted.filter_map(|range| meta_in_store(store, range)?.freeze());
        let freeze = freezes.find(|freeze| freeze.into == into)?;
        for half in [freeze.left, freeze.right] {
            self.dropped.insert(half);
            self.deltas.deletes(host, half);
            self.closed.merged(half, into);
        }
        self.replays.merged(&freeze, batch)
    }

    /// Starts to replay a range from this store, if no other store has applied more of it.
    fn follow(&mut self, range: RangeId, from: Option<u64>, store: &dyn View) {
        let Some(from) = from.filter(|_| !self.replays.follows(range)) else { return };
        if self.entries.of(range).last().is_none_or(|(index, _)| index <= from) {
            self.replays.follow(range, from, store);
        }
    }

    /// INV-10: no key is in two bases of one store.
    fn overlap(&self, host: &str, meta: &RangeMeta) -> Option<Violation> {
        let other = self.deltas.disk(host)?.overlap(meta)?;
        Some(Check::Replicas.found(format!("the bases of {} and {other} share keys", meta.id)))
    }

    /// INV-11: the ranges whose replicas a host may delete, because they were dropped or the committed
    /// configuration excludes it. [`folds`] checks that its local writes are in the log.
    fn deletable(&self, host: &str) -> BTreeSet<RangeId> {
        let node = logs::node_of(host);
        let is_member =
            |members: &BTreeSet<NodeId>| node.is_some_and(|node| members.contains(&node));
        let left = self.members.iter().filter(|(_, (_, members))| !is_member(members));
        self.dropped.iter().copied().chain(left.map(|(range, _)| *range)).collect()
    }

    fn add_violations(&mut self, host: &str, found: Vec<Violation>) {
        let found = found.into_iter();
        self.violations.extend(
            found.map(|Violation { check, message }| check.found(format!("{host}: {message}"))),
        );
    }
}

impl Invariants {
    pub(crate) fn new(clock: SimClock) -> Self {
        Self { clock, inner: Arc::default() }
    }

    /// A host has opened its store.
    pub(crate) fn opened(&self, host: &Arc<str>, store: &dyn View) {
        let mut inner = self.lock();
        inner.bounds.opened(host, store);
        inner.committed.opened(host, store);
        inner.logs.opened(host, store);
        let metas = ranges(store);
        inner.deltas.opened(host, store, &metas);
        inner.watermarks.opened(host);
        inner.visibility.opened(host);
        let applied = metas.into_iter().filter_map(|meta| {
            let row = store.get(Column::Base, &key::local::applied(meta.id)).ok()??;
            Some((meta.id, inspect::applied(&row).ok()?.last?.index))
        });
        inner.entries.opened(host, applied.collect());
    }

    /// A host is about to write.
    pub(crate) fn writes(&self, host: &Arc<str>, store: &dyn View, batch: &Batch) {
        let mut inner = self.lock();
        let inner = &mut *inner;
        inner.bounds.writes(host, batch);
        inner.committed.writes(host, batch);
        let wrong_merge = inner.merges(host, store, batch);
        let mut deletable = inner.deletable(host);
        // The batch that creates a replica deletes the damaged one that it replaces.
        deletable.extend(batch.iter().filter_map(|write| match write {
            Write::Put { column: Column::Node, key: row, .. } => key::node::decode_replica(row),
            _ => None,
        }));
        let mut found = inner.logs.writes(host, batch, &inner.entries, &deletable);
        found.extend(wrong_merge);
        for event in inner.deltas.writes(host, batch) {
            found.extend(match event {
                Event::Accepts(delta) => inner.frontiers.accepts(&delta),
                Event::Drops(row) => watermarks::Watermarks::drops(host, row, &inner.deltas),
            });
        }
        for (range, row) in applied_rows(batch) {
            inner.batches_checked += 1;
            let from = inner.entries.by(host, range);
            inner.follow(range, from, store);
            if let Ok(applied) = inspect::applied(row) {
                let (members, at) = applied.members;
                let known = inner.members.entry(range).or_default();
                if at >= known.0 {
                    *known = (at, members.into_iter().map(|replica| replica.node).collect());
                }
                if let Some(upto) = applied.last {
                    found.extend(inner.applies(host, range, upto));
                }
            }
            inner.held.insert((Arc::clone(host), range));
            let before = meta_in_store(store, range);
            let Some(after) = meta_in_batch(batch, range).or_else(|| before.clone()) else {
                continue;
            };
            found.extend(commit_ts::violation(before.as_ref(), &after));
            found.extend(inner.bounds.violation(host, &after));
            found.extend(inner.committed.violation(host, store, row, &after));
            found.extend(fenced::violation(&self.clock, &after));
            found.extend(inner.states.violation(host, row, &after));
            if let (Some(from), Some(before)) = (from, &before) {
                let entries = (from, inner.entries.by(host, range).unwrap_or(from));
                found.extend(inner.folds.folds(entries, before, &after, &inner.deltas));
                found.extend(inner.replays.writes(range, entries, batch));
            }
            inner.deltas.applies(host, &after);
            found.extend(inner.overlap(host, &after));
        }
        found.extend(inner.ids.writes(batch));
        found.extend(inner.folds.writes(batch));
        inner.add_violations(host, found);
    }

    /// A host has installed a snapshot: it must have the same rows as if it had applied the log.
    pub(crate) fn replaced(&self, host: &Arc<str>, before: &dyn View, after: &dyn View) {
        let mut inner = self.lock();
        inner.replacements += 1;
        let mut found = Vec::new();
        for meta in ranges(after) {
            let row = after.get(Column::Base, &key::local::applied(meta.id)).ok().flatten();
            let (before, Some(row)) = (meta_in_store(before, meta.id), row) else { continue };
            inner.committed.replaced(host, meta.id, &row);
            inner.deltas.applies(host, &meta);
            inner.batches_checked += 1;
            if let Ok(Some(upto)) = inspect::applied(&row).map(|applied| applied.last) {
                found.extend(inner.entries.installed(host, meta.id, upto));
                found.extend(inner.replays.installed(meta.id, upto.index, after));
            }
            found.extend(commit_ts::violation(before.as_ref(), &meta));
            found.extend(inner.bounds.violation(host, &meta));
            found.extend(inner.states.violation(host, &row, &meta));
            found.extend(inner.overlap(host, &meta));
        }
        inner.add_violations(host, found);
    }

    /// A read receipt claims that every entry with a commit timestamp below `time` is at or before `index`.
    pub(crate) fn on_receipt(&self, client: &str, range: RangeId, index: u64, time: Timestamp) {
        let mut inner = self.lock();
        let found = inner.closed.on_receipt(range, index, time);
        inner.add_violations(client, found.into_iter().collect());
    }

    /// A write with this version was acknowledged to a session that had observed no timestamp above `seen`.
    pub(crate) fn wrote(&self, client: &str, seen: Timestamp, version: &WriteTime) {
        let found = clock_merge::wrote(seen, version.time);
        self.lock().add_violations(client, found.into_iter().collect());
    }

    /// A write with this version was acknowledged to a client.
    pub(crate) fn acknowledged(&self, client: &str, version: &WriteTime) {
        let mut inner = self.lock();
        let found = inner.ids.acknowledged(version);
        let found = found.or_else(|| frontier::Frontiers::acknowledged(version, &inner.deltas));
        inner.add_violations(client, found.into_iter().collect());
    }

    /// Checks a host's watermarks at the end of a step. Collects them only once the run has a local write.
    pub(crate) fn check_watermarks(
        &self,
        host: &Arc<str>,
        collect: impl FnOnce() -> Option<LocalWatermarks>,
    ) {
        let mut inner = self.lock();
        let inner = &mut *inner;
        if inner.deltas.is_empty() {
            return;
        }
        let Some(marks) = &collect() else { return };
        let deltas = &inner.deltas;
        let node = logs::node_of(host);
        let mut found = Vec::new();
        found.extend(node.and_then(|node| inner.frontiers.on_report(node, marks.durable, deltas)));
        found.extend(inner.watermarks.check_watermarks(host, &marks.held, deltas));
        let last_commit_ts = |range, up_to| inner.entries.last_commit_ts(range, up_to);
        found.extend(inner.visibility.check_watermarks(host, marks, deltas, last_commit_ts));
        inner.add_violations(host, found);
    }

    /// A host sends a message to another one on that connection.
    pub(crate) fn on_message(
        &self,
        host: &Arc<str>,
        to: &str,
        wire: &ConnectionId,
        message: &Tapped,
    ) {
        let mut inner = self.lock();
        let inner = &mut *inner;
        let mut found = Vec::new();
        let call = (wire, message.call);
        match &message.payload {
            Payload::Pull(pull) => {
                inner.merged.on_request(call, message.clock);
                if let Some(subscription) = inner.stretches.on_request(host, to, call, pull) {
                    let Subscription { origin, ranges } = &subscription;
                    let per_range = pull.ranges.iter().map(|of| (RangeId(of.range_id), of.after));
                    let all = ranges.iter().map(|of| (RangeId(of.range_id), pull.held));
                    for (range, up_to) in all.chain(per_range) {
                        let up_to = Timestamp(up_to);
                        found.extend(watermarks::Watermarks::check_report(
                            host,
                            *origin,
                            range,
                            up_to,
                            &inner.deltas,
                        ));
                    }
                }
            }
            Payload::Stretch(stretch) => {
                found.extend(inner.merged.on_reply(call, message.clock, Timestamp(stretch.to)));
                if let Some(subscription) = inner.stretches.on_reply(call)
                    && stretch.refused.is_empty()
                    && !stretch.unknown
                {
                    if logs::node_of(host) == Some(subscription.origin) {
                        let up_to = Timestamp(stretch.to);
                        found.extend(inner.frontiers.on_report(
                            subscription.origin,
                            up_to,
                            &inner.deltas,
                        ));
                    }
                    found.extend(stretches::violation(&subscription, stretch, &inner.deltas));
                }
            }
        }
        inner.add_violations(host, found);
    }

    /// The number of elections seen, and of receipts checked for INV-4.
    pub(crate) fn elections_and_receipts(&self) -> (u64, u64) {
        let inner = self.lock();
        (inner.logs.elections(), inner.closed.receipts())
    }

    /// The local writes that won a register when they were folded: version, key, content, and the entry's commit
    /// timestamp.
    pub(crate) fn winners(&self) -> Vec<(WriteTime, Key, Content, CommitTimestamp)> {
        let inner = self.lock();
        // Rows have only the final value after an entry. The replay also has values that the same entry
        // overwrote.
        let seen = inner.folds.winners();
        let seen = seen.map(|(time, key, content, at)| (*time, key.clone(), content.clone(), at));
        let mut winners = BTreeMap::new();
        for (time, key, content, at) in inner.replays.winners().chain(seen) {
            let first = winners.entry(time).or_insert((key, content, at));
            first.2 = first.2.min(at);
        }
        let winners =
            winners.into_iter().map(|(time, (key, content, at))| (time, key, content, at));
        let mut winners: Vec<_> = winners.collect();
        // Within an entry, local writes of one key are in the order of their versions: each was replaced by the next.
        winners.sort_by_key(|(time, .., at)| (*at, *time));
        winners
    }

    /// The history of a keyspace's keys in the applied logs.
    pub(crate) fn history(&self, keyspace: KeyspaceId) -> KeyHistory {
        self.lock().replays.history(keyspace)
    }

    /// A host has synced.
    pub(crate) fn synced(&self, host: &Arc<str>) {
        let mut inner = self.lock();
        inner.bounds.synced(host);
        inner.committed.synced(host);
        inner.deltas.synced(host);
    }

    /// The keyspace of a range is being dropped.
    pub(crate) fn dropped(&self, range: RangeId) {
        self.lock().dropped.insert(range);
    }

    /// Finds a replica that is missing from these stores, although no disk has lost synced data.
    pub(crate) fn lost_replica(&self, stores: &[(Arc<str>, &dyn View)]) -> Option<Violation> {
        let inner = self.lock();
        stores.iter().find_map(|(host, store)| {
            let deletable = inner.deletable(host);
            let of_host = inner.held.iter().filter(|(holder, _)| holder == host);
            let lost = of_host
                .map(|(_, range)| *range)
                .filter(|range| !deletable.contains(range))
                .find(|range| meta_in_store(*store, *range).is_none())?;
            Some(Check::ReplicasEqual.found(format!("{host} has lost its replica of {lost}")))
        })
    }

    /// The first violation, if there is one.
    pub(crate) fn violation(&self) -> Option<Violation> {
        self.lock().violations.first().cloned()
    }

    /// The number of batches with applied entries that were checked.
    pub(crate) fn batches_checked(&self) -> u64 {
        self.lock().batches_checked
    }

    /// The number of snapshots installed.
    pub(crate) fn replacements(&self) -> u64 {
        self.lock().replacements
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("no thread panics while holding the invariants")
    }
}

/// The rows of a batch with the applied position of a range.
fn applied_rows(batch: &Batch) -> impl Iterator<Item = (RangeId, &[u8])> {
    batch.iter().filter_map(|write| match write {
        Write::Put { column: Column::Base, key, value } => {
            // keyspace 0 (u32), range (u64), kind (u8): see the table of keys in `latitude_storage::key`.
            let range = u64::from_be_bytes(key.get(4..12)?.try_into().ok()?);
            let range = RangeId(range);
            (**key == key::local::applied(range)[..]).then_some((range, &**value))
        }
        _ => None,
    })
}

fn meta_in_batch(batch: &Batch, range: RangeId) -> Option<RangeMeta> {
    let meta_key = key::local::meta(range);
    batch.iter().rev().find_map(|write| match write {
        Write::Put { column: Column::Base, key, value } if **key == meta_key[..] => {
            RangeMeta::decode(value).ok()
        }
        _ => None,
    })
}

fn meta_in_store(store: &dyn View, range: RangeId) -> Option<RangeMeta> {
    let row = store.get(Column::Base, &key::local::meta(range)).ok()??;
    RangeMeta::decode(&row).ok()
}
