//! Writes a backup of one moment from records that the caller has, such as the rows of a salvaged store.

use bytes::Bytes;
use latitude_client::{Timestamp, wire};

use crate::catalog::Catalog;
use crate::create::STEP_BYTES;
use crate::create::steps::Steps;
use crate::format::{KeyspaceStep, Manifest, Moments, Record, Records};
use crate::place::Place;
use crate::{Error, Result};

/// A backup that is being written. It cannot be restored before [`Snapshot::finish`], and never be continued.
pub struct Snapshot {
    steps: Steps,
    moment: Timestamp,
    keyspaces: Vec<KeyspaceStep>,
    /// The records of the last keyspace that are in no step yet, and their size in memory.
    pending: (Records, usize),
}

impl Snapshot {
    /// Begins a backup in a place that has none.
    pub async fn begin(place: &Place, cluster_id: Bytes, moment: Timestamp) -> Result<Self> {
        let catalog = Catalog::read(place).await?;
        if catalog.last > 0 || catalog.is_encrypted() && !place.keys.encrypts() {
            return Err(Error::Refused(format!(
                "{place} already has a backup: choose an empty place"
            )));
        }
        // The incarnation 0 belongs to no cluster.
        let before = Manifest { chain: 1, cluster_id, ..Manifest::default() };
        let steps = Steps::after(place.clone(), &before, Vec::new());
        Ok(Self { steps, moment, keyspaces: Vec::new(), pending: Default::default() })
    }

    /// Begins a keyspace. The following records belong to it.
    pub async fn add_keyspace(
        &mut self,
        id: u32,
        settings: wire::CreateKeyspaceRequest,
    ) -> Result<()> {
        if self.pending.1 > 0 {
            self.write_step(Manifest::default()).await?;
        }
        self.keyspaces.push(KeyspaceStep { id, settings, ..KeyspaceStep::default() });
        Ok(())
    }

    /// Adds a record to the last keyspace.
    pub async fn add(&mut self, record: Record) -> Result<()> {
        let record = Record { changed: record.changed.min(self.moment.0), ..record };
        self.pending.1 += self.pending.0.push(&record);
        if self.pending.1 >= STEP_BYTES {
            self.write_step(Manifest::default()).await?;
        }
        Ok(())
    }

    /// Completes the backup, and returns the size of its data files. Each of `gaps` describes data that is missing.
    pub async fn finish(mut self, users: Option<wire::Accounts>, gaps: Vec<String>) -> Result<u64> {
        let moments = Some(Moments { from: self.moment.0, to: self.moment.0 });
        self.write_step(Manifest { moments, users, gaps, ..Manifest::default() }).await?;
        self.steps.finish().await
    }

    async fn write_step(&mut self, manifest: Manifest) -> Result<()> {
        let earlier = self.keyspaces.iter().skip(1).map(|_| Records::default());
        let records = earlier.chain([std::mem::take(&mut self.pending).0]).collect();
        let manifest = Manifest { keyspaces: self.keyspaces.clone(), ..manifest };
        self.steps.write(manifest, records).await
    }
}
