//! The search model of a register. States are small integers, and values with a single writer are marked.
//!
//! Such a value never recurs, so the search does not overwrite it until it has taken all the certain steps
//! that read it.

use std::collections::{BTreeSet, HashMap};

use super::{Action, Register, State, show};
use crate::linearizable::object::{Object, Step};

/// The precondition and effect of a step, with states as numbers.
#[derive(Clone, Copy, Debug)]
struct Requirement {
    state_read: Option<usize>,
    state_excluded: Option<usize>,
    state_written: Option<usize>,
    certain: bool,
}

/// A register whose states are numbered for the search.
#[derive(Clone, Debug)]
pub(crate) struct Numbered<'r, 'a> {
    register: &'r Register<'a>,
    /// The states, sorted, so that the initial state comes first.
    states: Vec<State>,
    requirements: Vec<Requirement>,
    /// For each state, whether it can be current only once because it has a single writer.
    single: Vec<bool>,
    /// For each state, the number of certain readers that are not taken yet.
    readers_left: Vec<usize>,
}

impl<'r, 'a> Numbered<'r, 'a> {
    pub(crate) fn new(register: &'r Register<'a>) -> Self {
        let state_excluded = |action| match action {
            Action::Mismatch(state) => Some(state),
            _ => None,
        };
        let named = |step: &Step<'_, Action>| {
            [step.action.state_read(), step.action.state_written(), state_excluded(step.action)]
        };
        let named = register.steps.iter().flat_map(named).flatten();
        let states: BTreeSet<State> = named.chain([None]).collect();
        let states: Vec<State> = states.into_iter().collect();
        let numbers: HashMap<State, usize> =
            states.iter().enumerate().map(|(number, &state)| (state, number)).collect();
        let number = |state: Option<State>| state.map(|state| numbers[&state]);
        let requirement = |step: &Step<'_, Action>| Requirement {
            state_read: number(step.action.state_read()),
            state_excluded: number(state_excluded(step.action)),
            state_written: number(step.action.state_written()),
            certain: step.is_certain(),
        };
        let requirements: Vec<Requirement> = register.steps.iter().map(requirement).collect();

        let mut readers_left = vec![0; states.len()];
        for requirement in requirements.iter().filter(|requirement| requirement.certain) {
            if let Some(state) = requirement.state_read {
                readers_left[state] += 1;
            }
        }
        let writers = register.writers();
        let single =
            |state: &State| writers.get(state).map_or(0, Vec::len) == usize::from(state.is_some());
        let single = states.iter().map(single).collect();
        Self { register, states, requirements, single, readers_left }
    }
}

impl Object for Numbered<'_, '_> {
    type Action = Action;
    type State = usize;

    fn key(&self) -> &str {
        self.register.key
    }

    fn steps(&self) -> &[Step<'_, Action>] {
        &self.register.steps
    }

    fn initial(&self) -> usize {
        0
    }

    fn after(&self, step: usize, state: usize) -> Option<usize> {
        let requirement = &self.requirements[step];
        let found = requirement.state_read.is_none_or(|wanted| wanted == state);
        (found && requirement.state_excluded != Some(state))
            .then(|| requirement.state_written.unwrap_or(state))
    }

    fn is_read_only(&self, step: usize) -> bool {
        self.requirements[step].state_written.is_none()
    }

    fn number(state: usize) -> u128 {
        state as u128
    }

    fn is_promising(&self, step: usize, state: usize, _after: usize) -> bool {
        let requirement = &self.requirements[step];
        let own = usize::from(requirement.certain && requirement.state_read.is_some());
        !self.single[state] || self.readers_left[state] <= own
    }

    fn take(&mut self, step: usize) {
        if let Requirement { state_read: Some(found), certain: true, .. } = self.requirements[step]
        {
            self.readers_left[found] -= 1;
        }
    }

    fn undo(&mut self, step: usize) {
        if let Requirement { state_read: Some(found), certain: true, .. } = self.requirements[step]
        {
            self.readers_left[found] += 1;
        }
    }

    fn show(&self, state: usize) -> String {
        show(self.states[state])
    }

    fn describe(&self, step: usize) -> String {
        match self.register.steps[step].action {
            Action::Read(state) | Action::Swap(state, _) => format!("saw {}", show(state)),
            Action::Mismatch(state) => format!("saw a value other than {}", show(state)),
            Action::Write(state) => format!("wrote {}", show(state)),
        }
    }

    fn wrote_state_of(&self, writer: usize, reader: usize) -> bool {
        let found = self.requirements[reader].state_read;
        found.is_some() && self.requirements[writer].state_written == found
    }
}
