//! Test support: reference models of a counter and a list, simulated clients of correct and faulty stores,
//! and a brute-force search through all orders.

use std::io;

use super::*;
use crate::Recorder;
use crate::history::{Extras, MicroOp, Outcome, Value};
use crate::rng::Rng;

/// The content of the key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Contents {
    Sum(i64),
    List(Vec<i64>),
}

/// A fault of a store.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Fault {
    /// Returns an old state for a read.
    StaleRead,
    /// Acknowledges an update and then loses it.
    Lost,
    /// Applies an update twice.
    Doubled,
    /// Inserts an element before earlier ones.
    Reordered,
    /// Applies an update that no client sent.
    Phantom,
    /// Applies an addition that exceeds its bounds.
    OutOfBounds,
}

/// The parameters of a simulated run.
#[derive(Clone, Debug)]
pub(super) struct Workload {
    pub(super) clients: usize,
    pub(super) operations: usize,
    /// The content before the first operation.
    pub(super) empty: Contents,
    /// The operations to choose from. `+` joins the micro-operations of one operation.
    pub(super) mix: &'static [&'static str],
    /// The number of distinct values to add or append. With `None`, each value is larger than all earlier
    /// ones.
    pub(super) values: Option<usize>,
    /// The percentage of operations that end indeterminate, or fail before they take effect.
    pub(super) failure_percent: usize,
    /// The fault, the number of operations before it can occur, its probability in percent, and its maximum
    /// count.
    pub(super) fault: Option<(Fault, usize, usize, usize)>,
}

pub(super) const COUNTER: &[&str] = &["r", "r", "add", "add", "badd", "add+r", "r+badd"];
pub(super) const ADDITIONS: &[&str] = &["r", "add"];
pub(super) const LIST: &[&str] = &["r", "r", "append", "append", "append+r", "append+append"];
pub(super) const APPENDS: &[&str] = &["r", "append"];

/// Applies a micro-operation to `held` and returns the reply, or `None` if it is out of bounds.
fn perform(op: &MicroOp, held: &mut Contents) -> Option<MicroOp> {
    let answer = match (op, held) {
        (MicroOp::Read { key, .. }, Contents::Sum(sum)) => {
            MicroOp::Read { key: key.clone(), value: Value::Integer(*sum) }
        }
        (MicroOp::Read { key, .. }, Contents::List(list)) => {
            MicroOp::Read { key: key.clone(), value: Value::List(list.clone()) }
        }
        (MicroOp::Add { amount, .. }, Contents::Sum(sum)) => {
            *sum += amount;
            op.clone()
        }
        (MicroOp::BoundedAdd { amount, low, high, .. }, Contents::Sum(sum)) => {
            *sum = Some(*sum + amount).filter(|after| (low..=high).contains(&after))?;
            op.clone()
        }
        (MicroOp::Append { value, .. }, Contents::List(list)) => {
            list.push(*value);
            op.clone()
        }
        (op, held) => panic!("{held:?} does not support {op}"),
    };
    Some(answer)
}

/// Applies an operation and returns the reply. An operation that is out of bounds has no effect.
fn perform_all(ops: &[MicroOp], held: &mut Contents) -> Option<Vec<MicroOp>> {
    let mut after = held.clone();
    let answers = ops.iter().map(|op| perform(op, &mut after)).collect::<Option<_>>()?;
    *held = after;
    Some(answers)
}

/// Tries every order that real time allows, with and without each indeterminate operation.
pub(super) fn some_order_is_legal(operations: &[Operation], empty: &Contents) -> bool {
    fn extend(left: &[&Operation], held: &Contents) -> bool {
        let Some(deadline) = left.iter().filter_map(|op| op.return_line).min() else { return true };
        left.iter().enumerate().any(|(at, op)| {
            let mut after = held.clone();
            let answers = perform_all(&op.micro_ops, &mut after);
            let legal = match op.outcome {
                Outcome::Ok => answers.as_ref() == Some(&op.micro_ops),
                Outcome::Mismatch => answers.is_none(),
                _ => true,
            };
            let mut rest = left.to_vec();
            rest.remove(at);
            op.invoke_line < deadline && legal && extend(&rest, &after)
        })
    }
    let counts: Vec<_> = operations.iter().filter(|op| op.outcome != Outcome::Fail).collect();
    extend(&counts, empty)
}

enum Client {
    Idle,
    Called(Vec<MicroOp>),
    /// The operation took effect with this reply. `None` means that it was out of bounds.
    Applied(Option<Vec<MicroOp>>),
}

/// Simulates a store with concurrent clients. Each operation takes effect atomically between its call and its
/// return. An indeterminate one takes effect before or after its `info`, or never. Also returns whether the
/// fault occurred.
pub(super) fn simulate(seed: u64, workload: &Workload) -> (Vec<Operation>, bool) {
    let mut rng = Rng(seed);
    let recorder = Recorder::new(io::sink());
    let mut clients: Vec<_> =
        (0..workload.clients).map(|_| (recorder.process(), Client::Idle)).collect();
    let mut store = Store { held: workload.empty.clone(), past: Vec::new(), faults: 0 };
    let (mut invoked, mut time) = (0, 0);
    let mut late: Vec<Vec<MicroOp>> = Vec::new();
    while invoked < workload.operations || clients.iter().any(|(_, c)| !matches!(c, Client::Idle)) {
        time += 1;
        if !late.is_empty() && rng.percent(10) {
            let ops = late.swap_remove(rng.below(late.len()));
            perform_all(&ops, &mut store.held);
        }
        let chosen = rng.below(workload.clients);
        let (process, client) = &mut clients[chosen];
        *client = match std::mem::replace(client, Client::Idle) {
            Client::Idle if invoked == workload.operations => Client::Idle,
            Client::Idle => {
                invoked += 1;
                let ops = draw(&mut rng, workload, invoked as i64);
                recorder.invoke(*process, time, ops.clone(), Extras::default()).unwrap();
                Client::Called(ops)
            }
            Client::Called(ops) if rng.percent(workload.failure_percent) => {
                if rng.percent(50) {
                    recorder.fail(*process, time, Extras::default()).unwrap();
                } else {
                    *process = recorder.info(*process, time, Extras::default()).unwrap();
                    late.push(ops);
                }
                Client::Idle
            }
            Client::Called(ops) => Client::Applied(store.answer(&ops, workload, invoked, &mut rng)),
            Client::Applied(answer) => {
                if rng.percent(workload.failure_percent / 2) {
                    *process = recorder.info(*process, time, Extras::default()).unwrap();
                } else if let Some(ops) = answer {
                    recorder.ok(*process, time, ops, Extras::default()).unwrap();
                } else {
                    recorder.mismatch(*process, time, Extras::default()).unwrap();
                }
                Client::Idle
            }
        };
    }
    (recorder.history().operations(), store.faults > 0)
}

fn draw(rng: &mut Rng, workload: &Workload, fresh: i64) -> Vec<MicroOp> {
    let mix = workload.mix[rng.below(workload.mix.len())];
    let mut micro_op = |(at, name): (usize, &str)| {
        let key = "k".to_owned();
        let value =
            workload.values.map_or(2 * fresh + at as i64, |count| rng.below(count) as i64 + 1);
        let amount = if workload.values.is_some() && rng.percent(30) { -value } else { value };
        match name {
            "r" => MicroOp::Read { key, value: Value::Absent },
            "add" => MicroOp::Add { key, amount },
            "badd" => MicroOp::BoundedAdd { key, amount, low: 0, high: 5 },
            "append" => MicroOp::Append { key, value },
            other => panic!("{other}"),
        }
    };
    mix.split('+').enumerate().map(&mut micro_op).collect()
}

struct Store {
    held: Contents,
    past: Vec<Contents>,
    faults: usize,
}

impl Store {
    fn answer(
        &mut self,
        ops: &[MicroOp],
        workload: &Workload,
        invoked: usize,
        rng: &mut Rng,
    ) -> Option<Vec<MicroOp>> {
        let faulty = workload.fault.filter(|&(_, from, percent, most)| {
            invoked >= from && self.faults < most && rng.percent(percent)
        });
        let before = self.held.clone();
        self.past.push(before.clone());
        let mut answer = perform_all(ops, &mut self.held);
        let changed = self.held != before;
        let is_fault = match (faulty.map(|(fault, ..)| fault), &mut self.held) {
            (Some(Fault::StaleRead), held) if !changed && self.past[0] != *held => {
                let past = &mut self.past[rng.below(self.past.len().div_ceil(2))].clone();
                answer = perform_all(ops, past);
                true
            }
            (Some(Fault::Lost), held) if changed => {
                *held = before;
                true
            }
            (Some(Fault::Doubled), held) if changed => perform_all(ops, held).is_some(),
            (Some(Fault::Reordered), Contents::List(list)) if changed && list.len() > 1 => {
                let last = list.pop().unwrap();
                list.insert(rng.below(list.len().div_ceil(2)), last);
                true
            }
            (Some(Fault::Phantom), Contents::List(list)) => {
                list.push(-7);
                true
            }
            (Some(Fault::Phantom), Contents::Sum(sum)) => {
                *sum += 1;
                true
            }
            (Some(Fault::OutOfBounds), Contents::Sum(sum)) if answer.is_none() => {
                let bounded = |op: &MicroOp| match op {
                    MicroOp::BoundedAdd { amount, .. } => *amount,
                    _ => 0,
                };
                let unbounded = ops.iter().map(|op| perform(op, &mut Contents::Sum(*sum)));
                answer =
                    Some(unbounded.zip(ops).map(|(done, op)| done.unwrap_or(op.clone())).collect());
                *sum += ops.iter().map(bounded).sum::<i64>();
                true
            }
            _ => false,
        };
        self.faults += usize::from(is_fault);
        answer
    }
}

/// Changes an operation's result or outcome.
pub(super) fn corrupt(operations: &mut [Operation], rng: &mut Rng) {
    let operation = &mut operations[rng.below(operations.len())];
    let (invoke_line, outcome) = (operation.invoke_line, operation.outcome);
    let at = rng.below(operation.micro_ops.len());
    let reads = operation.micro_ops.iter().any(|op| matches!(op, MicroOp::Read { .. }));
    match (&mut operation.micro_ops[at], outcome) {
        (MicroOp::Read { value: Value::Integer(sum), .. }, Outcome::Ok) => {
            *sum += rng.below(5) as i64 - 2;
        }
        (MicroOp::Read { value: Value::List(list), .. }, Outcome::Ok) => {
            let place = rng.below(list.len() + 1);
            match rng.below(3) {
                0 => list.insert(place, rng.below(6) as i64 + 1),
                1 if place > 1 => list.swap(place - 2, place - 1),
                _ => drop(list.pop()),
            }
        }
        (_, Outcome::Ok) if rng.percent(50) => operation.outcome = Outcome::Fail,
        (MicroOp::BoundedAdd { .. }, Outcome::Ok) => operation.outcome = Outcome::Mismatch,
        (_, Outcome::Ok) => operation.return_line = Some(invoke_line + 1),
        // Its reads would need results.
        _ if reads => {}
        (_, Outcome::Fail | Outcome::Mismatch) => operation.outcome = Outcome::Ok,
        (_, Outcome::Info | Outcome::Pending) => {
            operation.outcome = Outcome::Ok;
            operation.return_line = Some(invoke_line + 1);
        }
    }
}
