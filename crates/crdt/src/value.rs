//! Computes a reader's value from a state, and the ids that a write on that state removes.

use std::collections::BTreeSet;

use bytes::Bytes;
use crdts::LWWReg;
use latitude_types::{OperationId, OperationKind, Timestamp, WriteTime};

use crate::{Content, Element, Ids, MergeError, Op, State, Transient, ValueType, Write};

/// The number of an element's (or flag's) newest ids that an add leaves live, besides its own.
///
/// Removing all of them would lose adds. Example: *b* and *c* add the same element. *b* is retried at a node
/// that sees *c*, and so removes it. A client that knows only the first copy of *b* removes *b*. No remover
/// knew of *c*, and the element is gone. With this limit, an add is lost only if 8 adds of its element are
/// younger, and removes that have not seen it take them all (docs/spec.md, 1.4).
///
/// No limit prevents every loss. In a cut, each id that an origin leaves live may have a copy on the other
/// side, where a remove takes exactly these ids. So an exact rule keeps an id for each writer until the cut ends.
pub const LIVE_IDS_KEPT: usize = 7;

/// The same for a field of a map. Smaller, because each id keeps its value.
pub const LIVE_IDS_KEPT_PER_FIELD: usize = 3;

/// A key's value as a reader gets it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Value {
    /// A register's bytes; `None` if the key does not exist.
    Register(Option<Bytes>),
    /// The values of concurrent writes, by id; empty if the key does not exist.
    Siblings(Vec<Sibling>),
    /// A counter's exact sum; `None` if the key does not exist.
    Counter(Option<i128>),
    /// A set's elements in order. An empty set does not exist.
    Set(Vec<Bytes>),
    /// A map's fields in order, each with its value. An empty map does not exist.
    Map(Vec<(Bytes, Bytes)>),
    /// Whether a flag is on.
    Flag(bool),
}

/// One of the values of concurrent writes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sibling {
    /// The write that created it. The ids of the siblings that a client read are the context of its next write.
    pub id: OperationId,
    /// The time of that write.
    pub time: WriteTime,
    /// Its value.
    pub value: Bytes,
}

impl Content {
    /// The live copies of one element or field.
    pub fn copies_of(&self, name: &Bytes) -> &[Element] {
        let live = self.elements();
        let rest = &live[live.partition_point(|element| element.name < *name)..];
        &rest[..rest.partition_point(|element| element.name == *name)]
    }

    /// Returns the value of a set or a map with only these names, which are sorted and distinct.
    pub fn part(&self, value_type: ValueType, names: &[Bytes]) -> Value {
        let copies = names.iter().flat_map(|name| self.copies_of(name));
        Self::Live(copies.cloned().collect()).value(value_type)
    }

    /// In a map, drops the values of each field that a write up to `time` has replaced, if `may_drop` accepts the time of
    /// that write. The map's value stays the same. Returns whether it has dropped any.
    pub fn drop_replaced(
        &mut self,
        time: Timestamp,
        mut may_drop: impl FnMut(Timestamp) -> bool,
    ) -> bool {
        let Self::Live(elements) = self else { return false };
        let mut replaced = BTreeSet::new();
        for copies in by_name(elements).filter(|copies| copies.len() > 1) {
            let newest = copies.iter().map(Element::time).filter(|it| it.time <= time).max();
            let mut older = copies.iter().filter(|copy| Some(copy.time()) < newest).peekable();
            if older.peek().is_some() && newest.is_some_and(|newest| may_drop(newest.time)) {
                replaced.extend(older.map(|copy| (copy.name.clone(), copy.id)));
            }
        }
        if !replaced.is_empty() {
            elements.retain(|copy| !replaced.contains(&(copy.name.clone(), copy.id)));
        }
        !replaced.is_empty()
    }

    /// The number of elements of a set, or of fields of a map.
    pub fn count(&self) -> usize {
        by_name(self.elements()).count()
    }

    /// Returns the value for a reader.
    pub fn value(&self, value_type: ValueType) -> Value {
        let live = self.elements();
        match value_type {
            ValueType::Register => Value::Register(match self {
                Content::Plain(value) => Some(value.clone()),
                _ => None,
            }),
            ValueType::Counter => Value::Counter(match *self {
                Content::Counter(sum) => Some(sum),
                _ => None,
            }),
            ValueType::Siblings => Value::Siblings(live.iter().map(sibling).collect()),
            ValueType::Set => Value::Set(by_name(live).map(|of| of[0].name.clone()).collect()),
            ValueType::Map => Value::Map(
                by_name(live).map(|of| (of[0].name.clone(), winner(of).clone())).collect(),
            ),
            ValueType::Flag => Value::Flag(!live.is_empty()),
        }
    }

    /// The live elements; none for registers and counters.
    pub fn elements(&self) -> &[Element] {
        match self {
            Content::Live(elements) => elements,
            Content::Deleted | Content::Plain(_) | Content::Counter(_) => &[],
        }
    }
}

impl State {
    /// Returns this state of the base with the deltas merged into it, in any order. The ids of the base do not change.
    ///
    /// # Errors
    /// The same as [`State::merge`].
    pub fn with_deltas<'w, I: Ids>(
        mut self,
        value_type: ValueType,
        ids: &I,
        deltas: impl IntoIterator<Item = Write<'w>>,
    ) -> Result<State, MergeError<I::Error>> {
        let mut ids = Transient::new(ids);
        for delta in deltas {
            self.merge(value_type, &delta, &mut ids)?;
        }
        Ok(self)
    }

    /// Returns the value for a reader.
    pub fn value(&self, value_type: ValueType) -> Value {
        self.content.value(value_type)
    }

    /// The live elements; none for registers and counters.
    pub fn elements(&self) -> &[Element] {
        self.content.elements()
    }

    /// Whether the state has data under the id of a local write which `op` would not have written. Missing data
    /// proves nothing, because it may have expired or been removed.
    pub fn contradicts(&self, id: &OperationId, op: &Op) -> bool {
        if let Content::Plain(stored) = &self.content {
            let is_same = matches!(op, Op::Put { value } if value == stored);
            return !is_same && self.version == Some(WriteTime::of_local_write(id));
        }
        let added: Vec<_> = match op {
            Op::Edit(edit) => edit.added().collect(),
            _ => op.added_element().into_iter().collect(),
        };
        self.elements().iter().any(|element| {
            let index = match element.id.kind {
                OperationKind::Part(index) => usize::from(index),
                OperationKind::Local | OperationKind::Log => 0,
            };
            let is_own = element.logged.is_none() && element.id.part(0) == id.part(0);
            is_own && added.get(index) != Some(&(&element.name, &element.value))
        })
    }

    /// The ids that a write removes, if its node sees this state.
    ///
    /// - A remove, delete or disable: all visible ids of its element, field or key.
    /// - A local add to a set, a map or a flag: the ids that it replaces, so that few ids stay live. These
    ///   are the visible ids of the same element or field that are older than the write, except for the
    ///   newest ([`LIVE_IDS_KEPT`], [`LIVE_IDS_KEPT_PER_FIELD`]). Younger ids stay: in a map, readers see their value.
    /// - An add through the log: none. It replaces the ids that the base holds at its log position.
    /// - An edit: the ids that its single changes would remove.
    /// - A put of siblings: none. Its client supplies the context. A delete of siblings with a context also
    ///   uses that context instead of this result.
    pub fn ids_removed_by(&self, id: &OperationId, op: &Op) -> Vec<OperationId> {
        let ids_of = |name: &Bytes| self.content.copies_of(name).iter().map(|element| element.id);
        let live = self.elements().iter();
        let replaced = |name: &Bytes, kept: usize| {
            if id.kind != OperationKind::Local {
                return Vec::new();
            }
            // A retry may see its own first copy, which must not push another id over the limit.
            let same = self.content.copies_of(name).iter();
            let others = same.filter(|element| element.id.part(0) != id.part(0));
            let mut seen: Vec<_> = others.map(|element| (element.time(), element.id)).collect();
            seen.sort();
            seen.truncate(seen.len().saturating_sub(kept));
            let time = WriteTime::of_local_write(id);
            seen.retain(|(seen, _)| *seen < time);
            seen.into_iter().map(|(_, id)| id).collect()
        };
        match op {
            Op::Delete | Op::Disable => live.map(|element| element.id).collect(),
            Op::SetRemove { .. } | Op::MapRemove { .. } => ids_of(op.name_of_element()).collect(),
            Op::SetAdd { .. } | Op::Enable => replaced(op.name_of_element(), LIVE_IDS_KEPT),
            Op::MapPut { field, .. } => replaced(field, LIVE_IDS_KEPT_PER_FIELD),
            Op::Edit(edit) => {
                let added = edit.add.iter().flat_map(|element| replaced(element, LIVE_IDS_KEPT));
                let put =
                    edit.put.iter().flat_map(|(field, _)| replaced(field, LIVE_IDS_KEPT_PER_FIELD));
                added.chain(put).chain(edit.remove.iter().flat_map(ids_of)).collect()
            }
            Op::Put { .. }
            | Op::CompareAndSet { .. }
            | Op::Add { .. }
            | Op::AddWithin { .. }
            | Op::Reset
            | Op::Lock(_)
            | Op::Transact
            | Op::Load(_)
            | Op::Update(_)
            | Op::Touch(_) => Vec::new(),
        }
    }
}

fn sibling(element: &Element) -> Sibling {
    Sibling { id: element.id, time: element.time(), value: element.value.clone() }
}

/// Groups the sorted elements by name.
pub(crate) fn by_name(live: &[Element]) -> impl Iterator<Item = &[Element]> {
    live.chunk_by(|a, b| a.name == b.name)
}

/// The value of a field: the copy with the largest time wins.
fn winner(of: &[Element]) -> &Bytes {
    let mut field = LWWReg { val: &of[0].value, marker: of[0].time() };
    for element in of {
        field.update(&element.value, element.time());
    }
    field.val
}
