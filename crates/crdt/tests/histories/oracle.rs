//! The expected content of the key once every node has everything, computed without merging. An id is live if
//! a write added it and no write removed it. A counter is the sum of the adds after the last reset. The
//! largest time decides a register and every version.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use latitude_crdt::{Content, Op, State, ValueType};
use latitude_types::{CommitTimestamp, OperationId, WriteTime};

use crate::histories::world::{Delta, Entry, Remover, Violation, World, name_if_adding};

/// A write to the key. Events are ordered: first the log, then the unfolded deltas.
enum Event<'a> {
    Local(&'a Delta),
    Log(CommitTimestamp, OperationId, &'a Op, &'a [OperationId]),
}

pub(crate) fn check_final_state(world: &World) -> Result<(), Violation> {
    let visible = world.view(0, 1);
    let events = events(world);
    let expected_version = events.iter().map(Event::time).max();
    if !world.nodes[0].base.dropped && visible.version != expected_version {
        return Err(Violation::Rules(format!(
            "{visible:?} should have version {expected_version:?}"
        )));
    }
    let right = match (world.value_type, &visible.content) {
        (ValueType::Register, content) => *content == register(&events),
        (ValueType::Counter, content) => *content == counter(&events),
        (_, _) => {
            let live: BTreeSet<_> = visible.elements().iter().map(|element| element.id).collect();
            live == live_ids(&events)
        }
    };
    if !right {
        return Err(Violation::Rules(format!(
            "the final state differs from the oracle: {visible:?}"
        )));
    }
    let lost = events.iter().any(|event| is_lost(event, &visible, &world.removers));
    if lost { Err(Violation::LostAdd) } else { Ok(()) }
}

/// Whether an element or a field is missing although no write that removed it knew of this add. Another add
/// that replaced this one may have kept it.
fn is_lost(added: &Event<'_>, visible: &State, removers: &[Remover]) -> bool {
    let Some(name) = name_if_adding(added.op()) else { return false };
    let removes = |op: &Op| match op {
        Op::SetRemove { element } => *element == name,
        Op::MapRemove { field } => *field == name,
        Op::Delete | Op::Disable => true,
        _ => false,
    };
    let removed =
        removers.iter().any(|remover| removes(&remover.op) && remover.known.contains(&added.id()));
    !removed && !visible.elements().iter().any(|element| element.name == name)
}

fn events(world: &World) -> Vec<Event<'_>> {
    let in_log = world.log.iter().flat_map(|entry| match entry {
        Entry::Fold { deltas, .. } => deltas.iter().map(Event::Local).collect::<Vec<_>>(),
        Entry::Write { commit_ts, id, op, removed_ids } => {
            vec![Event::Log(*commit_ts, *id, op, removed_ids)]
        }
    });
    in_log.chain(world.overlay(0, 0).into_iter().map(Event::Local)).collect()
}

impl Event<'_> {
    fn time(&self) -> WriteTime {
        match self {
            Self::Local(delta) => WriteTime::of_local_write(&delta.id),
            Self::Log(commit_ts, ..) => WriteTime::of_log_write(*commit_ts, 0),
        }
    }

    fn id(&self) -> OperationId {
        match self {
            Self::Local(delta) => delta.id,
            Self::Log(_, id, ..) => *id,
        }
    }

    fn op(&self) -> &Op {
        match self {
            Self::Local(delta) => &delta.op,
            Self::Log(_, _, op, _) => op,
        }
    }

    fn removed_ids(&self) -> &[OperationId] {
        match self {
            Self::Local(delta) => &delta.removed_ids,
            Self::Log(_, _, _, removed_ids) => removed_ids,
        }
    }
}

fn register(events: &[Event<'_>]) -> Content {
    match events.iter().max_by_key(|event| event.time()).map(Event::op) {
        Some(Op::Put { value }) => Content::Plain(value.clone()),
        _ => Content::Deleted,
    }
}

fn counter(events: &[Event<'_>]) -> Content {
    let (mut counted, mut content) = (BTreeSet::new(), Content::Deleted);
    for event in events.iter() {
        if !counted.insert(event.id()) {
            continue;
        }
        let sum = if let Content::Counter(sum) = content { sum } else { 0 };
        content = match event.op() {
            Op::Add { amount } => Content::Counter(sum + i128::from(*amount)),
            Op::Reset => Content::Counter(0),
            _ => Content::Deleted,
        };
    }
    content
}

fn live_ids(events: &[Event<'_>]) -> BTreeSet<OperationId> {
    // The first position of each id, and the name of its element.
    let mut added: BTreeMap<OperationId, (usize, Bytes)> = BTreeMap::new();
    let mut removed: BTreeSet<OperationId> = BTreeSet::new();
    for (index, event) in events.iter().enumerate() {
        removed.extend(event.removed_ids());
        let sibling = matches!(event.op(), Op::Put { .. }).then(Bytes::new);
        if let Some(name) = name_if_adding(event.op()).or(sibling) {
            added.entry(event.id()).or_insert((index, name));
        }
    }
    for (index, event) in events.iter().enumerate() {
        let Event::Log(_, own, op, removed_ids) = event else { continue };
        let is_removed = |name: &Bytes| match op {
            Op::Put { .. } => false,
            Op::SetAdd { element } | Op::SetRemove { element } => name == element,
            Op::MapPut { field, .. } | Op::MapRemove { field } => name == field,
            // A delete with a context removes only the siblings that it lists.
            Op::Delete if !removed_ids.is_empty() => !name.is_empty(),
            _ => true,
        };
        let before =
            added.iter().filter(|(id, (at, name))| *at < index && **id != *own && is_removed(name));
        removed.extend(before.map(|(id, _)| *id));
    }
    added.into_keys().filter(|id| !removed.contains(id)).collect()
}
