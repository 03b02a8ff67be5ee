//! Reads a journal that may be damaged, without opening it for writes.

use std::fs;

use bytes::Bytes;
use latitude_storage::{Batch, Error, Kind, Result};

use super::{Location, Pointer, Position, Segments, packed, record, replay};

/// Reads the value behind a pointer from the segment files.
pub(crate) fn read_synced(segments: &Segments, pointer: &Pointer) -> Result<Bytes> {
    let Location { segment: number, offset } = pointer.location;
    let missing =
        || Error::new(Kind::Corrupt, format!("segment {number} of the journal is missing"));
    let segment = segments.get(&number).ok_or_else(missing)?;
    match segment.read(offset, pointer.len)? {
        stored if !pointer.matches(&stored) => Err(segment.damaged(offset)),
        stored if pointer.is_packed => packed::unpack(&stored, |at, len| segment.read(at, len)),
        stored => Ok(stored),
    }
}

/// Like [`replay`], but skips a damaged record if its successor is intact. Returns a description of each loss.
///
/// `synced` is the marker's value. Without missing writes, an invalid record is just the end of the journal.
pub(crate) fn salvage(
    segments: &Segments,
    mut at: Position,
    synced: Option<u64>,
    segment_bytes: u64,
    mut apply: impl FnMut(&Batch),
) -> Vec<String> {
    let mut problems = Vec::new();
    loop {
        let replayed = replay(segments, at, |batch, _| {
            apply(batch);
            Ok(())
        });
        at = match replayed {
            Ok(end) => end,
            Err(error) => {
                return [
                    problems,
                    vec![format!("the newest writes are missing: {}", error.message)],
                ]
                .concat();
            }
        };
        let Some(synced) = synced else {
            problems
                .push("the file SYNCED cannot be read, so the newest writes may be missing".into());
            return problems;
        };
        if at.sequence >= synced {
            return problems;
        }
        let Location { segment, offset } = match at.location.offset < segment_bytes {
            true => at.location,
            false => Location { segment: at.location.segment + 1, offset: 0 },
        };
        let read = |number| {
            Bytes::from(
                segments.get(&number).and_then(|of| fs::read(&of.path).ok()).unwrap_or_default(),
            )
        };
        let place = format!("at byte {offset} of its segment {segment}");
        let Some(skipped) =
            record::skip(&read(segment), offset as usize, at.chain, || read(segment + 1))
        else {
            problems.push(format!(
                "the journal ends too early, {place}, so the newest writes may be missing"
            ));
            return problems;
        };
        problems.push(format!("the journal is damaged {place}, so a few writes may be missing"));
        let location = Location { segment, offset: skipped.end as u64 };
        at = Position { location, sequence: at.sequence + skipped.writes, chain: skipped.checksum };
    }
}
