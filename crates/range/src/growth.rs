//! The bytes that count towards the size limit of a keyspace, and a forecast of how a write changes them.
//!
//! A node uses these before it accepts a write. Apply does not, so they are no part of the format.

use std::collections::BTreeMap;

use latitude_crdt::{
    Content, Element, IdStatus, LockOp, NewValue, Op, State, Update, ValueType, Write,
    WritePosition,
};
use latitude_storage::{Column, key};
use latitude_types::{
    ClientId, CommitTimestamp, Key, NodeId, OperationId, OperationKind, Timestamp, WriteTime,
};

use crate::codec::DecodeError;
use crate::command::{Condition, Precondition, Transaction};
use crate::entry::Operation;
use crate::extension::{self, Extension};
use crate::ids::{IdTable, Lookup};
use crate::reader::Reader;
use crate::result::ApplyError;
use crate::step::Step;

/// The copies of an element or a field that count as one. An add leaves at most 8, plus those that are younger than
/// its id. Further ones count, or a client with ever older ids could store any amount of them.
const FREE_COPIES_MAX: usize = 32;

/// The bytes of a key and its visible value. A deleted key has none.
pub fn counted_bytes(value_type: ValueType, key: &Key, content: &Content) -> u64 {
    // An empty sibling is not free either.
    let len = |element: &Element| (element.name.len() + element.value.len()).max(1);
    let of_one_name = |copies: &[Element]| {
        let visible = copies.iter().max_by_key(|copy| copy.time());
        visible.into_iter().chain(copies.iter().skip(FREE_COPIES_MAX)).map(len).sum::<usize>()
    };
    let value = match content {
        Content::Deleted => return 0,
        Content::Plain(value) => value.len(),
        Content::Counter(_) => size_of::<i64>(),
        Content::Live(siblings) if value_type == ValueType::Siblings => {
            siblings.iter().map(len).sum()
        }
        Content::Live(live) => live.chunk_by(|a, b| a.name == b.name).map(of_one_name).sum(),
    };
    (key.as_bytes().len() + value) as u64
}

/// The bytes that a write adds to a key in this state, if its condition holds. Negative if it frees some.
fn growth(
    value_type: ValueType,
    key: &Key,
    mut state: State,
    id: &OperationId,
    op: &Op,
    removed_ids: &[OperationId],
) -> Result<i64, DecodeError> {
    let op = match op {
        Op::Touch(_) | Op::Lock(LockOp::Renew { .. }) => return Ok(0),
        Op::CompareAndSet { new_value: Some(value), .. } | Op::Lock(LockOp::Take { value }) => {
            &Op::Put { value: value.clone() }
        }
        Op::CompareAndSet { new_value: None, .. } | Op::Lock(LockOp::Release { .. }) => &Op::Delete,
        Op::AddWithin { amount, .. } => &Op::Add { amount: *amount },
        Op::Update(update) => &match update.value {
            NewValue::Given(ref value) | NewValue::GivenIf(_, ref value) => {
                Op::Put { value: value.clone() }
            }
            NewValue::Sum { amount, must_exist, .. } => {
                let value = NewValue::Sum { amount, least: None, most: None, must_exist };
                Op::Update(Box::new(Update { value, keeps_expiry: true }))
            }
        },
        op => op,
    };
    // A register discards a write that loses. A map stores it as a hidden copy, so there it counts as the winner.
    let latest = OperationId { birth: Timestamp::MAX, client: ClientId([0; 16]), ..*id };
    let commit_ts = CommitTimestamp { time: Timestamp::MAX, node: NodeId(0) };
    let write = match (id.kind, value_type) {
        (OperationKind::Log, _) => {
            Write::log(&latest, WritePosition { commit_ts, ordinal: 0 }, op, removed_ids)
        }
        (_, ValueType::Register) => Write::local(id, op, removed_ids),
        _ => Write::local(&latest, op, removed_ids),
    };
    let before = counted_bytes(value_type, key, &state.content);
    state
        .merge(value_type, &write, &mut BTreeMap::<OperationId, IdStatus>::new())
        .map_err(|error| DecodeError::Damaged { what: "write", message: error.to_string() })?;
    Ok(counted_bytes(value_type, key, &state.content) as i64 - before as i64)
}

/// A forecast for the conditions of a transaction. A greater value is more likely to fail.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Prospect {
    /// All of them hold now.
    Holds,
    /// One does not hold now, or is on a span.
    MayFail,
    /// One can never hold again.
    Fails,
}

impl Reader<'_> {
    /// The bytes that a new write adds to its key, if its condition holds. Negative if it frees some.
    pub fn growth(
        &self,
        key: &Key,
        id: &OperationId,
        op: &Op,
        removed_ids: &[OperationId],
    ) -> Result<i64, ApplyError> {
        let state =
            self.get(key)?.map(|row| State { version: Some(row.version), content: row.content });
        Ok(growth(self.meta().value_type, key, state.unwrap_or_default(), id, op, removed_ids)?)
    }

    /// Checks conditions against the rows that this reader shows.
    pub fn prospect(&self, conditions: &[Condition]) -> Result<Prospect, ApplyError> {
        let mut worst = Prospect::Holds;
        for Condition { key, expected } in conditions {
            let row = self.get(key)?;
            if row.as_ref().is_some_and(|row| expected.is_outdated(row)) {
                return Ok(Prospect::Fails);
            }
            if !expected.holds(row.as_ref()) {
                worst = Prospect::MayFail;
            }
        }
        Ok(worst)
    }

    /// The state of the id of a log write. It ignores fingerprints, which apply compares.
    pub fn look_up_log_id(&self, id: &OperationId) -> Result<Lookup, ApplyError> {
        let (mut ids, row_key) =
            (IdTable::default(), key::local::id_window(self.meta().id, id.client));
        if let Some(row) = self.view().get(Column::Base, &row_key)? {
            ids.load(id.client, &row)?;
        }
        Ok(ids.look_up(id, None))
    }

    /// Like [`Self::knows_id`], but a touch is known too, while it is the last one of its register.
    pub fn knows_local_write(
        &self,
        key: &Key,
        id: &OperationId,
        op: &Op,
    ) -> Result<bool, ApplyError> {
        if !matches!(op, Op::Touch(_)) {
            return self.knows_id(key, id);
        }
        Ok(self.get(key)?.and_then(|row| row.touched()) == Some(WriteTime::of_local_write(id)))
    }
}

impl Operation {
    /// Adds a last condition that never holds to its transaction, which has a write. The log then reports the first
    /// condition that fails, and applies no write. An index beyond the client's conditions means that all of them held.
    pub fn make_fail(&mut self) -> Result<(), DecodeError> {
        let add_to = |part: &mut Transaction| {
            let key = part.writes.first().expect("the transaction has a write").key.clone();
            part.conditions
                .push(Condition { key, expected: Precondition::Changed(Timestamp::MAX) });
        };
        let failing = if let Some(mut step) = self.step()? {
            match &mut step {
                Step::Commit(whole) => add_to(whole),
                Step::Prepare(prepare) => {
                    add_to(&mut prepare.part);
                    prepare.condition_indexes.push(u32::MAX);
                }
                _ => unreachable!("only a Commit and a Prepare have writes"),
            }
            Extension::step(&step)
        } else {
            let mut whole = extension::transaction(&self.extensions)?.unwrap_or_default();
            add_to(&mut whole);
            Extension::transaction(&whole)
        };
        let old = self.extensions.iter_mut().find(|old| old.kind == failing.kind);
        *old.expect("the transaction was decoded from it") = failing;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use latitude_crdt::{Edit, Expected};

    use super::*;

    fn bytes(len: usize) -> Bytes {
        vec![0; len].into()
    }

    fn local(birth: u64) -> OperationId {
        let (client, kind) = (ClientId([1; 16]), OperationKind::Local);
        OperationId { birth: Timestamp(birth), client, sequence: birth, kind }
    }

    fn log() -> OperationId {
        OperationId { kind: OperationKind::Log, ..local(1) }
    }

    fn key() -> Key {
        Key::new(b"key").unwrap()
    }

    /// The state after these local writes, which are born at 100, 101 and so on, and remove nothing.
    fn after(value_type: ValueType, ops: impl IntoIterator<Item = Op>) -> State {
        let (mut state, mut ids) = (State::default(), BTreeMap::<OperationId, IdStatus>::new());
        for (birth, op) in (100..).zip(ops) {
            state.merge(value_type, &Write::local(&local(birth), &op, &[]), &mut ids).unwrap();
        }
        state
    }

    fn put(len: usize) -> Op {
        Op::Put { value: bytes(len) }
    }

    fn map_put(field: &'static str, len: usize) -> Op {
        Op::MapPut { field: field.into(), value: bytes(len) }
    }

    #[test]
    fn only_the_visible_copy_of_an_element_counts_unless_there_are_too_many() {
        let count = |value_type, ops: Vec<Op>| {
            counted_bytes(value_type, &key(), &after(value_type, ops).content) - 3
        };
        let fields = vec![map_put("a", 900), map_put("a", 10), map_put("b", 5)];
        assert_eq!(count(ValueType::Map, fields), 11 + 6);
        let adds = |copies| vec![Op::SetAdd { element: bytes(8) }; copies];
        assert_eq!(count(ValueType::Set, adds(FREE_COPIES_MAX)), 8);
        assert_eq!(count(ValueType::Set, adds(FREE_COPIES_MAX + 2)), 24);
        assert_eq!(count(ValueType::Siblings, vec![put(7), put(7), put(0)]), 15);
        assert_eq!(count(ValueType::Flag, vec![Op::Enable; 8]), 1);
    }

    #[test]
    fn a_register_grows_by_the_difference_and_a_tombstone_frees_nothing() {
        let grows = |ops: Vec<Op>, id, op: Op| {
            let state = after(ValueType::Register, ops);
            growth(ValueType::Register, &key(), state, &id, &op, &[]).unwrap()
        };
        let swap = Op::CompareAndSet { expected: Expected::Absent, new_value: Some(bytes(12)) };
        for (op, expected) in [(put(4), -6), (swap, 2), (Op::Delete, -13), (Op::Touch(None), 0)] {
            assert_eq!(grows(vec![put(10)], log(), op), expected);
        }
        assert_eq!(grows(vec![put(10), Op::Delete], log(), Op::Delete), 0);
        assert_eq!(grows(vec![put(10), Op::Delete], log(), put(0)), 3);
        assert_eq!(grows(vec![put(10)], local(200), put(50)), 40);
        assert_eq!(grows(vec![put(10)], local(5), put(50)), 0, "it loses");
    }

    #[test]
    fn a_put_of_siblings_frees_only_the_live_ones_in_its_context() {
        let state = after(ValueType::Siblings, [put(10), put(20)]);
        for id in [log(), local(200)] {
            for (context, len, expected) in
                [(&[100, 101][..], 30, 0), (&[100, 100], 20, 10), (&[99], 5, 5), (&[], 0, 1)]
            {
                let context: Vec<_> = context.iter().copied().map(local).collect();
                let grows =
                    growth(ValueType::Siblings, &key(), state.clone(), &id, &put(len), &context);
                assert_eq!(grows.unwrap(), expected, "{context:?}");
            }
        }
    }

    #[test]
    fn a_field_is_compared_with_its_visible_value_even_if_the_write_loses() {
        let state = after(ValueType::Map, [map_put("a", 900), map_put("a", 10)]);
        let grows = |id, op| growth(ValueType::Map, &key(), state.clone(), &id, &op, &[]).unwrap();
        for id in [log(), local(200), local(5)] {
            assert_eq!([10, 11].map(|len| grows(id, map_put("a", len))), [0, 1]);
        }
        let (put, remove) = (vec![("b".into(), bytes(10))], vec!["a".into()]);
        let rename = Op::Edit(Box::new(Edit { put, remove, ..Edit::default() }));
        assert_eq!(grows(log(), rename.clone()), 0);
        assert_eq!(grows(local(200), rename), 11, "it lists no id of the old field");
    }

    #[test]
    fn only_a_new_counter_grows() {
        let bounded = Op::AddWithin { amount: -1, least: Some(0), most: None };
        for op in [Op::Add { amount: i64::MAX }, Op::Reset, bounded] {
            let grows = |state| growth(ValueType::Counter, &key(), state, &log(), &op, &[]);
            assert_eq!(grows(after(ValueType::Counter, [Op::Add { amount: 0 }])).unwrap(), 0);
            assert_eq!(grows(State::default()).unwrap(), 11);
        }
    }
}
