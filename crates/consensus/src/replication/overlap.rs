//! Finds the entries of a request that the follower already has, so that they are not sent again.
//!
//! After a broken connection, openraft resends all entries that were unanswered. It also searches for the end of a log
//! with full appends, if the follower missed its first append.
//! A *probe* is an append without entries: it succeeds if the follower has synced the entry that it names, and so all
//! earlier ones.
//!
//! ```text
//!   request    prev │ 1 2 3 4 5 6 7 8      the follower's log ends at 5
//!   round 1     yes
//!   round 2           y y y y y n n n      6, 7 and 8 are sent
//! ```
//!
//! Raft receives only replies that the follower would have given to the whole request.

use futures::future::try_join_all;
use openraft::RPCTypes;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendResult};

use crate::log::payload_len;
use crate::replication::network::{Class, Peer, Reply, into_append};
use crate::types::TypeConfig;

type Append = AppendEntriesRequest<TypeConfig>;
type Response = AppendResult<TypeConfig>;

/// A request of at most this size is not worth a round trip for probes.
const UNPROBED_BYTES_MAX: usize = 16 << 10;
/// The second round divides a request into at most this many parts. Less than one of them is sent needlessly.
const PARTS_MAX: usize = 32;

/// Removes the entries that the follower has. Returns its response instead if the request need not be sent.
pub(super) async fn trim(
    peer: &Peer,
    request: &mut Append,
) -> Result<Option<Response>, RPCError<TypeConfig>> {
    if peer.network.known_logs.is_continued(peer.target, request) {
        return Ok(None);
    }
    let bytes: usize = request.entries.iter().map(payload_len).sum();
    if bytes <= UNPROBED_BYTES_MAX || !begins_with_old_entry(request) {
        return Ok(None);
    }
    let response = send(peer, &probe(request, 0)).await?;
    if response.is_err() {
        return Ok(Some(response));
    }
    let counts = part_ends(request, bytes / PARTS_MAX);
    let probes: Vec<_> = counts.iter().map(|count| send(peer, &probe(request, *count))).collect();
    let responses = try_join_all(probes).await?;
    let last_held = responses.iter().rposition(Result::is_ok);
    Ok(remove_held(request, last_held.map_or(0, |part| counts[part])))
}

/// The probe for the first `count` entries of a request.
pub(super) fn probe(request: &Append, count: usize) -> Append {
    let last = request.entries[..count].last().map(|entry| entry.log_id);
    Append {
        vote: request.vote,
        prev_log_id: last.or(request.prev_log_id),
        entries: Vec::new(),
        leader_commit: request.leader_commit,
    }
}

/// Sends a probe at once.
pub(super) fn send(peer: &Peer, probe: &Append) -> impl Future<Output = Reply> + Send + use<> {
    let timeout = peer.network.settings.append_timeout();
    let response = peer.call(RPCTypes::AppendEntries, Class::Raft, &probe.into(), timeout);
    let prev = probe.prev_log_id;
    async move { into_append(response.await?, prev, prev) }
}

/// A follower rarely has an uncommitted entry of this leader, and a client waits for it.
fn begins_with_old_entry(request: &Append) -> bool {
    request.entries.first().is_some_and(|first| {
        first.log_id.leader_id != request.vote.leader_id
            || Some(first.log_id) <= request.leader_commit
    })
}

/// The number of entries up to the end of each part.
fn part_ends(request: &Append, part_bytes_min: usize) -> Vec<usize> {
    let (mut counts, mut bytes) = (Vec::new(), 0);
    for (count, entry) in (1..request.entries.len()).zip(&request.entries) {
        bytes += payload_len(entry);
        if bytes >= part_bytes_min {
            counts.push(count);
            bytes = 0;
        }
    }
    counts.push(request.entries.len());
    counts
}

/// Removes the first `count` entries. If those are all, returns the response instead.
fn remove_held(request: &mut Append, count: usize) -> Option<Response> {
    if count == request.entries.len() {
        return Some(Ok(request.last_log_id()));
    }
    if let Some(last) = request.entries.drain(..count).next_back() {
        request.prev_log_id = Some(last.log_id);
    }
    None
}
