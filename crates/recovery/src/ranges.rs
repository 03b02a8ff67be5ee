//! Covers each keyspace with ranges, from the newest copies of its keys that survive.

use std::collections::{BTreeMap, BTreeSet};

use latitude_directory::{Change, RangeRecord};
use latitude_range::{OriginState, RangeMeta};
use latitude_types::{
    Epoch, Generation, KeySpan, KeyspaceId, NodeId, RangeId, ReplicaId, Timestamp,
};

use crate::plan::{Restart, Source};
use crate::survey::{EntryId, Members, Replica, Survey};

/// Added to the epoch of a range that may have lost splits. Clients ignore a route below the epoch in their cache.
const LOST_SPLITS_MAX: u32 = 1_000;
/// New replicas have at least this generation. Lower ones create their own data, at a birth or a split.
const FIRST_COPIED: Generation = Generation(3);

/// A range of the recovered cluster.
pub(crate) struct Recovered {
    pub(crate) record: RangeRecord,
    /// `None` if the range is kept.
    pub(crate) restart: Option<Restart>,
    /// The time up to which it has every log write. `None` if it loses none.
    pub(crate) complete_to: Option<Timestamp>,
}

/// The surviving replicas of one range.
pub(crate) struct Survivors<'a> {
    replicas: Vec<&'a Replica>,
    /// The replicas that have all entries that they acknowledged.
    reliable: BTreeSet<ReplicaId>,
}

/// A copy of some keys in a store.
#[derive(Clone, Copy)]
struct Copy<'a> {
    node: NodeId,
    source: Source,
    meta: &'a RangeMeta,
    members: Option<&'a Members>,
    complete_to: Timestamp,
    /// No log write to these keys is lost.
    is_complete: bool,
}

/// The replicas and gaps of all surviving stores.
pub(crate) struct Stores<'a> {
    surveys: &'a [Survey],
    pub(crate) ranges: BTreeMap<RangeId, Survivors<'a>>,
}

impl<'a> Survivors<'a> {
    /// The replica with the latest log, among those that have everything that any survivor has applied. The applied
    /// index alone would lose acknowledged writes: a follower learns of a commit late, and its base is not synced.
    fn latest(&self) -> &'a Replica {
        let applied = self.replicas.iter().map(|replica| replica.applied);
        let applied = applied.max_by_key(|entry| entry.index).unwrap_or_default();
        let complete = self.replicas.iter().filter(|replica| replica.has_committed(applied));
        let latest = complete.max_by_key(|replica| (replica.last(), replica.applied));
        latest.expect("the replica that has applied the most qualifies")
    }

    /// The time of the last entry that is known to be committed. The rest of a log may be from a deposed leader.
    fn committed_to(&self) -> Timestamp {
        let times = self.replicas.iter().map(|replica| replica.base.last_commit_ts.time);
        times.max().unwrap_or_default()
    }

    /// An index up to which the latest log has every committed entry.
    pub(crate) fn complete_to_index(&self) -> u64 {
        let applied = self.replicas.iter().map(|replica| replica.applied.index).max();
        if self.has_quorum() { self.latest().last().index } else { applied.unwrap_or_default() }
    }

    /// Whether every committed entry has a reliable copy, so that the latest log has them all.
    fn has_quorum(&self) -> bool {
        let is_majority =
            |set: &BTreeSet<_>| set.intersection(&self.reliable).count() * 2 > set.len();
        let voters = &self.latest().members.voters;
        !voters.is_empty() && voters.iter().all(is_majority)
    }

    /// Whether the range needs no restart: it has a quorum, and no split, merge or move is in progress.
    fn is_undisturbed(&self, record: &RangeRecord, is_alive: impl Fn(NodeId) -> bool) -> bool {
        let members = Members {
            voters: vec![record.voters.iter().copied().collect()],
            learners: record.learners.iter().copied().collect(),
        };
        let epoch = self.latest().replayed.epoch;
        let is_settled = |id: ReplicaId| {
            let replica = self.replicas.iter().find(|replica| replica.id == id);
            self.reliable.contains(&id)
                && replica.is_some_and(|of| of.members == members && of.base.epoch == epoch)
        };
        record.next().is_none()
            && record.leaving().is_empty()
            && record.merging().is_none()
            && self.latest().replayed.freeze().is_none()
            && self.latest().members == members
            && self.has_quorum()
            && members.iter().filter(|member| is_alive(member.node)).all(is_settled)
    }

    fn latest_copy(&self) -> Copy<'a> {
        let latest = self.latest();
        Copy {
            node: latest.id.node,
            source: Source::Log(latest.base.id),
            meta: &latest.replayed,
            members: Some(&latest.members),
            complete_to: self.committed_to(),
            is_complete: self.has_quorum(),
        }
    }

    fn copies(&self) -> impl Iterator<Item = Copy<'a>> {
        let (latest, copy) = (self.latest(), self.latest_copy());
        let others = self.replicas.iter().filter(move |other| other.id != latest.id);
        let bases = others.map(|other| Copy {
            node: other.id.node,
            source: Source::Base(other.base.id),
            meta: &other.base,
            members: Some(&other.members),
            complete_to: other.base.last_commit_ts.time,
            is_complete: false,
        });
        // A child has committed nothing if a quorum of its parent has not applied the split.
        let split_off = latest.split_off.iter().map(move |meta| {
            let is_unborn = self.replicas.iter().all(|of| of.base.span.contains(meta.span.start()));
            Copy { meta, is_complete: copy.is_complete && is_unborn, ..copy }
        });
        bases.chain([copy]).chain(split_off)
    }
}

impl<'a> Stores<'a> {
    pub(crate) fn new(surveys: &'a [Survey]) -> Self {
        let mut ranges = BTreeMap::new();
        for survey in surveys {
            for replica in &survey.replicas {
                let new = || Survivors { replicas: Vec::new(), reliable: BTreeSet::new() };
                let range = ranges.entry(replica.base.id).or_insert_with(new);
                range.replicas.push(replica);
                range
                    .reliable
                    .extend((replica.is_whole && !survey.is_suspect).then_some(replica.id));
            }
        }
        Self { surveys, ranges }
    }

    fn is_alive(&self, node: NodeId) -> bool {
        self.surveys.iter().any(|survey| survey.node.id == node)
    }

    /// Covers a keyspace. `empty` describes a range of it without rows, and `recorded` looks up the directory.
    pub(crate) fn cover<'r>(
        &self,
        empty: &RangeMeta,
        recorded: impl Fn(RangeId) -> Option<&'r RangeRecord>,
        new_id: impl FnMut() -> RangeId,
    ) -> Vec<Recovered> {
        let copies = self.copies(empty.keyspace);
        let (mut recovered, uncovered) = self.recover_survivors(empty.keyspace, &copies, recorded);
        recovered.extend(self.fill(uncovered, &copies, empty, new_id));
        recovered.sort_by(|a, b| a.record.span.cmp(&b.record.span));
        recovered
    }

    /// Recovers the ranges that have a surviving replica. Also returns the spans that they leave uncovered.
    fn recover_survivors<'r>(
        &self,
        keyspace: KeyspaceId,
        copies: &[Copy<'_>],
        recorded: impl Fn(RangeId) -> Option<&'r RangeRecord>,
    ) -> (Vec<Recovered>, Vec<KeySpan>) {
        let mut ranges: Vec<_> = self.of_keyspace(keyspace).collect();
        // A range that begins inside one with a higher epoch has merged into it.
        let all: Vec<_> = ranges.iter().map(|range| &range.latest().replayed).collect();
        ranges.retain(|range| {
            let own = &range.latest().replayed;
            !all.iter()
                .any(|other| other.epoch > own.epoch && other.span.contains(own.span.start()))
        });
        ranges.sort_by_key(|range| range.latest().base.span.start());
        let starts = ranges.iter().skip(1).map(|range| Some(range.latest().base.span.start()));
        let (mut recovered, mut uncovered) = (Vec::new(), Vec::new());
        let mut covered_to = Some(Vec::new());
        for (range, next) in ranges.iter().zip(starts.chain([None])) {
            // Any other range that begins inside another one was split off from it, and so has the newer rows.
            let whole = &range.latest().replayed.span;
            let span = KeySpan::new(whole.start(), next).and_then(|own| own.intersection(whole));
            let Some(span) = span else { continue };
            // An unfinished recovery leaves gaps that are newer than the replicas of a store that it has not reached.
            let is_newer = |copy: &Copy<'_>| {
                copy.source == Source::Gap
                    && copy.meta.span.intersection(&span).is_some()
                    && copy.meta.last_commit_ts > range.latest().replayed.last_commit_ts
            };
            if copies.iter().any(is_newer) {
                continue;
            }
            uncovered.extend(covered_to.and_then(|end| KeySpan::new(&end, Some(span.start()))));
            covered_to = span.end().map(<[u8]>::to_vec);
            recovered.push(self.recover(range, span, recorded(range.latest().base.id)));
        }
        uncovered.extend(covered_to.and_then(|end| KeySpan::new(&end, None)));
        (recovered, uncovered)
    }

    /// Makes new ranges for uncovered keys, from their newest copies. Keys without a copy become empty.
    fn fill(
        &self,
        mut uncovered: Vec<KeySpan>,
        copies: &[Copy<'_>],
        empty: &RangeMeta,
        mut new_id: impl FnMut() -> RangeId,
    ) -> Vec<Recovered> {
        let nothing = Copy {
            node: self.surveys[0].node.id,
            source: Source::Empty,
            meta: empty,
            members: None,
            complete_to: Timestamp::ZERO,
            is_complete: false,
        };
        let mut recovered = Vec::new();
        while let Some(keys) = uncovered.pop() {
            let overlapping =
                copies.iter().filter_map(|copy| Some((copy, copy.meta.span.intersection(&keys)?)));
            let newest =
                overlapping.max_by_key(|(copy, _)| (copy.complete_to, copy.meta.last_commit_ts));
            let (copy, span) = newest.unwrap_or((&nothing, keys.clone()));
            uncovered.extend(keys.without(&span));
            let meta = RangeMeta { id: new_id(), span, ..copy.meta.clone() };
            let leader = ReplicaId { node: copy.node, generation: FIRST_COPIED };
            let at = EntryId { term: 1, leader, index: 1 };
            recovered.push(self.restart(*copy, meta, at, FIRST_COPIED));
        }
        recovered
    }

    fn of_keyspace(&self, keyspace: KeyspaceId) -> impl Iterator<Item = &Survivors<'a>> {
        self.ranges.values().filter(move |range| range.replicas[0].base.keyspace == keyspace)
    }

    fn copies(&self, keyspace: KeyspaceId) -> Vec<Copy<'a>> {
        let gaps = self.surveys.iter().flat_map(|survey| {
            survey.gaps.iter().filter(|gap| gap.keyspace == keyspace).map(|meta| Copy {
                node: survey.node.id,
                source: Source::Gap,
                meta,
                members: None,
                complete_to: meta.last_commit_ts.time,
                is_complete: false,
            })
        });
        gaps.chain(self.of_keyspace(keyspace).flat_map(Survivors::copies)).collect()
    }

    /// Keeps a range, or restarts it from its latest replica.
    fn recover(
        &self,
        range: &Survivors<'_>,
        span: KeySpan,
        record: Option<&RangeRecord>,
    ) -> Recovered {
        let latest = range.latest();
        let meta = RangeMeta { span, ..latest.replayed.clone() };
        // The directory is edited in a base, so the meta range always restarts.
        if let Some(record) = record.filter(|record| record.id != RangeId::META)
            && meta.span == latest.replayed.span
            && range.is_undisturbed(record, |node| self.is_alive(node))
        {
            let record = RangeRecord { span: meta.span, epoch: meta.epoch, ..record.clone() };
            return Recovered { record, restart: None, complete_to: None };
        }
        let all = || range.replicas.iter();
        let term = all().map(|of| of.term.max(of.last().term)).max().unwrap_or_default() + 1;
        let index = all().map(|of| of.last().index).max().unwrap_or_default() + 1;
        let used = all().flat_map(|of| of.members.iter().chain([of.id]));
        let unused = used.map(|id| Generation(id.generation.0 + 1));
        let generation =
            unused.chain(record.map(RangeRecord::next_generation)).fold(FIRST_COPIED, Ord::max);
        let at = EntryId { term, leader: latest.id, index };
        self.restart(range.latest_copy(), meta, at, generation)
    }

    /// Makes the replica `at.leader` the only voter. The other members get a new `generation`, so their old replicas
    /// never run again, and cannot elect a leader under an old configuration.
    fn restart(
        &self,
        copy: Copy<'_>,
        mut meta: RangeMeta,
        at: EntryId,
        generation: Generation,
    ) -> Recovered {
        let is_same_range = copy.source == Source::Log(meta.id);
        if !(copy.is_complete && is_same_range) && meta.id != RangeId::META {
            meta.epoch = Epoch(meta.epoch.0.saturating_add(LOST_SPLITS_MAX));
            // A store may have local writes of an origin whose admission is lost, so that no leader would fold them.
            // It drops them if the range is newer than that admission.
            let admissions = self.surveys.iter().map(|survey| survey.admitted);
            meta.last_commit_ts = admissions.fold(meta.last_commit_ts, Ord::max);
        }
        // No merged range survives for these keys, so their merge is void.
        meta.merging = None;
        // Entries may be lost, so its next leader begins a new source of kept changes.
        meta.rules.keeps_changes = false;
        // A survivor that was leaving may stay after all, and must then accept local writes.
        meta.origins.retain(|origin| origin.state < OriginState::Sealed);
        for origin in meta.origins.iter_mut().filter(|origin| self.is_alive(origin.node)) {
            origin.state = OriginState::Active;
        }
        let has_voted = |replica: &ReplicaId| {
            let mut voters = copy.members.into_iter().flat_map(|of| of.voters.iter().flatten());
            voters.any(|voter| voter.node == replica.node)
        };
        // Without origins the leader cannot tell that a learner is empty. The rebalancer adds such learners again.
        let members = copy.members.into_iter().flat_map(Members::iter);
        let members = members.filter(|of| !meta.log_only || has_voted(of)).map(|of| of.node);
        // Every origin stays a member. Survivors then keep their unfolded writes, and the leader seals the lost nodes.
        let origins = meta.origins.iter().map(|origin| origin.node);
        let others: BTreeSet<_> =
            members.filter(|node| self.is_alive(*node)).chain(origins).collect();
        let others = others.into_iter().filter(|node| *node != at.leader.node);
        let others: Vec<_> = others.map(|node| ReplicaId { node, generation }).collect();

        // The record gives the surviving voters their votes back, once they have caught up.
        let surviving = others.iter().copied().filter(|other| self.is_alive(other.node));
        let (voters, learners): (Vec<_>, _) = surviving.partition(has_voted);
        let record = RangeRecord {
            id: meta.id,
            epoch: meta.epoch,
            keyspace: meta.keyspace,
            span: meta.span.clone(),
            voters: [vec![at.leader], voters].concat(),
            learners,
            value_type: meta.value_type,
            value_len_max: meta.value_len_max,
            log_only: meta.log_only,
            change: Change::default(),
        };
        Recovered {
            record: record.with_used(generation),
            restart: Some(Restart { source: copy.source, meta, at, learners: others }),
            complete_to: (!copy.is_complete).then_some(copy.complete_to),
        }
    }
}
