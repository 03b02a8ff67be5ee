//! Sends a snapshot: reads one engine snapshot at a limited rate, with a few parts in flight at a time.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use latitude_probe::InjectedBug;
use latitude_range::{ImageChecksum, image_spans};
use latitude_storage::{Column, key};
use openraft::RPCTypes;
use openraft::errors::{RPCError, StreamingError, Unreachable};
use openraft::raft::SnapshotResponse;

use super::{Header, SnapshotStats, Step};
use crate::replication::network::{Class, Peer, unexpected};
use crate::types::{TypeConfig, Vote};
use crate::wire::{self, Part, Request, Response, SnapshotPart, SnapshotReply};

/// The maximum number of parts in flight for one transfer.
const WINDOW: usize = 4;
/// The timeout of a part. It allows for a megabyte on a slow connection, or behind a burst of other messages.
const PART_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for the receiver to sync the staged set and install it.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(600);

type Sent = Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>>;
type Reply = BoxFuture<'static, Result<Response, RPCError<TypeConfig>>>;

/// Sends this replica's base to a peer. Stops when it is dropped.
pub(crate) async fn send(peer: &Peer, vote: Vote) -> Sent {
    let snapshots = &peer.network.store.snapshots;
    // One at a time, so that a snapshot competes only with the log.
    let turn = Arc::clone(&snapshots.outgoing).acquire_owned().await;
    let turn = turn.map_err(|_| transfer_error("the node has stopped sending snapshots"))?;
    let number = snapshots.next();
    let mut transfer = Transfer { peer, vote, number, begun: false, in_flight: VecDeque::new() };
    let sent = async {
        if let Some(reply) = transfer.rows().await? {
            return reply.into_sent();
        }
        // Only the receiver has work left, so the next transfer can start.
        drop(turn);
        transfer.oldest_reply().await?.into_sent()
    }
    .await;
    let to = (peer.network.range, peer.target);
    match sent {
        Ok(_) => snapshots.recipients.progress(to, 0),
        Err(_) => snapshots.recipients.fail(to),
    }
    // Do not count attempts that never began: an unreachable peer is retried indefinitely.
    SnapshotStats::count(&snapshots.stats.sent, u64::from(sent.is_ok()));
    SnapshotStats::count(&snapshots.stats.failed, u64::from(sent.is_err() && transfer.begun));
    sent
}

struct Transfer<'p> {
    peer: &'p Peer,
    vote: Vote,
    number: u64,
    /// Whether the receiver has accepted the header.
    begun: bool,
    in_flight: VecDeque<Reply>,
}

impl Transfer<'_> {
    /// Sends all parts, and waits for all replies but the last. Returns a reply that ends the transfer early.
    async fn rows(&mut self) -> Result<Option<SnapshotReply>, StreamingError<TypeConfig>> {
        let store = &self.peer.network.store;
        let (range, snapshots) = (store.range, &store.snapshots);
        let engine = Arc::clone(&store.engine);
        let view = engine.snapshot();
        let header =
            Header::read(range, &*view).map_err(|error| transfer_error(&error.to_string()))?;
        let header =
            header.ok_or_else(|| transfer_error("the replica has not applied any entry yet"))?;
        if header.last.leader_id > self.vote.leader_id {
            // This replica has been deposed since the snapshot was requested.
            return Err(transfer_error("the base already holds entries from a later leader"));
        }
        tracing::debug!(%range, to = %self.peer.target, upto = header.last.index, "sending a snapshot");
        snapshots
            .reached(range, Step::Build)
            .map_err(|error| transfer_error(&error.to_string()))?;
        let encoded = header.encode();
        let mut checksum = ImageChecksum::default();
        checksum.add(&encoded, b"");
        self.part(Part::Begin(encoded), PART_TIMEOUT);
        // The receiver checks the header before rows are read.
        if let Some(reply) = self.wait_for_window(0).await? {
            return Ok(Some(reply));
        }
        self.begun = true;
        snapshots.recipients.begin((range, self.peer.target), header.last.index);
        let spans = image_spans(&header.meta);
        let mut rows = spans.iter().flat_map(|span| view.scan(Column::Base, span.clone().scan()));
        let chunk_bytes = snapshots.settings.chunk_bytes();
        let (mut seq, mut count, mut more) = (0, 0, true);
        while more {
            let mut chunk: Vec<(Bytes, Bytes)> = Vec::new();
            let mut bytes = 0;
            while bytes < chunk_bytes {
                let Some(row) = rows.next() else {
                    more = false;
                    break;
                };
                let (key, value) = row.map_err(|error| transfer_error(&error.to_string()))?;
                let is_id = || key::local::decode_id_window(&key).is_some();
                if InjectedBug::SnapshotWithoutIds.is_on() && is_id() {
                    continue;
                }
                checksum.add(&key, &value);
                bytes += key.len() + value.len();
                chunk.push((key, value));
            }
            snapshots.recipients.progress((range, self.peer.target), bytes as u64);
            if chunk.is_empty() {
                break;
            }
            count += chunk.len() as u64;
            let mut rows = Bytes::from(wire::encode(&chunk));
            // One row may exceed the message size, so a chunk of more than twice the usual size is sent in
            // pieces.
            while rows.len() > 2 * chunk_bytes {
                let bytes = rows.split_to(chunk_bytes);
                snapshots.pace.pass(bytes.len()).await;
                if let Some(reply) = self.wait_for_window(WINDOW - 1).await? {
                    return Ok(Some(reply));
                }
                self.part(Part::Piece { seq, crc: crc32c::crc32c(&bytes), bytes }, PART_TIMEOUT);
                seq += 1;
            }
            snapshots.pace.pass(rows.len()).await;
            if let Some(reply) = self.wait_for_window(WINDOW - 1).await? {
                return Ok(Some(reply));
            }
            let crc = crc32c::crc32c(&rows);
            self.part(Part::Chunk { seq, crc, rows }, PART_TIMEOUT);
            SnapshotStats::count(&snapshots.stats.bytes_sent, bytes as u64);
            seq += 1;
            snapshots
                .reached(range, Step::Send)
                .map_err(|error| transfer_error(&error.to_string()))?;
        }
        if let Some(reply) = self.wait_for_window(0).await? {
            return Ok(Some(reply));
        }
        self.part(Part::End { rows: count, checksum: checksum.value() }, INSTALL_TIMEOUT);
        Ok(None)
    }

    fn part(&mut self, part: Part, timeout: Duration) {
        let part = SnapshotPart { vote: (&self.vote).into(), transfer: self.number, part };
        let request = Request::Snapshot(part);
        let reply = self.peer.call(RPCTypes::InstallSnapshot, Class::Bulk, &request, timeout);
        self.in_flight.push_back(reply.boxed());
    }

    /// Waits until at most `left` parts are in flight. `Some`: the receiver has ended the transfer.
    async fn wait_for_window(
        &mut self,
        left: usize,
    ) -> Result<Option<SnapshotReply>, StreamingError<TypeConfig>> {
        while self.in_flight.len() > left {
            match self.oldest_reply().await? {
                SnapshotReply::Taken => {}
                reply => return Ok(Some(reply)),
            }
        }
        Ok(None)
    }

    /// Waits for the reply to the oldest part.
    async fn oldest_reply(&mut self) -> Result<SnapshotReply, StreamingError<TypeConfig>> {
        let oldest = self.in_flight.pop_front();
        let reply = oldest.ok_or_else(|| transfer_error("no part is in flight"))?.await?;
        match reply {
            Response::Snapshot(reply) => Ok(reply),
            other => Err(unexpected(&other).into()),
        }
    }
}

impl SnapshotReply {
    fn into_sent(self) -> Sent {
        match self {
            Self::Installed(vote) | Self::HigherVote(vote) => {
                Ok(SnapshotResponse::new(vote.into()))
            }
            Self::Refused(why) => Err(transfer_error(&why)),
            Self::Taken => Err(transfer_error(
                "the receiver acknowledged the end of the snapshot without installing it",
            )),
        }
    }
}

/// The error of a failed transfer. openraft retries after a backoff.
fn transfer_error(why: &str) -> StreamingError<TypeConfig> {
    StreamingError::Unreachable(Unreachable::new(&io::Error::other(why.to_string())))
}
