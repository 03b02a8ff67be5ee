//! Checks that every session sees the writes that it made or saw before.
//!
//! There are four guarantees. Each is a part of causal consistency and is checked separately, on registers
//! whose values are written once. `→` is the session order, including tokens.
//!
//! ```text
//!   read your writes        w x 2 → r x 1 !          1 → 2: older than the session's own write
//!   monotonic reads         r x 2 → r x 1 !          1 → 2: older than the session's earlier read
//!   monotonic writes        r y 3 → r x 1 !          1 → 2 → 3: it saw the later write, not the earlier one
//!   writes follow reads     r z 4 → r x 1 !          4's session had seen 3 before, and 1 → 2 → 3
//! ```
//!
//! So a read must reflect particular writes of its key (see [`Guarantee`]), or writes that overwrote them. There
//! are two ways to detect that it did not:
//! - *By values*: the returned write is certainly older, because its session later made (`→`) a required
//!   write. A read of an absent key may have seen the initial state or any delete of the key. It is a
//!   violation if all of these are older.
//! - *By versions*, if the replies carry them: the read's version is below that of a required write. A
//!   write's version must also be above those of the writes of its key that its session made or saw before
//!   (monotonic writes, writes follow reads).
//!
//! Eventual reads are not checked. An eventual write carries no dependencies, so a session that sees one need
//! not see anything else, but the writer's own session must see it. Of the local writes of other sessions, this
//! checker requires none in a sequential read, or in a strict one during an outage. A read may also miss an
//! indeterminate write, but a session that saw one has also seen the earlier operations of the writer's
//! session. Reads of failed writes and values from thin air are left to the causal checker.
//!
//! This checker is cheaper than [`causal`](crate::causal), and it names the violated guarantee. But it
//! follows dependencies through at most one more session, so a history that satisfies all four guarantees may
//! still not be causal.
//!
//! HAZARD: versions are compared only within a key, and must be the versions of the values.
//!
//! Source: Terry and others, "Session guarantees for weakly consistent replicated data" (1994).

#[cfg(test)]
mod definition;

use std::collections::{BTreeMap, HashMap};
use std::fmt;

use crate::history::{Operation, Outcome, Version};
use crate::linearizable::register::{Action, State, action, show};
use crate::promise::{Failure, Report, UnknownReason};
use crate::session_order::{Clock, Place};
use crate::visibility::Visibility;
use crate::{CitedOperation, History, Level, Violation};

/// A session guarantee.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Guarantee {
    /// A read reflects its session's own writes.
    ReadYourWrites,
    /// A read reflects the writes that its session saw before.
    MonotonicReads,
    /// A session that saw a write also sees the earlier writes of the writer's session.
    MonotonicWrites,
    /// A session that saw a write also sees the writes that the writer's session had seen before it.
    WritesFollowReads,
}

/// Checks every session of a history. Operations without a level are causal.
pub fn check(history: &History) -> Report {
    check_operations(&history.operations(), Level::Causal)
}

/// Like [`check`], for the operations of one history in invocation order. Operations without a level use
/// `default_level`. Takes O(n × sessions) time, and as much memory for the writes that were seen.
pub fn check_operations(operations: &[Operation], default_level: Level) -> Report {
    Report::new(operations, verify(operations, default_level))
}

fn verify(operations: &[Operation], default_level: Level) -> Result<(), Failure> {
    let visibility = Visibility::new(operations, default_level)?;
    let mut sessions = Sessions::new(&visibility)?;
    sessions.find_pasts();
    sessions.verify().map_or(Ok(()), |violation| Err(violation.into()))
}

/// The past of a session at some point.
#[derive(Clone, Debug)]
struct Dependencies {
    /// The session's own operations.
    own: Clock,
    /// The writes that the session saw, and the earlier operations of their sessions.
    seen: Clock,
    /// The writes that those sessions had seen before.
    followed: Clock,
}

/// A write on its chain.
#[derive(Clone, Copy, Debug)]
struct Entry {
    write: usize,
    at: u32,
    /// The write with the highest version on the chain so far, if any write has a version.
    newest: Option<usize>,
}

#[derive(Clone, Debug, Default)]
struct Writes {
    by_chain: BTreeMap<usize, Vec<Entry>>,
    log_by_chain: BTreeMap<usize, Vec<Entry>>,
    deletes: Vec<usize>,
}

struct Sessions<'k, 'a> {
    visibility: &'k Visibility<'a>,
    operations: &'a [Operation],
    /// The effect of each operation, and its key.
    actions: Vec<Option<Action>>,
    keys: Vec<usize>,
    /// The writes of each key.
    writes: Vec<Writes>,
    /// For each read that has guarantees: the write that it saw, if only one is possible.
    sources: Vec<Option<usize>>,
    /// For each write: the earlier operations of its session, and the writes that its session had seen.
    pasts: Vec<Option<(Clock, Clock)>>,
}

impl<'k, 'a> Sessions<'k, 'a> {
    fn new(visibility: &'k Visibility<'a>) -> Result<Self, Failure> {
        let operations = visibility.operations;
        let mut numbers: BTreeMap<&str, usize> = BTreeMap::new();
        let mut writers: HashMap<(usize, i64), usize> = HashMap::new();
        let (mut actions, mut keys, mut writes) = (Vec::new(), Vec::new(), Vec::<Writes>::new());
        for (at, operation) in operations.iter().enumerate() {
            let does = action(operation).ok_or_else(|| UnknownReason::of_type(operation))?;
            let next = numbers.len();
            let key = *numbers.entry(operation.micro_ops[0].key()).or_insert(next);
            writes.resize_with(numbers.len(), Writes::default);
            let happened = match operation.outcome {
                Outcome::Ok => true,
                Outcome::Fail | Outcome::Mismatch => false,
                Outcome::Info | Outcome::Pending => does.state_written().is_some(),
            };
            actions.push(happened.then_some(does));
            keys.push(key);
            match does.state_written().filter(|_| happened) {
                Some(Some(value)) => {
                    if let Some(other) = writers.insert((key, value), at) {
                        let lines = (operations[other].invoke_line, operation.invoke_line);
                        let key = operation.micro_ops[0].key().to_owned();
                        return Err(UnknownReason::WrittenTwice { key, lines }.into());
                    }
                }
                Some(None) => writes[key].deletes.push(at),
                None => continue,
            }
            if let Some(Place { chain, at: place }) = visibility.order.places[at] {
                let push = |by_chain: &mut BTreeMap<usize, Vec<Entry>>| {
                    let entries = by_chain.entry(chain).or_default();
                    let before = entries.last().and_then(|entry| entry.newest);
                    let version = |at: Option<usize>| {
                        at.and_then(|at| operations[at].extras.version.as_ref())
                    };
                    let newest =
                        if version(Some(at)) > version(before) { Some(at) } else { before };
                    entries.push(Entry { write: at, at: place, newest });
                };
                push(&mut writes[key].by_chain);
                if visibility.levels[at].is_log() {
                    push(&mut writes[key].log_by_chain);
                }
            }
        }
        let source = |at: usize| {
            let found: State = actions[at].and_then(|action: Action| action.state_read())?;
            let certain = operations[at].outcome == Outcome::Ok;
            let promises = visibility.levels[at] != Level::Eventual;
            writers.get(&(keys[at], found?)).copied().filter(|_| certain && promises)
        };
        let sources: Vec<Option<usize>> = (0..operations.len()).map(source).collect();
        let pasts = vec![None; operations.len()];
        Ok(Self { visibility, operations, actions, keys, writes, sources, pasts })
    }

    /// Whether a session that sees the write must also see the earlier operations of the writer's session.
    fn carries(&self, write: usize) -> bool {
        self.visibility.levels[write] != Level::Eventual
    }

    fn empty(&self) -> Clock {
        Clock::new(self.visibility.order.chains)
    }

    fn find_pasts(&mut self) {
        let order = &self.visibility.order;
        let mut own_of: Vec<Option<Clock>> = vec![None; self.operations.len()];
        let leaves = |at: usize| self.actions[at].and_then(Action::state_written).is_some();
        order.walk(|at, own| own_of[at] = leaves(at).then(|| own.clone()));
        let mut pasts = vec![None; self.operations.len()];
        order.carry(self.empty(), Clock::join, |at, seen| {
            if let Some(own) = own_of[at].clone() {
                pasts[at] = Some((own, seen.clone()));
            }
            self.see(at, seen, |write| own_of[write].as_ref());
        });
        self.pasts = pasts;
    }

    /// Adds the write that a read saw to `seen`, together with that write's clock from `of`.
    fn see<'c>(&self, at: usize, seen: &mut Clock, of: impl Fn(usize) -> Option<&'c Clock>) {
        let Some(write) = self.sources[at].filter(|&write| self.carries(write)) else { return };
        if let Some(clock) = of(write) {
            seen.join(clock);
        }
        if let Some(place) = self.visibility.order.places[write] {
            seen.raise(place);
        }
    }

    fn verify(&self) -> Option<Violation> {
        let mut broken = None;
        let empty = Dependencies { own: self.empty(), seen: self.empty(), followed: self.empty() };
        let join = |past: &mut Dependencies, other: &Dependencies| {
            past.own.join(&other.own);
            past.seen.join(&other.seen);
            past.followed.join(&other.followed);
        };
        self.visibility.order.carry(empty, join, |at, past| {
            if broken.is_none() {
                broken = self.verify_read(at, past).or_else(|| self.verify_write(at, past));
            }
            self.see(at, &mut past.seen, |write| self.pasts[write].as_ref().map(|(own, _)| own));
            if let Some(write) = self.sources[at].filter(|&write| self.carries(write))
                && let Some((_, seen)) = &self.pasts[write]
            {
                past.followed.join(seen);
            }
            if let Some(place) = self.visibility.order.places[at] {
                past.own.raise(place);
            }
        });
        broken
    }

    fn version(&self, at: usize) -> Option<&'a Version> {
        self.operations[at].extras.version.as_ref()
    }

    /// The last writes of a key in a clock, by chain.
    fn last<'c>(
        by_chain: &'c BTreeMap<usize, Vec<Entry>>,
        clock: &'c Clock,
    ) -> impl Iterator<Item = Entry> + 'c {
        by_chain.iter().filter_map(|(&chain, entries)| {
            let upto = clock.of(chain);
            let count = match (entries.first(), entries.last()) {
                (Some(first), _) if first.at > upto => 0,
                // Most pasts include all of a chain that has ended.
                (_, Some(last)) if last.at <= upto => entries.len(),
                _ => entries.partition_point(|entry| entry.at <= upto),
            };
            count.checked_sub(1).map(|last| entries[last])
        })
    }

    /// Whether write `one` precedes write `other` in session order.
    fn is_older(&self, one: usize, other: usize) -> bool {
        let (Some(place), Some((own, _))) = (self.visibility.order.places[one], &self.pasts[other])
        else {
            return false;
        };
        own.holds(place)
    }

    fn verify_read(&self, at: usize, past: &Dependencies) -> Option<Violation> {
        let found = self.actions[at].and_then(Action::state_read)?;
        if self.operations[at].outcome != Outcome::Ok
            || self.visibility.levels[at] == Level::Eventual
        {
            return None;
        }
        let writes = &self.writes[self.keys[at]];
        let sees_causes = self.visibility.levels[at].sees_causes(&self.operations[at]);
        let others = if sees_causes { &writes.by_chain } else { &writes.log_by_chain };
        // The reply to a conditional write has the version that it wrote, not the one that it read.
        let reads = matches!(self.actions[at], Some(Action::Read(_)));
        let version = self.version(at).filter(|_| reads);
        for (by_chain, clock, guarantee) in [
            (&writes.by_chain, &past.own, Guarantee::ReadYourWrites),
            (others, &past.seen, Guarantee::MonotonicWrites),
            (others, &past.followed, Guarantee::WritesFollowReads),
        ] {
            let required: Vec<Entry> = Self::last(by_chain, clock).collect();
            let Some(first) = required.first() else { continue };
            let replaced_by = |write: usize| {
                required.iter().map(|entry| entry.write).find(|&newer| self.is_older(write, newer))
            };
            let newer = match (found, self.sources[at]) {
                (Some(_), Some(source)) => replaced_by(source),
                (Some(_), None) => None,
                (None, _) => {
                    // The latest deletes are the most likely sources.
                    let possible = |&delete: &usize| replaced_by(delete).is_none();
                    let explained =
                        writes.deletes.iter().copied().rev().any(|delete| possible(&delete));
                    (!explained).then_some(first.write)
                }
            };
            if let Some(newer) = newer {
                return Some(self.missed(at, newer, guarantee, past));
            }
            let above = |newest: &usize| version.is_some() && self.version(*newest) > version;
            if let Some(newest) = required.iter().filter_map(|entry| entry.newest).find(above) {
                return Some(self.missed(at, newest, guarantee, past));
            }
        }
        None
    }

    /// Checks that a write's version is above those that its session wrote or saw before.
    fn verify_write(&self, at: usize, past: &Dependencies) -> Option<Violation> {
        self.actions[at].and_then(Action::state_written)?;
        let version = self.version(at).filter(|_| self.operations[at].outcome == Outcome::Ok)?;
        let by_chain = &self.writes[self.keys[at]].by_chain;
        let mut clocks = vec![(&past.own, Guarantee::MonotonicWrites)];
        if self.carries(at) {
            clocks.push((&past.seen, Guarantee::WritesFollowReads));
        }
        for (clock, guarantee) in clocks {
            let newest = Self::last(by_chain, clock).filter_map(|entry| entry.newest);
            let above = newest.filter(|&newest| self.version(newest) >= Some(version)).min();
            if let Some(newest) = above {
                let did = match guarantee {
                    Guarantee::MonotonicWrites => "written",
                    _ => "seen, or depended on,",
                };
                let why = format!(
                    "line {} acknowledged the write as version {version}, although its session had already \
                     {did} version {} from line {}",
                    self.line(at),
                    self.version(newest)?,
                    self.line(newest),
                );
                return Some(self.violation(at, guarantee, &[newest, at], why));
            }
        }
        None
    }

    /// Reports a read that returned neither a required write nor one that overwrote it.
    fn missed(&self, at: usize, newer: usize, by: Guarantee, past: &Dependencies) -> Violation {
        let before = |&read: &usize| {
            let place = self.visibility.order.places[read];
            self.sources[read].is_some() && place.is_some_and(|place| past.own.holds(place))
        };
        let mut reads = (0..at).filter(before);
        let holds = |clock: &Clock| {
            self.visibility.order.places[newer].is_some_and(|place| clock.holds(place))
        };
        let mut cited = vec![at, newer];
        let (guarantee, how) = match by {
            Guarantee::ReadYourWrites => {
                (by, format!("line {} wrote it in the same session", self.line(newer)))
            }
            Guarantee::WritesFollowReads => {
                let follows = |&read: &usize| {
                    self.sources[read]
                        .and_then(|write| self.pasts[write].as_ref())
                        .is_some_and(|(_, seen)| holds(seen))
                };
                let read = reads.find(follows).unwrap_or(at);
                let write = self.sources[read].unwrap_or(newer);
                cited.extend([read, write]);
                let how = format!(
                    "line {} had read the write on line {}, whose session had already seen the missed write \
                     or a later write of the same session",
                    self.line(read),
                    self.line(write)
                );
                (by, how)
            }
            Guarantee::MonotonicReads | Guarantee::MonotonicWrites => {
                let shows = |read: usize| {
                    let write = self.sources[read]?;
                    let (own, _) = self.pasts[write].as_ref()?;
                    (write == newer || (self.carries(write) && holds(own))).then_some(write)
                };
                let all: Vec<usize> = reads.filter(|&read| shows(read).is_some()).collect();
                let same_key = all.iter().copied().find(|&read| self.keys[read] == self.keys[at]);
                let read = same_key.or(all.first().copied()).unwrap_or(at);
                let write = shows(read).unwrap_or(newer);
                cited.extend([read, write]);
                match same_key {
                    Some(read) => {
                        let how = format!(
                            "line {} had already read that write or a later one",
                            self.line(read)
                        );
                        (Guarantee::MonotonicReads, how)
                    }
                    None => {
                        let how = format!(
                            "line {} had read the write on line {}, which follows the missed write in its session",
                            self.line(read),
                            self.line(write)
                        );
                        (Guarantee::MonotonicWrites, how)
                    }
                }
            }
        };
        let shown = |at: usize| {
            let version = self.version(at).map(|version| format!(" at version {version}"));
            version.unwrap_or_default()
        };
        let state = |state: Option<State>| state.map_or_else(String::new, show);
        let why = format!(
            "line {} read {}{}, which is older than {}{} from line {}; {how}",
            self.line(at),
            state(self.actions[at].and_then(Action::state_read)),
            shown(at),
            state(self.actions[newer].and_then(Action::state_written)),
            shown(newer),
            self.line(newer),
        );
        if let Some(source) = self.sources[at] {
            cited.push(source);
        }
        self.violation(at, guarantee, &cited, why)
    }

    fn violation(&self, at: usize, by: Guarantee, cited: &[usize], why: String) -> Violation {
        let mut operations: Vec<CitedOperation> =
            cited.iter().map(|&at| CitedOperation::across(&self.operations[at])).collect();
        operations.sort();
        operations.dedup();
        let key = self.operations[at].micro_ops[0].key().to_owned();
        Violation { key, rule: by.broken(), operations, why }
    }

    fn line(&self, at: usize) -> usize {
        let operation = &self.operations[at];
        operation.return_line.unwrap_or(operation.invoke_line)
    }
}

impl Guarantee {
    /// The name of the rule in a violation.
    pub fn broken(self) -> &'static str {
        match self {
            Self::ReadYourWrites => "read your writes is broken",
            Self::MonotonicReads => "monotonic reads is broken",
            Self::MonotonicWrites => "monotonic writes is broken",
            Self::WritesFollowReads => "writes follow reads is broken",
        }
    }
}

impl fmt::Display for Guarantee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.broken().trim_end_matches(" is broken"))
    }
}

#[cfg(test)]
mod tests;
