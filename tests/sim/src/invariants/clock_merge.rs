//! INV-2: a request's clock is merged before the request has any effect, and a reply's clock is read after
//! everything that the reply reports.
//!
//! Checked from outside, where both ends are visible:
//!
//! | between | merged before | read after |
//! | --- | --- | --- |
//! | client and node | a write's timestamp is above every timestamp that its session had observed | |
//! | two nodes | the clock of a stretch's frame is at least that of its pull | and at least the reported frontier |

use std::collections::BTreeMap;

use latitude_types::Timestamp;

use crate::net::ConnectionId;
use crate::violation::{Check, Violation};

/// The clocks of the pulls in flight.
#[derive(Default)]
pub(crate) struct Merged {
    in_flight: BTreeMap<(ConnectionId, u64), Timestamp>,
}

impl Merged {
    /// A node sends a pull, in a frame with this clock.
    pub(crate) fn on_request(&mut self, (wire, call): (&ConnectionId, u64), clock: Timestamp) {
        self.in_flight.insert((wire.clone(), call), clock);
    }

    /// A node replies to the pull, in a frame with this clock that reports this frontier.
    pub(crate) fn on_reply(
        &mut self,
        (wire, call): (&ConnectionId, u64),
        clock: Timestamp,
        frontier: Timestamp,
    ) -> Option<Violation> {
        let request_clock = self.in_flight.remove(&(wire.clone(), call));
        if let Some(request_clock) = request_clock.filter(|request_clock| *request_clock > clock) {
            let message =
                format!("a reply has the clock {clock}, below its request's {request_clock}");
            return Some(Check::Merged.found(message));
        }
        (frontier > clock).then(|| {
            Check::Merged.found(format!("a frame has the clock {clock}, but reports {frontier}"))
        })
    }
}

/// A write with the timestamp `written` was acknowledged to a session that had observed no timestamp above
/// `seen`.
pub(crate) fn wrote(seen: Timestamp, written: Timestamp) -> Option<Violation> {
    (written <= seen).then(|| {
        let message =
            format!("a write has the timestamp {written}, but its session had already seen {seen}");
        Check::Merged.found(message)
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn at(ms: u64) -> Timestamp {
        Timestamp::from_ms(ms)
    }

    #[test]
    fn the_clock_of_a_reply_covers_its_request_and_its_frontier() {
        let wire = (Arc::from("node-1"), 7);
        let answer = |clock, frontier| {
            let mut merged = Merged::default();
            merged.on_request((&wire, 1), at(10));
            merged.on_request((&wire, 2), at(90));
            merged.on_reply((&wire, 1), at(clock), at(frontier)).map(|found| found.check)
        };
        assert_eq!(answer(10, 10), None, "a frame's clock need not advance");
        assert_eq!(answer(9, 5), Some(Check::Merged), "its clock was not merged");
        assert_eq!(answer(20, 21), Some(Check::Merged), "the clock was read before");
    }

    #[test]
    fn a_write_is_above_every_timestamp_of_its_session() {
        assert_eq!(wrote(at(10), at(11)), None);
        assert_eq!(wrote(at(10), at(10)).map(|found| found.check), Some(Check::Merged));
    }
}
