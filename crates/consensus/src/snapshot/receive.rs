//! Receives a snapshot: verifies its parts in order, and stages their rows outside the store.
//!
//! The replica does not change until the snapshot is complete, durable, and matches the sender's checksum. An
//! invalid part aborts the transfer: its rows are removed, and the sender starts over.
//!
//! After an interruption the sender repeats the parts that had no reply. A repeated part is acknowledged again, and
//! a part that arrives after a lost one is rejected. Neither aborts the transfer.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use latitude_range::{ImageChecksum, RangeMeta};
use latitude_storage::{Column, Lane, SetName, key, offload};
use latitude_types::{Generation, RangeId};
use openraft::async_runtime::WatchReceiver;
use openraft::{Raft, Snapshot};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::compression::decompress;
use super::install::ReplicaStore;
use super::{Header, RESUMABLE_FOR, SnapshotData, SnapshotStats, StagedSet, Step};
use crate::apply::state_machine::StateMachine;
use crate::snapshot::creation::Creation;
use crate::types::{TypeConfig, Vote};
use crate::wire::{self, Part, SnapshotPart, SnapshotReply};

/// A transfer is aborted if no part arrives for this long. The sender retries for [`RESUMABLE_FOR`], and the extra
/// minute covers the time that it needs to detect the interruption.
const IDLE_TIMEOUT: Duration = RESUMABLE_FOR.saturating_add(Duration::from_secs(60));
/// Another transfer with the same vote may replace one that creates a replica, once no part has arrived for
/// this long: at first, and at most. The time doubles with each replacement, because a part may need longer on a slow link.
const REPLACEABLE_AFTER: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(48));
/// Space that must stay free on the disk, in addition to the snapshot's size, which its compaction may need again.
const SPARE_BYTES: u64 = 64 << 20;

/// The receiving end of one replica. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Receiver {
    store: ReplicaStore,
    incoming: Arc<Mutex<Option<Incoming>>>,
    begun: Arc<Notify>,
    /// Resolves when the latest compressed part has been handled.
    last_compressed: Arc<Mutex<Option<oneshot::Receiver<()>>>>,
}

/// The replica that a snapshot is for.
#[derive(Clone)]
enum Target {
    /// An existing replica.
    Replica(Raft<TypeConfig, StateMachine>),
    /// A replica that the snapshot creates.
    New(Creation),
}

/// The latest installation of each range on this node, for a sender that repeats the end of its transfer. It
/// outlives the [`Receiver`], because a new replica gets another one when it opens.
pub(super) type Installations = Arc<Mutex<BTreeMap<RangeId, Installation>>>;

/// The receiver's generation, and the vote, number and checksum of a transfer.
type TransferId = (Generation, Vote, u64, u64);

/// An installation that is running or has ended.
pub(super) struct Installation {
    of: TransferId,
    outcome: Shared<BoxFuture<'static, Result<SnapshotReply, String>>>,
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
    /// See [`REPLACEABLE_AFTER`].
    replaceable_after: Duration,
    set: StagedSet,
}

impl Receiver {
    pub(crate) fn new(store: ReplicaStore) -> Self {
        Self {
            store,
            incoming: Arc::default(),
            begun: Arc::default(),
            last_compressed: Arc::default(),
        }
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
        self.take_for(Target::Replica(raft.clone()), part).await
    }

    /// Handles a part for a replica that the snapshot creates.
    pub(crate) async fn make(
        &self,
        creation: &Creation,
        part: SnapshotPart,
    ) -> io::Result<SnapshotReply> {
        self.take_for(Target::New(creation.clone()), part).await
    }

    async fn take_for(&self, target: Target, part: SnapshotPart) -> io::Result<SnapshotReply> {
        let SnapshotPart { vote, transfer, part } = part;
        let vote = Vote::from(vote);
        if !vote.committed {
            return Ok(SnapshotReply::Refused("only a leader sends snapshots".into()));
        }
        let own = match &target {
            Target::Replica(raft) => raft.metrics().borrow_watched().vote,
            Target::New(_) => vote,
        };
        if own.leader_id > vote.leader_id {
            return Ok(SnapshotReply::HigherVote((&own).into()));
        }
        let taken = match part {
            Part::Begin(header) => self.begin(target, own, vote, transfer, header).await,
            Part::Chunk { .. } | Part::Piece { .. } => {
                self.stage((vote, transfer), part.size(), Ok(part)).await
            }
            Part::Compressed(frame) => self.stage_compressed((vote, transfer), frame).await,
            Part::End { rows, checksum } => {
                let of = (self.store.generation, vote, transfer, checksum);
                match self.end(vote, transfer, rows, checksum) {
                    Ok(whole) => return self.spawn_install(target, whole, of).await,
                    Err(error) => self.repeat_outcome(of).await.unwrap_or(Err(error)),
                }
            }
        };
        Ok(taken.unwrap_or_else(|error| {
            let range = self.store.range;
            tracing::warn!(%range, %error, "a snapshot was refused");
            SnapshotStats::count(&self.store.snapshots.stats.failed, 1);
            SnapshotReply::Refused(error.to_string())
        }))
    }

    async fn begin(
        &self,
        target: Target,
        own: Vote,
        vote: Vote,
        transfer: u64,
        encoded: Bytes,
    ) -> io::Result<SnapshotReply> {
        let doubled = self.lock().as_ref().map(|replaced| 2 * replaced.replaceable_after);
        let replaceable_after = doubled.unwrap_or(REPLACEABLE_AFTER.0).min(REPLACEABLE_AFTER.1);
        if let Some(reply) = make_room(&mut self.lock(), &target, vote) {
            return Ok(reply);
        }
        let header = Header::decode(&encoded)?;
        let set = {
            let (receiver, target, header) = (self.clone(), target.clone(), header.clone());
            let prepare = move || receiver.prepare(&target, vote, &header);
            offload(&*self.store.engine, Lane::Foreground, prepare)
        };
        let Some(set) = set.await? else { return Ok(SnapshotReply::Installed((&own).into())) };
        let mut slot = self.lock();
        // Another transfer may have begun in the meantime.
        if let Some(reply) = make_room(&mut slot, &target, vote) {
            return Ok(reply);
        }
        let mut checksum = ImageChecksum::default();
        checksum.add(&encoded, b"");
        *slot = Some(Incoming {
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
            replaceable_after,
            set,
        });
        self.begun.notify_one();
        Ok(SnapshotReply::Taken)
    }

    /// Checks a header against the store, and starts the set for its rows. `None`: the base already has all
    /// entries of the snapshot. Waits for the disk.
    fn prepare(
        &self,
        target: &Target,
        vote: Vote,
        header: &Header,
    ) -> io::Result<Option<StagedSet>> {
        let ReplicaStore { engine, range, snapshots, .. } = &self.store;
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
                creation.check_role(header)?;
                creation.check_keys(header)?;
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
            return Ok(None);
        }
        StagedSet::begin(engine, SetName(snapshots.next()), header).map(Some)
    }

    /// Handles a compressed part. Parts are decompressed in parallel, and staged in the order of their arrival.
    async fn stage_compressed(
        &self,
        transfer: (Vote, u64),
        frame: Bytes,
    ) -> io::Result<SnapshotReply> {
        let (_until_handled, handled) = oneshot::channel();
        let previous = self.last_compressed.lock().replace(handled);
        let size = frame.len();
        let part = offload(&*self.store.engine, Lane::Background, move || decompress(&frame)).await;
        if let Some(previous) = previous {
            // The channel only closes.
            let _ = previous.await;
        }
        self.stage(transfer, size, part).await
    }

    /// Handles a chunk or a piece that had `size` bytes in transit. Anything else aborts the transfer.
    async fn stage(
        &self,
        (vote, transfer): (Vote, u64),
        size: usize,
        part: io::Result<Part>,
    ) -> io::Result<SnapshotReply> {
        let ReplicaStore { engine, range, snapshots, .. } = &self.store;
        let staged = {
            let free = engine.free_space().map_err(io::Error::other)?;
            let mut slot = self.lock();
            let mut incoming = current(&mut slot, vote, transfer)?;
            incoming.last_part = Instant::now();
            let (seq, crc, bytes, ends_chunk) = match part? {
                Part::Chunk { seq, crc, rows } => (seq, crc, rows, true),
                Part::Piece { seq, crc, bytes } => (seq, crc, bytes, false),
                _ => return Err(refused("a compressed part holds no rows")),
            };
            let rows = match seq.cmp(&incoming.seq) {
                Ordering::Equal => {
                    incoming.check(crc, &bytes, free)?;
                    SnapshotStats::count(&snapshots.stats.bytes_received, size as u64);
                    if ends_chunk {
                        incoming.decode_rows(&bytes)?
                    } else {
                        incoming.pieces.extend_from_slice(&bytes);
                        Vec::new()
                    }
                }
                // The reply still waits for the earlier rows, so that a slow disk slows down the sender.
                Ordering::Less => Vec::new(),
                Ordering::Greater => {
                    let why = format!("received part {seq}, but expected part {}", incoming.seq);
                    *slot = Some(incoming);
                    return Ok(SnapshotReply::Refused(why));
                }
            };
            let staged = incoming.set.put(rows);
            // The transfer continues only if the part was accepted.
            *slot = Some(incoming);
            staged
        };
        if let Err(error) = staged.await {
            // The set is lost, so abort the transfer, unless another one has replaced it.
            drop(current(&mut self.lock(), vote, transfer));
            return Err(error);
        }
        snapshots.reached(*range, Step::Receive).map(|()| SnapshotReply::Taken)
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

    /// Installs the snapshot in a task of its own, so that a broken connection does not cancel it.
    async fn spawn_install(
        &self,
        target: Target,
        whole: Incoming,
        of: TransferId,
    ) -> io::Result<SnapshotReply> {
        let receiver = self.clone();
        let task = tokio::spawn(async move { receiver.install(target, whole).await });
        let outcome = async { task.await? };
        let outcome = outcome.map(|outcome| outcome.map_err(|error| error.to_string()));
        let outcome = outcome.boxed().shared();
        let installation = Installation { of, outcome: outcome.clone() };
        self.store.snapshots.installations.lock().insert(self.store.range, installation);
        outcome.await.map_err(io::Error::other)
    }

    /// Waits for the outcome of a transfer whose end has arrived before. `None`: it has not.
    async fn repeat_outcome(&self, of: TransferId) -> Option<io::Result<SnapshotReply>> {
        let outcome = {
            let installations = self.store.snapshots.installations.lock();
            installations.get(&self.store.range).filter(|last| last.of == of)?.outcome.clone()
        };
        Some(outcome.await.map_err(io::Error::other))
    }

    async fn install(&self, target: Target, whole: Incoming) -> io::Result<SnapshotReply> {
        let Incoming { vote, header, mut set, .. } = whole;
        let ReplicaStore { range, snapshots, .. } = &self.store;
        SnapshotStats::count(&snapshots.stats.received, 1);
        set.finish().await?;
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

/// Aborts the running transfer for a new one. Returns the reply to the new one if the running one has priority.
fn make_room(slot: &mut Option<Incoming>, target: &Target, vote: Vote) -> Option<SnapshotReply> {
    let other = slot.as_ref()?;
    if other.vote.leader_id > vote.leader_id {
        return Some(SnapshotReply::HigherVote((&other.vote).into()));
    }
    // Several replicas of a child range may send the snapshot. They must not cancel each other forever.
    let is_running = other.vote == vote && other.last_part.elapsed() < other.replaceable_after;
    if matches!(target, Target::New(_)) && is_running {
        return Some(SnapshotReply::Refused("another transfer is creating the replica".into()));
    }
    *slot = None;
    None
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
    /// Checks that the next part is undamaged, and fits into `free` bytes.
    fn check(&mut self, crc: u32, bytes: &[u8], free: u64) -> io::Result<()> {
        let seq = self.seq;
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
