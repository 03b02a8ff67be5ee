//! The command streams of the SDK. A frame carries many commands. They run concurrently, and each reply is
//! sent when it is ready.

use std::collections::VecDeque;
use std::iter::from_fn;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, Stream, StreamExt};
use latitude_rpc::COMMANDS_MAX;
use latitude_rpc::pb::v1;
use tokio::sync::mpsc;
use tokio::task::{JoinSet, yield_now};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::data::{HeldReply, execute, too_many_commands};
use super::middleware::malformed;
use super::slots::Slots;
use crate::api::backpressure::{Held, Unsent};
use crate::api::gateway::Gateway;
use crate::auth::access::Principal;
use crate::host::frames::gather::expects_more_replies;
use crate::host::frames::{error_reply, take_frame_messages};
use crate::host::tasks::spawn_detached;

/// The limit on a stream's commands that are running or have an unsent reply. Further commands stay in the
/// connection.
const STREAM_COMMANDS_MAX: usize = 1024;
/// The number of commands that one task runs concurrently.
const TASK_COMMANDS: usize = 32;
/// The number of reply frames that are buffered for the connection.
const FRAMES_AHEAD: usize = 2;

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

    fn begin(&mut self, mut commands: Vec<(v1::Command, Held)>) {
        let mut errors = Vec::new();
        let is_refused = |(command, _): &mut (v1::Command, Held)| {
            self.slots.begin(command).map_err(|error| errors.push(error)).is_err()
        };
        let refused: Vec<_> = commands.extract_if(.., is_refused).collect();
        for ((command, held), error) in refused.into_iter().zip(errors) {
            let reply = v1::Reply { tag: command.tag, ..error_reply(&error) };
            self.inline.push(std::future::ready((reply, held)).boxed());
        }
        let mut commands = commands.into_iter();
        let room = TASK_COMMANDS.saturating_sub(self.inline.len());
        for (command, held) in commands.by_ref().take(room) {
            let (gateway, principal) = (Arc::clone(&self.gateway), self.principal.clone());
            self.inline
                .push(async move { execute(&gateway, &principal, command, held).await }.boxed());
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
    commands: Vec<(v1::Command, Held)>,
    replies_tx: mpsc::UnboundedSender<HeldReply>,
) {
    let replies =
        commands.into_iter().map(|(command, held)| execute(&gateway, &principal, command, held));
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
    unsent: Arc<Unsent>,
    incoming: Streaming<v1::CommandFrame>,
) -> impl Stream<Item = Result<v1::ReplyFrame, Status>> + Send + 'static {
    let (frames, replies) = mpsc::channel(FRAMES_AHEAD);
    spawn_detached("command stream", serve(gateway, principal, unsent, incoming, frames));
    // `HeldBody` accounts for the encoded bytes from here on.
    ReceiverStream::new(replies).map(|frame| frame.map(|(frame, _held)| frame))
}

/// Serves a stream of commands. Replies that are ready together share a frame.
async fn serve(
    gateway: Arc<Gateway>,
    principal: Principal,
    unsent: Arc<Unsent>,
    mut incoming: Streaming<v1::CommandFrame>,
    frames: mpsc::Sender<Result<HeldFrame, Status>>,
) {
    // The commands of the last frame that have not started.
    let mut waiting: VecDeque<v1::Command> = VecDeque::new();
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
        let mut begin = Vec::new();
        while in_flight.len() + begin.len() + ready.len() < STREAM_COMMANDS_MAX
            && let Some(held) = waiting.front().and_then(|command| unsent.reserve(command))
            && let Some(command) = waiting.pop_front()
        {
            begin.push((command, held));
        }
        in_flight.begin(begin);
        tokio::select! {
            biased;
            permit = frames.reserve(), if !ready.is_empty() => match permit {
                Ok(permit) => {
                    let replies = take_frame_messages(&mut ready);
                    let held = ready_held.drain(..replies.len()).collect();
                    permit.send(Ok((v1::ReplyFrame { replies }, held)));
                }
                // The client has disconnected. Writes that were already submitted may still take effect.
                Err(_) => return,
            },
            Some((reply, held)) = in_flight.next() => {
                ready.push(reply);
                ready_held.push(held);
            }
            frame = incoming.next(), if open && waiting.is_empty() => match frame {
                Some(Ok(frame)) if frame.commands.len() > COMMANDS_MAX => {
                    drop(frames.send(Err(too_many_commands("frame"))).await);
                    return;
                }
                Some(Ok(frame)) => waiting = frame.commands.into(),
                Some(Err(broken)) => {
                    if let Some(status) = malformed(&broken) {
                        // The start of the next command is unknown, so end the stream with the error.
                        drop(frames.send(Err(status)).await);
                        return;
                    }
                    open = false;
                }
                None => open = false,
            },
            () = unsent.freed(), if !waiting.is_empty() => {}
            () = frames.closed(), if !waiting.is_empty() => return,
            else => return,
        }
    }
}
