//! The rows that a purge entry drops, and those that it leaves.

use latitude_range::{Body, Entry, Op, Purge, PurgePlan, ValueType};
use latitude_types::{KeySpan, Timestamp};

use super::{Log, delta, entry, key, operation, put, time};

const HORIZON: u64 = 600_000;

fn purge(up_to: u64) -> Purge {
    Purge { span: KeySpan::all(), up_to: time(up_to), held_after: Timestamp::MAX }
}

impl Log {
    /// Folds the origin, applies a purge, and returns the plan of the next one.
    fn purge(&mut self, at: u64, purge: &Purge) -> PurgePlan {
        self.fold(at - 1, &[]);
        self.apply(at, Body::Purge(purge.clone()));
        self.0.reader().unwrap().plan_purge(time(at), purge).unwrap()
    }
}

#[test]
fn a_tombstone_goes_only_after_the_horizon_and_its_readers() {
    let mut log = Log::new(ValueType::Register);
    log.write(100, "early", Op::Delete, None);
    log.write(200, "late", Op::Delete, None);
    log.write(201, "live", put("v"), None);
    assert_eq!(log.purge(HORIZON, &purge(150)).due, Some(time(HORIZON + 100)));
    let held = Purge { held_after: time(99), ..purge(150) };
    assert!(log.purge(2 * HORIZON, &held).held == Some(time(100)) && log.row("early").is_some());
    let plan = log.purge(3 * HORIZON, &purge(150));
    assert!(!plan.has_changes() && plan.held.is_none() && plan.due.is_none());
    assert_eq!(["early", "late", "live"].map(|name| log.row(name).is_some()), [false, true, true]);
}

#[test]
fn a_map_loses_only_the_values_that_were_replaced_up_to_the_purge() {
    let mut log = Log::new(ValueType::Map);
    let write = |birth, value: &'static str| {
        delta(birth, Op::MapPut { field: "f".into(), value: value.into() }, None)
    };
    log.fold(400, &[write(100, "first"), write(200, "second"), write(300, "third")]);
    let before = log.row("k").unwrap();
    assert_eq!(log.purge(HORIZON, &purge(250)).due, Some(time(HORIZON + 200)));
    assert_eq!(log.row("k").unwrap(), before);
    log.purge(2 * HORIZON, &purge(250));
    let after = log.row("k").unwrap();
    assert_eq!(
        Vec::from_iter(after.content.elements().iter().map(|it| &it.value)),
        ["second", "third"]
    );
    assert_eq!(
        (after.read(ValueType::Map), after.commit_ts),
        (before.read(ValueType::Map), before.commit_ts)
    );
}

#[test]
fn an_entry_purges_one_page() {
    let mut log = Log::new(ValueType::Register);
    let deletes =
        (0..3000).map(|number| operation(number + 1, &format!("{number:04}"), Op::Delete, None));
    log.operate(4000, deletes.collect());
    assert!(log.purge(2 * HORIZON, &purge(4000)).has_changes());
    assert_eq!(log.0.reader().unwrap().get(&key("2047")).unwrap(), None);
    assert!(log.row("2048").is_some() && !log.purge(3 * HORIZON, &purge(4000)).has_changes());
}

#[test]
fn the_layout_of_a_purge_never_changes() {
    let span = KeySpan::new(b"a", Some(b"m")).unwrap();
    let entry =
        entry(9, Body::Purge(Purge { span, up_to: Timestamp(7), held_after: Timestamp(5) }));
    assert_eq!(hex::encode(entry.encode()), "01178080801201040110016101016d0705");
    assert_eq!(Entry::decode(&entry.encode()), Ok(entry));
}
