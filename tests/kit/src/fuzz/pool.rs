//! The inputs to which edits are applied.

use proptest::sample::Index;

/// The maximum number of accepted inputs in the pool.
const KEPT_MAX: usize = 64;

/// The seeds and the most recently accepted inputs. Editing accepted inputs again explores further from the
/// seeds.
pub(crate) struct Pool {
    seeds: Vec<Vec<u8>>,
    kept: Vec<Vec<u8>>,
    /// The index in `kept` for the next accepted input.
    next: usize,
    len_max: usize,
}

impl Pool {
    pub(crate) fn new(seeds: Vec<Vec<u8>>) -> Self {
        let longest = seeds.iter().map(Vec::len).max().expect("a fuzz target needs a seed");
        Self { seeds, kept: Vec::new(), next: 0, len_max: 2 * longest + 16 }
    }

    pub(crate) fn seeds(&self) -> &[Vec<u8>] {
        &self.seeds
    }

    /// Picks a seed in half of the cases, and an accepted input otherwise.
    pub(crate) fn pick(&self, at: &Index) -> &[u8] {
        let at = at.index(2 * self.seeds.len().max(self.kept.len()));
        let half =
            if at.is_multiple_of(2) || self.kept.is_empty() { &self.seeds } else { &self.kept };
        &half[at / 2 % half.len()]
    }

    /// Adds an accepted input unless it is too long. Long inputs would soon displace all others.
    pub(crate) fn keep(&mut self, input: Vec<u8>) {
        if input.len() > self.len_max {
            return;
        }
        match self.kept.get_mut(self.next) {
            Some(old) => *old = input,
            None => self.kept.push(input),
        }
        self.next = (self.next + 1) % KEPT_MAX;
    }
}
