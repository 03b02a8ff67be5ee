//! Sends commands and dispatches replies for the lifetime of one stream.
//!
//! All commands that are ready are sent in one frame, which is much cheaper than one call for each. When the
//! stream breaks, the outcome of sent commands is *unknown*, and queued commands fail as not applied.
//!
//! If a node stays silent while commands are in flight, the link probes it with `Hello`: there is no other
//! way to detect a network that drops packets. The probes also measure the round-trip time without the
//! server's work.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use latitude_rpc::pb::v1;
use latitude_types::{Error, NodeId, Outcome, Reason, Result, Timestamp};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tonic::Streaming;

use super::flight::{Caller, Job};
use super::progress::Progress;
use super::{Contact, MEASURE_INTERVAL, Shared};
use crate::net::connection::Connection;
use crate::net::parts::Parts;

/// The maximum number of commands in a frame.
const FRAME_COMMANDS_MAX: usize = 512;
/// The approximate maximum size of a frame. A single command may exceed it.
const FRAME_BYTES_MAX: usize = 1 << 20;
/// How long a connection may be silent during a probe before it counts as dead.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often an active link checks whether it needs a probe.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Stream {
    /// The stream's own connection: the link may have opened another one since.
    pub(super) connection: Connection,
    pub(super) node: NodeId,
    pub(super) outgoing: mpsc::Sender<v1::CommandFrame>,
    pub(super) incoming: Streaming<v1::ReplyFrame>,
}

pub(super) struct Pump<'a> {
    shared: &'a Arc<Shared>,
    /// The commands that are not in a frame yet.
    backlog: VecDeque<Job>,
    /// The commands in flight, by tag.
    pending: BTreeMap<u64, Caller>,
    next_tag: u64,
    /// Includes the frame that asks for progress.
    frames_sent: u64,
    /// The frames that the node has not read, oldest first.
    unread: VecDeque<SentFrame>,
    parts: Parts,
}

struct SentFrame {
    number: u64,
    tags: Range<u64>,
    bytes: usize,
}

impl<'a> Pump<'a> {
    pub(super) fn new(shared: &'a Arc<Shared>) -> Self {
        Self {
            shared,
            backlog: VecDeque::new(),
            pending: BTreeMap::new(),
            next_tag: 1,
            frames_sent: 1,
            unread: VecDeque::new(),
            parts: Parts::default(),
        }
    }

    pub(super) fn enqueue(&mut self, job: Job) {
        match job.is_urgent {
            true => self.backlog.push_front(job),
            false => self.backlog.push_back(job),
        }
    }

    /// Runs until the stream breaks, and returns the cause. Returns `None` if the link was dropped.
    pub(super) async fn run(
        &mut self,
        stream: Stream,
        jobs: &mut mpsc::UnboundedReceiver<Job>,
    ) -> Option<Error> {
        let Stream { connection, node, outgoing, mut incoming } = stream;
        self.shared.must_leave.store(false, Ordering::Relaxed);
        self.shared.record_activity();
        let mut probe: Option<BoxFuture<'static, Result<()>>> = None;
        let mut probed_at = Instant::now();
        let mut received = self.shared.frames_received.load(Ordering::Relaxed);
        let mut used = false;
        let mut check_at = Instant::now() + CHECK_INTERVAL;
        loop {
            if self.pending.is_empty() && self.shared.must_leave.load(Ordering::Relaxed) {
                connection.avoid_address();
                let message = format!(
                    "{node} at {} is stopping, has left the cluster or has a wrong clock",
                    self.shared.address
                );
                return Some(Error::new(Reason::Unreachable, message));
            }
            let is_active = used || !self.pending.is_empty() || !self.backlog.is_empty();
            tokio::select! {
                biased;
                frame = incoming.message() => match frame {
                    Ok(Some(frame)) => {
                        if let Err(malformed) = self.take(frame, &connection) {
                            return Some(malformed);
                        }
                    }
                    Ok(None) => {
                        let message = format!("{} closed the stream", self.shared.address);
                        return Some(Error::unknown(Reason::Unreachable, message));
                    }
                    Err(status) => return Some(self.shared.explain(&connection, &status)),
                },
                probed = async { probe.as_mut().expect("guarded").await }, if probe.is_some() => {
                    probe = None;
                    match probed {
                        Ok(()) => self.shared.record_activity(),
                        Err(failure) => return Some(failure),
                    }
                }
                permit = outgoing.reserve(), if !self.backlog.is_empty() => {
                    let Ok(permit) = permit else {
                        let message = format!("{} closed the stream", self.shared.address);
                        return Some(Error::unknown(Reason::Unreachable, message));
                    };
                    while let Ok(job) = jobs.try_recv() {
                        self.enqueue(job);
                    }
                    if !used && self.pending.is_empty() {
                        // The link was idle, so measure its silence from here.
                        check_at = Instant::now() + CHECK_INTERVAL;
                        received = self.shared.frames_received.load(Ordering::Relaxed);
                    }
                    let frame = self.frame(node);
                    if !frame.commands.is_empty() {
                        used = true;
                        permit.send(frame);
                    }
                }
                job = jobs.recv() => self.enqueue(job?),
                () = sleep_until(check_at), if is_active => {
                    check_at = Instant::now() + CHECK_INTERVAL;
                    let received_now = self.shared.frames_received.load(Ordering::Relaxed);
                    let silent = received == received_now && !self.pending.is_empty()
                        || self.shared.suspect.load(Ordering::Relaxed);
                    received = received_now;
                    // Drop commands whose callers are gone. They would otherwise count as in flight until the
                    // stream ends.
                    self.pending.retain(|_, caller| !caller.is_gone());
                    self.backlog.retain(|job| !job.caller.is_gone());
                    self.keep_download_alive(&outgoing);
                    if probe.is_none() && (silent || probed_at.elapsed() >= MEASURE_INTERVAL) {
                        probed_at = Instant::now();
                        probe = Some(self.probe(&connection));
                        used = false;
                    }
                }
            }
        }
    }

    fn probe(&self, connection: &Connection) -> BoxFuture<'static, Result<()>> {
        let (shared, connection) = (Arc::clone(self.shared), connection.clone());
        Box::pin(async move {
            let timeout = shared.transport.distance.stretch(PROBE_TIMEOUT);
            shared.hello_within(&connection, timeout, Duration::MAX).await.map(drop)
        })
    }

    /// A node pings a client that sends nothing, and that ping could time out behind a long reply.
    fn keep_download_alive(&mut self, outgoing: &mpsc::Sender<v1::CommandFrame>) {
        let is_downloading = self.shared.progress.lock().is_downloading;
        if is_downloading && outgoing.try_send(v1::CommandFrame::default()).is_ok() {
            self.frames_sent += 1;
        }
    }

    /// Builds the next frame from as much of the backlog as fits. It is empty if all those commands were
    /// withdrawn.
    fn frame(&mut self, node: NodeId) -> v1::CommandFrame {
        let mut bytes = 0;
        let mut fits = 0;
        for job in self.backlog.iter().take(FRAME_COMMANDS_MAX) {
            if fits > 0 && bytes + job.size > FRAME_BYTES_MAX {
                break;
            }
            bytes += job.size;
            fits += 1;
        }
        let (now, first_tag) = (Instant::now(), self.next_tag);
        let mut commands = Vec::with_capacity(fits);
        for job in self.backlog.drain(..fits) {
            if let Some(expected) = job.for_node.filter(|expected| *expected != node) {
                *self.shared.contact.lock() = Contact::Node(node);
                let address = &self.shared.address;
                let message =
                    format!("{expected} advertises {address}, but that address leads to {node}");
                job.refuse(&Error::new(Reason::Unreachable, message));
                continue;
            }
            if !job.caller.claim() {
                continue;
            }
            let tag = self.next_tag;
            self.next_tag += 1;
            let left_ms = job.deadline.saturating_duration_since(now).as_millis();
            let timeout_ms = left_ms.min(job.command.timeout_ms.into()).max(1) as u32;
            commands.push(v1::Command { tag, timeout_ms, ..job.command });
            self.pending.insert(tag, job.caller);
        }
        if !commands.is_empty() {
            if self.unread.is_empty() {
                self.shared.progress.lock().begin_upload(bytes, now);
            }
            self.frames_sent += 1;
            let tags = first_tag..self.next_tag;
            self.unread.push_back(SentFrame { number: self.frames_sent, tags, bytes });
        }
        commands.into()
    }

    fn take(&mut self, frame: v1::ReplyFrame, connection: &Connection) -> Result<()> {
        let v1::ReplyFrame { replies, frames_read, part, last_part } = frame;
        self.shared.suspect.store(false, Ordering::Relaxed);
        self.dispatch(replies);
        if frames_read == 0 {
            // This node does not report progress.
            self.unread.clear();
            return Ok(());
        }
        self.shared.progress.lock().on_report(connection.traffic());
        self.mark_read(frames_read);
        if !part.is_empty() || last_part {
            self.shared.progress.lock().on_part(last_part);
            if let Some(joined) = self.parts.join::<v1::ReplyFrame>(&part, last_part)? {
                self.dispatch(joined.replies);
            }
        }
        Ok(())
    }

    fn dispatch(&mut self, replies: Vec<v1::Reply>) {
        let Some(clock) = replies.iter().map(|reply| reply.clock).max() else { return };
        self.shared.record_activity();
        self.shared.ids.observe(&self.shared.address, Timestamp(clock));
        for reply in replies {
            // An unknown tag belongs to a command whose caller is gone.
            if let Some(caller) = self.pending.remove(&reply.tag) {
                caller.answer(Ok(reply));
            }
        }
    }

    /// Starts the timers of the commands that the node has read.
    fn mark_read(&mut self, frames_read: u64) {
        let count = self.unread.partition_point(|frame| frame.number <= frames_read);
        if count == 0 {
            return;
        }
        let now = Instant::now();
        for frame in self.unread.drain(..count) {
            self.pending.range(frame.tags).for_each(|(_, caller)| caller.mark_read(now));
        }
        let next_bytes = self.unread.front().map_or(0, |frame| frame.bytes);
        self.shared.progress.lock().begin_upload(next_bytes, now);
    }

    /// Fails all commands of a broken stream: sent ones with an unknown outcome, the others as not applied.
    pub(super) fn fail(&mut self, why: &Error) {
        // Mark the link first, so that the failed commands are not retried on it.
        self.shared.suspect.store(true, Ordering::Relaxed);
        *self.shared.contact.lock() = Contact::Failed;
        *self.shared.progress.lock() = Progress::default();
        let why =
            Error { has_remedy: why.has_remedy, ..Error::new(Reason::Unreachable, &why.message) };
        for (_, caller) in std::mem::take(&mut self.pending) {
            caller.answer(Err(Error { outcome: Outcome::Unknown, ..why.clone() }));
        }
        for job in self.backlog.drain(..) {
            job.refuse(&why);
        }
    }
}
