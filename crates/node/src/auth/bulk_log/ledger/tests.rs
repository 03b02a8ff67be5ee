use super::*;

fn served<'a>(operation: Operation, keys: Keys<'a>, part: Part<'a>, read: u64) -> Served<'a> {
    Served { operation, keyspace: "k", keys, part, read, deleted: 0, error: None }
}

fn span(start: &str, end: &str) -> KeySpan {
    KeySpan::new(start.as_bytes(), Some(end.as_bytes())).unwrap()
}

#[test]
fn pages_on_new_connections_share_one_line() {
    let (mut ledger, now) = (Ledger::default(), Instant::now());
    for (start, resume) in [("a", Some("b")), ("b", Some("c")), ("c", None)] {
        assert!(ledger.take_due(now).is_empty());
        let part = Part::Page { resume: resume.map(str::as_bytes), is_bulk: resume.is_some() };
        let (span, from) = (span(start, "z"), format!("host:{start}").into());
        ledger.count("ada", &from, &served(Operation::Scan, Keys::Span(&span), part, 7), now);
    }
    let [line] = &ledger.take_due(now)[..] else { panic!("not one line") };
    assert_eq!((&line.span, line.read, line.outcome()), (&span("a", "z"), 21, "OK"));
    assert!(!ledger.has_pending());
}

#[test]
fn slow_and_small_requests_get_a_line_too() {
    let (mut ledger, began, mut lines) = (Ledger::default(), Instant::now(), Vec::new());
    for (hour, key) in (0..250).zip(0u8..) {
        let (now, key) = (began + MINUTE * 60 * hour, [b'k', key]);
        lines.extend(ledger.take_due(now));
        let one = served(Operation::Scan, Keys::One(&key), Part::Ordinary, 1);
        ledger.count("ada", &format!("host:{hour}").into(), &one, now);
    }
    assert_eq!(lines.iter().map(|line| line.read).collect::<Vec<_>>(), [100, 100]);
    assert_eq!(lines[1].span, KeySpan::prefix(b"k"));
}

#[test]
fn a_summary_shows_no_whole_long_key() {
    let (mut ledger, now) = (Ledger::default(), Instant::now());
    let key = Keys::One(b"session/0123456789abcdef");
    let gets = served(Operation::Get, key, Part::Ordinary, 1000);
    ledger.count("ada", &"host:1".into(), &gets, now);
    let [line] = &ledger.take_due(now + IDLE)[..] else { panic!("not one line") };
    assert_eq!(line.span, KeySpan::prefix(b"session/01234567"));
}

#[test]
fn a_slow_export_across_ranges_has_one_line() {
    let (mut ledger, mut now, from) = (Ledger::default(), Instant::now(), "host:1".into());
    for (start, end, resume, is_bulk, error) in [
        ("a", "z", None, true, Some(Reason::PermissionDenied)),
        ("a", "m", Some("b"), true, None),
        ("b", "m", None, true, None),
        ("m", "z", Some("n"), false, None),
    ] {
        let part = Part::Page { resume: resume.map(str::as_bytes), is_bulk };
        let (span, read) = (span(start, end), error.is_none().into());
        let page = Served { error, ..served(Operation::Scan, Keys::Span(&span), part, read) };
        assert!(ledger.count("ada", &from, &page, now).is_none());
        now += if resume.is_some() { MINUTE / 2 } else { IDLE / 2 };
        assert!(ledger.take_due(now).is_empty(), "{start}");
    }
    drop(from);
    let [line] = &ledger.take_due(now)[..] else { panic!("not one line") };
    assert_eq!((&line.span, line.read, line.outcome()), (&span("a", "z"), 3, "PARTIAL"));
}

#[test]
fn a_blocked_export_that_probes_its_next_key_has_one_line() {
    let (mut ledger, mut now, from) = (Ledger::default(), Instant::now(), "host:1".into());
    let (all, rest) = (span("a", "z"), span("m", "z"));
    let page = |resume| Part::Page { resume, is_bulk: true };
    let first = served(Operation::Scan, Keys::Span(&all), page(Some(&b"m"[..])), 10);
    ledger.count("ada", &from, &first, now);
    for _ in 0..8 {
        now += MINUTE / 4;
        assert!(ledger.take_due(now).is_empty());
        let probe = served(Operation::Scan, Keys::Span(&rest), Part::Probe, 1);
        ledger.count("ada", &from, &probe, now);
    }
    ledger.count("ada", &from, &served(Operation::Scan, Keys::Span(&rest), page(None), 5), now);
    let [line] = &ledger.take_due(now + IDLE)[..] else { panic!("not one line") };
    assert_eq!((&line.span, line.read, line.outcome()), (&all, 15, "OK"));
}

#[test]
fn a_flood_of_jobs_has_few_lines_with_all_its_keys() {
    let (mut ledger, began, mut lines) = (Ledger::default(), Instant::now(), Vec::new());
    let (all, from) = (KeySpan::all(), "host:1".into());
    let job = served(Operation::Watch, Keys::Span(&all), Part::Whole { is_complete: true }, 1);
    for ms in 0..50_000 {
        let now = began + Duration::from_millis(ms);
        lines.extend(ledger.count("ada", &from, &job, now));
        lines.extend(ledger.take_due(now));
    }
    lines.extend(ledger.take_due(began + MINUTE));
    assert_eq!(lines.len(), JOBS_MAX + 1);
    assert_eq!(lines.iter().map(|line| line.read).sum::<u64>(), 50_000);
    assert!(ledger.accounts.is_empty());
}

#[test]
fn a_shortened_span_keeps_its_keys() {
    for key in [vec![b'k'; 255], vec![b'k'; 256], vec![b'k'; 4096], vec![0xff; 4096]] {
        let span = Keys::One(&key).short_span();
        assert!(span.contains(&key));
        assert!(span.start().len().max(span.end().map_or(0, <[u8]>::len)) <= BOUND_LEN_MAX);
    }
}

#[test]
fn a_deletion_is_partial_until_it_has_deleted_all_that_it_has_listed() {
    let (prefix, now) = (KeySpan::prefix(b"d/"), Instant::now());
    for (has_more, deleted, expected) in [
        (Some(false), 250, "OK"),
        (Some(false), 164, "PARTIAL"),
        (Some(true), 250, "PARTIAL"),
        (None, 250, "PARTIAL"),
    ] {
        let (mut ledger, from) = (Ledger::default(), "host:1".into());
        let request = |has_more, read| {
            served(Operation::Delete, Keys::Span(&prefix), Part::OfDeletion { has_more }, read)
        };
        ledger.count("ada", &from, &request(has_more, has_more.map_or(0, |_| 250)), now);
        ledger.count("ada", &from, &Served { deleted, ..request(None, 0) }, now);
        let [line] = &ledger.take_due(now + MINUTE)[..] else { panic!("not one line") };
        assert_eq!(line.outcome(), expected, "{line:?}");
    }
}

#[test]
fn a_scan_does_not_continue_an_abandoned_one_of_other_keys() {
    let (mut ledger, now, from) = (Ledger::default(), Instant::now(), "host:1".into());
    for (span, resume) in [(span("a", "c"), Some(&b"b"[..])), (span("x", "z"), None)] {
        let part = Part::Page { resume, is_bulk: true };
        ledger.count("ada", &from, &served(Operation::Scan, Keys::Span(&span), part, 1000), now);
    }
    let lines = ledger.take_all(now);
    let found: Vec<_> = lines.iter().map(|line| (line.span.clone(), line.outcome())).collect();
    assert_eq!(found, [(span("a", "c"), "PARTIAL"), (span("x", "z"), "OK")]);
}
