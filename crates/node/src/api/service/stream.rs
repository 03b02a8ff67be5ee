//! The command streams of the SDK. A frame carries many commands. They run concurrently, and each reply is
//! sent when it is ready.

mod progress;
mod waiting;

use std::iter::from_fn;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::{self, FuturesUnordered};
use futures::{FutureExt, Stream, StreamExt};
use latitude_rpc::COMMANDS_MAX;
use latitude_rpc::pb::v1;
use prost::Message;
use tokio::sync::mpsc;
use tokio::task::{JoinSet, yield_now};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use self::progress::ProgressTimer;
use self::waiting::{Startable, Waiting};
use super::data::{HeldReply, execute_since, too_many_commands};
use super::middleware::malformed;
use super::parts::{self, PART_LEN};
use super::slots::Slots;
use crate::api::backpressure::{Held, Unsent};
use crate::api::connections::Connection;
use crate::api::gateway::Gateway;
use crate::auth::access::Principal;
use crate::host::frames::gather::expects_more_replies;
use crate::host::frames::{error_reply, take_frame_messages};
use crate::host::tasks::spawn_detached;

/// The number of commands that one task runs concurrently.
const TASK_COMMANDS: usize = 32;
/// The number of reply frames that are buffered for the connection.
const FRAMES_AHEAD: usize = 2;
/// The most frames that are read before their commands start. Empty ones would not fill [`Waiting`].
const FRAMES_AT_ONCE: u64 = 1024;

/// A frame of replies, with the reservation of each.
type HeldFrame = (v1::ReplyFrame, Vec<Held>);

/// Commands of one stream that are being served.
///
/// The stream's own task serves the first ones, which costs least. When a client sends many at once, further
/// tasks serve the rest, so that one connection can use every core.
struct InFlight {
    gateway: Arc<Gateway>,
    principal: Principal,
    inline: FuturesUnordered<BoxFuture<'static, HeldReply>>,
    /// The number of commands that run in spawned tasks.
    spawned: usize,
    replies_rx: mpsc::UnboundedReceiver<HeldReply>,
    replies_tx: mpsc::UnboundedSender<HeldReply>,
    /// Aborted when the stream ends.
    tasks: JoinSet<()>,
    slots: Slots,
}

impl InFlight {
    fn new(gateway: Arc<Gateway>, principal: Principal) -> Self {
        let (replies_tx, replies_rx) = mpsc::unbounded_channel();
        let (inline, tasks) = (FuturesUnordered::new(), JoinSet::new());
        Self {
            gateway,
            principal,
            inline,
            spawned: 0,
            replies_rx,
            replies_tx,
            tasks,
            slots: Slots::default(),
        }
    }

    fn len(&self) -> usize {
        self.inline.len() + self.spawned
    }

    /// Enters the commands of a frame in their session slots. Removes and answers those with an invalid slot.
    fn assign_slots(&mut self, commands: &mut Vec<v1::Command>, unsent: &Arc<Unsent>) {
        commands.retain(|command| {
            let Err(error) = self.slots.begin(command) else { return true };
            let reply = v1::Reply { tag: command.tag, ..error_reply(&error) };
            self.inline.push(std::future::ready((reply, unsent.hold(0))).boxed());
            false
        });
    }

    fn begin(&mut self, commands: Vec<Startable>) {
        let mut commands = commands.into_iter();
        let room = TASK_COMMANDS.saturating_sub(self.inline.len());
        for (command, held, arrived) in commands.by_ref().take(room) {
            let (gateway, principal) = (Arc::clone(&self.gateway), self.principal.clone());
            self.inline.push(
                async move { execute_since(&gateway, &principal, command, held, arrived).await }
                    .boxed(),
            );
        }
        while self.tasks.try_join_next().is_some() {}
        loop {
            let chunk: Vec<_> = commands.by_ref().take(TASK_COMMANDS).collect();
            if chunk.is_empty() {
                return;
            }
            self.spawned += chunk.len();
            let (gateway, principal) = (Arc::clone(&self.gateway), self.principal.clone());
            self.tasks.spawn(serve_chunk(gateway, principal, chunk, self.replies_tx.clone()));
        }
    }

    /// The replies that are ready now.
    fn finished(&mut self) -> impl Iterator<Item = HeldReply> {
        from_fn(|| self.next().now_or_never()?)
    }

    /// The next reply, or `None` if no command is in flight.
    async fn next(&mut self) -> Option<HeldReply> {
        let (mut reply, held) = tokio::select! {
            biased;
            Some(reply) = self.inline.next(), if !self.inline.is_empty() => reply,
            Some(reply) = self.replies_rx.recv(), if self.spawned > 0 => {
                self.spawned -= 1;
                reply
            }
            else => return None,
        };
        self.slots.finish(&mut reply, |slot, reply| self.gateway.join_tokens(slot, reply));
        Some((reply, held))
    }
}

/// Runs commands concurrently, and sends each reply when it is ready.
async fn serve_chunk(
    gateway: Arc<Gateway>,
    principal: Principal,
    commands: Vec<Startable>,
    replies_tx: mpsc::UnboundedSender<HeldReply>,
) {
    let replies = commands.into_iter().map(|(command, held, arrived)| {
        // The set would copy each of these large futures twice.
        Box::pin(execute_since(&gateway, &principal, command, held, arrived))
    });
    let mut replies: FuturesUnordered<_> = replies.collect();
    while let Some(reply) = replies.next().await {
        // A send fails only if the stream has ended, which also aborts this task.
        let _ = replies_tx.send(reply);
    }
}

/// The replies to a stream of commands.
pub(super) fn open(
    gateway: Arc<Gateway>,
    principal: Principal,
    connection: Connection,
    incoming: Streaming<v1::CommandFrame>,
) -> impl Stream<Item = Result<v1::ReplyFrame, Status>> + Send + 'static {
    let (frames, replies) = mpsc::channel(FRAMES_AHEAD);
    spawn_detached("command stream", serve(gateway, principal, connection, incoming, frames));
    ReceiverStream::new(replies).flat_map(|frame| match frame {
        Ok((frame, held)) if frame.frames_read > 0 && frame.encoded_len() > PART_LEN => {
            stream::iter(into_parts(frame, held).map(Ok)).left_stream()
        }
        // `HeldBody` accounts for the encoded bytes from here on.
        whole => stream::iter([whole.map(|(frame, _held)| frame)]).right_stream(),
    })
}

/// The parts of a frame. They share one buffer, which stays reserved until the last part.
fn into_parts(
    mut frame: v1::ReplyFrame,
    mut held: Vec<Held>,
) -> impl Iterator<Item = v1::ReplyFrame> {
    let frames_read = std::mem::take(&mut frame.frames_read);
    parts::split(&frame).map(move |(part, last_part)| {
        if last_part {
            held.clear();
        }
        v1::ReplyFrame { replies: Vec::new(), frames_read, part, last_part }
    })
}

/// Serves a stream of commands. Replies that are ready together share a frame.
async fn serve(
    gateway: Arc<Gateway>,
    principal: Principal,
    connection: Connection,
    mut incoming: Streaming<v1::CommandFrame>,
    frames: mpsc::Sender<Result<HeldFrame, Status>>,
) {
    let unsent = connection.unsent();
    let mut progress = ProgressTimer::new(connection.activity());
    let (mut reports_progress, mut is_report_due, mut frames_read) = (false, false, 0);
    let mut waiting = Waiting::default();
    let mut in_flight = InFlight::new(gateway, principal);
    let mut ready: Vec<v1::Reply> = Vec::new();
    let mut ready_held: Vec<Held> = Vec::new();
    let mut open = true;
    loop {
        for (reply, held) in in_flight.finished() {
            ready.push(reply);
            ready_held.push(held);
        }
        if expects_more_replies(ready.len(), in_flight.len()) {
            yield_now().await;
            for (reply, held) in in_flight.finished() {
                ready.push(reply);
                ready_held.push(held);
            }
        }
        in_flight.begin(waiting.take_startable(in_flight.len() + ready.len(), unsent));
        let has_commands = in_flight.len() > 0 || !waiting.is_empty();
        let has_frame = is_report_due || !ready.is_empty();
        let may_report = reports_progress && !has_frame && (open || has_commands);
        let may_read = open && waiting.has_room(in_flight.len() + ready.len());
        tokio::select! {
            biased;
            permit = frames.reserve(), if has_frame => match permit {
                Ok(permit) => {
                    let replies = take_frame_messages(&mut ready);
                    let held = ready_held.drain(..replies.len()).collect();
                    let frames_read = if reports_progress { frames_read } else { 0 };
                    let frame = v1::ReplyFrame { replies, frames_read, ..Default::default() };
                    permit.send(Ok((frame, held)));
                    progress.on_frame_sent();
                    is_report_due = false;
                }
                // The client has disconnected. Writes that were already submitted may still take effect.
                Err(_) => return,
            },
            Some((reply, held)) = in_flight.next() => {
                ready.push(reply);
                ready_held.push(held);
            }
            () = progress.due(has_commands), if may_report => is_report_due = true,
            first = incoming.next(), if may_read => {
                // Reads all frames that have arrived. Otherwise each refusal would cause the yield above, so a node
                // that sheds load would read one frame in each round of its scheduler. The other frames would wait in
                // the connection, where their timeouts do not run and no renewal can pass them.
                let mut next = Some(first);
                let frames_read_max = frames_read + FRAMES_AT_ONCE;
                while let Some(frame) = next {
                    match frame {
                        Some(Ok(frame)) if frame.commands.len() > COMMANDS_MAX => {
                            drop(frames.send(Err(too_many_commands("frame"))).await);
                            return;
                        }
                        Some(Ok(mut frame)) => {
                            frames_read += 1;
                            reports_progress |= frame.report_progress;
                            is_report_due |= frame.report_progress;
                            in_flight.assign_slots(&mut frame.commands, unsent);
                            waiting.push_frame(frame.commands);
                        }
                        Some(Err(broken)) => {
                            if let Some(status) = malformed(&broken) {
                                // The start of the next command is unknown, so end the stream with the error.
                                drop(frames.send(Err(status)).await);
                                return;
                            }
                            open = false;
                        }
                        None => open = false,
                    }
                    let has_room = waiting.has_room(in_flight.len() + ready.len());
                    let reads_on = open && has_room && !is_report_due && frames_read < frames_read_max;
                    next = reads_on.then(|| incoming.next().now_or_never()).flatten();
                }
            }
            () = unsent.freed(), if !waiting.is_empty() => {}
            () = frames.closed(), if !waiting.is_empty() => return,
            else => return,
        }
    }
}
