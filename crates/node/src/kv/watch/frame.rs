//! A frame of a watch, whose events may be encoded already.

use std::borrow::Cow;
use std::sync::Arc;

use latitude_rpc::pb::v1;
use latitude_types::Timestamp;
use prost::Message;

/// An event that several watches send.
pub(crate) struct SharedEvent {
    pub(super) event: v1::Event,
    /// The time of its log entry, which marks refer to. A transaction's `changed` is earlier.
    pub(super) entry: Timestamp,
    /// A frame with only this event. Protobuf decodes concatenated frames as one.
    pub(super) encoded: Vec<u8>,
}

impl SharedEvent {
    pub(super) fn new(event: v1::Event, entry: Timestamp) -> Arc<Self> {
        let mut frame = v1::WatchFrame { events: vec![event], ..v1::WatchFrame::default() };
        let encoded = frame.encode_to_vec();
        Arc::new(Self { event: frame.events.remove(0), entry, encoded })
    }
}

#[derive(Default)]
pub(crate) struct Frame {
    pub(crate) shared: Vec<Arc<SharedEvent>>,
    /// The rest of the frame.
    pub(crate) own: v1::WatchFrame,
    /// The bytes that scans have read for it.
    pub(crate) scanned: usize,
}

impl Frame {
    pub(crate) fn events(&self) -> impl Iterator<Item = &v1::Event> + Clone {
        self.shared.iter().map(|shared| &shared.event).chain(&self.own.events)
    }

    pub(crate) fn encoded_len(&self) -> usize {
        self.shared.iter().map(|shared| shared.encoded.len()).sum::<usize>()
            + self.own.encoded_len()
    }

    /// Appends the encoding of [`Self::to_wire`].
    pub(crate) fn encode(&self, bytes: &mut Vec<u8>) {
        self.shared.iter().for_each(|shared| bytes.extend_from_slice(&shared.encoded));
        self.own.encode_raw(bytes);
    }

    pub(crate) fn to_wire(&self) -> Cow<'_, v1::WatchFrame> {
        if self.shared.is_empty() {
            return Cow::Borrowed(&self.own);
        }
        Cow::Owned(v1::WatchFrame { events: self.events().cloned().collect(), ..self.own.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_events_encode_like_those_of_a_single_watch() {
        let events = ["a", "b"].map(|key| v1::Event { key: key.into(), ..v1::Event::default() });
        let shared = events.clone().map(|event| SharedEvent::new(event, Timestamp::ZERO)).into();
        let own = v1::WatchFrame { token: "token".into(), ..v1::WatchFrame::default() };
        let expected = v1::WatchFrame { events: events.into(), ..own.clone() };
        let (frame, mut bytes) = (Frame { shared, own, scanned: 0 }, Vec::new());
        frame.encode(&mut bytes);
        assert_eq!(
            (frame.encoded_len(), bytes),
            (expected.encoded_len(), expected.encode_to_vec())
        );
        assert_eq!(*frame.to_wire(), expected);
    }
}
