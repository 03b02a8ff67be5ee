//! Explains a failed search by the return that no legal order gets past.

use super::{Lookahead, Object, Search, Taken, is_call, step_of};
use crate::Violation;
use crate::history::Operation;
use crate::linearizable::object::cite;

/// The latest return at which an order got stuck.
#[derive(Debug)]
pub(super) struct Stop<S> {
    step: usize,
    /// The states that different orders had at that return.
    states: Vec<S>,
    /// The step that wrote the first of these states.
    last_write: Option<usize>,
    /// The steps that had been called but not taken.
    waiting: Vec<usize>,
}

/// The maximum number of states that an explanation lists.
const STATES_SHOWN_MAX: usize = 4;
/// The maximum number of writers of the read value that an explanation cites. It cites the latest ones.
const WRITERS_SHOWN_MAX: usize = 2;
/// The maximum number of waiting steps that an explanation cites.
const WAITING_SHOWN_MAX: usize = 3;

impl<O: Object> Search<O> {
    /// Records that an order got stuck at the return of a step.
    pub(super) fn record_stop(&mut self, step: usize) {
        let line = |step: usize| self.object.steps()[step].ret;
        match &mut self.stop {
            Some(stop) if stop.step == step => {
                if stop.states.len() < STATES_SHOWN_MAX && !stop.states.contains(&self.state) {
                    stop.states.push(self.state);
                }
                return;
            }
            Some(stop) if line(stop.step) > line(step) => return,
            _ => {}
        }
        let mut waiting = Vec::new();
        let mut node = self.next[0];
        while is_call(node) && waiting.len() < WAITING_SHOWN_MAX {
            if step_of(node) != step {
                waiting.push(step_of(node));
            }
            node = self.next[node];
        }
        let writes = |taken: &&Taken<O::State>| !self.object.is_read_only(taken.step);
        let last_write = self.taken.iter().rev().find(writes).map(|taken| taken.step);
        self.stop = Some(Stop { step, states: vec![self.state], last_write, waiting });
    }

    pub(super) fn explain(&self) -> Violation {
        let stop = self.stop.as_ref().expect("an order fails at a return");
        let steps = self.object.steps();
        let stopped = &steps[stop.step];
        let wrote = (0..steps.len()).rev().filter(|&at| {
            steps[at].call < stopped.ret && self.object.wrote_state_of(at, stop.step)
        });
        let others = stop.last_write.iter().chain(&stop.waiting).copied();
        let cited = others.chain(wrote.take(WRITERS_SHOWN_MAX)).chain([stop.step]);
        let sources: Vec<&Operation> = cited.map(|at| steps[at].source).collect();

        let mut states = stop.states.clone();
        states.sort_unstable();
        let mut states: Vec<_> = states.into_iter().map(|state| self.object.show(state)).collect();
        if states.len() == STATES_SHOWN_MAX {
            states.push("others".to_owned());
        }
        let states = states.join(" or ");
        let requirement = self.object.describe(stop.step);
        let (call, ret) = (stopped.call, stopped.ret);
        let why = match self.lookahead {
            Lookahead::None => format!(
                "every legal order has the state {states} before line {ret}; but the operation of lines \
                 {call}-{ret} {requirement}"
            ),
            Lookahead::Used => format!(
                "no legal order gets past line {ret}, where the operation of line {call} returned: it \
                 {requirement}, the state there is {states}, and the order must also explain later reads"
            ),
        };
        Violation {
            key: self.object.key().to_owned(),
            rule: "no order of the operations is legal",
            operations: cite(self.object.key(), &sources),
            why,
        }
    }
}
