//! The local writes that a strict or sequential request must see. One list in the token holds all of them:
//!
//! | node id in the list | meaning |
//! | --- | --- |
//! | n | The session has made a write at node n. |
//! | 2³¹ + n | The session has read an unfolded write of node n. |
//! | 2³¹ + 2³⁰ | The request's call had begun by this time. Only between nodes. |
//! | 2³¹ + 2³⁰ + n | Node n has received the request, and had acknowledged this write. Only between nodes. |

use latitude_types::{NodeId, OriginTimestamps, Timestamp};

use super::Writer;

const READ: u32 = 2 << 30;
const REQUEST: u32 = 3 << 30;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Folds {
    pub(super) own: OriginTimestamps,
    pub(super) read: OriginTimestamps,
    pub(super) acknowledged: OriginTimestamps,
    pub(super) call_began: Option<Timestamp>,
}

impl Folds {
    pub(super) fn from_list(mut list: OriginTimestamps) -> Self {
        let mut folds = Self::default();
        let own = list.by_node.partition_point(|(node, _)| node.0 < READ);
        for (NodeId(id), time) in list.by_node.drain(own..) {
            match id {
                ..REQUEST => folds.read.advance(NodeId(id - READ), time),
                REQUEST => folds.call_began = Some(time),
                _ => folds.acknowledged.advance(NodeId(id - REQUEST), time),
            }
        }
        Self { own: list, ..folds }
    }

    pub(super) fn write(&self, out: &mut Writer) {
        let entries = self.lists().iter().map(|list| list.by_node.len()).sum::<usize>();
        out.number((entries + usize::from(self.call_began.is_some())) as u64);
        let began = self.call_began.map(|time| (NodeId(0), time));
        for (offset, entries) in [
            (0, &self.own.by_node[..]),
            (READ, &self.read.by_node[..]),
            (REQUEST, began.as_slice()),
            (REQUEST, &self.acknowledged.by_node[..]),
        ] {
            for (node, time) in entries {
                out.number(u64::from(offset) + u64::from(node.0));
                out.time(*time);
            }
        }
        out.time(self.own.floor);
    }

    pub(super) fn lists(&self) -> [&OriginTimestamps; 3] {
        [&self.own, &self.read, &self.acknowledged]
    }

    pub(super) fn join(&mut self, other: &Self) {
        self.own.join(&other.own);
        self.read.join(&other.read);
        self.acknowledged.join(&other.acknowledged);
        self.call_began = self.call_began.max(other.call_began);
    }
}
