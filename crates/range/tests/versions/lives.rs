//! The lives of keys of all types but register.

use std::collections::{BTreeSet, VecDeque};

use latitude_range::{Content, LIVES_RULES, Value};
use proptest::prelude::*;

use super::*;

const TYPES: [ValueType; 5] =
    [ValueType::Counter, ValueType::Set, ValueType::Map, ValueType::Siblings, ValueType::Flag];
const ORIGINS: [NodeId; 2] = [ORIGIN, NodeId(3)];

fn with_lives(value_type: ValueType) -> Log {
    let mut log = Log::new(value_type);
    log.apply(2, Body::RaiseRules(LIVES_RULES));
    log
}

/// A write that [`numbers`] recognizes by its number, which is below 63.
fn numbered(value_type: ValueType, number: u8) -> Op {
    let name = Bytes::from(vec![number]);
    match value_type {
        ValueType::Counter => Op::Add { amount: 1 << number },
        ValueType::Set => Op::SetAdd { element: name },
        ValueType::Map => Op::MapPut { field: name.clone(), value: name },
        ValueType::Flag => Op::Enable,
        ValueType::Register | ValueType::Siblings => Op::Put { value: name },
    }
}

/// The numbers of the writes that a row shows. A flag that is on shows 0.
fn numbers(row: Option<ValueRow>) -> BTreeSet<u8> {
    match row.map(|row| row.content) {
        Some(Content::Counter(sum)) => (0..63u8).filter(|bit| (sum >> *bit) & 1 == 1).collect(),
        Some(Content::Live(elements)) => {
            elements.iter().map(|it| *it.name.first().or(it.value.first()).unwrap_or(&0)).collect()
        }
        _ => BTreeSet::new(),
    }
}

fn shown(log: &Log) -> Vec<u8> {
    numbers(log.row("k")).into_iter().collect()
}

fn clear(value_type: ValueType) -> Op {
    if value_type == ValueType::Flag { Op::Disable } else { Op::Delete }
}

/// For each type but a flag: a log whose write 0 has lived from 100 to 200, and a function that makes writes.
fn for_each_expired(test: impl Fn(Log, &dyn Fn(u8) -> Op)) {
    for value_type in TYPES.into_iter().filter(|it| *it != ValueType::Flag) {
        let mut log = with_lives(value_type);
        log.write(100, "k", numbered(value_type, 0), Some(100));
        log.expire(200);
        assert!(shown(&log).is_empty(), "{value_type}");
        test(log, &|number| numbered(value_type, number));
    }
}

#[test]
fn a_late_refresh_joins_the_lives_that_it_overlaps() {
    for_each_expired(|mut log, write| {
        log.write(250, "k", write(1), Some(1_000));
        assert_eq!(shown(&log), [1]);
        let refresh = [delta(190, write(2), Some(100))];
        assert_eq!(numbers(log.read_with(260, &refresh)), [0, 1, 2].into());
        log.fold(300, &refresh);
        assert_eq!(shown(&log), [0, 1, 2]);
        assert_eq!(log.row("k").unwrap().expires(), Some(time(1_250)));
    });
}

#[test]
fn a_late_write_without_a_ttl_expires_with_its_life() {
    for_each_expired(|mut log, write| {
        log.write(250, "k", write(1), None);
        log.fold(300, &[delta(190, write(2), None)]);
        assert_eq!((shown(&log), log.row("k").unwrap().expires()), (vec![1], None));
    });
}

#[test]
fn an_earlier_ttl_does_not_remove_a_write_that_follows_its_end() {
    for_each_expired(|mut log, write| {
        log.write(400, "k", write(1), None);
        log.fold(410, &[delta(190, write(2), Some(100)), delta(390, write(3), Some(5))]);
        log.write(500, "k", write(4), None);
        log.fold(600, &[delta(450, write(5), Some(10))]);
        let row = log.row("k").unwrap();
        // The write at 400 has expired at 460, but a sum cannot be divided.
        let expected = if row.content.sum() > 0 { vec![1, 4] } else { vec![4] };
        assert_eq!((shown(&log), row.expires()), (expected, None));
    });
}

#[test]
fn a_delete_takes_hidden_content() {
    for_each_expired(|mut log, write| {
        log.write(250, "k", Op::Delete, None);
        log.fold(300, &[delta(190, write(1), Some(1_000))]);
        assert_eq!(shown(&log), [1]);
    });
}

#[test]
fn a_late_write_without_a_ttl_also_expires_with_a_life_that_was_deleted_after_its_end() {
    for_each_expired(|mut log, write| {
        log.write(250, "k", Op::Delete, None);
        log.write(260, "k", write(1), None);
        let late = [delta(190, write(2), None)];
        assert_eq!(numbers(log.read_with(270, &late)), [1].into());
        log.fold(300, &late);
        assert_eq!((shown(&log), log.row("k").unwrap().expires()), (vec![1], None));
        log.expire(310);
        assert_eq!(log.row("k").unwrap().hidden_since(), None);
    });
}

#[test]
fn a_late_put_of_a_field_loses_to_the_put_of_a_later_life() {
    let put =
        |field: u8, value: u8| Op::MapPut { field: vec![field].into(), value: vec![value].into() };
    let mut log = with_lives(ValueType::Map);
    log.write(100, "k", put(0, 1), Some(100));
    log.write(110, "k", put(1, 1), None);
    log.write(250, "k", put(0, 3), Some(100));
    log.fold(300, &[delta(190, put(0, 2), Some(100))]);
    let fields =
        [(0u8, 3u8), (1, 1)].map(|(field, value)| (vec![field].into(), vec![value].into()));
    assert_eq!(log.row("k").unwrap().read(ValueType::Map), Value::Map(fields.into()));
}

#[test]
fn a_remove_and_a_reset_take_hidden_content() {
    let remove = Op::SetRemove { element: vec![0].into() };
    for (value_type, op) in [(ValueType::Set, remove), (ValueType::Counter, Op::Reset)] {
        let mut log = with_lives(value_type);
        log.write(100, "k", numbered(value_type, 0), Some(100));
        log.write(250, "k", op, None);
        log.fold(300, &[delta(190, numbered(value_type, 1), Some(1_000))]);
        assert_eq!(shown(&log), [1]);
    }
}

#[test]
fn an_emptied_life_still_extends_an_earlier_one_but_gives_no_expiry_to_a_new_value() {
    let add = |number| numbered(ValueType::Set, number);
    let emptied = || {
        let mut log = with_lives(ValueType::Set);
        log.write(100, "k", add(0), Some(100));
        log.write(250, "k", add(1), Some(1_000));
        log.write(260, "k", Op::SetRemove { element: vec![1].into() }, None);
        log
    };
    let mut log = emptied();
    log.fold(900, &[delta(190, add(2), Some(100))]);
    assert_eq!(shown(&log), [0, 2]);
    let mut log = emptied();
    log.write(270, "k", add(2), None);
    assert_eq!((shown(&log), log.row("k").unwrap().expires()), (vec![2], None));
}

#[test]
fn bounds_and_the_limit_of_a_sum_use_only_the_last_life() {
    let mut log = with_lives(ValueType::Counter);
    log.write(100, "k", Op::Add { amount: i64::MAX }, Some(100));
    let mut add = operation(200, "k", Op::Add { amount: 1 }, Some(100));
    add.extensions.push(Extension::sum_limit());
    assert!(matches!(log.operate(200, vec![add])[0], Ok(WriteResult::Added { sum: 1, .. })));
    let take = Op::AddWithin { amount: -1, least: Some(0), most: None };
    assert_eq!(log.write(300, "k", take, None), WriteResult::OutOfBounds { found: 0 });
    assert!(!log.row("k").unwrap().exists(), "the refusal has revealed the expiry");
}

#[test]
fn hidden_content_is_dropped_without_a_change_once_the_origin_is_folded_or_replaced() {
    for replaced in [vec![], vec![ORIGIN]] {
        for_each_expired(|mut log, _| {
            log.expire(201);
            let hidden = log.row("k").unwrap();
            assert_eq!(hidden.hidden_since(), Some(time(200)));
            if replaced.is_empty() {
                log.fold(202, &[]);
            }
            log.apply(
                203,
                Body::Expire(Expire { keys: vec![key("k")], replaced: replaced.clone() }),
            );
            assert_eq!(log.row("k"), Some(ValueRow { extensions: Vec::new(), ..hidden }));
        });
    }
}

#[test]
fn a_touch_keeps_the_hidden_lives() {
    for_each_expired(|mut log, write| {
        assert_eq!(
            log.write(210, "k", Op::Touch(None), None),
            WriteResult::Mismatch { found: None }
        );
        log.write(250, "k", write(1), Some(10));
        log.write(255, "k", Op::Touch(None), None);
        log.fold(900, &[delta(190, write(2), Some(100))]);
        assert_eq!((shown(&log), log.row("k").unwrap().expires()), (vec![0, 1, 2], None));
    });
}

#[test]
fn a_row_keeps_16_hidden_lives_and_4_mib_but_always_the_newest() {
    let mut log = with_lives(ValueType::Counter);
    for life in 1..=20 {
        log.write(100 * life, "k", Op::Add { amount: 1 }, Some(10));
    }
    assert_eq!(log.row("k").unwrap().hidden_since(), Some(time(410)));

    let mut log = with_lives(ValueType::Siblings);
    for (life, mib, oldest) in [(1, 1, 110), (2, 2, 110), (3, 2, 210), (4, 5, 410)] {
        log.write(100 * life, "k", Op::Put { value: vec![0; (mib << 20) - 100].into() }, Some(10));
        log.expire(100 * life + 10);
        assert_eq!(log.row("k").unwrap().hidden_since(), Some(time(oldest)), "life {life}");
    }
}

#[test]
fn a_value_from_before_the_switch_has_one_life() {
    let mut log = Log::new(ValueType::Counter);
    log.write(100, "k", Op::Add { amount: 1 }, Some(100));
    log.write(250, "k", Op::Add { amount: 2 }, None);
    assert_eq!(shown(&log), [0, 1]);
    log.apply(260, Body::RaiseRules(LIVES_RULES));
    log.write(270, "k", Op::Add { amount: 4 }, None);
    assert_eq!(shown(&log), [2]);
    log.fold(300, &[delta(50, Op::Add { amount: 8 }, Some(1_000))]);
    assert_eq!(shown(&log), [0, 1, 2, 3]);
}

/// A write of a random history.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Known {
    at: u64,
    ttl: u64,
    number: u8,
}

/// The writes since the key last expired, if it had got them in the order of their times. The contract lets a write
/// shorten a life or not, depending on the order of the folds.
fn since_last_expiry(writes: &BTreeSet<Known>, now: u64, shortens: bool) -> BTreeSet<u8> {
    let (mut alive, mut end) = (BTreeSet::new(), 0u64);
    for Known { at, ttl, number } in writes {
        if *at >= end {
            alive.clear();
        }
        alive.insert(*number);
        end = if shortens { at + ttl } else { end.max(at + ttl) };
    }
    if now < end { alive } else { BTreeSet::new() }
}

/// Two origins, whose writes are folded late.
struct History {
    value_type: ValueType,
    log: Log,
    entries: Vec<Entry>,
    unfolded: [VecDeque<(Known, Delta)>; 2],
    /// The writes that the log has got since its last delete.
    logged: BTreeSet<Known>,
    /// The earlier ones. Their TTLs may still extend the life of a write that the delete has not seen.
    deleted: BTreeSet<Known>,
}

impl History {
    fn start(value_type: ValueType) -> Log {
        let mut log = with_lives(value_type);
        log.apply(3, Body::Admit(ORIGINS[1]));
        log
    }

    fn apply(&mut self, now: u64, body: Body) {
        self.entries.push(entry(now, body.clone()));
        assert!(self.log.apply(now, body).iter().all(Result::is_ok));
    }

    fn write(&mut self, now: u64, op: Op, ttl_ms: Option<u64>) {
        let operations = vec![operation(now, "k", op, ttl_ms)];
        self.apply(now, Body::Write(Write { segments: Vec::new(), operations }));
    }

    /// Folds the next write of an origin, or else its idle time.
    fn fold(&mut self, now: u64, index: usize) {
        let next = self.unfolded[index].pop_front();
        let to = next.as_ref().map_or(time(now - 1), |(_, delta)| delta.origin_ts);
        let deltas = next.iter().map(|(_, delta)| SegmentDelta::Whole(delta.encode())).collect();
        let (origin, from, span) = (ORIGINS[index], Timestamp::ZERO, KeySpan::all());
        let segments = vec![Segment { origin, from, to, span, deltas }];
        self.logged.extend(next.map(|(known, _)| known));
        self.apply(now, Body::Write(Write { segments, operations: Vec::new() }));
    }

    fn expire(&mut self, now: u64) {
        self.apply(now, Body::Expire(Expire { keys: vec![key("k")], replaced: Vec::new() }));
    }

    fn check(&self, row: Option<ValueRow>, writes: &BTreeSet<Known>, now: u64) {
        let [least, most] =
            [(writes, true), (&(writes | &self.deleted), false)].map(|(all, shortens)| {
                let alive = since_last_expiry(all, now, shortens).into_iter();
                let alive =
                    alive.filter(|number| writes.iter().any(|known| known.number == *number));
                let is_flag = self.value_type == ValueType::Flag;
                alive.map(|number| if is_flag { 0 } else { number }).collect::<BTreeSet<_>>()
            });
        let shown = numbers(row);
        assert!(shown.is_superset(&least), "at {now}, {shown:?} has lost one of {least:?}");
        assert!(shown.is_subset(&most), "at {now}, {shown:?} has more than {most:?}");
    }

    /// Checks a local read that has the writes of both origins.
    fn check_local_read(&self, now: u64) {
        let (mut writes, mut overlay) = (self.logged.clone(), Overlay::default());
        for (known, delta) in self.unfolded.iter().flatten() {
            writes.insert(*known);
            overlay.insert(delta.clone().into());
        }
        let visible = overlay.visible(&KeySpan::all(), |_| Timestamp::MAX);
        let reader = self.log.0.reader().unwrap().with_deltas(visible).hiding_expired(time(now));
        self.check(reader.get(&key("k")).unwrap(), &writes, now);
    }
}

proptest! {
    #![proptest_config(proptest::test_runner::Config { cases: 1_500, ..seeded() })]

    /// With different TTLs the order matters, because only the latest write can shorten a life.
    #[test]
    fn writes_with_one_ttl_or_none_give_one_value_in_any_order(
        value_type in prop::sample::select(TYPES.to_vec()),
        writes in prop::collection::vec((1..6u64, 0..4u8, any::<u16>(), any::<bool>()), 1..14),
        ttl in 1..8u64,
        all_have_ttls: bool,
        read_after in 0..8u64,
    ) {
        let (mut birth, mut deltas, mut alive, mut end) = (10, Vec::new(), BTreeSet::new(), None);
        for (number, (gap, kind, order, expires)) in (0u8..).zip(writes) {
            birth += 100 * gap;
            let ttl_ms = (all_have_ttls || kind > 0).then_some(100 * ttl);
            if end.take_if(|end| *end <= birth).is_some() {
                alive.clear();
            }
            alive.insert(if value_type == ValueType::Flag { 0 } else { number });
            end = ttl_ms.map(|ttl_ms| birth + ttl_ms).or(end);
            deltas.push((order, expires, delta(birth, numbered(value_type, number), ttl_ms)));
        }
        deltas.sort_by_key(|(order, ..)| *order);
        // The second origin is never folded, so all lives stay.
        let mut log = History::start(value_type);
        let now = birth + 100 * read_after + 50;
        let unfolded: Vec<_> = deltas.iter().map(|(.., delta)| delta.clone()).collect();
        let local = log.read_with(now, &unfolded);
        for (at, (_, expires, delta)) in (birth + 3..).step_by(3).zip(&deltas) {
            log.fold_late(at, delta);
            if *expires {
                log.expire(at + 1);
            }
        }
        log.expire(now);
        if end.take_if(|end| *end <= now).is_some() {
            alive.clear();
        }
        for row in [local, log.row("k")] {
            let row = row.filter(ValueRow::exists);
            prop_assert_eq!(row.is_some(), !alive.is_empty());
            prop_assert_eq!(row.as_ref().and_then(ValueRow::expires), end.map(time));
            // A late TTL does not end a life that a later write has given an expiry.
            let shown = numbers(row);
            prop_assert!(shown == alive || !all_have_ttls && shown.is_superset(&alive), "{shown:?}");
        }
    }

    #[test]
    fn a_key_has_what_was_written_since_it_last_expired(
        value_type in prop::sample::select(TYPES.to_vec()),
        steps in prop::collection::vec((0..20u8, 0..2usize, 1..12u64), 1..50),
        equal_ttl in prop::option::of(1..8u64),
    ) {
        let log = History::start(value_type);
        let (entries, unfolded, logged, deleted) = Default::default();
        let mut history = History { value_type, log, entries, unfolded, logged, deleted };
        let (mut number, mut now) = (0u8, 0u64);
        for (kind, index, ttl) in steps {
            now += 10;
            let known = Known { at: now, ttl: 10 * equal_ttl.unwrap_or(ttl), number };
            let op = numbered(value_type, number);
            match kind {
                // Up to 16 lives stay.
                0..=7 if number == 16 => {}
                0..=2 => {
                    history.write(now, op, Some(known.ttl));
                    history.logged.insert(known);
                }
                3..=7 => {
                    let delta = Delta { origin: ORIGINS[index], ..delta(now, op, Some(known.ttl)) };
                    history.unfolded[index].push_back((known, delta));
                }
                8 => {
                    history.write(now, clear(value_type), None);
                    history.deleted.append(&mut history.logged);
                }
                9..=13 => history.fold(now, index),
                _ => {
                    history.expire(now);
                    history.check(history.log.row("k"), &history.logged, now);
                }
            }
            number += u8::from(kind <= 7 && number < 16);
            history.check_local_read(now);
        }
        let mut at_once = History::start(value_type);
        at_once.0.apply(&history.entries).unwrap();
        prop_assert_eq!(at_once.row("k"), history.log.row("k"), "batches change the row");

        now += 1_000;
        for step in 0..40u64 {
            history.fold(now + step, step as usize % 2);
        }
        history.expire(now + 100);
        prop_assert!(history.log.row("k").is_none_or(|row| row.extensions.is_empty()));
    }
}
