//! Keeps this node's [`Holds`] current. The task sleeps in a cluster that has never had a backup or a consumer.
//!
//! After a restart, its first round comes in time: a new leader waits two minutes before it sweeps.

use std::sync::Arc;
use std::time::Duration;

use latitude_directory::Directory;
use latitude_types::{KeySpan, Timestamp};
use tokio::time::{Instant, sleep};

use super::lookup::CONSUMERS;
use super::{Kv, consumers};
use crate::replica::holds::{Holds, are_suspended};

/// The shortest and the longest pause between two rounds.
const PAUSE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(30));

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
        let read = match has_consumers(&directory) {
            true => Box::pin(consumers::read_all(&kv)).await,
            false => Ok(Vec::new()),
        };
        let mut holds = Holds::default();
        match read {
            Ok(consumers) => (*kv.consumers.lock(), read_at) = (consumers, now),
            Err(error) => {
                tracing::debug!(%error, "the consumers cannot be read");
                holds.unknown_since = Some(read_at);
            }
        }
        add_marks(&mut holds, &kv, &directory);
        *kv.replicas.holds.lock() =
            if are_suspended(&kv.replicas) { Holds::default() } else { holds };
        // Very many consumers must not keep the node busy.
        sleep((10 * started.elapsed()).clamp(PAUSE.0, PAUSE.1)).await;
    }
}

/// An application may have had a keyspace of that name before there were consumers.
fn has_consumers(directory: &Directory) -> bool {
    directory.keyspace(CONSUMERS, None).is_ok_and(|keyspace| keyspace.log_only)
}

fn add_marks(holds: &mut Holds, kv: &Kv, directory: &Directory) {
    for consumer in kv.consumers.lock().iter() {
        if let Ok(keyspace) = directory.keyspace(&consumer.keyspace, None) {
            holds.marks.entry(keyspace.id).or_default().extend_from_slice(&consumer.marks);
        }
    }
    for backup in directory.backups() {
        for keyspace in &backup.keyspaces {
            let times = backup.moment.into_iter().chain(backup.began);
            holds
                .marks
                .entry(*keyspace)
                .or_default()
                .extend(times.map(|time| (KeySpan::all(), time)));
        }
    }
}
