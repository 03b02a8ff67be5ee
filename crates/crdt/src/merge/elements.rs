//! Siblings, sets, maps and flags: live elements, each with the id of the write that created it.

use std::collections::BTreeSet;

use bytes::Bytes;
use latitude_types::OperationId;

use super::{MergeError, Outcome, State, Write, spend, takes_effect};
use crate::{Content, Edit, Element, Ids, Op, ValueType};

pub(super) fn merge<I: Ids>(
    state: &mut State,
    value_type: ValueType,
    write: &Write<'_>,
    ids: &mut I,
) -> Result<Outcome, MergeError<I::Error>> {
    let mut live = match std::mem::take(&mut state.content) {
        Content::Deleted => Vec::new(),
        Content::Live(elements) => elements,
        Content::Plain(_) | Content::Counter(_) => return Err(MergeError::Content(value_type)),
    };
    remove_listed(&mut live, write.removed_ids, ids)?;
    if write.logged.is_some() {
        remove_replaced(&mut live, value_type, write);
    }
    state.raise_version(write.time());
    let is_new = takes_effect(write, ids)?;
    if is_new && let Some((name, value)) = write.op.added_element() {
        let (name, value) = (name.clone(), value.clone());
        let element = Element { id: *write.id, logged: write.logged, name, value };
        if let Err(at) = live.binary_search_by(|other| order(other).cmp(&order(&element))) {
            live.insert(at, element);
        }
    }
    if is_new && let Op::Edit(edit) = write.op {
        add_parts(&mut live, edit, write, ids)?;
    }
    if is_new && let Op::Load(load) = write.op {
        live.extend(load.elements(write));
        live.sort_by(|left, right| order(left).cmp(&order(right)));
    }
    state.content = if live.is_empty() { Content::Deleted } else { Content::Live(live) };
    Ok(if is_new { Outcome::Applied { superseded: false } } else { Outcome::Duplicate })
}

/// Adds the elements of an edit, except those that were removed before it arrived.
fn add_parts<I: Ids>(
    live: &mut Vec<Element>,
    edit: &Edit,
    write: &Write<'_>,
    ids: &I,
) -> Result<(), MergeError<I::Error>> {
    for (id, name, value) in edit.parts(*write.id) {
        // No write can have seen a log write before its position.
        if write.logged.is_some() || ids.status(&id).map_err(MergeError::Ids)?.is_none() {
            live.push(Element {
                id,
                logged: write.logged,
                name: name.clone(),
                value: value.clone(),
            });
        }
    }
    live.sort_by(|left, right| order(left).cmp(&order(right)));
    Ok(())
}

/// Removes the ids that a write lists: live ones are dropped, and the others are spent.
///
/// A live id needs no new record when it is removed: its write has had one since it took effect, or no copy can arrive.
fn remove_listed<I: Ids>(
    live: &mut Vec<Element>,
    removed_ids: &[OperationId],
    ids: &mut I,
) -> Result<(), MergeError<I::Error>> {
    let mut not_live: BTreeSet<_> = removed_ids.iter().collect();
    if not_live.is_empty() {
        return Ok(());
    }
    live.retain(|element| !not_live.remove(&element.id));
    not_live.into_iter().try_for_each(|id| spend(id, ids))
}

/// Removes the elements that a log write replaces without listing them: all of the same element, field or key
/// in the base.
///
/// A put of siblings removes only its context, and so does a delete with a context. If the context is stale,
/// a sibling remains, at every level: a write does not remove values that its client has not read.
fn remove_replaced(live: &mut Vec<Element>, value_type: ValueType, write: &Write<'_>) {
    match write.op {
        Op::Put { .. } => {}
        Op::Delete if value_type == ValueType::Siblings && !write.removed_ids.is_empty() => {}
        Op::Delete => live.clear(),
        Op::SetAdd { .. }
        | Op::SetRemove { .. }
        | Op::MapPut { .. }
        | Op::MapRemove { .. }
        | Op::Enable
        | Op::Disable => live.retain(|element| element.name != *write.op.name_of_element()),
        Op::Edit(edit) => {
            let names = edit.name_set();
            live.retain(|element| !names.contains(&element.name[..]));
        }
        Op::Load(load) => load.remove_replaced(live, value_type),
        // Registers and counters have no elements.
        Op::CompareAndSet { .. }
        | Op::Update(_)
        | Op::Add { .. }
        | Op::AddWithin { .. }
        | Op::Reset => {}
        // The range applies these as other operations.
        Op::Lock(_) | Op::Transact | Op::Touch(_) => {}
    }
}

fn order(element: &Element) -> (&Bytes, &OperationId) {
    (&element.name, &element.id)
}
