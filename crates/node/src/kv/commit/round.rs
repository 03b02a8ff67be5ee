//! Sends one step to all ranges of a transaction, and collects their replies.

mod room;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use latitude_consistency::Token;
use latitude_directory::Directory;
use latitude_range::{Abort, Attempt, Outcome, Record, Step, Vote};
use latitude_types::{
    CommitTimestamp, Dependencies, Error, KeySpan, KeyspaceId, OperationId, RangeId, RoutingKey,
    Timestamp,
};
use tokio::time::{Instant, timeout};

use super::decision::{Losses, decide};
use super::delivery::deliver;
use super::early_finish::{self, EarlyFinish, LAST_VOTE_WAIT};
use super::message::{Call, Header, Room, Served, Voted, replica_of};
use super::part::Part;
use super::relay;
use super::request::Commit;
use crate::kv::deadlines::Wait;
use crate::kv::{Kv, quorum};

/// The timeout of a round without a client.
const ROUND: Wait = Wait { fixed: Duration::from_secs(2), round_trips: 8 };

/// The step of a round.
#[derive(Clone, Copy)]
pub(super) enum Phase<'a> {
    Commit(&'a Commit),
    Prepare(&'a Commit, &'a Attempt),
    Ask,
    Finish(Outcome),
    Forget,
}

/// The voters that count towards a quorum.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    Direct,
    WithRelays,
}

/// The parts of a transaction, and their replies so far.
pub(super) struct Round<'a> {
    kv: &'a Kv,
    header: Header,
    /// How many keyspaces of the transaction are dropped. They have no part.
    dropped: u64,
    was_recovered: bool,
    is_read_only: bool,
    replies: BTreeMap<Part, Option<Result<Box<Voted>, Error>>>,
    early_finish: Option<EarlyFinish>,
    /// The bytes that parts may add to a full keyspace.
    granted_bytes: BTreeMap<Part, u32>,
}

impl<'a> Round<'a> {
    /// Divides a transaction among the ranges of a directory.
    pub(super) fn new(
        kv: &'a Kv,
        header: Header,
        attempt: &Attempt,
        directory: &Directory,
        dropped: &BTreeSet<KeyspaceId>,
    ) -> Self {
        let parts = Part::all(attempt, directory).into_iter();
        let parts = parts.filter(|part| !dropped.contains(&part.keyspace));
        // A recovery takes its Unix time as the cluster's incarnation.
        let was_recovered = header.id.birth.unix_ms() / 1000 <= u64::from(kv.cluster.incarnation());
        Self {
            kv,
            was_recovered,
            is_read_only: attempt.reads.is_read_only,
            header,
            dropped: dropped.len() as u64,
            replies: parts.map(|part| (part, None)).collect(),
            early_finish: None,
            granted_bytes: BTreeMap::new(),
        }
    }

    /// Continues the transaction of a record. That may know of a drop which a recovery has undone.
    pub(super) fn resume(&mut self, record: &Record) {
        self.dropped = self.dropped.max(record.dropped);
        self.was_recovered |= record.attempt.incarnation != self.kv.cluster.incarnation();
    }

    /// Takes the dependencies of the votes from a decision, in place of their replies.
    pub(super) fn depend_on(&mut self, deps: Dependencies) {
        self.header.deps = deps;
    }

    pub(super) fn id(&self) -> OperationId {
        self.header.id
    }

    pub(super) fn fingerprint(&self) -> Option<u64> {
        self.header.fingerprint
    }

    /// The deadline of a round that begins now and has no client.
    pub(super) fn deadline(&self) -> Instant {
        ROUND.deadline(&self.kv.cluster.peers)
    }

    /// Sends a step to each part that has no vote. Returns when all have replied or failed, or `is_enough` holds.
    pub(super) async fn run(
        &mut self,
        phase: Phase<'_>,
        until: Instant,
        is_enough: fn(&Round<'_>) -> bool,
    ) {
        let mut unsent = Vec::new();
        for (part, reply) in &mut self.replies {
            if !matches!(reply, Some(Ok(_))) {
                *reply = None;
                unsent.push(part.clone());
            }
        }
        let mut running = FuturesUnordered::new();
        while !is_enough(self) {
            running.extend(unsent.drain(..).map(|part| self.send(phase, part, until)));
            let next = if let Some(highest) = self.vote_for_early_finish(phase) {
                let Ok(next) = timeout(LAST_VOTE_WAIT, running.next()).await else {
                    self.send_early_finish(highest, until);
                    continue;
                };
                next
            } else {
                running.next().await
            };
            let Some((part, result)) = next else { return };
            match result {
                // A merge has made it a piece of another part.
                _ if !self.replies.contains_key(&part) => {}
                Ok(Served::Merged(span)) => unsent = vec![self.join_parts(part.keyspace, &span)],
                Ok(Served::Voted(voted)) => _ = self.replies.insert(part, Some(Ok(voted))),
                Err(error) => _ = self.replies.insert(part, Some(Err(error))),
                Ok(Served::Growth(_)) => unreachable!("no phase is a measurement"),
                Ok(Served::SplitAt(key)) => {
                    self.replies.remove(&part);
                    unsent = part.split_at(&key).into();
                    self.replies.extend(unsent.iter().map(|half| (half.clone(), None)));
                }
            }
        }
    }

    /// Replaces the parts with keys in a merged range that the directory lacks by one, because a range votes once.
    fn join_parts(&mut self, keyspace: KeyspaceId, range: &KeySpan) -> Part {
        let pieces: Vec<_> = self
            .replies
            .extract_if(.., |part, _| part.overlaps(keyspace, range))
            .map(|(part, _)| part)
            .collect();
        let granted = pieces
            .iter()
            .filter_map(|part| self.granted_bytes.remove(part))
            .reduce(u32::saturating_add);
        let joined = Part::join(keyspace, pieces);
        self.granted_bytes.extend(granted.map(|bytes| (joined.clone(), bytes)));
        self.replies.insert(joined.clone(), None);
        joined
    }

    /// Sends the outcome of the votes to all parts that need it.
    pub(super) async fn finish(&mut self, outcome: Outcome, until: Instant) {
        if let Outcome::Committed(version) = outcome {
            (self.header.clock, self.header.deps) = (version.time, self.deps());
        } else {
            self.header.ack_replicas = 0;
        }
        for reply in self.replies.values_mut() {
            if !matches!(reply, Some(Ok(voted)) if matches!(voted.vote, Vote::Decided(Outcome::Aborted(_))))
            {
                *reply = None;
            }
        }
        self.run(Phase::Finish(outcome), until, |_| false).await;
    }

    /// Deletes the records after a commit. Until all parts have finished, they are its only lasting proof.
    pub(super) async fn forget(&mut self) {
        if self.votes().iter().all(|vote| matches!(vote, Some(Vote::Decided(_)))) {
            self.header.deps = Dependencies::default();
            self.replies.values_mut().for_each(|reply| *reply = None);
            self.run(Phase::Forget, self.deadline(), |_| false).await;
        }
    }

    /// The outcome that the votes prove, if any.
    pub(super) fn outcome(&self) -> Option<Outcome> {
        decide(
            &self.votes(),
            Losses { has_dropped_keyspace: self.dropped > 0, was_recovered: self.was_recovered },
        )
    }

    /// The outcome to send once the wait for votes has ended.
    ///
    /// Without writes, an abort needs no stored no. Its ranges may then end differently, but no row shows that, and the
    /// client has a success only if none has aborted.
    pub(super) fn final_outcome(&self) -> Option<Outcome> {
        self.outcome().or(self.is_read_only.then_some(Outcome::Aborted(Abort::Asked)))
    }

    /// Whether a range has unlocked the keys of a read-only transaction without its commit.
    pub(super) fn was_released(&self) -> bool {
        let released = Some(Vote::Decided(Outcome::Aborted(Abort::Asked)));
        self.is_read_only && self.votes().contains(&released)
    }

    /// The vote of each part. `None`: it has not replied.
    pub(super) fn votes(&self) -> Vec<Option<Vote>> {
        self.replies.values().map(|reply| Some(reply.as_ref()?.as_ref().ok()?.vote)).collect()
    }

    pub(super) fn has_one_part(&self) -> bool {
        self.replies.len() == 1
    }

    /// The parts that have replied.
    pub(super) fn voted(&self) -> impl Iterator<Item = (&Part, &Voted)> {
        self.replies
            .iter()
            .filter_map(|(part, reply)| Some((part, reply.as_ref()?.as_deref().ok()?)))
    }

    /// The keyspaces in which no part has replied.
    pub(super) fn silent_keyspaces(&self) -> BTreeSet<KeyspaceId> {
        let mut silent: BTreeSet<_> = self.replies.keys().map(|part| part.keyspace).collect();
        for (part, _) in self.voted() {
            silent.remove(&part.keyspace);
        }
        silent
    }

    /// The dependencies of all votes.
    pub(super) fn deps(&self) -> Dependencies {
        let mut deps = self.header.deps.clone();
        self.voted().for_each(|(_, voted)| deps.join(&voted.deps));
        deps
    }

    /// The same, with the entries that have returned those votes.
    pub(super) fn deps_with_entries(&self) -> Dependencies {
        let mut deps = self.deps();
        self.voted().for_each(|(_, it)| deps.add_log(it.range, it.epoch, it.commit_ts));
        deps
    }

    /// The error of some part.
    pub(super) fn error(&self) -> Option<Error> {
        self.replies.values().find_map(|reply| reply.as_ref()?.as_ref().err().cloned())
    }

    /// The ranges that have failed, with their errors.
    pub(super) fn failures(&self) -> BTreeMap<RangeId, String> {
        let directory = self.kv.cluster.catalog.current();
        let failures = self.replies.iter().filter_map(|(part, reply)| {
            let error = reply.as_ref()?.as_ref().err()?;
            Some((directory.range_of(part.keyspace, &part.keys[0])?.id, error.to_string()))
        });
        failures.collect()
    }

    /// Fails the parts whose ranges are known to have no quorum. Returns the error of one.
    pub(super) fn check_quorums(&mut self, reach: Reach) -> Result<(), Error> {
        let (cluster, directory) = (&self.kv.cluster, self.kv.cluster.catalog.current());
        for (Part { keyspace, keys, .. }, reply) in &mut self.replies {
            let range = directory.range_of(*keyspace, &keys[0]);
            let missing = match replica_of(self.kv, *keyspace, &keys[0]) {
                Some(handle) => quorum::missing(cluster, &handle),
                None => range.and_then(|range| quorum::missing_by_record(cluster, range)),
            };
            let is_behind_cut = reach == Reach::WithRelays
                && range.is_some_and(|range| relay::completes_majority(self.kv, range));
            *reply = missing.filter(|_| !is_behind_cut).map(Err);
        }
        self.error().map_or(Ok(()), Err)
    }

    /// The highest vote so far, if the last part may get an early Finish. An attempt sends at most one.
    fn vote_for_early_finish(&self, phase: Phase<'_>) -> Option<CommitTimestamp> {
        let may_send = matches!(phase, Phase::Prepare(..))
            && !self.is_read_only
            && self.early_finish.is_none()
            && early_finish::is_enabled(self.kv);
        may_send.then(|| early_finish::highest_of_others(&self.votes()))?
    }

    fn send_early_finish(&mut self, highest: CommitTimestamp, until: Instant) {
        assert_eq!(self.dropped, 0, "the vote of a dropped keyspace would be missing too");
        let last = self.replies.iter().find(|(_, reply)| !matches!(reply, Some(Ok(_))));
        let part = last.expect("one part has no vote").0.clone();
        let Part { keyspace, keys, spans } = part.clone();
        let directory = self.kv.cluster.catalog.current();
        let floor_id =
            directory.range_of(keyspace, &keys[0]).and_then(|range| directory.floor_id(range.id));
        let call = Call {
            header: Header { clock: highest.time.next(), deps: self.deps(), ..self.header.clone() },
            keyspace,
            step: Step::EarlyFinish { keys, spans, dropped: self.dropped, highest, floor_id },
            token: None,
            timeout: Duration::ZERO,
            room: Room::Own,
            checks_reads: false,
        };
        self.early_finish = Some(EarlyFinish::send(self.kv, part, call, until));
    }

    fn send(
        &mut self,
        phase: Phase<'_>,
        part: Part,
        until: Instant,
    ) -> BoxFuture<'a, (Part, Result<Served, Error>)> {
        let (Part { keyspace, keys, spans }, dropped) = (part.clone(), self.dropped);
        let (step, session) = match phase {
            Phase::Commit(commit) => {
                assert!(self.has_one_part(), "only one range can commit without locks");
                (Step::Commit(commit.whole()), self.session(commit, &part))
            }
            Phase::Prepare(commit, attempt) => (
                Step::Prepare(Box::new(commit.prepare(&part, attempt))),
                self.session(commit, &part),
            ),
            Phase::Ask => (Step::Ask { keys, spans, dropped }, None),
            Phase::Finish(outcome) => (Step::Finish { keys, spans, dropped, outcome }, None),
            Phase::Forget => (Step::Forget { keys, spans }, None),
        };
        let call = Call {
            header: self.header.clone(),
            keyspace,
            step,
            token: session,
            timeout: Duration::ZERO,
            room: match (phase, self.granted_bytes.get(&part)) {
                (Phase::Prepare(..), Some(bytes)) => Room::Granted(*bytes),
                _ => Room::Own,
            },
            checks_reads: match phase {
                Phase::Commit(commit) | Phase::Prepare(commit, _) => {
                    commit.request.checks_reads && self.kv.has_new_tokens()
                }
                Phase::Ask | Phase::Finish(_) | Phase::Forget => false,
            },
        };
        let delivered = deliver(self.kv, call, part.keys[0].clone(), until);
        let commits = matches!(phase, Phase::Finish(Outcome::Committed(_)));
        let Some(early) = self.early_finish.take_if(|early| commits && early.part == part) else {
            return Box::pin(async move { (part, delivered.await) });
        };
        // Both steps return the same outcome, and the early one may be lost or unused.
        Box::pin(async move {
            tokio::select! {
                biased;
                Ok(voted) = early.reply => (part, Ok(Served::Voted(voted))),
                served = delivered => (part, served),
            }
        })
    }

    /// The encoded session for a part, which also requires the local writes that this node has acknowledged.
    fn session(&self, commit: &Commit, part: &Part) -> Option<Vec<u8>> {
        let Some(last) = self.last_own_write(commit, part) else {
            return commit.request.session.as_ref().map(Token::encode);
        };
        let mut session =
            commit.request.session.clone().or_else(|| self.kv.cluster.id().map(Token::new))?;
        self.kv.require_own_writes(&mut session, last);
        Some(session.encode())
    }

    /// The last unfolded write of this node that a part must see.
    fn last_own_write(&self, commit: &Commit, part: &Part) -> Option<Timestamp> {
        let streams = Some(&self.kv.streams).filter(|streams| streams.may_have_deltas())?;
        let in_keyspace = commit.keys_with_node_writes().filter(|(of, _)| *of == part.keyspace);
        let last_of = |(_, keys): (KeyspaceId, KeySpan)| {
            // The keys of a part include the first one of each of its spans.
            let first = part.keys.partition_point(|key| key.as_bytes() < keys.start());
            let first = part.keys.get(first).filter(|key| keys.contains(key.as_bytes()));
            let in_span = || part.spans.iter().find_map(|span| span.intersection(&keys));
            let start = first.map(KeySpan::of_key).or_else(in_span)?;
            streams.last_own_unfolded(part.keyspace, RoutingKey::At(start.start()), || keys)
        };
        in_keyspace.filter_map(last_of).max()
    }
}
