//! The lives of a key of any type but a register. A key has what was written since it last expired.
//!
//! ```text
//!   writes   a     b                  c          a late refresh, born at r, joins both lives
//!   lives    [─────────r──)           [─────▶
//!              hidden                  shown
//! ```
//!
//! The log ends a life without waiting for any origin. So its content stays in the row, hidden, until no timely
//! refresh can arrive. Elements belong to lives by their times, and a counter keeps a sum for each life.
//!
//! A row's content and expiry are those of the life that it shows. All else is in an extension, so readers, watches
//! and backups need not know of lives. This code decides the effect of log entries, so it is a stored format.

use latitude_crdt::{
    CONTENT_LEN_MAX, Content, Element, Ids, MergeError, Op, Outcome, State, ValueType, Write,
};
use latitude_probe::InjectedBug;
use latitude_types::{Timestamp, WriteTime};
use serde::{Deserialize, Serialize};

use crate::codec::{self, DecodeError};
use crate::extension::{self, Extension};
use crate::result::ApplyError;
use crate::row::{NEVER, ValueRow};

const WHAT: &str = "lives of a key";
/// The most hidden lives in a row.
const HIDDEN_LIVES_MAX: usize = 16;
/// The size of a hidden element in addition to its name and value.
const ELEMENT_LEN: usize = 48;

/// A period in which a key did not expire. The order of its fields is part of the stored format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Life {
    start: Timestamp,
    /// The expiry. `None`: no write has had a TTL, which only the last life allows. It may be [`NEVER`].
    end: Option<Timestamp>,
    /// The sum of a counter that exists.
    sum: Option<i128>,
    /// Whether a write after its end has found content in it. It then keeps its end even if that content is deleted,
    /// so that a late write without a TTL still expires with it.
    has_expired: bool,
}

impl Life {
    fn new(start: Timestamp, end: Option<Timestamp>) -> Self {
        Self { start, end, sum: None, has_expired: false }
    }

    fn set_end(&mut self, end: Option<Timestamp>) {
        self.has_expired &= self.end == end;
        self.end = end;
    }

    fn has_ended(&self, now: Timestamp) -> bool {
        self.end.is_some_and(|end| end <= now)
    }
}

/// The start of the extension. The hidden elements follow it.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Head {
    /// The start of the life that the row shows. Zero if there is none, or if the row is older than these rules.
    shown_since: Timestamp,
    /// The other lives. The first has ended.
    hidden: Vec<Life>,
}

impl Head {
    /// Decodes the head of an extension's body, and returns the remaining bytes.
    pub(crate) fn decode(body: &[u8]) -> Result<(Self, &[u8]), DecodeError> {
        postcard::take_from_bytes(body)
            .map_err(|error| DecodeError::Damaged { what: WHAT, message: error.to_string() })
    }
}

impl ValueRow {
    fn lives_body(&self) -> Option<&[u8]> {
        let found = self.extensions.iter().find(|extension| extension.kind == extension::LIVES);
        found.map(|extension| &extension.body[..])
    }

    /// [`Self::decode`] has checked the head.
    fn hidden_lives(&self) -> Vec<Life> {
        let head = self.lives_body().and_then(|body| Head::decode(body).ok());
        head.map(|(head, _)| head.hidden).unwrap_or_default()
    }

    /// The end of the oldest life that the row keeps hidden.
    pub fn hidden_since(&self) -> Option<Timestamp> {
        self.hidden_lives().first()?.end
    }

    /// The latest expiry at or before `now` of any content that the row still has.
    pub fn last_expiry(&self, now: Timestamp) -> Option<Timestamp> {
        let ends = self.hidden_lives().into_iter().filter_map(|life| life.end);
        ends.chain(self.expires()).filter(|end| *end <= now).max()
    }

    /// The state with the elements of all lives, if some are hidden. A local remove must list those too, or a late
    /// refresh would undo it.
    pub fn state_with_hidden(&self) -> Result<Option<State>, ApplyError> {
        if self.hidden_since().is_none() {
            return Ok(None);
        }
        let Lives { elements, version, .. } = Lives::take(Some(&mut self.clone()))?;
        Ok((!elements.is_empty()).then_some(State { version, content: Content::Live(elements) }))
    }
}

/// All lives of a key.
#[derive(Default)]
pub(crate) struct Lives {
    /// Ascending and disjoint. A life without content stays if it has expired, or may extend an earlier one.
    lives: Vec<Life>,
    /// The elements of all lives, by name and then id.
    elements: Vec<Element>,
    version: Option<WriteTime>,
    /// The lives that end at or before this time are hidden.
    now: Timestamp,
}

impl Lives {
    /// Moves the content out of a row. A due life stays shown until [`Self::end_by`].
    pub(crate) fn take(row: Option<&mut ValueRow>) -> Result<Self, DecodeError> {
        let Some(row) = row else { return Ok(Self::default()) };
        let (head, elements) = match row.lives_body().map(Head::decode).transpose()? {
            Some((head, rest)) => (head, codec::decode_to_end(WHAT, rest)?),
            None => (Head::default(), Vec::new()),
        };
        let version = Some(row.version);
        let mut all = Self { lives: head.hidden, elements, version, now: Timestamp::ZERO };
        let last_hidden =
            (0..all.lives.len()).rfind(|at| all.lives[*at].has_expired || all.has_content(*at));
        all.now = last_hidden.and_then(|at| all.lives[at].end).unwrap_or_default();
        let shown = Life::new(head.shown_since, row.stored_expiry());
        match std::mem::take(&mut row.content) {
            Content::Deleted | Content::Plain(_) => {}
            Content::Counter(sum) => all.lives.push(Life { sum: Some(sum), ..shown }),
            Content::Live(elements) => {
                all.lives.push(shown);
                all.add_elements(elements);
            }
        }
        Ok(all)
    }

    /// Gives a row the content and the expiry of the last life, unless that has ended, and hides all others in it.
    pub(crate) fn into_row(mut self, row: ValueRow) -> ValueRow {
        let shown = self.shown().map(|at| (at, self.lives[at]));
        let content = match shown {
            None => Content::Deleted,
            Some((_, Life { sum: Some(sum), .. })) => Content::Counter(sum),
            Some((0, _)) => Content::Live(std::mem::take(&mut self.elements)),
            Some((_, Life { start, .. })) => {
                let is_shown = |element: &mut Element| element.time().time >= start;
                Content::Live(self.elements.extract_if(.., is_shown).collect())
            }
        };
        let life = shown.and_then(|_| self.lives.pop());
        let mut extensions: Vec<_> =
            life.and_then(|life| life.end).map(Extension::expiry).into_iter().collect();
        if life.is_some() || !self.lives.is_empty() {
            let shown_since = life.map_or(Timestamp::ZERO, |life| life.start);
            let head = Head { shown_since, hidden: self.lives };
            let body = codec::encode_between(&[], &(head, self.elements), 0).into();
            extensions.push(Extension { kind: extension::LIVES, body });
        }
        ValueRow { version: self.version.unwrap_or(row.version), content, extensions, ..row }
    }

    /// Hides the lives that end at or before `now`.
    pub(crate) fn end_by(&mut self, now: Timestamp) {
        self.now = self.now.max(now);
    }

    /// Whether the last life has content that is hidden.
    pub(crate) fn has_expired(&self) -> bool {
        self.shown().is_none()
            && self.lives.len().checked_sub(1).is_some_and(|at| self.has_content(at))
    }

    /// Merges a write into the life that has its time.
    ///
    /// A log write goes into the life that is shown, if there is one. A due life has ended before any log write but
    /// a Finish, which must change the content that its vote has checked.
    pub(crate) fn merge<I: Ids>(
        &mut self,
        value_type: ValueType,
        write: &Write<'_>,
        ttl_ms: Option<u64>,
        ids: &mut I,
    ) -> Result<Outcome, MergeError<I::Error>> {
        let time = write.time().time;
        let own_end = ttl_ms.map(|ttl_ms| time.plus_ms(ttl_ms));
        let is_latest = self.version < Some(write.time());
        let found = write.logged.and_then(|_| self.shown()).or_else(|| self.life_at(time));
        let found = found.or_else(|| self.injected_life());
        self.mark_expired(time);
        let was_empty = found.is_none_or(|at| !self.lives[at].has_expired && !self.has_content(at));
        // The key has expired between this write and the latest one, so the write ends the first part of its life.
        let divided = found.filter(|at| self.outlasts(*at, own_end));
        let joined = found.filter(|_| divided.is_none());

        let sum = joined.and_then(|at| self.lives[at].sum);
        let (outcome, sum) = self.merge_content(value_type, write, sum, ids)?;
        if matches!(outcome, Outcome::Applied { .. }) {
            let at = joined.unwrap_or_else(|| self.begin(time, divided));
            self.lives[at].sum = sum;
            let (end, has_content) = (self.lives[at].end, self.has_content(at));
            self.lives[at].set_end(match own_end {
                Some(_) if is_latest => own_end,
                // An earlier write that is merged late can only extend a life.
                Some(_) => end.max(own_end),
                // A key that was empty had no expiry.
                None if was_empty && has_content => None,
                None => end,
            });
            if has_content || self.lives[at].end.is_some() {
                self.join_overlapping(at);
            }
        }
        self.drop_needless();
        Ok(outcome)
    }

    /// Drops the hidden lives that no write can extend, because every origin is folded up to `folded`. Then drops the
    /// oldest ones that exceed the limits. Returns whether it has dropped any.
    pub(crate) fn drop_hidden(&mut self, folded: Timestamp) -> bool {
        let count = self.lives.len();
        let folded = if InjectedBug::HiddenLifeDroppedEarly.is_on() { self.now } else { folded };
        while let Some(oldest) = self.lives.first()
            && oldest.has_ended(self.now)
            && (oldest.has_ended(folded) || self.exceeds_limits())
        {
            self.lives.remove(0);
            let next = self.lives.first().map_or(Timestamp::MAX, |life| life.start);
            self.elements.retain(|element| element.time().time >= next);
            self.drop_needless();
        }
        self.lives.len() < count
    }

    /// Marks the lives that have ended with content before a write at `time`.
    fn mark_expired(&mut self, time: Timestamp) {
        for at in 0..self.lives.len() {
            if !self.lives[at].has_expired && self.lives[at].has_ended(time) {
                self.lives[at].has_expired = self.has_content(at);
            }
        }
    }

    /// With the bug, a write continues the last life although that has ended.
    fn injected_life(&self) -> Option<usize> {
        self.lives.len().checked_sub(1).filter(|_| InjectedBug::EndedLifeContinued.is_on())
    }

    /// The newest hidden content always stays, because a full key alone has more than the limit.
    fn exceeds_limits(&self) -> bool {
        let hidden = self.shown().unwrap_or(self.lives.len());
        let size = || {
            let elements = self.elements.iter().filter(|element| self.life_of(element) < hidden);
            elements.map(|it| ELEMENT_LEN + it.name.len() + it.value.len()).sum::<usize>()
        };
        hidden > HIDDEN_LIVES_MAX
            || (1..hidden).any(|at| self.has_content(at)) && size() > CONTENT_LEN_MAX
    }

    /// Merges a write into the elements of all lives, or into one sum, and returns the new sum. So a remove, a delete
    /// or a reset also takes hidden content.
    fn merge_content<I: Ids>(
        &mut self,
        value_type: ValueType,
        write: &Write<'_>,
        sum: Option<i128>,
        ids: &mut I,
    ) -> Result<(Outcome, Option<i128>), MergeError<I::Error>> {
        let mut spared = Vec::new();
        if InjectedBug::HiddenContentKept.is_on() {
            let since = self.shown().map_or(Timestamp::MAX, |at| self.lives[at].start);
            spared.extend(self.elements.extract_if(.., |element| element.time().time < since));
        }
        let content = match sum {
            Some(sum) => Content::Counter(sum),
            None if self.elements.is_empty() => Content::Deleted,
            None => Content::Live(std::mem::take(&mut self.elements)),
        };
        let mut state = State { version: self.version, content };
        let outcome = state.merge(value_type, write, ids)?;
        self.version = state.version;
        if matches!(outcome, Outcome::Applied { .. }) && matches!(write.op, Op::Reset | Op::Delete)
        {
            self.lives.iter_mut().for_each(|life| life.sum = None);
        }
        match state.content {
            Content::Counter(sum) => return Ok((outcome, Some(sum))),
            Content::Live(elements) => self.elements = elements,
            Content::Deleted | Content::Plain(_) => {}
        }
        self.add_elements(spared);
        Ok((outcome, None))
    }

    /// Inserts a life that starts at `time`, or in place of the first part of a `divided` one. Returns its index.
    fn begin(&mut self, time: Timestamp, divided: Option<usize>) -> usize {
        let (at, start) = match divided {
            Some(at) => (at, self.lives[at].start),
            None => (self.lives.partition_point(|life| life.start <= time), time),
        };
        self.lives.insert(at, Life::new(start, None));
        if InjectedBug::EarlierLifeDropped.is_on() {
            self.lives.drain(..at);
            self.elements.retain(|element| element.time().time >= start);
            return 0;
        }
        at
    }

    /// Joins a life with the later ones that start before its end.
    fn join_overlapping(&mut self, at: usize) {
        while let Some(&next) = self.lives.get(at + 1)
            && !self.lives[at].has_ended(next.start)
        {
            let life = self.lives[at];
            if let Some(end) = life.end.filter(|_| self.outlasts(at + 1, life.end)) {
                // A sum cannot be divided, so all of it stays.
                self.lives[at + 1].start = end;
                return;
            }
            let sum = life.sum.into_iter().chain(next.sum).reduce(i128::wrapping_add);
            let last = if life.end > next.end { life } else { next };
            self.lives[at] = Life { start: life.start, sum, ..last };
            self.lives.remove(at + 1);
        }
    }

    /// Whether a life has no expiry, and a write at or after `end`. An earlier TTL must not remove that write.
    fn outlasts(&self, at: usize, end: Option<Timestamp>) -> bool {
        self.lives[at].end.is_none()
            && end.zip(self.version).is_some_and(|(end, latest)| end <= latest.time)
    }

    /// Drops the lives without content that have no effect on a late write.
    fn drop_needless(&mut self) {
        let mut at = 0;
        while let Some(life) = self.lives.get(at) {
            let may_extend = at > 0 && life.end.is_some_and(|end| end != NEVER);
            if may_extend || life.has_expired || self.has_content(at) {
                at += 1;
            } else {
                self.lives.remove(at);
            }
        }
    }

    fn add_elements(&mut self, elements: Vec<Element>) {
        if self.elements.is_empty() {
            self.elements = elements;
        } else if !elements.is_empty() {
            self.elements.extend(elements);
            self.elements.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
        }
    }

    /// The last life, if it has content and has not ended.
    fn shown(&self) -> Option<usize> {
        let last = self.lives.len().checked_sub(1)?;
        (!self.lives[last].has_ended(self.now) && self.has_content(last)).then_some(last)
    }

    fn life_at(&self, time: Timestamp) -> Option<usize> {
        self.lives.iter().position(|life| life.start <= time && !life.has_ended(time))
    }

    fn life_of(&self, element: &Element) -> usize {
        let time = element.time().time;
        self.lives.partition_point(|life| life.start <= time).saturating_sub(1)
    }

    fn has_content(&self, at: usize) -> bool {
        self.lives[at].sum.is_some() || self.elements.iter().any(|it| self.life_of(it) == at)
    }
}
