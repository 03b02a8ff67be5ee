//! Reports the progress of a backup to its cluster, which shows its age and keeps the deletions that it needs.

use std::path::PathBuf;
use std::time::Duration;

use latitude_client::{Client, Error, Timestamp, wire};
use tokio::time::Instant;

use super::followed::Followed;
use crate::place::Place;

/// Each report changes the directory of every node, so more frequent saves are not all reported.
const EVERY_MIN: Duration = Duration::from_secs(10);

/// The name under which a cluster records a place. It does not depend on the working directory.
pub fn recorded_name(place: &str) -> String {
    let path = place.strip_prefix("file://").unwrap_or(place);
    match std::path::absolute(path) {
        Ok(absolute) if !path.contains("://") => {
            absolute.components().collect::<PathBuf>().display().to_string()
        }
        _ => place.trim_end_matches('/').to_owned(),
    }
}

pub(super) struct Reporter {
    client: Client,
    place: String,
    every: Option<Duration>,
    /// When a save was last reported.
    reported: Option<Instant>,
}

impl Reporter {
    pub(super) fn new(client: &Client, place: &Place, every: Option<Duration>) -> Self {
        Self {
            client: client.clone(),
            place: recorded_name(&place.to_string()),
            every,
            reported: None,
        }
    }

    /// Reports the start of a full backup. It may take longer than the planned interval, so the report has none.
    pub(super) async fn began(&self, keyspaces: &[Followed]) -> Option<Error> {
        self.send(keyspaces, None, None).await
    }

    /// Reports a save. An incomplete one has no `moment`, so that the age of the backup keeps growing.
    pub(super) async fn saved(
        &mut self,
        keyspaces: &[Followed],
        moment: Option<Timestamp>,
    ) -> Option<Error> {
        if self.reported.is_some_and(|reported| reported.elapsed() < EVERY_MIN) {
            return None;
        }
        let error = self.send(keyspaces, moment, self.every).await;
        self.reported = Some(Instant::now());
        error
    }

    /// Returns the error, which leaves the backup valid.
    async fn send(
        &self,
        keyspaces: &[Followed],
        moment: Option<Timestamp>,
        every: Option<Duration>,
    ) -> Option<Error> {
        let request = wire::RecordBackupRequest {
            place: self.place.clone(),
            keyspace_ids: keyspaces.iter().map(|keyspace| keyspace.id).collect(),
            moment: moment.unwrap_or_default().0,
            every_ms: every.unwrap_or_default().as_millis() as u64,
        };
        self.client.admin().record_backup(request).await.err()
    }
}
