//! Client operations, reduced to the fields that a report needs.

use std::collections::BTreeMap;

use latitude_checker::Level;
use latitude_checker::history::{Body, Event, Outcome, Phase};

/// One operation. Times are nanoseconds since the first event.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample<'a> {
    /// `None` if the level is missing or invalid.
    pub(super) level: Option<Level>,
    /// The node that replied, or else the node that got the request; empty if neither is known.
    pub(super) node: &'a str,
    pub(super) start: u64,
    /// If it has no completion, the end of the history.
    pub(super) end: u64,
    pub(super) outcome: Outcome,
    pub(super) is_final: bool,
}

/// All operations of a history, in the order of their invocations.
#[derive(Debug)]
pub(super) struct Samples<'a> {
    pub(super) operations: Vec<Sample<'a>>,
    /// The time of the first event, on the clock of the events.
    pub(super) zero: u64,
    /// From the first event to the last.
    pub(super) length: u64,
}

impl<'a> Samples<'a> {
    pub(super) fn new(events: &'a [Event]) -> Self {
        let times = || events.iter().map(|event| event.time_nanos);
        let zero = times().min().unwrap_or(0);
        let length = times().max().unwrap_or(0) - zero;
        let mut operations: Vec<Sample<'a>> = Vec::with_capacity(events.len() / 2);
        let mut open = BTreeMap::new();
        for event in events {
            let Body::Client { process, phase, extras, .. } = &event.body else { continue };
            let at = event.time_nanos - zero;
            let level = extras.level.as_ref().and_then(|name| name.parse().ok());
            let outcome = match phase {
                Phase::Invoke => {
                    open.insert(*process, operations.len());
                    operations.push(Sample {
                        level,
                        node: extras.node.as_deref().unwrap_or_default(),
                        start: at,
                        end: length,
                        outcome: Outcome::Pending,
                        is_final: extras.is_final,
                    });
                    continue;
                }
                Phase::Ok => Outcome::Ok,
                Phase::Fail if event.f == latitude_checker::history::CAS_MISMATCH => {
                    Outcome::Mismatch
                }
                Phase::Fail => Outcome::Fail,
                Phase::Info => Outcome::Info,
            };
            let invoked = open.remove(process).and_then(|index| operations.get_mut(index));
            let Some(sample) = invoked else { continue };
            sample.end = at.max(sample.start);
            sample.outcome = outcome;
            sample.level = level.or(sample.level);
            sample.node = extras.node.as_deref().unwrap_or(sample.node);
            sample.is_final |= extras.is_final;
        }
        Self { operations, zero, length }
    }
}
