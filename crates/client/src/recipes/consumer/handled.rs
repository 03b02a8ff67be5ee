//! The events after a consumer's position that are handled already.
//!
//! A watch has a position only between two results, and one result can keep a handler busy for many minutes. A resumed
//! watch may order and merge the same changes differently, so a count would not do. The runner stores the newest
//! handled change of each key. Dropping a key is safe: its event is delivered again.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut};
use latitude_rpc::consumer::State;
use latitude_types::Timestamp;
use xxhash_rust::xxh3::xxh3_128;

use crate::api::watch::Event;

/// More keys than a result has, unless it is one very large log entry.
const KEYS_MAX: usize = 8192;

/// By the hash of the key, because the keyspace `consumers` has other readers.
#[derive(Debug, Default)]
pub(super) struct Handled(BTreeMap<u128, Place>);

/// The time of a change, and its index in the entry. An event without an index has the last state of its key there.
type Place = (Timestamp, u32);

fn id(event: &Event) -> Option<(u128, Place)> {
    let (key, changed) = event.id()?;
    Some((xxh3_128(key), (changed, event.detail().map_or(u32::MAX, |detail| detail.index))))
}

impl Handled {
    pub(super) fn of(state: &State) -> Self {
        let (mut bytes, mut indexes) = (&state.handled[..], state.handled_indexes.iter().copied());
        let next = || {
            let (hash, changed) =
                (bytes.try_get_u128().ok()?, Timestamp(bytes.try_get_u64().ok()?));
            Some((hash, (changed, indexes.next().unwrap_or(u32::MAX))))
        };
        Self(std::iter::from_fn(next).collect())
    }

    pub(super) fn write_to(&self, state: &mut State) {
        let mut bytes = Vec::new();
        for (hash, (changed, _)) in &self.0 {
            bytes.put_u128(*hash);
            bytes.put_u64(changed.0);
        }
        state.handled = bytes.into();
        state.handled_indexes =
            self.0.values().filter(|_| state.every_change).map(|(_, index)| *index).collect();
    }

    /// Whether the handler has had this state of the key, or a newer one.
    pub(super) fn contains(&self, event: &Event) -> bool {
        id(event).is_some_and(|(hash, place)| self.0.get(&hash) >= Some(&place))
    }

    pub(super) fn add(&mut self, events: &[Event]) {
        let room = KEYS_MAX.saturating_sub(self.0.len());
        self.0.extend(events.iter().filter_map(id).take(room));
    }

    /// Forgets the changes that the position has passed with these events.
    pub(super) fn pass(&mut self, events: &[Event]) {
        for (hash, place) in events.iter().filter_map(id) {
            if self.0.get(&hash) <= Some(&place) {
                self.0.remove(&hash);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use latitude_types::{NodeId, WriteTime, Writer};

    use super::*;

    fn event(key: usize, changed: u64) -> Event {
        let version =
            WriteTime { time: Timestamp(changed), writer: Writer::Node(NodeId(1)), sequence: 0 };
        let (key, changed) = (key.to_string().into(), Timestamp(changed));
        Event::Delete { key, version, changed, expired: false, merged: false, detail: None }
    }

    #[test]
    fn a_merged_event_covers_the_older_changes_of_its_key_until_the_position_passes_it() {
        let mut handled = Handled::default();
        handled.add(&[event(1, 5)]);
        let mut state = State::default();
        handled.write_to(&mut state);
        let mut handled = Handled::of(&state);
        handled.pass(&[event(1, 3)]);
        let events = [event(1, 4), event(1, 5), event(1, 6), event(2, 1)];
        assert_eq!(events.map(|event| handled.contains(&event)), [true, true, false, false]);
        handled.pass(&[event(1, 5)]);
        handled.write_to(&mut state);
        assert!(state.handled.is_empty());
    }

    #[test]
    fn the_second_change_of_a_key_in_one_entry_is_not_taken_for_the_first() {
        let at = |index| {
            let mut event = event(1, 5);
            if let Event::Delete { detail, .. } = &mut event {
                *detail = Some(Box::new(crate::api::watch::ChangeDetail {
                    old: None,
                    partial: false,
                    index,
                }));
            }
            event
        };
        let (mut handled, mut state) =
            (Handled::default(), State { every_change: true, ..State::default() });
        handled.add(&[at(3)]);
        handled.write_to(&mut state);
        assert_eq!(
            [2, 3, 4].map(|index| Handled::of(&state).contains(&at(index))),
            [true, true, false]
        );
    }

    #[test]
    fn events_beyond_the_limit_come_again() {
        let mut handled = Handled::default();
        handled.add(&(0..=KEYS_MAX).map(|key| event(key, 1)).collect::<Vec<_>>());
        assert!(
            handled.contains(&event(KEYS_MAX - 1, 1)) && !handled.contains(&event(KEYS_MAX, 1))
        );
    }
}
