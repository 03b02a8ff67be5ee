//! From a command to the replica that serves it, here or elsewhere, and back.
//!
//! ```text
//!   command ─▶ keyspace ─▶ request ─▶ range ─▶ here and leading? ─ yes ─▶ propose │ read index + snapshot
//!                                                └─ no ─▶ NOT_LEADER with a hint, or passed on (search.rs)
//! ```

mod local_replica;
mod search;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use latitude_consistency::Token;
use latitude_directory::{Directory, KeyspaceRecord, RangeRecord};
use latitude_probe::Mark;
use latitude_rpc::pb::{peer, v1};
use latitude_rpc::{FromWire, ToWire, error_from_status, error_to_pb};
use latitude_types::{
    Error, KeySpan, KeyspaceId, Kind, NodeId, OperationKind, Outcome, Reason, ReplicaId,
};
use prost::Message;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::Instrument;

use self::local_replica::serve;
use self::search::{Next, Search};
use crate::auth::access::{self, Principal};
use crate::auth::access_log;
use crate::auth::quota::Quota;
use crate::cluster::catalog::meta_keyspace;
use crate::host::clock::in_time;
use crate::host::metrics::Asked;
use crate::kv::own_writes::session_of_own_writes;
use crate::kv::request::{Request, RoutingKey, WriteId, timeout_of};
use crate::kv::serve::{Answer, give_up_at};
use crate::kv::{lookup, meters};
use crate::replica::handle::Replica;
use crate::replica::proposer::not_leader;
use crate::shared::{OwnId, Shared};

/// How long a request waits for the end of an election at a node that does not lead.
const ELECTED_WITHIN: Duration = Duration::from_millis(500);
/// The keyspace that every cluster has.
pub(crate) const DEFAULT: &str = "default";

/// Does what a client's command says; every error becomes part of the reply.
///
/// The command and the request are passed down by reference: each level would hold two copies in its future.
pub(crate) async fn execute(
    shared: &Arc<Shared>,
    principal: &Principal,
    command: &mut v1::Command,
) -> v1::Reply {
    let started = Instant::now();
    let tag = command.tag;
    let mut asked = Asked::of(command);
    let result = metered(shared, principal, command, started, &mut asked).await;
    let mut reply = match result
        .inspect_err(|error| access_log::call(shared, principal, "command", Some(error)))
    {
        Ok(reply) => reply,
        Err(error) => v1::Reply {
            result: Some(v1::reply::Result::Error(error_to_pb(&error))),
            ..v1::Reply::default()
        },
    };
    reply.tag = tag;
    // Until it has settled the clock stands at its durable bound, seconds ahead, and clients name writes by it.
    if shared.clock.is_settled() {
        // Read last: above everything the reply tells of (INV-2).
        reply.clock = shared.clock.hybrid().peek().0;
    }
    shared.metrics.observe_reply(asked, &reply, started.elapsed());
    reply
}

/// Serves a command within the limits of its user.
async fn metered(
    shared: &Arc<Shared>,
    principal: &Principal,
    command: &mut v1::Command,
    started: Instant,
    asked: &mut Asked,
) -> Result<v1::Reply, Error> {
    principal.confirm(shared)?;
    let quota = Quota::of(shared, principal);
    if let Some(quota) = &quota {
        let bytes = command.operation.as_ref().map_or(0, v1::command::Operation::encoded_len);
        quota.admit(shared, bytes).await?;
    }
    let reply = admitted(shared, principal, command, started, asked).await?;
    if let Some(quota) = &quota {
        quota.charge(shared, &reply);
    }
    Ok(reply)
}

async fn admitted(
    shared: &Arc<Shared>,
    principal: &Principal,
    command: &mut v1::Command,
    started: Instant,
    asked: &mut Asked,
) -> Result<v1::Reply, Error> {
    if shared.joined.borrow().is_none() {
        return Err(shared.not_joined());
    }
    let permit = shared.admission.try_acquire();
    // Looked at second: a node that drains takes all permits, and they are not what is wrong then.
    if *shared.draining.borrow() {
        return Err(Error::new(Reason::ShuttingDown, "the node is stopping: ask another one"));
    }
    let Ok(_permit) = permit else {
        let message = format!(
            "the node has {} requests in hand, as many as it takes: wait and retry",
            shared.config.limits.requests_in_flight_max
        );
        return Err(
            Error::new(Reason::TooManyRequests, message).retry_after(Duration::from_millis(50))
        );
    };
    let name = if command.keyspace.is_empty() { DEFAULT } else { &command.keyspace };
    let known = (command.keyspace_id != 0).then_some(KeyspaceId(command.keyspace_id));
    let deadline = started + timeout_of(command, shared.config.limits.default_timeout);
    let until = || give_up_at(shared, deadline, started);
    let keyspace = lookup::keyspace_until(shared, name, known, until).await?;
    let mut request = parse(shared, command.clone(), &keyspace, started)?;
    asked.at(request.level_asked);
    let allowed =
        access::check_command(principal, &request, &keyspace.name, &shared.catalog.current());
    access_log::command(principal, &request, &keyspace.name, &allowed);
    allowed?;
    if let Some(session) = &request.session {
        let until = until();
        check_nodes(shared, session, until).await?;
        // Before the request has any effect (INV-2): what it leads to is above all the session has seen.
        in_time(until, shared.clock.admit_session(session.clock())).await?;
    }
    let span =
        tracing::debug_span!("request", id = %command.request_id, op = request.operation.name());
    let result = at_an_accepted_level(shared, command, &mut request, &keyspace, started)
        .instrument(span.clone())
        .await;
    if let Err(error) = &result {
        span.in_scope(|| tracing::debug!(%error, outcome = ?error.outcome, "failed"));
    }
    result
}

fn parse(
    shared: &Shared,
    command: v1::Command,
    keyspace: &KeyspaceRecord,
    now: Instant,
) -> Result<Request, Error> {
    let cluster = shared.cluster().ok_or_else(|| shared.not_joined())?;
    Request::parse(command, keyspace, cluster, now, shared.config.limits.default_timeout)
}

/// A token names only nodes that there are, or were: their numbers bound its size. One that is made up would
/// otherwise grow every session that meets what was written with it.
async fn check_nodes(shared: &Shared, session: &Token, until: Instant) -> Result<(), Error> {
    let unknown = || {
        let highest = shared.catalog.current().last_node();
        session.nodes().find(|node| Some(*node) > highest || node.0 == 0)
    };
    if unknown().is_none() {
        return Ok(());
    }
    // A node that joined a moment ago, of which this one has not heard.
    let is_current = lookup::refresh_until(shared, until).await;
    match unknown() {
        None => Ok(()),
        Some(node) if !is_current => Err(Error::new(
            Reason::ReplicaBehind,
            format!(
                "the session token names {node}, which this node does not know, and it cannot learn which nodes there are: \
                 ask another one"
            ),
        )),
        Some(node) => Err(Error::new(
            Reason::TokenInvalid,
            format!(
                "the session token names {node}, which is no node of this cluster: begin a new session"
            ),
        )),
    }
}

/// Serves a request at its level or, if that cannot be had and its client said so, at a weaker one.
async fn at_an_accepted_level(
    shared: &Arc<Shared>,
    command: &mut v1::Command,
    request: &mut Request,
    keyspace: &KeyspaceRecord,
    started: Instant,
) -> Result<v1::Reply, Error> {
    let deadline = request.deadline;
    loop {
        if request.may_fall_back() {
            // What is left must be enough for the weaker level.
            request.deadline -= deadline.saturating_duration_since(Instant::now()) / 4;
        }
        let result = route(shared, command, request, keyspace, started).await;
        let error = match result {
            Ok(mut reply) => {
                if let (Some(why), Some(receipt)) = (request.fallback, &mut reply.receipt) {
                    // Another node that served it knows the level that it was passed on with.
                    receipt.level_asked = request.level_asked.to_wire();
                    receipt.fallback_reason = why.name().into();
                }
                return Ok(reply);
            }
            Err(error) => error,
        };
        let elsewhere = !matches!(error.kind(), Kind::Unavailable | Kind::Deadline);
        // A write that may have happened must not happen again under another id.
        if elsewhere || error.may_have_applied() {
            return Err(error);
        }
        *request = request.clone().fall_back(error.reason).ok_or(error)?;
        request.deadline = deadline;
        // The node that it is passed on to begins where it stands.
        command.level = request.plan.level.to_wire();
        command.accept = request.accepted_levels().map(|level| level.to_wire()).collect();
    }
}

/// Serves a request here or, for a client that does not route by itself, wherever it can be served.
async fn route(
    shared: &Arc<Shared>,
    command: &v1::Command,
    request: &Request,
    keyspace: &KeyspaceRecord,
    started: Instant,
) -> Result<v1::Reply, Error> {
    let with_session = session_of_own_writes(shared, keyspace, request).map(|session| {
        let mut request = Box::new(request.clone());
        (request.session, request.session_is_ours) = (Some(session), true);
        request
    });
    let request = with_session.as_deref().unwrap_or(request);
    if !request.no_forward {
        // Boxed, or every command of the SDK would carry the room for it.
        return Box::pin(route_anywhere(
            shared,
            command.clone(),
            request.clone(),
            keyspace,
            started,
        ))
        .await;
    }
    let record = find_range(&shared.catalog.current(), keyspace, request.routing_key())?;
    local_replica::check_route(&record, request)?;
    let here =
        local_replica::replica(shared, &record, request).ok_or_else(|| elsewhere(&record))?;
    let served = serve(shared, &here, request, started).await;
    let served = match served {
        Err(error) if error.reason == Reason::NoLeader => {
            // An election is under way. Its end is known here before the client would ask again.
            match next_leader(&here, request.deadline).await {
                Some(leader) if leader == here.group.replica() => {
                    serve(shared, &here, request, started).await
                }
                Some(leader) => Err(not_leader(record.id, Some(leader))),
                None => Err(error),
            }
        }
        served => served,
    };
    served.map(Answer::into_reply)
}

/// A write has one id at every node, so it happens once however often it is tried. An attempt of which it is not known
/// whether it took effect is settled by a later one that succeeds, and by nothing else.
async fn route_anywhere(
    shared: &Arc<Shared>,
    mut command: v1::Command,
    mut request: Request,
    keyspace: &KeyspaceRecord,
    started: Instant,
) -> Result<v1::Reply, Error> {
    if let Some(session) = request.session.as_ref().filter(|_| request.session_is_ours) {
        // Also for a node that it is passed on to.
        command.token = session.encode().into();
    }
    // Kept until no attempt can be under way.
    let own_id = match request.operation.is_write() && request.id.is_none() {
        true => {
            let until = give_up_at(shared, request.deadline, started);
            Some(in_time(until, own_id(shared, &request)).await?)
        }
        false => None,
    };
    if let Some(own) = &own_id {
        command.id = Some(id_to_wire(&own.id));
        request.id = Some(own.id);
    }
    let mut search = Search::new(shared, &request, started);
    let mut began = started;
    loop {
        let record = find_range(&shared.catalog.current(), keyspace, request.routing_key())
            .map_err(|error| search.sealed(error))?;
        local_replica::check_route(&record, &request).map_err(|error| search.sealed(error))?;
        let here = local_replica::replica(shared, &record, &request);
        let attempt = match (search.next(&record, here.as_ref()), &here) {
            (Next::Here, Some(handle)) => {
                serve(shared, handle, &request, began).await.map(Answer::into_reply)
            }
            (Next::Here, None) => Err(elsewhere(&record)),
            (Next::PassTo(node), _) => {
                if search.may_have_applied() {
                    // In a later keyspace of the same name it would be another write.
                    command.keyspace_id = keyspace.id.0;
                }
                forward(shared, node, &command, request.deadline, search.patience()).await
            }
            (Next::Pause(pause), _) => {
                sleep(pause).await;
                continue;
            }
            (Next::GiveUp(error), _) => return Err(error),
        };
        match attempt {
            Ok(mut reply) => {
                if request.session_is_ours && request.receipt == v1::ReceiptDetail::None {
                    // Another node has made it for ours.
                    reply.token.clear();
                }
                return Ok(named_by_client(reply, own_id.is_none()));
            }
            Err(error) => search.failed(error)?,
        }
        began = Instant::now();
    }
}

/// The leader of a range in which an election is under way, as soon as there is one; `None`: it takes long.
async fn next_leader(here: &Replica, deadline: Instant) -> Option<ReplicaId> {
    let until = deadline.min(Instant::now() + ELECTED_WITHIN);
    let mut known = here.group.leadership();
    while known.leader.is_none() {
        known = timeout_at(until, here.group.leadership_changed(&known)).await.ok()?.ok()?;
    }
    known.leader
}

/// An id for a write that came without one, so that every node it is passed to recognises it.
async fn own_id(shared: &Arc<Shared>, request: &Request) -> Result<OwnId, Error> {
    if shared.peers().is_unsynced() {
        let message = "the node's clock differs from those of most nodes, and the write has no id of its client's: \
                       give it one, or ask another node";
        return Err(Error::new(Reason::ClockUnsynced, message));
    }
    OwnId::make(shared, request.id_kind()).await
}

/// The reply to a command; where this node gave it an id, its client knows of none and must not repeat it.
fn named_by_client(mut reply: v1::Reply, is_named: bool) -> v1::Reply {
    if let Some(receipt) = reply.receipt.as_mut().filter(|_| !is_named) {
        receipt.retry_safe = false;
    }
    reply
}

/// The error of a command that was passed on: an earlier node may have done what the last one refused.
fn after_passes(error: Error, unknown: bool) -> Error {
    if unknown { Error { outcome: Outcome::Unknown, ..error } } else { error }
}

/// The range that a request begins in.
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
            Error::new(Reason::RangeMoved, "no range of this keyspace is known here")
        })
    })
}

/// The error of a request for a range that has no replica here: its preferred leader knows best.
fn elsewhere(record: &RangeRecord) -> Error {
    let error = not_leader(record.id, record.voters.first().copied());
    Error { reason: Reason::RangeNotHere, ..error }
}

/// Has another node serve a command, if it can.
async fn forward(
    shared: &Shared,
    target: NodeId,
    command: &v1::Command,
    deadline: Instant,
    patience: Duration,
) -> Result<v1::Reply, Error> {
    let passed = passed_to(shared, target, command, deadline, patience).await;
    let reply = passed.inspect_err(|error| {
        Mark::PassedOnInVain.hit();
        tracing::debug!(%target, %error, "a command could not be passed on");
    })?;
    match reply.result {
        Some(v1::reply::Result::Error(wire)) => {
            let error = Error::from_wire(wire)?;
            if error.kind() == Kind::Redirect {
                shared.catalog.is_behind();
            }
            Err(error)
        }
        _ => {
            Mark::PassedOn.hit();
            shared.metrics.observe_passed_on();
            Ok(reply)
        }
    }
}

/// What another node says to a command. An error says that the node was not heard.
async fn passed_to(
    shared: &Shared,
    target: NodeId,
    command: &v1::Command,
    deadline: Instant,
    patience: Duration,
) -> Result<v1::Reply, Error> {
    let now = Instant::now();
    let left = deadline.saturating_duration_since(now);
    let command = v1::Command {
        no_forward: true,
        region: meters::region_of(shared, &command.region, command.no_forward).into(),
        timeout_ms: (left.as_millis() as u32).max(1),
        ..command.clone()
    };
    let mut client = shared
        .peers()
        .client(target)
        .map_err(|error| Error::new(Reason::Unreachable, error.to_string()))?;
    let call = client.forward(peer::ForwardRequest { command: command.encode_to_vec().into() });
    let reply = match timeout_at(deadline.min(now + patience), call).await {
        Ok(Ok(reply)) => reply.into_inner().reply,
        Ok(Err(status)) => {
            let error = error_from_status(&status);
            let message = format!("{target}: {}", error.message);
            return Err(Error { reason: Reason::Unreachable, message, ..error });
        }
        Err(_) => {
            let message = format!("{target} has not answered in time");
            return Err(Error::unknown(Reason::Unreachable, message));
        }
    };
    v1::Reply::decode(reply)
        .map_err(|error| Error::unknown(Reason::Unreachable, format!("{target}: {error}")))
}

/// A command of this node's own, on the meta range.
pub(crate) async fn execute_meta(
    shared: &Arc<Shared>,
    operation: v1::command::Operation,
    deadline: Instant,
) -> Result<v1::Reply, Error> {
    let left = deadline.saturating_duration_since(Instant::now());
    let own_id = OwnId::make(shared, OperationKind::Log).await?;
    let command = v1::Command {
        // How the node it is passed on to knows that the meta range is meant.
        keyspace_id: KeyspaceId::META.0,
        operation: Some(operation),
        timeout_ms: (left.as_millis() as u32).max(1),
        id: Some(id_to_wire(&own_id.id)),
        ..v1::Command::default()
    };
    execute_on_meta(shared, command).await
}

fn id_to_wire(id: &WriteId) -> v1::OperationId {
    v1::OperationId {
        birth: id.id.birth.0,
        client: Bytes::copy_from_slice(&id.id.client.0),
        sequence: id.id.sequence,
        answered_below: id.answered_below,
    }
}

/// Does what a command says on the meta range, here or at another node.
pub(crate) async fn execute_on_meta(
    shared: &Arc<Shared>,
    command: v1::Command,
) -> Result<v1::Reply, Error> {
    let keyspace = meta_keyspace();
    let started = Instant::now();
    let request = parse(shared, command.clone(), &keyspace, started)?;
    let mut unknown = false;
    loop {
        let result = route(shared, &command, &request, &keyspace, started).await;
        let error = match result {
            Ok(v1::Reply { result: Some(v1::reply::Result::Error(wire)), .. }) => {
                Error::from_wire(wire)?
            }
            Ok(reply) => return Ok(reply),
            Err(error) => error,
        };
        // The id is the same each time, so it may be sent again after any outcome of an earlier attempt; but that one
        // may have happened.
        unknown |= error.may_have_applied();
        if !error.is_retryable() || Instant::now() >= request.deadline || request.no_forward {
            return Err(after_passes(error, unknown));
        }
        sleep(Duration::from_millis(100)).await;
    }
}
