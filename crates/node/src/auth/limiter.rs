//! This node's share of each rate limit, and the messages to the limit's home node. The rules are in
//! `latitude_ratelimit`.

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

use super::Auth;
use crate::cluster::Cluster;
use crate::host::tasks::spawn_detached;

/// The maximum number of application limits per keyspace. User limits need no cap, because only operators
/// create them.
const LIMITS_MAX: usize = 100_000;
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);
/// How long to wait for a home node, in addition to two round trips.
const FETCH_TIMEOUT: Duration = Duration::from_millis(400);
/// How long to skip a home node after a timeout.
const AVOID_FOR: Duration = Duration::from_secs(1);

/// The kind of a limit. The number is the first byte of the limit's name, and must be the same on all nodes.
#[derive(Clone, Copy)]
pub(crate) enum LimitKind {
    Operations = 0,
    Bytes = 1,
    Calls = 2,
    Application = 3,
}

/// A rate limit, identified by its name and its rate together.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Limit {
    name: Arc<[u8]>,
    pub(crate) rate: Rate,
}

impl Limit {
    pub(crate) fn new(of: LimitKind, name: &[u8], rate: Rate) -> Self {
        Self { name: [of as u8].iter().chain(name).copied().collect(), rate }
    }

    /// The keyspace id at the start of an application limit's name.
    fn keyspace(&self) -> Option<[u8; 4]> {
        self.name.strip_prefix(&[LimitKind::Application as u8])?.first_chunk().copied()
    }
}

/// This node's shares of all limits.
#[derive(Default)]
pub(crate) struct Limiter {
    table: Mutex<Table>,
    /// The time of the last timeout of each home node.
    unreachable: Mutex<BTreeMap<NodeId, Instant>>,
}

#[derive(Default)]
struct Table {
    escrows: BTreeMap<Limit, Escrow>,
    /// The number of application limits in each keyspace.
    counts: BTreeMap<[u8; 4], usize>,
    swept: Duration,
}

impl Table {
    fn escrow(&mut self, limit: &Limit, now: Duration) -> Result<&mut Escrow, Error> {
        if now >= self.swept + SWEEP_INTERVAL {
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
                    "the keyspace has {LIMITS_MAX} rate limits in use, the maximum per node: retry later"
                );
                return Err(
                    Error::new(Reason::TooManyRequests, message).retry_after(SWEEP_INTERVAL)
                );
            }
            *count += 1;
        }
        Ok(self.escrows.entry(limit.clone()).or_insert_with(|| Escrow::new(limit.rate)))
    }
}

fn with<T>(
    auth: &Auth,
    limit: &Limit,
    act: impl FnOnce(&mut Escrow, Duration) -> T,
) -> Result<T, Error> {
    let mut table = auth.limiter.table.lock();
    let now = auth.host.started.elapsed();
    Ok(act(table.escrow(limit, now)?, now))
}

/// Takes tokens. The node must have joined a cluster.
pub(crate) async fn take(auth: &Arc<Auth>, limit: &Limit, tokens: u64) -> Result<Allowance, Error> {
    let allowance = match with(auth, limit, |escrow, now| escrow.take(now, tokens))? {
        Step::Done(allowance) => allowance,
        Step::Fetch(fetch) => {
            let grant = fetch_grant(auth, limit, fetch).await?;
            with(auth, limit, |escrow, now| escrow.on_grant(now, fetch, grant))?
        }
    };
    refill(auth, limit)?;
    Ok(allowance)
}

/// Charges tokens that were already spent.
pub(crate) fn charge(auth: &Arc<Auth>, limit: &Limit, tokens: u64) -> Result<(), Error> {
    with(auth, limit, |escrow, now| escrow.charge(now, tokens))?;
    refill(auth, limit)
}

/// This node's estimate of the remaining allowance.
pub(crate) fn estimate(auth: &Auth, limit: &Limit) -> Result<Allowance, Error> {
    with(auth, limit, |escrow, now| escrow.estimate(now))
}

/// Refills the share and pays its debt. Runs in the background if the home is another node.
fn refill(auth: &Arc<Auth>, limit: &Limit) -> Result<(), Error> {
    let Some(fetch) = with(auth, limit, Escrow::refill)? else { return Ok(()) };

    if home(&auth.cluster, limit) == auth.cluster.node().ok() {
        return refilled(auth, limit, grant_here(auth, limit, fetch)?);
    }
    let (auth, limit) = (Arc::clone(auth), limit.clone());
    // It cannot fail: an escrow stays in the table while it is refilled.
    spawn_detached("rate limit refill", async move {
        refilled(&auth, &limit, fetch_grant(&auth, &limit, fetch).await?)
    });
    Ok(())
}

fn refilled(auth: &Arc<Auth>, limit: &Limit, grant: Grant) -> Result<(), Error> {
    let owes = with(auth, limit, |escrow, now| {
        escrow.refilled(now, grant);
        escrow.owes()
    })?;
    if owes { refill(auth, limit) } else { Ok(()) }
}

fn home(cluster: &Cluster, limit: &Limit) -> Option<NodeId> {
    let mut nodes: Vec<NodeId> = cluster.catalog.current().nodes().map(|node| node.id).collect();
    let all = nodes.len();
    nodes.retain(|node| cluster.is_live(*node));
    latitude_ratelimit::home(&limit.name, &nodes, all)
}

/// The home needs no share.
fn grant_here(auth: &Auth, limit: &Limit, fetch: Fetch) -> Result<Grant, Error> {
    with(auth, limit, |escrow, now| escrow.grant(now, Fetch { want: 0, ..fetch }))
}

async fn fetch_grant(auth: &Auth, limit: &Limit, fetch: Fetch) -> Result<Grant, Error> {
    if let Some(home) = home(&auth.cluster, limit) {
        if home == auth.cluster.node()? {
            return grant_here(auth, limit, fetch);
        }
        if let Some(grant) = Box::pin(fetch_from(auth, home, limit, fetch)).await {
            return Ok(grant);
        }
    }
    let nodes = auth.cluster.catalog.current().nodes().count();
    with(auth, limit, |escrow, now| escrow.grant_alone(now, fetch, nodes))
}

async fn fetch_from(auth: &Auth, home: NodeId, limit: &Limit, fetch: Fetch) -> Option<Grant> {
    let unreachable = || auth.limiter.unreachable.lock();
    if unreachable().get(&home).is_some_and(|since| since.elapsed() < AVOID_FOR) {
        return None;
    }
    let Fetch { owed, need, want } = fetch;
    let rate = v1::Rate::from(limit.rate).encode_to_vec().into();
    let fetch =
        pb::TokenFetch { name: Bytes::copy_from_slice(&limit.name), rate, owed, need, want };
    let wait_max =
        FETCH_TIMEOUT + auth.cluster.peers.state(home).round_trip.unwrap_or_default() * 2;
    let Ok(answer) = timeout(wait_max, auth.cluster.peers.tokens(home, fetch)).await else {
        unreachable().insert(home, Instant::now());
        return None;
    };
    let pb::TokenGrant { allowance, share } = answer.ok()?;
    Some(Grant { allowance: v1::TakeReply::decode(allowance).ok()?.into(), share })
}

/// Handles another node's request for tokens.
pub(crate) fn on_fetch(auth: &Auth, body: Bytes) -> Result<pb::TokenGrant, Error> {
    let malformed = |error: prost::DecodeError| Error::new(Reason::Malformed, error.to_string());
    let pb::TokenFetch { name, rate, owed, need, want } =
        Message::decode(body).map_err(malformed)?;
    let limit = Limit {
        name: name[..].into(),
        rate: v1::Rate::decode(rate).map_err(malformed)?.try_into()?,
    };
    if home(&auth.cluster, &limit) != Some(auth.cluster.node()?) {
        return Err(Error::new(Reason::Unreachable, "this node is not the home of the limit"));
    }
    let grant = with(auth, &limit, |escrow, now| escrow.grant(now, Fetch { owed, need, want }));
    // A home with a full table denies the tokens. After an error, the other node would grant them itself.
    let allowance =
        Allowance { retry_after: Some(SWEEP_INTERVAL), remaining: 0, reset_after: SWEEP_INTERVAL };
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
            let escrow = table.escrow(&limit(LimitKind::Application, n), now).unwrap();
            escrow.grant(now, Fetch { need: 8, ..Fetch::default() });
        }
        let new = limit(LimitKind::Application, LIMITS_MAX);
        assert!(table.escrow(&new, SWEEP_INTERVAL).is_err());
        assert!(table.escrow(&limit(LimitKind::Application, 0), SWEEP_INTERVAL).is_ok());
        assert!(table.escrow(&limit(LimitKind::Operations, 0), SWEEP_INTERVAL).is_ok());
        assert!(
            table.escrow(&limit(LimitKind::Application, 1 << 32), SWEEP_INTERVAL).is_ok(),
            "another keyspace"
        );
        assert!(table.escrow(&new, 2 * SWEEP_INTERVAL).is_ok());
        assert_eq!(table.escrows.len(), 1);
    }
}
