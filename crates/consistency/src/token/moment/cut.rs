//! The cut from which a strict moment has its time T.
//!
//! At one instant, each of its nodes had proposed only below T in its keyspaces, and it has proposed only above T since.

use std::collections::BTreeSet;

use latitude_types::{KeyspaceId, NodeId, RangeId};

use super::{RANGES_MAX, normalize};
use crate::token::{Reader, Writer};

/// The most ranges that a cut records as confirmed.
const CONFIRMED_MAX: usize = RANGES_MAX / 2;
/// The most keyspaces, nodes or missing leaders that a client can send.
const ITEMS_MAX: u64 = 4096;

/// The participants of a cut, and what the reads have learned about it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Cut {
    pub(super) keyspaces: BTreeSet<KeyspaceId>,
    pub(super) nodes: BTreeSet<NodeId>,
    /// Ranges that are known to be in the cut. Sorted and distinct.
    pub(super) confirmed: Vec<RangeId>,
    pub(super) missing: BTreeSet<(KeyspaceId, NodeId)>,
    pub(super) is_renewed: bool,
    /// Whether the moment has left the cut's time.
    pub(super) is_outdated: bool,
}

impl Cut {
    /// The keyspaces whose proposals were paused.
    pub fn keyspaces(&self) -> &BTreeSet<KeyspaceId> {
        &self.keyspaces
    }

    /// The nodes whose pause lasted until they had the time.
    pub fn nodes(&self) -> &BTreeSet<NodeId> {
        &self.nodes
    }

    /// Whether a range of the keyspace can be in the cut if this node leads it.
    pub fn names(&self, keyspace: KeyspaceId, node: NodeId) -> bool {
        self.keyspaces.contains(&keyspace) && self.nodes.contains(&node)
    }

    /// The ranges that are known to be in the cut.
    pub fn confirmed(&self) -> &[RangeId] {
        &self.confirmed
    }

    /// Whether a range is known to be in the cut.
    pub fn has(&self, range: RangeId) -> bool {
        self.confirmed.binary_search(&range).is_ok()
    }

    /// Whether the cut can record another range.
    pub fn has_room(&self) -> bool {
        self.confirmed.len() < CONFIRMED_MAX
    }

    /// The leaders that the next cut must include, with their keyspaces.
    pub fn missing(&self) -> &BTreeSet<(KeyspaceId, NodeId)> {
        &self.missing
    }

    /// Whether the reads have had an earlier cut.
    pub fn is_renewed(&self) -> bool {
        self.is_renewed
    }

    pub(super) fn confirm(&mut self, range: RangeId) {
        if let Err(at) = self.confirmed.binary_search(&range)
            && self.has_room()
        {
            self.confirmed.insert(at, range);
        }
    }

    /// Merges what another read has learned about the same cut.
    pub(super) fn join(&mut self, other: &Self) {
        if self.confirmed != other.confirmed {
            self.confirmed.extend(&other.confirmed);
            normalize(&mut self.confirmed);
            self.confirmed.truncate(CONFIRMED_MAX);
        }
        self.missing.extend(&other.missing);
        self.is_outdated |= other.is_outdated;
    }

    pub(super) fn write(&self, out: &mut Writer) {
        out.number(u64::from(self.is_outdated) | u64::from(self.is_renewed) << 1);
        out.number(self.keyspaces.len() as u64);
        self.keyspaces.iter().for_each(|keyspace| out.number(keyspace.0.into()));
        out.number(self.nodes.len() as u64);
        self.nodes.iter().for_each(|node| out.number(node.0.into()));
        out.number(self.confirmed.len() as u64);
        self.confirmed.iter().for_each(|range| out.number(range.0));
        out.number(self.missing.len() as u64);
        for (keyspace, node) in &self.missing {
            out.number(keyspace.0.into());
            out.number(node.0.into());
        }
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let flags = reader.number()?;
        let keyspaces = list(reader, ITEMS_MAX, keyspace)?;
        let nodes = list(reader, ITEMS_MAX, |reader| reader.node())?;
        let mut confirmed =
            list(reader, CONFIRMED_MAX as u64, |reader| reader.number().map(RangeId))?;
        normalize(&mut confirmed);
        let missing = list(reader, ITEMS_MAX, |reader| Some((keyspace(reader)?, reader.node()?)))?;
        let (is_outdated, is_renewed) = (flags & 1 != 0, flags & 2 != 0);
        Some(Self { keyspaces, nodes, confirmed, missing, is_renewed, is_outdated })
    }
}

fn keyspace(reader: &mut Reader<'_>) -> Option<KeyspaceId> {
    u32::try_from(reader.number()?).ok().map(KeyspaceId)
}

fn list<T, C: FromIterator<T>>(
    reader: &mut Reader<'_>,
    count_max: u64,
    item: impl Fn(&mut Reader<'_>) -> Option<T>,
) -> Option<C> {
    let count = reader.number().filter(|count| *count <= count_max)?;
    (0..count).map(|_| item(reader)).collect()
}
