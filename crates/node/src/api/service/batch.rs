//! Executes the commands of a batch, for gRPC and HTTP, within the reply budget.
//!
//! All writes start at once. A read starts when the budget has room for its reply. A batch keeps its replies until
//! its end, so batches that only waited for room would wait for each other: each may always run a few reads.

use std::collections::VecDeque;
use std::sync::Arc;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use latitude_rpc::pb::v1;
use latitude_rpc::{MESSAGE_LEN_MAX, OperationClass};
use prost::Message;
use tokio::time::Instant;

use super::data::execute_since;
use crate::api::backpressure::{Held, Unsent};
use crate::api::gateway::Gateway;
use crate::auth::access::Principal;
use crate::host::frames::{batch_is_full, fit_batch, is_read, refused};

/// The reads in flight that need no room in the budget.
const READS_MIN: usize = 4;
/// The least reservation of a read. After small replies, the estimate alone would start all reads at once.
const READ_BYTES_MIN: usize = 128 << 10;

/// Returns the replies in the order of the commands, and their share of the budget. Timeouts count from `arrived`.
pub(super) async fn execute(
    gateway: &Gateway,
    principal: &Principal,
    unsent: &Arc<Unsent>,
    commands: Vec<v1::Command>,
    arrived: Instant,
) -> (Vec<v1::Reply>, Held) {
    let start = |(index, command): (usize, v1::Command), reserved| {
        let was_read = reads(&command);
        execute_since(gateway, principal, command, reserved, arrived)
            .map(move |done| (index, was_read, done))
    };
    let mut replies = vec![v1::Reply::default(); commands.len()];
    let (mut waiting, mut running) = (VecDeque::new(), FuturesUnordered::new());
    let reserve = |command: &v1::Command, reading: usize, read_bytes| {
        let reserved = unsent.reserve_in_batch(command, READ_BYTES_MIN, read_bytes);
        reserved.or_else(|| (reading < READS_MIN).then(|| unsent.hold(0)))
    };
    let (mut reading, mut read_bytes, mut kept) = (0, 0, Vec::new());
    for (index, command) in commands.into_iter().enumerate() {
        match reserve(&command, reading, 0) {
            Some(reserved) => {
                reading += usize::from(reads(&command));
                running.push(start((index, command), reserved));
            }
            None => waiting.push_back((index, command)),
        }
    }
    while let Some((index, was_read, (reply, held))) = running.next().await {
        reading -= usize::from(was_read);
        let bytes = if is_read(&reply) { reply.encoded_len() } else { 0 };
        if read_bytes + bytes > MESSAGE_LEN_MAX {
            // A later read may be small enough to fit.
            replies[index] = refused(&reply, &batch_is_full());
        } else {
            read_bytes += bytes;
            replies[index] = reply;
            kept.push(held);
        }
        while let Some(reserved) =
            waiting.front().and_then(|(_, read)| reserve(read, reading, read_bytes))
            && let Some(read) = waiting.pop_front()
        {
            reading += 1;
            running.push(start(read, reserved));
        }
    }
    let replies = fit_batch(replies);
    drop(kept);
    let held = unsent.hold(replies.iter().map(Message::encoded_len).sum());
    (replies, held)
}

fn reads(command: &v1::Command) -> bool {
    command
        .operation
        .as_ref()
        .is_some_and(|operation| operation.traits().class != OperationClass::Write)
}
