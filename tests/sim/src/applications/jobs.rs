//! Jobs under locks. A holder works for up to twice the TTL, so its guard must renew the lock or give it up.

use std::cell::RefCell;
use std::time::Duration;

use anyhow::Result;
use latitude_checker::locks::{self, Hold};
use latitude_client::Level;
use rand::RngExt;
use tokio::time::{sleep, timeout};

use super::{Actor, TIMEOUT, verdict};
use crate::violation::Check;

pub(super) const KEYSPACE: &str = "jobs";
const LOCKS: u32 = 2;
/// The shortest TTL of a lock.
const TTL: Duration = Duration::from_secs(3);
/// How often a holder checks its guard.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The guards of all clients.
#[derive(Default)]
pub(super) struct Jobs(RefCell<Vec<Hold>>);

impl Jobs {
    pub(super) async fn run(&self, mut actor: Actor<'_>) -> Result<()> {
        let (host, locks) = (actor.host, actor.keyspace(KEYSPACE, Level::Strict));
        while actor.goes_on().await {
            let lock = format!("j{}", actor.random.random_range(0..LOCKS));
            let guard = match actor.random.random() {
                true => locks.try_lock(&lock, TTL).await.ok().flatten(),
                false => timeout(TIMEOUT, locks.lock(&lock, TTL)).await.ok().and_then(Result::ok),
            };
            let Some(guard) = guard else { continue };
            let from = host.now();
            let most =
                if actor.random.random_ratio(1, 3) { 2 * TTL.as_millis() as u64 } else { 200 };
            let done = from + actor.duration(0..most);
            // The end of the validity that the guard has last promised.
            let mut valid = None;
            while guard.is_held() {
                valid = Some(host.now() + guard.remaining());
                if host.now() >= done {
                    break;
                }
                sleep(POLL_INTERVAL).await;
            }
            let Some(valid) = valid else { continue };
            let (client, fence, until) = (actor.client, guard.fence(), valid.min(host.now()));
            self.0.borrow_mut().push(Hold { lock, client, fence, from, until });
            // Otherwise the guard is released in the background.
            if actor.random.random() {
                drop(guard.release().await);
            }
        }
        Ok(())
    }

    pub(super) fn judge(&self) -> Result<()> {
        verdict(Check::Locks, locks::check(&self.0.borrow()))
    }
}
