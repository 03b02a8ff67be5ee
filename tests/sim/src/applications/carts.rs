//! Sets and counters whose writes have different TTLs, or none.
//!
//! The clients keep no record. The [model](crate::invariants) of each range predicts every row and reply.

use anyhow::Result;
use latitude_client::Level;
use rand::RngExt;

use super::Actor;

pub(super) const SETS: &str = "carts";
pub(super) const COUNTERS: &str = "quotas";
const KEYS: u32 = 4;

pub(super) async fn write(mut actor: Actor<'_>) -> Result<()> {
    while actor.goes_on().await && actor.goes_on().await {
        let (level, ttl) = (actor.one_of(&Level::ALL), actor.duration(200..3_000));
        let has_ttl = actor.random.random_ratio(3, 4);
        let [sets, counters] = [SETS, COUNTERS].map(|name| match has_ttl {
            true => actor.keyspace(name, level).with_ttl(ttl),
            false => actor.keyspace(name, level),
        });
        let [strict_counters, plain_sets] = [(COUNTERS, Level::Strict), (SETS, level)]
            .map(|(name, level)| actor.keyspace(name, level));
        let key = format!("c{}", actor.random.random_range(0..KEYS));
        let item = actor.random.random_range(0..4).to_string();
        // Any write may fail during a fault.
        let _ = match actor.random.random_range(0..16) {
            0..6 => sets.set_add(&key, item).await.map(drop),
            6 => plain_sets.set_remove(&key, item).await.map(drop),
            7 => plain_sets.delete(&key).await.map(drop),
            8..15 => counters.add(&key, 1).await.map(drop),
            _ => strict_counters.reset(&key).await.map(drop),
        };
    }
    Ok(())
}
