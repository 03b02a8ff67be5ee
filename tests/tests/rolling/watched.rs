//! Transactions across two ranges, and one watch that must report each of their writes once.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::{Client, Commit, Event, Transaction, Watch};
use latitude_tests::Fixture;
use tokio::sync::oneshot;
use tokio::time::timeout;

pub(super) const KEYSPACE: &str = "watched";

pub(super) struct WatchedCommits {
    client: Client,
    watch: Watch,
    count: u32,
}

impl WatchedCommits {
    pub(super) async fn new(fixture: &Fixture) -> Result<Self> {
        fixture.keyspace(KEYSPACE, 2).await?;
        let client = fixture.client("us");
        let watch = client.keyspace(KEYSPACE).watch("").await?;
        Ok(Self { client, watch, count: 0 })
    }

    /// Commits one transaction, and checks its events.
    pub(super) async fn commit(&mut self) -> Result<()> {
        self.count += 1;
        let keys = ["0", "z"].map(|range| format!("{range}{}", self.count));
        let writes = Transaction::new().put(keys[0].as_str(), "v").put(keys[1].as_str(), "v");
        let commit = Commit::new().on(&self.client.keyspace(KEYSPACE), writes);
        self.client.commit(commit).await.context("a transaction")?;
        let events = self.watch.barrier().await.context("the watch")?;
        let is_reported = |key: &String| {
            events
                .iter()
                .any(|event| matches!(event, Event::Put { entry, .. } if entry.key == *key))
        };
        ensure!(events.len() == 2 && keys.iter().all(is_reported), "{keys:?}: {events:?}");
        Ok(())
    }

    /// Commits in the background until the returned future is awaited.
    pub(super) fn repeat(mut self) -> impl Future<Output = Result<Self>> {
        let (stop, mut stopped) = oneshot::channel::<()>();
        let task = tokio::spawn(async move {
            while timeout(Duration::from_millis(50), &mut stopped).await.is_err() {
                self.commit().await?;
            }
            self.commit().await.map(|()| self)
        });
        async move {
            drop(stop);
            task.await?
        }
    }
}
