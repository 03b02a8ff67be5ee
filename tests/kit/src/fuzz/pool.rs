//! The inputs that edits begin with.

use proptest::sample::Index;

/// So many accepted inputs are kept at a time.
const KEPT_MAX: usize = 64;

/// The seeds, and some of the inputs that were accepted last. Those lead further with every edit.
pub(crate) struct Pool {
    seeds: Vec<Vec<u8>>,
    kept: Vec<Vec<u8>>,
    /// The place of the next one that is kept.
    next: usize,
    len_max: usize,
}

impl Pool {
    pub(crate) fn new(seeds: Vec<Vec<u8>>) -> Self {
        let longest = seeds.iter().map(Vec::len).max().expect("there is a seed");
        Self { seeds, kept: Vec::new(), next: 0, len_max: 2 * longest + 16 }
    }

    pub(crate) fn seeds(&self) -> &[Vec<u8>] {
        &self.seeds
    }

    /// A seed in half of the cases.
    pub(crate) fn pick(&self, at: &Index) -> &[u8] {
        let at = at.index(2 * self.seeds.len().max(self.kept.len()));
        let half =
            if at.is_multiple_of(2) || self.kept.is_empty() { &self.seeds } else { &self.kept };
        &half[at / 2 % half.len()]
    }

    /// Keeps an accepted input, unless it has grown long: such ones would soon be all that there is.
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
