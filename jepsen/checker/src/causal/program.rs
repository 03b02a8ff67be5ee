//! Converts a history into steps on registers, with the order that is known before any read of an absent key
//! has a source.
//!
//! Step `i` is operation `i`. An acknowledged eventual write becomes two steps. One is the write, which has
//! no past. The other is the operation, which passes on its session's past together with the write:
//!
//! ```text
//!   process 0 ─▶ w x 1 ─────▶ (operation) ─▶ r x          r has both writes in its past;
//!                   w x 2 ──────▲                         reading x = 2 elsewhere does not imply x = 1
//! ```

use std::collections::{BTreeMap, HashMap};

use super::UnknownReason;
use crate::CitedOperation;
use crate::history::{Operation, Outcome, Version};
use crate::levels::Level;
use crate::linearizable::register::{Action, State, action};
use crate::session_order::{Place, SessionOrder};

/// A read or write of a key, or a step that only passes on a past.
#[derive(Clone, Debug)]
pub(super) struct Step<'a> {
    pub(super) source: &'a Operation,
    /// The effect on the register. `None` if there is none, or if it is not checked.
    pub(super) action: Option<Action>,
    /// The index of the key. Meaningful only if `action` is set.
    pub(super) key: usize,
    pub(super) level: Level,
    /// The position in the session. An acknowledged eventual write has the position of its operation. `None`
    /// if the outcome is unknown.
    pub(super) place: Option<Place>,
    /// The index among the *loose* steps: indeterminate and eventual writes, which are in a past only if an
    /// operation saw them.
    pub(super) loose: Option<usize>,
    /// The direct predecessors.
    pub(super) after: Vec<usize>,
}

impl Step<'_> {
    /// The state that the step writes, if any.
    pub(super) fn state_written(&self) -> Option<State> {
        self.action.and_then(Action::state_written)
    }

    /// The line of the step's return, or of its invocation if it never returned.
    pub(super) fn line(&self) -> usize {
        self.source.return_line.unwrap_or(self.source.invoke_line)
    }

    /// Whether the step's outcome is known.
    pub(super) fn is_certain(&self) -> bool {
        !self.source.outcome.is_unknown()
    }
}

/// The write that a step read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Source {
    /// The step did not read, or may not have happened.
    Nothing,
    /// The initial state.
    Initial,
    /// The write of this step.
    Step(usize),
    /// Undecided: the key was absent, and several deletes could explain that.
    Open,
}

/// The writes of a key on one chain, in chain order, as pairs of position and step.
#[derive(Clone, Debug, Default)]
pub(super) struct ChainWrites(Vec<(u32, usize)>);

impl ChainWrites {
    /// The writes up to and including a position on the chain.
    pub(super) fn upto(&self, place: u32) -> impl DoubleEndedIterator<Item = usize> + '_ {
        let count = match self.0.last() {
            // Most pasts include all of a chain that has ended.
            Some(&(last, _)) if last <= place => self.0.len(),
            _ => self.0.partition_point(|&(at, _)| at <= place),
        };
        self.0[..count].iter().map(|&(_, step)| step)
    }
}

/// The writes of a key.
#[derive(Clone, Debug, Default)]
pub(super) struct Writes {
    /// The certain writes, by chain.
    pub(super) by_chain: BTreeMap<usize, ChainWrites>,
    /// Like `by_chain`, but only the log writes.
    pub(super) log_by_chain: BTreeMap<usize, ChainWrites>,
    /// The loose writes by process, in program order.
    pub(super) loose: BTreeMap<u64, Vec<usize>>,
    /// The deletes that may have happened, in line order.
    pub(super) deletes: Vec<usize>,
}

/// The steps of all sessions.
#[derive(Clone, Debug)]
pub(super) struct Program<'a> {
    pub(super) operations: &'a [Operation],
    /// The keys, by index.
    pub(super) keys: Vec<&'a str>,
    pub(super) steps: Vec<Step<'a>>,
    pub(super) sources: Vec<Source>,
    /// An indeterminate conditional write whose value was read, although its expected value was never
    /// written.
    pub(super) thin_swap: Option<usize>,
    /// The writes of each key.
    pub(super) writes: Vec<Writes>,
    /// The likely order of the writes, used only to order guesses. It follows the versions if all
    /// acknowledged writes have one, and the lines otherwise.
    pub(super) ranks: Vec<usize>,
    pub(super) chains: usize,
    /// The number of loose steps.
    pub(super) loose: usize,
    /// For each step that reads the log: the last local writes to the key that its own session has made or read.
    pub(super) own_writes: Vec<Vec<usize>>,
    /// Pairs of writes by one session to one key, where the second is eventual. The second overwrites the
    /// first, although it does not depend on it.
    pub(super) own_order: Vec<(usize, usize)>,
}

impl<'a> Program<'a> {
    /// Builds the program from the operations of a history, in invocation order.
    pub(super) fn new(operations: &'a [Operation]) -> Result<Self, UnknownReason> {
        let order = SessionOrder::new(operations);
        let mut program = Self {
            operations,
            keys: Vec::new(),
            steps: Vec::with_capacity(operations.len()),
            sources: Vec::new(),
            thin_swap: None,
            writes: Vec::new(),
            ranks: Vec::new(),
            chains: order.chains,
            loose: 0,
            own_writes: Vec::new(),
            own_order: Vec::new(),
        };
        program.take_steps(&order)?;
        program.find_sources()?;
        program.collect_writes();
        program.find_own(&order);
        program.rank();
        Ok(program)
    }

    fn rank(&mut self) {
        let steps = &self.steps;
        let line = |at: usize| steps[at].source.invoke_line;
        self.ranks = (0..steps.len()).map(line).collect();
        let version = |at: usize| steps[at].source.extras.version.as_ref();
        let mut writes: Vec<usize> =
            (0..steps.len()).filter(|&at| steps[at].state_written().is_some()).collect();
        if writes.iter().any(|&at| steps[at].is_certain() && version(at).is_none()) {
            return;
        }
        writes.sort_by_key(|&at| version(at));
        for (rank, &at) in writes.iter().enumerate() {
            self.ranks[at] = 2 * rank;
        }
        // An indeterminate write probably follows the writes that were acknowledged before it began.
        writes.sort_by_key(|&at| line(at));
        let mut highest = 0;
        for at in writes {
            if steps[at].is_certain() {
                highest = highest.max(self.ranks[at]);
            } else {
                self.ranks[at] = highest + 1;
            }
        }
    }

    fn take_steps(&mut self, order: &SessionOrder) -> Result<(), UnknownReason> {
        let mut keys: BTreeMap<&str, usize> = BTreeMap::new();
        let mut eventual = Vec::new();
        for (at, source) in self.operations.iter().enumerate() {
            let level = Level::of(source, Level::Causal);
            let level = level.map_err(|level| UnknownReason::Level {
                line: source.invoke_line,
                level: level.to_owned(),
            })?;
            let does = action(source).ok_or_else(|| UnknownReason::NotARegister {
                line: source.invoke_line,
                text: CitedOperation::across(source).text,
            })?;
            let key = *keys.entry(source.micro_ops[0].key()).or_insert_with_key(|key| {
                self.keys.push(*key);
                self.keys.len() - 1
            });
            let reads = matches!(does, Action::Read(_));
            let checked = match source.outcome {
                Outcome::Ok => !(reads && level == Level::Eventual),
                Outcome::Fail | Outcome::Mismatch => false,
                Outcome::Info | Outcome::Pending => !reads,
            };
            let mut step = Step {
                source,
                action: checked.then_some(does),
                key,
                level,
                place: order.places[at],
                loose: None,
                after: order.after[at].clone(),
            };
            if checked && level == Level::Eventual && step.is_certain() {
                step.action = None;
                let write = Step { action: Some(does), after: Vec::new(), ..step.clone() };
                eventual.push((at, write));
            } else if checked && level == Level::Eventual {
                step.after.clear();
            }
            self.steps.push(step);
        }
        for (at, write) in eventual {
            let number = self.steps.len();
            self.steps[at].after.push(number);
            self.steps.push(write);
        }
        for step in &mut self.steps {
            let eventual = step.level == Level::Eventual;
            if step.state_written().is_some() && (eventual || !step.is_certain()) {
                step.loose = Some(self.loose);
                self.loose += 1;
            }
        }
        Ok(())
    }

    /// Finds the write that each step read. This also determines which indeterminate writes happened.
    fn find_sources(&mut self) -> Result<(), UnknownReason> {
        let mut writers: HashMap<(usize, i64), usize> = HashMap::new();
        let mut deletes: BTreeMap<(usize, &Version), Option<usize>> = BTreeMap::new();
        let mut deleted = vec![false; self.keys.len()];
        for (at, step) in self.steps.iter().enumerate() {
            match step.state_written() {
                Some(Some(value)) => {
                    if let Some(other) = writers.insert((step.key, value), at) {
                        let mut lines = [other, at].map(|at| self.steps[at].source.invoke_line);
                        lines.sort_unstable();
                        let key = self.keys[step.key].to_owned();
                        return Err(UnknownReason::WrittenTwice { key, lines: lines.into() });
                    }
                }
                Some(None) => {
                    deleted[step.key] = true;
                    let version = step.source.extras.version.as_ref();
                    if let Some(version) = version.filter(|_| step.is_certain()) {
                        let one = |other: &mut Option<usize>| *other = None;
                        deletes.entry((step.key, version)).and_modify(one).or_insert(Some(at));
                    }
                }
                None => {}
            }
        }
        self.sources = vec![Source::Nothing; self.steps.len()];
        let does_read = |step: &Step<'_>| step.action.and_then(Action::state_read);
        let certain = |&at: &usize| self.steps[at].is_certain();
        let mut happened: Vec<usize> = (0..self.steps.len()).filter(certain).collect();
        while let Some(at) = happened.pop() {
            let step = &self.steps[at];
            let Some(found) = does_read(step) else { continue };
            let version = step.source.extras.version.as_ref();
            let shown = version.filter(|_| matches!(step.action, Some(Action::Read(_))));
            let source = match found {
                Some(value) => writers.get(&(step.key, value)).copied(),
                None => shown.and_then(|version| *deletes.get(&(step.key, version))?),
            };
            self.sources[at] = match (source, found) {
                (Some(source), _) => {
                    if !self.steps[source].is_certain() && self.sources[source] == Source::Nothing {
                        happened.push(source);
                    }
                    Source::Step(source)
                }
                (None, None) if deleted[step.key] => Source::Open,
                (None, None) => Source::Initial,
                (None, Some(_)) => {
                    // For a certain step, the thin-air check reports this case.
                    self.thin_swap = self.thin_swap.max((!step.is_certain()).then_some(at));
                    Source::Nothing
                }
            };
        }
        Ok(())
    }

    fn collect_writes(&mut self) {
        self.writes = vec![Writes::default(); self.keys.len()];
        let mut writes: Vec<usize> =
            (0..self.steps.len()).filter(|&at| self.steps[at].state_written().is_some()).collect();
        writes.sort_by_key(|&at| self.steps[at].source.invoke_line);
        for at in writes {
            let step = &self.steps[at];
            let of_key = &mut self.writes[step.key];
            if let Some(place) = step.place {
                of_key.by_chain.entry(place.chain).or_default().0.push((place.at, at));
                if step.level.is_log() {
                    of_key.log_by_chain.entry(place.chain).or_default().0.push((place.at, at));
                }
            }
            if step.loose.is_some() {
                of_key.loose.entry(step.source.process).or_default().push(at);
            }
            if step.state_written() == Some(None) {
                of_key.deletes.push(at);
            }
        }
    }

    fn find_own(&mut self, order: &SessionOrder) {
        let mut own_writes = vec![Vec::new(); self.steps.len()];
        let mut own_order = Vec::new();
        let eventual: HashMap<usize, usize> = (self.operations.len()..self.steps.len())
            .map(|write| (self.steps[write].source.invoke_line, write))
            .collect();
        // For each key and chain, the local writes whose values its reads have returned.
        let mut read = vec![BTreeMap::<usize, ChainWrites>::new(); self.keys.len()];
        order.walk(|at, own| {
            let step = &self.steps[at];
            // For an acknowledged eventual write, use the step of the write itself.
            let at = eventual.get(&step.source.invoke_line).copied().unwrap_or(at);
            let step = &self.steps[at];
            let does_read = step.action.and_then(Action::state_read).is_some();
            if does_read && step.level.is_log() {
                let by_chain = &self.writes[step.key].by_chain;
                let local = |at: &usize| !self.steps[*at].level.is_log();
                for (&chain, writes) in by_chain {
                    own_writes[at].extend(writes.upto(own.of(chain)).rfind(local));
                }
                for (&chain, writes) in
                    read[step.key].iter().filter(|_| !step.source.extras.in_upgrade)
                {
                    own_writes[at].extend(writes.upto(own.of(chain)).next_back());
                }
            }
            if let (Source::Step(write), Some(place)) = (self.sources[at], step.place)
                && self.steps[write].state_written() != Some(None)
                && !self.steps[write].level.is_log()
            {
                read[step.key].entry(place.chain).or_default().0.push((place.at, write));
            }
            if step.state_written().is_some() && step.level == Level::Eventual {
                for (&chain, writes) in &self.writes[step.key].by_chain {
                    let last = writes.upto(own.of(chain)).next_back();
                    own_order.extend(last.map(|last| (last, at)));
                }
            }
        });
        (self.own_writes, self.own_order) = (own_writes, own_order);
    }

    /// The line of the first read of an absent key whose source is undecided.
    pub(super) fn first_undecided_line(&self) -> Option<usize> {
        let open = |at: &usize| self.sources[*at] == Source::Open;
        let lines = (0..self.steps.len()).filter(open).map(|at| self.steps[at].source.invoke_line);
        lines.min()
    }
}
