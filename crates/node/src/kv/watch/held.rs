//! Holds back the keys of a causal watch whose causes are missing, while its other keys continue.
//!
//! ```text
//!   ├────────── one cursor ──────────┤   a poll finds a gap at k, and returns no change
//!   ├────────────┤ k ├───────────────┤   k keeps its mark, and its polls wait for the causes
//!   ├────────── one cursor ──────────┤   each part has returned its changes
//! ```

use std::collections::{BTreeMap, BTreeSet};

use futures::future::AbortHandle;
use latitude_range::Position;
use latitude_types::{Key, KeySpan};

use super::cursor::Cursor;

/// The approximate size of a mark in a position, without its key.
const MARK_BYTES: usize = 96;
/// Single keys are held back while they add at most this to the position, which must fit in a header of 8 KiB.
const KEYS_BYTES_MAX: usize = 3 << 10;
/// The limit for spans around several keys. Beyond it, a cursor is held back whole.
const SPANS_BYTES_MAX: usize = 4 << 10;

/// The cursors of one watch that are held back or divided.
#[derive(Default)]
pub(super) struct HeldKeys {
    /// The keys at which a cursor was divided.
    bounds: BTreeSet<Vec<u8>>,
    /// By first key, the cursors with a poll in flight, as they were before it.
    polling: BTreeMap<Vec<u8>, (Cursor, AbortHandle)>,
}

impl HeldKeys {
    /// Divides a cursor, and holds back the parts with these sorted keys.
    pub(super) fn divide(
        &mut self,
        cursor: &Cursor,
        keys: &[Key],
        position: &Position,
    ) -> Vec<Cursor> {
        let whole = cursor.span();
        let bounds = self.choose_bounds(whole, keys, position);
        let inner = || bounds.iter().map(Vec::as_slice);
        let starts = std::iter::once(whole.start()).chain(inner());
        let part = |(start, end)| {
            let span = KeySpan::new(start, end).expect("the bounds ascend inside the span");
            let is_held = keys.iter().any(|key| span.contains(key.as_bytes()));
            cursor.part(span, is_held)
        };
        let parts = starts.zip(inner().map(Some).chain([whole.end()])).map(part).collect();
        self.bounds.extend(bounds);
        parts
    }

    /// The finest division that the position has room for: around each key, around all of them, or none.
    fn choose_bounds(
        &self,
        whole: &KeySpan,
        keys: &[Key],
        position: &Position,
    ) -> BTreeSet<Vec<u8>> {
        let around = |first: &Key, last: &Key| {
            let bounds = [first.as_bytes().to_vec(), [last.as_bytes(), &[0]].concat()];
            bounds.into_iter().filter(|bound| whole.contains(bound) && bound != whole.start())
        };
        // A resumed position has the bounds of an earlier watch.
        let marks = position.within(whole);
        let fits = |(new, bytes_max): &(BTreeSet<Vec<u8>>, usize)| {
            let marked = marks.iter().skip(1).map(|(span, _)| span.start());
            let all: BTreeSet<_> =
                self.bounds.union(new).map(Vec::as_slice).chain(marked).collect();
            all.iter().map(|bound| MARK_BYTES + bound.len()).sum::<usize>() <= *bytes_max
        };
        let each = keys.iter().flat_map(|key| around(key, key)).collect();
        let ends = keys.first().zip(keys.last());
        let all = ends.into_iter().flat_map(|(first, last)| around(first, last)).collect();
        let choices = [(each, KEYS_BYTES_MAX), (all, SPANS_BYTES_MAX)];
        choices.into_iter().find(fits).map(|(bounds, _)| bounds).unwrap_or_default()
    }

    /// Lets a cursor rejoin its neighbours in the same range, which they are after a merge. Two cursors would report the events
    /// of a range out of order.
    pub(super) fn note_inner_bounds(
        &mut self,
        cursor: &KeySpan,
        range: &KeySpan,
        watched: &KeySpan,
    ) {
        let is_inner = |bound: &&[u8]| {
            [range, watched].iter().all(|span| span.contains(bound) && span.start() != *bound)
        };
        self.bounds.extend(
            cursor.end().into_iter().chain([cursor.start()]).filter(is_inner).map(<[u8]>::to_vec),
        );
    }

    /// Extends an idle cursor by the neighbours from which it was divided, if they are ready, and cancels their polls.
    /// That loses nothing, because only the result of a poll changes the position.
    pub(super) fn rejoin(&mut self, cursor: &mut Cursor, position: &Position) {
        while let Some(start) = self.ready_neighbour(cursor) {
            let (neighbour, poll) = self.polling.remove(&start).expect("it was just found");
            poll.abort();
            self.bounds.remove(cursor.span().start().max(&start[..]));
            cursor.join(&neighbour, position);
        }
    }

    fn ready_neighbour(&self, cursor: &Cursor) -> Option<Vec<u8>> {
        let precedes = |lower: &Cursor, upper: &Cursor| {
            let bound = upper.span().start();
            lower.span().end() == Some(bound) && self.bounds.contains(bound)
        };
        let is_ready = |other: &&Cursor| {
            cursor.can_join(other) && (precedes(cursor, other) || precedes(other, cursor))
        };
        Some(self.polling().find(is_ready)?.span().start().to_vec())
    }

    pub(super) fn on_poll_started(&mut self, cursor: &Cursor, poll: AbortHandle) {
        let span = cursor.span();
        let is_divided =
            span.end().into_iter().chain([span.start()]).any(|end| self.bounds.contains(end));
        if is_divided || cursor.is_held() {
            self.polling.insert(span.start().to_vec(), (cursor.clone(), poll));
        }
    }

    pub(super) fn on_poll_ended(&mut self, cursor: &Cursor) {
        self.polling.remove(cursor.span().start());
    }

    pub(super) fn polling(&self) -> impl Iterator<Item = &Cursor> {
        self.polling.values().map(|(cursor, _)| cursor)
    }
}
