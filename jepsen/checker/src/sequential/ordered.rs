//! Checks sequential consistency by versions. The check is exact and takes O(n log n), so it suits real
//! histories.
//!
//! The versions fix the order of the writes ([`WriteOrder`]). The other steps are placed between the writes.
//! Each step gets a *place*: the number of the last write before it.
//!
//! ```text
//!   writes      1: x := 1      2: y := 1      3: x := 2      4: y := 2
//!   session          r x 1 ─────────▶ r y 1 ──────▶ r x 1 !
//!   place              1                2       1 ≤ place < 3, and not below 2: place 2
//!                                                 after a w y 2 at place 4, no place would be valid
//! ```
//!
//! A step's place is at least that of each step that precedes it in its session or through a token. In
//! addition:
//! - A write has the place of its own version, which must be strictly above the places of all its
//!   predecessors.
//! - A read of version v is at v or above, and below the next write of the key.
//! - A read of an absent key without a version is where the key is absent: before its first write, or between
//!   a delete and the next write.
//! - A mismatch that reports a version is a read of that version. A mismatch without one is where the key
//!   does not hold the expected value.
//!
//! **The greedy walk is complete.** Visit the steps in invocation order, which agrees with all sessions and
//! tokens. Give each step the lowest place that its rule allows. By induction, every step is then at or below
//! its place in *any* legal order with these versions: its predecessors are, and the places that a rule
//! allows depend only on the versions and on that lower bound. So if a step has no valid place here, it has
//! none in any order. Conversely, if all steps have a place, they form a legal order: sort by place, with
//! each place's write first and its other steps in invocation order. All predecessors of a write are strictly
//! below it, so putting the write first at its place does not violate its session's order.
//!
//! **Indeterminate writes.** If a reply has the version of an indeterminate write, that write is in the
//! order. It must be above its process's completed operations. Nothing follows it in its session, so after
//! the walk each such version is matched with a suitable indeterminate write.
//!
//! An indeterminate write whose version no reply has is *loose*: its place is unknown. It may explain an
//! absent key (if it is a delete), a mismatch, or the value that a cas saw. Also, if only mismatches saw a
//! write, its value may be unknown. So there are two walks:
//! 1. The first walk ignores loose writes. If all steps get a place, the order is legal, because a loose
//!    write need not have happened. One exception is handled exactly. If a cas saw a value that only an
//!    indeterminate blind write can have written, that write comes just before the cas, where no other step
//!    sees it. These writes are matched too.
//! 2. The second walk assumes loose writes wherever they help. If a step still has no place, there is no
//!    legal order. Otherwise the result is inconclusive, and the search must decide.

use std::collections::BTreeSet;

use super::program::{Program, Step};
use super::write_order::WriteOrder;
use crate::Violation;
use crate::linearizable::register::{Action, State, show};

/// The result of a check by versions.
#[derive(Debug)]
pub(super) enum Found {
    /// There is a legal order.
    Order,
    /// No order agrees with the versions.
    Violation(Violation),
    /// The result depends on indeterminate writes whose versions no reply has.
    Unclear,
}

/// Whether the replies have the versions that this method needs: those of certain writes, and of reads that
/// returned a value.
pub(super) fn is_possible(program: &Program<'_>) -> bool {
    let lacks_version = |step: &Step<'_>| {
        step.certain
            && (step.state_written().is_some() || matches!(step.state_read(), Some(Some(_))))
            && step.source.extras.version.is_none()
    };
    !program.steps.iter().any(lacks_version)
}

/// Checks a program for which [`is_possible`] is true.
pub(super) fn verify(program: &Program<'_>) -> Found {
    let order = match WriteOrder::new(program) {
        Ok(order) => order,
        Err(violation) => return Found::Violation(violation),
    };
    let walk = |assumption| {
        Walk { program, order: &order, assumption, placements: Vec::new(), hidden: Vec::new() }
            .run()
    };
    match walk(Assumption::Pessimistic) {
        Ok(()) => Found::Order,
        Err(violation) if order.is_certain() => Found::Violation(violation),
        Err(_) => match walk(Assumption::Optimistic) {
            Ok(()) => Found::Unclear,
            Err(violation) => Found::Violation(violation),
        },
    }
}

/// Whether a walk assumes that loose writes and unknown values are as favourable as possible.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Assumption {
    Pessimistic,
    Optimistic,
}

/// The place of a step, and the step that caused it.
#[derive(Clone, Copy, Debug, Default)]
struct Placement {
    place: usize,
    /// The step that requires this place: the step itself, or one in its past.
    by: Option<usize>,
}

struct Walk<'w, 'a> {
    program: &'w Program<'a>,
    order: &'w WriteOrder<'a>,
    assumption: Assumption,
    /// The places of the steps visited so far. An indeterminate write has the place of its past.
    placements: Vec<Placement>,
    /// The certain cas steps whose expected value can only come from an indeterminate write just before them.
    hidden: Vec<usize>,
}

/// A place in the order that some indeterminate write must fill.
struct Slot {
    /// The write's own place, or that of the cas that it directly precedes.
    place: usize,
    candidates: Vec<usize>,
}

impl Walk<'_, '_> {
    fn run(mut self) -> Result<(), Violation> {
        for (at, step) in self.program.steps.iter().enumerate() {
            let past = step.after.iter().map(|&before| self.placements[before]);
            let past = past.max_by_key(|placement| placement.place).unwrap_or_default();
            let place = match step.action {
                Some(action) if step.certain => self.place(at, step, action, past)?,
                _ => past.place,
            };
            let by = if place > past.place { Some(at) } else { past.by };
            self.placements.push(Placement { place, by });
        }
        self.match_unknown()
    }

    /// The lowest valid place of a certain step.
    fn place(
        &mut self,
        at: usize,
        step: &Step<'_>,
        action: Action,
        past: Placement,
    ) -> Result<usize, Violation> {
        let order = self.order;
        let version = step.source.extras.version.as_ref().map(|version| order.place(version));
        match (action, version) {
            (Action::Write(_), Some(write)) => self.write(at, write, past),
            (Action::Swap(from, _), Some(write)) => {
                let write = self.write(at, write, past)?;
                let found = self.holds(step.key, write - 1, |found| found == from);
                if !found && !self.may_be_left(step.key, |left| left == from) {
                    if self.blind_writers(step.key, from).next().is_none() {
                        return Err(self.wrong_precondition(at, from, write));
                    }
                    self.hidden.push(at);
                }
                Ok(write)
            }
            (Action::Read(_) | Action::Mismatch(_), Some(found)) => {
                match order.next(step.key, found) {
                    Some(next) if next <= past.place => {
                        Err(self.overwritten(at, found, next, past))
                    }
                    _ => Ok(found.max(past.place)),
                }
            }
            (Action::Read(state), None) => self.least(at, past, state, |found| found == state),
            (Action::Mismatch(from), None) => self.least(at, past, from, |found| found != from),
            (Action::Write(_) | Action::Swap(..), None) => {
                unreachable!("a write without a version cannot be checked by versions")
            }
        }
    }

    fn write(&self, at: usize, write: usize, past: Placement) -> Result<usize, Violation> {
        if write > past.place { Ok(write) } else { Err(self.behind(at, write, past)) }
    }

    /// The lowest place, from the step's past on, at which the key holds a wanted state.
    fn least(
        &self,
        at: usize,
        past: Placement,
        state: State,
        wanted: impl Fn(State) -> bool + Copy,
    ) -> Result<usize, Violation> {
        let key = self.program.steps[at].key;
        if self.may_be_left(key, wanted) {
            return Ok(past.place);
        }
        let wanted =
            |found: Option<State>| found.map_or(self.assumption == Assumption::Optimistic, wanted);
        let place = self.order.first_with(key, past.place, wanted);
        place.ok_or_else(|| self.no_valid_state(at, state, past))
    }

    /// Whether a key holds a wanted state just after a place.
    fn holds(&self, key: usize, place: usize, wanted: impl Fn(State) -> bool) -> bool {
        self.order.state(key, place).map_or(self.assumption == Assumption::Optimistic, wanted)
    }

    fn may_be_left(&self, key: usize, wanted: impl Fn(State) -> bool) -> bool {
        self.assumption == Assumption::Optimistic
            && self.order.may_be_left(self.program, key, wanted)
    }

    /// The indeterminate writes that unconditionally set a key to a state.
    fn blind_writers(&self, key: usize, state: State) -> impl Iterator<Item = usize> {
        let steps = &self.program.steps;
        let writes = move |&at: &usize| steps[at].action == Some(Action::Write(state));
        self.program.unknown_writes(key).filter(writes)
    }

    /// Assigns a distinct indeterminate write to every version without an acknowledged write, and to every
    /// cas in `hidden`. This is bipartite matching by augmenting paths.
    fn match_unknown(&self) -> Result<(), Violation> {
        let mut slots = Vec::new();
        for (index, write) in self.order.writes.iter().enumerate() {
            if write.owner.is_none() {
                let place = index + 1;
                let fits = |&candidate: &usize| self.fits(candidate, place);
                let candidates = write.candidates.iter().copied().filter(fits).collect();
                slots.push((Slot { place, candidates }, None));
            }
        }
        for &cas in &self.hidden {
            let step = &self.program.steps[cas];
            let place = self.placements[cas].place;
            let fits = |&candidate: &usize| self.placements[candidate].place < place;
            let from = step.state_read().expect("it is a cas");
            let candidates = self.blind_writers(step.key, from).filter(fits).collect();
            slots.push((Slot { place, candidates }, Some((cas, from))));
        }
        let (slots, cas): (Vec<_>, Vec<_>) = slots.into_iter().unzip();
        let mut taken: Vec<Option<usize>> = vec![None; self.program.steps.len()];
        for (at, slot) in slots.iter().enumerate() {
            let mut tried = BTreeSet::new();
            if !augment(&slots, at, &mut taken, &mut tried) {
                return Err(match cas[at] {
                    Some((cas, from)) => self.wrong_precondition(cas, from, slot.place),
                    None => self.no_writer(slot.place),
                });
            }
        }
        Ok(())
    }

    /// Whether an indeterminate write can be at a place.
    fn fits(&self, candidate: usize, place: usize) -> bool {
        let step = &self.program.steps[candidate];
        let state_read = match step.state_read() {
            Some(from) => {
                self.holds(step.key, place - 1, |found| found == from)
                    || self.may_be_left(step.key, |left| left == from)
            }
            None => true,
        };
        state_read && self.placements[candidate].place < place
    }
}

/// Finds an indeterminate write for a slot, and reassigns other slots if necessary.
fn augment(
    slots: &[Slot],
    at: usize,
    taken: &mut [Option<usize>],
    tried: &mut BTreeSet<usize>,
) -> bool {
    for &candidate in &slots[at].candidates {
        if !tried.insert(candidate) {
            continue;
        }
        if taken[candidate].is_none_or(|other| augment(slots, other, taken, tried)) {
            taken[candidate] = Some(at);
            return true;
        }
    }
    false
}

/// Explanations for steps without a place.
impl Walk<'_, '_> {
    fn line(&self, at: usize) -> usize {
        self.program.steps[at].line()
    }

    fn key(&self, at: usize) -> &str {
        self.program.keys[self.program.steps[at].key]
    }

    /// Formats the version at a place, such as `version 4.1`. Place 0 is the initial state.
    fn version(&self, place: usize) -> String {
        match place.checked_sub(1) {
            Some(index) => format!("version {}", self.order.versions[index]),
            None => "the initial state".to_owned(),
        }
    }

    /// Describes a session's progress, such as `its session had reached version 7.1 by line 4`.
    fn describe_progress(&self, at: usize, past: Placement) -> String {
        let mut text = format!("its session had reached {}", self.version(past.place));
        if let Some(by) = past.by {
            text += &format!(" by line {}", self.line(by));
            let process = self.program.steps[by].source.process;
            if process != self.program.steps[at].source.process {
                text += &format!(" (through the token of process {process})");
            }
        }
        text
    }

    fn violation(
        &self,
        at: usize,
        rule: &'static str,
        others: &[Option<usize>],
        why: String,
    ) -> Violation {
        let steps: Vec<_> = others.iter().flatten().copied().chain([at]).collect();
        let operations = self.program.cite(&steps);
        Violation { key: self.key(at).to_owned(), rule, operations, why }
    }

    fn witness(&self, place: usize) -> Option<usize> {
        self.order.write(place).map(|write| write.witness)
    }

    fn overwritten(&self, at: usize, found: usize, next: usize, past: Placement) -> Violation {
        let why = format!(
            "line {} read {} of {}, but {}, and the write of {} at {} had overwritten it (line {})",
            self.line(at),
            self.version(found),
            self.key(at),
            self.describe_progress(at, past),
            show_state(self.order.writes[next - 1].state),
            self.version(next),
            self.line(self.order.writes[next - 1].witness),
        );
        let others = [self.witness(found), self.witness(next), past.by];
        self.violation(at, "a session read an overwritten state", &others, why)
    }

    fn behind(&self, at: usize, write: usize, past: Placement) -> Violation {
        let why = format!(
            "line {} acknowledged the write as {}, but {}, which is not an earlier version",
            self.line(at),
            self.version(write),
            self.describe_progress(at, past),
        );
        self.violation(at, "a write took effect before its session's past", &[past.by], why)
    }

    fn wrong_precondition(&self, at: usize, from: State, write: usize) -> Violation {
        let key = self.program.steps[at].key;
        let last = self.order.last(key, write - 1);
        let why = format!(
            "line {} acknowledged {} as replacing {}, but the key had held {} since {}",
            self.line(at),
            self.version(write),
            show(from),
            show_state(self.order.state(key, last)),
            self.version(last),
        );
        self.violation(
            at,
            "a conditional write that should have failed",
            &[self.witness(last)],
            why,
        )
    }

    /// Reports a read of an absent key, or a mismatch, that no state of the key from the session's place on
    /// can explain.
    fn no_valid_state(&self, at: usize, state: State, past: Placement) -> Violation {
        let step = &self.program.steps[at];
        let last = self.order.last(step.key, past.place);
        let held = show_state(self.order.state(step.key, last));
        let (rule, result) = match step.action {
            Some(Action::Mismatch(_)) => {
                let result = format!("saw a value other than {} in {}", show(state), self.key(at));
                ("a conditional write failed although the key had the expected value", result)
            }
            _ => {
                ("a session read an overwritten state", format!("read {} as absent", self.key(at)))
            }
        };
        let why = format!(
            "line {} {result}, but {}; the key had held {held} since {}, and no later state explains the result",
            self.line(at),
            self.describe_progress(at, past),
            self.version(last),
        );
        self.violation(at, rule, &[self.witness(last), past.by], why)
    }

    fn no_writer(&self, place: usize) -> Violation {
        let write = &self.order.writes[place - 1];
        let mut others: Vec<_> = write.candidates.iter().copied().map(Some).collect();
        others.truncate(CANDIDATES_SHOWN_MAX);
        let pasts = others.iter().flatten().map(|&candidate| self.placements[candidate].by);
        let pasts: Vec<_> = pasts.collect();
        others.extend(pasts);
        let lines: Vec<_> = write
            .candidates
            .iter()
            .map(|&candidate| {
                let step = &self.program.steps[candidate];
                let past = self.placements[candidate];
                if past.place >= place {
                    format!(
                        "line {}: {}",
                        step.source.invoke_line,
                        self.describe_progress(candidate, past)
                    )
                } else if self.fits(candidate, place) {
                    format!("line {} wrote another version", step.source.invoke_line)
                } else {
                    let held = self.order.state(step.key, place - 1);
                    format!(
                        "line {}: the key held {} at that point",
                        step.source.invoke_line,
                        show_state(held)
                    )
                }
            })
            .collect();
        let why = format!(
            "line {} saw {} at {}, but no write was acknowledged with that version, and no indeterminate \
             write can have it ({})",
            self.line(write.witness),
            show_state(write.state),
            self.version(place),
            lines.join("; "),
        );
        self.violation(write.witness, "a version no client could have written", &others, why)
    }
}

/// Formats a state that may be unknown.
fn show_state(state: Option<State>) -> String {
    state.map_or_else(|| "some value".to_owned(), show)
}

/// The maximum number of indeterminate writes that an explanation cites.
const CANDIDATES_SHOWN_MAX: usize = 3;
