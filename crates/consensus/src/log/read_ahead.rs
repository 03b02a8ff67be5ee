//! Bounds the memory of committed entries that wait for the state machine.
//!
//! openraft reads a whole backlog before the state machine receives its first entry, and sets no limit in bytes. Beyond
//! [`READ_AHEAD_BYTES_MAX`] it therefore gets proposals without their bytes, and the state machine reads those again.
//! A real proposal is never empty.

use std::io;

use bytes::Bytes;
use openraft::EntryPayload;

use super::{REQUEST_BYTES_MAX, RangeLog, hole};
use crate::types::{Entry, LogId, Proposal};

/// The limit for one replica. The last proposal may exceed it.
pub(super) const READ_AHEAD_BYTES_MAX: usize = 4 << 20;

impl RangeLog {
    /// Reads the first of the committed entries `start..end`, and empties the proposals beyond the limit.
    pub(super) async fn read_ahead(&self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let mut entries = self.read_committed(start, end).await?;
        let mut state = self.state();
        for entry in &mut entries {
            if let EntryPayload::Normal(Proposal(bytes)) = &mut entry.payload {
                match state.read_ahead_bytes < READ_AHEAD_BYTES_MAX {
                    true => state.read_ahead_bytes += bytes.len(),
                    false => *bytes = Bytes::new(),
                }
            }
        }
        Ok(entries)
    }

    /// Repeats a read that a truncation of later entries has interrupted.
    async fn read_committed(&self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        loop {
            let truncations = self.state().truncations;
            let entries = self.read(start, end, REQUEST_BYTES_MAX).await?;
            if !entries.is_empty() || self.state().truncations == truncations {
                return Ok(entries);
            }
        }
    }
}

/// Restores the emptied proposals among consecutive entries.
#[derive(Default)]
pub(crate) struct Reloader {
    /// The rest of the last read.
    following: std::vec::IntoIter<Entry>,
}

impl Reloader {
    /// Restores the entry's proposal, or releases its share of the limit.
    pub(crate) async fn restore(&mut self, log: &RangeLog, entry: &mut Entry) -> io::Result<()> {
        let EntryPayload::Normal(Proposal(bytes)) = &entry.payload else { return Ok(()) };
        if !bytes.is_empty() {
            let mut state = log.state();
            state.read_ahead_bytes = state.read_ahead_bytes.saturating_sub(bytes.len());
            return Ok(());
        }
        let id = entry.log_id;
        let mut whole = self.find(id);
        if whole.is_none() {
            // Boxed, so that this rare case does not enlarge the task of every replica.
            self.following = Box::pin(log.read_committed(id.index, u64::MAX)).await?.into_iter();
            whole = self.find(id);
        }
        *entry = whole.ok_or_else(|| hole(log.shared.range, id.index))?;
        Ok(())
    }

    fn find(&mut self, id: LogId) -> Option<Entry> {
        self.following.find(|entry| entry.log_id == id)
    }
}
