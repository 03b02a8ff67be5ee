//! Serves a read that names a moment, on the node that received it. See `docs/internals/moments.md`.
//!
//! ```text
//!   continue or begin a moment ─▶ one part for each range (read/rewind.rs) ─▶ join their moments
//!        ─▶ all parts at the client's time? ─ yes ─▶ result
//!                                           └─ no ─▶ "run again"; a first read repeats here instead
//! ```

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use latitude_consistency::{Moment, Token};
use latitude_directory::KeyspaceRecord;
use latitude_rpc::ToWire;
use latitude_rpc::pb::v1;
use latitude_types::{Error, Key, KeyspaceId, Level, Reason, RoutingKey};
use prost::Message as _;
use tokio::time::Instant;

use super::deadlines::give_up_at;
use super::get_many::{CONCURRENT_MAX, check_size};
use super::request::{Operation, Request};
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

/// The result of a read that must run again.
pub(super) fn empty_result(request: &Request) -> v1::reply::Result {
    match request.scan() {
        Some(_) => v1::reply::Result::Scan(v1::ScanResult::default()),
        None => v1::reply::Result::GetMany(v1::GetManyResult::default()),
    }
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
    count: usize,
    /// Whether all results are at the time of `moment`.
    agree: bool,
    are_exact: bool,
}

impl Parts {
    /// Adds a reply, and returns its result unless it must run again.
    fn add(&mut self, reply: v1::Reply) -> Result<Option<v1::reply::Result>, Error> {
        let ignored = || Error::new(Reason::Internal, "the reply of a replica has no moment");
        let v1::MomentReply { moment, run_again, exact } = reply.moment.ok_or_else(ignored)?;
        let moment = Moment::decode(&moment)?;
        self.agree &= !run_again && (self.count == 0 || moment.time() == self.moment.time());
        self.are_exact &= exact;
        self.count += 1;
        self.moment.join(&moment);
        self.session.join(&Token::decode(&reply.token)?)?;
        self.receipt = self.receipt.take().or(reply.receipt);
        Ok(reply.result.filter(|_| !run_again))
    }
}

impl Read<'_> {
    async fn serve(&self) -> Result<v1::Reply, Error> {
        let cluster = self.kv.cluster.id().ok_or_else(|| self.kv.cluster.not_joined())?;
        let session = self.request.session.clone().unwrap_or_else(|| Token::new(cluster));
        let sent = self.request.moment.as_deref();
        let continued = sent.filter(|moment| self.may_continue(moment, &session));
        let mut moment = match continued {
            Some(moment) => moment.clone(),
            None => self.begin(&session).await?,
        };
        loop {
            // Requests for closed timestamps carry this node's clock, which must have passed the moment.
            admit_session(self.kv, moment.session(), self.give_up).await?;
            let (parts, result) = Box::pin(self.attempt(moment, &session)).await?;
            if let Some(sent) = sent {
                let is_same = continued.is_some() && parts.moment.time() == sent.time();
                return self.reply(parts, result.filter(|_| is_same));
            }
            if result.is_some() {
                return self.reply(parts, result);
            }
            if Instant::now() >= self.give_up {
                let message = "the deadline passed before the ranges agreed on a moment";
                return Err(Error::new(Reason::DeadlineExceeded, message));
            }
            moment = parts.moment;
        }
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
        let mut parts = Parts {
            moment: moment.clone(),
            session: session.clone(),
            receipt: None,
            count: 0,
            agree: true,
            are_exact: true,
        };
        moment.is_for_one_range = true;
        let moment = Bytes::from(moment.encode()?);
        let result = match &self.request.operation {
            Operation::GetMany { keys } => self.get_many(keys, &moment, &mut parts).await?,
            _ => parts.add(self.send(self.command.operation.clone(), &moment).await?)?,
        };
        Ok((parts, result))
    }

    /// Waits for all ranges even if one disagrees, so that they cost one more run together.
    async fn get_many(
        &self,
        keys: &[Key],
        moment: &Bytes,
        parts: &mut Parts,
    ) -> Result<Option<v1::reply::Result>, Error> {
        let (mut queued, mut running) = (self.by_range(keys)?, FuturesUnordered::new());
        let (mut found, mut bytes) = (BTreeMap::new(), 0);
        loop {
            while running.len() < CONCURRENT_MAX
                && let Some(asked) = queued.pop()
            {
                let keys = asked.iter().map(|key| Bytes::copy_from_slice(key.as_bytes())).collect();
                let operation = Some(v1::command::Operation::GetMany(v1::GetMany { keys }));
                running.push(async move { (asked, self.send(operation, moment).await) });
            }
            let Some((mut asked, reply)) = running.next().await else { break };
            let Some(v1::reply::Result::GetMany(many)) = parts.add(reply?)? else { continue };
            bytes += many.encoded_len();
            check_size(bytes)?;
            // After a split, a replica returns only the first keys.
            let rest = asked.split_off(many.results.len().min(asked.len()));
            queued.extend((!rest.is_empty()).then_some(rest));
            found.extend(asked.into_iter().zip(many.results));
        }
        if !parts.agree {
            return Ok(None);
        }
        check_size(keys.iter().map(|key| v1::GetResult::encoded_len(&found[key])).sum())?;
        let results = keys.iter().map(|key| found[key].clone()).collect();
        Ok(Some(v1::reply::Result::GetMany(v1::GetManyResult { results })))
    }

    /// The distinct keys of each range, in order.
    fn by_range(&self, keys: &[Key]) -> Result<Vec<Vec<Key>>, Error> {
        let directory = self.kv.cluster.catalog.current();
        let mut groups: BTreeMap<_, Vec<Key>> = BTreeMap::new();
        for key in BTreeSet::from_iter(keys) {
            let range =
                router::find_range(&directory, self.keyspace, RoutingKey::At(key.as_bytes()))?;
            groups.entry(range.id).or_default().push(key.clone());
        }
        Ok(groups.into_values().collect())
    }

    /// Routes the read of one range to the nearest replica that can serve it.
    async fn send(
        &self,
        operation: Option<v1::command::Operation>,
        moment: &Bytes,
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
            moment: Some(moment.clone()),
            operation,
            ..v1::Command::default()
        };
        let now = Instant::now();
        let mut part = router::parse(&kv.cluster, command.clone(), keyspace, now)?;
        part.deadline = request.deadline;
        router::route_boxed(kv, &command, &part, keyspace, now).await
    }

    /// Without a result, the client must run its function again.
    fn reply(&self, parts: Parts, result: Option<v1::reply::Result>) -> Result<v1::Reply, Error> {
        let Parts { moment, mut session, receipt, are_exact, .. } = parts;
        assert!(!moment.listed().is_empty(), "parallel reads must not each choose a time");
        self.kv.forget_stable(&mut session);
        let wants_token = receipt.is_some() || self.request.session.is_some();
        Ok(v1::Reply {
            token: if wants_token { session.encode().into() } else { Bytes::new() },
            receipt,
            moment: Some(v1::MomentReply {
                moment: moment.encode()?.into(),
                run_again: result.is_none(),
                // Timestamps order the writes of one log in real time, but not those of two.
                exact: result.is_some() && are_exact && moment.listed().len() == 1,
            }),
            result: Some(result.unwrap_or_else(|| empty_result(self.request))),
            ..v1::Reply::default()
        })
    }
}
