//! This node's parts of all rate limits, and the messages to their homes. The rules are in `latitude_ratelimit`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use latitude_ratelimit::{Escrow, Fetch, Grant, Step};
use latitude_rpc::pb::{peer as pb, v1};
use latitude_types::{Allowance, Error, NodeId, Rate, Reason};
use parking_lot::Mutex;
use prost::Message;
use tokio::time::{Instant, timeout};

use crate::cluster::liveness::is_live;
use crate::shared::Shared;

/// The most limits of applications in one keyspace. Those of users are as many as operators make.
const LIMITS_MAX: usize = 100_000;
const SWEEP_EVERY: Duration = Duration::from_secs(5);
/// How long a home may take beyond two round trips.
const ANSWER_WITHIN: Duration = Duration::from_millis(400);
/// A home that has not answered is not asked for this long.
const AVOID_FOR: Duration = Duration::from_secs(1);

/// What a limit counts. The number is the first byte of its name, on all nodes.
#[derive(Clone, Copy)]
pub(crate) enum Of {
    Operations = 0,
    Bytes = 1,
    Calls = 2,
    Application = 3,
}

/// A limit. With another rate it is another limit.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Limit {
    name: Arc<[u8]>,
    pub(crate) rate: Rate,
}

impl Limit {
    pub(crate) fn new(of: Of, name: &[u8], rate: Rate) -> Self {
        Self { name: [of as u8].iter().chain(name).copied().collect(), rate }
    }

    /// The keyspace, with which the name of an application's limit begins.
    fn keyspace(&self) -> Option<[u8; 4]> {
        self.name.strip_prefix(&[Of::Application as u8])?.first_chunk().copied()
    }
}

/// This node's parts of all limits.
#[derive(Default)]
pub(crate) struct Limiter {
    table: Mutex<Table>,
    /// Homes that did not answer, and when.
    silent: Mutex<BTreeMap<NodeId, Instant>>,
}

#[derive(Default)]
struct Table {
    escrows: BTreeMap<Limit, Escrow>,
    /// How many of them each keyspace has.
    counts: BTreeMap<[u8; 4], usize>,
    swept: Duration,
}

impl Table {
    fn escrow(&mut self, limit: &Limit, now: Duration) -> Result<&mut Escrow, Error> {
        if now >= self.swept + SWEEP_EVERY {
            self.escrows.retain(|_, escrow| !escrow.is_idle(now));
            self.counts.clear();
            for keyspace in self.escrows.keys().filter_map(Limit::keyspace) {
                *self.counts.entry(keyspace).or_default() += 1;
            }
            self.swept = now;
        }
        if let Some(keyspace) = limit.keyspace()
            && !self.escrows.contains_key(limit)
        {
            let count = self.counts.entry(keyspace).or_default();
            if *count >= LIMITS_MAX {
                let message = format!(
                    "the keyspace has {LIMITS_MAX} rate limits in use, as many as a node takes"
                );
                return Err(Error::new(Reason::TooManyRequests, message).retry_after(SWEEP_EVERY));
            }
            *count += 1;
        }
        Ok(self.escrows.entry(limit.clone()).or_insert_with(|| Escrow::new(limit.rate)))
    }
}

fn with<T>(
    shared: &Shared,
    limit: &Limit,
    act: impl FnOnce(&mut Escrow, Duration) -> T,
) -> Result<T, Error> {
    let mut table = shared.limiter.table.lock();
    let now = shared.started.elapsed();
    Ok(act(table.escrow(limit, now)?, now))
}

/// Takes tokens. Only for a node that is in a cluster.
pub(crate) async fn take(
    shared: &Arc<Shared>,
    limit: &Limit,
    tokens: u64,
) -> Result<Allowance, Error> {
    let allowance = match with(shared, limit, |escrow, now| escrow.take(now, tokens))? {
        Step::Done(allowance) => allowance,
        Step::Ask(fetch) => {
            let grant = ask(shared, limit, fetch).await?;
            with(shared, limit, |escrow, now| escrow.answered(now, fetch, grant))?
        }
    };
    refill(shared, limit)?;
    Ok(allowance)
}

/// Counts tokens that are spent already.
pub(crate) fn charge(shared: &Arc<Shared>, limit: &Limit, tokens: u64) -> Result<(), Error> {
    with(shared, limit, |escrow, now| escrow.charge(now, tokens))?;
    refill(shared, limit)
}

/// What is left, as far as this node knows.
pub(crate) fn estimate(shared: &Shared, limit: &Limit) -> Result<Allowance, Error> {
    with(shared, limit, |escrow, now| escrow.estimate(now))
}

/// Refills the share and pays what is owed, in the background if that takes a message.
fn refill(shared: &Arc<Shared>, limit: &Limit) -> Result<(), Error> {
    let Some(fetch) = with(shared, limit, Escrow::refill)? else { return Ok(()) };
    let refilled = |shared: &Arc<Shared>, limit: &Limit, grant| {
        let owes = with(shared, limit, |escrow, now| {
            escrow.refilled(now, grant);
            escrow.owes()
        })?;
        if owes { refill(shared, limit) } else { Ok(()) }
    };
    if home(shared, limit) == shared.node().ok() {
        return refilled(shared, limit, grant_here(shared, limit, fetch)?);
    }
    let (shared, limit) = (Arc::clone(shared), limit.clone());
    // It cannot fail: an escrow stays in the table while it is refilled.
    tokio::spawn(async move { refilled(&shared, &limit, ask(&shared, &limit, fetch).await?) });
    Ok(())
}

fn home(shared: &Shared, limit: &Limit) -> Option<NodeId> {
    let mut nodes: Vec<NodeId> = shared.catalog.current().nodes().map(|node| node.id).collect();
    let all = nodes.len();
    nodes.retain(|node| is_live(shared, *node));
    latitude_ratelimit::home(&limit.name, &nodes, all)
}

/// The home needs no share.
fn grant_here(shared: &Shared, limit: &Limit, fetch: Fetch) -> Result<Grant, Error> {
    with(shared, limit, |escrow, now| escrow.grant(now, Fetch { want: 0, ..fetch }))
}

async fn ask(shared: &Shared, limit: &Limit, fetch: Fetch) -> Result<Grant, Error> {
    if let Some(home) = home(shared, limit) {
        if home == shared.node()? {
            return grant_here(shared, limit, fetch);
        }
        if let Some(grant) = Box::pin(ask_node(shared, home, limit, fetch)).await {
            return Ok(grant);
        }
    }
    let nodes = shared.catalog.current().nodes().count();
    with(shared, limit, |escrow, now| escrow.grant_alone(now, fetch, nodes))
}

async fn ask_node(shared: &Shared, home: NodeId, limit: &Limit, fetch: Fetch) -> Option<Grant> {
    let silent = || shared.limiter.silent.lock();
    if silent().get(&home).is_some_and(|since| since.elapsed() < AVOID_FOR) {
        return None;
    }
    let Fetch { owed, need, want } = fetch;
    let rate = v1::Rate::from(limit.rate).encode_to_vec().into();
    let fetch =
        pb::TokenFetch { name: Bytes::copy_from_slice(&limit.name), rate, owed, need, want };
    let patience = ANSWER_WITHIN + shared.peers().state(home).round_trip.unwrap_or_default() * 2;
    let Ok(answer) = timeout(patience, shared.peers().tokens(home, fetch)).await else {
        silent().insert(home, Instant::now());
        return None;
    };
    let pb::TokenGrant { allowance, share } = answer.ok()?;
    Some(Grant { allowance: v1::TakeReply::decode(allowance).ok()?.into(), share })
}

/// Answers another node that asks for tokens.
pub(crate) fn answer(shared: &Shared, body: Bytes) -> Result<pb::TokenGrant, Error> {
    let malformed = |error: prost::DecodeError| Error::new(Reason::Malformed, error.to_string());
    let pb::TokenFetch { name, rate, owed, need, want } =
        Message::decode(body).map_err(malformed)?;
    let limit = Limit {
        name: name[..].into(),
        rate: v1::Rate::decode(rate).map_err(malformed)?.try_into()?,
    };
    if home(shared, &limit) != Some(shared.node()?) {
        return Err(Error::new(Reason::Unreachable, "this node is not the home of the limit"));
    }
    let grant = with(shared, &limit, |escrow, now| escrow.grant(now, Fetch { owed, need, want }));
    // A home without room refuses: after a failure the other node would answer in its place.
    let allowance =
        Allowance { retry_after: Some(SWEEP_EVERY), remaining: 0, reset_after: SWEEP_EVERY };
    let grant = grant.unwrap_or(Grant { allowance, share: 0 });
    let allowance = v1::TakeReply::from(grant.allowance).encode_to_vec().into();
    Ok(pb::TokenGrant { allowance, share: grant.share })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn applications_fill_the_table_only_for_their_keyspace_and_only_until_their_buckets_are_full() {
        let (mut table, now) = (Table::default(), Duration::ZERO);
        let limit = |of, n: usize| Limit::new(of, &n.to_be_bytes(), Rate::per_second(1, 8));
        for n in 0..LIMITS_MAX {
            let escrow = table.escrow(&limit(Of::Application, n), now).unwrap();
            escrow.grant(now, Fetch { need: 8, ..Fetch::default() });
        }
        let new = limit(Of::Application, LIMITS_MAX);
        assert!(table.escrow(&new, SWEEP_EVERY).is_err());
        assert!(table.escrow(&limit(Of::Application, 0), SWEEP_EVERY).is_ok());
        assert!(table.escrow(&limit(Of::Operations, 0), SWEEP_EVERY).is_ok());
        assert!(
            table.escrow(&limit(Of::Application, 1 << 32), SWEEP_EVERY).is_ok(),
            "another keyspace"
        );
        assert!(table.escrow(&new, 2 * SWEEP_EVERY).is_ok());
        assert_eq!(table.escrows.len(), 1);
    }
}
