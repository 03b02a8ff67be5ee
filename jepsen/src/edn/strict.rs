//! Extracts the strictly consistent part of a history with several consistency levels.

use std::collections::BTreeMap;

use latitude_checker::History;
use latitude_checker::history::{Body, Event, MicroOp, Phase};

/// Returns the part of a register history that must be strictly consistent: all writes, and the strict reads.
///
/// A causal or eventual write can enter the log at any time after it was sent, so the result gives it an
/// unknown outcome. It also gets its own process, because an unknown outcome ends a process.
pub fn strict(history: &History) -> History {
    let mut process_next =
        history.events().iter().filter_map(process_of).max().map_or(0, |last| last + 1);
    let mut open = BTreeMap::new();
    let mut events = Vec::new();
    for event in history.events() {
        let mut event = event.clone();
        if let Body::Client { process, phase, micro_ops, extras } = &mut event.body {
            if *phase == Phase::Invoke {
                let level = extras.level.as_deref().unwrap_or("strict");
                let is_read = micro_ops.iter().all(|op| matches!(op, MicroOp::Read { .. }));
                let is_plain =
                    |op: &MicroOp| matches!(op, MicroOp::Write { .. } | MicroOp::Delete { .. });
                let place = if is_read && level != "strict" {
                    Place::None
                } else if matches!(level, "causal" | "eventual") && micro_ops.iter().any(is_plain) {
                    process_next += 1;
                    Place::Later(process_next - 1)
                } else {
                    Place::Here
                };
                open.insert(*process, place);
            }
            match open.get(process) {
                Some(Place::None) => continue,
                Some(Place::Later(own)) => {
                    *process = *own;
                    if *phase == Phase::Ok {
                        *phase = Phase::Info;
                    }
                }
                Some(Place::Here) | None => {}
            }
        }
        events.push(event);
    }
    History::new(events)
        .expect("only whole operations were omitted, and the new process ids are unused")
}

fn process_of(event: &Event) -> Option<u64> {
    match event.body {
        Body::Client { process, .. } => Some(process),
        Body::Nemesis { .. } => None,
    }
}

/// The time at which an operation is ordered in the log.
#[derive(Clone, Copy)]
enum Place {
    /// Between its request and its reply.
    Here,
    /// At any time after its request. The operation is reassigned to this process.
    Later(u64),
    /// Never: the operation is omitted.
    None,
}
