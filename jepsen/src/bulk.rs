//! Rows that make the stores of a soak run larger than the block cache. They share the keyspace of the
//! availability probes. A row's number determines its value, so reads need no history.

use std::time::Duration;

use anyhow::{Context, Error, Result, ensure};
use latitude_checker::availability::first_key;
use latitude_client::{Keyspace, Value};
use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::availability::{KEYSPACE, create_keyspace};
use crate::target::Target;

/// The number of ranges in the keyspace.
pub const RANGES: u32 = 64;
const VALUE_BYTES: u32 = 4 << 10;
/// The number of requests in flight while all rows are written or read.
const CLIENTS: u32 = 128;
/// The time between two random reads.
const PAUSE: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(60);

/// The rows, which never change after they are written.
#[derive(Clone)]
pub struct Bulk {
    target: Target,
    rows: u32,
}

impl Bulk {
    /// Creates the keyspace, and fills it with values that do not compress.
    ///
    /// # Errors
    /// If a request fails.
    pub async fn write(target: &Target, megabytes: u16) -> Result<Self> {
        if let Err(error) = create_keyspace(target, RANGES).await {
            // On a busy machine, the elections outlast the call. The writes below wait for them.
            let cause = error.downcast_ref::<latitude_client::Error>();
            if !cause.is_some_and(latitude_client::Error::may_have_applied) {
                return Err(error);
            }
        }
        let rows = (1 << 20) / VALUE_BYTES * u32::from(megabytes);
        let bulk = Self { target: target.clone(), rows };
        let put = |keyspace: Keyspace, row| async move {
            keyspace.put(key(row), value(row)).await?;
            Ok(())
        };
        bulk.for_each_row(put).await.context("cannot write the bulk rows")?;
        Ok(bulk)
    }

    /// Reads random rows in each region in turn, and returns only if one is wrong. Reads may fail during faults.
    pub async fn find_wrong_row(self, seed: u64) -> Error {
        let mut random = SmallRng::seed_from_u64(seed);
        let keyspace = |region: &str| self.target.client(region).keyspace(KEYSPACE);
        let keyspaces: Vec<Keyspace> = self.target.regions().map(keyspace).collect();
        loop {
            for keyspace in &keyspaces {
                let row = random.random_range(0..self.rows);
                if let Ok(answer) = keyspace.get(key(row)).await
                    && let Err(error) = ensure_intact(row, answer.value)
                {
                    return error;
                }
                sleep(PAUSE).await;
            }
        }
    }

    /// Reads every row, and compares the replicas.
    ///
    /// # Errors
    /// If a row is wrong or unreadable, or replicas differ.
    pub async fn verify(&self) -> Result<()> {
        let get = |keyspace: Keyspace, row| async move {
            ensure_intact(row, keyspace.get(key(row)).await?.value)
        };
        self.for_each_row(get).await?;
        self.target.replicas_equal(KEYSPACE, TIMEOUT).await
    }

    async fn for_each_row<F>(&self, request: fn(Keyspace, u32) -> F) -> Result<()>
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let keyspace = self.target.any().keyspace(KEYSPACE).with_timeout(TIMEOUT);
        let mut requests = JoinSet::<Result<()>>::new();
        for row in 0..self.rows {
            if row >= CLIENTS
                && let Some(result) = requests.join_next().await
            {
                result??;
            }
            requests.spawn(request(keyspace.clone(), row));
        }
        requests.join_all().await.into_iter().collect()
    }
}

fn key(row: u32) -> String {
    format!("{}-bulk-{row}", first_key(row % RANGES))
}

fn value(row: u32) -> Vec<u8> {
    let mut bytes = vec![0; VALUE_BYTES as usize];
    SmallRng::seed_from_u64(row.into()).fill_bytes(&mut bytes);
    bytes
}

fn ensure_intact(row: u32, found: Option<Value>) -> Result<()> {
    let found = found.with_context(|| format!("the row {} is missing", key(row)))?;
    ensure!(found.bytes == value(row), "the row {} has a wrong value", key(row));
    Ok(())
}
