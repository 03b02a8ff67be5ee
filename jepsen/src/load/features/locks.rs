//! Takes locks, holds them for a while, and records how long each guard claimed to be valid.
//!
//! The cluster's faults rarely stop a renewal, because the SDK finds another node. So some holders also lose their
//! own network, and their locks must expire.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use latitude_checker::history::{MicroOp, Value};
use latitude_checker::locks::Hold;
use latitude_client::{Client, Guard, Keyspace, Level};
use rand::RngExt;
use tokio::time::{sleep, timeout};

use super::actor::Actor;
use crate::load::OPERATION_TIMEOUT;
use crate::load::transport::read;
use crate::lossy_net::LossyNet;
use crate::record::Record;

/// The locks. Each is in another range.
const LOCKS: [&str; 2] = ["5-lock", "m-lock"];
/// The shortest TTL that a lock may have.
const TTL: Duration = Duration::from_secs(3);
/// How long a client waits for a lock before it cancels the call.
const WAIT: Duration = Duration::from_secs(2);
/// The interval at which a holder asks its guard for the remaining time.
const POLL: Duration = Duration::from_millis(10);

pub(super) async fn compete(mut actor: Actor) -> Result<()> {
    let own_net = LossyNet::over(actor.shared.target.net());
    let seeds = actor.shared.target.nodes().iter().map(|(_, address)| address);
    let client =
        Client::builder().net(Arc::new(own_net.clone())).seeds(seeds).region(&actor.region);
    let client = client.timeout(OPERATION_TIMEOUT).build();
    let on_own_net = client.keyspace(actor.shared.workload.name());
    while actor.turn().await {
        let lock = LOCKS[actor.random.random_range(0..LOCKS.len())];
        let (is_cut_off, hold_ms) = match actor.random.random_range(0..12) {
            0 => (true, 5_000),
            1 => (false, actor.random.random_range(1_000..4_000)),
            _ => (false, actor.random.random_range(0..100)),
        };
        let keyspace = if is_cut_off { on_own_net.clone() } else { actor.at(Level::Strict) };
        actor.begin(Level::Strict, read(lock, Value::Absent))?;
        let taken = Box::pin(take(&keyspace, lock, actor.random.random())).await;
        actor.end(taken.as_ref().err(), &[])?;
        let Ok(Some(guard)) = taken else { continue };
        own_net.lose_every(is_cut_off.then_some(1));
        let hold = hold(&actor, lock, &guard, Duration::from_millis(hold_ms)).await;
        own_net.lose_every(None);
        // The lock may have another holder by now, and this release must not affect it.
        actor.begin(Level::Strict, MicroOp::Delete { key: lock.to_owned() })?;
        let released = guard.release().await;
        actor.end(released.as_ref().err(), &[Record::Hold(hold)])?;
    }
    Ok(())
}

async fn take(
    keyspace: &Keyspace,
    lock: &str,
    waits: bool,
) -> latitude_client::Result<Option<Guard>> {
    if waits && let Ok(taken) = timeout(WAIT, keyspace.lock(lock, TTL)).await {
        return taken.map(Some);
    }
    keyspace.try_lock(lock, TTL).await
}

/// Keeps a guard for `time`. The hold ends then, or at the end of the longest validity that the guard promised.
async fn hold(actor: &Actor, lock: &str, guard: &Guard, time: Duration) -> Hold {
    let (from, mut promised) = (actor.now(), Duration::ZERO);
    loop {
        // The clock is read first, so a delay between the two calls cannot lengthen the promise.
        let (now, remaining) = (actor.now(), guard.remaining());
        if !remaining.is_zero() {
            promised = promised.max(now + remaining);
        }
        if now >= from + time || actor.is_stopped() {
            let (lock, client) = (lock.to_owned(), actor.id as u64);
            return Hold { lock, client, fence: guard.fence(), from, until: promised.min(now) };
        }
        sleep(POLL).await;
    }
}
