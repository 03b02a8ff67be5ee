//! The bodies of pings and their replies. Numbers are big-endian.

use std::collections::BTreeSet;

use bytes::Bytes;
use latitude_placement::slowness::Speed;
use latitude_types::{NodeId, Timestamp};
use rand::Rng;

/// The first byte of a ping.
const WITH_SUSPECTS: u8 = 1;
/// The first byte of [`Suspects`].
const SUSPECTS: u8 = 4;
/// The first byte of a ping that begins with a commit timestamp.
const WITH_COMMIT: u8 = 5;
/// An optional byte after the suspects.
const DECLINES: u8 = 1;
/// The length of a padded ping. It exceeds a jumbo frame.
const PADDED_LEN: usize = 16 << 10;

/// The first byte of a padded ping, whose reply repeats it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Padded {
    Direct = 2,
    /// The sender tries a tunnel, because its large packets get lost on the direct path.
    Tunnelled = 3,
}

impl Padded {
    /// A ping that needs large packets, even on a link that compresses.
    pub(super) fn encode(self, random: &mut impl Rng) -> Bytes {
        let mut body = vec![self as u8; PADDED_LEN];
        random.fill_bytes(&mut body[1..]);
        body.into()
    }

    pub(super) fn decode(body: &[u8]) -> Option<Self> {
        [Self::Direct, Self::Tunnelled]
            .into_iter()
            .find(|kind| body.len() == PADDED_LEN && body[0] == *kind as u8)
    }
}

/// A periodic ping.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Ping {
    /// The newest commit timestamp that the sender knows, unless the receiver has it already.
    pub(super) newest_commit: Option<Timestamp>,
    /// The sender's speed. It is pushed, because the polls of a starved node time out.
    pub(super) pace: Option<Speed>,
}

impl Ping {
    pub(super) fn encode(&self) -> Bytes {
        let numbers = self
            .pace
            .iter()
            .flat_map(|pace| [pace.sync_ms, pace.stalled_percent, pace.written_kib_per_second]);
        let first = if self.newest_commit.is_some() { WITH_COMMIT } else { WITH_SUSPECTS };
        let commit = self.newest_commit.into_iter().flat_map(|time| time.0.to_be_bytes());
        std::iter::once(first).chain(commit).chain(numbers.flat_map(u32::to_be_bytes)).collect()
    }

    /// `None` for an empty body. A later release may append fields.
    pub(super) fn decode(body: &[u8]) -> Option<Self> {
        let (newest_commit, rest) = match body.split_first()? {
            (&WITH_COMMIT, rest) => {
                let (time, rest) = rest.split_first_chunk()?;
                (Some(Timestamp(u64::from_be_bytes(*time))), rest)
            }
            (_, rest) => (None, rest),
        };
        let (numbers, _) = rest.as_chunks::<4>();
        let pace = numbers.first_chunk::<3>().map(|numbers| {
            let [sync_ms, stalled_percent, written_kib_per_second] =
                numbers.map(u32::from_be_bytes);
            Speed { sync_ms, stalled_percent, written_kib_per_second }
        });
        Some(Self { newest_commit, pace })
    }
}

/// A ping that only reports a change of its sender's suspects.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Suspects(pub(super) BTreeSet<NodeId>);

impl Suspects {
    pub(super) fn encode(&self) -> Bytes {
        let ids = self.0.iter().flat_map(|node| node.0.to_be_bytes());
        std::iter::once(SUSPECTS).chain(ids).collect()
    }

    pub(super) fn decode(body: &[u8]) -> Option<Self> {
        let (ids, _) = body.strip_prefix(&[SUSPECTS])?.as_chunks::<4>();
        Some(Self(ids.iter().map(|id| NodeId(u32::from_be_bytes(*id))).collect()))
    }
}

/// The reply to a ping. A ping without a body gets only the clock.
#[derive(Default, PartialEq, Eq, Debug)]
pub(super) struct Pong {
    pub(super) physical_us: u64,
    /// The peers that the node suspects to be down.
    pub(super) suspects: Vec<NodeId>,
    pub(super) declines_leaders: bool,
}

impl Pong {
    pub(super) fn encode(&self) -> Bytes {
        let mut body = self.physical_us.to_be_bytes().to_vec();
        body.extend(self.suspects.iter().flat_map(|node| node.0.to_be_bytes()));
        body.extend(self.declines_leaders.then_some(DECLINES));
        body.into()
    }

    pub(super) fn decode(body: &[u8]) -> Option<Self> {
        let (physical_us, rest) = body.split_first_chunk()?;
        let (suspects, rest) = rest.as_chunks();
        Some(Self {
            physical_us: u64::from_be_bytes(*physical_us),
            suspects: suspects.iter().map(|id| NodeId(u32::from_be_bytes(*id))).collect(),
            declines_leaders: rest == [DECLINES],
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ping_appends_its_pace_to_the_byte_of_earlier_releases() {
        let bytes = [1, 0, 0, 1, 0, 0, 0, 0, 2, 0, 0, 0, 3, 9];
        let pace = Speed { sync_ms: 256, stalled_percent: 2, written_kib_per_second: 3 };
        assert_eq!(Ping { newest_commit: None, pace: None }.encode()[..], bytes[..1]);
        assert_eq!(Ping { newest_commit: None, pace: Some(pace) }.encode()[..], bytes[..13]);
        for len in 0..=bytes.len() {
            let ping = Ping { newest_commit: None, pace: (len >= 13).then_some(pace) };
            assert_eq!(Ping::decode(&bytes[..len]), (len > 0).then_some(ping));
        }
    }

    #[test]
    fn a_commit_timestamp_precedes_the_pace() {
        let bytes = [5, 0, 0, 0, 0, 0, 0, 1, 2, 0, 0, 0, 1, 0, 0, 0, 2, 0, 0, 0, 3];
        let pace = Speed { sync_ms: 1, stalled_percent: 2, written_kib_per_second: 3 };
        for (len, pace) in [(9, None), (21, Some(pace))] {
            let ping = Ping { newest_commit: Some(Timestamp(258)), pace };
            assert_eq!(ping.encode()[..], bytes[..len]);
            assert_eq!(Ping::decode(&bytes[..len]), Some(ping));
        }
        assert_eq!(Ping::decode(&bytes[..8]), None);
    }

    #[test]
    fn suspects_follow_a_first_byte_that_no_other_ping_has() {
        let bytes = [4, 0, 0, 0, 3, 0, 0, 1, 0];
        for count in 0..=2 {
            let suspects = Suspects([3, 256].into_iter().take(count).map(NodeId).collect());
            assert_eq!(suspects.encode()[..], bytes[..=4 * count]);
            assert_eq!(Suspects::decode(&suspects.encode()), Some(suspects));
        }
        assert_eq!(Suspects::decode(&Ping { newest_commit: None, pace: None }.encode()), None);
        assert_eq!(Suspects::decode(&[]), None);
    }

    #[test]
    fn a_pong_has_the_bytes_of_earlier_releases() {
        let bytes = [0, 0, 0, 0, 0, 0, 1, 2, 0, 0, 0, 3, 0, 0, 1, 0, 1];
        let suspects = [NodeId(3), NodeId(256)];
        for (len, suspected, declines_leaders) in [(8, 0, false), (16, 2, false), (17, 2, true)] {
            let pong = Pong {
                physical_us: 258,
                suspects: suspects[..suspected].to_vec(),
                declines_leaders,
            };
            assert_eq!(pong.encode()[..], bytes[..len]);
            assert_eq!(Pong::decode(&bytes[..len]), Some(pong));
        }
        assert_eq!(Pong::decode(&bytes[..7]), None);
    }
}

#[cfg(test)]
mod fuzz {
    use super::*;

    #[test]
    fn any_body_is_decoded_or_rejected() {
        latitude_kit::fuzz::fuzz([vec![1u8; 17], vec![4u8; 9], vec![5u8; 21]], |body| {
            if let Some(suspects) = Suspects::decode(body) {
                assert_eq!(Suspects::decode(&suspects.encode()), Some(suspects));
            }
            let (Some(ping), Some(pong)) = (Ping::decode(body), Pong::decode(body)) else {
                return false;
            };
            assert_eq!(Ping::decode(&ping.encode()), Some(ping));
            assert_eq!(Pong::decode(&pong.encode()), Some(pong));
            true
        });
    }
}
