//! Reads several keys, which may be in different ranges, on the node that received the request.
//!
//! ```text
//!   read each range: its rows' last change a, and the time c up to which it is complete
//!   T = the largest a ─▶ c ≥ T everywhere? ─ yes ─▶ all rows stand at T
//!                              └─ no ─▶ close T in the other ranges, and apply their changes up to T
//! ```
//!
//! The changes come from the change buffer, so a hot key cannot starve the read. Causal and eventual reads have no
//! common timestamp, and consist of single gets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::{BoxFuture, try_join_all};
use futures::stream::FuturesUnordered;
use latitude_consensus::Transport;
use latitude_consistency::Token;
use latitude_directory::KeyspaceRecord;
use latitude_probe::InjectedBug;
use latitude_range::{Budget, Cause, Change, Since};
use latitude_rpc::ToWire;
use latitude_rpc::pb::v1;
use latitude_types::{
    Error, Key, KeySpan, Kind, Level, NodeId, RangeId, Reason, RoutingKey, Timestamp,
};
use tokio::time::{Instant, sleep, timeout_at};

use super::deadlines::give_up_at;
use super::request::Request;
use super::serve::Answer;
use super::watch::poll::{self, Close, Poll, Polled, Purpose};
use super::{Kv, expiry, quorum, router, values};
use crate::cluster::replica_choice::{Backoff, ReplicaChoice};
use crate::host::frames::gather::NEAR;

/// The size limit of the values of one read.
const BYTES_MAX: usize = 12 << 20;
/// The most ranges or keys that are read at once. It bounds the memory of a read that turns out too large.
pub(super) const CONCURRENT_MAX: usize = 32;
/// The pause after all replicas of a range have failed.
const BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(50),
    longest: Duration::from_millis(50),
    growth_percent: 0,
};
/// How often a causal read repeats its gets to find a closed result.
const CAUSAL_REPEATS_MAX: usize = 3;

/// Serves a request for several keys. Boxed, because it calls the router that calls it.
pub(super) fn read<'a>(
    kv: &'a Kv,
    command: &'a v1::Command,
    request: &'a Request,
    keys: &'a [Key],
    keyspace: &'a KeyspaceRecord,
    started: Instant,
) -> BoxFuture<'a, Result<v1::Reply, Error>> {
    Box::pin(async move {
        let cluster = kv.cluster.id().ok_or_else(|| kv.cluster.not_joined())?;
        let give_up = give_up_at(&kv.cluster, request.deadline, started);
        let read = Read { kv, command, request, keyspace, give_up };
        let mut session = request.session.clone().unwrap_or_else(|| Token::new(cluster));
        let level = request.plan.level;
        let mut receipt = v1::Receipt {
            level_asked: request.level_asked.to_wire(),
            level_given: level.to_wire(),
            node: kv.cluster.node()?.0,
            region: kv.host.config.region.clone(),
            keyspace_id: keyspace.id.0,
            range_id: router::find_range(
                &kv.cluster.catalog.current(),
                keyspace,
                request.routing_key(),
            )?
            .id
            .0,
            ..v1::Receipt::default()
        };
        let results = match level.writes_through_log() {
            true => read.at_one_moment(keys, &mut session, &mut receipt).await?,
            false => read.by_gets(keys, &mut session, &mut receipt).await?,
        };
        if request.receipt == v1::ReceiptDetail::Full {
            receipt.covers_session = level != Level::Eventual;
            receipt.server_us = started.elapsed().as_micros() as u64;
        }
        let wants_receipt = request.receipt != v1::ReceiptDetail::None;
        if !wants_receipt {
            receipt = v1::Receipt { not_closed: receipt.not_closed, ..v1::Receipt::default() };
        }
        kv.forget_stable(&mut session);
        let answer = Answer {
            result: v1::reply::Result::GetMany(v1::GetManyResult { results }),
            receipt,
            session: (wants_receipt || request.session.is_some()).then_some(session),
            extent: None,
            moment: None,
        };
        Ok(answer.into_reply())
    })
}

struct Read<'a> {
    kv: &'a Kv,
    command: &'a v1::Command,
    request: &'a Request,
    keyspace: &'a KeyspaceRecord,
    give_up: Instant,
}

type Pieces = Vec<(KeySpan, Since)>;

/// A round of polls in a read at one moment.
#[derive(Clone, Copy)]
enum Round<'a> {
    /// Reads the rows from replicas that cover this session.
    Rows(&'a Token),
    /// Reads the later changes in the ranges that are behind the moment.
    CatchUp,
}

/// The result of a get. At causal, the other fields identify the writes that it includes.
struct Got {
    result: v1::GetResult,
    changed: u64,
    unfolded: Vec<v1::Unfolded>,
}

impl Got {
    /// Equal results are not enough: the key may have been written and deleted again.
    fn is_unchanged_since(&self, earlier: &Self) -> bool {
        self.changed == earlier.changed
            && self.unfolded == earlier.unfolded
            && self.result.version == earlier.result.version
            && self.result.typed == earlier.result.typed
    }
}

impl Read<'_> {
    async fn at_one_moment(
        &self,
        keys: &[Key],
        session: &mut Token,
        receipt: &mut v1::Receipt,
    ) -> Result<Vec<v1::GetResult>, Error> {
        let (kv, value_type) = (self.kv, self.keyspace.value_type);
        let is_strict = self.request.plan.level == Level::Strict;
        let spans: BTreeSet<_> = keys.iter().map(KeySpan::of_key).collect();
        let (mut required, began) = (session.clone(), kv.host.clock.estimate());
        for span in spans.iter().filter(|_| self.request.sees_node_writes()) {
            let at = RoutingKey::At(span.start());
            if let Some(last) = kv.streams.last_own_unfolded(self.keyspace.id, at, || span.clone())
            {
                kv.require_own_writes(&mut required, last);
            }
        }
        loop {
            if Instant::now() >= self.give_up {
                let message = "the deadline passed before the keys could be read at one moment";
                return Err(Error::new(Reason::DeadlineExceeded, message));
            }
            let Some((moment, rows)) = self.attempt(&spans, &required, session).await? else {
                continue;
            };
            let now = kv.host.clock.estimate();
            let is_due = |row: &&Arc<Change>| row.expires.is_some_and(|expires| expires <= began);
            let due: Vec<_> = rows.values().filter(is_due).cloned().collect();
            if is_strict
                && expiry::applies_to_reads(kv, value_type)
                && !self.are_still_valid(&due, session).await?
            {
                continue;
            }
            if self.request.receipt == v1::ReceiptDetail::Full {
                receipt.as_of = moment.0;
                receipt.staleness_ms = is_strict.then_some(0);
                receipt.set_proof(v1::Proof::ClosedTime);
            }
            let result =
                |key| values::result_of_change(rows.get(key).map(Arc::as_ref), value_type, now);
            let results: Vec<_> = keys.iter().map(result).collect();
            check_size(results.iter().map(prost::Message::encoded_len).sum())?;
            return Ok(results);
        }
    }

    /// Whether registers that are due by this node's clock are not due at their ranges. A strict get removes a due
    /// register, so it proves that only if it returns the same version with the same expiry.
    async fn are_still_valid(
        &self,
        due: &[Arc<Change>],
        session: &mut Token,
    ) -> Result<bool, Error> {
        let keys: Vec<_> = due.iter().map(|row| row.key.clone()).collect();
        let current = self.gets(&keys, session).await?;
        Ok(due.iter().zip(current).all(|(row, Got { result, .. })| {
            let expires_ms = result.expiry.map(|expiry| expiry.at_unix_ms);
            result.version == Some(row.version.to_wire())
                && expires_ms == row.expires.map(Timestamp::unix_ms)
        }))
    }

    /// Returns a moment and the keys that exist then. `None` if a key has changed in a way that the buffer lacks.
    async fn attempt(
        &self,
        spans: &BTreeSet<KeySpan>,
        required: &Token,
        session: &mut Token,
    ) -> Result<Option<(Timestamp, BTreeMap<Key, Arc<Change>>)>, Error> {
        let level = self.request.plan.level;
        let is_fresh = level == Level::Strict || self.request.staleness_max.is_some();
        let pieces = spans.iter().map(|span| (span.clone(), Since::Start)).collect();
        let close = if is_fresh { Close::Now } else { Close::No };
        let parts = self.poll_all(pieces, close, Round::Rows(required)).await?;
        if parts.iter().any(|part| part.has_more) {
            return Err(too_large());
        }
        let changes = parts.iter().flat_map(|part| &part.changes);
        let mut rows: BTreeMap<_, _> =
            changes.map(|row| (row.key.clone(), Arc::clone(row))).collect();
        let last_changes = parts.iter().map(|part| part.last_change.time);
        let moment = last_changes.fold(required.session_ts().time, Timestamp::max);
        let mut behind = Pieces::new();
        for part in &parts {
            part.observe(session, level);
            // A mark proves nothing: a later entry may finish a transaction that takes effect before it.
            let lags = part.closed < moment && !InjectedBug::MomentUnchecked.is_on();
            let marks = part.marks.iter().filter(|_| lags);
            behind.extend(marks.map(|(span, mark)| (span.clone(), Since::After(*mark))));
        }
        behind.sort();
        // This node's clock has passed the moment, and each leader's does so when it receives the request.
        for part in self.poll_all(behind, Close::Now, Round::CatchUp).await? {
            let hides_versions =
                |change: &Arc<Change>| change.cause == Cause::Merged && change.changed > moment;
            if part.has_more
                || part.closed < moment
                || !part.resets.is_empty()
                || part.changes.iter().any(hides_versions)
            {
                return Ok(None);
            }
            part.observe(session, level);
            let changes = part.changes.into_iter().filter(|change| change.changed <= moment);
            rows.extend(changes.map(|change| (change.key.clone(), change)));
        }
        rows.retain(|_, row| row.exists());
        Ok(Some((moment, rows)))
    }

    /// Polls the ranges of sorted pieces, and returns one result for each range.
    async fn poll_all(
        &self,
        mut pieces: Pieces,
        close: Close,
        round: Round<'_>,
    ) -> Result<Vec<Polled>, Error> {
        let (mut queued, mut running) = (Vec::new(), FuturesUnordered::new());
        let directory = self.kv.cluster.catalog.current();
        while let Some((last, _)) = pieces.last() {
            let range =
                router::find_range(&directory, self.keyspace, RoutingKey::At(last.start()))?;
            let first = pieces.partition_point(|(span, _)| span.start() < range.span.start());
            queued.push(pieces.split_off(first));
        }
        let (purpose, token) = match round {
            // One range needs no second round, so it need not record its changes.
            Round::Rows(session) if queued.len() == 1 => (Purpose::Read, Some(session.encode())),
            Round::Rows(session) => (Purpose::Moment, Some(session.encode())),
            Round::CatchUp => (Purpose::Moment, None),
        };
        let (mut parts, mut bytes) = (Vec::new(), 0);
        loop {
            while running.len() < CONCURRENT_MAX
                && let Some(pieces) = queued.pop()
            {
                running.push(self.poll(Poll {
                    keyspace: (self.keyspace.name.clone(), self.keyspace.id),
                    level: self.request.plan.level,
                    pieces,
                    purpose,
                    budget: Budget::About(BYTES_MAX),
                    passes_stuck: false,
                    reports_gaps: false,
                    close,
                    token: token.clone(),
                    is_session_implicit: self.request.session.is_none()
                        && self.request.plan.level == Level::Sequential,
                    clock: Timestamp::ZERO,
                    seen: Default::default(),
                }));
            }
            let Some(result) = running.next().await else { return Ok(parts) };
            let (mut pieces, part) = result?;
            if matches!(round, Round::Rows(_)) {
                bytes += part.changes.iter().map(|change| change.size()).sum::<usize>();
                check_size(bytes)?;
            }
            // The range may have split.
            pieces.retain(|(span, _)| !part.span.contains(span.start()));
            queued.extend((!pieces.is_empty()).then_some(pieces));
            parts.push(part);
        }
    }

    /// Tries the replicas of a poll's first key until one succeeds. Returns the poll's pieces with the result.
    async fn poll(&self, poll: Poll) -> Result<(Pieces, Polled), Error> {
        let cluster = &self.kv.cluster;
        let (mut choice, mut last) = (ReplicaChoice::new(), None);
        let attempts = async {
            loop {
                let at = RoutingKey::At(poll.pieces.first().map_or(&[], |(span, _)| span.start()));
                let range = router::find_range(&cluster.catalog.current(), self.keyspace, at)?;
                let leader = choice.first(&**cluster, self.nearby_leader(range.id));
                let Some(node) = leader.or_else(|| poll::nearest(cluster, &range, &choice)) else {
                    let missing = quorum::missing_by_record(cluster, &range);
                    if let Some(error) = missing.filter(|_| self.request.may_fall_back()) {
                        return Err(error);
                    }
                    cluster.catalog.request_refresh();
                    sleep(choice.end_round(BACKOFF)).await;
                    continue;
                };
                match poll::send(self.kv, node, poll.clone()).await {
                    Ok(polled) => return Ok(polled),
                    Err(error)
                        if error.kind() == Kind::Invalid || error.reason == Reason::NoQuorum =>
                    {
                        return Err(error);
                    }
                    Err(error) => last = Some(error),
                }
                choice.failed(node, Instant::now());
            }
        };
        match timeout_at(self.give_up, attempts).await {
            Ok(polled) => Ok((poll.pieces, polled?)),
            Err(_) => {
                let why = last.map_or("no replica of a key replied".into(), |error| error.message);
                Err(Error::new(Reason::DeadlineExceeded, format!("the deadline passed: {why}")))
            }
        }
    }

    /// The leader of a range, if it is the best replica for a strict read. A follower would have to ask it for a closed
    /// timestamp, which pauses its batching.
    fn nearby_leader(&self, range: RangeId) -> Option<NodeId> {
        let handle =
            self.kv.replicas.get(range).filter(|_| self.request.plan.level == Level::Strict)?;
        let (leader, peers) = (handle.group.leadership().leader?.node, &self.kv.cluster.peers);
        let is_near = peers.state(leader).distance.get().is_some_and(|distance| distance <= NEAR);
        (is_near || !peers.is_in_other_region(leader) || self.kv.host.delays_followers())
            .then_some(leader)
    }

    /// Reads keys with single gets, and at causal repeats them until no key changes.
    ///
    /// A repeat sees all dependencies of the previous results, because it has their session. So those results are
    /// closed if it finds the same. An unchanged session would not prove that: a reply omits the dependencies that
    /// all replicas have by then, and an earlier get may have missed them.
    async fn by_gets(
        &self,
        keys: &[Key],
        session: &mut Token,
        receipt: &mut v1::Receipt,
    ) -> Result<Vec<v1::GetResult>, Error> {
        let mut latest = self.gets(keys, session).await?;
        let mut is_closed = self.request.plan.level != Level::Causal || keys.len() == 1;
        for _ in 0..CAUSAL_REPEATS_MAX {
            if is_closed {
                break;
            }
            let repeated = self.gets(keys, session).await?;
            is_closed =
                repeated.iter().zip(&latest).all(|(got, earlier)| got.is_unchanged_since(earlier));
            latest = repeated;
        }
        receipt.not_closed = !is_closed;
        Ok(latest.into_iter().map(|got| got.result).collect())
    }

    /// Gets each key at the request's level, and adds the replies to the session.
    async fn gets(&self, keys: &[Key], session: &mut Token) -> Result<Vec<Got>, Error> {
        let (mut results, mut bytes, sent) = (Vec::new(), 0, session.clone());
        for keys in keys.chunks(CONCURRENT_MAX) {
            for reply in try_join_all(keys.iter().map(|key| self.get(key, &sent))).await? {
                let Some(v1::reply::Result::Get(result)) = reply.result else {
                    return Err(Error::new(Reason::Internal, "a get has returned another result"));
                };
                session.join(&Token::decode(&reply.token)?)?;
                bytes += prost::Message::encoded_len(&result);
                check_size(bytes)?;
                let v1::Receipt { changed, unfolded, .. } = reply.receipt.unwrap_or_default();
                results.push(Got { result, changed, unfolded });
            }
        }
        Ok(results)
    }

    async fn get(&self, key: &Key, session: &Token) -> Result<v1::Reply, Error> {
        let get = v1::Get { key: Bytes::copy_from_slice(key.as_bytes()) };
        let mut command = v1::Command {
            tag: self.command.tag,
            keyspace: self.keyspace.name.clone(),
            keyspace_id: self.keyspace.id.0,
            level: self.request.plan.level.to_wire(),
            token: session.encode().into(),
            max_staleness_ms: self.command.max_staleness_ms,
            region: self.command.region.clone(),
            operation: Some(v1::command::Operation::Get(get)),
            ..v1::Command::default()
        };
        if self.request.plan.level == Level::Causal {
            command.set_receipt(v1::ReceiptDetail::Full);
        }
        let now = Instant::now();
        let mut request = router::parse(&self.kv.cluster, command.clone(), self.keyspace, now)?;
        request.deadline = self.request.deadline;
        router::route_boxed(self.kv, &command, &request, self.keyspace, now).await
    }
}

pub(super) fn check_size(bytes: usize) -> Result<(), Error> {
    if bytes <= BYTES_MAX { Ok(()) } else { Err(too_large()) }
}

fn too_large() -> Error {
    let message =
        format!("the values have more than {BYTES_MAX} bytes together: read fewer keys at once");
    Error::new(Reason::BatchTooLarge, message)
}
