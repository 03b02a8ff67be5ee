//! Finds the rows of consumers that have deleted keys. Clients own these rows, so a purge only names them.

use std::collections::BTreeMap;

use bytes::Bytes;
use latitude_directory::{Directory, Purge};
use latitude_types::{Error, Key, KeySpan};
use tokio::time::Instant;

use super::{covers, pause};
use crate::kv::consumers::{self, Consumer};
use crate::kv::own_scans::{first_existing, first_row};
use crate::kv::{Kv, holds};

/// Waits for the running consumers, which store their positions again. Returns the places of the others.
pub(super) async fn remains(kv: &Kv, purge: &Purge) -> Result<Vec<String>, Error> {
    loop {
        let (began, directory) = (Instant::now(), kv.cluster.catalog.current());
        if !holds::has_consumers(&directory) {
            return Ok(Vec::new());
        }
        let mut all = consumers::read_all(kv).await?;
        // A dropped keyspace is always covered.
        all.retain(|it| {
            directory.keyspace(&it.keyspace, None).ok().is_none_or(|of| covers(&purge.call, of))
        });
        let (mut remains, mut obstacles) = (Vec::new(), Vec::new());
        for consumer in &all {
            let name = &consumer.name;
            match has_absent_bound(kv, &directory, consumer).await? {
                true if consumer.is_running => obstacles.push(format!("consumer {name} has not stored a new position")),
                true => remains.push(format!(
                    "the position of consumer {name} may have a deleted key: run the consumer, or `latitude consumer drop {name}`"
                )),
                false if consumer.is_failing => remains.push(format!(
                    "the error of consumer {name} may quote deleted data: repair its handler, and run the consumer"
                )),
                false => {}
            }
        }
        if obstacles.is_empty() {
            remains.extend(dead_letters(kv, &directory, &all).await?);
            return Ok(remains);
        }
        pause(kv, began, obstacles).await;
    }
}

/// A position is divided at the bounds of earlier ranges, and at the end of an unfinished scan.
async fn has_absent_bound(
    kv: &Kv,
    directory: &Directory,
    consumer: &Consumer,
) -> Result<bool, Error> {
    let Ok(keyspace) = directory.keyspace(&consumer.keyspace, None) else {
        return Ok(!consumer.bounds.is_empty());
    };
    for bound in &consumer.bounds {
        let is_current =
            directory.range_at(keyspace.id, bound).is_some_and(|it| it.span.start() == bound);
        // The bound after a key is that key and a zero.
        let keys = KeySpan::prefix(bound.strip_suffix(&[0]).unwrap_or(bound));
        if !is_current && first_existing(kv, &keyspace.name, &keys).await?.is_none() {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn dead_letters(
    kv: &Kv,
    directory: &Directory,
    all: &[Consumer],
) -> Result<Vec<String>, Error> {
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    for Consumer { name, keyspace, .. } in all {
        let mut next = Some(Bytes::new());
        while let Some(start) = next {
            let letters;
            (letters, next) = consumers::dead_letters(kv, name, start).await?;
            for letter in letters {
                let row = match (directory.keyspace(keyspace, None), Key::new(&letter.key)) {
                    (Ok(_), Ok(key)) => first_row(kv, keyspace, &KeySpan::of_key(&key)).await?,
                    _ => None,
                };
                // The handler's reason may quote the value that it has rejected.
                if row.is_none_or(|row| row.version != letter.version) {
                    *counts.entry(name).or_default() += 1;
                }
            }
        }
    }
    let describe = |(name, count)| {
        format!(
            "consumer {name} has dead letters of deleted or changed keys ({count}): run `latitude consumer retry {name}`, and then the consumer"
        )
    };
    Ok(counts.into_iter().map(describe).collect())
}
