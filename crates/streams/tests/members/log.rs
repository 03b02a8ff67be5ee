//! The log of a range, reduced to its members and origins.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use latitude_types::{CommitTimestamp, NodeId, Timestamp};

/// An entry.
pub(crate) enum Entry {
    /// The range has these members from here on. A sealed origin that is not among them is removed.
    Members(BTreeSet<NodeId>),
    Admit(NodeId),
    Seal(NodeId),
    /// The base has every delta of these origins up to these origin timestamps.
    Fold(Vec<(NodeId, Timestamp)>),
    /// The origin has stopped, and all its deltas are folded.
    Sealed(NodeId),
    /// A log write.
    Write,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OriginState {
    Active,
    Sealing,
    Sealed,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    pub(crate) state: OriginState,
    pub(crate) folded: Timestamp,
}

/// The state of a replica that has applied the log up to an entry.
#[derive(Clone, Default)]
pub(crate) struct State {
    /// The commit timestamp of the last entry that has one.
    pub(crate) commit_ts: CommitTimestamp,
    pub(crate) members: Rc<BTreeSet<NodeId>>,
    /// The index of the entry that set the members.
    pub(crate) members_at: usize,
    pub(crate) origins: Rc<BTreeMap<NodeId, Origin>>,
    /// The folded origin timestamp of each node that ever was an origin.
    pub(crate) base: Rc<BTreeMap<NodeId, Timestamp>>,
}

impl State {
    pub(crate) fn state_of(&self, node: NodeId) -> Option<OriginState> {
        self.origins.get(&node).map(|origin| origin.state)
    }

    /// The origins that have not stopped.
    pub(crate) fn unsealed(&self) -> impl Iterator<Item = (NodeId, Timestamp)> {
        let unsealed =
            self.origins.iter().filter(|(_, origin)| origin.state != OriginState::Sealed);
        unsealed.map(|(node, origin)| (*node, origin.folded))
    }
}

/// The state after each entry.
#[derive(Default)]
pub(crate) struct Log(Vec<State>);

impl Log {
    pub(crate) fn last(&self) -> usize {
        self.0.len() - 1
    }

    pub(crate) fn at(&self, index: usize) -> &State {
        &self.0[index]
    }

    pub(crate) fn now(&self) -> &State {
        self.at(self.last())
    }

    /// The index at which a sealed origin was sealed.
    pub(crate) fn sealed_at(&self, node: NodeId) -> usize {
        let is_before = |state: &State| state.state_of(node) != Some(OriginState::Sealed);
        self.0.iter().rposition(is_before).map_or(0, |before| before + 1)
    }

    /// Appends an entry, which is committed at once. Membership entries have no commit timestamp; those of other
    /// entries rise.
    pub(crate) fn append(&mut self, entry: Entry, commit_ts: CommitTimestamp) -> usize {
        let mut state = self.0.last().cloned().unwrap_or_default();
        let index = self.0.len();
        if !matches!(entry, Entry::Members(_)) {
            assert!(commit_ts > state.commit_ts);
            state.commit_ts = commit_ts;
        }
        let origins = Rc::make_mut(&mut state.origins);
        match entry {
            Entry::Members(members) => {
                origins.retain(|node, origin| {
                    members.contains(node) || origin.state != OriginState::Sealed
                });
                (state.members, state.members_at) = (Rc::new(members), index);
            }
            Entry::Admit(node) => {
                let new = Origin { state: OriginState::Active, folded: commit_ts.time };
                origins.entry(node).or_insert(new);
            }
            Entry::Seal(node) => {
                origins.get_mut(&node).expect("it is an origin").state = OriginState::Sealing
            }
            Entry::Sealed(node) => {
                origins.get_mut(&node).expect("it is an origin").state = OriginState::Sealed
            }
            Entry::Fold(segments) => {
                let base = Rc::make_mut(&mut state.base);
                for (node, to) in segments {
                    assert!(commit_ts.time > to);
                    if let Some(origin) = origins.get_mut(&node) {
                        origin.folded = origin.folded.max(to);
                        base.insert(node, origin.folded);
                    }
                }
            }
            Entry::Write => {}
        }
        self.0.push(state);
        index
    }
}
