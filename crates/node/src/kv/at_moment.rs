//! Serves a read that names a moment, on the node that received it. See `docs/internals/moments.md`.
//!
//! ```text
//!   continue or begin a moment ─▶ one part for each range (read/rewind.rs) ─▶ join their moments
//!        ─▶ all parts at the client's time? ─ yes ─▶ result
//!                                           └─ no ─▶ "run again"; a first read repeats here instead
//! ```
//!
//! A strict moment gets each of its times from a [cut](super::read::cut).

mod page;
pub(super) mod single;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use latitude_consensus::Transport;
use latitude_consistency::{Caller, Moment, Route, Token};
use latitude_directory::{KeyspaceRecord, RangeRecord};
use latitude_probe::InjectedBug;
use latitude_rpc::ToWire;
use latitude_rpc::pb::v1;
use latitude_types::{Error, Key, KeyspaceId, Level, RangeId, Reason, RoutingKey, Timestamp};
use prost::Message as _;
use tokio::time::Instant;

use super::deadlines::give_up_at;
use super::get_many::{CONCURRENT_MAX, check_size};
use super::read::ahead::following_ranges;
use super::read::cut::{self, AHEAD_MAX, Reach};
use super::read::page::SHORT_ROWS_MAX;
use super::request::{Operation, Paging, Request};
use super::sessions::admit_session;
use super::{Kv, meters, router};
use crate::host::clock::with_deadline;

/// Serves a command with a moment. Boxed, because it calls the router that calls it.
pub(super) fn read<'a>(
    kv: &'a Kv,
    command: &'a v1::Command,
    request: &'a Request,
    keyspace: &'a KeyspaceRecord,
    started: Instant,
) -> BoxFuture<'a, Result<v1::Reply, Error>> {
    let give_up = give_up_at(&kv.cluster, request.deadline, started);
    Box::pin(async move { Read { kv, command, request, keyspace, give_up }.serve().await })
}

/// The earliest moment for a read that the node [pins](super::read::pins).
pub(super) async fn begin(
    kv: &Kv,
    command: &v1::Command,
    request: &Request,
    keyspace: &KeyspaceRecord,
    give_up: Instant,
) -> Result<Moment, Error> {
    let cluster = kv.cluster.id().ok_or_else(|| kv.cluster.not_joined())?;
    let session = request.session.clone().unwrap_or_else(|| Token::new(cluster));
    Read { kv, command, request, keyspace, give_up }.begin(&session).await
}

/// The result of a read that must run again.
pub(super) fn empty_result(request: &Request) -> v1::reply::Result {
    match request.scan() {
        Some(_) => v1::reply::Result::Scan(v1::ScanResult::default()),
        None => v1::reply::Result::GetMany(v1::GetManyResult::default()),
    }
}

type KeysOfRange = (Arc<RangeRecord>, Vec<Key>);

/// The distinct keys of each range, in order.
pub(super) fn by_range(
    kv: &Kv,
    keyspace: &KeyspaceRecord,
    keys: &[Key],
) -> Result<Vec<KeysOfRange>, Error> {
    let (directory, mut groups) = (kv.cluster.catalog.current(), BTreeMap::new());
    for key in BTreeSet::from_iter(keys) {
        let range = router::find_range(&directory, keyspace, RoutingKey::At(key.as_bytes()))?;
        groups.entry(range.id).or_insert((range, Vec::new())).1.push(key.clone());
    }
    Ok(groups.into_values().collect())
}

struct Read<'a> {
    kv: &'a Kv,
    command: &'a v1::Command,
    request: &'a Request,
    keyspace: &'a KeyspaceRecord,
    give_up: Instant,
}

/// The sum of the replies from the ranges of one read.
struct Parts {
    moment: Moment,
    session: Token,
    receipt: Option<v1::Receipt>,
    /// Whether a range has asked for another run.
    must_run_again: bool,
    /// The last time at which all results hold.
    hold_to: Timestamp,
    /// The ranges with a result. They have folded the local writes that the read must see.
    served: Vec<RangeId>,
    are_exact: bool,
}

impl Parts {
    /// Adds a reply, and returns its result unless it must run again.
    fn add(&mut self, reply: v1::Reply) -> Result<Option<v1::reply::Result>, Error> {
        let (moment, run_again) = (moment_of(&reply)?, runs_again(&reply));
        let closed = reply.receipt.as_ref().map_or(0, |receipt| receipt.closed);
        self.hold_to = self.hold_to.min(moment.time().max(Timestamp(closed)));
        self.must_run_again |= run_again;
        self.are_exact &= reply.moment.is_some_and(|moment| moment.exact);
        self.moment.join(&moment);
        self.session.join(&Token::decode(&reply.token)?)?;
        if let Some(receipt) = reply.receipt {
            self.served.extend((!run_again).then_some(RangeId(receipt.range_id)));
            match &mut self.receipt {
                Some(first) => first.capped.extend(receipt.capped),
                None => self.receipt = Some(receipt),
            }
        }
        Ok(reply.result.filter(|_| !run_again))
    }

    /// Whether all results hold at the time of `moment`.
    fn agree(&self) -> bool {
        let hold = self.moment.time() <= self.hold_to || InjectedBug::MomentUnchecked.is_on();
        hold && !self.must_run_again
    }
}

fn moment_of(reply: &v1::Reply) -> Result<Moment, Error> {
    let ignored = || Error::new(Reason::Internal, "the reply of a replica has no moment");
    Moment::decode(&reply.moment.as_ref().ok_or_else(ignored)?.moment)
}

fn runs_again(reply: &v1::Reply) -> bool {
    reply.moment.as_ref().is_none_or(|moment| moment.run_again)
}

impl Read<'_> {
    async fn serve(&self) -> Result<v1::Reply, Error> {
        let cluster = self.kv.cluster.id().ok_or_else(|| self.kv.cluster.not_joined())?;
        let session = self.request.session.clone().unwrap_or_else(|| Token::new(cluster));
        let Some(sent) = self.request.moment.as_deref() else {
            let (parts, result) = self.until_agreed(self.begin(&session).await?, &session).await?;
            return self.reply(parts, Some(result));
        };
        let continues = self.may_continue(sent, &session);
        let moment = match continues {
            true => sent.clone(),
            false => self.with_cut(self.begin(&session).await?),
        };
        let (mut parts, result) = Box::pin(self.attempt(moment, &session)).await?;
        // The parallel reads of the next run must not each take a cut.
        self.renew_cut(&mut parts.moment).await?;
        let is_same = continues && parts.moment.time() == sent.time();
        self.reply(parts, result.filter(|_| is_same))
    }

    /// Runs a first read until all its ranges agree on a time.
    async fn until_agreed(
        &self,
        moment: Moment,
        session: &Token,
    ) -> Result<(Parts, v1::reply::Result), Error> {
        let mut moment = self.with_cut(moment);
        loop {
            let (parts, result) = Box::pin(self.attempt(moment, session)).await?;
            if let Some(result) = result {
                return Ok((parts, result));
            }
            if Instant::now() >= self.give_up {
                let message = "the deadline passed before the ranges agreed on a moment";
                return Err(Error::new(Reason::DeadlineExceeded, message));
            }
            moment = parts.moment;
            // The next cut follows their folds, so later ones cost no further run.
            if moment.needs_cut() && moment.caller != Caller::Function {
                parts.served.into_iter().for_each(|range| moment.list(range, Timestamp::ZERO));
            }
        }
    }

    /// Makes a new strict moment take a cut before its first read.
    fn with_cut(&self, mut moment: Moment) -> Moment {
        if moment.level() == Level::Strict && cut::is_enabled(self.kv) {
            moment.require_cut();
        }
        moment
    }

    async fn renew_cut(&self, moment: &mut Moment) -> Result<(), Error> {
        if !moment.needs_cut() {
            return Ok(());
        }
        let reach = self.reach(moment.caller)?;
        Box::pin(cut::take(self.kv, moment, &reach, self.give_up)).await
    }

    /// The ranges of this read, as far as they are known in advance.
    fn reach(&self, caller: Caller) -> Result<Reach, Error> {
        let (keyspace, is_single) = (self.keyspace.id, caller != Caller::Function);
        if let Operation::GetMany { keys } = &self.request.operation {
            let needed = self.by_range(keys)?.into_iter().map(|(range, _)| range).collect();
            return Ok(Reach { keyspace, needed, likely: Vec::new(), is_complete: is_single });
        }
        let scan = self.request.scan().expect("only scans and reads of keys have a moment");
        let mut needed = vec![self.range_at(self.request.routing_key())?];
        let mut likely = match is_single || scan.rows_max > SHORT_ROWS_MAX {
            true => following_ranges(self.kv, keyspace, scan, AHEAD_MAX),
            false => Vec::new(),
        };
        let certain = match scan.paging {
            Paging::Snapshot { rows: None } => likely.len(),
            // Only a page that leaves its first range is read at a moment.
            _ => likely.len().min(is_single.into()),
        };
        needed.extend(likely.drain(..certain));
        Ok(Reach { keyspace, needed, likely, is_complete: false })
    }

    /// A recovery may lose rows that the function has read. A new keyspace may replace one that it has read.
    fn may_continue(&self, moment: &Moment, session: &Token) -> bool {
        moment.session().cluster == session.cluster
            && (self.keyspace.id..=self.last_keyspace()).contains(&moment.last_keyspace)
    }

    fn last_keyspace(&self) -> KeyspaceId {
        let directory = self.kv.cluster.catalog.current();
        directory.keyspaces().map(|keyspace| keyspace.id).fold(self.keyspace.id, Ord::max)
    }

    /// Fixes the demands of all reads. Later writes of the session and later expiries could restart the function forever.
    async fn begin(&self, session: &Token) -> Result<Moment, Error> {
        let Self { kv, request, .. } = *self;
        if request.plan.level != Level::Strict {
            return Ok(Moment::sequential(session, self.last_keyspace()));
        }
        if kv.cluster.peers.is_unsynced() {
            let message = "this node's clock differs from those of most nodes, so it cannot choose a moment: try another node";
            return Err(Error::new(Reason::ClockUnsynced, message));
        }
        let mut required = session.clone();
        if request.sees_node_writes() && kv.streams.may_have_own_unfolded() {
            kv.require_own_writes(&mut required, kv.streams.last_own_write());
        }
        let now = with_deadline(self.give_up, kv.host.clock.now()).await?;
        Ok(Moment::strict(&required, self.last_keyspace(), now))
    }

    /// Reads all parts once. There is a result only if they agree on the time.
    async fn attempt(
        &self,
        mut moment: Moment,
        session: &Token,
    ) -> Result<(Parts, Option<v1::reply::Result>), Error> {
        self.renew_cut(&mut moment).await?;
        // Requests for closed timestamps carry this node's clock, which must have passed the moment.
        admit_session(self.kv, moment.session(), self.give_up).await?;
        let mut parts = Parts {
            moment: moment.clone(),
            session: session.clone(),
            receipt: None,
            must_run_again: false,
            hold_to: Timestamp::MAX,
            served: Vec::new(),
            are_exact: true,
        };
        let result = match &self.request.operation {
            Operation::GetMany { keys } => self.get_many(keys, &moment, &mut parts).await?,
            Operation::Scan(scan) if moment.caller != Caller::Function => {
                self.page(scan, &moment, &mut parts).await?
            }
            _ => {
                let range = self.range_at(self.request.routing_key())?;
                parts.add(self.send(&range, self.command.operation.clone(), &moment).await?)?
            }
        };
        Ok((parts, result))
    }

    /// Waits for all ranges even if one disagrees, so that they cost one more run together.
    async fn get_many(
        &self,
        keys: &[Key],
        moment: &Moment,
        parts: &mut Parts,
    ) -> Result<Option<v1::reply::Result>, Error> {
        let (mut queued, mut running) = (self.by_range(keys)?, FuturesUnordered::new());
        let (mut found, mut bytes) = (BTreeMap::new(), 0);
        loop {
            while running.len() < CONCURRENT_MAX
                && let Some((range, asked)) = queued.pop()
            {
                let keys = asked.iter().map(|key| Bytes::copy_from_slice(key.as_bytes())).collect();
                let operation = Some(v1::command::Operation::GetMany(v1::GetMany { keys }));
                running.push(async move { (asked, self.send(&range, operation, moment).await) });
            }
            let Some((mut asked, reply)) = running.next().await else { break };
            let Some(v1::reply::Result::GetMany(many)) = parts.add(reply?)? else { continue };
            bytes += many.encoded_len();
            check_size(bytes)?;
            // After a split, a replica returns only the first keys.
            let rest = asked.split_off(many.results.len().min(asked.len()));
            queued.extend(self.by_range(&rest)?);
            found.extend(asked.into_iter().zip(many.results));
        }
        if !parts.agree() {
            return Ok(None);
        }
        check_size(keys.iter().map(|key| v1::GetResult::encoded_len(&found[key])).sum())?;
        let results = keys.iter().map(|key| found[key].clone()).collect();
        Ok(Some(v1::reply::Result::GetMany(v1::GetManyResult { results })))
    }

    fn by_range(&self, keys: &[Key]) -> Result<Vec<KeysOfRange>, Error> {
        by_range(self.kv, self.keyspace, keys)
    }

    fn range_at(&self, at: RoutingKey<'_>) -> Result<Arc<RangeRecord>, Error> {
        router::find_range(&self.kv.cluster.catalog.current(), self.keyspace, at)
    }

    /// Routes the read of one range to the nearest replica that can serve it.
    async fn send(
        &self,
        range: &RangeRecord,
        operation: Option<v1::command::Operation>,
        moment: &Moment,
    ) -> Result<v1::Reply, Error> {
        let Self { kv, request, keyspace, .. } = *self;
        let command = v1::Command {
            keyspace: keyspace.name.clone(),
            keyspace_id: keyspace.id.0,
            level: request.plan.level.to_wire(),
            receipt: self.command.receipt,
            report_stages: self.command.report_stages,
            request_id: self.command.request_id.clone(),
            traceparent: self.command.traceparent.clone(),
            region: meters::region_of(&kv.host, &request.region, request.no_forward).into(),
            moment: Some(moment.for_range(range.id).encode()?.into()),
            operation,
            ..v1::Command::default()
        };
        let now = Instant::now();
        let mut part = router::parse(&kv.cluster, command.clone(), keyspace, now)?;
        part.deadline = request.deadline;
        // A follower would have to wait for the leader's last entries, which pauses its batching.
        let is_near =
            |leader| !kv.cluster.peers.is_in_other_region(leader) || kv.host.delays_followers();
        let prefers_leader = kv.replicas.get(range.id).is_none()
            || part.scan().is_none() && cut::leader_of(kv, range).is_some_and(is_near);
        if prefers_leader && moment.level() == Level::Strict && moment.caller != Caller::Function {
            part.plan.route = Route::ReadIndex;
        }
        router::route_boxed(kv, &command, &part, keyspace, now).await
    }

    /// Without a result, the client must run its function again.
    fn reply(&self, parts: Parts, result: Option<v1::reply::Result>) -> Result<v1::Reply, Error> {
        let Parts { moment, mut session, receipt, are_exact, .. } = parts;
        let has_cut = moment.cut().is_some();
        assert!(
            has_cut || !moment.listed().is_empty(),
            "parallel reads must not each choose a time"
        );
        self.kv.forget_stable(&mut session);
        let wants_token = receipt.is_some() || self.request.session.is_some();
        Ok(v1::Reply {
            token: if wants_token { session.encode().into() } else { Bytes::new() },
            receipt,
            moment: Some(v1::MomentReply {
                moment: moment.encode()?.into(),
                run_again: result.is_none(),
                // Without a cut, timestamps order the writes of one log in real time, but not those of two.
                exact: result.is_some() && (has_cut || are_exact && moment.listed().len() == 1),
            }),
            result: Some(result.unwrap_or_else(|| empty_result(self.request))),
            ..v1::Reply::default()
        })
    }
}
