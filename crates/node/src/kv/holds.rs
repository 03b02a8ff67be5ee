//! Keeps this node's [`Holds`] current. The task sleeps in a cluster that has never had a backup or a consumer.
//!
//! After a restart, its first round comes in time: a new leader waits two minutes before it sweeps.

use std::sync::Arc;
use std::time::Duration;

use latitude_directory::Directory;
use latitude_types::{Error, KeySpan, KeyspaceId, Timestamp};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::consumers::Consumer;
use super::lookup::CONSUMERS;
use super::{Kv, consumers};
use crate::replica::holds::{Holds, are_suspended};

/// The shortest and the longest pause between two rounds.
const PAUSE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(30));

/// A consumer or a backup that needs the deletions of some keys after its mark.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Hold {
    holder: Holder,
    pub(crate) keyspace: KeyspaceId,
    pub(crate) span: KeySpan,
    pub(crate) mark: Timestamp,
}

#[derive(Clone, Serialize, Deserialize)]
enum Holder {
    Consumer(String),
    Backup(String),
}

impl Hold {
    /// Describes it as the obstacle of a purge.
    pub(crate) fn obstacle(&self) -> String {
        match &self.holder {
            Holder::Consumer(name) => format!(
                "consumer {name} has not read the latest changes: run it, or `latitude consumer drop {name}`"
            ),
            Holder::Backup(place) => format!(
                "a backup lacks the latest changes: run `latitude backup create {place:?}`, or `latitude backup forget {place:?}`"
            ),
        }
    }
}

pub(super) async fn run(kv: Arc<Kv>) {
    let is_needed =
        |directory: &Directory| has_consumers(directory) || directory.backups().next().is_some();
    let mut directories = kv.cluster.catalog.watch();
    if directories.wait_for(|directory| is_needed(directory)).await.is_err() {
        return;
    }
    let mut read_at = Timestamp::ZERO;
    loop {
        let (started, now) = (Instant::now(), kv.host.clock.estimate());
        let directory = kv.cluster.catalog.current();
        let mut holds = Holds::default();
        match read_consumers(&kv, &directory).await {
            Ok(consumers) => (*kv.consumers.lock(), read_at) = (consumers, now),
            Err(error) => {
                tracing::debug!(%error, "the consumers cannot be read");
                holds.unknown_since = Some(read_at);
            }
        }
        for Hold { keyspace, span, mark, .. } in holds_of(&kv.consumers.lock(), &directory) {
            holds.marks.entry(keyspace).or_default().push((span, mark));
        }
        *kv.replicas.holds.lock() =
            if are_suspended(&kv.replicas) { Holds::default() } else { holds };
        // Very many consumers must not keep the node busy.
        sleep((10 * started.elapsed()).clamp(PAUSE.0, PAUSE.1)).await;
    }
}

/// An application may have had a keyspace of that name before there were consumers.
pub(crate) fn has_consumers(directory: &Directory) -> bool {
    directory.keyspace(CONSUMERS, None).is_ok_and(|keyspace| keyspace.log_only)
}

/// Reads the current holds, whether they are suspended or not.
pub(crate) async fn read(kv: &Kv, directory: &Directory) -> Result<Vec<Hold>, Error> {
    Ok(holds_of(&read_consumers(kv, directory).await?, directory))
}

async fn read_consumers(kv: &Kv, directory: &Directory) -> Result<Vec<Consumer>, Error> {
    if has_consumers(directory) { Box::pin(consumers::read_all(kv)).await } else { Ok(Vec::new()) }
}

fn holds_of(consumers: &[Consumer], directory: &Directory) -> Vec<Hold> {
    let mut holds = Vec::new();
    for consumer in consumers {
        let Ok(keyspace) = directory.keyspace(&consumer.keyspace, None) else { continue };
        holds.extend(consumer.marks.iter().cloned().map(|(span, mark)| Hold {
            holder: Holder::Consumer(consumer.name.clone()),
            keyspace: keyspace.id,
            span,
            mark,
        }));
    }
    for backup in directory.backups() {
        for &keyspace in &backup.keyspaces {
            holds.extend(backup.moment.into_iter().chain(backup.began).map(|mark| Hold {
                holder: Holder::Backup(backup.place.clone()),
                keyspace,
                span: KeySpan::all(),
                mark,
            }));
        }
    }
    holds
}
