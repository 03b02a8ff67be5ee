//! Load in which no client may see an error.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use latitude_client::{Client, Level};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::fixture::{Fixture, TIMEOUT, regions};

const WORKERS_PER_REGION: usize = 3;
/// The timeout of an operation.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(30);

/// Workers in every region. Each writes its own key and reads it back.
pub struct Steady {
    workers: JoinSet<Result<()>>,
    done: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
}

impl Steady {
    /// Starts the workers on a keyspace.
    pub fn start(fixture: &Fixture, keyspace: &str) -> Self {
        Self::with_clients(|region| fixture.client(region), keyspace)
    }

    /// The same, with a custom client for each region.
    pub fn with_clients(client: impl Fn(&str) -> Client, keyspace: &str) -> Self {
        let (done, stop) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let mut workers = JoinSet::new();
        for region in regions() {
            let client = client(region);
            for worker in 0..WORKERS_PER_REGION {
                let keyspace = client
                    .keyspace(keyspace)
                    .with_level(Level::Strict)
                    .with_timeout(OPERATION_TIMEOUT);
                let (done, stop) = (Arc::clone(&done), Arc::clone(&stop));
                workers.spawn(async move {
                    let mut round = 0u64;
                    while !stop.load(Ordering::SeqCst) {
                        round += 1;
                        // First letters that are spread over all ranges.
                        let letter = b"07DKRYbipw"[(round % 10) as usize] as char;
                        let key = format!("{letter}-{region}-{worker}");
                        let value = round.to_string();
                        let here = || format!("in {region}, round {round}");
                        keyspace.put(&key, value.clone()).await.with_context(here)?;
                        let found = keyspace.get(&key).await.with_context(here)?.value;
                        let found = found.map(|found| found.bytes);
                        ensure!(
                            found.as_deref() == Some(value.as_bytes()),
                            "{key} holds {found:?}, not {value}, {}",
                            here()
                        );
                        done.fetch_add(2, Ordering::SeqCst);
                    }
                    Ok(())
                });
            }
        }
        Self { workers, done, stop }
    }

    /// The number of operations completed so far.
    pub fn done(&self) -> u64 {
        self.done.load(Ordering::SeqCst)
    }

    /// Waits until `operations` more operations have completed.
    ///
    /// # Errors
    /// If a client sees an error, or they do not complete in time.
    pub async fn advance(&mut self, operations: u64) -> Result<()> {
        let (from, deadline) = (self.done(), Instant::now() + TIMEOUT);
        while self.done() < from + operations {
            self.ensure_no_errors()?;
            ensure!(Instant::now() < deadline, "the load makes no progress");
            sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }

    /// Checks that no client has seen an error.
    ///
    /// # Errors
    /// The client's error.
    pub fn ensure_no_errors(&mut self) -> Result<()> {
        match self.workers.try_join_next() {
            Some(ended) => {
                ended?.context("an error reached a caller")?;
                bail!("a worker stopped early")
            }
            None => Ok(()),
        }
    }

    /// Stops the load.
    ///
    /// # Errors
    /// If a client saw an error.
    pub async fn finish(mut self) -> Result<()> {
        self.stop.store(true, Ordering::SeqCst);
        while let Some(ended) = self.workers.join_next().await {
            ended?.context("an error reached a caller")?;
        }
        Ok(())
    }
}
