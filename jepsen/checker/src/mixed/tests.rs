//! Tests the projections against a log that folds local writes at random times, and against a brute-force
//! search.

use super::*;
use crate::history::Extras;
use crate::rng::Rng;
use crate::{linearizable, sequential};

type Cell = (Option<i64>, Option<Version>);

/// A model of a log, its clients, and the local writes that are not folded yet.
struct World {
    random: Rng,
    line: usize,
    time: u64,
    /// The log entries of all keys in one order: position, key, new value and version.
    log: Vec<(Version, String, Option<i64>, Version)>,
    unfolded: Vec<(usize, String, Option<i64>, Version)>,
    /// The position of each session in the log.
    positions: BTreeMap<u64, usize>,
    operations: Vec<Operation>,
    folded: Vec<Folded>,
    /// Whether a version is hidden, so that the versions do not determine the order of the writes.
    by_values: bool,
}

const KEYS: [&str; 2] = ["x", "y"];

impl World {
    fn new(seed: u64) -> Self {
        Self {
            random: Rng(seed),
            line: 0,
            time: 0,
            log: vec![],
            unfolded: vec![],
            positions: BTreeMap::new(),
            operations: vec![],
            folded: vec![],
            by_values: false,
        }
    }

    /// Hides the version in the reply to a log write. Returns whether there was such a write.
    fn hide_a_version(&mut self) -> bool {
        let is_log = |op: &Operation| op.extras.level.as_deref() != Some("causal");
        let writes =
            |op: &&mut Operation| is_log(op) && !matches!(op.micro_ops[0], MicroOp::Read { .. });
        let hidden = self.operations.iter_mut().find(writes);
        self.by_values = hidden.is_some();
        hidden.map(|operation| operation.extras.version = None).is_some()
    }

    fn cell(&self, key: &str, place: usize) -> Cell {
        let found = self.log[..place].iter().rev().find(|(_, of, ..)| of == key);
        found.map_or((None, None), |(.., value, version)| (*value, Some(version.clone())))
    }

    /// Folds a pending write. It has an effect unless the key already has a later version.
    fn fold(&mut self, at: usize) {
        let (_, key, value, version) = self.unfolded.remove(at);
        self.time += 1;
        let place = Version(vec![self.time, 0]);
        if self.cell(&key, self.log.len()).1.is_none_or(|there| there < version) {
            self.log.push((place.clone(), key.clone(), value, version.clone()));
            self.folded.push(Folded { key, value, version, place });
        }
    }

    fn step(&mut self) {
        if !self.unfolded.is_empty() && self.random.percent(33) {
            let at = self.random.below(self.unfolded.len());
            return self.fold(at);
        }
        let process = self.random.below(2) as u64;
        let key = KEYS[self.random.below(2)].to_string();
        let level = ["strict", "sequential", "causal"][self.random.below(3)];
        self.line += 1;
        let invoke_line = self.line;
        self.time += 1;
        let reads = self.random.percent(50);
        let value = self.random.percent(75).then_some(self.time as i64);
        let write = match value {
            Some(value) => MicroOp::Write { key: key.clone(), value },
            None => MicroOp::Delete { key: key.clone() },
        };
        let (micro_op, version) = match (level, reads) {
            ("causal", true) => return,
            ("causal", false) => {
                let version = Version(vec![self.time]);
                let of = process as usize;
                self.unfolded.push((of, key, value, version.clone()));
                (write, Some(version))
            }
            (level, reads) => {
                // The session's local writes of the key are folded first.
                while let Some(at) = self
                    .unfolded
                    .iter()
                    .position(|(of, of_key, ..)| *of == process as usize && *of_key == key)
                {
                    self.fold(at);
                }
                let positions = self.positions.entry(process).or_default();
                if reads {
                    let own: Vec<_> = self.folded.iter().map(|f| f.place.clone()).collect();
                    let last_own = self.log.iter().rposition(|(place, ..)| own.contains(place));
                    let least = if level == "strict" { self.log.len() } else { *positions };
                    let least = least.max(last_own.map_or(0, |at| at + 1));
                    let place = least + self.random.below(self.log.len() + 1 - least);
                    *positions = place.max(*positions);
                    let (seen, version) = self.cell(&key, place);
                    let version = version.filter(|_| seen.is_some());
                    let value = seen.map_or(Value::Absent, Value::Integer);
                    (MicroOp::Read { key, value }, version)
                } else {
                    self.time += 1;
                    let place = Version(vec![self.time, 1]);
                    self.log.push((place.clone(), key, value, place.clone()));
                    *positions = self.log.len();
                    (write, Some(place))
                }
            }
        };
        self.line += 1;
        self.operations.push(Operation {
            process,
            invoke_line,
            return_line: Some(self.line),
            micro_ops: vec![micro_op],
            outcome: Outcome::Ok,
            extras: Extras { level: Some(level.into()), version, ..Extras::default() },
        });
    }

    fn history(seed: u64, steps: usize) -> Self {
        let mut world = Self::new(seed);
        (0..steps).for_each(|_| world.step());
        world
    }

    /// Changes the result of a random read to the key's state at a random position.
    fn change_a_read(&mut self) -> bool {
        let reads: Vec<_> = (0..self.operations.len())
            .filter(|at| matches!(self.operations[*at].micro_ops[0], MicroOp::Read { .. }))
            .collect();
        if reads.is_empty() {
            return false;
        }
        let at = reads[self.random.below(reads.len())];
        let key = self.operations[at].micro_ops[0].key().to_owned();
        let place = self.random.below(self.log.len() + 1);
        let (seen, version) = self.cell(&key, place);
        let value = seen.map_or(Value::Absent, Value::Integer);
        let read = MicroOp::Read { key, value };
        let is_other = read != self.operations[at].micro_ops[0];
        self.operations[at].micro_ops[0] = read;
        self.operations[at].extras.version = version.filter(|_| seen.is_some());
        is_other
    }

    fn is_linearizable(&self) -> bool {
        let operations = strict(&self.operations, &self.folded);
        let budget = linearizable::Budget::default();
        let report = linearizable::check_operations(&operations, budget);
        report.verdict == linearizable::Verdict::Linearizable
    }

    fn is_sequential(&self) -> bool {
        let budget = sequential::Budget::default();
        let report = sequential::check_mixed(&self.operations, &self.folded, budget);
        report.verdict == sequential::Verdict::Sequential
    }

    fn fold_of(&self, operation: &Operation) -> Option<&Folded> {
        let version = operation.extras.version.as_ref();
        self.folded.iter().find(|folded| Some(&folded.version) == version)
    }

    /// The reference checker. With `strict`, it searches for an order that respects real time, with each
    /// local write anywhere after it was sent, or omitted. Otherwise it searches for an order that respects
    /// every session, and in which the positions of the writes increase if they are known.
    fn some_order_exists(&self, strict: bool) -> bool {
        let checked = |op: &&Operation| match op.extras.level.as_deref() {
            Some("causal") => self.fold_of(op).is_some(),
            Some("strict") => true,
            _ => !strict || !matches!(op.micro_ops[0], MicroOp::Read { .. }),
        };
        let left: Vec<_> = self.operations.iter().filter(checked).collect();
        self.extend(&left, &BTreeMap::new(), None, strict)
    }

    fn extend(
        &self,
        left: &[&Operation],
        cells: &BTreeMap<String, Cell>,
        last: Option<&Version>,
        strict: bool,
    ) -> bool {
        let is_local = |op: &Operation| op.extras.level.as_deref() == Some("causal");
        if left.iter().all(|op| strict && is_local(op)) {
            return true;
        }
        let is_before = |a: &Operation, b: &Operation| {
            let earlier = a.return_line < Some(b.invoke_line);
            let same_session = a.process == b.process && earlier;
            let same_key = a.micro_ops[0].key() == b.micro_ops[0].key();
            match (strict, is_local(a)) {
                (true, local) => !local && earlier,
                // If two local writes both had an effect, the first was folded first, because the second has
                // a later version.
                (false, true) => same_session && same_key,
                (false, false) => same_session,
            }
        };
        (0..left.len()).any(|at| {
            let mut rest = left.to_vec();
            let next = rest.remove(at);
            if rest.iter().any(|other| is_before(other, next)) {
                return false;
            }
            let place = match self.fold_of(next) {
                Some(folded) if is_local(next) => Some(&folded.place),
                _ => next.extras.version.as_ref(),
            };
            let key = next.micro_ops[0].key();
            let now = cells.get(key).cloned().unwrap_or_default();
            let value = match &next.micro_ops[0] {
                MicroOp::Read { value, .. } => {
                    let holds = now.0.map_or(Value::Absent, Value::Integer);
                    return *value == holds && self.extend(&rest, cells, last, strict);
                }
                MicroOp::Write { value, .. } => Some(*value),
                _ => None,
            };
            if !strict && !self.by_values && place <= last {
                return false;
            }
            let mut cells = cells.clone();
            cells.insert(key.to_owned(), (value, place.cloned()));
            self.extend(&rest, &cells, place, strict)
        })
    }
}

#[test]
fn a_correct_log_is_accepted_regardless_of_when_it_folds() {
    for seed in 0..400 {
        let world = World::history(seed, 60);
        assert!(world.is_linearizable(), "seed {seed}: {:#?}", world.operations);
        assert!(world.is_sequential(), "seed {seed}: {:#?}", world.operations);
    }
}

#[test]
fn both_projections_agree_with_their_definitions() {
    let mut counts = [[0; 2]; 2];
    for seed in 0..6_000 {
        let mut world = World::history(seed, 10);
        if !world.change_a_read() {
            continue;
        }
        for (strict, checked) in [(true, world.is_linearizable()), (false, world.is_sequential())] {
            let expected = world.some_order_exists(strict);
            assert_eq!(
                checked, expected,
                "seed {seed}, strict: {strict}: {:#?} {:#?}",
                world.operations, world.folded
            );
            counts[usize::from(strict)][usize::from(expected)] += 1;
        }
    }
    assert!(counts.iter().flatten().all(|count| *count > 200), "{counts:?}");
}

/// The search then looks for an order in which a local write is independent of its session's operations on
/// other keys.
#[test]
fn the_check_by_values_agrees_with_the_definition_if_a_version_is_missing() {
    let mut counts = [0; 2];
    for seed in 0..6_000 {
        let mut world = World::history(seed, 10);
        if !world.hide_a_version() || (seed % 2 == 0 && !world.change_a_read()) {
            continue;
        }
        let (checked, expected) = (world.is_sequential(), world.some_order_exists(false));
        assert_eq!(checked, expected, "seed {seed}: {:#?} {:#?}", world.operations, world.folded);
        counts[usize::from(expected)] += 1;
    }
    assert!(counts.iter().all(|count| *count > 200), "{counts:?}");
}

/// The verdict from the replies alone equals that of the reference checker, which knows every fold. Deletes
/// are excluded, because replies do not identify them.
#[test]
fn the_replies_suffice_to_check_the_strict_projection() {
    let mut counts = [0; 2];
    for seed in 0..20_000 {
        let mut world = World::history(seed, 10);
        if seed % 2 == 0 {
            world.change_a_read();
        }
        let deletes = |op: &Operation| matches!(op.micro_ops[0], MicroOp::Delete { .. });
        if world.operations.iter().any(deletes) {
            continue;
        }
        // As in a real store, the versions of log writes and local writes are comparable: both begin with the
        // time.
        let operations = strict(&world.operations, &infer_folds(&world.operations));
        let report = linearizable::check_operations(&operations, linearizable::Budget::default());
        let checked = report.verdict == linearizable::Verdict::Linearizable;
        let expected = world.some_order_exists(true);
        assert_eq!(checked, expected, "seed {seed}: {:#?} {:#?}", world.operations, world.folded);
        counts[usize::from(expected)] += 1;
    }
    assert!(counts.iter().all(|count| *count > 200), "{counts:?}");
}

/// An indeterminate local write is identified by its value. An indeterminate delete cannot be identified.
#[test]
fn unacknowledged_writes_are_found_in_the_log() {
    for seed in 0..2_000 {
        let mut world = World::history(seed, 30);
        for operation in &mut world.operations {
            if operation.extras.level.as_deref() == Some("causal") && operation.process == 0 {
                operation.outcome = Outcome::Info;
                operation.return_line = None;
                operation.extras.version = None;
            }
        }
        assert!(world.is_linearizable(), "seed {seed}");
        assert!(world.is_sequential(), "seed {seed}");
    }
}

#[test]
fn a_value_that_was_never_folded_is_rejected() {
    let mut world = World::history(0, 60);
    let shows = |world: &World, folded: &Folded| {
        world.operations.iter().any(|op| {
            let read = MicroOp::Read {
                key: folded.key.clone(),
                value: folded.value.map_or(Value::Absent, Value::Integer),
            };
            let is_strict = op.extras.level.as_deref() == Some("strict");
            is_strict && op.micro_ops[0] == read && folded.value.is_some()
        })
    };
    let at = (1..).find_map(|seed| {
        world = World::history(seed, 60);
        world.folded.iter().position(|folded| shows(&world, folded))
    });
    world.folded.remove(at.unwrap());
    assert!(!world.is_linearizable() && !world.is_sequential());
}
