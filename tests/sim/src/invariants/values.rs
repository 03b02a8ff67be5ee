//! Compares each key with a model of its type (contract 1.4). The model uses the type's definition, not its
//! merge function.
//!
//! | type | after every entry |
//! | --- | --- |
//! | register | the content of the write with the highest timestamp in the log |
//! | counter | the sum of the adds since the last reset or delete, each id once; replies report this sum |
//! | set, map, flag, siblings | the adds that no later log write removed and no copy of a write lists as removed |
//!
//! A local write is in the log once its origin is folded past it. This checks INV-8 by its effects: a write
//! that counts twice, is omitted or reappears is detected at the entry that causes it.
//!
//! [`expiring`] adds the key's expiry, and predicts the results of locks and of the conditions of transactions.
//! [`lives`] adds the content that an expiry has hidden.

mod expiring;
mod lives;
mod steps;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use expiring::{Expiring, LogWrite};
use latitude_range::{
    Applied, Body, Content, Delta, Entry, Expire, Op, Operation, OriginState, RangeMeta,
    SegmentDelta, TransactionWrite, ValueRow, ValueType, Write, WriteResult,
};
use latitude_storage::key;
use latitude_types::{CommitTimestamp, Key, OperationId, Timestamp, WriteTime};

use crate::violation::{Check, Violation};

/// The expected content of each key of a range, by its row.
#[derive(Default)]
pub(crate) struct Values {
    keys: BTreeMap<Vec<u8>, Expiring>,
    /// The yes votes of the open transactions.
    votes: BTreeMap<OperationId, CommitTimestamp>,
    /// Those whose record knows of a dropped keyspace.
    with_dropped: BTreeSet<OperationId>,
    /// The rows that the current entry may have changed.
    touched: BTreeSet<Vec<u8>>,
    /// The local writes that won a register when they were folded, including those that the same entry
    /// replaced at once.
    winners: Vec<(WriteTime, Key, Content, CommitTimestamp)>,
    /// Whether the range had writes before the replay started.
    unknown: bool,
}

/// The expected content of a key.
enum Model {
    Register(Option<(WriteTime, Option<Bytes>)>),
    /// The ids that were counted or cancelled, and the sum if the key exists.
    Counter(BTreeSet<OperationId>, Option<i128>),
    Live(Elements),
    /// There was a write that is not modelled here.
    Unknown,
}

#[derive(Default)]
struct Elements {
    /// Each with its name and value.
    live: BTreeMap<OperationId, (Bytes, Bytes)>,
    ended: BTreeSet<OperationId>,
    /// A delete that lists elements removes only those.
    are_siblings: bool,
}

impl Model {
    fn of(value_type: ValueType) -> Self {
        match value_type {
            ValueType::Register => Self::Register(None),
            ValueType::Counter => Self::Counter(BTreeSet::new(), None),
            ValueType::Set | ValueType::Siblings | ValueType::Map | ValueType::Flag => {
                let are_siblings = value_type == ValueType::Siblings;
                Self::Live(Elements { are_siblings, ..Elements::default() })
            }
        }
    }

    /// Folds a local write, of which another copy may have been folded before.
    fn fold(&mut self, delta: &Delta) {
        self.write(&delta.id, delta.time(), &delta.op, &delta.removed_ids);
    }

    /// Applies a log write that takes effect.
    fn log(&mut self, operation: &LogWrite<'_>) {
        if let Self::Live(elements) = &mut *self {
            match operation.op {
                Op::SetAdd { element: name }
                | Op::SetRemove { element: name }
                | Op::MapPut { field: name, .. }
                | Op::MapRemove { field: name } => elements.end(|_, (other, _)| other == name),
                Op::Edit(edit) => {
                    elements.end(|_, (other, _)| edit.names().any(|name| name == other))
                }
                Op::Enable | Op::Disable => elements.end(|_, _| true),
                Op::Delete if elements.are_siblings && !operation.removed_ids.is_empty() => {}
                Op::Delete => elements.end(|_, _| true),
                _ => {}
            }
        }
        self.write(operation.id, operation.at, operation.op, operation.removed_ids);
    }

    fn write(&mut self, id: &OperationId, time: WriteTime, op: &Op, removed_ids: &[OperationId]) {
        match (&mut *self, op) {
            (Self::Register(best), Op::Put { .. } | Op::Delete | Op::CompareAndSet { .. }) => {
                let left = match op {
                    Op::Put { value } => Some(value.clone()),
                    Op::CompareAndSet { new_value, .. } => new_value.clone(),
                    _ => None,
                };
                if best.as_ref().is_none_or(|(best, _)| *best < time) {
                    *best = Some((time, left));
                }
            }
            (Self::Counter(counted, sum), Op::Add { amount } | Op::AddWithin { amount, .. }) => {
                if counted.insert(*id) {
                    *sum = Some(sum.unwrap_or_default() + i128::from(*amount));
                }
            }
            (Self::Counter(ended, sum), Op::Reset | Op::Delete) => {
                ended.extend(removed_ids);
                *sum = matches!(op, Op::Reset).then_some(0);
            }
            (_, Op::Touch(_)) => *self = Self::Unknown,
            (Self::Live(elements), Op::Edit(edit)) => {
                let parts = edit.parts(*id);
                elements
                    .live
                    .extend(parts.map(|(id, name, value)| (id, (name.clone(), value.clone()))));
                elements.ended.extend(removed_ids);
                elements.end(|_, _| false);
            }
            (Self::Live(elements), op) => {
                elements.ended.extend(removed_ids);
                elements.end(|_, _| false);
                let none = Bytes::new;
                let added = match op {
                    Op::SetAdd { element } => Some((element.clone(), none())),
                    Op::MapPut { field, value } => Some((field.clone(), value.clone())),
                    Op::Put { value } => Some((none(), value.clone())),
                    Op::Enable => Some((none(), none())),
                    _ => None,
                };
                if let Some(added) = added.filter(|_| !elements.ended.contains(id)) {
                    elements.live.insert(*id, added);
                }
            }
            _ => *self = Self::Unknown,
        }
    }

    /// Whether a row has this content.
    fn is(&self, row: Option<&ValueRow>, now: CommitTimestamp) -> bool {
        let content = row.map(|row| &row.content);
        match self {
            Self::Unknown | Self::Register(None) => true,
            // A tombstone may be dropped once no copy of an earlier write can arrive.
            Self::Register(Some((time, None))) if row.is_none() => {
                now.time > time.time.plus_ms(TOMBSTONE_LIFETIME_MS)
            }
            Self::Register(Some((time, left))) => {
                let expected = left.clone().map_or(Content::Deleted, Content::Plain);
                row.is_some_and(|row| row.version == *time && row.content == expected)
            }
            Self::Counter(_, Some(sum)) => content == Some(&Content::Counter(*sum)),
            Self::Counter(_, None) => matches!(content, None | Some(Content::Deleted)),
            Self::Live(Elements { live, .. }) => match content {
                Some(Content::Live(elements)) => {
                    elements.len() == live.len()
                        && elements.iter().all(|e| {
                            live.get(&e.id).is_some_and(|l| (&l.0, &l.1) == (&e.name, &e.value))
                        })
                }
                Some(Content::Deleted) | None => live.is_empty(),
                Some(_) => false,
            },
        }
    }

    /// The integer in a register that has accepted an add.
    fn integer(&self) -> i64 {
        let Self::Register(Some((_, Some(value)))) = self else { return 0 };
        String::from_utf8_lossy(value).parse().expect("an add was accepted for an integer")
    }

    /// Whether the reply to the last operation matches this content. An entry without a sum limit clamps its sum.
    fn matches_reply(&self, done: &WriteResult) -> bool {
        match (self, done) {
            (
                Self::Counter(_, sum),
                WriteResult::Added { sum: returned, .. }
                | WriteResult::OutOfBounds { found: returned },
            ) => *returned == latitude_range::saturated(sum.unwrap_or_default()),
            (
                Self::Register(_),
                WriteResult::Added { sum, .. } | WriteResult::OutOfBounds { found: sum },
            ) => *sum == self.integer(),
            _ => true,
        }
    }

    fn describe(&self) -> String {
        match self {
            Self::Unknown | Self::Register(None) => "anything".into(),
            Self::Register(Some((time, left))) => format!("{left:?}, written at {time}"),
            Self::Counter(counted, sum) => format!("{sum:?}, after {} adds", counted.len()),
            Self::Live(Elements { live, .. }) => format!("{live:?}"),
        }
    }
}

impl Elements {
    /// Removes the elements that match `which`, and those that were removed before they arrived.
    fn end(&mut self, which: impl Fn(&OperationId, &(Bytes, Bytes)) -> bool) {
        let Self { live, ended, .. } = self;
        live.retain(|id, element| {
            if which(id, element) {
                ended.insert(*id);
            }
            !ended.contains(id)
        });
    }
}

/// A tombstone is kept at least this long.
const TOMBSTONE_LIFETIME_MS: u64 = latitude_types::OPERATION_ID_LIFETIME.as_millis() as u64;

impl Values {
    /// Removes and returns the models of a child's keys.
    pub(crate) fn split_off(&mut self, child: &RangeMeta) -> Self {
        let keys = self.keys.split_off(&key::base::value_span(child.keyspace, &child.span).start);
        let (votes, with_dropped) = (self.votes.clone(), self.with_dropped.clone());
        Self { keys, votes, with_dropped, unknown: self.unknown, ..Self::default() }
    }

    /// Removes the models of two halves, and returns those of their merged range. Neither has an open transaction.
    pub(crate) fn join(&mut self, right: &mut Self) -> Self {
        let mut keys = std::mem::take(&mut self.keys);
        keys.append(&mut right.keys);
        Self { keys, unknown: self.unknown || right.unknown, ..Self::default() }
    }

    /// Records that the range had earlier writes, which the model has not seen.
    pub(crate) fn mark_unknown(&mut self) {
        self.unknown = true;
    }

    /// The local writes that won a register when they were folded: version, key, content, and the entry's commit
    /// timestamp.
    pub(crate) fn winners(
        &self,
    ) -> impl Iterator<Item = (WriteTime, Key, Content, CommitTimestamp)> {
        self.winners.iter().cloned()
    }

    /// Checks an entry that was applied with these replies and changed the range's metadata from `before` to
    /// `after`.
    pub(crate) fn applied(
        &mut self,
        entry: &Entry,
        before: &RangeMeta,
        after: &RangeMeta,
        applied: &Applied,
        row: impl Fn(&[u8]) -> Option<Bytes>,
    ) -> Option<Violation> {
        if self.unknown {
            return None;
        }
        match &entry.body {
            Body::Write(write) => {
                self.fold(write, entry.commit_ts, before, after);
                let answered = write.operations.iter().zip(&applied.replies).zip(0..);
                for ((operation, reply), ordinal) in answered {
                    let done = reply.result.as_ref().ok().filter(|_| !reply.duplicate);
                    let at = WriteTime::of_log_write(entry.commit_ts, ordinal);
                    if let Some(done) = done.filter(|done| !self.log(operation, at, done, after)) {
                        return Some(Check::Answers.found(format!(
                            "{:?} in entry {} of {} returns {done:?}, but the model has {}",
                            operation.op,
                            entry.commit_ts,
                            after.id,
                            self.key(&operation.key, after).describe()
                        )));
                    }
                }
            }
            // An entry with a stale commit timestamp has no effect.
            Body::Expire(expire) if before.last_commit_ts < after.last_commit_ts => {
                self.expire(expire, after);
            }
            Body::RaiseRules(_) if after.rules.has_lives => {
                self.keys.values_mut().for_each(Expiring::begin_lives);
            }
            _ => {}
        }
        std::mem::take(&mut self.touched).iter().find_map(|name| {
            let found = row(name).and_then(|row| ValueRow::decode(&row).ok());
            let model = self.keys.get(name)?;
            (!model.is(found.as_ref(), entry.commit_ts)).then(|| {
                Check::Ids.found(format!(
                    "after entry {} of {} the row {} has {:?}, but the model has {}",
                    entry.commit_ts,
                    after.id,
                    name.escape_ascii(),
                    found.map(|row| (row.expires(), row.commit_ts, row.content)),
                    model.describe()
                ))
            })
        })
    }

    /// The model of a key. Its row is checked after the current entry.
    fn key(&mut self, key: &Key, meta: &RangeMeta) -> &mut Expiring {
        let row = key::base::value_key(meta.keyspace, key);
        self.touched.insert(row.clone());
        self.keys.entry(row).or_insert_with(|| {
            let mut key = Expiring::of(meta.value_type);
            if meta.rules.has_lives {
                key.begin_lives();
            }
            key
        })
    }

    /// Folds the deltas that an entry's origins have advanced past.
    fn fold(&mut self, write: &Write, at: CommitTimestamp, before: &RangeMeta, after: &RangeMeta) {
        let folded = |meta: &RangeMeta, node| {
            let origin = meta.origins.iter().find(|origin| origin.node == node);
            origin.map(|origin| origin.folded).unwrap_or_default()
        };
        let mut origin_timestamps = BTreeSet::new();
        let carried = write.segments.iter().flat_map(|segment| &segment.deltas);
        for carried in carried {
            let SegmentDelta::Whole(bytes) = carried else { continue };
            let Ok(delta) = Delta::decode(bytes) else { continue };
            let (from, to) = (folded(before, delta.origin), folded(after, delta.origin));
            let is_new = from < delta.origin_ts
                && delta.origin_ts <= to
                && before.span.contains(delta.key.as_bytes());
            if !is_new || !origin_timestamps.insert((delta.origin, delta.origin_ts)) {
                continue;
            }
            if let Some(decision) = delta.decision() {
                self.fold_decision(&delta, decision.version);
            } else if let Some(left) =
                self.key(&delta.key, after).fold(&delta, at.time, after.rules.version)
            {
                let content = left.map_or(Content::Deleted, Content::Plain);
                self.winners.push((delta.time(), delta.key, content, at));
            }
        }
    }

    /// Applies an operation whose result is `done`. Returns whether the model has the same result.
    fn log(&mut self, of: &Operation, at: WriteTime, done: &WriteResult, meta: &RangeMeta) -> bool {
        let Operation { id, key, op, removed_ids, .. } = of;
        if let Ok(Some(step)) = of.step() {
            return self.step(id, step, at.time, done, meta);
        }
        let Some(transaction) = of.transaction().ok().flatten() else {
            let write = LogWrite { id, at, op, removed_ids, ttl_ms: of.ttl_ms() };
            return self.key(key, meta).log(&write, done);
        };
        // A transaction that fails must leave its keys as they are.
        transaction.keys().for_each(|key| _ = self.key(key, meta));
        let mut conditions = transaction.conditions.iter();
        let failed =
            conditions.position(|of| !self.key(&of.key, meta).holds(&of.expected, at.time));
        if let Some(condition) = failed {
            return *done == WriteResult::Failed { condition: condition as u32 };
        }
        let overflown = match *done {
            WriteResult::Overflow { write } | WriteResult::NotInteger { write } => Some(write),
            _ => None,
        };
        self.check_writes(
            &transaction.writes,
            overflown.map(|write| write as usize),
            at.time,
            meta,
        );
        if let Some(write) = overflown {
            return matches!(transaction.writes[write as usize].op, Op::Add { .. } | Op::Update(_));
        }
        for part in &transaction.writes {
            self.key(&part.key, meta).write(&steps::log_write(id, at, part));
        }
        matches!(done, WriteResult::Written { version } | WriteResult::Edited { version, .. } if *version == at)
    }

    /// The check of a write expires its key, unless it is a plain write to a register. It ends at the write that has `failed`.
    fn check_writes(
        &mut self,
        writes: &[TransactionWrite],
        failed: Option<usize>,
        now: Timestamp,
        meta: &RangeMeta,
    ) {
        let checked = writes.iter().take(failed.map_or(usize::MAX, |index| index + 1));
        let is_register = meta.value_type == ValueType::Register;
        for write in checked.filter(|write| !is_register || matches!(write.op, Op::Update(_))) {
            self.key(&write.key, meta).expire_if_due(now);
        }
    }

    /// Removes the keys that are due. Without lives, other types than registers wait until every origin is folded that far.
    fn expire(&mut self, expire: &Expire, meta: &RangeMeta) {
        let now = meta.last_commit_ts.time;
        let waits = meta.value_type != ValueType::Register && !meta.rules.has_lives;
        let origins =
            meta.origins.iter().filter(|origin| waits && origin.state != OriginState::Sealed);
        let origins = origins.filter(|origin| !expire.replaced.contains(&origin.node));
        let due = origins.map(|origin| origin.folded).fold(now, Timestamp::min);
        for key in expire.keys.iter().filter(|key| meta.span.contains(key.as_bytes())) {
            let key = self.key(key, meta);
            key.expire(due, now);
            if let Some(lives) = key.lives.as_mut().filter(|_| !expire.replaced.is_empty()) {
                lives.doubt(now);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use latitude_range::Element;

    use super::super::deltas::tests::delta;
    use super::*;

    fn row(content: Content, version: WriteTime) -> ValueRow {
        let (commit_ts, deps) = (CommitTimestamp::ZERO, latitude_types::Dependencies::default());
        ValueRow { commit_ts, ordinal: 0, version, content, extensions: vec![], deps }
    }

    fn is(model: &Model, content: Content, version: WriteTime) -> bool {
        model.is(Some(&row(content, version)), CommitTimestamp::ZERO)
    }

    #[test]
    fn a_register_has_the_write_with_the_highest_timestamp() {
        let mut model = Model::of(ValueType::Register);
        let (old, new) = (delta(1, 10), delta(1, 20));
        model.fold(&new);
        model.fold(&old);
        let value = Content::Plain(Bytes::from_static(b"v"));
        assert!(is(&model, value.clone(), new.time()));
        assert!(!is(&model, value.clone(), old.time()));
        let mut deletes = delta(1, 30);
        deletes.op = Op::Delete;
        model.fold(&deletes);
        assert!(is(&model, Content::Deleted, deletes.time()));
        assert!(!model.is(None, CommitTimestamp::ZERO), "the tombstone was dropped too early");
        assert!(!is(&model, value, new.time()));
    }

    #[test]
    fn a_register_expires_on_time_and_its_tombstone_is_a_change_with_the_old_version() {
        let ttl = latitude_range::Extension::ttl(std::time::Duration::from_millis(5));
        let put = Delta { extensions: vec![ttl], ..delta(1, 10) };
        let (folded, expires) = (Timestamp(20), put.id.birth.plus_ms(5));
        let is = |model: &Expiring, content, time, expires: Option<Timestamp>| {
            let commit_ts = CommitTimestamp { time, ..CommitTimestamp::ZERO };
            let extensions = expires.map(latitude_range::Extension::expiry).into_iter().collect();
            model.is(
                Some(&ValueRow { commit_ts, extensions, ..row(content, put.time()) }),
                commit_ts,
            )
        };
        let value = || Content::Plain(Bytes::from_static(b"v"));
        let mut model = Expiring::of(ValueType::Register);
        model.fold(&put, folded, latitude_range::NEWEST_RULES);
        model.expire(folded.next(), folded.next());
        assert!(is(&model, value(), folded, Some(expires)) && !is(&model, value(), folded, None));
        model.expire(expires, expires);
        assert!(is(&model, Content::Deleted, expires, None));
        assert!(!is(&model, Content::Deleted, folded, None), "the expiry is no change");
    }

    #[test]
    fn a_counter_counts_each_id_once() {
        let mut model = Model::of(ValueType::Counter);
        let mut add = delta(1, 10);
        add.op = Op::Add { amount: 3 };
        model.fold(&add);
        // A retry of the same write at another node.
        model.fold(&Delta { origin: latitude_types::NodeId(2), ..add.clone() });
        assert!(is(&model, Content::Counter(3), add.time()));
        assert!(!is(&model, Content::Counter(6), add.time()));
        let added = |sum| WriteResult::Added { version: add.time(), sum };
        assert!(model.matches_reply(&added(3)) && !model.matches_reply(&added(4)));
        assert!(!model.matches_reply(&WriteResult::OutOfBounds { found: 2 }));
        let late = delta(1, 20);
        let reset = |op| Delta { op, removed_ids: vec![late.id], ..delta(2, 30) };
        model.fold(&reset(Op::Reset));
        assert!(is(&model, Content::Counter(0), add.time()));
        model.fold(&Delta { op: Op::Add { amount: 5 }, ..late.clone() });
        assert!(
            is(&model, Content::Counter(0), add.time()),
            "the add was cancelled before it arrived"
        );
        model.fold(&reset(Op::Delete));
        assert!(is(&model, Content::Deleted, add.time()) && model.is(None, CommitTimestamp::ZERO));
    }

    #[test]
    fn a_set_has_the_adds_that_no_copy_of_a_remove_lists() {
        let element = |id: &Delta| {
            let name = Bytes::from_static(b"e");
            Content::Live(vec![Element { id: id.id, logged: None, name, value: Bytes::new() }])
        };
        let add =
            |at| Delta { op: Op::SetAdd { element: Bytes::from_static(b"e") }, ..delta(1, at) };
        let (a, b) = (add(10), add(20));
        let remove = |removed_ids: &[&Delta]| Delta {
            op: Op::SetRemove { element: Bytes::from_static(b"e") },
            removed_ids: removed_ids.iter().map(|delta| delta.id).collect(),
            ..delta(2, 30)
        };
        let mut model = Model::of(ValueType::Set);
        model.fold(&remove(&[&a]));
        model.fold(&a);
        assert!(model.is(None, CommitTimestamp::ZERO), "it was removed before it came");
        model.fold(&b);
        assert!(is(&model, element(&b), b.time()));
        model.fold(&remove(&[&a, &b]));
        assert!(is(&model, Content::Deleted, b.time()) && !is(&model, element(&b), b.time()));
    }
}
