//! Turns an `Idempotency-Key` into the ids of writes.
//!
//! ```text
//!   key                 birth of the id           levels
//!   SECONDS-RANDOM      its time less a minute    strict, sequential
//!   a UUIDv7            its time less a minute    strict, sequential
//!   id-BIRTH-RANDOM     a node's clock            all
//!   id2-BIRTH-RANDOM    a node's clock            all, from feature level 10 on
//! ```
//!
//! A range forgets an id ten minutes after its birth, and refuses it from then on. So a key must contain a time.
//! The birth of a local write is also its version: with the time of a slow clock, the write would lose to older ones.
//!
//! The user and the key give the client id, and a write's place in the request gives its sequence. The sequences begin at
//! a *tag*, which is a hash of all writes of the request. A replica that knows one tag of a client id refuses all others.
//! So a retry has either the ids of the first attempt, or no effect where that had any.
//!
//! An origin may not know the first attempt of a local write yet, so it cannot refuse a resent part of a batch. With an
//! `id2` key, the writes to each row therefore count as a request of their own, and a part gets its first ids.
//! A part must not divide those writes, so a response never asks to retry only some of them.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use latitude_rpc::OperationClass;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation;
use latitude_types::{Error, OPERATION_ID_LIFETIME, OperationId, Reason, Result, Timestamp};
use serde_json::json;
use sha2::{Digest, Sha256};

use crate::{Response, invalid, response};

/// How far a client's clock may be ahead.
const CLOCK_LEAD_MS: u64 = 60_000;
const RANDOM_LEN_MIN: usize = 16;
const LIFETIME_MS: u64 = OPERATION_ID_LIFETIME.as_millis() as u64;

/// The prefixes of the keys that a node issues: for ids by request, and for ids by row.
const BY_REQUEST: &str = "id-";
const BY_ROW: &str = "id2-";

/// The response with a new key. `joined` is the reply to a `Join` of the client's session. Set `has_ids_by_row` only if
/// every node can derive such ids.
pub fn issue_key(joined: &v1::Reply, random: u128, has_ids_by_row: bool) -> Response {
    if let Some(v1::reply::Result::Error(error)) = &joined.result {
        return response::failed(error);
    }
    let prefix = if has_ids_by_row { BY_ROW } else { BY_REQUEST };
    let key = format!("{prefix}{}-{random:032x}", joined.clock);
    response::with_json(StatusCode::OK, &json!({ "id": key }))
}

/// Gives each write an id.
///
/// HAZARD: a retry may reach a node of another release, so every release must derive the same ids.
pub(crate) fn assign(commands: &mut [v1::Command], header: &str, user: &str) -> Result<()> {
    let key = header.trim_matches('"');
    let by_row = key.strip_prefix(BY_ROW);
    let issued = by_row.or(key.strip_prefix(BY_REQUEST)).and_then(leading_number).map(Timestamp);
    let chosen = || Some(Timestamp::from_unix_ms(unix_ms(key)?.saturating_sub(CLOCK_LEAD_MS)));
    let mut requests: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for write in commands.iter_mut().filter(|command| is_write(command)) {
        requests.entry(by_row.and_then(|_| local_row(write))).or_default().push(write);
    }
    if requests.is_empty() {
        return Ok(());
    }
    let birth = issued.or_else(chosen).ok_or_else(|| {
        invalid(
            "`Idempotency-Key` must contain its time: use UNIX_SECONDS-RANDOM with at least 16 \
             random characters, a UUIDv7, or the result of POST /v1/ids",
        )
    })?;
    for (row, mut writes) in requests {
        let hash =
            Sha256::new_with_prefix(format!("{user}\0{key}")).chain_update(row.unwrap_or_default());
        let client = Bytes::copy_from_slice(&hash.finalize()[..16]);
        // The fingerprint of a single log write already covers its whole request.
        let is_commit = matches!(writes[0].operation, Some(Operation::Commit(_)));
        let is_one_log_write = writes.len() == 1 && (issued.is_none() || is_commit);
        let tag = if is_one_log_write { 0 } else { tag(&writes) };
        for (command, sequence) in writes.iter_mut().zip(tag + 1..) {
            if issued.is_none() {
                require_log(command)?;
            }
            let client = client.clone();
            command.id =
                Some(v1::OperationId { birth: birth.0, client, sequence, answered_below: 1 });
        }
    }
    Ok(())
}

/// Names the row of a write that may be local. The request alone must decide that, so that all nodes agree: a write
/// without a level counts, although its keyspace's default may be strict.
fn local_row(write: &v1::Command) -> Option<Vec<u8>> {
    let operation = write.operation.as_ref()?;
    let is_transaction = matches!(operation, Operation::Commit(_) | Operation::Transact(_));
    if is_transaction || matches!(write.level(), v1::Level::Strict | v1::Level::Sequential) {
        return None;
    }
    let keyspace = format!("\0{}\0", keyspace_of(write));
    Some([keyspace.as_bytes(), &operation.first_key()?[..]].concat())
}

/// Reports all local writes to a row as unknown, if one of them needs a retry and another has ended differently.
///
/// A client may resend just the writes that need it. Some of a row's writes would get new ids, and could apply twice.
pub fn keep_rows_whole(commands: &[v1::Command], replies: &mut [v1::Reply]) {
    let mut rows: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (command, reply) in commands.iter().zip(replies) {
        if let Some(row) = command.id.as_ref().and_then(|_| local_row(command)) {
            rows.entry(row).or_default().push(reply);
        }
    }
    for writes in rows.into_values() {
        let Some((status, cause)) = writes.iter().find_map(|reply| retry_of(reply)) else {
            continue;
        };
        if writes.iter().all(|reply| retry_of(reply).is_some_and(|(other, _)| other == status)) {
            continue;
        }
        let message = format!(
            "not all writes to this key are done: send all of them again, with the same \
             `Idempotency-Key`. If they are many, raise `timeout`. One failed with: {}",
            cause.message
        );
        let error = v1::Error { message, outcome: v1::Outcome::Unknown as i32, ..cause.clone() };
        for reply in writes {
            reply.result = Some(v1::reply::Result::Error(error.clone()));
            reply.receipt = None;
        }
    }
}

/// The status and the error of a reply that asks for a retry.
fn retry_of(reply: &v1::Reply) -> Option<(StatusCode, &v1::Error)> {
    let Some(v1::reply::Result::Error(error)) = &reply.result else { return None };
    let (status, _) = response::failure(error);
    (status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS).then_some((status, error))
}

/// Keeps a write with a key of the client's own in the log.
fn require_log(write: &mut v1::Command) -> Result<()> {
    if is_local(write) {
        return Err(invalid(
            "a causal or eventual write needs an `Idempotency-Key` from POST /v1/ids",
        ));
    }
    if write.level() == v1::Level::Unspecified {
        // The keyspace's default could be a local level.
        write.set_level(v1::Level::Strict);
    }
    Ok(())
}

fn keyspace_of(write: &v1::Command) -> &str {
    if write.keyspace.is_empty() { "default" } else { &write.keyspace }
}

/// Hashes the fields that a retry must repeat.
fn tag(writes: &[&mut v1::Command]) -> u64 {
    let mut hash = Sha256::new();
    for write in writes {
        let keyspace = keyspace_of(write);
        let mut bytes = format!("{keyspace}\0{}\0", write.ttl_ms.unwrap_or(0)).into_bytes();
        if let Some(operation) = &write.operation {
            operation.encode(&mut bytes);
        }
        hash.update(bytes);
    }
    let first_bytes = hash.finalize()[..8].try_into().expect("the hash has 32 bytes");
    OperationId::tag_for(u64::from_be_bytes(first_bytes))
}

/// The time in a key that the client has chosen.
fn unix_ms(key: &str) -> Option<u64> {
    match key.split('-').collect::<Vec<_>>()[..] {
        [high, low, version, _, _] if (high.len(), low.len()) == (8, 4) => {
            let time = u64::from_str_radix(&format!("{high}{low}"), 16).ok();
            time.filter(|_| version.starts_with('7'))
        }
        [seconds, ..] if seconds.len() == 10 => Some(leading_number(key)? * 1000),
        _ => None,
    }
}

/// The number in `NUMBER-REST`. With a short rest, such as a process id, two writes could share a key.
fn leading_number(text: &str) -> Option<u64> {
    text.split_once('-').filter(|(_, rest)| rest.len() >= RANDOM_LEN_MIN)?.0.parse().ok()
}

fn is_write(command: &v1::Command) -> bool {
    let class = command.operation.as_ref().map(|operation| operation.traits().class);
    matches!(class, Some(OperationClass::Write))
}

fn is_local(command: &v1::Command) -> bool {
    matches!(command.level(), v1::Level::Causal | v1::Level::Eventual)
}

/// The unexpired keys of the log writes that a node has received. Each replica keeps their results in memory.
#[derive(Debug)]
pub struct RecentKeys {
    /// The number of writes, by birth and client id.
    by_key: BTreeMap<(u64, Bytes), usize>,
    writes: usize,
    writes_max: usize,
}

impl RecentKeys {
    /// Allows about `writes_max` writes within the lifetime of an id.
    pub fn new(writes_max: usize) -> Self {
        Self { by_key: BTreeMap::new(), writes: 0, writes_max }
    }

    /// Counts the writes of one request. Returns one of their ids if the key is new.
    ///
    /// # Errors
    /// If the key is new and the limit is reached. A retry always passes.
    pub fn admit(
        &mut self,
        commands: &[v1::Command],
        now: Timestamp,
    ) -> Result<Option<v1::OperationId>> {
        while let Some(oldest) = self.by_key.first_entry()
            && Timestamp(oldest.key().0).plus_ms(LIFETIME_MS) < now
        {
            self.writes -= oldest.remove();
        }
        let log_writes = commands.iter().filter(|command| !is_local(command));
        let mut ids = log_writes.filter_map(|command| command.id.as_ref());
        // The node refuses an id from the far future, which would never expire here.
        let Some(id) = ids.next().filter(|id| Timestamp(id.birth) < now.plus_ms(LIFETIME_MS))
        else {
            return Ok(None);
        };
        let (key, writes) = ((id.birth, id.client.clone()), 1 + ids.count());
        let counted = self.by_key.get(&key).copied().unwrap_or(0);
        if writes <= counted {
            return Ok(None);
        }
        if self.writes >= self.writes_max {
            let message = format!(
                "the node has reached its limit of {} writes with an `Idempotency-Key` in ten \
                 minutes: retry later, or use an SDK",
                self.writes_max
            );
            let error = Error::new(Reason::TooManyRequests, message);
            return Err(error.retry_after(Duration::from_secs(1)));
        }
        self.by_key.insert(key, writes);
        self.writes += writes - counted;
        Ok((counted == 0).then(|| id.clone()))
    }

    /// Stops counting a new key if all its commands were refused, so that a user without rights uses no room.
    pub fn settle(&mut self, id: v1::OperationId, replies: &[v1::Reply]) {
        let stores_nothing = |reply: &v1::Reply| match &reply.result {
            Some(v1::reply::Result::Error(error)) => error.outcome() == v1::Outcome::NotApplied,
            result => {
                matches!(result, Some(v1::reply::Result::Get(_) | v1::reply::Result::GetPart(_)))
            }
        };
        if replies.iter().all(stores_nothing) {
            self.writes -= self.by_key.remove(&(id.birth, id.client)).unwrap_or(0);
        }
    }
}
