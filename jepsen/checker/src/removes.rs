//! Checks keys whose few elements are added and removed again and again, while late copies of the requests arrive.
//!
//! ```text
//!   remove 0 at n1 ──ok──▶ add 0 at n2 ──ok──▶ a copy of the remove at n3 ──▶ read {0}     the copy leaves the add
//! ```
//!
//! A [`Round`] has all requests for one set, map or flag. Its sessions take turns, but a slow link still makes their
//! writes concurrent. A write with an unknown outcome may take effect at any later time, and so may a copy of any write.
//!
//! A remove *may take* every add of its element, except an add that follows it. An add *follows* an acknowledged remove
//! if its session had a reply from the remove's node, with that acknowledgement or after it. It is not enough that the
//! node of the add has the remove: the client chooses the add's birth, and only a reply advances the client's clock.
//!
//! An acknowledged remove *must take* these adds:
//! - The acknowledged adds of its session.
//! - For a causal remove, the adds that a causal read has shown to its session. The value of a field identifies its put.
//!   In a set or a flag, the read identifies an add only if no other add can explain the element.
//! - In the end, the local adds that its node had acknowledged, unless its receipt has `superseded`. This holds only
//!   between first attempts, and only with [`Nodes::Steady`].
//!
//! A causal read must reflect the acknowledged writes of its session, and the adds that the session has seen. A final
//! read must reflect those of all sessions. An eventual read may lack any write.

mod player;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use serde::{Deserialize, Serialize};

use crate::problem::{exercised, violation};
use crate::{Level, Problem};
pub use player::{Failure, Player, Reply, Request, Turn};

/// The type of a round's key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Shape {
    /// A set.
    Set,
    /// A map. The value of a field is the index of the step that put it.
    Map,
    /// A flag. It has the element 0 while it is on.
    Flag,
}

impl Shape {
    /// All shapes.
    pub const ALL: [Self; 3] = [Self::Set, Self::Map, Self::Flag];
}

/// The operation of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Change {
    /// Adds an element, puts a field, or enables a flag.
    Add(u8),
    /// Removes an element or a field, or disables a flag.
    Remove(u8),
    /// Deletes the key.
    Delete,
    /// Adds one element and removes another.
    Edit {
        /// The added element.
        add: u8,
        /// The removed element.
        remove: u8,
    },
}

impl Change {
    fn added(self) -> Option<u8> {
        match self {
            Self::Add(add) | Self::Edit { add, .. } => Some(add),
            Self::Remove(_) | Self::Delete => None,
        }
    }

    fn removes(self, element: u8) -> bool {
        match self {
            Self::Remove(remove) | Self::Edit { remove, .. } => remove == element,
            Self::Delete => true,
            Self::Add(_) => false,
        }
    }
}

/// The outcome of a write, as its session knows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum End {
    /// The first attempt was acknowledged.
    Ok,
    /// The first attempt was acknowledged, and its receipt has `superseded`.
    Superseded,
    /// A retry was acknowledged.
    Retried,
    /// The write may have taken effect, or may do so later.
    Unknown,
    /// The write had no effect, and no copy of it is sent.
    Failed,
}

/// The elements of a reply. In a map, each has its value.
pub type Shown = BTreeMap<u8, Option<usize>>;

/// One request of a round. A read that failed is no step.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields repeat, and their names describe them")]
pub enum Step {
    /// A write. `node` received its last attempt. Only an add may go through the log.
    Write { session: usize, level: Level, node: u32, change: Change, end: End },
    /// A late copy of the write with the index `of`. Its reply reaches no session.
    Copy { of: usize, node: u32 },
    /// A causal or eventual read.
    Read { session: usize, level: Level, node: u32, shown: Shown },
    /// A read after all replicas have all writes.
    Final { node: u32, shown: Shown },
}

/// All requests for one key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Round {
    /// The key.
    pub key: String,
    /// Its type.
    pub shape: Shape,
    /// Each step has ended before the next begins, except for copies and unknown writes.
    pub steps: Vec<Step>,
}

/// Whether a node always sees the local writes that it has acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Nodes {
    /// It does, because only links fail.
    Steady,
    /// A node may restart or get a new replica, and then needs time to see them again.
    Changing,
}

/// Checks the rounds. Returns how often a read had to show an add despite a later copy of a remove.
///
/// # Errors
/// If a read lacks an element or has a removed one, or if that number is zero.
pub fn check<'a>(
    rounds: impl IntoIterator<Item = &'a Round>,
    nodes: Nodes,
) -> Result<usize, Problem> {
    let counts = rounds.into_iter().map(|round| check_round(round, nodes));
    exercised(counts.sum::<Result<usize, Problem>>()?, "no copy of a remove came after a later add")
}

fn check_round(round: &Round, nodes: Nodes) -> Result<usize, Problem> {
    let mut model = Model::default();
    for (at, step) in round.steps.iter().enumerate() {
        if let Err((rule, element)) = model.step(at, step, nodes) {
            let title = (&round.key, round.shape, format!("element {element}"));
            let steps: Vec<_> = round.steps[..=at].iter().enumerate().collect();
            let mut cited: Vec<&dyn Debug> = vec![&title];
            cited.extend(steps.iter().map(|step| step as &dyn Debug));
            return violation(rule, &cited);
        }
    }
    Ok(model.survivals)
}

/// Writes, by the indexes of their steps.
type Writes = BTreeSet<usize>;

/// The broken rule, and the element that breaks it.
type Broken = (&'static str, u8);

/// A write that has not failed.
struct Write {
    change: Change,
    /// The removes that cannot take its add.
    follows: Writes,
    /// The adds that its session had made or seen.
    knows: Writes,
    /// The adds that it must take, if it removes their element.
    takes: Writes,
    /// The same for a final read.
    takes_in_the_end: Writes,
    /// The step of its last copy, or 0.
    copied_at: usize,
}

/// The writes that a read must reflect.
#[derive(Clone, Default)]
struct Past {
    acknowledged: Writes,
    /// Only the add of such a write counts: a reader of an edit may lack the removals that the edit relies on.
    seen: Writes,
}

#[derive(Default)]
struct Session {
    past: Past,
    /// The writes that its nodes had acknowledged before they replied to it.
    follows: Writes,
}

#[derive(Default)]
struct Node {
    acknowledged: Writes,
    /// The local writes that it has acknowledged at the first attempt.
    originated: Writes,
}

#[derive(Default)]
struct Model {
    writes: BTreeMap<usize, Write>,
    sessions: BTreeMap<usize, Session>,
    nodes: BTreeMap<u32, Node>,
    /// The past of all sessions.
    past: Past,
    survivals: usize,
}

impl Model {
    fn step(&mut self, at: usize, step: &Step, nodes: Nodes) -> Result<(), Broken> {
        match *step {
            Step::Write { end: End::Failed, .. } => {}
            Step::Write { session, level, node, change, end } => {
                let session = self.sessions.entry(session).or_default();
                let node = self.nodes.entry(node).or_default();
                let knows = &session.past.acknowledged | &session.past.seen;
                let takes = match level {
                    Level::Causal => knows.clone(),
                    _ => session.past.acknowledged.clone(),
                };
                let takes_in_the_end = match (end, nodes) {
                    (End::Ok, Nodes::Steady) => &takes | &node.originated,
                    _ => takes.clone(),
                };
                let follows = session.follows.clone();
                let write = Write { change, follows, knows, takes, takes_in_the_end, copied_at: 0 };
                self.writes.insert(at, write);
                if end != End::Unknown {
                    self.past.acknowledged.insert(at);
                    session.past.acknowledged.insert(at);
                    node.acknowledged.insert(at);
                    node.originated.extend((end != End::Retried && !level.is_log()).then_some(at));
                    session.follows.extend(&node.acknowledged);
                }
            }
            Step::Copy { of, .. } => {
                self.writes.entry(of).and_modify(|write| write.copied_at = at);
            }
            Step::Read { session, level, node, ref shown } => {
                let mut reader = self.sessions.remove(&session).unwrap_or_default();
                if level == Level::Causal {
                    let seen = self.read(shown, &reader.past, |write| &write.takes)?;
                    self.past.seen.extend(&seen);
                    reader.past.seen.extend(seen);
                } else {
                    self.read(shown, &Past::default(), |write| &write.takes)?;
                }
                reader.follows.extend(&self.nodes.entry(node).or_default().acknowledged);
                self.sessions.insert(session, reader);
            }
            Step::Final { ref shown, .. } => {
                self.read(shown, &self.past.clone(), |write| &write.takes_in_the_end)?;
            }
        }
        Ok(())
    }

    /// Checks a reply. Returns the adds that it identifies.
    fn read(
        &mut self,
        shown: &Shown,
        past: &Past,
        takes: fn(&Write) -> &Writes,
    ) -> Result<Writes, Broken> {
        let mut seen = Writes::new();
        for (&element, &value) in shown {
            // Some add must explain each element.
            let mut adds = self.adds_of(element);
            adds.retain(|add| value.is_none_or(|value| value == *add));
            if adds.is_empty() {
                return Err(("a phantom element", element));
            }
            for (_, remove) in
                self.removes_of(element).filter(|of| past.acknowledged.contains(of.0))
            {
                adds.retain(|add| !takes(remove).contains(add));
            }
            match adds.len() {
                0 => return Err(("a removed element is back", element)),
                1 => seen.extend(adds),
                _ => {}
            }
        }
        for at in &past.acknowledged | &past.seen {
            // Each add that no remove may take must show.
            let add = &self.writes[&at];
            let Some(element) = add.change.added() else { continue };
            if self.removes_of(element).any(|(remove, _)| !add.follows.contains(remove)) {
                continue;
            }
            match shown.get(&element) {
                None => return Err(("an added element is missing", element)),
                Some(Some(put)) if add.knows.contains(put) => {
                    return Err(("a field has a value that a later put has replaced", element));
                }
                Some(_) => {}
            }
            let has_survived = self.removes_of(element).any(|(_, remove)| remove.copied_at > at);
            self.survivals += usize::from(has_survived);
        }
        Ok(seen)
    }

    fn adds_of(&self, element: u8) -> Writes {
        let adds = self.writes.iter().filter(|(_, write)| write.change.added() == Some(element));
        adds.map(|(at, _)| *at).collect()
    }

    fn removes_of(&self, element: u8) -> impl Iterator<Item = (&usize, &Write)> {
        self.writes.iter().filter(move |(_, write)| write.change.removes(element))
    }
}

#[cfg(test)]
mod tests;
