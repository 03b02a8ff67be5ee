//! Reads the messages about local writes that nodes exchange, from the bytes on the wire.
//!
//! ```text
//!   bytes of a connection ─▶ frames of HTTP/2 ─▶ DATA of a stream ─▶ messages of gRPC ─▶ Frame ─▶ Pull, Stretch
//! ```
//!
//! Only `Exchange` streams whose greeting has the class of local writes are decoded. Of other streams, at
//! most the first message is decoded. The tap is invisible to nodes and changes no bytes.
//!
//! A lane in a tunnel is decoded between the relay and the far end, where it is an ordinary connection.
//!
//! Sources: RFC 9113, sections 3.4, 4.1 and 6.1; gRPC over HTTP/2, "Length-Prefixed-Message".

use std::collections::BTreeMap;
use std::sync::Arc;

use latitude_node::Decompressor;
use latitude_rpc::pb::peer::{Class, Frame, Greeting, Message, MessageKind, Pull, Stretch};
use latitude_types::Timestamp;
use prost::Message as _;

/// The first bytes that the dialling end sends.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HEADER_LEN: usize = 9;
const DATA: u8 = 0;
const PADDED: u8 = 8;
/// One byte for compression, four for the length.
const PREFIX_LEN: usize = 5;

/// One direction of a connection.
#[derive(Debug, Default)]
pub(crate) struct Tap {
    /// Bytes of an incomplete frame.
    rest: Vec<u8>,
    /// Whether this end dialled, once known. The dialling end sends requests, and the other end replies.
    dialled: Option<bool>,
    streams: BTreeMap<u32, Stream>,
    /// The lane in the greeting, once it is sent. Each lane has a connection of its own.
    pub(crate) lane: Option<Lane>,
}

#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Lane {
    pub(crate) class: Class,
    /// The host that wrote the greeting. At a relay, it is not the host that sends the bytes.
    pub(crate) sender: Arc<str>,
}

impl Lane {
    /// Returns `None` for another message that happens to decode as a greeting.
    fn from_greeting(greeting: &Greeting) -> Option<Self> {
        // Each byte of a simulated store's id is the number of its host.
        let host = greeting.store_id.first().filter(|_| greeting.cluster_id.len() == 16)?;
        Some(Self { class: greeting.class(), sender: format!("node-{host}").into() })
    }
}

#[derive(Debug)]
enum Stream {
    /// Bytes of an incomplete message; whether the greeting was read.
    Read(Vec<u8>, bool, Decompressor),
    /// A stream of another class.
    Ignored,
}

/// A message from one node to another, and its frame's clock.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Tapped {
    pub(crate) call: u64,
    pub(crate) clock: Timestamp,
    pub(crate) payload: Payload,
}

/// The content of a message.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Payload {
    Pull(Pull),
    Stretch(Stretch),
}

impl Tap {
    /// Consumes sent bytes. Returns the messages that they complete.
    pub(crate) fn sent(&mut self, bytes: &[u8]) -> Vec<Tapped> {
        self.rest.extend_from_slice(bytes);
        let mut at = 0;
        let dialled = match self.dialled {
            Some(dialled) => dialled,
            None => {
                let len = self.rest.len().min(PREFACE.len());
                let is_preface = self.rest[..len] == PREFACE[..len];
                if is_preface && len < PREFACE.len() {
                    return Vec::new();
                }
                at = if is_preface { len } else { 0 };
                *self.dialled.insert(is_preface)
            }
        };
        let mut tapped = Vec::new();
        while let Some(header) = self.rest.get(at..at + HEADER_LEN) {
            let len = u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize;
            let (kind, flags) = (header[3], header[4]);
            let stream =
                u32::from_be_bytes([header[5], header[6], header[7], header[8]]) & 0x7fff_ffff;
            let Some(payload) = self.rest.get(at + HEADER_LEN..at + HEADER_LEN + len) else {
                break;
            };
            if kind == DATA {
                let state = self.streams.entry(stream).or_insert(Stream::Read(
                    Vec::new(),
                    false,
                    Decompressor::default(),
                ));
                let messages = state.data(unpadded(payload, flags), &mut self.lane);
                let messages = messages.iter();
                tapped.extend(
                    messages
                        .filter_map(|(clock, message)| decode_message(*clock, message, dialled)),
                );
            }
            at += HEADER_LEN + len;
        }
        self.rest.drain(..at);
        tapped
    }
}

fn unpadded(payload: &[u8], flags: u8) -> &[u8] {
    match payload {
        [padding, rest @ ..] if flags & PADDED != 0 => {
            &rest[..rest.len().saturating_sub(usize::from(*padding))]
        }
        _ => payload,
    }
}

impl Stream {
    /// The messages that these bytes complete, each with its frame's clock.
    fn data(&mut self, bytes: &[u8], lane: &mut Option<Lane>) -> Vec<(Timestamp, Message)> {
        let mut messages = Vec::new();
        let Self::Read(rest, greeted, decompressor) = self else { return messages };
        rest.extend_from_slice(bytes);
        loop {
            let Some([compressed, len @ ..]) = rest.first_chunk::<PREFIX_LEN>() else {
                return messages;
            };
            let (is_compressed, len) = (*compressed != 0, u32::from_be_bytes(*len) as usize);
            let Some(message) = rest.get(PREFIX_LEN..PREFIX_LEN + len) else { return messages };
            let frame = Frame::decode(message).ok().filter(|_| !is_compressed);
            let greeting = frame.as_ref().and_then(|frame| frame.greeting.as_ref());
            let named = greeting.and_then(Lane::from_greeting);
            let class = named.as_ref().map(|lane| lane.class);
            *lane = lane.take().or(named);
            let Some(mut frame) = frame.filter(|_| *greeted || class == Some(Class::Stream)) else {
                *self = Self::Ignored;
                return messages;
            };
            *greeted = true;
            decompressor.restore(&mut frame.messages).expect("nodes send valid sections");
            let clock = Timestamp(frame.clock);
            messages.extend(frame.messages.into_iter().map(|message| (clock, message)));
            rest.drain(..PREFIX_LEN + len);
        }
    }
}

fn decode_message(clock: Timestamp, message: &Message, dialled: bool) -> Option<Tapped> {
    if message.kind() != MessageKind::Pull || !message.failure.is_empty() {
        return None;
    }
    let body = &message.body[..];
    let payload = match dialled {
        true => Payload::Pull(Pull::decode(body).ok()?),
        false => Payload::Stretch(Stretch::decode(body).ok()?),
    };
    Some(Tapped { call: message.call, clock, payload })
}

#[cfg(test)]
mod tests {
    use latitude_rpc::pb::peer::SubscribedRange;

    use super::*;

    fn frame(class: Class, bodies: &[Vec<u8>]) -> Frame {
        let message = |body: &Vec<u8>| Message {
            call: 6,
            kind: MessageKind::Pull as i32,
            body: body.clone().into(),
            ..Message::default()
        };
        let mut greeting = Greeting {
            cluster_id: vec![7; 16].into(),
            store_id: vec![2; 16].into(),
            ..Greeting::default()
        };
        greeting.set_class(class);
        Frame {
            greeting: Some(greeting),
            messages: bodies.iter().map(message).collect(),
            clock: 12,
            ..Frame::default()
        }
    }

    /// The bytes of a stream with these frames, in DATA frames of at most `most` bytes.
    fn bytes(stream: u32, frames: &[Frame], most: usize) -> Vec<u8> {
        let mut messages = Vec::new();
        for frame in frames {
            let body = frame.encode_to_vec();
            messages.push(0);
            messages.extend_from_slice(&(body.len() as u32).to_be_bytes());
            messages.extend_from_slice(&body);
        }
        let mut bytes = Vec::new();
        for chunk in messages.chunks(most) {
            bytes.extend_from_slice(&(chunk.len() as u32).to_be_bytes()[1..]);
            bytes.extend_from_slice(&[DATA, 0]);
            bytes.extend_from_slice(&stream.to_be_bytes());
            bytes.extend_from_slice(chunk);
        }
        bytes
    }

    #[test]
    fn messages_are_decoded_however_they_are_fragmented() {
        let ranges = vec![SubscribedRange { range_id: 4, after: 9, ..Default::default() }];
        let pull = Pull { subscription: 3, ranges, ..Pull::default() };
        let stretch = Stretch { from: 1, to: 8, ..Stretch::default() };
        let (request, reply) = (pull.encode_to_vec(), stretch.encode_to_vec());
        for (most, step) in [(3, 1), (1_000, 7), (1_000, 100_000)] {
            let first = frame(Class::Stream, std::slice::from_ref(&request));
            let more = Frame { greeting: None, ..first.clone() };
            let mut sent = PREFACE.to_vec();
            // A frame of another kind: SETTINGS, without a body.
            sent.extend_from_slice(&[0, 0, 0, 4, 0, 0, 0, 0, 0]);
            sent.extend_from_slice(&bytes(1, &[first, more], most));
            let mut tap = Tap::default();
            let tapped: Vec<_> = sent.chunks(step).flat_map(|bytes| tap.sent(bytes)).collect();
            let is = |payload| Tapped { call: 6, clock: Timestamp(12), payload };
            assert_eq!(tapped, [is(Payload::Pull(pull.clone())), is(Payload::Pull(pull.clone()))]);
            let replies = bytes(1, &[frame(Class::Stream, std::slice::from_ref(&reply))], most);
            let mut tap = Tap::default();
            let tapped: Vec<_> = replies.chunks(step).flat_map(|bytes| tap.sent(bytes)).collect();
            assert_eq!(tapped, [is(Payload::Stretch(stretch.clone()))]);
        }
    }

    #[test]
    fn streams_of_other_classes_are_ignored() {
        let pull = Pull { subscription: 3, ..Pull::default() }.encode_to_vec();
        let mut sent = PREFACE.to_vec();
        sent.extend_from_slice(&bytes(1, &[frame(Class::Raft, std::slice::from_ref(&pull))], 50));
        sent.extend_from_slice(&bytes(3, &[frame(Class::Stream, &[pull])], 50));
        let mut tap = Tap::default();
        assert_eq!(tap.sent(&sent).len(), 1);
        assert_eq!(tap.lane, Some(Lane { class: Class::Raft, sender: "node-2".into() }));
    }
}
