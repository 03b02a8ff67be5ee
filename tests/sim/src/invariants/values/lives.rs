//! Adds lives to the model of a key that is no register: it has what was written since it last expired.
//!
//! The model forgets no life. It makes no prediction where the result depends on the moment at which a range drops one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use latitude_range::Op;
use latitude_types::{OperationId, Timestamp};

use super::Model;

/// A range may drop all hidden lives but this many.
const KEPT: usize = 16;

struct Life {
    start: Timestamp,
    end: Option<Timestamp>,
    sum: Option<i128>,
    ids: BTreeSet<OperationId>,
}

impl Life {
    fn has_ended(&self, now: Timestamp) -> bool {
        self.end.is_some_and(|end| end <= now)
    }
}

/// The facts of a write that decide its life.
pub(super) struct Timed<'a> {
    pub(super) op: &'a Op,
    pub(super) time: Timestamp,
    pub(super) ttl_ms: Option<u64>,
    pub(super) is_latest: bool,
    /// Whether no copy of it was folded before.
    pub(super) is_first: bool,
    /// The origin timestamp of a local write.
    pub(super) accepted: Option<Timestamp>,
}

/// The lives with content, in order.
#[derive(Default)]
pub(super) struct Lives {
    all: Vec<Life>,
    elements: BTreeMap<OperationId, (Bytes, Bytes)>,
    /// The lives that end by this time are hidden.
    now: Timestamp,
    latest: Timestamp,
    /// The effect of a late write with an earlier birth is not predicted.
    unsure_before: Timestamp,
}

impl Lives {
    /// Makes the content of a key under the earlier rules its first life.
    pub(super) fn of(model: &Model, end: Option<Timestamp>, latest: Timestamp) -> Self {
        let (sum, elements) = match model {
            Model::Counter(_, sum) => (*sum, BTreeMap::new()),
            Model::Live(of) => (None, of.live.clone()),
            Model::Register(_) | Model::Unknown => (None, BTreeMap::new()),
        };
        let ids = elements.keys().copied().collect();
        let all = vec![Life { start: Timestamp::ZERO, end, sum, ids }];
        let mut lives = Self { all, elements, latest, unsure_before: latest, ..Self::default() };
        lives.forget_empty();
        lives
    }

    /// Hides the lives that end by `now`.
    pub(super) fn end_by(&mut self, now: Timestamp) {
        self.now = self.now.max(now);
    }

    /// Records that the range may have dropped all hidden lives, although an origin has not been folded.
    pub(super) fn doubt(&mut self, now: Timestamp) {
        self.unsure_before = self.unsure_before.max(now);
    }

    /// Lets `apply` write to a model with all elements, or with the sum of the write's life.
    pub(super) fn write(
        &mut self,
        model: &mut Model,
        write: &Timed<'_>,
        apply: impl Fn(&mut Model),
    ) {
        let (time, own_end) = (write.time, write.ttl_ms.map(|ms| write.time.plus_ms(ms)));
        if write.is_first && self.is_unsure(write) {
            *model = Model::Unknown;
        }
        let by_time =
            || self.all.iter().position(|life| life.start <= time && !life.has_ended(time));
        let found = self.shown().filter(|_| write.accepted.is_none()).or_else(by_time);
        match model {
            Model::Counter(_, sum) => *sum = found.and_then(|at| self.all[at].sum),
            Model::Live(of) => of.live = self.elements.clone(),
            Model::Register(_) | Model::Unknown => return,
        }
        apply(model);
        if let Model::Live(of) = model {
            // A second copy of an add has the same id.
            let added = of.live.keys().filter(|id| !self.elements.contains_key(*id));
            let added: Vec<_> = added.copied().collect();
            self.elements = of.live.clone();
            self.all.iter_mut().for_each(|life| life.ids.retain(|id| of.live.contains_key(id)));
            if write.is_first && (found.is_some() || own_end.is_some() || !added.is_empty()) {
                let at = found.unwrap_or_else(|| self.begin(time));
                self.all[at].ids.extend(added);
                self.extend(at, write);
            }
        } else if let (Model::Counter(_, sum), true) = (&*model, write.is_first) {
            if matches!(write.op, Op::Reset | Op::Delete) {
                self.all.iter_mut().for_each(|life| life.sum = None);
            }
            let at = found.unwrap_or_else(|| self.begin(time));
            self.all[at].sum = *sum;
            self.extend(at, write);
        }
        self.latest = self.latest.max(time);
        self.forget_empty();
    }

    /// Gives the model the content that a reader gets, and returns its expiry.
    pub(super) fn show(&self, model: &mut Model) -> Option<Timestamp> {
        let shown = self.shown().map(|at| &self.all[at]);
        match model {
            Model::Counter(_, sum) => *sum = shown.and_then(|life| life.sum),
            Model::Live(of) => {
                of.live = self.elements.clone();
                of.live.retain(|id, _| shown.is_some_and(|life| life.ids.contains(id)));
            }
            Model::Register(_) | Model::Unknown => {}
        }
        shown?.end
    }

    fn is_unsure(&self, write: &Timed<'_>) -> bool {
        let Some(accepted) = write.accepted else { return false };
        let may_be_dropped = |(at, life): (usize, &Life)| {
            !life.has_ended(write.time) && (life.has_ended(accepted) || at + KEPT < self.all.len())
        };
        // A TTL that ends before a later write without one divides a life.
        let reach =
            self.all.iter().filter_map(|life| life.end).filter(|end| *end > write.time).max();
        let reach = reach.max(write.ttl_ms.map(|ms| write.time.plus_ms(ms)));
        let divides = self.all.last().is_some_and(|last| {
            last.end.is_none()
                && write.ttl_ms.is_some()
                && reach.is_some_and(|end| last.start < end && end <= self.latest)
        });
        write.time < self.unsure_before
            || divides
            || self.all.iter().enumerate().any(may_be_dropped)
    }

    fn begin(&mut self, start: Timestamp) -> usize {
        let at = self.all.partition_point(|life| life.start <= start);
        self.all.insert(at, Life { start, end: None, sum: None, ids: BTreeSet::new() });
        at
    }

    /// Sets the end of a life after a write, and joins it with the lives that it then overlaps.
    fn extend(&mut self, at: usize, write: &Timed<'_>) {
        let own_end = write.ttl_ms.map(|ms| write.time.plus_ms(ms));
        let end = self.all[at].end;
        self.all[at].end = if write.is_latest { own_end.or(end) } else { end.max(own_end) };
        if self.all[at].has_ended(write.time) {
            // Only a Finish writes into a life after its end.
            self.doubt(write.time);
        }
        while self.all.get(at + 1).is_some_and(|next| !self.all[at].has_ended(next.start)) {
            let next = self.all.remove(at + 1);
            let life = &mut self.all[at];
            life.end = life.end.max(next.end);
            life.sum = life.sum.into_iter().chain(next.sum).reduce(|one, other| one + other);
            life.ids.extend(next.ids);
        }
    }

    /// A range keeps an empty life only if it has expired, or while it has an earlier one.
    fn forget_empty(&mut self) {
        let has_content = |life: &Life| life.sum.is_some() || !life.ids.is_empty();
        let after_content = self.all.iter().skip_while(|life| !has_content(life));
        let last_end =
            after_content.filter(|life| !has_content(life)).filter_map(|life| life.end).max();
        let emptied = self.all.iter().filter(|life| !has_content(life));
        let expired = emptied.filter_map(|life| life.end).filter(|end| *end <= self.latest).max();
        self.doubt(last_end.max(expired).unwrap_or_default());
        self.all.retain(has_content);
    }

    fn shown(&self) -> Option<usize> {
        self.all.len().checked_sub(1).filter(|last| !self.all[*last].has_ended(self.now))
    }
}
