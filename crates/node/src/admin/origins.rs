//! Lists, seals and readmits origins: the nodes that accept local writes for a range.
//!
//! A seal takes two log entries, with the origin's confirmation between them (`streams/seal.rs`). This module
//! proposes the first entry and waits. The remaining steps run automatically under any leader, even after the
//! command has timed out.
//!
//! A readmission takes one entry, which the reachable members confirm first (`streams/readmissions.rs`).

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use latitude_range::{Body, Origin, OriginState};
use latitude_rpc::pb::{peer as pb, v1};
use latitude_types::{Error, NodeId, Outcome, RangeId, Reason, ReplicaId, Timestamp};
use tokio::time::{Instant, sleep, timeout};

use crate::admin::forward::{admin_client, at_leader, forwarded};
use crate::cluster::Cluster;
use crate::control::members;
use crate::kv::{Kv, lookup};
use crate::replica::errors::not_leader;
use crate::replica::handle::Replica;

/// The timeout of a request that sets none.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// A forwarded request times out this much earlier, so that its reply arrives before the deadline.
const FORWARD_MARGIN: Duration = Duration::from_millis(500);
/// The pause between retries, and between checks that this node still leads.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A readmission waits this long for a member that is live but does not confirm it.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

/// The origins of the ranges that have replicas here.
pub(crate) async fn list(
    kv: &Kv,
    request: &v1::ListOriginsRequest,
) -> Result<v1::ListOriginsReply, Error> {
    let node = kv.cluster.node()?;
    let wanted = lookup::listed(&kv.replicas, &request.keyspace).await?;
    let mut origins = Vec::new();
    for handle in kv.replicas.all() {
        if wanted.is_none_or(|wanted| wanted == handle.record.keyspace) {
            let known = Arc::clone(&handle.group.origins().borrow());
            origins.extend(known.iter().map(|origin| status(kv, &handle, origin)));
        }
    }
    Ok(v1::ListOriginsReply { node: node.0, origins })
}

fn status(kv: &Kv, handle: &Replica, origin: &Origin) -> v1::OriginStatus {
    let directory = kv.cluster.catalog.current();
    let keyspace = directory.keyspaces().find(|of| of.id == handle.record.keyspace);
    // Use physical time: the hybrid clock of an idle node does not advance.
    let now_ms = Timestamp::from_unix_ms(kv.host.clock.hybrid().physical_us() / 1000).ms();
    let reported = || kv.streams.stopped_at(handle.id(), origin.admission());
    let state = match origin.state {
        OriginState::Active => v1::OriginState::Active,
        OriginState::Sealing => v1::OriginState::Sealing,
        OriginState::Sealed => v1::OriginState::Sealed,
        OriginState::Lost => v1::OriginState::Lost,
    };
    v1::OriginStatus {
        range_id: handle.id().0,
        keyspace: keyspace.map(|keyspace| keyspace.name.clone()).unwrap_or_default(),
        node: origin.node.0,
        state: state as i32,
        folded: origin.folded.0,
        folded_age_ms: now_ms.saturating_sub(origin.folded.ms()),
        last: origin.last.or_else(reported).map(|last| last.0),
        applied_index: handle.group.applied_position().0.index,
        live: kv.cluster.is_live(origin.node),
    }
}

/// Seals or readmits an origin on the range's leader. Forwards the request at most once.
pub(crate) async fn set(
    kv: &Kv,
    request: v1::SetOriginRequest,
    forwarded: bool,
) -> Result<v1::SetOriginReply, Error> {
    let wait_max = match request.timeout_ms {
        0 => DEFAULT_TIMEOUT,
        ms => Duration::from_millis(ms.into()),
    };
    let deadline = Instant::now() + wait_max;
    let invalid = |message: String| Error::new(Reason::ArgumentInvalid, message);
    let mut unknown = false;
    let range = RangeId(request.range_id);
    let wanted = match request.wanted() {
        v1::OriginState::Active => OriginState::Active,
        v1::OriginState::Sealed => OriginState::Sealed,
        _ => return Err(invalid("an origin can only be set to active or sealed".into())),
    };
    loop {
        let directory = kv.cluster.catalog.current();
        let record = directory.range(range);
        let record = record.ok_or_else(|| invalid(format!("there is no range {range}")))?;
        let handle = kv.replicas.get(range);
        let leading = handle.as_ref().filter(|h| h.group.leadership().token.is_some());
        let attempt = match leading {
            Some(handle) => set_as_leader(kv, handle, NodeId(request.node), wanted, deadline).await,
            None => {
                at_leader(&kv.replicas, record, forwarded, |node| {
                    forward_to(&kv.cluster, node, request, deadline)
                })
                .await
            }
        };
        let error = match attempt {
            Ok(origin) => return Ok(v1::SetOriginReply { origin: Some(origin) }),
            Err(error) => error,
        };
        let is_late = Instant::now() + FORWARD_MARGIN >= deadline;
        if is_late && error.reason == Reason::Unreachable {
            // A retry on another node would take just as long.
            let message = format!("the leader of range {range} is unreachable: {}", error.message);
            return Err(Error::unknown(Reason::SealPending, message));
        }
        unknown |= error.may_have_applied();
        if forwarded || is_late || !error.is_retryable() {
            return Err(unknown_if(unknown, error));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Proposes the state change on the leader, and waits until the origin reaches the wanted state.
async fn set_as_leader(
    kv: &Kv,
    handle: &Replica,
    node: NodeId,
    wanted: OriginState,
    deadline: Instant,
) -> Result<v1::OriginStatus, Error> {
    let range = handle.id();
    let mut origins = handle.group.origins();
    let mut proposed = false;
    loop {
        let found = origins.borrow_and_update().iter().find(|origin| origin.node == node).cloned();
        let Some(origin) = found else {
            let message = format!("{node} has never been an origin of range {range}");
            return Err(Error::new(Reason::ArgumentInvalid, message));
        };
        let change = match (origin.state, wanted) {
            (state, wanted) if state == wanted => return Ok(status(kv, handle, &origin)),
            (OriginState::Active, _) => Some(Body::Seal(origin.admission())),
            (OriginState::Sealed, _) => {
                let confirmed = confirm_readmission(kv, handle, node, deadline).await;
                confirmed.map_err(|error| unknown_if(proposed, error))?;
                Some(Body::AdmitAgain(origin.admission()))
            }
            // All of the origin's writes must be folded first.
            (OriginState::Sealing, _) => None,
            (OriginState::Lost, _) => {
                let message = format!("{node} is lost as an origin of range {range}");
                return Err(Error::new(Reason::ArgumentInvalid, message));
            }
        };
        if let Some(change) = change {
            let changed = handle.proposer.propose_entry(change).await;
            changed.map_err(|error| unknown_if(proposed, error))?;
            proposed = true;
        }
        let leadership = handle.group.leadership();
        if leadership.token.is_none() {
            return Err(unknown_if(proposed, not_leader(range, leadership.leader)));
        }
        if Instant::now() >= deadline {
            return Err(pending(kv, handle, &origin));
        }
        drop(timeout(POLL_INTERVAL, origins.changed()).await);
    }
}

/// Tells the members that `node` is about to be readmitted, and advances the clock above their confirmations. The entry
/// then blocks no session at these members. It is safe without a confirmation, so the others are skipped.
async fn confirm_readmission(
    kv: &Kv,
    handle: &Replica,
    node: NodeId,
    deadline: Instant,
) -> Result<(), Error> {
    // The entry needs the other half of the time.
    let limit = CONFIRM_TIMEOUT.min(deadline.saturating_duration_since(Instant::now()) / 2);
    let members = handle.group.configuration().borrow().members();
    let others = members.into_iter().filter(|member| member.node != node);
    let asked: Vec<_> =
        others.map(|member| timeout(limit, confirmation(kv, handle.id(), member, node))).collect();
    let clocks = join_all(asked).await.into_iter().flatten().flatten();
    kv.host.clock.merge(clocks.max().unwrap_or_default()).await
}

/// Returns the clock with which a member confirms the readmission of `node`, or `None` once the member is not live.
async fn confirmation(
    kv: &Kv,
    range: RangeId,
    member: ReplicaId,
    node: NodeId,
) -> Option<Timestamp> {
    let answered = async {
        loop {
            let question = pb::MemberQuestion { readmitted: node.0 };
            match members::request_status(kv, range, member, question).await {
                Ok(answer) => return Timestamp(answer.clock),
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    };
    tokio::select! {
        biased;
        () = kv.cluster.until(|| !kv.cluster.is_live(member.node)) => None,
        clock = answered => Some(clock),
    }
}

/// Marks the outcome as unknown if an earlier step may have taken effect.
fn unknown_if(happened: bool, error: Error) -> Error {
    if happened { Error { outcome: Outcome::Unknown, ..error } } else { error }
}

/// The error for a seal that timed out, with the step that it is waiting for.
fn pending(kv: &Kv, handle: &Replica, origin: &Origin) -> Error {
    let (node, range) = (origin.node, handle.id());
    let why = match kv.streams.stopped_at(range, origin.admission()) {
        Some(at) => format!("its local writes up to {at} are not in the log yet"),
        None if kv.cluster.is_live(node) => {
            "it has not confirmed that it stopped accepting local writes".into()
        }
        None => "it is unreachable".into(),
    };
    let message = format!(
        "{node} is not sealed in range {range} yet: {why}. Sealing continues in the background: see `latitude \
         admin origins`"
    );
    Error::unknown(Reason::SealPending, message)
}

async fn forward_to(
    cluster: &Cluster,
    target: NodeId,
    request: v1::SetOriginRequest,
    deadline: Instant,
) -> Result<v1::OriginStatus, Error> {
    let left = deadline.saturating_duration_since(Instant::now() + FORWARD_MARGIN);
    let unreachable = |message: String| Error::unknown(Reason::Unreachable, message);
    let mut admin = admin_client(cluster, target)?;
    let timeout_ms = left.as_millis().clamp(1, u128::from(u32::MAX)) as u32;
    let request = forwarded(v1::SetOriginRequest { timeout_ms, ..request });
    // The target may become unreachable during the call.
    let reply = timeout(left + FORWARD_MARGIN, admin.set_origin(request)).await;
    let reply = reply.map_err(|_| unreachable(format!("{target} did not reply in time")))?;
    let reply = reply.map_err(|status| latitude_rpc::error_from_status(&status))?;
    let origin = reply.into_inner().origin;
    origin.ok_or_else(|| Error::new(Reason::Internal, "the reply has no origin"))
}
