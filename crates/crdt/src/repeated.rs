//! Finds the removals of other origins that a local remove must repeat.
//!
//! Streams arrive and are folded independently. If a remove left an element to an earlier remove of another origin, a
//! reader with only the later one would still see that element, even in the remover's session (pitfall B20).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use latitude_types::{OperationId, Timestamp};

use crate::{Element, Op, Write};

/// Returns the id and time of each element that `op` would remove, if unfolded writes of other origins had not removed it
/// already. With a `context` of siblings, these are the predecessors of those siblings. `base` has the key's live elements in
/// the base. `own` are the unfolded writes of the origin that accepts `op`.
///
/// Another write lists each of these ids too, so they change no value once all writes are merged.
pub fn repeated_removals(
    op: &Op,
    context: &[OperationId],
    base: &[Element],
    own: &[Write<'_>],
    foreign: &[Write<'_>],
) -> Vec<(OperationId, Timestamp)> {
    let names: Option<BTreeSet<&Bytes>> = match op {
        Op::Put { .. } if !context.is_empty() => None,
        Op::Delete | Op::Disable => None,
        Op::SetRemove { .. } | Op::MapRemove { .. } => Some([op.name_of_element()].into()),
        Op::Edit(edit) => Some(edit.remove.iter().collect()),
        _ => return Vec::new(),
    };
    let mut removed = match context {
        [] => foreign.iter().flat_map(|write| write.removed_ids).copied().collect(),
        _ => predecessors(context, own.iter().chain(foreign)),
    };
    // A reader of `op` has the earlier writes of its stream. So an origin repeats an id only once.
    for id in own.iter().flat_map(|write| write.removed_ids) {
        removed.remove(id);
    }
    if removed.is_empty() {
        return Vec::new();
    }
    let in_base = base.iter().map(|element| (element.id, &element.name, element.time().time));
    let unfolded = own.iter().chain(foreign).flat_map(|write| {
        added_by(write).into_iter().map(|(id, name)| (id, name, write.time().time))
    });
    in_base
        .chain(unfolded)
        .filter(|(_, name, _)| names.as_ref().is_none_or(|names| names.contains(name)))
        .filter_map(|(id, _, time)| Some((removed.take(&id)?, time)))
        .collect()
}

/// The siblings that those of a context have replaced, directly or through other puts among `writes`.
///
/// A sibling that another put has replaced is not among them. Without that put, a reader would see neither value.
fn predecessors<'a>(
    context: &[OperationId],
    writes: impl Iterator<Item = &'a Write<'a>>,
) -> BTreeSet<OperationId> {
    let mut replaced_by: BTreeMap<OperationId, Vec<OperationId>> = BTreeMap::new();
    for write in writes {
        replaced_by.entry(*write.id).or_default().extend(write.removed_ids);
    }
    let (mut found, mut unvisited) = (BTreeSet::new(), context.to_vec());
    while let Some(id) = unvisited.pop() {
        // Each list is taken once, so the walk ends even if forged contexts form a cycle.
        let replaced = replaced_by.remove(&id).unwrap_or_default();
        found.extend(&replaced);
        unvisited.extend(replaced);
    }
    for id in context {
        found.remove(id);
    }
    found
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
    use latitude_types::{ClientId, OperationKind};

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
                let repeated = repeated_removals(&remove, &[], base, own, foreign);
                assert!(repeated.iter().all(|(_, time)| *time == ids[0].birth));
                let mut ids: Vec<_> = repeated.into_iter().map(|(id, _)| id).collect();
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
            assert_eq!(repeated_removals(&op, &[], &[], &[], &foreign), [], "{op:?}");
        }
    }

    #[test]
    fn a_write_with_a_context_repeats_only_the_predecessors_of_its_siblings() {
        // 3 has replaced 2, which has replaced 1. Beside them, 5 has replaced 4.
        let (ids, put) = ([1, 2, 3, 4, 5].map(id), Op::Put { value: OTHER });
        let foreign = [(0, 0..0), (1, 0..1), (2, 1..2), (3, 0..0), (4, 3..4)]
            .map(|(index, replaced)| Write::local(&ids[index], &put, &ids[replaced]));
        let timed = |index: usize| (ids[index], ids[index].birth);
        for op in [Op::Delete, put.clone()] {
            let repeated = |context, own| repeated_removals(&op, context, &[], own, &foreign);
            assert_eq!(repeated(&ids[2..3], &[]), [timed(0), timed(1)], "{op:?}");
            assert_eq!(repeated(&ids[1..3], &[]), [timed(0)], "{op:?}");
            assert_eq!(repeated(&ids[2..3], &foreign[2..3]), [timed(0)], "{op:?}");
        }
        assert_eq!(repeated_removals(&put, &[], &[], &[], &foreign), []);
    }
}
