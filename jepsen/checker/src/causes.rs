//! Checks that one causal reply holds its own causes.
//!
//! One session writes the numbered steps of a *chain*, at any nodes and at any levels but eventual. It starts a step
//! only after the previous one is acknowledged, and abandons the chain at an unknown outcome. Each step then depends
//! on all earlier ones, so every causal reply must show a prefix of the chain.
//!
//! | shape | step 3 of the chain `c` |
//! | --- | --- |
//! | set | adds the element `03` to `c` |
//! | map | puts the field `03` of `c` |
//! | counter | adds 2³ to `c` |
//! | registers | puts 2³, in decimal, at `c/03`, so that a sum over `c/` identifies its steps too |
//!
//! A watch guarantees this only for each key, so its events for registers are not replies in this sense.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::Problem;
use crate::problem::{exercised, violation};

/// The most steps of a chain. Their sum is exact even as a JSON number.
pub const STEPS_MAX: u32 = 48;

const UNWRITTEN: &str = "a reply shows a step that no session has written";

/// The type of a chain's keys.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Shape {
    /// One set, with the [`name`] of each step as an element.
    Set,
    /// One map, with the [`name`] of each step as a field.
    Map,
    /// One counter, to which each step adds its [`amount`].
    Counter,
    /// One register for each step, which holds its [`amount`] at its [`register_key`].
    Registers,
}

impl Shape {
    /// All shapes.
    pub const ALL: [Self; 4] = [Self::Set, Self::Map, Self::Counter, Self::Registers];
}

/// The element or field of a step. Names sort like their steps.
pub fn name(step: u32) -> String {
    format!("{step:02}")
}

/// The number that a step adds to a counter, or puts in its register.
pub fn amount(step: u32) -> i64 {
    assert!(step < STEPS_MAX, "a chain has no step {step}");
    1 << step
}

/// The key of a step in a chain of registers.
pub fn register_key(chain: &str, step: u32) -> String {
    format!("{chain}/{}", name(step))
}

/// The chain to which a key of any shape belongs.
pub fn chain_of(key: &str) -> &str {
    key.split_once('/').map_or(key, |(chain, _)| chain)
}

/// A set of steps, which are numbered from 0.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Steps(i64);

impl Steps {
    /// No step: the content of an absent key.
    pub const NONE: Self = Self(0);
    /// Every step.
    pub const ALL: Self = Self((1 << STEPS_MAX) - 1);

    /// Decodes a counter, or a sum of registers.
    pub fn from_sum(sum: i64) -> Result<Self, Problem> {
        if sum & !Self::ALL.0 == 0 { Ok(Self(sum)) } else { violation(UNWRITTEN, &[&sum]) }
    }

    /// Decodes the elements of a set, the field names of a map, or the keys of one chain's registers.
    pub fn from_names(names: impl IntoIterator<Item: AsRef<[u8]>>) -> Result<Self, Problem> {
        let decode = |name: &[u8]| {
            let name = String::from_utf8_lossy(name);
            match name.rsplit('/').next().and_then(|step| step.parse::<u32>().ok()) {
                Some(step) if step < STEPS_MAX => Ok(step),
                _ => violation(UNWRITTEN, &[&name]),
            }
        };
        names.into_iter().map(|name| decode(name.as_ref())).collect()
    }

    /// Whether the set has this step.
    pub fn contains(self, step: u32) -> bool {
        self.0 & amount(step) != 0
    }

    /// The steps of both sets.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// The steps, in order.
    pub fn iter(self) -> impl DoubleEndedIterator<Item = u32> {
        (0..STEPS_MAX).filter(move |step| self.contains(*step))
    }
}

impl FromIterator<u32> for Steps {
    fn from_iter<I: IntoIterator<Item = u32>>(steps: I) -> Self {
        Self(steps.into_iter().fold(0, |bits, step| bits | amount(step)))
    }
}

impl fmt::Debug for Steps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

/// The writes of one session.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Chain {
    /// The key, or the start of the registers' keys. It is unique in a run, and has no `/`.
    pub name: String,
    /// The type of its keys.
    pub shape: Shape,
    /// The number of steps that the session has sent, including a last one with an unknown outcome.
    pub sent: u32,
    /// The local writes that may have been lost with a node that is gone. Any reply may lack them.
    pub lost: Steps,
}

/// The part of one causal reply that concerns one chain. All pages of a scan are one reply.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Reply {
    /// The name of the chain.
    pub chain: String,
    /// The kind of read, such as `get` or `scan`. Only violations show it.
    pub path: String,
    /// When the reply arrived. Only violations show it.
    pub at: Duration,
    /// The steps that the read requested: [`Steps::ALL`], unless it named elements, fields or keys.
    pub requested: Steps,
    /// The steps in the reply.
    pub shown: Steps,
    /// Whether the reply, or any of its pages, has `not_closed`. It may then lack causes.
    pub flagged: bool,
}

/// Checks replies, in any order. Returns the number of those that had to show a cause.
pub fn check(chains: &[Chain], replies: &[Reply]) -> Result<usize, Problem> {
    let chains: BTreeMap<&str, &Chain> =
        chains.iter().map(|chain| (chain.name.as_str(), chain)).collect();
    let mut judged = 0;
    for reply in replies {
        let Some(last) = reply.shown.iter().next_back() else { continue };
        let Some(chain) = chains.get(reply.chain.as_str()).filter(|chain| last < chain.sent) else {
            return violation(UNWRITTEN, &[reply]);
        };
        if reply.flagged {
            continue;
        }
        let is_due = |step: &u32| reply.requested.contains(*step) && !chain.lost.contains(*step);
        let causes: Steps = (0..last).filter(is_due).collect();
        if let Some(missing) = causes.iter().find(|step| !reply.shown.contains(*step)) {
            let Reply { path, at, shown, .. } = reply;
            let gap = format_args!("{path} at {at:?} shows {shown:?} without step {missing}");
            return violation("a reply shows an effect without its cause", &[&gap, chain]);
        }
        judged += usize::from(causes != Steps::NONE);
    }
    exercised(judged, "no reply without a flag showed a step that has a cause")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::problem::rule_of;

    const GAP: &str = "a reply shows an effect without its cause";

    fn steps(steps: &[u32]) -> Steps {
        steps.iter().copied().collect()
    }

    fn chain(lost: &[u32]) -> [Chain; 1] {
        [Chain { name: "c".to_owned(), shape: Shape::Set, sent: 4, lost: steps(lost) }]
    }

    fn reply(shown: &[u32]) -> Reply {
        Reply {
            chain: "c".to_owned(),
            path: "get".to_owned(),
            at: Duration::from_secs(1),
            requested: Steps::ALL,
            shown: steps(shown),
            flagged: false,
        }
    }

    #[test]
    fn exactly_the_prefixes_are_valid() {
        for sum in 0..16 {
            let any = Reply { shown: Steps::from_sum(sum).unwrap(), ..reply(&[]) };
            let expected = if [0, 1, 3, 7, 15].contains(&sum) { "valid" } else { GAP };
            assert_eq!(rule_of(check(&chain(&[]), &[reply(&[0, 1]), any])), expected, "{sum}");
        }
        let problem = check(&chain(&[]), &[reply(&[0, 2])]).unwrap_err().to_string();
        assert!(problem.contains("get at 1s shows {0, 2} without step 1"), "{problem}");
    }

    #[test]
    fn a_partial_read_needs_only_the_causes_that_it_requested() {
        let partial = |shown: &[u32]| [Reply { requested: steps(&[1, 3]), ..reply(shown) }];
        assert_eq!(check(&chain(&[]), &partial(&[1, 3])), Ok(1));
        assert_eq!(rule_of(check(&chain(&[]), &partial(&[3]))), GAP);
    }

    #[test]
    fn a_lost_step_excuses_only_itself() {
        assert_eq!(check(&chain(&[1]), &[reply(&[0, 2]), reply(&[0, 1, 2])]), Ok(2));
        assert_eq!(rule_of(check(&chain(&[1]), &[reply(&[2])])), GAP);
    }

    #[test]
    fn flagged_replies_and_first_steps_prove_nothing() {
        let flagged = |shown: &[u32]| Reply { flagged: true, ..reply(shown) };
        let replies = [flagged(&[2]), flagged(&[0, 1]), reply(&[0]), reply(&[])];
        assert_eq!(rule_of(check(&chain(&[]), &replies)), "unexercised");
    }

    #[test]
    fn no_flag_excuses_a_step_that_was_never_sent() {
        let unsent = Reply { flagged: true, ..reply(&[0, 1, 2, 3, 4]) };
        assert_eq!(rule_of(check(&chain(&[]), &[unsent])), UNWRITTEN);
        assert_eq!(rule_of(check(&[], &[reply(&[0])])), UNWRITTEN);
    }

    #[test]
    fn every_encoding_decodes_to_its_steps() {
        let written = [0, 9, STEPS_MAX - 1];
        let keys = written.map(|step| register_key("c", step));
        assert!(keys.is_sorted() && keys.iter().all(|key| chain_of(key) == chain_of("c")));
        assert_eq!(Steps::from_names(keys), Ok(steps(&written)));
        assert_eq!(Steps::from_names(written.map(name)), Ok(steps(&written)));
        assert_eq!(Steps::from_sum(written.map(amount).iter().sum()), Ok(steps(&written)));
    }

    #[test]
    fn foreign_values_are_violations() {
        assert!(Steps::from_sum(-30).is_err() && Steps::from_sum(1 << STEPS_MAX).is_err());
        assert!(Steps::from_names(["x"]).is_err() && Steps::from_names([name(STEPS_MAX)]).is_err());
    }
}
