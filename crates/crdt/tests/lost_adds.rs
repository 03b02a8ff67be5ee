//! The smallest histories that lose an add, on both sides of the limit on live ids (docs/spec.md, 1.4).

use std::collections::BTreeMap;

use bytes::Bytes;
use latitude_crdt::{Edit, Listing, Op, State, ValueType, Write};
use latitude_types::{ClientId, OperationId, OperationKind, Timestamp};

const NAME: Bytes = Bytes::from_static(b"name");

/// An accepted copy of a write, with its list.
type Delta = (OperationId, Op, Vec<OperationId>);

/// A type with its operations.
struct Case {
    value_type: ValueType,
    add: Op,
    remove: Op,
    /// The number of younger adds that the contract states.
    limit: u64,
}

fn cases() -> [Case; 4] {
    let edit = Op::Edit(Edit { put: vec![(NAME, NAME)], ..Edit::default() }.into());
    [
        (ValueType::Set, Op::SetAdd { element: NAME }, Op::SetRemove { element: NAME }, 8),
        (ValueType::Flag, Op::Enable, Op::Disable, 8),
        (ValueType::Map, Op::MapPut { field: NAME, value: NAME }, Op::MapRemove { field: NAME }, 4),
        (ValueType::Map, edit, Op::MapRemove { field: NAME }, 4),
    ]
    .map(|(value_type, add, remove, limit)| Case { value_type, add, remove, limit })
}

impl Case {
    fn merged(&self, deltas: &[Delta]) -> State {
        let writes = deltas.iter().map(|(id, op, list)| Write::local(id, op, list));
        State::default()
            .with_deltas(self.value_type, &BTreeMap::new(), writes)
            .expect("the writes fit")
    }

    /// Accepts a copy of the write with this birth, at a node that holds these deltas. Each write has its own client.
    fn accept(&self, held: &mut Vec<Delta>, birth: u64, op: &Op) {
        let (birth, client) = (Timestamp(birth), ClientId([birth as u8; 16]));
        let id = OperationId { birth, client, sequence: 1, kind: OperationKind::Local };
        let listing = Listing::new(&self.merged(held), &id, op, &[], &[], Timestamp::ZERO);
        held.push((id, op.clone(), listing.ids));
    }

    /// The deltas of a node that has accepted `count` adds, which are born at 1 and later.
    fn adds(&self, count: u64) -> Vec<Delta> {
        let mut held = Vec::new();
        (1..=count).for_each(|birth| self.accept(&mut held, birth, &self.add));
        held
    }

    /// Whether the element exists in the end, in this history:
    ///
    /// 1. n1 accepts `younger` adds, and then a remove.
    /// 2. n2 has the first `arrived` of these adds. It accepts an add that is older than all of them.
    /// 3. A copy of n1's last add reaches n2.
    fn survives_a_late_copy(&self, younger: u64, arrived: u64) -> bool {
        let (mut n1, mut n2) = (self.adds(younger), self.adds(arrived));
        self.accept(&mut n1, 100, &self.remove);
        self.accept(&mut n2, 0, &self.add);
        self.accept(&mut n2, younger, &self.add);
        self.merged(&[n1, n2].concat()).exists()
    }

    /// Whether the element exists in the end, in this history without retries:
    ///
    /// 1. n1 accepts an add.
    /// 2. n2 receives it, and accepts `younger` adds.
    /// 3. n3 receives only the stream of n2, and accepts a remove.
    fn survives_a_slow_stream(&self, younger: u64) -> bool {
        let n1 = self.adds(1);
        let mut n3 = self.adds(1 + younger).split_off(1);
        self.accept(&mut n3, 100, &self.remove);
        self.merged(&[n1, n3].concat()).exists()
    }
}

#[test]
fn a_late_copy_of_an_add_loses_an_older_add_only_at_the_limit() {
    for case @ Case { limit, .. } in cases() {
        assert!(case.survives_a_late_copy(limit - 1, limit - 2), "{:?}", case.add);
        assert!(!case.survives_a_late_copy(limit, limit - 1), "{:?}", case.add);
    }
}

#[test]
fn a_copy_of_an_add_does_not_count_itself() {
    for case @ Case { limit, .. } in cases() {
        assert!(case.survives_a_late_copy(limit - 1, limit - 1), "{:?}", case.add);
    }
}

#[test]
fn a_remove_that_overtakes_an_add_takes_it_only_at_the_limit() {
    for case @ Case { limit, .. } in cases() {
        assert!(case.survives_a_slow_stream(limit - 1), "{:?}", case.add);
        assert!(!case.survives_a_slow_stream(limit), "{:?}", case.add);
    }
}
