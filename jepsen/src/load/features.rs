//! Starts and ends the workloads for causes, removes, expiry, locks, watches and transactions. Each has its own clients.

mod actor;
mod causes;
mod expiry;
mod lives;
mod locks;
mod removes;
mod transactions;
mod transfers;
mod watch;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, bail};
use latitude_client::{Entry, Keyspace, Level, Scan};

use super::probe::PROBE;
use super::values::value_of;
use super::{Load, Workload};
use crate::target::eventually;
use actor::Actor;
pub(crate) use lives::{KEYSPACES as LIVES_KEYSPACES, TTL as LIVES_TTL};
pub(crate) use transactions::OPENING_BALANCES;
pub(crate) use transfers::{GROUP_SEPARATOR, TOTAL as TRANSFERS_TOTAL, random_account};
pub(super) use watch::Watcher;

/// The existing keys of a keyspace, with their values.
type Content = BTreeMap<String, i64>;

impl Load {
    /// Starts the clients. `pause` is the minimum interval between two operations of a client.
    pub(super) fn start_feature(&mut self, clients: usize, pause: Duration) {
        let workload = self.workload();
        let actor = |id| Actor::new(&self.shared, id, pause);
        for actor in (0..clients).map(actor) {
            match workload {
                Workload::Causes => self.processes.spawn(causes::run_chains(actor)),
                Workload::Removes => self.processes.spawn(removes::play_rounds(actor)),
                Workload::Expiry => self.processes.spawn(expiry::put_and_read(actor)),
                Workload::Locks => self.processes.spawn(locks::compete(actor)),
                Workload::Watch => self.processes.spawn(watch::write(actor)),
                Workload::TxnAppend => self.processes.spawn(transactions::append(actor)),
                Workload::TxnBank => self.processes.spawn(transactions::transfer(actor)),
                _ => self.processes.spawn(transfers::transfer_and_read(actor)),
            };
        }
        if workload == Workload::Expiry {
            for id in clients..clients + lives::CLIENTS {
                self.processes.spawn(lives::add_and_read(actor(id)));
            }
        }
        if workload == Workload::Transfers {
            self.processes.spawn(transfers::write_chain(actor(clients)));
        }
        if workload.spans_ranges() {
            for id in clients..clients + self.shared.target.regions().count() {
                self.processes.spawn(transactions::write_causally(actor(id)));
            }
        }
        if workload == Workload::Watch {
            for id in 0..watch::WATCHERS {
                self.watchers.spawn(Watcher::follow(actor(id)));
            }
        }
    }

    /// Compares the replicas, waits until the log has expired every key with a TTL, and records the final state.
    pub(super) async fn finish_feature(&mut self, time_limit: Duration) -> Result<()> {
        let watchers = std::mem::take(&mut self.watchers).join_all().await;
        let watchers = watchers.into_iter().collect::<Result<Vec<_>>>()?;
        let workload = self.workload();
        for (name, _) in workload.keyspaces() {
            self.shared.target.replicas_equal(name, time_limit).await?;
        }
        let mut actor = Actor::new(&self.shared, 0, Duration::ZERO);
        if workload.spans_ranges() {
            return Box::pin(transactions::read_back(actor, time_limit)).await;
        }
        if workload == Workload::Removes {
            return Box::pin(removes::read_back(actor, time_limit)).await;
        }
        let keyspace = actor.at(Level::Strict);
        let expired = async || lasting_content(&keyspace).await;
        let base = eventually("every key with a TTL has expired", time_limit, expired).await?;
        if workload == Workload::Expiry {
            expiry::record_final_reads(&mut actor, &base)?;
        }
        for watcher in watchers {
            Box::pin(watcher.compare(&base, time_limit)).await?;
        }
        Ok(())
    }
}

/// Scans a keyspace. Fails if a key has a TTL.
async fn lasting_content(keyspace: &Keyspace) -> Result<Content> {
    let (mut content, mut next) = (Content::new(), Some(Scan::all()));
    while let Some(scan) = next {
        let page = keyspace.scan_entries(scan).await?.value;
        for entry in &page.entries {
            if entry.expiry.is_some() {
                bail!("this key still exists: {entry:?}");
            }
            if let Some(key) = workload_key(&entry.key) {
                content.insert(key, number_of(entry)?);
            }
        }
        next = page.next;
    }
    Ok(content)
}

/// Returns a key as text, unless the probe for unserved ranges wrote it.
fn workload_key(key: &[u8]) -> Option<String> {
    Some(String::from_utf8_lossy(key).into_owned()).filter(|key| !key.contains(PROBE))
}

fn number_of(entry: &Entry) -> Result<i64> {
    match entry.bytes() {
        Some(bytes) => value_of(bytes),
        None => bail!("a register has a value of another type: {entry:?}"),
    }
}
