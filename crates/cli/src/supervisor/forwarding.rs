//! Forwards each signal once. Many programs give up their orderly stop at a second one.
//!
//! A terminal or a service manager signals the whole process group, so the command has such a signal already. The
//! supervisor is in that group, and knows that from its own copy.

use std::collections::VecDeque;
use std::time::Duration;

use rustix::process::{Pid, Signal, getpgid, getpgrp};

use super::processes;

/// Within this time, a forwarded signal is taken for the one that this process has received itself.
const SAME_SIGNAL: Duration = Duration::from_secs(1);
/// A service manager signals the main process first, so the supervisor's own copy may be this late.
const DELAY: Duration = Duration::from_millis(50);

/// Signals with the uptime of their arrival.
#[derive(Default)]
pub(super) struct Forwarding {
    received: Vec<(Signal, Duration)>,
    requested: VecDeque<(Signal, Duration)>,
}

impl Forwarding {
    pub(super) fn on_received(&mut self, signal: Signal, now: Duration) {
        self.received.push((signal, now));
    }

    pub(super) fn on_requested(&mut self, signal: Signal, now: Duration) {
        self.requested.push_back((signal, now));
    }

    /// Whether the whole group has just received a signal.
    pub(super) fn has_received(&self) -> bool {
        !self.received.is_empty()
    }

    /// Sends the signals that are due.
    pub(super) fn send(&mut self, command: Pid, now: Duration) {
        while let Some(&(signal, _)) = self.requested.front().filter(|(_, at)| now >= *at + DELAY) {
            self.requested.pop_front();
            let copy = self.received.iter().position(|(received, _)| *received == signal);
            let group_has_it = copy.map(|index| self.received.remove(index)).is_some();
            // The other signals mean "reload" or the like to the command, and would kill its workers.
            let is_for_all = [Signal::INT, Signal::TERM].contains(&signal);
            processes::signal_where(signal, |pid| {
                let has_it = group_has_it && getpgid(Some(pid)) == Ok(getpgrp());
                !has_it && (is_for_all || pid == command)
            });
        }
        if self.requested.is_empty() {
            self.received.retain(|(_, at)| now <= *at + SAME_SIGNAL);
        }
    }
}
