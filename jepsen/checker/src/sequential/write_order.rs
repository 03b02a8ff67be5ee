//! The total order of all writes, derived from the versions in the replies.
//!
//! ```text
//!   place     0        1          2          3          n
//!   version   (none)   4.1        4.2        7.1        ...      sorted, over all keys
//!   write     (none)   x := 1     y := 1     x := 2
//!                  └────── reads at place 1: after x := 1, before y := 1
//! ```
//!
//! A version is known from the reply to its write, or from the replies to operations that read it. If only
//! readers report a version, it belongs to an indeterminate write, which is identified later.

use std::collections::BTreeMap;

use super::program::{Program, Step};
use crate::Violation;
use crate::history::Version;
use crate::linearizable::register::{State, show};

/// A write at a place in the order.
#[derive(Clone, Debug)]
pub(super) struct Write {
    pub(super) key: usize,
    /// The written state. `None` if only mismatches saw the write, and it may be any of several indeterminate
    /// writes.
    pub(super) state: Option<State>,
    /// The step that wrote it, if that step's reply has the version.
    pub(super) owner: Option<usize>,
    /// The first step whose reply has the version.
    pub(super) witness: usize,
    /// If there is no owner: the indeterminate writes that may have this version.
    pub(super) candidates: Vec<usize>,
}

/// The order of the writes whose versions are known.
#[derive(Debug)]
pub(super) struct WriteOrder<'a> {
    /// The write at place `i + 1`. Place 0 is before all writes.
    pub(super) writes: Vec<Write>,
    pub(super) versions: Vec<&'a Version>,
    /// The places of each key's writes, in ascending order.
    of_key: Vec<Vec<usize>>,
    /// The indeterminate writes that need not have any of the known versions. They may be anywhere in the
    /// order, or absent.
    pub(super) loose: Vec<usize>,
}

/// The information that the replies give about one version.
struct VersionInfo {
    key: usize,
    state: Option<State>,
    owner: Option<usize>,
    witness: usize,
    /// The mismatches that saw this version, and so rule out their expected state for it.
    avoided: Vec<usize>,
}

impl<'a> WriteOrder<'a> {
    /// Collects the versions, and checks that all replies agree on each.
    pub(super) fn new(program: &Program<'a>) -> Result<Self, Violation> {
        let mut known: BTreeMap<&Version, VersionInfo> = BTreeMap::new();
        let versioned = |writes: bool| {
            let of = move |(_, step): &(usize, &Step<'a>)| {
                step.certain && step.action.is_some() && step.state_written().is_some() == writes
            };
            let steps = program.steps.iter().enumerate().filter(of);
            steps.filter_map(|(at, step)| Some((at, step.source.extras.version.as_ref()?)))
        };
        for (at, version) in versioned(true) {
            let step = &program.steps[at];
            if let Some(other) = known.get(version) {
                return Err(twice(program, version, other.witness, at));
            }
            let (key, state) = (step.key, step.state_written());
            let owner = Some(at);
            known.insert(
                version,
                VersionInfo { key, state, owner, witness: at, avoided: Vec::new() },
            );
        }
        for (at, version) in versioned(false) {
            let step = &program.steps[at];
            let write = known.entry(version).or_insert_with(|| VersionInfo {
                key: step.key,
                state: None,
                owner: None,
                witness: at,
                avoided: Vec::new(),
            });
            let found = step.state_read();
            if write.key != step.key
                || (write.state.is_some() && found.is_some_and(|found| Some(found) != write.state))
            {
                return Err(differs(program, version, write, at));
            }
            write.state = write.state.or(found);
            write.avoided.extend(step.state_excluded().map(|_| at));
        }
        let mut order = Self {
            writes: Vec::with_capacity(known.len()),
            versions: Vec::with_capacity(known.len()),
            of_key: vec![Vec::new(); program.keys.len()],
            loose: Vec::new(),
        };
        for (version, known) in known {
            let write = known.into_write(program, version)?;
            order.versions.push(version);
            order.writes.push(write);
            let place = order.writes.len();
            order.of_key[order.writes[place - 1].key].push(place);
        }
        let mut assigned = vec![false; program.steps.len()];
        for write in &order.writes {
            if let [only] = write.candidates[..] {
                assigned[only] = true;
            }
        }
        let loose = |&at: &usize| !program.steps[at].certain && !assigned[at];
        order.loose = (0..program.steps.len()).filter(loose).collect();
        Ok(order)
    }

    /// Whether the order is fully known: there are no loose writes and no unknown values.
    pub(super) fn is_certain(&self) -> bool {
        self.loose.is_empty() && self.writes.iter().all(|write| write.state.is_some())
    }

    /// The write at a place, or `None` for place 0.
    pub(super) fn write(&self, place: usize) -> Option<&Write> {
        self.writes.get(place.checked_sub(1)?)
    }

    /// The place of a version that appears in a reply.
    pub(super) fn place(&self, version: &Version) -> usize {
        self.versions.binary_search(&version).expect("every version was collected") + 1
    }

    /// The place of the last write of a key at or before `place`; 0 if there is none.
    pub(super) fn last(&self, key: usize, place: usize) -> usize {
        let places = &self.of_key[key];
        match places.partition_point(|&of_key| of_key <= place) {
            0 => 0,
            count => places[count - 1],
        }
    }

    /// The place of the first write of a key after `place`.
    pub(super) fn next(&self, key: usize, place: usize) -> Option<usize> {
        let places = &self.of_key[key];
        places.get(places.partition_point(|&of_key| of_key <= place)).copied()
    }

    /// The state of a key just after `place`, or `None` if its value is unknown.
    pub(super) fn state(&self, key: usize, place: usize) -> Option<State> {
        self.write(self.last(key, place)).map_or(Some(None), |write| write.state)
    }

    /// The first place from `place` on at which a key is in a wanted state.
    pub(super) fn first_with(
        &self,
        key: usize,
        place: usize,
        wanted: impl Fn(Option<State>) -> bool,
    ) -> Option<usize> {
        let mut at = place;
        while !wanted(self.state(key, at)) {
            at = self.next(key, at)?;
        }
        Some(at)
    }

    /// Whether a loose write may have set a key to a wanted state without being seen.
    pub(super) fn may_be_left(
        &self,
        program: &Program<'_>,
        key: usize,
        wanted: impl Fn(State) -> bool,
    ) -> bool {
        let steps = self.loose.iter().map(|&at| &program.steps[at]);
        steps.filter(|step| step.key == key).filter_map(Step::state_written).any(wanted)
    }
}

impl VersionInfo {
    fn into_write(self, program: &Program<'_>, version: &Version) -> Result<Write, Violation> {
        let Self { key, state, owner, witness, avoided } = self;
        let allowed = |left: State| {
            avoided.iter().all(|&at| program.steps[at].state_excluded() != Some(left))
                && state.is_none_or(|state| state == left)
        };
        if let Some(owned) = state
            && !allowed(owned)
        {
            let found = |&at: &usize| program.steps[at].state_excluded() == Some(owned);
            let at = avoided
                .iter()
                .copied()
                .find(found)
                .expect("one of the mismatches excludes the state");
            let known = Self { key, state, owner, witness, avoided: Vec::new() };
            return Err(differs(program, version, &known, at));
        }
        let mut candidates = Vec::new();
        if owner.is_none() {
            let leaves = |&at: &usize| program.steps[at].state_written().is_some_and(allowed);
            candidates = program.unknown_writes(key).filter(leaves).collect();
            if candidates.is_empty() {
                return Err(never_written(program, version, key, state, witness));
            }
        }
        // If all candidates write the same state, the state is known.
        let left = |at: usize| program.steps[at].state_written();
        let first = candidates.first().and_then(|&first| left(first));
        let state = state.or(first.filter(|_| candidates.iter().all(|&at| left(at) == first)));
        Ok(Write { key, state, owner, witness, candidates })
    }
}

fn twice(program: &Program<'_>, version: &Version, one: usize, other: usize) -> Violation {
    Violation {
        key: program.keys[program.steps[other].key].to_owned(),
        rule: "two writes of one version",
        operations: program.cite(&[one, other]),
        why: format!(
            "lines {} and {} both acknowledged a write as version {version}, but versions must be unique",
            program.steps[one].line(),
            program.steps[other].line()
        ),
    }
}

/// Reports a reply that contradicts an earlier one about a version.
fn differs(program: &Program<'_>, version: &Version, known: &VersionInfo, at: usize) -> Violation {
    let step = &program.steps[at];
    let show_state = |state: Option<State>| state.map_or("some value".to_owned(), show);
    let found = match (step.state_read(), step.state_excluded()) {
        (Some(state), _) => show(state),
        (None, avoided) => format!("a value other than {}", show_state(avoided)),
    };
    Violation {
        key: program.keys[step.key].to_owned(),
        rule: "one version, two values",
        operations: program.cite(&[known.witness, at]),
        why: format!(
            "line {} reports {} = {} at version {version}, but line {} reports {} = {found} at the same version",
            program.steps[known.witness].line(),
            program.keys[known.key],
            show_state(known.state),
            step.line(),
            program.keys[step.key],
        ),
    }
}

/// Reports a version that has no acknowledged write, and whose value no indeterminate write could have
/// written.
fn never_written(
    program: &Program<'_>,
    version: &Version,
    key: usize,
    state: Option<State>,
    witness: usize,
) -> Violation {
    let line = program.steps[witness].line();
    let writes = |step: &Step<'_>| {
        step.certain && step.key == key && step.state_written() == state && state.is_some()
    };
    let written: Vec<usize> =
        (0..program.steps.len()).filter(|&at| writes(&program.steps[at])).collect();
    let mut cited = vec![witness];
    let why = match written.first() {
        Some(&write) => {
            cited.push(write);
            let other = program.steps[write].source.extras.version.as_ref();
            let other = other.map_or("another".to_owned(), ToString::to_string);
            format!(
                "line {line} read the value at version {version}, but line {} acknowledged it as version \
                 {other}, and no indeterminate write could have written it again",
                program.steps[write].line()
            )
        }
        None => format!(
            "line {line} saw version {version}, but no write was acknowledged with it, and no indeterminate \
             write could have produced that state"
        ),
    };
    Violation {
        key: program.keys[key].to_owned(),
        rule: "a version no client wrote",
        operations: program.cite(&cited),
        why,
    }
}
