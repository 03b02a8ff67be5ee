//! Routes a command to a replica that can serve it, on this node or another.
//!
//! ```text
//!   command ─▶ keyspace ─▶ request ─▶ range ─▶ here and leading? ─ yes ─▶ propose │ read index + snapshot
//!                                                └─ no ─▶ NOT_LEADER with a hint, or forwarded (search.rs)
//! ```

mod forward;
mod local_replica;
mod search;

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, OptionFuture};
use latitude_consistency::Route;
use latitude_directory::{Directory, KeyspaceRecord, RELEASE_0_7_LEVEL, RangeRecord};
use latitude_range::{Op, Origin, OriginState};
use latitude_rpc::ToWire;
use latitude_rpc::pb::v1;
use latitude_types::{
    Error, KeySpan, KeyspaceId, Kind, Level, RangeId, Reason, ReplicaId, RoutingKey,
};
use tokio::time::{Instant, timeout, timeout_at};
use tracing::Instrument;

use self::forward::Attempts;
use self::local_replica::serve;
use self::search::{Next, Search};
use super::Kv;
use crate::cluster::Cluster;
use crate::host::clock::with_deadline;
use crate::host::stages::Stage;
use crate::kv::deadlines::give_up_at;
use crate::kv::own_writes::with_own_writes;
use crate::kv::read::pins;
use crate::kv::request::{Operation, Request, WriteId, keyspace_of, timeout_of};
use crate::kv::serve::{Answer, Serving};
use crate::kv::sessions::admit_session;
use crate::kv::write_ids::own_id;
use crate::kv::{at_moment, get_many, lookup, overflow, quorum};
use crate::replica::errors::not_leader;
use crate::replica::handle::Replica;

/// How long a request waits on a follower for an election to end.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);

impl Kv {
    /// Finds a command's keyspace, and parses the command for it. `started` is the time of its arrival.
    pub(crate) async fn parse(
        &self,
        command: &v1::Command,
        started: Instant,
    ) -> Result<(Arc<KeyspaceRecord>, Request), Error> {
        let name = keyspace_of(command);
        let known = (command.keyspace_id != 0).then_some(KeyspaceId(command.keyspace_id));
        let deadline = started + timeout_of(command, self.host.config.limits.default_timeout);
        let until = || give_up_at(&self.cluster, deadline, started);
        let keyspace = lookup::keyspace_until(&self.replicas, name, known, until).await?;
        let request = parse(&self.cluster, command.clone(), &keyspace, started)?;
        Ok((keyspace, request))
    }

    /// Serves a request on this node or another one. `command` is its wire form, for forwarding.
    ///
    /// Both are passed down by reference: each level would hold two copies in its future.
    pub(crate) async fn execute(
        &self,
        command: &mut v1::Command,
        request: &mut Request,
        keyspace: &KeyspaceRecord,
        started: Instant,
    ) -> Result<v1::Reply, Error> {
        if let Some(session) = &request.session {
            let until = give_up_at(&self.cluster, request.deadline, started);
            if request.plan.level == Level::Eventual && quorum::check_meta(&self.cluster).is_err() {
                // An eventual request stores no dependencies, so it may name nodes that this node cannot look up.
                with_deadline(until, self.host.clock.admit_session(session.clock())).await?;
            } else {
                admit_session(self, session, until).await?;
            }
        }
        if request.contended_call.is_some() {
            // Boxed, so that the futures of other requests stay small.
            Box::pin(self.prepare_contended(command, request, keyspace)).await;
        }
        let span = tracing::debug_span!("request", id = %command.request_id, op = request.operation.name());
        let result = route_with_fallback(self, command, request, keyspace, started)
            .instrument(span.clone())
            .await
            .and_then(|reply| overflow::check_read(&request.operation, &reply).map(|()| reply));
        match &result {
            Ok(reply) => {
                let read = std::iter::once_with(|| (keyspace.id, request.span()));
                self.end_contended(request, reply, read);
            }
            Err(error) => {
                span.in_scope(|| tracing::debug!(%error, outcome = ?error.outcome, "failed"));
            }
        }
        result
    }
}

pub(crate) fn parse(
    cluster: &Cluster,
    command: v1::Command,
    keyspace: &KeyspaceRecord,
    now: Instant,
) -> Result<Request, Error> {
    let id = cluster.id().ok_or_else(|| cluster.not_joined())?;
    let timeout = cluster.host.config.limits.default_timeout;
    let request = Request::parse(command, keyspace, id, now, timeout)?;
    request.operation.writes().try_for_each(|(_, op, _)| check_enabled(cluster, op))?;
    Ok(request)
}

/// Rejects a write whose log entry a node of release 0.6 could not apply.
pub(super) fn check_enabled(cluster: &Cluster, op: &Op) -> Result<(), Error> {
    if !matches!(op, Op::Update(_))
        || cluster.catalog.current().enabled_level() >= RELEASE_0_7_LEVEL
    {
        return Ok(());
    }
    let message = "an add to a register and a write that keeps the expiry need `latitude admin upgrade finish`";
    Err(Error::new(Reason::NotEnabled, message).with_remedy())
}

/// Serves a request at its level. If that level is unavailable, falls back to the weaker ones that the client
/// accepts.
async fn route_with_fallback(
    kv: &Kv,
    command: &mut v1::Command,
    request: &mut Request,
    keyspace: &KeyspaceRecord,
    started: Instant,
) -> Result<v1::Reply, Error> {
    let deadline = request.deadline;
    loop {
        if request.may_fall_back() {
            // Reserve a quarter of the remaining time for the weaker level.
            request.deadline -= deadline.saturating_duration_since(Instant::now()) / 4;
        }
        let result = route(kv, command, request, keyspace, started).await;
        let error = match result {
            Ok(mut reply) => {
                if let (Some(why), Some(receipt)) = (request.fallback, &mut reply.receipt) {
                    // A node that served a forwarded request knows only the level at which it was forwarded.
                    receipt.level_asked = request.level_asked.to_wire();
                    receipt.fallback_reason = why.name().into();
                }
                return Ok(reply);
            }
            Err(error) => error,
        };
        let is_final = !matches!(error.kind(), Kind::Unavailable | Kind::Deadline);
        // A write that may have taken effect must not be repeated under another id.
        if is_final || error.may_have_applied() {
            return Err(error);
        }
        *request = request.clone().fall_back(error.reason).ok_or(error)?;
        request.deadline = deadline;
        // A node that receives the forwarded command starts at the current level.
        command.level = request.plan.level.to_wire();
        command.accept = request.accepted_levels().map(|level| level.to_wire()).collect();
    }
}

/// [`route`] for the node's own requests. The compiler would copy an async function into each module that awaits it.
pub(super) fn route_boxed<'a>(
    kv: &'a Kv,
    command: &'a v1::Command,
    request: &'a Request,
    keyspace: &'a KeyspaceRecord,
    started: Instant,
) -> BoxFuture<'a, Result<v1::Reply, Error>> {
    Box::pin(route(kv, command, request, keyspace, started))
}

/// [`serve::serve`](super::serve::serve), compiled beside [`route_boxed`] for the same reason.
pub(super) fn serve_boxed<'a>(
    kv: &'a Kv,
    handle: &'a Replica,
    request: &'a Request,
    started: Instant,
) -> BoxFuture<'a, Result<Answer, Error>> {
    Box::pin(super::serve::serve(kv, handle, request, started))
}

/// Serves a request on this node. Unless the client does its own routing, forwards the request when
/// necessary.
async fn route(
    kv: &Kv,
    command: &v1::Command,
    request: &Request,
    keyspace: &KeyspaceRecord,
    started: Instant,
) -> Result<v1::Reply, Error> {
    if pins::has_pin(command) {
        return pins::read(kv, command, request, keyspace, started).await;
    }
    if command.moment.is_some() {
        if !request.moment.as_ref().is_some_and(|moment| moment.is_for_one_range) {
            return at_moment::read(kv, command, request, keyspace, started).await;
        }
    } else if let Operation::GetMany { keys } = &request.operation {
        return get_many::read(kv, command, request, keys, keyspace, started).await;
    }
    let extended = with_own_writes(kv, keyspace, command, request);
    let (command, request) =
        extended.as_ref().map_or((command, request), |both| (&both.0, &both.1));
    if !request.no_forward {
        // Boxed, so that the futures of SDK commands, which never take this path, stay small.
        return Box::pin(route_anywhere(kv, command, request, keyspace, started)).await;
    }
    let record = find_range(&kv.cluster.catalog.current(), keyspace, request.routing_key())?;
    local_replica::check_route(&record, request)?;
    let here = local_replica::replica(kv, &record, request)
        .ok_or_else(|| not_here(kv, &record, request))?;
    if request.relay
        && matches!(request.plan.route, Route::ThroughLog | Route::ReadIndex)
        && here.distant_leader(&kv.cluster).is_some()
    {
        return Box::pin(route_anywhere(kv, command, request, keyspace, started)).await;
    }
    let error = match serve(kv, &here, request, started).await {
        Ok(answer) => return Ok(answer.into_reply()),
        Err(error) => error,
    };
    match error.reason {
        Reason::NoLeader => {
            // Boxed, so that this rare path does not enlarge the future of every command.
            Box::pin(serve_after_election(kv, &here, request, started, record.id, error))
                .await
                .map(Answer::into_reply)
        }
        Reason::DiskFull if has_room_elsewhere(kv, &here, request) => {
            // This reason sends the client to another replica.
            let message = format!("{}: try another replica", kv.host.disk_problem());
            Err(Error::new(Reason::NotOrigin, message))
        }
        _ => Err(error),
    }
}

/// Returns the range of a transaction's first key. Any node can coordinate it, but a client that does its own routing
/// is redirected, so that it learns of splits and leaders.
pub(super) fn check_coordinator(
    kv: &Kv,
    keyspace: &KeyspaceRecord,
    request: &Request,
) -> Result<RangeId, Error> {
    let record = find_range(&kv.cluster.catalog.current(), keyspace, request.routing_key())?;
    if !request.no_forward {
        return Ok(record.id);
    }
    local_replica::check_route(&record, request)?;
    let here = local_replica::replica(kv, &record, request)
        .ok_or_else(|| not_here(kv, &record, request))?;
    let is_near = here.leads() || request.relay && here.distant_leader(&kv.cluster).is_some();
    match here.group.leadership().leader.filter(|leader| !kv.cluster.is_suspect(leader.node)) {
        Some(leader) if !is_near => Err(not_leader(here.id(), Some(leader))),
        _ => Ok(record.id),
    }
}

/// Waits for an election in progress: this node learns the result sooner than the client would retry.
async fn serve_after_election(
    kv: &Kv,
    here: &Replica,
    request: &Request,
    started: Instant,
    range: RangeId,
    no_leader: Error,
) -> Result<Answer, Error> {
    match next_leader(here, request.deadline).await {
        Some(leader) if leader == here.group.replica() => serve(kv, here, request, started).await,
        Some(leader) => Err(not_leader(range, Some(leader))),
        None => Err(no_leader),
    }
}

/// Whether the request is a local write, and another reachable origin has disk space for it.
fn has_room_elsewhere(kv: &Kv, here: &Replica, request: &Request) -> bool {
    let has_room = |origin: &Origin| {
        origin.state == OriginState::Active
            && origin.node != here.group.replica().node
            && kv.cluster.is_live(origin.node)
            && !kv.cluster.peers.state(origin.node).is_disk_full
    };
    !request.plan.level.writes_through_log() && here.group.origins().borrow().iter().any(has_room)
}

/// Serves a request on any replica. For a write without an id, this node acts as the client.
async fn route_anywhere(
    kv: &Kv,
    command: &v1::Command,
    request: &Request,
    keyspace: &KeyspaceRecord,
    started: Instant,
) -> Result<v1::Reply, Error> {
    let mut command = Cow::Borrowed(command);
    let mut request = Cow::Borrowed(request);
    let needs_id = request.operation.is_write() && request.id.is_none();
    // This node's clock may be behind a write that another replica has. The refusal advances the clock.
    let mut is_replaceable = needs_id && request.plan.route == Route::LocalWrite;
    loop {
        // Held until no attempt can be in flight.
        let _own_id = match needs_id {
            true => {
                let until = give_up_at(&kv.cluster, request.deadline, started);
                let own = with_deadline(until, own_id(kv, &request)).await?;
                command.to_mut().id = Some(id_to_wire(&own.id));
                command.to_mut().id_replaceable = is_replaceable;
                request.to_mut().id = Some(own.id);
                Some(own)
            }
            false => None,
        };
        match try_replicas(kv, &mut command, &request, keyspace, started).await {
            Err(error)
                if is_replaceable
                    && error.reason == Reason::IdBehind
                    && !error.may_have_applied() =>
            {
                is_replaceable = false;
            }
            result => return result.map(|reply| with_retry_safety(reply, !needs_id)),
        }
    }
}

/// Tries replicas until one serves the request. A relayed request is forwarded only once, because its client retries.
///
/// A write has the same id on every node, so it takes effect at most once. After an attempt with an unknown
/// outcome, only a later success makes the outcome known.
async fn try_replicas(
    kv: &Kv,
    command: &mut Cow<'_, v1::Command>,
    request: &Request,
    keyspace: &KeyspaceRecord,
    started: Instant,
) -> Result<v1::Reply, Error> {
    let mut search = Search::new(&kv.cluster, request, started);
    let mut retry = None;
    let mut attempts = Attempts::new(&kv.cluster, request.deadline);
    let mut began = started;
    loop {
        if command.id_replaceable && search.may_have_applied() {
            // An attempt may have taken effect, so the id must stay.
            command.to_mut().id_replaceable = false;
            retry = Some(Box::new(Request { id_replaceable: false, ..request.clone() }));
        }
        let request = retry.as_deref().unwrap_or(request);
        let record = find_range(&kv.cluster.catalog.current(), keyspace, request.routing_key())
            .map_err(|error| search.final_error(error))?;
        local_replica::check_route(&record, request).map_err(|error| search.final_error(error))?;
        let here = local_replica::replica(kv, &record, request);
        let next = search.next(&record, here.as_ref());
        let is_here = matches!(next, Next::Here);
        let attempt = match (next, &here) {
            (Next::Here, Some(handle)) => tokio::select! {
                biased;
                reply = attempts.late_success() => Some(Ok(reply)),
                served = serve(kv, handle, request, began) => Some(served.map(Answer::into_reply)),
            },
            (Next::Here, None) => Some(Err(not_here(kv, &record, request))),
            (Next::Forward(node), _) => {
                if search.may_have_applied() {
                    // Pin the keyspace: in a recreated keyspace of the same name, the retry would be a second
                    // write.
                    command.to_mut().keyspace_id = keyspace.id.0;
                }
                let here = here.as_ref();
                let serving = here.map(|handle| Serving { kv, handle, request, started });
                let early_reply = OptionFuture::from(serving.and_then(Serving::early_reply));
                tokio::select! {
                    biased;
                    step = attempts.forward(node, command, &mut search, &record, here) => step,
                    Some(Some(reply)) = early_reply => Some(Ok(reply)),
                }
            }
            (Next::Pause(pause), _) => {
                let _waiting = Stage::Forward.begin();
                timeout(pause, attempts.late_success()).await.ok().map(Ok)
            }
            (Next::GiveUp(error), _) => return Err(error),
        };
        match attempt {
            Some(Ok(mut reply)) => {
                if request.session_is_implicit && request.receipt == v1::ReceiptDetail::None {
                    // The other node returned a token for the implicit session, which the client never had.
                    reply.token.clear();
                }
                return Ok(reply);
            }
            Some(Err(error))
                if !request.no_forward || is_here && error.reason == Reason::NotLeader =>
            {
                search.failed(error)?
            }
            Some(Err(error)) => return Err(search.final_error(error)),
            None if request.no_forward => {
                let message = format!("the leader of range {} did not reply in time", record.id);
                return Err(search.final_error(Error::new(Reason::Unreachable, message)));
            }
            None => {}
        }
        while let Some((node, error)) = attempts.late_failure() {
            search.failed_late(node, error)?;
        }
        began = Instant::now();
    }
}

/// Waits for an election to end, and returns the leader. Returns `None` on timeout.
async fn next_leader(here: &Replica, deadline: Instant) -> Option<ReplicaId> {
    let _waiting = Stage::Quorum.begin();
    let until = deadline.min(Instant::now() + ELECTION_TIMEOUT);
    let mut known = here.group.leadership();
    while known.leader.is_none() {
        known = timeout_at(until, here.group.leadership_changed(&known)).await.ok()?.ok()?;
    }
    known.leader
}

/// Clears `retry_safe` if this node created the id. The client does not know that id, so its retry would be a
/// new write.
fn with_retry_safety(mut reply: v1::Reply, has_client_id: bool) -> v1::Reply {
    if let Some(receipt) = reply.receipt.as_mut().filter(|_| !has_client_id) {
        receipt.retry_safe = false;
    }
    reply
}

/// Returns the range in which a request starts.
pub(crate) fn find_range(
    directory: &Directory,
    keyspace: &KeyspaceRecord,
    at: RoutingKey<'_>,
) -> Result<Arc<RangeRecord>, Error> {
    let last_of = |span: KeySpan| directory.ranges_in(keyspace.id, &span).next_back().cloned();
    let found = match at {
        RoutingKey::At(key) => directory.range_at(keyspace.id, key).cloned(),
        RoutingKey::Below(key) => KeySpan::new(&[], Some(key)).and_then(last_of),
        RoutingKey::Last => last_of(KeySpan::all()),
    };
    found.ok_or_else(|| {
        // A keyspace without ranges has been dropped.
        let dropped = directory.keyspace(&keyspace.name, Some(keyspace.id)).err();
        dropped.filter(|_| keyspace.id != KeyspaceId::META).unwrap_or_else(|| {
            Error::new(
                Reason::RangeMoved,
                "this node knows no range for the key in this keyspace: retry, or try another node",
            )
        })
    })
}

/// The error for a range that has no open replica on this node. A redirect's hint is the range's preferred leader.
fn not_here(kv: &Kv, record: &RangeRecord, request: &Request) -> Error {
    // While the directory lists this node, a redirect would bring the client back to it as the nearest replica.
    if kv.cluster.node().is_ok_and(|own| record.replica_on(own).is_some()) {
        let unavailable = |reason, state: &str| {
            let range = record.id;
            Error::new(
                reason,
                format!("this node's replica of range {range} is {state}: try another replica"),
            )
        };
        if kv.replicas.is_quarantined(record.id) || kv.cluster.quarantine().is_some() {
            return unavailable(Reason::ReplicaQuarantined, "quarantined");
        }
        if !request.plan.level.writes_through_log() {
            return unavailable(Reason::NotOrigin, "not open yet");
        }
    }
    let error = not_leader(record.id, record.voters.first().copied());
    Error { reason: Reason::RangeNotHere, ..error }
}

pub(super) fn id_to_wire(id: &WriteId) -> v1::OperationId {
    v1::OperationId {
        birth: id.id.birth.0,
        client: Bytes::copy_from_slice(&id.id.client.0),
        sequence: id.id.sequence,
        answered_below: id.answered_below,
    }
}
