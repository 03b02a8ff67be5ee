//! Answers the calls with which a 0.6.0 node assembles a page of several ranges, during a rolling upgrade. That node
//! *drafts* rows that may be stale, and then *confirms* them with the changes since. No later release sends these calls.

mod messages;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use latitude_consensus::Transport;
use latitude_consistency::Token;
use latitude_range::{Budget, Buffered, ChangeBuffer};
use latitude_rpc::pb::v1::{self, Proof};
use latitude_rpc::{MESSAGE_LEN_MAX, ToWire};
use latitude_types::{
    CommitTimestamp, Error, KeySpan, KeyspaceId, NodeId, Outcome, RangeId, Reason, RoutingKey,
    Timestamp,
};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use self::messages::{Barrier, Call, Confirm, Confirmed, Draft, Message, Wanted, encode};
use crate::kv::read::entries::{applied_up_to, behind, last_entry};
use crate::kv::read::locks::{self, CHANGED_BYTES_MAX, SnapshotLocks, UNKNOWN_PAUSE};
use crate::kv::read::page::ends_at_bound;
use crate::kv::read::{Observed, capped_to_wire, in_scan_order, read_scan, span_of_page};
use crate::kv::request::{Operation, Request, Scan};
use crate::kv::serve::{Serving, internal};
use crate::kv::{Kv, expiry, meters, quorum};
use crate::replica::closed_timestamps::gone;
use crate::replica::errors::not_leader;
use crate::replica::handle::Replica;

/// The size limit of a reply. It leaves room for the rest of a frame.
const REPLY_LEN_MAX: usize = MESSAGE_LEN_MAX - (1 << 20);
/// A wait outlasts that of a fold by this much.
const MARGIN: Duration = Duration::from_millis(100);

/// The replicas of a keyspace, as one scan uses them.
#[derive(Clone, Copy)]
struct Source<'a> {
    kv: &'a Kv,
    keyspace: KeyspaceId,
    request: &'a Request,
    scan: &'a Scan,
}

/// The error that makes a page start again at the same replicas.
fn outdated(cause: &str) -> Error {
    Error::new(Reason::RangeMoved, cause)
}

impl<'a> Source<'a> {
    /// Drafts consecutive ranges. A failure after the first only ends the list.
    async fn draft_all(self, wanted: Wanted, ranges_max: usize) -> Result<Vec<Draft>, Error> {
        let (mut drafts, mut rest) = (Vec::new(), Some(wanted));
        while let Some(wanted) = rest.filter(|_| drafts.len() < ranges_max) {
            let draft = match self.draft(wanted.clone()).await {
                Ok(draft) => draft,
                Err(error) if drafts.is_empty() => return Err(error),
                Err(_) => break,
            };
            rest = wanted.after(&draft, self.scan.reverse);
            drafts.push(draft);
            tokio::task::coop::consume_budget().await;
        }
        Ok(drafts)
    }

    async fn draft(self, Wanted { span, rows_max, bytes_max }: Wanted) -> Result<Draft, Error> {
        let scan = Scan { span, rows_max, bytes_max, ..self.scan.clone() };
        let mut request = Box::new(self.request.clone());
        request.operation = Operation::Scan(scan.clone());
        let handle = self.first_replica(&scan.span, request.routing_key())?;
        // The request itself counts in the first range.
        if scan.span != self.scan.span {
            meters::count(self.kv, &handle, &request);
        }
        handle.group.feed().follow(false);
        let serving = Serving { request: &request, ..self.serving(&handle) };
        let read = serving.read_base(move |serving, pass| {
            let base = serving.base(pass);
            let reader = base.reader().map_err(internal)?;
            let meta = reader.meta();
            if !serving.request.routing_key().is_in(&meta.span) {
                return Err(outdated("a range has split"));
            }
            let (clock, mut observed) = (&serving.kv.host.clock, Observed::new(meta));
            let (page, _) = read_scan(&reader, &scan, clock, &mut observed).map_err(internal)?;
            Ok(Draft {
                range: meta.id,
                epoch: meta.epoch,
                span: span_of_page(&scan, &page).expect("a page covers its first key"),
                mark: meta.last_commit_ts.time,
                ends_at_bound: ends_at_bound(&scan, &page, &meta.span),
                page,
                deps: observed.into_deps(),
            })
        });
        read.await
    }

    /// The replica in which a scan of this span starts. It may have applied a split before the directory has it.
    fn first_replica(self, span: &KeySpan, start: RoutingKey<'_>) -> Result<Replica, Error> {
        let Self { kv, keyspace, scan, .. } = self;
        let directory = kv.cluster.catalog.current();
        let listed = in_scan_order(&directory, keyspace, span, scan.reverse).next();
        let with_start =
            |range| kv.replicas.get(range).filter(|handle| start.is_in(&handle.group.span()));
        let handle = listed.and_then(|range| with_start(range.id));
        handle.or_else(|| with_start(kv.streams.range_at(keyspace, start)?)).ok_or_else(gone)
    }

    /// Returns the changes of a part that this node has drafted.
    fn confirm(self, confirm: Confirm) -> BoxFuture<'a, Result<Confirmed, Error>> {
        Box::pin(async move {
            let handle = &self.replica(confirm.barrier.range)?;
            handle.group.feed().follow(false);
            let passed = self.pass_barrier(handle, &confirm);
            let proof = self.briefly(handle, passed, behind).await?;
            let evidence = self.evidence(handle, proof);
            let still_locked = || locks::still_locked(Reason::ReplicaBehind);
            let mark = self.briefly(handle, pass_locks(handle, &confirm), still_locked).await?;
            let Buffered { changes, up_to } = read_changes(handle, &confirm, mark)?;
            Ok(Confirmed { changes, mark: up_to, evidence })
        })
    }

    /// Waits until the replica has applied the entries that a [`Confirm`] requires.
    async fn pass_barrier(self, handle: &Replica, confirm: &Confirm) -> Result<Proof, Error> {
        let (barrier, serving) = (&confirm.barrier, self.serving(handle));
        let needs_leader = || !barrier.due.is_empty() || serving.needs_fold();
        let has_passed = || handle.has_entries_up_to(at(barrier.moment)) && !needs_leader();
        if !confirm.is_fresh && has_passed() {
            return Ok(Proof::ClosedTime);
        }
        if handle.leads() {
            return self.pass_as_leader(handle, barrier).await;
        }
        let leader = handle.group.leadership().leader;
        let leader = leader.ok_or_else(|| not_leader(handle.id(), None))?.node;
        // A lease saves the leader's round trip, but closes no timestamp.
        let uses_lease =
            handle.leases.are_in_use() && self.kv.cluster.peers.is_in_other_region(leader);
        if !uses_lease && !needs_leader() {
            handle.catch_up().await?;
            // The new entries may have admitted an origin at which the session has written.
            if has_passed() {
                return Ok(Proof::ReadIndex);
            }
        }
        let entry = self.send(leader, Call::Barrier(barrier.clone())).await?;
        applied_up_to(handle, entry).await?;
        Ok(if uses_lease { Proof::Lease } else { Proof::ReadIndex })
    }

    /// The steps of a strict read whose session is at the moment. The call has carried a clock above the moment.
    async fn pass_as_leader(self, handle: &Replica, barrier: &Barrier) -> Result<Proof, Error> {
        let proof = handle.strict_read_barrier(at(barrier.moment)).await?;
        self.serving(handle).wait_until_folded().await?;
        if !barrier.due.is_empty() {
            let expired = Box::pin(expiry::expire(self.kv, handle, barrier.due.clone())).await;
            expired.map_err(|error| Error { outcome: Outcome::NotApplied, ..error })?;
        }
        Ok(proof)
    }

    /// Limits a wait, so that the page can try another replica.
    async fn briefly<T>(
        self,
        handle: &Replica,
        wait: impl Future<Output = Result<T, Error>>,
        timed_out: impl FnOnce() -> Error,
    ) -> Result<T, Error> {
        // A fold has the same limit, and its error names the cause.
        let until = self.serving(handle).short_deadline() + MARGIN;
        tokio::select! {
            biased;
            result = wait => result,
            no_quorum = quorum::lost(&self.kv.cluster, handle, until) => Err(no_quorum.unwrap_or_else(timed_out)),
        }
    }

    fn evidence(self, handle: &Replica, proof: Proof) -> Box<v1::Receipt> {
        let (applied, _) = handle.group.applied_position();
        let origins = Arc::clone(&handle.group.origins().borrow());
        let own = self.request.session.as_ref().map(Token::own);
        Box::new(v1::Receipt {
            log: Some(v1::LogPosition { term: applied.term, index: applied.index }),
            proof: proof.into(),
            capped: own.map_or_else(Vec::new, |own| capped_to_wire(&origins, own)),
            ..v1::Receipt::default()
        })
    }

    fn replica(self, range: RangeId) -> Result<Replica, Error> {
        self.kv.replicas.get(range).ok_or_else(gone)
    }

    fn serving<'b>(self, handle: &'b Replica) -> Serving<'b>
    where
        'a: 'b,
    {
        Serving { kv: self.kv, handle, request: self.request, started: Instant::now() }
    }

    /// Runs a call on another node.
    async fn send<T: DeserializeOwned>(self, node: NodeId, call: Call) -> Result<T, Error> {
        let cluster = &self.kv.cluster;
        let unreachable = |cause: &str| Error::new(Reason::Unreachable, format!("{node}: {cause}"));
        let body = encode(&Message { command: self.command(), call });
        let reply = tokio::select! {
            biased;
            reply = cluster.peers.page(node, body) => reply.map_err(|error| unreachable(&error.0))?,
            () = cluster.until_unreachable(node) => return Err(unreachable("the node is unreachable")),
        };
        postcard::from_bytes::<Result<T, Error>>(&reply)
            .map_err(|error| unreachable(&error.to_string()))?
    }

    /// The request for another node. It needs no filter, but must know that a query reads in the background.
    fn command(self) -> v1::Command {
        use v1::command::Operation as Wire;
        let Self { kv, keyspace, request, scan } = self;
        let wire = v1::Scan {
            start: Bytes::copy_from_slice(scan.span.start()),
            end: scan.span.end().map(Bytes::copy_from_slice),
            reverse: scan.reverse,
            keys_only: scan.keys_only,
            ..v1::Scan::default()
        };
        let reduce = Some(v1::Reduction::default());
        let left = request.deadline.saturating_duration_since(Instant::now());
        v1::Command {
            keyspace_id: keyspace.0,
            level: request.plan.level.to_wire(),
            token: request.session.as_ref().map(Token::encode).unwrap_or_default().into(),
            timeout_ms: (left.as_millis() as u32).max(1),
            region: meters::region_of(&kv.host, &request.region, request.no_forward).into(),
            no_forward: true,
            operation: Some(match scan.query {
                Some(_) => Wire::Query(v1::Query { scan: Some(wire), filter: Vec::new(), reduce }),
                None => Wire::Scan(wire),
            }),
            ..v1::Command::default()
        }
    }
}

/// Serves a call from another node.
pub(crate) fn on_message(kv: &Kv, body: Bytes) -> BoxFuture<'_, Bytes> {
    Box::pin(async move {
        serve_message(kv, &body).await.unwrap_or_else(|error| encode(&Err::<(), _>(error)))
    })
}

async fn serve_message(kv: &Kv, body: &[u8]) -> Result<Bytes, Error> {
    let malformed = || Error::new(Reason::Malformed, "a node has sent an invalid call for a page");
    let Message { command, call } = postcard::from_bytes(body).map_err(|_| malformed())?;
    let keyspace = KeyspaceId(command.keyspace_id);
    let cluster = kv.cluster.id().ok_or_else(|| kv.cluster.not_joined())?;
    let directory = kv.cluster.catalog.current();
    let record = directory.keyspaces().find(|record| record.id == keyspace).ok_or_else(gone)?;
    let timeout = kv.host.config.limits.default_timeout;
    let request = &Request::parse(command, record, cluster, Instant::now(), timeout)?;
    let Operation::Scan(scan) = &request.operation else { return Err(malformed()) };
    let source = Source { kv, keyspace, request, scan };
    let reply = match call {
        Call::Draft { wanted, ranges_max } => encode(&source.draft_all(wanted, ranges_max).await),
        Call::Confirm(confirm) => encode(&source.confirm(confirm).await),
        Call::Barrier(barrier) => {
            let handle = &source.replica(barrier.range)?;
            let passed = source.briefly(handle, source.pass_as_leader(handle, &barrier), behind);
            encode(&passed.await.map(|_| last_entry(handle)))
        }
    };
    // A longer message would end the connection.
    if reply.len() > REPLY_LEN_MAX {
        let message = format!("the rows have more than {REPLY_LEN_MAX} bytes: scan a smaller span");
        return Err(Error::new(Reason::BatchTooLarge, message));
    }
    Ok(reply)
}

/// Waits for the transactions that may take effect by the moment. A fresh call waits for all that hold locks now, like
/// a strict read. Returns an entry by which they have finished, and which the change buffer has reached.
async fn pass_locks(handle: &Replica, confirm: &Confirm) -> Result<Timestamp, Error> {
    let (entry, moment) = (last_entry(handle).max(confirm.mark), confirm.barrier.moment);
    let prepared_before = if confirm.is_fresh { moment.max(entry.next()) } else { moment };
    loop {
        locks::unlocked(handle, &[&confirm.span], prepared_before).await?;
        let meta = handle.group.feed().read(|feed| Arc::clone(feed.meta)).ok_or_else(gone)?;
        let unlocked_to = SnapshotLocks::of(handle, &meta).unlocked_to([&confirm.span]);
        if meta.last_commit_ts.time >= entry && unlocked_to >= Some(prepared_before) {
            return Ok(meta.last_commit_ts.time);
        }
        // Apply publishes the locks and the changes one after the other.
        sleep(UNKNOWN_PAUSE).await;
    }
}

/// The changes of a part, at least up to the entry at `needed`.
fn read_changes(handle: &Replica, confirm: &Confirm, needed: Timestamp) -> Result<Buffered, Error> {
    let mut read = Buffered { changes: Vec::new(), up_to: confirm.mark };
    // Apply waits during a read of the buffer, so each is short.
    while read.up_to < needed {
        let extended = handle.group.feed().read(|feed| {
            if feed.meta.epoch != confirm.epoch {
                return Err(outdated("a range has split"));
            }
            extend(&mut read, feed.buffer, &confirm.span)
        });
        extended.ok_or_else(gone)??;
    }
    Ok(read)
}

/// Adds the next changes of a span from a buffer that has later entries.
fn extend(read: &mut Buffered, buffer: &ChangeBuffer, span: &KeySpan) -> Result<(), Error> {
    if buffer.from() > read.up_to {
        return Err(outdated("a change buffer has a gap"));
    }
    let used: usize = read.changes.iter().map(|change| change.size()).sum();
    let more = buffer.read(&[(span.clone(), read.up_to)], Budget::AtMost(CHANGED_BYTES_MAX - used));
    if more.up_to <= read.up_to {
        return Err(outdated("the keys change too fast"));
    }
    read.changes.extend(more.changes);
    read.up_to = more.up_to;
    Ok(())
}

fn at(time: Timestamp) -> CommitTimestamp {
    CommitTimestamp { time, ..CommitTimestamp::ZERO }
}

#[cfg(test)]
mod tests {
    use super::messages::tests::change;
    use super::*;

    /// The number of changes after a mark, in a buffer that begins at 10.
    fn read_after(mark: u64, changes: u64) -> Result<usize, Error> {
        let mut buffer = ChangeBuffer::at(Timestamp(10));
        (11..=10 + changes).for_each(|time| buffer.append(&[change(time)], Timestamp(time)));
        let mut read = Buffered { changes: Vec::new(), up_to: Timestamp(mark) };
        while read.up_to < buffer.to() {
            extend(&mut read, &buffer, &KeySpan::all())?;
        }
        Ok(read.changes.len())
    }

    #[test]
    fn a_part_gets_all_changes_since_its_mark_or_starts_again() {
        let fitting = CHANGED_BYTES_MAX / change(1).size();
        assert_eq!(read_after(10, fitting as u64), Ok(fitting));
        assert_eq!(read_after(10, fitting as u64 + 1), Err(outdated("the keys change too fast")));
        assert_eq!(read_after(9, 1), Err(outdated("a change buffer has a gap")));
    }
}
