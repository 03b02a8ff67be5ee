//! The expected content of the key once every node has everything, computed without merging. An id is live if
//! a write added it and no write removed it. A counter is the sum of the adds after the last reset. The
//! largest time decides a register and every version.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use latitude_crdt::{Content, Element, Op, State, ValueType};
use latitude_types::{CommitTimestamp, OperationId, WriteTime};

use crate::histories::world::{Delta, Entry, Violation, World, name_if_adding, removes};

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
    let mut result = Ok(());
    for lost in events.iter().filter(|event| is_lost(world, event, &visible)) {
        if !may_be_lost(world, lost, &events) {
            return Err(Violation::Rules(format!("the add {:?} is lost", lost.id())));
        }
        result = Err(Violation::LostAdd);
    }
    result
}

/// Whether an element or a field is missing although no write that removed it knew of this add. Another add
/// that replaced this one may have kept it, but a field must not show an older value.
fn is_lost(world: &World, added: &Event<'_>, visible: &State) -> bool {
    let Some(name) = name_if_adding(added.op()) else { return false };
    let keeps = |element: &Element| {
        element.name == name
            && (world.value_type != ValueType::Map || element.time() >= added.time())
    };
    !is_seen_by_a_remove(world, added.id(), &name) && !visible.elements().iter().any(keeps)
}

/// The contract (docs/spec.md, 1.4): an add is lost only if its element has 8 younger adds, or its field 4, and
/// removes have seen that many of the youngest.
fn may_be_lost(world: &World, added: &Event<'_>, events: &[Event<'_>]) -> bool {
    let Some(name) = name_if_adding(added.op()) else { return false };
    let limit = if world.value_type == ValueType::Map { 4 } else { 8 };
    let younger: BTreeMap<WriteTime, OperationId> = events
        .iter()
        .filter(|other| other.time() > added.time())
        .filter(|other| name_if_adding(other.op()).as_ref() == Some(&name))
        .map(|other| (other.time(), other.id()))
        .collect();
    let mut youngest = younger.values().rev().take(limit);
    younger.len() >= limit && youngest.all(|id| is_seen_by_a_remove(world, *id, &name))
}

fn is_seen_by_a_remove(world: &World, id: OperationId, name: &Bytes) -> bool {
    world.removers.iter().any(|remover| removes(&remover.op, name) && remover.known.contains(&id))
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
