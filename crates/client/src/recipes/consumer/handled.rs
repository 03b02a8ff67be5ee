//! The events after a consumer's position that are handled already.
//!
//! A watch has a position only between two results, and one result can keep a handler busy for many minutes. A resumed
//! watch may order and merge the same changes differently, so a count would not do. The runner stores the newest
//! handled change of each key. Dropping a key is safe: its event is delivered again.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};
use latitude_types::Timestamp;
use xxhash_rust::xxh3::xxh3_128;

use crate::api::watch::Event;

/// More keys than a result has, unless it is one very large log entry.
const KEYS_MAX: usize = 8192;

/// By the hash of the key, because the keyspace `consumers` has other readers.
#[derive(Debug, Default)]
pub(super) struct Handled(BTreeMap<u128, Timestamp>);

impl Handled {
    pub(super) fn decode(mut bytes: &[u8]) -> Self {
        let next = || Some((bytes.try_get_u128().ok()?, Timestamp(bytes.try_get_u64().ok()?)));
        Self(std::iter::from_fn(next).collect())
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut bytes = Vec::new();
        for (hash, changed) in &self.0 {
            bytes.put_u128(*hash);
            bytes.put_u64(changed.0);
        }
        bytes.into()
    }

    /// Whether the handler has had this state of the key, or a newer one.
    pub(super) fn contains(&self, event: &Event) -> bool {
        event.id().is_some_and(|(key, changed)| self.0.get(&xxh3_128(key)) >= Some(&changed))
    }

    pub(super) fn add(&mut self, events: &[Event]) {
        let room = KEYS_MAX.saturating_sub(self.0.len());
        let ids = events.iter().filter_map(Event::id).take(room);
        self.0.extend(ids.map(|(key, changed)| (xxh3_128(key), changed)));
    }

    /// Forgets the changes that the position has passed with these events.
    pub(super) fn pass(&mut self, events: &[Event]) {
        for (key, changed) in events.iter().filter_map(Event::id) {
            let hash = xxh3_128(key);
            if self.0.get(&hash) <= Some(&changed) {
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
        Event::Delete { key, version, changed, expired: false, merged: false }
    }

    #[test]
    fn a_merged_event_covers_the_older_changes_of_its_key_until_the_position_passes_it() {
        let mut handled = Handled::default();
        handled.add(&[event(1, 5)]);
        let mut handled = Handled::decode(&handled.encode());
        handled.pass(&[event(1, 3)]);
        let events = [event(1, 4), event(1, 5), event(1, 6), event(2, 1)];
        assert_eq!(events.map(|event| handled.contains(&event)), [true, true, false, false]);
        handled.pass(&[event(1, 5)]);
        assert!(handled.encode().is_empty());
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
