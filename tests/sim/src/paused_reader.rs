//! A watch of every change in the workload's registers. It pauses at random, and resumes from its position.
//!
//! Its events must be exactly the changes of the replayed logs, and each old value must be the result of the event before.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use latitude_client::{Event, Level, Watch, wire};
use latitude_types::{KeyspaceId, Timestamp};
use rand::RngExt;
use tokio::time::{sleep, timeout};

use crate::cluster::{ClientHost, Cluster, Pending};
use crate::invariants::KeyHistory;
use crate::violation::Check;
use crate::workload::KEYSPACE;

/// No skew of a clock comes near this time, so a reset is a violation.
const KEPT_MS: u64 = 30 * 86_400_000;
const WITHIN: Duration = Duration::from_secs(90);
/// The longest time for which it reads, and the longest pause.
const PHASE_MS_MAX: u64 = 8_000;

/// The value of each key after each entry that has changed it.
type States = BTreeMap<Bytes, BTreeMap<Timestamp, Option<Bytes>>>;

/// A running reader.
pub struct PausedReader {
    keyspace: KeyspaceId,
    is_stopped: Rc<Cell<bool>>,
    events: Pending<Result<Vec<Event>>>,
}

impl PausedReader {
    /// Starts a reader for a fifth of the seeds. The others test keyspaces without the setting.
    pub(crate) fn start_in_some(cluster: &mut Cluster, seed: u64) -> Result<Option<Self>> {
        (seed % 5 == 4 && cluster.layout().founding_level.is_none())
            .then(|| Self::start(cluster))
            .transpose()
    }

    /// Makes the keyspace keep its changes, and begins to read. The keyspace must be empty.
    pub fn start(cluster: &mut Cluster) -> Result<Self> {
        let (keyspace, position) = cluster.run_client(WITHIN, |host| async move {
            let (name, keep_changes_ms) = (KEYSPACE.into(), Some(KEPT_MS));
            let request =
                wire::AlterKeyspaceRequest { name, keep_changes_ms, ..Default::default() };
            let status = host.client.admin().alter_keyspace(request).await?;
            let watch = host.client.keyspace(KEYSPACE).watch("").every_change().await?;
            anyhow::Ok((KeyspaceId(status.keyspace_id), watch.position()))
        })??;
        let is_stopped = Rc::new(Cell::new(false));
        let stop = Rc::clone(&is_stopped);
        let events = cluster.start_client(WITHIN, move |host| read(host, position, stop));
        Ok(Self { keyspace, is_stopped, events })
    }

    /// Reads to the end, and compares. No client may write any more, and all local writes must be folded.
    pub fn finish(self, cluster: &mut Cluster) -> Result<()> {
        let applied = applied(&cluster.history(self.keyspace));
        self.is_stopped.set(true);
        let events = cluster
            .await_client(&self.events, 2 * WITHIN)
            .context("the reader of every change")??;
        let reported = chained(events)?;
        let (none, later) = (BTreeMap::new(), self::applied(&cluster.history(self.keyspace)));
        for key in later.keys().chain(reported.keys()) {
            let [before, found, after] =
                [&applied, &reported, &later].map(|it| it.get(key).unwrap_or(&none));
            // A late copy of a write may have been applied during the last read.
            let is_exact =
                found.len() >= before.len() && found.iter().eq(after.iter().take(found.len()));
            if !is_exact {
                let message = format!(
                    "a paused reader got {found:?} for {key:?}, but the logs have {after:?}"
                );
                return Err(Check::Watches.found(message).into());
            }
        }
        Ok(())
    }
}

async fn read(
    mut host: ClientHost,
    mut position: latitude_client::Position,
    is_stopped: Rc<Cell<bool>>,
) -> Result<Vec<Event>> {
    let keyspace = host.client.keyspace(KEYSPACE).with_level(Level::Sequential).without_session();
    let mut events = Vec::new();
    loop {
        let mut phase = || Duration::from_millis(host.random.random_range(0..PHASE_MS_MAX));
        let (pause, reads_for) = (phase(), phase());
        sleep(pause).await;
        let Ok(mut watch) = keyspace.watch("").every_change().from(position.clone()).await else {
            continue;
        };
        if is_stopped.get() {
            watch.start_barrier();
            collect(&mut watch, &mut events).await?;
            return Ok(events);
        }
        // An error leaves the position valid.
        drop(timeout(reads_for, collect(&mut watch, &mut events)).await);
        position = watch.position();
    }
}

/// Reads up to a barrier.
async fn collect(watch: &mut Watch, events: &mut Vec<Event>) -> Result<()> {
    loop {
        let changes = watch.next().await?;
        events.extend(changes.events);
        if changes.complete_to.is_some() {
            return Ok(());
        }
    }
}

/// Checks the order and the old values of the events. Returns the last state of each key in each entry.
fn chained(events: Vec<Event>) -> Result<States> {
    let (mut states, mut places) = (States::new(), BTreeMap::new());
    for event in events {
        let wrong =
            |why: &str| Check::Watches.found(format!("a paused reader got {event:?}, {why}"));
        let (key, changed, value, detail) = match (&event, event.detail()) {
            (Event::Put { entry, .. }, Some(detail)) => {
                (&entry.key, entry.changed, entry.bytes().cloned(), detail)
            }
            (Event::Delete { key, changed, .. }, Some(detail)) => (key, *changed, None, detail),
            _ => return Err(wrong("which is no kept change").into()),
        };
        if places.insert(key.clone(), (changed, detail.index)) >= Some((changed, detail.index)) {
            return Err(wrong("which it has already passed").into());
        }
        let of_key = states.entry(key.clone()).or_default();
        let previous = of_key.values().next_back().and_then(Option::as_ref);
        if detail.old.as_ref().and_then(|old| old.bytes()) != previous {
            return Err(wrong(&format!("but the event before has left {previous:?}")).into());
        }
        of_key.insert(changed, value);
    }
    Ok(states)
}

/// Omits the entries that have only trimmed or dropped a row.
fn applied(history: &KeyHistory) -> States {
    let of_key = |rows: &BTreeMap<Timestamp, Option<latitude_range::ValueRow>>| {
        let rows = rows.iter().filter_map(|(time, row)| Some((*time, row.as_ref()?)));
        let changes = rows.filter(|(time, row)| row.commit_ts.time == *time);
        changes.map(|(time, row)| (time, row.value().cloned())).collect()
    };
    history
        .iter()
        .map(|(key, rows)| (Bytes::copy_from_slice(key.as_bytes()), of_key(rows)))
        .collect()
}
