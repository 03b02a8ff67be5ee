//! The commands of a stream that were read and have not started.
//!
//! A full stream is still read a little further, so that the renewal of a lock can overtake the other commands.

use std::collections::VecDeque;
use std::sync::Arc;

use latitude_rpc::pb::v1;
use prost::Message;
use tokio::time::Instant;

use crate::api::backpressure::{Held, Unsent};
use crate::host::priority::Priority;

/// The limit on a stream's commands that are running or have an unsent reply. Renewals and releases of locks may
/// double it.
const STREAM_COMMANDS_MAX: usize = 1024;
/// Further frames stay in the connection while this many commands wait ...
const WAITING_COMMANDS_MAX: usize = 2048;
/// ... or this many bytes wait behind the first frame.
const READ_AHEAD_BYTES_MAX: usize = 1 << 20;

/// A command that may start, with the reservation for its reply and the time when it was read.
pub(super) type Startable = (v1::Command, Held, Instant);

#[derive(Default)]
pub(super) struct Waiting {
    queue: VecDeque<Entry>,
    read_ahead_bytes: usize,
}

struct Entry {
    command: v1::Command,
    arrived: Instant,
    /// 0 if its frame found the queue empty. That is the usual case, so it saves measuring the command.
    read_ahead_bytes: usize,
}

impl Waiting {
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Whether to read another frame while `running` commands have started. Invalid commands count among those
    /// without waiting here.
    pub(super) fn has_room(&self, running: usize) -> bool {
        running < 2 * STREAM_COMMANDS_MAX
            && self.queue.len() < WAITING_COMMANDS_MAX
            && self.read_ahead_bytes < READ_AHEAD_BYTES_MAX
    }

    pub(super) fn push_frame(&mut self, commands: Vec<v1::Command>) {
        let (arrived, is_ahead) = (Instant::now(), !self.is_empty());
        self.queue.reserve(commands.len());
        for command in commands {
            let read_ahead_bytes = if is_ahead { command.encoded_len() } else { 0 };
            self.read_ahead_bytes += read_ahead_bytes;
            let entry = Entry { command, arrived, read_ahead_bytes };
            match Priority::of(&entry.command) {
                Priority::HeldLock => self.queue.push_front(entry),
                Priority::Normal | Priority::NewLock => self.queue.push_back(entry),
            }
        }
    }

    /// Removes the commands that may start beside `running` others.
    pub(super) fn take_startable(
        &mut self,
        running: usize,
        unsent: &Arc<Unsent>,
    ) -> Vec<Startable> {
        let mut startable = Vec::new();
        while let Some(Entry { command, .. }) = self.queue.front()
            && running + startable.len() < running_max(command)
            && let Some(held) = unsent.reserve(command)
            && let Some(entry) = self.queue.pop_front()
        {
            self.read_ahead_bytes -= entry.read_ahead_bytes;
            startable.push((entry.command, held, entry.arrived));
        }
        if self.is_empty() {
            // An idle stream must not keep the memory of its largest burst.
            self.queue.shrink_to(16);
        }
        startable
    }
}

fn running_max(command: &v1::Command) -> usize {
    match Priority::of(command) {
        Priority::HeldLock => 2 * STREAM_COMMANDS_MAX,
        Priority::Normal | Priority::NewLock => STREAM_COMMANDS_MAX,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::backpressure::ReplyBudget;

    #[tokio::test]
    async fn reading_ahead_is_limited_in_commands_and_in_bytes() {
        let unsent = Arc::new(Unsent::new(Arc::new(ReplyBudget::new(1 << 20))));
        for (len, expected) in [(0, WAITING_COMMANDS_MAX), (READ_AHEAD_BYTES_MAX / 2, 3)] {
            let mut waiting = Waiting::default();
            while waiting.has_room(0) {
                waiting.push_frame(vec![v1::Command {
                    token: vec![0; len].into(),
                    ..Default::default()
                }]);
            }
            assert_eq!(waiting.queue.len(), expected);
            assert_eq!(waiting.take_startable(STREAM_COMMANDS_MAX - 2, &unsent).len(), 2);
            assert!(waiting.has_room(0) && !waiting.has_room(2 * STREAM_COMMANDS_MAX));
        }
    }
}
