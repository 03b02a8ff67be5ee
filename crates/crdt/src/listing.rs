//! Decides which ids an origin lists in a local write.
//!
//! Each node that accepts a copy of a remove makes its own list, and the merge applies every list. So a late copy must
//! not list an add that was made after an earlier copy had been acknowledged (pitfall B21).
//!
//! ```text
//!   birth of the remove  <  origin timestamp of a copy  <  time of an add that follows that copy
//! ```
//!
//! An element that is older than the birth follows no copy. Nor does a younger one, if no copy was accepted before its
//! time. Any other element stays.

use std::collections::BTreeMap;

use latitude_types::{OperationId, Timestamp};

use crate::{Op, State};

/// The ids that one copy of a local write lists, and the elements that it must leave.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Listing {
    /// The ids that the copy removes.
    pub ids: Vec<OperationId>,
    /// The latest time among the elements that it leaves, because they may follow an earlier copy.
    pub youngest_left: Option<Timestamp>,
    /// Whether one of those elements is visible at the origin.
    pub is_superseded: bool,
}

impl Listing {
    /// The list of a write at an origin that sees the state `seen`.
    ///
    /// - `context` has the siblings that the client has read. It is empty for other types.
    /// - `repeated` is the result of [`repeated_removals`](crate::repeated_removals).
    /// - No origin has accepted a copy of the write at or below the origin timestamp `no_copy_up_to`.
    pub fn new(
        seen: &State,
        id: &OperationId,
        op: &Op,
        context: &[OperationId],
        repeated: &[(OperationId, Timestamp)],
        no_copy_up_to: Timestamp,
    ) -> Self {
        let repeated_ids = repeated.iter().map(|(id, _)| *id);
        // Every copy has the same context, so a late one names no later sibling.
        if !context.is_empty() {
            let ids = context.iter().copied().chain(repeated_ids).collect();
            return Self { ids, ..Self::default() };
        }
        // An origin timestamp is above the birth, so no copy is at or below the birth either.
        let safe_up_to = no_copy_up_to.max(id.birth);
        let visible = seen.elements().iter().map(|element| (element.id, element.time().time));
        let may_follow_a_copy: BTreeMap<_, _> = visible
            .chain(repeated.iter().copied())
            .filter(|(_, time)| *time > safe_up_to)
            .collect();

        let mut listing = Self::default();
        let visible_ids = seen.ids_removed_by(id, op).into_iter().map(|id| (id, true));
        for (id, is_visible) in visible_ids.chain(repeated_ids.map(|id| (id, false))) {
            match may_follow_a_copy.get(&id) {
                None => listing.ids.push(id),
                Some(time) => {
                    listing.youngest_left = listing.youngest_left.max(Some(*time));
                    listing.is_superseded |= is_visible;
                }
            }
        }
        listing
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use latitude_types::{ClientId, CommitTimestamp, NodeId, OperationKind};

    use super::*;
    use crate::{Content, Element, WritePosition};

    const NAME: Bytes = Bytes::from_static(b"name");

    fn id(birth: u64) -> OperationId {
        let client = ClientId([1; 16]);
        OperationId { birth: Timestamp(birth), client, sequence: birth, kind: OperationKind::Local }
    }

    /// An element with three ids. The last is a log write, which was born at 1 and committed at 40.
    fn seen() -> State {
        let commit_ts = CommitTimestamp { time: Timestamp(40), node: NodeId(1) };
        let logged = Some(WritePosition { commit_ts, ordinal: 0 });
        let elements = [(id(10), None), (id(30), None), (id(1), logged)]
            .map(|(id, logged)| Element { id, logged, name: NAME, value: Bytes::new() });
        State { version: None, content: Content::Live(elements.into()) }
    }

    #[test]
    fn a_remove_lists_a_younger_element_only_if_no_copy_is_before_it() {
        for (no_copy_up_to, listed) in
            [(0, &[10][..]), (29, &[10]), (30, &[10, 30]), (39, &[10, 30]), (40, &[10, 30, 1])]
        {
            let op = Op::SetRemove { element: NAME };
            let listing = Listing::new(&seen(), &id(20), &op, &[], &[], Timestamp(no_copy_up_to));
            let is_superseded = listed.len() < 3;
            let youngest_left = is_superseded.then_some(Timestamp(40));
            let ids = listed.iter().copied().map(id).collect();
            assert_eq!(listing, Listing { ids, youngest_left, is_superseded }, "{no_copy_up_to}");
        }
    }

    #[test]
    fn a_younger_element_of_another_name_does_not_matter() {
        let op = Op::SetRemove { element: Bytes::from_static(b"other") };
        let listing = Listing::new(&seen(), &id(20), &op, &[], &[], Timestamp::ZERO);
        assert_eq!(listing, Listing::default());
    }

    #[test]
    fn a_repeated_id_follows_the_same_rule_and_supersedes_nothing() {
        let repeated = [(id(15), Timestamp(15)), (id(25), Timestamp(25))];
        let listing =
            Listing::new(&State::default(), &id(20), &Op::Delete, &[], &repeated, Timestamp::ZERO);
        let youngest_left = Some(Timestamp(25));
        assert_eq!(listing, Listing { ids: vec![id(15)], youngest_left, is_superseded: false });
    }

    #[test]
    fn a_context_is_listed_whole() {
        let (context, repeated) = ([id(30)], [(id(25), Timestamp(25))]);
        let listing =
            Listing::new(&seen(), &id(20), &Op::Delete, &context, &repeated, Timestamp::ZERO);
        assert_eq!(listing, Listing { ids: vec![id(30), id(25)], ..Listing::default() });
    }
}
