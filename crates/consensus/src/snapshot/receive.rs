//! Receives a snapshot: verifies its parts in order, and stages their rows outside the store.
//!
//! The replica does not change until the snapshot is complete, durable, and matches the sender's checksum. An
//! invalid part aborts the transfer: its rows are removed, and the sender starts over.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use latitude_range::{ImageChecksum, RangeMeta, image_spans};
use latitude_storage::{Column, SetName, Staging, key};
use openraft::async_runtime::WatchReceiver;
use openraft::{Raft, Snapshot};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::install::ReplicaStore;
use super::{Header, SnapshotData, SnapshotStats, StagedSet, Step, wait_for_callback};
use crate::apply::state_machine::StateMachine;
use crate::snapshot::creation::Creation;
use crate::types::{TypeConfig, Vote};
use crate::wire::{self, Part, SnapshotPart, SnapshotReply};

/// A transfer is aborted if no part arrives for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Another transfer with the same vote may replace one that creates a replica, once no part has arrived for
/// this long.
const REPLACEABLE_AFTER: Duration = Duration::from_secs(3);
/// Space that must stay free on the disk, in addition to the second copy of the snapshot during its installation.
const SPARE_BYTES: u64 = 64 << 20;

/// The receiving end of one replica. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Receiver {
    store: ReplicaStore,
    incoming: Arc<Mutex<Option<Incoming>>>,
    begun: Arc<Notify>,
}

/// The replica that a snapshot is for.
#[derive(Clone, Copy)]
enum Target<'a> {
    /// An existing replica.
    Replica(&'a Raft<TypeConfig, StateMachine>),
    /// A replica that the snapshot creates.
    New(&'a Creation),
}

/// A running transfer.
struct Incoming {
    vote: Vote,
    transfer: u64,
    header: Header,
    /// The number of the next part.
    seq: u32,
    /// The pieces of a chunk that is not complete yet.
    pieces: Vec<u8>,
    rows: u64,
    bytes: u64,
    checksum: ImageChecksum,
    /// Whether the metadata row and the applied row have arrived and match the header.
    repeated: [bool; 2],
    last_part: Instant,
    /// Declared before the set that it fills, so it is dropped first.
    staging: Box<dyn Staging>,
    set: StagedSet,
}

impl Receiver {
    pub(crate) fn new(store: ReplicaStore) -> Self {
        Self { store, incoming: Arc::default(), begun: Arc::default() }
    }

    /// Aborts a transfer that has timed out. Its sender has probably abandoned it.
    pub(crate) fn abort_if_timed_out(&self) {
        let mut incoming = self.lock();
        if incoming.as_ref().is_some_and(|incoming| incoming.last_part.elapsed() > IDLE_TIMEOUT) {
            *incoming = None;
        }
    }

    /// Resolves once a transfer has begun since the last call.
    pub(crate) async fn begun(&self) {
        self.begun.notified().await;
    }

    /// Whether a transfer is running.
    pub(crate) fn is_receiving(&self) -> bool {
        self.lock().is_some()
    }

    /// Handles a part for an existing replica. The work before the first await runs in the order of the
    /// calls.
    ///
    /// # Errors
    /// The replica has stopped.
    pub(crate) async fn take(
        &self,
        raft: &Raft<TypeConfig, StateMachine>,
        part: SnapshotPart,
    ) -> io::Result<SnapshotReply> {
        self.take_for(Target::Replica(raft), part).await
    }

    /// Handles a part for a replica that the snapshot creates.
    pub(crate) async fn make(
        &self,
        creation: &Creation,
        part: SnapshotPart,
    ) -> io::Result<SnapshotReply> {
        self.take_for(Target::New(creation), part).await
    }

    async fn take_for(&self, target: Target<'_>, part: SnapshotPart) -> io::Result<SnapshotReply> {
        let SnapshotPart { vote, transfer, part } = part;
        let vote = Vote::from(vote);
        if !vote.committed {
            return Ok(SnapshotReply::Refused("only a leader sends snapshots".into()));
        }
        let own = match target {
            Target::Replica(raft) => raft.metrics().borrow_watched().vote,
            Target::New(_) => vote,
        };
        if own.leader_id > vote.leader_id {
            return Ok(SnapshotReply::HigherVote((&own).into()));
        }
        let taken = match part {
            Part::Begin(header) => self.begin(target, own, vote, transfer, &header),
            Part::Chunk { seq, crc, rows } => {
                self.chunk(vote, transfer, seq, crc, &rows).await.map(|()| SnapshotReply::Taken)
            }
            Part::Piece { seq, crc, bytes } => {
                self.piece(vote, transfer, seq, crc, &bytes).map(|()| SnapshotReply::Taken)
            }
            Part::End { rows, checksum } => match self.end(vote, transfer, rows, checksum) {
                Ok(whole) => return self.install(target, whole).await,
                Err(error) => Err(error),
            },
        };
        Ok(taken.unwrap_or_else(|error| {
            let range = self.store.range;
            tracing::warn!(%range, %error, "a snapshot was refused");
            SnapshotStats::count(&self.store.snapshots.stats.failed, 1);
            SnapshotReply::Refused(error.to_string())
        }))
    }

    fn begin(
        &self,
        target: Target<'_>,
        own: Vote,
        vote: Vote,
        transfer: u64,
        encoded: &[u8],
    ) -> io::Result<SnapshotReply> {
        let ReplicaStore { engine, range, snapshots, .. } = &self.store;
        let mut incoming = self.lock();
        if let Some(other) = &*incoming
            && other.vote.leader_id > vote.leader_id
        {
            return Ok(SnapshotReply::HigherVote((&other.vote).into()));
        }
        // Several replicas of a child range may send the snapshot. They must not cancel each other forever.
        let is_running =
            |other: &Incoming| other.vote == vote && other.last_part.elapsed() < REPLACEABLE_AFTER;
        if matches!(target, Target::New(_)) && incoming.as_ref().is_some_and(is_running) {
            return Ok(SnapshotReply::Refused("another transfer is creating the replica".into()));
        }
        // Abort the previous transfer, if there is one.
        *incoming = None;
        let header = Header::decode(encoded)?;
        let mut before = Header::read(*range, &*engine.snapshot());
        if matches!(target, Target::New(creation) if creation.replaces().is_some()) {
            // The node may have dropped deltas that the damaged base has folded. That base may also be unreadable.
            if matches!(&before, Ok(Some(old)) if old.last.index > header.last.index) {
                return Err(refused(
                    "the snapshot is older than the replica that it would replace",
                ));
            }
            before = Ok(None);
        }
        let before = before?;
        let meta = match (&before, target) {
            (None, Target::New(creation)) => {
                creation.check_keys(&header)?;
                creation.meta().clone()
            }
            // The old replica's rows and vote must be deleted first.
            (Some(_), Target::New(_)) => {
                return Err(refused("an older replica of the range still exists on this node"));
            }
            (Some(before), Target::Replica(_)) => before.meta.clone(),
            (None, Target::Replica(_)) => {
                let row = engine.get(Column::Base, &key::local::meta(*range));
                let row = row.map_err(io::Error::other)?.ok_or_else(|| refused("no such range"))?;
                RangeMeta::decode(&row).map_err(io::Error::other)?
            }
        };
        if let Some(why) = header.mismatch_with(&meta) {
            return Err(refused(&why));
        }
        if header.last.leader_id > vote.leader_id {
            return Err(refused("the snapshot holds entries from a later leader than its sender"));
        }
        if before.is_some_and(|before| before.last.index >= header.last.index) {
            return Ok(SnapshotReply::Installed((&own).into()));
        }
        let set = SetName(snapshots.next());
        let guard = StagedSet::new(Arc::clone(engine), set);
        let staging = engine.stage(set, Column::Base, image_spans(&header.meta));
        let mut checksum = ImageChecksum::default();
        checksum.add(encoded, b"");
        *incoming = Some(Incoming {
            vote,
            transfer,
            header,
            seq: 0,
            pieces: Vec::new(),
            rows: 0,
            bytes: 0,
            checksum,
            repeated: [false; 2],
            last_part: Instant::now(),
            staging: staging.map_err(io::Error::other)?,
            set: guard,
        });
        self.begun.notify_one();
        Ok(SnapshotReply::Taken)
    }

    fn piece(&self, vote: Vote, transfer: u64, seq: u32, crc: u32, bytes: &[u8]) -> io::Result<()> {
        let mut slot = self.lock();
        let free = self.store.engine.free_space().map_err(io::Error::other)?;
        let mut incoming = current(&mut slot, vote, transfer)?;
        incoming.check(seq, crc, bytes, free)?;
        incoming.pieces.extend_from_slice(bytes);
        SnapshotStats::count(&self.store.snapshots.stats.bytes_received, bytes.len() as u64);
        *slot = Some(incoming);
        Ok(())
    }

    async fn chunk(
        &self,
        vote: Vote,
        transfer: u64,
        seq: u32,
        crc: u32,
        encoded: &[u8],
    ) -> io::Result<()> {
        let (sender, written) = tokio::sync::oneshot::channel();
        {
            let mut slot = self.lock();
            let free = self.store.engine.free_space().map_err(io::Error::other)?;
            let mut incoming = current(&mut slot, vote, transfer)?;
            incoming.check(seq, crc, encoded, free)?;
            let rows = incoming.decode_rows(encoded)?;
            SnapshotStats::count(&self.store.snapshots.stats.bytes_received, encoded.len() as u64);
            let done = move |result: latitude_storage::Result<()>| drop(sender.send(result));
            incoming.staging.put(rows, Box::new(done));
            // The transfer continues only if the part was accepted.
            *slot = Some(incoming);
        }
        let staged = match written.await {
            Ok(staged) => staged.map_err(io::Error::other),
            Err(_) => Err(refused("the store dropped the operation without a result")),
        };
        if staged.is_err() {
            // The set is lost, so abort the transfer, unless another one has replaced it.
            drop(current(&mut self.lock(), vote, transfer));
        }
        staged?;
        self.store.snapshots.reached(self.store.range, Step::Receive)
    }

    /// Ends a transfer, if it is complete and correct.
    fn end(&self, vote: Vote, transfer: u64, rows: u64, checksum: u64) -> io::Result<Incoming> {
        let incoming = current(&mut self.lock(), vote, transfer)?;
        if (incoming.rows, incoming.checksum.value()) != (rows, checksum) {
            return Err(refused(
                "the snapshot's row count or checksum does not match the sender's",
            ));
        }
        if incoming.repeated != [true; 2] {
            return Err(refused("the snapshot's rows do not match its header"));
        }
        Ok(incoming)
    }

    async fn install(&self, target: Target<'_>, whole: Incoming) -> io::Result<SnapshotReply> {
        let Incoming { vote, header, staging, set, .. } = whole;
        let ReplicaStore { range, snapshots, .. } = &self.store;
        SnapshotStats::count(&snapshots.stats.received, 1);
        wait_for_callback(|done| staging.finish(done)).await?;
        snapshots.reached(*range, Step::Stage)?;
        let raft = match target {
            Target::Replica(raft) => raft,
            Target::New(creation) => {
                creation.install(vote, &header, set).await?;
                return Ok(SnapshotReply::Installed((&vote).into()));
            }
        };
        let meta = header.raft_meta();
        let snapshot =
            Snapshot { meta, snapshot: SnapshotData::Staged { header: Box::new(header), set } };
        let installed = raft.install_full_snapshot(vote, snapshot).await;
        Ok(SnapshotReply::Installed((&installed.map_err(io::Error::other)?.vote).into()))
    }

    fn lock(&self) -> MutexGuard<'_, Option<Incoming>> {
        self.incoming.lock()
    }
}

/// Takes the running transfer out of the slot if it has this vote and number. Leaves any other transfer in
/// place.
fn current(slot: &mut Option<Incoming>, vote: Vote, transfer: u64) -> io::Result<Incoming> {
    match slot.take() {
        Some(incoming) if (incoming.vote, incoming.transfer) == (vote, transfer) => Ok(incoming),
        other => {
            *slot = other;
            Err(refused("this part belongs to a transfer that has ended"))
        }
    }
}

impl Incoming {
    /// Checks that a part is the next one, is undamaged, and fits into `free` bytes.
    fn check(&mut self, seq: u32, crc: u32, bytes: &[u8], free: u64) -> io::Result<()> {
        if seq != self.seq {
            return Err(refused(&format!("received part {seq}, but expected part {}", self.seq)));
        }
        if crc32c::crc32c(bytes) != crc {
            return Err(refused(&format!(
                "part {seq} was damaged in transit: its CRC does not match"
            )));
        }
        self.bytes += bytes.len() as u64;
        if free < self.bytes.saturating_add(SPARE_BYTES) {
            return Err(refused("the disk has too little free space for the snapshot"));
        }
        self.seq += 1;
        self.last_part = Instant::now();
        Ok(())
    }

    /// Decodes the rows of a chunk, which begins with the pieces received before.
    fn decode_rows(&mut self, rest: &[u8]) -> io::Result<Vec<(Bytes, Bytes)>> {
        let mut pieces = std::mem::take(&mut self.pieces);
        let encoded = match pieces.is_empty() {
            true => rest,
            false => {
                pieces.extend_from_slice(rest);
                &pieces[..]
            }
        };
        let rows = wire::decode::<Vec<(Bytes, Bytes)>>(encoded)?;
        let range = self.header.meta.id;
        let expected = [
            (key::local::meta(range), self.header.meta.encode()),
            (key::local::applied(range), wire::encode(&self.header.applied_row())),
        ];
        for (row, value) in &rows {
            self.checksum.add(row, value);
            for (same, (key, expected)) in self.repeated.iter_mut().zip(&expected) {
                *same |= row[..] == key[..] && value[..] == expected[..];
            }
        }
        self.rows += rows.len() as u64;
        Ok(rows)
    }
}

fn refused(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.to_string())
}
