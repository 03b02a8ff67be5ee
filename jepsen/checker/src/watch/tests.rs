use Level::{Causal, Eventual, Sequential};

use super::*;
use crate::problem::rule_of;

const DIFFERS: &str = "a watcher differs from the base";
const MISSING: &str = "a write is missing after a barrier";
const THIN_AIR: &str = "an event comes from no write to the watched keys";

/// The time after all writes.
const END: Duration = Duration::from_secs(99);

/// A log write whose version is its time.
fn write(at: u64, value: Option<i64>) -> Write {
    let (key, version, at) = ("k".to_owned(), Some(at.into()), Duration::from_secs(at));
    Write { key, value, expires: false, level: Sequential, version, start: at, end: at }
}

/// Three puts, whose values are their versions.
fn puts() -> Vec<Write> {
    (1..=3).map(|at| write(at, Some(at as i64))).collect()
}

fn event(version: u64, value: Option<i64>) -> Event {
    let key = "k".to_owned();
    Event {
        key,
        value,
        version: version.into(),
        changed: version,
        merged: false,
        old: None,
        at: END,
    }
}

fn put(version: u64) -> Step {
    Step::Event(event(version, Some(version as i64)))
}

fn merged(version: u64) -> Step {
    Step::Event(Event { merged: true, ..event(version, Some(version as i64)) })
}

fn base(value: Option<i64>) -> Step {
    let content = value.map(|value| ("k".to_owned(), value)).into_iter().collect();
    Step::Base { span: Span::default(), content }
}

fn barrier(called: u64) -> Step {
    Step::Barrier { called: Duration::from_secs(called) }
}

fn reset() -> Step {
    Step::Reset { span: Span::default(), at: END }
}

fn watcher(level: Level, steps: &[Step]) -> Watcher {
    let (name, span, steps) = ("w".to_owned(), Span::default(), steps.to_vec());
    Watcher { name, level, span, initial: false, every_change: false, since: Duration::ZERO, steps }
}

fn rule(writes: &[Write], level: Level, steps: &[Step]) -> &'static str {
    rule_of(check(writes, &[watcher(level, steps)]))
}

#[test]
fn a_watcher_gets_every_write_unless_an_event_is_merged() {
    let all = [put(1), barrier(2), put(2), put(3), barrier(9), base(Some(3))];
    assert_eq!(check(&puts(), &[watcher(Sequential, &all)]), Ok(3));
    assert_eq!(rule(&puts(), Sequential, &[put(1), merged(3), base(Some(3))]), "valid");
    for steps in [[put(1), put(3)], [merged(1), put(3)], [put(2), put(3)]] {
        assert_eq!(rule(&puts(), Sequential, &steps), "an event skipped a write");
    }
}

#[test]
fn a_watcher_of_every_change_gets_each_old_value_and_no_merged_event_or_reset() {
    let after = |old, version| {
        Step::Event(Event { old: Some(old), ..event(version, Some(version as i64)) })
    };
    let judge = |steps: &[Step]| {
        check(&puts(), &[Watcher { every_change: true, ..watcher(Sequential, steps) }])
    };
    assert_eq!(judge(&[put(1), after(1, 2), after(2, 3), base(Some(3))]), Ok(3));
    assert_eq!(
        rule_of(judge(&[put(1), after(9, 2)])),
        "an old value is not that of the event before"
    );
    for step in [merged(3), reset()] {
        assert_eq!(rule_of(judge(&[put(1), step])), "kept changes were replaced");
    }
}

#[test]
fn only_local_levels_repeat_an_event_and_only_eventual_goes_back() {
    let twice = [merged(3), merged(3), base(Some(3))];
    assert_eq!(rule(&puts(), Sequential, &twice), "an event came twice or out of order");
    assert_eq!(rule(&puts(), Causal, &twice), "valid");
    let back = [merged(3), merged(2), merged(3), base(Some(3))];
    assert_eq!(rule(&puts(), Sequential, &back), "a key went back to an older version");
    assert_eq!(rule(&puts(), Causal, &back), "a key went back to an older version");
    assert_eq!(rule(&puts(), Eventual, &back), "valid");
    let losing_fold = Step::Event(Event { changed: 7, ..event(3, Some(3)) });
    assert_eq!(rule(&puts(), Sequential, &[merged(3), losing_fold, base(Some(3))]), "valid");
}

#[test]
fn a_barrier_needs_the_log_writes_that_were_acknowledged_before_it() {
    assert_eq!(rule(&puts(), Sequential, &[put(1), barrier(3)]), MISSING);
    assert_eq!(rule(&puts(), Causal, &[barrier(2)]), MISSING);
    let local = Write { level: Causal, ..write(2, Some(2)) };
    let unknown = Write { version: None, ..write(3, Some(3)) };
    let writes = [write(1, Some(1)), local, unknown];
    assert_eq!(rule(&writes, Sequential, &[put(1), barrier(9), base(Some(1))]), "valid");
}

#[test]
fn a_reset_replaces_a_delete_but_not_a_value() {
    let deleted = [puts(), vec![write(4, None)]].concat();
    assert_eq!(rule(&deleted, Sequential, &[put(1), reset(), barrier(9), base(None)]), "valid");
    assert_eq!(rule(&deleted, Sequential, &[merged(3), barrier(9)]), MISSING);
    assert_eq!(rule(&puts(), Sequential, &[put(1), reset(), barrier(9)]), MISSING);
    let repeated = [merged(3), reset(), merged(3), base(Some(3))];
    assert_eq!(rule(&puts(), Sequential, &repeated), "valid");
}

#[test]
fn only_the_initial_content_has_earlier_writes() {
    let late = |initial, step| {
        let late = Watcher { initial, since: END, ..watcher(Sequential, &[step, base(Some(3))]) };
        rule_of(check(&puts(), &[late, watcher(Sequential, &[merged(3), base(Some(3))])]))
    };
    assert_eq!(late(false, barrier(100)), "valid");
    assert_eq!(late(true, barrier(100)), MISSING);
    assert_eq!(late(true, base(Some(3))), DIFFERS);
    assert_eq!(late(true, merged(3)), "valid");
}

#[test]
fn an_event_needs_a_write() {
    let too_early = Event { at: Duration::ZERO, ..event(1, Some(1)) };
    let other_key = Event { key: "other".to_owned(), ..event(1, Some(1)) };
    for event in [event(1, Some(7)), event(7, Some(1)), event(1, None), too_early, other_key] {
        assert_eq!(rule(&puts(), Eventual, &[Step::Event(event)]), THIN_AIR);
    }
    let span = Span { start: "l".to_owned(), end: None };
    assert_eq!(
        rule_of(check(&puts(), &[Watcher { span, ..watcher(Causal, &[put(1)]) }])),
        THIN_AIR
    );
    let expiring = [Write { expires: true, ..write(1, Some(1)) }];
    let expiry = Step::Event(event(1, None));
    assert_eq!(rule(&expiring, Sequential, &[put(1), expiry, base(None)]), "valid");
}

#[test]
fn a_watcher_that_does_not_converge_is_cited() {
    assert_eq!(rule(&puts(), Eventual, &[put(3), base(None)]), DIFFERS);
    assert_eq!(rule(&puts(), Eventual, &[base(Some(3))]), DIFFERS);
    let stale = watcher(Causal, &[put(2), base(Some(3))]);
    let text = check(&puts(), &[stale]).unwrap_err().to_string();
    let parts = ["watcher w, at level causal", "value: Some(2)", "the base has Some(3) at k"];
    assert!(parts.iter().all(|part| text.contains(part)), "{text}");
}

#[test]
fn a_run_without_an_event_or_without_a_comparison_proves_nothing() {
    assert_eq!(rule_of(check(&puts(), &[])), "unexercised");
    assert_eq!(rule(&[], Sequential, &[base(None)]), "unexercised");
    assert_eq!(rule(&puts(), Sequential, &[put(1)]), "unexercised");
}
