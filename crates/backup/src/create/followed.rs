//! The watch of one keyspace, and its records that are in no step yet.

use std::time::Duration;

use latitude_client::{Changes, Client, Level, Position, Reason, Timestamp, Watch, wire};
use tokio::time::Instant;

use crate::Result;
use crate::format::{KeyspaceStep, Records};

pub(super) struct Followed {
    pub(super) id: u32,
    pub(super) settings: wire::CreateKeyspaceRequest,
    pub(super) records: Records,
    /// Whether this run has saved it, and has not begun to copy keys again since.
    pub(super) is_whole: bool,
    /// A dropped keyspace stays until a step with moments has its last records.
    pub(super) is_dropped: bool,
    /// The position from an earlier run, or empty.
    position: Vec<u8>,
    watch: Option<Watch>,
    barrier: Barrier,
    /// Whether a range has stalled during this barrier. New changes may then be those of the other ranges, and never
    /// end, so only a scan counts as progress.
    has_stalled: bool,
}

enum Barrier {
    None,
    /// The watch last advanced in all ranges at this time.
    Waiting(Instant),
    /// All changes up to this time have been reported.
    Passed(Timestamp),
}

impl From<KeyspaceStep> for Followed {
    fn from(KeyspaceStep { id, settings, position, .. }: KeyspaceStep) -> Self {
        let (records, barrier) = (Records::default(), Barrier::None);
        Self {
            id,
            settings,
            records,
            position,
            watch: None,
            barrier,
            has_stalled: false,
            is_whole: false,
            is_dropped: false,
        }
    }
}

impl Followed {
    pub(super) fn new(id: u32) -> Self {
        KeyspaceStep { id, ..KeyspaceStep::default() }.into()
    }

    pub(super) fn is_started(&self) -> bool {
        self.watch.is_some()
    }

    /// Opens the watch, with a barrier.
    pub(super) async fn start(&mut self, client: &Client) -> Result<()> {
        let keyspace = client.keyspace(&self.settings.name).with_level(Level::Sequential);
        let watch =
            keyspace.without_session().watch("").with_barrier().passing_stuck_transactions();
        self.watch = Some(match &self.position[..] {
            [] => watch.initial().await?,
            position => watch.from(Position::from_bytes(position)?).await?,
        });
        self.barrier = Barrier::Waiting(Instant::now());
        Ok(())
    }

    /// Closes the watch of a dropped keyspace.
    pub(super) fn end(&mut self) {
        (self.watch, self.barrier) = (None, Barrier::None);
    }

    pub(super) fn start_barrier(&mut self) {
        if let Some(watch) = &mut self.watch {
            watch.start_barrier();
            self.barrier = Barrier::Waiting(Instant::now());
            self.has_stalled = false;
        }
    }

    pub(super) fn complete_to(&self) -> Option<Timestamp> {
        if let Barrier::Passed(time) = self.barrier { Some(time) } else { None }
    }

    /// When to give up the barrier, if one is pending.
    pub(super) fn deadline(&self, timeout: Duration) -> Option<Instant> {
        let Barrier::Waiting(since) = self.barrier else { return None };
        let last_part_at = self.watch.as_ref()?.last_part_at().filter(|_| !self.has_stalled);
        Some(since.max(last_part_at.unwrap_or(since)) + timeout)
    }

    pub(super) fn extend_deadline(&mut self, by: Duration) {
        if let Barrier::Waiting(since) = &mut self.barrier {
            *since += by;
        }
    }

    pub(super) fn check_deadline(&self, timeout: Duration) -> Result<()> {
        if self.deadline(timeout).is_none_or(|deadline| Instant::now() < deadline) {
            return Ok(());
        }
        let message = format!(
            "a range of the keyspace {:?} has been unavailable for {timeout:?}, and a backup needs a quorum in \
             every range: see `latitude admin status`, or save the other keyspaces with --exclude",
            self.settings.name
        );
        let watch = self.watch.as_ref().expect("only a watch has a deadline");
        Err(watch.explain(latitude_client::Error::new(Reason::NoQuorum, message)).into())
    }

    /// Returns the next changes of a watch that has started. Cancel-safe.
    pub(super) async fn next(&mut self) -> latitude_client::Result<Changes> {
        let changes = self.watch.as_mut().expect("the watch has started").next().await?;
        if let Barrier::Waiting(since) = &mut self.barrier {
            self.has_stalled |= !changes.stalled.is_empty();
            let has_scanned = changes.stalled.is_empty() && changes.merged_to.is_some();
            let has_replayed = !self.has_stalled && !changes.events.is_empty();
            match changes.complete_to {
                Some(time) => self.barrier = Barrier::Passed(time),
                None if has_scanned || has_replayed => *since = Instant::now(),
                None => {}
            }
        }
        Ok(changes)
    }

    /// Takes the records, and returns them with the position after them.
    pub(super) fn take_step(&mut self) -> (KeyspaceStep, Records) {
        let position = self.watch.as_ref().map(|watch| watch.position().as_bytes().to_vec());
        let position = position.unwrap_or_else(|| self.position.clone());
        let step = KeyspaceStep {
            id: self.id,
            settings: self.settings.clone(),
            position,
            file: None,
            dropped: self.is_dropped,
        };
        (step, std::mem::take(&mut self.records))
    }
}
