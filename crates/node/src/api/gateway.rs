//! The entry for commands.

use std::sync::Arc;
use std::time::Duration;

use latitude_rpc::error_to_pb;
use latitude_rpc::pb::v1;
use latitude_types::{Error, KeyspaceId, Reason};
use tokio::time::Instant;
use tracing::Instrument;

use crate::auth::access::{self, Principal};
use crate::auth::access_log;
use crate::auth::quota::Quota;
use crate::host::clock::in_time;
use crate::host::metrics::Asked;
use crate::kv::lookup::{self, DEFAULT};
use crate::kv::request::timeout_of;
use crate::kv::router::{at_an_accepted_level, check_nodes, parse};
use crate::kv::serve::give_up_at;
use crate::shared::Shared;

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
