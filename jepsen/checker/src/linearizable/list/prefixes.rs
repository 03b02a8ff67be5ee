//! The search states of a list: the prefixes of the lists that were read.
//!
//! ```text
//!   read:  [1, 2, 3], [1, 4]       0 ──1──▶ 1 ──2──▶ 2 ──3──▶ 3
//!                                           └───4──▶ 4
//!   any other list                 neither it nor any extension was read: all such lists are one state
//! ```
//!
//! Lists only grow, so a state never recurs. The search therefore stays in a state until it has taken all the
//! certain steps that read it. It enters a list that is never read only after it has taken all certain reads.

use std::collections::HashMap;

use super::{Action, Found, List, show};
use crate::linearizable::object::{Object, Step};

/// The state of every list that is not a prefix of a list that was read.
const NEVER_READ: usize = usize::MAX;

/// A list whose search states are numbered prefixes. The empty list is number 0.
#[derive(Clone, Debug)]
pub(in crate::linearizable) struct Prefixes<'r, 'a> {
    list: &'r List<'a>,
    /// Maps a prefix and an element to the extended prefix.
    longer: HashMap<(usize, i64), usize>,
    /// The prefix that each step read.
    found: Vec<Option<usize>>,
    /// The number of certain readers not taken yet, for each prefix and in total.
    readers_left: Vec<usize>,
    all_readers_left: usize,
}

impl<'r, 'a> Prefixes<'r, 'a> {
    pub(in crate::linearizable) fn new(list: &'r List<'a>) -> Self {
        let mut prefixes = Self {
            list,
            longer: HashMap::new(),
            found: vec![None; list.steps.len()],
            readers_left: vec![0],
            all_readers_left: 0,
        };
        let mut readers: Vec<(usize, &[i64])> = list
            .steps
            .iter()
            .enumerate()
            .filter_map(|(at, step)| Some((at, step.action.before()?)))
            .collect();
        readers.sort_by_key(|(_, before)| before.len());
        let mut last: (&[i64], usize) = (&[], 0);
        for (at, before) in readers {
            // In a valid history, each list is a prefix of the next.
            let (from, more) = match before.strip_prefix(last.0) {
                Some(more) => (last.1, more),
                None => (0, before),
            };
            let number = more.iter().fold(from, |number, &element| prefixes.enter(number, element));
            last = (before, number);
            prefixes.found[at] = Some(number);
            prefixes.readers_left[number] += 1;
            prefixes.all_readers_left += 1;
        }
        prefixes
    }

    /// Returns the number of a prefix extended by one element, and assigns one if it is new.
    fn enter(&mut self, number: usize, element: i64) -> usize {
        let fresh = self.readers_left.len();
        let longer = *self.longer.entry((number, element)).or_insert(fresh);
        if longer == fresh {
            self.readers_left.push(0);
        }
        longer
    }
}

impl<'a> Object for Prefixes<'_, 'a> {
    type Action = Action<'a>;
    type State = usize;

    fn key(&self) -> &str {
        self.list.key
    }

    fn steps(&self) -> &[Step<'_, Action<'a>>] {
        &self.list.steps
    }

    fn initial(&self) -> usize {
        0
    }

    fn after(&self, step: usize, state: usize) -> Option<usize> {
        let Action { found, appends } = &self.list.steps[step].action;
        let legal = match found {
            Found::Anything => true,
            Found::List(_) => self.found[step] == Some(state),
            Found::Contradiction(_) => false,
        };
        let longer = |state, &element| self.longer.get(&(state, element)).copied();
        legal.then(|| appends.iter().try_fold(state, longer).unwrap_or(NEVER_READ))
    }

    fn is_read_only(&self, step: usize) -> bool {
        self.list.steps[step].action.appends.is_empty()
    }

    fn number(state: usize) -> u128 {
        state as u128
    }

    fn is_promising(&self, step: usize, state: usize, after: usize) -> bool {
        let own = usize::from(self.found[step].is_some());
        let found_here = self.readers_left.get(state).is_some_and(|&left| left > own);
        !found_here && (after != NEVER_READ || self.all_readers_left == own)
    }

    fn take(&mut self, step: usize) {
        if let Some(found) = self.found[step] {
            self.readers_left[found] -= 1;
            self.all_readers_left -= 1;
        }
    }

    fn undo(&mut self, step: usize) {
        if let Some(found) = self.found[step] {
            self.readers_left[found] += 1;
            self.all_readers_left += 1;
        }
    }

    fn show(&self, state: usize) -> String {
        if state == NEVER_READ {
            return "a list that no client read".to_owned();
        }
        let back: HashMap<usize, (usize, i64)> = self
            .longer
            .iter()
            .map(|(&(before, element), &after)| (after, (before, element)))
            .collect();
        let mut list = Vec::new();
        let mut at = state;
        while let Some(&(before, element)) = back.get(&at) {
            list.push(element);
            at = before;
        }
        list.reverse();
        show(&list)
    }

    fn describe(&self, step: usize) -> String {
        let Action { found, appends } = &self.list.steps[step].action;
        let found = match found {
            Found::Anything => "any list".to_owned(),
            Found::List(list) => show(list),
            Found::Contradiction(list) => format!("both {} and a different list", show(list)),
        };
        let appended = if appends.is_empty() {
            String::new()
        } else {
            format!(", and appended {}", show(appends))
        };
        format!("saw {found}{appended}")
    }

    fn wrote_state_of(&self, writer: usize, reader: usize) -> bool {
        let before = self.list.steps[reader].action.before();
        let last = before.and_then(<[i64]>::last);
        last.is_some_and(|last| self.list.steps[writer].action.appends.contains(last))
    }
}
