//! Visits all histories of a script, the shortest first, and checks each copy.
//!
//! A state is the set of deltas of each origin. Three things keep the search small:
//!
//! - Origins are interchangeable, so a state has them sorted.
//! - A state has no times, and no record of deliveries. Each copy is tried with all of them instead.
//! - A list depends only on the deltas that the origin holds, so the crate runs once for each such set.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasherDefault, Hasher};
use std::rc::Rc;

use latitude_crdt::State;

use super::plain::{
    Deltas, Fault, LAST_BIRTH, Script, WRITES, Writes, copies_of, delta, each, members, subsets,
    writes_in,
};
use super::real::{Kind, Real, Rule};

const ORIGINS: usize = 3;

type Streams = [Deltas; ORIGINS];
/// A write, the deltas of its origin, and deltas of other origins.
type Input = (usize, Deltas, Deltas);
/// The deltas that a copy can become, for each lowest watermark.
type ByWatermark = [Deltas; LAST_BIRTH + 1];
type Cache<K, V> = HashMap<K, V, BuildHasherDefault<WordHasher>>;

/// The first copy that breaks a guarantee.
#[derive(Debug)]
#[expect(dead_code, reason = "a failed test prints all fields")]
pub(super) struct Found {
    pub(super) fault: Fault,
    script: Script,
    /// The write and the list of each earlier delta, by origin.
    streams: [Vec<(usize, Vec<usize>)>; ORIGINS],
    write: usize,
    origin: usize,
    /// The type and its operations, if the fault was found in one kind.
    kind: Option<Box<Kind>>,
}

impl Found {
    /// The length of the history.
    pub(super) fn copies(&self) -> usize {
        self.streams.iter().map(Vec::len).sum::<usize>() + 1
    }
}

pub(super) struct Search {
    script: Script,
    kinds: Vec<Real>,
    /// The index of the kind that is being checked.
    checking: Option<usize>,
    /// By the deltas that exist.
    outcomes: Cache<Input, Deltas>,
    /// By the deltas that the origin holds.
    accepted: Cache<Input, ByWatermark>,
    /// By the index of the kind, and the deltas.
    merged: Cache<(usize, Deltas), Rc<State>>,
}

impl Search {
    pub(super) fn new(script: Script, kinds: &[Kind], rule: Rule) -> Self {
        Self {
            script,
            kinds: kinds.iter().map(|kind| Real::new(kind.clone(), script, rule)).collect(),
            checking: None,
            outcomes: Cache::default(),
            accepted: Cache::default(),
            merged: Cache::default(),
        }
    }

    /// Checks the histories in which at most `retries` writes have a second copy. Returns the number of states.
    pub(super) fn run(mut self, retries: usize) -> Result<usize, Box<Found>> {
        let (mut states, mut visited): (Vec<Streams>, usize) = (vec![[0; ORIGINS]], 0);
        for length in 1..=WRITES + retries {
            let mut longer: HashSet<_, BuildHasherDefault<WordHasher>> = HashSet::default();
            for streams in &states {
                for write in members(self.next_writes(streams, retries)) {
                    for origin in 0..ORIGINS {
                        let [own, second, third] = rotated(streams, origin);
                        let outcomes = self.outcomes((write, own, second | third));
                        let deltas =
                            outcomes.map_err(|fault| self.found(fault, streams, write, origin))?;
                        // No copy follows the last one. A delta that the origin has already changes nothing.
                        if length < WRITES + retries {
                            for bit in members(deltas & !own) {
                                longer.insert(sorted(own | (1 << bit), second, third));
                            }
                        }
                    }
                }
            }
            visited += states.len();
            states = longer.into_iter().map(Streams::from).collect();
        }
        Ok(visited)
    }

    /// The writes that can get another copy. A client can read a sibling only after some origin has accepted it.
    fn next_writes(&self, streams: &Streams, retries: usize) -> Writes {
        let [first, second, third] = *streams;
        let (mut accepted, mut twice): (Writes, Writes) = (0, 0);
        for write in 0..WRITES {
            let count = |stream: Deltas| copies_of(write, stream).count_ones();
            let copies = count(first) + count(second) + count(third);
            accepted |= Writes::from(copies >= 1) << write;
            twice |= Writes::from(copies >= 2) << write;
        }
        let full = if (twice.count_ones() as usize) < retries { twice } else { accepted };
        let is_ready = |write: &usize| self.script.contexts[*write] & !accepted == 0;
        (0..WRITES).filter(is_ready).fold(0, |ready, write| ready | (1 << write)) & !full
    }

    /// The deltas that a copy can become, whichever deltas of the other origins have arrived.
    fn outcomes(&mut self, input @ (write, own, others): Input) -> Result<Deltas, Fault> {
        if let Some(outcomes) = self.outcomes.get(&input) {
            return Ok(*outcomes);
        }
        let first = copies_of(write, own | others);
        // For each watermark, the adds that may follow the first copy.
        let followers: [Writes; LAST_BIRTH + 1] = std::array::from_fn(|watermark| match first {
            0 => 0,
            _ => self.script.may_follow(write, first, watermark),
        });
        let mut outcomes = 0;
        for foreign in subsets(others) {
            // A watermark is below each copy that the origin lacks, but says nothing about a copy that it holds.
            let lacks_first = first & (own | foreign) == 0;
            for (watermark, deltas) in self.accept((write, own, foreign))?.into_iter().enumerate() {
                let followers = followers[if lacks_first { watermark } else { 0 }];
                if followers != 0 && each(deltas).any(|(_, list)| list & followers != 0) {
                    return Err(Fault::TakesLaterAdd);
                }
                outcomes |= deltas;
            }
        }
        self.outcomes.insert(input, outcomes);
        Ok(outcomes)
    }

    /// Accepts a copy of each kind at an origin that holds these deltas, and checks its list.
    fn accept(&mut self, input @ (write, own, foreign): Input) -> Result<ByWatermark, Fault> {
        if let Some(accepted) = self.accepted.get(&input) {
            return Ok(*accepted);
        }
        let (script, held) = (self.script, writes_in(own | foreign));
        let knows_copy = held & (1 << write) != 0;
        let (may_take, visible) = (script.may_take(write, held), script.visible(own | foreign));
        // A node ignores its watermarks if it knows a copy, or if the write removes nothing that it observes.
        let uses_watermarks = !knows_copy && script.removes_observed(write);
        let watermarks = if uses_watermarks { 0..=LAST_BIRTH } else { 0..=0 };
        let must_take = [false, true].map(|has_all| script.must_take(write, held, has_all));

        let mut accepted: ByWatermark = Default::default();
        for kind in 0..self.kinds.len() {
            self.checking = Some(kind);
            let seen = self.merged(kind, own | foreign)?;
            let real = &self.kinds[kind];
            let listing_at = real.listings(write, (own, foreign), &seen);
            for watermark in watermarks.clone() {
                let listing = listing_at(watermark);
                let list = real.list(&listing).filter(|list| list & !may_take == 0);
                let list = list.ok_or(Fault::TakesUnseenAdd)?;
                let has_all_streams =
                    watermark == LAST_BIRTH || !knows_copy && listing.youngest_left.is_none();
                // The worst reader has every add, but only the lists of this origin.
                let shown = script.shown_with(own | delta(write, list));
                for (fault, adds) in must_take[usize::from(has_all_streams)] {
                    if shown & adds != 0 {
                        return Err(fault);
                    }
                }
                let leaves_visible = script.removes_observed(write) && visible & !list != 0;
                if listing.is_superseded != leaves_visible {
                    return Err(Fault::WrongReceipt);
                }
                accepted[watermark] |= delta(write, list);
            }
        }
        self.checking = None;
        self.accepted.insert(input, accepted);
        Ok(accepted)
    }

    /// Merges the deltas, and compares the state with the plain model.
    fn merged(&mut self, kind: usize, deltas: Deltas) -> Result<Rc<State>, Fault> {
        if let Some(state) = self.merged.get(&(kind, deltas)) {
            return Ok(Rc::clone(state));
        }
        let state = Rc::new(self.kinds[kind].merged(deltas));
        if self.kinds[kind].visible(&state) != self.script.visible(deltas) {
            return Err(Fault::WrongMerge);
        }
        self.merged.insert((kind, deltas), Rc::clone(&state));
        Ok(state)
    }

    fn found(&self, fault: Fault, streams: &Streams, write: usize, origin: usize) -> Box<Found> {
        let readable = |(write, list): (usize, Writes)| (write, members(list).collect());
        let streams = streams.map(|deltas| each(deltas).map(readable).collect());
        let kind = self.checking.map(|kind| Box::new(self.kinds[kind].kind.clone()));
        Box::new(Found { fault, script: self.script, streams, write, origin, kind })
    }
}

/// The streams, with that of `origin` first.
fn rotated(streams: &Streams, origin: usize) -> Streams {
    [streams[origin], streams[(origin + 1) % ORIGINS], streams[(origin + 2) % ORIGINS]]
}

fn sorted(a: Deltas, b: Deltas, c: Deltas) -> (Deltas, Deltas, Deltas) {
    let (least, most) = (a.min(b).min(c), a.max(b).max(c));
    (least, a ^ b ^ c ^ least ^ most, most)
}

/// Hashes a few words much faster than the default hasher does in the quick build.
#[derive(Default)]
struct WordHasher(u64);

impl Hasher for WordHasher {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64(u64::from(*byte)));
    }

    fn write_usize(&mut self, word: usize) {
        self.write_u64(word as u64);
    }

    fn write_u64(&mut self, word: u64) {
        let product = u128::from(self.0 ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = (product >> 64) as u64 ^ product as u64;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
