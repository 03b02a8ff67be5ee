//! Reads the journal after a crash.

use std::fs;

use bytes::Bytes;
use latitude_storage::{Batch, Result};

use super::{Location, Position, Segments, record};
use crate::directory::io_error;

/// Calls `apply` with each batch after `at` and the position after it, until the chain of checksums ends.
pub(crate) fn replay(
    segments: &Segments,
    mut at: Position,
    mut apply: impl FnMut(&Batch, Position) -> Result<()>,
) -> Result<Position> {
    let mut next = at.location;
    // The successor of a record follows it, or begins the next segment.
    while next.segment <= at.location.segment + 1 {
        if let Some(segment) = segments.get(&next.segment) {
            let cannot = |error| io_error(&segment.path, "cannot be read", &error);
            let bytes = Bytes::from(fs::read(&segment.path).map_err(cannot)?);

            while let Some((batch, chain, len)) =
                record::decode(&bytes, next.offset as usize, at.chain)
            {
                next.offset += len as u64;
                at = Position { location: next, sequence: at.sequence + batch.len() as u64, chain };
                apply(&batch, at)?;
            }
        }
        next = Location { segment: next.segment + 1, offset: 0 };
    }
    Ok(at)
}
