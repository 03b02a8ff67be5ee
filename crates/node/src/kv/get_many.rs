//! Reads several keys, which may be in different ranges, on the node that received the request.
//!
//! At strict and sequential, it reads them [at one moment](super::at_moment). Causal and eventual reads have no common
//! timestamp, and consist of single gets.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::future::{BoxFuture, try_join_all};
use latitude_consistency::Token;
use latitude_directory::KeyspaceRecord;
use latitude_rpc::ToWire;
use latitude_rpc::pb::v1;
use latitude_types::{Error, Key, KeySpan, Level, Reason, RoutingKey};
use tokio::time::Instant;

use super::at_moment::single;
use super::deadlines::give_up_at;
use super::read::read_for_first_run;
use super::request::Request;
use super::serve::Answer;
use super::{Kv, router};

/// The size limit of the values of one read.
const BYTES_MAX: usize = 12 << 20;
/// The most ranges or keys that are read at once. It bounds the memory of a read that turns out too large.
pub(super) const CONCURRENT_MAX: usize = 32;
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
        let kv = self.kv;
        let is_strict = self.request.plan.level == Level::Strict;
        let spans: BTreeSet<_> = keys.iter().map(KeySpan::of_key).collect();
        let mut required = session.clone();
        for span in spans.iter().filter(|_| self.request.sees_node_writes()) {
            let at = RoutingKey::At(span.start());
            if let Some(last) = kv.streams.last_own_unfolded(self.keyspace.id, at, || span.clone())
            {
                kv.require_own_writes(&mut required, last);
            }
        }
        let mut request = Box::new(self.request.clone());
        request.session_is_implicit = request.session.is_none() && required != *session;
        request.session = Some(required);
        if self.command.may_be_stale
            && is_strict
            && let Some(results) =
                read_for_first_run(kv, &request, self.keyspace, keys, session).await
        {
            return Ok(results);
        }
        let shown = single::read(kv, self.command, request, self.keyspace, self.give_up).await?;
        session.join(&shown.observed)?;
        if self.request.receipt == v1::ReceiptDetail::Full {
            receipt.as_of = shown.time.0;
            receipt.staleness_ms = is_strict.then_some(0);
            receipt.set_proof(v1::Proof::ClosedTime);
        }
        match shown.result {
            v1::reply::Result::GetMany(many) => Ok(many.results),
            _ => Err(Error::new(Reason::Internal, "a read of keys has returned another result")),
        }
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
    if bytes <= BYTES_MAX {
        return Ok(());
    }
    let message =
        format!("the values have more than {BYTES_MAX} bytes together: read fewer keys at once");
    Err(Error::new(Reason::BatchTooLarge, message))
}
