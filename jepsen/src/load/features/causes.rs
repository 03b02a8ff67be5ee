//! Writes chains of dependent steps, while a reader in each region reads them at causal. Some steps are transactions.
//!
//! A step can overtake its cause only if it follows at once. So a chain is a burst, and its client pauses afterwards
//! to keep the rate.

mod reader;

use std::time::Duration;

use anyhow::Result;
use latitude_checker::causes::{Chain, Shape, Steps, amount, name, register_key};
use latitude_checker::history::MicroOp;
use latitude_client::{Commit, Keyspace, Level, Operation, Transaction};
use rand::RngExt;
use rand::seq::IteratorRandom;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::actor::Actor;
use crate::load::keys::LETTERS;
use crate::load::values::bytes_of;
use crate::load::workload::keyspace_of;
use crate::record::Record;

/// The length of a whole chain.
const STEPS: u32 = 12;

pub(super) async fn run_chains(mut client: Actor) -> Result<()> {
    let regions = client.shared.target.regions().count();
    while client.turn().await {
        let number = client.unique_value() as usize;
        let letter = char::from(LETTERS[client.random.random_range(0..LETTERS.len())]);
        let chain = Chain {
            // With a fixed width, no name is a prefix of another.
            name: format!("{letter}{number:09}"),
            shape: Shape::ALL[number % Shape::ALL.len()],
            sent: 0,
            // The harness lets local writes replicate before it destroys a disk.
            lost: Steps::NONE,
        };
        // New sessions, so that a blocked one affects only this chain.
        let actor =
            |region: usize| Actor::new(&client.shared, number * regions + region, Duration::ZERO);
        let (is_written, mut readers) = (watch::Sender::new(false), JoinSet::new());
        for region in 0..regions {
            readers.spawn(reader::follow(actor(region), chain.clone(), is_written.subscribe()));
        }
        let writes = Box::pin(write(actor(0), chain)).await?;
        is_written.send_replace(true);
        let reads = readers.join_all().await.into_iter().sum::<Result<u32>>()?;
        client.pay_for(writes + reads).await;
    }
    Ok(())
}

/// Sends the steps from changing regions, until one fails. Returns their number.
async fn write(mut actor: Actor, mut chain: Chain) -> Result<u32> {
    let mut has_committed = false;
    while chain.sent < STEPS && !actor.is_stopped() {
        // A partition may begin just after a commit. The session then continues behind it.
        let others = actor.shared.target.regions().filter(|region| *region != actor.region);
        if let Some(region) = others.choose(&mut actor.random).filter(|_| !has_committed) {
            actor.region = region.to_owned();
        }
        // A log write waits for the folds of its session, so it never overtakes them.
        let is_local = actor.shared.target.allows_local_writes() && actor.random.random_ratio(2, 3);
        let level = if is_local { Level::Causal } else { actor.random_level() };
        let keyspace = actor.keyspace(keyspace_of(chain.shape).0, level);
        let (key, step) = (&chain.name, chain.sent);
        actor.begin(level, MicroOp::Add { key: key.clone(), amount: amount(step) })?;
        let write = match chain.shape {
            Shape::Set => Operation::set_add(key, name(step)),
            Shape::Map => Operation::map_put(key, name(step), "1"),
            Shape::Counter => Operation::add(key, amount(step)),
            Shape::Registers => Operation::put(register_key(key, step), bytes_of(amount(step))),
        };
        has_committed = level != Level::Causal && actor.random.random_ratio(2, 3);
        let error = match has_committed {
            true => Box::pin(commit(&actor, &keyspace, key, write)).await.err(),
            false => Box::pin(keyspace.batch(vec![write])).await.pop().and_then(Result::err),
        };
        chain.sent += 1;
        actor.end(error.as_ref(), &[Record::Steps(chain.clone())])?;
        if error.is_some() {
            break;
        }
        if has_committed {
            actor.shared.target.on_commit(&actor.region);
            Box::pin(reader::ensure_step(&actor, &chain, step)).await?;
        }
    }
    Ok(chain.sent)
}

/// Writes a step together with a key in another keyspace, which is no part of the chain.
async fn commit(
    actor: &Actor,
    keyspace: &Keyspace,
    chain: &str,
    step: Operation,
) -> latitude_client::Result<()> {
    let shape =
        if keyspace.name() == keyspace_of(Shape::Counter).0 { Shape::Set } else { Shape::Counter };
    let (other, key) =
        (actor.keyspace(keyspace_of(shape).0, Level::Strict), format!("{chain}-beside"));
    let beside =
        if shape == Shape::Set { Operation::set_add(key, "1") } else { Operation::add(key, 1) };
    let commit = Commit::new()
        .on(keyspace, Transaction::new().write(step))
        .on(&other, Transaction::new().write(beside));
    keyspace.commit(commit).await.map(drop)
}
