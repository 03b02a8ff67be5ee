//! The cluster under test, as its clients reach it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use latitude_client::{Client, Net, Reason, Tcp, wire};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// The time between two attempts.
pub(crate) const POLL: Duration = Duration::from_millis(50);
/// The time allowed for an in-flight local write to be acknowledged and replicated to other nodes.
const REPLICATION_DELAY: Duration = Duration::from_secs(1);

/// The longest time that a partition waits for the reply to a transaction.
const COMMIT_WAIT: Duration = Duration::from_secs(3);

/// A client in each region, and the address of each node.
#[derive(Clone)]
pub struct Target {
    clients: Vec<(String, Client)>,
    /// The name and address of each node.
    nodes: Vec<(String, String)>,
    /// The number of live [`LocalWritePause`] guards.
    pauses: Arc<AtomicUsize>,
    /// The number of successful operations of all loads.
    successes: Arc<AtomicU64>,
    /// Gets the region of each client whose transaction has just replied. `None` before the first.
    commits: watch::Sender<Option<String>>,
    net: Arc<dyn Net>,
}

/// A guard that pauses the local writes of all loads until it is dropped.
#[must_use]
pub struct LocalWritePause(Arc<AtomicUsize>);

impl Drop for LocalWritePause {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Target {
    /// Creates a target from a client per region. Panics if there is no client.
    pub fn new(clients: Vec<(String, Client)>, nodes: Vec<(String, String)>) -> Self {
        assert!(!clients.is_empty(), "a target needs at least one client");
        Self {
            clients,
            nodes,
            pauses: Arc::default(),
            successes: Arc::default(),
            commits: watch::Sender::default(),
            net: Arc::new(Tcp),
        }
    }

    /// Replaces plain TCP as the network for further connections.
    pub(crate) fn with_net(self, net: Arc<dyn Net>) -> Self {
        Self { net, ..self }
    }

    /// The network for further connections to the nodes.
    pub(crate) fn net(&self) -> Arc<dyn Net> {
        Arc::clone(&self.net)
    }

    /// Discovers the nodes and regions of a running cluster.
    ///
    /// # Errors
    /// If no node replies.
    pub async fn find(seeds: &[String]) -> Result<Self> {
        let nodes = Client::builder().seeds(seeds).build().admin().nodes().await?;
        let nodes = nodes.into_iter().filter(|node| node.live);
        let (mut clients, mut named) = (BTreeMap::new(), Vec::new());
        for node in nodes {
            let client = || Client::builder().seeds(seeds).region(&node.region).build();
            clients.entry(node.region.clone()).or_insert_with(client);
            named.push((format!("n{}", node.node), node.address));
        }
        ensure!(!clients.is_empty(), "the cluster has no live node");
        Ok(Self::new(clients.into_iter().collect(), named))
    }

    /// The regions with a client.
    pub fn regions(&self) -> impl Iterator<Item = &str> + Clone {
        self.clients.iter().map(|(region, _)| region.as_str())
    }

    /// The client of a region. Panics if there is none.
    pub fn client(&self, region: &str) -> &Client {
        let found = self.clients.iter().find(|(known, _)| known == region);
        &found.unwrap_or_else(|| panic!("no client is in {region}")).1
    }

    /// The client of the first region.
    pub fn any(&self) -> &Client {
        &self.clients[0].1
    }

    /// The name and the address of each node.
    pub fn nodes(&self) -> &[(String, String)] {
        &self.nodes
    }

    /// Pauses local writes, and waits for the acknowledged ones to reach other nodes. A local write is
    /// acknowledged once it is on one disk, so without this pause it could be lost with that disk.
    pub async fn pause_local_writes(&self) -> LocalWritePause {
        self.pauses.fetch_add(1, Ordering::SeqCst);
        let pause = LocalWritePause(Arc::clone(&self.pauses));
        sleep(REPLICATION_DELAY).await;
        pause
    }

    /// Reports that an operation of a load has succeeded.
    pub(crate) fn on_success(&self) {
        self.successes.fetch_add(1, Ordering::SeqCst);
    }

    /// Waits for `count` further successes, but no longer than `time_limit`.
    pub(crate) async fn await_successes(&self, count: u64, time_limit: Duration) {
        let successes = || self.successes.load(Ordering::SeqCst);
        let (goal, deadline) = (successes() + count, Instant::now() + time_limit);
        while successes() < goal && Instant::now() < deadline {
            sleep(POLL).await;
        }
    }

    /// Reports that a transaction over several ranges has just replied in a region.
    pub(crate) fn on_commit(&self, region: &str) {
        self.commits.send_replace(Some(region.to_owned()));
    }

    /// Waits briefly for the next such reply in one of these regions, if the load has transactions.
    pub(crate) async fn next_commit(&self, regions: &[&str]) {
        let mut commits = self.commits.subscribe();
        let replied = async {
            while commits.borrow().is_some() && commits.changed().await.is_ok() {
                if commits.borrow().as_deref().is_some_and(|region| regions.contains(&region)) {
                    return;
                }
            }
        };
        drop(timeout(COMMIT_WAIT, replied).await);
    }

    /// Whether loads may send local writes now.
    pub(crate) fn allows_local_writes(&self) -> bool {
        self.pauses.load(Ordering::SeqCst) == 0
    }

    /// Drops a keyspace, if it exists.
    ///
    /// # Errors
    /// If no attempt succeeds within `time_limit`.
    pub async fn drop_keyspace(&self, name: &str, time_limit: Duration) -> Result<()> {
        let admin = self.any().admin();
        let drop_keyspace = async || match admin.drop_keyspace(name).await {
            Err(error) if error.reason != Reason::KeyspaceUnknown => Err(error.into()),
            _ => Ok(()),
        };
        eventually("the keyspace is dropped", time_limit, drop_keyspace).await
    }

    /// Waits until all local writes of a keyspace are in the log, and all replicas have applied it and are equal.
    ///
    /// # Errors
    /// If that does not happen within `time_limit`, or replicas differ.
    pub async fn replicas_equal(&self, keyspace: &str, time_limit: Duration) -> Result<()> {
        eventually("every local write is in the log", time_limit, async || {
            for (name, address) in &self.nodes {
                let held = self.any().deltas_at(address, keyspace).await?;
                ensure!(held.deltas.is_empty(), "{name} holds {:?}", held.deltas);
            }
            Ok(())
        })
        .await?;
        let admin = self.any().admin();
        for range in admin.ranges(keyspace).await? {
            // An audit is incomplete while a replica moves, so retry it.
            let audit = eventually("all replicas are compared", time_limit, async || {
                let audit = admin.audit_listed(&range, Some(time_limit)).await?;
                ensure!(audit.verdict() != wire::AuditVerdict::Incomplete, "{audit:?}");
                Ok(audit)
            });
            let audit = audit.await?;
            ensure!(audit.verdict() == wire::AuditVerdict::Equal, "{audit:?}");
        }
        Ok(())
    }
}

/// Retries `attempt` until it succeeds.
///
/// # Errors
/// The last failure, if it does not succeed within `time_limit`.
pub async fn eventually<T>(
    what: &str,
    time_limit: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T>,
) -> Result<T> {
    let deadline = Instant::now() + time_limit;
    loop {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(error) if Instant::now() >= deadline => {
                bail!("timed out waiting until {what}: {error:#}")
            }
            Err(_) => sleep(POLL).await,
        }
    }
}
