//! Keeps frames and replies within the gRPC message limit.
//!
//! HAZARD: the gRPC library ends a stream when a message is too long. Everything in flight is lost, and a
//! retry would build the same message. So this module splits messages across frames, and replaces a single
//! oversized reply with an error.

pub(crate) mod gather;

use latitude_rpc::pb::v1::{self, reply};
use latitude_rpc::{MESSAGE_LEN_MAX, error_to_pb};
use latitude_types::{Error, Reason};
use prost::Message;

/// A frame is closed at this size; a single larger message makes a frame of its own.
pub(crate) const FRAME_BYTES_MAX: usize = 1 << 20;
/// The overhead of a message in a frame: its tag and its length.
const MESSAGE_OVERHEAD: usize = 6;
/// The maximum size of a reply. It leaves room for the other fields of a frame to a client or to a peer.
const REPLY_LEN_MAX: usize = MESSAGE_LEN_MAX - 128;

/// Removes and returns the leading messages that fit into one frame, at least one.
pub(crate) fn take_frame_messages<M: Message>(ready: &mut Vec<M>) -> Vec<M> {
    let (mut count, mut bytes) = (0, 0);
    for message in ready.iter() {
        bytes += MESSAGE_OVERHEAD + message.encoded_len();
        if count > 0 && bytes > FRAME_BYTES_MAX {
            break;
        }
        count += 1;
    }
    let rest = ready.split_off(count);
    std::mem::replace(ready, rest)
}

/// Replaces a reply that exceeds the message limit with an error. Only reads can be that long.
pub(crate) fn fit_reply(reply: v1::Reply) -> v1::Reply {
    if !is_read(&reply) {
        return reply;
    }
    let len = reply.encoded_len();
    if len <= REPLY_LEN_MAX {
        return reply;
    }
    let message = format!(
        "the reply has {len} bytes, and the limit is {REPLY_LEN_MAX}: read fewer keys at once or keys only, or \
         remove part of the key's value"
    );
    refused(&reply, &Error::new(Reason::ValueTooLarge, message))
}

/// Fits a batch's replies into one message. Write replies are always kept, because the writes have taken
/// effect. Reads use the remaining space in order, and those that do not fit become errors.
pub(crate) fn fit_batch(replies: Vec<v1::Reply>) -> Vec<v1::Reply> {
    let len = |reply: &v1::Reply| MESSAGE_OVERHEAD + reply.encoded_len();
    if replies.iter().map(len).sum::<usize>() <= MESSAGE_LEN_MAX {
        return replies;
    }
    let no_room = batch_is_full();
    let least = |reply: &v1::Reply| {
        if is_read(reply) { len(&refused(reply, &no_room)) } else { len(reply) }
    };
    let mut bytes: usize = replies.iter().map(least).sum();
    let fit = |reply: v1::Reply| {
        let with = bytes - least(&reply) + len(&reply);
        if with > MESSAGE_LEN_MAX && is_read(&reply) {
            return refused(&reply, &no_room);
        }
        bytes = with;
        reply
    };
    replies.into_iter().map(fit).collect()
}

/// The error for a read that does not fit into the reply to its batch.
pub(crate) fn batch_is_full() -> Error {
    let message = format!(
        "the replies to the batch exceed the message limit of {MESSAGE_LEN_MAX} bytes: retry this read in a \
         smaller batch"
    );
    Error::new(Reason::BatchTooLarge, message)
}

pub(crate) fn is_read(reply: &v1::Reply) -> bool {
    use reply::Result::{DeletePrefix, Get, GetMany, GetPart, Scan};
    match &reply.result {
        Some(DeletePrefix(result)) => result.deleted == 0,
        other => matches!(other, Some(Get(_) | GetMany(_) | GetPart(_) | Scan(_))),
    }
}

/// Replaces a reply with an error. The client's session does not advance.
pub(crate) fn refused(reply: &v1::Reply, error: &Error) -> v1::Reply {
    v1::Reply { tag: reply.tag, clock: reply.clock, ..error_reply(error) }
}

/// The reply to a command that failed.
pub(crate) fn error_reply(error: &Error) -> v1::Reply {
    v1::Reply { result: Some(reply::Result::Error(error_to_pb(error))), ..v1::Reply::default() }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use latitude_rpc::FromWire;
    use latitude_rpc::pb::peer;

    use super::*;

    const MIB: usize = 1 << 20;

    fn got(tag: u64, len: usize) -> v1::Reply {
        let value = Some(Bytes::from(vec![0; len]));
        let got = v1::GetResult { value, ..v1::GetResult::default() };
        v1::Reply { tag, clock: 7, result: Some(reply::Result::Get(got)), ..v1::Reply::default() }
    }

    fn written(tag: u64) -> v1::Reply {
        let result = Some(reply::Result::Write(v1::WriteResult::default()));
        v1::Reply { tag, result, ..v1::Reply::default() }
    }

    fn reason(reply: &v1::Reply) -> Option<Reason> {
        match &reply.result {
            Some(reply::Result::Error(error)) => {
                let error = Error::from_wire(error.clone()).unwrap();
                assert!(!error.may_have_applied());
                Some(error.reason)
            }
            _ => None,
        }
    }

    fn frames<M: Message>(mut ready: Vec<M>) -> Vec<Vec<M>> {
        let mut frames = Vec::new();
        while !ready.is_empty() {
            frames.push(take_frame_messages(&mut ready));
        }
        frames
    }

    /// Eight stretches of 8 MiB values in one frame would exceed the peer's limit on every retry.
    #[test]
    fn peer_frames_stay_below_the_message_limit() {
        let message = |call, len| peer::Message {
            call,
            body: Bytes::from(vec![0; len]),
            ..peer::Message::default()
        };
        let mut ready: Vec<_> = (0..8).map(|call| message(call, 8 * MIB)).collect();
        ready.extend((8..20).map(|call| message(call, 10)));
        let frames = frames(ready);
        assert_eq!(frames.len(), 9, "small ones share a frame");
        let calls: Vec<_> = frames.iter().flatten().map(|message| message.call).collect();
        assert_eq!(calls, (0..20).collect::<Vec<_>>());
        for messages in frames {
            let frame = peer::Frame { messages, ..peer::Frame::default() };
            assert!(frame.encoded_len() < MESSAGE_LEN_MAX);
        }
    }

    /// The overhead dominates the size of small messages.
    #[test]
    fn the_frame_limit_counts_the_overhead_of_each_message() {
        let frames = frames((0..100_000).map(written).collect::<Vec<_>>());
        for replies in frames {
            let frame = v1::ReplyFrame { replies, ..Default::default() };
            assert!(frame.encoded_len() <= FRAME_BYTES_MAX, "{}", frame.encoded_len());
        }
    }

    #[test]
    fn client_frames_stay_below_the_message_limit() {
        let mut ready: Vec<_> = (0..24).map(|tag| got(tag, MIB)).collect();
        ready.push(written(24));
        let frames = frames(ready);
        let tags: Vec<_> = frames.iter().flatten().map(|reply| reply.tag).collect();
        assert_eq!(tags, (0..25).collect::<Vec<_>>());
        for replies in frames {
            assert!(
                v1::ReplyFrame { replies, ..Default::default() }.encoded_len() <= MESSAGE_LEN_MAX
            );
        }
    }

    #[test]
    fn a_reply_at_the_limit_is_sent_and_a_longer_one_becomes_an_error() {
        let around = got(3, MESSAGE_LEN_MAX).encoded_len() - MESSAGE_LEN_MAX;
        let longest = fit_reply(got(3, REPLY_LEN_MAX - around));
        assert_eq!((reason(&longest), longest.encoded_len()), (None, REPLY_LEN_MAX));
        assert!(
            v1::ReplyFrame { replies: vec![longest], ..Default::default() }.encoded_len()
                <= MESSAGE_LEN_MAX
        );
        let refused = fit_reply(got(3, REPLY_LEN_MAX - around + 1));
        assert_eq!((refused.tag, refused.clock), (3, 7));
        assert_eq!(reason(&refused), Some(Reason::ValueTooLarge));
    }

    #[test]
    fn two_large_reads_of_several_keys_do_not_share_a_batch() {
        let value = Some(Bytes::from(vec![0; MIB]));
        let results = vec![v1::GetResult { value, ..v1::GetResult::default() }; 16];
        let result = Some(reply::Result::GetMany(v1::GetManyResult { results }));
        let fitted = fit_batch(vec![v1::Reply { result, ..v1::Reply::default() }; 2]);
        assert_eq!([reason(&fitted[0]), reason(&fitted[1])], [None, Some(Reason::BatchTooLarge)]);
    }

    #[test]
    fn a_batch_loses_no_write_to_reads_that_have_no_room() {
        let small: Vec<_> = (0..1000).map(|tag| got(tag, 1000)).collect();
        assert_eq!(fit_batch(small.clone()), small);
        // Far more than fits, with writes at both ends and in between.
        let mut replies = vec![written(0)];
        replies.extend((1..400).map(|tag| if tag % 3 == 0 { written(tag) } else { got(tag, MIB) }));
        replies.push(written(400));
        let fitted = fit_batch(replies.clone());
        assert_eq!(fitted.len(), replies.len());
        let mut reads = Vec::new();
        for (fitted, reply) in fitted.iter().zip(&replies) {
            assert_eq!(fitted.tag, reply.tag);
            if !is_read(reply) {
                assert_eq!(fitted, reply);
                continue;
            }
            reads.push(reason(fitted));
        }
        let (fit, rest) = reads.split_at(19);
        assert!(fit.iter().all(Option::is_none), "the first ones fit: {fit:?}");
        assert!(rest.iter().all(|reason| *reason == Some(Reason::BatchTooLarge)));
        assert!(v1::BatchReply { replies: fitted }.encoded_len() <= MESSAGE_LEN_MAX);
    }
}
