//! The recent events of this node, for `admin events`. They are only in memory, and have no keys or values.

use std::collections::VecDeque;

use latitude_rpc::pb::v1::ClusterEvent;
use parking_lot::Mutex;

use super::Host;

/// The limit for each kind, so that a flood of one kind does not push out its cause.
const KEPT_MAX: usize = 500;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EventKind {
    Election,
    Move,
    Split,
    Merge,
    Health,
    Setting,
    Slow,
}

impl EventKind {
    pub(crate) const ALL: [Self; 7] = [
        Self::Election,
        Self::Move,
        Self::Split,
        Self::Merge,
        Self::Health,
        Self::Setting,
        Self::Slow,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Election => "election",
            Self::Move => "move",
            Self::Split => "split",
            Self::Merge => "merge",
            Self::Health => "health",
            Self::Setting => "setting",
            Self::Slow => "slow",
        }
    }
}

/// The events of each kind, the oldest first. Their `node` is not set.
#[derive(Default)]
pub(crate) struct Events(Mutex<[VecDeque<ClusterEvent>; EventKind::ALL.len()]>);

impl Events {
    pub(crate) fn list(&self, kind: EventKind) -> VecDeque<ClusterEvent> {
        self.0.lock()[kind as usize].clone()
    }

    fn push(&self, kind: EventKind, unix_ms: u64, message: String) {
        let events = &mut self.0.lock()[kind as usize];
        if events.len() == KEPT_MAX {
            events.pop_front();
        }
        events.push_back(ClusterEvent { node: 0, unix_ms, kind: kind.name().into(), message });
    }
}

impl Host {
    /// Records an event, whatever the log level is.
    pub(crate) fn record_event(&self, kind: EventKind, message: impl Into<String>) {
        self.events.push(kind, self.unix_ms(), message.into());
    }

    /// The physical time.
    pub(crate) fn unix_ms(&self) -> u64 {
        self.clock.hybrid().physical_us() / 1000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_pushes_out_only_old_events_of_its_own_kind() {
        let events = Events::default();
        events.push(EventKind::Health, 0, String::new());
        for unix_ms in 0..=KEPT_MAX as u64 {
            events.push(EventKind::Slow, unix_ms, String::new());
        }
        let slow = events.list(EventKind::Slow);
        assert_eq!((slow.len(), slow[0].unix_ms), (KEPT_MAX, 1));
        assert_eq!(events.list(EventKind::Health).len(), 1);
    }
}
