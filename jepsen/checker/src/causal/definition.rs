//! A deliberately simple reference checker for causal convergence. It tries every source for each read of an
//! absent key, and builds the order of the writes one write at a time.

use crate::history::{MicroOp, Operation, Outcome, Value};

/// The part of an operation that the definition needs.
struct Event<'a> {
    source: &'a Operation,
    log: bool,
    sees_causes: bool,
    eventual: bool,
    state_read: Option<Option<i64>>,
    state_written: Option<Option<i64>>,
}

/// Whether there is an order of the writes that explains every read.
pub(super) fn some_order_exists(operations: &[Operation]) -> bool {
    let events: Vec<Event<'_>> = operations.iter().map(event).collect();
    // Even an eventual read returns only values that were written.
    let thin = |event: &Event<'_>| {
        event.source.outcome == Outcome::Ok
            && matches!(event.state_read, Some(Some(_)))
            && sources(&events, event).is_empty()
    };
    if events.iter().any(thin) {
        return false;
    }
    choose(&events, &mut vec![None; events.len()], 0)
}

fn event(source: &Operation) -> Event<'_> {
    let level = source.extras.level.as_deref().unwrap_or("causal");
    let (state_read, state_written, conditional) = match &source.micro_ops[0] {
        MicroOp::Read { value: Value::Integer(value), .. } => (Some(Some(*value)), None, false),
        MicroOp::Read { .. } => (Some(None), None, false),
        MicroOp::Write { value, .. } => (None, Some(Some(*value)), false),
        MicroOp::Delete { .. } => (None, Some(None), false),
        MicroOp::CompareAndSet { from, to, .. } => (Some(*from), Some(Some(*to)), true),
        MicroOp::PutIfAbsent { value, .. } => (Some(None), Some(Some(*value)), true),
        _ => panic!("not a register operation"),
    };
    let did = !matches!(source.outcome, Outcome::Fail | Outcome::Mismatch);
    Event {
        source,
        log: conditional || matches!(level, "strict" | "sequential"),
        sees_causes: match conditional || level == "strict" {
            true => !source.extras.in_outage,
            false => level != "sequential",
        },
        eventual: !conditional && level == "eventual",
        state_read: state_read.filter(|_| did),
        state_written: state_written.filter(|_| did),
    }
}

fn key<'a>(event: &Event<'a>) -> &'a str {
    event.source.micro_ops[0].key()
}

/// The indexes of the writes that an event may have read.
fn sources(events: &[Event<'_>], reader: &Event<'_>) -> Vec<usize> {
    let fits =
        |write: &Event<'_>| write.state_written == reader.state_read && key(write) == key(reader);
    let all: Vec<usize> = (0..events.len()).filter(|&at| fits(&events[at])).collect();
    let shown = reader.source.extras.version.as_ref();
    let by_version = |&at: &usize| {
        let write = events[at].source;
        shown.is_some() && write.outcome == Outcome::Ok && write.extras.version.as_ref() == shown
    };
    if reader.state_read == Some(None) && reader.state_written.is_none() && is_shown(events, reader)
    {
        return all.into_iter().filter(by_version).collect();
    }
    all
}

/// Whether a read of an absent key returned the version of exactly one delete.
fn is_shown(events: &[Event<'_>], reader: &Event<'_>) -> bool {
    let shown = reader.source.extras.version.as_ref();
    let fits = |write: &&Event<'_>| {
        write.state_written == Some(None)
            && key(write) == key(reader)
            && write.source.outcome == Outcome::Ok
            && write.source.extras.version.as_ref() == shown
    };
    shown.is_some() && reader.state_written.is_none() && events.iter().filter(fits).count() == 1
}

/// Tries every source for each event from `next` on. `None` in `found` means the initial state, or no read.
fn choose(events: &[Event<'_>], found: &mut Vec<Option<usize>>, next: usize) -> bool {
    let Some(event) = events.get(next) else { return fits(events, found) };
    let does_read = event.state_read.is_some()
        && !(event.eventual && event.state_written.is_none())
        && !(event.source.outcome.is_unknown() && event.state_written.is_none());
    if !does_read {
        return choose(events, found, next + 1);
    }
    let candidates = sources(events, event);
    let initial = event.state_read == Some(None) && !is_shown(events, event);
    let nowhere = candidates.is_empty() && event.source.outcome.is_unknown();
    for candidate in candidates.into_iter().map(Some).chain((initial || nowhere).then_some(None)) {
        found[next] = candidate;
        if choose(events, found, next + 1) {
            return true;
        }
    }
    found[next] = None;
    false
}

fn fits(events: &[Event<'_>], found: &[Option<usize>]) -> bool {
    let count = events.len();
    // An indeterminate operation happened if an operation that happened read its value.
    let mut happened: Vec<bool> =
        events.iter().map(|event| !event.source.outcome.is_unknown()).collect();
    for _ in 0..count {
        for at in 0..count {
            if let Some(source) = found[at].filter(|_| happened[at]) {
                happened[source] = true;
            }
        }
    }
    let does_read = |at: usize| {
        let event = &events[at];
        happened[at]
            && event.state_read.is_some()
            && !(event.eventual && event.state_written.is_none())
    };
    // Every value that was certainly read must have a source.
    if (0..count)
        .any(|at| does_read(at) && events[at].state_read != Some(None) && found[at].is_none())
    {
        return false;
    }
    let mut session = vec![vec![false; count]; count];
    for (a, from) in events.iter().enumerate() {
        for (b, to) in events.iter().enumerate() {
            let (one, other) = (from.source, to.source);
            let mine = one.process == other.process || other.extras.token_from == Some(one.process);
            session[a][b] = mine && one.return_line.is_some_and(|line| line < other.invoke_line);
        }
    }
    close(&mut session);
    let mut past = session.clone();
    for at in 0..count {
        if events[at].eventual && events[at].state_written.is_some() {
            past.iter_mut().for_each(|row| row[at] = false);
        }
        if let Some(source) = found[at].filter(|_| does_read(at)) {
            past[source][at] = true;
        }
    }
    close(&mut past);
    if (0..count).any(|at| past[at][at]) {
        return false;
    }
    // `before[a][b]`: write a comes before write b in the order.
    let mut before = past.clone();
    let writes = |at: usize| happened[at] && events[at].state_written.is_some();
    let same_key = |a: usize, b: usize| key(&events[a]) == key(&events[b]);
    for b in (0..count).filter(|&b| writes(b) && events[b].eventual) {
        for a in (0..count).filter(|&a| writes(a) && same_key(a, b) && session[a][b]) {
            before[a][b] = true;
        }
    }
    for reader in (0..count).filter(|&at| does_read(at)) {
        let counts = |&a: &usize| {
            let has_read = |at: usize| {
                let is_recorded = !events[reader].source.extras.in_upgrade;
                is_recorded && session[at][reader] && does_read(at) && found[at] == Some(a)
            };
            let is_known = session[a][reader]
                || events[a].state_written != Some(None) && (0..count).any(has_read);
            let is_visible = events[reader].sees_causes || events[a].log || is_known;
            writes(a) && same_key(a, reader) && past[a][reader] && is_visible
        };
        for a in (0..count).filter(counts) {
            match found[reader] {
                None => return false,
                Some(source) if source != a => before[a][source] = true,
                Some(_) => {}
            }
        }
    }
    let left: Vec<usize> = (0..count).filter(|&at| happened[at]).collect();
    extend(&left, &before)
}

fn close(pairs: &mut [Vec<bool>]) {
    let count = pairs.len();
    for middle in 0..count {
        for from in 0..count {
            for to in 0..count {
                pairs[from][to] |= pairs[from][middle] && pairs[middle][to];
            }
        }
    }
}

/// Whether the remaining operations can be ordered. Picking any one without predecessors never needs
/// backtracking.
fn extend(left: &[usize], before: &[Vec<bool>]) -> bool {
    let first = left.iter().position(|&at| !left.iter().any(|&other| before[other][at]));
    match first {
        _ if left.is_empty() => true,
        Some(first) => {
            let mut rest = left.to_vec();
            rest.remove(first);
            extend(&rest, before)
        }
        None => false,
    }
}
