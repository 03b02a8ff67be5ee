//! Finds the removals of other origins that a local remove must repeat.
//!
//! Streams arrive and are folded independently. If a remove left an element to an earlier remove of another origin, a
//! reader with only the later one would still see that element, even in the remover's session (pitfall B20).

use std::collections::BTreeSet;

use bytes::Bytes;
use latitude_types::OperationId;

use crate::{Element, Op, Write};

/// Returns the ids that `op` would remove, if unfolded writes of other origins had not removed them already. `base` has
/// the key's live elements in the base. `own` are the unfolded writes of the origin that accepts `op`.
///
/// Another write lists each of these ids too, so they change no value once all writes are merged.
pub fn repeated_removals(
    op: &Op,
    base: &[Element],
    own: &[Write<'_>],
    foreign: &[Write<'_>],
) -> Vec<OperationId> {
    let names: Option<BTreeSet<&Bytes>> = match op {
        Op::Delete | Op::Disable => None,
        Op::SetRemove { .. } | Op::MapRemove { .. } => Some([op.name_of_element()].into()),
        Op::Edit(edit) => Some(edit.remove.iter().collect()),
        _ => return Vec::new(),
    };
    let mut removed: BTreeSet<_> = foreign.iter().flat_map(|write| write.removed_ids).collect();
    // A reader of `op` has the earlier writes of its stream. So an origin repeats an id only once.
    for id in own.iter().flat_map(|write| write.removed_ids) {
        removed.remove(id);
    }
    if removed.is_empty() {
        return Vec::new();
    }
    let in_base = base.iter().map(|element| (element.id, &element.name));
    in_base
        .chain(own.iter().chain(foreign).flat_map(added_by))
        .filter(|(_, name)| names.as_ref().is_none_or(|names| names.contains(name)))
        .filter_map(|(id, _)| removed.take(&id).copied())
        .collect()
}

/// The id and the name of each element that a write adds.
fn added_by<'a>(write: &Write<'a>) -> Vec<(OperationId, &'a Bytes)> {
    match write.op {
        Op::Edit(edit) => edit.parts(*write.id).map(|(id, name, _)| (id, name)).collect(),
        op => op.added_element().map(|(name, _)| (*write.id, name)).into_iter().collect(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use latitude_types::{ClientId, OperationKind, Timestamp};

    use super::*;
    use crate::{Edit, State, ValueType};

    const NAME: Bytes = Bytes::from_static(b"name");
    const OTHER: Bytes = Bytes::from_static(b"other");

    fn id(sequence: u64) -> OperationId {
        let (birth, client) = (Timestamp::from_ms(sequence), ClientId([1; 16]));
        OperationId { birth, client, sequence, kind: OperationKind::Local }
    }

    fn edit(add: &[Bytes], remove: &[Bytes]) -> Op {
        Op::Edit(Edit { add: add.into(), remove: remove.into(), ..Edit::default() }.into())
    }

    #[test]
    fn each_kind_of_remove_repeats_a_foreign_one_once() {
        let put = Op::MapPut { field: NAME, value: OTHER };
        for (value_type, add, remove) in [
            (ValueType::Set, Op::SetAdd { element: NAME }, Op::SetRemove { element: NAME }),
            (ValueType::Set, edit(&[OTHER, NAME], &[]), edit(&[], &[NAME])),
            (ValueType::Set, edit(&[OTHER, NAME], &[]), Op::Delete),
            (ValueType::Map, put, Op::MapRemove { field: NAME }),
            (ValueType::Flag, Op::Enable, Op::Disable),
            (ValueType::Siblings, Op::Put { value: OTHER }, Op::Delete),
        ] {
            let ids = [1, 2, 3].map(id);
            let added = || Write::local(&ids[0], &add, &[]);
            let base =
                State::default().with_deltas(value_type, &BTreeMap::new(), [added()]).unwrap();
            let mut listed = base.ids_removed_by(&ids[1], &remove);
            listed.sort();
            assert!(!listed.is_empty());
            let removed = |index: usize| Write::local(&ids[index], &remove, &listed);
            let repeated = |base: &[Element], own: &[Write<'_>], foreign: &[Write<'_>]| {
                let mut ids = repeated_removals(&remove, base, own, foreign);
                ids.sort();
                ids
            };
            assert_eq!(repeated(base.elements(), &[], &[removed(1)]), listed, "{remove:?}");
            assert_eq!(repeated(&[], &[added()], &[removed(1)]), listed, "{remove:?}");
            assert_eq!(repeated(&[], &[], &[added(), added(), removed(1)]), listed, "{remove:?}");
            assert_eq!(repeated(base.elements(), &[removed(2)], &[removed(1)]), [], "{remove:?}");
        }
    }

    #[test]
    fn a_write_repeats_no_removal_of_an_element_that_it_does_not_remove() {
        let (ids, add) = ([1, 2].map(id), Op::SetAdd { element: NAME });
        let foreign =
            [Write::local(&ids[0], &add, &[]), Write::local(&ids[1], &Op::Delete, &ids[..1])];
        for op in [Op::SetRemove { element: OTHER }, edit(&[NAME], &[OTHER]), add.clone()] {
            assert_eq!(repeated_removals(&op, &[], &[], &foreign), [], "{op:?}");
        }
    }
}
