//! Runs the writes of a script through the crate, as a node does.

use std::collections::BTreeMap;

use latitude_crdt::{Listing, Op, State, ValueType, Write, repeated_removals};
use latitude_types::{ClientId, OperationId, OperationKind, Timestamp};

use super::plain::{self, Deltas, LISTS, Script, WRITES, Writes, birth, each, members};

/// A type, with one way to add the element and one way to remove it.
#[derive(Clone, Debug)]
pub(super) struct Kind {
    pub(super) value_type: ValueType,
    pub(super) add: Op,
    pub(super) remove: Op,
}

/// The way in which a node calls the crate, or a wrong one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Rule {
    Right,
    /// A remove lists younger elements, whatever its origin knows.
    ListAllSeen,
    /// A remove uses the watermarks although its origin knows a copy.
    TrustKnownCopy,
    /// A remove never lists a younger element.
    LeaveAllYounger,
    /// A write does not repeat the removals of other origins.
    RepeatNothing,
    /// The same, but only for a write with a context.
    ListOnlyContext,
}

/// The writes of a script, for one kind.
pub(super) struct Real {
    pub(super) kind: Kind,
    script: Script,
    rule: Rule,
    ids: [OperationId; WRITES],
    /// The id of the element that each write adds, if it is an add.
    elements: [OperationId; WRITES],
    /// The ids in each possible list.
    lists: [Vec<OperationId>; LISTS],
}

impl Real {
    pub(super) fn new(kind: Kind, script: Script, rule: Rule) -> Self {
        let ids: [OperationId; WRITES] = std::array::from_fn(|write| OperationId {
            birth: Timestamp(birth(write) as u64),
            client: ClientId([write as u8; 16]),
            sequence: 1,
            kind: OperationKind::Local,
        });
        let elements = ids.map(|id| if matches!(kind.add, Op::Edit(_)) { id.part(0) } else { id });
        let lists =
            std::array::from_fn(|list| members(list as Writes).map(|add| elements[add]).collect());
        Self { kind, script, rule, ids, elements, lists }
    }

    fn op(&self, write: usize) -> &Op {
        if self.script.is_add(write) { &self.kind.add } else { &self.kind.remove }
    }

    fn writes(&self, deltas: Deltas) -> Vec<Write<'_>> {
        let local = |(write, list): (usize, Writes)| {
            Write::local(&self.ids[write], self.op(write), &self.lists[list as usize])
        };
        each(deltas).map(local).collect()
    }

    pub(super) fn merged(&self, deltas: Deltas) -> State {
        let (mut state, mut ids) = (State::default(), BTreeMap::new());
        for write in self.writes(deltas) {
            state.merge(self.kind.value_type, &write, &mut ids).expect("the write fits the type");
        }
        state
    }

    /// The adds whose element is live in the state.
    pub(super) fn visible(&self, state: &State) -> Writes {
        let is_live = |add: &usize| state.elements().iter().any(|at| at.id == self.elements[*add]);
        members(self.script.adds).filter(is_live).fold(0, |visible, add| visible | (1 << add))
    }

    /// The adds that a listing removes, or `None` if it has any other id.
    pub(super) fn list(&self, listing: &Listing) -> Option<Writes> {
        let add_of = |id: &OperationId| self.elements.iter().position(|element| element == id);
        listing.ids.iter().try_fold(0, |list: Writes, id| Some(list | (1 << add_of(id)?)))
    }

    /// The listing of a copy for each lowest watermark. `seen` is the merge of `own` and `foreign`.
    pub(super) fn listings(
        &self,
        write: usize,
        (own, foreign): (Deltas, Deltas),
        seen: &State,
    ) -> impl Fn(usize) -> Listing {
        let (id, op) = (&self.ids[write], self.op(write));
        let context = &self.lists[self.script.contexts[write] as usize];
        let repeated = match self.rule {
            Rule::RepeatNothing => Vec::new(),
            Rule::ListOnlyContext if !context.is_empty() => Vec::new(),
            _ => repeated_removals(op, context, &[], &self.writes(own), &self.writes(foreign)),
        };
        let knows_copy = plain::copies_of(write, own | foreign) != 0;
        move |watermark| {
            let no_copy_up_to = match self.rule {
                Rule::ListAllSeen => Timestamp::MAX,
                Rule::TrustKnownCopy if knows_copy => Timestamp::MAX,
                Rule::LeaveAllYounger => Timestamp::ZERO,
                _ if knows_copy => Timestamp::ZERO,
                _ => Timestamp(watermark as u64),
            };
            Listing::new(seen, id, op, context, &repeated, no_copy_up_to)
        }
    }
}
