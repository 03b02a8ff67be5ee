//! Sends a snapshot at a limited rate, with a few parts in flight at a time.
//!
//! The sender keeps each part until its reply arrives. After a broken connection or a timeout it sends these
//! parts again, and then continues with the same engine snapshot.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use latitude_storage::{Column, Lane, key, offload};
use openraft::RPCTypes;
use openraft::errors::{RPCError, StreamingError, Unreachable};
use openraft::raft::SnapshotResponse;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::compression::compress;
use super::install::ReplicaStore;
use super::parts::Parts;
use super::progress::{Attempt, SnapshotState};
use super::{Header, RESUMABLE_FOR, SnapshotStats, Step};
use crate::apply::state_machine::read_applied;
use crate::background::Work;
use crate::replication::network::{Class, Peer, unexpected};
use crate::types::{TypeConfig, Vote};
use crate::wire::{self, Part, Request, Response, SnapshotPart, SnapshotReply};

/// The maximum number of parts in flight for one transfer.
const WINDOW: usize = 4;
/// A part is sent again if it is unanswered and its connection moves no bytes for this long.
const PART_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for the receiver to sync the staged set and install it.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(600);
/// The pause before a part without a reply is sent again.
const RESEND_INTERVAL: Duration = Duration::from_millis(500);

type Failure = StreamingError<TypeConfig>;
type Sent = Result<SnapshotResponse<TypeConfig>, Failure>;
type Reply = BoxFuture<'static, Result<Response, RPCError<TypeConfig>>>;

/// Sends this replica's base to a peer. Stops when it is dropped.
pub(crate) async fn send(peer: &Peer, vote: Vote) -> Sent {
    let ReplicaStore { range, snapshots, .. } = &peer.network.store;
    let applied = peer.network.store.read(read_applied);
    let requested_at = applied.await.map_err(failed)?.0.map_or(0, |id| id.index);
    let attempt = snapshots.attempts.begin(*range, peer.target);
    // One at a time, so that a snapshot competes only with the log.
    let slot = Arc::clone(&snapshots.outgoing).acquire_owned().await;
    let slot = slot.map_err(|_| transfer_error("the node has stopped sending snapshots"))?;
    attempt.enter(SnapshotState::Starting);
    let mut transfer = Transfer {
        attempt,
        peer,
        vote,
        number: snapshots.next(),
        requested_at,
        permit: Permit::Slot { _held: slot },
        begun: false,
        in_flight: VecDeque::new(),
    };
    let sent = transfer.run().await.and_then(SnapshotReply::into_sent);
    let to = (*range, peer.target);
    match sent {
        Ok(_) => snapshots.recipients.progress(to, 0),
        Err(_) => snapshots.recipients.fail(to),
    }
    // Do not count attempts that never began: an unreachable peer is retried indefinitely.
    SnapshotStats::count(&snapshots.stats.sent, u64::from(sent.is_ok()));
    SnapshotStats::count(&snapshots.stats.failed, u64::from(sent.is_err() && transfer.begun));
    if transfer.begun {
        let error = sent.as_ref().err().map(cause);
        tracing::info!(%range, to = %to.1, error = error.as_deref(), "a snapshot transfer has ended");
    }
    if let Err(error) = &sent {
        transfer.attempt.fail(cause(error));
    }
    sent
}

struct Transfer<'p> {
    attempt: Attempt,
    peer: &'p Peer,
    vote: Vote,
    number: u64,
    /// The applied index when the snapshot was requested. openraft continues from there, even if the engine
    /// snapshot is later.
    requested_at: u64,
    permit: Permit,
    /// Whether the receiver has accepted the header.
    begun: bool,
    /// The parts without a reply, oldest first, each with the percentage that it completes.
    in_flight: VecDeque<(Part, Option<u32>, Reply)>,
}

/// The right of a transfer to hold an engine snapshot.
enum Permit {
    /// The node's only slot for a running transfer.
    Slot { _held: OwnedSemaphorePermit },
    /// The transfer was interrupted, and has passed on the slot. It shares the rate limit with later transfers.
    Interrupted { _held: OwnedSemaphorePermit },
    /// All rows are staged, and the engine snapshot is released.
    Released,
}

impl Transfer<'_> {
    /// Sends all parts. Returns the reply to the last one, or an earlier reply that ends the transfer.
    async fn run(&mut self) -> Result<SnapshotReply, Failure> {
        let store = &self.peer.network.store;
        let (range, snapshots) = (store.range, &store.snapshots);
        let to = (range, self.peer.target);
        self.check_log().await?;
        let mut parts = Parts::new(store);
        // Decided once: at the receiver, a plain part would overtake a compressed one.
        let compresses = self.peer.network.transport.compresses_snapshots(self.peer.network.range);
        loop {
            let part = parts.next().await.map_err(failed)?;
            match &part {
                Part::Begin(header) => {
                    let last = Header::decode(header).map_err(failed)?.last;
                    if last.leader_id > self.vote.leader_id {
                        // This replica has been deposed since the snapshot was requested.
                        let why = "the base already holds entries from a later leader";
                        return Err(transfer_error(why));
                    }
                    snapshots.reached(range, Step::Build).map_err(failed)?;
                    self.push(part, None);
                    // The receiver checks the header before rows are read.
                    if let Some(reply) = self.wait_for_window(0).await? {
                        return Ok(reply);
                    }
                    self.begun = true;
                    tracing::info!(%range, to = %to.1, upto = last.index, "sending a snapshot");
                    snapshots.recipients.begin(to, self.requested_at);
                }
                Part::Compressed(_) => unreachable!("parts are read uncompressed"),
                Part::Chunk { .. } | Part::Piece { .. } => {
                    let bytes_read = part.size();
                    snapshots.recipients.progress(to, bytes_read as u64);
                    let part = if compresses {
                        let compressed =
                            offload(&*store.engine, Lane::Background, move || compress(&part));
                        compressed.await.map_err(failed)?
                    } else {
                        part
                    };
                    // The rate limit protects the network, and the budget protects the disk and the CPU.
                    let bytes = part.size();
                    snapshots.pace.pass(bytes).await;
                    store.shared.background().spend(Work::Snapshot, bytes_read).await;
                    if let Some(reply) = self.wait_for_window(WINDOW - 1).await? {
                        return Ok(reply);
                    }
                    self.push(part, parts.percent);
                    SnapshotStats::count(&snapshots.stats.bytes_sent, bytes as u64);
                    snapshots.reached(range, Step::Send).map_err(failed)?;
                }
                Part::End { .. } => {
                    if let Some(reply) = self.wait_for_window(0).await? {
                        return Ok(reply);
                    }
                    self.push(part, parts.percent);
                    self.attempt.installing();
                    // Only the receiver has work left, so the next transfer can start.
                    self.permit = Permit::Released;
                    return self.oldest_reply().await;
                }
            }
        }
    }

    /// Fails if the log has lost entries that must follow the snapshot, while the transfer waited for the slot
    /// or for a connection. The receiver would need another snapshot at once.
    fn check_log(&self) -> impl Future<Output = Result<(), Failure>> + use<> {
        let store = &self.peer.network.store;
        let key = key::log::state(store.range, store.generation);
        let row = store.read(move |view, _| view.get(Column::Log, &key));
        let requested_at = self.requested_at;
        async move {
            match row.await.map_err(failed)? {
                Some(row) if wire::decode_log_id(&row).map_err(failed)?.index > requested_at => {
                    Err(transfer_error("the log was purged beyond the snapshot"))
                }
                _ => Ok(()),
            }
        }
    }

    fn push(&mut self, part: Part, percent: Option<u32>) {
        let reply = self.call(part.clone());
        self.in_flight.push_back((part, percent, reply));
    }

    fn call(&self, part: Part) -> Reply {
        let timeout = if matches!(part, Part::End { .. }) { INSTALL_TIMEOUT } else { PART_TIMEOUT };
        let part = SnapshotPart { vote: (&self.vote).into(), transfer: self.number, part };
        self.peer
            .call(RPCTypes::InstallSnapshot, Class::Bulk, &Request::Snapshot(part), timeout)
            .boxed()
    }

    /// Waits until at most `left` parts are in flight. `Some`: the receiver has ended the transfer.
    async fn wait_for_window(&mut self, left: usize) -> Result<Option<SnapshotReply>, Failure> {
        while self.in_flight.len() > left {
            match self.oldest_reply().await? {
                SnapshotReply::Taken => {}
                reply => return Ok(Some(reply)),
            }
        }
        Ok(None)
    }

    /// Waits for the reply to the oldest part.
    async fn oldest_reply(&mut self) -> Result<SnapshotReply, Failure> {
        let oldest = self.in_flight.pop_front();
        let (part, percent, reply) =
            oldest.ok_or_else(|| transfer_error("no part is in flight"))?;
        let bytes = part.size();
        let response = match reply.await {
            Err(error) if self.begun => self.resume(part, error).await?,
            response => response?,
        };
        if response == Response::Snapshot(SnapshotReply::Taken) {
            self.attempt.acknowledged(bytes, percent);
        }
        match response {
            Response::Snapshot(reply) => Ok(reply),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Sends the oldest part again until it has a reply, and then the other parts that were in flight.
    async fn resume(
        &mut self,
        oldest: Part,
        error: RPCError<TypeConfig>,
    ) -> Result<Response, Failure> {
        let ReplicaStore { range, snapshots, .. } = &self.peer.network.store;
        let to = self.peer.target;
        if matches!(self.permit, Permit::Slot { .. }) {
            // A node that stays down must not delay the snapshots for other nodes.
            let Ok(permit) = Arc::clone(&snapshots.interrupted).try_acquire_owned() else {
                return Err(error.into());
            };
            self.permit = Permit::Interrupted { _held: permit };
        }
        tracing::info!(%range, %to, %error, "a snapshot transfer was interrupted: retrying");
        self.attempt.interrupted(cause(&error));
        // Ignore their replies: the receiver rejects a part that arrives after a lost one.
        let later: Vec<_> =
            self.in_flight.drain(..).map(|(part, percent, _)| (part, percent)).collect();
        let deadline = Instant::now() + RESUMABLE_FOR;
        let response = loop {
            tokio::time::sleep(RESEND_INTERVAL).await;
            self.check_log().await?;
            match self.call(oldest.clone()).await {
                Ok(response) => break response,
                Err(error) if Instant::now() >= deadline => return Err(error.into()),
                Err(_) => {}
            }
        };
        snapshots.recipients.progress((*range, to), 0);
        if response == Response::Snapshot(SnapshotReply::Taken) {
            later.into_iter().for_each(|(part, percent)| self.push(part, percent));
        }
        Ok(response)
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

/// The text of an error without openraft's prefixes, which call every failed receiver unreachable.
fn cause(error: &impl std::error::Error) -> String {
    let text = error.to_string();
    let is_prefix = |phrase: &&str| phrase.starts_with("Unreachable") || phrase.contains("::");
    text.split(": ").skip_while(is_prefix).collect::<Vec<_>>().join(": ")
}

/// The error of a failed transfer. openraft retries after a backoff.
fn transfer_error(why: &str) -> Failure {
    StreamingError::Unreachable(Unreachable::new(&io::Error::other(why.to_string())))
}

fn failed(error: impl std::error::Error) -> Failure {
    transfer_error(&error.to_string())
}
