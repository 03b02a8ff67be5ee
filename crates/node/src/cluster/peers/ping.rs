//! The bodies of pings and their replies. Numbers are big-endian.

use bytes::Bytes;
use latitude_types::NodeId;

/// An optional byte after the suspects. An older release ignores it, because it is no whole id.
const DECLINES: u8 = 1;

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
