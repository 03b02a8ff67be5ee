//! Keeps the order of a session's local writes to one key, although a node may make one of them take a new id.
//!
//! Ids ascend, so of two writes in flight the second one wins. A new id for the first one would reverse that. Two rules
//! prevent it:
//!
//! 1. A refused write waits for the later writes that *cover* it, which means that they overwrite all that it changes.
//!    If one of them succeeds, the refused write keeps its id, and loses as it should.
//! 2. A write that overlaps an earlier one without covering it is *held* until all earlier overlapping writes have
//!    ended. It then replaces its id as a refused write does. An example is a touch after a put.
//!
//! So the puts of a hot key never wait before they are sent. Rule 1 ignores held writes, so no waits form a cycle.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::{Poll, Waker};

use bytes::Bytes;
use latitude_rpc::pb::v1::command::Operation as Wire;
use latitude_types::KeyspaceId;
use parking_lot::Mutex;

/// The local writes in flight.
#[derive(Debug, Default)]
pub(crate) struct WriteOrder(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The writes of each row, by ascending number.
    rows: BTreeMap<Row, Vec<Write>>,
    next_number: u64,
}

type Row = (KeyspaceId, Bytes);

#[derive(Debug)]
struct Write {
    number: u64,
    footprint: Footprint,
    /// False for an add, which no other write defeats.
    is_refusable: bool,
    is_held: bool,
    /// Whether a later write that covers it has succeeded.
    is_overwritten: bool,
    waker: Option<Waker>,
}

/// The part of a row that a write changes.
#[derive(Debug)]
enum Footprint {
    Whole,
    /// Sorted fields or elements. The expiry of a register has the empty name.
    Parts(Vec<Bytes>),
}

impl Footprint {
    /// Also returns whether the write is refusable. `None` if a new id cannot change the order of the operation.
    fn of(operation: &Wire) -> Option<(Self, bool)> {
        let part = |name: &Bytes| Self::Parts(vec![name.clone()]);
        Some(match operation {
            Wire::Put(_) | Wire::Delete(_) | Wire::FlagDisable(_) => (Self::Whole, true),
            Wire::FlagEnable(_) => (Self::Whole, false),
            Wire::Touch(_) | Wire::Persist(_) => (part(&Bytes::new()), true),
            Wire::SetAdd(add) => (part(&add.element), false),
            Wire::SetRemove(remove) => (part(&remove.element), true),
            Wire::MapPut(put) => (part(&put.field), true),
            Wire::MapRemove(remove) => (part(&remove.field), true),
            Wire::Edit(edit) => {
                let fields = edit.put.iter().map(|put| &put.field);
                let mut names: Vec<_> =
                    fields.chain(&edit.add).chain(&edit.remove).cloned().collect();
                names.sort_unstable();
                (Self::Parts(names), !(edit.put.is_empty() && edit.remove.is_empty()))
            }
            _ => return None,
        })
    }

    fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Whole, _) => true,
            (Self::Parts(_), Self::Whole) => false,
            (Self::Parts(own), Self::Parts(other)) => {
                other.iter().all(|name| own.binary_search(name).is_ok())
            }
        }
    }

    fn overlaps(&self, other: &Self) -> bool {
        let (Self::Parts(own), Self::Parts(other)) = (self, other) else { return true };
        other.iter().any(|name| own.binary_search(name).is_ok())
    }
}

impl WriteOrder {
    /// Places a write behind those in flight. `None` if its order cannot change.
    pub(crate) fn enter(&self, keyspace: KeyspaceId, operation: &Wire) -> Option<Turn<'_>> {
        let (footprint, is_refusable) = Footprint::of(operation)?;
        let row = (keyspace, operation.first_key()?.clone());
        let state = &mut *self.0.lock();
        if !is_refusable && !state.rows.contains_key(&row) {
            return None;
        }
        let (writes, number) = (state.rows.entry(row.clone()).or_default(), state.next_number);
        state.next_number += 1;
        let is_held = rivals(writes, &footprint).any(|rival| !footprint.covers(rival));
        writes.push(Write {
            number,
            footprint,
            is_refusable,
            is_held,
            is_overwritten: false,
            waker: None,
        });
        Some(Turn { order: self, row, number, was_held: is_held, has_succeeded: false })
    }
}

/// The footprints of the `earlier` writes that could overtake a write with this footprint.
fn rivals<'a>(
    earlier: &'a [Write],
    footprint: &'a Footprint,
) -> impl Iterator<Item = &'a Footprint> {
    let refusable = earlier.iter().filter(|write| write.is_refusable).map(|write| &write.footprint);
    refusable.filter(|other| footprint.overlaps(other))
}

/// The place of one write in the order. Dropping it ends the write.
pub(crate) struct Turn<'a> {
    order: &'a WriteOrder,
    row: Row,
    number: u64,
    was_held: bool,
    has_succeeded: bool,
}

impl Turn<'_> {
    /// Whether rule 2 applies.
    pub(crate) fn was_held(&self) -> bool {
        self.was_held
    }

    pub(crate) fn is_refusable(&self) -> bool {
        self.with(|writes, index| writes[index].is_refusable)
    }

    /// Waits according to rule 2.
    pub(crate) async fn earlier_ended(&self) {
        self.wait(|earlier, own, _| rivals(earlier, &own.footprint).next().is_none().then_some(()))
            .await;
    }

    /// Ends the hold of rule 2.
    pub(crate) fn release(&self) {
        self.with(|writes, index| writes[index].is_held = false);
    }

    /// Waits according to rule 1, and returns whether a later write has overwritten this one.
    pub(crate) async fn is_overwritten(&self) -> bool {
        self.wait(|_, own, later| {
            let may_overwrite =
                |write: &Write| !write.is_held && write.footprint.covers(&own.footprint);
            (own.is_overwritten || !later.iter().any(may_overwrite)).then_some(own.is_overwritten)
        })
        .await
    }

    pub(crate) fn succeed(mut self) {
        self.has_succeeded = true;
    }

    /// Waits until `check` has a result. It gets the earlier writes, this one and the later ones.
    async fn wait<T>(&self, check: impl Fn(&[Write], &Write, &[Write]) -> Option<T>) -> T {
        poll_fn(|cx| {
            self.with(|writes, index| {
                let result = check(&writes[..index], &writes[index], &writes[index + 1..]);
                writes[index].waker = result.is_none().then(|| cx.waker().clone());
                result.map_or(Poll::Pending, Poll::Ready)
            })
        })
        .await
    }

    /// Calls `change` with the writes of the row, and the index of this one.
    fn with<T>(&self, change: impl FnOnce(&mut Vec<Write>, usize) -> T) -> T {
        let mut state = self.order.0.lock();
        let writes = state.rows.get_mut(&self.row).expect("the row has this write");
        let index = writes.partition_point(|write| write.number < self.number);
        let result = change(writes, index);
        if writes.is_empty() {
            state.rows.remove(&self.row);
        }
        result
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let wakers: Vec<_> = self.with(|writes, index| {
            let ended = writes.remove(index);
            for earlier in &mut writes[..index] {
                earlier.is_overwritten |=
                    self.has_succeeded && ended.footprint.covers(&earlier.footprint);
            }
            writes.iter_mut().filter_map(|write| write.waker.take()).collect()
        });
        wakers.into_iter().for_each(Waker::wake);
    }
}
