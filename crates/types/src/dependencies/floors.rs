//! Floors, which stand for the log dependencies that a set has no room to list.

use crate::{CommitTimestamp, KeyspaceId};

/// The most keyspaces with a floor of their own. Above that, the lowest floor covers all keyspaces.
const KEYSPACES_MAX: usize = 8;

/// Dependencies on all log entries up to a commit timestamp: those of one keyspace, or those of all keyspaces.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Floors {
    common: CommitTimestamp,
    /// Sorted by keyspace. All are above `common`.
    by_keyspace: Vec<(KeyspaceId, CommitTimestamp)>,
}

impl Floors {
    /// Whether no range has a floor.
    pub fn is_empty(&self) -> bool {
        self.common == CommitTimestamp::ZERO && self.by_keyspace.is_empty()
    }

    /// The floor that covers all keyspaces.
    pub fn common(&self) -> CommitTimestamp {
        self.common
    }

    /// The floors above [`Self::common`], sorted by keyspace.
    pub fn by_keyspace(&self) -> &[(KeyspaceId, CommitTimestamp)] {
        &self.by_keyspace
    }

    /// The floor of a keyspace's ranges. No floor covers the meta range, which clients cannot read.
    pub fn of(&self, keyspace: KeyspaceId) -> CommitTimestamp {
        if keyspace == KeyspaceId::META {
            return CommitTimestamp::ZERO;
        }
        let own = self.by_keyspace.iter().find(|(listed, _)| *listed == keyspace);
        own.map_or(self.common, |(_, floor)| *floor)
    }

    /// The highest floor.
    pub fn highest(&self) -> CommitTimestamp {
        self.by_keyspace.iter().map(|(_, floor)| *floor).fold(self.common, CommitTimestamp::max)
    }

    /// Raises the floor of all keyspaces to at least `floor`.
    pub fn raise_common(&mut self, floor: CommitTimestamp) {
        self.common = self.common.max(floor);
        self.by_keyspace.retain(|(_, own)| *own > floor);
    }

    /// Raises the floor of one keyspace to at least `floor`.
    pub fn raise(&mut self, keyspace: KeyspaceId, floor: CommitTimestamp) {
        if floor <= self.common {
            return;
        }
        match self.by_keyspace.binary_search_by_key(&keyspace, |(listed, _)| *listed) {
            Ok(at) => self.by_keyspace[at].1 = self.by_keyspace[at].1.max(floor),
            Err(at) => self.by_keyspace.insert(at, (keyspace, floor)),
        }
        if self.by_keyspace.len() > KEYSPACES_MAX {
            let lowest = self.by_keyspace.iter().map(|(_, own)| *own).fold(floor, Ord::min);
            self.raise_common(lowest);
        }
    }

    /// Takes the maximum with `other` for every keyspace.
    pub fn join(&mut self, other: &Self) {
        self.raise_common(other.common);
        for (keyspace, floor) in &other.by_keyspace {
            self.raise(*keyspace, *floor);
        }
    }

    /// Keeps the common floor, and those floors of keyspaces for which `keep` returns true.
    pub fn retain(&mut self, keep: impl Fn(KeyspaceId, CommitTimestamp) -> bool) {
        self.by_keyspace.retain(|(keyspace, floor)| keep(*keyspace, *floor));
    }

    /// The floors that are above those of `known`.
    pub(super) fn beyond(&self, known: &Self) -> Self {
        let higher =
            self.by_keyspace.iter().filter(|(keyspace, floor)| *floor > known.of(*keyspace));
        let common = if self.common > known.common { self.common } else { CommitTimestamp::ZERO };
        Self { common, by_keyspace: higher.copied().collect() }
    }
}
