//! The size limit of one key.
//!
//! Every reply contains the whole value, and every change rewrites the whole value, so the size of a key is
//! limited. The limit is not an invariant: partitioned nodes each accept the writes that fit in their view,
//! and accepted writes are merged even if the total is larger.
//!
//! Several copies of an element or a field may be live ([`LIVE_IDS_KEPT`]), but only the one that readers see
//! counts. If all of them counted, a key could be too full to change one of its own elements.
//!
//! [`LIVE_IDS_KEPT`]: crate::LIVE_IDS_KEPT

use std::collections::BTreeSet;

use latitude_types::OperationId;

use crate::value::by_name;
use crate::{Content, Edit, Element, Op, State, ValueType};

/// A key that holds more than this many bytes of siblings, elements or fields, with their ids, accepts no
/// more of them. A key below the limit accepts another one of any length.
pub const CONTENT_LEN_MAX: usize = 4 << 20;

/// The approximate size of an element's id and log position, in addition to its name and value.
const ELEMENT_LEN: usize = 48;

impl State {
    /// See [`Content::has_room_for`].
    pub fn has_room_for(
        &self,
        value_type: ValueType,
        op: &Op,
        removed_ids: &[OperationId],
    ) -> bool {
        self.content.has_room_for(value_type, op, removed_ids)
    }
}

impl Content {
    /// Whether the key has room for a write. The write replaces the siblings that it lists, or the element or
    /// field that it changes.
    ///
    /// Always true for a load, for a write that adds nothing, and for one that does not make the key larger.
    pub fn has_room_for(
        &self,
        value_type: ValueType,
        op: &Op,
        removed_ids: &[OperationId],
    ) -> bool {
        if let Op::Edit(edit) = op {
            return self.has_room_for_edit(value_type, edit);
        }
        let Some((name, value)) = op.added_element() else { return true };
        let added = name.len() + value.len();
        let stays = |element: &Element| match value_type {
            ValueType::Siblings => !removed_ids.contains(&element.id),
            _ => element.name != *op.name_of_element(),
        };
        let visible = self.visible_len(value_type, |_| true);
        if visible <= CONTENT_LEN_MAX {
            return true;
        }
        let left = self.visible_len(value_type, stays);
        left <= CONTENT_LEN_MAX || left + ELEMENT_LEN + added <= visible
    }

    /// The copies of the elements or fields that a write names. They decide which ids it removes, so they can stand
    /// for the whole content while the key has room.
    ///
    /// `None` if the write changes the whole value, or if the key might lack room for it after `unmerged_len` further
    /// bytes.
    pub fn named_by(&self, op: &Op, unmerged_len: usize) -> Option<Self> {
        let names: BTreeSet<_> = match op {
            Op::SetAdd { .. } | Op::SetRemove { .. } | Op::MapPut { .. } | Op::MapRemove { .. } => {
                [op.name_of_element()].into()
            }
            Op::Edit(edit) => edit.names().collect(),
            _ => return None,
        };
        // Every copy counts for siblings, so this is an upper bound for a set or a map.
        let stored_len = self.visible_len(ValueType::Siblings, |_| true);
        let added_len = op.traits().data_len + names.len() * ELEMENT_LEN;
        (stored_len + unmerged_len + added_len <= CONTENT_LEN_MAX).then(|| {
            let copies: Vec<_> =
                names.into_iter().flat_map(|name| self.copies_of(name)).cloned().collect();
            if copies.is_empty() { Self::Deleted } else { Self::Live(copies) }
        })
    }

    /// An edit may fill a key only as far as single writes could.
    fn has_room_for_edit(&self, value_type: ValueType, edit: &Edit) -> bool {
        let lens = || edit.added().map(|(name, value)| ELEMENT_LEN + name.len() + value.len());
        let Some(largest) = lens().max() else { return true };
        let names = edit.name_set();
        let left = self.visible_len(value_type, |element| !names.contains(&element.name[..]));
        let after = left + lens().sum::<usize>();
        after - largest <= CONTENT_LEN_MAX || after <= self.visible_len(value_type, |_| true)
    }

    /// The size of the selected elements as readers see them.
    fn visible_len(&self, value_type: ValueType, of: impl Fn(&Element) -> bool) -> usize {
        let len = |element: &Element| ELEMENT_LEN + element.name.len() + element.value.len();
        let live = self.elements();
        if value_type == ValueType::Siblings {
            return live.iter().filter(|element| of(element)).map(len).sum();
        }
        // The longest copy counts. Finding the copy that readers get is not worth the effort.
        let longest = |copies: &[Element]| copies.iter().map(len).max().unwrap_or_default();
        by_name(live).filter(|copies| of(&copies[0])).map(longest).sum()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use latitude_types::{ClientId, OperationKind, Timestamp};

    use super::*;

    fn id(sequence: u64) -> OperationId {
        let (birth, client) = (Timestamp::from_ms(1), ClientId([1; 16]));
        OperationId { birth, client, sequence, kind: OperationKind::Local }
    }

    /// A state with elements of these names and value lengths.
    fn state(of: &[(&'static str, usize)]) -> State {
        let element = |(sequence, (name, len)): (u64, &(&'static str, usize))| Element {
            id: id(sequence),
            logged: None,
            name: Bytes::from_static(name.as_bytes()),
            value: vec![0; *len].into(),
        };
        State { version: None, content: Content::Live((0..).zip(of).map(element).collect()) }
    }

    fn put(field: &'static str, len: usize) -> Op {
        Op::MapPut { field: Bytes::from_static(field.as_bytes()), value: vec![0; len].into() }
    }

    fn map_has_room(state: &State, op: &Op) -> bool {
        state.has_room_for(ValueType::Map, op, &[])
    }

    #[test]
    fn a_full_map_accepts_writes_that_do_not_grow_it() {
        let full = state(&[("a", CONTENT_LEN_MAX), ("b", 10), ("c", 20)]);
        assert!(!map_has_room(&full, &put("d", 0)));
        assert!(
            map_has_room(&full, &put("a", CONTENT_LEN_MAX)),
            "the other fields are below the limit"
        );
        assert!(map_has_room(&full, &put("b", 10)), "the map does not grow");
        assert!(!map_has_room(&full, &put("b", 11)));
        for op in [Op::Delete, Op::MapRemove { field: Bytes::from_static(b"d") }] {
            assert!(map_has_room(&full, &op), "{op:?}");
        }
    }

    /// A field that was written often can be written again, because only one of its copies counts.
    #[test]
    fn invisible_copies_do_not_count_towards_the_limit() {
        let mib = CONTENT_LEN_MAX / 4;
        let often =
            state(&[("a", mib), ("a", mib), ("a", mib), ("a", mib), ("b", mib), ("b", mib)]);
        for field in ["a", "b", "c"] {
            assert!(map_has_room(&often, &put(field, mib)), "{field}");
        }
        let long = state(&[("a", CONTENT_LEN_MAX + 1)]);
        assert!(map_has_room(&long, &put("a", CONTENT_LEN_MAX + 1)));
        assert!(!map_has_room(&long, &put("b", 0)));
    }

    #[test]
    fn a_put_of_siblings_frees_the_space_of_its_context() {
        let full = state(&[("", CONTENT_LEN_MAX), ("", 10)]);
        let op = Op::Put { value: Bytes::from_static(b"a new one") };
        for (removed_ids, has_room) in [(vec![], false), (vec![id(1)], true), (vec![id(0)], true)] {
            assert_eq!(
                full.has_room_for(ValueType::Siblings, &op, &removed_ids),
                has_room,
                "{removed_ids:?}"
            );
        }
        let longer = Op::Put { value: vec![0; 11].into() };
        assert!(!full.has_room_for(ValueType::Siblings, &longer, &[id(1)]));
    }

    #[test]
    fn a_key_below_the_limit_accepts_one_more_element_and_ids_count() {
        assert!(map_has_room(&State::default(), &put("z", CONTENT_LEN_MAX)));
        assert!(map_has_room(&state(&[("a", CONTENT_LEN_MAX - ELEMENT_LEN - 1)]), &put("z", 0)));
        assert!(!map_has_room(&state(&[("a", CONTENT_LEN_MAX - ELEMENT_LEN)]), &put("z", 0)));
        let count = (CONTENT_LEN_MAX / (ELEMENT_LEN + 4) + 1) as u32;
        let element = |at: u32| Element {
            id: id(at.into()),
            logged: None,
            name: Bytes::copy_from_slice(&at.to_be_bytes()),
            value: Bytes::new(),
        };
        let many = Content::Live((0..count).map(element).collect());
        let many = State { version: None, content: many };
        let add = |name: u32| Op::SetAdd { element: Bytes::copy_from_slice(&name.to_be_bytes()) };
        assert!(!many.has_room_for(ValueType::Set, &add(count), &[]));
        assert!(many.has_room_for(ValueType::Set, &add(0), &[]), "the set has this element");
    }
}
