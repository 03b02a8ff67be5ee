//! The bodies of `MESSAGE_KIND_IDLE`. A question takes about six bytes, and its answer one bit.

use bytes::Bytes;
use latitude_consensus::LeaderToken;
use latitude_types::{RangeId, ReplicaId, Timestamp};

use super::RANGES_MAX;
use super::rule::LogEnd;

/// The length of a request with [`RANGES_MAX`] questions whose numbers are all large.
const LEN_MAX: usize = 16 + 45 * RANGES_MAX;

/// Whether the receiver's voters are idle at these entries, once its clock has reached `time`.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Questions {
    pub(super) time: Timestamp,
    pub(super) ends: Vec<(RangeId, LogEnd)>,
}

/// The time, and for each question: the distance from the previous range's id, the term, the leader and the index.
type Wire = (Timestamp, Vec<(u64, u64, ReplicaId, u64)>);

impl Questions {
    pub(super) fn encode(&self) -> Bytes {
        let mut previous = 0;
        let rows = self.ends.iter().map(|(range, LogEnd { leader, index })| {
            let step = range.0.wrapping_sub(std::mem::replace(&mut previous, range.0));
            (step, leader.term, leader.replica, *index)
        });
        let wire: Wire = (self.time, rows.collect());
        postcard::to_vec(&wire).expect("numbers always serialize").into()
    }

    pub(super) fn decode(body: &[u8]) -> Option<Self> {
        if body.len() > LEN_MAX {
            return None;
        }
        let (time, rows): Wire = postcard::from_bytes(body).ok()?;
        let mut range = 0_u64;
        let ends = rows.into_iter().map(|(step, term, replica, index)| {
            range = range.wrapping_add(step);
            (RangeId(range), LogEnd { leader: LeaderToken { term, replica }, index })
        });
        (ends.len() <= RANGES_MAX).then(|| Self { time, ends: ends.collect() })
    }
}

/// The first answer is the lowest bit of the first byte.
pub(super) fn encode_answers(answers: &[bool]) -> Bytes {
    let byte = |bits: &[bool]| bits.iter().rev().fold(0, |byte, bit| byte << 1 | u8::from(*bit));
    answers.chunks(8).map(byte).collect()
}

/// A reply that is too short agrees to fewer questions.
pub(super) fn decode_answers(body: &[u8]) -> impl Iterator<Item = bool> {
    body.iter().flat_map(|byte| (0..8).map(move |bit| byte >> bit & 1 == 1))
}

#[cfg(test)]
mod tests {
    use latitude_types::{Generation, NodeId};

    use super::*;

    pub(super) fn questions(ranges: impl IntoIterator<Item = u64>, index: u64) -> Questions {
        let replica = ReplicaId { node: NodeId(2), generation: Generation(1) };
        let end = LogEnd { leader: LeaderToken { term: 3, replica }, index };
        let ends = ranges.into_iter().map(|range| (RangeId(range), end)).collect();
        Questions { time: Timestamp(5), ends }
    }

    #[test]
    fn questions_and_answers_keep_their_encoding() {
        let bytes = [5, 2, 0xac, 2, 3, 2, 1, 9, 1, 3, 2, 1, 9];
        assert_eq!(questions([300, 301], 9).encode()[..], bytes);
        assert_eq!(Questions::decode(&bytes), Some(questions([300, 301], 9)));

        let answers = [true, false, true, true, false, false, false, false, false, true];
        assert_eq!(encode_answers(&answers)[..], [0b1101, 0b10]);
        assert!(decode_answers(&[0b1101, 0b10]).take(answers.len()).eq(answers));
    }

    #[test]
    fn a_request_has_at_most_the_ranges_of_one_pass() {
        let descending = |count: usize| questions((0..count as u64).rev(), u64::MAX);
        assert_eq!(
            Questions::decode(&descending(RANGES_MAX).encode()),
            Some(descending(RANGES_MAX))
        );
        assert_eq!(Questions::decode(&descending(RANGES_MAX + 1).encode()), None);
        assert_eq!(Questions::decode(&[0; LEN_MAX + 1]), None);
    }
}

#[cfg(test)]
mod fuzz {
    use super::*;

    #[test]
    fn any_request_is_decoded_or_rejected() {
        latitude_kit::fuzz::fuzz([tests::questions([7, 300], 9).encode().to_vec()], |body| {
            let Some(questions) = Questions::decode(body) else { return false };
            assert_eq!(Questions::decode(&questions.encode()), Some(questions));
            true
        });
    }
}
