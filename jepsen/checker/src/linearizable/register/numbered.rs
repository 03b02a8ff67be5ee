//! The search model of a register. States are small integers, and values with a single writer are marked.
//!
//! Such a value never recurs, so the search does not overwrite it until it has taken all the certain steps
//! that read it.

use std::collections::{BTreeSet, HashMap};

use super::{Action, Register, State, show};
use crate::linearizable::object::{Object, Step};

/// The precondition and effect of a step, with states as numbers.
#[derive(Clone, Copy, Debug)]
struct Demand {
    finds: Option<usize>,
    avoids: Option<usize>,
    leaves: Option<usize>,
    certain: bool,
}

/// A register whose states are numbered for the search.
#[derive(Clone, Debug)]
pub(crate) struct Numbered<'r, 'a> {
    register: &'r Register<'a>,
    /// The states, sorted, so that the initial state comes first.
    states: Vec<State>,
    demands: Vec<Demand>,
    /// For each state, whether it can be current only once because it has a single writer.
    single: Vec<bool>,
    /// For each state, the number of certain readers that are not taken yet.
    finders_left: Vec<usize>,
}

impl<'r, 'a> Numbered<'r, 'a> {
    pub(crate) fn new(register: &'r Register<'a>) -> Self {
        let avoids = |action| match action {
            Action::Mismatch(state) => Some(state),
            _ => None,
        };
        let named = |step: &Step<'_, Action>| {
            [step.action.finds(), step.action.leaves(), avoids(step.action)]
        };
        let named = register.steps.iter().flat_map(named).flatten();
        let states: BTreeSet<State> = named.chain([None]).collect();
        let states: Vec<State> = states.into_iter().collect();
        let numbers: HashMap<State, usize> =
            states.iter().enumerate().map(|(number, &state)| (state, number)).collect();
        let number = |state: Option<State>| state.map(|state| numbers[&state]);
        let demand = |step: &Step<'_, Action>| Demand {
            finds: number(step.action.finds()),
            avoids: number(avoids(step.action)),
            leaves: number(step.action.leaves()),
            certain: step.is_certain(),
        };
        let demands: Vec<Demand> = register.steps.iter().map(demand).collect();

        let mut finders_left = vec![0; states.len()];
        for demand in demands.iter().filter(|demand| demand.certain) {
            if let Some(state) = demand.finds {
                finders_left[state] += 1;
            }
        }
        let writers = register.writers();
        let single =
            |state: &State| writers.get(state).map_or(0, Vec::len) == usize::from(state.is_some());
        let single = states.iter().map(single).collect();
        Self { register, states, demands, single, finders_left }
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
        let demand = &self.demands[step];
        let found = demand.finds.is_none_or(|wanted| wanted == state);
        (found && demand.avoids != Some(state)).then(|| demand.leaves.unwrap_or(state))
    }

    fn looks(&self, step: usize) -> bool {
        self.demands[step].leaves.is_none()
    }

    fn number(state: usize) -> u128 {
        state as u128
    }

    fn is_promising(&self, step: usize, state: usize, _after: usize) -> bool {
        let demand = &self.demands[step];
        let own = usize::from(demand.certain && demand.finds.is_some());
        !self.single[state] || self.finders_left[state] <= own
    }

    fn take(&mut self, step: usize) {
        if let Demand { finds: Some(found), certain: true, .. } = self.demands[step] {
            self.finders_left[found] -= 1;
        }
    }

    fn put_back(&mut self, step: usize) {
        if let Demand { finds: Some(found), certain: true, .. } = self.demands[step] {
            self.finders_left[found] += 1;
        }
    }

    fn show(&self, state: usize) -> String {
        show(self.states[state])
    }

    fn demand(&self, step: usize) -> String {
        match self.register.steps[step].action {
            Action::Read(state) | Action::Swap(state, _) => format!("saw {}", show(state)),
            Action::Mismatch(state) => format!("saw a value other than {}", show(state)),
            Action::Write(state) => format!("wrote {}", show(state)),
        }
    }

    fn made(&self, writer: usize, finder: usize) -> bool {
        let found = self.demands[finder].finds;
        found.is_some() && self.demands[writer].leaves == found
    }
}
