//! Checks the events that watchers of registers received, against the writes and against the base.
//!
//! | rule | levels |
//! | --- | --- |
//! | Every event comes from a write. | all |
//! | A key's version never goes back. | all but eventual |
//! | No event comes twice, except after a reset. | strict, sequential |
//! | An event skips no acknowledged log write, unless it is merged or follows a reset. | strict, sequential |
//! | A watcher of every change gets no reset and no merged event. Each old value is that of the event before. | strict, sequential |
//! | After a barrier, the watcher has every log write that was acknowledged before it, or a newer state. | all |
//! | The watcher's state equals the base wherever the caller compares them. | all |

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::history::Version;
use crate::problem::{exercised, violation};
use crate::{Level, Problem};

/// A put or a delete that was acknowledged, or whose outcome is unknown.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Write {
    /// The key.
    pub key: String,
    /// A value that no other put of this key has. `None` for a delete.
    pub value: Option<i64>,
    /// Whether the put has a TTL.
    pub expires: bool,
    /// The level.
    pub level: Level,
    /// `None`: the outcome is unknown.
    pub version: Option<Version>,
    /// When the client first sent the request.
    pub start: Duration,
    /// When the reply or the error arrived.
    pub end: Duration,
}

/// The keys from `start` to `end`. The default is all keys.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Span {
    /// Inclusive.
    pub start: String,
    /// Exclusive. `None`: no upper bound.
    pub end: Option<String>,
}

impl Span {
    /// Whether the span has this key.
    pub fn contains(&self, key: &str) -> bool {
        self.start.as_str() <= key && self.end.as_deref().is_none_or(|end| key < end)
    }
}

/// A watch, including its continuations from a position.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Watcher {
    /// Identifies the watcher in violations.
    pub name: String,
    /// The level.
    pub level: Level,
    /// The watched keys.
    pub span: Span,
    /// Whether it requested the initial content.
    pub initial: bool,
    /// Whether it requested every change, in a keyspace that keeps them for the whole run.
    #[serde(default)]
    pub every_change: bool,
    /// When the watch was established. With `initial`: when that content was complete.
    pub since: Duration,
    /// In the order in which they happened.
    pub steps: Vec<Step>,
}

/// One observation of a watcher.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Step {
    /// It received the new state of a key.
    Event(Event),
    /// It received a reset.
    Reset {
        /// The keys to forget.
        span: Span,
        /// When the keys' new content was complete, or any later time.
        at: Duration,
    },
    /// A barrier returned, after the events of the earlier steps.
    Barrier {
        /// When the client called it.
        called: Duration,
    },
    /// The watcher's state must equal this content of the base: at a mark, or after all writes have settled.
    Base {
        /// The keys to compare.
        span: Span,
        /// The keys that exist, with their values.
        content: BTreeMap<String, i64>,
    },
}

/// A put, a delete or an expiry, as a watcher received it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Event {
    /// The key.
    pub key: String,
    /// `None` for a delete or an expiry.
    pub value: Option<i64>,
    /// The version of the value or of the deletion.
    pub version: Version,
    /// The commit timestamp of the change. A fold that loses repeats a version with a later one.
    pub changed: u64,
    /// Whether earlier changes of the key may be omitted.
    pub merged: bool,
    /// The value before the change, for a watcher of every change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub old: Option<i64>,
    /// When it arrived.
    pub at: Duration,
}

/// Checks the watchers. Each needs at least one [`Step::Base`]. Returns the number of events.
pub fn check(writes: &[Write], watchers: &[Watcher]) -> Result<usize, Problem> {
    let mut keys: BTreeMap<&str, Vec<&Write>> = BTreeMap::new();
    writes.iter().for_each(|write| keys.entry(&write.key).or_default().push(write));
    for watcher in watchers {
        let watched = keys.iter().filter(|(key, _)| watcher.span.contains(key));
        let covered = watcher.initial.then_some(watcher.since);
        let views = watched.map(|(key, writes)| (*key, View { writes, last: None, covered }));
        Replay { watcher, views: views.collect() }.run()?;
    }
    let is_base = |step: &Step| matches!(step, Step::Base { .. });
    if !watchers.iter().all(|watcher| watcher.steps.iter().any(is_base)) {
        return Err(Problem::Unexercised("a watcher was never compared with the base"));
    }
    let steps = watchers.iter().flat_map(|watcher| &watcher.steps);
    let events = steps.filter(|step| matches!(step, Step::Event(_))).count();
    exercised(events, "no watcher received an event")
}

/// A watcher's knowledge of one key.
struct View<'a> {
    writes: &'a [&'a Write],
    /// The last event since the last reset.
    last: Option<&'a Event>,
    /// The time of the last reset or of the initial content. They replace the events of earlier writes.
    covered: Option<Duration>,
}

impl<'a> View<'a> {
    fn value(&self) -> Option<i64> {
        self.last.and_then(|event| event.value)
    }

    /// The acknowledged log writes that would change the watcher's state, and that are newer than it.
    fn unreported(&self) -> impl Iterator<Item = &'a Write> {
        self.writes.iter().copied().filter(|write| {
            let is_newer = write.version.as_ref() > self.last.map(|event| &event.version);
            write.level.is_log() && is_newer && write.value != self.value()
        })
    }

    /// Whether the key's absence from the initial content, or after a reset, may be newer than `write`.
    fn absence_covers(&self, write: &Write) -> bool {
        let Some(covered) = self.covered.filter(|_| self.last.is_none()) else { return false };
        self.writes.iter().any(|other| {
            let may_win = other.version.is_none() || other.version >= write.version;
            (other.value.is_none() || other.expires) && may_win && other.start <= covered
        })
    }
}

/// Applies the steps of one watcher.
struct Replay<'a> {
    watcher: &'a Watcher,
    views: BTreeMap<&'a str, View<'a>>,
}

impl<'a> Replay<'a> {
    fn run(mut self) -> Result<(), Problem> {
        for step in &self.watcher.steps {
            match step {
                Step::Event(event) => self.event(event)?,
                Step::Reset { .. } if self.watcher.every_change => {
                    return self.violation("kept changes were replaced", &[step]);
                }
                Step::Reset { span, at } => {
                    for (_, view) in self.views.iter_mut().filter(|(key, _)| span.contains(key)) {
                        (view.last, view.covered) = (None, Some(*at));
                    }
                }
                Step::Barrier { called } => self.barrier(*called)?,
                Step::Base { span, content } => self.compare(span, content)?,
            }
        }
        Ok(())
    }

    fn event(&mut self, event: &'a Event) -> Result<(), Problem> {
        let Watcher { level, since, .. } = *self.watcher;
        let view = self.views.get(event.key.as_str());
        let Some(view) = view.filter(|view| view.writes.iter().any(|write| causes(write, event)))
        else {
            return self.violation("an event comes from no write to the watched keys", &[event]);
        };
        if self.watcher.every_change && event.merged {
            return self.violation("kept changes were replaced", &[event]);
        }
        if let Some(last) = view.last {
            if self.watcher.every_change && event.old != last.value {
                return self
                    .violation("an old value is not that of the event before", &[last, event]);
            }
            if level != Level::Eventual && event.version < last.version {
                return self.violation("a key went back to an older version", &[last, event]);
            }
            let place = |of: &'a Event| (of.changed, &of.version, of.value.is_none());
            if level.is_log() && place(event) <= place(last) {
                return self.violation("an event came twice or out of order", &[last, event]);
            }
        }
        if level.is_log() && !event.merged {
            // Once a key has an event, every newer write needs one, whenever that write began.
            let from = view.covered.unwrap_or(since);
            let is_due = |write: &Write| view.last.is_some() || write.start > from;
            let is_older = |write: &Write| write.version.as_ref() < Some(&event.version);
            if let Some(skipped) = view.unreported().find(|write| is_due(write) && is_older(write))
            {
                return self.violation("an event skipped a write", &[&view.last, skipped, event]);
            }
        }
        self.views.entry(&event.key).and_modify(|view| view.last = Some(event));
        Ok(())
    }

    fn barrier(&self, called: Duration) -> Result<(), Problem> {
        for view in self.views.values() {
            let is_known = view.last.is_some() || view.covered.is_some();
            let missing = view.unreported().find(|write| {
                let is_due = write.end < called && (is_known || write.start > self.watcher.since);
                is_due && !view.absence_covers(write)
            });
            if let Some(missing) = missing {
                let barrier = Step::Barrier { called };
                let rule = "a write is missing after a barrier";
                return self.violation(rule, &[&view.last, missing, &barrier]);
            }
        }
        Ok(())
    }

    fn compare(&self, span: &Span, content: &BTreeMap<String, i64>) -> Result<(), Problem> {
        for (key, view) in self.views.iter().filter(|(key, _)| span.contains(key)) {
            let base = content.get(*key).copied();
            // Without the initial content, a watcher does not know the values of earlier writes.
            let is_earlier =
                |write: &&Write| write.value == base && write.start <= self.watcher.since;
            let is_unknown = view.last.is_none() && view.covered.is_none();
            if view.value() != base && !(is_unknown && view.writes.iter().any(is_earlier)) {
                let base = format_args!("the base has {base:?} at {key}");
                return self.violation("a watcher differs from the base", &[&view.last, &base]);
            }
        }
        Ok(())
    }

    fn violation(
        &self,
        rule: &'static str,
        records: &[&dyn std::fmt::Debug],
    ) -> Result<(), Problem> {
        let Watcher { name, level, .. } = self.watcher;
        let watcher = format_args!("watcher {name}, at level {level}");
        violation(rule, &[&[&watcher as &dyn std::fmt::Debug], records].concat())
    }
}

/// Whether a write can be the cause of an event.
fn causes(write: &Write, event: &Event) -> bool {
    let version = write.version.as_ref();
    let is_same = write.value == event.value && version.is_none_or(|of| *of == event.version);
    let has_expired = write.expires && event.value.is_none() && version <= Some(&event.version);
    write.start <= event.at && (is_same || has_expired)
}

#[cfg(test)]
mod tests;
